//! Disks that really fill up: file systems of some megabytes, on real processes.
//!
//! Mounting needs root; without it these tests say so and end.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster, wait_until};
use holdfast_proto::v1::PersistenceMode;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MIB: usize = 1 << 20;
const DISK_MIB: usize = 160;
/// What others have on the disk.
const BALLAST_MIB: usize = 80;
const VALUE_BYTES: usize = 128 * 1024;
const REFUSED: &str = "-MISCONF Errors writing to the AOF file: No space left on device\r\n";

/// File systems in memory, one for the data of each node.
struct Disks(Vec<PathBuf>);

impl Disks {
    /// `None`, with a message, where mounting is not allowed.
    fn mount(cluster: &Cluster) -> Option<Self> {
        let mut disks = Self(Vec::new());
        for id in 1..=cluster.nodes.len() as u64 {
            let path = cluster.dir(id).join("data");
            std::fs::create_dir_all(&path).unwrap();
            let size = format!("size={DISK_MIB}m");
            let mounted = Command::new("mount")
                .args(["-t", "tmpfs", "-o", &size, "holdfast-test"])
                .arg(&path)
                .output();
            if !mounted.is_ok_and(|output| output.status.success()) {
                eprintln!("skipped: this user may not mount file systems");
                return None;
            }
            disks.0.push(path);
        }
        Some(disks)
    }

    fn put_ballast(&self, at: usize, mib: usize) {
        std::fs::write(self.0[at].join("ballast"), vec![1; mib * MIB]).unwrap();
    }

    /// Whoever writes until there is nothing left at all. What nodes give free later is not taken.
    fn fill(&self, at: usize) {
        let path = self.0[at].join("more-ballast");
        let file = std::fs::File::options().create(true).append(true).open(path).unwrap();
        let chunk = vec![1; 64 * 1024];
        while std::io::Write::write_all(&mut &file, &chunk).is_ok() {}
    }

    fn empty(&self, at: usize) {
        for name in ["ballast", "more-ballast"] {
            let _ = std::fs::remove_file(self.0[at].join(name));
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = Command::new("umount").arg("--lazy").arg(path).status();
        }
        // The cluster could not remove what something was mounted on.
        if let Some(folder) = self.0.first().and_then(|path| path.ancestors().nth(2)) {
            let _ = std::fs::remove_dir_all(folder);
        }
    }
}

/// The cluster, its disks, and how to end them: the processes go first.
fn start() -> Option<(Disks, Cluster)> {
    let mut cluster = Cluster::prepare(3, 0, 1, PersistenceMode::AofEverysec);
    let disks = Disks::mount(&cluster)?;
    for id in 1..=3 {
        disks.put_ballast(id - 1, BALLAST_MIB);
        cluster.start_node(id as u64);
    }
    Some((disks, cluster))
}

/// Writes new keys until one is refused; how many were stored.
fn fill_up(client: &mut Client) -> usize {
    let value = vec![b'v'; VALUE_BYTES];
    for number in 0.. {
        let key = format!("key:{number}");
        let reply = client.write(&[b"SET", key.as_bytes(), &value]);
        if reply == REFUSED {
            return number;
        }
        assert_eq!(reply, "+OK\r\n");
        assert!(number < DISK_MIB * MIB / VALUE_BYTES, "more than the disk holds");
    }
    unreachable!()
}

fn leftovers(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "tmp")).collect()
}

#[test]
fn full_disks_refuse_writes_serve_reads_and_go_on_when_there_is_room() {
    let Some((disks, mut cluster)) = start() else { return };
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let stored = fill_up(&mut client);
    assert!(stored > 50, "{stored} values of {VALUE_BYTES} bytes");
    // A follower that lags, as one that has started late, would have no room for the rest of the log, and be no part of a majority.
    let applied = "holdfast_applied_log_index";
    let end = cluster.metric(client.primary(), applied);
    wait_until("all to have the log", Duration::from_secs(30), || {
        (1..=3).all(|id| cluster.metric(id, applied) >= end)
    });
    // Somebody else takes what the nodes left for what must be written.
    (0..3).for_each(|at| disks.fill(at));
    let last = format!("key:{}", stored - 1);
    assert_eq!(client.read(&[b"STRLEN", last.as_bytes()]), format!(":{VALUE_BYTES}\r\n"));
    // Until no log and no checkpoint is left that a node can do without.
    wait_until("nothing to be written", Duration::from_secs(30), || {
        (0..3).for_each(|at| disks.fill(at));
        client.write(&[b"SET", b"small", b"1"]) == REFUSED
    });
    // A primary that dies now has a successor: votes have a reserve.
    let old = client.primary();
    cluster.kill(old);
    client.link = None;
    assert_eq!(client.read(&[b"EXISTS", last.as_bytes()]), ":1\r\n");
    assert_ne!(client.primary(), old);
    cluster.start_node(old);
    wait_until("the restarted node to apply its log", Duration::from_secs(20), || {
        cluster.metric(old, applied) > stored as u64
    });
    (0..3).for_each(|at| disks.empty(at));
    wait_until("writes to be taken again", Duration::from_secs(10), || {
        client.write(&[b"SET", b"small", b"1"]) == "+OK\r\n"
    });
    for id in 1..=3 {
        assert_eq!(cluster.metric(id, "holdfast_incarnation"), if id == old { 2 } else { 1 });
        wait_until("no unfinished checkpoint", Duration::from_secs(20), || {
            leftovers(&disks.0[id as usize - 1].join("shard-1")).is_empty()
        });
    }
    assert_eq!(client.read(&[b"DBSIZE"]), format!(":{}\r\n", stored + 1));
    drop(cluster);
}

/// The log took the room of the next checkpoint, which alone could have freed it.
#[test]
fn a_burst_of_writes_on_a_small_disk_does_not_end_all_writing() {
    const KEYS: usize = 30 * MIB / VALUE_BYTES;
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    let Some(_disks) = Disks::mount(&cluster) else { return };
    cluster.start_node(1);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let value = vec![b'v'; VALUE_BYTES];
    for number in 0..3 * DISK_MIB * MIB / VALUE_BYTES / 2 {
        // At a disk's pace: memory would be full between two looks at its room.
        std::thread::sleep(Duration::from_millis(6));
        let key = format!("key:{}", number % KEYS);
        wait_until("the write to be taken", Duration::from_secs(60), || {
            client.write(&[b"SET", key.as_bytes(), &value]) == "+OK\r\n"
        });
    }
    drop(cluster);
}

/// Nothing is written while writes are refused, so no checkpoint was ever due again.
#[test]
fn a_checkpoint_of_data_that_are_gone_does_not_keep_a_disk_full() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    let Some(disks) = Disks::mount(&cluster) else { return };
    cluster.start_node(1);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let value = vec![b'v'; 8 * VALUE_BYTES];
    assert_eq!(client.write(&[b"SET", b"key", &value]), "+OK\r\n");
    for number in 0..40 {
        assert_eq!(client.write(&[b"COPY", b"key", number.to_string().as_bytes()]), ":1\r\n");
    }
    // Log enough for one checkpoint, and not for two.
    for _ in 0..DISK_MIB / 16 {
        assert_eq!(client.write(&[b"SET", b"key", &value]), "+OK\r\n");
    }
    wait_until("a checkpoint", Duration::from_secs(30), || {
        cluster.metric(1, "holdfast_checkpoints_total") > 0
    });
    let (left, _) = holdfast_platform::room::on_disk_of(&disks.0[0]).unwrap();
    assert_eq!(client.write(&[b"FLUSHALL", b"SYNC"]), "+OK\r\n");
    // Less stays than is kept for the log.
    disks.put_ballast(0, left as usize / MIB - 6);
    wait_until("its room to be free", Duration::from_secs(30), || {
        holdfast_platform::room::on_disk_of(&disks.0[0]).unwrap().0 > 40 * MIB as u64
    });
    wait_until("writes to be taken", Duration::from_secs(10), || {
        client.write(&[b"SET", b"small", b"1"]) == "+OK\r\n"
    });
    drop(cluster);
}

/// With a full disk it would hold up the node's other replicas, and could not even be removed.
#[test]
fn a_follower_whose_checkpoints_do_not_fit_stays_behind_until_it_is_needed() {
    let Some((disks, mut cluster)) = start() else { return };
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let value = vec![b'v'; 8 * VALUE_BYTES];
    assert_eq!(client.write(&[b"SET", b"key", &value]), "+OK\r\n");
    let (small, other) = (client.primary() % 3 + 1, (client.primary() + 1) % 3 + 1);
    [client.primary(), other].into_iter().for_each(|id| disks.empty(id as usize - 1));
    let left = || holdfast_platform::room::on_disk_of(&disks.0[small as usize - 1]).unwrap().0;
    disks.put_ballast(small as usize - 1, BALLAST_MIB + left() as usize / MIB - 30);
    for number in 0..25 {
        assert_eq!(client.write(&[b"COPY", b"key", number.to_string().as_bytes()]), ":1\r\n");
    }
    let mut write = |mib| {
        for _ in 0..mib {
            wait_until("the write to be taken", Duration::from_secs(60), || {
                client.write(&[b"SET", b"key", &value]) == "+OK\r\n"
            });
        }
    };
    write(12);
    wait_until("its checkpoint to fail", Duration::from_secs(30), || {
        cluster.log(small).contains("a checkpoint was given up")
    });
    write(40);
    // Each try at a checkpoint takes some for a moment; what the log has taken would not come back.
    wait_until("room to be left", Duration::from_secs(10), || left() > 8 * MIB as u64);
    assert!(!cluster.log(small).contains("reserved space is released"));
    cluster.kill(other);
    disks.empty(small as usize - 1);
    write(1);
    drop(cluster);
}

#[test]
fn a_follower_without_room_for_a_checkpoint_gets_a_shorter_one_when_the_data_shrink() {
    let Some((disks, mut cluster)) = start() else { return };
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let value = vec![b'v'; 8 * VALUE_BYTES];
    assert_eq!(client.write(&[b"SET", b"key", &value]), "+OK\r\n");
    let (primary, small) = (client.primary(), client.primary() % 3 + 1);
    cluster.kill(small);
    (0..3).for_each(|at| disks.empty(at));
    // More log than is kept for it.
    for number in 0..30 {
        wait_until("the write to be taken", Duration::from_secs(60), || {
            client.write(&[b"SET", number.to_string().as_bytes(), &value]) == "+OK\r\n"
        });
    }
    wait_until("a checkpoint of all", Duration::from_secs(30), || {
        let applied = cluster.metric(primary, "holdfast_applied_log_index");
        cluster.checkpoint(primary, 1) >= applied
    });
    let left = holdfast_platform::room::on_disk_of(&disks.0[small as usize - 1]).unwrap().0;
    disks.put_ballast(small as usize - 1, left as usize / MIB - 35);
    cluster.start_node(small);
    wait_until("its fetch to fail", Duration::from_secs(30), || {
        cluster.log(small).contains("too little free disk space for it")
    });
    assert!(!cluster.log(small).contains("nearly full"), "it has tried it");
    for number in 0..12 {
        assert_eq!(client.write(&[b"DEL", number.to_string().as_bytes()]), ":1\r\n");
    }
    let applied = |id| cluster.metric(id, "holdfast_applied_log_index");
    let wanted = applied(primary);
    wait_until("it to catch up", Duration::from_secs(60), || applied(small) >= wanted);
    drop(cluster);
}

/// Were it to wait for the next one, none might come: writes are refused while the disk is short of room.
#[test]
fn a_fetched_checkpoint_frees_the_room_of_the_old_one() {
    let Some((disks, mut cluster)) = start() else { return };
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let value = vec![b'v'; 8 * VALUE_BYTES];
    assert_eq!(client.write(&[b"SET", b"key", &value]), "+OK\r\n");
    let (primary, follower) = (client.primary(), client.primary() % 3 + 1);
    (0..3).for_each(|at| disks.empty(at));
    for number in 0..25 {
        assert_eq!(client.write(&[b"COPY", b"key", number.to_string().as_bytes()]), ":1\r\n");
    }
    let applied = cluster.metric(primary, "holdfast_applied_log_index");
    wait_until("a checkpoint of all", Duration::from_secs(30), || {
        cluster.checkpoint(follower, 1) >= applied
    });
    let old = cluster.checkpoint_path(follower, 1, cluster.checkpoint(follower, 1));
    cluster.kill(follower);
    assert_eq!(client.write(&[b"FLUSHALL", b"SYNC"]), "+OK\r\n");
    // More log than is kept for it.
    for number in 0..30 {
        wait_until("the write to be taken", Duration::from_secs(60), || {
            client.write(&[b"SET", (number % 8).to_string().as_bytes(), &value]) == "+OK\r\n"
        });
    }
    cluster.checkpoint(primary, 1);
    assert!(old.exists());
    cluster.start_node(follower);
    wait_until("the old file to go", Duration::from_secs(30), || !old.exists());
    assert_eq!(cluster.metric(follower, "holdfast_checkpoints_total"), 0);
    drop(cluster);
}

#[test]
fn a_primary_goes_where_there_is_room() {
    let Some((disks, cluster)) = start() else { return };
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    assert_eq!(client.write(&[b"SET", b"before", b"1"]), "+OK\r\n");
    let old = client.primary();
    disks.fill(old as usize - 1);
    let mut number = 0;
    wait_until("another primary", Duration::from_secs(10), || {
        number += 1;
        assert_eq!(client.write(&[b"INCR", b"n"]), format!(":{number}\r\n"));
        client.primary() != old
    });
    disks.empty(old as usize - 1);
    wait_until("the full one to catch up", Duration::from_secs(10), || {
        let applied = |id| cluster.metric(id, "holdfast_applied_log_index");
        applied(old) >= applied(client.primary())
    });
    assert_eq!(cluster.metric(old, "holdfast_incarnation"), 1);
    drop(cluster);
}

/// The log waited for room in the middle of it, and could write nothing that would have freed some.
#[test]
fn a_value_that_does_not_fit_is_refused_and_holds_nothing_up() {
    let Some((disks, cluster)) = start() else { return };
    let mut client = Client::new(&cluster.topology, 1, 1);
    assert_eq!(client.write(&[b"INCR", b"n"]), ":1\r\n");
    let value = vec![b'v'; 50 * MIB];
    let primary = client.primary() as usize - 1;
    (0..3).for_each(|at| disks.put_ballast(at, if at == primary { 0 } else { 115 }));
    // Nodes look at their disks ten times a second, and tell the primary with the next heartbeat.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(client.write(&[b"SET", b"long", &value]), REFUSED, "it fits only at the primary");
    assert_eq!(client.write(&[b"INCR", b"n"]), ":2\r\n");

    let (roomy, tight) = ((primary + 1) % 3, (primary + 2) % 3);
    disks.empty(roomy);
    let is_taken = || client.write(&[b"SET", b"long", &value]) == "+OK\r\n";
    wait_until("a majority to take it", Duration::from_secs(60), is_taken);
    assert_eq!(client.write(&[b"DEL", b"long"]), ":1\r\n");
    let applied = |at: usize| cluster.metric(at as u64 + 1, "holdfast_applied_log_index");
    let deleted = applied(primary);
    wait_until("the third to get past it", Duration::from_secs(90), || applied(tight) >= deleted);
    drop(cluster);
}

#[test]
fn a_long_value_does_not_keep_the_next_one_out() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    let Some(_disks) = Disks::mount(&cluster) else { return };
    cluster.start_node(1);
    let (mut client, value) = (Client::new(&cluster.topology, 1, 1), vec![b'v'; 40 * MIB]);
    for _ in 0..2 {
        wait_until("it to be taken", Duration::from_secs(60), || {
            // Until the last one is in a checkpoint too, and not to send gigabytes.
            std::thread::sleep(Duration::from_secs(2));
            client.write(&[b"SET", b"long", &value]) == "+OK\r\n"
        });
    }
    drop(cluster);
}

/// Writes a key with a name of 16 MiB that is about to expire, and fills the disk.
fn fill_under_a_long_name(client: &mut Client<'_>, disks: &Disks) -> Vec<u8> {
    // The log compresses.
    let noise = std::iter::successors(Some(1u64), |it| {
        Some(it.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1))
    });
    let name: Vec<u8> = noise.take(2 * MIB).flat_map(u64::to_le_bytes).collect();
    assert_eq!(client.write(&[b"SET", &name, b"1", b"PX", b"8000"]), "+OK\r\n");
    disks.fill(0);
    name
}

#[test]
fn a_long_name_expires_on_a_full_disk() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    let Some(disks) = Disks::mount(&cluster) else { return };
    cluster.start_node(1);
    let mut client = Client::new(&cluster.topology, 1, 1);
    fill_under_a_long_name(&mut client, &disks);
    wait_until("it to go", Duration::from_secs(60), || client.read(&[b"DBSIZE"]) == ":0\r\n");
    drop(cluster);
}
