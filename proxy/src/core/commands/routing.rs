//! Where a command goes: to the shard of its keys, or to the part that takes it to several.

use super::local::{Handler, debug_object, pubsub_help};
use super::pubsub::PushCommand;
use super::scatter::{self, Spread, TOO_LONG_FOR_ALL};
use super::script::spread_of_cache;
use super::{Resolved, scan, snapshot_read, tracking};
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{READ_COMMAND, WRITE_COMMAND, is_single_key};
use crate::core::{WorkerCore, respond};
use bytes::BytesMut;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::resp::RawRequest;
use holdfast_proto::slot::Slot;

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

impl WorkerCore {
    /// A data command: to the shard of its keys, or Redis's error.
    pub(super) fn route_data(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let base = &mut self.base;
        let db = base.db_of(index);
        match base.route(db, resolved.spec, &request) {
            Route::One { shard, slot } => self.forward(index, resolved, request, shard, slot),
            Route::Keyless => match base.upstream.map().serving_shards().first().copied() {
                Some(shard) => {
                    let slot = base.upstream.map().keyless_slot(shard);
                    self.forward(index, resolved, request, shard, slot);
                }
                None => base.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            },
            Route::Many if snapshot_read::reads_snapshot(resolved, &request) => {
                self.snapshot_reads.route(base, &mut self.census, index, resolved, request);
            }
            Route::Many => {
                let body = request.raw.clone();
                self.cross_shard.route_across(
                    base,
                    &mut self.census,
                    index,
                    resolved,
                    request,
                    body,
                );
            }
            Route::Unserved => base.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            // The shard words the error.
            Route::Invalid => match base.upstream.map().serving_shards().first().copied() {
                Some(shard) => {
                    let slot = base.upstream.map().keyless_slot(shard);
                    self.forward(index, resolved, request, shard, slot);
                }
                None => base.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
            },
        }
    }

    /// DEBUG OBJECT: the shard of the key answers.
    pub(super) fn ask_about_key(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let base = &mut self.base;
        let db = base.db_of(index);
        let key = debug_object(&request).unwrap_or_default();
        match base.locator().route_slot(base.settings.colocation_rules.slot_of(db, key)) {
            Route::One { shard, slot } => self.forward(index, resolved, request, shard, slot),
            _ => base.reject(index, resolved.index, respond::SLOT_NOT_SERVED),
        }
    }

    /// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT: the node that has the slot answers.
    pub(super) fn ask_slot(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        match place_of_slot(&self.base, &request) {
            Ok((shard, slot)) => self.forward(index, resolved, request, shard, slot),
            Err(text) => self.base.reject(index, resolved.index, text),
        }
    }

    /// Sends a client's command to a shard as it came.
    fn forward(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
        shard: ShardIndex,
        slot: Slot,
    ) {
        let base = &mut self.base;
        if base.upstream.has_no_room(shard) {
            return base.park_for_shard(index, shard, request);
        }
        self.census.sample(base, resolved.spec, &request);
        let single = is_single_key(resolved.spec);
        if !single {
            self.census.count(base, index, resolved.spec, &request, false);
        }
        let write = is_logged(resolved.spec, &request);
        let may_block = write && resolved.spec.is_blocking();
        if may_block && !base.upstream.may_wait(shard, request.raw.len()) {
            return base.reject(index, resolved.index, "OOM too many long commands are waiting");
        }
        let kind = if write { WRITE_COMMAND } else { READ_COMMAND };
        let track = tracking::tracking_flag(base, index, resolved.spec);
        let Some((number, handle)) =
            base.submit_for(index, resolved.index, kind, shard, slot, request.raw, track)
        else {
            return;
        };
        if !write && let Some(client) = base.clients.get_mut(index) {
            client.remember_read(single.then_some(slot), number);
        }
        if may_block && let Some(client) = base.clients.get_mut(index) {
            client.stall = Stall::Reply(number);
            client.blocked = Some(handle);
        }
    }

    pub(super) fn route_spread(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        spread: Spread,
        request: RawRequest,
    ) {
        let base = &mut self.base;
        let continues = || spread == Spread::Scan && scan::is_by_slot(&request);
        if !base.upstream.map().has_several_shards() && !continues() {
            return self.route_data(index, resolved, request);
        }
        if spread == Spread::Pairs && request.len().is_multiple_of(2) {
            let text = holdfast_proto::command::arity_error(resolved.spec);
            return base.reject(index, resolved.index, &text);
        }
        let db = base.db_of(index);
        if spread.has_keys()
            && !self.snapshot_reads.has_group()
            && let Route::One { shard, slot } = base.route(db, resolved.spec, &request)
        {
            return self.forward(index, resolved, request, shard, slot);
        }
        if snapshot_read::reads_snapshot(resolved, &request) {
            return self.snapshot_reads.route(base, &mut self.census, index, resolved, request);
        }
        if scatter::writes_across(base, resolved) {
            if !spread.has_keys() && !scatter::fits_all_shards(base, index, resolved, &request) {
                return base.reject(index, resolved.index, TOO_LONG_FOR_ALL);
            }
            let body = request.raw.clone();
            return self.cross_shard.route_across(
                base,
                &mut self.census,
                index,
                resolved,
                request,
                body,
            );
        }
        self.scatters.begin(base, index, resolved, spread, request);
    }

    /// EVAL, EVALSHA, FCALL and their read-only forms.
    pub(super) fn handle_script(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let Some(request) = self.scripts.send_script(
            &mut self.base,
            &mut self.census,
            &mut self.habits,
            index,
            resolved,
            request,
        ) else {
            return;
        };
        let Some(client) = self.base.clients.get_mut(index) else { return };
        client.script_reply = Some(client.next_reply());
        let body = client.account.script_body(&request, None);
        self.cross_shard.route_across(
            &mut self.base,
            &mut self.census,
            index,
            resolved,
            request,
            body,
        );
    }

    /// SCRIPT and FUNCTION.
    pub(super) fn handle_script_cache(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        self.scripts.note_cache_command(resolved.spec, &request);
        // In a transaction no function runs, and any one shard can answer.
        if resolved.spec.name == "function|stats" {
            return self.route_spread(index, resolved, Spread::Kill, request);
        }
        match spread_of_cache(resolved.spec) {
            Some(spread) => self.route_spread(index, resolved, spread, request),
            // Every shard has the same.
            None => self.route_data(index, resolved, request),
        }
    }

    pub(super) fn handle_push_command(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        command: PushCommand,
        request: RawRequest,
    ) {
        match command {
            PushCommand::Subscription => {
                self.pubsub.handle_subscription(&mut self.base, index, resolved, request)
            }
            PushCommand::Publish { sharded } => {
                self.pubsub.publish(&mut self.base, index, resolved, sharded, request)
            }
            PushCommand::Introspect if request.arg(1).eq_ignore_ascii_case(b"help") => {
                let mut out = BytesMut::new();
                pubsub_help(self, index, &request, &mut out);
                self.base.reply_with(index, |reply| reply.extend_from_slice(&out));
            }
            PushCommand::Introspect => {
                // The client may have subscribed in the same breath.
                self.pubsub.register_changes(&mut self.base);
                self.route_data(index, resolved, request);
            }
        }
    }
}

/// The slot that such a command names, and its shard.
pub(super) fn place_of_slot(
    base: &Base,
    request: &RawRequest,
) -> Result<(ShardIndex, Slot), &'static str> {
    let slot = std::str::from_utf8(request.arg(2)).ok().and_then(|text| text.parse().ok());
    let slot = slot.and_then(Slot::new).ok_or("ERR Invalid or out of range slot")?;
    let count = || std::str::from_utf8(request.arg(3)).ok()?.parse::<i32>().ok();
    if request.len() == 4 && count().is_none_or(|count| count < 0) {
        return Err("ERR Invalid slot or number of keys");
    }
    let shard = base.upstream.map().shard_of(slot).ok_or(respond::SLOT_NOT_SERVED)?;
    Ok((shard, slot))
}

/// The slot of a command with one key; `None` if it may touch several slots.
pub(super) fn single_key_slot(
    base: &Base,
    index: ClientIndex,
    resolved: &Resolved,
    request: &RawRequest,
) -> Option<Slot> {
    let single = matches!(resolved.handler, Handler::Data) && is_single_key(resolved.spec);
    single.then(|| base.settings.colocation_rules.slot_of(base.db_of(index), request.arg(1)))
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
