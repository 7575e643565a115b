//! Time passes, and the shell reads the numbers.

use crate::core::{Now, Stats, WorkerCore};
use holdfast_platform::usage::Usage;
use holdfast_proto::frame::push::Topic;
use holdfast_proto::v1;
use std::time::Duration;

impl WorkerCore {
    /// Lets time pass; to be called after [`WorkerCore::tick_interval`].
    pub fn tick(&mut self, now: Now) {
        self.base.set_now(now);
        self.tracking.tick();
        self.base.upstream.abandon_in_held_lanes(|asker| self.base.clients.is_connected(asker));
        self.base.upstream.abandon_stuck(
            |asker| self.base.clients.is_connected(asker),
            |asker| self.base.clients.get(asker.client).is_some_and(|client| client.input_ended),
        );
        let last_writes = self.base.clients.iter().flat_map(|(_, client)| &client.last_writes);
        self.base.upstream.tick(last_writes.map(|write| write.request));
        self.base.clients.end_pause(self.base.now_us);
        if self.base.clients.pause.is_none() {
            self.pubsub.set_flag(Topic::Pause, false);
        }
        self.look_through_clients();
        self.finish_proposals();
        self.base.clients.tick_output_limits(self.base.now_us);
        self.pubsub.confirm_subscriptions(&mut self.base);
        self.pubsub.tick(self.base.now_us);
        self.sleepers.wake(&mut self.base);
        self.inquiries.tick(&mut self.base);
        self.tick_cross_shard();
        self.rates.review_bookings(&mut self.base);
        let now_us = self.base.now_us;
        self.rates.release_throttled(&mut self.base, now_us);
        self.pay_local_debt();
        self.settle();
    }

    /// Between two ticks, unless something is urgent.
    pub const TICK: Duration = Duration::from_millis(50);

    /// When the next tick is due.
    pub fn tick_interval(&self) -> Duration {
        // Throttled commands go on evenly: a tick's worth at once would delay other instances.
        let is_urgent =
            self.base.upstream.is_in_hurry() || self.rates.is_due_within(&self.base, Self::TICK);
        if is_urgent { Duration::from_millis(1) } else { Self::TICK }
    }

    /// Once a second: closes idle clients and measures the rate of commands.
    fn look_through_clients(&mut self) {
        let base = &mut self.base;
        if !self.metrics.measure_rates(&mut base.stats, base.now_us) {
            return;
        }
        self.scatters.turns.review(base);
        base.clients.measure_paces();
        base.clients.close_idle(base.now_us, base.idle_timeout_s() * 1_000_000);
    }

    /// Pauses, deadlines, and what homes may forget.
    fn tick_cross_shard(&mut self) {
        for number in self.cross_shard.numbers() {
            self.cross_shard.tick_transaction(&mut self.base, number);
            self.deliver_ended();
        }
        self.cross_shard.recoveries.send_forgets(&mut self.base);
    }

    /// Clients that wait for the allowance go on, one by one, for as long as it lasts.
    fn pay_local_debt(&mut self) {
        self.base.allowance.advance(self.base.now_us, Self::TICK.as_micros() as u64);
        while let Some(before_us) = self.base.allowance.begin_turn(&mut self.base.clients) {
            self.settle();
            self.base.allowance.end_turn(before_us);
        }
    }

    /// No command has come for a second or more.
    pub fn is_at_rest(&self) -> bool {
        self.metrics.is_at_rest(&self.base.stats)
    }

    /// What the process has used so far.
    pub fn set_usage(&mut self, usage: Usage) {
        self.metrics.set_usage(usage);
    }

    /// The commands over several slots that were counted since the last call.
    pub fn take_traffic(&mut self) -> v1::Traffic {
        self.census.take_traffic(&self.base)
    }

    /// Numbers since the start, and the present gauges.
    pub fn stats(&mut self) -> &Stats {
        let base = &mut self.base;
        let (unanswered, held) = base.upstream.unanswered();
        base.stats.requests_unanswered = unanswered;
        base.stats.requests_held = held;
        base.stats.requests_resent = base.upstream.counters.resent;
        base.stats.requests_failed = base.upstream.counters.failed;
        base.stats.clients = base.clients.len();
        base.stats.clients_max = base.clients_max();
        base.stats.clients_cut = base.clients.budget.cut;
        base.stats.slow_clients_cut = base.clients.output_limits.cut;
        self.tracking.count(&mut base.stats);
        let stats = &mut base.stats;
        (stats.clients_blocked, stats.clients_subscribed) = (self.inquiries.blocked_clients(), 0);
        (stats.clients_bytes, stats.input_bytes_max, stats.output_bytes_max) = (0, 0, 0);
        (stats.clients_watching, stats.watched_keys) = (0, 0);
        for (_, client) in base.clients.iter() {
            stats.clients_blocked += usize::from(client.is_blocked());
            stats.clients_subscribed += usize::from(client.is_subscriber());
            stats.clients_watching += usize::from(client.watched_keys() > 0);
            stats.watched_keys += client.watched_keys();
            stats.clients_bytes += size_of_val(client) + client.held_bytes();
            stats.input_bytes_max = stats.input_bytes_max.max(client.input.len());
            stats.output_bytes_max = stats.output_bytes_max.max(client.output.len());
        }
        &base.stats
    }

    /// Those of all workers; the others' as they were last heard.
    pub(in crate::core) fn stats_of_proxy(&mut self, with_latencies: bool) -> Stats {
        let merge = if with_latencies { Stats::merge } else { Stats::merge_counters };
        let mut sum = Stats::default();
        merge(&mut sum, self.stats());
        merge(&mut sum, self.metrics.others());
        sum
    }
}
