//! The groups of a loop, with those at rest kept apart: only their own messages visit them, and their ticks come together
//! once per heartbeat, so that they add nothing to the turns of a busy one.

use super::Group;
use holdfast_proto::ids::ShardId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// No more than `ReplicaConfig::heartbeat_ticks`, or a leader's heartbeats would come further apart.
const RESTING_TICKS: u64 = 4;

#[derive(Default)]
pub(super) struct Groups {
    active: BTreeMap<ShardId, Box<Group>>,
    /// Each is [at rest](Group::is_at_rest), and wants no turn before the next tick.
    resting: BTreeMap<ShardId, Box<Group>>,
    /// All so far.
    pub(super) ticks: u64,
    /// All until those at rest last had theirs.
    ticks_of_resting: u64,
}

impl Groups {
    pub(super) fn insert(&mut self, mut group: Group) {
        group.ticks = self.ticks;
        self.resting.remove(&group.shard());
        self.active.insert(group.shard(), Box::new(group));
    }

    pub(super) fn remove(&mut self, shard: ShardId) -> Option<Box<Group>> {
        self.active.remove(&shard).or_else(|| self.resting.remove(&shard))
    }

    #[cfg(feature = "simulation")]
    pub(super) fn get(&self, shard: ShardId) -> Option<&Group> {
        self.active.get(&shard).or_else(|| self.resting.get(&shard)).map(Box::as_ref)
    }

    /// A group that is about to be told something, and goes on at the end of this turn.
    pub(super) fn touch(&mut self, shard: ShardId) -> Option<&mut Group> {
        let group = match self.active.entry(shard) {
            Entry::Occupied(active) => active.into_mut(),
            Entry::Vacant(place) => place.insert(self.resting.remove(&shard)?),
        };
        group.touch();
        Some(group)
    }

    /// Counts these ticks. The groups that are to have theirs now are active, until [`Self::settle`].
    pub(super) fn count_ticks(&mut self, ticks: u32) {
        self.ticks += u64::from(ticks);
        if self.ticks >= self.ticks_of_resting + RESTING_TICKS {
            self.ticks_of_resting = self.ticks;
            self.active.append(&mut self.resting);
        }
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &Group> {
        self.active.values().map(Box::as_ref)
    }

    pub(super) fn active_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.active.values_mut().map(Box::as_mut)
    }

    /// At the end of a turn.
    pub(super) fn settle(&mut self) {
        let rests =
            |_: &ShardId, group: &mut Box<Group>| group.due_at.is_none() && group.is_at_rest();
        self.resting.extend(self.active.extract_if(.., rests));
    }
}
