//! Carries the orders to archive the shards' logs to the nodes.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::v1;
use tonic::Status;

use super::runner::{Job, Next};
use crate::jobs::archive::{Archivist, Order};
use crate::raft::group::Published;
use crate::server::instance::Instance;

/// Between two looks at what is due.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Its state is the sentinel's [`Archivist`], which others read.
#[derive(Default)]
pub(super) struct LogArchive;

impl Job for LogArchive {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        if !group.topology.has_store() {
            self.end(instance);
            return Next::OnChange;
        }
        send_orders(instance, group);
        Next::After(clock::until_next(LOOK_EVERY))
    }

    fn end(&mut self, instance: &Arc<Instance>) {
        *instance.archivist() = Archivist::default();
    }
}

fn send_orders(instance: &Arc<Instance>, group: &Published) {
    let settings = group.topology.settings();
    let interval = Some(settings.backup_log_interval).filter(|seconds| *seconds > 0);
    let interval = interval.map(Duration::from_secs);
    instance.sentinel.observer().hear_archivist(instance.id, &instance.archivist());
    let view = instance.view();
    let orders = instance.archivist().step(clock::monotonic(), interval, &view);
    for order in orders {
        let instance = Arc::clone(instance);
        tokio::spawn(async move {
            let answer = carry_out(&instance, &order).await;
            let answer = answer.map_err(|status| status.message().to_owned());
            instance.sentinel.counters().archive_gaps +=
                u64::from(answer.as_ref().is_ok_and(|reply| reply.gap));
            let unix_ms = instance.sentinel.unix_ms();
            let event = instance.archivist().answered(clock::monotonic(), unix_ms, &order, answer);
            if let Some(event) = event {
                instance.propose(event).await;
            }
        });
    }
}

async fn carry_out(instance: &Instance, order: &Order) -> Result<v1::ArchiveLogReply, Status> {
    let (primary, shard) = (instance.sentinel.known_addressee(order.primary)?, order.shard);
    let served = instance.sentinel.orders.served_index(&primary, shard).await?;
    let (archived_index, archived_term) = order.archived;
    let request = v1::ArchiveLogRequest {
        shard: shard.0,
        archived_index,
        archived_term,
        until_index: served.index,
        until_ms: served.unix_ms,
        ..Default::default()
    };
    let reply = instance
        .sentinel
        .orders
        .archive_log(&instance.sentinel.known_addressee(order.node)?, request)
        .await?;
    for other in &order.others {
        let keep = v1::ArchiveLogRequest {
            shard: shard.0,
            archived_index: reply.index,
            archived_term: reply.term,
            ..Default::default()
        };
        // Who does not hear it may drop what is archived already.
        if let Ok(address) = instance.sentinel.known_addressee(*other) {
            let _ = instance.sentinel.orders.archive_log(&address, keep).await;
        }
    }
    Ok(reply)
}
