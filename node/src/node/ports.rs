//! The sockets on which a node listens, and how it describes them to others.

use crate::config::Config;
use anyhow::Context;
use holdfast_consensus::log::side_record::boot_id;
use holdfast_platform::memory;
use holdfast_platform::socket::Listener;
use holdfast_proto::v1;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

/// For the node's own name: a resolver asks its second server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// The listening sockets, bound before anything is started.
pub struct Bound {
    pub(super) link: Listener,
    pub(super) peer: Listener,
    pub(super) heartbeat: TcpListener,
    pub(super) control: TcpListener,
    pub(super) metrics: TcpListener,
}

impl Bound {
    /// Binds every address of the configuration.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let bind = |name: &str, address: SocketAddr| {
            TcpListener::bind(address)
                .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
                .with_context(|| format!("{name}: bind {address}"))
        };
        Ok(Self {
            link: Listener::with_local(bind("link-listen", config.link_listen)?)?,
            peer: Listener::with_local(bind("peer-listen", config.peer_listen)?)?,
            heartbeat: bind("heartbeat-listen", config.heartbeat_listen)?,
            control: bind("control-listen", config.control_listen)?,
            metrics: bind("metrics-listen", config.metrics_listen)?,
        })
    }

    /// What others use to reach this node.
    pub fn info(&self, config: &Config) -> anyhow::Result<v1::NodeInfo> {
        let address =
            |listener: &TcpListener| listener.local_addr().map(|bound| config.advertised(bound));
        let memory = memory::limit();
        let machine = crc32fast::hash(boot_id()?.as_bytes());
        Ok(v1::NodeInfo {
            memory_bytes: memory.bytes,
            machine_bytes: memory::of_machine(),
            // Equal for processes that share it: of one container, or of one machine.
            memory_pool: u64::from(machine) << 32 | u64::from(memory.group),
            link_addr: config.advertised(self.link.local_addr()?),
            peer_addr: config.advertised(self.peer.local_addr()?),
            heartbeat_addr: address(&self.heartbeat)?,
            control_addr: address(&self.control)?,
            metrics_addr: address(&self.metrics)?,
            name: config.name.clone(),
            zone: config.zone.clone(),
            stores_backups: config.backup.is_some(),
            architecture: std::env::consts::ARCH.to_owned(),
            ..v1::NodeInfo::default()
        })
    }

    /// Whether the host that is advertised is one on which this process listens. Behind a translation of addresses it is not.
    pub(super) async fn listens_at(&self, advertised: &str) -> bool {
        let Ok(own) = self.heartbeat.local_addr() else { return false };
        let is_own = |addr: SocketAddr| {
            addr.ip() == own.ip()
                || own.ip().is_unspecified() && std::net::UdpSocket::bind((addr.ip(), 0)).is_ok()
        };
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(advertised)).await;
        found.is_ok_and(|found| found.is_ok_and(|mut addrs| addrs.any(is_own)))
    }
}
