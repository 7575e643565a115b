//! Where a command goes: the shard of its keys.

use super::local::{Handler, debug_object};
use super::{Locator, Resolved, WorkerCore, respond, stats};
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{
    Asker, Draft, Handle, Kind, Owner, READ_COMMAND, WRITE_COMMAND, is_single_key,
};
use bytes::Bytes;
use holdfast_proto::command::{self, CommandSpec, flag};
use holdfast_proto::frame::flags;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;

/// Where a command with keys goes.
pub(crate) enum Route {
    /// All keys are on this shard, the first one in this slot, whose lane the command uses.
    One { shard: ShardIndex, slot: Slot },
    /// The keys are on several shards, or may be.
    Many,
    /// The command names no key.
    Keyless,
    /// No shard serves the slot.
    Unserved,
    /// The keys cannot be told from the arguments.
    Invalid,
}

/// With its headers a longer one would break the link that all clients share.
pub(super) const BODY_BYTES_MAX: usize = holdfast_proto::frame::FRAME_LEN_MAX - 1024;

impl WorkerCore {
    /// A data command: to the shard of its keys, or Redis's error.
    pub(crate) fn route_data(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let db = self.db_of(index);
        match self.route(db, resolved.spec, &request) {
            Route::One { shard, slot } => self.forward(index, resolved, request, shard, slot),
            Route::Keyless => match self.upstream.map().serving_shards().first().copied() {
                Some(shard) => {
                    let slot = self.upstream.map().keyless_slot(shard);
                    self.forward(index, resolved, request, shard, slot);
                }
                None => self.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            },
            Route::Many if self.reads_snapshot(resolved, &request) => {
                self.route_snapshot(index, resolved, request);
            }
            Route::Many => {
                let body = request.raw.clone();
                self.route_across(index, resolved, request, body);
            }
            Route::Unserved => self.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            // The shard words the error.
            Route::Invalid => match self.upstream.map().serving_shards().first().copied() {
                Some(shard) => {
                    let slot = self.upstream.map().keyless_slot(shard);
                    self.forward(index, resolved, request, shard, slot);
                }
                None => self.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            },
        }
    }

    /// The database that a client's next command is for, also inside MULTI.
    pub(crate) fn db_of(&self, index: ClientIndex) -> u16 {
        let Some(client) = self.clients.get(index) else { return 0 };
        client.transaction.as_ref().and_then(|t| t.selected()).unwrap_or(client.db)
    }

    /// DEBUG OBJECT: the shard of the key answers.
    pub(super) fn ask_about_key(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let db = self.db_of(index);
        let key = debug_object(&request).unwrap_or_default();
        match self.route_slot(self.settings.colocation_rules.slot_of(db, key)) {
            Route::One { shard, slot } => self.forward(index, resolved, request, shard, slot),
            _ => self.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
        }
    }

    /// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT: the node that has the slot answers.
    pub(super) fn ask_slot(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        match self.place_of_slot(&request) {
            Ok((shard, slot)) => self.forward(index, resolved, request, shard, slot),
            Err(text) => self.reject(index, resolved.index, text),
        }
    }

    /// The slot that such a command names, and its shard.
    pub(super) fn place_of_slot(
        &self,
        request: &RawRequest,
    ) -> Result<(ShardIndex, Slot), &'static str> {
        let slot = std::str::from_utf8(request.arg(2)).ok().and_then(|text| text.parse().ok());
        let slot = slot.and_then(Slot::new).ok_or("ERR Invalid or out of range slot")?;
        let count = || std::str::from_utf8(request.arg(3)).ok()?.parse::<i32>().ok();
        if request.len() == 4 && count().is_none_or(|count| count < 0) {
            return Err("ERR Invalid slot or number of keys");
        }
        let shard = self.upstream.map().shard_of(slot).ok_or(respond::SLOT_NOT_SERVED)?;
        Ok((shard, slot))
    }

    /// Where the keys of a command live.
    pub(crate) fn route(&self, db: u16, spec: &'static CommandSpec, request: &RawRequest) -> Route {
        let is_plain = spec.first_key == 1
            && spec.last_key == 1
            && !spec.flags.has(flag::MOVABLEKEYS)
            && (self.settings.colocation_rules.is_empty() || spec.name != "move");
        if is_plain {
            return self.route_slot(self.settings.colocation_rules.slot_of(db, request.arg(1)));
        }
        let args: SmallVec<&[u8], 16> = request.iter().collect();
        self.locator().route(db, spec, &args)
    }

    pub(super) fn locator(&self) -> Locator<'_> {
        Locator { rules: &self.settings.colocation_rules, map: self.upstream.map() }
    }

    /// The slot of a command with one key; `None` if it may touch several slots.
    pub(crate) fn single_key_slot(
        &self,
        index: ClientIndex,
        resolved: &Resolved,
        request: &RawRequest,
    ) -> Option<Slot> {
        let single = matches!(resolved.handler, Handler::Data) && is_single_key(resolved.spec);
        single.then(|| self.settings.colocation_rules.slot_of(self.db_of(index), request.arg(1)))
    }

    fn route_slot(&self, slot: Slot) -> Route {
        self.locator().route_slot(slot)
    }

    /// Sends a client's command to a shard as it came.
    pub(crate) fn forward(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
        shard: ShardIndex,
        slot: Slot,
    ) {
        if self.upstream.has_no_room(shard) {
            return self.park_for_shard(index, shard, request);
        }
        self.sample(resolved.spec, &request);
        let single = is_single_key(resolved.spec);
        if !single {
            self.take_census(index, resolved.spec, &request, false);
        }
        let write = is_logged(resolved.spec, &request);
        let may_block = write && resolved.spec.is_blocking();
        if may_block && !self.upstream.may_wait(shard, request.raw.len()) {
            return self.reject(index, resolved.index, "OOM too many long commands are waiting");
        }
        let kind = if write { WRITE_COMMAND } else { READ_COMMAND };
        let track = self.tracking_flag(index, resolved.spec);
        let Some((number, handle)) =
            self.submit_for(index, resolved.index, kind, shard, slot, request.raw, track)
        else {
            return;
        };
        if !write && let Some(client) = self.clients.get_mut(index) {
            client.remember_read(single.then_some(slot), number);
        }
        if may_block && let Some(client) = self.clients.get_mut(index) {
            client.stall = Stall::Reply(number);
            client.blocked = Some(handle);
        }
    }

    /// Submits a request whose answer is the client's next reply; returns the reply's number.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn submit_for(
        &mut self,
        index: ClientIndex,
        command: u16,
        kind: Kind,
        shard: ShardIndex,
        slot: Slot,
        body: Bytes,
        extra_flags: u8,
    ) -> Option<(u32, Handle)> {
        if body.len() > BODY_BYTES_MAX {
            self.reject(index, command, "ERR the command is too long");
            return None;
        }
        if self.is_overdue(index, shard) {
            self.reject(index, command, respond::SHARD_DOWN);
            return None;
        }
        self.stats.commands += 1;
        let client = self.clients.get_mut(index)?;
        let is_first_read = kind == READ_COMMAND && client.outstanding() == 0;
        let extra_flags = extra_flags | if is_first_read { flags::FIRST } else { 0 };
        let reply = client.expect_reply();
        let owner = Owner::Client(Asker { client: index, generation: client.generation, reply });
        let depends_on = client.last_write(shard);
        let flags = client.frame_flags(self.settings.compatibility) | extra_flags;
        let db = client.db;
        let handle = self.upstream.submit(Draft {
            owner,
            kind,
            flags,
            db,
            slot,
            shard,
            depends_on,
            command,
            body,
        });
        if matches!(kind, Kind::Write(_))
            && let Some(client) = self.clients.get_mut(index)
        {
            client.remember_write(shard, handle);
        }
        Some((reply, handle))
    }

    /// Keeps a request until its shard has room for it, or until the hold deadline.
    pub(crate) fn park_for_shard(
        &mut self,
        index: ClientIndex,
        shard: ShardIndex,
        request: RawRequest,
    ) {
        if self.is_overdue(index, shard) {
            let command = command::lookup(request.arg(0)).map_or(stats::NO_COMMAND, |s| s.index);
            return self.reject(index, command, respond::SHARD_DOWN);
        }
        self.clients.park(index, request, Stall::Shard);
        let now_us = self.now_us;
        if let Some(client) = self.clients.get_mut(index) {
            let since_us = *client.held_since_us.get_or_insert(now_us);
            self.upstream.wait_for_room(shard, (index, client.generation), since_us);
        }
    }

    /// Has the client waited long enough for this shard, be it with earlier requests?
    pub(super) fn is_overdue(&self, index: ClientIndex, shard: ShardIndex) -> bool {
        let since_us = self.clients.get(index).and_then(|client| client.held_since_us);
        since_us.is_some_and(|since_us| self.upstream.is_overdue(shard, since_us))
    }
}

/// `#!lua flags=no-writes` …
pub(super) fn declares_no_writes(body: &[u8]) -> bool {
    let line = body.split(|&c| c == b'\n').next().unwrap_or_default();
    let flags = line.split(|&c| c == b' ').find_map(|word| word.strip_prefix(b"flags="));
    line.starts_with(b"#!")
        && flags.is_some_and(|flags| flags.split(|&c| c == b',').any(|flag| flag == b"no-writes"))
}

/// Goes through the log: it writes, or it may have to wait for a write.
pub(crate) fn is_logged(spec: &'static CommandSpec, request: &RawRequest) -> bool {
    spec.is_logged() || command::may_wait(spec, request.iter())
}
