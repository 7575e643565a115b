//! Has the nodes store a backup: one replica of each shard, followers where there are, then the manifest.
//!
//! The checkpoints are of different moments. So that transactions over shards are whole, each gets a *tail* once all are
//! stored: its log up to the moment of the latest one.
//!
//! The checkpoints that are stored are in the metadata, so whichever sentinel leads goes on; everything else is asked for
//! again. Nodes answer at once and store in the background.

use holdfast_proto::ids::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;

use crate::health::view::ClusterView;
use crate::metadata::Command;
use crate::metadata::backups::{BackupChange, BackupStep, Backups, EndBackup, StorePart};
use crate::metadata::command::RecordEvent;

/// The longest pause between two questions to a node. The pause is a sixteenth of the time that the node has worked.
const ASK_EVERY: Duration = Duration::from_millis(300);
/// The pause is at least so long for each shard that is being stored.
const PAUSE_PER_SHARD: Duration = Duration::from_millis(4);
/// After a first failure; each further one doubles it.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Attempts, on different nodes where there are several. A store that is away for a moment is waited for
/// by the nodes themselves.
const ATTEMPTS: u32 = 4;
/// From the storing of the last checkpoint until primaries are asked where their logs end. By then all clocks have passed its
/// moment, so no later entry belongs in a tail.
const TAILS_AFTER: Duration = Duration::from_millis(200);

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
        content: Content,
    },
    Manifest {
        backup: v1::Backup,
        databases: u32,
    },
}

impl Task {
    fn key(&self) -> Key {
        match self {
            Self::Shard { shard, content, .. } => content.key(*shard),
            Self::Manifest { .. } => Key::Manifest,
        }
    }
}

/// What is to be stored of a shard.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// `keeps_log`: its tail will be asked for.
    Checkpoint {
        keeps_log: bool,
    },
    Tail {
        of: Box<v1::BackupPart>,
        until_ms: u64,
    },
}

impl Content {
    fn key(&self, shard: ShardId) -> Key {
        match self {
            Self::Checkpoint { .. } => Key::Checkpoint(shard),
            Self::Tail { .. } => Key::Tail(shard),
        }
    }
}

/// Names an [`Attempt`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Checkpoint(ShardId),
    Tail(ShardId),
    Manifest,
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

/// How a checkpoint, a tail or the manifest is coming on.
#[derive(Default)]
struct Attempt {
    node: NodeId,
    /// An order is on its way.
    asked: bool,
    next: Duration,
    /// When a node first said that it is under way.
    since: Option<Duration>,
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
    attempts: BTreeMap<Key, Attempt>,
    tails: BTreeMap<ShardId, v1::BackupTail>,
}

impl Conductor {
    /// What is to be asked for now.
    pub fn step(&mut self, now: Duration, backups: &Backups, view: &ClusterView) -> Vec<Order> {
        let Some(backup) = backups.under_way() else {
            *self = Self::default();
            return Vec::new();
        };
        if self.number != backup.number {
            *self = Self { number: backup.number, ..Self::default() };
        }
        let stored = |shard: ShardId| backup.parts.iter().any(|part| part.shard == shard.0);
        let missing: Vec<&v1::ShardInfo> =
            view.topology.shards.iter().filter(|shard| !stored(shard.id())).collect();
        self.attempts.retain(|key, _| !matches!(key, Key::Checkpoint(shard) if stored(*shard)));
        let has_tails = view.topology.has_transactions() && view.topology.shards.len() > 1;
        let checkpoint = |shard| (shard, Content::Checkpoint { keeps_log: has_tails });
        let mut missing: Vec<_> = missing.into_iter().map(checkpoint).collect();
        if missing.is_empty() && has_tails {
            missing = self.missing_tails(now, backup, view);
        }
        if missing.is_empty() {
            return self.manifest(now, backup, view).into_iter().collect();
        }
        let order = |(shard, content)| self.shard(now, backup, shard, content, view);
        missing.into_iter().filter_map(order).collect()
    }

    fn missing_tails<'a>(
        &mut self,
        now: Duration,
        backup: &v1::Backup,
        view: &'a ClusterView,
    ) -> Vec<(&'a v1::ShardInfo, Content)> {
        let until_ms = backup.parts.iter().map(|part| part.time_ms).max().unwrap_or_default();
        let mut missing = Vec::new();
        for part in &backup.parts {
            let shard = view.shard(ShardId(part.shard));
            let Some(shard) = shard.filter(|it| !self.tails.contains_key(&it.id())) else {
                continue;
            };
            let first = || Attempt { next: now + TAILS_AFTER, ..Attempt::default() };
            self.attempts.entry(Key::Tail(shard.id())).or_insert_with(first);
            missing.push((shard, Content::Tail { of: Box::new(part.clone()), until_ms }));
        }
        missing
    }

    fn shard(
        &mut self,
        now: Duration,
        backup: &v1::Backup,
        shard: &v1::ShardInfo,
        content: Content,
        view: &ClusterView,
    ) -> Option<Order> {
        let key = content.key(shard.id());
        if !self.attempts.entry(key).or_default().is_due(now) {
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
        match &content {
            // Followers first, and not all shards from the same node.
            Content::Checkpoint { .. } => {
                nodes.sort_by_key(|node| (*node == primary, self.load(*node, key), *node));
            }
            // First the one that has kept the log for it.
            Content::Tail { of, .. } => nodes.sort_by_key(|node| (node.0 != of.node, *node)),
        }
        let attempt = self.attempts.entry(key).or_default();
        let node = attempt.choose(&nodes, view)?;
        let recovery = shard.recovery.as_ref().map_or(0, |recovery| recovery.number);
        if std::mem::replace(&mut attempt.recovery, recovery) != recovery {
            attempt.min_index = None;
        }
        let (backup, min_index) = (backup.id.clone(), attempt.min_index);
        let task = Task::Shard { backup, shard: shard.id(), primary, min_index, content };
        Some(Order { number: self.number, node, task })
    }

    fn manifest(
        &mut self,
        now: Duration,
        backup: &v1::Backup,
        view: &ClusterView,
    ) -> Option<Order> {
        let attempt = self.attempts.entry(Key::Manifest).or_default();
        if !attempt.is_due(now) {
            return None;
        }
        let nodes: Vec<NodeId> =
            view.nodes.keys().copied().filter(|node| view.is_live(*node)).collect();
        let node = attempt.choose(&nodes, view)?;
        let databases = view.topology.spec.as_ref().map_or(0, v1::ClusterSpec::all_databases);
        let mut backup = backup.clone();
        for part in &mut backup.parts {
            part.tail = self.tails.get(&ShardId(part.shard)).cloned();
        }
        Some(Order { number: self.number, node, task: Task::Manifest { backup, databases } })
    }

    /// Counts it as a failure if a node has restarted at its work: the backup may be what ends it, and then would end one after
    /// the other for ever. Returns what is to be recorded.
    pub fn heed_restarts(&mut self, view: &ClusterView) -> Option<Command> {
        for (key, attempt) in &mut self.attempts {
            let has_restarted = |(node, begun_in): &(&NodeId, &u64)| {
                view.nodes.get(node).is_some_and(|now| now.incarnation > **begun_in)
            };
            let Some((&node, _)) = attempt.begun.iter().find(has_restarted) else { continue };
            attempt.begun.remove(&node);
            attempt.failures += 1;
            attempt.trouble = trouble(*key, node, "it has restarted meanwhile");
            if attempt.failures >= ATTEMPTS {
                let end = EndBackup { number: self.number, error: attempt.trouble.clone() };
                return Some(Command::Backup(BackupChange { step: Some(BackupStep::End(end)) }));
            }
        }
        None
    }

    /// How many other shards a node stores.
    fn load(&self, node: NodeId, besides: Key) -> usize {
        let busy = self.attempts.iter().filter(|(key, _)| **key != besides);
        busy.filter(|(_, attempt)| attempt.node == node).count()
    }

    /// Takes what a node said; returns what is to be recorded.
    pub fn answered(&mut self, now: Duration, order: &Order, answer: Answer) -> Option<Command> {
        let (key, pause_min) = (order.task.key(), PAUSE_PER_SHARD * self.attempts.len() as u32);
        let attempt = self.attempts.get_mut(&key)?;
        if order.number != self.number {
            return None;
        }
        attempt.asked = false;
        attempt.next = now + ASK_EVERY;
        let number = self.number;
        let step = match answer {
            Answer::UnderWay { min_index, done_bytes, total_bytes } => {
                let worked = now.saturating_sub(*attempt.since.get_or_insert(now));
                attempt.next = now + (worked / 16).max(pause_min).min(ASK_EVERY);
                attempt.min_index = Some(min_index);
                (attempt.done_bytes, attempt.total_bytes) = (done_bytes, total_bytes);
                return None;
            }
            Answer::Stored(part) if let Key::Tail(shard) = key => {
                self.end_tail(shard, part.tail.unwrap_or_else(lost_tail));
                return None;
            }
            Answer::Stored(part) => BackupStep::Store(StorePart { number, part: Some(*part) }),
            Answer::ManifestStored => BackupStep::End(EndBackup { number, error: String::new() }),
            Answer::Failed { reason, lasting } => {
                let error = trouble(key, order.node, &reason);
                if !attempt.fail(now, &error, lasting) {
                    return None;
                }
                // A backup with a torn transaction is better than none, and the next one might fare no better.
                if lasting
                    && let Task::Shard { backup, shard, content: Content::Tail { .. }, .. } =
                        &order.task
                {
                    self.end_tail(*shard, lost_tail());
                    let text = format!(
                        "backup {backup} may hold only parts of some transactions over shards: {error}"
                    );
                    let event =
                        RecordEvent { kind: "backup-torn".to_owned(), text, ..Default::default() };
                    return Some(Command::RecordEvent(event));
                }
                BackupStep::End(EndBackup { number, error })
            }
        };
        Some(Command::Backup(BackupChange { step: Some(step) }))
    }

    fn end_tail(&mut self, shard: ShardId, tail: v1::BackupTail) {
        self.attempts.remove(&Key::Tail(shard));
        self.tails.insert(shard, tail);
    }

    /// For people who wait.
    pub fn progress(&self) -> Vec<v1::BackupProgress> {
        let shards = self.attempts.iter().filter_map(|(key, attempt)| match key {
            Key::Checkpoint(shard) | Key::Tail(shard) => Some((shard, attempt)),
            Key::Manifest => None,
        });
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

fn lost_tail() -> v1::BackupTail {
    v1::BackupTail { is_lost: true, ..Default::default() }
}

fn trouble(key: Key, node: NodeId, reason: &str) -> String {
    match key {
        Key::Checkpoint(shard) => format!("shard {shard:#}, node {node:#}: {reason}"),
        Key::Tail(shard) => format!("the log of shard {shard:#}, node {node:#}: {reason}"),
        Key::Manifest => format!("the manifest, node {node:#}: {reason}"),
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
    use super::*;
    use crate::health::verdict::Verdict;
    use crate::health::view::testing::*;
    use crate::metadata::backups::BeginBackup;
    use crate::metadata::command::Found;
    use crate::metadata::{LogRecord, Metadata};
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
    fn a_short_backup_is_asked_about_more_often_than_a_long_one() {
        let ((metadata, view), mut conductor) = (begun(), Conductor::default());
        let mut asked_at = Vec::new();
        for now in 0..20_000 {
            for order in conductor.step(ms(now), metadata.backups(), &view) {
                let under_way = Answer::UnderWay { min_index: 1, done_bytes: 1, total_bytes: 9 };
                conductor.answered(ms(now), &order, under_way);
                asked_at.push(now);
            }
        }
        let pauses: Vec<_> = asked_at.windows(2).map(|two| two[1] - two[0]).collect();
        assert!(pauses.is_sorted(), "{pauses:?}");
        assert_eq!((pauses[0], pauses[pauses.len() - 1]), (4, 300));
    }

    /// Two shards whose checkpoints node 3 has stored, at the moments 10 and 20.
    fn with_checkpoints() -> (Metadata, ClusterView) {
        let (mut metadata, mut view) = begun();
        let topology = topology_mut(&mut view);
        topology.level = holdfast_proto::level::TRANSACTIONS.into();
        topology.shards.push(v1::ShardInfo { id: SHARD + 1, ..topology.shards[0].clone() });
        for node in 1..=3 {
            let mut both = reply(node);
            both.replicas.push(v1::ReplicaStatus { shard: SHARD + 1, ..both.replicas[0].clone() });
            view.heartbeat(ms(1000), both);
        }
        for (shard, time_ms) in [(SHARD, 10), (SHARD + 1, 20)] {
            let part = Some(v1::BackupPart { shard, node: 3, time_ms, ..Default::default() });
            let step = Some(BackupStep::Store(StorePart { number: 1, part }));
            apply(&mut metadata, Command::Backup(BackupChange { step }));
        }
        (metadata, view)
    }

    fn tail(object: &str) -> Answer {
        let tail = Some(v1::BackupTail { object: object.to_owned(), ..Default::default() });
        Answer::Stored(Box::new(v1::BackupPart { tail, ..Default::default() }))
    }

    fn tails(orders: &[Order]) -> Vec<(String, bool)> {
        let Task::Manifest { backup, .. } = &orders[0].task else { panic!("{orders:?}") };
        backup
            .parts
            .iter()
            .flat_map(|it| it.tail.clone())
            .map(|it| (it.object, it.is_lost))
            .collect()
    }

    #[test]
    fn tails_lead_to_the_latest_checkpoint() {
        let ((metadata, view), mut conductor) = (with_checkpoints(), Conductor::default());
        assert_eq!(conductor.step(ms(0), metadata.backups(), &view), []);
        let orders = conductor.step(TAILS_AFTER, metadata.backups(), &view);
        assert_eq!(orders.len(), 2);
        for (order, object) in orders.iter().zip(["a", "b"]) {
            assert_eq!(order.node, NodeId(3));
            assert_matches!(
                order.task,
                Task::Shard { min_index: None, content: Content::Tail { until_ms: 20, .. }, .. }
            );
            assert_eq!(conductor.answered(ms(900), order, tail(object)), None);
        }
        let orders = conductor.step(ms(900), metadata.backups(), &view);
        assert_eq!(tails(&orders), [("a".to_owned(), false), ("b".to_owned(), false)]);
    }

    #[test]
    fn a_tail_that_no_replica_has_is_told_of() {
        let ((metadata, view), mut conductor) = (with_checkpoints(), Conductor::default());
        conductor.step(ms(0), metadata.backups(), &view);
        let mut orders = conductor.step(ms(900), metadata.backups(), &view);
        conductor.answered(ms(900), &orders[1], tail("b"));
        for node in [3, 1, 2] {
            assert_eq!(orders[0].node, NodeId(node));
            let told = conductor.answered(ms(900), &orders[0], failed("no log", true));
            assert_eq!(matches!(told, Some(Command::RecordEvent(_))), node == 2);
            orders = conductor.step(ms(900), metadata.backups(), &view);
        }
        assert_eq!(tails(&orders), [(String::new(), true), ("b".to_owned(), false)]);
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
