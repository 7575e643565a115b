//! What clients' commands do. [`WorkerCore::dispatch`] checks a command and hands it to its handler:
//! to the shard of its keys ([`routing`]), to several shards ([`cross_shard`], [`snapshot_read`], [`scatter`]), or to an answer of the
//! proxy's own ([`local`]).
//!
//! The order of the checks is Redis's (`processCommand` in `server.c`): known, arity,
//! authentication, transaction, then routing.

mod census;
mod cross_shard;
mod exec_body;
mod failed_exec;
mod inquiry;
mod local;
mod locator;
mod monitor;
mod moves;
mod other_workers;
mod pause;
mod profile;
mod proposals;
mod pubsub;
mod redirect;
mod routing;
mod scan;
mod scatter;
mod script;
mod slow;
mod snapshot_read;
mod tracking;
mod transaction;
mod turns;
mod users;
mod watch;

pub(crate) use census::Census;
pub(crate) use cross_shard::CrossShard;
pub(crate) use inquiry::Inquiries;
pub(crate) use local::{LatencyMonitor, Sleepers};
pub(crate) use locator::Locator;
pub(crate) use monitor::Monitors;
pub(crate) use other_workers::{SILENCE, WorkersAsk, only_reads};
pub(crate) use pause::ReadOnlyFunctions;
pub(crate) use profile::refused;
pub use proposals::{Change, ChangeError};
pub(crate) use proposals::{ChangePlace, Proposal};
pub use pubsub::room::Registered;
pub(crate) use pubsub::{PubSub, Subscriptions};
pub use redirect::Redirected;
pub(crate) use scatter::Scatters;
pub(crate) use script::Scripts;
pub(crate) use slow::SlowRequests;
pub(crate) use snapshot_read::{Group as SnapshotGroup, Marks as SnapshotMarks, SnapshotRead};
pub(crate) use tracking::{Tracking, TrackingTable};
pub(crate) use transaction::{ExecRest, Transaction};
pub use users::ParsedUsers;
pub(crate) use users::{Account, RefusalLog, Users};
pub(crate) use watch::Unguarded;

use super::clients::{ReplyMode, Stall, is_heavy_write, is_long_write};
use crate::core::allowance::{STEPS_PER_DROPPED_REPLY, STEPS_PER_REPLY_BYTE};
use crate::core::index::ClientIndex;
use crate::core::{WorkerCore, respond, stats};
use bytes::BytesMut;
use holdfast_proto::command::{self, CommandSpec, Plan, UnknownCommand, flag};
use holdfast_proto::resp::{RawRequest, encode};
use local::{Handler, LocalCommand, SENTINEL, debug_object, handler_of, may_debug};
use pubsub::confinement_error;
use routing::is_logged;

/// Of a command that [`takes_words`].
const WORDS_BYTES_MAX: usize = 1 << 20;

/// A command that passed the first checks.
#[derive(Clone, Copy)]
pub(crate) struct Resolved {
    pub(crate) spec: &'static CommandSpec,
    /// Index in the table.
    pub(crate) index: u16,
    pub(crate) handler: Handler,
}

impl WorkerCore {
    /// One command of a client.
    pub(crate) fn dispatch(&mut self, index: ClientIndex, request: RawRequest) {
        let Some(client) = self.clients.get_mut(index) else { return };
        if client.reply_mode == ReplyMode::SkipNext {
            client.reply_mode = ReplyMode::Skip;
        }
        let ends_caching =
            client.tracking.is_some() && !request.arg(0).eq_ignore_ascii_case(b"client");
        self.dispatch_checked(index, request);
        // What has to wait comes here again, and what was said before it still holds.
        let Some(client) = self.clients.get_mut(index).filter(|client| client.parked.is_none())
        else {
            return;
        };
        if client.reply_mode == ReplyMode::Skip {
            client.reply_mode = ReplyMode::On;
        }
        client.has_looked_for_script = false;
        if ends_caching {
            client.end_tracked_command();
        }
    }

    fn dispatch_checked(&mut self, index: ClientIndex, request: RawRequest) {
        if let Some(reply) = self.follow_map(index) {
            return self.clients.park(index, request, Stall::Reply(reply));
        }
        let Some(client) = self.clients.get_mut(index) else { return };
        let resolved = match Self::resolve(&request) {
            Ok(resolved) => resolved,
            Err(_) if client.authenticated && is_sentinel(&request) => {
                return self.run_local(index, stats::NO_COMMAND, &request, SENTINEL);
            }
            Err(_) if is_sentinel(&request) => {
                return self.reject(index, stats::NO_COMMAND, respond::NOAUTH);
            }
            Err(_) if is_http(&request) => return self.cut_off(index),
            Err((command, text)) => return self.reject(index, command, &text),
        };
        if self.snapshot_group.is_some()
            && !self.joins_group(index, resolved, &request)
            && let Some(last) = self.close_group().filter(|last| last.client == index)
            && self.clients.get(index).is_some_and(|client| client.stall != Stall::None)
        {
            return self.clients.park(index, request, Stall::Reply(last.reply));
        }
        let Some(client) = self.clients.get_mut(index) else { return };
        client.last_command = Some(resolved.spec);
        if !client.authenticated && !resolved.spec.flags.has(flag::NO_AUTH) {
            return self.reject(index, resolved.index, respond::NOAUTH);
        }
        if request.raw.len() > WORDS_BYTES_MAX && takes_words(resolved) {
            let name = resolved.spec.name;
            let text = format!("ERR '{name}' may have {WORDS_BYTES_MAX} bytes of arguments");
            return self.reject(index, resolved.index, &text);
        }
        if self.refused.get(resolved.index as usize) == Some(&true) && !client.account.is_internal()
        {
            return self.reject(index, resolved.index, &profile::text(resolved.spec.name));
        }
        if self.settings.max_databases != 0
            && !client.account.is_internal()
            && profile::names_database_from(self.settings.max_databases, resolved.spec, &request)
        {
            return self.reject(index, resolved.index, respond::DB_OUT_OF_RANGE);
        }
        if self.refuse_unpermitted(index, resolved, &request) {
            return;
        }
        if self.clients.pause.is_some()
            && let Some(stall) = self.stall_for_pause(index, resolved.spec, &request)
        {
            return self.clients.park(index, request, stall);
        }
        let Some(client) = self.clients.get_mut(index) else { return };
        if let Some(text) = confinement_error(client, resolved.spec.name) {
            return self.reject(index, resolved.index, &text);
        }
        if !resolved.spec.name.starts_with("client") {
            client.begin_tracked_command();
        }
        let leaves = matches!(resolved.spec.name, "quit" | "reset");
        if client.transaction.is_some() && !leaves && !resolved.handler.runs_inside_multi() {
            return self.queue_in_transaction(index, resolved, request);
        }
        if is_logged(resolved.spec, &request) || matches!(resolved.handler, Handler::Exec) {
            let has_reads = client.has_open_reads();
            let slot =
                has_reads.then(|| self.single_key_slot(index, &resolved, &request)).flatten();
            let Some(client) = self.clients.get_mut(index) else { return };
            let is_heavy = match &client.transaction {
                Some(transaction) => transaction.heavy,
                None => {
                    is_heavy_write(resolved.spec)
                        || client.account.makes_heavy(resolved.handler)
                        || is_long_write(request.len(), request.raw.len())
                }
            };
            let mut awaited = client.read_before_write(slot);
            if is_heavy && awaited.is_none() {
                awaited = client.admit_heavy_write(self.now_us);
            }
            if let Some(reply) = awaited {
                return self.clients.park(index, request, Stall::Reply(reply));
            }
        }
        if ends_messages(resolved.spec)
            && let Some(client) = self.clients.get(index)
            && let Some(reply) = client.last_outstanding()
        {
            return self.clients.park(index, request, Stall::Reply(reply));
        }
        if !self.is_watched() {
            return self.run(index, resolved, request);
        }
        let shown = request.clone();
        self.run(index, resolved, request);
        // What had to wait is shown when it runs.
        if self.clients.get(index).is_some_and(|client| client.parked.is_none()) {
            self.feed_monitors(index, resolved.spec, &shown);
        }
    }

    fn run(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        let goes_alone = self.topology.resharding.is_some()
            && (moves::goes_alone(&resolved, &request)
                || self.reads_behind_write(index, &resolved)
                || self.may_change_slot(index, &resolved, &request));
        self.run_handler(index, resolved, request);
        if goes_alone {
            self.stall_for_last_reply(index);
        }
    }

    fn run_handler(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        if matches!(resolved.handler, Handler::Multi | Handler::Discard | Handler::Unwatch) {
            self.stats.count_local(resolved.index);
        }
        match resolved.handler {
            Handler::Data => self.route_data(index, resolved, request),
            Handler::Spread(spread) => self.route_spread(index, resolved, spread, request),
            Handler::Local(_)
                if resolved.spec.name == "debug"
                    && debug_object(&request).is_some()
                    && may_debug(self, index) =>
            {
                self.ask_about_key(index, resolved, request);
            }
            Handler::Local(run) => {
                if resolved.spec.name.contains('|') {
                    self.stats.count_subcommand(resolved.spec.name);
                }
                self.run_local(index, resolved.index, &request, run);
            }
            Handler::Slot => self.ask_slot(index, resolved, request),
            Handler::Gather(gather) => self.gather(index, resolved, gather, &request, None),
            Handler::Script => self.handle_script(index, resolved, request),
            Handler::ScriptCache => self.handle_script_cache(index, resolved, request),
            Handler::Push(command) => self.handle_push_command(index, resolved, command, request),
            Handler::Multi => self.handle_multi(index),
            Handler::Exec => self.handle_exec(index, resolved, request),
            Handler::Discard => self.handle_discard(index),
            Handler::Watch => self.handle_watch(index, resolved, request),
            Handler::Unwatch => self.handle_unwatch(index),
            Handler::Unsupported => {
                self.reject(index, resolved.index, &respond::not_supported(resolved.spec));
            }
        }
    }

    /// Finds the command in the table and checks the number of arguments.
    fn resolve(request: &RawRequest) -> Result<Resolved, (u16, String)> {
        let name = request.arg(0);
        let subcommand = (request.len() > 1).then(|| request.arg(1));
        let spec = match command::resolve(name, subcommand) {
            Ok(spec) => spec,
            Err(UnknownCommand::Command) => {
                let text = command::unknown_command_error(name, request.iter().skip(1));
                return Err((stats::NO_COMMAND, text));
            }
            Err(UnknownCommand::Subcommand(parent, sub)) => {
                return Err((parent.index, command::unknown_subcommand_error(parent, sub)));
            }
        };
        if !spec.arity_fits(request.len()) {
            return Err((spec.index, command::arity_error(spec)));
        }
        Ok(Resolved { spec, index: spec.index, handler: handler_of(spec) })
    }

    /// Somebody makes a browser or another HTTP client talk to this port (`securityWarningCommand`
    /// in `server.c`): no answer that it could make use of.
    fn cut_off(&mut self, index: ClientIndex) {
        self.stats.protocol_errors += 1;
        let Some(client) = self.clients.get_mut(index) else { return };
        // Strangers must not fill the log.
        if self.stats.protocol_errors.is_power_of_two() {
            tracing::warn!(client.addr = %client.addr, "HTTP on a Redis port: connection closed");
        }
        client.output.clear();
        client.closing = true;
        self.clients.mark(index);
    }

    /// Answers with an error made here; inside MULTI this spoils the transaction, and EXEC ends it.
    pub(crate) fn reject(&mut self, index: ClientIndex, command: u16, text: &str) {
        self.stats.commands += 1;
        self.stats.count_rejected(command, text);
        // All that waited for a primary is refused at its deadline, not later.
        if text != respond::SHARD_DOWN {
            self.book_refusal(index);
        }
        let Some(client) = self.clients.get_mut(index) else { return };
        if let Some(transaction) = &mut client.transaction {
            transaction.aborted = true;
        }
        // Not if there is no primary: then client libraries are to know that they may try again.
        let is_exec = || command::lookup(b"exec").is_some_and(|exec| exec.index == command);
        let aborted = (text != respond::SHARD_DOWN && is_exec()).then(|| {
            client.transaction = None;
            client.forget_watches();
            let reason = text.strip_prefix("ERR ").unwrap_or(text);
            format!("EXECABORT Transaction discarded because of: {reason}")
        });
        client.reply_now(|out| encode::error(out, aborted.as_deref().unwrap_or(text)));
        self.clients.mark(index);
    }

    /// Answers with an error made here; a transaction goes on.
    pub(crate) fn reply_error(&mut self, index: ClientIndex, text: &str) {
        self.stats.count_rejected(stats::NO_COMMAND, text);
        self.book_refusal(index);
        self.reply_with(index, |out| encode::error(out, text));
    }

    pub(crate) fn reply_with(&mut self, index: ClientIndex, write: impl FnOnce(&mut BytesMut)) {
        self.stats.commands += 1;
        if let Some(client) = self.clients.get_mut(index) {
            let is_dropped = client.reply_mode != ReplyMode::On;
            client.reply_now(write);
            self.clients.mark(index);
            if is_dropped {
                self.book_local_work(index, STEPS_PER_DROPPED_REPLY);
            }
        }
    }

    fn run_local(
        &mut self,
        index: ClientIndex,
        command: u16,
        request: &RawRequest,
        run: LocalCommand,
    ) {
        self.stats.commands += 1;
        self.stats.count_local(command);
        if self.config.worker_count > 1 && self.asked_for_target(index, request) {
            return self.clients.mark(index);
        }
        if let Some(how) = self.concerns_others(request)
            && let Some(client) = self.clients.get_mut(index)
        {
            let reply = client.expect_reply();
            if let Err(refusal) = self.ask_workers(index, Some(reply), request, run, how) {
                self.clients.answer(index, reply, &refusal);
            }
            self.charge_local_work(index);
            // Nobody weighs the others' answers, and they go on when the client has left.
            self.stall_for_last_reply(index);
            return self.clients.mark(index);
        }
        let before = self.subscription_changes();
        let is_stranger = self.clients.get(index).is_some_and(|client| !client.authenticated);
        if self.clients.get(index).is_some_and(|client| client.reply_mode != ReplyMode::On) {
            self.local_work += STEPS_PER_DROPPED_REPLY;
        }
        let mut reply = BytesMut::new();
        run(self, index, request, &mut reply);
        self.local_work += STEPS_PER_REPLY_BYTE * reply.len().saturating_sub(request.raw.len());
        self.charge_local_work(index);
        let is_error = reply.first() == Some(&b'-');
        if is_error || is_stranger {
            self.book_refusal(index);
        }
        if is_error {
            let text = String::from_utf8_lossy(&reply[1..]).into_owned();
            self.stats.count_rejected(stats::NO_COMMAND, &text);
        }
        if let Some(client) = self.clients.get_mut(index)
            && !reply.is_empty()
        {
            if self.pubsub.changes() != before {
                let number = client.expect_reply();
                return self.answer_after(before, index, number, reply);
            }
            client.reply_now(|out| out.extend_from_slice(&reply));
        }
        self.clients.mark(index);
    }
}

/// Whether its arguments are names, options or rules that the worker makes text of. That takes ten times their bytes.
fn takes_words(Resolved { spec, handler, .. }: Resolved) -> bool {
    let takes_data = matches!(spec.name, "echo" | "ping" | "cluster|keyslot" | "client|tracking")
        || spec.name.starts_with("command");
    matches!(handler, Handler::Local(_) | Handler::Gather(_)) && !takes_data
}

/// EVAL, FCALL and their kin: they call commands of their own.
fn is_script(spec: &CommandSpec) -> bool {
    spec.plan == Plan::Script
}

/// The client is told less from then on: not before what it asked for earlier has come about.
fn ends_messages(spec: &CommandSpec) -> bool {
    matches!(
        spec.name,
        "reset" | "unsubscribe" | "punsubscribe" | "sunsubscribe" | "client|tracking"
    )
}

fn is_sentinel(request: &RawRequest) -> bool {
    request.arg(0).eq_ignore_ascii_case(b"sentinel")
}

/// A line of an HTTP request that is no Redis command.
fn is_http(request: &RawRequest) -> bool {
    let name = request.arg(0);
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
