//! Once the cluster executes first, each replica gets rid of its log-first entries: a checkpoint covers them, and then
//! they leave the log. A build without the log-first path can then replay it, and feed a new replica from it.

use super::{Group, Shell};
use crate::messages::ToExecutor;
use holdfast_proto::ids::LogIndex;
use holdfast_proto::level::EXECUTE_FIRST;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Group {
    /// In each tick.
    pub(super) fn drop_log_first_entries(&mut self, now: Duration, shell: &Shell) {
        let last = self.handle.shared.last_log_first.load(Ordering::Relaxed);
        if last == 0 || shell.level < EXECUTE_FIRST {
            return;
        }
        let checkpoint = self.replica.status().checkpoint_index;
        if last <= self.replica.stored_range().0.0 {
            let known = &self.handle.shared.last_log_first;
            if known.compare_exchange(last, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
                tracing::info!(shard = %self.shard(), "the replica is converted to the present format");
            }
        } else if last <= checkpoint {
            self.drop_log(now, LogIndex(last));
        } else if self.entry_count.asks(now, checkpoint) {
            self.handle.executor.send(ToExecutor::Checkpoint(None));
        }
    }
}
