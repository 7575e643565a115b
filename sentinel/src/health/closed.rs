//! Replicas that their nodes refuse to run, because they may have lost acknowledged entries.

use super::replica::Health;
use super::view::ClusterView;
use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A replica counts as closed for so long after its node has said so, which it does every 5 s.
const CLOSED_FOR: Duration = Duration::from_secs(15);
/// For so long a recovery waits for a replica that may open after all, and may have writes that no other has. A
/// checkpoint that has crashed its process is tried again after a minute.
const MAY_OPEN_FOR: Duration = Duration::from_secs(90);

/// Replicas that have reported to have lost data.
pub type Lost = BTreeMap<RaftId, Remains>;

/// What the disk of such a replica has all the same.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Remains {
    NotKnownYet,
    Nothing,
    Copy(v1::ShardCopy),
}

#[derive(Debug, Default)]
pub struct ClosedReplicas(BTreeMap<RaftId, Closed>);

#[derive(Debug)]
struct Closed {
    since: Duration,
    reported_at: Duration,
    /// Otherwise its data are lost.
    may_open: bool,
    remains: Remains,
}

impl ClosedReplicas {
    pub fn hear(&mut self, now: Duration, report: &v1::ReportAmnesiaRequest) {
        let v1::ReportAmnesiaRequest { raft_id, node, may_open, .. } = *report;
        let since = self.0.get(&RaftId(raft_id)).map_or(now, |closed| closed.since);
        let remains = match report.remains {
            Some(copy) => Remains::Copy(v1::ShardCopy { raft_id, node, ..copy }),
            None if report.examining => Remains::NotKnownYet,
            None => Remains::Nothing,
        };
        self.0.insert(RaftId(raft_id), Closed { since, reported_at: now, may_open, remains });
    }

    /// A node may be back on its right data directory, or have loaded a checkpoint after all.
    pub fn forget_reopened(&mut self, now: Duration, view: &ClusterView) {
        self.0.retain(|id, closed| {
            let is_open =
                |shard| view.health(shard, *id) > Health::Untrusted || view.is_put_back(shard, *id);
            now < closed.reported_at + CLOSED_FOR && !view.topology.shards.iter().any(is_open)
        });
    }

    /// Those whose data are lost.
    pub fn lost(&self) -> Lost {
        let lost = self.0.iter().filter(|(_, closed)| !closed.may_open);
        lost.map(|(id, closed)| (*id, closed.remains)).collect()
    }

    /// Those that no recovery waits for.
    pub fn given_up(&self, now: Duration) -> BTreeSet<RaftId> {
        let is_awaited = |closed: &Closed| closed.may_open && now < closed.since + MAY_OPEN_FOR;
        self.0.iter().filter(|(_, closed)| !is_awaited(closed)).map(|(id, _)| *id).collect()
    }
}
