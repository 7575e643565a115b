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
pub(super) mod local;
mod locator;
mod monitor;
pub(super) mod moves;
pub(super) mod other_workers;
pub(super) mod pause;
mod profile;
mod proposals;
mod pubsub;
pub(super) mod redirect;
pub(super) mod routing;
mod scan;
mod scatter;
mod script;
mod slow;
mod snapshot_read;
pub(super) mod tracking;
pub(super) mod transaction;
mod turns;
mod users;
pub(super) mod watch;

pub(crate) use census::Census;
pub(crate) use cross_shard::{CrossShard, Ended, Habits};
pub(crate) use inquiry::Inquiries;
pub(crate) use local::{LatencyMonitor, Sleepers};
pub(crate) use locator::Locator;
pub(crate) use monitor::Monitors;
pub(crate) use other_workers::{SILENCE, WorkersAsks, only_reads};
pub(crate) use pause::ReadOnlyFunctions;
pub(crate) use profile::refused;
pub use proposals::{Change, ChangeError};
pub(crate) use proposals::{ChangePlace, Proposals};
pub use pubsub::room::Registered;
pub(crate) use pubsub::{PubSub, Subscriptions};
pub use redirect::Redirected;
pub(crate) use scatter::Scatters;
pub(crate) use script::Scripts;
pub(crate) use slow::SlowRequests;
pub(crate) use snapshot_read::SnapshotReads;
pub(crate) use tracking::{Tracking, TrackingTable};
pub(crate) use transaction::{ExecRest, Transaction};
pub use users::ParsedUsers;
pub(crate) use users::{Account, Recheck, RefusalLog, Users};
pub(crate) use watch::Unguarded;

use super::clients::{ReplyMode, Stall, is_heavy_write, is_long_write};
use crate::core::allowance::{STEPS_PER_DROPPED_REPLY, STEPS_PER_REPLY_BYTE};
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use crate::core::selection::{self, Refers};
use crate::core::{WorkerCore, respond, stats};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command::{self, CommandSpec, Plan, UnknownCommand, flag};
use holdfast_proto::resp::RawRequest;
use local::{Handler, LocalCommand, SENTINEL, debug_object, handler_of, may_debug};
use other_workers::Merge;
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
    pub(super) fn dispatch(&mut self, index: ClientIndex, request: RawRequest) {
        let Some(client) = self.base.clients.get_mut(index) else { return };
        if client.reply_mode == ReplyMode::SkipNext {
            client.reply_mode = ReplyMode::Skip;
        }
        let ends_caching =
            client.tracking.is_some() && !request.arg(0).eq_ignore_ascii_case(b"client");
        self.dispatch_checked(index, request);
        // What has to wait comes here again, and what was said before it still holds.
        let Some(client) =
            self.base.clients.get_mut(index).filter(|client| client.parked.is_none())
        else {
            return;
        };
        if client.reply_mode == ReplyMode::Skip {
            client.reply_mode = ReplyMode::On;
        }
        client.has_looked_for_script = false;
        client.selection.is_approved = false;
        if ends_caching {
            client.end_tracked_command();
        }
    }

    fn dispatch_checked(&mut self, index: ClientIndex, request: RawRequest) {
        let base = &mut self.base;
        if let Some(reply) = moves::follow_map(base, index) {
            return base.clients.park(index, request, Stall::Reply(reply));
        }
        let Some(client) = base.clients.get_mut(index) else { return };
        let is_authenticated = client.authenticated;
        if client.selection.refers == Refers::Everything
            && !is_http(&request)
            && let Some(stall) = selection::stall_for(base, index, &request)
        {
            return base.clients.park(index, request, stall);
        }
        let resolved = match resolve(&request) {
            Ok(resolved) => resolved,
            Err(_) if is_authenticated && is_sentinel(&request) => {
                return self.run_local(index, stats::NO_COMMAND, &request, SENTINEL);
            }
            Err(_) if is_sentinel(&request) => {
                return base.reject(index, stats::NO_COMMAND, respond::NOAUTH);
            }
            Err(_) if is_http(&request) => return cut_off(base, index),
            Err((command, text)) => return base.reject(index, command, &text),
        };
        if self.snapshot_reads.has_group()
            && !self.snapshot_reads.joins_group(base, index, resolved, &request)
            && let Some(last) =
                self.snapshot_reads.close_group(base).filter(|last| last.client == index)
            && base.clients.get(index).is_some_and(|client| client.stall != Stall::None)
        {
            return base.clients.park(index, request, Stall::Reply(last.reply));
        }
        if resolved.spec.flags.has(flag::NO_AUTH)
            && let Some(stall) = selection::stall_for(base, index, &request)
        {
            return base.clients.park(index, request, stall);
        }
        let Some(client) = base.clients.get_mut(index) else { return };
        client.last_command = Some(resolved.spec);
        if !client.authenticated && !resolved.spec.flags.has(flag::NO_AUTH) {
            return base.reject(index, resolved.index, respond::NOAUTH);
        }
        if request.raw.len() > WORDS_BYTES_MAX && takes_words(resolved) {
            let name = resolved.spec.name;
            let text = format!("ERR '{name}' may have {WORDS_BYTES_MAX} bytes of arguments");
            return base.reject(index, resolved.index, &text);
        }
        if self.refused.get(resolved.index as usize) == Some(&true) && !client.account.is_internal()
        {
            return base.reject(index, resolved.index, &profile::text(resolved.spec.name));
        }
        if base.settings.max_databases != 0
            && !client.account.is_internal()
            && profile::names_database_from(base.settings.max_databases, resolved.spec, &request)
        {
            return base.reject(index, resolved.index, respond::DB_OUT_OF_RANGE);
        }
        if users::refuse_unpermitted(base, &mut self.refusals, index, resolved, &request) {
            return;
        }
        if base.clients.pause.is_some()
            && let Some(stall) = self.readonly_functions.stall_for_pause(
                base,
                &mut self.inquiries,
                &self.scripts,
                index,
                resolved.spec,
                &request,
            )
        {
            return base.clients.park(index, request, stall);
        }
        let Some(client) = base.clients.get_mut(index) else { return };
        if let Some(text) = confinement_error(client, resolved.spec.name) {
            return base.reject(index, resolved.index, &text);
        }
        if !resolved.spec.name.starts_with("client") {
            client.begin_tracked_command();
        }
        let leaves = matches!(resolved.spec.name, "quit" | "reset");
        if client.transaction.is_some() && !leaves && !resolved.handler.runs_inside_multi() {
            return transaction::queue_in_transaction(
                base,
                &self.habits,
                &mut self.scripts,
                index,
                resolved,
                request,
            );
        }
        if is_logged(resolved.spec, &request) || matches!(resolved.handler, Handler::Exec) {
            let has_reads = client.has_open_reads();
            let slot = has_reads
                .then(|| routing::single_key_slot(base, index, &resolved, &request))
                .flatten();
            let Some(client) = base.clients.get_mut(index) else { return };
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
                awaited = client.admit_heavy_write(base.now_us);
            }
            if let Some(reply) = awaited {
                return base.clients.park(index, request, Stall::Reply(reply));
            }
        }
        if ends_messages(resolved.spec)
            && let Some(client) = base.clients.get(index)
            && let Some(reply) = client.last_outstanding()
        {
            return base.clients.park(index, request, Stall::Reply(reply));
        }
        if !self.monitors.is_watched() {
            return self.run(index, resolved, request);
        }
        let shown = request.clone();
        self.run(index, resolved, request);
        // What had to wait is shown when it runs.
        if self.base.clients.get(index).is_some_and(|client| client.parked.is_none()) {
            self.monitors.feed(&mut self.base, index, resolved.spec, &shown);
        }
    }

    fn run(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        let goes_alone = self.base.topology.resharding.is_some()
            && (moves::goes_alone(&resolved, &request)
                || moves::reads_behind_write(&self.base, index, &resolved)
                || moves::may_change_slot(&self.base, index, &resolved, &request));
        self.run_handler(index, resolved, request);
        if goes_alone {
            self.base.stall_for_last_reply(index);
        }
    }

    fn run_handler(&mut self, index: ClientIndex, resolved: Resolved, request: RawRequest) {
        let base = &mut self.base;
        if matches!(resolved.handler, Handler::Multi | Handler::Discard | Handler::Unwatch) {
            base.stats.count_local(resolved.index);
        }
        match resolved.handler {
            Handler::Data => self.route_data(index, resolved, request),
            Handler::Spread(spread) => self.route_spread(index, resolved, spread, request),
            Handler::Local(_)
                if resolved.spec.name == "debug"
                    && debug_object(&request).is_some()
                    && may_debug(base, index) =>
            {
                self.ask_about_key(index, resolved, request);
            }
            Handler::Local(run) => {
                if resolved.spec.name.contains('|') {
                    base.stats.count_subcommand(resolved.spec.name);
                }
                self.run_local(index, resolved.index, &request, run);
            }
            Handler::Slot => self.ask_slot(index, resolved, request),
            Handler::Gather(gather) => self.gather(index, resolved, gather, &request, None),
            Handler::Script => self.handle_script(index, resolved, request),
            Handler::ScriptCache => self.handle_script_cache(index, resolved, request),
            Handler::Push(command) => self.handle_push_command(index, resolved, command, request),
            Handler::Multi => transaction::handle_multi(base, index),
            Handler::Exec => self.handle_exec(index, resolved, request),
            Handler::Discard => transaction::handle_discard(base, index),
            Handler::Watch => watch::handle_watch(base, index, resolved, request),
            Handler::Unwatch => watch::handle_unwatch(base, index),
            Handler::Unsupported => {
                base.reject(index, resolved.index, &respond::not_supported(resolved.spec));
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
        self.base.stats.commands += 1;
        self.base.stats.count_local(command);
        if self.base.config.worker_count > 1
            && self.workers_asks.asked_for_target(&mut self.base, index, request)
        {
            return self.base.clients.mark(index);
        }
        if let Some(how) = other_workers::concerns_others(&self.base, request)
            && let Some(client) = self.base.clients.get_mut(index)
        {
            let reply = client.expect_reply();
            if let Err(refusal) = self.ask_workers(index, Some(reply), request, run, how) {
                self.base.clients.answer(index, reply, &refusal);
            }
            self.base.allowance.charge_local_work(&mut self.base.clients, index);
            // Nobody weighs the others' answers, and they go on when the client has left.
            self.base.stall_for_last_reply(index);
            return self.base.clients.mark(index);
        }
        let before = self.pubsub.changes();
        let is_stranger = self.base.clients.get(index).is_some_and(|client| !client.authenticated);
        if self.base.clients.get(index).is_some_and(|client| client.reply_mode != ReplyMode::On) {
            self.base.allowance.add_local_work(STEPS_PER_DROPPED_REPLY);
        }
        let mut reply = BytesMut::new();
        run(self, index, request, &mut reply);
        self.base
            .allowance
            .add_local_work(STEPS_PER_REPLY_BYTE * reply.len().saturating_sub(request.raw.len()));
        self.base.allowance.charge_local_work(&mut self.base.clients, index);
        let is_error = reply.first() == Some(&b'-');
        if is_error || is_stranger {
            self.base.allowance.book_refusal(&mut self.base.clients, index);
        }
        if is_error {
            let text = String::from_utf8_lossy(&reply[1..]).into_owned();
            self.base.stats.count_rejected(stats::NO_COMMAND, &text);
        }
        if let Some(client) = self.base.clients.get_mut(index)
            && !reply.is_empty()
        {
            if self.pubsub.changes() != before {
                let number = client.expect_reply();
                return self.pubsub.answer_after(&mut self.base, before, index, number, reply);
            }
            client.reply_now(|out| out.extend_from_slice(&reply));
        }
        self.base.clients.mark(index);
    }

    /// Runs the command here and asks the other workers. An error is its whole answer.
    fn ask_workers(
        &mut self,
        index: ClientIndex,
        reply: Option<u32>,
        request: &RawRequest,
        run: LocalCommand,
        how: Merge,
    ) -> Result<(), Bytes> {
        self.workers_asks.admit(&self.base, how)?;
        let mut own = BytesMut::new();
        run(self, index, request, &mut own);
        self.workers_asks.ask_others(&mut self.base, index, reply, request, how, own.freeze())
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
fn cut_off(base: &mut Base, index: ClientIndex) {
    base.stats.protocol_errors += 1;
    let Some(client) = base.clients.get_mut(index) else { return };
    // Strangers must not fill the log.
    if base.stats.protocol_errors.is_power_of_two() {
        tracing::warn!(client.addr = %client.addr, "HTTP on a Redis port: connection closed");
    }
    client.output.clear();
    client.closing = true;
    base.clients.mark(index);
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
