//! Whether the process has the memory to take a long write.
//!
//! On its way through the log a value is held several times: in its entry, for the disk, for each follower, and as data. That does
//! not show at once, so the copies are reserved at admission.

use crate::pool::{Account, Reservation};
use std::time::Duration;

/// Shorter ones are bounded by the queues.
pub const LONG_WRITE_BYTES: usize = 4 << 20;
/// Beside the one that has come.
const COPIES: u64 = 3;
/// So long after a commit its copies are gone again.
const PASSES_AFTER: Duration = Duration::from_secs(1);
/// Unless its client has left.
const COMES_AGAIN_WITHIN: Duration = Duration::from_secs(1);

/// Why a long write is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Others are in its way.
    Later,
    Never,
}

/// Bytes of memory that a long write may take.
#[derive(Clone, Copy)]
pub(crate) struct Left {
    /// In this process, just now.
    pub(crate) here: u64,
    /// What their data leave to the followers: their nodes may be smaller, or hold the same less densely. What passes
    /// through them does not count, since they may be at writes that are long forgotten here.
    pub(crate) at_followers: u64,
}

/// A write, also when it is sent again: the worker and slot of its lane, and its `seq`.
pub type WriteName = (u64, u16, u64);

pub(crate) struct LongWrites {
    account: Account,
    /// When the last one was seen under way.
    busy_at: Option<Duration>,
    /// The one that has waited longest, and when it came last. Those behind it in its lane could only take its room in vain.
    first: Option<(WriteName, Duration)>,
}

impl LongWrites {
    pub(crate) fn new(account: Account) -> Self {
        Self { account, busy_at: None, first: None }
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// The reservation is to be kept until the write is committed.
    pub(crate) fn admit(
        &mut self,
        now: Duration,
        name: WriteName,
        bytes: u64,
        left: Left,
    ) -> Result<Reservation, Refusal> {
        self.first.take_if(|(first, at)| *first == name || now >= *at + COMES_AGAIN_WITHIN);
        let (needed, under_way) = (bytes * COPIES, self.account.reserved());
        self.busy_at = if under_way > 0 { Some(now) } else { self.busy_at };
        let is_settled = self.busy_at.is_none_or(|at| now >= at + PASSES_AFTER);
        if needed > left.at_followers || (needed > left.here && is_settled) {
            Err(Refusal::Never)
        } else if needed + under_way > left.at_followers.min(left.here) || self.first.is_some() {
            self.first.get_or_insert((name, now));
            Err(Refusal::Later)
        } else {
            self.busy_at = Some(now);
            Ok(self.account.reserve(needed))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::Class;
    use Refusal::{Later, Never};

    /// Writes by their MiB, which tell them apart: when each comes, what is left then, and whether earlier ones are
    /// committed by then.
    fn refusals<const N: usize>(
        followers_mib: u64,
        writes: [(u64, u64, u64, bool); N],
    ) -> [Option<Refusal>; N] {
        let (mut all, mut under_way) = (LongWrites::new(Account::new(Class::Requests)), Vec::new());
        writes.map(|(mib, ms, left_mib, are_committed)| {
            under_way.retain(|_| !are_committed);
            let left = Left { here: left_mib << 20, at_followers: followers_mib << 20 };
            let name = (1, 0, mib);
            all.admit(Duration::from_millis(ms), name, mib << 20, left)
                .map(|it| under_way.push(it))
                .err()
        })
    }

    #[test]
    fn long_writes_wait_for_each_other_and_too_long_ones_are_refused() {
        let writes = [
            (60, 0, 150, false),
            (30, 0, 150, false),
            (31, 1, 150, false),
            (31, 400, 60, true),
            (31, 500, 120, true),
            (32, 5000, 80, true),
        ];
        assert_eq!(
            refusals(999, writes),
            [Some(Never), None, Some(Later), Some(Later), None, Some(Never)]
        );
    }

    #[test]
    fn shorter_ones_do_not_overtake_one_that_waits_unless_it_is_gone() {
        let writes =
            [(8, 0, 150, false), (45, 1, 150, false), (9, 2, 150, true), (9, 1100, 150, true)];
        assert_eq!(refusals(999, writes), [None, Some(Later), Some(Later), None]);
    }

    #[test]
    fn a_long_write_has_to_fit_beside_the_data_of_the_followers() {
        let writes =
            [(60, 0, 400, false), (50, 1, 400, false), (49, 2, 400, false), (49, 600, 250, true)];
        assert_eq!(refusals(170, writes), [Some(Never), None, Some(Later), None]);
    }
}
