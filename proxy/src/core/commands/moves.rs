//! What a move of slots means for commands: those under way, open transactions and watches.
//!
//! A command whose keys have parted is not executed as it was sent. Where the proxy splits such commands it is routed
//! again; so that nothing overtakes it then, its client sends nothing behind it during a resharding.

use super::local::{Handler, handler_of};
use super::pubsub::PushCommand;
use super::routing::Route;
use super::scatter::{ReplyPlace, Spread};
use super::script::spread_of_cache;
use super::{Locator, Resolved};
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Kind, Owner, Request, is_single_key};
use crate::core::{WorkerCore, respond};
use bytes::BytesMut;
use holdfast_proto::acl::{split_caller, split_rules};
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::{AnswerStatus, ReadOp, RecordOp, flags};
use holdfast_proto::resp::{Args, RawRequest, encode, parse_array};
use smallvec::SmallVec;

/// How the body of an EXEC without watches begins, and where its commands do.
const NO_WATCHES: [u8; 2] = [0, 0];
const COMMANDS_AT: usize = 6;

/// How a command is split, if it is.
fn spread_of(spec: &CommandSpec) -> Option<Spread> {
    match handler_of(spec) {
        Handler::Spread(spread) => Some(spread),
        Handler::ScriptCache => spread_of_cache(spec),
        _ => None,
    }
}

/// Whether a move could make the client's later commands overtake this one. Other writes keep their place by their
/// lanes, and reads of one key go with their slots.
pub(super) fn goes_alone(resolved: &Resolved, request: &RawRequest) -> bool {
    let spec = resolved.spec;
    match resolved.handler {
        Handler::Spread(Spread::Count) => !spec.is_logged() || request.len() > 2,
        Handler::Spread(_) | Handler::ScriptCache => true,
        Handler::Data | Handler::Script => !spec.is_logged() && !is_single_key(spec),
        _ => false,
    }
}

impl Locator<'_> {
    /// Whether a request may be executed as it is on the shard that it is now for.
    pub(crate) fn holds(&self, request: &mut Request) -> bool {
        let mut flags = request.flags;
        let holds = self.holds_on(request.shard, request, &mut flags);
        request.flags = flags;
        holds
    }

    /// The same of any shard. `needed` gets the flags that it must have there.
    fn holds_on(&self, shard: ShardIndex, request: &Request, needed: &mut u8) -> bool {
        let body = &request.body;
        let mut args = SmallVec::new();
        let mut rest = match request.kind {
            Kind::Read(ReadOp::WatchVersions) => {
                let is_here = |key: &&[u8]| {
                    self.map.shard_of(self.rules.slot_of(request.db, key)) == Some(shard)
                };
                return parse_array(body, &mut args).is_ok() && args.iter().all(is_here);
            }
            // Its versions are of the former epoch.
            Kind::Read(ReadOp::Snapshot) => return false,
            // The record does not say which keys were watched.
            Kind::Write(RecordOp::Exec) if !body.starts_with(&NO_WATCHES) => return false,
            Kind::Write(RecordOp::Exec) => &body[COMMANDS_AT..],
            _ => &body[..],
        };
        let mut db = request.db;
        while let Ok(len) = parse_array(rest, &mut args) {
            rest = &rest[len..];
            if !self.holds_command(shard, needed, &mut db, &args) {
                return false;
            }
        }
        true
    }

    fn holds_command(&self, on: ShardIndex, needed: &mut u8, db: &mut u16, args: &[&[u8]]) -> bool {
        let (has_rules, args) = (split_rules(args).0.is_some(), split_caller(args).1);
        let Ok(spec) = command::resolve(args[0], args.get(1).copied()) else { return true };
        match handler_of(spec) {
            Handler::Local(_) if spec.name == "select" => {
                *db = std::str::from_utf8(args[1])
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .unwrap_or(*db);
                return true;
            }
            Handler::Script
                if self.map.has_several_shards()
                    && (has_rules || !self.is_pinned(*db, spec, args)) =>
            {
                *needed |= flags::OWN_SLOTS;
            }
            Handler::Script
            | Handler::Data
            | Handler::Spread(Spread::Values | Spread::Pairs | Spread::Count) => {}
            // What is about all slots of a shard is about others now.
            _ => return spread_of(spec).is_none(),
        }
        match self.route(*db, spec, args) {
            Route::One { shard, .. } => shard == on,
            Route::Keyless | Route::Invalid => true,
            Route::Many | Route::Unserved => false,
        }
    }
}

impl WorkerCore {
    /// Before a client's next command. `Some`: it has to wait for this reply, since what keeps a client's requests
    /// in order goes by shards.
    #[inline]
    pub(super) fn follow_map(&mut self, index: ClientIndex) -> Option<u32> {
        let map = self.upstream.map();
        let client =
            self.clients.get_mut(index).filter(|client| client.map_epoch != map.epoch as u32)?;
        if let Some(reply) = client.last_outstanding() {
            return Some(reply);
        }
        client.map_epoch = map.epoch as u32;
        client.written_shards.widen();
        let moved = client.watches.take_if(|watches| {
            watches.slots.iter().any(|slot| map.shard_of(*slot) != Some(watches.shard))
        });
        if moved.is_some() {
            client.lose_watches(super::Unguarded::Lost);
        }
        self.place_transaction_again(index);
        None
    }

    /// The co-location rules have changed: for what clients have begun that is as if slots had moved.
    pub(in crate::core) fn follow_rules(&mut self) {
        let rules = &self.settings.colocation_rules;
        self.upstream.follow_rules(|map, request| Locator { rules, map }.holds(request));
        let all: Vec<ClientIndex> = self.clients.iter().map(|(index, _)| index).collect();
        for index in all {
            let Some(client) = self.clients.get_mut(index) else { continue };
            if client.watches.is_some() {
                client.lose_watches(super::Unguarded::Lost);
            }
            client.forget_slots_of_reads();
            if let Some(handle) = client.blocked {
                self.upstream.unblock_if_outdated(handle);
            }
            self.place_transaction_again(index);
        }
    }

    /// Such a read or message is held up when the slot of that write moves, and those sent after the write's reply
    /// are not.
    pub(super) fn reads_behind_write(&self, index: ClientIndex, resolved: &Resolved) -> bool {
        let reads = match resolved.handler {
            Handler::Data => !resolved.spec.is_logged(),
            Handler::Push(PushCommand::Publish { .. }) => true,
            _ => false,
        };
        let mut writes = self.clients.get(index).into_iter().flat_map(|client| &client.last_writes);
        reads && writes.any(|write| self.upstream.is_open(write.request))
    }

    pub(super) fn stall_for_last_reply(&mut self, index: ClientIndex) {
        if let Some(client) =
            self.clients.get_mut(index).filter(|client| client.stall == Stall::None)
            && let Some(reply) = client.last_outstanding()
        {
            client.stall = Stall::Reply(reply);
        }
    }

    fn deliver_outdated(&mut self, request: &Request) {
        self.deliver(request, AnswerStatus::Reply, &respond::error_bytes(respond::OUTDATED));
    }

    /// An outdated request is known not to have been executed.
    pub(crate) fn route_again(&mut self, request: &Request) {
        if request.kind == Kind::Read(ReadOp::Snapshot) {
            return self.deliver_outdated(request);
        }
        let parsed = Args::parse(&request.body)
            .ok()
            .map(|args| RawRequest { raw: request.body.clone(), args });
        // These are no commands, whatever they happen to look like.
        let others = [Kind::Read(ReadOp::WatchVersions), Kind::Write(RecordOp::Exec)];
        let parsed = parsed.filter(|_| !others.contains(&request.kind));
        let command = parsed.and_then(|raw| {
            let spec = command::resolve(raw.arg(0), (raw.len() > 1).then(|| raw.arg(1))).ok()?;
            Some((Resolved { spec, index: spec.index, handler: handler_of(spec) }, raw))
        });
        if let (Some((resolved, raw)), Owner::Client(asker)) = (&command, request.owner)
            && self.reads_snapshot(*resolved, raw)
        {
            if self.reroute_as_snapshot(asker, *resolved, raw.clone()).is_none() {
                self.deliver_outdated(request);
            }
            return;
        }
        let split =
            command.and_then(|(resolved, raw)| Some((resolved, spread_of(resolved.spec)?, raw)));
        let mut reply = BytesMut::new();
        match split {
            Some((resolved, spread, raw)) => {
                let place = match request.owner {
                    Owner::Client(asker) => Some(ReplyPlace::Reply(asker.reply)),
                    Owner::Scatter { index, part, .. } => {
                        spread.has_keys().then_some(ReplyPlace::Part(index, part))
                    }
                    _ => None,
                };
                let again = place.zip(request.owner.asker());
                match again
                    .map(|(place, asker)| self.scatter_again(asker, place, resolved, spread, &raw))
                {
                    Some(Ok(_)) => return,
                    Some(Err(text)) => encode::error(&mut reply, text),
                    None => encode::error(&mut reply, respond::OUTDATED),
                }
            }
            // As if a watched key had changed: clients try again.
            None if request.kind == Kind::Write(RecordOp::Exec)
                && !request.body.starts_with(&NO_WATCHES) =>
            {
                encode::null_array(&mut reply, request.flags & flags::RESP3 != 0);
            }
            None if self.holds_elsewhere(request) => encode::error(&mut reply, respond::OUTDATED),
            None => encode::error(&mut reply, respond::CROSSSLOT),
        }
        self.deliver(request, AnswerStatus::Reply, &reply);
    }

    /// Its keys are still together, though not with its lane: the rules have changed since it was routed.
    fn holds_elsewhere(&self, request: &Request) -> bool {
        let locator = Locator { rules: &self.settings.colocation_rules, map: self.upstream.map() };
        locator.map.serving_shards().iter().any(|&shard| locator.holds_on(shard, request, &mut 0))
    }
}
