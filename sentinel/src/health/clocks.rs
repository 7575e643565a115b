//! What time it is by the majority of the cluster's clocks, nodes' and sentinels'.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::cell::Cell;
use std::time::Duration;

use holdfast_platform::clocks::{self, Clocks};

use super::verdict::Verdict;
use super::view::ClusterView;
use crate::metadata::Command;
use crate::metadata::command::SetClock;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Whose {
    Node(NodeId),
    Sentinel(SentinelId),
}

/// One sentinel's knowledge. Times are µs since the Unix epoch.
#[derive(Debug, Default)]
pub struct ClusterTime {
    heard: Clocks<Whose>,
    sentinels: usize,
    nodes: usize,
    /// From the monotonic clock to the time that nodes and sentinels have last agreed on.
    agreed: Cell<Option<i64>>,
}

impl ClusterTime {
    /// The cluster has so many processes with clocks, heard or not.
    pub fn expect(&mut self, sentinels: usize, nodes: usize) {
        (self.sentinels, self.nodes) = (sentinels, nodes);
    }

    pub fn hear_node(&mut self, now: Duration, node: NodeId, unix_us: u64) {
        self.heard.hear(now, Whose::Node(node), unix_us);
    }

    pub fn hear_sentinel(&mut self, now: Duration, sentinel: SentinelId, unix_us: u64) {
        self.heard.hear(now, Whose::Sentinel(sentinel), unix_us);
    }

    /// The time; `own_us` is what this machine's clock shows. `None` if no majority agrees.
    ///
    /// One of those that are heard is not enough: the first machine that boots would be one by itself. Most sentinels are,
    /// unless the nodes outvote them, or have done so before they ceased to be heard. What was agreed holds for as long as
    /// those that are left show it.
    pub fn unix_us(&self, now: Duration, own_us: u64) -> Option<u64> {
        self.reckon(now, own_us).map(|(unix_us, _)| unix_us)
    }

    /// The same for nodes, which end keys by it: only what most of all clocks show. A minority may be behind a cut, and have
    /// missed a setting of the others.
    pub fn confirmed_us(&self, now: Duration, own_us: u64) -> Option<u64> {
        let (unix_us, of_all) = self.reckon(now, own_us)?;
        (of_all).then_some(unix_us)
    }

    /// With whether most of all clocks show it.
    fn reckon(&self, now: Duration, own_us: u64) -> Option<(u64, bool)> {
        let distance = self.heard.majority(now, Some(own_us)).filter(|_| self.sentinels > 0)?;
        let mut sentinels = usize::from(clocks::agree(clocks::distance(now, own_us), distance));
        let (mut nodes, mut nodes_against) = (0, 0);
        for (whose, other) in self.heard.distances(now) {
            match (whose, clocks::agree(other, distance)) {
                (Whose::Sentinel(_), agrees) => sentinels += usize::from(agrees),
                (Whose::Node(_), true) => nodes += 1,
                (Whose::Node(_), false) => nodes_against += 1,
            }
        }
        let of_all = 2 * (sentinels + nodes) > self.sentinels + self.nodes;
        let of_sentinels = sentinels > 1 && 2 * sentinels > self.sentinels;
        let holds = match self.agreed.get() {
            Some(before) => clocks::agree(before, distance),
            None => of_sentinels && nodes >= nodes_against,
        };
        if !of_all && !holds {
            return None;
        }
        if of_all || (of_sentinels && nodes > nodes_against) {
            self.agreed.set(Some(distance));
        }
        Some(((now.as_micros() as i64 + distance) as u64, of_all))
    }

    /// The earliest that any clock shows.
    pub fn earliest_us(&self, now: Duration, own_us: u64) -> u64 {
        let shown = |(_, distance)| (now.as_micros() as i64 + distance) as u64;
        self.heard.distances(now).map(shown).fold(own_us, u64::min)
    }
}

/// What is to be recorded: clocks that stopped or began to agree with the others.
pub fn changes(view: &ClusterView) -> impl Iterator<Item = Command> {
    view.topology.nodes.iter().filter_map(|info| {
        let node = view.nodes.get(&info.id()).filter(|node| node.verdict == Verdict::Up)?;
        let wrong = node.has_wrong_clock();
        let ahead_ms = if wrong { node.clock_ahead_ms } else { 0 };
        (wrong != (info.clock_ahead_ms != 0))
            .then(|| Command::SetClock(SetClock { node: info.id, ahead_ms }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;

    #[test]
    fn a_wrong_clock_is_recorded_and_again_when_it_is_right() {
        let mut view = three_nodes();
        let recorded = |ahead_ms| vec![Command::SetClock(SetClock { node: 2, ahead_ms })];
        let all = |view: &ClusterView| changes(view).collect::<Vec<_>>();
        assert_eq!(all(&view), []);
        view.nodes.get_mut(&NodeId(2)).unwrap().clock_ahead_ms = 3_600_000;
        assert_eq!(all(&view), recorded(3_600_000));
        topology_mut(&mut view).nodes[1].clock_ahead_ms = 3_600_000;
        assert_eq!(all(&view), []);
        view.nodes.get_mut(&NodeId(2)).unwrap().clock_ahead_ms = 12;
        assert_eq!(all(&view), recorded(0));
    }

    #[test]
    fn the_first_machine_that_boots_is_no_majority() {
        let (now, right, wrong) = (ms(1000), 1 << 50, 1 << 51);
        let mut time = ClusterTime::default();
        assert_eq!(time.unix_us(now, wrong), None);
        time.expect(3, 3);
        time.hear_node(now, NodeId(1), wrong);
        time.hear_sentinel(now, SentinelId(2), right);
        assert_eq!((time.unix_us(now, wrong), time.earliest_us(now, wrong)), (None, right));
        time.hear_node(now, NodeId(2), right);
        time.hear_sentinel(now, SentinelId(3), right);
        assert_eq!(time.unix_us(now, wrong), Some(right));
    }

    #[test]
    fn sentinels_that_were_outvoted_are_no_majority_behind_a_cut() {
        let (right, wrong) = (1 << 50, 1 << 51);
        let mut time = ClusterTime::default();
        time.expect(3, 5);
        (1..=5).for_each(|node| time.hear_node(ms(1000), NodeId(node), right));
        time.hear_sentinel(ms(1000), SentinelId(2), wrong);
        assert_eq!(time.unix_us(ms(1000), wrong), Some(right));
        time.hear_sentinel(ms(9000), SentinelId(2), wrong + 8_000_000);
        assert_eq!(time.unix_us(ms(9000), wrong + 8_000_000), None);
    }

    #[test]
    fn nor_do_they_tell_nodes_the_time_because_they_have_started_first() {
        let (now, right, wrong) = (ms(1000), 1 << 50, 1 << 51);
        for of_node in [right, wrong] {
            let mut time = ClusterTime::default();
            time.expect(3, 5);
            time.hear_sentinel(now, SentinelId(2), wrong);
            assert_eq!(
                (time.unix_us(now, wrong), time.confirmed_us(now, wrong)),
                (Some(wrong), None)
            );
            time.hear_node(now, NodeId(1), of_node);
            assert_eq!(time.confirmed_us(now, wrong), None);
        }
    }

    /// The others may have been set right meanwhile.
    #[test]
    fn nor_what_was_agreed_before_a_cut() {
        let (before, mut time) = (1 << 50, ClusterTime::default());
        time.expect(3, 5);
        (1..=5).for_each(|node| time.hear_node(ms(1000), NodeId(node), before));
        assert_eq!(time.confirmed_us(ms(1000), before), Some(before));
        time.hear_sentinel(ms(9000), SentinelId(2), before + 8_000_000);
        assert_eq!(time.confirmed_us(ms(9000), before + 8_000_000), None);
        // One node is behind the cut with them. It may lead when that has healed.
        time.hear_node(ms(9000), NodeId(5), before + 8_000_000);
        assert_eq!(time.confirmed_us(ms(9000), before + 8_000_000), None);
    }

    #[test]
    fn an_only_sentinel_keeps_the_time_while_spares_are_away() {
        let (right, mut time) = (1 << 50, ClusterTime::default());
        time.expect(1, 3);
        (1..=3).for_each(|node| time.hear_node(ms(1000), NodeId(node), right));
        assert_eq!(time.unix_us(ms(1000), right), Some(right));
        time.hear_node(ms(9000), NodeId(1), right + 8_000_000);
        assert_eq!(time.unix_us(ms(9000), right + 8_000_000), Some(right + 8_000_000));
    }
}
