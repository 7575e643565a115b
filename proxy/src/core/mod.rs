//! Everything one worker decides, without a socket or a clock.
//!
//! The shell tells what happened ([`WorkerCore::client_data`], [`WorkerCore::link_up`],
//! [`WorkerCore::tick`] …) and when ([`Now`]); then it writes out the buffers of the clients and links
//! named by [`WorkerCore::take_dirty`] and carries out the [`Action`]s. Three parts share the work, and
//! this file only carries things between them:
//!
//! ```text
//!   clients              commands                     upstream
//!   bytes ─► request ──► check, route, split ──────► shard's list ─► link ─► primary
//!   reply order ◄─────── join, complete, translate ◄─ final answer (once)
//! ```

mod allowance;
mod clients;
mod commands;
mod drain;
mod end_of_input;
pub mod index;
mod rates;
pub mod registration;
mod respond;
mod settings;
mod stats;
#[cfg(test)]
mod tests;
mod upstream;

pub use clients::Excess;
pub use commands::ParsedUsers;
pub use commands::Registered;
pub use commands::{Change, ChangeError, Redirected};
pub(crate) use commands::{SILENCE, only_reads};
pub use drain::Drain;
pub use rates::SharedLimits;
pub use respond::TOO_MANY_CLIENTS;
pub use stats::{CommandStats, Stats, Traffic};
pub use upstream::{LatestMoment, Outage as OutageReport};

use crate::core::index::{ClientIndex, LinkIndex};
use bytes::{Buf, Bytes, BytesMut};
use clients::{Client, Clients, Next, Stall};
use commands::{
    Census, Inquiries, LatencyMonitor, Locator, Monitors, Proposal, PubSub, ReadOnlyFunctions,
    RefusalLog, Scatters, Scripts, Sleepers, SlowRequests, SnapshotRead, TrackingTable, Users,
    WorkersAsk,
};
use holdfast_platform::usage::Usage;
use holdfast_proto::frame::push::Topic;
use holdfast_proto::frame::{
    AnswerRef, AnswerStatus, FrameError, ReadOp, RecordOp, Response, flags,
};
use holdfast_proto::glob::Allowance;
use holdfast_proto::ids::{ShardId, Term, WorkerId};
use holdfast_proto::migration::LOADER_NAME;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::encode;
use holdfast_proto::rng::Rng;
use holdfast_proto::transaction::STALLED_TAG;
use holdfast_proto::v1;
use slab::Slab;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use upstream::{Asker, Event, Kind, Owner, Request, Upstream, UpstreamConfig};

/// For so long after one of its writes was put off with a backlog, a client counts as having a part in it.
const BACKLOG_US: u64 = 5_000_000;

/// The time of an event.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Since an arbitrary origin; never goes back.
    pub monotonic: Duration,
    /// Wall clock in microseconds since the Unix epoch; only shown to clients.
    pub unix_us: u64,
}

/// How far [`WorkerCore::link_data`] has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkInput {
    /// What is left is the beginning of a frame.
    Done,
    /// It is to be called again when clients have had their turn: to read what they were given, or to be seen to have left.
    MoreToDo,
}

/// Messages, invalidations and the like that clients get between two such turns: some tens of milliseconds.
const PUSHES_PER_TURN: u64 = 100_000;
/// What comes from a node at once while more waits behind it: less than a packet, more than its signs of life.
const BACKLOG_BYTES_MIN: usize = 512;
/// Records of TLS that hold so much cost their senders nothing, also in the middle of a request.
const BYTES_PER_FREE_RECORD: usize = 256;

/// What a worker needs to know from its configuration.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub cluster_id: [u8; 16],
    pub secret: [u8; 32],
    /// Given by the sentinels at start.
    pub proxy_id: u64,
    /// This worker among those of the process, from 0.
    pub worker_index: u32,
    pub worker_count: u32,
    /// What clients are told to connect to.
    pub announce_host: String,
    pub announce_port: u16,
    /// The same for clients without TLS, where there are both kinds.
    pub announce_plain_port: u16,
    /// 0: no such listener.
    pub tls_port: u16,
    pub plain_port: u16,
    /// Most clients of the proxy, if its configuration says so.
    pub clients_max: Option<usize>,
    /// More than that the system does not allow.
    pub clients_possible: usize,
    /// Most connections of this worker that have not authenticated.
    pub strangers_max: usize,
    /// What this worker's clients together may make it hold before they are slowed, bytes.
    pub client_bytes_max: usize,
    /// How long a request waits for a primary before its client gets an error, microseconds.
    pub hold_deadline_us: u64,
    /// Requests of one shard hold at most about this many bytes; beyond it, clients that want to
    /// send to the shard are not read from.
    pub held_bytes_max: usize,
    /// Seed of what little randomness there is (RANDOMKEY's choice of a shard, the nonces of sessions). No two processes have the same.
    pub seed: u64,
    pub process_id: u32,
    /// The same for all workers of a proxy.
    pub latest_moment: LatestMoment,
    /// Likewise.
    pub excess: Excess,
    /// Likewise.
    pub parsed_users: ParsedUsers,
    /// Likewise.
    pub registered: Registered,
}

/// Names a client to the core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientKey {
    pub index: ClientIndex,
    generation: u32,
}

/// What the shell is to do besides writing buffers.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A new link was made known: keep it connected to its address from now on.
    OpenLink { link: LinkIndex },
    /// Drop the connection of a link; connect again if it has an address.
    CloseLink { link: LinkIndex },
    /// Have the other workers of the process carry out a command ([`WorkerCore::answer_worker`]) and
    /// bring back their answers ([`WorkerCore::workers_answered`]).
    AskWorkers { ask: usize, request: bytes::Bytes },
    /// Clients of this worker began or ceased to watch commands: the other workers are to know.
    Monitoring { on: bool },
    /// A line for the watching clients of other workers.
    Monitored { line: bytes::Bytes },
    /// About a tracking client whose invalidations go to a client of another worker: for the other
    /// workers of the process ([`WorkerCore::redirected`]).
    Redirect(Redirected),
    /// Bring a change to the sentinels and tell [`WorkerCore::proposed`] what came of it.
    Propose { ask: usize, change: Change },
    /// The session of this id is over: get a new one and call [`WorkerCore::new_session`].
    RenewSession { expired: WorkerId },
    /// A shard answers again after an outage.
    OutageOver { shard: ShardId, term: Term, outage: OutageReport },
}

/// The low bits of a client's id: a count that tells the worker; the proxy stands above.
const CLIENT_COUNT_BITS: u32 = 36;
const CLIENT_COUNT_MASK: u64 = (1 << CLIENT_COUNT_BITS) - 1;

/// The whole state of one worker.
pub struct WorkerCore {
    config: CoreConfig,
    /// Of the present event, from [`Now`].
    now_us: u64,
    unix_us: u64,
    started_us: u64,
    topology: Arc<v1::Topology>,
    clients: Clients,
    upstream: Upstream,

    // What commands need besides.
    next_client: u64,
    settings: ClusterSettings,
    /// Commands that the profile refuses, by index in the table; empty: none.
    refused: Vec<bool>,
    rates: rates::Rates,
    allowance: allowance::Allowance,
    /// `Some` once the proxy is ending.
    drain: Option<Drain>,
    scatters: Scatters,
    cross_shard: commands::CrossShard,
    snapshot_reads: Slab<SnapshotRead>,
    snapshot_group: Option<commands::SnapshotGroup>,
    /// What they hold between their rounds.
    snapshot_bytes: usize,
    snapshot_marks: commands::SnapshotMarks,
    census: Census,
    /// The co-location rules at the end of the resharding, if it changes them.
    wanted_rules: Option<Placement>,
    scripts: Scripts,
    pubsub: PubSub,
    /// For subscribers' patterns, until the next tick.
    matching: Allowance,
    /// What the present local command has done, in steps of a few nanoseconds.
    local_work: usize,
    tracking: TrackingTable,
    monitors: Monitors,
    users: Users,
    refusals: RefusalLog,
    /// By ACL GENPASS, so that none comes twice.
    passwords_generated: u64,
    latency_monitor: LatencyMonitor,
    slow: SlowRequests,
    workers_asks: Slab<WorkersAsk>,
    proposals: Slab<Proposal>,
    sleepers: Sleepers,
    inquiries: Inquiries,
    readonly_functions: ReadOnlyFunctions,
    rng: Rng,

    stats: Stats,
    /// Of the other workers, as of a moment ago.
    others_stats: Stats,
    /// Of the process, as the shell measured it last.
    usage: Usage,
    /// When the clients were looked through last.
    idle_check_us: u64,
    /// The totals at that look.
    traffic_at_check: Traffic,
    actions: Vec<Action>,
}

impl WorkerCore {
    pub fn new(
        config: CoreConfig,
        worker: WorkerId,
        topology: Arc<v1::Topology>,
        now: Now,
    ) -> Self {
        let upstream = UpstreamConfig {
            cluster_id: config.cluster_id,
            secret: config.secret,
            hold_deadline_us: config.hold_deadline_us,
            held_bytes_max: config.held_bytes_max,
            latest_moment: config.latest_moment.clone(),
        };
        let mut rng = Rng::new(config.seed);
        let mut core = Self {
            now_us: 0,
            unix_us: 0,
            started_us: 0,
            topology: Arc::default(),
            clients: Clients::new(),
            upstream: Upstream::new(upstream, worker.with_nonce(rng.draw())),
            next_client: 0,
            settings: ClusterSettings::default(),
            refused: Vec::new(),
            rates: rates::Rates::default(),
            allowance: allowance::Allowance::default(),
            drain: None,
            scatters: Scatters::default(),
            cross_shard: Default::default(),
            snapshot_reads: Slab::new(),
            snapshot_group: None,
            snapshot_bytes: 0,
            snapshot_marks: Default::default(),
            census: Census::default(),
            wanted_rules: None,
            scripts: Scripts::default(),
            pubsub: PubSub::new(worker.0, config.registered.clone()),
            matching: Allowance::default(),
            local_work: 0,
            tracking: TrackingTable::default(),
            monitors: Monitors::default(),
            users: Users::new(&config.secret, config.parsed_users.clone()),
            refusals: RefusalLog::default(),
            passwords_generated: 0,
            latency_monitor: LatencyMonitor::default(),
            slow: SlowRequests::default(),
            workers_asks: Slab::new(),
            proposals: Slab::new(),
            sleepers: Sleepers::default(),
            rng,
            inquiries: Inquiries::default(),
            readonly_functions: ReadOnlyFunctions::default(),
            stats: Stats::default(),
            others_stats: Stats::default(),
            usage: Usage::default(),
            idle_check_us: 0,
            traffic_at_check: Traffic::default(),
            actions: Vec::new(),
            config,
        };
        core.clients.budget.strangers_max = core.config.strangers_max;
        core.pubsub.follow(&core.topology);
        let CoreConfig { client_bytes_max, worker_count, excess, .. } = &core.config;
        core.clients.budget.limit(*client_bytes_max, *worker_count as usize, excess.clone());
        core.clients.limit_arguments(client_bytes_max * *worker_count as usize);
        core.set_now(now);
        core.started_us = core.now_us;
        core.topology(topology, now);
        core
    }

    /// Takes over newer metadata.
    pub fn topology(&mut self, topology: Arc<v1::Topology>, now: Now) {
        self.set_now(now);
        let former = self.settings.colocation_rules.clone();
        let own =
            self.topology.proxies.iter().find(|it| it.workers.contains(&self.worker().number().0));
        if own.is_some_and(|own| topology.proxies.iter().all(|proxy| proxy.id != own.id)) {
            // Nobody tells a retired proxy of CLIENT UNPAUSE.
            self.unpause();
        }
        self.pubsub.follow(&topology);
        let wanted = topology.resharding.as_ref().and_then(|job| job.rules.as_deref());
        self.wanted_rules = wanted.and_then(|text| Placement::parse(text).ok());
        self.topology = topology;
        self.take_settings();
        let (rules, epoch) = (&self.settings.colocation_rules, self.upstream.map().epoch);
        self.upstream
            .topology(&self.topology, |map, request| Locator { rules, map }.holds(request));
        if *rules != former || self.upstream.map().epoch != epoch {
            self.cross_shard.note_layout();
        }
        if *rules != former {
            self.follow_rules(&former);
        }
        self.take_users();
        self.finish_proposals();
        self.settle();
    }

    /// The new worker id that [`Action::RenewSession`] asked for.
    pub fn new_session(&mut self, worker: WorkerId, now: Now) {
        self.set_now(now);
        self.upstream.new_session(worker.with_nonce(self.rng.draw()));
    }

    /// A pause of clients ends at the next tick.
    fn unpause(&mut self) {
        if let Some((until_us, _)) = &mut self.clients.pause {
            *until_us = 0;
            self.upstream.hurry_up();
        }
    }

    /// The worker id of the present session.
    pub fn worker(&self) -> WorkerId {
        self.upstream.worker()
    }

    // ---- clients ---------------------------------------------------------------------------------

    /// A client connected. `None`: there are too many; write [`respond::TOO_MANY_CLIENTS`].
    pub fn client_connected(
        &mut self,
        addr: SocketAddr,
        local_addr: SocketAddr,
        now: Now,
    ) -> Option<ClientKey> {
        self.set_now(now);
        if !self.is_open() {
            self.clients.admit_stranger();
        }
        let workers = self.config.worker_count.max(1) as usize;
        if self.clients.known() >= self.clients_max().div_ceil(workers) {
            self.stats.connections_rejected += 1;
            return None;
        }
        self.stats.connections_received += 1;
        let id = self.fresh_client_id();
        let now_us = self.now_us;
        let open = self.is_open();
        let account = self.users.default_user().clone();
        let index = self
            .clients
            .insert(|generation| Client::new(id, generation, addr, local_addr, account, now_us));
        self.clients.set_authenticated(index, open);
        let generation = self.clients.get(index).map_or(0, |client| client.generation);
        Some(ClientKey { index, generation })
    }

    /// Unique over the processes and workers of a cluster, below 2^53 so that every client library
    /// can hold it: proxy id, then a count that the workers of the process share out.
    fn fresh_client_id(&mut self) -> u64 {
        self.next_client += 1;
        let workers = u64::from(self.config.worker_count.max(1));
        let count = self.next_client * workers + u64::from(self.config.worker_index);
        (self.config.proxy_id & 0xffff) << CLIENT_COUNT_BITS | (count & CLIENT_COUNT_MASK)
    }

    /// Bytes of a client. Takes what can be processed now and keeps the rest.
    pub fn client_data(&mut self, key: ClientKey, chunk: BytesMut, now: Now) {
        self.set_now(now);
        let Some(client) = self.clients.of_generation(key.index, key.generation) else { return };
        client.active_us = self.now_us;
        client.pay_records(chunk.len() / BYTES_PER_FREE_RECORD);
        self.stats.net_input_bytes += chunk.len() as u64;
        if client.quitting {
            // Read only to hear that it has gone.
            return;
        }
        let stalled = client.stall != Stall::None;
        if !stalled {
            client.held_since_us = None;
        }
        if client.input.is_empty() && !stalled {
            self.process_input(key.index, chunk);
        } else {
            client.input.extend_from_slice(&chunk);
            if !stalled {
                self.process_kept_input(key.index);
            }
        }
        self.dismiss_if_draining(key.index);
        self.clients.weigh(key.index);
        self.settle();
    }

    /// Processes new bytes of a client; `chunk` is cut out of a shared buffer, so what remains of
    /// it is copied.
    fn process_input(&mut self, index: ClientIndex, mut chunk: BytesMut) {
        self.process_requests(index, &mut chunk);
        let Some(client) = self.clients.get_mut(index) else { return };
        if !chunk.is_empty() && !client.closing {
            client.input = BytesMut::from(&chunk[..]);
        }
        if !client.output.is_empty() || client.closing {
            self.clients.mark(index);
        }
    }

    /// Processes what a client's own buffer holds; the rest stays where it is, so that a large
    /// request that comes in many pieces is not copied with each of them.
    fn process_kept_input(&mut self, index: ClientIndex) {
        let Some(client) = self.clients.get_mut(index) else { return };
        let generation = client.generation;
        let mut input = std::mem::take(&mut client.input);
        let len = input.len();
        self.process_requests(index, &mut input);
        let Some(client) = self.clients.of_generation(index, generation) else { return };
        if !client.closing {
            let processed_bytes = len - input.len();
            client.keep_input(input, processed_bytes);
        }
        if !client.output.is_empty() || client.closing {
            self.clients.mark(index);
        }
    }

    fn process_requests(&mut self, index: ClientIndex, input: &mut BytesMut) {
        const SHARING_BYTES_MAX: usize = 64 * 1024;
        loop {
            match self.clients.next_request(index, input) {
                Next::Request(request) => {
                    if request.raw.len() > SHARING_BYTES_MAX.max(input.len()) {
                        // Those behind it may be kept for long, and are not counted with its buffer.
                        *input = BytesMut::from(&input[..]);
                    }
                    self.dispatch_in_turn(index, request);
                }
                Next::Nothing if self.clients.blanks > 0 => return self.book_blanks(index),
                Next::Nothing => return,
                Next::Malformed => self.stats.protocol_errors += 1,
            }
        }
    }

    /// Goes on with a client whose reason to stall may be over.
    fn resume_client(&mut self, index: ClientIndex, generation: u32) {
        let Some(client) = self.clients.of_generation(index, generation) else { return };
        if client.stall != Stall::None {
            return;
        }
        if let Some(parked) = client.parked.take() {
            if self.queue_resumed(index, &parked) {
                self.clients.park(index, *parked, Stall::Throttled);
            } else {
                self.dispatch(index, *parked);
            }
        }
        self.process_kept_input(index);
        if let Some(client) = self.clients.of_generation(index, generation)
            && client.stall == Stall::None
        {
            client.held_since_us = None;
        }
        self.close_if_finished(index);
        // Also when there is no output: the shell may read again.
        self.clients.mark(index);
    }

    /// May the shell read more from this client?
    pub fn wants_input(&self, key: ClientKey) -> bool {
        self.clients.wants_input(key)
    }

    /// The bytes to write to a client, and whether it is to be closed after them. `None`: it is gone
    /// or to be closed at once.
    pub fn client_output(&mut self, key: ClientKey) -> Option<(&mut BytesMut, bool)> {
        self.clients.output(key)
    }

    /// Whether a client's output is to wait for the reply to its `EXEC`. The client is marked dirty when that comes.
    pub fn is_client_output_held(&mut self, key: ClientKey) -> bool {
        self.clients.of_generation(key.index, key.generation).is_some_and(|it| it.is_output_held())
    }

    /// So much of the client's output has been written: gives memory back and lets it go on. Whether
    /// there is something new to be written and done.
    pub fn client_written(&mut self, key: ClientKey, bytes: usize) -> bool {
        self.stats.net_output_bytes += bytes as u64;
        let Some(client) = self.clients.of_generation(key.index, key.generation) else {
            return false;
        };
        client.active_us = self.now_us;
        client.shrink_after(bytes);
        let goes_on = self.clients.has_read(key.index);
        if goes_on {
            self.settle();
        }
        goes_on
    }

    /// The connection of a client is gone.
    pub fn client_gone(&mut self, key: ClientKey, now: Now) {
        self.set_now(now);
        let Some(client) = self.clients.of_generation(key.index, key.generation) else { return };
        if client.name() == LOADER_NAME.as_bytes() {
            self.upstream
                .abandon_writes(|it, _| (it.client, it.generation) == (key.index, key.generation));
        }
        self.dismiss(key.index);
        self.leave_exec(key);
        self.clients.remove(key.index);
        self.settle();
    }

    /// A client is closed once its output is written, which it may put off for ever: it hears and takes nothing more.
    fn dismiss(&mut self, index: ClientIndex) {
        let Some(client) = self.clients.get_mut(index) else { return };
        (client.closing, client.parked) = (true, None);
        let (subscriptions, tracking) = (client.subscriptions.take(), client.tracking.take());
        let (generation, blocked) = (client.generation, client.blocked.take());
        self.end_monitor(index, generation);
        self.forget_subscriptions(index, subscriptions);
        self.end_tracking(index, tracking);
        self.abandon_blocked(index, blocked);
    }

    /// The tasks of clients that were cut off run only after a link's turn. It may bring a hundred thousand more messages,
    /// invalidations or lines for monitors, for each of which they would be looked up.
    #[inline]
    fn dismiss_cut(&mut self) {
        while let Some((index, generation)) = self.clients.just_cut.pop() {
            if self.clients.of_generation(index, generation).is_some() {
                self.dismiss(index);
            }
        }
    }

    // ---- links -----------------------------------------------------------------------------------

    /// Where a link is to connect to; `None` while its node is not in the cluster.
    pub fn link_addr(&self, link: LinkIndex) -> Option<&str> {
        self.upstream.link_addr(link)
    }

    /// Whether its node has greeted, and has been heard within the last second.
    pub fn is_link_heard(&self, link: LinkIndex) -> bool {
        self.upstream.is_heard(link)
    }

    /// A link's connection stands.
    pub fn link_up(&mut self, link: LinkIndex, now: Now) {
        self.set_now(now);
        self.upstream.link_up(link);
    }

    /// Bytes of a node. An error: the connection is to be closed.
    pub fn link_data(
        &mut self,
        link: LinkIndex,
        buffer: &mut BytesMut,
        now: Now,
    ) -> Result<LinkInput, FrameError> {
        self.set_now(now);
        if buffer.len() >= BACKLOG_BYTES_MIN {
            self.note_backlog(link);
        }
        let pushes_max = self.clients.pushes + PUSHES_PER_TURN;
        loop {
            // Answers are borrowed from the buffer: counting references would cost more than
            // copying most of them.
            let mut at = 0;
            while let Some((answer, len)) = AnswerRef::decode(&buffer[at..])? {
                self.take_answer(link, &answer);
                at += len;
            }
            buffer.advance(at);
            match Response::decode(buffer)? {
                Some(frame) => self.take_frame(link, frame),
                None => break,
            }
            if self.clients.pushes > pushes_max {
                self.settle();
                return Ok(LinkInput::MoreToDo);
            }
        }
        if !buffer.is_empty() {
            // The node's pongs are behind this frame.
            self.upstream.heard(link);
        }
        self.settle();
        Ok(LinkInput::Done)
    }

    /// The bytes to write to a node.
    pub fn link_output(&mut self, link: LinkIndex) -> &mut BytesMut {
        self.upstream.link_output(link)
    }

    /// A link's connection is gone, or could not be made.
    pub fn link_down(&mut self, link: LinkIndex, now: Now) {
        self.set_now(now);
        self.upstream.link_down(link);
        self.settle();
    }

    /// A link's connection is gone because the machine at its other end did not answer.
    pub fn link_timed_out(&mut self, link: LinkIndex, now: Now) {
        self.set_now(now);
        self.upstream.link_timed_out(link);
        self.settle();
    }

    fn take_frame(&mut self, link: LinkIndex, frame: Response) {
        self.upstream.heard(link);
        match frame {
            Response::Answer { tag, status, payload } => {
                self.take_answer(link, &AnswerRef { tag, status, payload: &payload });
            }
            Response::Registered { number } => self.handle_registered(link, number),
            Response::Message { message } => self.handle_message(link, &message),
            Response::Invalidate { keys } => self.handle_invalidate(keys),
            Response::Tracked { keys } => self.handle_tracked(keys),
            Response::Denied { tag, object, name } => self.handle_denied(tag, object, &name),
            Response::Called { db, command } => self.handle_called(db, &command),
            Response::NestedCalls { counts } => self.stats.count_nested(&counts),
            Response::Slow { tag, entry } => self.handle_slow(tag, entry),
            about_link => self.upstream.handle_frame(link, &about_link),
        }
        self.take_events();
        self.finish_proposals();
        self.dismiss_cut();
    }

    // ---- from one part to another ----------------------------------------------------------------

    fn take_answer(&mut self, link: LinkIndex, answer: &AnswerRef<'_>) {
        if answer.tag == STALLED_TAG {
            return self.take_stalled(answer.payload);
        }
        if answer.status == AnswerStatus::Busy {
            self.take_busy(answer.tag);
        }
        let ended = self.upstream.answered(link, answer);
        if answer.status == AnswerStatus::Blocked
            && let Some(asker) = self.upstream.asker_of_tag(answer.tag)
            && self.clients.is_connected(asker)
        {
            self.close_if_finished(asker.client);
        }
        if self.upstream.has_events() {
            self.take_events();
        }
        if let Some(request) = ended {
            if answer.payload.starts_with(b"-") && self.is_routed_again(&request, answer.payload) {
                return;
            }
            self.count_answer(&request, answer.payload);
            self.note_if_slow(answer.tag, &request);
            self.deliver(&request, answer.status, answer.payload);
        }
    }

    /// A request was put off.
    fn take_busy(&mut self, tag: u64) {
        if self.upstream.is_of_backlog(tag) {
            self.upstream.note_held_lane(tag);
        }
        let Some(asker) = self.upstream.asker_of_tag(tag) else { return };
        if !self.clients.is_connected(asker) || self.upstream.is_expendable(tag) {
            self.upstream.abandon(tag);
        } else if self.upstream.is_stuck_write(tag)
            && let Some(client) = self.clients.get_mut(asker.client)
        {
            client.backlog_until_us = self.now_us + BACKLOG_US;
        }
    }

    fn take_events(&mut self) {
        for event in self.upstream.take_events() {
            match event {
                Event::GivenUp(request, error) => {
                    if let Some(Asker { client, generation, .. }) = request.owner.asker()
                        && let Some(client) = self.clients.of_generation(client, generation)
                    {
                        client.held_since_us.get_or_insert(request.received_us);
                    }
                    self.deliver(&request, AnswerStatus::Reply, &respond::error_bytes(error));
                }
                Event::Dropped(asker) if self.clients.is_connected(asker) => {
                    self.clients.cut_off(asker.client);
                }
                Event::Dropped(_) => {}
                Event::Outdated(request) => self.route_again(&request),
                Event::Greeted { link } => {
                    self.register_everything(link);
                    self.upstream.open(link);
                }
                Event::PrimaryDoubtful => self.flush_tracking(),
                Event::Room(clients) => self.clients.unstall(clients),
            }
        }
    }

    /// A request's final answer reaches whoever waits for it.
    fn deliver(&mut self, request: &Request, status: AnswerStatus, payload: &[u8]) {
        match request.owner {
            Owner::Nobody => {}
            Owner::Client(asker) => self.deliver_to_client(asker, request, status, payload),
            Owner::Scatter { index, part, .. } => {
                self.deliver_part(index, part, Bytes::copy_from_slice(payload));
            }
            Owner::Snapshot { index, part, .. } => {
                self.snapshot_answered(index as usize, part as usize, payload);
            }
            Owner::Transaction { number, part, .. } => {
                self.round_answered(number, part as usize, payload)
            }
            Owner::Recovery { number, slot } => self.recovery_answered(number, slot, payload),
            Owner::Wait { round, part, asker } => {
                self.wait_answered(asker.client, round, part as usize, payload)
            }
            Owner::Inquiry { id } => self.inquiry_answered(id, request.shard, payload),
            Owner::Lookup { index } => self.lookup_answered(index, payload),
            Owner::Queued { client, generation, position } => {
                self.queued_answered(client, generation, position, payload);
            }
        }
    }

    fn deliver_to_client(
        &mut self,
        asker: Asker,
        request: &Request,
        status: AnswerStatus,
        payload: &[u8],
    ) {
        let Asker { client: index, generation, reply } = asker;
        if self.clients.of_generation(index, generation).is_none() {
            return;
        }
        match (request.kind, status) {
            (Kind::Read(ReadOp::WatchVersions), AnswerStatus::WatchVersions) => {
                self.take_watches(index, request, payload);
                self.clients.answer(index, reply, encode::OK);
            }
            (Kind::Read(ReadOp::WatchVersions), _) => {
                self.lose_watches(index, commands::Unguarded::Lost);
                self.clients.answer(index, reply, payload);
            }
            (Kind::Write(RecordOp::Exec), _) => {
                let untracked =
                    if self.is_tracked_by_primary(request) { &Bytes::new() } else { &request.body };
                self.finish_exec(index, reply, payload, untracked);
            }
            _ => {
                if payload.starts_with(b"-NOSCRIPT") {
                    self.scripts.forget(request.shard, &request.body);
                }
                self.clients.answer(index, reply, payload);
                if request.flags & flags::TRACK != 0 {
                    self.track_answer(asker, request, payload);
                } else if self.is_overtaken(asker)
                    && (request.attempts > 1
                        || !self.upstream.is_answered_by_primary(request.shard))
                {
                    // It may be a reply that was kept, or one of a former primary.
                    self.invalidate_if_read(asker, &request.body);
                }
            }
        }
    }

    /// Processes the input of clients that became able to go on.
    fn settle(&mut self) {
        loop {
            self.close_group();
            if self.upstream.has_events() {
                self.take_events();
            }
            if let Some((index, generation)) = self.clients.next_resumable() {
                self.resume_client(index, generation);
            } else if !self.begin_ready_transaction() {
                break;
            }
        }
        self.clients.shed();
        self.dismiss_cut();
        self.register_changes();
    }

    // ---- time and numbers ------------------------------------------------------------------------

    /// Lets time pass; to be called after [`WorkerCore::tick_interval`].
    pub fn tick(&mut self, now: Now) {
        self.set_now(now);
        (self.matching, self.tracking.prefix_steps) = (Allowance::default(), 0);
        self.upstream.abandon_in_held_lanes(|asker| self.clients.is_connected(asker));
        self.upstream.abandon_stuck(
            |asker| self.clients.is_connected(asker),
            |asker| self.clients.get(asker.client).is_some_and(|client| client.input_ended),
        );
        let last_writes = self.clients.iter().flat_map(|(_, client)| &client.last_writes);
        self.upstream.tick(last_writes.map(|write| write.request));
        self.clients.end_pause(self.now_us);
        if self.clients.pause.is_none() {
            self.pubsub.set_flag(Topic::Pause, false);
        }
        self.look_through_clients();
        self.finish_proposals();
        self.clients.tick_output_limits(self.now_us);
        self.confirm_subscriptions();
        self.pubsub.tick(self.now_us);
        self.wake_sleepers();
        self.tick_inquiries();
        self.tick_cross_shard();
        self.review_bookings();
        self.release_throttled(self.now_us);
        self.pay_local_debt();
        self.settle();
    }

    /// Between two ticks, unless something is urgent.
    pub const TICK: Duration = Duration::from_millis(50);

    /// When the next tick is due.
    pub fn tick_interval(&self) -> Duration {
        if self.upstream.is_in_hurry() { Duration::from_millis(1) } else { Self::TICK }
    }

    /// No command has come for a second or more.
    pub fn is_at_rest(&self) -> bool {
        self.stats.per_second.commands == 0 && self.stats.commands == self.traffic_at_check.commands
    }

    /// Once a second: closes idle clients and measures the rate of commands.
    fn look_through_clients(&mut self) {
        if self.now_us < self.idle_check_us + 1_000_000 {
            return;
        }
        let elapsed_us = self.now_us - self.idle_check_us;
        self.stats.measure_rates(&mut self.traffic_at_check, elapsed_us);
        self.idle_check_us = self.now_us;
        self.review_turns();
        self.clients.measure_paces();
        self.clients.close_idle(self.now_us, self.idle_timeout_s() * 1_000_000);
    }

    /// Hands out what is to be written and done. The vectors are the caller's, so that their memory
    /// is used again.
    pub fn take_dirty(
        &mut self,
        clients: &mut Vec<ClientIndex>,
        links: &mut Vec<LinkIndex>,
        actions: &mut Vec<Action>,
    ) {
        self.clients.take_dirty(clients);
        self.upstream.take_dirty(links, actions);
        actions.append(&mut self.actions);
    }

    /// What the process has used so far.
    pub fn set_usage(&mut self, usage: Usage) {
        self.usage = usage;
    }

    /// Numbers since the start, and the present gauges.
    pub fn stats(&mut self) -> &Stats {
        let (unanswered, held) = self.upstream.unanswered();
        self.stats.requests_unanswered = unanswered;
        self.stats.requests_held = held;
        self.stats.requests_resent = self.upstream.counters.resent;
        self.stats.requests_failed = self.upstream.counters.failed;
        self.stats.clients = self.clients.len();
        self.stats.clients_max = self.clients_max();
        self.stats.clients_cut = self.clients.budget.cut;
        self.stats.slow_clients_cut = self.clients.output_limits.cut;
        self.tracking.count(&mut self.stats);
        let stats = &mut self.stats;
        (stats.clients_blocked, stats.clients_subscribed) = (self.inquiries.blocked_clients(), 0);
        (stats.clients_bytes, stats.input_bytes_max, stats.output_bytes_max) = (0, 0, 0);
        (stats.clients_watching, stats.watched_keys) = (0, 0);
        for (_, client) in self.clients.iter() {
            stats.clients_blocked += usize::from(client.is_blocked());
            stats.clients_subscribed += usize::from(client.is_subscriber());
            stats.clients_watching += usize::from(client.watched_keys() > 0);
            stats.watched_keys += client.watched_keys();
            stats.clients_bytes += size_of_val(client) + client.held_bytes();
            stats.input_bytes_max = stats.input_bytes_max.max(client.input.len());
            stats.output_bytes_max = stats.output_bytes_max.max(client.output.len());
        }
        &self.stats
    }

    fn set_now(&mut self, now: Now) {
        let now_us = self.now_us.max(now.monotonic.as_micros() as u64);
        if self.clients.close_late_loaders(now_us - self.now_us) {
            self.upstream.abandon_writes(|asker, _| self.clients.is_loader(asker));
        }
        self.now_us = now_us;
        self.unix_us = now.unix_us;
        self.upstream.set_now(self.now_us);
    }
}
