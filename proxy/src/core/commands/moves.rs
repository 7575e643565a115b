//! What a move of slots means for commands: those under way, open transactions and watches.
//!
//! A command whose keys have parted is not executed as it was sent, but routed again; so that nothing overtakes it then,
//! its client sends nothing behind it during a resharding. A script that has strayed from its keys is routed again too.

use super::exec_body::decode_exec;
use super::local::{Handler, handler_of};
use super::pubsub::PushCommand;
use super::routing::Route;
use super::scatter::{self, ReplyPlace, Spread};
use super::script::spread_of_cache;
use super::{Locator, Resolved, cross_shard, snapshot_read};
use crate::core::base::Base;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Kind, Owner, Request, is_single_key, may_block};
use crate::core::{WorkerCore, respond};
use bytes::{Bytes, BytesMut};
use holdfast_proto::acl::{split_caller, split_rules};
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::{AnswerStatus, ReadOp, RecordOp, Watch, flags};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::{Args, RawRequest, encode, parse_array};
use holdfast_proto::transaction::split_peek;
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

/// Whether a move could make the client's later commands overtake this one. Writes of one key keep their place by
/// their lanes, and reads of one go with their slots.
pub(super) fn goes_alone(resolved: &Resolved, request: &RawRequest) -> bool {
    let spec = resolved.spec;
    match resolved.handler {
        Handler::Spread(Spread::Count) => !spec.is_logged() || request.len() > 2,
        Handler::Spread(_) | Handler::ScriptCache => true,
        Handler::Data => !is_single_key(spec),
        Handler::Script | Handler::Exec => true,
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
            Kind::Write(op) if op.is_round() => return false,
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
        let (rules, args) = (split_rules(args).0, split_peek(split_caller(args).1).1);
        let Ok(spec) = command::resolve(args[0], args.get(1).copied()) else { return true };
        match handler_of(spec) {
            Handler::Local(_) if spec.name == "select" => {
                *db = std::str::from_utf8(args[1])
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .unwrap_or(*db);
                return true;
            }
            Handler::Script if self.map.has_several_shards() => {
                // By other rules it would take keys for its own that have left.
                if rules.unwrap_or_default() != self.rules.describe().as_bytes() {
                    return false;
                }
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
    fn deliver_outdated(&mut self, request: &Request) {
        self.deliver(request, AnswerStatus::Reply, &respond::error_bytes(respond::OUTDATED));
    }

    /// Whether a request that was answered with this error is tried in another way.
    pub(crate) fn is_routed_again(&mut self, request: &Request, error: &[u8]) -> bool {
        if respond::has_strayed(error) && request.flags & flags::OWN_SLOTS != 0 {
            self.habits.note_stray(&parts_of(request).1);
            if !self.route_again_across(request) {
                let text = if self.base.topology.has_transactions() {
                    respond::STRAYED_IN_PIPELINE
                } else {
                    respond::NO_TRANSACTIONS
                };
                self.deliver(request, AnswerStatus::Reply, &respond::error_bytes(text));
            }
            return true;
        }
        // A shard ends the wait of a command whose keys are about to part, before the proxy hears of that.
        let is_outdated = respond::is_outdated(error) && (request.outdated || may_block(request));
        if is_outdated {
            self.route_again(request);
        }
        is_outdated
    }

    /// As a transaction over shards; false if it is too late for that.
    fn route_again_across(&mut self, request: &Request) -> bool {
        let base = &mut self.base;
        let Some(asker) = cross_shard::take_over(base, request) else { return false };
        let (watches, commands) = parts_of(request);
        if request.kind == Kind::Write(RecordOp::Exec) {
            let Some(mut work) = self.cross_shard.work_of(base, asker.client, commands, false)
            else {
                return false;
            };
            (work.db, work.flags) = (request.db, request.flags & (flags::RESP3 | flags::NO_TOUCH));
            let watches = watches.into_iter().map(|watch| (request.shard, watch));
            self.cross_shard.begin_exec(base, asker, request.command, work.watching(watches));
            self.deliver_ended();
            return true;
        }
        let Some((resolved, raw)) = command_of(&request.body) else { return false };
        self.cross_shard.begin_command(base, asker, resolved, raw, request.body.clone());
        true
    }

    /// An outdated request is known not to have been executed.
    pub(crate) fn route_again(&mut self, request: &Request) {
        let is_clients = matches!(request.owner, Owner::Client(_) | Owner::Scatter { .. });
        if !is_clients {
            return self.deliver_outdated(request);
        }
        if request.kind == Kind::Read(ReadOp::WatchVersions) {
            // Without versions its EXEC fails as if a key had changed.
            return self.deliver(request, AnswerStatus::Reply, encode::OK);
        }
        let is_exec = request.kind == Kind::Write(RecordOp::Exec);
        if is_exec && !request.body.starts_with(&NO_WATCHES) {
            // As if a watched key had changed: clients try again.
            let mut reply = BytesMut::new();
            encode::null_array(&mut reply, request.flags & flags::RESP3 != 0);
            return self.deliver(request, AnswerStatus::Reply, &reply);
        }
        let command = command_of(&request.body).filter(|_| !is_exec);
        if let (Some((resolved, raw)), Owner::Client(asker)) = (&command, request.owner)
            && snapshot_read::reads_snapshot(*resolved, raw)
        {
            if self
                .snapshot_reads
                .reroute_as_snapshot(&mut self.base, asker, *resolved, raw.clone())
                .is_none()
            {
                self.deliver_outdated(request);
            }
            return;
        }
        let split =
            command.and_then(|(resolved, raw)| Some((resolved, spread_of(resolved.spec)?, raw)));
        if split.as_ref().is_none_or(|(resolved, ..)| scatter::writes_across(&self.base, *resolved))
            && self.route_again_across(request)
        {
            return;
        }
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
                match again.map(|(place, asker)| {
                    self.scatters.scatter_again(
                        &mut self.base,
                        asker,
                        place,
                        resolved,
                        spread,
                        &raw,
                    )
                }) {
                    Some(Ok(_)) => return,
                    Some(Err(text)) => encode::error(&mut reply, text),
                    None => encode::error(&mut reply, respond::OUTDATED),
                }
            }
            None => encode::error(&mut reply, respond::OUTDATED),
        }
        self.deliver(request, AnswerStatus::Reply, &reply);
    }
}

/// Before a client's next command. `Some`: it has to wait for this reply, since what keeps a client's requests
/// in order goes by shards.
#[inline]
pub(super) fn follow_map(base: &mut Base, index: ClientIndex) -> Option<u32> {
    let map = base.upstream.map();
    let client =
        base.clients.get_mut(index).filter(|client| client.map_epoch != map.epoch as u32)?;
    if let Some(reply) = client.last_outstanding() {
        return Some(reply);
    }
    client.map_epoch = map.epoch as u32;
    client.written_shards.widen();
    let moved = client.watches.take_if(|watches| {
        watches.slots.iter().any(|(slot, shard)| map.shard_of(*slot) != Some(*shard))
    });
    if moved.is_some() {
        client.lose_watches(super::Unguarded::Lost);
    }

    None
}

/// The co-location rules have changed: for what clients have begun that is as if slots had moved.
pub(crate) fn follow_rules(base: &mut Base, former: &Placement) {
    let rules = &base.settings.colocation_rules;
    base.upstream.follow_rules(|map, request| Locator { rules, map }.holds(request));
    let all: Vec<ClientIndex> = base.clients.iter().map(|(index, _)| index).collect();
    for index in all {
        let Some(client) = base.clients.get_mut(index) else { continue };
        if client
            .watches
            .as_ref()
            .is_some_and(|it| it.slots.keys().any(|slot| former.may_move(rules, *slot)))
        {
            client.lose_watches(super::Unguarded::Lost);
        }
        client.forget_slots_of_reads();
    }
}

/// Whether the key of a command may leave its lane's slot by a change of rules that is under way.
pub(super) fn may_change_slot(
    base: &Base,
    index: ClientIndex,
    resolved: &Resolved,
    request: &RawRequest,
) -> bool {
    let Some(wanted) = base.wanted_rules.as_ref().filter(|_| resolved.spec.first_key == 1) else {
        return false;
    };
    let subjects = base.settings.colocation_rules.differences(wanted);
    request.len() > 1 && subjects.iter().any(|it| it.has(base.db_of(index), request.arg(1)))
}

/// Such a read or message is held up when the slot of that write moves, and those sent after the write's reply
/// are not.
pub(super) fn reads_behind_write(base: &Base, index: ClientIndex, resolved: &Resolved) -> bool {
    let reads = match resolved.handler {
        Handler::Data => !resolved.spec.is_logged(),
        Handler::Push(PushCommand::Publish { .. }) => true,
        _ => false,
    };
    let mut writes = base.clients.get(index).into_iter().flat_map(|client| &client.last_writes);
    reads && writes.any(|write| base.upstream.is_open(write.request))
}

/// The watches and commands of a client's request.
fn parts_of(request: &Request) -> (Vec<Watch>, Vec<Bytes>) {
    match request.kind {
        Kind::Write(RecordOp::Exec) => decode_exec(request.body.clone()),
        _ => (Vec::new(), vec![request.body.clone()]),
    }
}

/// The client's command in the body of a request, which may have words of the proxy in front.
fn command_of(body: &Bytes) -> Option<(Resolved, RawRequest)> {
    let mut words = SmallVec::new();
    parse_array(body, &mut words).ok()?;
    let args = split_caller(&words).1;
    let spec = command::resolve(args.first()?, args.get(1).copied()).ok()?;
    let resolved = Resolved { spec, index: spec.index, handler: handler_of(spec) };
    Some((resolved, RawRequest { raw: body.clone(), args: Args::parse(body).ok()? }))
}
