//! Whether the process has the memory to take a long write.
//!
//! On its way through the log a value is held several times: in its entry, for the disk, for each follower, and as data. That does
//! not show at once, so what was let in lately counts as taken.

use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use std::collections::VecDeque;
use std::time::Duration;

/// Shorter ones are bounded by the queues.
pub(crate) const LONG_WRITE_BYTES: usize = 4 << 20;
/// Beside the one that has come.
const COPIES: u64 = 3;
/// By then the copies show in what is left.
const SHOWS_AFTER_PER_MIB: Duration = Duration::from_millis(10);
/// By then most are gone again.
const PASSES_AFTER: Duration = Duration::from_secs(1);
/// Unless its client has left.
const COMES_AGAIN_WITHIN: Duration = Duration::from_secs(1);

/// What to do with a long write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Now,
    /// Others are in its way.
    Later,
    Never,
}

/// Bytes of memory that a long write may take.
#[derive(Clone, Copy)]
pub(super) struct Left {
    /// In this process, just now.
    pub(super) here: u64,
    /// What their data leave to the followers: their nodes may be smaller, or hold the same less densely. What passes
    /// through them does not count, since they may be at writes that are long forgotten here.
    pub(super) at_followers: u64,
}

/// A write, also when it is sent again: its lane, and its number there.
pub(crate) type WriteName = (WorkerId, Slot, u64);

pub(super) struct LongWrites {
    /// Those that were let in lately: when their copies show, and what they take.
    let_in: VecDeque<(Duration, u64)>,
    /// The one that has waited longest, and when it came last. Those behind it in its lane could only take its room in vain.
    first: Option<(WriteName, Duration)>,
}

impl LongWrites {
    pub(super) const fn new() -> Self {
        Self { let_in: VecDeque::new(), first: None }
    }

    pub(super) fn admit(
        &mut self,
        now: Duration,
        name: WriteName,
        bytes: u64,
        left: Left,
    ) -> Admission {
        self.let_in.retain(|(shows_at, _)| now < *shows_at + PASSES_AFTER);
        self.first.take_if(|(first, at)| *first == name || now >= *at + COMES_AGAIN_WITHIN);
        let sum = |is_shown: bool| -> u64 {
            let such = self.let_in.iter().filter(|(at, _)| (now >= *at) == is_shown);
            such.map(|(_, bytes)| bytes).sum()
        };
        let (needed, coming, shown) = (bytes * COPIES, sum(false), sum(true));
        let there = left.at_followers;
        if needed > there.min(left.here + coming + shown) {
            Admission::Never
        } else if needed + coming > there.min(left.here) || self.first.is_some() {
            self.first.get_or_insert((name, now));
            Admission::Later
        } else {
            self.let_in.push_back((now + SHOWS_AFTER_PER_MIB * (bytes >> 20) as u32, needed));
            Admission::Now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Admission::{Later, Never, Now};

    /// Writes by their lengths, which tell them apart: when each comes, and what is left then.
    fn admitted<const N: usize>(writes: [(u64, u64, u64); N]) -> [Admission; N] {
        admitted_with(u64::MAX, writes)
    }

    fn admitted_with<const N: usize>(
        at_followers: u64,
        writes: [(u64, u64, u64); N],
    ) -> [Admission; N] {
        let mut all = LongWrites::new();
        writes.map(|(mib, ms, left_mib)| {
            let name = (WorkerId(1), Slot::default(), mib);
            all.admit(
                Duration::from_millis(ms),
                name,
                mib << 20,
                Left { here: left_mib << 20, at_followers },
            )
        })
    }

    #[test]
    fn long_writes_wait_for_each_other_and_too_long_ones_are_refused() {
        assert_eq!(admitted([(60, 0, 150), (30, 0, 150), (31, 1, 150)]), [Never, Now, Later]);
        let shown = [(30, 0, 150), (31, 400, 60), (60, 400, 60), (31, 500, 120), (32, 5000, 80)];
        assert_eq!(admitted(shown), [Now, Later, Never, Now, Never]);
    }

    #[test]
    fn shorter_ones_do_not_overtake_one_that_waits_unless_it_is_gone() {
        let first = [(8, 0, 150), (45, 1, 150), (9, 2, 150), (45, 100, 150), (46, 101, 150)];
        assert_eq!(admitted(first), [Now, Later, Later, Now, Later]);
        assert_eq!(admitted([(8, 0, 150), (45, 1, 150), (9, 1100, 150)]), [Now, Later, Now]);
    }

    #[test]
    fn a_long_write_has_to_fit_beside_the_data_of_the_followers() {
        let writes = [(60, 0, 400), (50, 1, 400), (49, 2, 400), (49, 600, 250)];
        assert_eq!(admitted_with(170 << 20, writes), [Never, Now, Later, Now]);
    }
}
