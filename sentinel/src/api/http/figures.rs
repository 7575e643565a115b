//! Reads the figures of all processes for the [`History`](crate::api::history::History).

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::{clock, http};
use holdfast_proto::v1::Topology;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::shared::Shared;
use crate::api::history::{INTERVAL, Source};
use crate::reports::condition::present_proxies;

/// Of a process's page; one that needs longer is left out this time.
const PATIENCE: Duration = Duration::from_millis(1500);
/// A proxy writes about 2 KB for each command that an instance has used: this is 32 commands of each of 256.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Runs as long as the process.
pub(super) async fn gather(shared: Arc<Shared>) {
    // With the other sentinels: the processes that are asked wake once for all of them.
    let mut turns = interval_at(Instant::now() + clock::until_next(INTERVAL), INTERVAL);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        turns.tick().await;
        if !shared.history().wants_pages(clock::monotonic(), clock::wall_ms()) {
            continue;
        }
        let topology = shared.installation();
        let pages = read_all(&topology).await;
        shared.history().take(clock::monotonic(), clock::wall_ms(), &topology, &pages);
    }
}

/// Each process once: a restarted proxy answers at the address of its former entries too.
fn sources(topology: &Topology) -> impl Iterator<Item = (Source, &String)> {
    let proxies = present_proxies(topology).map(|p| (Source::Proxy(p.id), &p.admin_addr));
    let nodes = topology.nodes.iter().map(|n| (Source::Node(n.id), &n.metrics_addr));
    proxies.chain(nodes).filter(|(_, addr)| !addr.is_empty())
}

async fn read_all(topology: &Topology) -> Vec<(Source, String)> {
    let mut reads = JoinSet::new();
    for (source, addr) in sources(topology) {
        let addr = addr.clone();
        reads.spawn(async move {
            let page = timeout(PATIENCE, http::read(&addr, "/metrics", PAGE_BYTES_MAX)).await;
            let page = page.ok()?.ok()?.into_body();
            Some((source, String::from_utf8_lossy(&page).into_owned()))
        });
    }
    reads.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::ProxyInfo;

    #[test]
    fn a_restarted_proxy_is_read_once() {
        let proxies = [(1, "a:1"), (2, "b:1"), (3, "a:1"), (4, "a:1")]
            .map(|(id, addr)| ProxyInfo { id, admin_addr: addr.to_owned(), ..Default::default() });
        let topology = Topology { proxies: proxies.into(), ..Default::default() };
        let read: Vec<Source> = sources(&topology).map(|(source, _)| source).collect();
        assert_eq!(read, [Source::Proxy(2), Source::Proxy(4)]);
    }
}
