//! Carries the orders to archive the shards' logs to the nodes.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::v1;
use tonic::Status;

use super::runner::{Job, Next};
use crate::jobs::archive::{Archivist, Order};
use crate::raft::group::Published;
use crate::server::shared::Sentinel;

/// Between two looks at what is due.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Its state is the sentinel's [`Archivist`], which others read.
#[derive(Default)]
pub(super) struct LogArchive;

impl Job for LogArchive {
    async fn step(&mut self, sentinel: &Arc<Sentinel>, group: &Published) -> Next {
        if !group.topology.has_store() {
            self.end(sentinel);
            return Next::OnChange;
        }
        send_orders(sentinel, group);
        Next::After(clock::until_next(LOOK_EVERY))
    }

    fn end(&mut self, sentinel: &Arc<Sentinel>) {
        *sentinel.archivist() = Archivist::default();
    }
}

fn send_orders(sentinel: &Arc<Sentinel>, group: &Published) {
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
            let unix_ms = sentinel.unix_ms();
            let event = sentinel.archivist().answered(clock::monotonic(), unix_ms, &order, answer);
            if let Some(event) = event {
                sentinel.propose(event).await;
            }
        });
    }
}

async fn carry_out(sentinel: &Sentinel, order: &Order) -> Result<v1::ArchiveLogReply, Status> {
    let (primary, shard) = (sentinel.known_addressee(order.primary)?, order.shard);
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
    let reply =
        sentinel.orders.archive_log(&sentinel.known_addressee(order.node)?, request).await?;
    for other in &order.others {
        let keep = v1::ArchiveLogRequest {
            shard: shard.0,
            archived_index: reply.index,
            archived_term: reply.term,
            ..Default::default()
        };
        // Who does not hear it may drop what is archived already.
        if let Ok(address) = sentinel.known_addressee(*other) {
            let _ = sentinel.orders.archive_log(&address, keep).await;
        }
    }
    Ok(reply)
}
