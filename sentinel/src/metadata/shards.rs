//! What commands about shards do: places, primaries, members.

use std::collections::BTreeMap;

use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;
use holdfast_proto::v1::{ReplicaRole, VoteFrom};

use super::command::{
    CreateShards, PlacedShard, PrimaryIs, PromoteReplica, RecoverShard, RefoundShard,
    ReplaceReplica,
};
use super::outcome::{Applied, Outcome, Rejection};
use super::replicas::{check_intact, places, shard_at_epoch};
use super::state::Metadata;
use crate::time::date_and_time;

impl Metadata {
    pub(super) fn create_shards(&mut self, command: &CreateShards) -> Applied {
        let mut last_raft_id = self.last_raft_id;
        let topology = self.topology_mut()?;
        if !topology.shards.is_empty() {
            return Err(Rejection::ShardsExist);
        }
        let spec = topology.spec.clone().unwrap_or_default();
        if command.shards.len() != spec.shards as usize {
            let text = format!("{} shards placed, {} wanted", command.shards.len(), spec.shards);
            return Err(Rejection::Invalid(text));
        }
        let level = topology.nodes.iter().map(|node| node.level).min().unwrap_or(0);
        let mut shards = Vec::with_capacity(command.shards.len());
        for (at, placed) in command.shards.iter().enumerate() {
            check_placed(topology, &spec, &placed.nodes)?;
            shards.push(v1::ShardInfo {
                id: at as u32 + 1,
                replicas: founders(placed, &mut last_raft_id),
                common_seed: true,
                slots: vec![even_slots(at as u32, spec.shards)],
                epoch: 1,
                ..Default::default()
            });
        }
        topology.shards.clone_from(&shards);
        // There is nothing yet that an older build would have to understand.
        topology.level = level;
        self.last_raft_id = last_raft_id;
        for shard in &shards {
            let nodes: Vec<String> = shard.replicas.iter().map(|r| r.node.to_string()).collect();
            let slots = shard.slots.first().copied().unwrap_or_default();
            let text = format!(
                "shard {} created: slots {}-{} on node(s) {}",
                shard.id,
                slots.first,
                slots.last,
                nodes.join(", ")
            );
            self.event("shard-created", shard.id, 0, text);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn primary_is(&mut self, command: &PrimaryIs) -> Applied {
        let shard = self.shard_mut(command.shard)?;
        if command.term < shard.term
            || (command.term == shard.term && shard.primary_node != command.node)
        {
            return Err(Rejection::StaleTerm {
                shard: command.shard,
                given: command.term,
                actual: shard.term,
            });
        }
        if command.term == shard.term {
            return Ok(Outcome::Unchanged);
        }
        if !shard.replicas.iter().any(|r| r.node == command.node) {
            let text = format!("node {} has no replica of shard {}", command.node, command.shard);
            return Err(Rejection::Invalid(text));
        }
        shard.term = command.term;
        let former = std::mem::replace(&mut shard.primary_node, command.node);
        if former != command.node {
            let text = format!(
                "node {} is primary of shard {} (term {})",
                command.node, command.shard, command.term
            );
            self.event("primary", command.shard, command.node, text);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn replace_replica(&mut self, command: &ReplaceReplica) -> Applied {
        let raft_id = self.last_raft_id + 1;
        let topology = self.topology_mut()?;
        if !topology.nodes.iter().any(|n| n.id == command.node) {
            return Err(Rejection::UnknownNode(command.node));
        }
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let unknown =
            Rejection::UnknownReplica { shard: command.shard, raft_id: command.old_raft_id };
        let at = shard.replicas.iter().position(|r| r.raft_id == command.old_raft_id);
        let at = at.ok_or(unknown)?;
        let old = shard.replicas[at];
        if old.role() == ReplicaRole::Leaving {
            return Err(Rejection::Invalid(format!("replica {} leaves anyway", old.raft_id)));
        }
        check_intact(shard, command.old_raft_id)?;
        let elsewhere = shard.replicas.iter().enumerate();
        if elsewhere.into_iter().any(|(i, r)| i != at && r.node == command.node) {
            let text = format!("node {} has a replica of shard {}", command.node, command.shard);
            return Err(Rejection::Invalid(text));
        }
        let role = match old.role() {
            ReplicaRole::Reserve => ReplicaRole::Reserve,
            _ => ReplicaRole::Learner,
        };
        // An heir may have had the vote already, and lost what it acknowledged.
        let vote_from = match old.vote_from() {
            VoteFrom::Nobody => VoteFrom::Nobody,
            _ => VoteFrom::Lost,
        };
        shard.replicas[at] = v1::ReplicaInfo {
            raft_id,
            node: command.node,
            role: role.into(),
            vote_from: vote_from.into(),
            ..Default::default()
        };
        shard.epoch += 1;
        self.last_raft_id = raft_id;
        let text = format!(
            "replica {} of shard {} is replaced by {raft_id} on node {}: {}",
            command.old_raft_id, command.shard, command.node, command.reason
        );
        self.event("replica-replaced", command.shard, command.node, text);
        Ok(Outcome::ReplicaAdded { raft_id })
    }

    pub(super) fn promote_replica(&mut self, command: &PromoteReplica) -> Applied {
        let topology = self.topology_mut()?;
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let unknown = Rejection::UnknownReplica { shard: command.shard, raft_id: command.raft_id };
        let replica = shard.replicas.iter_mut().find(|r| r.raft_id == command.raft_id);
        let replica = replica.ok_or(unknown)?;
        if replica.role == i32::from(v1::ReplicaRole::Voter) {
            return Ok(Outcome::Unchanged);
        }
        if replica.role() != ReplicaRole::Learner {
            return Err(Rejection::Invalid(format!("replica {} has no vote", command.raft_id)));
        }
        (replica.role, replica.vote_from) = (ReplicaRole::Voter.into(), 0);
        let node = replica.node;
        shard.epoch += 1;
        let text = format!(
            "replica {} of shard {} on node {node} has caught up and votes",
            command.raft_id, command.shard
        );
        self.event("replica-promoted", command.shard, node, text);
        Ok(Outcome::Done)
    }

    pub(super) fn recover_shard(&mut self, command: &RecoverShard) -> Applied {
        let topology = self.topology_mut()?;
        let spec = topology.spec.as_ref();
        let mode = spec.map_or(v1::PersistenceMode::Unspecified, |spec| spec.persistence());
        // One of two copies may have gone on alone.
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        let takes_part = |raft_id: &u64| command.participants.contains(raft_id);
        let all = shard.replicas.iter().map(|replica| replica.raft_id);
        let left_out: Vec<u64> = all.filter(|raft_id| !takes_part(raft_id)).collect();
        let taking_part = shard.replicas.len() - left_out.len();
        let voters = places(shard).filter(|replica| replica.role() == ReplicaRole::Voter).count();
        if taking_part <= voters / 2 || taking_part < command.participants.len() {
            let text = format!("{:?} are no majority of the replicas", command.participants);
            return Err(Rejection::Invalid(text));
        }
        let last = shard.recovery.take().unwrap_or_default();
        let mut outdated = if command.begun { last.left_out } else { last.outdated };
        outdated.retain(|raft_id| left_out.contains(raft_id));
        shard.recovery = Some(v1::ShardRecovery {
            number: last.number + 1,
            floor_term: command.floor_term,
            floor_index: command.floor_index,
            left_out,
            outdated,
            lossless: command.lossless,
        });
        shard.epoch += 1;
        let text = recovery_text(command, mode);
        self.event("shard-recovered", command.shard, 0, text);
        Ok(Outcome::Done)
    }

    pub(super) fn refound_shard(&mut self, command: &RefoundShard) -> Applied {
        let from = command.from.unwrap_or_default();
        let restores = from.raft_id == 0 && from.node != 0;
        let (mut last_raft_id, backed_up) =
            (self.last_raft_id, self.backups.last_entry(command.shard));
        let topology = self.topology_mut()?;
        let (backup_term, backup_index) = backed_up.filter(|_| restores).unwrap_or_default();
        let shard = shard_at_epoch(topology, command.shard, command.expected_epoch)?;
        if restores {
            shard.replicas = vec![v1::ReplicaInfo { node: from.node, ..Default::default() }];
            shard.primary_node = 0;
        }
        let is_it = |r: &v1::ReplicaInfo| r.raft_id == from.raft_id && r.node == from.node;
        if !shard.replicas.iter().any(is_it) {
            let (shard, raft_id) = (command.shard, from.raft_id);
            return Err(Rejection::UnknownReplica { shard, raft_id });
        }
        let is_place = |r: &v1::ReplicaInfo| {
            ![ReplicaRole::Reserve, ReplicaRole::Leaving].contains(&r.role()) || is_it(r)
        };
        shard.replicas.retain(is_place);
        for replica in &mut shard.replicas {
            last_raft_id += 1;
            let origin = is_it(replica).then_some(v1::ReplicaOrigin {
                raft_id: from.raft_id,
                last_index: from.last_index,
                term: command.term,
                backup_term,
                backup_index,
            });
            let role = if origin.is_some() { ReplicaRole::Voter } else { ReplicaRole::Learner };
            let (raft_id, node, role) = (last_raft_id, replica.node, role.into());
            *replica = v1::ReplicaInfo { raft_id, node, role, origin, ..Default::default() };
        }
        // As after a loss of power: whoever waits for an answer is told, and the former group is not heard.
        shard.recovery = Some(v1::ShardRecovery {
            number: shard.recovery.take().unwrap_or_default().number + 1,
            floor_term: from.last_term,
            floor_index: from.last_index,
            ..Default::default()
        });
        shard.epoch += 1;
        self.last_raft_id = last_raft_id;
        if restores {
            let text = format!(
                "the only replica of shard {} is gone; node {} restores it from the backups: what was not archived is lost",
                command.shard, from.node
            );
            self.event("shard-restoring", command.shard, from.node, text);
            return Ok(Outcome::Done);
        }
        let lost = match from.last_entry_ms {
            0 => "what only the others had is lost".to_owned(),
            ms => format!("writes answered after {} UTC may be lost", date_and_time(ms)),
        };
        let text = format!(
            "shard {} was reseeded by an operator, from the replica on node {}: {lost}",
            command.shard, from.node
        );
        self.event("shard-refounded", command.shard, from.node, text);
        Ok(Outcome::Done)
    }
}

/// Slots of shard number `at` (from 0) of `count`: sizes differ by one at most.
pub fn even_slots(at: u32, count: u32) -> v1::SlotRange {
    let slots = u32::from(SLOT_COUNT);
    v1::SlotRange { first: at * slots / count, last: (at + 1) * slots / count - 1 }
}

/// The first replicas of a shard.
pub(super) fn founders(placed: &PlacedShard, last_raft_id: &mut u64) -> Vec<v1::ReplicaInfo> {
    let founder = |node: &u64| {
        *last_raft_id += 1;
        v1::ReplicaInfo {
            raft_id: *last_raft_id,
            node: *node,
            role: ReplicaRole::Voter.into(),
            founding: true,
            ..Default::default()
        }
    };
    placed.nodes.iter().map(founder).collect()
}

pub(super) fn check_placed(
    topology: &v1::Topology,
    spec: &v1::ClusterSpec,
    nodes: &[u64],
) -> Result<(), Rejection> {
    let mut seen = BTreeMap::new();
    for node in nodes {
        if !topology.nodes.iter().any(|n| n.id == *node) {
            return Err(Rejection::UnknownNode(*node));
        }
        if seen.insert(node, ()).is_some() {
            return Err(Rejection::Invalid(format!("node {node} twice in one shard")));
        }
    }
    if nodes.len() != spec.replicas as usize {
        let text = format!("{} replicas placed, {} wanted", nodes.len(), spec.replicas);
        return Err(Rejection::Invalid(text));
    }
    Ok(())
}

/// How much may be missing.
fn recovery_text(command: &RecoverShard, mode: v1::PersistenceMode) -> String {
    use v1::PersistenceMode as Mode;
    let shard = command.shard;
    if command.lossless {
        return format!(
            "power was lost on a part of shard {shard}, which goes on: nothing is lost"
        );
    }
    let lost = match mode {
        Mode::None => {
            "all its data are gone, as persistence is \"none\", unless only volumes have failed"
                .to_owned()
        }
        _ if command.last_entry_ms == 0 => "what was not synced is lost".to_owned(),
        _ => {
            let last = date_and_time(command.last_entry_ms);
            let most = match mode {
                Mode::Rdb => "the time since the last checkpoint",
                _ => "the last second before the cut",
            };
            format!("writes answered after {last} UTC are lost, at most those of {most}")
        }
    };
    format!(
        "power was lost on a majority of shard {shard}, which goes on from the best log: {lost}"
    )
}
