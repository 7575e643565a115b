//! A read over several shards whose keys change all the time would never find them unchanged. So it may *hold* the
//! primary, which then applies nothing until the read's second round; the log and other reads go on.
//!
//! To everybody else that is an executor which is slow for a moment. No answer depends on a hold, so it may end at
//! any time.

use crate::shard::Executor;
use crate::shared::messages::ToExecutor;
use holdfast_consensus::Committed;
use holdfast_platform::clock;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::snapshot_read::{Step, Trailer};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Default)]
pub(in crate::shard) struct Holds {
    /// When each reader's ends.
    ends: BTreeMap<(WorkerId, u32), Instant>,
    /// Entries that wait, and since when the first of them does.
    deferred: Option<(Instant, Vec<Committed>)>,
}

impl Holds {
    /// A step of a read was answered.
    pub(in crate::shard) fn note(&mut self, now: Instant, worker: WorkerId, trailer: Trailer) {
        if trailer.step == Step::Validate {
            self.ends.remove(&(worker, trailer.reader));
        } else if trailer.hold_ms > 0 {
            // Readers that overlap do not add up their times: writes would starve.
            let since = self.deferred.as_ref().map_or(now, |(since, _)| *since);
            let end = since + Duration::from_millis(trailer.hold_ms.into());
            self.ends.insert((worker, trailer.reader), end);
        }
    }

    #[inline]
    pub(in crate::shard) fn is_active(&self) -> bool {
        !self.ends.is_empty() || self.deferred.is_some()
    }

    /// When the last one ends by itself.
    pub(in crate::shard) fn deadline(&self) -> Option<Instant> {
        self.ends.values().copied().max()
    }

    /// The time of all holds counts from the first call.
    pub(in crate::shard) fn defer(&mut self, now: Instant, entries: Vec<Committed>) {
        self.deferred.get_or_insert_with(|| (now, Vec::new())).1.extend(entries);
    }

    fn is_over(&mut self, now: Instant) -> bool {
        self.ends.retain(|_, end| now < *end);
        self.ends.is_empty()
    }
}

impl Executor {
    /// In place of [`Executor::handle`] while there are holds.
    pub(in crate::shard) fn handle_held(&mut self, input: ToExecutor) {
        match input {
            ToExecutor::Committed(entries) => self.reads.holds.defer(clock::instant(), entries),
            ToExecutor::Reads(_) | ToExecutor::Execute(_) | ToExecutor::MoveSlots(..) => {
                self.handle(input)
            }
            // The others may count on the entries before them.
            _ => {
                self.end_holds();
                self.handle(input);
            }
        }
        self.expire_holds();
    }

    #[inline]
    pub(in crate::shard) fn expire_holds(&mut self) {
        if self.reads.holds.is_active() && self.reads.holds.is_over(clock::instant()) {
            self.end_holds();
        }
    }

    fn end_holds(&mut self) {
        if let Some((_, entries)) = std::mem::take(&mut self.reads.holds).deferred {
            self.apply(entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_waits_no_longer_than_one_hold_however_many_follow() {
        let (mut holds, start) = (Holds::default(), clock::instant());
        let at = |ms| start + Duration::from_millis(ms);
        let trailer = |reader, step| Trailer { reader, hold_ms: 10, step };
        holds.note(at(0), WorkerId(1), trailer(1, Step::Fetch));
        holds.defer(at(2), Vec::new());
        holds.note(at(9), WorkerId(1), trailer(2, Step::Fetch));
        assert_eq!(holds.deadline(), Some(at(12)));
        holds.note(at(9), WorkerId(1), trailer(2, Step::Validate));
        assert_eq!([9, 10].map(|ms| holds.is_over(at(ms))), [false, true]);
    }
}
