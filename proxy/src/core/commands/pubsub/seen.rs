//! Which messages have been delivered already.
//!
//! A publication that is sent again after a failover may reach the subscribers twice: the old
//! primary may have handed it to some links before it died. A message is new if its source and
//! number were not seen. What is remembered:
//! - of a worker, the numbers not below its oldest unanswered one (others are not sent again), and
//!   all of the last seconds;
//! - messages that came as a repetition, longer: the first copy may still lie in the buffers of a
//!   node that was stopped and wakes up;
//! - of a shard's log, the last position: its messages come in order.
//!
//! Nor is a message new whose client's next one was delivered: a repetition of what this worker has missed, or one that
//! was held up while its slot moved. It is lost, like others that came while there was no link, rather than out of order.

use holdfast_proto::frame::push::{Message, Origin, Source};
use holdfast_proto::ids::ShardId;
use holdfast_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet};

/// Numbers are sorted out this often.
const ROTATE_AFTER_US: u64 = 2_000_000;
/// Repetitions, and publishers that say nothing, are forgotten after this long: well above the
/// hold deadline (10 s), after which nothing is sent again.
const KEEP_US: u64 = 60_000_000;

#[derive(Default)]
pub(super) struct Seen {
    young: BTreeSet<(u64, u64)>,
    old: BTreeSet<(u64, u64)>,
    rotated_us: u64,
    publishers: BTreeMap<u64, Publisher>,
    /// With the time at which each came.
    repeated: BTreeMap<(u64, u64), u64>,
    /// By worker, client and slot: the last number that was delivered. Messages of other slots may go by other shards,
    /// and have no order.
    latest: BTreeMap<(u64, u32, Slot), u64>,
    logs: BTreeMap<ShardId, (u64, u64)>,
    /// Who handed out the last message of each slot, and when.
    origins: BTreeMap<Slot, (Origin, u64)>,
}

struct Publisher {
    oldest: u64,
    heard_us: u64,
}

impl Seen {
    /// Whether a message is of a former primary or owner of its slot, and comes behind its successor's. A successor is
    /// believed only so long: the numbers of a shard that an operator has founded anew may be lower.
    pub(super) fn is_late(&mut self, slot: Slot, origin: Origin, now_us: u64) -> bool {
        let (latest, heard_us) = self.origins.entry(slot).or_insert((origin, now_us));
        let late = origin < *latest && now_us < *heard_us + KEEP_US;
        if !late {
            (*latest, *heard_us) = (origin, now_us);
        }
        late
    }

    /// Whether the message is to be delivered; from then on it is not new.
    pub(super) fn is_new(&mut self, message: &Message<'_>, now_us: u64) -> bool {
        let (worker, client, number, oldest) = match message.source {
            Source::Nowhere => return true,
            Source::Log { shard, index, ordinal } => {
                let last = self.logs.entry(shard).or_default();
                let new = (index, ordinal) > *last;
                *last = (index, ordinal).max(*last);
                return new;
            }
            Source::Worker { worker, client, number, oldest } => (worker, client, number, oldest),
        };
        if now_us >= self.rotated_us + ROTATE_AFTER_US {
            self.rotate(now_us);
        }
        let publisher = self.publishers.entry(worker).or_insert(Publisher { oldest, heard_us: 0 });
        publisher.oldest = publisher.oldest.max(oldest);
        publisher.heard_us = now_us;
        let id = (worker, number);
        if self.old.contains(&id) || self.repeated.contains_key(&id) || !self.young.insert(id) {
            return false;
        }
        if message.resent {
            self.repeated.insert(id, now_us);
        }
        let latest =
            self.latest.entry((worker, client, Slot::of_key(message.channel))).or_default();
        *latest = number.max(*latest);
        *latest == number
    }

    /// What a flood has left is forgotten though no message follows.
    pub(super) fn tick(&mut self, now_us: u64) {
        if now_us >= self.rotated_us + 5 * ROTATE_AFTER_US {
            self.rotate(now_us);
        }
    }

    fn rotate(&mut self, now_us: u64) {
        self.rotated_us = now_us;
        self.publishers.retain(|_, publisher| now_us < publisher.heard_us + KEEP_US);
        self.repeated.retain(|_, since_us| now_us < *since_us + KEEP_US);
        let old = std::mem::replace(&mut self.old, std::mem::take(&mut self.young));
        let publishers = &self.publishers;
        let may_come = |(worker, number): &(u64, u64)| {
            publishers.get(worker).is_some_and(|publisher| *number >= publisher.oldest)
        };
        self.young = old.into_iter().filter(may_come).collect();
        // Not before its number is forgotten: a repetition may be on its way when it is answered.
        self.latest.retain(|(worker, ..), number| {
            let id = (*worker, *number);
            self.old.contains(&id) || self.young.contains(&id)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(seen: &mut Seen, number: u64, oldest: u64, resent: bool, now_s: u64) -> bool {
        let source = Source::Worker { worker: 1, client: number as u32, number, oldest };
        let message = Message { source, sharded: false, resent, channel: b"c", payload: b"" };
        seen.is_new(&message, now_s * 1_000_000)
    }

    #[test]
    fn a_repetition_is_delivered_once_in_either_order() {
        let mut seen = Seen::default();
        assert!(new(&mut seen, 1, 1, false, 10));
        assert!(!new(&mut seen, 1, 1, true, 10));
        // The repetition overtakes the original, which comes half a minute later.
        assert!(new(&mut seen, 2, 1, true, 11));
        assert!(new(&mut seen, 9, 9, false, 20));
        assert!(new(&mut seen, 10, 10, false, 30));
        assert!(!new(&mut seen, 2, 1, false, 40));
    }

    #[test]
    fn what_may_be_sent_again_is_remembered_and_the_rest_forgotten() {
        let mut seen = Seen::default();
        for number in 1..=1000 {
            assert!(new(&mut seen, number, 700, false, 10));
        }
        for second in [13, 16, 19] {
            assert!(new(&mut seen, 10_000 + second, 700, false, second));
        }
        assert!(seen.young.len() + seen.old.len() < 400);
        assert!(!new(&mut seen, 700, 700, true, 20));
        for second in [200, 203, 206] {
            new(&mut seen, second * 1000, second * 1000, false, second);
        }
        assert!(seen.young.len() + seen.old.len() <= 3);
        assert!(seen.latest.len() <= 3);
    }

    #[test]
    fn a_flood_is_forgotten_though_no_message_follows() {
        let mut seen = Seen::default();
        assert!((1..=1000).all(|number| new(&mut seen, number, number, false, 10)));
        (11..=30).for_each(|second| seen.tick(second * 1_000_000));
        assert_eq!((seen.young.len() + seen.old.len(), seen.latest.len()), (1, 1));
        assert!(!new(&mut seen, 1000, 1000, true, 31));
    }

    /// It was answered, its slot moved, and the new owner's link was quicker.
    #[test]
    fn a_message_that_was_held_up_does_not_come_behind_its_clients_next() {
        let mut seen = Seen::default();
        let delivered = [2, 1, 3].map(|number| {
            let source = Source::Worker { worker: 1, client: 7, number, oldest: number };
            let message =
                Message { source, sharded: false, resent: false, channel: b"c", payload: b"" };
            seen.is_new(&message, 0)
        });
        assert_eq!(delivered, [true, false, true]);
    }

    #[test]
    fn a_lower_origin_is_not_late_for_ever() {
        let mut seen = Seen::default();
        let mut is_late = |term, now_us| {
            let origin = Origin { slots_epoch: 0, term: holdfast_proto::ids::Term(term) };
            seen.is_late(Slot::default(), origin, now_us)
        };
        assert!(!is_late(9, 0) && is_late(2, KEEP_US - 1) && !is_late(2, KEEP_US));
    }

    #[test]
    fn a_log_is_heard_in_order_and_once() {
        let mut seen = Seen::default();
        let mut new = |shard, index, ordinal| {
            let source = Source::Log { shard: ShardId(shard), index, ordinal };
            let message =
                Message { source, sharded: false, resent: false, channel: b"c", payload: b"" };
            seen.is_new(&message, 0)
        };
        assert!(new(1, 5, 1) && new(1, 5, 2) && new(2, 3, 1) && new(1, 6, 1));
        assert!(!new(1, 5, 2) && !new(1, 6, 1) && !new(2, 3, 1));
    }
}
