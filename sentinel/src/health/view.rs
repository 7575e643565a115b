//! What this sentinel knows right now: the recorded topology and what heartbeats said last.
//!
//! Heartbeats are newer than the record; where they differ, they are believed first.

use holdfast_proto::ids::{InstanceId, NodeId, RaftId, ShardId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clocks::TOLERANCE;
use holdfast_proto::v1;

use super::audits::{Audits, Difference};
use super::verdict::Verdict;
use crate::metadata::replicas::places;
use crate::metadata::{displaced, displaces};

/// Six heartbeats: a busy machine loses some.
const ANSWERS_WITHIN: Duration = Duration::from_millis(600);

/// A script that uses up its budget takes some seconds.
const APPLIED_WITHIN: Duration = Duration::from_secs(15);

/// A move is recorded as ended when its shards have settled it, and their heartbeats soon say so.
const SETTLED_WITHIN: Duration = Duration::from_secs(3);

/// Beyond every pause that a process recovers from in time.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// Proxies dial four times a second, and hear of a new node sooner than this.
const LINKED_WITHIN: Duration = Duration::from_secs(3);

/// What was heard of a copy must be so new to decide about its log.
pub const HEARD_WITHIN: Duration = Duration::from_millis(500);

/// A node as last heard of.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    pub verdict: Verdict,
    pub last_reply: Duration,
    /// When it first answered; of one that was never heard, since when it is known.
    pub heard_since: Duration,
    pub incarnation: u64,
    /// When its present process first answered.
    pub incarnation_since: Duration,
    pub impaired: bool,
    pub fsync_latency: Duration,
    /// Of the last sync that no write has waited for.
    pub background_sync: Duration,
    pub used_memory: u64,
    /// Of the majority's.
    pub clock_ahead_ms: i64,
    /// Its disk is nearly full.
    pub short_of_room: bool,
    pub disk_left_bytes: u64,
    /// That its log is written by.
    pub persistence: v1::PersistenceMode,
    /// By instance, where it is not that.
    pub other_persistence: HashMap<u32, i32>,
    /// The highest behaviour level that it knows.
    pub level: u32,
    /// By ascending shard.
    pub replicas: Vec<v1::ReplicaStatus>,
    /// Of the replicas that are being filled, and so are not among those.
    pub loads: Vec<v1::ShardLoad>,
    /// That its links go by.
    pub topology_version: u64,
    /// In the view of one instance: how many replicas of others it has.
    pub foreign_replicas: usize,
    /// It takes orders from sentinels at other addresses.
    pub follows_others: bool,
    /// It hears this sentinel, and gets no changes from any.
    pub misses_topology: bool,
    /// A proxy has a link to it.
    linked: bool,
    /// Since when none has.
    unlinked_since: Option<Duration>,
    /// Since when none has, while other nodes have some.
    left_out_since: Option<Duration>,
    /// By shard and Raft id, of the replicas that have not applied all that they know to be committed.
    backlogs: BTreeMap<(u32, u64), Backlog>,
    /// By shard and Raft id: the terms in which it has reported that it serves, until its heartbeats are as new.
    reported: BTreeMap<(u32, u64), u64>,
    /// By shard and the topology's slots epoch: since when it has served with an earlier one.
    outdated: BTreeMap<(u32, u64), Duration>,
    /// By shard and the topology's last move: since when it has been in a move while none is recorded.
    unsettled: BTreeMap<(u32, u64), Duration>,
}

/// One committed entry at a time is watched until it is applied.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Backlog {
    index: u64,
    due: Duration,
    /// The one before was applied late.
    was_late: bool,
}

/// A process was replaced by a new one of the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restarted {
    pub node: NodeId,
    /// When the former process was last heard.
    pub last_alive: Duration,
}

/// A replica that serves its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Primary {
    pub term: u64,
    pub node: NodeId,
}

/// The whole picture.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    pub topology: Arc<v1::Topology>,
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub audits: Audits,
    /// The instances of which a backup is under way.
    pub backing_up: BTreeSet<InstanceId>,
    /// See [`crate::jobs::archive::Archivist::ended`].
    pub ended_logs: BTreeSet<ShardId>,
    /// Reserves that take their places when the log is archived up to these entries.
    pub awaited_in_archive: BTreeMap<RaftId, u64>,
    /// The last archived entry of each shard whose archiving works.
    pub archived: BTreeMap<ShardId, u64>,
}

impl NodeView {
    /// Its clock does not agree with the majority's. It goes by theirs, and leads only if no other can.
    pub fn has_wrong_clock(&self) -> bool {
        u128::from(self.clock_ahead_ms.unsigned_abs()) > TOLERANCE.as_millis()
    }

    /// Proxies reach other nodes and not this one: what it leads, nobody can use.
    pub fn is_unreached(&self) -> bool {
        self.is_lasting(self.left_out_since)
    }

    /// No proxy reaches it, whether or not they reach others.
    pub fn is_unlinked(&self) -> bool {
        self.is_lasting(self.unlinked_since)
    }

    fn replicas_of(&self, shard: ShardId) -> impl Iterator<Item = &v1::ReplicaStatus> {
        let from = self.replicas.partition_point(|status| status.shard < shard.0);
        self.replicas[from..].iter().take_while(move |status| status.shard == shard.0)
    }

    fn is_lasting(&self, since: Option<Duration>) -> bool {
        since.is_some_and(|since| self.last_reply >= since + LINKED_WITHIN)
    }

    /// Not heard of yet, and watched from `now` on.
    fn unheard(now: Duration) -> Self {
        Self {
            verdict: Verdict::Unknown,
            last_reply: now,
            heard_since: now,
            incarnation: 0,
            incarnation_since: now,
            impaired: false,
            fsync_latency: Duration::ZERO,
            background_sync: Duration::ZERO,
            used_memory: 0,
            clock_ahead_ms: 0,
            short_of_room: false,
            disk_left_bytes: 0,
            persistence: v1::PersistenceMode::Unspecified,
            other_persistence: HashMap::new(),
            level: 0,
            replicas: Vec::new(),
            loads: Vec::new(),
            topology_version: 0,
            follows_others: false,
            misses_topology: false,
            linked: false,
            unlinked_since: None,
            left_out_since: None,
            backlogs: BTreeMap::new(),
            reported: BTreeMap::new(),
            outdated: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            foreign_replicas: 0,
        }
    }

    /// A report takes another way than heartbeats, and may overtake one that was answered before the election.
    fn keep_reports(&mut self, former: &Self) {
        for status in &mut self.replicas {
            let replica = (status.shard, status.raft_id);
            let Some(&term) = former.reported.get(&replica) else { continue };
            // No term: it is being opened again.
            let is_older = (1..term).contains(&status.term);
            // Or it has ceased to serve; then the next one says so too.
            let may_be_older = status.term == term && status.role() != v1::RaftRole::Follower;
            if is_older {
                self.reported.insert(replica, term);
            }
            if is_older || may_be_older {
                serve(status, term);
            }
        }
    }

    /// Marks the replicas that apply their logs late; `former` is the node's last answer. One that gets its entries late knows of no
    /// more than it has, so it goes by what the primary of its shard and term has `committed`.
    fn note_lag(&mut self, former: Option<&Self>, committed: &BTreeMap<(u32, u64), u64>) {
        let now = self.last_reply;
        for status in &mut self.replicas {
            let of_primary = committed.get(&(status.shard, status.term)).copied();
            let goal = status.commit_index.max(of_primary.unwrap_or(0));
            if status.applied_index >= goal {
                continue;
            }
            let replica = (status.shard, status.raft_id);
            let watched = former.and_then(|node| node.backlogs.get(&replica).copied());
            let backlog =
                watched.filter(|it| status.applied_index < it.index).unwrap_or_else(|| Backlog {
                    index: goal,
                    due: now + APPLIED_WITHIN,
                    was_late: watched.is_some_and(|it| it.due < now),
                });
            status.applies_late = backlog.was_late || backlog.due < now;
            self.backlogs.insert(replica, backlog);
        }
    }

    /// Marks the primaries that have missed moves of slots: their folders were put back, and no sentinel remembered.
    /// Likewise those that are in one which the sentinels have forgotten.
    fn note_slots(&mut self, former: Option<&Self>, topology: &v1::Topology) {
        let resharded = topology.resharding.as_ref().map(|it| it.instance);
        for status in self.replicas.iter_mut().filter(|status| status.serving) {
            let Some(shard) = topology.shard(status.shard()) else {
                continue;
            };
            let may_move = resharded.is_none_or(|instance| instance == shard.instance);
            if may_move && topology.slot_move.is_some() {
                continue;
            }
            if status.in_move {
                let key = (shard.id, if may_move { topology.last_move_id } else { 0 });
                let since =
                    *former.and_then(|it| it.unsettled.get(&key)).unwrap_or(&self.last_reply);
                status.forgotten_move = self.last_reply >= since + SETTLED_WITHIN;
                self.unsettled.insert(key, since);
            }
            if status.slots_epoch.is_some_and(|epoch| epoch < shard.slots_epoch) {
                let key = (shard.id, shard.slots_epoch);
                let since =
                    *former.and_then(|it| it.outdated.get(&key)).unwrap_or(&self.last_reply);
                status.missed_moves = self.last_reply >= since + SETTLED_WITHIN;
                self.outdated.insert(key, since);
            }
        }
    }
}

fn serve(status: &mut v1::ReplicaStatus, term: u64) {
    status.term = term;
    status.role = v1::RaftRole::Leader.into();
    status.leader_raft_id = status.raft_id;
    status.serving = true;
}

impl ClusterView {
    /// Takes the recorded topology. A node that was never heard counts from now.
    pub fn adopt(&mut self, now: Duration, topology: &Arc<v1::Topology>) {
        if self.topology.version >= topology.version {
            return;
        }
        self.topology = Arc::clone(topology);

        self.nodes.retain(|id, _| topology.nodes.iter().any(|node| node.id() == *id));
        for node in &topology.nodes {
            self.nodes.entry(node.id()).or_insert_with(|| NodeView::unheard(now));
        }
    }

    /// What is known of one instance, whose view of the installation is `topology`.
    pub fn of_instance(&self, topology: Arc<v1::Topology>) -> Self {
        let shards = || topology.shards.iter().map(v1::ShardInfo::id);
        let of_node = |node: &NodeView| NodeView {
            replicas: shards().flat_map(|shard| node.replicas_of(shard)).cloned().collect(),
            backlogs: BTreeMap::new(),
            loads: Vec::new(),
            other_persistence: HashMap::new(),
            reported: node.reported.clone(),
            outdated: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            foreign_replicas: node.replicas.len()
                - shards().map(|shard| node.replicas_of(shard).count()).sum::<usize>(),
            ..*node
        };
        Self {
            nodes: self.nodes.iter().map(|(id, node)| (*id, of_node(node))).collect(),
            audits: self.audits.of_shards(shards()),
            backing_up: self.backing_up.clone(),
            ended_logs: shards().filter(|shard| self.ended_logs.contains(shard)).collect(),
            awaited_in_archive: self.awaited_in_archive.clone(),
            archived: shards()
                .filter_map(|shard| Some((shard, *self.archived.get(&shard)?)))
                .collect(),
            topology,
        }
    }

    /// Whether a backup of the view's own instance is under way.
    pub fn is_backing_up(&self) -> bool {
        self.backing_up.contains(&self.topology.own_instance())
    }

    /// Takes a heartbeat's answer.
    pub fn heartbeat(&mut self, now: Duration, reply: v1::HeartbeatReply) -> Option<Restarted> {
        let former = self.nodes.get(&NodeId(reply.node));
        let restarted = former.filter(|n| n.incarnation != 0 && n.incarnation != reply.incarnation);
        let restarted =
            restarted.map(|n| Restarted { node: NodeId(reply.node), last_alive: n.last_reply });
        let verdict = former.map_or(Verdict::Unknown, |n| n.verdict);
        reply.replicas.iter().for_each(|status| self.audits.hear(status));
        let has_links = |other: &NodeView| other.linked && now < other.last_reply + SILENT_AFTER;
        let last = former.filter(|it| restarted.is_none() && now < it.last_reply + SILENT_AFTER);
        let unlinked = reply.links == Some(0);
        let unlinked_since = unlinked.then(|| last.and_then(|it| it.unlinked_since).unwrap_or(now));
        let left_out_since = (unlinked && self.nodes.values().any(has_links))
            .then(|| last.and_then(|it| it.left_out_since).unwrap_or(now));
        let heard = former.filter(|it| it.incarnation != 0);
        let mut view = NodeView {
            verdict,
            last_reply: now,
            heard_since: heard.map_or(now, |it| it.heard_since),
            incarnation: reply.incarnation,
            incarnation_since: heard
                .filter(|_| restarted.is_none())
                .map_or(now, |it| it.incarnation_since),
            impaired: reply.impaired,
            fsync_latency: Duration::from_micros(reply.fsync_latency_us),
            background_sync: Duration::from_micros(reply.background_sync_us),
            used_memory: reply.used_memory,
            clock_ahead_ms: reply.clock_ahead_ms,
            short_of_room: reply.short_of_room,
            disk_left_bytes: reply.disk_left_bytes,
            persistence: reply.persistence(),
            other_persistence: reply.other_persistence,
            level: reply.level,
            replicas: reply.replicas,
            loads: reply.loads,
            topology_version: reply.topology_version,
            follows_others: reply.follows_others,
            misses_topology: reply.misses_topology,
            linked: reply.links.is_some_and(|links| links > 0),
            unlinked_since,
            left_out_since,
            backlogs: BTreeMap::new(),
            reported: BTreeMap::new(),
            outdated: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            foreign_replicas: 0,
        };
        view.replicas.sort_by_key(|status| status.shard);
        let others = self.nodes.iter().filter(|(id, _)| id.0 != reply.node);
        let primaries = others.flat_map(|(_, node)| &node.replicas).filter(|it| it.serving);
        let committed = primaries.map(|it| ((it.shard, it.term), it.commit_index)).collect();
        view.note_lag(former, &committed);
        view.note_slots(former, &self.topology);
        if let Some(former) = former.filter(|_| restarted.is_none()) {
            view.keep_reports(former);
        }
        self.nodes.insert(NodeId(reply.node), view);
        restarted
    }

    /// A node says that its replica serves; the next heartbeat would say so too.
    pub fn primary_reported(&mut self, shard: ShardId, primary: Primary) {
        let Some(node) = self.nodes.get_mut(&primary.node) else { return };
        let Some(status) = node.replicas.iter_mut().find(|r| r.shard() == shard) else { return };
        if status.term <= primary.term {
            if status.term < primary.term || !status.serving {
                node.reported.insert((status.shard, status.raft_id), primary.term);
            }
            serve(status, primary.term);
        }
    }

    pub fn shard(&self, id: ShardId) -> Option<&v1::ShardInfo> {
        self.topology.shard(id)
    }

    pub fn node(&self, id: NodeId) -> Option<&v1::NodeInfo> {
        self.topology.nodes.iter().find(|node| node.id() == id)
    }

    pub fn duty(&self, id: NodeId) -> v1::NodeDuty {
        self.node(id).map_or(v1::NodeDuty::Serves, v1::NodeInfo::duty)
    }

    /// All nodes but those that are [gone](Self::is_gone).
    pub fn watched_nodes(&self) -> impl Iterator<Item = &v1::NodeInfo> {
        self.topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty())
    }

    /// How many voters the shard is to have.
    pub fn replicas_wanted(&self, shard: &v1::ShardInfo) -> usize {
        self.topology.spec_of(shard.instance()).map_or(0, |spec| spec.replicas as usize)
    }

    /// Whether a replica was last heard to run on a folder that was put back.
    pub fn is_put_back(&self, shard: &v1::ShardInfo, raft_id: RaftId) -> bool {
        let replica = shard.replicas.iter().find(|replica| replica.raft_id() == raft_id);
        let status = replica.and_then(|replica| self.status(replica.node(), shard.id(), raft_id));
        status.is_some_and(|status| status.put_back)
    }

    /// How many voters have nearly all that the primary has; 0 without a primary.
    pub fn copies(&self, shard: &v1::ShardInfo) -> usize {
        let Some(primary) = self.serving(shard.id()) else { return 0 };
        let committed = self.live_voters(shard).find(|(replica, _)| replica.node() == primary.node);
        let wanted = committed.map_or(0, |(_, status)| status.commit_index);
        self.live_voters(shard).filter(|(_, status)| status.is_up_to_date(wanted)).count()
    }

    /// Why a node must not register now: whose address or data folder it has answers heartbeats itself.
    pub fn occupied(&self, now: Duration, newcomer: &v1::NodeInfo) -> Option<String> {
        let claimed = |owner: &&v1::NodeInfo| {
            owner.instance == newcomer.instance || owner.peer_addr == newcomer.peer_addr
        };
        let answers = |owner: &&v1::NodeInfo| {
            let same_folder = owner.instance == newcomer.instance;
            let seen = self.nodes.get(&NodeId(owner.id)).filter(|seen| seen.incarnation != 0);
            seen.is_some_and(|seen| {
                !(same_folder && seen.incarnation == newcomer.incarnation)
                    && now < seen.last_reply + ANSWERS_WITHIN
            })
        };
        let owner = self.topology.nodes.iter().filter(claimed).find(answers)?;
        Some(format!(
            "{} is node {}, which runs: is its configuration or its data directory used twice?",
            owner.peer_addr, owner.id
        ))
    }

    /// The node that a new one would make gone by taking its address, if a shard would then be restored from its backups. That
    /// is right for an empty folder on the same machine, but a copied configuration says nothing of the other's folder.
    pub fn only_copy_at_address_of(&self, newcomer: &v1::NodeInfo) -> Option<NodeId> {
        let nodes = &self.topology.nodes;
        let is_new = nodes.iter().all(|node| node.instance != newcomer.instance);
        let owner = nodes.iter().find(|node| is_new && node.peer_addr == newcomer.peer_addr)?.id();
        let is_only = |shard: &v1::ShardInfo| places(shard).map(v1::ReplicaInfo::node).eq([owner]);
        (self.topology.shards.iter().any(is_only)).then_some(owner)
    }

    /// A node that moves to the address of another one says nothing of that one's folder, as a new one there does: the two
    /// may be changing places. This is the other's entry meanwhile: it counts as away, and not as gone.
    pub fn displaced(&self, mover: &v1::NodeInfo) -> Option<v1::NodeInfo> {
        let nodes = &self.topology.nodes;
        let known = nodes.iter().find(|n| n.id == mover.id && n.instance == mover.instance)?;
        if known.incarnation > mover.incarnation {
            return None;
        }
        let other = nodes.iter().find(|n| n.id != mover.id && n.peer_addr == mover.peer_addr)?;
        displaces(known, other).then(|| displaced(other))
    }

    /// Whether a node was heard within the last seconds, or has only just come, and is not known to have ended.
    pub fn answers(&self, now: Duration, node: NodeId) -> bool {
        let ended = Verdict::ObjectivelyDown { hard: true };
        let seen = self.nodes.get(&node).filter(|seen| seen.verdict != ended);
        seen.is_some_and(|seen| now < seen.last_reply + SILENT_AFTER)
    }

    /// Heard of, and not known to be down or gone for good. (Nobody watches a node that is gone, so nobody finds it
    /// down.)
    pub fn is_live(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|n| !n.verdict.is_down()) && !self.is_gone(node)
    }

    /// An operator has removed it, or another node has its address.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.topology.nodes.iter().any(|n| n.id() == node && n.heartbeat_addr.is_empty())
    }

    pub fn has_wrong_clock(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(NodeView::has_wrong_clock)
    }

    pub fn verdict(&self, node: NodeId) -> Verdict {
        self.nodes.get(&node).map_or(Verdict::Unknown, |n| n.verdict)
    }

    /// The last status of a replica, of a live node or a dead one.
    pub fn status(
        &self,
        node: NodeId,
        shard: ShardId,
        raft_id: RaftId,
    ) -> Option<&v1::ReplicaStatus> {
        self.nodes.get(&node)?.replicas_of(shard).find(|status| status.raft_id() == raft_id)
    }

    pub fn status_of(
        &self,
        shard: &v1::ShardInfo,
        replica: &v1::ReplicaInfo,
    ) -> Option<&v1::ReplicaStatus> {
        self.status(replica.node(), shard.id(), replica.raft_id())
    }

    /// The status of the primary that [serves](Self::serving).
    pub fn primary_status(&self, shard: &v1::ShardInfo) -> Option<&v1::ReplicaStatus> {
        let node = self.serving(shard.id())?.node;
        self.status_of(shard, shard.replicas.iter().find(|replica| replica.node() == node)?)
    }

    /// The primary that serves as far as live nodes say: the greatest term.
    pub fn serving(&self, shard: ShardId) -> Option<Primary> {
        self.leaders(shard).filter(|(p, s)| s.serving && self.is_live(p.node)).map(|(p, _)| p).max()
    }

    /// Whether a primary's heartbeat has said that it serves: what else that says is of a state with all that was acknowledged.
    pub fn has_heard_serving(&self, shard: ShardId) -> bool {
        let node = self.serving(shard).and_then(|primary| self.nodes.get(&primary.node));
        node.is_some_and(|node| node.reported.keys().all(|(of, _)| *of != shard.0))
    }

    /// Its primary serves other slots than it owns, and only an operator can say that no better folders exist.
    pub fn has_missed_moves(&self, shard: ShardId) -> bool {
        self.leading(shard).is_some_and(|(_, leader)| leader.missed_moves)
    }

    /// It goes with the resharding, which has nothing left to move.
    pub fn is_emptied(&self, shard: &v1::ShardInfo) -> bool {
        let job = self.topology.resharding.as_ref().filter(|job| job.instance == shard.instance);
        shard.slots.is_empty() && job.is_some_and(|job| job.aborted || job.transfers.is_empty())
    }

    /// Who leads as far as live nodes say, whether it serves or not.
    pub fn leading(&self, shard: ShardId) -> Option<(NodeId, &v1::ReplicaStatus)> {
        let live = self.leaders(shard).filter(|(leader, _)| self.is_live(leader.node));
        live.max_by_key(|(leader, _)| *leader).map(|(leader, status)| (leader.node, status))
    }

    /// Who leads or last led the shard: heartbeats first, the record second.
    pub fn last_primary(&self, shard: ShardId) -> Option<Primary> {
        let recorded = self.shard(shard).filter(|s| s.primary_node != 0);
        let recorded = recorded.map(|s| Primary { term: s.term, node: s.primary_node() });
        self.leaders(shard).map(|(p, _)| p).chain(recorded).max()
    }

    /// Replicas whose state is not what it should be, as far as live nodes say.
    pub fn difference(&self, shard: &v1::ShardInfo) -> Option<Difference> {
        let primary = self.serving(shard.id())?.node;
        let live: Vec<RaftId> =
            self.live_voters(shard).map(|(replica, _)| replica.raft_id()).collect();
        let primary = shard.replicas.iter().find(|r| r.node() == primary)?.raft_id;
        let known = live.contains(&RaftId(primary));
        known.then(|| self.audits.difference(shard.id(), &live, RaftId(primary))).flatten()
    }

    fn leaders(&self, shard: ShardId) -> impl Iterator<Item = (Primary, &v1::ReplicaStatus)> {
        let members = self.shard(shard).map_or(&[][..], |s| &s.replicas);
        members.iter().filter_map(move |member| {
            let status = self.status(NodeId(member.node), shard, RaftId(member.raft_id))?;
            let leads = status.role() == v1::RaftRole::Leader;
            leads.then_some((Primary { term: status.term, node: NodeId(member.node) }, status))
        })
    }

    /// Whether a replica of any shard is placed there, or still leaves it.
    pub fn hosts(&self, node: NodeId) -> bool {
        self.topology.shards.iter().flat_map(|shard| &shard.replicas).any(|r| r.node() == node)
    }

    /// The shard's recorded voters and the statuses of those on live nodes, but for those that take part
    /// in nothing.
    pub fn live_voters<'a>(
        &'a self,
        shard: &'a v1::ShardInfo,
    ) -> impl Iterator<Item = (&'a v1::ReplicaInfo, &'a v1::ReplicaStatus)> {
        let votes = [v1::ReplicaRole::Voter, v1::ReplicaRole::Leaving];
        let voters = shard.replicas.iter().filter(move |r| votes.contains(&r.role()));
        voters
            .filter(|r| self.is_live(r.node()))
            .filter_map(|r| {
                self.status(r.node(), shard.id(), r.raft_id()).map(|status| (r, status))
            })
            .filter(|(_, status)| !status.held)
    }
}

/// It took no part in the shard's last recovery: the others do not hear it, and its log may contradict theirs.
pub fn is_left_out(shard: &v1::ShardInfo, raft_id: RaftId) -> bool {
    shard.recovery.as_ref().is_some_and(|recovery| recovery.left_out.contains(&raft_id.0))
}

/// How many voters make a majority of a shard.
pub fn quorum(shard: &v1::ShardInfo) -> usize {
    places(shard).count() / 2 + 1
}

#[cfg(test)]
pub(crate) mod testing {
    //! A shard of three replicas on nodes 1, 2, 3 (raft ids 11, 12, 13), led by node 1 in term 5.

    use super::*;

    pub(crate) const SHARD: u32 = 1;

    pub(crate) fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    pub(crate) fn three_nodes() -> ClusterView {
        let replica = |node| v1::ReplicaInfo {
            raft_id: node + 10,
            node,
            role: v1::ReplicaRole::Voter.into(),
            founding: true,
            ..Default::default()
        };
        let shard = v1::ShardInfo {
            id: SHARD,
            replicas: (1..=3).map(replica).collect(),
            primary_node: 1,
            term: 5,
            slots: vec![],
            epoch: 1,
            ..Default::default()
        };
        let info = |id| v1::NodeInfo {
            id,
            incarnation: 100,
            health: v1::NodeHealth::Up.into(),
            heartbeat_addr: format!("db{id}:7003"),
            ..Default::default()
        };
        let topology = v1::Topology {
            version: 10,
            nodes: (1..=3).map(info).collect(),
            shards: vec![shard],
            ..Default::default()
        };
        let mut view = ClusterView { topology: Arc::new(topology), ..Default::default() };
        for node in 1..=3 {
            view.heartbeat(ms(1000), reply(node));
            verdict(&mut view, node, Verdict::Up);
        }
        view
    }

    pub(crate) fn reply(node: u64) -> v1::HeartbeatReply {
        let leads = node == 1;
        let role = if leads { v1::RaftRole::Leader } else { v1::RaftRole::Follower };
        let status = v1::ReplicaStatus {
            shard: SHARD,
            raft_id: node + 10,
            role: role.into(),
            term: 5,
            leader_raft_id: 11,
            last_term: 5,
            last_index: 50,
            commit_index: 50,
            applied_index: 50,
            serving: leads,
            membership: Some(v1::Membership { voters: vec![11, 12, 13], ..Default::default() }),
            ..Default::default()
        };
        v1::HeartbeatReply { node, incarnation: 100, replicas: vec![status], ..Default::default() }
    }

    pub(crate) fn verdict(view: &mut ClusterView, node: u64, verdict: Verdict) {
        view.nodes.get_mut(&NodeId(node)).unwrap().verdict = verdict;
    }

    pub(crate) fn status_mut(view: &mut ClusterView, node: u64) -> &mut v1::ReplicaStatus {
        &mut view.nodes.get_mut(&NodeId(node)).unwrap().replicas[0]
    }

    pub(crate) fn topology_mut(view: &mut ClusterView) -> &mut v1::Topology {
        Arc::make_mut(&mut view.topology)
    }
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;

    #[test]
    fn a_follower_that_takes_long_for_few_entries_is_no_copy_meanwhile() {
        let mut view = three_nodes();
        for (second, applied, committed, copies) in [
            (2, 50, 60, 3),
            (10, 60, 70, 3),
            (20, 65, 80, 3),
            (26, 69, 90, 2),
            (27, 70, 91, 2),
            (30, 91, 92, 3),
            (60, 91, 92, 2),
            (61, 92, 92, 3),
        ] {
            let mut reply = reply(2);
            let status = &mut reply.replicas[0];
            (status.applied_index, status.commit_index) = (applied, committed);
            view.heartbeat(Duration::from_secs(second), reply);
            assert_eq!(view.copies(&view.topology.shards[0]), copies, "second {second}");
        }
    }

    #[test]
    fn a_primary_whose_slots_stay_behind_has_missed_moves() {
        let mut view = three_nodes();
        topology_mut(&mut view).shards[0].slots_epoch = 4;
        let heard = [(1, Some(3)), (2, Some(4)), (9, Some(3)), (12, Some(3)), (13, None)];
        let missed = heard.map(|(second, slots_epoch)| {
            let mut reply = reply(1);
            reply.replicas[0].slots_epoch = slots_epoch;
            view.heartbeat(Duration::from_secs(second), reply);
            view.has_missed_moves(ShardId(SHARD))
        });
        assert_eq!(missed, [false, false, false, true, false]);
    }

    #[test]
    fn a_node_is_waited_for_when_a_known_one_moves_to_its_address() {
        let mut view = three_nodes();
        let topology = topology_mut(&mut view);
        topology.nodes.iter_mut().for_each(|node| node.peer_addr = format!("db{}:1", node.id));
        let mover = v1::NodeInfo { peer_addr: "db1:1".to_owned(), ..topology.nodes[1].clone() };
        let waiting = view.displaced(&mover).unwrap();
        assert_eq!((waiting.id, waiting.peer_addr.as_str()), (1, "0.0.0.1:0"));
        assert_eq!(
            view.displaced(&v1::NodeInfo { id: 0, ..mover.clone() }),
            None,
            "an empty folder"
        );
        topology_mut(&mut view).nodes[1].peer_addr.clear();
        assert_eq!(view.displaced(&mover), Some(waiting), "an older node is not its successor");
        let back = v1::NodeInfo { peer_addr: "db3:1".to_owned(), ..mover };
        assert_eq!(view.displaced(&back), None, "it takes its address back");
    }

    #[test]
    fn a_node_that_is_gone_leads_nothing_whatever_it_said_last() {
        let mut view = three_nodes();
        let mut topology = v1::Topology::clone(&view.topology);
        topology.version += 1;
        topology.nodes[0].heartbeat_addr.clear();
        verdict(&mut view, 1, Verdict::Unknown);
        assert!(view.serving(ShardId(SHARD)).is_some());
        view.adopt(ms(1100), &Arc::new(topology));
        assert!(view.serving(ShardId(SHARD)).is_none());
        view.heartbeat(ms(1100), reply(1));
        assert!(view.serving(ShardId(SHARD)).is_none(), "an answer that comes late");
    }

    #[test]
    fn a_node_that_has_ended_may_be_removed_at_once() {
        let mut view = three_nodes();
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: false });
        assert!(view.answers(ms(1100), NodeId(1)), "a pause");
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
        assert!(!view.answers(ms(1100), NodeId(1)));
    }

    #[test]
    fn a_heartbeat_from_before_the_election_does_not_take_a_report_back() {
        use v1::RaftRole::{Follower, Leader};
        let new = Primary { term: 6, node: NodeId(2) };
        let serves_after = |answers: &[(u64, u64, v1::RaftRole)]| {
            let mut view = three_nodes();
            view.primary_reported(ShardId(SHARD), new);
            for &(incarnation, term, role) in answers {
                let mut reply = v1::HeartbeatReply { incarnation, ..reply(2) };
                (reply.replicas[0].term, reply.replicas[0].role) = (term, role.into());
                view.heartbeat(ms(1100), reply);
            }
            view.serving(ShardId(SHARD)) == Some(new)
        };
        assert!(serves_after(&[(100, 5, Follower), (100, 5, Follower), (100, 6, Leader)]));
        assert!(!serves_after(&[(100, 6, Leader), (100, 6, Leader)]), "it has ceased to");
        assert!(!serves_after(&[(100, 6, Follower)]) && !serves_after(&[(100, 7, Leader)]));
        assert!(!serves_after(&[(100, 0, Follower)]), "it is being opened");
        assert!(!serves_after(&[(101, 5, Follower)]), "another process");
    }

    #[test]
    fn heartbeats_are_believed_before_the_record() {
        let mut view = three_nodes();
        assert_eq!(view.last_primary(ShardId(SHARD)), Some(Primary { term: 5, node: NodeId(1) }));
        status_mut(&mut view, 2).role = v1::RaftRole::Leader.into();
        status_mut(&mut view, 2).term = 6;
        assert_eq!(view.last_primary(ShardId(SHARD)), Some(Primary { term: 6, node: NodeId(2) }));
        assert_eq!(
            view.serving(ShardId(SHARD)),
            Some(Primary { term: 5, node: NodeId(1) }),
            "2 does not serve yet"
        );
    }

    #[test]
    fn a_dead_node_serves_nothing_but_was_the_last_primary() {
        let mut view = three_nodes();
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
        assert_eq!(view.serving(ShardId(SHARD)), None);
        assert_eq!(view.last_primary(ShardId(SHARD)), Some(Primary { term: 5, node: NodeId(1) }));
    }

    #[test]
    fn a_copy_of_a_node_that_lives_does_not_take_its_place() {
        let mut view = three_nodes();
        let nodes = &mut topology_mut(&mut view).nodes;
        (nodes[0].instance, nodes[0].peer_addr) = ("a".to_owned(), "db1:7002".to_owned());
        let owner = nodes[0].clone();
        let occupied = |at, newcomer| view.occupied(ms(at), newcomer).is_some();
        let new_folder = v1::NodeInfo { id: 0, instance: "b".to_owned(), ..owner.clone() };
        let copied_folder = v1::NodeInfo { incarnation: 101, ..owner.clone() };
        let elsewhere = v1::NodeInfo { peer_addr: "db9:7002".to_owned(), ..copied_folder.clone() };
        for newcomer in [&new_folder, &copied_folder, &elsewhere] {
            assert!(occupied(1_200, newcomer), "{newcomer:?}");
            assert!(!occupied(1_600, newcomer), "the owner is silent: this is its successor");
        }
        assert!(!occupied(1_200, &owner), "it asks again itself");
    }

    #[test]
    fn another_incarnation_is_a_restart() {
        let mut view = three_nodes();
        let mut again = reply(1);
        again.incarnation = 101;
        let restarted = Restarted { node: NodeId(1), last_alive: ms(1000) };
        assert_eq!(view.heartbeat(ms(1200), again), Some(restarted));
        assert_eq!(view.heartbeat(ms(1300), reply(2)), None);
    }

    #[test]
    fn a_primary_that_stays_in_a_move_of_which_nothing_is_recorded_is_marked() {
        let mut view = three_nodes();
        let heard = [(1, 0, true), (3, 0, true), (4, 1, true), (7, 1, true), (8, 1, false)];
        let marked = heard.map(|(second, last_move_id, in_move)| {
            topology_mut(&mut view).last_move_id = last_move_id;
            let mut reply = reply(1);
            reply.replicas[0].in_move = in_move;
            view.heartbeat(Duration::from_secs(second), reply);
            status_mut(&mut view, 1).forgotten_move
        });
        assert_eq!(marked, [false, false, false, true, false]);
    }
}
