//! What the heartbeats have said since the last look.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;

use super::clocks::ClusterTime;
use super::detector::{Change, Detector, HEARTBEAT_INTERVAL, Input, Opinion};
use crate::time::Now;

/// For so long nothing has been written or has changed when the cluster is taken to be at rest.
const AT_REST_AFTER: Duration = Duration::from_secs(10);

/// Gathers answers beside the [`Detector`]. What is told returns true if somebody should look now.
#[derive(Debug, Default)]
pub struct Heard {
    detector: Detector,
    /// The answers since the last look, without their statuses.
    fresh: BTreeMap<NodeId, (Duration, v1::HeartbeatReply)>,
    /// Of each node's replicas, with the changes that later answers have brought.
    statuses: BTreeMap<NodeId, BTreeMap<(u32, u64), v1::ReplicaStatus>>,
    /// When something last happened.
    stirred: Duration,
    changes: Vec<Change>,
    time: ClusterTime,
}

/// What there was to see.
#[derive(Debug, Default)]
pub struct Seen {
    pub fresh: Vec<(Duration, v1::HeartbeatReply)>,
    pub changes: Vec<Change>,
    pub opinions: Vec<v1::NodeOpinion>,
    pub impaired: bool,
}

impl Heard {
    /// Watches exactly these nodes, as one of so many sentinels.
    pub fn watch(
        &mut self,
        now: Duration,
        nodes: impl ExactSizeIterator<Item = NodeId>,
        sentinels: usize,
    ) {
        self.time.expect(sentinels, nodes.len());
        let nodes: Vec<_> = nodes.collect();
        self.statuses.retain(|node, _| nodes.contains(node) || self.fresh.contains_key(node));
        self.detector.watch(now, nodes);
    }

    /// Something happened on the connection to a node.
    pub fn input(&mut self, now: Duration, node: NodeId, input: Input) -> bool {
        let before = self.changes.len();
        self.detector.input(now, node, input, &mut self.changes);
        self.changes.len() > before
    }

    pub fn reply(&mut self, now: Duration, mut reply: v1::HeartbeatReply) -> bool {
        let (node, incarnation) = (NodeId(reply.node), reply.incarnation);
        let mut is_urgent = self.input(now, node, Input::Replied { incarnation });
        self.time.hear_node(now, node, reply.unix_us);
        let known = self.statuses.entry(node).or_default();
        let mut replaced = if reply.only_changes { BTreeMap::new() } else { std::mem::take(known) };
        let mut has_written = false;
        for status in std::mem::take(&mut reply.replicas) {
            let name = (status.shard, status.raft_id);
            let former = known.remove(&name).or_else(|| replaced.remove(&name));
            is_urgent |= former.as_ref().map(leadership) != Some(leadership(&status));
            has_written |= former.is_some_and(|former| former.last_index != status.last_index);
            known.insert(name, status);
        }
        // Replicas that the node has no more.
        is_urgent |= !replaced.is_empty();
        if is_urgent
            || has_written
            || reply.impaired
            || known.values().any(|it| it.leader_raft_id == 0)
        {
            self.stirred = now;
        }
        self.fresh.insert(node, (now, reply));
        is_urgent
    }

    /// Once per [`HEARTBEAT_INTERVAL`]. `late` is by how much the timer missed its time.
    pub fn tick(&mut self, now: Duration, late: Duration) -> bool {
        let before = self.changes.len();
        self.detector.tick(now, late, &mut self.changes);
        self.changes.len() > before
    }

    /// Whether this heartbeat is left out, as every other one is while the cluster is at rest: they are two fifths of
    /// what that costs. `wall_us` makes it the same one for all sentinels of a machine.
    pub fn skip_beat(&mut self, now: Duration, wall_us: u64) -> bool {
        let is_odd = u128::from(wall_us) / HEARTBEAT_INTERVAL.as_micros() % 2 == 1;
        is_odd && now >= self.stirred + AT_REST_AFTER && self.detector.skip_beat(now)
    }

    /// Another sentinel's clock, with its opinion.
    pub fn sentinel(&mut self, now: Duration, opinion: &v1::SentinelOpinion) {
        self.time.hear_sentinel(now, SentinelId(opinion.sentinel), opinion.unix_us);
    }

    /// What most of the cluster's clocks show, in µs since the Unix epoch; `own` is this machine's.
    /// 0 if no majority agrees.
    pub fn time_us(&self, now: Duration, own_us: u64) -> u64 {
        self.time.unix_us(now, own_us).unwrap_or(0)
    }

    /// The moment for records and events. Backups are kept, and worker ids given, by these times: so this machine's clock
    /// counts only while no majority agrees.
    pub fn now(&self, monotonic: Duration, own_us: u64) -> Now {
        let agreed = self.time.unix_us(monotonic, own_us);
        Now { monotonic, unix_ms: agreed.unwrap_or(own_us) / 1000 }
    }

    /// `time_us` and `earliest_us` of a heartbeat.
    pub fn times_us(&self, now: Duration, own_us: u64) -> (u64, u64) {
        match self.time.confirmed_us(now, own_us) {
            Some(time_us) => (time_us, 0),
            None => (0, self.time.earliest_us(now, own_us)),
        }
    }

    /// The process is known to be gone: no hurry to connect again.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.detector.opinion(node) == Opinion::Down { hard: true }
    }

    pub fn take(&mut self, now: Duration) -> Seen {
        for (node, (_, reply)) in &mut self.fresh {
            (reply.replicas, reply.only_changes) =
                (self.statuses[node].values().cloned().collect(), false);
        }
        Seen {
            fresh: std::mem::take(&mut self.fresh).into_values().collect(),
            changes: std::mem::take(&mut self.changes),
            opinions: self.detector.opinions(now),
            impaired: self.detector.is_impaired(now),
        }
    }
}

/// The part of a replica's status whose change cannot wait.
fn leadership(status: &v1::ReplicaStatus) -> (i32, u64, u64, bool) {
    (status.role, status.term, status.leader_raft_id, status.serving)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    /// Goes through `beats`, in which the node answers with this last index, or not at all. How often it was asked.
    fn asked(heard: &mut Heard, beats: std::ops::Range<u32>, last_index: Option<u64>) -> usize {
        let is_asked = |beat: &u32| {
            let now = HEARTBEAT_INTERVAL * *beat;
            heard.watch(now, [NODE].into_iter(), 3);
            heard.tick(now, Duration::ZERO);
            let skips = heard.skip_beat(now, now.as_micros() as u64);
            if let (Some(last_index), false) = (last_index, skips) {
                let replicas =
                    vec![v1::ReplicaStatus { last_index, leader_raft_id: 1, ..Default::default() }];
                heard.reply(
                    now,
                    v1::HeartbeatReply {
                        node: NODE.0,
                        incarnation: 1,
                        replicas,
                        ..Default::default()
                    },
                );
            }
            !skips
        };
        beats.filter(is_asked).count()
    }

    #[test]
    fn changes_add_up_to_all_statuses_and_only_those_of_leadership_are_urgent() {
        let mut heard = Heard::default();
        heard.watch(Duration::ZERO, [NODE].into_iter(), 3);
        let mut hear = |only_changes, replicas: &[(u32, u64, u64)]| {
            let status = |&(shard, term, keys)| v1::ReplicaStatus {
                shard,
                term,
                keys,
                ..Default::default()
            };
            let replicas = replicas.iter().map(status).collect();
            let reply = v1::HeartbeatReply {
                node: NODE.0,
                incarnation: 1,
                only_changes,
                replicas,
                ..Default::default()
            };
            let is_urgent = heard.reply(Duration::ZERO, reply);
            let (_, reply) = heard.take(Duration::ZERO).fresh.remove(0);
            (
                is_urgent,
                reply.replicas.iter().map(|it| (it.shard, it.term, it.keys)).collect::<Vec<_>>(),
            )
        };
        assert_eq!(hear(false, &[(1, 5, 0), (2, 5, 0)]), (true, vec![(1, 5, 0), (2, 5, 0)]));
        assert_eq!(hear(true, &[]), (false, vec![(1, 5, 0), (2, 5, 0)]));
        assert_eq!(hear(true, &[(2, 5, 9)]), (false, vec![(1, 5, 0), (2, 5, 9)]));
        assert_eq!(hear(true, &[(1, 6, 0)]), (true, vec![(1, 6, 0), (2, 5, 9)]));
        assert_eq!(hear(false, &[(1, 6, 0), (2, 5, 9)]), (false, vec![(1, 6, 0), (2, 5, 9)]));
        assert_eq!(hear(false, &[(2, 5, 9)]), (true, vec![(2, 5, 9)]));
    }

    #[test]
    fn a_cluster_at_rest_is_asked_half_as_often_until_it_writes() {
        let mut heard = Heard::default();
        assert_eq!(asked(&mut heard, 0..100, Some(1)), 100);
        assert_eq!(asked(&mut heard, 100..200, Some(1)), 50);
        assert_eq!(asked(&mut heard, 200..300, Some(2)), 100);
    }

    #[test]
    fn silence_is_noticed_no_later_at_rest_and_the_silent_are_asked_at_each_beat() {
        let mut heard = Heard::default();
        asked(&mut heard, 0..201, Some(1));
        assert_eq!(asked(&mut heard, 201..205, None), 3);
        assert_eq!(heard.detector.opinion(NODE), Opinion::Up);
        assert_eq!(asked(&mut heard, 205..206, None), 1);
        assert_eq!(heard.detector.opinion(NODE), Opinion::Down { hard: false });
    }
}
