//! Calls to the `Sentinel` service, over any number of sentinels.
//!
//! A call goes to the sentinel that answered last; a member that is not the leader names it in the
//! metadata key [`LEADER_HINT`] and the call follows. Sentinels that do not answer are passed over.
//! Nothing here is needed to serve clients: when no sentinel answers, callers keep what they have
//! and [`SentinelClient::watch_topology`] goes on trying for ever.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::ids::InstanceId;
use crate::{stranger, v1};

/// Metadata key of a `FAILED_PRECONDITION` answer: the leader's api address, empty if unknown.
pub const LEADER_HINT: &str = "holdfast-leader";

/// Metadata key of a request: the name of the instance that it is about, or [`INSTALLATION`]. Without it, `default`.
pub const INSTANCE_HEADER: &str = "holdfast-instance";
/// In place of an instance's name: the answer has all instances.
pub const INSTALLATION: &str = "*";
/// In place of an instance's name: this and its id.
pub const INSTANCE_ID_MARK: char = '#';

/// Of one attempt at one sentinel. A sentinel answers in a few milliseconds; its leader needs one
/// round of fsyncs for a change. A guess with much room.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Of a planned failover, which waits for the new primary.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Of a whole call over all sentinels: one election of the sentinels' group (1 to 2 s) fits.
const CALL_DEADLINE: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// For a sentinel that is asked although another one has answered.
const SECOND_OPINION: Duration = Duration::from_millis(500);
/// A watch whose sentinel answers no HTTP/2 ping for this long moves on to another sentinel.
const WATCH_PING: Duration = Duration::from_secs(2);
/// Whatever asks a sentinel, or is told by one, takes messages of this length. The cluster's whole metadata
/// fit into one: the sentinels accept no change that would make them longer.
pub const MESSAGE_LEN_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Whether a topology that is heard takes the place of the current one.
type Follows = fn(&v1::Topology, &v1::Topology) -> bool;

/// Why a call gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A sentinel understood the request and refuses it: retrying does not help.
    #[error("{}", .0.message())]
    Refused(Status),
    /// No sentinel could serve the request in time. A change may or may not have been made.
    #[error("no sentinel of [{addrs}] could answer: {last}")]
    Unavailable { addrs: String, last: String },
}

/// A cheap handle; clones share connections and what is known about the leader.
#[derive(Clone)]
pub struct SentinelClient {
    shared: Arc<Shared>,
    /// Whose orders it brings, for the history.
    author: Arc<str>,
    scope: Scope,
    connector: Arc<dyn Fn(Endpoint) -> Channel + Send + Sync>,
}

/// Adds the [`INSTANCE_HEADER`] to each request.
#[derive(Clone, Default)]
struct Scope(Option<Arc<str>>);

impl Interceptor for Scope {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(name) = &self.0 {
            let unknown = |_| Status::not_found(format!("there is no instance {name:?}"));
            request.metadata_mut().insert(INSTANCE_HEADER, name.parse().map_err(unknown)?);
        }
        Ok(request)
    }
}

type Stub = v1::sentinel_client::SentinelClient<InterceptedService<Channel, Scope>>;

struct Shared {
    cluster_id: Bytes,
    secret: Bytes,
    state: Mutex<State>,
}

struct State {
    /// Configured addresses first, then those learnt from topologies.
    addrs: Vec<String>,
    /// Those in the last topology that a sentinel has sent.
    named: Vec<String>,
    /// Where the last try has reached nobody, the latest last. Over the years there can be more than a call has time for.
    silent: Vec<String>,
    channels: BTreeMap<String, Channel>,
    /// Where the next call goes first.
    preferred: Option<String>,
}

impl std::fmt::Debug for SentinelClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SentinelClient").field("addrs", &self.addrs()).finish_non_exhaustive()
    }
}

/// What one attempt means for the call.
enum Verdict {
    Final(ClientError),
    /// It is of another cluster, or we are: addresses are used again. Final only if most say so.
    Foreign(Status),
    /// Go to this address now.
    Follow(String),
    /// Try the next one.
    Next(String),
}

impl SentinelClient {
    /// `addrs` are the sentinels' api addresses (`host:port`). Connects lazily.
    pub fn new(
        cluster_id: impl Into<Bytes>,
        secret: impl Into<Bytes>,
        addrs: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let state = State {
            addrs: addrs.into_iter().map(Into::into).collect(),
            named: Vec::new(),
            silent: Vec::new(),
            channels: BTreeMap::new(),
            preferred: None,
        };
        let shared = Shared {
            cluster_id: cluster_id.into(),
            secret: secret.into(),
            state: Mutex::new(state),
        };
        let connector = Arc::new(|endpoint: Endpoint| endpoint.connect_lazy());
        Self { shared: Arc::new(shared), author: Arc::from(""), scope: Scope::default(), connector }
    }

    /// Has `connector` make the channels of a new client, which otherwise are plain TCP.
    #[must_use]
    pub fn with_connector(
        self,
        connector: impl Fn(Endpoint) -> Channel + Send + Sync + 'static,
    ) -> Self {
        Self { connector: Arc::new(connector), ..self }
    }

    /// The same client for the orders of somebody, whom the history will name.
    #[must_use]
    pub fn acting_for(&self, author: &str) -> Self {
        Self { author: Arc::from(author), ..self.clone() }
    }

    /// The same client for requests about this instance, which see its view.
    #[must_use]
    pub fn for_instance(&self, name: &str) -> Self {
        Self { scope: Scope(Some(name.into())), ..self.clone() }
    }

    /// Like [`Self::for_instance`], but no request reaches a later instance of the same name.
    #[must_use]
    pub fn for_instance_id(&self, id: InstanceId) -> Self {
        self.for_instance(&format!("{INSTANCE_ID_MARK}{}", id.0))
    }

    /// The same client with the topology and status of the whole installation. Its changes are about `default`.
    #[must_use]
    pub fn for_installation(&self) -> Self {
        self.for_instance(INSTALLATION)
    }

    fn author(&self) -> String {
        (*self.author).to_owned()
    }

    /// All known api addresses.
    pub fn addrs(&self) -> Vec<String> {
        self.state().addrs.clone()
    }

    /// Those that the sentinels have by their own last word; none before that.
    pub fn present_addrs(&self) -> Vec<String> {
        self.state().named.clone()
    }

    /// `node.id` 0 registers a new node; a known instance gets its id again.
    pub async fn register_node(
        &self,
        node: v1::NodeInfo,
    ) -> Result<v1::RegisterNodeReply, ClientError> {
        self.register_node_knowing(node, None, false).await
    }

    /// The same with the last topology that the node has heard: the sentinels may have lost theirs. `address_elsewhere`: as in the request.
    pub async fn register_node_knowing(
        &self,
        node: v1::NodeInfo,
        known: Option<v1::Topology>,
        address_elsewhere: bool,
    ) -> Result<v1::RegisterNodeReply, ClientError> {
        let request = v1::RegisterNodeRequest {
            cluster_id: self.shared.cluster_id.clone(),
            secret: self.shared.secret.clone(),
            node: Some(node),
            known,
            address_elsewhere,
        };
        let reply =
            self.change(request, |mut stub, r| async move { stub.register_node(r).await }).await?;
        reply.topology.iter().for_each(|topology| self.learn(topology));
        Ok(reply)
    }

    /// Gets new worker ids. A repeated call wastes ids, nothing else.
    pub async fn register_proxy(
        &self,
        request: v1::RegisterProxyRequest,
    ) -> Result<v1::RegisterProxyReply, ClientError> {
        let request = v1::RegisterProxyRequest {
            cluster_id: self.shared.cluster_id.clone(),
            secret: self.shared.secret.clone(),
            ..request
        };
        let reply =
            self.change(request, |mut stub, r| async move { stub.register_proxy(r).await }).await?;
        reply.topology.iter().for_each(|topology| self.learn(topology));
        Ok(reply)
    }

    /// Keeps the proxy's workers alive; `failovers` are what it saw since the last call.
    pub async fn proxy_heartbeat(
        &self,
        request: v1::ProxyHeartbeatRequest,
    ) -> Result<v1::ProxyHeartbeatReply, ClientError> {
        let secret = self.shared.secret.clone();
        let request = v1::ProxyHeartbeatRequest { secret, knows_moves: true, ..request };
        self.change(request, |mut stub, r| async move { stub.proxy_heartbeat(r).await }).await
    }

    /// From a node whose replica of `shard` now serves as primary of `term`.
    pub async fn report_primary(
        &self,
        shard: u32,
        term: u64,
        node: u64,
        unix_ms: u64,
    ) -> Result<v1::ReportPrimaryReply, ClientError> {
        let secret = self.shared.secret.clone();
        let request = v1::ReportPrimaryRequest { secret, shard, term, node, unix_ms };
        self.change(request, |mut stub, r| async move { stub.report_primary(r).await }).await
    }

    /// From a node whose replica may have lost acknowledged entries and therefore does not run.
    pub async fn report_amnesia(
        &self,
        report: v1::ReportAmnesiaRequest,
    ) -> Result<v1::ReportAmnesiaReply, ClientError> {
        let request = v1::ReportAmnesiaRequest { secret: self.shared.secret.clone(), ..report };
        self.change(request, |mut stub, r| async move { stub.report_amnesia(r).await }).await
    }

    /// Something that operators should know, for the event history.
    pub async fn report_event(
        &self,
        node: u64,
        shard: u32,
        kind: &str,
        text: String,
    ) -> Result<v1::ReportEventReply, ClientError> {
        let (secret, kind) = (self.shared.secret.clone(), kind.to_owned());
        let request = v1::ReportEventRequest { secret, node, shard, kind, text };
        self.change(request, |mut stub, r| async move { stub.report_event(r).await }).await
    }

    /// The leader's view of the cluster.
    pub async fn status(&self) -> Result<v1::StatusReply, ClientError> {
        let request = v1::StatusRequest { secret: self.shared.secret.clone() };
        let ask = |mut stub: Stub, r| async move { stub.status(r).await };
        let first = self.change(request.clone(), ask).await?;
        if first.sentinel_leader == 0 {
            // It may be the only one that is left out.
            for addr in self.order().into_iter().skip(1) {
                let other = self.ask_one(&addr, SECOND_OPINION, |stub| ask(stub, request.clone()));
                if let Some(other) = other.await.ok().filter(|other| other.sentinel_leader != 0) {
                    self.state().preferred = Some(addr);
                    return Ok(other);
                }
            }
        }
        Ok(first)
    }

    /// Events with an id above `after_id`, oldest first; `limit` 0 means all that are kept.
    pub async fn events(&self, after_id: u64, limit: u32) -> Result<v1::EventsReply, ClientError> {
        let request = v1::EventsRequest { secret: self.shared.secret.clone(), after_id, limit };
        self.change(request, |mut stub, r| async move { stub.events(r).await }).await
    }

    /// A planned failover of `shard`; `to_node` 0 lets the sentinel choose.
    pub async fn failover(
        &self,
        shard: u32,
        to_node: u64,
    ) -> Result<v1::FailoverReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::FailoverRequest { secret, shard, to_node, author };
        self.call(FAILOVER_TIMEOUT, FAILOVER_TIMEOUT, request, |mut stub, r| async move {
            stub.failover(r).await
        })
        .await
    }

    /// Restarts one replica on its node, in place.
    pub async fn restart_replica(
        &self,
        shard: u32,
        node: u64,
    ) -> Result<v1::RestartReplicaReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::RestartReplicaRequest { secret, shard, node, author };
        self.call(FAILOVER_TIMEOUT, FAILOVER_TIMEOUT, request, |mut stub, r| async move {
            stub.restart_replica(r).await
        })
        .await
    }

    /// Takes a node that does not run out of the cluster, for good.
    pub async fn remove_node(&self, node: u64) -> Result<v1::RemoveNodeReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::RemoveNodeRequest { secret, node, author };
        self.change(request, |mut stub, r| async move { stub.remove_node(r).await }).await
    }

    /// Says what is to become of a node, or asks what that would mean.
    pub async fn drain_node(
        &self,
        node: u64,
        duty: v1::NodeDuty,
        dry_run: bool,
    ) -> Result<v1::DrainNodeReply, ClientError> {
        let (secret, duty, author) = (self.shared.secret.clone(), duty.into(), self.author());
        let request = v1::DrainNodeRequest { secret, node, duty, dry_run, incarnation: 0, author };
        self.change(request, |mut stub, r| async move { stub.drain_node(r).await }).await
    }

    /// From a node that is told to end: it is expected back.
    pub async fn report_restart(&self, node: u64, incarnation: u64) -> Result<(), ClientError> {
        let (secret, duty) = (self.shared.secret.clone(), v1::NodeDuty::Restarts.into());
        let request =
            v1::DrainNodeRequest { secret, node, duty, incarnation, ..Default::default() };
        self.change(request, |mut stub, r| async move { stub.drain_node(r).await }).await?;
        Ok(())
    }

    /// Changes what the cluster is, or asks what that would mean.
    pub async fn set_plan(
        &self,
        plan: v1::SetPlanRequest,
    ) -> Result<v1::SetPlanReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::SetPlanRequest { secret, author, ..plan };
        self.change(request, |mut stub, r| async move { stub.set_plan(r).await }).await
    }

    /// Has shards added or removed or slots moved, or steers that; or only asks what it would do.
    pub async fn reshard(
        &self,
        order: v1::ReshardRequest,
    ) -> Result<v1::ReshardReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::ReshardRequest { secret, author, ..order };
        // The primaries are asked first, and one of them may be changing.
        self.call(FAILOVER_TIMEOUT, FAILOVER_TIMEOUT, request, |mut stub, r| async move {
            stub.reshard(r).await
        })
        .await
    }

    /// What is left of a shard; founds it anew from the copy `from_raft_id` if that is not 0.
    pub async fn recover_shard(
        &self,
        shard: u32,
        from_raft_id: u64,
    ) -> Result<v1::RecoverShardReply, ClientError> {
        self.recover(v1::RecoverShardRequest { shard, from_raft_id, ..Default::default() }).await
    }

    /// Has a shard of which no copy is left restored from its backups.
    pub async fn restore_shard(
        &self,
        shard: u32,
        restore_epoch: u64,
    ) -> Result<v1::RecoverShardReply, ClientError> {
        self.recover(v1::RecoverShardRequest { shard, restore_epoch, ..Default::default() }).await
    }

    /// Has a shard go on without the record in log entry `index`, before which it stands still.
    pub async fn set_aside(
        &self,
        shard: u32,
        index: u64,
    ) -> Result<v1::RecoverShardReply, ClientError> {
        let set_aside_index = index;
        self.recover(v1::RecoverShardRequest { shard, set_aside_index, ..Default::default() }).await
    }

    async fn recover(
        &self,
        mut request: v1::RecoverShardRequest,
    ) -> Result<v1::RecoverShardReply, ClientError> {
        (request.secret, request.author) = (self.shared.secret.clone(), self.author());
        self.change(request, |mut stub, r| async move { stub.recover_shard(r).await }).await
    }

    /// What the sentinel at an address says of itself, and of no other.
    pub async fn introduction(&self, addr: &str) -> Result<v1::SentinelIntroduction, ClientError> {
        let (cluster_id, secret) = (self.shared.cluster_id.clone(), self.shared.secret.clone());
        let request = v1::SentinelIntroduction { cluster_id, secret, ..Default::default() };
        self.ask_one(addr, ATTEMPT_TIMEOUT, |mut stub| async move { stub.introduce(request).await })
            .await
    }

    /// What the sentinel at an address has heard of a node's data folder.
    pub async fn remember_folder(
        &self,
        addr: &str,
        instance: &str,
    ) -> Result<v1::FolderMemory, ClientError> {
        let (cluster_id, secret) = (self.shared.cluster_id.clone(), self.shared.secret.clone());
        let request =
            v1::RememberFolderRequest { cluster_id, secret, instance: instance.to_owned() };
        self.ask_one(addr, ATTEMPT_TIMEOUT, |mut stub| async move {
            stub.remember_folder(request).await
        })
        .await
    }

    /// Has the sentinel at an address go on from its own data, or from what the nodes know.
    pub async fn refound_sentinels(
        &self,
        addr: &str,
        order: v1::RefoundSentinelsRequest,
    ) -> Result<(), ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::RefoundSentinelsRequest { secret, author, ..order };
        // It asks the nodes first.
        self.ask_one(addr, FAILOVER_TIMEOUT, |mut stub| async move {
            stub.refound_sentinels(request).await
        })
        .await?;
        Ok(())
    }

    async fn ask_one<A, Fut>(
        &self,
        addr: &str,
        patience: Duration,
        ask: impl FnOnce(Stub) -> Fut,
    ) -> Result<A, ClientError>
    where
        Fut: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let stub = self.stub(addr).map_err(ClientError::Refused)?;
        match timeout(patience, ask(stub)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) if status.source().is_none() => Err(ClientError::Refused(status)),
            Ok(Err(status)) => {
                let (addrs, last) = (addr.to_owned(), status.to_string());
                Err(ClientError::Unavailable { addrs, last })
            }
            Err(_) => {
                let (addrs, last) = (addr.to_owned(), "no answer in time".to_owned());
                Err(ClientError::Unavailable { addrs, last })
            }
        }
    }

    /// Changes settings of the whole cluster.
    pub async fn set_settings(
        &self,
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> Result<v1::SetSettingsReply, ClientError> {
        let request = v1::SetSettingsRequest {
            secret: self.shared.secret.clone(),
            settings: settings.into_iter().collect(),
            author: self.author(),
        };
        self.change(request, |mut stub, r| async move { stub.set_settings(r).await }).await
    }

    /// Changes, adds or deletes ACL users, all of them or none.
    pub async fn change_users(
        &self,
        changes: Vec<v1::UserChange>,
    ) -> Result<v1::ChangeUsersReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::ChangeUsersRequest { secret, changes, author };
        self.change(request, |mut stub, r| async move { stub.change_users(r).await }).await
    }

    /// Who may operate the cluster, and the named passwords of its users.
    pub async fn access(&self) -> Result<v1::AccessReply, ClientError> {
        let request = v1::AccessRequest { secret: self.shared.secret.clone() };
        self.change(request, |mut stub, r| async move { stub.access(r).await }).await
    }

    /// What most of the cluster's clocks show, ms since the Unix epoch; `own_ms` while no majority agrees.
    pub async fn time_ms(&self, own_ms: u64) -> Result<u64, ClientError> {
        let time_us = self.access().await?.time_us;
        Ok(if time_us == 0 { own_ms } else { time_us / 1000 })
    }

    /// Lets somebody in, or keeps him out.
    pub async fn change_access(
        &self,
        step: v1::access_change::Step,
    ) -> Result<v1::ChangeAccessReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let change = Some(v1::AccessChange { step: Some(step) });
        let request = v1::ChangeAccessRequest { secret, change, author };
        self.change(request, |mut stub, r| async move { stub.change_access(r).await }).await
    }

    /// Begins a backup. The same nonce again gives the same backup.
    pub async fn begin_backup(&self, nonce: u64) -> Result<v1::BeginBackupReply, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::BeginBackupRequest { secret, nonce, author };
        self.change(request, |mut stub, r| async move { stub.begin_backup(r).await }).await
    }

    /// The last backups, and how the one under way goes.
    pub async fn backups(&self) -> Result<v1::BackupsReply, ClientError> {
        let request = v1::BackupsRequest { secret: self.shared.secret.clone() };
        self.change(request, |mut stub, r| async move { stub.backups(r).await }).await
    }

    /// Returns the new instance's id. The same request again gives the same instance.
    pub async fn create_instance(
        &self,
        request: v1::CreateInstanceRequest,
    ) -> Result<InstanceId, ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::CreateInstanceRequest { secret, author, ..request };
        let reply = self
            .change(request, |mut stub, r| async move { stub.create_instance(r).await })
            .await?;
        Ok(InstanceId(reply.id))
    }

    /// By its uuid, so that a repeated call cannot hit a new instance of the same name.
    pub async fn delete_instance(
        &self,
        uuid: Bytes,
        after_backup: bool,
    ) -> Result<(), ClientError> {
        self.delete(v1::DeleteInstanceRequest { uuid, after_backup, ..Default::default() }).await
    }

    /// Deletes an instance whose URI nobody was told.
    pub async fn undo_creation(&self, uuid: Bytes) -> Result<(), ClientError> {
        self.delete(v1::DeleteInstanceRequest { uuid, undoes_creation: true, ..Default::default() })
            .await
    }

    async fn delete(&self, request: v1::DeleteInstanceRequest) -> Result<(), ClientError> {
        let (secret, author) = (self.shared.secret.clone(), self.author());
        let request = v1::DeleteInstanceRequest { secret, author, ..request };
        self.change(request, |mut stub, r| async move { stub.delete_instance(r).await }).await?;
        Ok(())
    }

    /// Follows the topology from any sentinel, for as long as a receiver lives. The first value has
    /// version 0 and is empty unless `known` is given; after that only newer versions come.
    ///
    /// Must be called inside a tokio runtime.
    pub fn watch_topology(
        &self,
        known: Option<v1::Topology>,
    ) -> watch::Receiver<Arc<v1::Topology>> {
        self.watch(known, |heard, current| heard.rank() > current.rank(), false)
    }

    /// The same for a process whose data or ids belong to one [`Founding`](crate::topology::Founding).
    pub fn watch_one_founding(
        &self,
        known: Option<v1::Topology>,
    ) -> watch::Receiver<Arc<v1::Topology>> {
        self.watch(known, v1::Topology::succeeds, false)
    }

    /// The same for a node: the whole installation, without users and passwords.
    pub fn watch_as_node(&self, known: Option<v1::Topology>) -> watch::Receiver<Arc<v1::Topology>> {
        self.watch(known, v1::Topology::succeeds, true)
    }

    fn watch(
        &self,
        known: Option<v1::Topology>,
        follows: Follows,
        is_node: bool,
    ) -> watch::Receiver<Arc<v1::Topology>> {
        let (sender, receiver) = watch::channel(Arc::new(known.unwrap_or_default()));
        let client = self.clone();
        tokio::spawn(async move { client.follow_topology(sender, follows, is_node).await });
        receiver
    }

    async fn follow_topology(
        &self,
        sender: watch::Sender<Arc<v1::Topology>>,
        follows: Follows,
        is_node: bool,
    ) {
        let mut backoff = BACKOFF_FIRST;
        for turn in 0_usize.. {
            let addrs = self.addrs();
            let Some(addr) = addrs.get(turn % addrs.len().max(1)).cloned() else { return };
            tokio::select! {
                () = sender.closed() => return,
                got_any = self.follow_one(&addr, &sender, follows, is_node) => {
                    if got_any { backoff = BACKOFF_FIRST; }
                }
            }
            tokio::select! {
                () = sender.closed() => return,
                () = sleep(backoff) => {}
            }
            // A whole round without an answer makes the next one slower.
            if (turn + 1) % addrs.len().max(1) == 0 {
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }

    /// Follows one sentinel until it fails; true if it sent anything.
    async fn follow_one(
        &self,
        addr: &str,
        sender: &watch::Sender<Arc<v1::Topology>>,
        follows: Follows,
        is_node: bool,
    ) -> bool {
        let Ok(endpoint) = endpoint(addr) else { return false };
        let endpoint = endpoint
            .http2_keep_alive_interval(WATCH_PING)
            .keep_alive_timeout(WATCH_PING)
            .keep_alive_while_idle(true);
        let channel = (self.connector)(endpoint);
        let request = v1::WatchTopologyRequest {
            cluster_id: self.shared.cluster_id.clone(),
            secret: self.shared.secret.clone(),
            from_version: sender.borrow().version,
            is_node,
        };
        let mut stub = self.stub_on(channel);
        let opened = timeout(ATTEMPT_TIMEOUT, stub.watch_topology(request)).await;
        let Ok(Ok(reply)) = opened else { return false };
        let mut stream = reply.into_inner();
        let mut got_any = false;
        while let Ok(Some(topology)) = stream.message().await {
            got_any = true;
            self.learn(&topology);
            if topology.cluster_id == self.shared.cluster_id {
                sender.send_if_modified(|current| {
                    let newer = follows(&topology, current);
                    if newer {
                        *current = Arc::new(topology);
                    }
                    newer
                });
            }
        }
        got_any
    }

    /// Adds sentinels that the configuration did not name.
    fn learn(&self, topology: &v1::Topology) {
        let mut state = self.state();
        let named = topology.sentinels.iter().map(|sentinel| sentinel.api_addr.clone());
        state.named = named.filter(|addr| !addr.is_empty()).collect();
        for addr in state.named.clone() {
            if !state.addrs.contains(&addr) {
                state.addrs.push(addr);
            }
        }
    }

    fn note_silence(&self, addr: &str, is_silent: bool) {
        let mut state = self.state();
        state.silent.retain(|it| it != addr);
        state.silent.extend(is_silent.then(|| addr.to_owned()));
    }

    async fn change<Q, A, F, Fut>(&self, request: Q, send: F) -> Result<A, ClientError>
    where
        Q: Clone,
        F: Fn(Stub, Q) -> Fut,
        Fut: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        self.call(ATTEMPT_TIMEOUT, CALL_DEADLINE, request, send).await
    }

    async fn call<Q, A, F, Fut>(
        &self,
        attempt: Duration,
        deadline: Duration,
        request: Q,
        send: F,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        F: Fn(Stub, Q) -> Fut,
        Fut: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let deadline = Instant::now() + deadline;
        let mut backoff = BACKOFF_FIRST;
        let mut last = "no address is configured".to_owned();
        loop {
            let mut queue = self.order();
            queue.reverse();
            let mut follows = 0;
            let (known, mut foreign) = (queue.len(), BTreeMap::new());
            while let Some(addr) = queue.pop() {
                let outcome = match self.stub(&addr) {
                    Ok(stub) => timeout(attempt, send(stub, request.clone())).await,
                    Err(error) => Ok(Err(error)),
                };
                self.note_silence(&addr, is_broken(&outcome));
                if is_broken(&outcome) || leads_elsewhere(&addr, &outcome) {
                    self.state().channels.remove(&addr);
                }
                match judge(&addr, outcome) {
                    Ok(answer) => {
                        self.state().preferred = Some(addr);
                        return Ok(answer);
                    }
                    Err(Verdict::Final(error)) => return Err(error),
                    Err(Verdict::Foreign(status)) => {
                        last = format!("{addr}: {}", status.message());
                        self.forget_preferred(&addr);
                        foreign.insert(addr, status);
                    }
                    // Two members may name each other during an election: follow twice at most.
                    Err(Verdict::Follow(leader)) if follows < 2 => {
                        follows += 1;
                        last = format!("{addr}: not the leader, {leader} is");
                        queue.push(leader);
                    }
                    Err(Verdict::Follow(leader)) => last = format!("{addr}: leader {leader}?"),
                    Err(Verdict::Next(why)) => {
                        last = why;
                        self.forget_preferred(&addr);
                    }
                }
                if Instant::now() >= deadline {
                    return Err(self.unavailable(last));
                }
            }
            if foreign.len() > known / 2
                && let Some((_, status)) = foreign.pop_first()
            {
                return Err(ClientError::Refused(status));
            }
            if Instant::now() + backoff >= deadline {
                return Err(self.unavailable(last));
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Addresses in the order of trying.
    fn order(&self) -> Vec<String> {
        let state = self.state();
        let mut order: Vec<String> = state.preferred.iter().cloned().collect();
        order.extend(state.addrs.iter().filter(|a| Some(*a) != state.preferred.as_ref()).cloned());
        order.sort_by_key(|addr| state.silent.iter().position(|it| it == addr));
        order
    }

    fn forget_preferred(&self, addr: &str) {
        let mut state = self.state();
        if state.preferred.as_deref() == Some(addr) {
            state.preferred = None;
        }
    }

    fn stub(&self, addr: &str) -> Result<Stub, Status> {
        let mut state = self.state();
        let channel = match state.channels.get(addr) {
            Some(channel) => channel.clone(),
            None => {
                let channel = (self.connector)(endpoint(addr)?);
                state.channels.insert(addr.to_owned(), channel.clone());
                channel
            }
        };
        Ok(self.stub_on(channel))
    }

    fn stub_on(&self, channel: Channel) -> Stub {
        Stub::new(InterceptedService::new(channel, self.scope.clone()))
            .max_decoding_message_size(MESSAGE_LEN_BYTES_MAX)
    }

    fn unavailable(&self, last: String) -> ClientError {
        ClientError::Unavailable { addrs: self.addrs().join(", "), last }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn endpoint(addr: &str) -> Result<Endpoint, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| Status::invalid_argument(format!("{addr} is not an address: {e}")))?;
    Ok(endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true))
}

type Attempt<A> = Result<Result<tonic::Response<A>, Status>, tokio::time::error::Elapsed>;

/// Whether the connection is not to be used again: it broke, or it is silent, as that to a machine which
/// lost power or came back with another address. What a sentinel says has no source, what happens to a
/// connection has.
fn is_broken<A>(outcome: &Attempt<A>) -> bool {
    match outcome {
        Err(_) => true,
        Ok(Err(status)) => status.source().is_some(),
        Ok(Ok(_)) => false,
    }
}

/// Whether another process than the one at `addr` may have answered, because its name was stale when the connection was made: one of another
/// cluster or kind may refuse in any way, or say that the leader is at `addr`.
fn leads_elsewhere<A>(addr: &str, outcome: &Attempt<A>) -> bool {
    let Ok(Err(status)) = outcome else { return false };
    status.metadata().get(LEADER_HINT).is_none_or(|leader| leader == addr)
}

fn judge<A>(addr: &str, outcome: Attempt<A>) -> Result<A, Verdict> {
    let status = match outcome {
        Ok(Ok(response)) => return Ok(response.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => return Err(Verdict::Next(format!("{addr}: no answer in time"))),
    };
    if let Some(hint) = status.metadata().get(LEADER_HINT) {
        return Err(match hint.to_str() {
            Ok(leader) if !leader.is_empty() && leader != addr => {
                Verdict::Follow(leader.to_owned())
            }
            _ => Verdict::Next(format!("{addr}: no leader is known")),
        });
    }
    Err(match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            Verdict::Next(format!("{addr}: {}", status.message()))
        }
        Code::Unauthenticated => Verdict::Foreign(status),
        _ if stranger::may_have_said(&status) => Verdict::Foreign(stranger::explain(addr, &status)),
        // Of the connection: something else may listen at that address.
        _ if status.source().is_some() => Verdict::Next(format!("{addr}: {}", status.message())),
        _ => Verdict::Final(ClientError::Refused(status)),
    })
}

#[cfg(test)]
#[path = "sentinel_client_tests.rs"]
mod tests;
