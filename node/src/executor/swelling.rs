//! A primary's guard against writes that take many times the memory that they count ([`holdfast_engine::SwellingBound`]).
//!
//! When it learns that `maxmemory` is reached, a gigabyte's worth of them may be in the log. So it has the rest put off like a
//! [backlog](crate::backlog): what comes again is refused, or finds keys evicted.

use super::Executor;
use crate::allocator::growth_bytes_max;
use crate::mark::Place;
use holdfast_engine::SwellingBound;
use holdfast_proto::ids::Term;
use std::time::{Duration, Instant};

/// Of the executor's work: a few hundred kilobytes.
const LOOK_EVERY: Duration = Duration::from_micros(200);
/// Beyond its limit a shard may take this part of it, or so many bytes, more than was counted.
const SLACK_PART: usize = 32;
const SLACK_MIN: usize = 8 << 20;
/// To break a record off costs a change of the primary. It may add as much as it may overdraw, and what leaves this part
/// of the node's memory more than a burst does.
const RECORD_BYTES_MIN: u64 = 64 << 20;
const RECORD_SPARES_PART: u64 = 12;

#[derive(Default)]
pub(super) struct Swelling {
    next_look: Option<Instant>,
    /// Memory less growth: the least since there was room, or since the rest was last put off.
    uncounted: Option<i64>,
}

impl Swelling {
    fn is_too_much(&mut self, used: usize, growth: u64, ceiling: usize) -> bool {
        let now = (used as i64).wrapping_sub(growth as i64);
        let least = self.uncounted.filter(|_| used > ceiling).map_or(now, |least| least.min(now));
        let is_too_much = now.abs_diff(least) > SLACK_MIN.max(ceiling / SLACK_PART) as u64;
        self.uncounted = Some(if is_too_much { now } else { least });
        is_too_much
    }
}

impl Executor {
    /// Before an entry. True: its commands are to be [looked at](Self::look_at_swelling).
    pub(super) fn bound_swelling(&mut self, term: Term, goes_first: bool) -> bool {
        let max = self.memory.max_bytes();
        // Another primary may have had room for it, and answered it.
        let is_own = || self.shared.is_serving() && self.shared.term() == term;
        let is_bound = goes_first && max > 0 && is_own();
        let bound = is_bound.then(|| {
            let left =
                growth_bytes_max().saturating_sub(self.node.memory_bytes / RECORD_SPARES_PART);
            // All may do so at once, and each node may have a copy of each.
            let shards = self.memory.shards();
            let used_max = (max + RECORD_BYTES_MIN / 2 / shards) as usize;
            SwellingBound { added_max: (left.max(RECORD_BYTES_MIN) / shards) as usize, used_max }
        });
        self.engine.bound_swelling(bound);
        if !is_bound {
            self.swelling.uncounted = None;
        }
        is_bound
    }

    /// Before a client's command.
    #[inline]
    pub(super) fn look_at_swelling(&mut self, now: Instant, place: Place) {
        if self.swelling.next_look.is_some_and(|at| now < at) {
            return;
        }
        self.swelling.next_look = Some(now + LOOK_EVERY);
        let (used, growth) = (self.engine.memory_used(), self.engine.announced_growth());
        if self.swelling.is_too_much(used, growth, self.memory.ceiling())
            && !self.aside.is_put_off(place)
            && !self.aside.is_suspect(place.index)
        {
            // Before any of them comes again.
            self.note_memory();
            // If it is deposed before the decision, it goes on: no checkpoint may have that.
            self.doubt(place.index);
            self.ask_to_put_off(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_not_counted_beyond_the_ceiling_is_too_much() {
        let mut swelling = Swelling::default();
        let mut look =
            |used: usize, growth: u64| swelling.is_too_much(used << 20, growth << 20, 100 << 20);
        assert_eq!([look(10, 0), look(99, 1), look(150, 52)], [false; 3]);
        // A full cache.
        assert_eq!(
            [look(101, 900), look(108, 900), look(110, 900), look(111, 900)],
            [false, false, true, false]
        );
    }
}
