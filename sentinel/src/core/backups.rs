//! Has the nodes store a backup: one replica of each shard, followers where there are, then the manifest.
//!
//! What is done is in the metadata, so whichever sentinel leads goes on; what is only under way is asked for
//! again. Nodes answer at once and store in the background.

use holdfast_proto::ids::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;

use super::metadata::Command;
use super::metadata::backups::{BackupChange, BackupStep, Backups, EndBackup, StorePart};
use super::view::ClusterView;

/// How often a node is asked how it goes.
const ASK_EVERY: Duration = Duration::from_millis(300);
/// After a first failure; each further one doubles it.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Attempts, on different nodes where there are several. A store that is away for a moment is waited for
/// by the nodes themselves.
const ATTEMPTS: u32 = 4;
/// Stands for the manifest among the shards.
const MANIFEST: u32 = 0;

/// What a node is to do.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    pub number: u64,
    pub node: NodeId,
    pub task: Task,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// `min_index`: the least that must be in it; unknown until `primary` has been asked.
    Shard {
        backup: String,
        shard: ShardId,
        primary: NodeId,
        min_index: Option<u64>,
    },
    Manifest {
        backup: v1::Backup,
        databases: u32,
    },
}

impl Task {
    fn key(&self) -> ShardId {
        match self {
            Self::Shard { shard, .. } => *shard,
            Self::Manifest { .. } => ShardId(MANIFEST),
        }
    }
}

/// What became of an order.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    UnderWay {
        min_index: u64,
        done_bytes: u64,
        total_bytes: u64,
    },
    Stored(Box<v1::BackupPart>),
    ManifestStored,
    /// `lasting`: this node will not do better next time.
    Failed {
        reason: String,
        lasting: bool,
    },
}

/// How one shard, or the manifest, is coming on.
#[derive(Default)]
struct Attempt {
    node: NodeId,
    /// An order is on its way.
    asked: bool,
    next: Duration,
    min_index: Option<u64>,
    /// The number of the shard's recovery in which that was asked for: after a later one its log may never get so far.
    recovery: u64,
    failures: u32,
    /// The processes that have begun it and told of no failure: their nodes and incarnations.
    begun: BTreeMap<NodeId, u64>,
    /// Nodes that cannot do it, and how many there are.
    unfit: usize,
    candidates: usize,
    done_bytes: u64,
    total_bytes: u64,
    trouble: String,
}

/// Conducts the backup under way. Only the sentinel that leads steps it.
#[derive(Default)]
pub struct Conductor {
    number: u64,
    attempts: BTreeMap<ShardId, Attempt>,
}

impl Conductor {
    /// What is to be asked for now.
    pub fn step(&mut self, now: Duration, backups: &Backups, view: &ClusterView) -> Vec<Order> {
        let Some(backup) = backups.under_way() else {
            *self = Self::default();
            return Vec::new();
        };
        if self.number != backup.number {
            *self = Self { number: backup.number, attempts: BTreeMap::new() };
        }
        let stored = |shard: ShardId| backup.parts.iter().any(|part| part.shard == shard.0);
        let missing: Vec<&v1::ShardInfo> =
            view.topology.shards.iter().filter(|shard| !stored(shard.id())).collect();
        self.attempts.retain(|shard, _| !stored(*shard));
        if missing.is_empty() {
            return self.manifest(now, backup, view).into_iter().collect();
        }
        missing.into_iter().filter_map(|shard| self.shard(now, backup, shard, view)).collect()
    }

    fn shard(
        &mut self,
        now: Duration,
        backup: &v1::Backup,
        shard: &v1::ShardInfo,
        view: &ClusterView,
    ) -> Option<Order> {
        if !self.attempts.entry(shard.id()).or_default().is_due(now) {
            return None;
        }
        let primary = view.serving(shard.id())?.node;
        // Its next heartbeats tell whether it has missed a move, and would be stored with the wrong keys.
        let (_, leader) = view.leading(shard.id())?;
        if leader.slots_epoch.is_some_and(|it| it < shard.slots_epoch) && !leader.missed_moves {
            return None;
        }
        let odd = view.difference(shard).map_or_default(|difference| difference.odd);
        let is_right = |replica: &&v1::ReplicaInfo| !odd.contains(&replica.raft_id());
        let voters = view.live_voters(shard).map(|(replica, _)| replica);
        let mut nodes: Vec<NodeId> = voters.filter(is_right).map(v1::ReplicaInfo::node).collect();
        // Followers first, and not all shards from the same node.
        nodes.sort_by_key(|node| (*node == primary, self.load(*node, shard.id()), *node));
        let attempt = self.attempts.entry(shard.id()).or_default();
        let node = attempt.choose(&nodes, view)?;
        let recovery = shard.recovery.as_ref().map_or(0, |recovery| recovery.number);
        if std::mem::replace(&mut attempt.recovery, recovery) != recovery {
            attempt.min_index = None;
        }
        let (backup, min_index) = (backup.id.clone(), attempt.min_index);
        let task = Task::Shard { backup, shard: shard.id(), primary, min_index };
        Some(Order { number: self.number, node, task })
    }

    fn manifest(
        &mut self,
        now: Duration,
        backup: &v1::Backup,
        view: &ClusterView,
    ) -> Option<Order> {
        let attempt = self.attempts.entry(ShardId(MANIFEST)).or_default();
        if !attempt.is_due(now) {
            return None;
        }
        let nodes: Vec<NodeId> =
            view.nodes.keys().copied().filter(|node| view.is_live(*node)).collect();
        let node = attempt.choose(&nodes, view)?;
        let databases = view.topology.spec.as_ref().map_or(0, |spec| spec.databases);
        let task = Task::Manifest { backup: backup.clone(), databases };
        Some(Order { number: self.number, node, task })
    }

    /// Counts it as a failure if a node has restarted at its work: the backup may be what ends it, and then would end one after
    /// the other for ever. Returns what is to be recorded.
    pub fn heed_restarts(&mut self, view: &ClusterView) -> Option<Command> {
        for (shard, attempt) in &mut self.attempts {
            let has_restarted = |(node, begun_in): &(&NodeId, &u64)| {
                view.nodes.get(node).is_some_and(|now| now.incarnation > **begun_in)
            };
            let Some((&node, _)) = attempt.begun.iter().find(has_restarted) else { continue };
            attempt.begun.remove(&node);
            attempt.failures += 1;
            attempt.trouble = trouble(*shard, node, "it has restarted meanwhile");
            if attempt.failures >= ATTEMPTS {
                let end = EndBackup { number: self.number, error: attempt.trouble.clone() };
                return Some(Command::Backup(BackupChange { step: Some(BackupStep::End(end)) }));
            }
        }
        None
    }

    /// How many other shards a node stores.
    fn load(&self, node: NodeId, besides: ShardId) -> usize {
        let busy = self.attempts.iter().filter(|(shard, _)| **shard != besides);
        busy.filter(|(_, attempt)| attempt.node == node).count()
    }

    /// Takes what a node said; returns what is to be recorded.
    pub fn answered(&mut self, now: Duration, order: &Order, answer: Answer) -> Option<Command> {
        let attempt = self.attempts.get_mut(&order.task.key())?;
        if order.number != self.number {
            return None;
        }
        attempt.asked = false;
        attempt.next = now + ASK_EVERY;
        let number = self.number;
        let step = match answer {
            Answer::UnderWay { min_index, done_bytes, total_bytes } => {
                attempt.min_index = Some(min_index);
                (attempt.done_bytes, attempt.total_bytes) = (done_bytes, total_bytes);
                return None;
            }
            Answer::Stored(part) => BackupStep::Store(StorePart { number, part: Some(*part) }),
            Answer::ManifestStored => BackupStep::End(EndBackup { number, error: String::new() }),
            Answer::Failed { reason, lasting } => {
                let error = trouble(order.task.key(), order.node, &reason);
                if !attempt.fail(now, &error, lasting) {
                    return None;
                }
                BackupStep::End(EndBackup { number, error })
            }
        };
        Some(Command::Backup(BackupChange { step: Some(step) }))
    }

    /// For people who wait.
    pub fn progress(&self) -> Vec<v1::BackupProgress> {
        let shards = self.attempts.iter().filter(|(shard, _)| **shard != ShardId(MANIFEST));
        let progress = shards.map(|(shard, attempt)| v1::BackupProgress {
            shard: shard.0,
            node: attempt.node.0,
            done_bytes: attempt.done_bytes,
            total_bytes: attempt.total_bytes,
            trouble: attempt.trouble.clone(),
        });
        progress.collect()
    }
}

fn trouble(shard: ShardId, node: NodeId, reason: &str) -> String {
    match shard {
        ShardId(MANIFEST) => format!("the manifest, node {node:#}: {reason}"),
        shard => format!("shard {shard:#}, node {node:#}: {reason}"),
    }
}

impl Attempt {
    fn is_due(&self, now: Duration) -> bool {
        !self.asked && now >= self.next
    }

    /// The node that has it already, or the next one.
    fn choose(&mut self, nodes: &[NodeId], view: &ClusterView) -> Option<NodeId> {
        if nodes.is_empty() {
            return None;
        }
        if self.node == NodeId(0) || !nodes.contains(&self.node) {
            self.node = nodes[self.failures as usize % nodes.len()];
        }
        self.begun.entry(self.node).or_insert(view.nodes.get(&self.node)?.incarnation);
        self.candidates = nodes.len();
        self.asked = true;
        Some(self.node)
    }

    /// True if nothing more is to be tried.
    fn fail(&mut self, now: Duration, error: &str, lasting: bool) -> bool {
        self.failures += 1;
        self.begun.remove(&self.node);
        self.unfit += usize::from(lasting);
        error.clone_into(&mut self.trouble);
        (self.node, self.done_bytes, self.total_bytes) = (NodeId(0), 0, 0);
        // A shard that has recovered from a loss may never get that far.
        self.min_index = None;
        self.next = match lasting {
            true => now,
            false => now + RETRY_AFTER * 2_u32.pow(self.failures - 1),
        };
        self.failures >= ATTEMPTS || self.unfit >= self.candidates
    }
}

#[cfg(test)]
mod tests {
    use super::super::metadata::{LogRecord, Metadata};
    use super::super::view::testing::*;
    use super::*;
    use crate::core::metadata::backups::BeginBackup;
    use crate::core::metadata::command::Found;
    use crate::core::quorum::Verdict;
    use std::assert_matches;

    /// Metadata with a backup under way, and what the leader sees of the same cluster.
    fn begun() -> (Metadata, ClusterView) {
        let view = three_nodes();
        let mut metadata = Metadata::default();
        let spec = v1::ClusterSpec { shards: 1, replicas: 3, databases: 16, ..Default::default() };
        let found = Found { cluster_id: vec![1; 16].into(), spec: Some(spec) };
        apply(&mut metadata, Command::Found(found));
        metadata.set_shards_for_test(view.topology.shards.clone());
        let step = Some(BackupStep::Begin(BeginBackup { nonce: 1, due_ms: 0 }));
        apply(&mut metadata, Command::Backup(BackupChange { step }));
        (metadata, view)
    }

    fn apply(metadata: &mut Metadata, command: Command) {
        metadata
            .apply(&LogRecord { time_ms: 1000, command: Some(command), ..Default::default() })
            .unwrap();
    }

    fn failed(reason: &str, lasting: bool) -> Answer {
        Answer::Failed { reason: reason.to_owned(), lasting }
    }

    #[test]
    fn a_follower_stores_the_shard_then_the_manifest_follows() {
        let (mut metadata, view) = begun();
        let mut conductor = Conductor::default();
        let orders = conductor.step(ms(0), metadata.backups(), &view);
        let [order] = orders.as_slice() else { panic!("{orders:?}") };
        assert_eq!(order.node, NodeId(2), "node 1 is the primary");
        assert!(conductor.step(ms(900), metadata.backups(), &view).is_empty(), "it was asked");
        let under_way = Answer::UnderWay { min_index: 50, done_bytes: 1, total_bytes: 9 };
        assert_eq!(conductor.answered(ms(900), order, under_way), None);
        let again = conductor.step(ms(1900), metadata.backups(), &view);
        assert_matches!(again[0].task, Task::Shard { min_index: Some(50), .. }, "{again:?}");
        let part = v1::BackupPart { shard: SHARD, node: 2, ..Default::default() };
        let stored = Answer::Stored(Box::new(part));
        apply(&mut metadata, conductor.answered(ms(2000), &again[0], stored).unwrap());
        // Another sentinel leads from here on.
        let mut conductor = Conductor::default();
        let orders = conductor.step(ms(3000), metadata.backups(), &view);
        assert_matches!(&orders[0].task, Task::Manifest { backup, databases: _ }
            if backup.parts.len() == 1);
        let end = conductor.answered(ms(3100), &orders[0], Answer::ManifestStored).unwrap();
        apply(&mut metadata, end);
        assert_eq!(metadata.backups().under_way(), None);
        assert_eq!(metadata.backups().all()[0].error, "");
        assert!(conductor.step(ms(9000), metadata.backups(), &view).is_empty());
    }

    #[test]
    fn a_replica_that_was_outvoted_stores_nothing() {
        let (metadata, mut view) = begun();
        for (raft_id, digest) in [(11, "right"), (12, "odd"), (13, "right")] {
            let status = v1::ReplicaStatus { shard: SHARD, raft_id, ..Default::default() };
            view.audits.hear(&v1::ReplicaStatus {
                digest_index: 7,
                digest: digest.into(),
                ..status
            });
        }
        assert_eq!(Conductor::default().step(ms(0), metadata.backups(), &view)[0].node, NodeId(3));
    }

    #[test]
    fn after_a_failure_another_node_tries_later() {
        let (metadata, view) = begun();
        let mut conductor = Conductor::default();
        let (mut now, mut nodes) = (ms(0), Vec::new());
        let end = loop {
            let orders = conductor.step(now, metadata.backups(), &view);
            let Some(order) = orders.first() else {
                now += ms(100);
                continue;
            };
            nodes.push(order.node);
            if let Some(end) = conductor.answered(now, order, failed("503", false)) {
                break end;
            }
            assert!(conductor.progress()[0].trouble.contains("503"));
            assert!(conductor.step(now + ms(900), metadata.backups(), &view).is_empty());
        };
        assert_eq!(nodes, [2, 3, 1, 2].map(NodeId));
        assert!(now >= ms(7000), "{now:?}");
        let Command::Backup(BackupChange { step: Some(BackupStep::End(end)) }) = end else {
            panic!("{end:?}")
        };
        assert_eq!(end.error, "shard 1, node 2: 503");
    }

    #[test]
    fn after_a_failure_the_primary_is_asked_again_how_far_it_is() {
        let (metadata, view) = begun();
        let mut conductor = Conductor::default();
        let under_way = Answer::UnderWay { min_index: 50, done_bytes: 0, total_bytes: 0 };
        for (now, answer) in [(ms(0), under_way), (ms(1000), failed("too far behind", false))] {
            let orders = conductor.step(now, metadata.backups(), &view);
            conductor.answered(now, &orders[0], answer);
        }
        let again = conductor.step(ms(9000), metadata.backups(), &view);
        assert_matches!(again[0].task, Task::Shard { min_index: None, .. }, "{again:?}");
    }

    #[test]
    fn so_it_is_after_a_recovery() {
        let ((metadata, mut view), mut conductor) = (begun(), Conductor::default());
        let orders = conductor.step(ms(0), metadata.backups(), &view);
        let under_way = Answer::UnderWay { min_index: 50, done_bytes: 0, total_bytes: 0 };
        conductor.answered(ms(0), &orders[0], under_way);
        topology_mut(&mut view).shards[0].recovery =
            Some(v1::ShardRecovery { number: 1, ..Default::default() });
        let again = conductor.step(ms(9000), metadata.backups(), &view);
        assert_matches!(again[0].task, Task::Shard { min_index: None, .. }, "{again:?}");
    }

    #[test]
    fn a_backup_that_ends_its_nodes_is_given_up() {
        let (metadata, mut view) = begun();
        let mut conductor = Conductor::default();
        for second in 1..=u64::from(ATTEMPTS) {
            let now = Duration::from_secs(second);
            let orders = conductor.step(now, metadata.backups(), &view);
            let under_way = Answer::UnderWay { min_index: 50, done_bytes: 0, total_bytes: 0 };
            conductor.answered(now, &orders[0], under_way);
            assert_eq!(conductor.heed_restarts(&view), None);
            let again = v1::HeartbeatReply { incarnation: 100 + second, ..reply(orders[0].node.0) };
            view.heartbeat(now, again);
            verdict(&mut view, orders[0].node.0, Verdict::Up);
            assert_eq!(conductor.heed_restarts(&view).is_some(), second == u64::from(ATTEMPTS));
        }
        assert_eq!(conductor.progress()[0].trouble, "shard 1, node 2: it has restarted meanwhile");
    }

    #[test]
    fn what_no_node_can_do_ends_at_once() {
        let (metadata, view) = begun();
        let mut conductor = Conductor::default();
        for last in [false, false, true] {
            let orders = conductor.step(ms(0), metadata.backups(), &view);
            let end = conductor.answered(ms(0), &orders[0], failed("no store", true));
            assert_eq!(end.is_some(), last);
        }
    }
}
