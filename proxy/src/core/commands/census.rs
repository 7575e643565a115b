//! Counts the commands whose keys are in several slots, by the prefixes of those keys. The sentinels are told with each
//! heartbeat: they show what crosses shards, and place keys together that keep meeting.
//!
//! Of the other commands it takes a sample, since they are what gains from keys that are spread.

use super::routing::is_logged;
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use holdfast_proto::command::{self, CommandSpec, Plan};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Beyond so many kinds between two heartbeats, new prefixes are not told apart.
const KINDS_MAX: usize = 128;
/// Of one kind.
const PREFIXES_MAX: usize = 8;
const PREFIX_LEN_MAX: usize = 32;
/// A shorter one without a colon would be that of unrelated keys too.
const PREFIX_LEN_MIN: usize = 3;
/// A prime, so as not to be in step with a client's loop.
const SAMPLE_EVERY: u64 = 61;

/// Command, database, and the prefixes with a blank behind each.
type Kind = (&'static str, u16, SmallVec<u8, 64>);

/// Since the last heartbeat.
#[derive(Default)]
pub(crate) struct Census {
    /// Without their names, which are in the keys.
    meetings: BTreeMap<Kind, v1::Meeting>,
    /// See [`v1::Traffic::others`].
    others: BTreeMap<Vec<u8>, u64>,
    /// The worker's count of commands then.
    commands_before: u64,
}

/// The keys of one command or transaction.
#[derive(Default)]
pub(super) struct Footprint<'a> {
    slot: Option<Slot>,
    several_slots: bool,
    /// None begins with another. The empty one stands for any key.
    prefixes: SmallVec<&'a [u8], PREFIXES_MAX>,
    /// Its keys have nothing to do with each other, or meet only in an import.
    pub(super) is_loose: bool,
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
            self.add_prefix_of(key);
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
            self.several_slots = true;
            self.add_prefix_of(b"");
        }
    }

    pub(super) fn add_slot(&mut self, slot: Slot) {
        self.several_slots |= *self.slot.get_or_insert(slot) != slot;
    }

    fn add_prefix_of(&mut self, key: &'a [u8]) {
        if self.prefixes.iter().any(|known| key.starts_with(known)) {
            return;
        }
        let prefix = if self.prefixes.len() < PREFIXES_MAX { prefix_of(key) } else { b"" };
        self.prefixes.retain(|known| !known.starts_with(prefix));
        self.prefixes.insert(self.prefixes.partition_point(|known| *known < prefix), prefix);
    }
}

/// What a key likely has in common with others: up to its first colon, or else to its first digit. It ends before a
/// hash tag, and before what a rule cannot say.
fn prefix_of(key: &[u8]) -> &[u8] {
    let is_writable = |c: &&u8| c.is_ascii_graphic() && !b";{".contains(c);
    let key = &key[..key.iter().take(PREFIX_LEN_MAX).take_while(is_writable).count()];
    let colon = key.iter().position(|c| *c == b':').map(|at| at + 1);
    let word = key.iter().take_while(|c| !c.is_ascii_digit()).count();
    &key[..colon.unwrap_or(if word < PREFIX_LEN_MIN { 0 } else { word })]
}

impl Census {
    /// `crosses`: it needs several shards.
    pub(super) fn note(&mut self, name: &'static str, db: u16, keys: Footprint<'_>, crosses: bool) {
        if !keys.several_slots && !crosses {
            return;
        }
        let mut kind: Kind = (name, db, SmallVec::new());
        for prefix in &keys.prefixes {
            kind.2.extend(*prefix);
            kind.2.push(b' ');
        }
        if self.meetings.len() >= KINDS_MAX && !self.meetings.contains_key(&kind) {
            kind.2.clear();
        }
        let seen = self.meetings.entry(kind).or_default();
        seen.count += 1;
        seen.crossed += u64::from(crosses);
        seen.binds |= !keys.is_loose;
    }

    /// Counts a command that may have several keys. `crosses`: they are on several shards.
    pub(super) fn count(
        &mut self,
        base: &Base,
        index: ClientIndex,
        spec: &'static CommandSpec,
        request: &RawRequest,
        crosses: bool,
    ) {
        // An import sends these keys together only to be quick.
        if spec.name == "mrestore" {
            return;
        }
        let binds = match spec.plan {
            Plan::Shard => crosses || is_logged(spec, request) || spec.name == "sort_ro",
            plan => plan == Plan::Script,
        };
        let (db, mut keys) =
            (base.db_of(index), Footprint { is_loose: !binds, ..Default::default() });
        if binds {
            keys.add_command(&base.settings.colocation_rules, db, spec, request);
        } else if crosses && spec.first_key == 1 {
            let step = if spec.plan == Plan::Pairs { 2 } else { 1 };
            request.iter().skip(1).step_by(step).for_each(|key| keys.add_prefix_of(key));
            self.sample(base, spec, request);
        }
        self.note(spec.name, db, keys, crosses);
    }

    /// Called for each command that goes to one shard, or whose keys have nothing to do with each other.
    #[inline]
    pub(super) fn sample(&mut self, base: &Base, spec: &CommandSpec, request: &RawRequest) {
        if base.stats.commands.is_multiple_of(SAMPLE_EVERY)
            && spec.first_key == 1
            && request.len() > 1
        {
            let (others, prefix) = (&mut self.others, prefix_of(request.arg(1)));
            if others.len() < KINDS_MAX || others.contains_key(prefix) {
                *others.entry(prefix.to_vec()).or_default() += SAMPLE_EVERY;
            }
        }
    }

    /// What was counted since the last call.
    pub(crate) fn take_traffic(&mut self, base: &Base) -> v1::Traffic {
        let before = std::mem::replace(&mut self.commands_before, base.stats.commands);
        let named = |((name, db, prefixes), seen): (Kind, v1::Meeting)| v1::Meeting {
            command: name.to_uppercase(),
            database: db.into(),
            prefixes: String::from_utf8_lossy(&prefixes)
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
            ..seen
        };
        let meetings: Vec<_> = std::mem::take(&mut self.meetings).into_iter().map(named).collect();
        let others = std::mem::take(&mut self.others).into_iter();
        v1::Traffic {
            others: others
                .map(|(prefix, count)| (String::from_utf8_lossy(&prefix).into(), count))
                .collect(),
            // CONFIG RESETSTAT begins the count anew.
            commands: base.stats.commands.checked_sub(before).unwrap_or(base.stats.commands),
            crossed: meetings.iter().map(|it| it.crossed).sum(),
            meetings,
        }
    }
}
