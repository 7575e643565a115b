//! Starts the threads and tasks of a node that has joined its cluster and opened its log.

use super::join::Cluster;
use super::{Bound, Node};
use crate::host::open::DataDisk;
use crate::host::{Host, watchdog};
use crate::raft::{ConsensusLoop, FromPeers, Shell};
use crate::server::control::{Handlers, REQUEST_BYTES_MAX, Services, callers_of};
use crate::server::{self, heartbeat, metrics, readiness};
use crate::shared::NodeShared;
use crate::storage::data_dir::{DataDir, IdentityKeeper};
use anyhow::Context;
use bytes::Bytes;
use holdfast_backup::agent::Backups;
use holdfast_consensus::log::writer::LogWriter;
use holdfast_consensus::transport::{Transport, TransportConfig};
use holdfast_memory::pool;
use holdfast_platform::door::internal_strangers_max;
use holdfast_platform::mtls::grpc;
use holdfast_platform::starts::Start;
use holdfast_platform::stop::Supervised;
use holdfast_platform::{clock, http};
use holdfast_proto::ids::{RaftId, ShardId};
use holdfast_proto::topology::Founding;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;

/// What is there while the threads start.
pub(super) struct Starter {
    pub(super) start: Start,
    pub(super) shared: Arc<NodeShared>,
    pub(super) backups: Arc<Backups>,
    pub(super) data: Arc<DataDir>,
    pub(super) control: tokio::runtime::Runtime,
    pub(super) bound: Bound,
    pub(super) threads: Supervised,
}

impl Starter {
    pub(super) fn start(
        mut self,
        cluster: Cluster,
        log: LogWriter,
        stored: BTreeMap<ShardId, RaftId>,
    ) -> anyhow::Result<Node> {
        let sentinels = cluster.sentinels.clone();
        let (events, host_events) = mpsc::unbounded_channel();
        let transport = self.start_transport(cluster.topology.borrow().founding())?;
        for index in 0..self.shared.consensus.all().len() {
            let shell = Shell::new(&self.shared, Box::new(transport.handle()), events.clone());
            let loops = self.shared.consensus.clone();
            self.threads.spawn("consensus", move || {
                loops.all()[index].turns.run(ConsensusLoop::new(shell))
            })?;
        }
        self.watch_disk()?;
        let (node, data) = (Arc::clone(&self.shared), Arc::clone(&self.data));
        let (backups, topology) = (Arc::clone(&self.backups), cluster.topology);
        let disk = DataDisk::new(&node, &data, &backups, topology.clone());
        let host = Host::new(disk, stored, transport.handle(), cluster.sentinels, events.clone());
        let (hearsay, kept_topology) = (host.hearsay(), host.kept_topology());
        let host = self.control.spawn(host.run(host_events));
        self.serve(Handlers { node, data, events, backups, topology, hearsay, kept_topology })?;
        let Self { shared, data, control, threads, .. } = self;
        Ok(Node { shared, control, host, log, transport, sentinels, data, threads })
    }

    /// On a thread of its own: a disk that hangs answers no question about its free space either.
    fn watch_disk(&mut self) -> anyhow::Result<()> {
        let node = Arc::clone(&self.shared);
        let mut keeper = IdentityKeeper::new(&self.data).context("read the node's identity")?;
        self.threads.spawn("room", move || {
            while node.stop.reason().is_none() {
                let waiting = node.log.stats().queued_bytes();
                node.room.look();
                node.room.settle_claims(waiting);
                keeper.look(clock::instant());
                std::thread::sleep(clock::until_next(node.room.look_period()));
            }
            keeper.look_last(clock::instant());
        })
    }

    fn start_transport(&self, founding: Founding) -> anyhow::Result<Transport> {
        let node = &self.shared;
        let config = TransportConfig::new(
            Bytes::copy_from_slice(&node.cluster_id),
            Bytes::copy_from_slice(&node.secret),
            node.node.0,
            self.start,
        );
        let config = TransportConfig {
            mtls: node.mtls.clone(),
            founding,
            bulk_threads: node.consensus.all().len(),
            queue_bytes_max: pool::peer_queue_bytes(node.memory_bytes)
                .min(config.queue_bytes_max as u64) as usize,
            ..config
        };
        let events = FromPeers(Arc::clone(node));
        Transport::start(config, self.bound.peer.try_clone()?, events)
            .context("start the transport to the other nodes")
    }

    /// Starts everything that listens.
    fn serve(&mut self, control: Handlers) -> anyhow::Result<()> {
        self.serve_links()?;
        let (node, topology) = (Arc::clone(&self.shared), control.topology.clone());
        let listener = self.bound.heartbeat.try_clone()?;
        self.threads.spawn_runtime("heartbeat", move || async move {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            heartbeat::serve(node, topology, listener).await
        })?;
        let _entered = self.control.enter();
        let listener = tokio::net::TcpListener::from_std(self.bound.metrics.try_clone()?)?;
        let node = Arc::clone(&self.shared);
        let (folder, topology) = (self.data.path.clone(), control.topology.clone());
        let render = move || {
            let topology = Arc::clone(&topology.borrow());
            let (page, folder) = (metrics::render(&node, &topology), folder.clone());
            let more = tokio::task::spawn_blocking(move || metrics::render_footprint(&folder));
            async move { page + more.await.unwrap_or_default().as_str() }
        };
        let (node, topology) = (Arc::clone(&self.shared), control.topology.clone());
        let waits_for = move || {
            let status = |shard| Some(node.shards.get(shard)?.shared.status());
            let topology = Arc::clone(&topology.borrow());
            readiness::waits_for(&topology, node.node, status)
        };
        let pages = http::pages(render, waits_for);
        self.control.spawn(http::serve(listener, pages));
        watchdog::start(Arc::clone(&self.shared), &self.control).context("start the watchdog")?;
        let node = Arc::clone(&self.shared);
        self.control.spawn(holdfast_memory::trim_after_bursts(move || node.shards.activity()));
        let listener = tokio::net::TcpListener::from_std(self.bound.control.try_clone()?)?;
        let (mtls, services) = (self.shared.mtls.clone(), Services::new(control));
        let limits = grpc::Limits {
            connections: internal_strangers_max(),
            message_bytes: REQUEST_BYTES_MAX,
        };
        let service = grpc::serve(listener, mtls, limits, self.shared.secret, callers_of, services);
        let stop = self.shared.stop.clone();
        self.control.spawn(async move {
            if let Err(error) = service.await {
                stop.fatal(format!("the control service ended: {error}"));
            }
        });
        Ok(())
    }

    /// On as many threads as there are loops. The first one also accepts.
    fn serve_links(&mut self) -> anyhow::Result<()> {
        let channels = self.shared.consensus.all().iter().map(|_| mpsc::unbounded_channel());
        let (threads, arrivals): (Vec<_>, Vec<_>) = channels.unzip();
        let mut door = Some((self.bound.link.try_clone()?, threads));
        for arrivals in arrivals {
            let (node, door) = (Arc::clone(&self.shared), door.take());
            self.threads.spawn_runtime("link-net", move || async move {
                if let Some((listener, threads)) = door {
                    let server = server::link::server(&node);
                    let accept =
                        holdfast_link::server::accept(server, listener.register()?, threads);
                    tokio::task::spawn_local(accept);
                }
                server::link::serve(node, arrivals).await;
                Ok(())
            })?;
        }
        Ok(())
    }
}
