//! Which requests a shard may execute. Hot path: outside of moves, a bit and a comparison.

use super::Migration;
use crate::engine::Engine;
use holdfast_proto::command::{self, flag};
use holdfast_proto::frame::{ReadHeader, ReadOp, RecordHeader, RecordOp, flags};
use holdfast_proto::migration::unstamp;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;

/// What is to become of a request; the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gate {
    /// It may be executed.
    Open,
    /// Not before a transaction over shards has ended.
    Locked,
    /// Not before the move under way is settled.
    Later,
    /// Its proxy's map is outdated.
    Closed,
}

impl Engine {
    /// Whether keys and lanes of a slot are served here.
    #[inline]
    pub fn gate_of_slot(&self, slot: Slot) -> Gate {
        let Migration { owned, frozen, import, .. } = &self.migration;
        let leaves = frozen.as_ref().is_some_and(|frozen| frozen.of.contains(slot));
        if leaves || import.as_ref().is_some_and(|import| import.of.contains(slot)) {
            Gate::Later
        } else if owned.contains(slot) {
            Gate::Open
        } else {
            Gate::Closed
        }
    }

    /// Whether a read is answered here.
    #[inline]
    pub fn gate_of_read(&self, read: &ReadHeader, body: &[u8]) -> Gate {
        let (body, epoch) = unstamp(body);
        let keys = match read.op {
            ReadOp::NameSlow => return Gate::Open,
            ReadOp::Publish => Gate::Open,
            ReadOp::Command => self
                .migration
                .gate_of_keys(epoch, || self.migration.keeps_to(read.slot, read.db, body)),
            ReadOp::WatchVersions | ReadOp::Snapshot => {
                self.migration.gate_of_keys(epoch, || false)
            }
        };
        let locks = if self.is_read_locked(read, body) { Gate::Locked } else { Gate::Open };
        keys.max(locks).max(self.gate_of_slot(read.slot))
    }

    pub(crate) fn has_frozen_slots(&self) -> bool {
        self.migration.frozen.is_some()
    }

    pub(crate) fn is_frozen(&self, slot: Slot) -> bool {
        self.migration.frozen.as_ref().is_some_and(|frozen| frozen.of.contains(slot))
    }

    /// The id of the last move that changed this shard's slots.
    pub fn slots_epoch(&self) -> u64 {
        self.migration.epoch
    }
}

impl Migration {
    /// The body of a record whose own slot is served, without its stamp; `None`: it may touch others that are not.
    #[inline]
    pub(crate) fn pass<'a>(&self, header: &RecordHeader, body: &'a [u8]) -> Option<&'a [u8]> {
        let is_command = header.op == RecordOp::Command;
        let is_stamped = is_command || header.op == RecordOp::Exec || header.op.is_round();
        if !is_stamped || header.flags & flags::REFUSED != 0 {
            return Some(body);
        }
        let (body, epoch) = unstamp(body);
        let keeps_to_slot = || is_command && self.keeps_to(header.slot, header.db, body);
        (self.gate_of_keys(epoch, keeps_to_slot) == Gate::Open).then_some(body)
    }

    #[inline]
    fn gate_of_keys(&self, epoch: u64, keeps_to_slot: impl FnOnce() -> bool) -> Gate {
        if (epoch == self.epoch && self.frozen.is_none()) || keeps_to_slot() {
            Gate::Open
        } else if epoch < self.epoch {
            Gate::Closed
        } else {
            Gate::Later
        }
    }

    /// Whether a command touches nothing but one key of this slot. Its proxy may have found the slot by other rules.
    fn keeps_to(&self, slot: Slot, db: u16, body: &[u8]) -> bool {
        let mut args = SmallVec::new();
        let spec = parse_array(body, &mut args).ok().and_then(|_| command::lookup(args.first()?));
        // MOVE names a database that a co-location rule may keep elsewhere.
        let has_one_key = spec.is_some_and(|spec| {
            (spec.first_key, spec.last_key) == (1, 1)
                && !spec.flags.has(flag::MOVABLEKEYS)
                && spec.name != "move"
        });
        let mut rules = self.rules.iter().chain(&self.next_rules);
        has_one_key && args.get(1).is_none_or(|key| rules.all(|it| it.slot_of(db, key) == slot))
    }
}
