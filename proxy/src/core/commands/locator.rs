//! Where the keys of a command live, by the map and the co-location rules.

use super::local::number;
use super::routing::Route;
use crate::core::upstream::Router;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::placement::Placement;
use holdfast_proto::slot::Slot;

/// All that decides it.
pub(crate) struct Locator<'a> {
    pub(crate) rules: &'a Placement,
    pub(crate) map: &'a Router,
}

impl Locator<'_> {
    pub(crate) fn route_slot(&self, slot: Slot) -> Route {
        match self.map.shard_of(slot) {
            Some(shard) => Route::One { shard, slot },
            None => Route::Unserved,
        }
    }

    pub(crate) fn route(&self, db: u16, spec: &'static CommandSpec, args: &[&[u8]]) -> Route {
        let Ok(positions) = command::keys(spec, args) else { return Route::Invalid };
        let mut keys = positions.iter().map(|position| args[position.index as usize]);
        let Some(first) = keys.next() else {
            // Keys that a script makes up are at least in the database's shard.
            return match self.rules.slot_of_database(db) {
                Some(slot) => self.route_slot(slot),
                None => Route::Keyless,
            };
        };
        let (rules, map) = (self.rules, self.map);
        let slot = rules.slot_of(db, first);
        let Some(shard) = map.shard_of(slot) else { return Route::Unserved };
        if !map.has_several_shards() {
            return Route::One { shard, slot };
        }
        for key in keys {
            match map.shard_of(rules.slot_of(db, key)) {
                None => return Route::Unserved,
                Some(other) if other != shard => return Route::Many,
                Some(_) => {}
            }
        }
        if self.goes_elsewhere(db, slot, spec, args) {
            return Route::Many;
        }
        Route::One { shard, slot }
    }

    /// Whether a rule keeps one of these databases in a slot. SWAPDB would put keys where nobody looks for them.
    pub(super) fn pins_one_of(&self, databases: &[&[u8]]) -> bool {
        databases
            .iter()
            .filter_map(|db| number(db))
            .any(|db| self.rules.rule_of_database(db).is_some())
    }

    /// Does COPY or MOVE name a database whose keys are on another shard by rule, or SORT a pattern of keys that
    /// may be anywhere?
    fn goes_elsewhere(&self, db: u16, slot: Slot, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let (target, key) = match spec.name {
            "sort" | "sort_ro" => {
                let map = self.map;
                let is_there = |pattern| {
                    let named = self
                        .rules
                        .slot_of_pattern(db, pattern)
                        .and_then(|named| map.shard_of(named));
                    !pattern.contains(&b'*') || named == map.shard_of(slot)
                };
                return !command::sort_options(args).all(|(_, p)| is_there(p));
            }
            "move" => (args.get(2), args[1]),
            "copy" => {
                // The last one counts.
                let word = args[3..].iter().rposition(|arg| arg.eq_ignore_ascii_case(b"db"));
                (word.and_then(|at| args.get(at + 4)), args[2])
            }
            _ => return false,
        };
        let target = target.and_then(|db| std::str::from_utf8(db).ok()?.parse::<u16>().ok());
        target.is_some_and(|target| {
            target != db
                && self.map.shard_of(self.rules.slot_of(target, key)) != self.map.shard_of(slot)
        })
    }
}
