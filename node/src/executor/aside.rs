//! Records that are not executed: because the log sets them aside, or because this replica fears them
//! (`crate::mark`) and nothing is decided yet. In that case it stands still before the entry and keeps what
//! comes, until the group decides (`consensus_loop/impasse.rs`).

use super::Executor;
use crate::core::hosting;
use crate::mark::{Mark, Note, Place};
use crate::messages::{HostEvent, ToConsensus};
use crate::shard_shared::Standstill;
use bytes::Bytes;
use holdfast_consensus::Committed;
use holdfast_engine::replay;
use holdfast_proto::acl;
use holdfast_proto::command;
use holdfast_proto::frame::{BatchHeader, RecordHeader, RecordOp, SetAside, sets_aside};
use holdfast_proto::ids::{LogIndex, WorkerId};
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// What a client is told. Not one of the errors after which libraries try again by themselves.
pub(super) const REFUSED: &str =
    "ERR This command was not executed: it ended the processes that tried to";
pub(super) const REFUSED_EXEC: &str =
    "EXECABORT Transaction discarded: it ended the processes that tried to execute it";
const REFUSED_REST: &str =
    "ERR This command was not executed: it was under way with several that ended processes";

/// Entries kept while standing still. Beyond that they are read from the log again.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What is known of an entry that is not simply applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The record that ended the process.
    feared: Option<u32>,
    /// What is not to be executed, and the entry that says so.
    refused: Option<(u32, LogIndex)>,
    /// It was applied that way.
    heeded: bool,
    /// By a former process of this replica, which told the operator if it was to.
    old: bool,
}

/// How the next entry is to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Plain,
    /// It was being applied when a process ended; perhaps by chance.
    Alone,
    /// Without this record, or without any ([`Place::ALL`]).
    Without(u32),
    /// Not at all, before it is decided about this place.
    Not(Place),
}

impl Treatment {
    /// Whether record `number` is to be answered with an error.
    pub(super) fn refuses(self, number: u32) -> bool {
        matches!(self, Self::Without(record) if record == number || record == Place::ALL)
    }
}

/// What a log entry that sets something aside means to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// As it has acted.
    Heeded,
    /// It had executed what it should not have.
    Late,
}

/// All entries that are not simply applied.
#[derive(Debug, Default)]
pub(super) struct Aside {
    known: BTreeMap<LogIndex, Known>,
    /// Entries that say [`SetAside::REST`]: from which one on, and whether that was known in time.
    rests: BTreeMap<LogIndex, (LogIndex, Verdict)>,
    /// Likewise those that put a backlog off, with its first record.
    backlogs: BTreeMap<LogIndex, (Place, Verdict)>,
    suspect: Option<LogIndex>,
}

impl Aside {
    /// What the last process left, for a replica that goes on after `applied`.
    fn new(suspect: Option<LogIndex>, notes: &[Note], applied: LogIndex) -> Self {
        let mut aside = Self { suspect, ..Self::default() };
        for note in notes.iter().filter(|note| note.place.index > applied) {
            match note.decided_at {
                None => aside.fear(note.place),
                Some(at) => aside.decide(note.place, at),
            }
        }
        for known in aside.known.values_mut() {
            known.old = known.refused.is_some();
        }
        aside
    }

    fn fear(&mut self, place: Place) {
        let known = self.known.entry(place.index).or_default();
        let same = known.feared.is_none_or(|record| record == place.record);
        known.feared = Some(if same { place.record } else { Place::ALL });
    }

    fn decide(&mut self, place: Place, at: LogIndex) {
        if let Some(first) = place.backlog_from() {
            self.backlogs.entry(at).or_insert((first, Verdict::Heeded));
            return;
        }
        if place.record == SetAside::REST {
            self.rests.entry(at).or_insert((place.index, Verdict::Heeded));
            return;
        }
        let known = self.known.entry(place.index).or_default();
        // A second record of one entry: then none of them is executed.
        let same = known.refused.is_none_or(|(record, _)| record == place.record);
        known.old = false;
        // A replay meets the first decision again when a later one is known already.
        let at = known.refused.map_or(at, |(_, last)| last.max(at));
        known.refused = Some((if same { place.record } else { Place::ALL }, at));
    }

    /// What entry `at` says is learnt when it is too late. The replica goes on until there: it may stand still before.
    fn miss(&mut self, place: Place, at: LogIndex) {
        if place.record == SetAside::REST {
            self.rests.entry(at).or_insert((place.index, Verdict::Late));
        } else if let Some(first) = place.backlog_from() {
            self.backlogs.entry(at).or_insert((first, Verdict::Late));
        }
    }

    pub(super) fn treatment_of(&self, entry: &Committed) -> Treatment {
        self.treatment(entry.index, |record| is_clients(entry, record))
    }

    fn treatment(&self, index: LogIndex, is_clients: impl FnOnce(u32) -> bool) -> Treatment {
        let known = self.known.get(&index).copied().unwrap_or_default();
        let refused = known.refused.map(|(record, _)| record);
        let is_skipped = |record| {
            let record = if record == Place::ALL { 0 } else { record };
            self.is_in_rest(index) || self.is_put_off(Place { index, record })
        };
        let feared = known.feared.filter(|record| !(is_skipped(*record) && is_clients(*record)));
        match (feared, refused) {
            (Some(feared), None) => Treatment::Not(Place { index, record: feared }),
            // It ended the process without that record as well.
            (Some(feared), Some(refused)) if feared != refused && refused != Place::ALL => {
                Treatment::Not(Place { index, record: Place::ALL })
            }
            (_, Some(refused)) => Treatment::Without(refused),
            (None, None) if self.suspect == Some(index) => Treatment::Alone,
            (None, None) => Treatment::Plain,
        }
    }

    /// Whether no client's record of this entry is to be executed.
    pub(super) fn is_in_rest(&self, index: LogIndex) -> bool {
        self.rests.iter().any(|(at, (first, _))| (*first..*at).contains(&index))
    }

    /// Whether a client's command in this place is put off.
    #[inline]
    pub(super) fn is_put_off(&self, place: Place) -> bool {
        !self.backlogs.is_empty()
            && self.backlogs.iter().any(|(at, (first, _))| *first <= place && place.index < *at)
    }

    pub(super) fn is_suspect(&self, index: LogIndex) -> bool {
        self.suspect == Some(index)
    }

    fn is_new(&self, index: LogIndex) -> bool {
        self.known.get(&index).is_some_and(|known| !known.old)
    }

    fn applied(&mut self, index: LogIndex) {
        if self.suspect.is_some_and(|suspect| suspect <= index) {
            self.suspect = None;
        }
        if let Some(known) = self.known.get_mut(&index) {
            known.heeded = known.refused.is_some();
        }
    }

    /// The entry `at` is applied, which sets a record of entry `index` aside.
    fn heed(&mut self, index: LogIndex, at: LogIndex) -> Verdict {
        let known = self.known.get(&index).copied().unwrap_or_default();
        if known.refused.is_some_and(|(_, last)| last <= at) {
            self.known.remove(&index);
        }
        if known.heeded { Verdict::Heeded } else { Verdict::Late }
    }

    /// The entry `at` is applied, which says [`SetAside::REST`] or puts a backlog off.
    fn heed_rest(&mut self, at: LogIndex) -> Verdict {
        let rest = self.rests.remove(&at).map(|(_, verdict)| verdict);
        let backlog = self.backlogs.remove(&at).map(|(_, verdict)| verdict);
        rest.or(backlog).unwrap_or(Verdict::Late)
    }

    /// A state that has refused a record before it came to the entry that says so.
    pub(super) fn is_ahead(&self, applied: LogIndex) -> bool {
        self.known.values().any(|known| known.heeded)
            || self.is_in_rest(applied)
            || self.is_put_off(Place { index: applied, record: Place::ALL })
    }

    /// The state is another one, as of `index`.
    fn restored(&mut self, index: LogIndex) {
        self.known = self.known.split_off(&LogIndex(index.0 + 1));
        self.rests.retain(|_, (first, _)| *first > index);
        self.backlogs.retain(|_, (first, _)| first.index > index);
        self.suspect = self.suspect.filter(|suspect| *suspect > index);
    }
}

/// What came while a replica stands still.
#[derive(Default)]
pub(super) struct Kept {
    entries: Vec<Committed>,
    /// The index of the last one that came.
    last: LogIndex,
    bytes: usize,
    /// There was too much.
    incomplete: bool,
}

impl Kept {
    fn add(&mut self, entries: impl IntoIterator<Item = Committed>) {
        for entry in entries {
            self.last = entry.index;
            self.bytes += entry.data.len() + size_of::<Committed>();
            // The first is what it stands still before.
            if self.bytes <= KEPT_BYTES_MAX || self.entries.is_empty() {
                self.entries.push(entry);
            } else {
                self.incomplete = true;
            }
        }
    }
}

impl Executor {
    pub(super) fn open_mark(mark: &Mark, applied: LogIndex) -> Aside {
        Aside::new(mark.suspect(), &mark.notes(), applied)
    }

    /// Learns what entries that just came say about earlier ones.
    pub(super) fn look_ahead(&mut self, entries: &[Committed]) {
        for entry in entries.iter().filter(|entry| sets_aside(&entry.data)) {
            let Some(SetAside { index, record }) = SetAside::of_entry(&entry.data) else {
                continue;
            };
            let place = Place { index, record };
            // Also for the next process, which may come to that record long before this entry.
            self.mark.note(Note { place, decided_at: Some(entry.index) });
            if index > self.applied {
                self.aside.decide(place, entry.index);
            } else if entry.index > self.applied {
                self.aside.miss(place, entry.index);
            }
        }
    }

    /// The same in the middle of a turn, of a backlog. `in_time`: none of it was executed.
    pub(super) fn learn_of_backlog(&mut self, first: Place, at: LogIndex, in_time: bool) {
        let SetAside { index, record } = SetAside::backlog(first.index, first.record);
        let place = Place { index, record };
        self.mark.note(Note { place, decided_at: Some(at) });
        if in_time { self.aside.decide(place, at) } else { self.aside.miss(place, at) }
    }

    /// Entries to apply now: with those kept before them, or none if it stands still.
    pub(super) fn take_up(&mut self, entries: Vec<Committed>) -> Vec<Committed> {
        let Some(mut kept) = self.kept.take() else { return entries };
        kept.add(entries);
        let next = kept.entries.first().map_or(LogIndex(0), |entry| entry.index);
        let is_clients = |record| kept.entries.first().is_some_and(|it| is_clients(it, record));
        if let Treatment::Not(place) = self.aside.treatment(next, is_clients) {
            let of_clients = is_clients(place.record);
            let standstill = Standstill { place, seen: kept.last, lost: false, of_clients };
            self.shared.publish_standstill(Some(standstill));
            self.kept = Some(kept);
            return Vec::new();
        }
        self.shared.publish_standstill(None);
        if kept.incomplete {
            self.begin_again(next, "what came in between has to be read again");
            return Vec::new();
        }
        kept.entries
    }

    /// What waits while it stands still.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn kept_entries(&self) -> &[Committed] {
        self.kept.as_ref().map_or(&[], |kept| &kept.entries)
    }

    /// Does not go on before it is decided about `place`.
    pub(super) fn stand_still(
        &mut self,
        place: Place,
        next: Committed,
        rest: impl IntoIterator<Item = Committed>,
    ) {
        let shard = self.shared.shard;
        tracing::error!(%shard, index = %place.index, record = place.record, "this record has ended the process: it is not tried again");
        let (mut kept, of_clients) = (Kept::default(), is_clients(&next, place.record));
        kept.add(std::iter::once(next));
        kept.add(rest);
        let standstill = Standstill { place, seen: kept.last, lost: false, of_clients };
        self.shared.publish_standstill(Some(standstill));
        self.kept = Some(kept);
    }

    /// Applies an entry that is not like others.
    pub(super) fn apply_with_care(&mut self, entry: &Committed, treatment: Treatment) {
        // Also if another record of it is refused already.
        if self.aside.is_suspect(entry.index) {
            let node = std::sync::Arc::clone(&self.node);
            let _alone = node.trial.enter();
            self.mark.try_alone();
            self.apply_entry(entry, treatment);
            if !self.torn {
                self.mark.acquit();
            }
        } else {
            self.apply_entry(entry, treatment);
        }
        self.aside.applied(entry.index);
    }

    /// An entry that sets a record aside: was it executed here?
    pub(super) fn heed(&mut self, entry: &Committed) {
        let Some(SetAside { index, record }) = SetAside::of_entry(&entry.data) else { return };
        let verdict =
            if record == SetAside::REST || (Place { index, record }).backlog_from().is_some() {
                self.aside.heed_rest(entry.index)
            } else {
                self.aside.heed(index, entry.index)
            };
        if (Place { index, record }).backlog_from().is_some() {
            // Later decisions are about later entries.
            self.doubt(LogIndex(0));
        } else {
            self.checkpoint.want_behind(entry.index);
        }
        if verdict == Verdict::Late {
            self.begin_again(index, "it had executed a record that is quarantined");
        }
    }

    pub(super) fn forget_before(&mut self, index: LogIndex) {
        self.aside.restored(index);
        (self.kept, self.lost) = (None, false);
        self.shared.publish_standstill(None);
    }

    /// This state is given up. The next one comes from the checkpoint and the log. If the checkpoint is not from
    /// before entry `index`, the replica only keeps the log and votes, until another one takes its place: the
    /// others may need it for a majority.
    fn begin_again(&mut self, index: LogIndex, reason: &str) {
        let (shard, raft_id) = (self.shared.shard, self.shared.raft_id);
        tracing::warn!(%shard, %index, reason, "the replica begins again");
        if self.checkpoint.last_index() >= index {
            self.lost = true;
            self.checkpoint.abort(&mut self.engine);
            let place = Place { index, record: Place::ALL };
            let standstill =
                Standstill { place, seen: self.applied, lost: true, of_clients: false };
            return self.shared.publish_standstill(Some(standstill));
        }
        self.stopped = true;
        let told = hosting::Input::BeginAgain { shard, raft_id, hand_over: false };
        self.node.consensus.send(ToConsensus::Tell(HostEvent::Replica(told)));
    }

    /// Ends within a record, and leaves the mark as a process would that ends for it. The consensus loop sees to the rest.
    #[cold]
    pub(super) fn break_off(&mut self, place: Place, went_first: bool) {
        let shard = self.shared.shard;
        tracing::error!(%shard, index = %place.index, record = place.record, "a record is aborted: the replica begins again");
        (self.torn, self.stopped) = (true, true);
        crate::allocator::spill::abandon_entry();
        self.mark.blame_for_slowness(self.shared.overdue.has_read());
        // To free the data is another thing to the watchdog.
        self.mark.turn();
        self.shared.attempt.break_off(went_first);
    }

    pub(super) fn refuse_with_rest(&mut self, batch: &BatchHeader, header: &RecordHeader) {
        self.engine.refuse(batch, header, REFUSED_REST, &mut self.outcomes);
    }

    pub(super) fn refuse(
        &mut self,
        batch: &BatchHeader,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
    ) {
        let error = if header.op == RecordOp::Exec { REFUSED_EXEC } else { REFUSED };
        self.engine.refuse(batch, header, error, &mut self.outcomes);
        // One replica tells, once.
        if self.shared.is_leader() && self.aside.is_new(place.index) {
            let event = HostEvent::SetAside {
                shard: self.shared.shard,
                place,
                text: describe(header, body),
                record: Bytes::copy_from_slice(body),
            };
            self.node.consensus.send(ToConsensus::Tell(event));
        }
    }
}

/// Whether a record of this entry, or all ([`Place::ALL`]), came from clients.
fn is_clients(entry: &Committed, number: u32) -> bool {
    let Ok((_, mut records)) = replay::records(entry.index.0, &entry.data) else { return false };
    records.all(|record| {
        record.is_ok_and(|record| {
            record.header.worker != WorkerId::SHARD
                || ![record.number, Place::ALL].contains(&number)
        })
    })
}

/// What an operator may know of a record: no keys and no values.
pub(super) fn describe(header: &RecordHeader, body: &[u8]) -> String {
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    let what = if header.worker == WorkerId::SHARD {
        format!("a record of the shard's own ({:?})", header.op)
    } else if header.op == RecordOp::Command && parse_array(body, &mut args).is_ok() {
        let (_, args) = acl::split_caller(&args);
        let command = args.first().and_then(|name| command::lookup(name));
        let name = command.map_or("an unknown command", |command| command.name);
        format!("{} with {} arguments", name.to_uppercase(), args.len().saturating_sub(1))
    } else {
        format!("a record of the kind {:?}", header.op)
    };
    let pause = match header.op {
        RecordOp::Expire | RecordOp::ExpireFields => " (no expired key is freed for ten minutes)",
        RecordOp::Evict => " (no key of it is evicted for ten minutes; writes may get OOM)",
        _ => "",
    };
    format!("{what}, {} bytes, hash slot {}{pause}", body.len(), header.slot.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(index: u64, record: u32) -> Place {
        Place { index: LogIndex(index), record }
    }

    fn note(index: u64, record: u32, decided_at: Option<u64>) -> Note {
        Note { place: place(index, record), decided_at: decided_at.map(LogIndex) }
    }

    #[test]
    fn what_is_feared_waits_for_a_decision() {
        let notes = [note(7, 1, None), note(9, 2, None), note(4, 0, None)];
        let mut aside = Aside::new(Some(LogIndex(8)), &notes, LogIndex(5));
        assert_eq!(
            aside.treatment(LogIndex(4), |_| true),
            Treatment::Plain,
            "it is in the checkpoint"
        );
        assert_eq!(aside.treatment(LogIndex(6), |_| true), Treatment::Plain);
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Not(place(7, 1)));
        assert_eq!(aside.treatment(LogIndex(8), |_| true), Treatment::Alone);
        aside.decide(place(7, 1), LogIndex(12));
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Without(1));
        assert!(
            aside.treatment(LogIndex(7), |_| true).refuses(1)
                && !aside.treatment(LogIndex(7), |_| true).refuses(0)
        );
        aside.applied(LogIndex(7));
        assert!(aside.is_ahead(LogIndex(7)), "no checkpoint now");
        assert_eq!(aside.heed(LogIndex(7), LogIndex(12)), Verdict::Heeded);
        assert!(!aside.is_ahead(LogIndex(7)));
        aside.applied(LogIndex(8));
        assert_eq!(aside.treatment(LogIndex(8), |_| true), Treatment::Plain);
    }

    #[test]
    fn an_entry_that_still_ends_the_process_is_set_aside_as_a_whole() {
        let notes = [note(7, 1, None), note(7, 1, Some(12)), note(7, 3, None)];
        let mut aside = Aside::new(None, &notes, LogIndex(5));
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Not(place(7, Place::ALL)));
        aside.decide(place(7, Place::ALL), LogIndex(14));
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Without(Place::ALL));
        aside.applied(LogIndex(7));
        assert_eq!(aside.heed(LogIndex(7), LogIndex(12)), Verdict::Heeded);
        assert!(aside.is_ahead(LogIndex(7)), "the second decision is still to come");
        assert_eq!(aside.heed(LogIndex(7), LogIndex(14)), Verdict::Heeded);
        assert!(aside.known.is_empty());
    }

    #[test]
    fn a_replay_does_not_forget_the_second_decision_over_the_first() {
        let notes = [note(7, 1, Some(12)), note(7, Place::ALL, Some(14))];
        let mut aside = Aside::new(None, &notes, LogIndex(5));
        aside.decide(place(7, 1), LogIndex(12));
        aside.applied(LogIndex(7));
        assert_eq!([12, 14].map(|at| aside.heed(LogIndex(7), LogIndex(at))), [Verdict::Heeded; 2]);
    }

    #[test]
    fn the_rest_reaches_up_to_the_entry_that_says_so() {
        let notes = [note(7, 1, None), note(9, 0, None), note(7, SetAside::REST, Some(12))];
        let mut aside = Aside::new(None, &notes, LogIndex(5));
        assert_eq!(
            [6, 7, 11, 12].map(|at| aside.is_in_rest(LogIndex(at))),
            [false, true, true, false]
        );
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Plain);
        assert_eq!(aside.treatment(LogIndex(9), |_| false), Treatment::Not(place(9, 0)), "its own");
        assert!(!aside.is_ahead(LogIndex(6)) && aside.is_ahead(LogIndex(11)));
        aside.miss(place(7, SetAside::REST), LogIndex(12));
        assert_eq!(aside.heed_rest(LogIndex(12)), Verdict::Heeded, "the entry came twice");
        let mut beyond = Aside::new(None, &notes, LogIndex(8));
        beyond.miss(place(7, SetAside::REST), LogIndex(12));
        assert_eq!(beyond.treatment(LogIndex(9), |_| true), Treatment::Plain);
        assert_eq!(beyond.heed_rest(LogIndex(12)), Verdict::Late);
    }

    #[test]
    fn a_backlog_reaches_from_its_record_to_the_entry_that_says_so() {
        let backlog = SetAside::backlog(LogIndex(7), 2).record;
        let notes = [note(7, 1, None), note(9, 0, None), note(7, backlog, Some(12))];
        let mut aside = Aside::new(None, &notes, LogIndex(5));
        let places = [place(7, 1), place(7, 2), place(11, 0), place(12, 0)];
        assert_eq!(places.map(|at| aside.is_put_off(at)), [false, true, true, false]);
        assert_eq!(aside.treatment(LogIndex(7), |_| true), Treatment::Not(place(7, 1)));
        assert_eq!(aside.treatment(LogIndex(9), |_| true), Treatment::Plain);
        assert_eq!([6, 7, 11].map(|at| aside.is_ahead(LogIndex(at))), [false, true, true]);
        aside.miss(place(7, backlog), LogIndex(12));
        assert_eq!(aside.heed_rest(LogIndex(12)), Verdict::Heeded, "it was learnt twice");
        aside.miss(place(7, backlog), LogIndex(12));
        assert_eq!(aside.heed_rest(LogIndex(12)), Verdict::Late);
    }

    #[test]
    fn the_entry_that_is_feared_is_kept_however_long_it_is() {
        let entry = |index, len| Committed {
            index: LogIndex(index),
            term: holdfast_proto::ids::Term(1),
            kind: holdfast_consensus::EntryKind::Normal,
            data: vec![0; len].into(),
            recovery: 0,
        };
        let mut kept = Kept::default();
        kept.add([entry(7, KEPT_BYTES_MAX + 1), entry(8, 1)]);
        assert!(kept.entries.len() == 1 && kept.entries[0].index == LogIndex(7) && kept.incomplete);
    }

    #[test]
    fn who_has_executed_it_finds_out() {
        let mut aside = Aside::default();
        assert_eq!(aside.heed(LogIndex(7), LogIndex(12)), Verdict::Late);
        let mut aside = Aside::new(None, &[note(7, 0, None)], LogIndex(5));
        aside.restored(LogIndex(7));
        assert!(aside.known.is_empty());
    }

    #[test]
    fn an_operator_reads_what_it_was_and_no_data() {
        let mut body = Vec::new();
        let words: [&[u8]; 3] = [b"set", b"secret-key", b"secret-value"];
        holdfast_proto::resp::encode::command(&mut body, words.into_iter());
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 0,
            slot: holdfast_proto::slot::Slot::of_key(b"secret-key"),
            worker: WorkerId(3),
            seq: 1,
            first_unacked: 1,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        let text = describe(&header, &body);
        assert!(text.starts_with("SET with 2 arguments") && !text.contains("secret"), "{text}");
    }
}
