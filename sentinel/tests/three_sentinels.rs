//! Three sentinels in one process, over real sockets, and clients that follow the leader.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use std::assert_matches;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_consensus::log::side_record::SideRecord;
use holdfast_platform::config_file::Hex;
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::v1;
use holdfast_sentinel::Config;
use holdfast_sentinel::config::{ClusterConfig, Member, Password, Persistence};
use tokio::sync::oneshot;

const CLUSTER: [u8; 16] = [10; 16];
const SECRET: [u8; 32] = [11; 32];

struct Running {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<anyhow::Result<()>>,
}

fn start(config: Config) -> Running {
    let (stop, stopped) = oneshot::channel::<()>();
    let thread = std::thread::spawn(move || {
        holdfast_sentinel::run_until(config, async {
            let _ = stopped.await;
        })
    });
    Running { stop, thread }
}

impl Running {
    fn end(self) {
        let _ = self.stop.send(());
        self.thread.join().unwrap().unwrap();
    }
}

fn configs(dir: &Path) -> Vec<Config> {
    let ports = [(); 6].map(|()| holdfast_platform::ports::reserve().port());
    let member = |at: usize| Member {
        id: at as u64 + 1,
        api_addr: format!("127.0.0.1:{}", ports[2 * at]),
        peer_addr: format!("127.0.0.1:{}", ports[2 * at + 1]),
        dashboard_url: None,
    };
    let members: Vec<Member> = (0..3).map(member).collect();
    let config = |m: &Member| Config {
        id: m.id,
        cluster_id: Hex(CLUSTER),
        secret: Some(Hex(SECRET)),
        secret_file: None,
        former_secret_files: Vec::new(),
        internal_tls: None,
        data_dir: dir.join(format!("sentinel-{}", m.id)),
        api_listen: m.api_addr.parse().unwrap(),
        peer_listen: m.peer_addr.parse().unwrap(),
        metrics_listen: None,
        dashboard: None,
        expected_nodes: None,
        log_level: "info".to_owned(),
        cluster: ClusterConfig {
            shards: 4,
            replicas: 2,
            databases: 16,
            persistence: Persistence::AofAlways,
            password: Password("s3cret".to_owned()),
            settings: Default::default(),
        },
        members: members.clone(),
    };
    members.iter().map(config).collect()
}

fn client(configs: &[Config]) -> SentinelClient {
    let addrs = configs[0].members.iter().map(|m| m.api_addr.clone());
    SentinelClient::new(CLUSTER.to_vec(), SECRET.to_vec(), addrs)
}

fn node(instance: &str, port: u16) -> v1::NodeInfo {
    v1::NodeInfo {
        instance: instance.to_owned(),
        link_addr: format!("127.0.0.1:{port}"),
        peer_addr: format!("127.0.0.1:{port}"),
        // Port 1 refuses: to these sentinels all nodes are down.
        heartbeat_addr: "127.0.0.1:1".to_owned(),
        control_addr: "127.0.0.1:1".to_owned(),
        incarnation: 5,
        ..Default::default()
    }
}

fn proxy(client_addr: &str, workers: u32) -> v1::RegisterProxyRequest {
    let client_addr = client_addr.to_owned();
    // As one that was retired: one that starts would wait for nodes, and none answers here.
    v1::RegisterProxyRequest { client_addr, workers, proxy_id: u64::MAX, ..Default::default() }
}

async fn until_leader(client: &SentinelClient, but: u64) -> u64 {
    let began = Instant::now();
    loop {
        if let Ok(status) = client.status().await {
            let leader = status.topology.unwrap_or_default().sentinel_leader;
            if leader != 0 && leader != but {
                return leader;
            }
        }
        assert!(began.elapsed() < Duration::from_secs(10), "no leader");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrations_survive_the_leader_and_a_restart_of_all() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let mut running: Vec<Option<Running>> =
        configs.iter().map(|c| Some(start(c.clone()))).collect();
    let client = client(&configs);
    let mut topology = client.watch_topology(None);

    let first = client.register_node(node("a", 1001)).await.unwrap();
    let second = client.register_node(node("b", 1002)).await.unwrap();
    assert_eq!((first.id, second.id), (1, 2));
    let again = client.register_node(node("a", 1001)).await.unwrap();
    assert_eq!(again.id, 1);
    let clone = v1::NodeInfo { id: 1, ..node("copied", 1003) };
    let refused = client.register_node(clone).await.unwrap_err();
    assert_matches!(&refused, ClientError::Refused(s) if s.message().contains("copied"));

    topology.wait_for(|t| t.shards.len() == 4).await.unwrap();
    let placed = topology.borrow().clone();
    assert!(placed.shards.iter().all(|s| s.replicas.len() == 2));
    assert_eq!(placed.spec.as_ref().unwrap().password, "s3cret");

    let first = client.register_proxy(proxy("127.0.0.1:6380", 2)).await.unwrap();
    assert_eq!(first.workers, [first.workers[0], first.workers[0] + 1]);
    let beat = v1::ProxyHeartbeatRequest { proxy_id: first.proxy_id, ..Default::default() };
    let of_another = v1::ProxyHeartbeatRequest { admin_addr: "other:1".to_owned(), ..beat.clone() };
    assert!(client.proxy_heartbeat(beat).await.unwrap().known);
    assert!(!client.proxy_heartbeat(of_another).await.unwrap().known);

    // The leader goes; the next proxy gets other worker ids from another sentinel.
    let leader = until_leader(&client, 0).await;
    running[leader as usize - 1].take().unwrap().end();
    let began = Instant::now();
    let next = client.register_proxy(proxy("127.0.0.1:6381", 1)).await.unwrap();
    eprintln!("a change was possible {:?} after the leader had gone", began.elapsed());
    assert_matches!(next.workers[..], [id] if id > first.workers[1]);
    assert_ne!(until_leader(&client, leader).await, leader);
    let settings = [("timeout".to_owned(), "30".to_owned())];
    client.set_settings(settings).await.unwrap();

    let has_setting = |t: &std::sync::Arc<v1::Topology>| {
        t.spec.as_ref().is_some_and(|s| s.settings.contains_key("timeout"))
    };
    topology.wait_for(has_setting).await.unwrap();

    // All go and come back: nothing is lost, ids go on.
    running.into_iter().flatten().for_each(Running::end);
    let unavailable = client.register_proxy(proxy("", 1));
    assert_matches!(unavailable.await, Err(ClientError::Unavailable { .. }));
    assert_eq!(topology.borrow().proxies.len(), 2, "the watch keeps what it knew");
    let running: Vec<Running> = configs.iter().map(|c| start(c.clone())).collect();
    let last = client.register_proxy(proxy("127.0.0.1:6382", 1)).await.unwrap();
    assert_matches!(last.workers[..], [id] if id > next.workers[0]);
    let events = client.events(0, 0).await.unwrap().events;
    assert!(events.iter().any(|e| e.kind == "shard-created"));
    running.into_iter().for_each(Running::end);
}

async fn until(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !done().await {
        assert!(began.elapsed() < Duration::from_secs(30), "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn new_user(name: &str) -> Vec<v1::UserChange> {
    let (name, expected) = (name.to_owned(), String::new());
    vec![v1::UserChange { name, expected, rules: "on nopass ~* &* +@all".to_owned() }]
}

async fn has_user(client: &SentinelClient, name: &str) -> bool {
    let topology = client.status().await.ok().and_then(|status| status.topology);
    let spec = topology.and_then(|topology| topology.spec);
    spec.is_some_and(|spec| spec.users.contains_key(name))
}

/// What a sentinel says of itself.
async fn own_status(config: &Config) -> v1::SentinelStatus {
    let client = SentinelClient::new(
        CLUSTER.to_vec(),
        SECRET.to_vec(),
        [config.members[config.id as usize - 1].api_addr.clone()],
    );
    let status = client.status().await.unwrap_or_default();
    status.sentinels.into_iter().find(|s| s.sentinel == config.id).unwrap_or_default()
}

/// One that was away and one whose disk is new are a majority by number, and know nothing of what the
/// other majority had acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sentinel_that_lost_its_folder_forgets_nothing_and_joins_again() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let start = |at: usize| Some(start(configs[at].clone()));
    let mut running: Vec<Option<Running>> = (0..3).map(start).collect();
    let client = client(&configs);
    client.register_node(node("a", 1001)).await.unwrap();
    running[2].take().unwrap().end();
    client.change_users(new_user("acknowledged")).await.unwrap();
    running[0].take().unwrap().end();
    running[1].take().unwrap().end();
    std::fs::remove_dir_all(&configs[0].data_dir).unwrap();

    running[0] = start(0);
    running[2] = start(2);
    until("it says what it waits for", async || {
        !own_status(&configs[0]).await.waits_for.is_empty()
    })
    .await;
    let refused = client.change_users(new_user("too early")).await;
    assert_matches!(refused, Err(ClientError::Unavailable { .. }), "{refused:?}");

    running[1] = start(1);
    until("it votes again", async || {
        let status = client.status().await.unwrap_or_default();
        status
            .sentinels
            .iter()
            .any(|s| s.sentinel == 1 && s.votes && s.seen && s.waits_for.is_empty())
    })
    .await;
    assert!(has_user(&client, "acknowledged").await);
    // Its vote counts: with it, the next one may fail.
    running[1].take().unwrap().end();
    client.change_users(new_user("later")).await.unwrap();
    assert!(has_user(&client, "acknowledged").await);
    running.into_iter().flatten().for_each(Running::end);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_given_up_and_not_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let mut running: Vec<Running> = configs.iter().map(|c| start(c.clone())).collect();
    let client = client(&configs);
    client.register_node(node("a", 1001)).await.unwrap();
    client.change_users(new_user("acknowledged")).await.unwrap();
    let log = configs[1].data_dir.join("log");
    // The first entry of the term, the bootstrap, the leader, the node and the user.
    let written = 5;
    until("it has noted how far its log goes", async || {
        SideRecord::synced_before_cut(&log, "another boot").values().any(|to| to.0 >= written)
    })
    .await;
    running.remove(1).end();
    for file in std::fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_some_and(|end| end == "raftlog") {
            let file = std::fs::OpenOptions::new().write(true).open(file).unwrap();
            let half = file.metadata().unwrap().len() / 2;
            file.set_len(half).unwrap();
        }
    }
    running.push(start(configs[1].clone()));
    until("it votes again", async || {
        let own = own_status(&configs[1]).await;
        own.votes && own.waits_for.is_empty()
    })
    .await;
    assert!(configs[1].data_dir.join("given-up").join("log").exists());
    running.into_iter().for_each(Running::end);
}

/// Registrations, watches, snapshots for a sentinel that has nothing, and restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_metadata_that_are_accepted_reach_everybody() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let running: Vec<Running> = configs.iter().map(|c| start(c.clone())).collect();
    let client = client(&configs);
    client.register_node(node("a", 1001)).await.unwrap();
    let mut count = 0;
    let refused = loop {
        let mut change = new_user(&format!("user-{count}"));
        change[0].rules = format!("on nopass ~{} &* +@all", "k".repeat(60_000));
        match client.change_users(change).await {
            Ok(_) => count += 1,
            // The answer came late, and it was asked again.
            Err(error) if error.to_string().contains("changed by somebody else") => count += 1,
            Err(refused) => break refused.to_string(),
        }
    };
    assert!(refused.contains("the limit is"), "{refused}");
    assert!(count > 100, "{count}");
    running.into_iter().for_each(Running::end);
    std::fs::remove_dir_all(&configs[2].data_dir).unwrap();
    let running: Vec<Running> = configs.iter().map(|c| start(c.clone())).collect();
    until("the new sentinel votes", async || {
        let own = own_status(&configs[2]).await;
        own.votes && own.waits_for.is_empty()
    })
    .await;
    let users = |topology: &v1::Topology| topology.spec.as_ref().map_or(0, |s| s.users.len());
    let registered = client.register_node(node("b", 1002)).await.unwrap();
    assert_eq!(users(&registered.topology.unwrap()), 0, "a node is sent no hashes of passwords");
    let mut watched = client.watch_topology(None);
    watched.wait_for(|topology| users(topology) == count).await.unwrap();
    running.into_iter().for_each(Running::end);
}

#[test]
fn a_data_directory_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let running = start(configs[0].clone());
    let began = Instant::now();
    while !configs[0].data_dir.join("identity.json").exists() {
        assert!(began.elapsed() < Duration::from_secs(5));
        std::thread::sleep(Duration::from_millis(5));
    }
    let twice = holdfast_sentinel::run_until(configs[0].clone(), async {});
    assert!(format!("{:#}", twice.unwrap_err()).contains("used by another process"));
    running.end();
    let mut other = configs[1].clone();
    other.data_dir.clone_from(&configs[0].data_dir);
    let other = holdfast_sentinel::run_until(other, async {});
    assert!(other.unwrap_err().to_string().contains("belongs to sentinel 1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_does_not_start_beside_its_original() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let original = configs(dirs[0].path());
    let running: Vec<Running> = original.iter().map(|c| start(c.clone())).collect();
    client(&original).register_node(node("a", 1001)).await.unwrap();
    let copy = configs(dirs[1].path()).remove(0);
    std::fs::create_dir(&copy.data_dir).unwrap();
    let identity = |config: &Config| config.data_dir.join("identity.json");
    std::fs::copy(identity(&original[0]), identity(&copy)).unwrap();
    let try_start = |config: &Config| {
        let config = config.clone();
        std::thread::spawn(|| holdfast_sentinel::run_until(config, async {})).join().unwrap()
    };
    assert!(try_start(&copy).unwrap_err().to_string().contains("is a copy"));
    running.into_iter().for_each(Running::end);
    assert!(try_start(&copy).is_err(), "the original may come back");
    std::fs::remove_file(copy.data_dir.join("is-a-copy")).unwrap();
    try_start(&copy).unwrap();

    // One that moves, also while another has taken its address.
    let mut swapped = original.clone();
    for config in &mut swapped {
        (config.members[0].id, config.members[1].id) = (2, 1);
    }
    for (at, other) in [(0, 1), (1, 0)] {
        swapped[at].api_listen = original[other].api_listen;
        swapped[at].peer_listen = original[other].peer_listen;
    }
    let second = start(swapped[1].clone());
    until("it answers", async || {
        tokio::net::TcpStream::connect(original[0].api_listen).await.is_ok()
    })
    .await;
    try_start(&swapped[0]).unwrap();
    second.end();
}
