//! Writes that are long, or whose work follows from the data: few of one client are under way at a time.
//!
//! What is in the log is executed, whoever waits and whether its client is there or not. So a pipeline of them
//! waits here, where others can pass it and where it ends with its client. Nobody here knows how large the values are:
//! how many may go follows from how long the last ones took.

use super::client::Client;
use holdfast_proto::command::{CommandSpec, flag};
use std::collections::VecDeque;

const WINDOW_FIRST: u64 = 8;
const WINDOW_MAX: u64 = 32;
/// What those under way should take together.
const TURN_US: u64 = 100_000;

/// Those of one client.
pub(super) struct HeavyWrites {
    /// Their places in the reply queue, and when they were sent.
    open: VecDeque<(u32, u64)>,
    window: u64,
    /// The client waits for the first one, and so comes again just when that is answered.
    waits: bool,
}

impl Client {
    /// The client's next command is such a write: the reply that it must wait for, if any.
    pub(crate) fn admit_heavy_write(&mut self, now_us: u64) -> Option<u32> {
        let mut writes = self.heavy_writes.take().unwrap_or_else(|| {
            Box::new(HeavyWrites { open: VecDeque::new(), window: WINDOW_FIRST, waits: false })
        });
        // The command may have come this far before, and then waited for something else.
        let next = self.next_reply();
        writes.open.pop_back_if(|(reply, _)| *reply == next);
        while let Some((_, sent_us)) =
            writes.open.pop_front_if(|(reply, _)| self.is_answered(*reply))
        {
            if std::mem::take(&mut writes.waits) {
                let fit = writes.window * TURN_US / (now_us - sent_us).max(1);
                writes.window = fit.clamp(1, WINDOW_MAX.min(2 * writes.window));
            }
        }
        writes.waits = writes.open.len() as u64 >= writes.window;
        let awaited = writes.open.front().filter(|_| writes.waits).map(|(reply, _)| *reply);
        if awaited.is_none() {
            writes.open.push_back((next, now_us));
        }
        self.heavy_writes = Some(writes);
        awaited
    }
}

/// A write with so many arguments or commands, or so many bytes, may be slow whatever it is.
pub(crate) fn is_long_write(parts: usize, bytes: usize) -> bool {
    parts >= 1024 || bytes >= 256 * 1024
}

/// May this command, in the log, take long again and again? What deletes is paid for by what was written, and
/// scripts take turns at their shard.
pub(crate) fn is_heavy_write(spec: &CommandSpec) -> bool {
    matches!(
        spec.name,
        "sdiffstore"
            | "sinterstore"
            | "sunionstore"
            | "zdiffstore"
            | "zinterstore"
            | "zunionstore"
            | "zrangestore"
            | "georadius"
            | "georadiusbymember"
            | "geosearchstore"
            | "sort"
            | "copy"
            | "bitop"
            | "pfmerge"
            | "linsert"
            | "lrem"
            | "xdel"
            | "xdelex"
            | "xackdel"
            | "xclaim"
            | "xautoclaim"
            | "swapdb"
            | "flushdb"
            | "flushall"
            | "script|load"
            | "function|load"
            | "function|restore"
    )
}

/// The same in a transaction, which takes its reads into the log too.
pub(crate) fn is_heavy_in_transaction(spec: &CommandSpec) -> bool {
    is_heavy_write(spec) || spec.is_readonly() && !spec.flags.has(flag::FAST)
}
