//! What commands about copies do: how many there are to be, and on which nodes.
//!
//! A copy comes and goes in steps, each of which leaves the shard able to do without any of the next:
//! a *reserve* is made beside the others; when it has caught up it takes a place, and whoever had that
//! place *leaves*: it runs, and votes, until the group has let it go. The decision is recorded before the
//! group is told, so no two leaders of the sentinels can order contrary changes. It is taken back only by another one
//! of the same kind: the heir leaves, and is listed until the group has let it go, whichever of the two it counts by then.

use holdfast_proto::v1;
use holdfast_proto::v1::{NodeDuty, PersistenceMode, ReplicaRole, VoteFrom};

use super::command::{
    AddReserve, DropReserve, GiveUpPlace, GoOnAlone, ReleaseReplica, ReturnPlace, SetDuty, SetPlan,
    TakePlace,
};
use super::outcome::{Applied, Outcome, Rejection};
use super::state::Metadata;

/// Copies that a shard can have: any other number costs a copy and bears no more losses.
pub const COPIES: [u32; 4] = [1, 2, 3, 5];

/// The replicas that make up the shard: all but reserves and those that leave.
pub fn places(shard: &v1::ShardInfo) -> impl Iterator<Item = &v1::ReplicaInfo> {
    let has_place = |role| !matches!(role, ReplicaRole::Reserve | ReplicaRole::Leaving);
    shard.replicas.iter().filter(move |replica| has_place(replica.role()))
}

/// One of its copies comes or goes by plan: the next change waits for that.
pub fn is_changing(shard: &v1::ShardInfo) -> bool {
    is_changing_besides(shard, None)
}

/// The same, but for one of them.
pub fn is_changing_besides(shard: &v1::ShardInfo, raft_id: Option<u64>) -> bool {
    let mut others = shard.replicas.iter().filter(|replica| Some(replica.raft_id) != raft_id);
    others.any(|replica| match replica.role() {
        ReplicaRole::Leaving => true,
        ReplicaRole::Learner => replica.vote_from() != VoteFrom::Lost,
        _ => false,
    })
}

/// Who is to take a place and who is to leave it, if nothing else about the shard's copies is under way.
pub fn heir_and_leaver(shard: &v1::ShardInfo) -> Option<(&v1::ReplicaInfo, &v1::ReplicaInfo)> {
    let with = |role| shard.replicas.iter().find(|replica| replica.role() == role);
    let others = shard.replicas.iter().filter(|replica| replica.role() != ReplicaRole::Voter);
    with(ReplicaRole::Learner).zip(with(ReplicaRole::Leaving)).filter(|_| others.count() == 2)
}

/// The one who is to leave, if all who have a place vote.
pub fn only_leaver(shard: &v1::ShardInfo) -> Option<&v1::ReplicaInfo> {
    let mut leavers =
        shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Leaving);
    let all_vote = places(shard).all(|replica| replica.role() == ReplicaRole::Voter);
    leavers.next().filter(|_| all_vote && leavers.next().is_none())
}

/// Whether a group of two voters, of which the shard does not list one, goes on without that: it has two places, or one and no leaver.
pub fn outvotes_unlisted(shard: &v1::ShardInfo) -> bool {
    match places(shard).count() {
        1 => !is_changing(shard),
        count => count == 2,
    }
}

/// The other copy of a shard that consists of this one and that.
pub fn other_of_two(shard: &v1::ShardInfo, raft_id: u64) -> Option<&v1::ReplicaInfo> {
    let is_pair = places(shard).count() == 2
        && places(shard).all(|replica| replica.role() == ReplicaRole::Voter)
        && places(shard).any(|replica| replica.raft_id == raft_id)
        && !is_changing(shard);
    places(shard).find(|replica| is_pair && replica.raft_id != raft_id)
}

/// Whether a replica may be given up whose data are lost. A learner never voted: replacing it needs no
/// majority. A voter does, of all that the group may still count. While a copy comes or goes the sentinels
/// do not know whether the group has changed already, so it must be right in both cases.
pub fn check_intact(shard: &v1::ShardInfo, raft_id: u64) -> Result<(), Rejection> {
    let is_voter =
        |r: &&v1::ReplicaInfo| [ReplicaRole::Voter, ReplicaRole::Leaving].contains(&r.role());
    if !shard.replicas.iter().filter(is_voter).any(|replica| replica.raft_id == raft_id) {
        return Ok(());
    }
    let others = shard.replicas.iter().filter(|replica| replica.raft_id != raft_id);
    let with = |role| others.clone().filter(move |replica| replica.role() == role);
    let learner = |from| with(ReplicaRole::Learner).filter(move |r| r.vote_from() == from).count();
    let (voters, leaving) = (with(ReplicaRole::Voter).count(), with(ReplicaRole::Leaving).count());
    let (heirs, added) = (learner(VoteFrom::Leaving), learner(VoteFrom::Nobody));
    let size = places(shard).count();
    // Without the new votes, and with all who leave; then the other way round.
    let before = (voters + leaving, size - added + leaving.saturating_sub(heirs));
    let after = (voters + heirs + added, size);
    for (intact, size) in [before, after] {
        let needed = size / 2 + 1;
        if intact < needed {
            return Err(Rejection::TooFewIntact { shard: shard.id, raft_id, intact, needed });
        }
    }
    Ok(())
}

impl Metadata {
    pub(super) fn add_reserve(&mut self, command: &AddReserve) -> Applied {
        let raft_id = self.last_raft_id + 1;
        let topology = self.topology_mut()?;
        let node = topology.nodes.iter().find(|node| node.id == command.node);
        let node = node.ok_or(Rejection::UnknownNode(command.node))?;
        if node.heartbeat_addr.is_empty() || node.duty() != NodeDuty::Serves {
            return Err(Rejection::Invalid(format!("node {} takes no replicas now", node.id)));
        }
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        if shard.replicas.iter().any(|r| r.node == command.node || r.role() == ReplicaRole::Reserve)
        {
            let text = format!("shard {} has a replica there, or a learner elsewhere", shard.id);
            return Err(Rejection::Invalid(text));
        }
        shard.replicas.push(v1::ReplicaInfo {
            raft_id,
            node: command.node,
            role: ReplicaRole::Reserve.into(),
            ..Default::default()
        });
        shard.epoch += 1;
        self.last_raft_id = raft_id;
        let text = format!(
            "a replica of shard {} is being built on node {}: {}",
            command.shard, command.node, command.reason
        );
        self.event("copy-begun", command.shard, command.node, text);
        Ok(Outcome::ReplicaAdded { raft_id })
    }

    pub(super) fn drop_reserve(&mut self, command: &DropReserve) -> Applied {
        let topology = self.topology_mut()?;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let at = reserve(shard, command.raft_id)?;
        let node = shard.replicas.remove(at).node;
        shard.epoch += 1;
        let text = format!(
            "the replica of shard {} on node {node} is not needed: {}",
            command.shard, command.reason
        );
        self.event("copy-dropped", command.shard, node, text);
        Ok(Outcome::Done)
    }

    pub(super) fn take_place(&mut self, command: &TakePlace) -> Applied {
        let topology = self.topology_mut()?;
        let wanted = topology.spec.as_ref().map_or(0, |spec| spec.replicas) as usize;
        let gone = topology.nodes.iter().filter(|node| node.heartbeat_addr.is_empty());
        let gone: Vec<u64> = gone.map(|node| node.id).collect();
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let TakePlace { raft_id, old_raft_id, .. } = *command;
        let reserve = reserve(shard, raft_id)?;
        let old = shard.replicas.iter().find(|r| r.raft_id == old_raft_id).copied();
        let (vote_from, what) = match old {
            None if old_raft_id != 0 => {
                return Err(Rejection::UnknownReplica { shard: shard.id, raft_id: old_raft_id });
            }
            // It never voted, so the group need not let it go first.
            Some(old) if old.role() == ReplicaRole::Learner => {
                (old.vote_from(), format!("replaces replica {old_raft_id}"))
            }
            // Nothing of it is left that could vote.
            Some(old) if old.role() == ReplicaRole::Voter && gone.contains(&old.node) => {
                check_intact(shard, old_raft_id)?;
                let node = old.node;
                (
                    VoteFrom::Lost,
                    format!("replaces replica {old_raft_id} of node {node}, which is gone"),
                )
            }
            _ if shard.replicas.iter().any(|r| r.role() == ReplicaRole::Learner)
                || is_changing(shard) =>
            {
                return Err(busy(shard));
            }
            Some(old) if old.role() == ReplicaRole::Voter => {
                let node = old.node;
                (VoteFrom::Leaving, format!("replaces replica {old_raft_id} on node {node}"))
            }
            Some(_) => {
                let text = format!("replica {old_raft_id} cannot be replaced in its present role");
                return Err(Rejection::Invalid(text));
            }
            None if places(shard).count() >= wanted => {
                let text = format!("shard {} has all its replicas", shard.id);
                return Err(Rejection::Invalid(text));
            }
            None => (VoteFrom::Nobody, "is an additional replica".to_owned()),
        };
        let new = &mut shard.replicas[reserve];
        (new.role, new.vote_from) = (ReplicaRole::Learner.into(), vote_from.into());
        let node = new.node;
        if old.is_some_and(|old| old.role() == ReplicaRole::Learner || gone.contains(&old.node)) {
            shard.replicas.retain(|replica| replica.raft_id != old_raft_id);
        } else if let Some(old) = shard.replicas.iter_mut().find(|r| r.raft_id == old_raft_id) {
            old.role = ReplicaRole::Leaving.into();
        }
        shard.epoch += 1;
        let text = format!(
            "replica {raft_id} of shard {} on node {node} {what}: {}",
            command.shard, command.reason
        );
        self.event("replica-moved", command.shard, node, text);
        Ok(Outcome::Done)
    }

    pub(super) fn give_up_place(&mut self, command: &GiveUpPlace) -> Applied {
        let topology = self.topology_mut()?;
        let wanted = topology.spec.as_ref().map_or(0, |spec| spec.replicas) as usize;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let learners = || places(shard).filter(|r| r.role() != ReplicaRole::Voter);
        let unmade = learners().map(|r| r.raft_id).find(|id| *id == command.raft_id);
        if unmade.is_none() && learners().count() > 0 || is_changing_besides(shard, unmade) {
            return Err(busy(shard));
        }
        if places(shard).count() <= wanted.max(1) {
            let text = format!("shard {} has no surplus replica", shard.id);
            return Err(Rejection::Invalid(text));
        }
        let raft_id = command.raft_id;
        let unknown = Rejection::UnknownReplica { shard: command.shard, raft_id };
        let node = places(shard).find(|r| r.raft_id == raft_id).ok_or(unknown)?.node;
        if unmade.is_some() {
            // It never voted, so the group need not let it go first.
            shard.replicas.retain(|replica| replica.raft_id != raft_id);
        } else if let Some(voter) = shard.replicas.iter_mut().find(|r| r.raft_id == raft_id) {
            voter.role = ReplicaRole::Leaving.into();
        }
        shard.epoch += 1;
        let text = format!(
            "the replica of shard {} on node {node} is removed: the shard has more than {wanted}",
            command.shard
        );
        self.event("copy-dropped", command.shard, node, text);
        Ok(Outcome::Done)
    }

    pub(super) fn return_place(&mut self, command: &ReturnPlace) -> Applied {
        let topology = self.topology_mut()?;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let pair = heir_and_leaver(shard).filter(|(heir, _)| heir.raft_id == command.raft_id);
        let voter = places(shard).find(|replica| replica.raft_id == command.raft_id);
        let Some((&heir, &leaver)) = pair.or_else(|| voter.zip(only_leaver(shard))) else {
            let text = format!("replica {} is not being removed", command.raft_id);
            return Err(Rejection::Invalid(text));
        };
        for replica in &mut shard.replicas {
            if replica.raft_id == heir.raft_id {
                (replica.role, replica.vote_from) = (ReplicaRole::Leaving.into(), 0);
            } else if replica.raft_id == leaver.raft_id {
                replica.role = ReplicaRole::Voter.into();
            }
        }
        shard.epoch += 1;
        let why = match heir.role() {
            ReplicaRole::Voter => {
                format!("the one on node {} takes no part, and goes instead", heir.node)
            }
            _ => format!("node {}, which was to replace it, is away, and no other can", heir.node),
        };
        let text =
            format!("the replica of shard {} on node {} stays: {why}", command.shard, leaver.node);
        self.event("copy-stays", command.shard, leaver.node, text);
        Ok(Outcome::Done)
    }

    /// The group has let a replica go that was to leave.
    pub(super) fn release_replica(&mut self, command: &ReleaseReplica) -> Applied {
        let topology = self.topology_mut()?;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let raft_id = command.raft_id;
        let unknown = Rejection::UnknownReplica { shard: command.shard, raft_id };
        let at = shard.replicas.iter().position(|r| r.raft_id == raft_id).ok_or(unknown)?;
        let with = |role| shard.replicas.iter().filter(move |r| r.role() == role);
        let heirs = with(ReplicaRole::Learner).filter(|r| r.vote_from() == VoteFrom::Leaving);
        let is_needed = heirs.count() >= with(ReplicaRole::Leaving).count()
            || with(ReplicaRole::Voter).count() <= places(shard).count() / 2;
        if is_needed || shard.replicas[at].role() != ReplicaRole::Leaving {
            return Err(Rejection::Invalid(format!("replica {raft_id} is needed")));
        }
        let node = shard.replicas.remove(at).node;
        if shard.primary_node == node {
            shard.primary_node = 0;
        }
        shard.epoch += 1;
        let text = format!("node {node} has no replica of shard {} any more", command.shard);
        self.event("replica-released", command.shard, node, text);
        Ok(Outcome::Done)
    }

    pub(super) fn go_on_alone(&mut self, command: &GoOnAlone) -> Applied {
        let raft_id = self.last_raft_id + 1;
        let topology = self.topology_mut()?;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let other = other_of_two(shard, command.raft_id).map(|other| other.raft_id);
        let Some(former) = other else {
            let text = format!("shard {} does not consist of two replicas", shard.id);
            return Err(Rejection::Invalid(text));
        };
        let other = shard.replicas.iter_mut().find(|replica| replica.raft_id == former);
        let other = other.expect("it was found above");
        let node = other.node;
        *other = v1::ReplicaInfo {
            raft_id,
            node,
            role: ReplicaRole::Learner.into(),
            continues: if command.data_lost { 0 } else { former },
            ..Default::default()
        };
        shard.epoch += 1;
        self.last_raft_id = raft_id;
        let text = format!(
            "shard {} continues without its replica on node {node}, which rejoins as a learner",
            command.shard
        );
        self.event("copy-away", command.shard, node, text);
        Ok(Outcome::ReplicaAdded { raft_id })
    }

    pub(super) fn set_plan(&mut self, command: &SetPlan) -> Applied {
        let topology = self.topology_mut()?;
        let there = topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty()).count();
        let mut spec = topology.spec.clone().unwrap_or_default();
        let mut changes = Vec::new();
        let copies = command.copies;
        if copies != 0 && copies != spec.replicas {
            if !COPIES.contains(&copies) {
                let text = format!("a shard has 1, 2, 3 or 5 replicas, not {copies}");
                return Err(Rejection::Invalid(text));
            }
            if copies as usize > there {
                let text = format!("{copies} replicas need as many nodes, and there are {there}");
                return Err(Rejection::Invalid(text));
            }
            changes.push(format!("{copies} instead of {} replicas of each shard", spec.replicas));
            spec.replicas = copies;
        }
        if command.persistence() != PersistenceMode::Unspecified
            && command.persistence != spec.persistence
        {
            let (new, old) = (command.persistence(), spec.persistence());
            changes.push(format!("persistence {} instead of {}", mode_name(new), mode_name(old)));
            spec.persistence = new.into();
        }
        if changes.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        topology.spec = Some(spec);
        self.event("plan", 0, 0, format!("an operator wants {}", changes.join(", and ")));
        Ok(Outcome::Done)
    }

    pub(super) fn set_duty(&mut self, command: &SetDuty) -> Applied {
        let id = command.node;
        let nodes = &mut self.topology_mut()?.nodes;
        let node = nodes.iter_mut().find(|n| n.id == id).ok_or(Rejection::UnknownNode(id))?;
        if command.incarnation != 0 && command.incarnation != node.incarnation {
            let (given, actual) = (command.incarnation, node.incarnation);
            return Err(Rejection::StaleIncarnation { node: id, given, actual });
        }
        if node.duty == command.duty {
            return Ok(Outcome::Unchanged);
        }
        node.duty = command.duty;
        let (kind, what) = match node.duty() {
            NodeDuty::Serves => ("node-serves", "takes part in everything again"),
            NodeDuty::Restarts => ("node-restarts", "is about to restart"),
            NodeDuty::Drained => ("node-drained", "is drained: its replicas move to other nodes"),
        };
        self.event(kind, 0, id, format!("node {id} {what}"));
        Ok(Outcome::Done)
    }
}

/// A node that runs a new process is back; one that is drained stays so while it has copies.
pub(super) fn end_duty(topology: &mut v1::Topology, id: u64) {
    let hosts = topology.shards.iter().flat_map(|shard| &shard.replicas).any(|r| r.node == id);
    if let Some(node) = topology.nodes.iter_mut().find(|node| node.id == id)
        && !(hosts && node.duty() == NodeDuty::Drained)
    {
        node.duty = NodeDuty::Serves.into();
    }
}

/// As operators write it.
pub fn mode_name(mode: PersistenceMode) -> &'static str {
    match mode {
        PersistenceMode::None => "none",
        PersistenceMode::Rdb => "rdb",
        PersistenceMode::AofAlways => "aof-always",
        PersistenceMode::AofEverysec | PersistenceMode::Unspecified => "aof-everysec",
    }
}

pub(super) fn shard_at_epoch(
    topology: &mut v1::Topology,
    id: u32,
    expected: u64,
) -> Result<&mut v1::ShardInfo, Rejection> {
    let shard = topology.shards.iter_mut().find(|s| s.id == id);
    let shard = shard.ok_or(Rejection::UnknownShard(id))?;
    if shard.epoch != expected {
        return Err(Rejection::StaleEpoch { shard: id, expected, actual: shard.epoch });
    }
    Ok(shard)
}

fn reserve(shard: &v1::ShardInfo, raft_id: u64) -> Result<usize, Rejection> {
    let is_it = |r: &v1::ReplicaInfo| r.raft_id == raft_id && r.role() == ReplicaRole::Reserve;
    let unknown = Rejection::UnknownReplica { shard: shard.id, raft_id };
    shard.replicas.iter().position(is_it).ok_or(unknown)
}

fn busy(shard: &v1::ShardInfo) -> Rejection {
    Rejection::Invalid(format!("another replica of shard {} is being added or removed", shard.id))
}
