//! What must hold after every step, checked from outside of the replicas.

use holdfast_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use holdfast_consensus::state::Entry;
use holdfast_consensus::{Committed, EntryKind, StoredState};
use holdfast_proto::frame::{
    BATCH_HEADER_LEN, BatchHeader, RECORD_HEADER_LEN, RecordHeader, SetAside,
};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, WorkerId};

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub text: String,
}

/// A committed entry.
struct Known {
    /// Of the entry.
    term: u64,
    /// In which it was committed, or a later one: that of the first replica that applied it. An entry
    /// of an earlier term is committed by the first one of the leader's own.
    committed_in: u64,
    data: Bytes,
    at: Duration,
}

/// Committed entries that a shard has lost, by when they were applied first, and when it went on.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    pub shard: ShardId,
    pub from: Duration,
    pub recovered: Duration,
    pub entries: usize,
}

/// The truth about one shard.
#[derive(Default)]
struct Shard {
    /// Leader of each term.
    leaders: BTreeMap<u64, RaftId>,
    committed: BTreeMap<u64, Known>,
    /// State digests by the index of the state.
    digests: BTreeMap<u64, (RaftId, [u8; 16])>,
    /// From an entry of which a record was set aside to the one that says so: who had executed it, and was not
    /// to, has another state there.
    overruled: Vec<std::ops::Range<u64>>,
    is_cloned: bool,
    /// The greatest batch time.
    time_ms: u64,
    /// Where each replica's executor stands.
    applied: BTreeMap<RaftId, u64>,
    /// The last recovery that had a leader: `committed` is its history.
    recovery: u64,
    /// What was applied under a later one before it had a leader: (recovery, replica, index, term).
    early: Vec<(u64, RaftId, u64, u64)>,
}

/// Sees what every replica does.
#[derive(Default)]
pub struct Oracle {
    shards: BTreeMap<ShardId, Shard>,
    /// Records that are committed: (worker, tag), which no worker uses twice.
    records: BTreeSet<(WorkerId, Slot, u64)>,
    /// Every number that a committed entry has as an argument, and so every committed token.
    numbers: BTreeSet<u64>,
    /// For each loss of power, when that machine had last synced everything.
    cuts: Vec<Duration>,
    pub losses: Vec<Loss>,
    pub now: Duration,
    violation: Option<Violation>,
    pub elections: u64,
    /// Replicas whose state is known to be wrong: others must take their places.
    pub spoiled: BTreeSet<RaftId>,
}

impl Oracle {
    /// The first broken promise.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Notes a broken promise.
    pub fn report(&mut self, invariant: &'static str, text: impl Into<String>) {
        if self.violation.is_none() {
            self.violation = Some(Violation { invariant, text: text.into() });
        }
    }

    /// A replica leads: nobody else did in this term, and its log has all that was committed in
    /// earlier terms. (One that wins late, when a later term has its leader already, need not have
    /// what that one committed.) `log` is read only for a term that is new. `recovery` is the replica's.
    pub fn leads(
        &mut self,
        shard: ShardId,
        id: RaftId,
        term: u64,
        recovery: u64,
        log: impl FnOnce() -> BTreeMap<u64, Entry>,
    ) {
        let known = self.shards.entry(shard).or_default();
        match known.leaders.get(&term) {
            // An only copy wins before its vote is stored, and may win that term again after a loss of power.
            Some(first) if *first == id && recovery > known.recovery => {}
            Some(first) if *first == id => return,
            Some(first) => {
                let text = format!("{shard}: replicas {first} and {id} lead in term {term}");
                return self.report("election safety", text);
            }
            None => {}
        }
        known.leaders.insert(term, id);
        self.elections += 1;
        if recovery < known.recovery {
            // By votes of before: it can commit nothing.
            return;
        }
        let log = log();
        if recovery > known.recovery {
            self.recover(shard, recovery, &log);
        }
        let known = self.shards.entry(shard).or_default();
        let Some(start) = log.keys().next().copied() else { return };
        let missing = known.committed.range(start..).find(|(index, entry)| {
            entry.committed_in < term && log.get(index).is_none_or(|own| own.term != entry.term)
        });
        if let Some((index, entry)) = missing {
            let text = format!(
                "{shard}: replica {id} leads term {term} without entry {index}, committed in {}",
                entry.committed_in
            );
            self.report("leader completeness", text);
        }
    }

    /// A machine lost power; everything that was written before `synced_at` is on its disk.
    pub fn power_lost(&mut self, synced_at: Duration) {
        self.cuts.push(synced_at);
    }

    /// The first leader after a loss of power: what was committed and is not in its log is lost, which
    /// may only be what some machine had not synced. What others have applied is not lost.
    fn recover(&mut self, shard: ShardId, recovery: u64, log: &BTreeMap<u64, Entry>) {
        let known = self.shards.entry(shard).or_default();
        known.recovery = recovery;
        let start = log.keys().next().copied().unwrap_or(u64::MAX);
        let is_lost = |index: &u64, entry: &mut Known| {
            log.get(index).is_none_or(|own| own.term != entry.term)
        };
        let lost: Vec<(u64, Known)> = known.committed.extract_if(start.., is_lost).collect();
        let early = std::mem::take(&mut known.early);
        let missing = early.into_iter().find(|(under, _, index, term)| {
            // Who was in an earlier one may have missed this one.
            // The power may have failed when it was committed and nobody had applied it yet.
            let kept = log.get(index).map(|own| own.term);
            *under == recovery
                && kept.or_else(|| Some(known.committed.get(index)?.term)) != Some(*term)
        });
        let batches =
            known.committed.values().rev().filter_map(|e| BatchHeader::decode(&e.data).ok());
        known.time_ms = batches.map(|batch| batch.time_ms).next().unwrap_or(0);
        if let Some((index, _)) = lost.first() {
            known.digests.split_off(index);
        }
        if let Some((_, id, index, _)) = missing {
            let text = format!("{shard}: replica {id} had applied {index}, which is lost");
            self.report("a recovery keeps what anybody knows of", text);
        }
        for (index, entry) in &lost {
            if !self.cuts.iter().any(|synced_at| entry.at >= *synced_at) {
                let text = format!("{shard}: entry {index}, committed at {:?}, is lost", entry.at);
                self.report("only what was not synced is lost", text);
            }
        }
        if let Some(from) = lost.iter().map(|(_, entry)| entry.at).min() {
            let (recovered, entries) = (self.now, lost.len());
            self.losses.push(Loss { shard, from, recovered, entries });
        }
    }

    /// An executor got an entry: committed entries never change, and come in order. `current` is the
    /// replica's term.
    pub fn applied(&mut self, shard: ShardId, id: RaftId, when: (u64, u64), entry: &Committed) {
        let known = self.shards.entry(shard).or_default();
        let before = known.applied.insert(id, entry.index.0);
        if before.is_some_and(|before| entry.index.0 != before + 1) {
            let text = format!("{shard}: replica {id} applies {} after {before:?}", entry.index);
            return self.report("applied in order", text);
        }
        self.note_entry(shard, id, when, entry);
    }

    fn note_entry(
        &mut self,
        shard: ShardId,
        id: RaftId,
        (recovery, current): (u64, u64),
        entry: &Committed,
    ) {
        let at = self.now;
        let known = self.shards.entry(shard).or_default();
        if recovery != known.recovery {
            if recovery > known.recovery {
                known.early.push((recovery, id, entry.index.0, entry.term.0));
            }
            return;
        }
        match known.committed.get(&entry.index.0) {
            Some(Known { term, data, .. }) => {
                if *term != entry.term.0 || *data != entry.data {
                    let text = format!(
                        "{shard}: replica {id} applies another entry at {} (term {}, before {term})",
                        entry.index, entry.term
                    );
                    self.report("state machine safety", text);
                }
            }
            None => {
                let (term, data) = (entry.term.0, entry.data.clone());
                let new = Known { term, committed_in: current, data, at };
                known.committed.insert(entry.index.0, new);
                if entry.kind == EntryKind::Normal {
                    self.note_records(shard, entry);
                }
            }
        }
    }

    fn note_records(&mut self, shard: ShardId, entry: &Committed) {
        let Ok(batch) = BatchHeader::decode(&entry.data) else {
            return self.report("log format", format!("{shard}: entry {}", entry.index));
        };
        let known = self.shards.entry(shard).or_default();
        if let Some(aside) = SetAside::of_entry(&entry.data) {
            // Nothing goes by its time.
            known.overruled.push(aside.index.0..entry.index.0);
        } else if batch.time_ms < known.time_ms {
            let text = format!("{shard}: {} after {}", batch.time_ms, known.time_ms);
            self.report("cluster time is monotone", text);
        } else {
            known.time_ms = batch.time_ms;
        }
    }

    /// Some replica has learnt that this entry is committed.
    pub fn saw_commit(&mut self, shard: ShardId, id: RaftId, when: (u64, u64), entry: &Committed) {
        self.note_entry(shard, id, when, entry);
        let records =
            entry.data.get(BATCH_HEADER_LEN..).filter(|_| entry.kind == EntryKind::Normal);
        let mut records = records.unwrap_or_default();
        let lines =
            records.split(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\r"));
        self.numbers
            .extend(lines.filter_map(|line| str::from_utf8(line).ok()?.parse::<u64>().ok()));
        while let Ok(header) = RecordHeader::decode(records) {
            self.records.insert((header.worker, header.slot, header.seq));
            let len = RECORD_HEADER_LEN + header.body_len as usize;
            records = &records[len.min(records.len())..];
        }
    }

    /// The shard begins with a stored state.
    pub fn cloned(&mut self, shard: ShardId) {
        self.shards.entry(shard).or_default().is_cloned = true;
    }

    /// An executor was given a state to load, which only ever holds what is committed.
    pub fn restored(&mut self, shard: ShardId, id: RaftId, recovery: u64, index: LogIndex) {
        let known = self.shards.entry(shard).or_default();
        // A state without a checkpoint is the empty one, whose index is 1.
        known.applied.insert(id, index.0.max(1));
        if recovery < known.recovery {
            return;
        }
        let newest = known.committed.keys().next_back().copied().unwrap_or(0);
        let first = if known.is_cloned { StoredState::ORIGIN } else { StoredState::GENESIS };
        if index.0 > newest.max(first.0) {
            let text = format!("{shard}: replica {id} loads {index}, committed is {newest}");
            self.report("a checkpoint holds what is committed", text);
        }
    }

    /// A replica's process ended; it will begin anew.
    pub fn forget(&mut self, id: RaftId) {
        for shard in self.shards.values_mut() {
            shard.applied.remove(&id);
        }
    }

    /// A replica's state after `index`.
    pub fn digest(
        &mut self,
        shard: ShardId,
        id: RaftId,
        recovery: u64,
        index: LogIndex,
        digest: [u8; 16],
    ) {
        if self.spoiled.contains(&id) {
            return;
        }
        let known = self.shards.entry(shard).or_default();
        let overruled = known.overruled.iter().any(|entries| entries.contains(&index.0));
        if recovery != known.recovery || overruled {
            return;
        }
        let first = *known.digests.entry(index.0).or_insert((id, digest));
        if first.1 != digest {
            let text = format!("{shard}: replicas {} and {id} differ after entry {index}", first.0);
            self.report("equal states at equal index", text);
        }
    }

    /// A client is shown this token as an element of a list.
    pub fn shown(&mut self, token: u64) {
        if !self.numbers.contains(&token) {
            self.report("no read of what is not committed", format!("a client has seen {token}"));
        }
    }

    /// A node answers a write with its result.
    pub fn replied(&mut self, &RecordHeader { worker, slot, seq, tag, .. }: &RecordHeader) {
        if !self.records.contains(&(worker, slot, seq)) {
            let text = format!("{worker} got an answer for {tag:#x}, which nobody committed");
            self.report("no reply without commit", text);
        }
    }

    /// Whether some replica's state after `index` was seen.
    pub fn has_digest(&self, shard: ShardId, index: LogIndex) -> bool {
        self.shards.get(&shard).is_some_and(|known| known.digests.contains_key(&index.0))
    }

    /// The states in which some replica was seen: index, digest, and the shard's time if no later entry has it too.
    pub fn states(&self, shard: ShardId) -> Vec<(u64, [u8; 16], Option<u64>)> {
        let Some(known) = self.shards.get(&shard) else { return Vec::new() };
        let time = |entry: &Known| {
            let batch = BatchHeader::decode(&entry.data).ok();
            batch.filter(|_| SetAside::of_entry(&entry.data).is_none()).map(|batch| batch.time_ms)
        };
        let states = known
            .digests
            .iter()
            .filter(|(index, _)| !known.overruled.iter().any(|entries| entries.contains(index)));
        let states = states.map(|(index, (_, digest))| {
            let next = known.committed.range(index + 1..).find_map(|(_, entry)| time(entry));
            (
                *index,
                *digest,
                known.committed.get(index).and_then(time).filter(|own| Some(*own) != next),
            )
        });
        states.collect()
    }

    /// Whether this entry is part of the shard's history, and was not lost or overruled.
    pub fn stands(&self, shard: ShardId, index: u64, term: u64) -> bool {
        self.shards.get(&shard).is_some_and(|known| {
            known.committed.get(&index).is_some_and(|entry| entry.term == term)
                && !known.overruled.iter().any(|entries| entries.contains(&index))
        })
    }

    /// Committed entries of a shard.
    pub fn committed(&self, shard: ShardId) -> u64 {
        self.shards
            .get(&shard)
            .map_or(0, |shard| shard.committed.keys().next_back().copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::ids::Term;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn committed(index: u64, term: u64) -> Committed {
        let (term, index) = (Term(term), LogIndex(index));
        let data = Bytes::from_static(b"x");
        Committed { term, index, kind: EntryKind::Membership, data, recovery: 0 }
    }

    fn log(entries: &[(u64, u64)]) -> BTreeMap<u64, Entry> {
        let entry = |(index, term): &(u64, u64)| {
            (*index, Entry { index: *index, term: *term, ..Entry::default() })
        };
        entries.iter().map(entry).collect()
    }

    fn broken(oracle: &Oracle) -> Option<&'static str> {
        oracle.violation().map(|violation| violation.invariant)
    }

    #[test]
    fn a_leader_has_what_earlier_terms_committed() {
        let mut oracle = Oracle::default();
        oracle.applied(SHARD, RaftId(1), (0, 3), &committed(7, 3));
        oracle.leads(SHARD, RaftId(2), 4, 0, || log(&[(6, 2), (7, 3)]));
        assert_eq!(broken(&oracle), None);
        oracle.leads(SHARD, RaftId(3), 5, 0, || log(&[(6, 2)]));
        assert_eq!(broken(&oracle), Some("leader completeness"));
    }

    /// Seed 109046: an entry of term 3 was committed by the leader of term 5; then the votes of term 4
    /// arrived, which a cut had held back.
    #[test]
    fn who_wins_an_old_term_late_need_not_have_what_a_later_one_committed() {
        let mut oracle = Oracle::default();
        oracle.leads(SHARD, RaftId(3), 5, 0, || log(&[(6, 2), (7, 3), (8, 5)]));
        oracle.applied(SHARD, RaftId(3), (0, 5), &committed(7, 3));
        oracle.leads(SHARD, RaftId(2), 4, 0, || log(&[(6, 2)]));
        assert_eq!(broken(&oracle), None);
    }

    #[test]
    fn a_term_has_one_leader() {
        let mut oracle = Oracle::default();
        oracle.leads(SHARD, RaftId(1), 2, 0, BTreeMap::new);
        oracle.leads(SHARD, RaftId(2), 2, 0, BTreeMap::new);
        assert_eq!(broken(&oracle), Some("election safety"));
    }

    #[test]
    fn a_recovery_may_lose_only_what_a_machine_had_not_synced() {
        for (synced_at, expected) in [(5, None), (7, Some("only what was not synced is lost"))] {
            let mut oracle = Oracle::default();
            for (index, second) in [(7, 4), (8, 6)] {
                oracle.now = Duration::from_secs(second);
                oracle.applied(SHARD, RaftId(1), (0, 3), &committed(index, 3));
            }
            oracle.power_lost(Duration::from_secs(synced_at));
            oracle.leads(SHARD, RaftId(2), 4, 1, || log(&[(6, 2), (7, 3)]));
            assert_eq!(broken(&oracle), expected);
            assert_eq!(oracle.losses[0].from, Duration::from_secs(6));
            assert_eq!(oracle.committed(SHARD), 7);
        }
    }
}
