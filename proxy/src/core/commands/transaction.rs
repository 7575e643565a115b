//! MULTI and EXEC: commands are queued here and travel as one record.

use super::census::Footprint;
use super::cross_shard::Habit;
use super::exec_body::encode_exec;
use super::failed_exec::{self, changes_connection};
use super::local::{
    ACCEPT, Gather, Handler, LocalCommand, debug_at_once, debug_object, may_debug, number,
    pubsub_help, run_subscription, schedule_save, wait_at_once,
};
use super::proposals::ChangePlace;
use super::pubsub::PushCommand;
use super::routing::{self, Route};
use super::script::{self, spread_of_cache};
use super::users::{self, Account, Budget};
use super::{Habits, RefusalLog, Resolved, Scripts, other_workers, resolve, tracking};
use crate::core::allowance::STEPS_PER_REPLY_BYTE;
use crate::core::base::Base;
use crate::core::clients::{Stall, Watches, is_heavy_in_transaction, is_long_write};
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Draft, Handle, Kind, Owner, READ_COMMAND};
use crate::core::{ClientKey, WorkerCore, respond, stats};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command::{self, Edition, flag};
use holdfast_proto::frame::{RecordOp, Watch, flags};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::{RawRequest, ReplyScanner, encode};
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::{is_about_all_keys, sort_patterns};
use std::collections::VecDeque;

/// Commands of one transaction together hold at most this many bytes. A guess far above use.
const TRANSACTION_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Counted ahead for an answer of the nodes, which are all asked at once.
const ANSWER_BYTES: usize = 64 * 1024;
/// Its commands for all workers: each may wait a second for a proxy.
const FOR_WORKERS_MAX: usize = 64;

/// The commands queued since MULTI.
#[derive(Default)]
pub(crate) struct Transaction {
    queue: Vec<Queued>,
    bytes: usize,
    /// What the queue takes besides: for short commands ten times as much.
    overhead_bytes: usize,

    /// A command was refused: EXEC will be, too.
    pub(crate) aborted: bool,
    /// One of its commands may take long.
    pub(super) heavy: bool,
    /// Its user may have lost rights since its first command was checked.
    pub(crate) needs_recheck: bool,
    /// By the last SELECT in it.
    db: Option<u16>,
    /// Nodes have been asked for the queued commands that they answer.
    asked: bool,
    /// How many of these are not answered yet.
    unanswered: usize,
    /// How many of its commands are for the other workers too.
    for_workers: usize,
}

/// One queued command.
enum Queued {
    /// Goes into the record.
    Shard(RawRequest),
    /// Answered here, when the record's answer is there.
    Local(LocalCommand, RawRequest),
    /// Changes the cluster's metadata, when the record's answer is there.
    Change(LocalCommand, RawRequest),
    /// Its user may not run it any more.
    Refused(RawRequest, Bytes),
    /// Nodes are asked when EXEC comes, and EXEC waits for the answer: the state machine knows no
    /// subscribers, figures or slow log.
    Node(RawRequest, Question, Option<Bytes>),
}

/// Who has the answer to a queued command.
#[derive(Clone, Copy)]
enum Question {
    /// The primary of a shard: the slot's (DEBUG OBJECT, CLUSTER COUNTKEYSINSLOT), or any (PUBSUB).
    Somebody(ShardIndex, Slot),
    /// All of them (INFO, SLOWLOG).
    Everybody(Resolved, Gather),
}

/// What is left to do when the answer of an EXEC arrives.
pub(crate) struct ExecRest {
    /// The reply it belongs to.
    reply: u32,
    /// In the order of the queue.
    parts: VecDeque<Part>,
    /// What they took at first.
    parts_bytes: usize,
    /// Database after the transaction, if it had a SELECT.
    db: Option<u16>,
    /// The reply so far.
    out: BytesMut,
    /// What of the shard's answer is not in it yet.
    elements: Bytes,
    /// The record that was answered.
    record: Bytes,
    /// How often subscriptions had changed before.
    subscriptions: u64,
}

impl ExecRest {
    pub(crate) fn held_bytes(&self) -> usize {
        self.out.len() + self.elements.len() + self.parts_bytes
    }

    /// Nobody will get the reply. That it is begun is still to be seen ([`WorkerCore::leave_exec`]).
    pub(crate) fn drop_buffers(&mut self) {
        self.out = BytesMut::from(&self.out[..self.out.len().min(1)]);
        self.elements = Bytes::new();
    }
}

/// Where an element of the reply to EXEC comes from.
enum Part {
    /// It is the next element of the shard's answer.
    Shard,
    Local(LocalCommand, RawRequest),
    /// The sentinels answer it.
    Change(LocalCommand, RawRequest),
    Known(Bytes),
}

impl WorkerCore {
    /// Asks a node for the answers that only nodes have; whether EXEC has to wait for them.
    fn ask_before_exec(&mut self, index: ClientIndex) -> bool {
        let Some(client) = self.base.clients.get_mut(index) else { return false };
        let (generation, db) = (client.generation, client.db);
        let flags = client.frame_flags(self.base.settings.compatibility) | flags::KEYLESS;
        let Some(transaction) = &mut client.transaction else { return false };
        if transaction.aborted || std::mem::replace(&mut transaction.asked, true) {
            return false;
        }
        let asks = transaction.queue.iter().zip(0u32..).filter_map(|(queued, position)| {
            let Queued::Node(request, question, _) = queued else { return None };
            Some((position, request.clone(), *question))
        });
        let asks: Vec<(u32, RawRequest, Question)> = asks.collect();
        transaction.unanswered = asks.len();
        for (position, request, question) in &asks {
            let position = *position;
            match question {
                Question::Somebody(shard, slot) => {
                    self.base.upstream.submit(Draft {
                        owner: Owner::Queued { client: index, generation, position },
                        kind: READ_COMMAND,
                        flags,
                        db,
                        slot: *slot,
                        shard: self.base.upstream.map().shard_of(*slot).unwrap_or(*shard),
                        depends_on: Handle::NOWHERE,
                        command: stats::NO_COMMAND,
                        body: request.raw.clone(),
                    });
                }
                Question::Everybody(resolved, gather) => {
                    self.gather(index, *resolved, *gather, request, Some(position));
                }
            }
        }
        let Some(client) = self.base.clients.get(index) else { return false };
        client.transaction.as_ref().is_some_and(|transaction| transaction.waits_for_nodes())
    }

    pub(super) fn handle_exec(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        if self.ask_before_exec(index) {
            return self.base.clients.park(index, request, Stall::Script);
        }
        let base = &mut self.base;
        recheck_transaction(base, &mut self.refusals, index);
        let place = place_of_exec(base, index);
        if let Some(shard) = full_shard_of_exec(base, index, place) {
            // Like any EXEC that is answered, it ends the transaction.
            if base.is_overdue(index, shard)
                && let Some(client) = base.clients.get_mut(index)
            {
                let db = client.db;
                client.forget_watches();
                if client.transaction.take().is_some_and(|it| it.changes_connection(db)) {
                    base.park_for_shard(index, shard, request);
                    return failed_exec::close_after_failed_exec(base, index);
                }
            }
            return base.park_for_shard(index, shard, request);
        }
        let Some(client) = base.clients.get_mut(index) else { return };
        let Some(transaction) = client.transaction.take() else {
            return base.reply_error(index, respond::EXEC_WITHOUT_MULTI);
        };
        let watches = client.watches.take();
        let unguarded = client.take_unguarded();
        let (resp3, db) = (client.resp3, client.db);
        if transaction.aborted {
            return base.reply_error(index, respond::EXECABORT);
        }
        match unguarded {
            Some(Some(error)) => return base.reply_error(index, error),
            Some(None) => return base.reply_with(index, |out| encode::null_array(out, resp3)),
            None => {}
        }
        if self.monitors.is_watched() {
            for request in transaction.requests() {
                let sub = (request.len() > 1).then(|| request.arg(1));
                if let Ok(spec) = command::resolve(request.arg(0), sub) {
                    self.monitors.feed(base, index, spec, request);
                }
            }
        }
        let has_records = transaction.queue.iter().any(|q| matches!(q, Queued::Shard(_)));
        if !has_records && watches.is_none() {
            return self.exec_here(index, *transaction);
        }
        let scripts =
            transaction.records().filter_map(|it| Some((command::lookup(it.arg(0))?, it)));
        let scripts = scripts.filter(|(spec, _)| super::is_script(spec));
        let habit =
            scripts.map(|(spec, it)| self.habits.habit_of(base, spec.name, it.arg(1))).max();
        let place = place.filter(|_| habit != Some(Habit::Across));
        if base.upstream.map().serving_shards().is_empty() {
            return base.reply_error(index, respond::SLOT_NOT_SERVED);
        } else if place.is_none() && !base.topology.has_transactions() {
            return base
                .reply_error(index, &format!("EXECABORT {}", &respond::NO_TRANSACTIONS[4..]));
        }
        let Some(client) = base.clients.get(index) else { return };
        let mut keys =
            transaction.footprint(&base.settings.colocation_rules, client.db, watches.as_deref());
        keys.is_loose = client.name() == holdfast_proto::migration::LOADER_NAME.as_bytes();
        self.census.note(resolved.spec.name, client.db, keys, place.is_none());
        let rules = script::rules_of_scripts(base);
        let commands = transaction.records().map(|request| match is_script(request) {
            true => client.account.script_body(request, rules.as_deref()),
            false => request.raw.clone(),
        });
        let commands: Vec<Bytes> = commands.collect();
        let watches = watches.iter().flat_map(|watches| &watches.versions);
        let watches = watches.map(|(&(shard, index), &version)| (shard, Watch { index, version }));
        let kind = Kind::Write(RecordOp::Exec);
        let track =
            if tracking::tracks_now(base, index) { holdfast_proto::frame::flags::TRACK } else { 0 };
        let flags = script::script_flags(base, false) | track;
        // Queued HELLOs run behind the shard's part: who speaks RESP2 in the end gets no type of RESP3.
        let ends_in_resp2 = transaction.requests().any(|request| {
            request.len() > 1
                && request.arg(0).eq_ignore_ascii_case(b"hello")
                && request.arg(1) == b"2"
        });
        if ends_in_resp2 && let Some(client) = base.clients.get_mut(index) {
            client.resp3 = false;
        }
        let (sent, across) = match place {
            Some((shard, slot)) => {
                let body = encode_exec(watches.map(|(_, watch)| watch), &commands);
                let sent = base.submit_for(index, resolved.index, kind, shard, slot, body, flags);
                (sent.map(|(reply, _)| reply), None)
            }
            None => {
                let across = self
                    .cross_shard
                    .work_of(base, index, commands, false)
                    .zip(base.reserve_reply(index));
                let across = across.map(|(work, asker)| (work.watching(watches), asker));
                (across.as_ref().map(|(_, asker)| asker.reply), across)
            }
        };
        if let Some(client) = base.clients.get_mut(index) {
            client.resp3 = resp3;
            client.script_reply = sent.or(client.script_reply);
        }
        let Some(reply) = sent else {
            if transaction.changes_connection(db) {
                failed_exec::close_after_failed_exec(base, index);
            }
            return;
        };
        let acknowledged_bytes = "+OK\r\n".len() + "+QUEUED\r\n".len() * transaction.len();
        let rest = ExecRest::of(reply, *transaction);
        if let Some(client) = base.clients.get_mut(index) {
            client.hold_output_for(reply, acknowledged_bytes);
            if !rest.is_whole_answer() || habit == Some(Habit::Alone) {
                client.stall = Stall::Reply(reply);
            }
            if !rest.is_whole_answer() {
                client.exec_rest = Some(Box::new(rest));
            }
        }
        if let Some((work, asker)) = across {
            self.cross_shard.begin_exec(base, asker, resolved.index, work);
            self.deliver_ended();
        }
    }

    /// A transaction of commands that no shard is needed for.
    fn exec_here(&mut self, index: ClientIndex, transaction: Transaction) {
        self.base.stats.commands += 1;
        let Some(client) = self.base.clients.get_mut(index) else { return };
        let rest = ExecRest::of(client.expect_reply(), transaction);
        self.begin_rest_of_exec(index, Box::new(rest));
    }

    fn run_into(
        &mut self,
        index: ClientIndex,
        run: LocalCommand,
        request: &RawRequest,
        reply: &mut BytesMut,
    ) {
        let start = reply.len();
        if let Ok(spec) = command::resolve(request.arg(0), request.iter().nth(1)) {
            self.base.stats.count_local_spec(spec);
        }
        run(self, index, request, reply);
        self.base.allowance.add_local_work(
            STEPS_PER_REPLY_BYTE * (reply.len() - start).saturating_sub(request.raw.len()),
        );
        if reply.len() == start {
            // Commands that answer nothing (CLIENT REPLY OFF) still need their element.
            encode::ok(reply);
        }
    }

    /// The record of an EXEC is answered; what else was queued runs now.
    pub(crate) fn finish_exec(
        &mut self,
        index: ClientIndex,
        reply: u32,
        payload: &[u8],
        record: &Bytes,
    ) {
        let base = &mut self.base;
        let Some(client) = base.clients.get_mut(index) else { return };
        let rest = client.exec_rest.take_if(|rest| rest.reply == reply);
        if let Some(db) = rest.as_ref().and_then(|rest| rest.db).filter(|_| was_executed(payload)) {
            client.db = db;
        }
        let is_state_in_doubt = payload.starts_with(b"-")
            && !payload.starts_with(b"-EXECABORT")
            && rest.as_ref().is_some_and(|rest| rest.changes_connection(client.db));
        let Some((mut rest, elements)) = rest.zip(elements_of(payload)) else {
            if is_state_in_doubt {
                failed_exec::close_after_failed_exec(base, index);
            }
            base.clients.answer(index, reply, payload);
            return tracking::invalidate_exec_reads(base, index, reply, record);
        };
        (rest.elements, rest.record) = (Bytes::copy_from_slice(elements), record.clone());
        self.begin_rest_of_exec(index, rest);
    }

    fn begin_rest_of_exec(&mut self, index: ClientIndex, mut rest: Box<ExecRest>) {
        rest.subscriptions = self.pubsub.changes();
        encode::array(&mut rest.out, rest.parts.len());
        self.go_on_with_exec(index, rest);
    }

    /// Goes through the queue in its order, until others are to answer or all is answered.
    fn go_on_with_exec(&mut self, index: ClientIndex, mut rest: Box<ExecRest>) {
        /// See `Allowance::local_work`: about a tenth of a second.
        const EXEC_STEPS_MAX: usize = 32 << 20;
        while let Some(part) = rest.parts.pop_front() {
            match part {
                Part::Local(..) if rest.out.len() > TRANSACTION_BYTES_MAX => {
                    encode::error(&mut rest.out, "ERR not executed: the reply is too long")
                }
                Part::Local(..) | Part::Change(..)
                    if self.base.allowance.local_work() > EXEC_STEPS_MAX =>
                {
                    encode::error(&mut rest.out, "ERR not executed: the transaction takes too long")
                }
                Part::Local(run, request) => {
                    match other_workers::concerns_others(&self.base, &request) {
                        None => self.run_into(index, run, &request, &mut rest.out),
                        Some(how) => match self.ask_workers(index, None, &request, run, how) {
                            Ok(()) => return suspend_exec(&mut self.base, index, rest),
                            Err(refusal) => rest.out.extend_from_slice(&refusal),
                        },
                    }
                }
                Part::Known(answer) => rest.out.extend_from_slice(&answer),
                Part::Shard => {
                    let scanned = ReplyScanner::default().scan(&rest.elements);
                    let element = rest.elements.split_to(scanned.ok().flatten().unwrap_or(0));
                    rest.out.extend_from_slice(&element);
                }
                Part::Change(run, request) => {
                    let Some(client) = self.base.clients.get_mut(index) else { return };
                    client.change_place = Some(ChangePlace::Exec);
                    let len = rest.out.len();
                    run(self, index, &request, &mut rest.out);
                    let Some(client) = self.base.clients.get_mut(index) else { return };
                    client.change_place = None;
                    if rest.out.len() == len {
                        return suspend_exec(&mut self.base, index, rest);
                    }
                }
            }
        }
        let ExecRest { reply, out, subscriptions, record, .. } = *rest;
        self.base
            .clients
            .get_mut(index)
            .into_iter()
            .for_each(|client| client.end_tracked_command());
        self.base.allowance.charge_local_work(&mut self.base.clients, index);
        self.pubsub.answer_after(&mut self.base, subscriptions, index, reply, out);
        tracking::invalidate_exec_reads(&mut self.base, index, reply, &record);
    }

    /// A client leaves in the middle of its EXEC: a PAUSE is not to stay without its UNPAUSE.
    pub(crate) fn leave_exec(&mut self, key: ClientKey) {
        let rest = self.base.clients.get_mut(key.index).and_then(|client| client.exec_rest.take());
        let Some(rest) = rest.filter(|rest| !rest.out.is_empty()) else { return };
        let order = |part| match part {
            Part::Local(_, request)
                if !other_workers::concerns_others(&self.base, &request)?.only_reads() =>
            {
                Some(request.raw)
            }
            _ => None,
        };
        let orders = rest.parts.into_iter().filter_map(order).collect();
        self.order_for_departed(key, orders);
    }

    /// The sentinels, or the other workers, have answered a part of an EXEC.
    pub(crate) fn exec_goes_on(&mut self, index: ClientIndex, answer: &[u8]) {
        let rest = self.base.clients.get_mut(index).and_then(|client| client.exec_rest.take());
        if let Some(mut rest) = rest {
            rest.out.extend_from_slice(answer);
            self.go_on_with_exec(index, rest);
        }
    }
}

/// Redis lets the transaction go on, Valkey aborts it.
pub(super) fn refuse_nested(base: &mut Base, index: ClientIndex, name: &str, text: &str) {
    if base.settings.compatibility != Edition::Valkey {
        return base.reply_error(index, text);
    }
    let text = format!("ERR Command '{name}' not allowed inside a transaction");
    base.reject(index, stats::NO_COMMAND, &text);
}

pub(super) fn handle_multi(base: &mut Base, index: ClientIndex) {
    let Some(client) = base.clients.get_mut(index) else { return };
    if client.transaction.is_some() {
        return refuse_nested(base, index, "multi", respond::NESTED_MULTI);
    }
    client.transaction = Some(Box::default());
    base.reply_with(index, encode::ok);
}

pub(super) fn handle_discard(base: &mut Base, index: ClientIndex) {
    let Some(client) = base.clients.get_mut(index) else { return };
    if client.transaction.take().is_none() {
        return base.reply_error(index, respond::DISCARD_WITHOUT_MULTI);
    }
    client.forget_watches();
    base.reply_with(index, encode::ok);
}

/// A command between MULTI and EXEC.
pub(super) fn queue_in_transaction(
    base: &mut Base,
    habits: &Habits,
    scripts: &mut Scripts,
    index: ClientIndex,
    resolved: Resolved,
    request: RawRequest,
) {
    if resolved.spec.flags.has(flag::NO_MULTI) {
        return base.reject(index, resolved.index, respond::NOT_IN_MULTI);
    }
    let request = if matches!(resolved.handler, Handler::Script) {
        match scripts.with_script(base, habits, index, resolved, request) {
            Some(script) => script.request,
            None => return,
        }
    } else {
        request
    };
    let queued = match resolved.handler {
        Handler::Data | Handler::Spread(_) | Handler::Script | Handler::ScriptCache => {
            Queued::Shard(request)
        }
        // Only one that will succeed: what follows it is placed by its database.
        Handler::Local(_) if resolved.spec.name == "select" => {
            match base.database(request.arg(1)) {
                Ok(_) => Queued::Shard(request),
                Err(text) => Queued::Refused(request, respond::error_bytes(text)),
            }
        }
        Handler::Local(run)
            if matches!(resolved.spec.name, "config|set" | "acl|setuser" | "acl|deluser") =>
        {
            Queued::Change(run, request)
        }
        Handler::Local(_) if resolved.spec.name == "debug" => {
            if !may_debug(base, index) {
                return base.reject(index, resolved.index, respond::DEBUG_NOT_ALLOWED);
            }
            let db = base.db_of(index);
            match debug_object(&request) {
                Some(key) => {
                    let slot = base.settings.colocation_rules.slot_of(db, key);
                    let Some(shard) = base.upstream.map().shard_of(slot) else {
                        return base.reject(index, resolved.index, respond::SLOT_NOT_SERVED);
                    };
                    Queued::Node(request, Question::Somebody(shard, slot), None)
                }
                None => Queued::Local(debug_at_once, request),
            }
        }
        // Its lines would stand in the middle of the reply.
        Handler::Local(_) if resolved.spec.name == "monitor" => {
            let text = "ERR MONITOR isn't allowed for DENY BLOCKING client";
            Queued::Refused(request, respond::error_bytes(text))
        }
        Handler::Local(run) => match resolved.spec.name {
            "wait" | "waitaof" => Queued::Local(wait_at_once, request),
            "bgsave" | "bgrewriteaof" => Queued::Local(schedule_save, request),
            _ => Queued::Local(run, request),
        },
        // Without effect here, as in Redis: EXEC compares the watches all the same.
        Handler::Unwatch => Queued::Local(ACCEPT, request),
        Handler::Push(PushCommand::Subscription) => Queued::Local(run_subscription, request),
        // Delivered by whichever shard executes the transaction.
        Handler::Push(PushCommand::Publish { .. }) => Queued::Shard(request),
        Handler::Push(PushCommand::Introspect) if is_help(&request) => {
            Queued::Local(pubsub_help, request)
        }
        Handler::Push(PushCommand::Introspect) => {
            let Some(&shard) = base.upstream.map().serving_shards().first() else {
                return base.reject(index, resolved.index, respond::SLOT_NOT_SERVED);
            };
            let slot = base.upstream.map().keyless_slot(shard);
            Queued::Node(request, Question::Somebody(shard, slot), None)
        }
        Handler::Slot => match routing::place_of_slot(base, &request) {
            Ok((shard, slot)) => Queued::Node(request, Question::Somebody(shard, slot), None),
            Err(text) => return base.reject(index, resolved.index, text),
        },
        Handler::Gather(gather) => {
            Queued::Node(request, Question::Everybody(resolved, gather), None)
        }
        Handler::Unsupported => {
            let text = respond::not_supported(resolved.spec);
            return base.reject(index, resolved.index, &text);
        }
        _ => return base.reject(index, resolved.index, respond::NOT_IN_MULTI),
    };
    let is_for_workers = matches!(&queued, Queued::Local(_, request) if other_workers::concerns_others(base, request).is_some());
    let rules = is_script(queued.request()).then(|| script::rules_of_scripts(base)).flatten();
    let queued = queued.detached();
    let Some(client) = base.clients.get_mut(index) else { return };
    let Some(transaction) = &mut client.transaction else { return };
    let len = queued.len_bytes(&client.account, rules.as_deref());
    // With its user's rules.
    let copied = if is_script(queued.request()) { len - queued.request().raw.len() } else { 0 };
    transaction.bytes += len;
    transaction.for_workers += usize::from(is_for_workers);
    if transaction.bytes > TRANSACTION_BYTES_MAX || transaction.for_workers > FOR_WORKERS_MAX {
        (transaction.queue, transaction.overhead_bytes) = (Vec::new(), 0);
        return base.reject(index, resolved.index, "ERR the transaction is too large");
    }
    transaction.db = queued.selected().or(transaction.db);
    transaction.heavy |= is_heavy_in_transaction(resolved.spec)
        || client.account.makes_heavy(resolved.handler)
        || is_long_write(transaction.queue.len(), transaction.bytes);
    transaction.overhead_bytes += queued.overhead_bytes();
    transaction.queue.push(queued);
    base.allowance.book_copy(&mut base.clients, index, copied);
    base.reply_with(index, |out| encode::simple(out, "QUEUED"));
}

/// A node has answered a queued command.
pub(crate) fn queued_answered(
    base: &mut Base,
    index: ClientIndex,
    generation: u32,
    position: u32,
    payload: &[u8],
) {
    if base.clients.of_generation(index, generation).is_some() {
        answer_queued(base, index, position, payload);
    }
}

/// The answer to a queued command is known; after the last one EXEC goes on.
pub(super) fn answer_queued(base: &mut Base, index: ClientIndex, position: u32, payload: &[u8]) {
    let Some(client) = base.clients.get_mut(index) else { return };
    let generation = client.generation;
    let Some(transaction) = &mut client.transaction else { return };
    if let Some(Queued::Node(.., answer)) = transaction.queue.get_mut(position as usize) {
        let bytes = transaction.bytes + payload.len().saturating_sub(ANSWER_BYTES);
        let former = answer.replace(if bytes > TRANSACTION_BYTES_MAX {
            respond::error_bytes("ERR the reply is too long")
        } else {
            transaction.bytes = bytes;
            Bytes::copy_from_slice(payload)
        });
        transaction.unanswered -= usize::from(former.is_none());
    }
    if !transaction.waits_for_nodes() {
        base.clients.unstall(vec![(index, generation)]);
    }
    base.clients.weigh(index);
}

/// The shard that a client's transaction is for, if too much waits for that already.
fn full_shard_of_exec(
    base: &Base,
    index: ClientIndex,
    place: Option<(ShardIndex, Slot)>,
) -> Option<ShardIndex> {
    let client = base.clients.get(index).filter(|client| client.unguarded.is_none())?;
    let transaction = client.transaction.as_ref().filter(|it| !it.aborted)?;
    let has_records = transaction.queue.iter().any(|q| matches!(q, Queued::Shard(_)));
    let (shard, _) = place?;
    (has_records && base.upstream.has_no_room(shard)).then_some(shard)
}

/// What its user may not do any more is left out of a transaction. One of which that takes too long to find out is aborted.
fn recheck_transaction(base: &mut Base, refusals: &mut RefusalLog, index: ClientIndex) {
    let transaction = base.clients.get_mut(index).and_then(|c| c.transaction.as_mut());
    if !transaction.is_some_and(|it| std::mem::take(&mut it.needs_recheck)) {
        return;
    }
    measure_transaction_again(base, index);
    let Some(transaction) = base.clients.get(index).and_then(|c| c.transaction.as_ref()) else {
        return;
    };
    let requests: Vec<RawRequest> = transaction.requests().cloned().collect();
    let mut budget = Budget::for_checking(requests.iter().map(|it| it.raw.len()).sum());
    for (position, request) in requests.into_iter().enumerate() {
        let Some(error) = users::refusal_in_exec(base, refusals, index, &request, &mut budget)
        else {
            continue;
        };
        let Some(client) = base.clients.get_mut(index) else { return };
        let Some(transaction) = &mut client.transaction else { return };
        if budget.is_spent() {
            transaction.abort();
            break;
        }
        transaction.queue[position] = Queued::Refused(request, error);
    }
    base.allowance.book_local_work(&mut base.clients, index, budget.used);
}

/// Each script goes with the rules of its user, which may have grown since it was queued.
fn measure_transaction_again(base: &mut Base, index: ClientIndex) {
    let rules = script::rules_of_scripts(base);
    let Some(client) = base.clients.get_mut(index) else { return };
    let Some(transaction) = &mut client.transaction else { return };
    let mut bytes = 0;
    let fits = transaction.queue.iter().all(|queued| {
        bytes += queued.len_bytes(&client.account, rules.as_deref());
        bytes <= TRANSACTION_BYTES_MAX
    });
    if !fits {
        transaction.abort();
    }
}

/// The shard and lane of a client's transaction, if one shard has all that it needs.
fn place_of_exec(base: &Base, index: ClientIndex) -> Option<(ShardIndex, Slot)> {
    let (client, map) = (base.clients.get(index)?, base.upstream.map());
    let (mut db, mut place) = (client.db, None);
    let mut meet = |shard: ShardIndex, slot: Slot| {
        (place.get_or_insert((shard, slot)).0 == shard).then_some(())
    };
    for queued in &client.transaction.as_ref()?.queue {
        let Queued::Shard(request) = queued else { continue };
        let Ok(Resolved { spec, handler, .. }) = resolve(request) else { continue };
        db = queued.selected().unwrap_or(db);
        let is_for_all = |by_rule: bool| {
            let is_code =
                matches!(handler, Handler::ScriptCache) && spread_of_cache(spec).is_some();
            let is_about_more = is_code || matches!(spec.name, "flushall" | "swapdb");
            map.has_several_shards() && (is_about_more || !by_rule && is_about_all_keys(spec))
        };
        // On one shard these would wait for a moment without any lock, which may never come.
        let needs_no_locks = || {
            let args = || request.iter().collect::<Vec<_>>();
            spec.name == "flushdb"
                || spec.name.starts_with("sort") && sort_patterns(spec, &args()).next().is_some()
        };
        if map.has_several_shards() && base.topology.has_transactions() && needs_no_locks() {
            return None;
        }
        match base.route(db, spec, request) {
            _ if matches!(handler, Handler::Local(_) | Handler::Push(_)) => {}
            Route::One { shard, slot } if !is_for_all(true) => meet(shard, slot)?,
            Route::Keyless | Route::Invalid if !is_for_all(false) => {}
            _ => return None,
        }
    }
    client
        .watches
        .iter()
        .flat_map(|it| &it.slots)
        .try_for_each(|(slot, shard)| meet(*shard, *slot))?;
    place.or_else(|| map.serving_shards().first().map(|shard| (*shard, map.keyless_slot(*shard))))
}

/// Until [`WorkerCore::exec_goes_on`].
fn suspend_exec(base: &mut Base, index: ClientIndex, rest: Box<ExecRest>) {
    let Some(client) = base.clients.get_mut(index) else { return };
    client.stall = Stall::Reply(rest.reply);
    client.exec_rest = Some(rest);
    base.allowance.charge_local_work(&mut base.clients, index);
    base.clients.pushed(index, 0);
}

impl Transaction {
    /// The queued commands that the worker answers, or puts together.
    pub(in crate::core) fn not_for_the_record(&self) -> impl Iterator<Item = &RawRequest> {
        self.queue.iter().filter_map(|queued| match queued {
            Queued::Local(_, request) | Queued::Change(_, request) | Queued::Node(request, ..) => {
                Some(request)
            }
            Queued::Shard(_) | Queued::Refused(..) => None,
        })
    }

    /// Whether a connection in this database is in another state after it.
    fn changes_connection(&self, db: u16) -> bool {
        self.db.is_some_and(|last| last != db) || self.not_for_the_record().any(changes_connection)
    }

    fn abort(&mut self) {
        (self.queue, self.overhead_bytes) = (Vec::new(), 0);
        self.aborted = true;
    }

    /// The queued commands that shards execute.
    fn records(&self) -> impl Iterator<Item = &RawRequest> {
        self.queue.iter().filter(|it| matches!(it, Queued::Shard(_))).map(Queued::request)
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &RawRequest> {
        self.queue.iter().map(Queued::request)
    }

    fn footprint(
        &self,
        rules: &Placement,
        mut db: u16,
        watches: Option<&Watches>,
    ) -> Footprint<'_> {
        let mut keys = Footprint::default();
        watches
            .iter()
            .flat_map(|watches| watches.slots.keys())
            .for_each(|slot| keys.add_slot(*slot));
        for queued in &self.queue {
            let Queued::Shard(request) = queued else { continue };
            match command::resolve(request.arg(0), request.iter().nth(1)) {
                Ok(spec) if spec.name == "select" => db = queued.selected().unwrap_or(db),
                Ok(spec) => keys.add_command(rules, db, spec, request),
                Err(_) => {}
            }
        }
        keys
    }

    /// Bytes of the queued commands.
    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes + self.overhead_bytes
    }

    fn waits_for_nodes(&self) -> bool {
        self.unanswered > 0
    }

    /// The database that a queued SELECT chooses.
    pub(crate) fn selected(&self) -> Option<u16> {
        self.db
    }

    /// Commands queued so far.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}

impl Queued {
    fn request(&self) -> &RawRequest {
        let (Self::Shard(request)
        | Self::Local(_, request)
        | Self::Change(_, request)
        | Self::Refused(request, _)
        | Self::Node(request, ..)) = self;
        request
    }

    /// A transaction may stay open for long: small commands are copied, so that they do not hold
    /// the buffer that they came in with others.
    fn detached(mut self) -> Self {
        const COPIED_BYTES_MAX: usize = 16 * 1024;
        let (Self::Shard(request)
        | Self::Local(_, request)
        | Self::Change(_, request)
        | Self::Refused(request, _)
        | Self::Node(request, ..)) = &mut self;
        if request.raw.len() <= COPIED_BYTES_MAX {
            request.raw = Bytes::copy_from_slice(&request.raw);
        }
        self
    }

    /// The database, if this is a SELECT that the shard is to execute.
    fn selected(&self) -> Option<u16> {
        let Self::Shard(request) = self else { return None };
        request.arg(0).eq_ignore_ascii_case(b"select").then(|| number(request.arg(1)))?
    }

    /// What it takes until EXEC is answered.
    fn len_bytes(&self, account: &Account, rules: Option<&str>) -> usize {
        match self {
            Self::Shard(request) if is_script(request) => account.script_body(request, rules).len(),
            Self::Node(request, ..) => request.raw.len() + ANSWER_BYTES,
            _ => self.request().raw.len(),
        }
    }

    /// Its place in the queue, those of its arguments, and what the allocator adds.
    fn overhead_bytes(&self) -> usize {
        size_of::<Self>() + self.request().len() * size_of::<(u32, u32)>() + 16
    }
}

impl ExecRest {
    fn of(reply: u32, transaction: Transaction) -> Self {
        let db = transaction.queue.iter().rev().find_map(Queued::selected);
        let parts = transaction.queue.into_iter().map(|queued| match queued {
            Queued::Shard(_) => Part::Shard,
            Queued::Local(run, request) => Part::Local(run, request),
            Queued::Change(run, request) => Part::Change(run, request),
            Queued::Refused(_, error) => Part::Known(error),
            Queued::Node(.., answer) => Part::Known(known(answer)),
        });
        let parts: VecDeque<Part> = parts.collect();
        let bytes_of = |part: &Part| match part {
            Part::Shard => 0,
            Part::Local(_, request) | Part::Change(_, request) => request.raw.len(),
            Part::Known(answer) => answer.len(),
        };
        let parts_bytes = parts.iter().map(|part| size_of::<Part>() + bytes_of(part)).sum();
        let (out, elements, record) = (BytesMut::new(), Bytes::new(), Bytes::new());
        Self { reply, parts, parts_bytes, db, out, elements, record, subscriptions: 0 }
    }

    /// As [`Transaction::changes_connection`], of what is left to do.
    fn changes_connection(&self, db: u16) -> bool {
        let changes =
            |part: &Part| matches!(part, Part::Local(_, request) if changes_connection(request));
        self.db.is_some_and(|last| last != db) || self.parts.iter().any(changes)
    }

    /// Is the shard's answer all there is to say and do?
    fn is_whole_answer(&self) -> bool {
        self.db.is_none() && self.parts.iter().all(|part| matches!(part, Part::Shard))
    }
}

/// What a node answered; nobody was there to ask otherwise.
fn known(answer: Option<Bytes>) -> Bytes {
    answer.unwrap_or_else(|| {
        let mut out = BytesMut::new();
        encode::error(&mut out, respond::SLOT_NOT_SERVED);
        out.freeze()
    })
}

/// PUBSUB HELP.
fn is_help(request: &RawRequest) -> bool {
    request.arg(1).eq_ignore_ascii_case(b"help")
}

/// Calls commands of its own.
fn is_script(request: &RawRequest) -> bool {
    command::lookup(request.arg(0)).is_some_and(super::is_script)
}

/// By the shard's answer to a transaction, whose replies may have been too long or lost.
fn was_executed(payload: &[u8]) -> bool {
    elements_of(payload).is_some() || respond::is_lost(payload)
}

/// What follows the header of an array reply; `None` for a null or an error.
fn elements_of(payload: &[u8]) -> Option<&[u8]> {
    if payload.first() != Some(&b'*') || payload.get(1) == Some(&b'-') {
        return None;
    }
    let end = memchr::memchr(b'\n', payload)? + 1;
    Some(&payload[end..])
}
