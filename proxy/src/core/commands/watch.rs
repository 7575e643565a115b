//! WATCH reads the versions of its keys from their shard; EXEC carries them along and the shard
//! compares when it applies the record. So no node keeps state for a connection, and a transaction
//! survives a failover like any other write.

use super::{Resolved, transaction};
use crate::core::base::Base;
use crate::core::clients::{Client, ReplyMode, Stall};
use crate::core::index::ClientIndex;
use crate::core::respond;
use crate::core::stats::NO_COMMAND;
use crate::core::upstream::{Kind, Request};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_proto::frame::{ReadOp, Watch};
use holdfast_proto::resp::{Args, RawRequest, encode, parse_array};

/// Watched keys of a client; the record counts them in 16 bits.
const WATCHES_MAX: usize = u16::MAX as usize;
const TOO_MANY: &str = "ERR a connection can watch at most 65534 keys";
const BEYOND: &str = "EXECABORT Transaction discarded because of: over 65534 keys are watched";

/// Why not all that a client has watched can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unguarded {
    /// Keys have moved, or their shard did not answer.
    Lost,
    /// They are too many.
    Beyond,
}

pub(super) fn handle_watch(
    base: &mut Base,
    index: ClientIndex,
    resolved: Resolved,
    request: RawRequest,
) {
    let Some(client) = base.clients.get_mut(index) else { return };
    if client.transaction.is_some() {
        return transaction::refuse_nested(base, index, "watch", respond::WATCH_INSIDE_MULTI);
    }
    if request.len() > WATCHES_MAX {
        lose_watches(base, index, Unguarded::Beyond);
        return base.reject(index, resolved.index, TOO_MANY);
    }
    let watched = base.clients.get(index).and_then(|client| client.watches.as_deref());
    // The earlier ones may only be forgotten, on a connection of a pool. To refuse this one would leave them there for good.
    if watched.is_some_and(|it| it.versions.len() + request.len() > WATCHES_MAX) {
        lose_watches(base, index, Unguarded::Beyond);
    }
    let (db, rules, map) =
        (base.db_of(index), &base.settings.colocation_rules, base.upstream.map());
    let slot = rules.slot_of(db, request.arg(1));
    let Some(shard) = map.shard_of(slot) else {
        lose_watches(base, index, Unguarded::Lost);
        return base.reject(index, resolved.index, respond::SLOT_NOT_SERVED);
    };
    let is_here = |key: &&[u8]| map.shard_of(rules.slot_of(db, key)) == Some(shard);
    let (keys, others): (Vec<_>, Vec<_>) = request.iter().skip(1).partition(is_here);
    // One shard after the other: the command comes again with the other keys, and only the last time has a reply.
    let rest = (!others.is_empty()).then(|| array(&[&[request.arg(0)], &others[..]].concat()));
    let rest = rest.and_then(|raw| Some(RawRequest { args: Args::parse(&raw).ok()?, raw }));
    let Some(client) = base.clients.get_mut(index) else { return };
    let (mode, mut command) = (client.reply_mode, resolved.index);
    if rest.is_some() {
        (client.reply_mode, command) = (ReplyMode::Off, NO_COMMAND);
    }
    let kind = Kind::Read(ReadOp::WatchVersions);
    let sent = base.submit_for(index, command, kind, shard, slot, array(&keys), 0);
    let Some(client) = base.clients.get_mut(index) else { return };
    client.reply_mode = mode;
    // EXEC must have the versions when it leaves.
    match (sent, rest) {
        (Some((reply, _)), Some(rest)) => base.clients.park(index, rest, Stall::Reply(reply)),
        (Some((reply, _)), None) => client.stall = Stall::Reply(reply),
        (None, rest) => {
            client.lose_watches(Unguarded::Lost);
            if rest.is_some() {
                base.reply_error(index, respond::SHARD_DOWN);
            }
        }
    }
}

/// A client that pipelines may not look at the reply to its WATCH, which in Redis does not fail.
pub(crate) fn lose_watches(base: &mut Base, index: ClientIndex, why: Unguarded) {
    if let Some(client) = base.clients.get_mut(index) {
        client.lose_watches(why);
    }
}

/// The versions that WATCH asked for.
pub(crate) fn take_watches(
    base: &mut Base,
    index: ClientIndex,
    request: &Request,
    mut payload: &[u8],
) {
    let Request { shard, db, .. } = *request;
    if let Some(client) = base.clients.get_mut(index) {
        let watches = client.watches.get_or_insert_default();
        let mut keys = smallvec::SmallVec::new();
        let slots = parse_array(&request.body, &mut keys).map_or(&[][..], |_| &keys).iter();
        let mut slots = slots.map(|key| base.settings.colocation_rules.slot_of(db, key));
        if slots.all(|slot| *watches.slots.entry(slot).or_insert(shard) == shard) {
            while payload.len() >= 12 {
                let (index, version) = (payload.get_u32_le(), payload.get_u64_le());
                watches.add(shard, Watch { index, version });
            }
        } else {
            client.lose_watches(Unguarded::Lost);
        }
    }
    base.clients.weigh(index);
}

pub(super) fn handle_unwatch(base: &mut Base, index: ClientIndex) {
    if let Some(client) = base.clients.get_mut(index) {
        client.forget_watches();
    }
    base.reply_with(index, encode::ok);
}

fn array(words: &[&[u8]]) -> Bytes {
    let mut out = BytesMut::new();
    encode::command(&mut out, words.iter().copied());
    out.freeze()
}

impl Client {
    pub(crate) fn forget_watches(&mut self) {
        self.watches = None;
        self.unguarded = None;
    }

    pub(crate) fn lose_watches(&mut self, why: Unguarded) {
        self.watches = None;
        self.unguarded = self.unguarded.max(Some(why));
    }

    /// For an EXEC, which must fail if this is something: with that error, or else like one whose keys have changed.
    pub(crate) fn take_unguarded(&mut self) -> Option<Option<&'static str>> {
        let why = self.unguarded.take();
        let is_beyond = why == Some(Unguarded::Beyond);
        // A second try begins without forgotten watches. If it fails alike, all further ones would.
        let is_again = std::mem::replace(&mut self.watched_beyond, is_beyond) && is_beyond;
        why.map(|_| is_again.then_some(BEYOND))
    }
}
