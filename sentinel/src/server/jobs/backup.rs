//! Begins backups when they are due, and carries their orders to the nodes, while this sentinel leads.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::v1;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::health::view::ClusterView;
use crate::jobs::backup::{Answer, Content, Order, Task};
use crate::metadata::Command;
use crate::metadata::backups::{BackupChange, BackupStep, VerifiedBackup};
use crate::metadata::command::RecordEvent;
use crate::raft::group::Published;
use crate::server::orders::Addressee;
use crate::server::shared::Sentinel;

/// Between two looks at a backup under way.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// When no node could do it; twice as long after each further failure, four times: it may have ended that node.
const VERIFY_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// So many in a row make an event.
const FAILURES_TOLD: u32 = 3;
/// Between two looks at the schedule.
const SCHEDULE_EVERY: Duration = Duration::from_secs(10);

/// The events of a shard that goes on without some of its writes, which the last backup may still have.
const LOSSES: [&str; 2] = ["shard-restoring", "shard-refounded"];

#[derive(Default)]
struct Verifying {
    is_under_way: AtomicBool,
    /// In a row.
    failures: AtomicU32,
    /// Of those, what nodes have answered themselves.
    refusals: AtomicU32,
}

/// Runs until the metadata group's thread has ended.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let mut published = sentinel.group.watch();
    let verifying = Arc::new(Verifying::default());
    loop {
        let group = published.borrow_and_update().clone();
        let active = group.leads && group.metadata.backups().under_way().is_some();
        if active {
            // No other move begins before the backup has ended.
            if group.topology.slot_move.is_none() {
                step(&sentinel, &group);
            }
        } else if group.leads {
            begin_scheduled(&sentinel, &group);
            verify(&sentinel, &group, &verifying);
        }
        let pause = if active { LOOK_EVERY } else { SCHEDULE_EVERY };
        tokio::select! {
            changed = published.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

/// What the cluster's clocks show; `None` while they do not agree.
pub(crate) fn unix_ms(sentinel: &Sentinel) -> Option<u64> {
    Some(sentinel.sight.time_us() / 1000).filter(|ms| *ms > 0)
}

fn begin_scheduled(sentinel: &Arc<Sentinel>, group: &Published) {
    let Some(now_ms) = unix_ms(sentinel).filter(|_| group.topology.has_store()) else { return };
    let settings = group.topology.settings();
    let backups = group.metadata.backups();
    let after_gap = sentinel.archivist().backup_after_gap(backups, now_ms);
    // Neither the archived log nor a shard's last backup leads across a resharding.
    let is_kept =
        settings.backup_log_interval > 0 || settings.backup_schedule.next_due_ms(now_ms).is_some();
    let useless_ms = [group.topology.resharded_ms, backups.replacement_due_ms(now_ms)];
    let in_place =
        || backups.wanted_after(useless_ms.into_iter().filter(|_| is_kept), is_kept, now_ms);
    let due = backups.due(now_ms, &settings.backup_schedule);
    let Some(begin) = due.or_else(in_place).or(after_gap) else { return };
    let command = Command::Backup(BackupChange { step: Some(BackupStep::Begin(begin)) });
    let group = sentinel.group.clone();
    tokio::spawn(async move {
        if let Err(error) = group.propose(command).await {
            // The next look finds it due again.
            tracing::info!(%error, "the scheduled backup did not begin");
        }
    });
}

/// Has a node drill the last backup, if it is time for that.
fn verify(sentinel: &Arc<Sentinel>, group: &Published, verifying: &Arc<Verifying>) {
    let Some(now_ms) = unix_ms(sentinel).filter(|_| group.topology.has_store()) else { return };
    let Some(backup) = group.metadata.backups().unverified(now_ms) else { return };
    // A drill needs the log up to the backup.
    let (log_until_ms, log_trouble) = sentinel.archivist().status();
    if log_trouble.is_empty() && (1..backup.ended_ms).contains(&log_until_ms) {
        return;
    }
    let refusals = verifying.refusals.load(Ordering::Relaxed);
    let Some(node) =
        reader(sentinel.observer().view(), &group.topology, refusals).map(Addressee::of)
    else {
        return;
    };
    if verifying.is_under_way.swap(true, Ordering::Relaxed) {
        return;
    }
    let (sentinel, verifying) = (Arc::clone(sentinel), Arc::clone(verifying));
    let id = backup.id.clone();
    tokio::spawn(async move {
        match sentinel.orders.verify_backup(&node, &id).await {
            Ok(v1::VerifyBackupReply { damage }) => {
                verifying.failures.store(0, Ordering::Relaxed);
                verifying.refusals.store(0, Ordering::Relaxed);
                let step = Some(BackupStep::Verify(VerifiedBackup { id, damage }));
                // Unrecorded, it is done again.
                let _ = sentinel.group.propose(Command::Backup(BackupChange { step })).await;
            }
            Err(status) => {
                tracing::warn!(id, reason = status.message(), "a backup is not verified yet");
                let before = verifying.failures.fetch_add(1, Ordering::Relaxed);
                // A drill that ends its node is not to reach the others.
                verifying.refusals.fetch_add(status.source().is_none().into(), Ordering::Relaxed);
                if before + 1 == FAILURES_TOLD {
                    let text = format!(
                        "backup {id} is not drilled: {FAILURES_TOLD} tries have failed, the last with: {}",
                        status.message()
                    );
                    let event = RecordEvent {
                        kind: "backup-not-drilled".to_owned(),
                        text,
                        ..Default::default()
                    };
                    let _ = sentinel.group.propose(Command::RecordEvent(event)).await;
                }
                sleep(VERIFY_AGAIN_AFTER * (1 << before.min(4))).await;
            }
        }
        verifying.is_under_way.store(false, Ordering::Relaxed);
    });
}

/// A live node with a store: one without a primary, if there is one, and after each refusal the next.
pub(crate) fn reader<'a>(
    view: &ClusterView,
    topology: &'a v1::Topology,
    refusals: u32,
) -> Option<&'a v1::NodeInfo> {
    let nodes = topology.nodes.iter().filter(|node| node.stores_backups && view.is_live(node.id()));
    let leads = |node: &v1::NodeInfo| {
        topology.shards.iter().filter(|shard| shard.primary_node == node.id).count()
    };
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by_key(|node| (leads(node), node.id));
    Some(nodes[(refusals as usize).checked_rem(nodes.len())?])
}

/// `None`: there is nowhere to store any.
pub(crate) fn status(sentinel: &Sentinel) -> Option<v1::BackupStatus> {
    let group = sentinel.group.published();
    let settings = group.topology.settings();
    let now_ms = unix_ms(sentinel).unwrap_or_else(clock::wall_ms);
    let (backups, archivist) = (group.metadata.backups(), sentinel.archivist());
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

fn step(sentinel: &Arc<Sentinel>, group: &Published) {
    let now = clock::monotonic();
    let orders = {
        let observer = sentinel.observer();
        let mut conductor = sentinel.conductor();
        if let Some(end) = conductor.heed_restarts(observer.view()) {
            tokio::spawn(record(Arc::clone(sentinel), end));
            return;
        }
        conductor.step(now, group.metadata.backups(), observer.view())
    };
    for order in orders {
        let sentinel = Arc::clone(sentinel);
        tokio::spawn(async move {
            let answer =
                carry_out(&sentinel, &order).await.unwrap_or_else(|status| Answer::Failed {
                    lasting: status.code() == Code::FailedPrecondition,
                    reason: status.message().to_owned(),
                });
            let command = sentinel.conductor().answered(clock::monotonic(), &order, answer);
            if let Some(command) = command {
                record(sentinel, command).await;
            }
        });
    }
}

async fn record(sentinel: Arc<Sentinel>, command: Command) {
    if let Err(error) = sentinel.group.propose(command).await {
        // The next step asks again.
        tracing::info!(%error, "the state of a backup is not recorded");
    }
}

async fn carry_out(sentinel: &Sentinel, order: &Order) -> Result<Answer, Status> {
    let address = |node| {
        let unknown = || Status::not_found(format!("the address of node {node:#} is not known"));
        sentinel.addressee(node).ok_or_else(unknown)
    };
    match &order.task {
        Task::Shard { backup, shard, primary, min_index, content } => {
            if sentinel.observer().view().has_missed_moves(*shard) {
                let text = "it runs on data directories from before its slots moved";
                return Err(Status::failed_precondition(text));
            }
            let min_index = match min_index {
                Some(index) => *index,
                None => sentinel.orders.served_index(&address(*primary)?, *shard).await?.index,
            };
            let node = address(order.node)?;
            let epoch = sentinel.observer().view().shard(*shard).map(|shard| shard.slots_epoch);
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
            let reply = sentinel.orders.store_shard(&node, request).await?;
            Ok(match reply.part {
                Some(part) => Answer::Stored(Box::new(part)),
                None => {
                    let (done_bytes, total_bytes) = (reply.done_bytes, reply.total_bytes);
                    Answer::UnderWay { min_index, done_bytes, total_bytes }
                }
            })
        }
        Task::Manifest { backup, databases } => {
            let node = address(order.node)?;
            let group = sentinel.group.published();
            let settings = group.topology.settings();
            // An old one may be the last that can be restored.
            let keep = (!group.metadata.backups().is_damaged()).then_some(v1::KeepBackups {
                days: settings.backup_keep_days,
                weeks: settings.backup_keep_weeks,
                months: settings.backup_keep_months,
                moments: settings.backup_log_interval > 0,
            });
            let now_ms = unix_ms(sentinel).unwrap_or_else(clock::wall_ms);
            let last_good_ms = group.metadata.backups().last_good_ms();
            let is_loss = |event: &v1::Event| {
                event.time_ms >= last_good_ms && LOSSES.contains(&event.kind.as_str())
            };
            let request = v1::StoreManifestRequest {
                backup: Some(backup.clone()),
                databases: *databases,
                keep,
                configuration: Some(super::configuration::of(&group, now_ms)),
                follows_loss: group.metadata.events_after(0, 0).any(is_loss),
                ..Default::default()
            };
            sentinel.orders.store_manifest(&node, request).await?;
            Ok(Answer::ManifestStored)
        }
    }
}
