//! Everything one worker decides, without a socket or a clock.
//!
//! The shell tells what happened ([`WorkerCore::client_data`], [`WorkerCore::link_up`],
//! [`WorkerCore::tick`] …) and when ([`Now`]); then it writes out the buffers of the clients and links
//! named by [`WorkerCore::take_dirty`] and carries out the [`Action`]s. A request passes three stages:
//!
//! ```text
//!   clients              commands                     upstream
//!   bytes ─► request ──► check, route, split ──────► shard's list ─► link ─► primary
//!   reply order ◄─────── join, complete, translate ◄─ final answer (once)
//! ```
//!
//! The state has three layers, and calls go only downwards:
//!
//! 1. [`WorkerCore`] takes the shell's `events`, dispatches commands and routes answers. It also runs local commands and
//!    EXEC, which may touch any part.
//! 2. Each feature is a part with its own fields. Its methods take the base, and name any other part that they use. What
//!    keeps its state in the client, such as WATCH, is plain functions of that form.
//! 3. The `base` has the clients, the upstream, the time and the settings.

mod action;
mod allowance;
mod base;
mod clients;
mod commands;
mod config;
mod dormancy;
mod drain;
mod end_of_input;
mod events;
pub mod index;
mod metrics;
mod rates;
pub mod registration;
mod respond;
mod selection;
mod settings;
mod stats;
#[cfg(test)]
mod tests;
mod upstream;

pub use action::Action;
pub use clients::Excess;
pub use commands::ParsedUsers;
pub use commands::Registered;
pub use commands::{Change, ChangeError, Redirected};
pub(crate) use commands::{SILENCE, only_reads};
pub use config::CoreConfig;
pub use drain::Drain;
pub use events::LinkInput;
pub use rates::SharedLimits;
pub(crate) use selection::{Denial, Login, Referral, Refers, Selection};
pub(crate) use stats::cumulative_counts;
pub use stats::{CommandStats, Stats, Traffic};
pub use upstream::{LatestMoment, Outage as OutageReport};

use crate::core::index::{ClientIndex, LinkIndex};
use base::Base;
use commands::{
    Census, CrossShard, Habits, Inquiries, LatencyMonitor, Monitors, Proposals, PubSub,
    ReadOnlyFunctions, RefusalLog, Scatters, Scripts, Sleepers, SlowRequests, SnapshotReads,
    TrackingTable, Users, WorkersAsks,
};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::v1;
use metrics::Metrics;
use rates::Rates;
use std::sync::Arc;
use std::time::Duration;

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

/// Names a client to the core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientKey {
    pub index: ClientIndex,
    generation: u32,
}

/// The low bits of a client's id: a count that tells the worker; the proxy stands above.
const CLIENT_COUNT_BITS: u32 = 36;
const CLIENT_COUNT_MASK: u64 = (1 << CLIENT_COUNT_BITS) - 1;

/// The whole state of one worker for one instance: the parts, and what carries events and answers between them.
pub struct WorkerCore {
    base: Base,

    // Whether and when a command runs.
    /// Commands that the profile refuses, by index in the table; empty: none.
    refused: Vec<bool>,
    /// `Some` once the proxy is ending.
    drain: Option<Drain>,
    rates: Rates,
    users: Users,
    refusals: RefusalLog,
    readonly_functions: ReadOnlyFunctions,

    // Commands over several shards, and scripts.
    scatters: Scatters,
    snapshot_reads: SnapshotReads,
    cross_shard: CrossShard,
    scripts: Scripts,
    habits: Habits,

    // What clients are told without asking.
    pubsub: PubSub,
    tracking: TrackingTable,
    monitors: Monitors,

    // Local commands that wait.
    inquiries: Inquiries,
    proposals: Proposals,
    workers_asks: WorkersAsks,
    sleepers: Sleepers,

    // Numbers.
    metrics: Metrics,
    census: Census,
    latency_monitor: LatencyMonitor,
    slow: SlowRequests,
}

impl WorkerCore {
    pub fn new(
        config: CoreConfig,
        worker: WorkerId,
        topology: Arc<v1::Topology>,
        now: Now,
    ) -> Self {
        let base = Base::new(config, worker, now);
        let mut core = Self {
            refused: Vec::new(),
            drain: None,
            rates: Rates::default(),
            users: Users::new(&base.config.secret, base.config.parsed_users.clone()),
            refusals: RefusalLog::default(),
            readonly_functions: ReadOnlyFunctions::default(),
            scatters: Scatters::default(),
            snapshot_reads: SnapshotReads::default(),
            cross_shard: CrossShard::default(),
            scripts: Scripts::default(),
            habits: Habits::default(),
            pubsub: PubSub::new(worker.0, base.config.registered.clone()),
            tracking: TrackingTable::default(),
            monitors: Monitors::default(),
            inquiries: Inquiries::default(),
            proposals: Proposals::default(),
            workers_asks: WorkersAsks::default(),
            sleepers: Sleepers::default(),
            metrics: Metrics::new(base.now_us),
            census: Census::default(),
            latency_monitor: LatencyMonitor::default(),
            slow: SlowRequests::default(),
            base,
        };
        core.pubsub.follow(&core.base.topology);
        core.topology(topology, now);
        core
    }

    /// The worker id of the present session.
    pub fn worker(&self) -> WorkerId {
        self.base.upstream.worker()
    }

    /// Processes the input of clients that became able to go on.
    fn settle(&mut self) {
        loop {
            self.snapshot_reads.close_group(&mut self.base);
            if self.base.upstream.has_events() {
                self.take_events();
            }
            if let Some((index, generation)) = self.base.clients.next_resumable() {
                self.resume_client(index, generation);
            } else if self.cross_shard.begin_ready_transaction(&mut self.base) {
                self.deliver_ended();
            } else {
                break;
            }
        }
        self.base.clients.shed();
        self.dismiss_cut();
        self.pubsub.register_changes(&mut self.base);
    }

    /// Hands out what is to be written and done. The vectors are the caller's, so that their memory
    /// is used again.
    pub fn take_dirty(
        &mut self,
        clients: &mut Vec<ClientIndex>,
        links: &mut Vec<LinkIndex>,
        actions: &mut Vec<Action>,
    ) {
        self.base.clients.take_dirty(clients);
        self.base.upstream.take_dirty(links, actions);
        actions.append(&mut self.base.actions);
    }
}
