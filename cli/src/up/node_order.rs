//! The nodes of a new cluster register one after another, so that `node-3` gets the id 3: logs and metrics know
//! nodes by their ids.

use crate::cluster::ClusterAccess;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// For one node, the sentinels' first election included. A guess: on an idle machine it takes a second.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// Waits until `count` nodes have registered. `false`: they have not in time, and the others should start anyway.
pub(super) async fn await_registered(access: &ClusterAccess, count: usize) -> bool {
    let registered = async {
        while count > 0 && !access.topology().await.is_ok_and(|it| it.nodes.len() >= count) {
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, registered).await.is_ok()
}
