//! What the heartbeats have said since the last look.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;

use super::clocks::ClusterTime;
use super::detector::{Change, Detector, Input, Opinion};

/// The part of a replica's status whose change cannot wait: id, role, term, leader, serving.
type Essence = (u64, i32, u64, u64, bool);

/// Gathers answers beside the [`Detector`]. What is told returns true if somebody should look now.
#[derive(Debug, Default)]
pub struct Heard {
    detector: Detector,
    fresh: BTreeMap<NodeId, (Duration, v1::HeartbeatReply)>,
    last: BTreeMap<NodeId, Vec<Essence>>,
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
        self.detector.watch(now, nodes);
    }

    /// Something happened on the connection to a node.
    pub fn input(&mut self, now: Duration, node: NodeId, input: Input) -> bool {
        let before = self.changes.len();
        self.detector.input(now, node, input, &mut self.changes);
        self.changes.len() > before
    }

    pub fn reply(&mut self, now: Duration, reply: v1::HeartbeatReply) -> bool {
        let (node, incarnation) = (reply.node, reply.incarnation);
        let changed = self.input(now, NodeId(node), Input::Replied { incarnation });
        self.time.hear_node(now, NodeId(node), reply.unix_us);
        let essence =
            |r: &v1::ReplicaStatus| (r.raft_id, r.role, r.term, r.leader_raft_id, r.serving);
        let essence: Vec<Essence> = reply.replicas.iter().map(essence).collect();
        self.fresh.insert(NodeId(node), (now, reply));
        let same = self.last.get(&NodeId(node)) == Some(&essence);
        if !same {
            self.last.insert(NodeId(node), essence);
        }
        changed || !same
    }

    /// Once per [`super::detector::HEARTBEAT_INTERVAL`]. `late` is by how much the timer missed its time.
    pub fn tick(&mut self, now: Duration, late: Duration) -> bool {
        let before = self.changes.len();
        self.detector.tick(now, late, &mut self.changes);
        self.changes.len() > before
    }

    /// Another sentinel's clock, with its opinion.
    pub fn sentinel(&mut self, now: Duration, opinion: &v1::SentinelOpinion) {
        self.time.hear_sentinel(now, SentinelId(opinion.sentinel), opinion.unix_us);
    }

    /// What most of the cluster's clocks show, in µs since the Unix epoch; `own` is this machine's.
    /// 0 if no majority agrees: as the heartbeats tell it.
    pub fn time_us(&self, now: Duration, own_us: u64) -> u64 {
        self.time.unix_us(now, own_us).unwrap_or(0)
    }

    /// `time_us` and `earliest_us` of a heartbeat.
    pub fn times_us(&self, now: Duration, own_us: u64) -> (u64, u64) {
        match self.time.unix_us(now, own_us) {
            Some(time_us) => (time_us, 0),
            None => (0, self.time.earliest_us(now, own_us)),
        }
    }

    /// The process is known to be gone: no hurry to connect again.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.detector.opinion(node) == Opinion::Down { hard: true }
    }

    pub fn take(&mut self, now: Duration) -> Seen {
        Seen {
            fresh: std::mem::take(&mut self.fresh).into_values().collect(),
            changes: std::mem::take(&mut self.changes),
            opinions: self.detector.opinions(now),
            impaired: self.detector.is_impaired(now),
        }
    }
}
