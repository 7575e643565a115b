//! What a follower's executor has been given and has not applied. One that is slower than its primary would gather
//! entries until its node runs out of memory; so it takes no more for a while, and lags in its log instead.

use holdfast_proto::ids::LogIndex;
use std::collections::VecDeque;

const BYTES_MAX: usize = 256 << 20;

#[derive(Default)]
pub(super) struct Arrears {
    /// The last entry of each batch, and its bytes.
    batches: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

impl Arrears {
    pub(super) fn add(&mut self, last: LogIndex, bytes: usize, applied: LogIndex) {
        self.forget(applied);
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Never with `entries_min` or fewer: to apply those it may need a decision that is still to come.
    pub(super) fn are_too_large(&mut self, applied: LogIndex, entries_min: u64) -> bool {
        self.forget(applied);
        self.bytes > BYTES_MAX
            && self.batches.back().is_some_and(|(last, _)| last.0 > applied.0 + entries_min)
    }

    fn forget(&mut self, applied: LogIndex) {
        while let Some(&(_, bytes)) = self.batches.front().filter(|(last, _)| *last <= applied) {
            self.bytes -= bytes;
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrears_are_too_large_if_they_are_both_long_and_many() {
        let mut arrears = Arrears::default();
        (1..=300).for_each(|index| arrears.add(LogIndex(index), 1 << 20, LogIndex(0)));
        assert!(!arrears.are_too_large(LogIndex(0), 300));
        assert!(arrears.are_too_large(LogIndex(43), 10));
        assert!(!arrears.are_too_large(LogIndex(44), 10));
    }
}
