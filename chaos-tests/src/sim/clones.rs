//! New instances are filled from a checkpoint of the clients' instance. None may serve with other keys than that had.

use super::plan::ms;
use super::world::{Event, World};
use holdfast_engine::{Engine, EngineConfig};
use holdfast_node::sim::SimBackups;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;
use holdfast_sentinel::jobs::lifecycle::{self, Step};
use holdfast_sentinel::metadata::command::InstanceStep;
use std::collections::BTreeMap;

const INVARIANT: &str = "a clone has the keys of its origin";

#[derive(Default)]
pub(crate) struct Clones {
    pub(crate) backups: SimBackups,
    /// By backup: its keys that do not expire.
    stored_keys: BTreeMap<String, u64>,
    /// The same for the instances that are filled from them.
    expected_keys: BTreeMap<InstanceId, u64>,
}

fn lasting_keys(engine: &Engine) -> u64 {
    let lasting = |db| engine.key_count(db) - engine.expires_count(db);
    (0..engine.config().databases).map(lasting).sum()
}

impl World {
    /// Of one shard. A few do not exist, so that their restore fails.
    pub(super) fn back_up_for_clone(&mut self, rng: &mut Rng) -> Option<v1::Restore> {
        let topology = self.newest_topology();
        let shards: Vec<_> =
            topology.shards.iter().filter(|it| it.instance() == self.plan.home).collect();
        let shard = shards.get(rng.below(shards.len().max(1) as u64) as usize)?.id();
        let stored =
            self.machines.iter().find_map(|machine| machine.process.as_ref()?.back_up(shard))?;
        let backup = rng.draw().to_string();
        if rng.chance(95) {
            let engine = Engine::load(EngineConfig::default(), &stored.1[..]).ok()?;
            self.clones.stored_keys.insert(backup.clone(), lasting_keys(&engine));
            self.clones.backups.add(&backup, stored);
        }
        Some(v1::Restore { backup, ..Default::default() })
    }

    /// What the leading sentinel's job does for each instance.
    pub(crate) fn advance_instances(&mut self) {
        self.after(ms(50), Event::AdvanceInstances);
        let Some(leader) = self.leading_sentinel() else { return };
        let topology = self.sentinels[leader].topology();
        for instance in topology.instances.iter().filter(|it| !it.is_published()) {
            let next = self.sentinel_state(leader, |metadata, view| {
                lifecycle::next(metadata, view, instance, 0)
            });
            let command = match next {
                None => continue,
                Some(Step::Propose(command)) => command,
                Some(Step::FindOrigin(restore)) => {
                    let shards = topology.shards.iter().filter(|it| it.instance == instance.id);
                    shards.for_each(|shard| self.oracle.cloned(shard.id()));
                    let keys = self.clones.stored_keys.get(&restore.backup);
                    self.clones.expected_keys.extend(keys.map(|keys| (instance.id(), *keys)));
                    let found = self.clones.backups.find_origin(&restore.backup);
                    let step = found.map_or_else(
                        |error| InstanceStep::NotFilled(error.to_string()),
                        InstanceStep::Origin,
                    );
                    lifecycle::advance(instance, step)
                }
            };
            self.propose_to(leader, command);
        }
    }

    pub(crate) fn unfilled(&self) -> Option<String> {
        let topology = self.newest_topology();
        topology
            .instances
            .iter()
            .find(|it| !it.is_published())
            .map(|it| format!("{} is not filled", it.name))
    }

    /// Once all is at rest.
    pub(crate) fn check_clones(&mut self) {
        let topology = self.newest_topology();
        for (id, expected) in &self.clones.expected_keys {
            let keys_of = |shard: &v1::ShardInfo| {
                let primary = self.machines.get(shard.primary_node.checked_sub(1)? as usize)?;
                Some(lasting_keys(primary.process.as_ref()?.engine(shard.id())?.0))
            };
            let shards = topology.shards.iter().filter(|shard| shard.instance() == *id);
            let keys: Option<u64> = topology.instance(*id).and_then(|_| shards.map(keys_of).sum());
            if let Some(keys) = keys {
                *self.totals.faults.entry("instance: clone checked").or_default() += 1;
                if keys != *expected {
                    self.oracle.report(
                        INVARIANT,
                        format!("instance {} has {keys} keys, not {expected}", id.0),
                    );
                }
            }
        }
    }
}
