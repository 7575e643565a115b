//! Plans that a dry run has shown, so that an operator can have exactly that carried out. They are not replicated.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_proto::v1;

use super::plan::{obstacle, serves};
use crate::health::view::ClusterView;
use crate::metadata::resharding::BeginResharding;

const DRAFTS_MAX: usize = 32;
/// The data change too.
const LIFETIME: Duration = Duration::from_secs(3600);

/// The latest ones. A plan's id is the nonce of its dry run.
#[derive(Default)]
pub struct Drafts(VecDeque<Draft>);

struct Draft {
    plan: BeginResharding,
    made_at: Duration,
    premises: Premises,
}

/// What a plan counts on. Who leads a shard is not among it.
#[derive(PartialEq)]
struct Premises {
    last_move_id: u64,
    /// Each with the nodes of its copies.
    shards: Vec<(u32, Vec<u64>)>,
    serving_nodes: Vec<u64>,
    spec: Option<v1::ClusterSpec>,
}

impl Premises {
    fn of(view: &ClusterView) -> Self {
        let topology = &view.topology;
        let nodes = |shard: &v1::ShardInfo| shard.replicas.iter().map(|copy| copy.node).collect();
        let serving = topology.nodes.iter().filter(|node| serves(view, node));
        Self {
            last_move_id: topology.last_move_id,
            shards: topology.shards.iter().map(|shard| (shard.id, nodes(shard))).collect(),
            serving_nodes: serving.map(|node| node.id).collect(),
            spec: topology.spec.clone(),
        }
    }
}

impl Drafts {
    /// `view` is the one that the plan was made by.
    pub fn keep(&mut self, now: Duration, view: &ClusterView, plan: BeginResharding) {
        self.0.truncate(DRAFTS_MAX - 1);
        self.0.push_front(Draft { plan, made_at: now, premises: Premises::of(view) });
    }

    /// The plan, or why it cannot be carried out.
    pub fn find(
        &self,
        now: Duration,
        view: &ClusterView,
        id: u64,
    ) -> Result<BeginResharding, String> {
        obstacle(view).map_or(Ok(()), Err)?;
        let reason = match self.0.iter().find(|draft| draft.plan.resharding.nonce == id) {
            None => "is not known to the sentinel that leads now",
            Some(draft) if now > draft.made_at + LIFETIME => "has expired after an hour",
            Some(draft) if draft.premises != Premises::of(view) => {
                "has expired, since slots, replicas, nodes or settings have changed"
            }
            Some(draft) => return Ok(draft.plan.clone()),
        };
        Err(format!("plan {id:x} {reason}: make another with --dry-run"))
    }
}
