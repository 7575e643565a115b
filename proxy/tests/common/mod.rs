//! What a proxy needs around it: a sentinel that passes on a topology, and nodes that keep strings in a
//! map. Both speak the real protocols over loopback.

#![allow(dead_code)]

use bytes::{BufMut, BytesMut};
use holdfast_platform::ports;
use holdfast_proto::frame::{AnswerStatus, Request, Response, split_record};
use holdfast_proto::ids::{InstanceId, NodeId, ShardId, Term};
use holdfast_proto::resp::{encode, parse_array};
use holdfast_proto::sentinel_client::{INSTALLATION, INSTANCE_HEADER};
use holdfast_proto::v1;
use holdfast_proto::v1::sentinel_server::{Sentinel, SentinelServer};
use holdfast_proxy::{Config, Hex};
use rustls::pki_types::{CertificateDer, ServerName};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request as Call, Response as Reply, Status};

pub(crate) const CLUSTER: [u8; 16] = [7; 16];
pub(crate) const SECRET: [u8; 32] = [8; 32];

/// The data of a shard, shared by its nodes as if it were replicated.
#[derive(Default)]
pub(crate) struct Data {
    /// By the instance that the link has named.
    values: BTreeMap<InstanceId, BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Of the links that are open: the number of the worker's id, and the instance.
    pub(crate) links: Vec<(u64, InstanceId)>,
    /// By (worker, slot): the next seq, and all replies.
    lanes: BTreeMap<(u64, u16), Vec<Vec<u8>>>,
    pub(crate) term: u64,
    pub(crate) primary: u64,
}

pub(crate) type Shared = Arc<Mutex<Data>>;

/// Serves a node of shard 1 until the handle is aborted.
pub(crate) async fn node(id: u64, addr: SocketAddr, data: Shared, primary: watch::Receiver<u64>) {
    let listener = TcpListener::bind(addr).await.unwrap();
    let mut links = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        links.spawn(link(id, stream, data.clone(), primary.clone()));
    }
}

async fn link(id: u64, mut stream: TcpStream, data: Shared, mut primary: watch::Receiver<u64>) {
    let (mut input, mut peer) = (BytesMut::new(), None);
    loop {
        let mut out = BytesMut::new();
        tokio::select! {
            read = stream.read_buf(&mut input) => {
                if read.unwrap_or(0) == 0 {
                    break;
                }
                while let Some(request) = Request::decode(&mut input).unwrap() {
                    if let Request::Hello { worker, instance, .. } = request {
                        peer = Some((worker.number().0, instance));
                        data.lock().unwrap().links.extend(peer);
                    }
                    handle(id, peer.unwrap().1, request, &data, &mut out);
                }
            }
            _ = primary.changed() => announce(id, &data, &mut out),
        }
        if stream.write_all(&out).await.is_err() {
            break;
        }
    }
    let links = &mut data.lock().unwrap().links;
    if let Some(at) = links.iter().position(|link| Some(*link) == peer) {
        links.remove(at);
    }
}

fn announce(id: u64, data: &Shared, out: &mut BytesMut) {
    let data = data.lock().unwrap();
    if data.primary == id {
        Response::PrimaryIs { shard: ShardId(1), term: Term(data.term), node: NodeId(id) }
            .encode(out);
    }
}

fn handle(id: u64, instance: InstanceId, request: Request, data: &Shared, out: &mut BytesMut) {
    let mut reply = Vec::new();
    let tag = match request {
        Request::Hello { cluster_id, secret, .. } => {
            assert_eq!((cluster_id, secret), (CLUSTER, SECRET));
            Response::HelloOk { node: NodeId(id) }.encode(out);
            return announce(id, data, out);
        }
        Request::After { .. } => return,
        Request::Ping { nonce } => return Response::Pong { nonce }.encode(out),
        Request::Register { number, .. } => return Response::Registered { number }.encode(out),
        Request::Read(read) => {
            let mut data = data.lock().unwrap();
            if data.primary != id {
                return refuse(read.tag, &data, out);
            }
            execute(&read.body, data.values.entry(instance).or_default(), &mut reply);
            read.tag
        }
        Request::Write { mut record, .. } => {
            let (header, body) = split_record(&mut record).unwrap();
            let mut data = data.lock().unwrap();
            if data.primary != id {
                return refuse(header.tag, &data, out);
            }
            let lane = (header.worker.0, header.slot.get());
            let done = data.lanes.get(&lane).map_or(0, Vec::len) as u64;
            if header.seq > done + 1 {
                let payload = (done + 1).to_le_bytes().to_vec().into();
                return Response::Answer { tag: header.tag, status: AnswerStatus::Gap, payload }
                    .encode(out);
            }
            if header.seq == done + 1 {
                execute(&body, data.values.entry(instance).or_default(), &mut reply);
                data.lanes.entry(lane).or_default().push(reply.clone());
            } else {
                reply.clone_from(&data.lanes[&lane][header.seq as usize - 1]);
            }
            header.tag
        }
    };
    if reply.is_empty() {
        return;
    }
    let payload = reply.into();
    Response::Answer { tag, status: AnswerStatus::Reply, payload }.encode(out);
}

fn refuse(tag: u64, data: &Data, out: &mut BytesMut) {
    let mut payload = Vec::new();
    payload.put_u64_le(data.term);
    payload.put_u64_le(data.primary);
    let payload = payload.into();
    Response::Answer { tag, status: AnswerStatus::NotPrimary, payload }.encode(out);
}

fn execute(body: &[u8], values: &mut BTreeMap<Vec<u8>, Vec<u8>>, reply: &mut Vec<u8>) {
    let mut args = smallvec::SmallVec::new();
    parse_array(body, &mut args).unwrap();
    match args[0].to_ascii_uppercase().as_slice() {
        b"SET" => {
            values.insert(args[1].to_vec(), args[2].to_vec());
            encode::ok(reply);
        }
        b"GET" => match values.get(args[1]) {
            Some(value) => encode::bulk(reply, value),
            None => encode::null(reply, false),
        },
        b"INCR" => {
            let value = values.entry(args[1].to_vec()).or_insert_with(|| b"0".to_vec());
            let number = std::str::from_utf8(value).unwrap().parse::<i64>().unwrap() + 1;
            *value = number.to_string().into_bytes();
            encode::integer(reply, number);
        }
        // It waits for ever.
        b"BLPOP" => {}
        _ => encode::error(reply, "ERR not known to the test's node"),
    }
}

/// A sentinel whose topology the test sets.
#[derive(Clone)]
pub(crate) struct FakeSentinel {
    pub(crate) topology: watch::Sender<v1::Topology>,
    /// The header `holdfast-instance` of each change of settings. None is made.
    pub(crate) changed: Arc<Mutex<Vec<String>>>,
    /// The instances whose traffic was reported, but for `default`.
    pub(crate) reported: Arc<Mutex<Vec<u32>>>,
    next_worker: Arc<AtomicU64>,
}

impl FakeSentinel {
    pub(crate) fn new(topology: v1::Topology) -> Self {
        Self {
            topology: watch::Sender::new(topology),
            changed: Arc::default(),
            reported: Arc::default(),
            next_worker: Arc::new(AtomicU64::new(100)),
        }
    }
}

/// Shard 1 owns every slot; `nodes` are its replicas, numbered from 1.
pub(crate) fn topology(nodes: &[SocketAddr], password: &str) -> v1::Topology {
    let ids = 1..=nodes.len() as u64;
    v1::Topology {
        cluster_id: CLUSTER.to_vec().into(),
        version: 1,
        spec: Some(v1::ClusterSpec { password: password.to_owned(), ..Default::default() }),
        nodes: ids
            .clone()
            .zip(nodes)
            .map(|(id, addr)| v1::NodeInfo {
                id,
                link_addr: addr.to_string(),
                ..Default::default()
            })
            .collect(),
        shards: vec![v1::ShardInfo {
            id: 1,
            primary_node: 1,
            term: 1,
            replicas: ids
                .map(|node| v1::ReplicaInfo {
                    raft_id: node,
                    node,
                    role: 1,
                    founding: true,
                    ..Default::default()
                })
                .collect(),
            slots: vec![v1::SlotRange { first: 0, last: 16383 }],
            epoch: 1,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(crate) async fn serve_sentinel(addr: SocketAddr, sentinel: FakeSentinel) {
    tonic::transport::Server::builder().serve(addr, SentinelServer::new(sentinel)).await.unwrap();
}

macro_rules! refused {
    ($($name:ident($request:ident) -> $reply:ident;)*) => {
        $(
            #[allow(clippy::manual_async_fn)]
            fn $name<'a: 'b, 'b>(
                &'a self,
                _: Call<v1::$request>,
            ) -> Pin<Box<dyn Future<Output = Result<Reply<v1::$reply>, Status>> + Send + 'b>>
            where
                Self: 'b,
            {
                Box::pin(async { Err(Status::unimplemented("not part of the test")) })
            }
        )*
    };
}

#[tonic::async_trait]
impl Sentinel for FakeSentinel {
    type WatchTopologyStream = Pin<Box<dyn Stream<Item = Result<v1::Topology, Status>> + Send>>;

    async fn register_proxy(
        &self,
        request: Call<v1::RegisterProxyRequest>,
    ) -> Result<Reply<v1::RegisterProxyReply>, Status> {
        assert_eq!(request.metadata().get(INSTANCE_HEADER).unwrap(), INSTALLATION);
        let count = u64::from(request.into_inner().workers);
        let first = self.next_worker.fetch_add(count, Ordering::Relaxed);
        let workers = (first..first + count).collect();
        Ok(Reply::new(v1::RegisterProxyReply {
            proxy_id: 5,
            workers,
            topology: Some(self.topology.borrow().clone()),
        }))
    }

    async fn watch_topology(
        &self,
        _: Call<v1::WatchTopologyRequest>,
    ) -> Result<Reply<Self::WatchTopologyStream>, Status> {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let mut topology = self.topology.subscribe();
        tokio::spawn(async move {
            loop {
                let newest = topology.borrow_and_update().clone();
                if sender.send(Ok(newest)).await.is_err() || topology.changed().await.is_err() {
                    return;
                }
            }
        });
        Ok(Reply::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn proxy_heartbeat(
        &self,
        request: Call<v1::ProxyHeartbeatRequest>,
    ) -> Result<Reply<v1::ProxyHeartbeatReply>, Status> {
        self.reported.lock().unwrap().extend(request.into_inner().instance_traffic.into_keys());
        Ok(Reply::new(v1::ProxyHeartbeatReply { known: true, ..Default::default() }))
    }

    async fn set_settings(
        &self,
        request: Call<v1::SetSettingsRequest>,
    ) -> Result<Reply<v1::SetSettingsReply>, Status> {
        let scope = request.metadata().get(INSTANCE_HEADER).unwrap();
        self.changed.lock().unwrap().push(scope.to_str().unwrap().to_owned());
        Err(Status::invalid_argument("noted"))
    }

    refused! {
        register_node(RegisterNodeRequest) -> RegisterNodeReply;
        remember_folder(RememberFolderRequest) -> FolderMemory;
        report_primary(ReportPrimaryRequest) -> ReportPrimaryReply;
        report_amnesia(ReportAmnesiaRequest) -> ReportAmnesiaReply;
        report_event(ReportEventRequest) -> ReportEventReply;
        status(StatusRequest) -> StatusReply;
        events(EventsRequest) -> EventsReply;
        failover(FailoverRequest) -> FailoverReply;
        restart_replica(RestartReplicaRequest) -> RestartReplicaReply;
        change_users(ChangeUsersRequest) -> ChangeUsersReply;
        access(AccessRequest) -> AccessReply;
        create_instance(CreateInstanceRequest) -> CreateInstanceReply;
        delete_instance(DeleteInstanceRequest) -> DeleteInstanceReply;
        change_access(ChangeAccessRequest) -> ChangeAccessReply;
        begin_backup(BeginBackupRequest) -> BeginBackupReply;
        backups(BackupsRequest) -> BackupsReply;
        share_opinion(SentinelOpinion) -> SentinelOpinion;
        introduce(SentinelIntroduction) -> SentinelIntroduction;
        refound_sentinels(RefoundSentinelsRequest) -> RefoundSentinelsReply;
        recover_shard(RecoverShardRequest) -> RecoverShardReply;
        remove_node(RemoveNodeRequest) -> RemoveNodeReply;
        drain_node(DrainNodeRequest) -> DrainNodeReply;
        set_plan(SetPlanRequest) -> SetPlanReply;
        reshard(ReshardRequest) -> ReshardReply;
    }
}

/// A proxy's configuration; TLS files are written to `dir`.
pub(crate) fn config(dir: &std::path::Path, sentinel: SocketAddr) -> (Config, Vec<u8>) {
    let signed = rcgen::generate_simple_self_signed(
        ["localhost", "*.cache.test", "cache.test"].map(str::to_owned),
    )
    .unwrap();
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    std::fs::write(&cert, signed.cert.pem()).unwrap();
    std::fs::write(&key, signed.signing_key.serialize_pem()).unwrap();
    let config = Config {
        cluster_id: Hex(CLUSTER),
        secret: Some(Hex(SECRET)),
        secret_file: None,
        internal_tls: None,
        sentinels: vec![sentinel.to_string()],
        listen: Some(ports::reserve()),
        plain_listen: Some(ports::reserve()),
        admin_listen: ports::reserve(),
        announce_host: None,
        announce_port: None,
        announce_plain_port: None,
        proxy_protocol: false,
        strangers_max: 10,
        client_bytes_max: Some(64 * 1024 * 1024),
        tls_cert_file: Some(cert),
        tls_key_file: Some(key),
        tls_client_ca_file: None,
        workers: 1,
        maxclients: Some(100),
        hold_deadline_ms: 10_000,
        held_bytes_max: None,
        drain_ms: 1000,
        log_level: "info".to_owned(),
    };
    (config, signed.cert.der().to_vec())
}

/// Connects once the address is listened on.
pub(crate) async fn connect(addr: SocketAddr) -> TcpStream {
    for _ in 0..200 {
        if let Ok(stream) = TcpStream::connect(addr).await {
            return stream;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("nobody listens on {addr}");
}

/// With TLS, by this server name.
pub(crate) async fn connect_securely(
    addr: SocketAddr,
    authority: &[u8],
    name: &'static str,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from(authority)).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = connect(addr).await;
    let name = ServerName::try_from(name).unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Sends bytes and reads as many as are expected back.
pub(crate) async fn ask<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    send: &str,
    expected: &str,
) {
    stream.write_all(send.as_bytes()).await.unwrap();
    expect(stream, expected).await;
}

pub(crate) async fn expect<S: AsyncRead + Unpin>(stream: &mut S, expected: &str) {
    let mut got = vec![0; expected.len()];
    tokio::time::timeout(Duration::from_secs(10), stream.read_exact(&mut got))
        .await
        .expect("an answer within ten seconds")
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&got), expected);
}
