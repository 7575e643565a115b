//! The life of an instance in the metadata: it is created, perhaps filled, and deleted, perhaps after a last backup.

use super::command::{AdvanceInstance, CreateInstance, DeleteInstance, InstanceStep};
use super::limits::{check_spec, cut};
use super::outcome::{Applied, Outcome, Rejection};
use super::resharding::last_shard_id;
use super::shards::{check_placed, even_slots, founders};
use super::stored::Metadata;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::{INSTANCES_MAX, check_name};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1;

/// Clients of an instance that was deleted before so many others have long stopped trying.
const DELETED_NAMES_MAX: usize = 256;
/// Beyond so many deleted instances the oldest is forgotten, and its backups stay.
const DELETED_MAX: usize = 1024;
const DAY_MS: u64 = 24 * 3_600_000;

impl Metadata {
    /// The latest last.
    pub fn deleted(&self) -> &[v1::DeletedInstance] {
        &self.deleted
    }

    pub(super) fn create_instance(&mut self, command: &CreateInstance) -> Applied {
        let (mut last_raft_id, created_ms) = (self.last_raft_id, self.time_ms);
        let topology = self.topology_mut()?;
        let v1::Instance { uuid, name, spec, port, restore, .. } =
            command.instance.clone().unwrap_or_default();
        check_new(topology, &name, &uuid)?;
        let id = topology.last_instance_id + 1;
        let v1::ClusterSpec { persistence, hash_seed, .. } = *topology.spec.get_or_insert_default();
        let shards = command.shards.len() as u32;
        let spec = spec.unwrap_or_default();
        let persistence = if spec.persistence == 0 { persistence } else { spec.persistence };
        let spec = v1::ClusterSpec { instance: id, shards, persistence, hash_seed, ..spec };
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
            port,
            restore,
            ..Default::default()
        });
        self.last_raft_id = last_raft_id;
        self.instances.entry(id).or_default().backups.schedule_from(created_ms);
        self.event("instance-created", 0, 0, text);
        Ok(Outcome::InstanceCreated { id })
    }

    pub(super) fn delete_instance(&mut self, command: &DeleteInstance) -> Applied {
        let topology = self.topology_mut()?;
        let next_version = topology.version + 1;
        let Some(instance) = topology.instances.iter_mut().find(|it| it.uuid == command.uuid)
        else {
            return Ok(Outcome::Unchanged);
        };
        if !command.after_backup || instance.restore.is_some() {
            let is_unmade = command.undoes_creation || instance.restore.is_some();
            let not_restored = if is_unmade { "its creation was given up" } else { "" }.to_owned();
            let (id, record) =
                (instance.id(), v1::DeletedInstance { not_restored, ..Default::default() });
            return self.remove_instance(id, record);
        }
        if instance.deleting_from > 0 {
            return Ok(Outcome::Unchanged);
        }
        (instance.deleting_from, instance.not_deleted) = (next_version, String::new());
        let text = format!(
            "instance {} serves no more, and is deleted after a last backup",
            instance.name
        );
        self.event("instance-deleting", 0, 0, text);
        Ok(Outcome::Done)
    }

    /// A step that is late changes nothing.
    pub(super) fn advance_instance(&mut self, command: &AdvanceInstance) -> Applied {
        if let Some(InstanceStep::Pruned(pruned)) = &command.step {
            return Ok(self.forget_deleted(&command.uuid, &pruned.left));
        }
        let v1::Topology { instances, shards, .. } = self.topology_mut()?;
        let is_meant = |it: &&mut v1::Instance| {
            (&it.uuid, it.deleting_from) == (&command.uuid, command.deleting_from)
        };
        let Some((instance, step)) = instances.iter_mut().find(is_meant).zip(command.step.as_ref())
        else {
            return Ok(Outcome::Unchanged);
        };
        let (id, name) = (instance.id(), instance.name.clone());
        match (step, &mut instance.restore) {
            (InstanceStep::Origin(origin), Some(restore @ v1::Restore { origin: None, .. })) => {
                restore.origin = Some(origin.clone());
                take_slots(
                    shards.iter_mut().filter(|shard| shard.instance() == id).collect(),
                    origin,
                );
            }
            (
                InstanceStep::Filled(_),
                Some(v1::Restore { origin: Some(origin), source_name, .. }),
            ) => {
                let words = [format!("{source_name}, as of {}", origin.name)].into_iter();
                instance.origin =
                    cut(words.chain(origin.warnings.clone()).collect::<Vec<_>>().join("; "));
                instance.restore = None;
                let text = format!("instance {name} serves, with the keys of {}", instance.origin);
                // Nothing in its own archive leads to this state.
                self.instances.entry(id.0).or_default().backups.owe();
                self.event("instance-filled", 0, 0, text);
            }
            (InstanceStep::NotFilled(why), Some(_)) => {
                self.event(
                    "instance-not-filled",
                    0,
                    0,
                    cut(format!("instance {name} cannot be filled: {why}")),
                );
                let record =
                    v1::DeletedInstance { not_restored: cut(why.clone()), ..Default::default() };
                return self.remove_instance(id, record);
            }
            (InstanceStep::BackedUp(backup), None) if command.deleting_from > 0 => {
                let record =
                    v1::DeletedInstance { last_backup: backup.clone(), ..Default::default() };
                return self.remove_instance(id, record);
            }
            (InstanceStep::NotBackedUp(why), None) if command.deleting_from > 0 => {
                (instance.deleting_from, instance.not_deleted) = (0, cut(why.clone()));
                let text = format!(
                    "instance {name} is not deleted, and serves again: its last backup has failed: {why}"
                );
                self.event("instance-not-deleted", 0, 0, cut(text));
            }
            _ => return Ok(Outcome::Unchanged),
        }
        Ok(Outcome::Done)
    }

    /// `record` says how it has ended.
    fn remove_instance(&mut self, id: InstanceId, record: v1::DeletedInstance) -> Applied {
        let deleted_ms = self.time_ms;
        let topology = self.topology_mut()?;
        let removed = topology.instances.extract_if(.., |it| it.id() == id).next();
        let v1::Instance { name, uuid, spec, port, .. } =
            removed.ok_or(Rejection::UnknownInstance)?;
        // No shard is left that could act on its move.
        if topology.resharding.take_if(|resharding| resharding.instance == id.0).is_some() {
            topology.slot_move = None;
        }
        for shard in topology.shards.extract_if(.., |shard| shard.instance() == id) {
            topology.deleted_slots_epoch = topology.deleted_slots_epoch.max(shard.slots_epoch);
            topology.deleted_epochs += shard.epoch;
        }
        push_within(&mut topology.deleted_names, name.clone(), DELETED_NAMES_MAX);
        self.instances.remove(&id.0);
        let text = format!("instance {name} deleted; its backups have the id {}", to_hex(&uuid));
        self.event("instance-deleted", 0, 0, text);
        let spec = v1::ClusterSpec {
            password: String::new(),
            users: [].into(),
            hash_seed: 0,
            ..spec.unwrap_or_default()
        };
        let kept_until_ms = deleted_ms + ClusterSettings::of(&spec).backup_keep_days * DAY_MS;
        let record = v1::DeletedInstance {
            name,
            uuid,
            spec: Some(spec),
            port,
            deleted_ms,
            kept_until_ms,
            ..record
        };
        push_within(&mut self.deleted, record, DELETED_MAX);
        Ok(Outcome::Done)
    }

    fn forget_deleted(&mut self, uuid: &[u8], left: &[String]) -> Outcome {
        let Some(deleted) = self.deleted.extract_if(.., |it| it.uuid == uuid).next() else {
            return Outcome::Unchanged;
        };
        let (name, id) = (deleted.name, to_hex(uuid));
        let rest = match left.len() {
            0 => String::new(),
            count => format!(
                ", except for {count} manual or pinned ones: `holdfast backup list --of {id}`"
            ),
        };
        let text = format!(
            "the backups of the deleted instance {name} have had their time, and were removed{rest}"
        );
        self.event("instance-pruned", 0, 0, text);
        Outcome::Done
    }
}

fn push_within<T>(list: &mut Vec<T>, item: T, len_max: usize) {
    if list.len() >= len_max {
        list.remove(0);
    }
    list.push(item);
}

/// As many shards as the origin had get the same slots: those were balanced, and each then reads one checkpoint.
fn take_slots(shards: Vec<&mut v1::ShardInfo>, origin: &v1::Origin) {
    if shards.len() == origin.shards.len() && origin.shards.iter().all(|it| !it.slots.is_empty()) {
        shards
            .into_iter()
            .zip(&origin.shards)
            .for_each(|(own, theirs)| own.slots.clone_from(&theirs.slots));
    }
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
