//! What time it is by the majority of the cluster's clocks, nodes' and sentinels'.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::cell::Cell;
use std::time::Duration;

use holdfast_platform::clocks::{self, Clocks};

use super::metadata::Command;
use super::metadata::command::SetClock;
use super::quorum::Verdict;
use super::view::ClusterView;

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
    /// From the monotonic clock to the time that was last agreed.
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
    /// unless they were outvoted before they ceased to hear the nodes.
    pub fn unix_us(&self, now: Duration, own_us: u64) -> Option<u64> {
        let distance = self.heard.majority(now, Some(own_us))?;
        let own = usize::from(clocks::agree(clocks::distance(now, own_us), distance));
        let others = || self.heard.distances(now).filter(|(_, it)| clocks::agree(*it, distance));
        let sentinels = own + others().filter(|(it, _)| matches!(it, Whose::Sentinel(_))).count();
        let of_all = 2 * (own + others().count()) > self.sentinels + self.nodes;
        let is_as_before = self.agreed.get().is_none_or(|before| clocks::agree(before, distance));
        let of_sentinels = sentinels > 1 && 2 * sentinels > self.sentinels && is_as_before;
        (self.sentinels > 0 && (of_all || of_sentinels)).then(|| {
            self.agreed.set(Some(distance));
            (now.as_micros() as i64 + distance) as u64
        })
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
    use super::super::view::testing::*;
    use super::*;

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
}
