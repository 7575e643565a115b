//! Several instances on real node processes.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{CLUSTER, Client, Cluster, Link, SECRET, wait_until};
use bytes::BytesMut;
use holdfast_backup::StoreConfig;
use holdfast_node::Config;
use holdfast_platform::clock;
use holdfast_platform::config_file::{ConfigFile as _, to_hex};
use holdfast_proto::frame::push::{Message, Registration, Topic};
use holdfast_proto::frame::{Request, Response};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::{self, PersistenceMode};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(20);
const OK: &str = "+OK\r\n";

/// Creates an instance with one shard on all nodes. Instance `n` is named `cache-n`, and has the shard `n + 1`.
fn create(topology: &mut v1::Topology, settings: &[(&str, &str)]) {
    topology.last_instance_id += 1;
    let (instance, id) = (topology.last_instance_id, topology.last_instance_id + 1);
    let settings = settings.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    topology.instances.push(v1::Instance {
        id: instance,
        uuid: vec![instance as u8; 16].into(),
        name: format!("cache-{instance}"),
        spec: Some(v1::ClusterSpec { instance, settings, ..topology.spec.clone().unwrap() }),
        ..Default::default()
    });
    let mut shard = v1::ShardInfo { id, instance, ..topology.shards[0].clone() };
    shard.replicas.iter_mut().for_each(|it| it.raft_id = u64::from(id) * 100 + it.node);
    topology.last_raft_id = shard.replicas.last().unwrap().raft_id;
    topology.shards.push(shard);
}

fn remove(topology: &mut v1::Topology, instance: u32) {
    topology.instances.retain(|it| it.id != instance);
    topology.shards.retain(|it| it.instance != instance);
}

/// One node with `default`, and with so many other instances.
fn start_with(instances: usize) -> (Cluster, v1::Topology) {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    cluster.change_topology(|topology| (0..instances).for_each(|_| create(topology, &[])));
    let topology = cluster.topology.clone();
    for shard in &topology.shards {
        assert_eq!(Client::new(&topology, 99, shard.id).write(&[b"SET", b"key", b"x"]), OK);
    }
    (cluster, topology)
}

#[test]
fn a_link_reaches_only_the_shards_of_its_instance() {
    let (cluster, topology) = start_with(1);
    for (shard, instance) in [(1, 1), (2, 0), (2, 77)] {
        let mut astray = Client::new(&topology, 1, shard);
        astray.instance = InstanceId(instance);
        let refusal = "-ERR the shard belongs to another instance than the link\r\n";
        assert_eq!(astray.write(&[b"SET", b"key", b"y"]), refusal);
        assert_eq!(astray.read(&[b"GET", b"key"]), refusal);
        assert_eq!(Client::new(&topology, 2, shard).read(&[b"GET", b"key"]), "$1\r\nx\r\n");
    }
    let metrics = cluster.metrics(1);
    assert!(metrics.contains("holdfast_primary{shard=\"1\"} 1"), "{metrics}");
    assert!(metrics.contains("holdfast_primary{cache=\"cache-1\",shard=\"2\"} 1"), "{metrics}");
}

#[test]
fn a_worker_may_hear_of_an_instance_before_the_nodes() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let mut ahead = cluster.topology.clone();
    create(&mut ahead, &[]);
    assert_eq!(Client::new(&ahead, 1, 1).write(&[b"SET", b"key", b"x"]), OK);
    let mut early = Client::new(&ahead, 1, 2);
    let (write, mut frame) = (early.next_write(b"n", &[b"INCR", b"n"]), BytesMut::new());
    write.encode(&mut frame);
    let mut link = None;
    wait_until("the node to listen", LIMIT, || {
        link = Link::open(cluster.link_addr(1), 1, 1, 0, InstanceId(1)).ok();
        link.is_some()
    });
    let link = link.as_mut().unwrap();
    link.send_bytes(&frame).unwrap();
    let status = next(link, |it| match it {
        Response::Answer { status, .. } => Some(status),
        Response::PrimaryIs { .. } => panic!("that shard is another instance's"),
        _ => None,
    });
    assert_eq!(status, holdfast_proto::frame::AnswerStatus::NotPrimary);
    cluster.change_topology(|topology| create(topology, &[]));
    assert_eq!(early.until_reply(&frame, write.header.tag), ":1\r\n");
}

#[test]
fn each_instance_has_its_own_settings_and_a_full_one_leaves_the_others_alone() {
    let (mut cluster, _) = start_with(0);
    cluster.change_topology(|topology| {
        create(topology, &[("maxmemory", "1048576"), ("maxmemory-policy", "noeviction")]);
        create(topology, &[("set-max-intset-entries", "1")]);
    });
    let topology = cluster.topology.clone();
    // One worker: its links to different instances do not replace each other.
    let mut clients = [1, 2, 3].map(|shard| Client::new(&topology, 1, shard));
    let value = vec![b'x'; 256 << 10];
    let mut are_refused =
        || clients.each_mut().map(|it| it.write(&[b"APPEND", b"log", &value]).starts_with(b"-OOM"));
    wait_until("one to be full", LIMIT, || are_refused()[1]);
    assert_eq!(are_refused(), [false, true, false]);
    cluster.change_topology(|it| it.instances[0].spec.as_mut().unwrap().settings.clear());
    wait_until("its limit to go", LIMIT, || are_refused() == [false; 3]);

    let is_intset = |client: &mut Client<'_>| {
        client.write(&[b"DEL", b"set"]);
        client.write(&[b"SADD", b"set", b"1", b"2"]);
        let script = b"return redis.call('object', 'encoding', KEYS[1])";
        let write = client.next_write(b"set", &[b"EVAL", script, b"1", b"set"]);
        let mut frame = BytesMut::new();
        write.encode(&mut frame);
        client.until_reply(&frame, write.header.tag) == "$6\r\nintset\r\n"
    };
    wait_until("the engine's limits to hold", LIMIT, || !is_intset(&mut clients[2]));
    assert_eq!(clients.each_mut().map(is_intset), [true, true, false]);
}

/// The next frame that `pick` takes.
fn next<T>(link: &mut Link, pick: impl Fn(Response) -> Option<T>) -> T {
    std::iter::repeat_with(|| link.receive(LIMIT).unwrap()).find_map(pick).unwrap()
}

#[test]
fn a_subscriber_hears_only_its_own_instance() {
    let (mut cluster, _) = start_with(0);
    cluster.change_topology(|topology| {
        (0..2).for_each(|_| create(topology, &[("notify-keyspace-events", "KA")]));
    });
    let mut listeners = [1, 2].map(|instance| {
        let mut link = Link::open(cluster.link_addr(1), 1, 7, 0, InstanceId(instance)).unwrap();
        let mut entries = BytesMut::new();
        Registration { topic: Topic::Pattern, name: b"*", clients: 1 }.encode(&mut entries);
        link.send(&Request::Register { number: 1, entries: entries.freeze() }).unwrap();
        next(&mut link, |it| matches!(it, Response::Registered { .. }).then_some(()));
        link
    });
    let mut clients = [1, 2, 3].map(|shard| Client::new(&cluster.topology, 1, shard));
    let patterns = clients.each_mut().map(|it| it.read(&[b"PUBSUB", b"NUMPAT"]));
    assert_eq!(patterns, [":0\r\n", ":1\r\n", ":1\r\n"]);
    for (client, key) in [(1, b"a"), (2, b"b"), (1, b"c"), (2, b"d")] {
        clients[client].write(&[b"SET", key, b"x"]);
    }
    let key_of = |response| match response {
        Response::Message { message } => Message::decode(&message).unwrap().channel.last().copied(),
        _ => None,
    };
    let heard = listeners.each_mut().map(|link| [next(link, key_of), next(link, key_of)]);
    assert_eq!(heard, [*b"ac", *b"bd"]);
}

#[test]
fn the_data_of_a_deleted_instance_go_also_from_a_node_that_was_down() {
    let (mut cluster, topology) = start_with(3);
    let data = cluster.dir(1).join("data");
    cluster.checkpoint(1, 2);
    cluster.change_topology(|topology| remove(topology, 1));
    wait_until("the running replica to go", LIMIT, || !data.join("shard-2").exists());
    cluster.kill(1);
    cluster.change_topology(|topology| remove(topology, 2));
    cluster.start_node(1);
    wait_until("the stored replica to go", LIMIT, || !data.join("shard-3").exists());
    assert!(!data.join("kept").exists());
    for shard in [1, 4] {
        assert_eq!(Client::new(&topology, 1, shard).read(&[b"GET", b"key"]), "$1\r\nx\r\n");
    }

    // This one was not deleted: the sentinels have gone on from a state before it.
    cluster.change_topology(|topology| {
        remove(topology, 3);
        topology.last_instance_id = 2;
    });
    wait_until("the forgotten replica to go", LIMIT, || !data.join("shard-4").exists());
    assert_eq!(names_in(&data.join("kept")).len(), 1);
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Stores the checkpoints of instances side by side, and then their manifests.
fn back_up(cluster: &Cluster, instances: &[(u32, &str)], keep: Option<v1::KeepBackups>) {
    let secret = || SECRET.to_vec().into();
    let mut parts = vec![None; instances.len()];
    wait_until("the checkpoints to be stored", LIMIT, || {
        for (part, &(instance, backup)) in parts.iter_mut().zip(instances) {
            let (backup, shard) = (backup.to_owned(), instance + 1);
            let request =
                v1::StoreShardRequest { secret: secret(), backup, shard, ..Default::default() };
            *part = cluster.control(1, async |mut it| it.store_shard(request).await).unwrap().part;
        }
        parts.iter().all(Option::is_some)
    });
    for (part, &(instance, id)) in parts.into_iter().flatten().zip(instances) {
        // Not the checkpoint's time: two backups of an idle shard share one checkpoint.
        let (slots, begun_ms) = (cluster.topology.shards[0].slots.clone(), clock::wall_ms());
        let parts = vec![v1::BackupPart { slots, ..part }];
        let backup =
            v1::Backup { id: id.to_owned(), parts, begun_ms, due_ms: 1, ..Default::default() };
        let request = v1::StoreManifestRequest {
            secret: secret(),
            backup: Some(backup),
            databases: 16,
            configuration: Some(v1::Configuration::default()),
            keep,
            instance,
            ..Default::default()
        };
        cluster.control(1, async |mut it| it.store_manifest(request).await).unwrap();
    }
}

#[test]
fn an_instance_is_backed_up_archived_and_pruned_under_its_uuid() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    let [store, key, file] = ["store", "backup.key", "node.toml"].map(|it| cluster.dir(1).join(it));
    std::fs::create_dir(&store).unwrap();
    std::fs::write(&key, "ab".repeat(32)).unwrap();
    let backup = Some(StoreConfig::new(format!("file://{}", store.display()), key));
    let config = Config { backup, ..Config::from_file(&file).unwrap() };
    std::fs::write(file, config.to_toml()).unwrap();
    cluster.change_topology(|topology| create(topology, &[]));
    cluster.start_node(1);
    for shard in [1, 2] {
        assert_eq!(Client::new(&cluster.topology, 1, shard).write(&[b"SET", b"key", b"x"]), OK);
    }
    let [first, other] = [CLUSTER, [1; 16]].map(|uuid| store.join(to_hex(&uuid)));
    let secret = || SECRET.to_vec().into();

    back_up(&cluster, &[(0, "a"), (1, "b")], None);
    let manifest = std::fs::read_to_string(other.join("full/b/manifest.json")).unwrap();
    let manifest: holdfast_backup::Manifest = serde_json::from_str(&manifest).unwrap();
    assert_eq!(manifest.groups.iter().map(|it| it.shard).collect::<Vec<_>>(), [2]);
    let damage = |instance, backup: &str| {
        let request =
            v1::VerifyBackupRequest { secret: secret(), backup: backup.to_owned(), instance };
        let reply = cluster.control(1, async |mut it| it.verify_backup(request).await);
        reply.map(|it| it.damage).map_err(|it| it.code())
    };
    assert_eq!([damage(0, "a"), damage(1, "b")], [Ok(String::new()), Ok(String::new())]);
    assert_ne!(damage(1, "a"), Ok(String::new()));
    assert_eq!(damage(2, "a"), Err(tonic::Code::Unavailable));

    back_up(&cluster, &[(1, "c")], Some(v1::KeepBackups::default()));
    wait_until("the older backup to go", LIMIT, || names_in(&other.join("full")) == ["c"]);
    assert_eq!(names_in(&first.join("full")), ["a"]);

    // Only now: an archived log would have kept the older backup.
    let request =
        v1::ArchiveLogRequest { secret: secret(), shard: 2, until_index: 2, ..Default::default() };
    cluster.control(1, async |mut it| it.archive_log(request).await).unwrap();
    let configuration = Some(v1::Configuration::default());
    let request = v1::ArchiveConfigurationRequest { secret: secret(), configuration, instance: 1 };
    cluster.control(1, async |mut it| it.archive_configuration(request).await).unwrap();
    assert_eq!(names_in(&other), ["configuration", "full", "log"]);
    assert_eq!(names_in(&other.join("log")), ["2"]);
    assert_eq!(names_in(&first), ["full"]);
}
