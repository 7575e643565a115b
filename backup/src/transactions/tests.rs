//! Three engines, with this file for their proxy, and everything that can be restored from their logs.

use super::tail::{Lost, TailReader};
use super::*;
use crate::archive::{Heading, Part, Piece, entries, folder};
use crate::export::Contents;
use crate::rebuild::{Objects, ShardArchive};
use crate::{Manifest, ShardPart, Tail};
use bytes::Bytes;
use holdfast_consensus::log::memory::MemoryStore;
use holdfast_consensus::{Entry, LogStore, LogWrite, StoredState};
use holdfast_engine::rdb::{FileItem, FileReader};
use holdfast_engine::replay::records;
use holdfast_engine::{CheckpointStep, Engine, EngineConfig, Standalone};
use holdfast_proto::frame::{RecordHeader, RecordOp};
use holdfast_proto::ids::{RaftId, ShardId};
use holdfast_proto::resp::encode;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::{
    self, Access, Answer, Changes, Claim, Commit, Finish, Id, Ids, Lock, Participant, Rank, Settle,
    settle,
};
use holdfast_proto::v1;
use std::assert_matches;
use std::io::Read;

const SHARDS: [u32; 3] = [1, 2, 3];

struct Shard {
    primary: Standalone,
    /// From index 2 on.
    log: Vec<Entry>,
    /// One after each entry.
    checkpoints: Vec<(ShardPart, Vec<u8>)>,
}

/// A shard's number is also its only slot.
struct Cluster {
    shards: BTreeMap<u32, Shard>,
    now_ms: u64,
    /// From one entry to the next.
    step_ms: u64,
    transactions: u64,
    objects: BTreeMap<String, Vec<u8>>,
}

struct Transaction {
    id: Id,
    participants: Vec<Participant>,
    changes: Vec<Changes>,
}

impl Objects for Cluster {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(self.objects[name].as_slice()))
    }
}

impl Cluster {
    /// Shard 1 has `a`, shard 2 has `b`, and shard 3 has `c`.
    fn new() -> Self {
        let shard = || Shard {
            primary: Standalone::new(Engine::new(EngineConfig::default()), 0),
            log: Vec::new(),
            checkpoints: Vec::new(),
        };
        let shards = SHARDS.map(|number| (number, shard())).into();
        let mut cluster =
            Self { shards, now_ms: 1000, step_ms: 1, transactions: 0, objects: BTreeMap::new() };
        for (shard, key) in SHARDS.into_iter().zip(["a", "b", "c"]) {
            cluster.send(shard, RecordOp::Command, &command(&format!("SET {key} {key}")));
        }
        cluster
    }

    fn send(&mut self, number: u32, op: RecordOp, body: &[u8]) -> Option<Outcome> {
        self.now_ms += self.step_ms;
        let Shard { primary, log, checkpoints } = self.shards.get_mut(&number).unwrap();
        let (slot, seq, index) =
            (transaction::slot(number), log.len() as u64 + 1, log.len() as u64 + 2);
        primary.time_ms = self.now_ms;
        let header = RecordHeader { slot, seq, first_unacked: seq, ..primary.header(op) };
        let answer = transaction::decode::<Answer>(primary.send(header, body));
        let mut entry = Entry::default();
        (entry.index, entry.term, entry.data) = (index, 1, primary.entry.clone());
        log.push(entry);
        let mut file = Vec::new();
        primary.engine.checkpoint_begin();
        while primary.engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        let (object, keys) = (format!("{number}.rdb"), primary.engine.key_count(0));
        let part = ShardPart {
            shard: number,
            object,
            index,
            term: 1,
            time_ms: self.now_ms,
            keys,
            ..ShardPart::default()
        };
        checkpoints.push((part, file));
        answer?.outcome
    }

    fn begin(&mut self, home: u32) -> Transaction {
        self.transactions += 1;
        let id = Id { worker: Standalone::WORKER.0, number: self.transactions, home };
        Transaction { id, participants: Vec::new(), changes: Vec::new() }
    }

    fn lock(&mut self, it: &mut Transaction, slot: u32, lock: Lock) {
        let lock =
            Lock { id: Some(it.id), slot, patience_ms: 1000, loan_bytes_max: 1 << 20, ..lock };
        let locked = self.send(slot, RecordOp::Lock, &transaction::encode(&lock));
        let Some(Outcome::Locked(loan)) = locked else { panic!("{locked:?}") };
        it.participants.push(Participant { slot, loan: Some(loan), owned: Vec::new() });
    }

    fn commit(&mut self, it: &mut Transaction, own: &str) {
        let (commands, participants) = (exec(&[own]), it.participants.clone());
        let commit = Commit { id: Some(it.id), commands, participants, ..Commit::default() };
        let committed = self.send(it.id.home, RecordOp::Commit, &transaction::encode(&commit));
        let Some(Outcome::Committed(committed)) = committed else { panic!("{committed:?}") };
        it.changes = committed.parts;
    }

    fn settle(&mut self, shard: u32, step: settle::Step) {
        self.send(shard, RecordOp::Settle, &transaction::encode(&Settle { step: Some(step) }));
    }

    fn finish(&mut self, it: &Transaction) {
        for Changes { slot, changes } in it.changes.clone() {
            let finish = Finish { id: Some(it.id), is_committed: true, changes, slot };
            self.settle(slot, settle::Step::Finish(finish));
        }
        self.settle(it.id.home, settle::Step::Forget(Ids { ids: vec![it.id] }));
    }

    /// All rounds. Returns the moment of the commit.
    fn run(&mut self, (home, own): (u32, &str), locks: &[(u32, Lock)]) -> u64 {
        let mut it = self.begin(home);
        locks.iter().for_each(|(slot, lock)| self.lock(&mut it, *slot, lock.clone()));
        self.commit(&mut it, own);
        let committed_ms = self.now_ms;
        self.finish(&it);
        committed_ms
    }

    /// Stores each log as one piece.
    fn archive(&mut self) -> BTreeMap<u32, Part> {
        let mut parts = BTreeMap::new();
        for (&shard, Shard { log, .. }) in &self.shards {
            let (first, last) = (2, log.len() as u64 + 1);
            let piece = Piece {
                first,
                last,
                before: 1,
                term: 1,
                from_ms: 0,
                until_ms: self.now_ms,
                sets_aside: false,
            };
            let mut content = Vec::new();
            heading(shard).write(&mut content);
            log.iter().for_each(|it| entries::write(&mut content, it.index, it.term, &it.data));
            self.objects.insert(format!("{}/{}", folder("", shard), piece.name()), content);
            parts.insert(shard, Part { piece, first, last });
        }
        parts
    }

    /// The state from the archive up to `is_cut_off`, and how many logs were read a second time.
    fn restore(&mut self, is_cut_off: impl Fn(u32, Position, u64) -> bool) -> (String, usize) {
        let parts = self.archive();
        let archive = |shard| ShardArchive { objects: &*self, cluster_id: "", shard };
        let is_cut_off = &is_cut_off;
        let stop = |shard| {
            move |index, at_ms, record: &Record<'_>| {
                is_cut_off(shard, (index, record.number), at_ms)
            }
        };
        let (mut homes, mut items, mut skimmed) = (Homes::new(SHARDS), Vec::new(), 0);
        for shard in SHARDS {
            let mut replay = archive(shard).rebuild(None, &[parts[&shard]], stop(shard)).unwrap();
            let skim = |home| {
                skimmed += 1;
                archive(home).skim(None, &[parts[&home]], stop(home))
            };
            homes.settle(shard, &mut replay, skim).unwrap();
            let mut reader = FileReader::open(replay.into_file()).unwrap();
            items.extend(std::iter::from_fn(|| reader.next_item().unwrap()));
        }
        (describe(&items), skimmed)
    }

    /// As it was just before an entry, in a cluster whose clocks stood still.
    fn restore_before(&mut self, own: u32, own_index: u64) -> String {
        let mut rounds = Rounds::default();
        for (shard, Shard { log, .. }) in &self.shards {
            for entry in log {
                let (batch, records) = records(entry.index, &entry.data).unwrap();
                records
                    .for_each(|it| rounds.note(*shard, entry.index, batch.time_ms, &it.unwrap()));
            }
        }
        let is_own_end = |shard, (index, _): Position| shard == own && index >= own_index;
        let ends = rounds.earlier_ends(|shard, position, _| is_own_end(shard, position));
        let is_end = |shard, position| ends.get(&shard).is_some_and(|end| position >= *end);
        self.restore(|shard, position, _| is_own_end(shard, position) || is_end(shard, position)).0
    }

    fn tail(
        &self,
        checkpoint: &v1::BackupPart,
        until_ms: u64,
    ) -> anyhow::Result<Option<TailReader>> {
        let (shard, raft_id) = (ShardId(checkpoint.shard), RaftId(7));
        let reset = Some(StoredState::founding(raft_id, &[raft_id]).checkpoint);
        let entries = self.shards[&shard.0].log.clone();
        let mut store = MemoryStore::new();
        store.write(&[LogWrite { shard, raft_id, reset, entries, ..LogWrite::default() }], true)?;
        let stored = store.load(shard)?.unwrap();
        TailReader::open(
            (&stored, store.reader()),
            &heading(shard.0),
            checkpoint,
            (stored.last.0, until_ms),
        )
    }

    /// Of each shard's checkpoint with this number.
    fn back_up(&mut self, numbers: [usize; 3]) -> Manifest {
        let mut backup = Manifest::default();
        for (shard, number) in self.shards.values().zip(numbers) {
            let (part, file) = shard.checkpoints[number].clone();
            self.objects.insert(backup.object_name(&part), file);
            backup.shards.push(part);
        }
        for at in 0..SHARDS.len() {
            let ShardPart { shard, index, term, .. } = backup.shards[at];
            let checkpoint = v1::BackupPart { shard, index, term, ..Default::default() };
            let tail = self.tail(&checkpoint, backup.moment_ms()).unwrap().map(|mut reader| {
                let (object, mut content) = (format!("{shard}.log"), Vec::new());
                reader.read_to_end(&mut content).unwrap();
                self.objects.insert(backup.name_of(&object), content);
                Tail::Stored { object, stored_bytes: 0, key_id: String::new() }
            });
            backup.shards[at].tail = Some(tail.unwrap_or(Tail::Empty));
        }
        backup
    }

    fn read(&self, backup: &Manifest) -> String {
        let mut items = Vec::new();
        let take = |item| {
            items.push(item);
            Ok(())
        };
        Contents::open(self, backup).unwrap().read(take).unwrap();
        describe(&items)
    }
}

fn heading(shard: u32) -> Heading {
    let EngineConfig { databases, hash_seed, .. } = EngineConfig::default();
    Heading::new(shard, databases, hash_seed, 0)
}

/// `~` stands for a space within a word.
fn command(text: &str) -> Vec<u8> {
    let (mut body, words) = (Vec::new(), text.split(' ').map(|word| word.replace('~', " ")));
    encode::command(&mut body, words.collect::<Vec<_>>().iter().map(String::as_bytes));
    body
}

fn exec(commands: &[&str]) -> Bytes {
    let mut body = vec![0, 0];
    body.extend((commands.len() as u32).to_le_bytes());
    body.extend(commands.iter().flat_map(|text| command(text)));
    body.into()
}

/// The participant executes this itself.
fn staging(rank: Rank, text: &str) -> Lock {
    Lock { rank: rank.into(), commands: exec(&[text]), ..Lock::default() }
}

/// The home gets this key, and sends back what became of it.
fn lending(key: &'static str) -> Lock {
    let claim = Claim { db: 0, key: key.into(), access: Access::Value.into() };
    Lock { claims: vec![claim], commands: exec(&[]), ..Lock::default() }
}

fn describe(items: &[FileItem]) -> String {
    let describe = |item: &FileItem| match item {
        FileItem::Key(key) => {
            format!("{}={}", key.name().escape_ascii(), key.text().unwrap().escape_ascii())
        }
        _ => "lib".to_owned(),
    };
    let mut words: Vec<String> = items.iter().map(describe).collect();
    words.sort();
    words.join(" ")
}

/// Transactions of each kind, and the state from the moment of each commit on.
fn history() -> (Cluster, BTreeMap<u64, &'static str>) {
    const LOAD: &str = "FUNCTION LOAD #!lua~name=l\nredis.register_function('f',function()~end)";
    let mut cluster = Cluster::new();
    let mut states = BTreeMap::from([(cluster.now_ms, "a=a b=b c=c")]);
    states.insert(cluster.run((1, "RENAME a b"), &[(2, lending("b"))]), "b=a c=c");
    let mut aborted = cluster.begin(2);
    cluster.lock(&mut aborted, 3, staging(Rank::Ordinary, "DEL c"));
    cluster.settle(
        3,
        settle::Step::Finish(Finish { id: Some(aborted.id), slot: 3, ..Finish::default() }),
    );
    states.insert(cluster.run((3, "RENAME b c"), &[(2, lending("b"))]), "c=a");
    let pieces = [(1, "SET a x"), (3, "APPEND c x")]
        .map(|(slot, text)| (slot, staging(Rank::Ordinary, text)));
    states.insert(cluster.run((2, "SET b x"), &pieces), "a=x b=x c=ax");
    let loads = [2, 3].map(|slot| (slot, staging(Rank::Libraries, LOAD)));
    states.insert(cluster.run((1, LOAD), &loads), "a=x b=x c=ax lib lib lib");
    let flushes = [1, 2].map(|slot| (slot, staging(Rank::Everything, "FLUSHALL")));
    states.insert(cluster.run((3, "FLUSHALL"), &flushes), "lib lib lib");
    (cluster, states)
}

fn state_at(states: &BTreeMap<u64, &'static str>, at_ms: u64) -> &'static str {
    states.range(..=at_ms).next_back().unwrap().1
}

#[test]
fn a_moment_has_what_was_committed_until_then() {
    let (mut cluster, states) = history();
    for end_ms in *states.keys().next().unwrap()..=cluster.now_ms {
        let (state, skimmed) = cluster.restore(|_, _, at_ms| at_ms > end_ms);
        assert_eq!(state, state_at(&states, end_ms), "at {end_ms}");
        assert!(skimmed < SHARDS.len());
    }
    assert_eq!(cluster.restore(|_, _, _| false).1, 0, "no part is left, so no log is read twice");
}

#[test]
fn a_backup_has_what_was_committed_until_its_latest_checkpoint() {
    let (mut cluster, states) = history();
    let [ones, twos, threes] = SHARDS.map(|shard| cluster.shards[&shard].checkpoints.len());
    let mut torn_without_tails = 0;
    for all in 0..ones * twos * threes {
        let numbers = [all % ones, all / ones % twos, all / ones / twos];
        let mut backup = cluster.back_up(numbers);
        assert_eq!(cluster.read(&backup), state_at(&states, backup.moment_ms()), "{numbers:?}");
        backup.shards.iter_mut().for_each(|part| part.tail = None);
        let bare = cluster.read(&backup);
        torn_without_tails += usize::from(states.values().all(|state| *state != bare));
    }
    assert!(torn_without_tails > 0);
}

#[test]
fn only_shards_that_took_part_in_a_transaction_are_loaded() {
    let mut cluster = Cluster::new();
    cluster.run((1, "RENAME a b"), &[(2, lending("b"))]);
    for (shard, text) in [(1, "SET d d"), (3, "SET e e"), (2, "SET f f")] {
        cluster.send(shard, RecordOp::Command, &command(text));
    }
    let backup = cluster.back_up([0, 3, 0]);
    let contents = Contents::open(&cluster, &backup).unwrap();
    assert_eq!(contents.loaded().map(|part| part.shard).collect::<Vec<_>>(), [1]);
    assert_eq!(cluster.read(&backup), "b=a c=c f=f");
}

#[test]
fn a_tail_is_lost_if_the_log_or_the_clock_is_another() {
    let lost = |term, clock_ahead_ms| {
        let checkpoint =
            v1::BackupPart { shard: 1, index: 2, term, clock_ahead_ms, ..Default::default() };
        Cluster::new().tail(&checkpoint, 0).err().map(|error| error.downcast::<Lost>().unwrap())
    };
    assert_matches!(lost(1, 0), None);
    assert_matches!(lost(2, 0), Some(Lost::Dropped));
    assert_matches!(lost(1, 5000), Some(Lost::ClockSet));
}

#[test]
fn logs_end_before_whatever_follows_from_a_record_of_the_same_millisecond() {
    let (mut cluster, _) = history();
    let flush = cluster.shards[&3].log.len() as u64;
    assert_eq!(cluster.restore_before(3, flush), "a=x b=x c=ax lib lib lib");

    let mut cluster = Cluster::new();
    cluster.step_ms = 0;
    let mut earlier = cluster.begin(2);
    cluster.lock(&mut earlier, 1, lending("x"));
    cluster.commit(&mut earlier, "RENAME b x");
    cluster.send(1, RecordOp::Command, &command("SET mistake m"));
    cluster.finish(&earlier);
    cluster.run((3, "RENAME c y"), &[(1, lending("y"))]);
    cluster.run((3, "SET d d"), &[(2, staging(Rank::Ordinary, "SET e e"))]);
    assert_eq!(cluster.restore_before(1, 4), "a=a c=c x=b");
}

#[test]
fn a_transaction_is_listed_once_with_all_its_keys() {
    let mut cluster = Cluster::new();
    let pieces =
        [(1, "DEL a"), (3, "DEL c")].map(|(slot, text)| (slot, staging(Rank::Ordinary, text)));
    cluster.run((2, "DEL b"), &pieces);
    let log =
        |part: Part| crate::archive::ShardLog { pieces: vec![part.piece], ..Default::default() };
    let logs = cluster.archive().into_iter().map(|(shard, part)| (shard, log(part))).collect();
    let names = vec!["del".to_owned()];
    let wanted =
        crate::search::Wanted { names, key: None, from_ms: 0, until_ms: u64::MAX, limit: 9 };
    let found = wanted.look(&cluster, "", &logs, || true).unwrap();
    let found: Vec<_> =
        found.iter().map(|it| format!("{} {}", it.entry(), it.command.text())).collect();
    assert_eq!(found, ["2:3:0 DEL b a c"]);
}
