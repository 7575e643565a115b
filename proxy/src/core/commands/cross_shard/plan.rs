//! Which shard executes which commands of a transaction, and how their replies become one.
//!
//! A command runs where its keys are, and `MSET`, `DEL` and their kin in pieces. Only a script, or a command that needs keys
//! of two shards together, runs at the *home* shard, which borrows the others' keys. Every other command that names a
//! borrowed key follows it there.

use crate::core::commands::Locator;
use crate::core::commands::exec_body::encode_exec;
use crate::core::commands::local::{Handler, handler_of, number};
use crate::core::commands::scatter::{Spread, merge_any, merge_join, merge_sum, merge_values};
use crate::core::commands::script::spread_of_cache;
use crate::core::index::ShardIndex;
use crate::core::respond;
use bytes::Bytes;
use holdfast_proto::acl::split_caller;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::Watch;
use holdfast_proto::resp::{ReplyScanner, encode, parse_array};
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::{self, Access, Claim, Pattern, Rank};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::hash::BuildHasher;

/// If commands still follow borrowed keys after so many passes, all of them go home.
const PASSES_MAX: usize = 8;

/// What a client wants done at one instant.
pub(crate) struct Work {
    /// RESP arrays, as shards get them.
    pub(crate) commands: Vec<Bytes>,
    /// Of the first command.
    pub(crate) db: u16,
    pub(crate) flags: u8,
    /// The reply is that of the only command, not an array.
    pub(crate) is_single: bool,
    pub(crate) watches: Vec<(ShardIndex, Watch)>,
    /// Under which the watches were taken.
    pub(super) layout: u64,
}

impl Work {
    pub(crate) fn watching(self, watches: impl Iterator<Item = (ShardIndex, Watch)>) -> Self {
        Self { watches: watches.collect(), ..self }
    }
}

/// What earlier attempts have found out.
#[derive(Default)]
pub(super) struct Lessons {
    pub(super) home: Option<ShardIndex>,
    /// Keys that were touched without being named.
    keys: BTreeMap<(u16, Bytes), Access>,
    pub(super) patterns: Vec<Pattern>,
    everything: bool,
}

impl Lessons {
    pub(super) fn with_home(home: Option<ShardIndex>) -> Self {
        Self { home, ..Self::default() }
    }

    pub(super) fn learn(&mut self, needs: transaction::Needs) {
        for claim in needs.claims {
            let access = claim.access();
            claim_in(&mut self.keys, (claim.db as u16, claim.key), access);
        }
        self.patterns.extend(needs.patterns);
        self.everything |= needs.everything;
    }
}

pub(super) struct Plan {
    /// The home is the first.
    pub(super) parts: Vec<Part>,
    /// The least that its locks need.
    pub(super) rank: Rank,
    /// The home's commands may touch keys that they do not name.
    pub(super) is_open: bool,
    /// Hashes of the keys.
    pub(super) keys: Vec<u64>,
    /// For each of the client's commands.
    sources: Vec<Source>,
}

/// What one shard does.
pub(super) struct Part {
    pub(super) shard: ShardIndex,
    /// Names it.
    pub(super) slot: u32,
    pub(super) claims: Vec<Claim>,
    /// Of the keys that it has.
    pub(super) slots: Vec<u32>,
    pub(super) watches: Vec<Watch>,
    commands: Vec<Bytes>,
    /// After its commands so far.
    db: u16,
}

/// Where the reply to a command comes from.
#[derive(Default)]
struct Source {
    /// How the pieces become one. Without any the reply is OK.
    spread: Option<Spread>,
    /// A part, and the number of a command in it.
    pieces: SmallVec<(usize, usize), 1>,
    /// For `MGET`: the places of each piece's keys.
    positions: Vec<Vec<u32>>,
}

/// One of the client's commands.
struct Step<'a> {
    raw: &'a Bytes,
    args: SmallVec<&'a [u8], 8>,
    db: u16,
    keys: SmallVec<Key<'a>, 4>,
    place: Place,
}

struct Key<'a> {
    name: (u16, &'a [u8]),
    /// Among the arguments.
    at: usize,
    access: Access,
    slot: Slot,
    shard: ShardIndex,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// SELECT, which each part has where it needs it.
    Nowhere,
    /// It has no key, and any shard does.
    Anywhere,
    /// The shard of all its keys.
    Own,
    /// In pieces, by its keys.
    Split(Spread),
    /// In pieces on all shards, about their keys or about their code.
    AllKeys(Spread),
    AllCode(Spread),
    Home,
    /// At home, and it may touch any key.
    Open,
}

impl<'a> Step<'a> {
    /// `db` is the one before it, and then that behind it.
    fn new(locator: &Locator<'_>, db: &mut u16, raw: &'a Bytes) -> Result<Self, &'static str> {
        let mut words = SmallVec::new();
        parse_array(raw, &mut words).map_err(|_| respond::SYNTAX)?;
        let args: SmallVec<&[u8], 8> = split_caller(&words).1.into();
        let spec = command::resolve(args[0], args.get(1).copied()).map_err(|_| respond::SYNTAX)?;
        let named = transaction::named_keys(spec, *db, &args);
        let mut keys = SmallVec::with_capacity(named.len());
        for (db, at, access) in named {
            let slot = locator.rules.slot_of(db, args[at]);
            let shard = locator.map.shard_of(slot).ok_or(respond::SLOT_NOT_SERVED)?;
            keys.push(Key { name: (db, args[at]), at, access, slot, shard });
        }
        if spec.name == "select" {
            *db = number(args[1]).unwrap_or(*db);
        } else if spec.name == "swapdb" && locator.pins_one_of(&args[1..]) {
            return Err(respond::SWAPDB_PINNED);
        }
        let place = place_of(spec, &args, &keys);
        Ok(Self { raw, args, db: *db, keys, place })
    }

    fn is_home(&self) -> bool {
        matches!(self.place, Place::Home | Place::Open)
    }
}

fn place_of(spec: &'static CommandSpec, args: &[&[u8]], keys: &[Key<'_>]) -> Place {
    match handler_of(spec) {
        _ if spec.name == "select" => Place::Nowhere,
        _ if transaction::sort_patterns(spec, args).next().is_some() => Place::Open,
        // Its cursor is that of one shard, which has to see all keys.
        Handler::Script | Handler::Spread(Spread::Scan) => Place::Open,
        // Any shard words the error.
        Handler::Spread(Spread::Pairs) if args.len().is_multiple_of(2) => Place::Anywhere,
        Handler::Spread(spread) if spread.has_keys() => Place::Split(spread),
        Handler::Spread(spread) => Place::AllKeys(spread),
        Handler::ScriptCache => spread_of_cache(spec)
            .filter(|it| *it != Spread::Kill)
            .map_or(Place::Anywhere, Place::AllCode),
        _ if keys.is_empty() => Place::Anywhere,
        _ if keys.iter().all(|key| key.shard == keys[0].shard) => Place::Own,
        _ => Place::Home,
    }
}

fn claim_in<K: Ord>(claims: &mut BTreeMap<K, Access>, key: K, access: Access) {
    claims.entry(key).and_modify(|it| *it = it.merged(access)).or_insert(access);
}

/// Keys that the home has for the transaction, and how much of each.
type Borrowed<'a> = BTreeMap<(u16, &'a [u8]), Access>;

impl Plan {
    /// The error is for the client.
    pub(super) fn new(
        locator: &Locator<'_>,
        work: &Work,
        lessons: &Lessons,
    ) -> Result<Self, &'static str> {
        let mut db = work.db;
        let steps = work.commands.iter().map(|raw| Step::new(locator, &mut db, raw));
        let mut steps = steps.collect::<Result<Vec<_>, _>>()?;
        let serving = locator.map.serving_shards();
        let home = (lessons.home.filter(|home| serving.contains(home)))
            .or_else(|| home_of(&steps))
            .or_else(|| work.watches.first().map(|(shard, _)| *shard))
            .or_else(|| serving.first().copied())
            .ok_or(respond::SLOT_NOT_SERVED)?;
        let has = |wanted: fn(&Step<'_>) -> bool| steps.iter().any(wanted);
        let everything = lessons.everything || has(|it| matches!(it.place, Place::AllKeys(_)));
        let rank = match (everything, has(|it| matches!(it.place, Place::AllCode(_)))) {
            (true, _) => Rank::Everything,
            (_, true) => Rank::Libraries,
            _ => Rank::Ordinary,
        };
        // The home counts or flushes keys while it has guests, so it must know of every change.
        let is_all_home = everything && has(|it| it.is_home());
        let borrowed = borrow(&mut steps, home, lessons, is_all_home);

        let is_open = steps.iter().any(|step| step.place == Place::Open);
        let mut plan =
            Self { parts: Vec::new(), rank, is_open, keys: Vec::new(), sources: Vec::new() };
        let everywhere = if rank > Rank::Ordinary { serving } else { &[] };
        for shard in [home].iter().chain(everywhere) {
            plan.part(locator, work, *shard);
        }
        for (shard, watch) in &work.watches {
            let part = plan.part(locator, work, *shard);
            plan.parts[part].watches.push(*watch);
        }
        for (&(db, key), &access) in &borrowed {
            let slot = locator.rules.slot_of(db, key);
            let part = plan.part(
                locator,
                work,
                locator.map.shard_of(slot).ok_or(respond::SLOT_NOT_SERVED)?,
            );
            plan.parts[part].slots.push(slot.get().into());
            let access = match access {
                _ if part == 0 => Access::Nothing,
                Access::Push | Access::Add if everything => Access::Value,
                access => access,
            };
            let key = Bytes::copy_from_slice(key);
            plan.parts[part].claims.push(Claim { db: db.into(), key, access: access.into() });
        }
        for step in &steps {
            let source = plan.add(locator, work, step, &borrowed);
            plan.sources.push(source);
            for key in &step.keys {
                let part = plan.part(locator, work, key.shard);
                plan.parts[part].slots.push(key.slot.get().into());
                plan.keys.push(hash(key.name));
            }
        }
        plan.parts.iter_mut().for_each(|part| part.slots.dedup());
        plan.keys.extend((rank > Rank::Ordinary).then_some(0));
        Ok(plan)
    }

    /// The number of a shard's part, which is made if there is none.
    fn part(&mut self, locator: &Locator<'_>, work: &Work, shard: ShardIndex) -> usize {
        self.parts.iter().position(|part| part.shard == shard).unwrap_or_else(|| {
            let slot = locator.map.keyless_slot(shard).get().into();
            let (claims, watches, commands) = (Vec::new(), Vec::new(), Vec::new());
            self.parts.push(Part {
                shard,
                slot,
                slots: Vec::new(),
                claims,
                watches,
                commands,
                db: work.db,
            });
            self.parts.len() - 1
        })
    }

    fn add(
        &mut self,
        locator: &Locator<'_>,
        work: &Work,
        step: &Step<'_>,
        borrowed: &Borrowed<'_>,
    ) -> Source {
        let (spread, parts): (_, SmallVec<usize, 1>) = match step.place {
            Place::Nowhere => return Source::default(),
            Place::Split(spread) => return self.add_split(locator, work, step, spread, borrowed),
            Place::Anywhere | Place::Home | Place::Open => (None, [0].into()),
            Place::Own => (None, [self.part(locator, work, step.keys[0].shard)].into()),
            Place::AllKeys(spread) | Place::AllCode(spread) => {
                (Some(spread), (0..self.parts.len()).collect())
            }
        };
        let piece = |part: usize| (part, self.parts[part].add(step.db, step.raw.clone()));
        Source { spread, pieces: parts.into_iter().map(piece).collect(), positions: Vec::new() }
    }

    fn add_split(
        &mut self,
        locator: &Locator<'_>,
        work: &Work,
        step: &Step<'_>,
        spread: Spread,
        borrowed: &Borrowed<'_>,
    ) -> Source {
        let mut groups: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
        for key in &step.keys {
            let part = if borrowed.contains_key(&key.name) {
                0
            } else {
                self.part(locator, work, key.shard)
            };
            groups.entry(part).or_default().push(key.at as u32);
        }
        let words = if spread == Spread::Pairs { 2 } else { 1 };
        let piece = |(&part, positions): (&usize, &Vec<u32>)| {
            let mut command =
                Vec::with_capacity(step.raw.len() * positions.len() / step.keys.len() + 32);
            encode::array(&mut command, 1 + positions.len() * words);
            encode::bulk(&mut command, step.args[0]);
            let all = positions.iter().flat_map(|at| &step.args[*at as usize..][..words]);
            all.for_each(|word| encode::bulk(&mut command, word));
            (part, self.parts[part].add(step.db, command.into()))
        };
        let pieces = groups.iter().map(piece).collect();
        Source { spread: Some(spread), pieces, positions: groups.into_values().collect() }
    }

    /// Whether the participants only lend keys.
    pub(super) fn has_all_replies_at_home(&self) -> bool {
        self.parts[1..].iter().all(|part| part.commands.is_empty())
    }

    /// The client's reply, from those of the parts. `None`: one of them is lost.
    pub(super) fn reply(&self, work: &Work, replies: &[Bytes]) -> Option<Bytes> {
        let parts = self.parts.iter().zip(replies);
        let elements = parts
            .map(|(part, reply)| elements(reply, part.commands.len()))
            .collect::<Option<Vec<_>>>()?;
        let mut merged = self.sources.iter().map(|source| {
            let pieces = source.pieces.iter().map(|&(part, at)| elements[part][at].clone());
            source.merge(&pieces.collect::<Vec<_>>())
        });
        if work.is_single {
            return merged.next();
        }
        let mut out = Vec::new();
        encode::array(&mut out, self.sources.len());
        merged.for_each(|reply| out.extend_from_slice(&reply));
        Some(out.into())
    }
}

/// Where the first value is that a command at home needs whole: the others' have to travel.
fn home_of(steps: &[Step<'_>]) -> Option<ShardIndex> {
    let at_home = || steps.iter().filter(|step| step.is_home()).flat_map(|step| &step.keys);
    let whole = at_home().find(|key| key.access == Access::Value);
    whole
        .or_else(|| at_home().chain(steps.iter().flat_map(|step| &step.keys)).next())
        .map(|key| key.shard)
}

/// Sends home the commands that name a key which it borrows. Of the home's own keys the result has those that were not named.
fn borrow<'a>(
    steps: &mut [Step<'a>],
    home: ShardIndex,
    lessons: &'a Lessons,
    is_all_home: bool,
) -> Borrowed<'a> {
    for pass in 0.. {
        let mut borrowed: Borrowed<'a> =
            lessons.keys.iter().map(|((db, key), access)| ((*db, &key[..]), *access)).collect();
        let keys = steps.iter().filter(|step| step.is_home()).flat_map(|step| &step.keys);
        keys.filter(|key| key.shard != home)
            .for_each(|key| claim_in(&mut borrowed, key.name, key.access));
        let mut has_changed = false;
        for step in steps.iter_mut() {
            let is_borrowed = || step.keys.iter().any(|key| borrowed.contains_key(&key.name));
            step.place = match step.place {
                Place::AllKeys(_) if is_all_home => Place::Open,
                Place::Split(_) if is_all_home => Place::Home,
                Place::Own if is_all_home || pass >= PASSES_MAX || is_borrowed() => Place::Home,
                _ => continue,
            };
            has_changed = true;
        }
        if !has_changed {
            let pieces = steps.iter().filter(|step| matches!(step.place, Place::Split(_)));
            for key in pieces.flat_map(|step| &step.keys) {
                borrowed.entry(key.name).and_modify(|it| *it = it.merged(key.access));
            }
            return borrowed;
        }
    }
    unreachable!("a command goes home only once")
}

fn hash(key: (u16, &[u8])) -> u64 {
    foldhash::fast::FixedState::default().hash_one(key)
}

impl Part {
    /// Returns the command's number.
    fn add(&mut self, db: u16, command: Bytes) -> usize {
        if std::mem::replace(&mut self.db, db) != db {
            let mut select = Vec::new();
            encode::command(&mut select, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
            self.commands.push(select.into());
        }
        self.commands.push(command);
        self.commands.len() - 1
    }

    /// The body of an EXEC of its commands.
    pub(super) fn body(&self, watches: &[Watch]) -> Bytes {
        encode_exec(watches.iter().copied(), &self.commands)
    }

    /// Its claims, and the keys of its commands: for a lock at the home, which has the commands only later.
    pub(super) fn all_claims(&self, mut db: u16) -> Vec<Claim> {
        let (mut claims, mut words) = (self.claims.clone(), SmallVec::new());
        for command in &self.commands {
            let Ok(_) = parse_array(command, &mut words) else { continue };
            let args = split_caller(&words).1;
            let Ok(spec) = command::resolve(args[0], args.get(1).copied()) else { continue };
            if spec.name == "select" {
                db = number(args[1]).unwrap_or(db);
            }
            claims.extend(transaction::named_keys(spec, db, args).into_iter().map(
                |(db, at, _)| Claim {
                    db: db.into(),
                    key: Bytes::copy_from_slice(args[at]),
                    access: Access::Nothing.into(),
                },
            ));
        }
        claims
    }
}

impl Source {
    fn merge(&self, pieces: &[Bytes]) -> Bytes {
        let is_null = |piece: &&Bytes| matches!(&piece[..], b"$-1\r\n" | b"_\r\n");
        let error = pieces.iter().find(|piece| piece.starts_with(b"-"));
        match (error, self.spread, pieces.first()) {
            (Some(error), ..) => error.clone(),
            (.., None) => Bytes::from_static(encode::OK),
            (_, Some(Spread::Values), _) => merge_values(&self.positions, pieces),
            (_, Some(Spread::Count | Spread::Sum), _) => merge_sum(pieces),
            (_, Some(Spread::Keys), _) => merge_join(pieces),
            (_, Some(Spread::AnyOf), _) => merge_any(pieces),
            (.., Some(first)) => {
                pieces.iter().find(|piece| !is_null(piece)).unwrap_or(first).clone()
            }
        }
    }
}

/// Of an array with so many.
fn elements(reply: &Bytes, count: usize) -> Option<Vec<Bytes>> {
    if count == 0 {
        return Some(Vec::new());
    }
    let mut rest = reply.slice(memchr::memchr(b'\n', reply).filter(|_| reply[0] == b'*')? + 1..);
    let next = |_| {
        let len = ReplyScanner::default().scan(&rest).ok()??;
        Some(rest.split_to(len))
    };
    (0..count).map(next).collect()
}
