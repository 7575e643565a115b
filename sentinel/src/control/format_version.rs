//! When the cluster begins to behave as a newer build can: the behaviour level of what enters the shards' logs
//! rises when every node knows the next one, and never falls.

use std::time::Duration;

use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::Command;
use crate::metadata::command::SetLevel;

/// All nodes have known the level and been up for so long. Until then an upgrade can be taken back.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub struct Levels {
    /// What all nodes know beyond the cluster's level, and since when.
    known: Option<(u32, Duration)>,
}

impl Levels {
    /// The change that is due; see [`PATIENCE`].
    pub fn next(
        &mut self,
        now: Duration,
        patience: Duration,
        view: &ClusterView,
    ) -> Option<Command> {
        let level = known_by_all(view).filter(|level| *level > view.topology.level);
        let Some(level) = level.filter(|_| !view.topology.shards.is_empty()) else {
            self.known = None;
            return None;
        };
        let (known, since) = *self.known.get_or_insert((level, now));
        if known != level {
            self.known = Some((level, now));
            return None;
        }
        (now >= since + patience).then_some(Command::SetLevel(SetLevel { level }))
    }
}

/// The highest level that every node knows; `None` if one is not up.
fn known_by_all(view: &ClusterView) -> Option<u32> {
    let nodes = view.topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
    let levels = nodes.map(|info| {
        let node = view.nodes.get(&info.id()).filter(|node| node.verdict == Verdict::Up)?;
        // The node may have been started with another build since it registered.
        Some(info.level.min(node.level))
    });
    levels.min()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;
    use holdfast_proto::ids::NodeId;

    fn set(view: &mut ClusterView, node: u64, level: u32) {
        let info = &mut topology_mut(view).nodes[node as usize - 1];
        (info.level, info.heartbeat_addr) = (level, "127.0.0.1:1".to_owned());
        view.nodes.get_mut(&NodeId(node)).unwrap().level = level;
    }

    #[test]
    fn the_level_rises_when_every_node_has_known_it_for_a_while() {
        let mut view = three_nodes();
        topology_mut(&mut view).level = 1;
        (1..=3).for_each(|node| set(&mut view, node, 2));
        let mut levels = Levels::default();
        assert_eq!(levels.next(ms(0), PATIENCE, &view), None);
        assert_eq!(levels.next(PATIENCE - ms(1), PATIENCE, &view), None);
        let raised = Some(Command::SetLevel(SetLevel { level: 2 }));
        assert_eq!(levels.next(PATIENCE, PATIENCE, &view), raised);
        topology_mut(&mut view).level = 2;
        assert_eq!(levels.next(2 * PATIENCE, PATIENCE, &view), None);
    }

    #[test]
    fn a_node_that_is_down_or_older_holds_it() {
        let mut view = three_nodes();
        topology_mut(&mut view).level = 1;
        (1..=3).for_each(|node| set(&mut view, node, 2));
        let mut levels = Levels::default();
        levels.next(ms(0), PATIENCE, &view);
        verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
        assert_eq!(levels.next(PATIENCE, PATIENCE, &view), None);
        verdict(&mut view, 3, Verdict::Up);
        // It began anew with another build, and has not registered yet.
        view.nodes.get_mut(&NodeId(3)).unwrap().level = 1;
        assert_eq!(levels.next(2 * PATIENCE, PATIENCE, &view), None);
        set(&mut view, 3, 2);
        assert_eq!(levels.next(2 * PATIENCE, PATIENCE, &view), None, "it counts from now");
        assert!(levels.next(3 * PATIENCE, PATIENCE, &view).is_some());
    }
}
