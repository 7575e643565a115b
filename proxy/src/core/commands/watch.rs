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

/// Watched keys of a client; the record counts them in 16 bits.
const WATCHES_MAX: usize = u16::MAX as usize;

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
            Route::Unserved => return self.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            _ => return self.reject(index, resolved.index, respond::CROSSSLOT),
        };
        let Some(client) = self.clients.get(index) else { return };
        let watched = client.watches.as_deref();
        let too_many = watched.map_or(0, |w| w.list.len()) + request.len() > WATCHES_MAX;
        if too_many || watched.is_some_and(|watches| watches.shard != shard) {
            return self.reject(index, resolved.index, respond::CROSSSLOT);
        }
        let mut keys = BytesMut::with_capacity(request.raw.len());
        encode::array(&mut keys, request.len() - 1);
        for key in request.iter().skip(1) {
            encode::bulk(&mut keys, key);
        }
        let kind = Kind::Read(ReadOp::WatchVersions);
        let body = keys.freeze();
        if let Some((reply, _)) = self.submit_for(index, resolved.index, kind, shard, slot, body, 0)
            && let Some(client) = self.clients.get_mut(index)
        {
            // EXEC must have the versions when it leaves.
            client.stall = Stall::Reply(reply);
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
                Box::new(Watches { shard, slot, list: Vec::new(), slots: Vec::new() })
            });
            let mut keys = smallvec::SmallVec::new();
            if parse_array(&request.body, &mut keys).is_ok() {
                let rules = &self.settings.colocation_rules;
                watches.slots.extend(keys.iter().map(|key| rules.slot_of(db, key)));
            }
            if watches.shard != shard {
                client.watch_broken = true;
            } else {
                while payload.len() >= 12 {
                    let (index, version) = (payload.get_u32_le(), payload.get_u64_le());
                    watches.list.push(Watch { index, version });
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
        self.watch_broken = false;
    }
}
