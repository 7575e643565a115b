//! What sentinels refuse to decide once they know that they have lost changes ([`recall`](super::recall)).

use crate::metadata::Command;
use crate::metadata::replicas::places;
use crate::metadata::resharding::ReshardStep;
use holdfast_proto::v1;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The latest topology that a node was found to be ahead with.
#[derive(Default)]
pub(crate) struct Reminder {
    kept: Mutex<Option<v1::Topology>>,
    pub(super) brought: Notify,
}

impl Reminder {
    /// Takes note of what a node knows, if that is more than `own`.
    pub(crate) fn keep(&self, known: &v1::Topology, own: &v1::Topology) {
        let mut kept = self.lock();
        if known.rank() > own.rank() && kept.as_ref().is_none_or(|kept| kept.rank() < known.rank())
        {
            *kept = Some(known.clone());
            self.brought.notify_one();
        }
    }

    /// What a cluster like `own` has forgotten.
    pub(crate) fn beside(&self, own: &v1::Topology) -> Option<v1::Topology> {
        self.lock().as_ref().filter(|kept| kept.rank() > own.rank()).cloned()
    }

    /// Sentinels that know that they have forgotten something decide nothing that costs data if it is wrong, and accept
    /// nothing that the nodes would not follow and a recovery would take back.
    pub(crate) fn forbids(&self, command: &Command, own: &v1::Topology) -> bool {
        let is_grave = match command {
            Command::OfInstance(_) => {
                return command.scoped().is_some_and(|(_, it)| self.forbids(it, own));
            }
            Command::GoOnAlone(_)
            | Command::CreateInstance(_)
            | Command::DeleteInstance(_)
            | Command::AdvanceInstance(_)
            | Command::AddReserve(_)
            | Command::DropReserve(_)
            | Command::TakePlace(_)
            | Command::GiveUpPlace(_)
            | Command::ReturnPlace(_)
            | Command::ReplaceReplica(_)
            | Command::RecoverShard(_)
            | Command::RefoundShard(_)
            | Command::RemoveNode(_)
            | Command::SetSettings(_)
            | Command::SetPlan(_) => true,
            // A node that restarts says so itself, and goes in any case.
            Command::SetDuty(change) => {
                change.incarnation == 0 && change.duty() != v1::NodeDuty::Serves
            }
            // It may get the id of a forgotten one.
            Command::RegisterNode(register) => register
                .node
                .as_ref()
                .is_some_and(|new| own.nodes.iter().all(|it| it.instance != new.instance)),
            Command::Reshard(change) => matches!(change.step, Some(ReshardStep::Begin(_))),
            // The other copy may get its vote for that.
            Command::ReleaseReplica(release) => {
                own.shards.iter().any(|it| it.id == release.shard && places(it).count() == 1)
            }
            // What is only noted, what ends a change that is under way, and what a recovery keeps.
            Command::Found(_)
            | Command::LeaderIs(_)
            | Command::CreateShards(_)
            | Command::PrimaryIs(_)
            | Command::SetHealth(_)
            | Command::SetClock(_)
            | Command::SetLevel(_)
            | Command::RegisterProxy(_)
            | Command::RetireProxy(_)
            | Command::PromoteReplica(_)
            | Command::RecordFailover(_)
            | Command::AmendFailover(_)
            | Command::RecordEvent(_)
            | Command::ChangeUsers(_)
            | Command::ChangeAccess(_)
            | Command::Backup(_)
            | Command::Recall(_) => false,
        };
        is_grave && self.beside(own).is_some()
    }

    pub(crate) fn forget(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<v1::Topology>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
