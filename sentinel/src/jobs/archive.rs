//! Has the nodes archive the shards' logs: a follower of each shard where there is one, each minute or as soon as there
//! is enough.
//!
//! What is archived is the store's to tell. A sentinel that begins to lead does not know it and has the first node
//! that it asks look there; all others learn it, so that they keep the log behind it.

use crate::metadata::backups::{Backups, BeginBackup};
use holdfast_proto::ids::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::v1;

use crate::health::view::ClusterView;
use crate::metadata::Command;
use crate::metadata::command::RecordEvent;

/// Log that is archived without waiting for its time.
const ENOUGH_BYTES: u64 = 16 * 1024 * 1024;
const ENOUGH_BYTES_MIN: u64 = 512 * 1024;
/// A node keeps a quarter of its disk for logs that are not archived; they are taken before half of that is used.
const DISK_PART: u64 = 8;
/// Likewise it keeps one entry for so many bytes of its memory, and they are taken when a quarter of that is used.
const MEMORY_BYTES_PER_ENTRY: u64 = 8 * 48;
/// After a failure; as long as failures go on, each pause is twice the last one, but no longer than a minute.
const RETRY_AFTER: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Failures in a row before it is an event, and for status.
const FAILURES_TOLD: u32 = 3;

/// What a node is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub shard: ShardId,
    pub node: NodeId,
    /// Who says up to where.
    pub primary: NodeId,
    /// Index and term of the last archived entry; zeros: not known.
    pub archived: (u64, u64),
    /// They learn what is archived by now.
    pub others: Vec<NodeId>,
}

/// How the log of one shard is coming on.
#[derive(Default)]
struct Progress {
    node: NodeId,
    /// An order is on its way.
    asked: bool,
    /// When it was asked last.
    begun: Option<Duration>,
    /// After a failure.
    not_before: Duration,
    /// The last answer said that there is more.
    more: bool,
    /// It was asked when the shard was about to be removed.
    is_last: bool,
    /// The highest Raft id among its voters when it was asked.
    newest_voter: u64,
    archived: (u64, u64),
    /// Unix time in ms up to which the archive is complete; 0: not known.
    until_ms: u64,
    /// Of the node's log when it archived last.
    bytes: u64,
    failures: u32,
    /// The last answer was one of them.
    has_failed: bool,
    trouble: String,
}

/// Conducts the archiving. Only the sentinel that leads steps it.
#[derive(Default)]
pub struct Archivist {
    shards: BTreeMap<ShardId, Progress>,
    /// A log that did not reach back to its archive: from then on moments need a new backup. Unix time in ms.
    gap_ms: u64,
    /// The number of the first backup that closes it, once that was looked up. Not a date: the clocks may have been ahead.
    owed_from: Option<u64>,
    /// When the last backups after gaps were due. A sentinel that comes to lead knows none, which costs a few more backups.
    followed_ms: Vec<u64>,
}

impl Archivist {
    /// What is to be asked for now. `interval`: between two pieces; `None`: nothing is archived.
    pub fn step(
        &mut self,
        now: Duration,
        interval: Option<Duration>,
        view: &ClusterView,
    ) -> Vec<Order> {
        let Some(interval) = interval else {
            *self = Self::default();
            return Vec::new();
        };
        let shards = &view.topology.shards;
        self.shards.retain(|id, _| shards.iter().any(|shard| shard.id() == *id));
        let crowding = self.crowding(view);
        let order = |shard: &v1::ShardInfo| {
            let interval = if crowding.contains(&shard.id()) { Duration::ZERO } else { interval };
            self.shard(now, interval, shard, view)
        };
        shards.iter().filter_map(order).collect()
    }

    /// Shards with more than their share of the entries that a node keeps for the archive, if it would soon drop some.
    fn crowding(&self, view: &ClusterView) -> BTreeSet<ShardId> {
        let mut crowding = BTreeSet::new();
        for info in view.topology.nodes.iter().filter(|info| info.memory_bytes > 0) {
            let Some(node) = view.nodes.get(&info.id()) else { continue };
            let kept = |replica: &v1::ReplicaStatus| {
                // One that fails is tried anyway, and may have dropped its entries.
                let progress = self.shards.get(&replica.shard()).filter(|it| it.failures == 0);
                let archived = progress.map_or(0, |it| it.archived.0);
                if archived == 0 { 0 } else { replica.applied_index.saturating_sub(archived) }
            };
            let all: u64 = node.replicas.iter().map(kept).sum();
            // Each instance has its replicas' part of what the node keeps.
            let (own, foreign) = (node.replicas.len() as u64, node.foreign_replicas as u64);
            if all * (own + foreign) > info.memory_bytes / MEMORY_BYTES_PER_ENTRY / 4 * own {
                let share = all / own;
                let large = node.replicas.iter().filter(|replica| kept(replica) >= share);
                crowding.extend(large.map(v1::ReplicaStatus::shard));
            }
        }
        crowding
    }

    fn shard(
        &mut self,
        now: Duration,
        interval: Duration,
        shard: &v1::ShardInfo,
        view: &ClusterView,
    ) -> Option<Order> {
        let progress = self.shards.entry(shard.id()).or_default();
        let bytes = log_bytes(view, progress.node, shard.id());
        // A node that has started again counts anew.
        let enough = bytes.saturating_sub(progress.bytes) >= enough_bytes(view, shard)
            || bytes < progress.bytes;
        let is_time = progress.begun.is_none_or(|begun| now >= begun + interval);
        let ends = view.is_emptied(shard);
        let awaited =
            shard.replicas.iter().filter_map(|it| view.awaited_in_archive.get(&it.raft_id()));
        let is_awaited = awaited.max().is_some_and(|index| progress.archived.0 < *index);
        // It has no log from before its checkpoint, and the machines of the others may be the next to be replaced.
        let voters = shard.replicas.iter().filter(|it| it.role() == v1::ReplicaRole::Voter);
        let newest_voter = voters.map(|it| it.raft_id).max().unwrap_or_default();
        let has_new_voter = progress.begun.is_some() && newest_voter > progress.newest_voter;
        let is_wanted = is_time
            || has_new_voter
            || ends != progress.is_last
            || enough
            || is_awaited
            || progress.more
            || progress.failures > 0;
        if progress.asked || now < progress.not_before || !is_wanted {
            return None;
        }
        let primary = view.serving(shard.id())?.node;
        let stores = |node: NodeId| view.topology.stores_backups(node);
        let live: Vec<NodeId> =
            view.live_voters(shard).map(|(replica, _)| replica.node()).collect();
        let mut nodes: Vec<NodeId> = live.iter().copied().filter(|node| stores(*node)).collect();
        if shard.replicas.iter().all(|replica| !stores(replica.node())) {
            progress.trouble =
                format!("no node of shard {} has a store ([backup]) in its file", shard.id);
        }
        // Followers first; after a failure another one.
        nodes.sort_by_key(|node| (*node == primary, *node));
        let place = match nodes.iter().position(|node| *node == progress.node) {
            Some(last) if progress.has_failed => (last + 1) % nodes.len(),
            Some(last) if progress.node != primary || progress.failures > 0 => last,
            _ => 0,
        };
        let oldest = shard.replicas.iter().filter(|it| nodes.contains(&it.node()));
        let oldest = oldest.min_by_key(|it| it.raft_id).filter(|_| has_new_voter);
        progress.node = oldest.map_or(*nodes.get(place)?, v1::ReplicaInfo::node);
        progress.newest_voter = newest_voter;
        (progress.asked, progress.is_last) = (true, ends);
        progress.begun = Some(now);
        progress.bytes = log_bytes(view, progress.node, shard.id());
        let (node, archived) = (progress.node, progress.archived);
        let others = live.into_iter().filter(|other| *other != node).collect();
        Some(Order { shard: shard.id(), node, primary, archived, others })
    }

    /// Takes what a node said at `unix_ms`; returns what is to be recorded.
    pub fn answered(
        &mut self,
        now: Duration,
        unix_ms: u64,
        order: &Order,
        answer: Result<v1::ArchiveLogReply, String>,
    ) -> Option<Command> {
        let progress = self.shards.get_mut(&order.shard)?;
        (progress.asked, progress.has_failed) = (false, answer.is_err());
        match answer {
            // It has not had its turn on that node, which says nothing about the store.
            Ok(reply)
                if reply.more && !reply.gap && (reply.index, reply.term) == order.archived =>
            {
                progress.more = true;
                None
            }
            Ok(reply) => {
                progress.archived = (reply.index, reply.term);
                // Also an earlier one: the clocks may have been ahead.
                if reply.until_ms > 0 {
                    progress.until_ms = reply.until_ms;
                }
                progress.more = reply.more;
                let told = std::mem::take(&mut progress.failures) >= FAILURES_TOLD;
                progress.trouble.clear();
                if reply.gap {
                    (self.gap_ms, self.owed_from) = (unix_ms.max(1), None);
                    let text = "a part of the log was not archived in time, or the shard has lost what was: a full backup follows";
                    return Some(event("log-archive-gap", order, text.to_owned()));
                }
                told.then(|| event("log-archived", order, "the log is archived again".to_owned()))
            }
            Err(reason) => {
                progress.failures += 1;
                let pause = RETRY_AFTER * 2_u32.saturating_pow(progress.failures - 1).min(64);
                progress.not_before = now + pause.min(RETRY_AFTER_MAX);
                if progress.failures < FAILURES_TOLD {
                    return None;
                }
                progress.trouble.clone_from(&reason);
                let text = format!("the log is not archived: {reason}");
                (progress.failures == FAILURES_TOLD)
                    .then(|| event("log-archive-failed", order, text))
            }
        }
    }

    /// Shards that are about to be removed, and whose logs are archived to their ends or cannot be.
    pub fn ended(&self) -> BTreeSet<ShardId> {
        let has_ended = |it: &Progress| {
            it.is_last && !(it.asked || it.more) && it.failures == 0 || !it.trouble.is_empty()
        };
        self.shards.iter().filter(|(_, it)| has_ended(it)).map(|(shard, _)| *shard).collect()
    }

    /// The last archived entry of each shard whose archiving does not fail again and again.
    pub fn archived(&self) -> BTreeMap<ShardId, u64> {
        let working = self.shards.iter().filter(|(_, it)| it.failures < FAILURES_TOLD);
        working.map(|(shard, it)| (*shard, it.archived.0)).collect()
    }

    /// When a gap was found that only a full backup closes, Unix time in ms; 0: there is none.
    pub fn gap_ms(&self) -> u64 {
        self.gap_ms
    }

    /// The backup that is to close it now. To be asked before any other one is begun.
    pub fn backup_after_gap(&mut self, backups: &Backups, now_ms: u64) -> Option<BeginBackup> {
        const FOLLOWED_MAX: usize = 32;
        if self.gap_ms > 0
            && backups.has_good_from(*self.owed_from.get_or_insert_with(|| backups.next_number()))
        {
            self.gap_ms = 0;
        }
        if self.gap_ms == 0 || self.delays_backup(backups, now_ms) {
            return None;
        }
        let begin = backups.wanted_whatever_is_done(self.gap_ms, now_ms)?;
        if self.followed_ms.last() != Some(&begin.due_ms) {
            self.followed_ms.drain(..self.followed_ms.len().saturating_sub(FOLLOWED_MAX));
            self.followed_ms.push(begin.due_ms);
        }
        Some(begin)
    }

    /// Whether there is a gap whose backup has to wait.
    pub fn delays_backup(&self, backups: &Backups, now_ms: u64) -> bool {
        self.gap_ms > 0 && !backups.may_follow_gap(&self.followed_ms, now_ms)
    }

    /// Up to when all shards are archived, Unix time in ms (0: not known), and why not further.
    pub fn status(&self) -> (u64, String) {
        let until_ms = self.shards.values().map(|progress| progress.until_ms).min();
        let troubles = self.shards.values().map(|progress| progress.trouble.as_str());
        let trouble = troubles.max().unwrap_or_default().to_owned();
        (until_ms.unwrap_or_default(), trouble)
    }
}

fn event(kind: &str, order: &Order, text: String) -> Command {
    let (kind, shard, node) = (kind.to_owned(), order.shard, order.node);
    Command::RecordEvent(RecordEvent { kind, shard: shard.0, node: node.0, text })
}

/// Less where a replica's disk is so small that it would drop entries before they are asked for.
fn enough_bytes(view: &ClusterView, shard: &v1::ShardInfo) -> u64 {
    let nodes = shard.replicas.iter().filter_map(|replica| view.nodes.get(&replica.node()));
    let known = nodes.filter(|node| node.disk_left_bytes > 0);
    let shares = known.map(|node| {
        node.disk_left_bytes
            / DISK_PART
            / (node.replicas.len() + node.foreign_replicas).max(1) as u64
    });
    shares.fold(ENOUGH_BYTES, u64::min).max(ENOUGH_BYTES_MIN)
}

fn log_bytes(view: &ClusterView, node: NodeId, shard: ShardId) -> u64 {
    let replicas = view.nodes.get(&node).map(|node| node.replicas.as_slice()).unwrap_or_default();
    replicas.iter().find(|replica| replica.shard() == shard).map_or(0, |replica| replica.log_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;

    const MINUTE: Option<Duration> = Some(Duration::from_secs(60));

    fn view() -> ClusterView {
        let mut view = three_nodes();
        topology_mut(&mut view).nodes.iter_mut().for_each(|node| node.stores_backups = true);
        view
    }

    fn reply(index: u64) -> v1::ArchiveLogReply {
        v1::ArchiveLogReply { index, term: 5, until_ms: index * 10, ..Default::default() }
    }

    fn only(orders: Vec<Order>) -> Order {
        let [order]: [Order; 1] = orders.try_into().unwrap();
        order
    }

    #[test]
    fn a_follower_archives_each_minute_or_when_there_is_much() {
        let mut view = view();
        let mut archivist = Archivist::default();
        let first = only(archivist.step(ms(0), MINUTE, &view));
        assert_eq!((first.node.0, first.primary.0, first.archived), (2, 1, (0, 0)));
        assert_eq!(first.others, [1, 3].map(NodeId));
        assert_eq!(archivist.step(ms(90_000), MINUTE, &view), [], "it was asked");
        assert_eq!(archivist.answered(ms(500), 7, &first, Ok(reply(50))), None);
        assert_eq!(archivist.status(), (500, String::new()));
        assert_eq!(archivist.step(ms(59_000), MINUTE, &view), []);
        status_mut(&mut view, 2).log_bytes = ENOUGH_BYTES;
        assert_eq!(only(archivist.step(ms(59_100), MINUTE, &view)).archived, (50, 5));
        archivist.answered(ms(59_200), 7, &first, Ok(reply(60)));
        assert_eq!(archivist.step(ms(60_000), MINUTE, &view), []);
        assert_eq!(only(archivist.step(ms(119_200), MINUTE, &view)).node, NodeId(2));
        archivist.answered(ms(119_250), 7, &first, Ok(reply(60)));
        let second = Some(Duration::from_secs(1));
        assert_eq!(archivist.step(ms(120_300), second, &view).len(), 1, "the new interval counts");
        assert_eq!(archivist.step(ms(120_400), None, &view), [], "no more");
        assert_eq!(archivist.status(), (0, String::new()));
    }

    #[test]
    fn a_copy_that_moves_archives_what_its_heir_lacks() {
        let (mut view, mut archivist) = (view(), Archivist::default());
        let first = only(archivist.step(ms(0), MINUTE, &view));
        archivist.answered(ms(1), 7, &first, Ok(reply(30)));
        topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Reserve.into();
        assert_eq!(archivist.step(ms(2), MINUTE, &view), [], "it only stands by");
        view.awaited_in_archive.insert(view.topology.shards[0].replicas[1].raft_id(), 40);
        let second = only(archivist.step(ms(3), MINUTE, &view));
        assert_eq!(second.node, NodeId(3));
        archivist.answered(ms(4), 7, &second, Ok(reply(40)));
        assert_eq!(archivist.step(ms(5), MINUTE, &view), []);
    }

    #[test]
    fn the_oldest_copy_archives_at_once_when_a_new_one_votes() {
        let (mut view, mut archivist) = (view(), Archivist::default());
        let first = only(archivist.step(ms(0), MINUTE, &view));
        archivist.answered(ms(1), 7, &first, Ok(reply(30)));
        let emptied = &mut topology_mut(&mut view).shards[0].replicas[1];
        (emptied.raft_id, emptied.role) = (99, v1::ReplicaRole::Learner.into());
        status_mut(&mut view, 2).raft_id = 99;
        assert_eq!(archivist.step(ms(2), MINUTE, &view), []);
        topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Voter.into();
        let second = only(archivist.step(ms(3), MINUTE, &view));
        assert_eq!((first.node, second.node), (NodeId(2), NodeId(1)));
        archivist.answered(ms(4), 7, &second, Ok(reply(40)));
        assert_eq!(archivist.step(ms(5), MINUTE, &view), []);
    }

    #[test]
    fn after_failures_others_try_and_it_is_told_once() {
        let view = view();
        let mut archivist = Archivist::default();
        let (mut now, mut nodes, mut told) = (0, Vec::new(), Vec::new());
        while nodes.len() < 6 {
            for order in archivist.step(ms(now), MINUTE, &view) {
                nodes.push(order.node);
                let answer = Err("503".to_owned());
                told.extend(archivist.answered(ms(now), 7, &order, answer).map(|_| nodes.len()));
            }
            now += 100;
        }
        assert_eq!((nodes, told), ([2, 3, 1, 2, 3, 1].map(NodeId).to_vec(), vec![3]));
        let order = only(archivist.step(ms(now + 60_000), MINUTE, &view));
        let busy = v1::ArchiveLogReply { more: true, ..Default::default() };
        assert_eq!(archivist.answered(ms(now + 60_000), 7, &order, Ok(busy)), None);
        assert_eq!(archivist.status().1, "503");
        let order = only(archivist.step(ms(now + 60_000), MINUTE, &view));
        assert_eq!(order.node, NodeId(2), "who has only had no turn is asked again");
        assert!(archivist.answered(ms(now + 60_000), 7, &order, Ok(reply(50))).is_some());
        assert_eq!(archivist.status(), (500, String::new()));
    }

    #[test]
    fn a_gap_asks_for_a_backup() {
        let mut archivist = Archivist::default();
        let order = only(archivist.step(ms(0), MINUTE, &view()));
        let answer = v1::ArchiveLogReply { gap: true, more: true, ..reply(50) };
        assert!(archivist.answered(ms(100), 7000, &order, Ok(answer)).is_some());
        assert_eq!(archivist.gap_ms(), 7000);
        assert_eq!(archivist.step(ms(200), MINUTE, &view()).len(), 1, "there is more");
    }

    #[test]
    fn who_has_no_store_is_not_asked() {
        let mut archivist = Archivist::default();
        assert_eq!(archivist.step(ms(0), MINUTE, &three_nodes()), []);
    }

    #[test]
    fn a_small_node_is_archived_from_before_it_drops_entries() {
        let (mut archivist, mut view) = (Archivist::default(), view());
        topology_mut(&mut view).nodes[2].memory_bytes = 150 << 20;
        let order = only(archivist.step(ms(0), MINUTE, &view));
        archivist.answered(ms(100), 7, &order, Ok(reply(50)));
        for (applied_index, orders) in [(100_000, 0), (110_000, 1)] {
            status_mut(&mut view, 3).applied_index = applied_index;
            assert_eq!(archivist.step(ms(1_000), MINUTE, &view).len(), orders);
        }
    }

    #[test]
    fn an_instance_has_only_its_part_of_what_a_node_keeps() {
        let (mut archivist, mut view) = (Archivist::default(), view());
        topology_mut(&mut view).nodes[2].memory_bytes = 150 << 20;
        let order = only(archivist.step(ms(0), MINUTE, &view));
        archivist.answered(ms(100), 7, &order, Ok(reply(50)));
        status_mut(&mut view, 3).applied_index = 11_000;
        for (foreign_replicas, orders) in [(0, 0), (9, 1)] {
            view.nodes.get_mut(&NodeId(3)).unwrap().foreign_replicas = foreign_replicas;
            assert_eq!(archivist.step(ms(1_000), MINUTE, &view).len(), orders);
        }
    }

    #[test]
    fn a_small_disk_is_archived_from_before_it_drops_entries() {
        let (mut archivist, mut view) = (Archivist::default(), view());
        let order = only(archivist.step(ms(0), MINUTE, &view));
        archivist.answered(ms(100), 7, &order, Ok(reply(50)));
        status_mut(&mut view, 2).log_bytes = 4_000_000;
        assert_eq!(archivist.step(ms(1_000), MINUTE, &view), []);
        view.nodes.get_mut(&NodeId(3)).unwrap().disk_left_bytes = 30_000_000;
        assert_eq!(archivist.step(ms(1_500), MINUTE, &view).len(), 1);
    }

    #[test]
    fn a_shard_whose_nodes_have_no_store_is_told_of() {
        let mut archivist = Archivist::default();
        assert_eq!(archivist.step(ms(0), MINUTE, &three_nodes()), []);
        assert!(archivist.status().1.contains("no node of shard 1"));
    }

    #[test]
    fn the_log_of_a_shard_that_goes_is_archived_at_once() {
        let (mut view, mut archivist) = (view(), Archivist::default());
        let order = only(archivist.step(ms(0), MINUTE, &view));
        let topology = topology_mut(&mut view);
        topology.shards[0].slots.clear();
        topology.resharding = Some(v1::Resharding::default());
        archivist.answered(ms(1), 7, &order, Ok(reply(50)));
        assert!(archivist.ended().is_empty());
        only(archivist.step(ms(2), MINUTE, &view));
        assert!(archivist.ended().is_empty());
        archivist.answered(ms(3), 7, &order, Ok(reply(60)));
        assert_eq!((archivist.ended().len(), archivist.step(ms(4), MINUTE, &view)), (1, vec![]));
    }

    #[test]
    fn a_gap_gets_one_backup_though_the_clocks_were_ahead() {
        const NOW_MS: u64 = 1_798_765_200_000;
        for (done_hours, gap_hours) in [(0, 0), (8, 0), (100, 0), (0, 8)] {
            let [done_ms, gap_ms] = [done_hours, gap_hours].map(|hours| NOW_MS + hours * 3_600_000);
            let mut backups = Backups::default();
            backups.make_for_test(BeginBackup { nonce: 1, due_ms: done_ms - 5 }, done_ms);
            let mut archivist = Archivist { gap_ms, ..Archivist::default() };
            let begin = archivist.backup_after_gap(&backups, NOW_MS).expect("one is wanted");
            backups.make_for_test(begin, NOW_MS);
            assert_eq!(backups.all().len(), 2);
            assert_eq!(archivist.backup_after_gap(&backups, NOW_MS + 1000), None);
            assert_eq!(archivist.gap_ms(), 0);
        }
    }
}
