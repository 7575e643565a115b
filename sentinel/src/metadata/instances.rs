//! Instances in the metadata.
//!
//! A command about one keyspace is written as if there were no other. It is applied to its instance's part of the
//! metadata, while those of the others are put aside.

use super::command::Command;
use super::outcome::{Applied, Rejection};
use super::stored::{Backups, InstanceState, Metadata};
use holdfast_proto::acl::User;
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::access_change::Step;
use std::collections::HashMap;
use std::mem::{swap, take};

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
            deleted: Vec::new(),
            ..*self
        })
    }

    /// `None` if there is no such instance.
    pub fn backups_of(&self, id: InstanceId) -> Option<&Backups> {
        if id == InstanceId::DEFAULT {
            Some(&self.backups)
        } else {
            Some(&self.instances.get(&id.0)?.backups)
        }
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
            | Command::AdvanceInstance(_)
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
}

/// Whether the instance exists, and the command is one that it can have alone.
fn check_scope(
    topology: &v1::Topology,
    id: InstanceId,
    command: &Command,
) -> Result<(), Rejection> {
    topology.spec_of(id).ok_or(Rejection::UnknownInstance)?;
    match command {
        Command::SetSettings(_)
        | Command::SetPlan(_)
        | Command::Backup(_)
        | Command::Reshard(_)
        | Command::RefoundShard(_)
            if topology.restore_of(id).is_some() =>
        {
            Err(Rejection::Invalid(
                "the instance is still being filled: `holdfast list` shows how far".to_owned(),
            ))
        }
        Command::Reshard(_) => topology.check_no_other_resharding(id).map_err(Rejection::Invalid),
        _ => Ok(()),
    }
}

fn is_about_operators(command: &Command) -> bool {
    let Command::ChangeAccess(change) = command else { return false };
    matches!(change.step, Some(Step::CreateOperator(_) | Step::DeleteOperator(_)))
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
