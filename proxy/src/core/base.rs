//! What nearly every part of a worker needs, and the basic ways to reply to a client and to send its request to a shard.

use super::allowance::{Allowance, STEPS_PER_DROPPED_REPLY};
use super::clients::{Clients, ReplyMode, Stall};
use super::commands::Locator;
use super::commands::routing::Route;
use super::index::{ClientIndex, ShardIndex};
use super::upstream::{Asker, Draft, Handle, Kind, Owner, READ_COMMAND, Upstream, UpstreamConfig};
use super::{Action, CoreConfig, Now, Stats, respond, stats};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command::{self, CommandSpec, flag};
use holdfast_proto::frame::flags;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use smallvec::SmallVec;
use std::sync::Arc;

/// With its headers a longer one would break the link that all clients share.
pub(super) const BODY_BYTES_MAX: usize = holdfast_proto::frame::FRAME_LEN_MAX - 1024;

/// The parts take it as an argument. It calls none of them.
pub(crate) struct Base {
    pub(super) config: CoreConfig,
    /// Of the present event, from [`Now`].
    pub(super) now_us: u64,
    pub(super) unix_us: u64,
    pub(super) topology: Arc<v1::Topology>,
    pub(super) settings: ClusterSettings,
    /// The co-location rules at the end of the resharding, if it changes them.
    pub(super) wanted_rules: Option<Placement>,
    pub(super) clients: Clients,
    /// Replies that are made here count against it.
    pub(super) allowance: Allowance,
    pub(super) upstream: Upstream,
    pub(super) stats: Stats,
    pub(super) rng: Rng,
    pub(super) actions: Vec<Action>,
    /// Clients with a request for the shell, of which that has not been told.
    pub(super) referred: Vec<ClientIndex>,
}

impl Base {
    /// With an empty topology.
    pub(super) fn new(config: CoreConfig, worker: WorkerId, now: Now) -> Self {
        let upstream = UpstreamConfig {
            cluster_id: config.cluster_id,
            secret: config.secret,
            hold_deadline_us: config.hold_deadline_us,
            held_bytes_max: config.held_bytes_max,
            latest_moment: config.latest_moment.clone(),
        };
        let (mut clients, workers) = (Clients::new(), config.worker_count as usize);
        clients.budget.strangers_max = config.strangers_max;
        clients.budget.limit(config.client_bytes_max, workers, config.excess.clone());
        clients.limit_arguments(config.client_bytes_max * workers);
        let mut rng = Rng::new(config.seed);
        let mut base = Self {
            config,
            now_us: 0,
            unix_us: 0,
            topology: Arc::default(),
            settings: ClusterSettings::default(),
            wanted_rules: None,
            clients,
            allowance: Allowance::default(),
            upstream: Upstream::new(upstream, worker.with_nonce(rng.draw())),
            stats: Stats::default(),
            rng,
            actions: Vec::new(),
            referred: Vec::new(),
        };
        base.set_now(now);
        base
    }

    pub(super) fn set_now(&mut self, now: Now) {
        let now_us = self.now_us.max(now.monotonic.as_micros() as u64);
        if self.clients.close_late_loaders(now_us - self.now_us) {
            self.upstream.abandon_writes(|asker, _| self.clients.is_loader(asker));
        }
        self.now_us = now_us;
        self.unix_us = now.unix_us;
        self.upstream.set_now(self.now_us);
    }

    pub(super) fn reply_with(&mut self, index: ClientIndex, write: impl FnOnce(&mut BytesMut)) {
        self.stats.commands += 1;
        if let Some(client) = self.clients.get_mut(index) {
            let is_dropped = client.reply_mode != ReplyMode::On;
            client.reply_now(write);
            self.clients.mark(index);
            if is_dropped {
                self.allowance.book_local_work(&mut self.clients, index, STEPS_PER_DROPPED_REPLY);
            }
        }
    }

    /// Answers with an error made here; a transaction goes on.
    pub(super) fn reply_error(&mut self, index: ClientIndex, text: &str) {
        self.stats.count_rejected(stats::NO_COMMAND, text);
        self.allowance.book_refusal(&mut self.clients, index);
        self.reply_with(index, |out| encode::error(out, text));
    }

    /// Answers with an error made here; inside MULTI this spoils the transaction, and EXEC ends it.
    pub(super) fn reject(&mut self, index: ClientIndex, command: u16, text: &str) {
        self.stats.commands += 1;
        self.stats.count_rejected(command, text);
        // All that waited for a primary is refused at its deadline, not later.
        if text != respond::SHARD_DOWN {
            self.allowance.book_refusal(&mut self.clients, index);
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

    /// Counts a command and takes a place among the replies, for which the client waits.
    pub(super) fn reserve_reply(&mut self, index: ClientIndex) -> Option<Asker> {
        self.stats.commands += 1;
        let client = self.clients.get_mut(index)?;
        let reply = client.expect_reply();
        client.stall = Stall::Reply(reply);
        Some(Asker { client: index, generation: client.generation, reply })
    }

    pub(super) fn stall_for_last_reply(&mut self, index: ClientIndex) {
        if let Some(client) =
            self.clients.get_mut(index).filter(|client| client.stall == Stall::None)
            && let Some(reply) = client.last_outstanding()
        {
            client.stall = Stall::Reply(reply);
        }
    }

    /// The database that a client's next command is for, also inside MULTI.
    pub(super) fn db_of(&self, index: ClientIndex) -> u16 {
        let Some(client) = self.clients.get(index) else { return 0 };
        client.transaction.as_ref().and_then(|t| t.selected()).unwrap_or(client.db)
    }

    /// Where the keys of a command live.
    pub(super) fn route(&self, db: u16, spec: &'static CommandSpec, request: &RawRequest) -> Route {
        let is_plain = spec.first_key == 1
            && spec.last_key == 1
            && !spec.flags.has(flag::MOVABLEKEYS)
            && (self.settings.colocation_rules.is_empty() || spec.name != "move");
        if is_plain {
            let slot = self.settings.colocation_rules.slot_of(db, request.arg(1));
            return self.locator().route_slot(slot);
        }
        let args: SmallVec<&[u8], 16> = request.iter().collect();
        self.locator().route(db, spec, &args)
    }

    pub(super) fn locator(&self) -> Locator<'_> {
        Locator { rules: &self.settings.colocation_rules, map: self.upstream.map() }
    }

    /// Submits a request whose answer is the client's next reply; returns the reply's number.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn submit_for(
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
    pub(super) fn park_for_shard(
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
