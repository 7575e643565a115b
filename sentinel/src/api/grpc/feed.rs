//! The stream of topologies to one node or proxy.

use crate::raft::group::Published;
use holdfast_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

/// Longer than an election of the sentinels.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// After a topology was sent. Its receiver works through every shard, and a node's death changes many of them one by one.
const PAUSE_PER_SHARD: Duration = Duration::from_micros(500);

/// Sends each topology newer than `sent`; a slow watcher skips some, they do not queue. Ends when
/// this sentinel has known no leader for a while: another one may be on the better side of a
/// partition.
pub(super) async fn run(
    mut published: watch::Receiver<Published>,
    mut sent: u64,
    shown: impl Fn(v1::Topology) -> Option<v1::Topology>,
    to: mpsc::Sender<Result<v1::Topology, Status>>,
) {
    let mut leaderless_since = None;
    loop {
        if published.borrow_and_update().topology.version > sent {
            let Ok(room) = to.reserve().await else { return };
            let topology = Arc::clone(&published.borrow_and_update().topology);
            sent = topology.version;
            let Some(shown) = shown((*topology).clone()) else { return };
            room.send(Ok(shown));
            sleep(PAUSE_PER_SHARD * topology.shards.len() as u32).await;
        }
        leaderless_since = match published.borrow().leader {
            Some(_) => None,
            None => leaderless_since.or_else(|| Some(Instant::now())),
        };
        let patience = leaderless_since.map(|since| since + LEADERLESS_MAX);
        tokio::select! {
            changed = published.changed() => if changed.is_err() { return },
            () = to.closed() => return,
            () = sleep_until(patience.unwrap_or_else(Instant::now)), if patience.is_some() => {
                // Without room the watcher is stuck; dropping the sender ends the stream as well.
                let _ = to.try_send(Err(Status::unavailable("this sentinel knows no leader")));
                return;
            }
        }
    }
}
