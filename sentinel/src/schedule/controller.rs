//! Admits operators. None gets into the metadata without passing the quorum check and the nodes' limits here.

use super::learners::Limits;
use super::operator::Operator;
use super::roll_call::RollCalls;
use crate::effect::Effect;
use crate::failover::two_replicas;
use crate::health::closed::ClosedReplicas;
use crate::health::quorum::{self, Loss};
use crate::health::replica::Health;
use crate::health::view::ClusterView;
use crate::metadata::command::{Command, RecordEvent};
use crate::metadata::replicas::check_intact;
use holdfast_proto::ids::{NodeId, RaftId};
use holdfast_proto::v1::{ReplicaInfo, ReplicaRole, ShardInfo, VoteFrom};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const OTHERS_ARE_DOWN: &str = "a replica will be removed when all others are up";

#[derive(Debug, Default)]
pub(super) struct Controller {
    /// How many learners the nodes are busy with, counted anew in each round.
    pub(super) limits: Limits,
    pub(super) roll_calls: RollCalls,
    pub(super) closed: ClosedReplicas,
    /// Replicas that cannot be rebuilt without a risk of data loss, which an event has reported.
    reported: BTreeSet<RaftId>,
}

impl Controller {
    /// Proposes the operator, and returns what is being done; or what it has to wait for. Both are for people.
    pub(super) fn submit(
        &mut self,
        now: Duration,
        view: &ClusterView,
        shard: &ShardInfo,
        operator: Operator,
        out: &mut Vec<Effect>,
    ) -> Result<String, String> {
        let progress = operator.progress();
        match operator {
            Operator::Rebuild { replica, node, .. } => {
                let old = shard.replicas.iter().find(|it| it.raft_id() == replica);
                let old = old.filter(|old| old.role() != ReplicaRole::Leaving);
                let old = old.ok_or("a replica is being removed")?;
                // Of two replicas the other one is no majority, unless the sentinels give it both votes.
                if let Some(alone) = two_replicas::without(now, view, shard, replica.0) {
                    out.push(Effect::Propose(Command::GoOnAlone(alone)));
                    return Ok(progress);
                }
                self.check_rebuild(view, shard, old, out)?;
                if node != old.node() {
                    self.begin_learner(view, shard, node)?;
                }
            }
            Operator::AddLearner { node, .. } => self.begin_learner(view, shard, node)?,
            Operator::Remove { replica, witnesses } => {
                // Only the removal of a learner needs no witnesses. It costs no vote, so the voters need not be healthy.
                let least = if witnesses == 0 { Health::Stalled } else { Health::Healthy };
                let id = replica.raft_id();
                if !quorum::survives(view, shard, Loss::Removed(id), least) {
                    return Err(OTHERS_ARE_DOWN.to_owned());
                }
                if witnesses > 0
                    && !self.roll_calls.is_answered(now, view, shard, id, witnesses, out)
                {
                    return Err(
                        "a replica will be removed when the others have stored an entry".to_owned()
                    );
                }
            }
            // These stop no voter. One that is to leave runs until the group has let it go, which has its own check.
            Operator::DropLearner { .. } | Operator::Promote { .. } | Operator::Revert { .. } => {}
        }
        out.push(Effect::Propose(operator.command(shard)));
        Ok(progress)
    }

    fn begin_learner(
        &mut self,
        view: &ClusterView,
        shard: &ShardInfo,
        node: NodeId,
    ) -> Result<(), String> {
        let primary = view.serving(shard.id());
        let primary = primary.ok_or("no primary serves from which a new replica could sync")?;
        match self.limits.begin(primary.node, node) {
            true => Ok(()),
            false => Err(format!("node {node:#} gets a replica when others are done")),
        }
    }

    /// Without a serving majority nobody could fill the successor, and the old data may turn up again as the last ones.
    /// That holds for a learner too: it may be what is left of a voter, or have its vote already.
    fn check_rebuild(
        &mut self,
        view: &ClusterView,
        shard: &ShardInfo,
        old: &ReplicaInfo,
        out: &mut Vec<Effect>,
    ) -> Result<(), String> {
        let survives = quorum::survives(view, shard, Loss::Silent(old.raft_id()), Health::Stalled);
        let (mut known, lost) = (shard.clone(), self.closed.lost());
        for other in known.replicas.iter_mut().filter(|it| !survives && it.raft_id != old.raft_id) {
            let is_lost = view.is_gone(other.node()) || lost.contains_key(&other.raft_id());
            if is_lost && other.role() == ReplicaRole::Voter {
                other.set_role(ReplicaRole::Learner);
                other.set_vote_from(VoteFrom::Lost);
            }
        }
        match check_intact(&known, old.raft_id) {
            Ok(()) if survives => return Ok(()),
            Err(rejection) if self.reported.insert(old.raft_id()) => {
                tracing::error!(shard = shard.id, %rejection, "an operator must decide");
                let (kind, text) = ("data-loss-possible".to_owned(), rejection.to_string());
                let event = RecordEvent { kind, shard: shard.id, node: old.node, text };
                out.push(Effect::Propose(Command::RecordEvent(event)));
            }
            _ => {}
        }
        Err("a replica will be rebuilt when a majority of the others serves".to_owned())
    }
}
