//! Several instances on one installation: their life, and the verbs that are about them.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{self, options, soon};
use crate::content::{call, content, texts};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::{ClientTls, Connection, Uri};
use holdfast_platform::clock;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::process::Stdio;
use tempfile::TempDir;

/// A cluster in which `default` leaves room for others.
pub(crate) async fn installation(replicas: u32) -> (TempDir, Cluster) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, replicas)).await.unwrap();
    ask(&cluster, "resize --memory 32mb").await;
    (folder, cluster)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The first object that a command prints, if any.
async fn ask(cluster: &Cluster, line: &str) -> Value {
    let output = clusters::run(&cluster.folder, &words(line)).await;
    assert!(output.status.success(), "{line}: {output:?}");
    let first = serde_json::Deserializer::from_slice(&output.stdout).into_iter().next();
    first.map_or(Value::Null, Result::unwrap)
}

async fn assert_refused(cluster: &Cluster, line: &str, reason: &str) {
    let said = clusters::refused(&cluster.folder, &words(line)).await;
    assert!(said.contains(reason), "{line}: {said}");
}

fn uri_in(answer: &Value) -> String {
    answer["uris"][0].as_str().unwrap().to_owned()
}

/// Returns its URI.
pub(crate) async fn create(cluster: &Cluster, line: &str) -> String {
    uri_in(&ask(cluster, &format!("create {line}")).await)
}

async fn try_open(cluster: &Cluster, uri: &str) -> anyhow::Result<Connection> {
    let tls = ClientTls::new(Some(cluster.ca_cert()), false)?;
    Connection::open(&Uri::parse(uri)?, Some(&tls)).await
}

pub(crate) async fn open(cluster: &Cluster, uri: &str) -> Connection {
    try_open(cluster, uri).await.unwrap()
}

pub(crate) async fn reply(connection: &mut Connection, line: &str) -> String {
    texts(&call(connection, &words(line)).await).join(" ")
}

/// Keys for every shard, two databases and a function.
async fn populate(connection: &mut Connection) {
    let pairs: Vec<_> = (0..40).map(|number| format!("key:{number} {number}")).collect();
    for line in [
        "SELECT 3",
        "RPUSH list a b",
        "SET later 1 PXAT 2999999999999",
        "SELECT 0",
        &format!("MSET {}", pairs.join(" ")),
    ] {
        reply(connection, line).await;
    }
    let library = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";
    call(connection, &["FUNCTION", "LOAD", library]).await;
}

/// One field of each instance.
async fn listed(cluster: &Cluster, field: &str) -> Value {
    let list = ask(cluster, "list").await;
    list["instances"].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[tokio::test]
async fn instances_are_created_listed_and_deleted() {
    let (_folder, cluster) = installation(3).await;
    let alone = ask(&cluster, "status --wait 60").await;
    assert!(alone.get("instances").is_none() && alone["shards"][0].get("instance").is_none());
    let free = async || ask(&cluster, "list").await["free_bytes"].as_u64().unwrap();
    let free_before = free().await;

    let uri = create(&cluster, "shop --plan premium --memory 16mb --shards 2").await;
    assert!(uri.starts_with("rediss://shop.default:"), "{uri}");
    let mut client = open(&cluster, &uri).await;
    assert_eq!(reply(&mut client, "MSET a 1 b 2 c 3").await, "OK");
    soon("its keys are listed", async || listed(&cluster, "keys").await == json!([0, 3])).await;
    soon("both are healthy", async || {
        listed(&cluster, "health").await == json!(["healthy", "healthy"])
    })
    .await;
    let shop = &ask(&cluster, "list").await["instances"][1];
    assert_eq!(
        json!([shop["name"], shop["plan"], shop["shards"], shop["maxmemory"]]),
        json!(["shop", "premium", 2, 16 << 20])
    );
    assert_eq!(free().await, free_before - (16 << 20));

    for (line, reason) in [
        ("create shop --memory 8mb", "shop"),
        ("create default --memory 8mb", "another name"),
        ("create Shop.1 --memory 8mb", "lower-case"),
        ("create blog", "--memory"),
        ("create blog --memory 4000gb", "free"),
        ("create blog --memory 8mb --replicas 5", "5 nodes"),
        ("create blog --plan business --replicas 3", "has 2 replicas"),
        ("create blog --memory 8mb --at 14:05", "--from"),
        ("create blog --from nobody", "no instance nobody"),
        ("create blog --memory 8mb --instance shop", "takes no --instance"),
        ("delete default --yes default", "FLUSHALL"),
        ("delete nobody --yes nobody", "no instance nobody"),
        ("delete shop --yes blog", "nothing was done"),
        ("delete shop", "3 keys and 1 connected clients"),
        ("status --instance nobody", "holdfast list"),
        ("status --instance *", "no instance"),
        ("parameters set timeout=1 --instance=", "no instance"),
        ("failover 1 --instance shop", "no shard 1"),
        ("resize --memory 4000gb --instance shop", "stays as it is"),
        ("upgrade --check --instance shop", "whole installation"),
        ("node drain 1 --instance shop", "whole installation"),
        ("bench --uri rediss://unused.invalid --instance shop", "either"),
    ] {
        assert_refused(&cluster, line, reason).await;
    }
    assert_eq!(listed(&cluster, "name").await, json!(["default", "shop"]));

    let deleted = ask(&cluster, "delete shop --yes shop").await;
    assert_eq!(json!([deleted["keys"], deleted["clients"]]), json!([3, 1]));
    soon("its client is dropped", async || client.call(&["PING"]).await.is_err()).await;
    assert_eq!((listed(&cluster, "name").await, free().await), (json!(["default"]), free_before));

    // The name is free, and nothing comes with it.
    let mut successor = open(&cluster, &create(&cluster, "shop --memory 8mb").await).await;
    assert_eq!(reply(&mut successor, "INCR a").await, "1");
    assert!(try_open(&cluster, &uri).await.is_err());
}

#[tokio::test]
async fn verbs_act_on_the_instance_that_they_name() {
    let (_folder, cluster) = installation(1).await;
    let uri = create(&cluster, "shop --memory 16mb").await;
    let in_shop = async |line: &str| ask(&cluster, &format!("--instance shop {line}")).await;
    let (mut shop, mut first) = (open(&cluster, &uri).await, cluster.connect().await.unwrap());
    assert_eq!(uri_in(&in_shop("connection").await), uri);
    assert_eq!(uri_in(&ask(&cluster, "connection").await), cluster.uri());
    let with_variable = |line| {
        let output = clusters::command(&cluster.folder, &words(line))
            .env("HOLDFAST_INSTANCE", "shop")
            .output();
        serde_json::from_slice::<Value>(&output.unwrap().stdout).unwrap()
    };
    assert_eq!(uri_in(&with_variable("connection")), uri);
    assert_eq!(with_variable("list")["instances"][1]["name"], "shop");

    in_shop("parameters set timeout=700").await;
    assert_eq!(in_shop("parameters get timeout").await["timeout"], "700");
    assert_eq!(ask(&cluster, "parameters get timeout").await["timeout"], "0");
    in_shop("users set alice allkeys").await;
    for line in ["credentials create till --user alice", "auth rotate"] {
        let uri = uri_in(&in_shop(line).await);
        assert!(uri.starts_with("rediss://shop."), "{uri}");
        soon(line, async || try_open(&cluster, &uri).await.is_ok()).await;
    }
    assert_eq!(ask(&cluster, "users list").await.as_array().unwrap().len(), 1);
    ask(&cluster, "operators create ann --only shop").await;
    assert_eq!(
        ask(&cluster, "operators list")
            .await
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["name"] == "ann")
            .unwrap()["instances"],
        json!(["shop"])
    );
    assert_refused(&cluster, "operators create bob --only nobody", "no instance").await;
    let events = clusters::run(&cluster.folder, &["events"]).await.stdout;
    assert!(String::from_utf8(events).unwrap().contains("instance shop: settings changed"));

    in_shop("bench --requests 50 --connections 1 --keys 5 --quiet").await;
    assert_eq!([reply(&mut shop, "DBSIZE").await, reply(&mut first, "DBSIZE").await], ["5", "0"]);
    assert_eq!(in_shop("bigkeys").await["types"]["string"]["keys"], 5);
    assert_eq!(in_shop("snapshot shop.rdb").await["keys"], 5);
    let backup = in_shop("backup list").await[0]["id"].as_str().unwrap().to_owned();
    assert!(
        !ask(&cluster, "backup list").await.as_array().unwrap().iter().any(|it| it["keys"] == 5)
    );
    call(&mut shop, &["SET", "later", "1"]).await;
    let cluster_id = listed(&cluster, "id").await[0].as_str().unwrap().to_owned();
    let replace = format!("--instance shop restore {backup} --replace {cluster_id}");
    assert_refused(&cluster, &replace, "name of the instance").await;
    in_shop(&format!("restore {backup} --replace shop")).await;
    assert_eq!(reply(&mut shop, "DBSIZE").await, "5");
    call(&mut shop, &["FLUSHALL"]).await;
    in_shop("import shop.rdb").await;
    assert_eq!([reply(&mut shop, "DBSIZE").await, reply(&mut first, "DBSIZE").await], ["5", "0"]);
    assert_refused(&cluster, "node remove 1", "only replica").await;

    // Full, it gives its neighbours no error.
    let mut blog = open(&cluster, &create(&cluster, "blog --memory 8mb").await).await;
    let value = "x".repeat(256 << 10);
    let mut stored = 0;
    while blog.call(&["SET", &stored.to_string(), &value]).await.unwrap().is_ok() {
        stored += 1;
        assert!(stored <= 40, "its limit does not hold");
    }
    let refusal = blog.call(&["SET", "more", &value]).await.unwrap();
    assert!(stored > 0 && refusal.as_bytes().unwrap().starts_with(b"OOM"), "{refusal:?}");
    for neighbour in [&mut shop, &mut first] {
        for key in 0..40 {
            call(neighbour, &["SET", &key.to_string(), &value]).await;
        }
    }
    let doctor = clusters::run(&cluster.folder, &["doctor"]).await.stdout;
    assert!(String::from_utf8(doctor).unwrap().contains("holdfast --instance blog bigkeys"));
}

#[tokio::test]
async fn instances_lose_nothing_to_a_new_shard_a_dead_node_or_a_restart() {
    let (folder, cluster) = installation(3).await;
    let uris = [
        create(&cluster, "shop --memory 32mb").await,
        create(&cluster, "solo --memory 8mb --replicas 1").await,
    ];
    let (mut shop, mut solo) = (open(&cluster, &uris[0]).await, open(&cluster, &uris[1]).await);
    populate(&mut shop).await;
    call(&mut solo, &["SET", "whose", "solo"]).await;
    call(&mut cluster.connect().await.unwrap(), &["SET", "whose", "default"]).await;
    let expected = content(&mut shop).await;

    soon("it has all replicas", async || listed(&cluster, "health").await[1] == "healthy").await;
    ask(&cluster, "--instance shop shard add").await;
    assert_eq!(listed(&cluster, "shards").await, json!([1, 2, 1]));
    assert_eq!(content(&mut shop).await, expected);

    // The node of an only replica looks dispensable to `default`.
    let status = ask(&cluster, "--instance solo status --wait 60").await;
    let node = status["shards"][0]["replicas"][0]["node"].as_u64().unwrap();
    assert_refused(&cluster, &format!("node remove {node}"), "only replica").await;
    let name = cluster.node_name(node).await.unwrap();
    cluster.signal(&name, Signal::STOP).unwrap();
    soon("the installation is down for its sake", async || {
        let output = clusters::run(&cluster.folder, &["status"]).await;
        output.status.code() == Some(4)
            && String::from_utf8_lossy(&output.stdout).contains("instance solo: shard")
    })
    .await;
    cluster.signal(&name, Signal::KILL).unwrap();
    assert_eq!(content(&mut shop).await, expected);
    ask(&cluster, "status --wait 60").await;
    assert_eq!(reply(&mut solo, "GET whose").await, "solo");

    let options = cluster.options().clone();
    cluster.kill_all();
    let cluster = Cluster::start(folder.path(), &options).await.unwrap();
    assert_eq!(content(&mut open(&cluster, &uris[0]).await).await, expected);
    assert_eq!(reply(&mut open(&cluster, &uris[1]).await, "GET whose").await, "solo");
    assert_eq!(reply(&mut cluster.connect().await.unwrap(), "GET whose").await, "default");
    soon("`up` tells of them", async || {
        std::fs::read_to_string(folder.path().join("up.log")).unwrap().contains("instances  2 more")
    })
    .await;
}

#[tokio::test]
async fn instances_whose_only_disk_is_lost_come_back_from_their_own_backups() {
    let (_folder, cluster) = installation(1).await;
    let mut shop = open(&cluster, &create(&cluster, "shop --memory 16mb").await).await;
    populate(&mut shop).await;
    let mut copy = open(&cluster, &create(&cluster, "copy --from shop").await).await;
    call(&mut shop, &["SET", "only", "shop"]).await;
    let expected = [content(&mut shop).await, content(&mut copy).await];
    for line in ["backup create", "--instance shop backup create"] {
        ask(&cluster, line).await;
    }
    soon("the clone has a backup without being asked", async || {
        ask(&cluster, "--instance copy backup list").await[0]["keys"].as_u64() > Some(0)
    })
    .await;
    crate::losses::lose_disks(&cluster, &cluster.names("node"));
    soon("the new node serves", async || {
        listed(&cluster, "health").await == json!(["healthy", "healthy", "healthy"])
            && shop.call(&["DBSIZE"]).await.unwrap().as_integer().is_some()
    })
    .await;
    assert_eq!([content(&mut shop).await, content(&mut copy).await], expected);
}

#[tokio::test]
async fn an_instance_is_cloned_and_comes_back_after_its_deletion() {
    let (_folder, cluster) = installation(1).await;
    let uri = create(&cluster, "shop --memory 24mb --shards 2").await;
    ask(&cluster, "--instance shop parameters set timeout=700 backup-log-interval=1").await;
    let mut shop = open(&cluster, &uri).await;
    populate(&mut shop).await;
    for line in [
        "SADD set a",
        "HSET hash a 1",
        "ZADD zset 1 a",
        "XADD stream 1-1 a 1",
        "XGROUP CREATE stream group 0",
    ] {
        reply(&mut shop, line).await;
    }
    let early = content(&mut shop).await;
    let moment = clock::wall_ms();
    soon("the moment has passed", async || clock::wall_ms() > moment + 100).await;
    call(&mut shop, &["SET", "last", "write"]).await;
    let late = content(&mut shop).await;

    let assert_like_shop = async |line: &str, expected, shards: u32| {
        let created = ask(&cluster, &format!("create {line}")).await;
        assert_eq!(json!([created["shards"], created["maxmemory"]]), json!([shards, 24 << 20]));
        let own = uri_in(&created);
        assert_ne!(Uri::parse(&own).unwrap().password, Uri::parse(&uri).unwrap().password);
        let mut client = open(&cluster, &own).await;
        assert_eq!(&content(&mut client).await, expected, "{line}");
        assert_eq!(reply(&mut client, "FCALL answer 0").await, "42");
        assert_eq!(reply(&mut client, "CONFIG GET timeout").await, "timeout 700");
    };
    assert_like_shop(&format!("then --from shop --at {moment} --shards 1"), &early, 1).await;
    assert_like_shop("now --from shop", &late, 2).await;
    assert_like_shop("wide --from now --shards 3", &late, 3).await;
    let rule = ["--instance", "then", "colocation", "set", "prefix key:"];
    assert!(clusters::run(&cluster.folder, &rule).await.status.success());
    assert_like_shop("ruled --from then --shards 2", &early, 2).await;
    assert_eq!(ask(&cluster, "--instance ruled colocation show").await[0]["prefix"], "key:");

    call(&mut shop, &["SET", "last", "word"]).await;
    let last = content(&mut shop).await;
    let deleted = ask(&cluster, "delete shop --yes shop").await;
    assert_eq!(ask(&cluster, "list").await["deleted"][0]["last_backup"], deleted["backup"]);
    assert_like_shop("by-name --from shop", &last, 2).await;
    let advice = deleted["restore"].as_str().unwrap();
    assert_like_shop(advice.strip_prefix("holdfast create ").unwrap(), &last, 2).await;
    assert_eq!(reply(&mut cluster.connect().await.unwrap(), "DBSIZE").await, "0");

    assert!(try_open(&cluster, &uri).await.is_err());
    let id = deleted["id"].as_str().unwrap();
    ask(&cluster, &format!("--instance shop restore --config-only --of {id}")).await;
    soon("its former URI works again", async || try_open(&cluster, &uri).await.is_ok()).await;
}

#[tokio::test]
async fn no_write_that_was_acknowledged_is_missing_in_the_last_backup() {
    let (_folder, cluster) = installation(3).await;
    let mut shop = open(&cluster, &create(&cluster, "shop --memory 16mb").await).await;
    let mut acknowledged = 0;
    let write = async {
        while let Ok(Some(count)) = shop.call(&["INCR", "count"]).await.map(|it| it.as_integer()) {
            acknowledged = count;
        }
    };
    tokio::join!(write, ask(&cluster, "delete shop --yes shop"));
    let mut again = open(&cluster, &create(&cluster, "shop --from shop").await).await;
    let count: i64 = reply(&mut again, "GET count").await.parse().unwrap();
    assert!(
        acknowledged > 0 && (acknowledged..=acknowledged + 1).contains(&count),
        "{count} {acknowledged}"
    );
}

/// Starts a clone that does not end: a checkpoint of its backup has become a pipe, which the node waits at.
async fn begin_clone(cluster: &Cluster, name: &str, backup: &str) -> std::process::Child {
    let line = format!("create {name} --from shop --backup {backup}");
    let mut command = clusters::command(&cluster.folder, &words(&line));
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    soon("the clone has begun", async || {
        listed(cluster, "progress").await[1]
            .as_str()
            .is_some_and(|text| text.starts_with("it loads"))
    })
    .await;
    child
}

#[tokio::test]
async fn a_clone_that_fails_is_gone_and_one_whose_processes_are_killed_goes_on() {
    let (folder, cluster) = installation(1).await;
    let mut shop = open(&cluster, &create(&cluster, "shop --memory 16mb").await).await;
    for key in 0..24 {
        call(&mut shop, &["SET", &key.to_string(), &"x".repeat(256 << 10)]).await;
    }
    let backup =
        ask(&cluster, "--instance shop backup create").await["id"].as_str().unwrap().to_owned();
    for (options, reason) in [
        (&*format!("--backup {backup} --memory 4mb"), "give it more\nNothing is left of copy"),
        ("--backup ../../other", "has no backup"),
        ("--at 2020-01-01T00:00:00Z", "the first moment is"),
    ] {
        assert_refused(&cluster, &format!("create copy --from shop {options}"), reason).await;
    }
    assert_eq!(listed(&cluster, "name").await, json!(["default", "shop"]));

    let id = listed(&cluster, "id").await[1].as_str().unwrap().to_owned();
    let files =
        std::fs::read_dir(folder.path().join("backups").join(id).join("full").join(&backup))
            .unwrap();
    let checkpoint = files
        .map(|it| it.unwrap().path())
        .find(|it| it.to_string_lossy().contains(".rdb"))
        .unwrap();
    let aside = folder.path().join("checkpoint");
    std::fs::rename(&checkpoint, &aside).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&checkpoint).status().unwrap().success());

    let interrupted = begin_clone(&cluster, "again", &backup).await;
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    let said = String::from_utf8(interrupted.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains("interrupted\nNothing is left of again"), "{said}");
    assert_eq!(listed(&cluster, "name").await, json!(["default", "shop"]));

    let mut killed = begin_clone(&cluster, "copy", &backup).await;
    killed.kill().unwrap();
    killed.wait().unwrap();
    for line in ["--instance copy connection", "create other --from copy"] {
        assert_refused(&cluster, line, "is being filled").await;
    }
    let options = cluster.options().clone();
    cluster.kill_all();
    std::fs::rename(&aside, &checkpoint).unwrap();
    let cluster = Cluster::start(folder.path(), &options).await.unwrap();
    soon("it is filled", async || listed(&cluster, "health").await[1] == "healthy").await;
    let uri = uri_in(&ask(&cluster, "--instance copy connection").await);
    assert_eq!(reply(&mut open(&cluster, &uri).await, "DBSIZE").await, "24");
    let shards = || {
        let entries =
            std::fs::read_dir(folder.path().join("node-1")).unwrap().map(|it| it.unwrap().path());
        entries.filter(|it| it.is_dir() && it.to_string_lossy().contains("shard-")).count()
    };
    soon("the node has nothing of the others", async || shards() == 3).await;
}

#[tokio::test]
async fn an_instance_has_the_port_that_it_asks_for() {
    let (_folder, cluster) = installation(1).await;
    let port = cluster.options().port + 90;
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let line = format!("shop --memory 8mb --port {port}");
    assert_refused(&cluster, &format!("create {line}"), "something else has it").await;
    assert_refused(&cluster, "create shop --from shop", "no instance shop").await;
    drop(taken);
    let uri = create(&cluster, &line).await;
    assert!(uri.ends_with(&format!(":{port}")), "{uri}");
    let mut client = open(&cluster, &uri.replace("shop.default:", ":")).await;
    assert_eq!(reply(&mut client, "CONFIG GET maxmemory").await, format!("maxmemory {}", 8 << 20));
    assert_refused(
        &cluster,
        &format!("create blog --memory 8mb --port {port}"),
        "shop has the port",
    )
    .await;
    let status = async || {
        let output = clusters::run(&cluster.folder, &words("--instance shop status")).await;
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    soon("it is healthy", async || status().await.0).await;

    // It comes back with its port, which something else has by then.
    ask(&cluster, "delete shop --yes shop").await;
    let mut taken = None;
    soon("the proxy has left the port", async || {
        taken = std::net::TcpListener::bind(("127.0.0.1", port)).ok();
        taken.is_some()
    })
    .await;
    assert!(create(&cluster, "shop --from shop").await.ends_with(&format!(":{port}")));
    soon("that is told", async || status().await.1.contains("cannot listen at port")).await;
    drop(taken);
    soon("the proxy has the port", async || status().await.0).await;
}
