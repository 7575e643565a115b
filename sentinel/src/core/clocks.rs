//! What time it is by the majority of the cluster's clocks, nodes' and sentinels'.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::time::Duration;

use holdfast_platform::clocks::Clocks;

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
pub struct ClusterTime(Clocks<Whose>);

impl ClusterTime {
    pub fn hear_node(&mut self, now: Duration, node: NodeId, unix_us: u64) {
        self.0.hear(now, Whose::Node(node), unix_us);
    }

    pub fn hear_sentinel(&mut self, now: Duration, sentinel: SentinelId, unix_us: u64) {
        self.0.hear(now, Whose::Sentinel(sentinel), unix_us);
    }

    /// The time; `own_us` is what this machine's clock shows. `None` if no majority agrees.
    pub fn unix_us(&self, now: Duration, own_us: u64) -> Option<u64> {
        let distance = self.0.majority(now, Some(own_us))?;
        Some((now.as_micros() as i64 + distance) as u64)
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
}
