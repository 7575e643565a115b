//! Scripts and functions: where they run, and how every shard gets them.
//!
//! A shard keeps the scripts that it has seen, and Redis's clients expect that EVALSHA finds what an
//! EVAL or SCRIPT LOAD brought, whatever the keys. So SCRIPT LOAD and FUNCTION LOAD go to all shards, and
//! for EVALSHA the worker sees to it that the shard has the script:
//! - It knows that the shard has it (it sent it there before): the command goes as it came.
//! - It knows the body: the command goes as EVAL.
//! - Otherwise the client waits while all shards are asked for the body. If none has it, the command goes
//!   as it came and the shard answers NOSCRIPT.
//!
//! All this happens before the command gets its place in a lane, so the order of a client's commands
//! and exactly-once are what they are for any other command.

use super::cross_shard::Habit;
use super::local::is_word;
use super::routing::{Route, declares_no_writes};
use super::scatter::Spread;
use super::{Census, Habits, Resolved, tracking};
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Draft, Handle, Owner, READ_COMMAND, WRITE_COMMAND};
use crate::core::{respond, stats};
use bytes::{Bytes, BytesMut};
use holdfast_proto::acl::split_caller;
use holdfast_proto::command::CommandSpec;
use holdfast_proto::frame::flags;
use holdfast_proto::resp::{Args, RawRequest, encode, parse_array};
use holdfast_proto::sha1;
use holdfast_proto::slot::Slot;
use slab::Slab;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

type Sha = [u8; 20];

/// Bodies of scripts that a worker remembers, bytes; the oldest are forgotten. Their shards still
/// have them. A guess: far more than the scripts of an application take.
const BODIES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// What one takes besides its text.
const BODY_OVERHEAD_BYTES: usize = 160;
/// Pairs of shard and script that a worker remembers.
const PLACES_MAX: usize = 64 * 1024;

/// What a worker knows of scripts.
#[derive(Default)]
pub(crate) struct Scripts {
    bodies: BTreeMap<Sha, Bytes>,
    /// Oldest first.
    order: VecDeque<Sha>,
    bytes: usize,
    /// Shards that have a script, or were asked for one that is too long to keep.
    places: BTreeSet<(ShardIndex, Sha)>,
    lookups: Slab<Lookup>,
}

/// A command as its shard can execute it.
pub(crate) struct WithScript {
    pub(crate) request: RawRequest,
    /// If that was another one.
    as_sent: Option<RawRequest>,
    /// The script whose body it has.
    brings: Option<Sha>,
}

/// A client waits to hear of a script.
struct Lookup {
    client: ClientIndex,
    generation: u32,
    sha: Sha,
    /// Where the script is to run, if that is known.
    shard: Option<ShardIndex>,
    waiting: usize,
    over: bool,
}

/// What it takes to remember a script.
fn weight(body: &[u8]) -> usize {
    body.len() + BODY_OVERHEAD_BYTES
}

impl Scripts {
    /// Does the script of this name say that it does not write? Not if it is unknown here.
    pub(crate) fn is_readonly(&self, name: &[u8]) -> bool {
        let body = sha1::from_hex(name).and_then(|sha| self.bodies.get(&sha));
        body.is_some_and(|body| declares_no_writes(body))
    }

    /// A shard says that it does not have the script of an EVALSHA.
    pub(crate) fn forget(&mut self, shard: ShardIndex, command: &[u8]) {
        let mut args: SmallVec<&[u8], 8> = SmallVec::new();
        if parse_array(command, &mut args).is_ok()
            && let Some(sha) = split_caller(&args).1.get(1).and_then(|name| sha1::from_hex(name))
        {
            self.places.remove(&(shard, sha));
        }
    }

    /// Sends the call of a script to its shard, refuses it, or has its client wait. Returns it if it needs several shards.
    pub(super) fn send_script(
        &mut self,
        base: &mut Base,
        census: &mut Census,
        habits: &mut Habits,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) -> Option<RawRequest> {
        let WithScript { request, as_sent, brings } =
            self.with_script(base, habits, index, resolved, request)?;
        let db = base.clients.get(index).map_or(0, |client| client.db);
        let (shard, slot, keyless) = match script_place(base, db, resolved, &request) {
            Ok(Some(place)) => place,
            Ok(None) => return Some(request),
            Err(text) => {
                base.reject(index, resolved.index, text);
                return None;
            }
        };
        let habit = habits.habit_of(base, resolved.spec.name, request.arg(1));
        if habit == Habit::Across {
            return Some(request);
        }
        if let Some(full) = base.upstream.without_room_for_script(shard, request.raw.len()) {
            // Its user may not have the right to EVAL.
            base.park_for_shard(index, full, as_sent.unwrap_or(request));
            return None;
        }
        census.count(base, index, resolved.spec, &request, false);
        let logged = resolved.spec.is_logged();
        let kind = if logged { WRITE_COMMAND } else { READ_COMMAND };
        let track = if tracking::tracks_now(base, index) { flags::TRACK } else { 0 };
        let flags = script_flags(base, keyless) | track;
        let client = base.clients.get(index)?;
        let raw = client.account.script_body(&request, rules_of_scripts(base).as_deref());
        let sent = base.submit_for(index, resolved.index, kind, shard, slot, raw, flags);
        if let Some(((reply, _), client)) = sent.zip(base.clients.get_mut(index)) {
            client.script_reply = Some(reply);
            if habit == Habit::Alone {
                client.stall = Stall::Reply(reply);
            }
        }
        // A read leaves no script behind.
        if let Some(sha) = brings.filter(|_| logged && sent.is_some()) {
            self.note_place(shard, sha);
        }
        if !logged
            && let Some((number, _)) = sent
            && let Some(client) = base.clients.get_mut(index)
        {
            client.remember_read(None, number);
        }
        None
    }

    /// The command as its shard can execute it. `None`: the client waits, and then sends it again.
    pub(super) fn with_script(
        &mut self,
        base: &mut Base,
        habits: &Habits,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) -> Option<WithScript> {
        let as_it_is = |request| Some(WithScript { request, as_sent: None, brings: None });
        let (by_sha, eval) = match resolved.spec.name {
            "eval" | "eval_ro" => (false, ""),
            "evalsha" => (true, "EVAL"),
            "evalsha_ro" => (true, "EVAL_RO"),
            _ => return as_it_is(request),
        };
        let client = base.clients.get(index)?;
        let (in_multi, has_looked) = (client.transaction.is_some(), client.has_looked_for_script);
        let Ok(place) = script_place(base, client.db, resolved, &request) else {
            return as_it_is(request);
        };
        let shard = place.map(|(shard, ..)| shard);
        if !by_sha {
            let body = request.arg(1);
            let sha = sha1::digest(body);
            self.remember(sha, body);
            return Some(WithScript { request, as_sent: None, brings: Some(sha) });
        }
        let Some(sha) = sha1::from_hex(request.arg(1)) else { return as_it_is(request) };
        // What happens to the cache before EXEC is not known yet, nor which shard runs a script that spans several.
        if !in_multi
            && shard.is_some_and(|shard| self.places.contains(&(shard, sha)))
            && !habits.strays(sha)
        {
            return as_it_is(request);
        }
        if let Some(body) = self.bodies.get(&sha) {
            let (with_body, len) = (rewritten(&request, eval, body), body.len());
            if in_multi {
                // No shard holds it back: the transaction may be discarded.
                base.allowance.book_copy(&mut base.clients, index, len);
            }
            return Some(WithScript {
                request: with_body?,
                as_sent: Some(request),
                brings: Some(sha),
            });
        }
        if has_looked || !self.look_up(base, index, shard, sha) {
            return as_it_is(request);
        }
        base.clients.park(index, request, Stall::Script);
        None
    }

    /// Asks all shards that are up for a script; `false` if there is none to ask.
    fn look_up(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        shard: Option<ShardIndex>,
        sha: Sha,
    ) -> bool {
        let Some(client) = base.clients.get(index) else { return false };
        let asked = base.upstream.map().shards_up();
        if asked.is_empty() {
            return false;
        }
        let lookup = self.lookups.insert(Lookup {
            client: index,
            generation: client.generation,
            sha,
            shard,
            waiting: asked.len(),
            over: false,
        }) as u32;
        let mut body = BytesMut::new();
        let name = sha1::to_hex(&sha);
        encode::command(&mut body, [b"SCRIPT".as_slice(), b"SHOW", name.as_bytes()].into_iter());
        let body = body.freeze();
        for shard in asked {
            let slot = base.upstream.map().keyless_slot(shard);
            let depends_on =
                base.clients.get(index).map_or(Handle::NOWHERE, |client| client.last_write(shard));
            base.upstream.submit(Draft {
                owner: Owner::Lookup { index: lookup },
                kind: READ_COMMAND,
                flags: flags::KEYLESS,
                db: 0,
                slot,
                shard,
                depends_on,
                command: stats::NO_COMMAND,
                body: body.clone(),
            });
        }
        true
    }

    /// A shard has told whether it has a script.
    pub(crate) fn lookup_answered(&mut self, base: &mut Base, index: u32, payload: &[u8]) {
        let Some(lookup) = self.lookups.get_mut(index as usize) else { return };
        lookup.waiting -= 1;
        let last = lookup.waiting == 0;
        let (sha, shard) = (lookup.sha, lookup.shard);
        let client = (lookup.client, lookup.generation);
        let was_over = std::mem::replace(&mut lookup.over, true);
        let body = bulk(payload).filter(|body| sha1::digest(body) == sha);
        if last {
            self.lookups.remove(index as usize);
        } else if body.is_none() && !was_over {
            // The others may have it.
            self.lookups[index as usize].over = false;
        }
        if was_over {
            return;
        }
        match body {
            // The shard answers, be it that it has no such script.
            Some(body) if weight(body) > BODIES_BYTES_MAX => {
                shard.into_iter().for_each(|it| self.note_place(it, sha))
            }
            Some(body) => self.remember(sha, body),
            // That is not remembered: the shard that has it may be away.
            None if last => {}
            None => return,
        }
        if let Some(client) = base.clients.of_generation(client.0, client.1) {
            client.has_looked_for_script = true;
        }
        base.clients.unstall(vec![client]);
    }

    /// Follows SCRIPT LOAD and SCRIPT FLUSH.
    pub(super) fn note_cache_command(&mut self, spec: &CommandSpec, request: &RawRequest) {
        match spec.name {
            "script|load" => {
                let body = request.arg(2);
                self.remember(sha1::digest(body), body);
            }
            // Wrong modes are refused by the shards.
            "script|flush"
                if request.len() == 2
                    || is_word(request.arg(2), "sync")
                    || is_word(request.arg(2), "async") =>
            {
                self.clear();
            }
            _ => {}
        }
    }

    fn remember(&mut self, sha: Sha, body: &[u8]) {
        if weight(body) > BODIES_BYTES_MAX || self.bodies.contains_key(&sha) {
            return;
        }
        self.bodies.insert(sha, Bytes::copy_from_slice(body));
        self.order.push_back(sha);
        self.bytes += weight(body);
        while self.bytes > BODIES_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { return };
            self.bytes -= self.bodies.remove(&oldest).map_or(0, |body| weight(&body));
        }
    }

    fn note_place(&mut self, shard: ShardIndex, sha: Sha) {
        if self.places.len() >= PLACES_MAX {
            self.places.clear();
        }
        self.places.insert((shard, sha));
    }

    fn clear(&mut self) {
        self.bodies.clear();
        self.order.clear();
        self.bytes = 0;
        self.places.clear();
    }
}

/// The shard and slot in which a script runs, and whether it names no key. `None`: its keys are on several shards.
fn script_place(
    base: &Base,
    db: u16,
    resolved: Resolved,
    request: &RawRequest,
) -> Result<Option<(ShardIndex, Slot, bool)>, &'static str> {
    match base.route(db, resolved.spec, request) {
        Route::One { shard, slot } => Ok(Some((shard, slot, false))),
        Route::Many => Ok(None),
        Route::Unserved => Err(respond::SLOT_NOT_SERVED),
        // The first shard; it also words the errors of what cannot be understood.
        Route::Keyless | Route::Invalid => {
            let shards = base.upstream.map().serving_shards();
            let shard = *shards.first().ok_or(respond::SLOT_NOT_SERVED)?;
            Ok(Some((shard, base.upstream.map().keyless_slot(shard), true)))
        }
    }
}

/// The co-location rules that go with scripts, if there are any. Also with one
/// shard: a second one may come while a script is under way.
pub(super) fn rules_of_scripts(base: &Base) -> Option<String> {
    let rules = &base.settings.colocation_rules;
    (!rules.is_empty()).then(|| rules.describe())
}

/// Flags of a frame with a script. With one shard, a script may touch whatever it likes.
pub(super) fn script_flags(base: &Base, keyless: bool) -> u8 {
    let own_slots = if base.upstream.map().has_several_shards() { flags::OWN_SLOTS } else { 0 };
    own_slots | if keyless { flags::KEYLESS } else { 0 }
}

/// How a subcommand of SCRIPT or FUNCTION goes to all shards, if it does.
pub(super) fn spread_of_cache(spec: &CommandSpec) -> Option<Spread> {
    Some(match spec.name {
        "script|load" | "function|load" | "function|delete" | "function|flush"
        | "function|restore" => Spread::Same,
        "script|exists" => Spread::AnyOf,
        "script|flush" => Spread::All,
        "script|kill" | "function|kill" => Spread::Kill,
        _ => return None,
    })
}

/// EVALSHA as EVAL.
fn rewritten(request: &RawRequest, eval: &str, body: &Bytes) -> Option<RawRequest> {
    let mut raw = BytesMut::with_capacity(request.raw.len() + body.len());
    encode::array(&mut raw, request.len());
    encode::bulk(&mut raw, eval.as_bytes());
    encode::bulk(&mut raw, body);
    for arg in request.iter().skip(2) {
        encode::bulk(&mut raw, arg);
    }
    let raw = raw.freeze();
    let args = Args::parse(&raw).ok()?;
    Some(RawRequest { raw, args })
}

/// The content of a bulk string.
fn bulk(payload: &[u8]) -> Option<&[u8]> {
    let rest = payload.strip_prefix(b"$")?;
    let end = memchr::memchr(b'\r', rest)?;
    let len: usize = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
    rest.get(end + 2..end + 2 + len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiny_scripts_count_with_what_it_takes_to_remember_them() {
        let mut scripts = Scripts::default();
        for number in 0..100_000_u32 {
            let mut sha = Sha::default();
            sha[..4].copy_from_slice(&number.to_le_bytes());
            scripts.remember(sha, b"--");
        }
        assert!((40_000..60_000).contains(&scripts.bodies.len()));
    }
}
