//! What a follower's executor has been given and has not applied. One that is slower than its primary would gather
//! entries until its node runs out of memory; so it takes no more for a while, and lags in its log instead.

use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::ids::LogIndex;
use std::collections::VecDeque;
use std::time::Duration;

/// For an executor that does not get on. It may need a decision that is still to come.
const STUCK_BYTES_MAX: usize = 256 << 20;
/// Longer than a busy machine keeps a thread waiting.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// So many are taken however long they are: what is dropped has to be sent again.
const ENTRIES_MIN: u64 = 4;

pub(super) struct Arrears {
    /// For an executor that gets on.
    bytes_max: usize,
    /// The last entry of each batch, and its bytes.
    batches: VecDeque<(LogIndex, usize)>,
    bytes: usize,
    /// What the executor had applied at the last look, and since when it has had more to do than that.
    progress: (LogIndex, Duration),
}

impl Arrears {
    pub(super) fn new(bytes_max: u64) -> Self {
        let bytes_max = bytes_max.try_into().unwrap_or(usize::MAX);
        Self { bytes_max, batches: VecDeque::new(), bytes: 0, progress: Default::default() }
    }

    pub(super) fn add(&mut self, now: Duration, last: LogIndex, bytes: usize, applied: LogIndex) {
        self.forget(now, applied);
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// The executor is at something else than entries, and so needs no decision.
    pub(super) fn excuse(&mut self, now: Duration) {
        self.progress.1 = now;
    }

    /// A decision that a stuck executor needs comes within `decided_within` entries.
    pub(super) fn are_too_large(
        &mut self,
        now: Duration,
        applied: LogIndex,
        decided_within: u64,
    ) -> bool {
        self.forget(now, applied);
        let is_stuck =
            now >= self.progress.1 + STUCK_AFTER || bugs::active(Bug::ArrearsOfAnyMachine);
        let (bytes_max, entries_min) = if is_stuck {
            (STUCK_BYTES_MAX, decided_within)
        } else {
            (self.bytes_max, ENTRIES_MIN)
        };
        self.bytes > bytes_max
            && self.batches.back().is_some_and(|(last, _)| last.0 > applied.0 + entries_min)
    }

    fn forget(&mut self, now: Duration, applied: LogIndex) {
        if applied != self.progress.0 || self.batches.is_empty() {
            self.progress = (applied, now);
        }
        while let Some(&(_, bytes)) = self.batches.front().filter(|(last, _)| *last <= applied) {
            self.bytes -= bytes;
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries of a megabyte.
    fn of_entries(count: u64, bytes_max: u64) -> Arrears {
        let mut arrears = Arrears::new(bytes_max);
        (1..=count)
            .for_each(|index| arrears.add(Duration::ZERO, LogIndex(index), 1 << 20, LogIndex(0)));
        arrears
    }

    #[test]
    fn arrears_of_a_stuck_executor_are_too_large_if_they_are_both_long_and_many() {
        let are_too_large = |count, decided_within| {
            of_entries(count, 16 << 20).are_too_large(STUCK_AFTER, LogIndex(0), decided_within)
        };
        assert!(are_too_large(257, 10) && !are_too_large(256, 10) && !are_too_large(300, 300));
    }

    #[test]
    fn arrears_keep_within_a_small_machine_while_the_executor_gets_on() {
        let mut arrears = of_entries(30, 16 << 20);
        for applied in 0..20 {
            let now = Duration::from_secs(applied);
            assert_eq!(
                arrears.are_too_large(now, LogIndex(applied), 256),
                applied < 14,
                "{applied}"
            );
        }
        let mut loading = of_entries(30, 16 << 20);
        loading.excuse(STUCK_AFTER);
        assert!(loading.are_too_large(STUCK_AFTER, LogIndex(0), 256));
    }
}
