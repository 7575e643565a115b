//! What the home shard has while it executes a transaction: its own keys, and *guests*, which are copies of keys that
//! participants have locked.
//!
//! A script may touch a key that is neither. The run is then void, and is undone. But it goes on as if that key did not
//! exist, so that the next attempt has all that a loop over many keys needs.

use crate::store::Keyspace;
use crate::store::entry::Entry;
use crate::types::ValueRef;
use crate::types::num::parse_i64;
use crate::types::packed::Item;
use bytes::Bytes;
use holdfast_proto::command::CommandSpec;
use holdfast_proto::migration::SlotSet;
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::encode;
use holdfast_proto::transaction::change::Action;
use holdfast_proto::transaction::{
    self, Access, Change, Changes, Claim, Commit, Id, Needs, Obstacle, Pattern, VALUES_BYTES_MAX,
};
use std::collections::{BTreeMap, BTreeSet};

/// A void run is stopped after so many more commands: on what it has seen, it may never end.
const VOID_COMMANDS_MAX: usize = 200_000;

const SWAPDB: &str = "ERR SWAPDB cannot be combined with scripts or with commands that span shards";

const CURSOR: &str = "ERR invalid cursor: scripts and transactions have cursors of their own";

/// A database and a key.
type Name = (u16, Bytes);

/// Whether a command of the transaction is executed.
pub(crate) enum Entrance {
    Open,
    /// It fails with this error.
    Refused(&'static str),
    /// The run is void: it is answered `OK` without being executed.
    Skipped,
    /// The run is void, and ends here.
    Closed,
}

struct Guest {
    /// Which participant has the key.
    part: usize,
    access: Access,
    /// The key's counter of changes when it came.
    version: u64,
    /// A command that may write has touched it.
    is_written: bool,
    /// With [`Access::Push`] or [`Access::Add`]: the command that gives the owner what the guest has got.
    append: Option<&'static str>,
}

pub(crate) struct Scope {
    id: Id,
    /// Which keys are the shard's own. `None`: all but the guests.
    own: Option<(SlotSet, Placement)>,
    /// The slot that names each participant, and under a lock of everything all that it has.
    parts: Vec<(u32, SlotSet)>,
    guests: BTreeMap<Name, Guest>,
    has_everything: bool,
    patterns: Vec<Pattern>,
    /// By database: keys of the participants that are no guests.
    other_keys: BTreeMap<u16, u64>,
    /// Databases that the transaction has emptied on all shards, and the commands that did.
    flushed: BTreeSet<u16>,
    flushes: Vec<Change>,
    missing: BTreeMap<Name, Access>,
    /// Without `missing`.
    needs: Needs,
    obstacle: Option<Obstacle>,
    void_commands: usize,
}

impl Scope {
    /// `None`: the commands touch only the shard's own keys.
    pub(crate) fn new(commit: &Commit) -> Option<Self> {
        let loans = || commit.participants.iter().filter_map(|it| it.loan.as_ref());
        if commit.owned.is_empty() && loans().all(|loan| loan.guests.is_empty()) {
            return None;
        }
        let mut other_keys = BTreeMap::new();
        for (db, count) in loans().flat_map(|loan| (0..).zip(&loan.other_keys)) {
            *other_keys.entry(db).or_default() += count;
        }
        let own =
            || (SlotSet::of(&commit.owned), Placement::parse(&commit.rules).unwrap_or_default());
        Some(Self {
            id: commit.id.unwrap_or_default(),
            own: (!commit.owned.is_empty()).then(own),
            parts: commit.participants.iter().map(|it| (it.slot, SlotSet::of(&it.owned))).collect(),
            guests: BTreeMap::new(),
            has_everything: commit.has_everything,
            patterns: commit.patterns.clone(),
            other_keys,
            flushed: BTreeSet::new(),
            flushes: Vec::new(),
            missing: BTreeMap::new(),
            needs: Needs::default(),
            obstacle: None,
            void_commands: 0,
        })
    }

    /// A key of participant number `part` is in the keyspace now, or known not to exist.
    pub(crate) fn add_guest(&mut self, space: &Keyspace, part: usize, name: Name, access: Access) {
        let version = space.version(name.0, &name.1);
        self.guests.insert(name, Guest { part, access, version, is_written: false, append: None });
    }

    pub(crate) fn guests(&self) -> impl Iterator<Item = &Name> {
        self.guests.keys()
    }

    /// Whether the key's owner repeats what was done to it, and tells of that.
    pub(crate) fn is_appended(&self, db: u16, key: &[u8]) -> bool {
        self.guests.get(&(db, Bytes::copy_from_slice(key))).is_some_and(|it| it.append.is_some())
    }

    /// What `DBSIZE` adds to the keys that the shard has.
    pub(crate) fn other_keys(&self, db: u16) -> u64 {
        self.other_keys.get(&db).copied().filter(|_| !self.flushed.contains(&db)).unwrap_or(0)
    }

    fn is_void(&self) -> bool {
        !self.missing.is_empty() || self.needs != Needs::default() || self.obstacle.is_some()
    }

    /// Why the run is void.
    pub(crate) fn take_lack(&mut self) -> Option<Result<Needs, Obstacle>> {
        if !self.is_void() {
            return None;
        }
        let claim = |((db, key), access): (Name, Access)| Claim {
            db: db.into(),
            key,
            access: access.into(),
        };
        let claims = std::mem::take(&mut self.missing).into_iter().map(claim).collect();
        Some(
            self.obstacle
                .map_or_else(|| Ok(Needs { claims, ..std::mem::take(&mut self.needs) }), Err),
        )
    }

    /// Before each command.
    pub(crate) fn enter(
        &mut self,
        space: &Keyspace,
        db: u16,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> Entrance {
        if transaction::is_about_all_keys(spec) {
            return self.enter_all_keys(space, db, spec, args);
        }
        match space.touched_by(db, spec, args) {
            Some(keys) => {
                for (db, key, access) in &keys {
                    self.touch(space, (*db, Bytes::copy_from_slice(key)), *access, spec, args);
                }
                if let ("rename" | "renamenx" | "copy" | "move", [from, to]) =
                    (spec.name, &keys[..])
                    && self.guests.contains_key(&(to.0, Bytes::copy_from_slice(&to.1)))
                    && space
                        .entry(from.0, &from.1)
                        .is_some_and(|it| it.accounted() > VALUES_BYTES_MAX)
                {
                    self.obstacle = Some(Obstacle::TooLarge);
                }
            }
            None => self.obstacle = Some(Obstacle::TooLarge),
        }
        self.void_commands += usize::from(self.is_void());
        let ends = self.obstacle.is_some() || self.void_commands > VOID_COMMANDS_MAX;
        if ends { Entrance::Closed } else { Entrance::Open }
    }

    fn touch(
        &mut self,
        space: &Keyspace,
        name: Name,
        access: Access,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) {
        if let Some(guest) = self.guests.get_mut(&name) {
            guest.is_written |= spec.is_write();
            if !guest.access.covers(access) || guest.append.is_some() {
                self.missing.insert(name, Access::Value);
            } else if matches!(guest.access, Access::Push | Access::Add) {
                guest.append = Some(append_of(spec, args));
            }
            return;
        }
        let slot = self.own.as_ref().map(|(own, rules)| (own, rules.slot_of(name.0, &name.1)));
        let Some((_, slot)) = slot.filter(|(own, slot)| !own.contains(*slot)) else {
            let holder = space.transactions.holder(space.key_number(name.0, &name.1));
            if holder.is_some_and(|holder| holder != self.id.name()) {
                self.obstacle = Some(Obstacle::Conflict);
            }
            return;
        };
        let owner = self.parts.iter().position(|(_, owned)| owned.contains(slot));
        match owner.filter(|_| self.flushed.contains(&name.0)) {
            Some(part) => self.add_guest(space, part, name, Access::Value),
            None if self.flushed.contains(&name.0) => {}
            None => {
                self.missing.entry(name).and_modify(|it| *it = it.merged(access)).or_insert(access);
            }
        }
    }

    fn enter_all_keys(
        &mut self,
        space: &Keyspace,
        db: u16,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> Entrance {
        let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let glob = match (spec.name, args) {
            ("swapdb", _) => return Entrance::Refused(SWAPDB),
            ("keys", [_, glob]) => Some(*glob),
            // Such a one is a proxy's, which walks the shards one after the other.
            ("scan", [_, cursor, ..]) if parse_i64(cursor).is_some_and(|it| it >> 46 > 0) => {
                return Entrance::Refused(CURSOR);
            }
            ("scan", [_, _, options @ ..]) => {
                if options.as_chunks().0.iter().any(|[name, _]| is(name, "type")) {
                    // A stub is a string, whatever it stands for.
                    let stubs = self
                        .guests
                        .iter()
                        .filter(|(name, it)| name.0 == db && it.access != Access::Value);
                    self.missing.extend(stubs.map(|(name, _)| (name.clone(), Access::Value)));
                }
                let named = options.as_chunks().0.iter().rfind(|[name, _]| is(name, "match"));
                Some(named.map_or(&b"*"[..], |[_, glob]| glob))
            }
            ("randomkey", _) => Some(&b"*"[..]),
            _ => None,
        };
        self.needs.everything |= !self.has_everything;
        if let Some(glob) = glob.filter(|_| !self.flushed.contains(&db)) {
            let pattern = Pattern { db: db.into(), glob: Bytes::copy_from_slice(glob) };
            if !self.patterns.contains(&pattern) {
                self.needs.patterns.push(pattern);
            }
        }
        let flushes = match args {
            [_] => spec.is_write(),
            [_, mode] => spec.is_write() && (is(mode, "sync") || is(mode, "async")),
            _ => false,
        };
        // Little is learned from the rest of a loop over too few keys.
        if self.is_void() && !flushes {
            return Entrance::Closed;
        }
        if flushes {
            let all = 0..space.dbs.len() as u16;
            self.flushed.extend(all.filter(|it| *it == db || spec.name == "flushall"));
            self.flushes.push(command(db, args));
            for (_, guest) in
                self.guests.iter_mut().filter(|((db, _), _)| self.flushed.contains(db))
            {
                guest.access = Access::Value;
            }
        }
        // A flush cannot be undone, so what follows on it has to be known beforehand.
        if self.is_void() { Entrance::Skipped } else { Entrance::Open }
    }

    /// What each participant is to do, after a run that is not void. `None`: that is too much.
    pub(crate) fn changes(
        &self,
        space: &Keyspace,
        encode_entry: impl Fn(u16, &Entry) -> Bytes,
    ) -> Option<Vec<Changes>> {
        let of_part = |(slot, _): &(u32, _)| Changes { slot: *slot, changes: self.flushes.clone() };
        let mut parts: Vec<Changes> = self.parts.iter().map(of_part).collect();
        let mut room = VALUES_BYTES_MAX;
        for ((db, key), guest) in &self.guests {
            let entry = space.entry(*db, key);
            // What happens to the consumer groups of a stream is not counted as a change.
            let has_groups =
                guest.is_written && entry.is_some_and(|it| it.value().has_shard_times());
            if guest.version == space.version(*db, key) && !has_groups {
                continue;
            }
            room = room.checked_sub(entry.map_or(0, |it| it.own_memory() + it.accounted()))?;
            let change = |action| Change { db: (*db).into(), action: Some(action) };
            let appended = |item: Item<'_>| {
                guest.append.map(|name| command(*db, &[name.as_bytes(), key, &item.to_vec()]))
            };
            parts[guest.part].changes.extend(match (guest.access, entry.map(Entry::value)) {
                (Access::Push, Some(ValueRef::List(list))) => list.iter().next().and_then(appended),
                (Access::Add, Some(ValueRef::Set(set))) => set.iter().next().and_then(appended),
                (Access::Push | Access::Add, _) => None,
                (_, Some(ValueRef::Str(value))) if value == Self::stub(self.id) => None,
                _ => Some(change(match entry {
                    Some(entry) => Action::Entry(encode_entry(*db, entry)),
                    None => Action::Deleted(key.clone()),
                })),
            });
        }
        Some(parts)
    }

    /// The value of a guest whose own value has not come. No client knows it.
    pub(crate) fn stub(id: Id) -> Vec<u8> {
        [&b"\0stub"[..], &id.worker.to_le_bytes(), &id.number.to_le_bytes()].concat()
    }
}

impl Keyspace {
    /// [`Scope::enter`], if a transaction over shards is being executed.
    #[inline]
    pub(crate) fn enter(
        &mut self,
        db: u16,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> Option<Entrance> {
        let mut scope = self.scope.take()?;
        let entrance = scope.enter(self, db, spec, args);
        self.scope = Some(scope);
        Some(entrance)
    }
}

/// The command that adds an element where this one does.
fn append_of(spec: &CommandSpec, args: &[&[u8]]) -> &'static str {
    match spec.name {
        "smove" => "SADD",
        "lmove" | "blmove" if args[4].eq_ignore_ascii_case(b"right") => "RPUSH",
        _ => "LPUSH",
    }
}

fn command(db: u16, args: &[&[u8]]) -> Change {
    let mut bytes = Vec::new();
    encode::command(&mut bytes, args.iter().copied());
    Change { db: db.into(), action: Some(Action::Command(bytes.into())) }
}
