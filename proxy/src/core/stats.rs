//! Counters of a worker: what INFO and the metrics page show.

use hdrhistogram::Histogram;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::push::NestedCalls;
use std::collections::BTreeMap;

/// Index of "no command of the table".
pub(crate) const NO_COMMAND: u16 = u16::MAX;
/// Latencies above this are recorded as this: the hold deadline is far below.
const LATENCY_US_MAX: u64 = 60_000_000;

/// One command's numbers.
#[derive(Clone, Copy, Default, Debug)]
pub struct CommandStats {
    pub calls: u64,
    /// From the arrival of the command's bytes to its reply, microseconds, summed.
    pub usec: u64,
    /// Replies that were errors of the shard.
    pub failed: u64,
    /// Refused before they ran (arity, authentication, routing).
    pub rejected: u64,
}

/// What clients have sent and received: in all, or in a second.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    pub commands: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

/// Counters of one worker since its start, and a few gauges.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub connections_received: u64,
    pub connections_rejected: u64,
    pub commands: u64,
    pub net_input_bytes: u64,
    pub net_output_bytes: u64,
    /// Over the last second.
    pub per_second: Traffic,
    pub requests_resent: u64,
    pub requests_failed: u64,
    /// Reads over several shards that were begun anew.
    pub snapshot_retries: u64,
    /// Commands, transactions and scripts that were conducted over shards.
    pub cross_shard_transactions: u64,
    pub auth_failures: u64,
    /// Refused because the user may not run the command, use the key, use the channel.
    pub denied_commands: u64,
    pub denied_keys: u64,
    pub denied_channels: u64,
    pub protocol_errors: u64,
    /// Messages given to clients.
    pub messages_delivered: u64,
    /// Messages that came again after a failover and were dropped.
    pub messages_repeated: u64,
    /// Messages of former primaries that came behind their successors' and were dropped.
    pub messages_late: u64,
    /// Subscribers cut off because they read too slowly.
    pub slow_clients_cut: u64,
    /// By index in the command table.
    pub by_command: Vec<CommandStats>,
    /// Error replies by their first word.
    pub errors: BTreeMap<String, u64>,
    /// By index in the command table: of those that went to a shard, microseconds.
    pub latencies: Vec<Option<Box<Histogram<u64>>>>,
    /// Of subcommands that are answered here, by their whole name.
    pub subcommands: BTreeMap<&'static str, CommandStats>,
    pub clients: usize,
    /// Most clients of the whole proxy.
    pub clients_max: usize,
    /// What is kept for all clients, and the longest of their buffers.
    pub clients_bytes: usize,
    pub input_bytes_max: usize,
    pub output_bytes_max: usize,
    pub clients_blocked: usize,
    pub clients_subscribed: usize,
    /// Clients that WATCH, and their keys: one that two clients watch counts twice.
    pub clients_watching: usize,
    pub watched_keys: usize,
    /// Cut off because all clients together held too much, and they most.
    pub clients_cut: u64,
    /// Clients with CLIENT TRACKING on, keys and pairs of key and client remembered for them, and
    /// prefixes of broadcasting ones.
    pub tracking_clients: usize,
    pub tracking_keys: usize,
    pub tracking_items: usize,
    pub tracking_prefixes: usize,
    pub requests_unanswered: usize,
    /// Requests that wait for a primary.
    pub requests_held: usize,
}

impl Stats {
    /// A shard answered a command after `usec` microseconds.
    pub(crate) fn count_answer(&mut self, command: u16, usec: u64, reply: &[u8]) {
        if command == NO_COMMAND {
            return;
        }
        self.latency_mut(command).saturating_record(usec.clamp(1, LATENCY_US_MAX));
        let failed = reply.first() == Some(&b'-');
        let stats = self.command_mut(command);
        stats.calls += 1;
        stats.usec += usec;
        if failed {
            stats.failed += 1;
            self.count_error(reply);
        }
    }

    /// A command was answered here.
    pub(crate) fn count_local(&mut self, command: u16) {
        if command != NO_COMMAND {
            self.command_mut(command).calls += 1;
        }
    }

    /// The same for one that may be a subcommand.
    pub(crate) fn count_local_spec(&mut self, spec: &'static CommandSpec) {
        self.count_local(spec.index);
        if spec.name.contains('|') {
            self.count_subcommand(spec.name);
        }
    }

    /// A shard has told what a script or transaction ran. Their time is in that of the script or EXEC.
    pub(crate) fn count_nested(&mut self, counts: &[u8]) {
        // A newer node may know more commands.
        let is_known = |it: &NestedCalls| usize::from(it.command) < command::all().len();
        for NestedCalls { command, calls, failed } in
            NestedCalls::decode_all(counts).filter(is_known)
        {
            let stats = self.command_mut(command);
            stats.calls += u64::from(calls);
            stats.failed += u64::from(failed);
        }
    }

    /// Works [`Stats::per_second`] out from the totals of `elapsed_us` ago, and renews those.
    pub(crate) fn measure_rates(&mut self, before: &mut Traffic, elapsed_us: u64) {
        let rate = |total: u64, before: &mut u64| {
            total.saturating_sub(std::mem::replace(before, total)) * 1_000_000 / elapsed_us.max(1)
        };
        self.per_second = Traffic {
            commands: rate(self.commands, &mut before.commands),
            input_bytes: rate(self.net_input_bytes, &mut before.input_bytes),
            output_bytes: rate(self.net_output_bytes, &mut before.output_bytes),
        };
    }

    /// A command was refused here with this error reply.
    pub(crate) fn count_rejected(&mut self, command: u16, text: &str) {
        if command != NO_COMMAND {
            self.command_mut(command).rejected += 1;
        }
        self.count_error(format!("-{text}").as_bytes());
    }

    /// A subcommand was answered here.
    pub(crate) fn count_subcommand(&mut self, name: &'static str) {
        self.subcommands.entry(name).or_default().calls += 1;
    }

    fn latency_mut(&mut self, command: u16) -> &mut Histogram<u64> {
        let index = command as usize;
        if index >= self.latencies.len() {
            self.latencies.resize(index + 1, None);
        }
        self.latencies[index].get_or_insert_with(|| Box::new(new_histogram()))
    }

    /// Of all commands that went to a shard, microseconds.
    pub fn latency(&self) -> Histogram<u64> {
        let mut all = new_histogram();
        for latency in self.latencies.iter().flatten() {
            // Bounds are the same constants everywhere.
            let _ = all.add(latency.as_ref());
        }
        all
    }

    fn command_mut(&mut self, command: u16) -> &mut CommandStats {
        let index = command as usize;
        if index >= self.by_command.len() {
            self.by_command.resize(index + 1, CommandStats::default());
        }
        &mut self.by_command[index]
    }

    #[cold]
    fn count_error(&mut self, reply: &[u8]) {
        /// As in Redis, which stops telling errors apart here.
        const ERRORS_MAX: usize = 128;
        let word = reply[1..].split(|c| matches!(c, b' ' | b'\r')).next().unwrap_or_default();
        let word = String::from_utf8_lossy(&word[..word.len().min(32)]).into_owned();
        if self.errors.len() < ERRORS_MAX || self.errors.contains_key(&word) {
            *self.errors.entry(word).or_default() += 1;
        }
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Adds another worker's numbers.
    pub fn merge(&mut self, other: &Self) {
        self.merge_counters(other);
        for (index, latency) in other.latencies.iter().enumerate() {
            if let Some(latency) = latency {
                // Bounds are the same constants in every worker.
                let _ = self.latency_mut(index as u16).add(latency.as_ref());
            }
        }
    }

    /// All but the latencies, which take 20 KB for each command.
    pub(crate) fn merge_counters(&mut self, other: &Self) {
        self.connections_received += other.connections_received;
        self.connections_rejected += other.connections_rejected;
        self.commands += other.commands;
        self.net_input_bytes += other.net_input_bytes;
        self.net_output_bytes += other.net_output_bytes;
        self.per_second.commands += other.per_second.commands;
        self.per_second.input_bytes += other.per_second.input_bytes;
        self.per_second.output_bytes += other.per_second.output_bytes;
        self.requests_resent += other.requests_resent;
        self.requests_failed += other.requests_failed;
        self.snapshot_retries += other.snapshot_retries;
        self.cross_shard_transactions += other.cross_shard_transactions;
        self.auth_failures += other.auth_failures;
        self.denied_commands += other.denied_commands;
        self.denied_keys += other.denied_keys;
        self.denied_channels += other.denied_channels;
        self.protocol_errors += other.protocol_errors;
        self.messages_delivered += other.messages_delivered;
        self.messages_repeated += other.messages_repeated;
        self.messages_late += other.messages_late;
        self.slow_clients_cut += other.slow_clients_cut;
        if self.by_command.len() < other.by_command.len() {
            self.by_command.resize(other.by_command.len(), CommandStats::default());
        }
        for (mine, theirs) in self.by_command.iter_mut().zip(&other.by_command) {
            mine.calls += theirs.calls;
            mine.usec += theirs.usec;
            mine.failed += theirs.failed;
            mine.rejected += theirs.rejected;
        }
        for (word, count) in &other.errors {
            *self.errors.entry(word.clone()).or_default() += count;
        }
        for (name, numbers) in &other.subcommands {
            self.subcommands.entry(name).or_default().calls += numbers.calls;
        }
        self.clients += other.clients;
        self.clients_max = self.clients_max.max(other.clients_max);
        self.clients_bytes += other.clients_bytes;
        self.input_bytes_max = self.input_bytes_max.max(other.input_bytes_max);
        self.output_bytes_max = self.output_bytes_max.max(other.output_bytes_max);
        self.clients_blocked += other.clients_blocked;
        self.clients_subscribed += other.clients_subscribed;
        self.clients_watching += other.clients_watching;
        self.watched_keys += other.watched_keys;
        self.clients_cut += other.clients_cut;
        self.tracking_clients += other.tracking_clients;
        self.tracking_keys += other.tracking_keys;
        self.tracking_items += other.tracking_items;
        self.tracking_prefixes += other.tracking_prefixes;
        self.requests_unanswered += other.requests_unanswered;
        self.requests_held += other.requests_held;
    }
}

/// Each of these ascending bounds, with how many latencies are no greater. It goes through the histogram once.
pub(crate) fn cumulative_counts(
    latency: &Histogram<u64>,
    bounds_us: impl IntoIterator<Item = u64>,
) -> impl Iterator<Item = (u64, u64)> {
    let (mut from_us, mut count) = (0, 0);
    bounds_us.into_iter().map(move |bound_us| {
        if count < latency.len() {
            count += latency.count_between(from_us, bound_us);
            from_us = latency.next_non_equivalent(bound_us);
        }
        (bound_us, count)
    })
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 2)
        .expect("the bounds are constants that the histogram accepts")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_counts_once_under_each_bound_that_it_does_not_pass() {
        let mut latency = new_histogram();
        (1..5000).for_each(|us| latency.saturating_record(us));
        let bounds = [1, 100, 1000, 2000, 4096, 5000, 100_000];
        let expected = bounds.map(|us| (us, latency.count_between(0, us)));
        assert_eq!(cumulative_counts(&latency, bounds).collect::<Vec<_>>(), expected);
    }
}
