//! The shell without Raft: a metadata group of one that applies at once, and fake nodes with real
//! sockets. What is tested is the way from a closed socket to a recorded failover.

use holdfast_proto::ids::SentinelId;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::v1;
use holdfast_proto::v1::node_control_server::{NodeControl, NodeControlServer};
use holdfast_proto::v1::order_request::Order;
use holdfast_proto::v1::sentinel_server::Sentinel as Api;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::api::grpc::Service;
use crate::config::Config;
use crate::effect::Effect;
use crate::health::detector::HEARTBEAT_INTERVAL;
use crate::metadata::command::{RecordEvent, SetSettings};
use crate::metadata::{Command, LogRecord, Metadata};
use crate::raft::group::Published;
use crate::server::heartbeats::{Identity, Sight, watch_nodes};
use crate::server::inputs;
use crate::server::orders::Orders;
use crate::server::raft::handle::{INPUTS_MAX, Input, MetadataGroup};
use crate::server::shared::Sentinel;
use holdfast_platform::beats::Beats;
use holdfast_platform::clock;
use holdfast_platform::config_file::ConfigFile as _;
use holdfast_platform::mtls::Mtls;

/// Lease and drift margin of the nodes.
const VETO: Duration = Duration::from_millis(275);
const SHARD: u32 = 1;

fn config() -> Config {
    let text = format!(
        "id = 1\ncluster-id = \"{}\"\nsecret = \"{}\"\ndata-dir = \"/nowhere\"\n\
         api-listen = \"127.0.0.1:0\"\npeer-listen = \"127.0.0.1:0\"\n\
         [cluster]\nshards = 1\nreplicas = 3\npersistence = \"aof-everysec\"\n\
         [[members]]\nid = 1\napi-addr = \"127.0.0.1:1\"\npeer-addr = \"127.0.0.1:2\"\n",
        "0a".repeat(16),
        "0b".repeat(32)
    );
    Config::from_text("test".as_ref(), &text).unwrap()
}

/// Applies what is proposed, at once and alone.
fn group_of_one() -> MetadataGroup {
    let (inputs, received) = std::sync::mpsc::sync_channel(INPUTS_MAX);
    let published = Published { leads: true, leader: Some(SentinelId(1)), ..Default::default() };
    let (sender, receiver) = watch::channel(published);
    std::thread::spawn(move || {
        let mut metadata = Metadata::default();
        for input in received {
            let Input::Propose(command, author, asker) = input else { continue };
            let time_ms = clock::wall_ms();
            let outcome = metadata.apply(&LogRecord { time_ms, command: Some(command), author });
            sender.send_modify(|p| {
                p.metadata = Arc::new(metadata.clone());
                p.topology = Arc::new(metadata.topology().cloned().unwrap_or_default());
            });
            let _ = asker.send(outcome.map_err(Into::into));
        }
    });
    MetadataGroup::new(inputs, receiver)
}

fn start_sentinel() -> (Arc<Sentinel>, Arc<Service>) {
    let config = config();
    let secret = bytes::Bytes::copy_from_slice(&config.load_secret().unwrap());
    let identity = Identity {
        api_addr: String::new(),
        mtls: Mtls::default(),
        sentinel: SentinelId(1),
        cluster_id: config.cluster_id.0.to_vec().into(),
        secret: secret.clone(),
    };
    let group = group_of_one();
    let sight = Arc::new(Sight::new(crate::server::ages::Ages::default()));
    let beats = Beats::new(HEARTBEAT_INTERVAL).unwrap();
    tokio::spawn(watch_nodes(Arc::clone(&sight), identity, group.watch(), beats));
    let sentinel = Arc::new(Sentinel::new(
        config,
        secret.clone(),
        group,
        Arc::new(Orders::new(secret, Mtls::default())),
        sight,
    ));
    tokio::spawn(inputs::run(Arc::clone(&sentinel)));
    let service =
        Arc::new(Service::new(crate::server::instance::Instances::new(Arc::clone(&sentinel))));
    (sentinel, service)
}

/// The one shard, as all fake nodes together hold it.
struct FakeShard {
    term: u64,
    leader: u64,
    /// When the leader was last heard by the others; it is "heard" until its node is killed.
    silent_since: Option<Instant>,
    forgotten: Vec<u64>,
    /// So many hand-overs are refused.
    refusals: u32,
}

#[derive(Clone)]
struct FakeNode {
    id: u64,
    incarnation: u64,
    shard: Arc<Mutex<FakeShard>>,
    service: Arc<Service>,
}

impl FakeShard {
    fn elect(&mut self, node: u64) -> u64 {
        self.term += 1;
        self.leader = node;
        self.term
    }
}

impl FakeNode {
    /// An error: to be asked again after this long.
    fn forget_leader(&self, order: &v1::ForgetLeader) -> Result<(), Duration> {
        let mut shard = self.shard.lock().unwrap();
        assert_eq!((order.term, order.leader_raft_id), (shard.term, shard.leader));
        let silent = shard.silent_since.map_or(Duration::ZERO, |since| since.elapsed());
        if silent < VETO {
            return Err(VETO - silent);
        }
        shard.forgotten.push(self.id);
        Ok(())
    }

    fn transfer(&self, to: u64) -> Result<(), Duration> {
        let mut shard = self.shard.lock().unwrap();
        assert_eq!(shard.leader, self.id);
        if let Some(left) = shard.refusals.checked_sub(1) {
            shard.refusals = left;
            return Err(Duration::ZERO);
        }
        shard.elect(to);
        Ok(())
    }

    fn status(&self) -> v1::ReplicaStatus {
        let shard = self.shard.lock().unwrap();
        let leads = shard.leader == self.id;
        let forgotten = shard.forgotten.contains(&self.id);
        let role = if leads { v1::RaftRole::Leader } else { v1::RaftRole::Follower };
        v1::ReplicaStatus {
            shard: SHARD,
            raft_id: self.id,
            role: role.into(),
            term: shard.term,
            leader_raft_id: if forgotten { 0 } else { shard.leader },
            last_term: shard.term,
            last_index: 10,
            serving: leads,
            ..Default::default()
        }
    }

    async fn heartbeats(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let node = self.clone();
            connections.spawn(async move {
                while let Ok(len) = stream.read_u32_le().await {
                    let mut bytes = vec![0; len as usize];
                    stream.read_exact(&mut bytes).await.unwrap();
                    let request = v1::HeartbeatRequest::decode(&bytes[..]).unwrap();
                    let reply = v1::HeartbeatReply {
                        node: node.id,
                        incarnation: node.incarnation,
                        sequence: request.sequence,
                        replicas: vec![node.status()],
                        ..Default::default()
                    };
                    let mut out = (reply.encoded_len() as u32).to_le_bytes().to_vec();
                    reply.encode(&mut out).unwrap();
                    stream.write_all(&out).await.unwrap();
                }
            });
        }
    }
}

fn unused<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not in this test"))
}

#[tonic::async_trait]
impl NodeControl for FakeNode {
    async fn order(
        &self,
        request: Request<v1::OrderRequest>,
    ) -> Result<Response<v1::OrderReply>, Status> {
        let (reply, elected) = match request.into_inner().order.unwrap() {
            Order::ForgetLeader(order) => (self.forget_leader(&order), None),
            Order::Campaign(order) => {
                let mut shard = self.shard.lock().unwrap();
                assert_eq!(order.term, shard.term);
                shard.forgotten.clear();
                (Ok(()), Some(shard.elect(self.id)))
            }
            Order::TransferLeader(order) => (self.transfer(order.to_raft_id), None),
            Order::ChangeMembership(_)
            | Order::SetAside(_)
            | Order::VoteFor(_)
            | Order::PassOver(_)
            | Order::WriteEmptyEntry(_)
            | Order::MoveSlots(_) => return unused(),
        };
        if let Some(term) = elected {
            report_primary(&self.service, term, self.id).await;
        }
        let retry_after_us = reply.err().unwrap_or_default().as_micros() as u64;
        let (done, status) = (reply.is_ok(), Some(self.status()));
        Ok(Response::new(v1::OrderReply { done, retry_after_us, status, ..Default::default() }))
    }

    async fn restart_replica(
        &self,
        _: Request<v1::NodeRestartReplicaRequest>,
    ) -> Result<Response<v1::NodeRestartReplicaReply>, Status> {
        unused()
    }

    async fn checkpoint(
        &self,
        _: Request<v1::CheckpointRequest>,
    ) -> Result<Response<v1::CheckpointReply>, Status> {
        unused()
    }

    async fn served_index(
        &self,
        _: Request<v1::ServedIndexRequest>,
    ) -> Result<Response<v1::ServedIndexReply>, Status> {
        unused()
    }

    async fn store_shard(
        &self,
        _: Request<v1::StoreShardRequest>,
    ) -> Result<Response<v1::StoreShardReply>, Status> {
        unused()
    }

    async fn known_topology(
        &self,
        _: Request<v1::KnownTopologyRequest>,
    ) -> Result<Response<v1::Topology>, Status> {
        let users = [("joe".to_owned(), "x".repeat(5 << 20))].into();
        let spec = Some(v1::ClusterSpec { users, ..Default::default() });
        Ok(Response::new(v1::Topology { spec, ..Default::default() }))
    }

    async fn archive_configuration(
        &self,
        _: Request<v1::ArchiveConfigurationRequest>,
    ) -> Result<Response<v1::ArchiveConfigurationReply>, Status> {
        unused()
    }

    async fn verify_backup(
        &self,
        _: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::VerifyBackupReply>, Status> {
        unused()
    }

    async fn find_origin(
        &self,
        _: Request<v1::FindOriginRequest>,
    ) -> Result<Response<v1::Origin>, Status> {
        unused()
    }

    async fn prune_deleted(
        &self,
        _: Request<v1::PruneDeletedRequest>,
    ) -> Result<Response<v1::PruneDeletedReply>, Status> {
        unused()
    }

    async fn archive_log(
        &self,
        _: Request<v1::ArchiveLogRequest>,
    ) -> Result<Response<v1::ArchiveLogReply>, Status> {
        unused()
    }

    async fn store_manifest(
        &self,
        _: Request<v1::StoreManifestRequest>,
    ) -> Result<Response<v1::StoreManifestReply>, Status> {
        unused()
    }
}

async fn report_primary(service: &Service, term: u64, node: u64) {
    let secret = vec![11; 32].into();
    let report = v1::ReportPrimaryRequest { secret, shard: SHARD, term, node, unix_ms: 0 };
    service.report_primary(Request::new(report)).await.unwrap();
}

/// Registers a node that listens on free ports; its life hangs on the returned set.
async fn start_node(shard: &Arc<Mutex<FakeShard>>, service: &Arc<Service>) -> (u64, JoinSet<()>) {
    let heartbeat = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let control = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let control_addr = control.local_addr().unwrap().to_string();
    let info = v1::NodeInfo {
        instance: control_addr.clone(),
        link_addr: format!("link of {control_addr}"),
        peer_addr: format!("peer of {control_addr}"),
        heartbeat_addr: heartbeat.local_addr().unwrap().to_string(),
        control_addr,
        incarnation: 7,
        ..Default::default()
    };
    let request = v1::RegisterNodeRequest {
        cluster_id: vec![10; 16].into(),
        secret: vec![11; 32].into(),
        node: Some(info),
        ..Default::default()
    };
    let id = service.register_node(Request::new(request)).await.unwrap().into_inner().id;
    let (shard, service) = (Arc::clone(shard), Arc::clone(service));
    let node = FakeNode { id, incarnation: 7, shard, service };
    let mut tasks = JoinSet::new();
    tasks.spawn(node.clone().heartbeats(heartbeat));
    let server = tonic::transport::Server::builder()
        .serve_with_incoming(NodeControlServer::new(node), TcpListenerStream::new(control));
    tasks.spawn(async move { server.await.unwrap() });
    (id, tasks)
}

async fn until(what: &str, limit: Duration, done: impl Fn() -> bool) -> Duration {
    let began = Instant::now();
    while !done() {
        assert!(began.elapsed() < limit, "waited in vain until {what}");
        sleep(Duration::from_millis(2)).await;
    }
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_registration_through_a_failover_to_a_planned_hand_over() {
    let (sentinel, service) = start_sentinel();
    let shard =
        FakeShard { term: 1, leader: 0, silent_since: None, forgotten: vec![], refusals: 2 };
    let shard = Arc::new(Mutex::new(shard));
    let founded = || sentinel.group.published().metadata.is_founded();
    until("the cluster is founded", Duration::from_secs(3), founded).await;
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(start_node(&shard, &service).await);
    }
    let primary = || {
        let topology = sentinel.group.published().topology;
        topology.shards.first().map_or((0, 0), |s| (s.term, s.primary_node))
    };
    until("the preferred node leads", Duration::from_secs(3), || primary() == (2, 1)).await;
    sleep(Duration::from_millis(300)).await;

    // kill -9: the kernel closes the sockets and refuses new connections.
    let died = Instant::now();
    shard.lock().unwrap().silent_since = Some(died);
    let (_, mut killed) = nodes.remove(0);
    killed.abort_all();
    while killed.join_next().await.is_some() {}
    until("another node leads", Duration::from_secs(10), || primary().0 == 3).await;
    let took = died.elapsed();
    assert!(took >= VETO - Duration::from_millis(20), "the veto was not respected: {took:?}");

    let recorded = || {
        let metadata = sentinel.group.published().metadata;
        metadata.events_after(0, 0).find_map(|e| e.failover)
    };
    until("it is recorded", Duration::from_secs(10), || recorded().is_some()).await;
    let report = recorded().unwrap();
    assert_eq!((report.old_node, report.term, report.planned), (1, 3, false));
    assert!(report.detected_ms < 500.0, "found by its silence: {report:?}");
    eprintln!(
        "failover: detected {:.0} ms, elected {:.0} ms",
        report.detected_ms, report.elected_ms
    );

    let (_, from) = primary();
    let request = v1::FailoverRequest {
        secret: vec![11; 32].into(),
        shard: SHARD,
        to_node: 5 - from,
        ..Default::default()
    };
    let reply = service.failover(Request::new(request)).await.unwrap().into_inner();
    let report = reply.report.unwrap();
    assert_eq!((report.old_node, report.new_node, report.planned), (from, 5 - from, true));
    let recorded = || primary() == (4, 5 - from);
    until("the hand-over is recorded", Duration::from_secs(1), recorded).await;
    let request = v1::FailoverRequest {
        secret: vec![11; 32].into(),
        shard: SHARD,
        to_node: 1,
        ..Default::default()
    };
    let refused = service.failover(Request::new(request)).await.unwrap_err();
    assert!(refused.message().contains("down"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_are_refused() {
    let (sentinel, service) = start_sentinel();
    let request = v1::WatchTopologyRequest {
        is_node: false,
        cluster_id: vec![9; 16_000].into(),
        secret: vec![11; 32].into(),
        from_version: 0,
    };
    let Err(refused) = service.watch_topology(Request::new(request)).await else {
        panic!("another cluster's node was let in");
    };
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    assert!(refused.message().len() < 200, "what a stranger sends is not sent back");
    let wrong = v1::StatusRequest { secret: vec![12; 32].into() };
    let refused = service.status(Request::new(wrong)).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    drop(sentinel);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_tell_of_megabytes_of_users() {
    let (sentinel, service) = start_sentinel();
    let shard =
        FakeShard { term: 1, leader: 0, silent_since: None, forgotten: vec![], refusals: 0 };
    let founded = || sentinel.group.published().metadata.is_founded();
    until("the cluster is founded", Duration::from_secs(3), founded).await;
    let _node = start_node(&Arc::new(Mutex::new(shard)), &service).await;
    let node = || sentinel.group.published().topology.nodes.first().cloned();
    until("the node is known", Duration::from_secs(3), || node().is_some()).await;
    let known = sentinel.orders.known_topology(&node().unwrap().control_addr).await.unwrap();
    assert!(known.encoded_len() > 5 << 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_changes_at_once_nor_groups_pass_the_bound_on_rules() {
    let (sentinel, service) = start_sentinel();
    let founded = || sentinel.group.published().metadata.is_founded();
    until("the cluster is founded", Duration::from_secs(10), founded).await;
    let (secret, rules) = (bytes::Bytes::from(vec![11; 32]), "(+get ~a) ".repeat(250));
    let mut changes = JoinSet::new();
    // Each is two fifths of what all may have.
    for batch in 0..4 {
        let user = |at| v1::UserChange {
            name: format!("u{batch}-{at}"),
            rules: rules.clone(),
            ..Default::default()
        };
        let request = v1::ChangeUsersRequest {
            secret: secret.clone(),
            changes: (0..38).map(user).collect(),
            ..Default::default()
        };
        let service = Arc::clone(&service);
        changes.spawn(async move {
            loop {
                match service.change_users(Request::new(request.clone())).await {
                    // Its turn has not come in time, and a client asks again.
                    Err(status) if status.code() == tonic::Code::Unavailable => {}
                    answer => return answer.is_ok(),
                }
            }
        });
    }
    assert_eq!(changes.join_all().await.into_iter().filter(|is_taken| *is_taken).count(), 2);

    let group = async |name: &str| {
        let add = (0..12).map(|at| format!("{name}-{at}")).collect();
        let change = v1::GroupChange {
            name: name.to_owned(),
            rules: Some(rules.clone()),
            add,
            ..Default::default()
        };
        let change =
            Some(v1::AccessChange { step: Some(v1::access_change::Step::ChangeGroup(change)) });
        let request =
            v1::ChangeAccessRequest { secret: secret.clone(), change, ..Default::default() };
        service.change_access(Request::new(request)).await
    };
    group("first").await.unwrap();
    let refused = group("second").await.unwrap_err();
    assert!(refused.message().contains("all users together"), "{refused}");
}

#[tokio::test]
async fn sentinels_that_wait_for_an_operator_refuse_his_changes_and_drop_their_own() {
    let (sentinel, service) = start_sentinel();
    let own = || sentinel.group.published().topology;
    until("it leads", Duration::from_secs(10), || own().sentinel_leader == 1).await;
    sentinel.reminder.keep(&v1::Topology { version: 1000, ..Default::default() }, &own());

    let (secret, setting) = (vec![11; 32].into(), ("scripting".to_owned(), "no".to_owned()));
    let settings = [setting.clone()].into();
    let request = v1::SetSettingsRequest { secret, settings, ..Default::default() };
    let refused = service.set_settings(Request::new(request)).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "asking again does not help");

    let before = own().spec.clone();
    let change = Command::SetSettings(SetSettings { settings: [setting].into() });
    let later = RecordEvent { kind: "later".to_owned(), ..Default::default() };
    sentinel.perform(Effect::Propose(change));
    sentinel.perform(Effect::Propose(Command::RecordEvent(later)));
    let metadata = || sentinel.group.published().metadata;
    let noted = || metadata().events_after(0, 0).any(|event| event.kind == "later");
    until("what came later is noted", Duration::from_secs(10), noted).await;
    assert_eq!(own().spec, before);
}

#[test]
fn the_log_of_another_sentinel_is_refused() {
    use crate::server::raft::data_dir::{Folder, Trouble};
    for (owner, is_refused) in [(1, false), (2, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::open(&Config { data_dir: dir.path().into(), ..config() }).unwrap();
        let write = holdfast_consensus::LogWrite {
            shard: holdfast_proto::ids::ShardId::METADATA,
            raft_id: holdfast_proto::ids::RaftId(owner),
            reset: Some(Default::default()),
            ..Default::default()
        };
        folder.load().ok().unwrap().write(&[write]).unwrap();
        let refusal = matches!(folder.load(), Err(Trouble::Other(it)) if it.to_string().contains("of sentinel 2"));
        assert_eq!(refusal, is_refused);
    }
}

mod folders {
    use super::{Config, config};
    use crate::raft::bootstrap::Place;
    use crate::server::raft::data_dir::{Folder, Trouble};
    use std::fs;
    use std::path::Path;

    fn open(dir: &Path) -> anyhow::Result<Folder> {
        Folder::open(&Config { data_dir: dir.into(), ..config() })
    }

    #[test]
    fn a_sentinel_takes_no_log_of_a_node() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).unwrap().load().ok().unwrap();
        fs::write(dir.path().join("log").join(holdfast_consensus::log::LOG_OPENED), "").unwrap();
        assert!(open(dir.path()).is_err_and(|it| it.to_string().contains("log of a node")));
    }

    #[test]
    fn a_new_folder_of_a_sentinel_takes_only_an_empty_log() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("log/lost+found")).unwrap();
        let mut folder = open(dir.path()).unwrap();
        assert_eq!(folder.place(), Place::NEW);
        folder.load().ok().unwrap();
        drop(folder);
        fs::remove_file(dir.path().join("identity.json")).unwrap();
        assert!(open(dir.path()).is_err_and(|it| it.to_string().contains("right disk")));
    }

    #[test]
    fn a_damaged_count_of_starts_does_not_cost_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let folder = open(dir.path()).unwrap();
        let (place, first) = (folder.place(), folder.count_start().unwrap());
        fs::write(dir.path().join("starts"), "").unwrap();
        assert_ne!(folder.count_start().unwrap().directory, first.directory);
        assert_eq!(folder.place().standing, place.standing);
    }

    #[test]
    fn a_running_sentinel_puts_its_identity_back_beside_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let (mut folder, identity) = (open(dir.path()).unwrap(), dir.path().join("identity.json"));
        folder.load().ok().unwrap();
        let whole = fs::read(&identity).unwrap();
        fs::write(&identity, "").unwrap();
        folder.put_identity_back().unwrap();
        assert_eq!(fs::read(&identity).unwrap(), whole);
        fs::remove_file(&identity).unwrap();
        folder.put_identity_back().unwrap();
        assert_eq!(fs::read(&identity).unwrap(), whole);
        fs::remove_file(&identity).unwrap();
        fs::remove_dir_all(dir.path().join("log")).unwrap();
        folder.put_identity_back().unwrap();
        assert!(!identity.exists(), "somebody empties the folder");
    }

    #[test]
    fn a_log_whose_snapshot_is_not_in_this_folder_is_not_given_up() {
        use holdfast_consensus::{CheckpointMeta, HardState, LogWrite};
        use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
        let dir = tempfile::tempdir().unwrap();
        let (mut folder, index, term) = (open(dir.path()).unwrap(), LogIndex(7), Term(1));
        let write = LogWrite {
            shard: ShardId::METADATA,
            raft_id: RaftId(1),
            reset: Some(CheckpointMeta { index, term, ..Default::default() }),
            hard_state: Some(HardState { term, vote: RaftId(0), commit: index }),
            ..Default::default()
        };
        let mut disk = folder.load().ok().unwrap();
        disk.write(&[write]).and_then(|()| disk.note_synced()).unwrap();
        drop(disk);
        assert!(
            matches!(folder.load(), Err(Trouble::Other(it)) if it.to_string().contains("right disks"))
        );
        fs::write(dir.path().join("metadata-7.snapshot"), "damaged").unwrap();
        assert!(matches!(folder.load(), Err(Trouble::Lost(_))));
    }

    #[test]
    fn a_snapshot_stays_for_a_log_that_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let (mut folder, snapshot) =
            (open(dir.path()).unwrap(), dir.path().join("metadata-7.snapshot"));
        fs::write(&snapshot, "").unwrap();
        folder.load().ok().unwrap();
        folder.take_place(Place::LOST).unwrap();
        assert!(snapshot.exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_architectures_that_register_at_once_one_is_refused() {
    let (sentinel, service) = start_sentinel();
    let founded = || sentinel.group.published().metadata.is_founded();
    until("the cluster is founded", Duration::from_secs(30), founded).await;
    let register = async |architecture: &str| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let node = v1::NodeInfo {
            instance: architecture.to_owned(),
            architecture: architecture.to_owned(),
            link_addr: addr.clone(),
            peer_addr: addr.clone(),
            heartbeat_addr: addr.clone(),
            control_addr: addr,
            ..Default::default()
        };
        let request = v1::RegisterNodeRequest {
            cluster_id: vec![10; 16].into(),
            secret: vec![11; 32].into(),
            node: Some(node),
            ..Default::default()
        };
        loop {
            match service.register_node(Request::new(request.clone())).await {
                Err(status) if status.code() == tonic::Code::Unavailable => {}
                answer => return answer.err(),
            }
        }
    };
    let (one, other) = tokio::join!(register("x86_64"), register("aarch64"));
    let refusal = one.xor(other).expect("exactly one is refused");
    assert!(refusal.message().contains("replicas would diverge"), "{refusal}");
    assert_eq!(sentinel.group.published().topology.nodes.len(), 1);
}
