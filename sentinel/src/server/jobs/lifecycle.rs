//! Carries an instance through its filling and its deletion, and has the backups of deleted ones removed.

use super::runner::{Job, Next};
use crate::jobs::lifecycle::{self, Step, advance};
use crate::metadata::Command;
use crate::metadata::command::{AdvanceInstance, InstanceStep};
use crate::raft::group::Published;
use crate::server::instance::Instance;
use crate::server::shared::Sentinel;
use holdfast_proto::{placement, v1};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// Between two looks at an instance that is not published.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// After a node has not answered.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Before a state counts as missing.
const NODES_ASKED: u32 = 3;
/// Between two looks for backups that have had their time.
const PRUNE_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Lifecycle {
    /// After each, another node is asked.
    failures: u32,
}

impl Job for Lifecycle {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        let (sentinel, whole) = (&instance.sentinel, instance.sentinel.group.published());
        let Some(own) = whole.topology.instance(instance.id).filter(|it| !it.is_published()) else {
            return Next::OnChange;
        };
        let now_ms = sentinel.unix_ms();
        let step = lifecycle::next(&whole.metadata, sentinel.observer().view(), own, now_ms);
        match step {
            None => {}
            Some(Step::Propose(command)) => propose(sentinel, command).await,
            Some(Step::FindOrigin(restore)) => {
                let Some(step) = self.find_origin(sentinel, &group.topology, restore).await else {
                    self.failures += 1;
                    return Next::After(if self.failures < NODES_ASKED {
                        LOOK_EVERY
                    } else {
                        ASK_AGAIN_AFTER
                    });
                };
                propose(sentinel, advance(own, step)).await;
            }
        }
        Next::Within(LOOK_EVERY)
    }
}

impl Lifecycle {
    /// `None`: another node is to be asked.
    async fn find_origin(
        &self,
        sentinel: &Sentinel,
        view: &v1::Topology,
        restore: v1::Restore,
    ) -> Option<InstanceStep> {
        let node = sentinel.node_with_store(view, self.failures)?;
        let rules = placement::text_in(view).unwrap_or_default().to_owned();
        match sentinel.orders.find_origin(&node, restore, rules).await {
            Ok(origin) => Some(InstanceStep::Origin(origin)),
            // One node may lack the store or its key.
            Err(status)
                if status.code() == Code::FailedPrecondition
                    && self.failures + 1 >= NODES_ASKED =>
            {
                Some(InstanceStep::NotFilled(status.message().to_owned()))
            }
            Err(_) => None,
        }
    }
}

#[derive(Default)]
pub(super) struct PruneDeleted {
    failures: u32,
}

impl Job for PruneDeleted {
    async fn step(&mut self, instance: &Arc<Instance>, _: &Published) -> Next {
        let (sentinel, whole) = (&instance.sentinel, instance.sentinel.group.published());
        // Not by this machine's clock alone: what is removed does not come back.
        let expired =
            sentinel.agreed_ms().and_then(|now_ms| lifecycle::expired(&whole.metadata, now_ms));
        let Some(uuid) = expired.map(|deleted| deleted.uuid.clone()) else {
            return Next::After(PRUNE_EVERY);
        };
        let pruned = match sentinel.node_with_store(&whole.topology, self.failures) {
            Some(node) => sentinel.orders.prune_deleted(&node, uuid.clone()).await,
            None if whole.topology.has_store() => return Next::After(PRUNE_EVERY),
            None => Ok(v1::PruneDeletedReply::default()),
        };
        match pruned {
            Ok(pruned) => {
                let step = Some(InstanceStep::Pruned(pruned));
                propose(
                    sentinel,
                    Command::AdvanceInstance(AdvanceInstance { uuid, deleting_from: 0, step }),
                )
                .await;
                Next::After(ASK_AGAIN_AFTER)
            }
            Err(status) => {
                tracing::warn!(
                    reason = status.message(),
                    "the backups of a deleted instance are not removed yet"
                );
                self.failures += 1;
                Next::After(PRUNE_EVERY)
            }
        }
    }
}

/// If that fails, the next step finds the change due again.
async fn propose(sentinel: &Sentinel, command: Command) {
    if !sentinel.awaits_operator(&command)
        && let Err(error) = sentinel.group.propose(command).await
    {
        tracing::info!(%error, "change not made");
    }
}
