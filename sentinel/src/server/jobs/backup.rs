//! Begins backups when they are due, and carries their orders to the nodes.

use super::runner::{Job, Next};
use crate::jobs::backup::{Answer, Content, Order, Task};
use crate::jobs::lifecycle;
use crate::metadata::Command;
use crate::metadata::backups::{BackupChange, BackupStep};
use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_platform::clock;
use holdfast_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Between two looks at a backup under way.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// Between two looks at the schedule.
const SCHEDULE_EVERY: Duration = Duration::from_secs(10);

/// The events of a shard that goes on without some of its writes, which the last backup may still have.
const LOSSES: [&str; 2] = ["shard-restoring", "shard-refounded"];

#[derive(Default)]
pub(super) struct Backups;

impl Job for Backups {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        if group.metadata.backups().under_way().is_none() {
            if let Some(begin) = due(instance, group) {
                instance.propose(begin).await;
            }
            return Next::Within(SCHEDULE_EVERY);
        }
        // No other move begins before the backup has ended.
        if group.topology.slot_move.is_none() {
            conduct(instance, group).await;
        }
        Next::Within(LOOK_EVERY)
    }
}

fn due(instance: &Instance, group: &Published) -> Option<Command> {
    let now_ms = instance.sentinel.agreed_ms().filter(|_| group.topology.has_store())?;
    let settings = group.topology.settings();
    let backups = group.metadata.backups();
    let after_gap = instance.archivist().backup_after_gap(backups, now_ms);
    // Neither the archived log nor a shard's last backup leads across a resharding.
    let is_kept =
        settings.backup_log_interval > 0 || settings.backup_schedule.next_due_ms(now_ms).is_some();
    let useless_ms = [group.topology.resharded_ms, backups.replacement_due_ms(now_ms)];
    let in_place =
        || backups.wanted_after(useless_ms.into_iter().filter(|_| is_kept), is_kept, now_ms);
    let due = backups.due(now_ms, &settings.backup_schedule);
    let begin = due.or_else(in_place).or(after_gap)?;
    Some(Command::Backup(BackupChange { step: Some(BackupStep::Begin(begin)) }))
}

/// `None`: there is nowhere to store any.
pub(crate) fn status(instance: &Instance) -> Option<v1::BackupStatus> {
    let group = instance.published();
    let settings = group.topology.settings();
    let now_ms = instance.sentinel.unix_ms();
    let (backups, archivist) = (group.metadata.backups(), instance.archivist());
    let (log_until_ms, mut log_trouble) = archivist.status();
    if log_trouble.is_empty() && archivist.delays_backup(backups, now_ms) {
        "there were so many gaps today that the backup behind the last one waits; `holdfast backup create` makes it now"
            .clone_into(&mut log_trouble);
    }
    group.topology.has_store().then(|| {
        let backups = backups.status(now_ms, &settings.backup_schedule);
        v1::BackupStatus { log_until_ms, log_trouble, ..backups }
    })
}

async fn conduct(instance: &Arc<Instance>, group: &Published) {
    let view = instance.view();
    let end = instance.conductor().heed_restarts(&view);
    if let Some(end) = end {
        return instance.propose(end).await;
    }
    let orders = instance.conductor().step(clock::monotonic(), group.metadata.backups(), &view);
    for order in orders {
        let instance = Arc::clone(instance);
        tokio::spawn(async move {
            let answer =
                carry_out(&instance, &order).await.unwrap_or_else(|status| Answer::Failed {
                    lasting: status.code() == Code::FailedPrecondition,
                    reason: status.message().to_owned(),
                });
            let command = instance.conductor().answered(clock::monotonic(), &order, answer);
            if let Some(command) = command {
                instance.propose(command).await;
            }
        });
    }
}

async fn carry_out(instance: &Instance, order: &Order) -> Result<Answer, Status> {
    match &order.task {
        Task::Shard { backup, shard, primary, min_index, content } => {
            if instance.view().has_missed_moves(*shard) {
                let text = "it runs on data directories from before its slots moved";
                return Err(Status::failed_precondition(text));
            }
            let min_index = match min_index {
                Some(index) => *index,
                None => {
                    instance
                        .sentinel
                        .orders
                        .served_index(&instance.sentinel.known_addressee(*primary)?, *shard)
                        .await?
                        .index
                }
            };
            let node = instance.sentinel.known_addressee(order.node)?;
            let epoch = instance.view().shard(*shard).map(|shard| shard.slots_epoch);
            let mut request = v1::StoreShardRequest {
                backup: backup.clone(),
                shard: shard.0,
                min_index,
                slots_epoch: epoch,
                ..Default::default()
            };
            match content {
                Content::Checkpoint { keeps_log } => request.keeps_log = *keeps_log,
                Content::Tail { of, until_ms } => {
                    (request.tail_of, request.tail_until_ms) = (Some(*of.clone()), *until_ms);
                }
            }
            let reply = instance.sentinel.orders.store_shard(&node, request).await?;
            Ok(match reply.part {
                Some(part) => Answer::Stored(Box::new(part)),
                None => {
                    let (done_bytes, total_bytes) = (reply.done_bytes, reply.total_bytes);
                    Answer::UnderWay { min_index, done_bytes, total_bytes }
                }
            })
        }
        Task::Manifest { backup, databases } => {
            let node = instance.sentinel.known_addressee(order.node)?;
            let group = instance.published();
            let settings = group.topology.settings();
            // An old one may be the last that can be restored, or the one that a new instance is being filled from.
            let is_needed = group.metadata.backups().is_damaged() || is_read(instance);
            let keep = (!is_needed).then_some(v1::KeepBackups {
                days: settings.backup_keep_days,
                weeks: settings.backup_keep_weeks,
                months: settings.backup_keep_months,
                moments: settings.backup_log_interval > 0,
            });
            let now_ms = instance.sentinel.unix_ms();
            let last_good_ms = group.metadata.backups().last_good_ms();
            let is_loss = |event: &v1::Event| {
                event.time_ms >= last_good_ms && LOSSES.contains(&event.kind.as_str())
            };
            let request = v1::StoreManifestRequest {
                backup: Some(backup.clone()),
                databases: *databases,
                instance: instance.id.0,
                keep,
                configuration: Some(super::configuration::of(&group, now_ms)),
                follows_loss: group.metadata.events_after(0, 0).any(is_loss),
                ..Default::default()
            };
            instance.sentinel.orders.store_manifest(&node, request).await?;
            Ok(Answer::ManifestStored)
        }
    }
}

fn is_read(instance: &Instance) -> bool {
    let installation = instance.sentinel.group.published().topology;
    installation.uuid_of(instance.id).is_some_and(|uuid| lifecycle::is_read(&installation, uuid))
}
