//! The settings of a sentinel's cores.

use bytes::Bytes;
use holdfast_proto::ids::SentinelId;
use holdfast_proto::v1;
use std::time::Duration;

/// Far beyond every hold deadline of a proxy (10 s), after which its workers cannot resend.
const PROXY_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Most sentinels would have called a node down by then, if it were, and its restart would show.
const LINK_PATIENCE: Duration = Duration::from_secs(10);

/// What a sentinel is told at its start.
#[derive(Clone, Debug)]
pub struct ObserverConfig {
    /// Which of the sentinels this one is.
    pub own: SentinelId,
    pub sentinels: Vec<v1::SentinelInfo>,
    pub cluster_id: Bytes,
    /// What a new cluster is founded with.
    pub spec: v1::ClusterSpec,
    /// Shards are placed once so many nodes are there.
    pub founding_nodes: usize,
    /// A proxy that is silent for longer is retired; default 60 s.
    pub proxy_silence_max: Duration,
    /// The behaviour level rises when all nodes have known the next for so long; default 10 min.
    pub level_patience: Duration,
    /// If a sentinel misses a node for so long while others hear it, their link is to blame; default 10 s.
    pub link_patience: Duration,
}

impl ObserverConfig {
    pub fn new(own: SentinelId, cluster_id: Bytes, spec: v1::ClusterSpec) -> Self {
        Self {
            own,
            sentinels: Vec::new(),
            cluster_id,
            founding_nodes: spec.replicas as usize,
            spec,
            proxy_silence_max: PROXY_SILENCE_MAX,
            level_patience: holdfast_platform::faults::level_patience()
                .unwrap_or(super::format_version::PATIENCE),
            link_patience: LINK_PATIENCE,
        }
    }
}
