//! The port on which sentinels and other nodes call, and the requests of the sentinels.

use super::backup::{self, BackedUp};
use crate::server::move_orders;
use crate::shared::NodeShared;
use crate::shared::messages::{HostEvent, ShardHandle, ToConsensus};
use crate::storage::data_dir::DataDir;
use bytes::Bytes;
use holdfast_backup::agent::{Backups, StoreService};
use holdfast_platform::config_file::{same_secret, to_hex};
use holdfast_platform::mtls::{Role, grpc};
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::backup_store_server::BackupStoreServer;
use holdfast_proto::v1::checkpoint_source_server::CheckpointSourceServer;
use holdfast_proto::v1::node_control_server::{NodeControl, NodeControlServer};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::{Request, Response, Status};

/// The longest request has a cluster's configuration: 8 MiB of users and settings, 4 MiB of groups, 1 MiB of credentials.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Only a membership change may take longer; it may still happen then.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);

/// Who may call a method: only nodes pull checkpoints; only sentinels give orders, and use the backup store for their dashboard.
pub(crate) fn callers_of(method: &str) -> &'static [Role] {
    match method {
        "Pull" => &[Role::Node],
        "KnownTopology" => &[Role::Sentinel, Role::Node],
        _ => &[Role::Sentinel],
    }
}

pub(crate) struct Handlers {
    pub(crate) node: Arc<NodeShared>,
    pub(crate) data: Arc<DataDir>,
    pub(crate) events: UnboundedSender<HostEvent>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) topology: tokio::sync::watch::Receiver<Arc<v1::Topology>>,
    /// See [`crate::host::Host::hearsay`].
    pub(crate) hearsay: tokio::sync::watch::Receiver<v1::Topology>,
    /// See [`crate::host::Host::kept_topology`].
    pub(crate) kept_topology: tokio::sync::watch::Receiver<Arc<v1::Topology>>,
}

impl Handlers {
    pub(super) fn check(&self, secret: &[u8]) -> Result<(), Status> {
        if same_secret(secret, &self.node.secret) {
            return Ok(());
        }
        let cluster = to_hex(&self.node.cluster_id);
        Err(Status::permission_denied(format!("wrong secret for cluster {cluster}")))
    }

    /// The replica that a request with this secret is about.
    fn replica(&self, secret: &[u8], shard: u32) -> Result<ShardHandle, Status> {
        self.check(secret)?;
        self.node
            .shards
            .get(ShardId(shard))
            .ok_or_else(|| Status::not_found("no such replica here"))
    }

    fn backed_up(&self, secret: &[u8], shard: u32) -> Result<Arc<BackedUp>, Status> {
        let (log, folder) = (self.node.log.clone(), self.data.shard_dir(shard));
        Ok(Arc::new(BackedUp { handle: self.replica(secret, shard)?, log, folder }))
    }

    /// What an instance's backups are stored under.
    fn uuid_of(&self, instance: InstanceId) -> Result<Bytes, Status> {
        let uuid = self.topology.borrow().uuid_of(instance).map(Bytes::copy_from_slice);
        uuid.ok_or_else(unknown_instance)
    }

    fn view(&self, instance: u32) -> Result<v1::Topology, Status> {
        self.topology.borrow().view(InstanceId(instance)).ok_or_else(unknown_instance)
    }
}

/// It may be new, and this node about to hear of it.
fn unknown_instance() -> Status {
    Status::unavailable("this node does not know the instance")
}

#[tonic::async_trait]
impl NodeControl for Handlers {
    async fn order(
        &self,
        request: Request<v1::OrderRequest>,
    ) -> Result<Response<v1::OrderReply>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let order = request.order.ok_or_else(|| Status::unimplemented("an unknown request"))?;
        let (asker, answer) = oneshot::channel();
        let shard = ShardId(request.shard);
        let mut patience = ORDER_TIMEOUT;
        if let v1::order_request::Order::MoveSlots(step) = &order {
            patience = patience.max(Duration::from_secs(step.patience_s.into()));
            let topologies = (&self.topology, &self.kept_topology);
            let is_open = || {
                self.node
                    .shards
                    .get(shard)
                    .is_some_and(|it| it.shared.data.in_move.load(Ordering::Relaxed))
            };
            if let Err(reason) = move_orders::admit(topologies, shard.0, step, is_open).await {
                let reason = reason.to_owned();
                return Ok(Response::new(v1::OrderReply { reason, ..Default::default() }));
            }
        }
        self.node.consensus.send(ToConsensus::Order { shard, order, asker });
        match tokio::time::timeout(patience, answer).await {
            Ok(Ok(Some(reply))) => Ok(Response::new(reply)),
            Ok(Ok(None)) => Err(Status::not_found("no such replica here")),
            Ok(Err(_)) => Err(Status::unavailable("the replica was closed")),
            Err(_) => Err(Status::deadline_exceeded("not done in time")),
        }
    }

    async fn known_topology(
        &self,
        request: Request<v1::KnownTopologyRequest>,
    ) -> Result<Response<v1::Topology>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let (own, heard) = (Arc::clone(&self.topology.borrow()), self.hearsay.borrow());
        Ok(Response::new(crate::host::gossip::answer(&own, &heard, &request)))
    }

    async fn restart_replica(
        &self,
        request: Request<v1::NodeRestartReplicaRequest>,
    ) -> Result<Response<v1::NodeRestartReplicaReply>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let (done, restarted) = oneshot::channel();
        let event = HostEvent::Restart { shard: ShardId(request.shard), done };
        // The host lives as long as this service.
        let _ = self.events.send(event);
        match restarted.await {
            Ok(Ok(())) => Ok(Response::new(v1::NodeRestartReplicaReply {})),
            Ok(Err(reason)) => Err(Status::failed_precondition(reason)),
            Err(_) => Err(Status::unavailable("the node stops")),
        }
    }

    async fn checkpoint(
        &self,
        request: Request<v1::CheckpointRequest>,
    ) -> Result<Response<v1::CheckpointReply>, Status> {
        let request = request.into_inner();
        let taken = self.replica(&request.secret, request.shard)?.take_checkpoint();
        match tokio::time::timeout(CHECKPOINT_TIMEOUT, taken).await {
            Ok(Ok(index)) => Ok(Response::new(v1::CheckpointReply { index: index.0 })),
            Ok(Err(_)) => Err(Status::unavailable("given up: see the log of the node")),
            Err(_) => Err(Status::deadline_exceeded("not done in time")),
        }
    }

    async fn served_index(
        &self,
        request: Request<v1::ServedIndexRequest>,
    ) -> Result<Response<v1::ServedIndexReply>, Status> {
        let request = request.into_inner();
        let served = backup::served_index(&self.replica(&request.secret, request.shard)?).await;
        let (index, unix_ms) =
            served.ok_or_else(|| Status::unavailable("the shard's primary does not serve"))?;
        Ok(Response::new(v1::ServedIndexReply { index: index.0, unix_ms }))
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::VerifyBackupReply>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let uuid = self.uuid_of(InstanceId(request.instance))?;
        let damage = self.backups.verify(&uuid, &request.backup).await?;
        Ok(Response::new(v1::VerifyBackupReply { damage }))
    }

    async fn find_origin(
        &self,
        request: Request<v1::FindOriginRequest>,
    ) -> Result<Response<v1::Origin>, Status> {
        let v1::FindOriginRequest { secret, restore, rules } = request.into_inner();
        self.check(&secret)?;
        self.backups.find_origin(&restore.unwrap_or_default(), &rules).await.map(Response::new)
    }

    async fn prune_deleted(
        &self,
        request: Request<v1::PruneDeletedRequest>,
    ) -> Result<Response<v1::PruneDeletedReply>, Status> {
        let v1::PruneDeletedRequest { secret, uuid } = request.into_inner();
        self.check(&secret)?;
        let topology = Arc::clone(&self.topology.borrow());
        if uuid.len() != 16 || topology.instance_ids().any(|id| topology.uuid_of(id) == Some(&uuid))
        {
            return Err(Status::invalid_argument("that is no deleted instance"));
        }
        let left = self.backups.prune_deleted(&uuid, holdfast_platform::clock::wall_ms()).await?;
        Ok(Response::new(v1::PruneDeletedReply { left }))
    }

    async fn archive_log(
        &self,
        request: Request<v1::ArchiveLogRequest>,
    ) -> Result<Response<v1::ArchiveLogReply>, Status> {
        let request = request.into_inner();
        let replica = self.backed_up(&request.secret, request.shard)?;
        let instance = replica.handle.shared.instance;
        let is_own = |shard: &&v1::ShardInfo| shard.instance() == instance;
        let shards = self.topology.borrow().shards.iter().filter(is_own).count() as u32;
        let uuid = self.uuid_of(instance)?;
        self.backups.archive_log(replica, &uuid, shards, request).await.map(Response::new)
    }

    async fn store_shard(
        &self,
        request: Request<v1::StoreShardRequest>,
    ) -> Result<Response<v1::StoreShardReply>, Status> {
        let request = request.into_inner();
        let replica = self.backed_up(&request.secret, request.shard)?;
        let uuid = self.uuid_of(replica.handle.shared.instance)?;
        self.backups.store_shard(self.node.node, replica, &uuid, request).map(Response::new)
    }

    async fn archive_configuration(
        &self,
        request: Request<v1::ArchiveConfigurationRequest>,
    ) -> Result<Response<v1::ArchiveConfigurationReply>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let changed =
            request.configuration.ok_or_else(|| Status::invalid_argument("it is empty"))?;
        self.backups.archive_configuration(&self.view(request.instance)?, changed).await?;
        Ok(Response::new(v1::ArchiveConfigurationReply {}))
    }

    async fn store_manifest(
        &self,
        request: Request<v1::StoreManifestRequest>,
    ) -> Result<Response<v1::StoreManifestReply>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let (topology, events) = (self.view(request.instance)?, self.events.clone());
        // An event belongs to the instance of its shard, and without one to `default`.
        let shard = topology.shards.first().filter(|it| it.instance() != InstanceId::DEFAULT);
        let shard = shard.map_or_default(v1::ShardInfo::id);
        // Without a host the node is gone.
        let report = move |kind, text| _ = events.send(HostEvent::Report { shard, kind, text });
        self.backups
            .store_manifest(&topology, request, self.node.clock.unix_us() / 1000, report)
            .await?;
        Ok(Response::new(v1::StoreManifestReply {}))
    }
}

/// All services on one port: tonic's router would bring a web framework along.
#[derive(Clone)]
pub(crate) struct Services {
    control: NodeControlServer<Handlers>,
    source: CheckpointSourceServer<Handlers>,
    store: BackupStoreServer<StoreService>,
    /// This node's id.
    own: u64,
    topology: tokio::sync::watch::Receiver<Arc<v1::Topology>>,
}

impl Services {
    pub(crate) fn new(control: Handlers) -> Self {
        let control = Arc::new(control);
        let (backups, checker) = (Arc::clone(&control.backups), Arc::clone(&control));
        let topology = control.topology.clone();
        let uuid_of = Box::new(move |name: &str| {
            let topology = topology.borrow();
            topology.uuid_of(topology.instance_named(name)?).map(Bytes::copy_from_slice)
        });
        let store =
            StoreService { backups, check: Box::new(move |secret| checker.check(secret)), uuid_of };
        Self {
            own: control.node.node.0,
            topology: control.topology.clone(),
            control: NodeControlServer::from_arc(Arc::clone(&control))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            store: BackupStoreServer::new(store),
            source: CheckpointSourceServer::from_arc(control),
        }
    }

    /// A name may have led here that was stale. Nodes do not say whom they mean.
    fn is_for_other_node(&self, request: &http::Request<Body>) -> bool {
        let meant = request.headers().get(grpc::NODE_HEADER);
        meant.is_some_and(|meant| *meant != http::HeaderValue::from(self.own))
    }

    /// Whether it comes from a sentinel that the topology does not have at that address. Copies of the sentinels' folders, such as
    /// those that a move has left behind, form a second group with the same secret; two that move the same slots lose keys.
    fn is_of_other_sentinels(&self, request: &http::Request<Body>) -> bool {
        // Nodes do not say.
        let Some(sender) = request.headers().get(grpc::SENTINEL_HEADER) else { return false };
        let is_sender =
            |it: &v1::SentinelInfo| *sender == grpc::sentinel_header(it.id, &it.api_addr);
        // New sentinels ask what lost ones knew.
        !request.uri().path().ends_with("/KnownTopology")
            && follows_others(&self.topology.borrow(), is_sender)
    }
}

/// Whether the topology has sentinels, and the sender is none of them.
pub(crate) fn follows_others(
    topology: &v1::Topology,
    is_sender: impl Fn(&v1::SentinelInfo) -> bool,
) -> bool {
    !topology.sentinels.is_empty() && !topology.sentinels.iter().any(is_sender)
}

impl Service<http::Request<Body>> for Services {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if self.is_for_other_node(&request) {
            let mut refusal =
                Status::unavailable(format!("its address leads to node {}", self.own));
            refusal.metadata_mut().insert(grpc::NODE_HEADER, self.own.into());
            Box::pin(std::future::ready(Ok(refusal.into_http())))
        } else if self.is_of_other_sentinels(&request) {
            static COUNT: AtomicU64 = AtomicU64::new(0);
            let count = COUNT.fetch_add(1, Ordering::Relaxed) + 1;
            if count.is_power_of_two() {
                let sentinel = request.headers().get(grpc::SENTINEL_HEADER);
                tracing::warn!(
                    ?sentinel,
                    count,
                    "a request is refused: the topology has no sentinel at that address"
                );
            }
            let refusal = Status::unavailable("this node follows sentinels at other addresses");
            Box::pin(std::future::ready(Ok(refusal.into_http())))
        } else if request.uri().path().starts_with("/holdfast.v1.CheckpointSource/") {
            self.source.call(request)
        } else if request.uri().path().starts_with("/holdfast.v1.BackupStore/") {
            self.store.call(request)
        } else {
            // This one also answers "unimplemented" to anything else.
            self.control.call(request)
        }
    }
}
