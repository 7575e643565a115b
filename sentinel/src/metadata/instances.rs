//! Instances in the metadata.
//!
//! A command about one keyspace is written as if there were no other. It is applied to its instance's part of the
//! metadata, while those of the others are put aside.

use super::command::{Command, CreateInstance, DeleteInstance};
use super::limits::check_spec;
use super::outcome::{Applied, Outcome, Rejection};
use super::resharding::last_shard_id;
use super::shards::{check_placed, even_slots, founders};
use super::stored::{InstanceState, Metadata};
use holdfast_proto::acl::User;
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::instance::{INSTANCES_MAX, check_name};
use holdfast_proto::v1;
use holdfast_proto::v1::access_change::Step;
use std::collections::HashMap;
use std::mem::{swap, take};

/// Clients of an instance that was deleted before so many others have long stopped trying.
const DELETED_NAMES_MAX: usize = 256;

impl Metadata {
    /// The metadata as if this were the only instance. The operators are those of the installation.
    pub fn view(&self, id: InstanceId) -> Option<Self> {
        let topology = self.topology()?.view(id)?;
        let InstanceState { backups, mut access } = match id {
            InstanceId::DEFAULT => {
                InstanceState { backups: self.backups.clone(), access: self.access.clone() }
            }
            id => self.instances.get(&id.0).cloned().unwrap_or_default(),
        };
        access.operators.clone_from(&self.access.operators);
        Some(Self {
            founded_ms: topology.instance(id).map_or(self.founded_ms, |it| it.created_ms),
            topology_field: Some(topology),
            events: self.events.iter().filter(|event| event.instance == id.0).cloned().collect(),
            backups,
            access,
            instances: Default::default(),
            ..*self
        })
    }

    /// The instances of which a backup is under way.
    pub fn backing_up(&self) -> impl Iterator<Item = InstanceId> {
        let others = self.instances.iter().map(|(id, state)| (InstanceId(*id), &state.backups));
        let all = others.chain([(InstanceId::DEFAULT, &self.backups)]);
        all.filter(|(_, backups)| backups.under_way().is_some()).map(|(id, _)| id)
    }

    /// Whether the settings, users or backups of an instance may differ from those in `earlier`, or the nodes.
    pub(crate) fn has_news_for(&self, id: InstanceId, earlier: &Self) -> bool {
        let Some((now, before)) = self.topology().zip(earlier.topology()) else { return true };
        id == InstanceId::DEFAULT
            || now.instance(id) != before.instance(id)
            || self.instances.get(&id.0) != earlier.instances.get(&id.0)
            || now.nodes != before.nodes
    }

    /// The end of a text for people, if [`keep_secrets`] has locked instances.
    pub(crate) fn locked_note(&self) -> String {
        let instances = self.topology().into_iter().flat_map(|topology| &topology.instances);
        let locked = instances
            .filter(|it| it.spec.as_ref().is_some_and(|spec| spec.users == locked_users()));
        match locked.map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => names,
            names => format!(
                ". `holdfast --instance NAME restore --config-only` or `auth rotate` unlocks the instances that have lost their \
                 users: {names}"
            ),
        }
    }

    /// Which instance a command is about that does not say so. `None`: the installation, or its only instance.
    pub(super) fn instance_of(&self, command: &Command) -> Option<InstanceId> {
        let topology = self.topology().filter(|topology| !topology.instances.is_empty())?;
        let shard = match command {
            Command::Found(_)
            | Command::LeaderIs(_)
            | Command::CreateShards(_)
            | Command::RegisterNode(_)
            | Command::RemoveNode(_)
            | Command::SetHealth(_)
            | Command::SetClock(_)
            | Command::SetLevel(_)
            | Command::SetDuty(_)
            | Command::RegisterProxy(_)
            | Command::RetireProxy(_)
            | Command::Recall(_)
            | Command::AmendFailover(_)
            | Command::CreateInstance(_)
            | Command::DeleteInstance(_)
            | Command::OfInstance(_) => return None,
            Command::SetSettings(_)
            | Command::SetPlan(_)
            | Command::ChangeUsers(_)
            | Command::ChangeAccess(_)
            | Command::Backup(_)
            | Command::Reshard(_) => return Some(InstanceId::DEFAULT),
            Command::PrimaryIs(it) => it.shard,
            Command::ReplaceReplica(it) => it.shard,
            Command::PromoteReplica(it) => it.shard,
            Command::RecoverShard(it) => it.shard,
            Command::RefoundShard(it) => it.shard,
            Command::AddReserve(it) => it.shard,
            Command::DropReserve(it) => it.shard,
            Command::TakePlace(it) => it.shard,
            Command::GiveUpPlace(it) => it.shard,
            Command::ReturnPlace(it) => it.shard,
            Command::ReleaseReplica(it) => it.shard,
            Command::GoOnAlone(it) => it.shard,
            Command::RecordEvent(it) => it.shard,
            Command::RecordFailover(it) => it.report?.shard,
        };
        topology.shard(ShardId(shard)).map(v1::ShardInfo::instance)
    }

    pub(super) fn apply_within(&mut self, id: InstanceId, command: &Command) -> Applied {
        let topology = self.topology_mut()?;
        check_scope(topology, id, command)?;
        if is_about_operators(command) {
            return self.apply_here(command);
        }
        let shards = take(&mut topology.shards).into_iter();
        let (own, others): (Vec<_>, Vec<_>) = shards.partition(|shard| shard.instance() == id);
        topology.shards = own;
        let resharding = topology.resharding.take_if(|it| it.instance != id.0);
        let resharding = resharding.map(|resharding| (resharding, topology.slot_move.take()));
        let last_event_id = self.last_event_id;

        self.swap_with(id);
        let applied = self.apply_here(command);
        self.swap_with(id);

        let new = self.events.iter_mut().rev().take_while(|event| event.id > last_event_id);
        new.for_each(|event| event.instance = id.0);
        let topology = self.topology_mut()?;
        topology.shards.iter_mut().for_each(|shard| shard.instance = id.0);
        topology.shards.extend(others);
        topology.shards.sort_by_key(|shard| shard.id);
        topology.resharding.iter_mut().for_each(|resharding| resharding.instance = id.0);
        if let Some((resharding, slot_move)) = resharding {
            (topology.resharding, topology.slot_move) = (Some(resharding), slot_move);
        }
        let persistence = topology.spec.as_ref().map_or(0, |spec| spec.persistence);
        topology.specs_mut().for_each(|spec| spec.persistence = persistence);
        applied
    }

    /// Exchanges the fields of `default` with those of an instance.
    fn swap_with(&mut self, id: InstanceId) {
        let Some(topology) = &mut self.topology_field else { return };
        let mut instances = take(&mut topology.instances);
        if let Some(instance) = instances.iter_mut().find(|it| it.id() == id) {
            topology.swap_own(instance);
            let state = self.instances.entry(id.0).or_default();
            swap(&mut self.backups, &mut state.backups);
            swap(&mut self.access, &mut state.access);
        }
        topology.instances = instances;
    }

    pub(super) fn create_instance(&mut self, command: &CreateInstance) -> Applied {
        let (mut last_raft_id, created_ms) = (self.last_raft_id, self.time_ms);
        let topology = self.topology_mut()?;
        let v1::Instance { uuid, name, spec, .. } = command.instance.clone().unwrap_or_default();
        check_new(topology, &name, &uuid)?;
        let id = topology.last_instance_id + 1;
        let v1::ClusterSpec { persistence, hash_seed, .. } = *topology.spec.get_or_insert_default();
        let shards = command.shards.len() as u32;
        let spec = v1::ClusterSpec {
            instance: id,
            shards,
            persistence,
            hash_seed,
            ..spec.unwrap_or_default()
        };
        check_spec(&spec)?;
        command
            .shards
            .iter()
            .try_for_each(|placed| check_placed(topology, &spec, &placed.nodes))?;
        let first_shard = last_shard_id(topology) + 1;
        topology.shards.extend((0..).zip(&command.shards).map(|(at, placed)| v1::ShardInfo {
            id: first_shard + at,
            instance: id,
            replicas: founders(placed, &mut last_raft_id),
            common_seed: true,
            slots: vec![even_slots(at, shards)],
            epoch: 1,
            ..Default::default()
        }));
        (topology.last_instance_id, topology.last_shard_id) = (id, last_shard_id(topology));
        let text =
            format!("instance {name} created: {shards} shard(s), {} replica(s)", spec.replicas);
        topology.deleted_names.retain(|deleted| *deleted != name);
        topology.instances.push(v1::Instance {
            id,
            uuid,
            name,
            spec: Some(spec),
            created_ms,
            ..Default::default()
        });
        self.last_raft_id = last_raft_id;
        self.instances.entry(id).or_default().backups.schedule_from(created_ms);
        self.event("instance-created", 0, 0, text);
        Ok(Outcome::InstanceCreated { id })
    }

    pub(super) fn delete_instance(&mut self, command: &DeleteInstance) -> Applied {
        let topology = self.topology_mut()?;
        let Some(at) = topology.instances.iter().position(|it| it.uuid == command.uuid) else {
            return Ok(Outcome::Unchanged);
        };
        let v1::Instance { id, name, uuid, .. } = topology.instances.remove(at);
        // No shard is left that could act on its move.
        if topology.resharding.take_if(|resharding| resharding.instance == id).is_some() {
            topology.slot_move = None;
        }
        for shard in topology.shards.extract_if(.., |shard| shard.instance == id) {
            topology.deleted_slots_epoch = topology.deleted_slots_epoch.max(shard.slots_epoch);
            topology.deleted_epochs += shard.epoch;
        }
        if topology.deleted_names.len() >= DELETED_NAMES_MAX {
            topology.deleted_names.remove(0);
        }
        topology.deleted_names.push(name.clone());
        self.instances.remove(&id);
        let uuid = holdfast_platform::config_file::to_hex(&uuid);
        self.event(
            "instance-deleted",
            0,
            0,
            format!("instance {name} deleted; its backups have the id {uuid}"),
        );
        Ok(Outcome::Done)
    }
}

/// Whether the instance exists, and the command is one that it can have alone.
fn check_scope(
    topology: &v1::Topology,
    id: InstanceId,
    command: &Command,
) -> Result<(), Rejection> {
    let spec = topology.spec_of(id).ok_or(Rejection::UnknownInstance)?;
    match command {
        Command::SetPlan(plan)
            if id != InstanceId::DEFAULT && ![0, spec.persistence].contains(&plan.persistence) =>
        {
            Err(Rejection::Invalid(PERSISTENCE_IS_SHARED.to_owned()))
        }
        Command::Reshard(_) => topology.check_no_other_resharding(id).map_err(Rejection::Invalid),
        _ => Ok(()),
    }
}

/// A node has one log for all its replicas.
pub(crate) const PERSISTENCE_IS_SHARED: &str =
    "all instances have the same persistence mode: change it without --instance";

fn is_about_operators(command: &Command) -> bool {
    let Command::ChangeAccess(change) = command else { return false };
    matches!(change.step, Some(Step::CreateOperator(_) | Step::DeleteOperator(_)))
}

/// Whether an instance can be added under this name and uuid.
pub(crate) fn check_new(topology: &v1::Topology, name: &str, uuid: &[u8]) -> Result<(), Rejection> {
    check_name(name).map_err(Rejection::Invalid)?;
    let invalid = |text: String| Err(Rejection::Invalid(text));
    let prefix = format!("{name}.");
    let users = topology.spec.iter().flat_map(|spec| spec.users.keys());
    if name == holdfast_proto::instance::DEFAULT_NAME {
        invalid(
            "`default` is the instance that every installation has: choose another name".to_owned(),
        )
    } else if topology.instance_named(name).is_some() {
        Err(Rejection::InstanceExists(name.to_owned()))
    } else if let Some(user) = users.filter(|user| user.starts_with(&prefix)).min() {
        invalid(format!(
            "the user '{user}' of `default` could not log in any more, because '{prefix}' would choose the new instance: \
             choose another name"
        ))
    } else if uuid.len() != 16
        || topology.instance_ids().any(|id| topology.uuid_of(id) == Some(uuid))
    {
        invalid("an instance needs a uuid of its own, of 16 bytes".to_owned())
    } else if topology.instances.len() >= INSTANCES_MAX {
        Err(Rejection::TooMany("instances", INSTANCES_MAX))
    } else {
        Ok(())
    }
}

/// Gives a topology that was heard from a node the users and passwords of `own`, which nodes are not told. Nobody can log in
/// to an instance that `own` lacks, until its password is rotated.
pub(super) fn keep_secrets(heard: &mut v1::Topology, own: &v1::Topology) {
    let is_known = |id: &InstanceId| heard.uuid_of(*id) == own.uuid_of(*id);
    let known: Vec<_> = heard.instance_ids().filter(is_known).collect();
    heard.spec.get_or_insert_default();
    for spec in heard.specs_mut() {
        let id = spec.instance();
        if id == InstanceId::DEFAULT || known.contains(&id) {
            let own = own.spec_of(id).cloned().unwrap_or_default();
            (spec.password, spec.users) = (own.password, own.users);
        } else {
            spec.users = locked_users();
        }
    }
}

fn locked_users() -> HashMap<String, String> {
    let mut locked = User::with_password("");
    locked.apply("resetpass").expect("it is a rule");
    [("default".to_owned(), locked.describe())].into()
}

#[cfg(test)]
#[path = "instances_tests.rs"]
mod tests;
