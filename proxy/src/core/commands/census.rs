//! Which commands work only because their slots happen to share a shard: `holdfast shard add --dry-run` asks.
//!
//! Commands of one key do not come here.

use super::routing::is_logged;
use crate::core::WorkerCore;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::command::{self, CommandSpec, Plan};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// What has not come for a day is forgotten.
const REMEMBERED_US: u64 = 24 * 3600 * 1_000_000;
/// Beyond so many kinds, new prefixes are not told apart.
const KINDS_MAX: usize = 256;
const PREFIX_LEN_MAX: usize = 32;

/// Command, database, and the prefix of all keys (or nothing).
type Kind = (&'static str, u16, SmallVec<u8, PREFIX_LEN_MAX>);

/// Of each kind, how often it came and when last.
#[derive(Default)]
pub(crate) struct Census(BTreeMap<Kind, (u64, u64)>);

/// The keys that one command or transaction needs on one shard.
#[derive(Default)]
pub(super) struct Footprint<'a> {
    slot: Option<Slot>,
    several_slots: bool,
    prefix: Option<&'a [u8]>,
}

impl<'a> Footprint<'a> {
    pub(super) fn add_command(
        &mut self,
        rules: &Placement,
        db: u16,
        spec: &'static CommandSpec,
        request: &'a RawRequest,
    ) {
        let args: SmallVec<&[u8], 16> = request.iter().collect();
        let keys = command::keys(spec, &args).unwrap_or_default();
        for key in keys.iter().map(|key| args[key.index as usize]) {
            self.add_slot(rules.slot_of(db, key));
            if !key.starts_with(self.prefix.get_or_insert_with(|| prefix_of(key))) {
                self.prefix = Some(b"");
            }
        }
        let is_anywhere =
            |pattern: &[u8]| pattern.contains(&b'*') && Slot::of_pattern(pattern) != self.slot;
        let has_unnamed_keys = match spec.plan {
            Plan::Keys | Plan::Sum | Plan::All | Plan::Scan | Plan::RandomKey => true,
            _ => {
                matches!(spec.name, "sort" | "sort_ro")
                    && command::sort_options(&args).any(|(_, pattern)| is_anywhere(pattern))
            }
        };
        if has_unnamed_keys && rules.slot_of_database(db).is_none() {
            (self.several_slots, self.prefix) = (true, Some(&[][..]));
        }
    }

    pub(super) fn add_slot(&mut self, slot: Slot) {
        self.several_slots |= *self.slot.get_or_insert(slot) != slot;
    }
}

/// Up to the first colon, if a rule can be written for that.
fn prefix_of(key: &[u8]) -> &[u8] {
    let mut writable =
        key.iter().take(PREFIX_LEN_MAX).take_while(|c| c.is_ascii_graphic() && **c != b';');
    &key[..writable.position(|c| *c == b':').map_or(0, |at| at + 1)]
}

impl Census {
    pub(super) fn note(&mut self, now_us: u64, name: &'static str, db: u16, keys: &Footprint<'_>) {
        if !keys.several_slots {
            return;
        }
        let mut kind: Kind = (name, db, keys.prefix.unwrap_or_default().into());
        if self.0.len() >= KINDS_MAX && !self.0.contains_key(&kind) {
            kind.2.clear();
        }
        let seen = self.0.entry(kind).or_default();
        *seen = (seen.0 + 1, now_us);
    }

    /// The reply to [`holdfast_proto::internal::CROSS_SLOT_COMMANDS`].
    pub(super) fn report(&mut self, now_us: u64, out: &mut BytesMut) {
        self.0.retain(|_, (_, last_us)| now_us < *last_us + REMEMBERED_US);
        let lines = self.0.iter().map(|((name, db, prefix), (count, _))| {
            format!("{name} {count} {db} {}\n", String::from_utf8_lossy(prefix))
        });
        encode::bulk(out, lines.collect::<String>().as_bytes());
    }
}

impl WorkerCore {
    /// A command that may have several keys is sent to one shard.
    pub(super) fn take_census(
        &mut self,
        index: ClientIndex,
        spec: &'static CommandSpec,
        request: &RawRequest,
    ) {
        let needs_one_shard = match spec.plan {
            Plan::Shard => is_logged(spec, request) || spec.name == "sort_ro",

            plan => plan == Plan::Script,
        };
        if needs_one_shard {
            let (db, mut keys) = (self.db_of(index), Footprint::default());
            keys.add_command(&self.settings.colocation_rules, db, spec, request);
            self.census.note(self.now_us, spec.name, db, &keys);
        }
    }
}
