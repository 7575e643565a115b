//! Carries the orders to archive the shards' logs to the nodes while this sentinel leads.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::v1;
use tokio::time::sleep;
use tonic::Status;

use super::backup::unix_ms;
use crate::jobs::archive::{Archivist, Order};
use crate::raft::group::Published;
use crate::server::shared::Sentinel;

/// Between two looks at what is due.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Runs as long as the sentinel.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let has_work = |group: &Published| group.leads && group.topology.has_store();
    let mut published = sentinel.group.watch();
    loop {
        sleep(clock::until_next(LOOK_EVERY)).await;
        let group = sentinel.group.published();
        if has_work(&group) {
            step(&sentinel, &group);
        } else {
            *sentinel.archivist() = Archivist::default();
            if published.wait_for(has_work).await.is_err() {
                return;
            }
        }
    }
}

fn step(sentinel: &Arc<Sentinel>, group: &Published) {
    let settings = group.topology.settings();
    let interval = Some(settings.backup_log_interval).filter(|seconds| *seconds > 0);
    let interval = interval.map(Duration::from_secs);
    let orders = {
        let mut observer = sentinel.observer();
        observer.hear_archivist(&sentinel.archivist());
        sentinel.archivist().step(clock::monotonic(), interval, observer.view())
    };
    for order in orders {
        let sentinel = Arc::clone(sentinel);
        tokio::spawn(async move {
            let answer = carry_out(&sentinel, &order).await;
            let answer = answer.map_err(|status| status.message().to_owned());
            sentinel.counters().archive_gaps +=
                u64::from(answer.as_ref().is_ok_and(|reply| reply.gap));
            let unix_ms = unix_ms(&sentinel).unwrap_or_else(clock::wall_ms);
            let event = sentinel.archivist().answered(clock::monotonic(), unix_ms, &order, answer);
            if let Some(event) = event
                && let Err(error) = sentinel.group.propose(event).await
            {
                tracing::info!(%error, "an event about the archive is not recorded");
            }
        });
    }
}

async fn carry_out(sentinel: &Sentinel, order: &Order) -> Result<v1::ArchiveLogReply, Status> {
    let address = |node| {
        let unknown = || Status::not_found(format!("the address of node {node:#} is not known"));
        sentinel.addressee(node).ok_or_else(unknown)
    };
    let (primary, shard) = (address(order.primary)?, order.shard);
    let served = sentinel.orders.served_index(&primary, shard).await?;
    let (archived_index, archived_term) = order.archived;
    let request = v1::ArchiveLogRequest {
        shard: shard.0,
        archived_index,
        archived_term,
        until_index: served.index,
        until_ms: served.unix_ms,
        ..Default::default()
    };
    let reply = sentinel.orders.archive_log(&address(order.node)?, request).await?;
    for other in &order.others {
        let keep = v1::ArchiveLogRequest {
            shard: shard.0,
            archived_index: reply.index,
            archived_term: reply.term,
            ..Default::default()
        };
        // Who does not hear it may drop what is archived already.
        if let Ok(address) = address(*other) {
            let _ = sentinel.orders.archive_log(&address, keep).await;
        }
    }
    Ok(reply)
}
