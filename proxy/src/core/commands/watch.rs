//! WATCH reads the versions of its keys from their shard; EXEC carries them along and the shard
//! compares when it applies the record. So no node keeps state for a connection, and a transaction
//! survives a failover like any other write.

use super::Resolved;
use super::routing::Route;
use crate::core::clients::{Client, Stall, Watches};
use crate::core::index::ClientIndex;
use crate::core::upstream::{Kind, Request};
use crate::core::{WorkerCore, respond};
use bytes::{Buf, BytesMut};
use holdfast_proto::frame::{ReadOp, Watch};
use holdfast_proto::resp::{RawRequest, encode, parse_array};
use std::collections::{BTreeMap, BTreeSet};

/// Watched keys of a client; the record counts them in 16 bits.
const WATCHES_MAX: usize = u16::MAX as usize;
const TOO_MANY: &str = "ERR a connection can watch at most 65534 keys";
const BEYOND: &str = "EXECABORT Transaction discarded because of: the watched keys are on several shards, or over 65534";

/// Why not all that a client has watched can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unguarded {
    /// Keys have moved, or their shard did not answer.
    Lost,
    /// They are too many, or on several shards.
    Beyond,
}

impl WorkerCore {
    pub(crate) fn handle_watch(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let Some(client) = self.clients.get_mut(index) else { return };
        if client.transaction.is_some() {
            return self.refuse_nested(index, "watch", respond::WATCH_INSIDE_MULTI);
        }
        let db = self.db_of(index);
        let (shard, slot) = match self.route(db, resolved.spec, &request) {
            Route::One { shard, slot } => (shard, slot),
            Route::Unserved => {
                self.lose_watches(index, Unguarded::Lost);
                return self.reject(index, resolved.index, respond::SLOT_NOT_SERVED);
            }
            _ => {
                self.lose_watches(index, Unguarded::Beyond);
                return self.reject(index, resolved.index, respond::CROSSSLOT);
            }
        };
        if request.len() > WATCHES_MAX {
            self.lose_watches(index, Unguarded::Beyond);
            return self.reject(index, resolved.index, TOO_MANY);
        }
        let watched = self.clients.get(index).and_then(|client| client.watches.as_deref());
        // The earlier ones may only be forgotten, on a connection of a pool. To refuse this one would leave them there for good.
        if watched
            .is_some_and(|it| it.shard != shard || it.versions.len() + request.len() > WATCHES_MAX)
        {
            self.lose_watches(index, Unguarded::Beyond);
        }
        let mut keys = BytesMut::with_capacity(request.raw.len());
        encode::array(&mut keys, request.len() - 1);
        for key in request.iter().skip(1) {
            encode::bulk(&mut keys, key);
        }
        let kind = Kind::Read(ReadOp::WatchVersions);
        let body = keys.freeze();
        let Some((reply, _)) = self.submit_for(index, resolved.index, kind, shard, slot, body, 0)
        else {
            return self.lose_watches(index, Unguarded::Lost);
        };
        if let Some(client) = self.clients.get_mut(index) {
            // EXEC must have the versions when it leaves.
            client.stall = Stall::Reply(reply);
        }
    }

    /// A client that pipelines may not look at the reply to its WATCH, which in Redis does not fail.
    pub(crate) fn lose_watches(&mut self, index: ClientIndex, why: Unguarded) {
        if let Some(client) = self.clients.get_mut(index) {
            client.lose_watches(why);
        }
    }

    /// The versions that WATCH asked for.
    pub(crate) fn take_watches(
        &mut self,
        index: ClientIndex,
        request: &Request,
        mut payload: &[u8],
    ) {
        let Request { shard, slot, db, .. } = *request;
        if let Some(client) = self.clients.get_mut(index) {
            let watches = client.watches.get_or_insert_with(|| {
                Box::new(Watches { shard, slot, versions: BTreeMap::new(), slots: BTreeSet::new() })
            });
            let mut keys = smallvec::SmallVec::new();
            if parse_array(&request.body, &mut keys).is_ok() {
                let rules = &self.settings.colocation_rules;
                watches.slots.extend(keys.iter().map(|key| rules.slot_of(db, key)));
            }
            if watches.shard != shard {
                client.lose_watches(Unguarded::Lost);
            } else {
                while payload.len() >= 12 {
                    let (index, version) = (payload.get_u32_le(), payload.get_u64_le());
                    watches.add(Watch { index, version });
                }
            }
        }
        self.clients.weigh(index);
    }

    pub(crate) fn handle_unwatch(&mut self, index: ClientIndex) {
        if let Some(client) = self.clients.get_mut(index) {
            client.forget_watches();
        }
        self.reply_with(index, encode::ok);
    }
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
