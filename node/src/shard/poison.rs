//! The crash-loop guard for a *poison entry*: one that its primary has executed, and that crashes whoever applies it.
//!
//! A replica *stalls* before such an entry: it stores the log and votes, but applies nothing. While another replica
//! serves, the sentinels rebuild it. Otherwise an operator can have the record skipped (`raft/group/stall.rs`).
//! That decision is a later entry of the log, so replicas keep it in their [marker](crate::storage::marker) and replay.

use crate::storage::marker::{Marker, Position, Skip};
use holdfast_consensus::Committed;
use holdfast_proto::frame::SetAside;
use holdfast_proto::ids::LogIndex;

/// How an entry is to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Apply,
    /// Without this record, or without any ([`Position::ALL`]).
    Skip(u32),
    Stall(Position),
}

pub(super) struct Guard {
    marker: Marker,
    /// The decisions that the state has followed, and whose own entries it has not reached.
    followed: Vec<Skip>,
}

impl Guard {
    pub(super) fn new(marker: Marker) -> Self {
        Self { marker, followed: Vec::new() }
    }

    /// Learns the decisions among entries that have just been committed.
    pub(super) fn look_ahead(&self, entries: &[Committed]) {
        entries.iter().filter_map(skip_in).for_each(|skip| self.marker.add_skip(skip));
    }

    #[inline]
    pub(super) fn treatment(&self, index: LogIndex) -> Treatment {
        // With two records of an entry, all of them are skipped.
        let records = self.skips_of(index).map(|skip| skip.position.record);
        let skipped = records.reduce(|_, _| Position::ALL);
        let poison = self.marker.poison().filter(|poison| poison.index == index);
        match (poison, skipped) {
            (Some(poison), None) => Treatment::Stall(poison),
            (Some(poison), Some(record)) if ![poison.record, Position::ALL].contains(&record) => {
                Treatment::Stall(Position { index, record: Position::ALL })
            }
            (_, Some(record)) => Treatment::Skip(record),
            (None, None) => Treatment::Apply,
        }
    }

    /// The entry was applied with [`Treatment::Skip`].
    pub(super) fn note_skipped(&mut self, index: LogIndex) {
        let skips: Vec<Skip> = self.skips_of(index).collect();
        self.followed.extend(skips);
    }

    /// The state reaches the entry of a decision. Returns whether it is without that record.
    pub(super) fn reach(&mut self, skip: Skip) -> bool {
        let is_repeated = self
            .skips_of(skip.position.index)
            .any(|first| first.position == skip.position && first.decided_at < skip.decided_at);
        self.followed.extract_if(.., |it| *it == skip).count() > 0 || is_repeated
    }

    /// Whether the state must not be saved: whoever loaded it would take the skipped record for applied.
    pub(super) fn is_before_decision(&self) -> bool {
        !self.followed.is_empty()
    }

    /// A checkpoint has replaced the state.
    pub(super) fn reset(&mut self) {
        self.followed.clear();
    }

    fn skips_of(&self, index: LogIndex) -> impl Iterator<Item = Skip> {
        self.marker.skips().filter(move |skip| skip.position.index == index)
    }
}

/// The decision, if the entry is one.
#[inline]
pub(super) fn skip_in(entry: &Committed) -> Option<Skip> {
    let SetAside { index, record } = SetAside::of_entry(&entry.data)?;
    Some(Skip { position: Position { index, record }, decided_at: entry.index })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::marker::judge;

    const INDEX: LogIndex = LogIndex(7);

    fn skip(record: u32, decided_at: u64) -> Skip {
        Skip { position: Position { index: INDEX, record }, decided_at: LogIndex(decided_at) }
    }

    fn crash_at(marker: &Marker, record: u32) {
        marker.set_applying(Some(Position { index: INDEX, record }));
        marker.blame();
        judge(std::slice::from_ref(marker));
    }

    #[test]
    fn a_poison_record_stalls_until_it_is_skipped() {
        let mut guard = Guard::new(Marker::in_memory());
        crash_at(&guard.marker, 1);
        assert_eq!(guard.treatment(LogIndex(6)), Treatment::Apply);
        assert_eq!(guard.treatment(INDEX), Treatment::Stall(skip(1, 0).position));
        guard.marker.add_skip(skip(1, 12));
        assert_eq!(guard.treatment(INDEX), Treatment::Skip(1));
        guard.note_skipped(INDEX);
        assert!(guard.is_before_decision());
        assert!(guard.reach(skip(1, 12)) && !guard.is_before_decision());
        assert!(guard.reach(skip(1, 15)), "an operator may ask twice");
    }

    #[test]
    fn an_entry_that_still_crashes_is_skipped_as_a_whole() {
        let mut guard = Guard::new(Marker::in_memory());
        guard.marker.add_skip(skip(1, 12));
        crash_at(&guard.marker, 3);
        assert_eq!(guard.treatment(INDEX), Treatment::Stall(skip(Position::ALL, 0).position));
        guard.marker.add_skip(skip(Position::ALL, 14));
        assert_eq!(guard.treatment(INDEX), Treatment::Skip(Position::ALL));
        guard.note_skipped(INDEX);
        assert!(guard.reach(skip(1, 12)) && guard.is_before_decision());
        assert!(guard.reach(skip(Position::ALL, 14)) && !guard.is_before_decision());
    }

    #[test]
    fn a_replica_that_has_applied_the_record_finds_out() {
        let mut guard = Guard::new(Marker::in_memory());
        guard.marker.add_skip(skip(1, 12));
        assert!(!guard.reach(skip(1, 12)));
    }
}
