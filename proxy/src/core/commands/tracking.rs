//! Client tracking: clients keep copies of what they read and are told when it changes.
//!
//! A read of a tracking client carries a flag; the primary that serves it remembers key and worker
//! and sends an *invalidation* with the first change of the key, before the answer to the write.
//! Here the keys are mapped to clients. A client must not be left with a copy of which nobody will
//! tell it the end, so:
//! - a key counts as read when its answer passes here, and what comes behind it on the same link
//!   comes behind it for the client, too;
//! - when a primary is gone, replaced, silent or refuses, its memory of keys may be lost or
//!   incomplete: every tracking client is told to forget everything (the null invalidation);
//! - an answer that comes from a node that is not, or no longer, known as the primary is followed
//!   by an invalidation of its keys. So are reads that were split over shards, whose reply is put
//!   together after their keys were read;
//! - only the primary knows what a script has read, and names that ahead of the answer. An answer
//!   that comes without, as a cached one does, is followed by the null invalidation.

use super::PubSub;
use super::pubsub::room;
use super::redirect::{self, Redirected};
use crate::core::base::Base;
use crate::core::clients::Client;
use crate::core::index::ClientIndex;
use crate::core::upstream::{Asker, Kind, Request};
use crate::core::{Action, Stats, respond};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_platform::names::{Aging, PREFIX_STEPS_MAX, prefixes_of};
use holdfast_proto::acl::split_caller;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::flags;
use holdfast_proto::frame::push::{Topic, invalidated_keys};
use holdfast_proto::resp::{Args, RawRequest, encode, parse_array};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Where RESP2 clients are told: a connection subscribed to this channel.
const INVALIDATE_CHANNEL: &[u8] = b"__redis__:invalidate";
/// Keys remembered for all clients of a worker (`tracking-table-max-keys`); beyond it old
/// ones are invalidated.
const KEYS_MAX: usize = 1_000_000;
/// Bytes of these keys; beyond it the same.
const KEYS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// What a key takes besides its name, and a reader in a list that has just grown. All together take no more than the
/// worker's clients may hold besides; likewise.
const KEY_BYTES: usize = 120;
const READER_BYTES: usize = 16;
/// Prefixes of one client, and their bytes. Each new one is compared with the others.
const PREFIXES_MAX: usize = 1024;
const PREFIXES_BYTES_MAX: usize = 64 * 1024;
/// An invalidation for another worker costs as much as so many for clients of this one.
const PUSHES_PER_REDIRECT: usize = 4;

/// Which reads are remembered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// All.
    Default,
    /// Those after CLIENT CACHING YES.
    OptIn,
    /// Those but after CLIENT CACHING NO.
    OptOut,
    /// None: the client is told of every change under its prefixes.
    Broadcast,
}

/// What a client asked for with CLIENT TRACKING ON.
#[derive(Debug)]
pub(crate) struct Tracking {
    mode: Mode,
    /// Of a broadcasting client; never empty then (no prefix is the empty one).
    prefixes: BTreeSet<Bytes>,
    /// What they take, also if other clients have the same.
    prefixes_bytes: usize,
    no_loop: bool,
    /// The client that is told instead; 0: none.
    redirect: u64,
    /// That client is gone.
    broken: bool,
    /// CLIENT CACHING, for the next command.
    caching: bool,
    /// CLIENT CACHING, for the present one.
    caching_now: bool,
    /// Its next reply when it was last told of a change that was not its own.
    told_before: Option<u32>,
}

impl Tracking {
    pub(crate) fn held_bytes(&self) -> usize {
        self.prefixes_bytes
    }
}

/// Clients: index and generation, in order.
type Readers = SmallVec<(ClientIndex, u32), 2>;

/// Of a worker.
#[derive(Default)]
pub(crate) struct TrackingTable {
    /// Who read a key since it changed last.
    keys: Aging<Bytes, Readers>,
    /// Clients with tracking on.
    clients: BTreeSet<ClientIndex>,
    /// Broadcasting clients by prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<ClientIndex>>,
    /// Readers in `keys`.
    items: usize,
    /// Of the keys.
    bytes: usize,
    /// For finding the prefixes of keys, since the last tick.
    prefix_steps: usize,
}

impl TrackingTable {
    pub(crate) fn count(&self, stats: &mut Stats) {
        stats.tracking_clients = self.clients.len();
        stats.tracking_keys = self.keys.len();
        stats.tracking_items = self.items;
        stats.tracking_prefixes = self.prefixes.len();
    }

    pub(crate) fn tick(&mut self) {
        self.prefix_steps = 0;
    }

    /// The answer to a tracked read or script has been given to its client.
    pub(crate) fn track_answer(
        &mut self,
        base: &mut Base,
        asker: Asker,
        request: &Request,
        payload: &[u8],
    ) {
        let client = base.clients.get(asker.client);
        if client.is_none_or(|it| it.tracking.is_none()) || is_tracked_by_primary(base, request) {
            return;
        }
        // A blocking read goes through the log, where the primary remembers no keys for it.
        let is_remembered = matches!(request.kind, Kind::Read(_))
            && base.upstream.is_answered_by_primary(request.shard);
        match keys_of(&request.body) {
            Some(keys) if is_remembered => {
                self.remember_keys(base, keys, asker.client, asker.generation);
            }
            // No client caches an error, such as BUSY.
            None if payload.starts_with(b"-") => {}
            _ => invalidate_read(base, asker, &request.body),
        }
    }

    /// What a script or transaction has read, ahead of its answer. The frame begins with its tag.
    pub(crate) fn handle_tracked(&mut self, base: &mut Base, mut body: Bytes) {
        let (Ok(tag), Ok(keys)) = (body.try_get_u64_le(), invalidated_keys(body)) else {
            return tracing::error!("a node sent malformed tracked keys");
        };
        let Some(Asker { client: index, generation, reply }) = base.upstream.note_tracked(tag)
        else {
            return;
        };
        let client = base.clients.of_generation(index, generation);
        if let Some(client) = client.filter(|client| client.tracking.is_some()) {
            client.tracked_reply = client.awaited_by_push(Some(reply), client.tracked_reply);
            self.remember_keys(base, keys, index, generation);
        }
    }

    fn remember_keys(
        &mut self,
        base: &mut Base,
        keys: impl IntoIterator<Item = Bytes>,
        index: ClientIndex,
        generation: u32,
    ) {
        for key in keys {
            self.remember(key, (index, generation));
        }
        while let Some((key, readers)) = self.take_surplus(base.config.client_bytes_max) {
            for (reader, _) in readers {
                invalidate(base, reader, std::slice::from_ref(&key), None);
            }
        }
    }

    /// Keys changed. The frame begins with the tag of the request that changed them, 0 for none.
    pub(crate) fn handle_invalidate(&mut self, base: &mut Base, mut body: Bytes) {
        if body.len() < 8 {
            return tracing::error!("a node sent a malformed invalidation");
        }
        let writer = base.upstream.asker_of_tag(body.get_u64_le());
        // Another client may have its place by now.
        let writer = writer.filter(|asker| base.clients.is_connected(*asker));
        let Ok(keys) = invalidated_keys(body) else {
            return tracing::error!("a node sent a malformed invalidation");
        };
        if keys.is_empty() {
            return self.flush(base);
        }
        // By prefix and not by client: those may be thousands, and what they hold counts only once it is their output.
        let mut broadcasts: BTreeMap<Bytes, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            if self.prefix_steps > PREFIX_STEPS_MAX {
                return self.flush(base);
            }
            for (prefix, _) in prefixes_of(&self.prefixes, &key, &mut self.prefix_steps) {
                broadcasts.entry(prefix.clone()).or_default().push(key.clone());
            }
            let readers = self.take(&key);
            for (reader, generation) in readers {
                let reads = base.clients.of_generation(reader, generation);
                if reads.is_some_and(|client| client.remembers_reads())
                    && !is_own_write(base, reader, writer)
                {
                    invalidate(base, reader, std::slice::from_ref(&key), writer);
                }
            }
        }
        for (prefix, keys) in broadcasts {
            for client in self.prefixes.get(&prefix).cloned().unwrap_or_default() {
                if !is_own_write(base, client, writer) {
                    invalidate(base, client, &keys, writer);
                }
            }
        }
    }

    /// Some invalidations may have been missed: every tracking client forgets everything.
    pub(crate) fn flush(&mut self, base: &mut Base) {
        self.keys = Aging::default();
        (self.items, self.bytes) = (0, 0);
        for index in self.clients.clone() {
            invalidate(base, index, &[], None);
        }
    }

    /// RESET, CLIENT TRACKING OFF, or the client is gone.
    pub(super) fn stop(
        &mut self,
        pubsub: &mut PubSub,
        index: ClientIndex,
        tracking: Option<Box<Tracking>>,
    ) {
        let Some(tracking) = tracking else { return };
        self.clients.remove(&index);
        for prefix in &tracking.prefixes {
            self.remove_prefix(pubsub, index, prefix);
        }
    }

    /// The client is gone. What one has read that only switches tracking off stays, as in Redis: it may switch it on again.
    pub(crate) fn end(
        &mut self,
        pubsub: &mut PubSub,
        index: ClientIndex,
        tracking: Option<Box<Tracking>>,
    ) {
        let was_last = tracking.is_some() && self.clients.len() == 1;
        self.stop(pubsub, index, tracking);
        if was_last {
            (self.keys, self.items, self.bytes) = Default::default();
        }
    }

    fn remove_prefix(&mut self, pubsub: &mut PubSub, index: ClientIndex, prefix: &Bytes) {
        if let Some(clients) = self.prefixes.get_mut(prefix) {
            clients.remove(&index);
            if clients.is_empty() {
                self.prefixes.remove(prefix);
            }
        }
        pubsub.remove(Topic::Prefix, prefix, index);
    }

    /// CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
    ///
    /// `vouched`: another worker has the client to which invalidations are redirected.
    pub(super) fn set_tracking(
        &mut self,
        base: &mut Base,
        pubsub: &mut PubSub,
        index: ClientIndex,
        request: &RawRequest,
        vouched: bool,
    ) -> Result<(), String> {
        let options = tracking_options(request)?;
        let redirect = options.redirect;
        if redirect != 0 && !vouched && base.clients.by_id(redirect).is_none() {
            return Err("ERR The client ID you want redirect to does not exist".to_owned());
        }
        match request.arg(2).to_ascii_lowercase().as_slice() {
            b"off" => {
                let old = base.clients.get_mut(index).and_then(|client| client.tracking.take());
                self.stop(pubsub, index, old);
                Ok(())
            }
            b"on" => self.start_tracking(base, pubsub, index, options),
            _ => Err(respond::SYNTAX.to_owned()),
        }
    }

    fn start_tracking(
        &mut self,
        base: &mut Base,
        pubsub: &mut PubSub,
        index: ClientIndex,
        options: Options,
    ) -> Result<(), String> {
        let Some(client) = base.clients.get_mut(index) else { return Ok(()) };
        let old = client.tracking.as_deref();
        if !options.broadcast && !options.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".to_owned());
        }
        if old.is_some_and(|old| (old.mode == Mode::Broadcast) != options.broadcast) {
            return Err(SWITCH_BROADCAST.to_owned());
        }
        if options.broadcast && (options.opt_in || options.opt_out) {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".to_owned());
        }
        if options.opt_in && options.opt_out {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".to_owned());
        }
        let switches = old.is_some_and(|old| {
            options.opt_in && old.mode == Mode::OptOut || options.opt_out && old.mode == Mode::OptIn
        });
        if switches {
            return Err(SWITCH_OPT.to_owned());
        }
        let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
        check_prefixes(&prefixes, &options.prefixes)?;
        let added = if options.broadcast && prefixes.is_empty() && options.prefixes.is_empty() {
            vec![Bytes::new()]
        } else {
            options.prefixes
        };
        let (held, names) = (old.map_or(0, Tracking::held_bytes), added.iter().map(|it| &**it));
        let _claim = pubsub.claim_room(held, Topic::Prefix, names).ok_or(room::NO_ROOM)?;
        prefixes.extend(added.iter().cloned());
        let mode = match (options.broadcast, options.opt_in, options.opt_out) {
            (true, ..) => Mode::Broadcast,
            (_, true, _) => Mode::OptIn,
            (_, _, true) => Mode::OptOut,
            _ => Mode::Default,
        };
        let generation = client.generation;
        client.tracking = Some(Box::new(Tracking {
            mode,
            prefixes_bytes: prefixes.iter().map(|it| room::bytes_of(it)).sum(),
            prefixes,
            no_loop: options.no_loop,
            told_before: None,
            redirect: options.redirect,
            broken: false,
            caching: false,
            caching_now: false,
        }));
        self.clients.insert(index);
        for prefix in added {
            pubsub.add(Topic::Prefix, &prefix, index, generation);
            self.prefixes.entry(prefix).or_default().insert(index);
        }
        // Ahead of the client's next read on every link.
        pubsub.register_changes(base);
        Ok(())
    }

    fn remember(&mut self, key: Bytes, reader: (ClientIndex, u32)) {
        let len = key.len();
        let readers = self.keys.touch(key);
        if readers.is_empty() {
            self.bytes += len;
        }
        // One of another generation has left.
        match readers.binary_search_by_key(&reader.0, |known| known.0) {
            Ok(at) => readers[at] = reader,
            Err(at) => {
                readers.insert(at, reader);
                self.items += 1;
            }
        }
    }

    /// Who has read the key; they are forgotten.
    fn take(&mut self, key: &Bytes) -> Readers {
        let readers = self.keys.remove(key).unwrap_or_default();
        if !readers.is_empty() {
            self.bytes -= key.len();
            self.items -= readers.len();
        }
        readers
    }

    /// Makes room when there are too many keys.
    fn take_surplus(&mut self, memory_max: usize) -> Option<(Bytes, Readers)> {
        let memory = self.bytes + self.keys.len() * KEY_BYTES + self.items * READER_BYTES;
        let fits = memory <= memory_max;
        if fits && self.keys.len() <= KEYS_MAX && self.bytes <= KEYS_BYTES_MAX {
            return None;
        }
        let (key, readers) = self.keys.pop_old()?;
        self.bytes -= key.len();
        self.items -= readers.len();
        Some((key, readers))
    }
}

impl Client {
    /// As CLIENT GETREDIR: -1 without tracking, 0 without redirection, or the other client's id.
    pub(crate) fn redirection(&self) -> i64 {
        self.tracking.as_deref().map_or(-1, |tracking| tracking.redirect as i64)
    }

    /// Is it told of changes of what it has read?
    fn remembers_reads(&self) -> bool {
        self.tracking.as_deref().is_some_and(|tracking| tracking.mode != Mode::Broadcast)
    }

    /// A command begins, or one that had to wait begins again: what CLIENT CACHING said is about this one.
    pub(crate) fn begin_tracked_command(&mut self) {
        if let Some(tracking) = &mut self.tracking
            && self.transaction.is_none()
        {
            tracking.caching_now = tracking.caching;
        }
    }

    /// One that is not CLIENT is sent, answered or refused.
    pub(crate) fn end_tracked_command(&mut self) {
        if let Some(tracking) = &mut self.tracking
            && self.transaction.is_none()
        {
            tracking.caching = false;
        }
    }
}

/// The flag of a read whose keys are to be remembered for the client.
pub(super) fn tracking_flag(base: &Base, index: ClientIndex, spec: &CommandSpec) -> u8 {
    if spec.is_readonly() && tracks_now(base, index) { flags::TRACK } else { 0 }
}

/// Are the keys of the client's present command to be remembered?
pub(super) fn tracks_now(base: &Base, index: ClientIndex) -> bool {
    let tracking = base.clients.get(index).and_then(|client| client.tracking.as_deref());
    tracking.is_some_and(|tracking| match tracking.mode {
        Mode::Default => true,
        Mode::OptIn => tracking.caching_now,
        Mode::OptOut => !tracking.caching_now,
        Mode::Broadcast => false,
    })
}

/// Whether the present primary has named the keys behind an answer. Nobody watches over those of a cached reply.
pub(crate) fn is_tracked_by_primary(base: &Base, request: &Request) -> bool {
    request.is_tracked && base.upstream.is_answered_by_primary(request.shard)
}

/// Whether a reply may be older than what a broadcasting client has been told, if it did not come on the link and in the
/// order of those invalidations.
pub(crate) fn is_overtaken(base: &Base, Asker { client, reply, .. }: Asker) -> bool {
    let tracking = base.clients.get(client).and_then(|client| client.tracking.as_deref());
    let told = tracking.filter(|it| it.mode == Mode::Broadcast).and_then(|it| it.told_before);
    told.is_some_and(|next| next.wrapping_sub(reply).cast_signed() > 0)
}

/// A reply was made of keys read earlier: the client may not keep them.
pub(super) fn invalidate_read(base: &mut Base, asker: Asker, raw: &Bytes) {
    let Some(client) = base.clients.get(asker.client) else { return };
    let Some(mut keys) = keys_of(raw) else {
        return invalidate(base, asker.client, &[], Some(asker));
    };
    if let Some(tracking) = client.tracking.as_deref().filter(|it| it.mode == Mode::Broadcast) {
        // Its prefixes do not overlap: only the last one before a key can be that key's.
        let last = |key: &Bytes| tracking.prefixes.range::<Bytes, _>(..=key).next_back();
        keys.retain(|key| last(key).is_some_and(|prefix| key.starts_with(prefix)));
    }
    if !keys.is_empty() {
        invalidate(base, asker.client, &keys, Some(asker));
    }
}

/// The same for the command with which `raw` begins, if that reads; its length.
pub(crate) fn invalidate_if_read(base: &mut Base, asker: Asker, raw: &Bytes) -> Option<usize> {
    let mut args = SmallVec::<&[u8], 8>::new();
    let len = parse_array(raw, &mut args).ok()?;
    let (_, args) = split_caller(&args);
    let spec = command::resolve(args.first()?, args.get(1).copied());
    if spec.is_ok_and(|spec| spec.is_readonly() || super::is_script(spec)) {
        invalidate_read(base, asker, &raw.slice(..len));
    }
    Some(len)
}

/// The same for the commands of a transaction over shards. Which keys its scripts have read is not known here.
pub(crate) fn invalidate_commands(base: &mut Base, asker: Asker, commands: &[Bytes]) {
    let Some(client) = base.clients.get(asker.client) else { return };
    if !client.remembers_reads() && !is_overtaken(base, asker) {
        return;
    }
    for command in commands {
        let mut args = SmallVec::<&[u8], 8>::new();
        let spec = parse_array(command, &mut args)
            .ok()
            .and_then(|_| command::lookup(split_caller(&args).1.first()?));
        if spec.is_some_and(super::is_script) {
            return invalidate(base, asker.client, &[], Some(asker));
        }
        invalidate_if_read(base, asker, command);
    }
}

/// The same for a transaction; `body` is the record's.
pub(super) fn invalidate_exec_reads(base: &mut Base, index: ClientIndex, reply: u32, body: &Bytes) {
    let Some(client) = base.clients.get(index) else { return };
    let asker = Asker { client: index, generation: client.generation, reply };
    if !client.remembers_reads() && !is_overtaken(base, asker) {
        return;
    }
    let Some(watches) = body.first_chunk::<2>() else { return };
    let mut at = 2 + 12 * usize::from(u16::from_le_bytes(*watches)) + 4;
    while at < body.len()
        && let Some(len) = invalidate_if_read(base, asker, &body.slice(at..))
    {
        at += len;
    }
}

/// The client made the change itself and does not want to be told (NOLOOP).
fn is_own_write(base: &Base, index: ClientIndex, writer: Option<Asker>) -> bool {
    let tracking = base.clients.get(index).and_then(|client| client.tracking.as_deref());
    writer.is_some_and(|asker| asker.client == index)
        && tracking.is_some_and(|tracking| tracking.no_loop)
}

/// Tells a client (or the one it named) to forget keys; all of them if `keys` is empty. Who
/// changed them itself (`writer`) is told after the reply to its command.
fn invalidate(base: &mut Base, index: ClientIndex, keys: &[Bytes], writer: Option<Asker>) {
    let Some(client) = base.clients.get_mut(index) else { return };
    let next_reply = client.next_reply();
    let Some(tracking) = client.tracking.as_deref_mut() else { return };
    if writer.is_none_or(|asker| asker.client != index) {
        tracking.told_before = Some(next_reply);
    }
    let target = tracking.redirect;
    let is_broken = tracking.broken;
    if target == 0 {
        return tell_to_forget(base, index, false, keys, writer);
    }
    if let Some(target) = base.clients.by_id(target) {
        return tell_to_forget(base, target, true, keys, writer);
    }
    // Whether or not it leads to anything, a link's turn has to end in time.
    base.clients.pushes += 1;
    if !redirect::is_of_other_worker(base, target) || is_broken {
        return redirection_broke(base, index);
    }
    let Some(source) = base.clients.get(index).map(|client| client.id) else { return };
    base.clients.pushes += (PUSHES_PER_REDIRECT + keys.len()) as u64;
    let forget = Redirected::Forget { source, target, keys: keys.to_vec() };
    base.actions.push(Action::Redirect(forget));
}

/// The client to which a client's invalidations go is gone.
pub(super) fn redirection_broke(base: &mut Base, index: ClientIndex) {
    let Some(client) = base.clients.get_mut(index) else { return };
    let Some(tracking) = &mut client.tracking else { return };
    let known = std::mem::replace(&mut tracking.broken, true);
    let target = tracking.redirect;
    if client.resp3 && !known {
        let mut out = BytesMut::new();
        encode::push(&mut out, 2, true);
        encode::bulk(&mut out, b"tracking-redir-broken");
        encode::integer(&mut out, target as i64);
        client.push(&out);
        base.clients.mark(index);
    }
}

/// Tells a client to forget keys, which another one has read if it was redirected.
pub(super) fn tell_to_forget(
    base: &mut Base,
    target: ClientIndex,
    redirected: bool,
    keys: &[Bytes],
    writer: Option<Asker>,
) {
    let mut out = BytesMut::new();
    let Some(client) = base.clients.get_mut(target).filter(|client| !client.cut) else {
        return;
    };
    if client.resp3 {
        encode::push(&mut out, 2, true);
        encode::bulk(&mut out, b"invalidate");
    } else if redirected && client.is_subscriber() {
        encode::array(&mut out, 3);
        encode::bulk(&mut out, b"message");
        encode::bulk(&mut out, INVALIDATE_CHANNEL);
    } else {
        base.clients.pushes += 1;
        return;
    }
    if keys.is_empty() {
        encode::null_array(&mut out, client.resp3);
    } else {
        encode::array(&mut out, keys.len());
        keys.iter().for_each(|key| encode::bulk(&mut out, key));
    }
    let own = writer.filter(|asker| asker.client == target).map(|asker| asker.reply);
    let backlog = match client.awaited_by_push(own, client.tracked_reply) {
        Some(reply) => client.push_after(reply, &out),
        None => client.push(&out),
    };
    base.clients.pushed(target, backlog);
}

/// The client that CLIENT TRACKING wants to be told, if another worker has to say whether it is
/// there.
pub(super) fn redirect_elsewhere(base: &Base, request: &RawRequest) -> Option<u64> {
    let is = |at: usize, word: &str| {
        request.len() > at && request.arg(at).eq_ignore_ascii_case(word.as_bytes())
    };
    if !is(0, "client") || !is(1, "tracking") || !is(2, "on") {
        return None;
    }
    let target = tracking_options(request).ok()?.redirect;
    let elsewhere = target != 0 && redirect::is_of_other_worker(base, target);
    elsewhere.then_some(target)
}

fn tracking_options(request: &RawRequest) -> Result<Options, String> {
    let syntax = || respond::SYNTAX.to_owned();
    let mut options = Options::default();
    let mut args = request.iter().skip(3);
    while let Some(arg) = args.next() {
        match arg.to_ascii_lowercase().as_slice() {
            b"bcast" => options.broadcast = true,
            b"optin" => options.opt_in = true,
            b"optout" => options.opt_out = true,
            b"noloop" => options.no_loop = true,
            b"prefix" => {
                let prefix = args.next().ok_or_else(syntax)?;
                options.prefixes.push(Bytes::copy_from_slice(prefix));
            }
            b"redirect" => {
                let id = args.next().ok_or_else(syntax)?;
                if options.redirect != 0 {
                    let text = "ERR A client can only redirect to a single other client";
                    return Err(text.to_owned());
                }
                options.redirect =
                    super::local::number(id).ok_or_else(|| respond::NOT_AN_INTEGER.to_owned())?;
            }
            _ => return Err(syntax()),
        }
    }
    Ok(options)
}

/// The keys of a read, copied out of the buffer that it came in.
/// `None` for a script, which may read other keys than it declares.
fn keys_of(raw: &Bytes) -> Option<Vec<Bytes>> {
    let Ok(args) = Args::parse(raw) else { return Some(Vec::new()) };
    let request = RawRequest { raw: raw.clone(), args };
    let args: SmallVec<&[u8], 16> = request.iter().collect();
    let (_, args) = split_caller(&args);
    let Ok(spec) = command::resolve(args[0], args.get(1).copied()) else { return Some(Vec::new()) };
    if super::is_script(spec) {
        return None;
    }
    let positions = command::keys(spec, args);
    let positions = positions.iter().flat_map(|it| it.iter());
    Some(positions.map(|at| Bytes::copy_from_slice(args[at.index as usize])).collect())
}

// ---- the commands --------------------------------------------------------------------------------

const SWITCH_BROADCAST: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.";
const SWITCH_OPT: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.";

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct Options {
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    redirect: u64,
    prefixes: Vec<Bytes>,
}

fn check_prefixes(old: &BTreeSet<Bytes>, new: &[Bytes]) -> Result<(), String> {
    let bytes: usize = old.iter().chain(new).map(Bytes::len).sum();
    if old.len() + new.len() > PREFIXES_MAX || bytes > PREFIXES_BYTES_MAX {
        return Err(format!(
            "ERR a client has at most {PREFIXES_MAX} prefixes, of {PREFIXES_BYTES_MAX} bytes"
        ));
    }
    let overlap = |a: &Bytes, b: &Bytes| a.starts_with(b) || b.starts_with(a);
    let text = |a: &Bytes, what: &str, b: &Bytes| {
        let (a, b) = (String::from_utf8_lossy(a), String::from_utf8_lossy(b));
        format!(
            "ERR Prefix '{a}' overlaps with {what} prefix '{b}'. Prefixes for a single client must not overlap."
        )
    };
    for (at, prefix) in new.iter().enumerate() {
        if let Some(existing) = old.iter().find(|existing| overlap(prefix, existing)) {
            return Err(text(prefix, "an existing", existing));
        }
        if let Some(other) = new[at + 1..].iter().find(|other| overlap(prefix, other)) {
            return Err(text(prefix, "another provided", other));
        }
    }
    Ok(())
}

/// CLIENT CACHING YES|NO
pub(crate) fn caching(
    base: &mut Base,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let tracking = base.clients.get_mut(index).and_then(|client| client.tracking.as_deref_mut());
    let Some(tracking) = tracking else {
        return encode::error(
            out,
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    let error = match (request.arg(2).to_ascii_lowercase().as_slice(), tracking.mode) {
        (b"yes", Mode::OptIn) | (b"no", Mode::OptOut) => {
            tracking.caching = true;
            return encode::ok(out);
        }
        (b"yes", _) => {
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        }
        (b"no", _) => {
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
        }
        _ => respond::SYNTAX,
    };
    encode::error(out, error);
}

/// CLIENT GETREDIR
pub(crate) fn redirection(base: &Base, index: ClientIndex, out: &mut BytesMut) {
    encode::integer(out, base.clients.get(index).map_or(-1, Client::redirection));
}

/// CLIENT TRACKINGINFO
pub(crate) fn tracking_info(base: &Base, index: ClientIndex, out: &mut BytesMut) {
    let Some(client) = base.clients.get(index) else { return };
    let resp3 = client.resp3;
    let tracking = client.tracking.as_deref();
    let mut words: Vec<&str> = Vec::new();
    let cached = tracking.is_some_and(|tracking| tracking.caching);
    match tracking.map(|tracking| tracking.mode) {
        None => words.push("off"),
        Some(Mode::Default) => words.push("on"),
        Some(Mode::Broadcast) => words.extend(["on", "bcast"]),
        Some(Mode::OptIn) => words.extend(["on", "optin"]),
        Some(Mode::OptOut) => words.extend(["on", "optout"]),
    }
    match tracking.map(|tracking| tracking.mode) {
        Some(Mode::OptIn) if cached => words.push("caching-yes"),
        Some(Mode::OptOut) if cached => words.push("caching-no"),
        _ => {}
    }
    if tracking.is_some_and(|tracking| tracking.no_loop) {
        words.push("noloop");
    }
    if tracking.is_some_and(|tracking| tracking.broken) {
        words.push("broken_redirect");
    }
    encode::map(out, 3, resp3);
    encode::bulk(out, b"flags");
    encode::set(out, words.len(), resp3);
    words.iter().for_each(|word| encode::bulk(out, word.as_bytes()));
    encode::bulk(out, b"redirect");
    encode::integer(out, tracking.map_or(-1, |tracking| tracking.redirect as i64));
    encode::bulk(out, b"prefixes");
    let prefixes = tracking.map(|tracking| &tracking.prefixes);
    encode::array(out, prefixes.map_or(0, BTreeSet::len));
    prefixes.into_iter().flatten().for_each(|prefix| encode::bulk(out, prefix));
}

#[cfg(test)]
impl TrackingTable {
    pub(crate) fn set_prefix_steps(&mut self, steps: usize) {
        self.prefix_steps = steps;
    }
}
