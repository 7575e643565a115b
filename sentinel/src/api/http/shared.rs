//! What all requests share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use holdfast_platform::mtls::Mtls;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::v1::{StatusReply, Topology};
use tokio::time::timeout;

use super::answer::Problem;
use crate::api::history::History;
use crate::server::raft::handle::MetadataGroup;

/// A sentinel that follows applies a change within milliseconds of the leader, or within an election.
pub(super) const CATCH_UP_MAX: Duration = Duration::from_secs(5);

pub(super) struct Shared {
    /// What this sentinel itself knows: who the operators are, where the processes are.
    pub(super) group: MetadataGroup,
    /// For everything else.
    pub(super) sentinels: SentinelClient,
    pub(super) history: Mutex<History>,
    /// Held while the status is fetched after a change: that has all users in it.
    pub(super) settling: tokio::sync::Mutex<()>,
    pub(super) asking_access: tokio::sync::Mutex<()>,
    /// Opens the proxies' admin ports.
    pub(super) token: String,
    /// Opens the nodes' control ports.
    pub(super) secret: bytes::Bytes,
    pub(super) mtls: Mtls,
    /// Browsers do not tell clusters on one host apart by their ports.
    pub(super) cookie: String,
    /// Browsers come by TLS.
    pub(super) tls: bool,
    /// Offered by the pages when this sentinel stops answering.
    pub(super) other_dashboards: Vec<String>,
}

impl Shared {
    /// With all instances, as this sentinel has it, which is the newest but for some milliseconds.
    pub(super) fn installation(&self) -> Arc<Topology> {
        self.group.published().topology
    }

    /// The leader's status as this client sees it, once this sentinel knows all that is in it.
    pub(super) async fn catch_up(
        &self,
        sentinels: &SentinelClient,
    ) -> Result<StatusReply, Problem> {
        let status = sentinels.status().await?;
        let version = status.topology.as_ref().map_or(0, |topology| topology.version);
        self.applied(|topology| topology.version >= version).await?;
        Ok(status)
    }

    /// After a change, so that its caller's next request sees it. It is made even if this fails.
    pub(super) async fn settle(&self) {
        if let Ok(_turn) = timeout(CATCH_UP_MAX, self.settling.lock()).await {
            let _ = self.catch_up(&self.sentinels).await;
        }
    }

    /// Waits until this sentinel's topology of the installation has a change that the leader has made.
    pub(super) async fn applied(&self, has_it: impl Fn(&Topology) -> bool) -> Result<(), Problem> {
        let mut published = self.group.watch();
        match timeout(CATCH_UP_MAX, published.wait_for(|state| has_it(&state.topology))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Problem::unavailable("this sentinel is behind the others: ask another one")),
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
