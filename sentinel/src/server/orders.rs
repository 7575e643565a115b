//! Orders to nodes and opinions to other sentinels: gRPC clients with short deadlines.
//!
//! A connection that broke or did not answer in time is not used again: a machine that lost power, or
//! a container that came back with another address, never says that it is gone, and TCP alone would
//! wait for it for a quarter of an hour. Nor is one that may lead to another process than is meant: a name can
//! be stale for a while after addresses have changed hands.

use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_proto::ids::{InstanceId, NodeId, ShardId};
use holdfast_proto::stranger;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::sentinel_client::MESSAGE_LEN_BYTES_MAX;
use holdfast_proto::v1;
use holdfast_proto::v1::node_control_client::NodeControlClient;
use holdfast_proto::v1::sentinel_client::SentinelClient;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::config::Member;
use crate::effect::NodeOrder;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// No call is given up so soon after its connection was begun: where machines are far apart, none would ever stand.
const FIRST_ANSWER: Duration = Duration::from_millis(600);
/// While a call waits, its connection must answer a ping this often, and as quickly.
const PING: Duration = Duration::from_millis(500);
/// Of an opinion, which is repeated.
const FAST: Duration = Duration::from_millis(200);
/// Of an introduction, which is repeated too.
const INTRODUCTION: Duration = Duration::from_secs(1);
/// Of a restart of a replica, which loads its state.
const RESTART: Duration = Duration::from_secs(10);

/// Of what a node answers from memory.
const QUESTION: Duration = Duration::from_secs(3);
/// Of an object's way into a store, which nodes try for a minute.
const STORE: Duration = Duration::from_secs(90);

/// Of reading a whole backup.
const VERIFY: Duration = Duration::from_secs(48 * 3600);

fn node(channel: Channel) -> NodeControlClient<Channel> {
    NodeControlClient::new(channel).max_decoding_message_size(MESSAGE_LEN_BYTES_MAX)
}

/// A node, and where it takes orders.
#[derive(Clone, Debug)]
pub(crate) struct Addressee {
    node: NodeId,
    addr: String,
}

impl Addressee {
    pub(crate) fn of(node: &v1::NodeInfo) -> Self {
        Self { node: node.id(), addr: node.control_addr.clone() }
    }

    fn callee(&self) -> Callee<'_> {
        Callee { role: Role::Node, addr: &self.addr, node: Some(self.node) }
    }
}

/// Where a request goes.
struct Callee<'a> {
    role: Role,
    addr: &'a str,
    /// No other one is to take it.
    node: Option<NodeId>,
}

impl<'a> Callee<'a> {
    fn any(role: Role, addr: &'a str) -> Self {
        Self { role, addr, node: None }
    }
}

/// Connections by address; they are made on first use and stay.
pub(crate) struct Orders {
    secret: Bytes,
    pub(crate) mtls: Mtls,
    /// See [`grpc::SENTINEL_HEADER`].
    sender: Option<AsciiMetadataValue>,
    /// With when each was begun.
    channels: Mutex<BTreeMap<(Role, String), (Channel, Instant)>>,
}

impl Orders {
    pub(crate) fn new(secret: Bytes, mtls: Mtls) -> Self {
        Self { secret, mtls, sender: None, channels: Mutex::default() }
    }

    /// Says with each request who sends it: nodes obey only the sentinels of their topology.
    pub(crate) fn sent_by(self, own: Option<&Member>) -> Self {
        let sender = own.and_then(|own| grpc::sentinel_header(own.id, &own.api_addr).parse().ok());
        Self { sender, ..self }
    }

    pub(crate) async fn order(
        &self,
        to: &Addressee,
        order: &NodeOrder,
    ) -> Result<v1::OrderReply, Status> {
        let (secret, order_, shard) = (self.secret.clone(), order.order.clone(), order.shard);
        let request = v1::OrderRequest { secret, shard: shard.0, order: Some(order_) };
        self.ask(to.callee(), order.patience(), request, |channel, request| async move {
            node(channel).order(request).await
        })
        .await
    }

    pub(crate) async fn restart_replica(
        &self,
        to: &Addressee,
        shard: ShardId,
    ) -> Result<v1::NodeRestartReplicaReply, Status> {
        let request = v1::NodeRestartReplicaRequest { secret: self.secret.clone(), shard: shard.0 };
        self.ask(to.callee(), RESTART, request, |channel, request| async move {
            node(channel).restart_replica(request).await
        })
        .await
    }

    /// The newest topology that a node has heard.
    pub(crate) async fn known_topology(&self, addr: &str) -> Result<v1::Topology, Status> {
        let request = v1::KnownTopologyRequest { secret: self.secret.clone(), also_hearsay: false };
        self.ask(Callee::any(Role::Node, addr), QUESTION, request, |channel, request| async move {
            node(channel).known_topology(request).await
        })
        .await
    }

    /// What the primary of a shard has applied.
    pub(crate) async fn served_index(
        &self,
        to: &Addressee,
        shard: ShardId,
    ) -> Result<v1::ServedIndexReply, Status> {
        let request = v1::ServedIndexRequest { secret: self.secret.clone(), shard: shard.0 };
        self.ask(to.callee(), QUESTION, request, |channel, request| async move {
            node(channel).served_index(request).await
        })
        .await
    }

    pub(crate) async fn store_shard(
        &self,
        to: &Addressee,
        request: v1::StoreShardRequest,
    ) -> Result<v1::StoreShardReply, Status> {
        let request = v1::StoreShardRequest { secret: self.secret.clone(), ..request };
        self.ask(to.callee(), QUESTION, request, |channel, request| async move {
            node(channel).store_shard(request).await
        })
        .await
    }

    pub(crate) async fn archive_log(
        &self,
        to: &Addressee,
        request: v1::ArchiveLogRequest,
    ) -> Result<v1::ArchiveLogReply, Status> {
        let request = v1::ArchiveLogRequest { secret: self.secret.clone(), ..request };
        self.ask(to.callee(), STORE, request, |channel, request| async move {
            node(channel).archive_log(request).await
        })
        .await
    }

    pub(crate) async fn store_manifest(
        &self,
        to: &Addressee,
        request: v1::StoreManifestRequest,
    ) -> Result<v1::StoreManifestReply, Status> {
        let request = v1::StoreManifestRequest { secret: self.secret.clone(), ..request };
        self.ask(to.callee(), STORE, request, |channel, request| async move {
            node(channel).store_manifest(request).await
        })
        .await
    }

    pub(crate) async fn archive_configuration(
        &self,
        to: &Addressee,
        instance: InstanceId,
        changed: v1::Configuration,
    ) -> Result<v1::ArchiveConfigurationReply, Status> {
        let (secret, configuration) = (self.secret.clone(), Some(changed));
        let request =
            v1::ArchiveConfigurationRequest { secret, configuration, instance: instance.0 };
        self.ask(to.callee(), STORE, request, |channel, request| async move {
            node(channel).archive_configuration(request).await
        })
        .await
    }

    pub(crate) async fn verify_backup(
        &self,
        to: &Addressee,
        instance: InstanceId,
        backup: &str,
    ) -> Result<v1::VerifyBackupReply, Status> {
        let (secret, backup) = (self.secret.clone(), backup.to_owned());
        let request = v1::VerifyBackupRequest { secret, backup, instance: instance.0 };
        self.ask(to.callee(), VERIFY, request, |channel, request| async move {
            node(channel).verify_backup(request).await
        })
        .await
    }

    pub(crate) async fn find_origin(
        &self,
        to: &Addressee,
        restore: v1::Restore,
        rules: String,
    ) -> Result<v1::Origin, Status> {
        let request =
            v1::FindOriginRequest { secret: self.secret.clone(), restore: Some(restore), rules };
        self.ask(to.callee(), VERIFY, request, |channel, request| async move {
            node(channel).find_origin(request).await
        })
        .await
    }

    pub(crate) async fn prune_deleted(
        &self,
        to: &Addressee,
        uuid: Bytes,
    ) -> Result<v1::PruneDeletedReply, Status> {
        let request = v1::PruneDeletedRequest { secret: self.secret.clone(), uuid };
        self.ask(to.callee(), VERIFY, request, |channel, request| async move {
            node(channel).prune_deleted(request).await
        })
        .await
    }

    pub(crate) async fn share_opinion(
        &self,
        addr: &str,
        opinion: v1::SentinelOpinion,
    ) -> Result<v1::SentinelOpinion, Status> {
        self.ask(Callee::any(Role::Sentinel, addr), FAST, opinion, |channel, opinion| async move {
            SentinelClient::new(channel).share_opinion(opinion).await
        })
        .await
    }

    pub(crate) async fn introduce(
        &self,
        addr: &str,
        introduction: v1::SentinelIntroduction,
    ) -> Result<v1::SentinelIntroduction, Status> {
        let introduction = v1::SentinelIntroduction { secret: self.secret.clone(), ..introduction };
        self.ask(
            Callee::any(Role::Sentinel, addr),
            INTRODUCTION,
            introduction,
            |channel, introduction| async move {
                SentinelClient::new(channel).introduce(introduction).await
            },
        )
        .await
    }

    /// Sends a request; once more over a new connection if the old one is broken or leads to another node. All that
    /// is asked here bears that: the second time it is refused or changes nothing, and a replica that
    /// starts twice is only slower.
    async fn ask<Q, A, F>(
        &self,
        Callee { role, addr, node }: Callee<'_>,
        limit: Duration,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<A, Status>
    where
        Q: Clone,
        F: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let deadline = Instant::now() + limit;
        let mut attempts = 2;
        loop {
            attempts -= 1;
            let (channel, begun) = self.channel(role, addr)?;
            let mut request = tonic::Request::new(request.clone());
            if let Some(sender) = &self.sender {
                request.metadata_mut().insert(grpc::SENTINEL_HEADER, sender.clone());
            }
            if let Some(node) = node {
                request.metadata_mut().insert(grpc::NODE_HEADER, node.0.into());
            }
            let call = send(channel, request);
            let Ok(result) = timeout_at(deadline.max(begun + FIRST_ANSWER), call).await else {
                self.forget(role, addr);
                return Err(Status::deadline_exceeded("no answer in time"));
            };
            match result {
                Err(status) if stranger::may_have_said(&status) => {
                    self.forget(role, addr);
                    if attempts == 0 {
                        return Err(stranger::explain(addr, &status));
                    }
                }
                // What the other side says has no source; what happens to the connection has.
                Err(status)
                    if status.source().is_some()
                        || status.metadata().contains_key(grpc::NODE_HEADER) =>
                {
                    self.forget(role, addr);
                    if attempts == 0 {
                        return Err(status);
                    }
                }
                Err(status) => {
                    if !stranger::is_ruled_out_by(&status) {
                        self.forget(role, addr);
                    }
                    return Err(status);
                }
                Ok(answer) => return Ok(answer.into_inner()),
            }
        }
    }

    /// Sentinel `id` has answered what was sent to `member`.
    pub(crate) fn check_answerer(&self, member: &Member, id: u64) {
        if id != member.id {
            self.forget(Role::Sentinel, &member.api_addr);
        }
    }

    fn forget(&self, role: Role, addr: &str) {
        self.channels
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&(role, addr.to_owned()));
    }

    fn channel(&self, role: Role, addr: &str) -> Result<(Channel, Instant), Status> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(&(role, addr.to_owned())) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|e| Status::invalid_argument(format!("{addr} is not an address: {e}")))?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING);
        let channel = (grpc::connector(&self.mtls, role)(endpoint), Instant::now());
        channels.insert((role, addr.to_owned()), channel.clone());
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use holdfast_proto::v1::order_request::Order;

    use super::*;

    fn campaign() -> NodeOrder {
        let order = Order::Campaign(v1::Campaign { term: 1 });
        NodeOrder { node: NodeId(1), shard: ShardId(1), order }
    }

    fn node_at(listener: &TcpListener) -> Addressee {
        Addressee { node: NodeId(1), addr: listener.local_addr().unwrap().to_string() }
    }

    #[tokio::test]
    async fn a_connection_that_leads_to_another_node_is_not_used_again() {
        use tonic::body::Body;
        use tonic::codegen::{BoxFuture, Service, http};
        #[derive(Clone)]
        struct OtherNode {
            code: tonic::Code,
        }
        impl Service<http::Request<Body>> for OtherNode {
            type Response = http::Response<Body>;
            type Error = !;
            type Future = BoxFuture<Self::Response, Self::Error>;

            fn poll_ready(
                &mut self,
                _: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Result<(), Self::Error>> {
                Ok(()).into()
            }

            fn call(&mut self, request: http::Request<Body>) -> Self::Future {
                let mut refusal =
                    Status::unavailable(request.headers()[grpc::NODE_HEADER].to_str().unwrap());
                refusal.metadata_mut().insert(grpc::NODE_HEADER, 2.into());
                let is_own = self.code == refusal.code();
                let refusal = if is_own { refusal } else { Status::new(self.code, "") };
                Box::pin(std::future::ready(Ok(refusal.into_http())))
            }
        }
        use tonic::Code::{PermissionDenied, Unavailable, Unimplemented};
        for (code, said) in
            [(Unavailable, "1"), (Unimplemented, "no such method"), (PermissionDenied, "")]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (to, limits) =
                (node_at(&listener), grpc::Limits { connections: 8, message_bytes: 1024 });
            tokio::spawn(grpc::serve(
                listener,
                Mtls::default(),
                limits,
                [0; 32],
                |_| &Role::ALL,
                OtherNode { code },
            ));
            let orders = Orders::new(Bytes::new(), Mtls::default());
            let refusal = orders.restart_replica(&to, ShardId(1)).await.unwrap_err();
            assert!(refusal.message().ends_with(said), "{refusal}");
            assert!(orders.channels.lock().unwrap().is_empty());
        }
    }

    /// As a machine that lost power: the connection stands, nobody answers.
    #[tokio::test]
    async fn a_connection_that_does_not_answer_is_not_used_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = node_at(&listener);
        let orders = Orders::new(Bytes::new(), Mtls::default());
        const LIMIT: Duration = Duration::from_secs(10);
        let mut silent = Vec::new();
        for _ in 0..2 {
            let (campaign, begun) = (campaign(), Instant::now());
            let order = orders.order(&addr, &campaign);
            let (result, accepted) = tokio::join!(order, timeout(LIMIT, listener.accept()));
            assert_eq!(result.unwrap_err().code(), tonic::Code::DeadlineExceeded);
            assert!(begun.elapsed() >= FIRST_ANSWER, "a new one has its time");
            silent.push(accepted.expect("a new connection").unwrap());
        }
    }

    #[tokio::test]
    async fn a_broken_connection_is_made_anew_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = node_at(&listener);
        let orders = Orders::new(Bytes::new(), Mtls::default());
        let accept = async {
            drop(listener.accept().await.unwrap());
            let again = timeout(Duration::from_secs(10), listener.accept()).await;
            again.expect("a new connection").unwrap()
        };
        let campaign = campaign();
        let (result, _second) = tokio::join!(orders.order(&addr, &campaign), accept);
        assert_eq!(result.unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}
