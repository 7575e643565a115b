//! Somebody who has all the files of a proxy: its certificate, its key and the cluster's secret.

use super::{LIMIT, secret, steal};
use crate::clusters::options;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::v1::checkpoint_source_client::CheckpointSourceClient;
use holdfast_proto::v1::node_control_client::NodeControlClient;
use holdfast_proto::{internal, v1};
use prost::Message as _;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Endpoint;

#[tokio::test]
async fn a_stolen_proxy_certificate_cannot_vote_order_or_make_other_roles_calls() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let topology = cluster.access().topology().await.unwrap();
    let [thief, node, sentinel] =
        [Role::Proxy, Role::Node, Role::Sentinel].map(|role| steal(&cluster, role));
    let scene = Scene { topology, secret: secret(&cluster), thief, node, sentinel };
    scene.cannot_vote().await;
    scene.cannot_order_nodes().await;
    scene.cannot_order_sentinels().await;
    scene.cannot_pose_as_sentinel().await;
}

#[tokio::test]
async fn a_node_obeys_no_sentinel_at_another_address_and_no_order_for_another_node() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let topology = cluster.access().topology().await.unwrap();
    let addr = Endpoint::from_shared(format!("http://{}", topology.nodes[0].control_addr)).unwrap();
    let connect = grpc::connector(&steal(&cluster, Role::Sentinel), Role::Node);
    let (mut node, own) = (NodeControlClient::new(connect(addr)), &topology.sentinels[0]);
    for (addr, code) in [(&*own.api_addr, Code::NotFound), ("former.example:1", Code::Unavailable)]
    {
        let order = v1::CheckpointRequest { secret: secret(&cluster).into(), shard: 99 };
        let (mut order, sender) = (tonic::Request::new(order), grpc::sentinel_header(own.id, addr));
        order.metadata_mut().insert(grpc::SENTINEL_HEADER, sender.parse().unwrap());
        assert_eq!(node.checkpoint(order).await.unwrap_err().code(), code);
    }
    let id = topology.nodes[0].id;
    for (meant, is_refused) in [(id, false), (id + 1, true)] {
        let order = v1::CheckpointRequest { secret: secret(&cluster).into(), shard: 99 };
        let mut order = tonic::Request::new(order);
        order.metadata_mut().insert(grpc::NODE_HEADER, meant.into());
        let answer = node.checkpoint(order).await.unwrap_err();
        assert_eq!(answer.metadata().contains_key(grpc::NODE_HEADER), is_refused, "{answer}");
    }
}

/// What the thief tries is also done with the right certificate: it must fail for the role, and for nothing else.
struct Scene {
    topology: v1::Topology,
    secret: Vec<u8>,
    thief: Mtls,
    node: Mtls,
    sentinel: Mtls,
}

impl Scene {
    /// Raft's ports never answer; they hang up on whom they do not listen to.
    async fn cannot_vote(&self) {
        let hello = |from_node, to_node| {
            let (cluster_id, secret) =
                (self.topology.cluster_id.clone(), self.secret.clone().into());
            let hello = v1::PeerHello {
                cluster_id,
                secret,
                from_node,
                to_node,
                epoch: 1,
                ..Default::default()
            };
            [&(hello.encoded_len() as u32).to_be_bytes()[..], &hello.encode_to_vec()].concat()
        };
        let (node, sentinel) = (&self.topology.nodes[0], &self.topology.sentinels[0]);
        for (addr, to, role, member) in [
            (&node.peer_addr, node.id, Role::Node, &self.node),
            (&sentinel.peer_addr, sentinel.id, Role::Sentinel, &self.sentinel),
        ] {
            for (id, intruder) in [(97, &self.thief), (98, &Mtls::default())] {
                let answer =
                    timeout(LIMIT / 4, exchange(intruder, addr, role, &hello(id, to))).await;
                assert_eq!(answer, Ok(None), "a {role} listens to an intruder");
            }
            let moment = Duration::from_millis(300);
            assert!(timeout(moment, exchange(member, addr, role, &hello(99, to))).await.is_err());
        }
    }

    async fn cannot_order_nodes(&self) {
        let addr = format!("http://{}", self.topology.nodes[0].control_addr);
        let channel = |mtls: &Mtls| {
            grpc::connector(mtls, Role::Node)(Endpoint::from_shared(addr.clone()).unwrap())
        };
        let (denied, no_such_shard) = (Code::PermissionDenied, Code::NotFound);
        for (mtls, of_order, of_pull) in [
            (&self.thief, denied, denied),
            (&self.node, denied, no_such_shard),
            (&self.sentinel, no_such_shard, denied),
        ] {
            let secret = || self.secret.clone().into();
            let order = Some(v1::order_request::Order::Campaign(v1::Campaign { term: 1 }));
            let order = v1::OrderRequest { secret: secret(), shard: 99, order };
            let answer = NodeControlClient::new(channel(mtls)).order(order).await;
            assert_eq!(answer.unwrap_err().code(), of_order);
            let pull = v1::PullRequest { secret: secret(), shard: 99, ..Default::default() };
            let answer = CheckpointSourceClient::new(channel(mtls)).pull(pull).await;
            assert_eq!(answer.unwrap_err().code(), of_pull);
        }
    }

    async fn cannot_order_sentinels(&self) {
        let client = |mtls: &Mtls| {
            let addrs = self.topology.sentinels.iter().map(|sentinel| &sentinel.api_addr);
            SentinelClient::new(self.topology.cluster_id.clone(), self.secret.clone(), addrs)
                .with_connector(grpc::connector(mtls, Role::Sentinel))
        };
        let (thief, first) = (client(&self.thief), &self.topology.sentinels[0].api_addr);
        let setting = |name: &str, value: &str| [(name.to_owned(), value.to_owned())];
        assert_denied(thief.failover(1, 0).await);
        assert_denied(thief.remove_node(1).await);
        assert_denied(thief.report_primary(1, 99, 1, 0).await);
        assert_denied(thief.register_node(v1::NodeInfo::default()).await);
        assert_denied(thief.status().await);
        assert_denied(thief.access().await);
        assert_denied(thief.set_settings(setting("Enable-Debug-Command", "yes")).await);
        assert_denied(client(&self.node).drain_node(2, v1::NodeDuty::Drained, true).await);
        assert!(client(&Mtls::default()).introduction(first).await.is_err());
        thief.set_settings(setting("timeout", "100")).await.unwrap();
        client(&self.sentinel).access().await.unwrap();
    }

    async fn cannot_pose_as_sentinel(&self) {
        let (path, token) = (internal::COMMANDS, internal::token(&self.secret));
        let request = format!("POST {path} HTTP/1.1\r\nauthorization: Bearer {token}\r\n\r\n");
        let admin = &self.topology.proxies[0].admin_addr;
        for (mtls, may) in [(&self.thief, false), (&Mtls::default(), false), (&self.sentinel, true)]
        {
            assert_eq!(hears_heartbeat(mtls, &self.topology, &self.secret).await, may);
            let answer = exchange(mtls, admin, Role::Proxy, request.as_bytes()).await;
            assert_eq!(answer, Some(if may { *b"HTTP/1.1 200" } else { *b"HTTP/1.1 403" }));
        }
    }
}

pub(super) async fn hears_heartbeat(mtls: &Mtls, topology: &v1::Topology, secret: &[u8]) -> bool {
    let (cluster_id, secret) = (topology.cluster_id.clone(), secret.to_vec().into());
    let request = v1::HeartbeatRequest { cluster_id, secret, ..Default::default() }.encode_to_vec();
    let request = [&(request.len() as u32).to_le_bytes()[..], &request].concat();
    exchange(mtls, &topology.nodes[0].heartbeat_addr, Role::Node, &request).await.is_some()
}

/// The beginning of the answer; `None` if the other side hangs up.
async fn exchange(mtls: &Mtls, addr: &str, role: Role, request: &[u8]) -> Option<[u8; 12]> {
    let mut stream = mtls.connect(addr, role, LIMIT).await.ok()?;
    stream.send(request).await.ok()?;
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.ok()?;
    Some(answer)
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(answer: Result<T, ClientError>) {
    match answer {
        Err(ClientError::Refused(status)) if status.code() == Code::PermissionDenied => {}
        other => panic!("not denied: {other:?}"),
    }
}
