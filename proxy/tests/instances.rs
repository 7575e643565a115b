//! A whole proxy with several instances: how a client chooses one, what it sees of the others, and their creation and deletion.

#![allow(clippy::unwrap_used)]

mod common;

use common::{FakeSentinel, SECRET, Shared, ask, connect, connect_securely, expect};
use holdfast_platform::ports;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::{acl, internal, v1};
use holdfast_proxy::Config;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

const OK: &str = "+OK\r\n";
const NIL: &str = "$-1\r\n";
const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";
const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
const NOT_THERE: &str = "-ERR The instance of this host name was deleted, or is not filled yet\r\n";
const FULL: &str = "-ERR max number of clients reached\r\n";

/// One node, and a proxy that is announced as `cache.test`.
struct Installation {
    sentinel: FakeSentinel,
    data: Shared,
    config: Config,
    authority: Vec<u8>,
    _announce: watch::Sender<u64>,
    _dir: tempfile::TempDir,
}

/// With one shard. The password of its user `default` is its name; that of `alice` is `secret`.
fn add_instance(topology: &mut v1::Topology, id: u32, name: &str) {
    let users = [("alice".to_owned(), format!("on #{} ~* &* +@all", acl::hash(b"secret")))].into();
    let spec =
        v1::ClusterSpec { instance: id, password: name.to_owned(), users, ..Default::default() };
    topology.deleted_names.retain(|deleted| deleted != name);
    let (name, uuid) = (name.to_owned(), vec![id as u8; 16].into());
    topology.instances.push(v1::Instance {
        id,
        name,
        uuid,
        spec: Some(spec),
        ..Default::default()
    });
    let shard = v1::ShardInfo { id: id + 1, instance: id, ..topology.shards[0].clone() };
    topology.shards.push(shard);
}

fn delete_instance(topology: &mut v1::Topology, id: u32) {
    let deleted = topology.instances.extract_if(.., |instance| instance.id == id);
    topology.deleted_names.extend(deleted.map(|instance| instance.name));
    topology.deleted_epochs +=
        topology.shards.extract_if(.., |it| it.instance == id).count() as u64;
}

fn set(topology: &mut v1::Topology, id: u32, name: &str, value: &str) {
    let spec = topology.specs_mut().find(|spec| spec.instance == id).unwrap();
    spec.settings.insert(name.to_owned(), value.to_owned());
}

impl Installation {
    /// With the instances `shop` (1) and `blog` (2), and a `default` without password, unless `prepare` changes that.
    async fn start(workers: usize, prepare: impl FnOnce(&mut v1::Topology)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (sentinel_addr, node_addr) = (ports::reserve(), ports::reserve());
        let data = Shared::default();
        {
            let mut data = data.lock().unwrap();
            (data.term, data.primary) = (1, 1);
        }
        let (announce, announced) = watch::channel(1);
        tokio::spawn(common::node(1, node_addr, data.clone(), announced));
        let mut topology = common::topology(&[node_addr], "");
        add_instance(&mut topology, 1, "shop");
        add_instance(&mut topology, 2, "blog");
        prepare(&mut topology);
        let sentinel = FakeSentinel::new(topology);
        tokio::spawn(common::serve_sentinel(sentinel_addr, sentinel.clone()));
        let (config, authority) = common::config(dir.path(), sentinel_addr);
        let config = Config { workers, announce_host: Some("cache.test".to_owned()), ..config };
        let own = config.clone();
        // Serves until the test's process ends.
        std::thread::spawn(move || holdfast_proxy::run(own));
        Self { sentinel, data, config, authority, _announce: announce, _dir: dir }
    }

    fn change(&self, change: impl FnOnce(&mut v1::Topology)) {
        self.sentinel.topology.send_modify(|topology| {
            topology.version += 1;
            change(topology);
        });
    }

    async fn client(&self) -> TcpStream {
        connect(self.config.plain_listen.unwrap()).await
    }

    async fn client_of(&self, name: &str) -> TcpStream {
        let mut client = self.client().await;
        ask(&mut client, &format!("AUTH {name}.default {name}\r\n"), OK).await;
        client
    }

    async fn client_by_host(&self, name: &'static str) -> impl AsyncRead + AsyncWrite + Unpin {
        connect_securely(self.config.listen.unwrap(), &self.authority, name).await.unwrap()
    }

    /// The whole answer to a request on the admin port.
    async fn admin(&self, first_line: &str, headers: &str, body: &str) -> String {
        let (token, len) = (internal::token(&SECRET), body.len());
        let request = format!(
            "{first_line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
             {headers}Content-Length: {len}\r\n\r\n{body}"
        );
        let mut admin = connect(self.config.admin_listen).await;
        admin.write_all(request.as_bytes()).await.unwrap();
        rest_of(&mut admin).await
    }

    /// The worker ids of the open links of an instance.
    fn links_of(&self, id: u32) -> BTreeSet<u64> {
        let links = &self.data.lock().unwrap().links;
        links.iter().filter(|link| link.1 == InstanceId(id)).map(|link| link.0).collect()
    }
}

/// All that comes until the connection is closed.
async fn rest_of(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = String::new();
    let read = tokio::time::timeout(Duration::from_secs(30), stream.read_to_string(&mut text));
    read.await.expect("the connection is closed").unwrap();
    text
}

/// The replies to commands, whatever they are.
async fn replies(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), commands: &str) -> String {
    stream.write_all(format!("{commands}PING end-of-replies\r\n").as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"end-of-replies\r\n") {
        let read = tokio::time::timeout(Duration::from_secs(30), stream.read_buf(&mut bytes));
        assert_ne!(read.await.unwrap().unwrap(), 0, "{}", String::from_utf8_lossy(&bytes));
    }
    String::from_utf8(bytes).unwrap()
}

async fn until(mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait).await.expect("it comes about");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_name_chooses_the_instance_for_good() {
    let installation = Installation::start(1, |_| {}).await;
    let mut shop = installation.client().await;
    ask(
        &mut shop,
        "AUTH shop.alice secret\r\nSET a 1\r\nACL WHOAMI\r\n",
        "+OK\r\n+OK\r\n$5\r\nalice\r\n",
    )
    .await;
    ask(&mut installation.client().await, "GET a\r\n", NIL).await;
    ask(&mut installation.client_of("blog").await, "GET a\r\n", NIL).await;
    for other in ["blog.alice secret", "alice secret", "shop", "default shop"] {
        ask(&mut shop, &format!("AUTH {other}\r\n"), WRONGPASS).await;
    }
    ask(&mut shop, "RESET\r\nGET a\r\n", &format!("+RESET\r\n{NOAUTH}")).await;
    ask(&mut shop, "AUTH blog.default blog\r\n", WRONGPASS).await;
    ask(&mut shop, "AUTH shop.default shop\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n").await;

    let mut default = installation.client().await;
    ask(
        &mut default,
        "AUTH default any\r\nAUTH shop.default shop\r\n",
        &format!("{OK}{WRONGPASS}"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_wins_over_a_user_of_default_with_its_prefix() {
    let installation = Installation::start(1, |topology| {
        let users =
            ["shop.bob", "john.doe"].map(|name| (name.to_owned(), "on nopass ~* +@all".to_owned()));
        topology.spec.as_mut().unwrap().users = users.into();
    })
    .await;
    let mut client = installation.client().await;
    ask(&mut client, "AUTH shop.bob x\r\nSET a 1\r\n", &format!("{WRONGPASS}{NOAUTH}")).await;
    ask(&mut client, "AUTH john.doe x\r\nACL WHOAMI\r\n", "+OK\r\n$8\r\njohn.doe\r\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_failed_login_nothing_runs_in_default_and_another_may_follow() {
    let installation = Installation::start(1, |_| {}).await;
    for (first, reply) in [("", ""), ("PING\r\n", "+PONG\r\n")] {
        for login in ["shop.alice wrong", "nobody.alice secret"] {
            let mut client = installation.client().await;
            let pipeline =
                format!("{first}AUTH {login}\r\nSET a 1\r\nAUTH blog.default blog\r\nGET a\r\n");
            ask(&mut client, &pipeline, &format!("{reply}{WRONGPASS}{NOAUTH}{OK}{NIL}")).await;
        }
    }
    let log = replies(&mut installation.client_of("shop").await, "ACL LOG\r\n").await;
    assert!(log.contains("count\r\n:2\r\n") && log.contains("\r\nalice\r\n"), "{log}");
    let log = replies(&mut installation.client().await, "GET a\r\nACL LOG\r\n").await;
    assert!(log.starts_with(NIL) && !log.contains("shop"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_name_chooses_only_below_the_announced_one() {
    let installation = Installation::start(1, |topology| add_instance(topology, 3, "cache")).await;
    let mut shop = installation.client_by_host("shop.cache.test").await;
    ask(&mut shop, "SET a 1\r\nAUTH blog.alice secret\r\n", &format!("{NOAUTH}{WRONGPASS}")).await;
    for login in ["shop", "alice secret", "shop.alice secret"] {
        ask(&mut shop, &format!("AUTH {login}\r\nSET a 1\r\n"), &OK.repeat(2)).await;
    }
    for name in ["cache.test", "proxy-1.cache.test"] {
        let mut client = installation.client_by_host(name).await;
        ask(&mut client, "GET a\r\n", NIL).await;
        ask(&mut client, "AUTH shop.alice secret\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_around_the_login_keeps_its_order_wherever_it_is_cut() {
    let installation = Installation::start(1, |_| {}).await;
    for (round, piece) in [1, 7, 50, 1 << 20].into_iter().enumerate() {
        let before = format!("CLIENT SETINFO LIB-NAME lib\r\nSELECT 3\r\nINCR n{round}\r\n");
        let after = format!("INCR n{round}\r\n").repeat(piece.min(20_000) + 1);
        let pipeline = format!("{before}AUTH shop.alice secret\r\n{after}");
        let (mut read, mut write) = installation.client().await.into_split();
        write.as_ref().set_nodelay(true).unwrap();
        for bytes in pipeline.as_bytes().chunks(piece) {
            write.write_all(bytes).await.unwrap();
            tokio::task::yield_now().await;
        }
        write.write_all(b"CLIENT INFO\r\n").await.unwrap();
        write.shutdown().await.unwrap();
        let counts: String = (1..=piece.min(20_000) + 1).map(|n| format!(":{n}\r\n")).collect();
        expect(&mut read, &format!("+OK\r\n+OK\r\n:1\r\n+OK\r\n{counts}")).await;
        let info = rest_of(&mut read).await;
        assert!(
            [" db=3 ", "lib-name=lib", "user=alice"].iter().all(|it| info.contains(it)),
            "{info}"
        );
    }
    // More than a client may send before it has logged in.
    let value = "x".repeat(100_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nb\r\n${}\r\n{value}\r\n", value.len());
    let pipeline =
        format!("HELLO 3 AUTH blog.alice secret SETNAME me\r\n{set}GET b\r\nCLIENT GETNAME\r\n");
    let all = replies(&mut installation.client().await, &pipeline).await;
    assert!(
        all.starts_with("%7\r\n")
            && all.contains(&format!("+OK\r\n$100000\r\n{value}\r\n$2\r\nme\r\n"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allow_list_and_tls_are_each_instances_own() {
    let installation = Installation::start(1, |topology| {
        set(topology, 0, "allow-list", "10.0.0.0/8");
        set(topology, 2, "allow-list", "10.0.0.0/8");
        add_instance(topology, 3, "bank");
        set(topology, 3, "force-tls", "yes");
    })
    .await;
    let mut client = installation.client().await;
    ask(&mut client, "CLIENT SETINFO LIB-NAME lib\r\nGET a\r\n", &NOAUTH.repeat(2)).await;
    ask(&mut client, "AUTH default x\r\nAUTH blog.alice secret\r\n", &WRONGPASS.repeat(2)).await;
    ask(&mut client, "AUTH shop.alice secret\r\nSET a 1\r\n", &OK.repeat(2)).await;

    let mut client = installation.client().await;
    client.write_all(b"AUTH bank.alice secret\r\nPING\r\n").await.unwrap();
    assert_eq!(rest_of(&mut client).await, "-ERR TLS is required: connect with rediss://\r\n");
    ask(&mut installation.client_by_host("cache.test").await, "AUTH bank.alice secret\r\n", OK)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maxclients_counts_and_keeps_out_only_the_instances_own() {
    let installation = Installation::start(1, |topology| {
        set(topology, 0, "maxclients", "1");
        set(topology, 1, "maxclients", "2");
    })
    .await;
    let _first = installation.client_of("shop").await;
    let mut default = installation.client().await;
    ask(&mut default, "PING\r\n", "+PONG\r\n").await;
    let mut second = installation.client().await;
    ask(
        &mut second,
        "CLIENT SETINFO LIB-NAME lib\r\nAUTH shop.alice secret\r\n",
        &format!("{FULL}{OK}"),
    )
    .await;
    for first in ["GET a", "AUTH shop.alice secret"] {
        let mut client = installation.client().await;
        client.write_all(format!("{first}\r\nPING\r\n").as_bytes()).await.unwrap();
        assert_eq!(rest_of(&mut client).await, FULL);
    }
    installation.client_of("blog").await;
    let info = replies(&mut default, "INFO stats\r\n").await;
    assert!(
        info.contains("total_connections_received:1\r")
            && info.contains("rejected_connections:1\r"),
        "{info}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_about_clients_reach_all_workers_and_no_other_instance() {
    const CLIENTS: usize = 12;
    let installation = Installation::start(3, |_| {}).await;
    let (mut monitor, mut shop) =
        (installation.client_of("shop").await, installation.client_of("shop").await);
    ask(&mut monitor, "MONITOR\r\n", OK).await;
    // Its answer comes from all workers, behind the news of the monitor.
    ask(&mut shop, "CLIENT PAUSE 600000 WRITE\r\n", OK).await;
    let (mut others, mut paused) = (Vec::new(), Vec::new());
    for number in 0..CLIENTS {
        let mut blog = installation.client_of("blog").await;
        ask(&mut blog, "CLIENT SETNAME of-blog\r\nSET of-blog 1\r\n", &OK.repeat(2)).await;
        others.push(blog);
        let mut client = installation.client_of("shop").await;
        client
            .write_all(format!("CLIENT SETNAME of-shop\r\nSET of-shop {number}\r\n").as_bytes())
            .await
            .unwrap();
        expect(&mut client, OK).await;
        paused.push(client);
    }
    let seen = replies(&mut shop, "GET of-shop\r\nCLIENT LIST\r\n").await;
    assert!(seen.starts_with(NIL) && !seen.contains("of-blog"), "{seen}");
    assert_eq!(seen.matches("name=of-shop").count(), CLIENTS);
    ask(&mut shop, "CLIENT UNPAUSE\r\n", OK).await;
    for client in &mut paused {
        expect(client, OK).await;
    }
    let mut lines = Vec::new();
    while String::from_utf8_lossy(&lines).matches(r#""SET" "of-shop""#).count() < CLIENTS {
        assert_ne!(monitor.read_buf(&mut lines).await.unwrap(), 0);
    }
    assert!(!String::from_utf8_lossy(&lines).contains("of-blog"));
    ask(&mut shop, "CLIENT KILL USER default\r\n", &format!(":{}\r\n", CLIENTS + 1)).await;
    for blog in &mut others {
        ask(blog, "PING\r\n", "+PONG\r\n").await;
    }
    let ids = [0, 1, 2].map(|id| installation.links_of(id));
    let distinct: BTreeSet<_> = ids.iter().flatten().collect();
    assert_eq!(distinct.len(), ids.iter().map(BTreeSet::len).sum::<usize>(), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_port_and_the_reports_tell_instances_apart() {
    let installation = Installation::start(1, |_| {}).await;
    let post = async |instance: &str, commands| {
        installation
            .admin("POST /commands", &format!("holdfast-instance: {instance}\r\n"), commands)
            .await
    };
    assert!(post("shop", "INCR a\r\nINCR a\r\n").await.ends_with(":1\r\n:2\r\n"));
    assert!(post("default", "INCR a\r\n").await.ends_with("\r\n\r\n:1\r\n"));
    assert!(post("nobody", "INCR a\r\n").await.starts_with("HTTP/1.1 404"));
    let _shop = installation.client_of("shop").await;
    let list = "*2\r\n$6\r\nCLIENT\r\n$4\r\nLIST\r\n";
    for (path, clients) in [("POST /cluster/command", 0), ("POST /cluster/command/1", 1)] {
        let answer = installation.admin(path, "", list).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert_eq!(answer.matches("user=default").count(), clients, "{answer}");
    }
    let page = installation.admin("GET /metrics", "", "").await;
    assert!(page.contains("redis_commands_total{cmd=\"incr\"} 1\n"), "{page}");
    assert!(page.contains("redis_commands_total{cache=\"shop\",cmd=\"incr\"} 2\n"), "{page}");
    until(|| installation.sentinel.reported.lock().unwrap().contains(&1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_comes_before_its_instance_is_served() {
    let installation = Installation::start(1, |topology| {
        [1, 2].into_iter().for_each(|id| delete_instance(topology, id));
        topology.last_instance_id = 2;
    })
    .await;
    let (mut by_user, mut by_host) =
        (installation.client().await, installation.client_by_host("new.cache.test").await);
    // The reply to PING is written when the login has been read.
    ask(&mut by_user, "PING\r\nAUTH new.alice secret\r\nINCR a\r\n", "+PONG\r\n").await;
    ask(&mut by_host, "PING\r\nAUTH new\r\nINCR b\r\n", "+PONG\r\n").await;
    installation.change(|topology| {
        add_instance(topology, 3, "new");
        (topology.shards[1].primary_node, topology.shards[1].term) = (0, 0);
    });
    expect(&mut by_user, OK).await;
    expect(&mut by_host, OK).await;
    installation
        .change(|topology| (topology.shards[1].primary_node, topology.shards[1].term) = (1, 1));
    expect(&mut by_user, ":1\r\n").await;
    expect(&mut by_host, ":1\r\n").await;
    ask(&mut by_user, "INCR b\r\n", ":2\r\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_closes_clients_and_links_and_the_name_is_free_for_another() {
    let installation = Installation::start(1, |_| {}).await;
    let mut blog = installation.client_of("blog").await;
    let mut clients = Vec::new();
    for (commands, reply) in [
        ("SET a 1\r\nCONFIG SET timeout 5\r\n", "+OK\r\n-ERR noted\r\n"),
        ("SUBSCRIBE c\r\n", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"),
        ("PING\r\nBLPOP list 0\r\n", "+PONG\r\n"),
    ] {
        let mut client = installation.client_of("shop").await;
        ask(&mut client, commands, reply).await;
        clients.push(client);
    }
    installation.change(|topology| {
        delete_instance(topology, 1);
        add_instance(topology, 3, "shop");
    });
    for client in &mut clients {
        assert_eq!(rest_of(client).await, "");
    }
    until(|| installation.links_of(1).is_empty()).await;
    let mut successor = installation.client_of("shop").await;
    ask(&mut successor, "GET a\r\nCONFIG SET timeout 5\r\n", "$-1\r\n-ERR noted\r\n").await;
    assert_eq!(*installation.sentinel.changed.lock().unwrap(), ["#1", "#3"]);
    ask(&mut blog, "INCR a\r\n", ":1\r\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_has_links_only_while_it_is_used_and_keeps_its_session() {
    let installation = Installation::start(1, |_| {}).await;
    let mut client = installation.client_of("shop").await;
    ask(&mut client, "INCR a\r\n", ":1\r\n").await;
    let ids = installation.links_of(1);
    assert_eq!((ids.len(), installation.links_of(2).len()), (1, 0));
    drop(client);
    until(|| installation.links_of(1).is_empty()).await;
    installation.change(|topology| {
        topology.instances[0].spec.as_mut().unwrap().password = "new".to_owned()
    });
    ask(&mut installation.client().await, "AUTH shop.default new\r\nINCR a\r\n", "+OK\r\n:2\r\n")
        .await;
    assert_eq!(installation.links_of(1), ids);
}

#[tokio::test]
async fn the_host_name_of_a_deleted_instance_does_not_lead_to_default() {
    let installation = Installation::start(1, |topology| delete_instance(topology, 1)).await;
    let mut client = installation.client_by_host("shop.cache.test").await;
    assert_eq!(rest_of(&mut client).await, NOT_THERE);
}

#[tokio::test]
async fn an_instance_admits_clients_only_while_it_is_published() {
    let filling =
        |topology: &mut v1::Topology| topology.instances[0].restore = Some(Default::default());
    let installation = Installation::start(1, filling).await;
    assert_eq!(rest_of(&mut installation.client_by_host("shop.cache.test").await).await, NOT_THERE);
    ask(&mut installation.client().await, "AUTH shop.default shop\r\n", WRONGPASS).await;
    installation.change(|topology| topology.instances[0].restore = None);
    let mut client = installation.client_of("shop").await;
    installation.change(|topology| topology.instances[0].deleting_from = 1);
    assert_eq!(rest_of(&mut client).await, "");
    installation.change(|topology| topology.instances[0].deleting_from = 0);
    ask(&mut installation.client_of("shop").await, "INCR a\r\n", ":1\r\n").await;
}

#[tokio::test]
async fn a_port_of_an_instance_leads_to_it_alone_and_goes_with_it() {
    let own = ports::reserve();
    let installation =
        Installation::start(2, |topology| topology.instances[0].port = own.port().into()).await;
    ask(&mut installation.client_of("shop").await, "INCR a\r\n", ":1\r\n").await;
    let at_port = async |host| connect_securely(own, &installation.authority, host).await.unwrap();
    ask(&mut at_port("cache.test").await, "INCR a\r\n", NOAUTH).await;
    ask(&mut at_port("cache.test").await, "AUTH blog.default blog\r\n", WRONGPASS).await;
    ask(&mut at_port("cache.test").await, "AUTH shop\r\nINCR a\r\n", "+OK\r\n:2\r\n").await;
    assert!(rest_of(&mut at_port("blog.cache.test").await).await.contains("different instances"));
    installation.change(|topology| delete_instance(topology, 1));
    until(|| std::net::TcpStream::connect(own).is_err()).await;
}

#[tokio::test]
async fn without_instances_a_dot_in_a_user_name_means_nothing() {
    let only_default =
        |topology: &mut v1::Topology| (1..=2).for_each(|id| delete_instance(topology, id));
    let installation = Installation::start(1, only_default).await;
    let mut client = installation.client().await;
    ask(&mut client, "AUTH john.doe wrong\r\n", WRONGPASS).await;
    ask(&mut client, "GET a\r\n", NIL).await;
}
