//! Counts the sentinels' opinions: subjectively down becomes objectively down with a majority.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;

/// Sentinels repeat an unchanged opinion this often; changes are sent at once.
pub const OPINION_REPEAT: Duration = Duration::from_secs(1);
/// An opinion not repeated for this long no longer counts.
const OPINION_AGE_MAX: Duration = Duration::from_secs(3);
/// Every sentinel that can reach a process has heard it so long after another one did.
const HEARD_BY_ALL: Duration = Duration::from_millis(1500);

/// What the group thinks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Too few opinions either way.
    Unknown,
    Up,
    /// Somebody says down, no majority does. If that lasts, see [`Opinions::blame_links`].
    SubjectivelyDown,
    /// `hard`: a majority has hard evidence. With a mix of silence and hard evidence it is not.
    ObjectivelyDown {
        hard: bool,
    },
}

impl Verdict {
    pub fn is_down(self) -> bool {
        matches!(self, Self::ObjectivelyDown { .. })
    }
}

#[derive(Debug)]
struct Heard {
    sequence: u64,
    at: Duration,
    impaired: bool,
    nodes: BTreeMap<NodeId, v1::NodeOpinion>,
    waits_for: String,
    knows_instances: bool,
}

impl Heard {
    fn is_old(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) > OPINION_AGE_MAX
    }
}

/// The latest opinion of each sentinel, this one's own included.
#[derive(Debug)]
pub struct Opinions {
    sentinels: usize,
    by_sentinel: BTreeMap<SentinelId, Heard>,
}

impl Opinions {
    /// For a group of this many sentinels.
    pub fn new(sentinels: usize) -> Self {
        Self { sentinels, by_sentinel: BTreeMap::new() }
    }

    /// Takes an opinion; one that was overtaken on the way is dropped. The numbers of a restarted
    /// sentinel may be smaller than before: then it is heard again once its former opinion has aged.
    pub fn hear(&mut self, now: Duration, opinion: &v1::SentinelOpinion) {
        let known = self.by_sentinel.get(&SentinelId(opinion.sentinel));
        if known.is_some_and(|k| k.sequence > opinion.sequence && !k.is_old(now)) {
            return;
        }
        let heard = Heard {
            sequence: opinion.sequence,
            at: now,
            impaired: opinion.impaired,
            nodes: opinion.nodes.iter().map(|n| (NodeId(n.node), *n)).collect(),
            waits_for: opinion.waits_for.clone(),
            knows_instances: opinion.knows_instances,
        };
        self.by_sentinel.insert(SentinelId(opinion.sentinel), heard);
    }

    /// A sentinel whose build, when it was last heard, would have dropped instances from the metadata.
    pub fn without_instances(&self) -> Option<SentinelId> {
        self.by_sentinel.iter().find(|(_, heard)| !heard.knows_instances).map(|(id, _)| *id)
    }

    /// Why a sentinel takes no part in the group, as it says; `None`: it was not heard lately.
    pub fn waits_for(&self, now: Duration, sentinel: SentinelId) -> Option<&str> {
        let heard = self.by_sentinel.get(&sentinel).filter(|heard| !heard.is_old(now));
        heard.map(|heard| heard.waits_for.as_str())
    }

    /// What the sentinels have lately said of a node.
    fn of(
        &self,
        now: Duration,
        node: NodeId,
    ) -> impl Iterator<Item = (SentinelId, &v1::NodeOpinion)> {
        let fresh = self.by_sentinel.iter().filter(move |(_, heard)| !heard.is_old(now));
        fresh.filter_map(move |(id, heard)| Some((*id, heard.nodes.get(&node)?)))
    }

    /// The sentinels that hear a node.
    pub fn heard_by(&self, now: Duration, node: NodeId) -> impl Iterator<Item = SentinelId> {
        self.of(now, node).filter(|(_, it)| it.health() == v1::NodeHealth::Up).map(|(id, _)| id)
    }

    /// The sentinels that have missed a node for at least so long.
    pub fn missed_by(
        &self,
        now: Duration,
        node: NodeId,
        long: Duration,
    ) -> impl Iterator<Item = SentinelId> {
        let misses = move |opinion: &v1::NodeOpinion| {
            opinion.health() != v1::NodeHealth::Up
                && Duration::from_micros(opinion.silent_for_us) >= long
        };
        self.of(now, node).filter(move |(_, opinion)| misses(opinion)).map(|(id, _)| id)
    }

    /// Whether a majority hears a node, `own` among them, and all others have missed it for `long`. They have no news then, but
    /// bad links, which must not keep copies or slots from that node.
    pub fn blame_links(
        &self,
        now: Duration,
        node: NodeId,
        own: SentinelId,
        long: Duration,
    ) -> bool {
        let heard = self.heard_by(now, node).count();
        heard > self.sentinels / 2
            && self.heard_by(now, node).any(|id| id == own)
            && heard + self.missed_by(now, node, long).count() == self.of(now, node).count()
    }

    /// Judges a node whose current incarnation (as far as the judge knows) is given: hard evidence
    /// against an earlier process says nothing about this one. But a process may end before most sentinels have heard
    /// it: when those who did have missed it for a while, the silence counts that the others hear.
    pub fn judge(&self, now: Duration, node: NodeId, incarnation: u64) -> Verdict {
        let (mut up, mut down, mut hard) = (0, 0, 0);
        let fresh = self.by_sentinel.values().filter(|heard| !heard.is_old(now));
        let opinions = fresh.filter_map(|heard| Some((heard, heard.nodes.get(&node)?)));
        let is_missed = opinions.clone().any(|(heard, opinion)| {
            let silence =
                Duration::from_micros(opinion.silent_for_us) + now.saturating_sub(heard.at);
            opinion.incarnation >= incarnation
                && opinion.health() != v1::NodeHealth::Up
                && silence >= HEARD_BY_ALL
        });
        for (heard, opinion) in opinions {
            let about_former = opinion.incarnation != 0 && opinion.incarnation < incarnation;
            match opinion.health() {
                v1::NodeHealth::Up => up += 1,
                _ if about_former && !is_missed => {}
                _ if opinion.hard_evidence && !about_former => {
                    hard += 1;
                    down += 1;
                }
                // The silence that a starved sentinel hears is its own.
                _ if heard.impaired => {}
                _ => down += 1,
            }
        }
        let quorum = self.sentinels / 2 + 1;
        if down >= quorum {
            Verdict::ObjectivelyDown { hard: hard >= quorum }
        } else if down > 0 {
            Verdict::SubjectivelyDown
        } else if up > 0 {
            Verdict::Up
        } else {
            Verdict::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn down(sentinel: u64, hard: bool) -> v1::SentinelOpinion {
        opinion(sentinel, v1::NodeHealth::SubjectivelyDown, hard)
    }

    fn opinion(sentinel: u64, health: v1::NodeHealth, hard: bool) -> v1::SentinelOpinion {
        let node = v1::NodeOpinion {
            node: 7,
            health: health.into(),
            hard_evidence: hard,
            incarnation: 5,
            silent_for_us: 0,
        };
        v1::SentinelOpinion { sentinel, sequence: 1, nodes: vec![node], ..Default::default() }
    }

    fn group(opinions: &[v1::SentinelOpinion]) -> Opinions {
        let mut group = Opinions::new(3);
        opinions.iter().for_each(|o| group.hear(NOW, o));
        group
    }

    #[test]
    fn one_of_three_is_not_enough_and_two_are() {
        assert_eq!(group(&[]).judge(NOW, NodeId(7), 5), Verdict::Unknown);
        assert_eq!(group(&[down(1, true)]).judge(NOW, NodeId(7), 5), Verdict::SubjectivelyDown);
        let both = group(&[down(1, true), down(2, true)]);
        assert_eq!(both.judge(NOW, NodeId(7), 5), Verdict::ObjectivelyDown { hard: true });
        let mixed = group(&[down(1, true), down(2, false)]);
        assert_eq!(mixed.judge(NOW, NodeId(7), 5), Verdict::ObjectivelyDown { hard: false });
    }

    #[test]
    fn old_opinions_do_not_count() {
        let group = group(&[down(1, true), down(2, true)]);
        let later = NOW + OPINION_AGE_MAX + Duration::from_millis(1);
        assert_eq!(group.judge(later, NodeId(7), 5), Verdict::Unknown);
    }

    #[test]
    fn an_overtaken_opinion_is_dropped() {
        let mut group = group(&[down(1, true), down(2, true)]);
        let mut up = opinion(2, v1::NodeHealth::Up, false);
        up.sequence = 2;
        group.hear(NOW, &up);
        group.hear(NOW, &down(2, true));
        assert_eq!(group.judge(NOW, NodeId(7), 5), Verdict::SubjectivelyDown);
    }

    #[test]
    fn a_sentinel_whose_clock_was_set_back_is_heard_again() {
        let mut group = group(&[]);
        let mut opinion = down(1, true);
        opinion.sequence = 1000;
        group.hear(NOW, &opinion);
        let later = NOW + OPINION_AGE_MAX + Duration::from_millis(1);
        group.hear(later, &down(1, true));
        assert_eq!(group.judge(later, NodeId(7), 5), Verdict::SubjectivelyDown);
    }

    #[test]
    fn evidence_against_a_former_process_does_not_hurt_the_new_one() {
        let group = group(&[down(1, true), down(2, true), opinion(3, v1::NodeHealth::Up, false)]);
        assert_eq!(group.judge(NOW, NodeId(7), 6), Verdict::Up);
    }

    #[test]
    fn a_process_that_only_one_sentinel_ever_heard_is_found_down() {
        let mut latest = down(3, true);
        latest.nodes[0].incarnation = 6;
        let group = group(&[down(1, true), down(2, true), latest]);
        assert_eq!(group.judge(NOW, NodeId(7), 6), Verdict::SubjectivelyDown);
        let verdict = group.judge(NOW + HEARD_BY_ALL, NodeId(7), 6);
        assert_eq!(verdict, Verdict::ObjectivelyDown { hard: false });
    }

    #[test]
    fn a_starved_sentinel_has_no_voice_about_silence() {
        let mut starved = down(2, false);
        starved.impaired = true;
        let group = group(&[down(1, false), starved]);
        assert_eq!(group.judge(NOW, NodeId(7), 5), Verdict::SubjectivelyDown);
    }

    #[test]
    fn a_single_sentinel_decides_alone() {
        let mut group = Opinions::new(1);
        group.hear(NOW, &down(1, false));
        assert_eq!(group.judge(NOW, NodeId(7), 5), Verdict::ObjectivelyDown { hard: false });
    }
}
