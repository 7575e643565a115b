//! Has a node drill the last backup: read all of it back, and restore it on trial.

use super::runner::{Job, Next};
use crate::metadata::Command;
use crate::metadata::backups::{BackupChange, BackupStep, VerifiedBackup};
use crate::metadata::command::RecordEvent;
use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_platform::clock;
use holdfast_proto::v1;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(10);
/// After a failure, which may have ended that node. It doubles with each further one, up to 16 times as long.
const RETRY_AFTER: Duration = Duration::from_secs(600);
/// So many failures in a row make an event.
const FAILURES_TOLD: u32 = 3;

#[derive(Default)]
pub(super) struct Drills {
    /// In a row.
    failures: u32,
    /// Of those, what nodes have answered themselves. Only then is the next node asked: a drill that ends its node is not
    /// to reach the others.
    refusals: u32,
    retry_at: Duration,
}

impl Job for Drills {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        if let Some(pause) = self.retry_at.checked_sub(clock::monotonic()) {
            return Next::After(pause);
        }
        let node = || instance.sentinel.node_with_store(&group.topology, self.refusals);
        let Some((id, node)) = due(instance, group).and_then(|id| Some((id, node()?))) else {
            return Next::Within(LOOK_EVERY);
        };
        let Ok(_turn) = instance.sentinel.drilling.try_lock() else {
            return Next::After(LOOK_EVERY);
        };
        match instance.sentinel.orders.verify_backup(&node, instance.id, &id).await {
            Ok(v1::VerifyBackupReply { damage }) => {
                *self = Self::default();
                let step = Some(BackupStep::Verify(VerifiedBackup { id, damage }));
                instance.propose(Command::Backup(BackupChange { step })).await;
            }
            Err(status) => {
                let reason = status.message();
                tracing::warn!(id, reason, "a backup is not verified yet");
                self.failures += 1;
                self.refusals += u32::from(status.source().is_none());
                if self.failures == FAILURES_TOLD {
                    let text = format!(
                        "backup {id} is not drilled: {FAILURES_TOLD} tries have failed, the last with: {reason}"
                    );
                    let event = RecordEvent {
                        kind: "backup-not-drilled".to_owned(),
                        text,
                        ..Default::default()
                    };
                    instance.propose(Command::RecordEvent(event)).await;
                }
                self.retry_at =
                    clock::monotonic() + RETRY_AFTER * (1 << (self.failures - 1).min(4));
            }
        }
        Next::Within(LOOK_EVERY)
    }

    /// The failures stay: an election must not have a drill that ends its node tried again at once.
    fn end(&mut self, _: &Arc<Instance>) {}
}

/// The id of the backup that is to be drilled.
fn due(instance: &Instance, group: &Published) -> Option<String> {
    let backups = group.metadata.backups();
    let is_possible = group.topology.has_store() && backups.under_way().is_none();
    let backup = backups.unverified(instance.sentinel.agreed_ms().filter(|_| is_possible)?)?;
    // A drill needs the log up to the backup.
    let (log_until_ms, log_trouble) = instance.archivist().status();
    let awaits_log = log_trouble.is_empty() && (1..backup.ended_ms).contains(&log_until_ms);
    (!awaits_log).then(|| backup.id.clone())
}
