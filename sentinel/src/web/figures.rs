//! Reads the figures of all processes for the [`History`](crate::core::history::History).

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::{clock, http};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::Desk;
use crate::core::history::{INTERVAL, Source};

/// Of a process's page; one that needs longer is left out this time.
const PATIENCE: Duration = Duration::from_millis(1500);
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Runs as long as the process.
pub(super) async fn gather(desk: Arc<Desk>) {
    // With the other sentinels: the processes that are asked wake once for all of them.
    let mut turns = interval_at(Instant::now() + clock::until_next(INTERVAL), INTERVAL);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        turns.tick().await;
        if !desk.history().wants_pages(clock::monotonic(), clock::wall_ms()) {
            continue;
        }
        let pages = read_all(&desk).await;
        desk.history().take(clock::monotonic(), clock::wall_ms(), &pages);
    }
}

async fn read_all(desk: &Desk) -> Vec<(Source, String)> {
    let topology = desk.group.published().topology;
    let proxies = topology.proxies.iter().map(|p| (Source::Proxy(p.id), &p.admin_addr));
    let nodes = topology.nodes.iter().map(|n| (Source::Node(n.id), &n.metrics_addr));
    let mut reads = JoinSet::new();
    for (source, addr) in proxies.chain(nodes).filter(|(_, addr)| !addr.is_empty()) {
        let addr = addr.clone();
        reads.spawn(async move {
            let page = timeout(PATIENCE, http::read(&addr, "/metrics", PAGE_BYTES_MAX)).await;
            let page = page.ok()?.ok()?.into_body();
            Some((source, String::from_utf8_lossy(&page).into_owned()))
        });
    }
    reads.join_all().await.into_iter().flatten().collect()
}
