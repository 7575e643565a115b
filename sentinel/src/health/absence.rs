//! Which nodes are away, since when, and when their replicas are to be replaced.

use super::verdict::Verdict;
use super::view::ClusterView;
use holdfast_proto::ids::NodeId;
use holdfast_proto::v1::{NodeDuty, NodeInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node that has announced a restart is expected back for so long.
pub const RESTART_MAX: Duration = Duration::from_secs(600);
/// Replicas move to better nodes only when all nodes have been up for so long.
const QUIET_BEFORE: Duration = Duration::from_secs(60);
/// A leader that looks later than this was paused: it does not know how long others were away.
const PAUSED_AFTER: Duration = Duration::from_secs(3);
/// Nodes that are found down within this time have gone for one reason.
const TOGETHER: Duration = Duration::from_secs(10);

/// What the leading sentinel has seen, as of the last [`Self::update`].
#[derive(Debug, Default)]
pub struct Absences {
    now: Duration,
    /// Nodes that are down, and since when.
    away: BTreeMap<NodeId, Duration>,
    /// Those of them that have announced a restart.
    restarting: Vec<NodeId>,
    /// Those whose wait began anew at the end of an outage. Only once: a node that keeps flapping would end outages forever.
    waited_anew: BTreeSet<NodeId>,
    /// Since when so many are away that nobody is replaced, and which.
    outage: Option<(Duration, String)>,
    /// Since when all nodes with replicas are up.
    quiet_since: Option<Duration>,
    /// The same but for overcommitted nodes, which may be killed again and again until they are relieved.
    calm_since: Option<Duration>,
    /// The settings, counted from when a node went away.
    delays: Deadlines,
}

/// A learner changes no vote, so copying begins early and the vote moves late: a node that is back in between costs only
/// some traffic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadlines {
    /// When a learner is added for each of the node's replicas.
    pub add_at: Duration,
    /// When that learner takes the replica's vote.
    pub swap_at: Duration,
}

impl Absences {
    pub fn update(
        &mut self,
        now: Duration,
        view: &ClusterView,
        is_overcommitted: impl Fn(NodeId) -> bool,
    ) {
        if now > std::mem::replace(&mut self.now, now) + PAUSED_AFTER {
            self.away.clear();
            (self.quiet_since, self.calm_since) = (None, None);
        }
        let settings = view.topology.settings();
        self.delays = Deadlines {
            add_at: Duration::from_secs(settings.replace_copy_after),
            swap_at: Duration::from_secs(
                settings.replace_vote_after.max(settings.replace_copy_after),
            ),
        };
        let not_up = |id: &NodeId| view.verdict(*id) != Verdict::Up;
        let not_up: Vec<_> = view.watched_nodes().map(NodeInfo::id).filter(not_up).collect();
        self.away.retain(|id, _| not_up.contains(id));
        for id in not_up.iter().filter(|id| view.verdict(**id).is_down()) {
            self.away.entry(*id).or_insert(now);
        }
        self.follow_restarts(view);
        self.follow_outage(view);
        let missed = || not_up.iter().copied().filter(|id| view.hosts(*id));
        self.quiet_since = missed().next().is_none().then(|| self.quiet_since.unwrap_or(now));
        self.calm_since = missed().all(is_overcommitted).then(|| self.calm_since.unwrap_or(now));
    }

    pub fn is_away(&self, node: NodeId) -> bool {
        self.away.contains_key(&node)
    }

    /// `None` unless the node is away.
    pub fn deadlines(&self, node: NodeId) -> Option<Deadlines> {
        let since = *self.away.get(&node)?;
        let delays = match self.restarting.contains(&node) {
            true => Deadlines { add_at: RESTART_MAX, swap_at: RESTART_MAX },
            false => self.delays,
        };
        Some(Deadlines { add_at: since + delays.add_at, swap_at: since + delays.swap_at })
    }

    /// Whether the node is away for so long that learners are due for its replicas.
    pub fn is_overdue(&self, node: NodeId) -> bool {
        self.deadlines(node).is_some_and(|deadlines| self.now >= deadlines.add_at)
    }

    /// Why no replica is replaced, for people.
    pub fn outage(&self) -> Option<&str> {
        self.outage.as_ref().map(|(_, text)| text.as_str())
    }

    /// Whether all nodes with replicas have been up for a while.
    pub fn is_quiet(&self) -> bool {
        self.quiet_since.is_some_and(|since| self.now >= since + QUIET_BEFORE)
    }

    /// The same but for overcommitted nodes.
    pub fn is_calm(&self) -> bool {
        self.outage.is_none()
            && self.calm_since.is_some_and(|since| self.now >= since + QUIET_BEFORE)
    }

    /// A restarted node registers, which ends that duty, some time before it is heard. Its wait begins anew then.
    fn follow_restarts(&mut self, view: &ClusterView) {
        let restarting =
            self.away.keys().copied().filter(|id| view.duty(*id) == NodeDuty::Restarts);
        for id in std::mem::replace(&mut self.restarting, restarting.collect()) {
            if !self.restarting.contains(&id) {
                self.away.entry(id).and_modify(|since| *since = self.now);
            }
        }
    }

    fn follow_outage(&mut self, view: &ClusterView) {
        let began = self.outage.take().map(|(began, _)| began);
        self.outage = outage(view, &self.away).map(|text| (began.unwrap_or(self.now), text));
        if let Some(began) = began.filter(|_| self.outage.is_none()) {
            // Those that went with the first to be back may still boot.
            for (id, since) in &mut self.away {
                if *since + TOGETHER >= began && self.waited_anew.insert(*id) {
                    *since = self.now;
                }
            }
        }
        self.waited_anew.retain(|id| self.away.contains_key(id));
    }
}

/// Whether so much is away that it is rather the network, or the power of a building: copying everything
/// elsewhere would be worse than waiting. Of nodes that are away only those count that host something; a zone
/// of one node is just that node.
fn outage(view: &ClusterView, away: &BTreeMap<NodeId, Duration>) -> Option<String> {
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for node in view.watched_nodes() {
        let is_away = away.contains_key(&node.id());
        if !is_away || view.hosts(node.id()) {
            let (missing, all) = zones.entry(&node.zone).or_default();
            (*missing, *all) = (*missing + usize::from(is_away), *all + 1);
        }
    }
    let (missing, all) = zones.values().fold((0, 0), |sum, zone| (sum.0 + zone.0, sum.1 + zone.1));
    if 3 * missing > all {
        return Some(format!("{missing} of {all} nodes are away"));
    }
    let is_silent = |(_, (missing, all)): &(&&str, &(usize, usize))| missing == all && *all > 1;
    let silent = zones.iter().find(is_silent).filter(|_| zones.len() > 1)?;
    Some(format!("all nodes of zone {} are away", silent.0))
}
