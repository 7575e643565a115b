//! `maxmemory`: while this replica is the primary it gives up keys, by records of its own, or has
//! commands refused that need memory.
//!
//! The limit is the instance's, and each shard has an equal share of it. It is compared with the engine's own account of
//! its data. What the process really takes is the matter of [`RequestAdmission`] and [`defrag`].

mod defrag;

use super::Executor;
use crate::shared::messages::ToConsensus;
use crate::shared::records::{InternalRecord, may_propose, under_way_from};
use crate::shared::replica::Execution;
use holdfast_consensus::Committed;
use holdfast_engine::{
    Coming, Engine, EvictPolicy, EvictionConfig, NO_GROWTH, Records, ReplyBounds, Victim,
    visit_loaded_code,
};
use holdfast_memory::RequestAdmission;
use holdfast_memory::pool::{Account, queue_bytes};
use holdfast_memory::{Waste, growth_bytes_max, nearness};
use holdfast_proto::frame::{BATCH_HEADER_LEN, RecordOp};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::sha1;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Keys looked at for one proposal: a few milliseconds of choosing and applying.
const SAMPLES_MAX: usize = 5 * 1024;
/// So many times as many once the limit is exceeded by this part: large values push small ones out.
const HURRY: usize = 16;
/// Nothing is added any more when the limit is exceeded by a half and so many bytes.
const OVERRUN: usize = 64 << 20;
/// On a node that is near its own limit: by this part, and half as many bytes for all shards together.
const NEAR_OVERRUN_PART: usize = 8;
/// Without eviction a node that is nearer still bears only this part of that: its heap may have holes.
const PRESSED_OVERRUN_PART: usize = 4;
/// Each proposal frees this part of the limit more than needed, so that not every write needs one.
const SLACK_PART: usize = 256;
/// Keys make room for what clients hold for a while up to this part of the limit: they would not come back.
const CLIENTS_PART: usize = 16;

/// What may always be added by what is under way: commands that need no memory to speak of, and scripts
/// that make room first.
const GROWTH_MIN: usize = 1 << 20;
/// The same where keys are given up.
const GROWTH_MIN_EVICTING: usize = 32 << 20;

/// Scripts of SCRIPT LOAD and libraries are not evicted, so they may take only this part of the limit; or so many
/// bytes, if that is more.
const CODE_PART: usize = 4;
const CODE_MIN: usize = 1 << 20;
/// A request that is shorter than this part of the room for code is not searched for any.
const UNSEEN_CODE_PART: usize = 4096;
const TOO_MUCH_CODE: &str = "OOM scripts and functions may take a quarter of 'maxmemory'. SCRIPT FLUSH, FUNCTION DELETE or a higher 'maxmemory' makes room.";

/// What keeps a replica within its share of the node's memory.
pub(super) struct Memory {
    pub(super) limit: MemoryLimit,
    pub(super) admission: RequestAdmission,
    pub(super) defrag: defrag::Defrag,
    /// The end of the log when the replica was opened.
    replay_end: LogIndex,
}

impl Memory {
    pub(super) fn new(executing: Account, execution: &Execution, replay_end: LogIndex) -> Self {
        let admission = RequestAdmission::new(
            executing,
            execution.transient.clone(),
            execution.expected.clone(),
        );
        Self { limit: MemoryLimit::default(), admission, defrag: Default::default(), replay_end }
    }

    /// Whether the shards of this node must not replay such an entry side by side. Each may have been far beyond its share,
    /// which the node has borne because that was at different times.
    #[inline]
    pub(super) fn replays_alone(&self, entry: &Committed, engine: &Engine) -> bool {
        /// Free memory for each shard that is taken to be enough.
        const AMPLE_BYTES: u64 = 256 << 20;
        let is_cheap = |command: Option<Coming<'_>>| command.is_some_and(|it| engine.is_cheap(it));
        entry.index <= self.replay_end
            && growth_bytes_max() / self.limit.sharers() < AMPLE_BYTES
            && entry.data.get(BATCH_HEADER_LEN..).is_some_and(|it| !Records::new(it).all(is_cheap))
    }

    /// The state has just been loaded, and so is as dense as it gets.
    pub(super) fn note_loaded(&mut self, engine: &Engine) {
        self.defrag.note_packed(engine);
    }
}

/// The limit and how it is kept.
#[derive(Default)]
pub(super) struct MemoryLimit {
    /// Bytes that this shard may use; `None`: no limit.
    max: Option<usize>,
    /// Among which the limit is shared.
    shards: u64,
    /// Replicas of other instances with which the node is shared too.
    busy_neighbours: u64,
    eviction: EvictionConfig,
    /// Since when a proposal is under way.
    proposed: Option<Instant>,
    /// Bytes of code that may be loaded, as of the last batch.
    code_room: Cell<usize>,
    /// Since this limit holds. It is not for writes to suffer if it was lowered.
    least_excess: Cell<Option<usize>>,
    /// What a replica has found when it was opened is not for them to suffer either, unless the log says so.
    was_overrun: bool,
    found_excess: Cell<usize>,
}

impl MemoryLimit {
    pub(super) fn max(&self) -> Option<usize> {
        self.max
    }

    pub(super) fn is_evicting(&self) -> bool {
        self.proposed.is_some()
    }

    fn new(settings: &ClusterSettings, shards: u64) -> Self {
        let eviction = EvictionConfig {
            policy: settings.maxmemory_policy,
            samples: settings.maxmemory_samples,
            lfu_log_factor: settings.lfu_log_factor,
            lfu_decay_minutes: settings.lfu_decay_time,
        };
        let max = Some(settings.maxmemory).filter(|&bytes| bytes > 0);
        let max = max.map(|bytes| (bytes / shards.max(1)) as usize);
        Self { max, shards, eviction, ..Self::default() }
    }

    pub(super) fn shards(&self) -> u64 {
        self.shards.max(1)
    }

    /// Among how many replicas the node's memory beside the data is shared.
    pub(super) fn sharers(&self) -> u64 {
        self.shards() + self.busy_neighbours
    }

    /// For scripts of SCRIPT LOAD and libraries.
    fn code_max(&self) -> usize {
        self.max.map_or(usize::MAX, |max| (max / CODE_PART).max(CODE_MIN))
    }

    fn note_code(&self, engine: &Engine) {
        let loaded = if self.max.is_some() { engine.loaded_code_memory() } else { 0 };
        self.code_room.set(self.code_max().saturating_sub(loaded));
    }

    /// The error for a request that loads more scripts or libraries than there is room for.
    #[inline]
    pub(super) fn refuse_code(
        &self,
        engine: &Engine,
        op: RecordOp,
        body: &[u8],
    ) -> Option<&'static str> {
        if body.len() <= self.code_room.get() / UNSEEN_CODE_PART {
            return None;
        }
        let mut needed = 0;
        visit_loaded_code(op, body, |_, bytes| needed += bytes);
        if needed == 0 {
            return None;
        }
        self.note_code(engine);
        if needed > self.code_room.get() {
            // What is there already takes no more: all processes of an application load their code when they start.
            visit_loaded_code(op, body, |code, bytes| {
                let name = sha1::digest(code);
                needed -= if engine.code_names().any(|known| known == name) { bytes } else { 0 };
            });
        }
        (needed > self.code_room.get()).then_some(TOO_MUCH_CODE)
    }

    /// Bytes too many, of `used` ones with [`holdfast_engine::Engine::clients_memory`] among them.
    fn excess(&self, used: usize, of_clients: usize) -> usize {
        let Some(max) = self.max else { return 0 };
        let borne = match self.eviction.policy {
            EvictPolicy::NoEviction => 0,
            _ => of_clients.saturating_sub(max / CLIENTS_PART),
        };
        (used - borne).saturating_sub(max)
    }

    /// Eviction does not keep up, or scripts go on adding beyond the limit. `nearness`: the node could not bear much; by default
    /// `maxmemory` is 60 % of it.
    /// `is_serving`: otherwise it may have begun without data, long after the limit was lowered.
    fn is_overrun(&self, excess: usize, nearness: Option<Waste>, is_serving: bool) -> bool {
        let least = self.least_excess.get().map_or(excess, |least| least.min(excess));
        self.least_excess.set(Some(least));
        let max = self.max.unwrap_or(0);
        let borne = match self.eviction.policy {
            _ if nearness.is_none() => max / 2 + OVERRUN,
            EvictPolicy::NoEviction => {
                let part = if nearness >= Some(Waste::Pressing) { PRESSED_OVERRUN_PART } else { 1 };
                (max / NEAR_OVERRUN_PART + OVERRUN / 2 / self.sharers() as usize) / part
            }
            // So much is always let in, but a node does not bear it of many shards at once.
            _ => {
                max / NEAR_OVERRUN_PART
                    + GROWTH_MIN_EVICTING.min(2 * OVERRUN / self.sharers() as usize)
            }
        };
        let mut found = self.found_excess.get().min(excess);
        if !is_serving {
            if self.was_overrun {
                found = found.min(excess.saturating_sub(borne + 1));
            } else if excess - least.max(found) > borne {
                // Not all of it: the primary may have been about to say so.
                found = excess - borne / 2;
            }
        }
        self.found_excess.set(found);
        excess - least.max(found) > borne
    }

    /// An entry with this limit of growth is applied.
    pub(super) fn note_entry(&mut self, grow_to: u64) {
        self.was_overrun = grow_to == NO_GROWTH;
    }

    /// Clients wait for more names than the shard may have data. No eviction makes up for that.
    fn is_flooded(&self, of_clients: usize, by: usize) -> bool {
        self.max.is_some_and(|max| of_clients > max.saturating_add(by))
    }

    /// 0: no limit.
    pub(super) fn max_bytes(&self) -> u64 {
        self.max.unwrap_or(0) as u64
    }

    /// An Evict record was applied, or may be lost with the leadership.
    pub(super) fn applied(&mut self) {
        self.proposed = None;
    }
}

impl Executor {
    pub(super) fn configure_memory(&mut self, shards: u32, busy_neighbours: usize) {
        let former = std::mem::replace(
            &mut self.memory.limit,
            MemoryLimit::new(&self.settings, shards.into()),
        );
        self.memory.limit.busy_neighbours = busy_neighbours as u64;
        self.memory.limit.proposed = former.proposed;
        if self.memory.limit.max == former.max {
            self.memory.limit.least_excess = former.least_excess;
            self.memory.limit.found_excess = former.found_excess;
            self.memory.limit.was_overrun = former.was_overrun;
        }
        self.engine.set_eviction(self.memory.limit.eviction);
        self.bound_buffers();
        self.memory.limit.note_code(&self.engine);
    }

    /// The engine is another one.
    pub(super) fn reconfigure_engine(&mut self) {
        self.engine.set_eviction(self.memory.limit.eviction);
        self.engine.report_scripts_to(Arc::clone(&self.shared.execution.script));
        self.inform_scripts();
        self.bound_buffers();
    }

    /// What stays from one command to the next, which `maxmemory` does not count.
    pub(super) fn bound_buffers(&mut self) {
        let bytes = queue_bytes(self.node.memory_bytes, self.memory.limit.sharers()) as usize;
        self.replies.share_bytes = Some(bytes / 2);
        self.statistics.slowlog.share_bytes = Some(bytes / 2);
    }

    /// `is_awaited`: what comes next was proposed by this primary.
    pub(super) fn bound_replies(&mut self, is_awaited: bool) {
        let (left, shards) = (growth_bytes_max() as usize, self.memory.limit.sharers() as usize);
        self.engine.bound_replies(ReplyBounds::within(left, shards, is_awaited));
    }

    /// Says how much what is proposed from now on may add.
    fn limit_growth(&self, used: usize, excess: usize, of_clients: usize) {
        let grow_to = self.memory.limit.max.map_or(0, |max| {
            let borne =
                growth_bytes_max().min(self.shared.peers.followers_memory.load(Ordering::Relaxed));
            let is_overrun =
                self.memory.limit.is_overrun(excess, nearness(), self.shared.role.is_serving())
                    || self.memory.limit.is_flooded(of_clients, OVERRUN);
            if is_overrun {
                return NO_GROWTH;
            }
            let left = max.saturating_sub(used);
            let room = match self.memory.limit.eviction.policy {
                EvictPolicy::NoEviction => left.max(GROWTH_MIN),
                // The limit is reached all the time; what comes goes beyond it for a moment.
                _ => left.max(max / 2).max(GROWTH_MIN_EVICTING),
            };
            self.engine.growth().saturating_add(borne.min(room as u64))
        });
        self.shared.limits.grow_to.store(grow_to, Ordering::Relaxed);
    }

    /// Says what may be proposed from now on; returns the bytes that eviction has to free.
    pub(super) fn note_memory(&self) -> usize {
        // Code may have turned out larger than it looked, or the limit was lowered. No more is loaded then; keys do not pay for it.
        let beyond = self.engine.loaded_code_memory().saturating_sub(self.memory.limit.code_max());
        let used = self.engine.memory_used() - beyond;
        self.memory.limit.note_code(&self.engine);
        let of_clients = self.engine.clients_memory();
        let excess = self.memory.limit.excess(used, of_clients);
        self.limit_growth(used, excess, of_clients);
        let is_over = excess > 0 && self.primary;
        if is_over && self.memory.limit.eviction.policy != EvictPolicy::NoEviction {
            return excess;
        }
        let is_flooded = self.primary && self.memory.limit.is_flooded(of_clients, 0);
        self.shared.limits.set_out_of_memory(is_over || is_flooded);
        0
    }

    /// Gives up keys if there is too much data. At most one proposal is under way.
    pub(super) fn keep_within_memory(&mut self) {
        let excess = self.note_memory();
        if excess == 0 {
            return;
        }
        let waits =
            self.shared.links.subscribers.is_paused() || self.duties.is_stalled(self.applied);
        if waits || !self.shared.role.is_serving() || !may_propose(self.memory.limit.proposed) {
            return;
        }
        let now_ms = self.shared.time.now_ms().max(self.engine.time_ms());
        let wanted = excess + self.memory.limit.max.unwrap_or(0) / SLACK_PART;
        let mut victims = Vec::new();
        let hurry = if excess > self.memory.limit.max.unwrap_or(0) / HURRY { HURRY } else { 1 };
        let count = hurry * SAMPLES_MAX / self.memory.limit.eviction.samples.clamp(5, 64) as usize;
        let is_spared = |db, slot| self.pipeline.quarantine.spares(db, slot, now_ms);
        let freed = self.engine.choose_victims(now_ms, wanted, count, is_spared, &mut victims);
        // Nothing may go: as without eviction.
        self.shared.limits.set_out_of_memory(freed == 0);
        if !victims.is_empty() {
            let (shard, records) = (
                self.shared.shard,
                records(&self.engine, victims, self.memory.limit.eviction.policy),
            );
            self.memory.limit.proposed = Some(under_way_from(&records));
            self.node.consensus.send(ToConsensus::Internal { shard, records });
        }
    }
}

/// One record per database and slot, of which a record has one each.
fn records(engine: &Engine, mut victims: Vec<Victim>, policy: EvictPolicy) -> Vec<InternalRecord> {
    victims.sort_unstable();
    let groups = victims.chunk_by(|a, b| (a.db, a.slot) == (b.db, b.slot));
    groups
        .map(|group| {
            let keys = group.iter().map(|victim| engine.name_for_log(&victim.key));
            InternalRecord::evict(group[0].db, group[0].slot, keys, policy.is_volatile())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_shared_among_shards() {
        let mut settings = ClusterSettings::default();
        assert_eq!(MemoryLimit::new(&settings, 3).max, None);
        settings.maxmemory = 300 << 20;
        settings.maxmemory_policy = EvictPolicy::AllKeysLfu;
        let limit = MemoryLimit::new(&settings, 3);
        assert_eq!(limit.max, Some(100 << 20));
        assert_eq!(limit.eviction.policy, EvictPolicy::AllKeysLfu);
        assert_eq!((limit.eviction.samples, limit.eviction.lfu_decay_minutes), (5, 1));
    }

    #[test]
    fn few_keys_are_given_up_for_waiters_and_replies() {
        let mut limit = MemoryLimit { max: Some(1600), ..MemoryLimit::default() };
        assert_eq!(limit.excess(3600, 2000), 2000);
        limit.eviction.policy = EvictPolicy::AllKeysLru;
        assert_eq!(
            [limit.excess(1650, 50), limit.excess(3600, 2000), limit.excess(3000, 2000)],
            [50, 100, 0]
        );
    }

    #[test]
    fn growth_ends_sooner_on_a_node_that_is_near_its_limit() {
        for shards in [1, 4] {
            let limit = MemoryLimit {
                max: Some((320 << 20) / shards),
                shards: shards as u64,
                ..MemoryLimit::default()
            };
            let at = |nearness, mib: usize| limit.is_overrun((mib << 20) / shards, nearness, true);
            let overrun = [900, 0, 70, 74].map(|mib| at(Some(Waste::Notable), mib));
            assert_eq!(overrun, [false, false, false, true]);
            assert_eq!([17, 19].map(|mib| at(Some(Waste::Pressing), mib)), [false, true]);
        }
    }

    #[test]
    fn a_lowered_limit_is_no_overrun_after_a_restart() {
        let after_restart = |grow_to| {
            let mut limit = MemoryLimit { max: Some(100 << 20), ..MemoryLimit::default() };
            limit.is_overrun(0, None, false);
            limit.is_overrun(500 << 20, None, false);
            limit.note_entry(grow_to);
            limit.is_overrun(500 << 20, None, false);
            [500, 560].map(|mib| limit.is_overrun(mib << 20, None, true))
        };
        assert_eq!([after_restart(7), after_restart(NO_GROWTH)], [[false, true], [true; 2]]);
    }

    #[test]
    fn growth_ends_far_beyond_the_limit_but_not_because_that_was_lowered() {
        let limit = MemoryLimit { max: Some(100 << 20), ..MemoryLimit::default() };
        let overrun = [900, 0, 114, 115, 50].map(|mib| limit.is_overrun(mib << 20, None, true));
        assert_eq!(overrun, [false, false, false, true, false]);
    }
}
