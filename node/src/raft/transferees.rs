//! What a primary knows of its followers beside their logs: which of them could not take over, or should not, and what memory they have.

use holdfast_proto::ids::RaftId;
use std::collections::BTreeMap;
use std::time::Duration;

/// A follower that has said nothing for so long may be gone for good.
const SAID_FOR: Duration = Duration::from_secs(2);
/// A primary hands over when it has loaded for so long. Followers that have begun with it have said so by then.
const LOADS_FOR: Duration = Duration::from_millis(300);
/// Longer than a hand-over may take.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Transferees {
    /// Followers whose last word was that they load their state, and when.
    loading: Vec<(RaftId, Duration)>,
    /// What their data leave of their nodes' memory, and when they have said so.
    memory: BTreeMap<RaftId, (u64, Duration)>,
    /// As the sentinels have said: their states are not the majority's.
    outvoted: Vec<RaftId>,
    /// While this replica loads its own: from when on it looks for an heir.
    hand_over_at: Option<Duration>,
}

impl Transferees {
    /// An answer to a heartbeat.
    pub(super) fn hear(&mut self, now: Duration, from: RaftId, loads: bool) {
        self.loading.retain(|(id, at)| *id != from && now < *at + SAID_FOR);
        self.loading.extend(loads.then_some((from, now)));
    }

    /// Also of an answer to a heartbeat; 0: not said.
    pub(super) fn hear_memory(&mut self, now: Duration, from: RaftId, bytes: u64) {
        self.memory.insert(from, (if bytes == 0 { u64::MAX } else { bytes }, now));
    }

    /// Of those that are there.
    pub(super) fn least_memory(&mut self, now: Duration) -> u64 {
        self.memory.retain(|_, (_, at)| now < *at + SAID_FOR);
        self.memory.values().map(|(bytes, _)| *bytes).min().unwrap_or(u64::MAX)
    }

    /// At each tick. Nobody is served while a primary loads, and its disk may hang meanwhile.
    pub(super) fn is_one_needed(&mut self, now: Duration, leads_and_loads: bool) -> bool {
        let at = self.hand_over_at.unwrap_or(now + LOADS_FOR);
        self.hand_over_at = leads_and_loads.then_some(at);
        leads_and_loads && now >= at
    }

    pub(super) fn note_hand_over(&mut self, now: Duration) {
        self.hand_over_at = Some(now + HAND_OVER_EVERY);
    }

    pub(super) fn pass_over(&mut self, outvoted: Vec<RaftId>) {
        self.outvoted = outvoted;
    }

    pub(super) fn loads(&self, follower: RaftId) -> bool {
        self.loading.iter().any(|(id, _)| *id == follower)
    }

    /// Then this one is needed for the majority, and should not begin to.
    pub(super) fn another_loads(&self, follower: RaftId) -> bool {
        self.loading.iter().any(|(id, _)| *id != follower)
    }

    pub(super) fn is_fit(&self, follower: RaftId) -> bool {
        !self.loads(follower) && !self.outvoted.contains(&follower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_that_loads_for_long_hands_over() {
        let mut transferees = Transferees::default();
        let looks = [(0, true), (200, false), (400, true), (600, true), (700, true), (750, true)];
        let needed =
            looks.map(|(ms, loads)| transferees.is_one_needed(Duration::from_millis(ms), loads));
        assert_eq!(needed, [false, false, false, false, true, true]);
        transferees.note_hand_over(Duration::from_secs(1));
        assert_eq!(
            [1500, 2000].map(|ms| transferees.is_one_needed(Duration::from_millis(ms), true)),
            [false, true]
        );
    }

    #[test]
    fn a_follower_that_loads_is_no_heir_and_others_wait_until_it_is_through_or_gone() {
        let (mut transferees, [a, b]) = (Transferees::default(), [2, 3].map(RaftId));
        let seen = |transferees: &Transferees| {
            [a, b].map(|id| (transferees.is_fit(id), transferees.another_loads(id)))
        };
        transferees.hear(Duration::ZERO, a, true);
        transferees.hear(SAID_FOR / 2, b, false);
        assert_eq!(seen(&transferees), [(false, false), (true, true)]);
        transferees.hear(SAID_FOR, b, false);
        assert_eq!(seen(&transferees), [(true, false); 2]);
        transferees.hear(SAID_FOR, b, true);
        transferees.hear(SAID_FOR, b, false);
        assert_eq!(seen(&transferees), [(true, false); 2]);
    }

    #[test]
    fn the_follower_with_the_least_memory_counts_until_it_is_gone() {
        let mut transferees = Transferees::default();
        transferees.hear_memory(Duration::ZERO, RaftId(2), 100);
        transferees.hear_memory(SAID_FOR / 2, RaftId(3), 200);
        transferees.hear_memory(SAID_FOR / 2, RaftId(4), 0);
        let least = [SAID_FOR / 2, SAID_FOR, 2 * SAID_FOR].map(|now| transferees.least_memory(now));
        assert_eq!(least, [100, 200, u64::MAX]);
    }
}
