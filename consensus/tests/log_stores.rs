//! The log stores against each other, across restarts, and behind the writer thread.

#![allow(clippy::unwrap_used, clippy::field_reassign_with_default)]

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_consensus::log::LogError;
use holdfast_consensus::log::engine::{RaftEngineOptions, RaftEngineStore};
use holdfast_consensus::log::memory::MemoryStore;
use holdfast_consensus::log::policy::SyncPolicy;
use holdfast_consensus::log::side_record::{Decision, SideRecord, SyncedTo};
use holdfast_consensus::log::writer::{LogWriter, LogWriterConfig};
use holdfast_consensus::{
    CheckpointMeta, Entry, HardState, LogReader, LogStore, LogWrite, Recovery, StoredState,
};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;

const SMALL: RaftEngineOptions = RaftEngineOptions { file_bytes: 64 << 10, purge_bytes: 256 << 10 };

fn open(dir: &Path) -> RaftEngineStore {
    RaftEngineStore::open(dir, &SMALL).unwrap()
}

fn entry(index: u64, term: u64, data: Vec<u8>) -> Entry {
    let mut entry = Entry::default();
    (entry.index, entry.term) = (index, term);
    entry.data = Bytes::from(data);
    entry
}

fn meta(index: u64, term: u64) -> CheckpointMeta {
    CheckpointMeta {
        index: LogIndex(index),
        term: Term(term),
        membership: v1::Membership { voters: vec![1, 2, index], ..Default::default() },
        recovery: index / 100,
    }
}

fn start(shard: ShardId, raft_id: u64) -> LogWrite {
    let founding = StoredState::founding(RaftId(raft_id), &[RaftId(raft_id)]);
    LogWrite {
        shard,
        raft_id: RaftId(raft_id),
        number: 1,
        reset: Some(founding.checkpoint),
        hard_state: Some(founding.hard_state),
        sync: true,
        ..Default::default()
    }
}

fn read(reader: &dyn LogReader, shard: ShardId, low: u64, high: u64, max: u64) -> Vec<Entry> {
    let mut out = Vec::new();
    reader.entries(shard, LogIndex(low), LogIndex(high), max, &mut out).unwrap();
    out
}

/// A legal next write of a group.
fn next_write(rng: &mut Rng, raft_id: u64, state: &StoredState) -> LogWrite {
    let mut write = LogWrite { shard: ShardId(0), raft_id: RaftId(raft_id), ..Default::default() };
    let (last, term) = (state.last.0.0, state.hard_state.term.0);
    let mut commit = state.hard_state.commit.0;
    match rng.below(12) {
        0 => {
            let index = last + 1 + rng.below(50);
            write.reset = Some(meta(index, term));
            commit = index;
        }
        1 if commit > state.checkpoint.index.0 => {
            // Also checkpoints of terms that do not matter here.
            write.checkpoint = Some(meta(commit, term));
            let span = commit - state.truncated.0.0;
            let to = state.truncated.0.0 + rng.below(span + 1);
            if to > state.truncated.0.0 {
                write.truncate = Some((LogIndex(to), state.last.1));
            }
        }
        2 if rng.chance(30) => {
            let floor = (Term(term), LogIndex(last));
            write.recovery = Some(Recovery { number: state.recovery.number + 1, floor });
        }
        2..=3 if last > commit => {
            // A new leader replaces what is not committed.
            let from = commit + 1 + rng.below(last - commit);
            let count = rng.below(5) + 1;
            write.entries =
                (from..from + count).map(|index| entry(index, term + 1, vec![1; 300])).collect();
        }
        _ => {
            let count = rng.below(20) + 1;
            write.entries = (last + 1..=last + count)
                .map(|index| entry(index, term, vec![2; rng.below(2000) as usize]))
                .collect();
        }
    }
    let new_last = write.entries.last().map_or_else(|| last.max(commit), |e| e.index);
    let new_term = write.entries.last().map_or(term, |e| e.term);
    commit += rng.below(new_last.max(commit) - commit + 1);
    write.hard_state = Some(HardState {
        term: Term(new_term),
        vote: RaftId(rng.below(4)),
        commit: LogIndex(commit),
    });
    write
}

#[test]
fn raft_engine_holds_what_the_model_holds_across_restarts_and_purges() {
    for seed in 0..6 {
        let dir = tempfile::tempdir().unwrap();
        let mut rng = Rng::new(seed);
        let mut model = MemoryStore::new();
        let mut store = open(dir.path());
        let shards = [ShardId(0), ShardId(1), ShardId(7)];
        for (shard, raft_id) in shards.into_iter().zip(1..) {
            let write = start(shard, raft_id);
            model.write(std::slice::from_ref(&write), true).unwrap();
            store.write(&[write], true).unwrap();
        }
        for step in 0..600 {
            let raft_id = rng.below(3) + 1;
            let shard = shards[raft_id as usize - 1];
            let state = model.load(shard).unwrap().unwrap();
            let mut write = next_write(&mut rng, raft_id, &state);
            write.shard = shard;
            model.write(std::slice::from_ref(&write), false).unwrap();
            store.write(&[write], rng.chance(10)).unwrap();
            if rng.chance(3) {
                store.purger()().unwrap();
            }
            if rng.chance(3) {
                drop(store);
                store = open(dir.path());
            }
            compare(&mut model, &mut store, shard, &format!("{seed}/{step}"));
        }
        for shard in shards {
            compare(&mut model, &mut store, shard, "end");
        }
    }
}

fn compare(model: &mut MemoryStore, store: &mut RaftEngineStore, shard: ShardId, at: &str) {
    let expected = model.load(shard).unwrap().unwrap();
    assert_eq!(store.load(shard).unwrap(), Some(expected.clone()), "{at}");
    let (low, high) = (expected.truncated.0.0 + 1, expected.last.0.0 + 1);
    if low < high {
        let ours = read(&*LogStore::reader(store), shard, low, high, u64::MAX);
        let theirs = read(&*LogStore::reader(model), shard, low, high, u64::MAX);
        assert_eq!(ours, theirs, "{at}");
    }
}

#[test]
fn reads_are_bounded_and_missing_entries_are_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let shard = ShardId(3);
    store.write(&[start(shard, 1)], true).unwrap();
    let entries = (2..=11).map(|i| entry(i, 1, vec![0; 100])).collect();
    let write = LogWrite { shard, raft_id: RaftId(1), number: 2, entries, ..Default::default() };
    store.write(&[write], false).unwrap();
    let reader = LogStore::reader(&store);
    assert_eq!(read(&*reader, shard, 2, 12, 1).len(), 1, "at least one");
    assert!(read(&*reader, shard, 2, 12, 500).len() < 6);
    assert_eq!(read(&*reader, shard, 2, 12, u64::MAX).len(), 10);
    for (low, high) in [(1, 3), (11, 14), (20, 21)] {
        let mut out = Vec::new();
        let result = reader.entries(shard, LogIndex(low), LogIndex(high), u64::MAX, &mut out);
        assert!(result.is_err(), "{low} to {high}");
    }
}

#[test]
fn a_destroyed_group_leaves_nothing_and_its_shard_may_come_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let shard = ShardId(3);
    for raft_id in 1..4 {
        store.write(&[start(shard, raft_id)], true).unwrap();
        let write = LogWrite {
            shard,
            raft_id: RaftId(raft_id),
            entries: vec![entry(2, 1, vec![raft_id as u8])],
            ..Default::default()
        };
        store.write(&[write], true).unwrap();
        drop(store);
        store = open(dir.path());
        let stored = store.load(shard).unwrap().unwrap();
        assert_eq!(stored.raft_id, RaftId(raft_id));
        assert_eq!(stored.last.0, LogIndex(2));
        let entries = read(&*LogStore::reader(&store), shard, 2, 3, u64::MAX);
        assert_eq!(entries[0].data, vec![raft_id as u8]);
        store.destroy(shard).unwrap();
        assert_eq!(store.load(shard).unwrap(), None);
        drop(store);
        store = open(dir.path());
        assert_eq!(store.load(shard).unwrap(), None);
        assert!(store.shards().is_empty());
    }
}

type Done = Arc<Mutex<Vec<(ShardId, u64)>>>;

fn wait_for(done: &Done, shard: ShardId, number: u64) {
    let start = Instant::now();
    while !done.lock().unwrap().contains(&(shard, number)) {
        assert!(start.elapsed() < Duration::from_secs(10), "not persisted");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn the_writer_persists_in_order_and_records_what_is_synced() {
    for policy in [SyncPolicy::Always, SyncPolicy::EverySecond] {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut store = open(&log);
        let side = SideRecord::open(dir.path(), "boot", policy, &mut store).unwrap();
        let done = Done::default();
        let report = Arc::clone(&done);
        let cfg = LogWriterConfig {
            sync_interval: Duration::from_millis(50),
            ..LogWriterConfig::new(policy)
        };
        let writer = LogWriter::start(Box::new(store), Some(side), cfg, move |persisted| {
            report.lock().unwrap().extend_from_slice(persisted);
        })
        .unwrap();
        let handle = writer.handle();
        let shards = [ShardId(1), ShardId(2)];
        for shard in shards {
            handle.write(vec![start(shard, 5)]);
        }
        for number in 2..=200 {
            for shard in shards {
                handle.write(vec![LogWrite {
                    shard,
                    raft_id: RaftId(5),
                    number,
                    entries: vec![entry(number, 1, vec![7; 100])],
                    ..Default::default()
                }]);
            }
        }
        for shard in shards {
            wait_for(&done, shard, 200);
        }
        {
            let done = done.lock().unwrap();
            for shard in shards {
                let numbers: Vec<_> = done.iter().filter(|d| d.0 == shard).collect();
                assert!(numbers.is_sorted_by_key(|d| d.1));
            }
        }
        assert_eq!(handle.stats().bytes(), 199 * 2 * 100);
        let (stored, _) = handle.load(ShardId(1)).unwrap().unwrap();
        assert_eq!(stored.unwrap().last.0, LogIndex(200));
        writer.close();

        let mut store = open(&log);
        let side = SideRecord::open(dir.path(), "other boot", policy, &mut store).unwrap();
        for shard in shards {
            let stored = store.load(shard).unwrap();
            let decision = side.decide(shard, RaftId(5), stored.as_ref());
            assert_eq!(decision, Decision::Run, "closed cleanly");
            let mut short = stored.unwrap();
            short.last.0 = LogIndex(199);
            assert!(matches!(side.decide(shard, RaftId(5), Some(&short)), Decision::Amnesiac(_)));
        }
    }
}

fn small_write(number: u64, sync: bool) -> LogWrite {
    let entries = vec![entry(number, 1, vec![7; 1000])];
    LogWrite { shard: ShardId(1), raft_id: RaftId(5), number, entries, sync, ..Default::default() }
}

fn write_now(writer: &LogWriter, number: u64, sync: bool) -> bool {
    writer.handle().write_now(&[small_write(number, sync)])
}

#[test]
fn a_caller_writes_only_what_need_not_wait_for_the_disk() {
    for policy in [SyncPolicy::Always, SyncPolicy::Os] {
        let dir = tempfile::tempdir().unwrap();
        let options = RaftEngineOptions { file_bytes: 20_000, ..Default::default() };
        let store = RaftEngineStore::open(dir.path(), &options).unwrap();
        let done = Done::default();
        let report = Arc::clone(&done);
        let cfg = LogWriterConfig::new(policy);
        let writer = LogWriter::start(Box::new(store), None, cfg, move |persisted| {
            report.lock().unwrap().extend_from_slice(persisted);
        })
        .unwrap();
        // The first one is synced, the second one shows that the disk is quick.
        for write in [start(ShardId(1), 5), small_write(2, false)] {
            writer.handle().write(vec![write]);
            // Loading comes after everything that was queued before.
            writer.handle().load(ShardId(1)).unwrap().unwrap();
        }
        assert!(!write_now(&writer, 3, true), "a sync is the thread's");
        let mut number = 3;
        // A slow machine makes it leave a write to the thread before the file is full.
        while write_now(&writer, number, false) {
            number += 1;
        }
        assert!(policy == SyncPolicy::Os || number == 3, "nothing counts before it is synced");
        assert!(number < 25, "a full file is synced by the thread");
        let (stored, _) = writer.handle().load(ShardId(1)).unwrap().unwrap();
        assert_eq!(stored.unwrap().last.0, LogIndex(number - 1));
        assert_eq!(*done.lock().unwrap(), [1, 2].map(|n| (ShardId(1), n)), "the caller knows");
        writer.close();
    }
}

#[test]
fn a_group_whose_record_was_cut_short_by_a_kill_notices_a_later_loss_of_power() {
    let (dir, mut log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
    let start_on = |boot_id, log: &mut MemoryStore| {
        SideRecord::open(dir.path(), boot_id, SyncPolicy::Os, log).unwrap()
    };
    start_on("a", &mut log);
    log.write(&[start(ShardId(1), 5)], true).unwrap();
    start_on("a", &mut log);
    let (side, stored) = (start_on("b", &mut log), log.load(ShardId(1)).unwrap());
    assert_eq!(side.decide(ShardId(1), RaftId(5), stored.as_ref()), Decision::Cut(0));
}

#[test]
fn damage_at_the_end_of_an_older_file_is_no_error_of_the_system() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    store.write(&[start(ShardId(1), 5)], true).unwrap();
    (2..200).for_each(|number| store.write(&[small_write(number, false)], false).unwrap());
    drop(store);
    let first = dir.path().join("0000000000000001.raftlog");
    let mut bytes = std::fs::read(&first).unwrap();
    let in_last_entry = bytes.len() - 500;
    bytes[in_last_entry] ^= 1;
    std::fs::write(&first, bytes).unwrap();
    let error = RaftEngineStore::open(dir.path(), &SMALL).err();
    assert!(matches!(error, Some(LogError::Corrupt(_))), "{error:?}");
}

#[test]
fn files_that_are_deleted_under_an_open_log_are_put_back() {
    let dir = tempfile::tempdir().unwrap();
    let files = || std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    let logs = || files().filter(|path| path.extension().is_some_and(|end| end == "raftlog"));
    let delete = || logs().for_each(|path| std::fs::remove_file(path).unwrap());
    let write = |store: &mut RaftEngineStore, numbers: std::ops::Range<u64>| {
        numbers.for_each(|number| store.write(&[small_write(number, false)], false).unwrap());
    };
    let assert_whole = |dir: &Path, end: u64| {
        let entries = read(&*open(dir).reader(), ShardId(1), 2, end, u64::MAX);
        assert!(entries.iter().map(|entry| entry.index).eq(2..end));
    };
    let mut store = open(dir.path());
    store.write(&[start(ShardId(1), 5)], true).unwrap();
    write(&mut store, 2..150);
    assert!(logs().count() > 1);
    delete();
    write(&mut store, 150..160);
    store.purger()().unwrap();
    write(&mut store, 160..170);
    // What a process that is killed now would leave.
    let left = tempfile::tempdir().unwrap();
    for path in logs() {
        std::fs::copy(&path, left.path().join(path.file_name().unwrap())).unwrap();
    }
    assert_whole(left.path(), 170);

    // Who deleted them has thought better of it.
    delete();
    [&dir, &left].iter().for_each(|it| std::fs::remove_file(it.path().join("LOCK")).unwrap());
    for path in std::fs::read_dir(left.path()).unwrap().map(|file| file.unwrap().path()) {
        std::fs::copy(&path, dir.path().join(path.file_name().unwrap())).unwrap();
    }
    write(&mut store, 170..180);
    drop(store);
    assert_whole(dir.path(), 180);
}

#[test]
fn a_log_that_is_moved_to_another_disk_while_open_is_written_there() {
    let root = tempfile::tempdir().unwrap();
    let (dir, other) = (root.path().join("raft"), root.path().join("other"));
    let mut store = open(&dir);
    store.write(&[start(ShardId(1), 5)], true).unwrap();
    std::fs::create_dir(&other).unwrap();
    for file in std::fs::read_dir(&dir).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), other.join(file.file_name())).unwrap();
    }
    std::fs::remove_dir_all(&dir).unwrap();
    std::os::unix::fs::symlink(&other, &dir).unwrap();
    (2..150).for_each(|number| store.write(&[small_write(number, false)], false).unwrap());
    drop(store);
    let entries = read(&*open(&other).reader(), ShardId(1), 2, 150, u64::MAX);
    assert!(entries.iter().map(|entry| entry.index).eq(2..150));
}

#[test]
fn a_log_that_has_taken_the_place_of_an_open_one_is_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("raft");
    let mut former = open(&dir);
    former.write(&[start(ShardId(1), 5)], true).unwrap();
    (2..150).for_each(|number| former.write(&[small_write(number, false)], false).unwrap());
    std::fs::remove_dir_all(&dir).unwrap();
    open(&dir).write(&[start(ShardId(2), 6)], true).unwrap();
    drop(former);
    assert_eq!(open(&dir).shards(), [ShardId(2)]);
}

#[test]
fn a_few_files_with_large_dead_entries_are_freed() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    store.write(&[start(ShardId(1), 5), start(ShardId(2), 5)], true).unwrap();
    store.write(&[LogWrite { shard: ShardId(2), ..small_write(2, false) }], false).unwrap();
    for index in 2..6 {
        let mut write = small_write(index, false);
        write.entries = vec![entry(index, 1, vec![7; 1 << 20])];
        write.checkpoint = Some(meta(index - 1, 1));
        write.truncate = Some((LogIndex(index - 1), Term(1)));
        store.write(&[write], false).unwrap();
    }
    store.purger()().unwrap();
    drop(store);
    let files = std::fs::read_dir(dir.path()).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 2 << 20, "{bytes} bytes for a megabyte");
    let reader = LogStore::reader(&open(dir.path()));
    assert_eq!(read(&*reader, ShardId(1), 5, 6, u64::MAX)[0].data.len(), 1 << 20);
    assert_eq!(read(&*reader, ShardId(2), 2, 3, u64::MAX)[0].data.len(), 1000);
}

#[test]
fn a_quiet_shard_holds_no_dead_files_back_where_room_may_be_scarce() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    store.write(&[start(ShardId(1), 5), start(ShardId(2), 5)], true).unwrap();
    let entries = (2..300).map(|index| entry(index, 1, vec![7])).collect();
    store
        .write(&[LogWrite { shard: ShardId(2), entries, ..small_write(2, false) }], false)
        .unwrap();
    (2..2000).for_each(|number| store.write(&[small_write(number, false)], false).unwrap());
    let (checkpoint, truncate) = (Some(meta(1999, 1)), Some((LogIndex(1999), Term(1))));
    store.write(&[LogWrite { checkpoint, truncate, ..small_write(2000, true) }], true).unwrap();
    store.purger()().unwrap();
    assert!(std::fs::read_dir(dir.path()).unwrap().count() < 6);
    assert_eq!(read(&*LogStore::reader(&store), ShardId(2), 2, 300, u64::MAX).len(), 298);
}

/// Its first entries are in rewritten files; those that follow or overwrite them go with their truncation.
#[test]
fn short_entries_count_for_what_they_take_when_they_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let entries = (2..5000).map(|index| entry(index, 1, vec![7])).collect();
    store
        .write(&[start(ShardId(1), 5), LogWrite { entries, ..small_write(2, false) }], true)
        .unwrap();
    let counts =
        [256 << 10, u64::MAX].map(|max| read(&*store.reader(), ShardId(1), 2, 5000, max).len());
    assert_eq!(counts, [1024, 4998]);
}

#[test]
fn a_log_that_was_truncated_to_its_end_stays_empty() {
    for (from, to) in [(300, 310), (100, 110)] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        store.write(&[start(ShardId(1), 5), start(ShardId(2), 5)], true).unwrap();
        let quiet = |indexes: std::ops::Range<u64>, term| LogWrite {
            shard: ShardId(2),
            entries: indexes.map(|index| entry(index, term, vec![7])).collect(),
            ..small_write(2, false)
        };
        let write_over = |store: &mut RaftEngineStore, from: u64| {
            let last = from + 999;
            (from..last)
                .for_each(|index| store.write(&[small_write(index, false)], false).unwrap());
            let checkpoint = Some(meta(last - 1, 1));
            let truncate = Some((LogIndex(last - 1), Term(1)));
            let write = LogWrite { checkpoint, truncate, ..small_write(last, true) };
            store.write(&[write], true).unwrap();
            store.purger()().unwrap();
        };
        store.write(&[quiet(2..300, 1)], false).unwrap();
        write_over(&mut store, 2);
        let end = (LogIndex(to - 1), Term(2));
        let checkpoint = Some(meta(to - 1, 2));
        store.write(&[quiet(from..to, 2)], false).unwrap();
        let emptied = LogWrite { checkpoint, truncate: Some(end), ..quiet(0..0, 2) };
        store.write(&[emptied], true).unwrap();
        write_over(&mut store, 1002);
        for last in [to - 1, to, to + 1] {
            drop(store);
            store = open(dir.path());
            assert_eq!(store.load(ShardId(2)).unwrap().unwrap().last, (LogIndex(last), Term(2)));
            store.write(&[quiet(last + 1..last + 2, 2)], true).unwrap();
        }
    }
}

#[test]
fn small_entries_of_a_quiet_shard_hold_no_large_dead_ones_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    store.write(&[start(ShardId(1), 5), start(ShardId(2), 5)], true).unwrap();
    let entries = (2..5000).map(|index| entry(index, 1, vec![7])).collect();
    let quiet = LogWrite { shard: ShardId(2), entries, ..small_write(2, false) };
    store.write(&[quiet], false).unwrap();
    for index in 2..1000 {
        let mut write = small_write(index, false);
        write.entries = vec![entry(index, 1, vec![7; 10_000])];
        if index % 100 == 0 {
            write.checkpoint = Some(meta(index - 1, 1));
            write.truncate = Some((LogIndex(index - 1), Term(1)));
        }
        store.write(&[write], false).unwrap();
        store.purger()().unwrap();
    }
    let files = std::fs::read_dir(dir.path()).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 5 << 20, "{bytes} bytes for a megabyte");
}

#[test]
fn a_group_is_in_the_side_record_before_anything_of_it_counts() {
    let dir = tempfile::tempdir().unwrap();
    let policy = SyncPolicy::EverySecond;
    let mut store = MemoryStore::new();
    let side = SideRecord::open(dir.path(), "boot", policy, &mut store).unwrap();
    let done = Done::default();
    let report = Arc::clone(&done);
    let cfg = LogWriterConfig::new(policy);
    let writer = LogWriter::start(Box::new(store.clone()), Some(side), cfg, move |persisted| {
        report.lock().unwrap().extend_from_slice(persisted);
    })
    .unwrap();
    writer.handle().write(vec![start(ShardId(1), 5)]);
    wait_for(&done, ShardId(1), 1);
    // The machine dies before the first periodic sync.
    let side = SideRecord::open(dir.path(), "other boot", policy, &mut store).unwrap();
    let stored = store.load(ShardId(1)).unwrap();
    assert_eq!(side.decide(ShardId(1), RaftId(5), stored.as_ref()), Decision::Cut(0));
}

#[test]
fn a_log_says_whether_another_replica_votes() {
    use holdfast_consensus::log::is_only_voter;
    use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType};
    let (mut store, shard) = (MemoryStore::new(), ShardId(1));
    store.write(&[start(shard, 5)], true).unwrap();
    let steps = [
        (ConfChangeType::AddLearnerNode, true),
        (ConfChangeType::AddNode, false),
        (ConfChangeType::RemoveNode, true),
    ];
    for (index, (kind, is_alone)) in (2..).zip(steps) {
        let (mut single, mut change) = (ConfChangeSingle::default(), ConfChangeV2::default());
        (single.change_type, single.node_id) = (kind, 6);
        change.changes.push(single);
        let mut entry = entry(index, 1, protobuf::Message::write_to_bytes(&change).unwrap());
        entry.entry_type = EntryType::EntryConfChangeV2;
        let write = LogWrite { entries: vec![entry], ..small_write(index, true) };
        store.write(&[write], true).unwrap();
        let stored = store.load(shard).unwrap().unwrap();
        assert_eq!(is_only_voter(&store, shard, &stored).unwrap(), is_alone, "{kind:?}");
        assert!(is_only_voter(&Unreadable, shard, &stored).is_err());
    }
}

struct Unreadable;

impl LogReader for Unreadable {
    fn entries(
        &self,
        _: ShardId,
        _: LogIndex,
        _: LogIndex,
        _: u64,
        _: &mut Vec<Entry>,
    ) -> Result<(), LogError> {
        Err(std::io::Error::other("the disk fails").into())
    }
}

/// The log cuts a damaged last record like one that was never finished.
#[test]
fn a_replica_whose_last_vote_was_damaged_does_not_vote_again() {
    let (dir, shard, policy) = (tempfile::tempdir().unwrap(), ShardId(1), SyncPolicy::Always);
    let vote = |term, vote| LogWrite {
        shard,
        raft_id: RaftId(5),
        hard_state: Some(HardState { term: Term(term), vote: RaftId(vote), commit: LogIndex(1) }),
        sync: true,
        ..Default::default()
    };
    let decide = || {
        let mut store = open(dir.path());
        let side = SideRecord::open(dir.path(), "boot", policy, &mut store).unwrap();
        let stored = store.load(shard).unwrap().unwrap();
        (stored.hard_state.vote, side.decide(shard, RaftId(5), Some(&stored)))
    };
    let mut store = open(dir.path());
    let mut side = SideRecord::open(dir.path(), "boot", policy, &mut store).unwrap();
    let mut store = side.noting_votes(store);
    for write in [start(shard, 5), vote(2, 0), vote(2, 6)] {
        store.write(&[write], false).unwrap();
    }
    let synced = SyncedTo { raft_id: RaftId(5), index: LogIndex(1), term: Term(1) };
    side.update(&[(shard, synced)].into()).unwrap();
    drop(store);
    assert_eq!(decide(), (RaftId(6), Decision::Run));

    let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    let file = files.filter(|path| path.extension().is_some_and(|end| end == "raftlog")).max();
    let mut bytes = std::fs::read(file.as_ref().unwrap()).unwrap();
    *bytes.iter_mut().rfind(|byte| **byte != 0).unwrap() ^= 1;
    std::fs::write(file.unwrap(), bytes).unwrap();
    let found = decide();
    assert!(matches!(found, (RaftId(0), Decision::Amnesiac(_))), "{found:?}");
}

/// A crash, lost power or a full disk can leave a write half done. Whatever is behind the cut (nothing,
/// the zeros that were allocated ahead, or junk), the log holds what was written before it: one of the
/// states that it has had, and never an earlier one for a later cut.
#[test]
fn a_log_cut_at_any_byte_holds_one_of_its_states() {
    let dir = tempfile::tempdir().unwrap();
    let shard = ShardId(4);
    let mut store = open(dir.path());
    let mut rng = Rng::new(5);
    let mut write = start(shard, 1);
    let mut states = vec![None];
    for _ in 0..25 {
        store.write(&[write], false).unwrap();
        let state = store.load(shard).unwrap();
        write = next_write(&mut rng, 1, state.as_ref().unwrap());
        write.shard = shard;
        for entry in &mut write.entries {
            entry.data.truncate(40);
        }
        states.push(state);
    }
    let name = "0000000000000001.raftlog";
    let whole = std::fs::read(dir.path().join(name)).unwrap();
    let used = whole.iter().rposition(|&byte| byte != 0).unwrap() + 1;
    assert!((1_000..20_000).contains(&used), "{used} bytes: one file, not a long one");
    let tails = [Vec::new(), vec![0; whole.len()], vec![0xa5; 600]];
    let mut found = [0; 3];
    for cut in (0..used).step_by(61).chain([used]) {
        for (kind, tail) in tails.iter().enumerate() {
            let copy = tempfile::tempdir().unwrap();
            std::fs::write(copy.path().join(name), [&whole[..cut], tail].concat()).unwrap();
            // A file without a whole header may be refused; it held nothing yet.
            let Ok(mut store) = RaftEngineStore::open(copy.path(), &SMALL) else {
                assert_eq!(found[kind], 0, "cut at {cut}, tail {kind}: not opened");
                continue;
            };
            let state = store.load(shard).unwrap();
            let at = states.iter().rposition(|known| *known == state);
            let at = at.unwrap_or_else(|| panic!("cut at {cut}, tail {kind}: {state:?}"));
            assert!(at >= found[kind], "cut at {cut}, tail {kind}: state {at} after {found:?}");
            found[kind] = at;
        }
    }
    assert_eq!(found, [states.len() - 1; 3]);
}

/// The power may go between the making of a file and the sync of its header.
#[test]
fn a_newest_file_without_a_header_is_begun_anew_and_read_again() {
    for torn in [&[][..], &[0; 4096], &[0xa5; 4096]] {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).write(&[start(ShardId(1), 1)], true).unwrap();
        std::fs::write(dir.path().join("0000000000000002.raftlog"), torn).unwrap();
        open(dir.path()).write(&[start(ShardId(2), 2)], true).unwrap();
        assert_eq!(open(dir.path()).shards(), [ShardId(1), ShardId(2)]);
    }
}

#[test]
fn a_flipped_bit_in_a_header_does_not_cost_the_file() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).write(&[start(ShardId(1), 1)], true).unwrap();
    let path = dir.path().join("0000000000000001.raftlog");
    for at in [0, 3, 52, 53, 60] {
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(open(dir.path()).shards(), [ShardId(1)], "byte {at}");
    }
}

#[test]
fn damage_that_a_read_finds_is_told_to_the_next_process() {
    let (dir, shard) = (tempfile::tempdir().unwrap(), ShardId(1));
    let mut store = open(dir.path());
    store.write(&[start(shard, 1)], true).unwrap();
    let first = store.load(shard).unwrap().unwrap().last.0.0 + 1;
    for (index, data) in (first..).zip(["victim", "later"]) {
        let entries = vec![holdfast_consensus::state::Entry {
            index,
            term: 1,
            data: data.into(),
            ..Default::default()
        }];
        store.write(&[LogWrite { shard, entries, ..Default::default() }], true).unwrap();
    }
    drop(store);
    let path = dir.path().join("0000000000000001.raftlog");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(6).position(|part| part == b"victim").unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
    let (low, high) = (LogIndex(first), LogIndex(first + 1));
    assert!(open(dir.path()).reader().entries(shard, low, high, 100, &mut Vec::new()).is_err());
    assert!(matches!(
        RaftEngineStore::open(dir.path(), &SMALL),
        Err(holdfast_consensus::LogError::Corrupt(_))
    ));
}

#[test]
fn an_old_file_among_newer_ones_is_told_to_the_next_process() {
    let (dir, shard) = (tempfile::tempdir().unwrap(), ShardId(1));
    let (path, mut old) = (dir.path().join("0000000000000001.raftlog"), None);
    let mut store = open(dir.path());
    store.write(&[start(shard, 1)], true).unwrap();
    let first = store.load(shard).unwrap().unwrap().last.0.0 + 1;
    for index in first..first + 10 {
        let entries = vec![entry(index, 1, vec![7; 10_000])];
        store.write(&[LogWrite { shard, entries, ..Default::default() }], true).unwrap();
        old.get_or_insert_with(|| std::fs::read(&path).unwrap());
    }
    drop(store);
    let old = old.unwrap();
    // As it is when its process has ended: without the room behind its end.
    std::fs::write(&path, &old[..=old.iter().rposition(|byte| *byte != 0).unwrap()]).unwrap();
    assert!(std::panic::catch_unwind(|| drop(RaftEngineStore::open(dir.path(), &SMALL))).is_err());
    assert!(matches!(
        RaftEngineStore::open(dir.path(), &SMALL),
        Err(holdfast_consensus::LogError::Corrupt(_))
    ));
}

#[test]
fn a_very_long_entry_is_read_unless_the_reader_has_no_room_for_it() {
    let (dir, shard) = (tempfile::tempdir().unwrap(), ShardId(1));
    let mut store = open(dir.path());
    let entries = [entry(2, 1, vec![1; 10]), entry(3, 1, vec![2; 17 << 20])];
    store.write(&[start(shard, 1)], true).unwrap();
    for entry in &entries {
        let entries = vec![entry.clone()];
        store
            .write(&[LogWrite { shard, raft_id: RaftId(1), entries, ..Default::default() }], true)
            .unwrap();
    }
    assert_eq!(store.load(shard).unwrap().unwrap().last, (LogIndex(3), Term(1)));
    let mut reader = store.reader();
    assert!(read(&*reader, shard, 2, 4, u64::MAX) == entries);
    reader.refuse_beyond(|| 1 << 20);
    assert_eq!(read(&*reader, shard, 2, 4, 1000).len(), 1);
    let long = reader.entries(shard, LogIndex(3), LogIndex(4), 1000, &mut Vec::new());
    assert!(matches!(long, Err(LogError::TooLong(bytes)) if bytes > 17 << 20));
}

#[test]
fn a_shard_reads_little_of_what_others_wrote_at_the_same_time() {
    let bytes_read = || -> u64 {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let mut store = RaftEngineStore::open(dir.path(), &RaftEngineOptions::default()).unwrap();
    let of_shard = |shard| LogWrite {
        entries: vec![entry(2, 1, vec![shard as u8; 6 << 10])],
        ..start(ShardId(shard), 1)
    };
    store.write(&(1..=64).map(of_shard).collect::<Vec<_>>(), true).unwrap();
    drop(store);
    let reader = open(dir.path()).reader();
    for shard in 1..=64 {
        let before = bytes_read();
        assert_eq!(read(&*reader, ShardId(shard), 2, 3, 1), of_shard(shard).entries);
        assert!(bytes_read() - before < 40 << 10);
    }
}

#[test]
fn long_entries_are_known_after_a_restart() {
    const SHARD: ShardId = ShardId(1);
    let dir = tempfile::tempdir().unwrap();
    let after = |write| {
        open(dir.path()).write(&[write], true).unwrap();
        open(dir.path()).reader().long_entries(SHARD)
    };
    let write = LogWrite { shard: SHARD, raft_id: RaftId(1), ..Default::default() };
    assert_eq!(after(start(SHARD, 1)), None);
    let entries =
        vec![entry(2, 1, vec![0; 17 << 20]), entry(3, 1, vec![0; 16 << 20]), entry(4, 1, vec![0])];
    let long = Some((LogIndex(3), 17 << 20));
    assert_eq!(after(LogWrite { entries, ..write.clone() }), long);
    let up_to = |index| LogWrite {
        checkpoint: Some(meta(4, 1)),
        truncate: Some((LogIndex(index), Term(1))),
        ..write.clone()
    };
    assert_eq!([after(up_to(2)), after(up_to(3))], [long, None]);
}
