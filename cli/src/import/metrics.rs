//! What Prometheus reads of a live import.

use crate::cluster::ClusterArgs;
use anyhow::Context;
use holdfast_platform::http;
use holdfast_platform::metrics::Page;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// Binds the port, and answers in the background.
pub(super) async fn serve(addr: SocketAddr, cluster: ClusterArgs) -> anyhow::Result<()> {
    let listener =
        TcpListener::bind(addr).await.with_context(|| format!("--metrics-listen: bind {addr}"))?;
    tokio::spawn(http::serve(listener, http::pages(move || render(cluster.clone()), || None)));
    Ok(())
}

/// The figures of `import status`; none while the cluster does not tell them.
async fn render(cluster: ClusterArgs) -> String {
    let mut page = Page::default();
    page.process();
    if let Ok((_, state)) = super::state_of(&cluster).await {
        page.gauge("holdfast_import_lag_bytes", "Received, and not written yet.")
            .is(state.behind_bytes);
        page.gauge("holdfast_import_lag_seconds", "Since the cluster had all of the source.")
            .is(state.behind_ms as f64 / 1e3);
    }
    page.finish()
}
