//! Commands that a node answers itself, about one replica: the proxy asks every shard and merges.
//!
//! * `INFO`: a bulk string of `field:value` lines (fields in [`Executor::info`]);
//! * `INFO progress [sync]`: see [`holdfast_proto::inquiry`];
//! * `SLOWLOG GET [count] | LEN | RESET`: as Redis answers;
//! * `PUBSUB …`: of all workers, as far as they are linked to this node;
//! * `CLUSTER COUNTKEYSINSLOT slot`, `CLUSTER GETKEYSINSLOT slot count`: of database 0, as in a Redis
//!   cluster; keys whose time has come count until they are deleted;
//! * `CLUSTER SLOT-STATS`: the slots that have keys in database 0, each followed by how many; then an array for
//!   each of [`crate::shard::statistics::slot_usage::SlotUsage::rows`];
//! * `MEMORY STATS`: a map (RESP2: flat array) of names and integers of this replica.
//!
//! They are sent as reads and answered by the primary.

use crate::shard::Executor;
use crate::shard::resp::args_of;
use crate::shared::messages::{ProgressQuestion, ToConsensus};
use crate::shared::replica::Follower;
use holdfast_link::{begin_answer, encode_names, finish_answer};
use holdfast_memory::growth_bytes_max;
use holdfast_platform::sync::lock;
use holdfast_platform::usage::Usage;

use holdfast_proto::frame::push::Topic;
use holdfast_proto::frame::{AnswerStatus, ReadHeader};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::inquiry;
use holdfast_proto::resp::encode;

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

/// One of the commands above.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NodeCommand {
    Info,
    Progress {
        wants_sync: bool,
    },
    /// SLOWLOG with its arguments.
    Slowlog(Vec<Vec<u8>>),
    MemoryStats,
    /// PUBSUB with its arguments.
    Pubsub(Vec<Vec<u8>>),
    /// CLUSTER COUNTKEYSINSLOT.
    CountKeysInSlot(u16),
    /// CLUSTER GETKEYSINSLOT: at most so many.
    KeysInSlot(u16, usize),
    /// CLUSTER SLOT-STATS.
    SlotSizes,
    /// One that is refused, and why.
    Wrong(&'static str),
}

impl NodeCommand {
    /// Neither the work nor the reply depends on what clients have made, so it may go ahead of reads that wait for their turn.
    pub(in crate::shard) fn is_short(&self) -> bool {
        matches!(self, Self::Info | Self::Progress { .. } | Self::MemoryStats)
    }

    /// Costs a comparison of a few bytes for every other command.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        // "*1\r\n$4\r\nINFO": the name begins after the second line, and no node command is
        // shorter than 4 or longer than 7 bytes, so its length is one digit. The number of arguments
        // has any number of digits (PUBSUB NUMSUB).
        let name_at = holdfast_proto::resp::head_len(body)? + 4;
        let name = body.get(name_at..name_at + 4)?;
        let first = name[0] | 0x20;
        if !matches!(first, b'i' | b's' | b'm' | b'p' | b'c') {
            return None;
        }
        let args = args_of(body);
        let is = |i: usize, name: &str| {
            args.get(i).is_some_and(|a| a.eq_ignore_ascii_case(name.as_bytes()))
        };
        if is(0, "info") && is(1, inquiry::PROGRESS) {
            return Some(Self::Progress { wants_sync: is(2, inquiry::SYNC) });
        }
        if is(0, "info") {
            return Some(Self::Info);
        }
        if is(0, "memory") && is(1, "stats") {
            return Some(Self::MemoryStats);
        }
        if is(0, "pubsub") && args.len() > 1 {
            // It is copied, and so is the reply, which may repeat it.
            if body.len() as u64 > growth_bytes_max() / 8 {
                return Some(Self::Wrong(
                    "ERR the command is too long for the memory that its node has left",
                ));
            }
            return Some(Self::Pubsub(args[1..].iter().map(|arg| arg.to_vec()).collect()));
        }
        if is(0, "cluster") {
            let number = |at: usize| std::str::from_utf8(args.get(at)?).ok()?.parse::<u16>().ok();
            return match args.len() {
                2 if is(1, "slot-stats") => Some(Self::SlotSizes),
                3 if is(1, "countkeysinslot") => number(2).map(Self::CountKeysInSlot),
                4 if is(1, "getkeysinslot") => {
                    let count = std::str::from_utf8(args[3]).ok()?.parse().ok()?;
                    number(2).map(|slot| Self::KeysInSlot(slot, count))
                }
                _ => None,
            };
        }
        is(0, "slowlog").then(|| Self::Slowlog(args[1..].iter().map(|arg| arg.to_vec()).collect()))
    }
}

impl Executor {
    pub(in crate::shard) fn answer_node_command(
        &mut self,
        to: WorkerId,
        read: &ReadHeader,
        command: &NodeCommand,
    ) {
        use NodeCommand::{CountKeysInSlot, KeysInSlot, SlotSizes};
        if matches!(command, CountKeysInSlot(_) | KeysInSlot(..) | SlotSizes) {
            // They tell of keys, as a scan does.
            self.replies.hold(self.pipeline.newest());
        }
        let mut reply = Vec::new();
        match command {
            NodeCommand::Info => encode::bulk(&mut reply, self.info().as_bytes()),
            &NodeCommand::Progress { wants_sync } => {
                let (shard, applied) = (self.shared.shard, self.executed_index());
                let question = ProgressQuestion {
                    instance: self.shared.instance,
                    worker: to,
                    tag: read.tag,
                    applied,
                    wants_sync,
                };
                return self.node.consensus.send(ToConsensus::Progress { shard, question });
            }
            NodeCommand::MemoryStats => self.memory_stats(&mut reply),
            NodeCommand::Slowlog(args) => {
                lock(self.statistics.slowlog.entries()).answer(args, &mut reply)
            }
            NodeCommand::Pubsub(args) => {
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                self.shared.links.subscribers.pubsub(&args, &mut reply);
            }
            NodeCommand::CountKeysInSlot(slot) => {
                encode::integer(&mut reply, self.engine.count_keys_in_slot(0, *slot) as i64);
            }
            NodeCommand::KeysInSlot(slot, count) => {
                encode_names(&mut reply, &self.engine.keys_in_slot(0, *slot, *count));
            }
            NodeCommand::SlotSizes => {
                let sizes: Vec<_> = self.engine.slot_sizes(0).collect();
                encode::array(&mut reply, sizes.len() * 2 + self.statistics.slots.rows().count());
                for (slot, keys) in sizes {
                    encode::integer(&mut reply, slot as i64);
                    encode::integer(&mut reply, keys as i64);
                }
                for row in self.statistics.slots.rows() {
                    encode::array(&mut reply, row.len());
                    row.iter().for_each(|number| encode::integer(&mut reply, *number as i64));
                }
            }
            NodeCommand::Wrong(text) => encode::error(&mut reply, text),
        }
        if let Some(out) = self.replies.output(to) {
            let start = begin_answer(out, read.tag);
            out.extend_from_slice(&reply);
            finish_answer(out, start, AnswerStatus::Reply);
        }
    }

    fn info(&mut self) -> String {
        self.publish_figures();
        let mut text = String::new();
        let counters = &self.shared.counters;
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let subscribers = &self.shared.links.subscribers;
        let stats = self.engine.stats();
        let fields = [
            ("pubsub_channels", subscribers.names(Topic::Channel) as u64),
            ("pubsub_patterns", subscribers.names(Topic::Pattern) as u64),
            ("pubsubshard_channels", subscribers.names(Topic::ShardChannel) as u64),
            ("shard", u64::from(self.shared.shard.0)),
            ("node", self.node.node.0),
            ("raft_id", self.shared.raft_id.0),
            ("term", self.shared.role.term().0),
            ("applied_index", self.applied.0),
            ("checkpoint_index", load(&self.shared.checkpoints.last_index)),
            ("cluster_time_ms", self.engine.time_ms()),
            ("used_memory", self.shared.data.used_bytes()),
            ("used_memory_peak", load(&self.shared.data.used_memory_peak)),
            ("uncounted_memory", load(&self.shared.data.uncounted_memory)),
            ("node_used_memory", self.node.shards.used_memory()),
            ("node_resident_memory", Usage::now().resident_bytes),
            ("keys", load(&self.shared.data.keys)),
            ("keyspace_hits", load(&counters.hits)),
            ("keyspace_misses", load(&counters.misses)),
            ("expired_keys", load(&counters.expired)),
            ("expired_fields", stats.expired_fields),
            ("evicted_keys", load(&counters.evicted)),
            ("commands_written", load(&counters.writes)),
            ("commands_read", load(&counters.reads)),
            ("blocked_clients", stats.blocked_commands),
            ("blocking_keys", stats.awaited_keys),
            ("blocking_keys_on_nokey", stats.keys_awaited_by_groups),
            ("blocked_with_timeout", stats.blocked_with_timeout),
            ("number_of_cached_scripts", stats.scripts),
            ("used_memory_scripts_eval", stats.scripts_bytes),
            ("number_of_functions", stats.functions),
            ("number_of_libraries", stats.libraries),
            ("used_memory_functions", stats.libraries_bytes),
            ("slowlog_len", self.statistics.slowlog.len() as u64),
            ("checkpoint_in_progress", u64::from(self.checkpoint.is_running())),
            ("last_checkpoint_unix_s", self.checkpoint.last_unix_s()),
            ("changes_since_checkpoint", self.checkpoint.changes()),
            ("checkpoints", load(&counters.checkpoints)),
            (
                "checkpoint_failed",
                self.shared.checkpoints.is_failing.load(Ordering::Relaxed).into(),
            ),
            ("disk_full", self.shared.limits.is_out_of_room().into()),
        ];
        for (name, value) in fields.into_iter().chain(self.checkpoint.optional_metrics()) {
            let _ = writeln!(text, "{name}:{value}\r");
        }
        let role = if self.shared.role.is_serving() { "primary" } else { "replica" };
        let _ = writeln!(text, "role:{role}\r");
        let followers = self.shared.peers.followers();
        let online = followers.iter().filter(|follower| follower.online).count();
        let _ = writeln!(text, "replicas_online:{online}\r");
        for (number, follower) in followers.iter().enumerate() {
            let Follower { raft_id, node, online, matched, lag, .. } = follower;
            let state = if *online { "online" } else { "offline" };
            let (offset, lag) = (matched.0, lag.as_secs());
            let _ = writeln!(
                text,
                "replica{number}:raft_id={},node={},state={state},offset={offset},lag={lag}\r",
                raft_id.0, node.0
            );
        }
        for db in 0..self.engine.config().databases {
            let (keys, expires) = (self.engine.key_count(db), self.engine.expires_count(db));
            let dated = self.engine.dated_hashes_count(db);
            if keys > 0 {
                let rest = format!("expires={expires},avg_ttl=0,subexpiry={dated}");
                let _ = writeln!(text, "db{db}:keys={keys},{rest}\r");
            }
        }
        text
    }

    fn memory_stats(&mut self, reply: &mut Vec<u8>) {
        let used = self.engine.memory_used() as i64;
        let keys: u64 =
            (0..self.engine.config().databases).map(|db| self.engine.key_count(db)).sum();
        let per_key = if keys == 0 { 0 } else { used / keys as i64 };
        let fields = [
            ("total.allocated", used),
            ("keys.count", keys as i64),
            ("keys.bytes-per-key", per_key),
        ];
        encode::array(reply, 2 * fields.len());
        for (name, value) in fields {
            encode::bulk(reply, name.as_bytes());
            encode::integer(reply, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_node_commands_are_taken() {
        assert_eq!(NodeCommand::parse(b"*1\r\n$4\r\nInfo\r\n"), Some(NodeCommand::Info));
        let get = b"*3\r\n$7\r\nSLOWLOG\r\n$3\r\nget\r\n$2\r\n-1\r\n";
        assert_eq!(
            NodeCommand::parse(get),
            Some(NodeCommand::Slowlog(vec!["get".into(), "-1".into()]))
        );
        assert_eq!(NodeCommand::parse(b"*2\r\n$4\r\nMGET\r\n$1\r\na\r\n"), None);
        assert_eq!(NodeCommand::parse(b"*2\r\n$3\r\nGET\r\n$4\r\nINFO\r\n"), None);
        let usage = b"*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$1\r\na\r\n";
        assert_eq!(NodeCommand::parse(usage), None);
        assert_eq!(NodeCommand::parse(b"*1\r\n$"), None);
        let mut many = b"*12\r\n$6\r\nPUBSUB\r\n$6\r\nNUMSUB\r\n".to_vec();
        many.extend_from_slice(&b"$1\r\nc\r\n".repeat(10));
        let Some(NodeCommand::Pubsub(args)) = NodeCommand::parse(&many) else { panic!("PUBSUB") };
        assert_eq!(args.len(), 11);
    }
}
