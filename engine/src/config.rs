//! What an engine is made with.

use crate::types::PACKED_MAX;
use holdfast_proto::parameters::{ClusterSettings, DATABASES_MAX};

/// Settings of an engine. All replicas of a shard must have the same: they decide results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineConfig {
    /// How many logical databases there are (`SELECT 0` to `databases - 1`).
    pub databases: u16,
    /// Secret key of every hash table, against crafted collisions. Part of the replicated state.
    pub hash_seed: u64,
    /// When the packed encodings give way to the big ones, and what scripts may hold, until a record or a checkpoint says otherwise.
    pub limits: EngineLimits,
    /// The highest format version of a checkpoint or entry that is taken. The simulation plays builds that know another.
    pub level_max: u16,
}

/// Thresholds between the packed and the big encodings, named after Redis's options, and the memory of scripts. These can see
/// encodings, and trimming goes by whole nodes of a stream, so the limits are replicated state: a record
/// changes them ([`RecordOp::SetLimits`](holdfast_proto::frame::RecordOp)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineLimits {
    /// `list-max-listpack-size` when negative: bytes per node; Redis's default -2 means 8 KiB.
    pub list_max_listpack_bytes: usize,
    /// The same when positive: elements per node.
    pub list_max_listpack_entries: usize,
    pub hash_max_listpack_entries: usize,
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    pub zset_max_listpack_value: usize,
    pub stream_node_max_bytes: usize,
    pub stream_node_max_entries: usize,
    pub hll_sparse_max_bytes: usize,
    /// What a script may hold, bytes: strings, tables, functions and all that makes them up.
    pub script_memory_max: usize,
    /// Databases are added until there are so many; none is ever removed. From format version 36 on.
    pub databases_min: u16,
}

/// The most that a script may ever hold.
pub(crate) const SCRIPT_MEMORY_MAX: usize = 128 << 20;
/// A library may hold half of it while it is loaded.
const SCRIPT_MEMORY_MIN: usize = 8 << 20;
/// A script takes up to five times its bound for a moment, and `maxmemory` leaves two fifths of a node for everything else.
const SCRIPT_PART_OF_NODE: u64 = 16;

/// No limit of a list node's elements.
pub(crate) const LIST_ENTRIES_MAX: usize = u32::MAX as usize;
/// Each look-up goes through a node from its front, and one of 65,535 elements is counted anew at each change.
const STREAM_NODE_BYTES_MAX: usize = 32 * 1024;
/// Bytes of the limits of encodings.
pub(crate) const LIMITS_LEN: usize = 12 * 4;

impl EngineLimits {
    /// The defaults of Redis 7.2.
    pub const REDIS: Self = Self {
        list_max_listpack_bytes: 8 * 1024,
        list_max_listpack_entries: LIST_ENTRIES_MAX,
        hash_max_listpack_entries: 512,
        hash_max_listpack_value: 64,
        set_max_intset_entries: 512,
        set_max_listpack_entries: 128,
        set_max_listpack_value: 64,
        zset_max_listpack_entries: 128,
        zset_max_listpack_value: 64,
        stream_node_max_bytes: 4096,
        stream_node_max_entries: 100,
        hll_sparse_max_bytes: 3000,
        script_memory_max: SCRIPT_MEMORY_MAX,
        databases_min: 0,
    };

    /// What the cluster's settings ask for. `smallest_node`: its bytes of memory, if that is known.
    pub fn of_settings(settings: &ClusterSettings, smallest_node: Option<u64>) -> Self {
        let of_node = |bytes: u64| ((bytes / SCRIPT_PART_OF_NODE) >> 20 << 20) as usize;
        let (list_max_listpack_bytes, list_max_listpack_entries) =
            list_limits(settings.list_max_listpack_size);
        let limits = Self {
            list_max_listpack_bytes,
            list_max_listpack_entries,
            hash_max_listpack_entries: settings.hash_max_listpack_entries,
            hash_max_listpack_value: settings.hash_max_listpack_value,
            set_max_intset_entries: settings.set_max_intset_entries,
            set_max_listpack_entries: settings.set_max_listpack_entries,
            set_max_listpack_value: settings.set_max_listpack_value,
            zset_max_listpack_entries: settings.zset_max_listpack_entries,
            zset_max_listpack_value: settings.zset_max_listpack_value,
            stream_node_max_bytes: match settings.stream_node_max_bytes {
                0 => STREAM_NODE_BYTES_MAX,
                bytes => bytes.min(STREAM_NODE_BYTES_MAX),
            },
            stream_node_max_entries: settings.stream_node_max_entries,
            hll_sparse_max_bytes: settings.hll_sparse_max_bytes,
            script_memory_max: match (settings.script_memory_max, smallest_node) {
                (0, Some(bytes)) => of_node(bytes),
                (0, _) => SCRIPT_MEMORY_MAX,
                (bytes, _) => bytes,
            },
            databases_min: 0,
        };
        // As the log will have them.
        Self::from_bytes(&limits.to_bytes()).expect("they were just written")
    }

    /// As records, checkpoints and digests have them. The last two are left out as far as they have their defaults.
    pub fn to_bytes(&self) -> Vec<u8> {
        let last = [self.script_memory_max, self.databases_min.into()];
        let written = match last {
            [(SCRIPT_MEMORY_MAX..), 0] => 0,
            [_, 0] => 1,
            _ => 2,
        };
        let limits = self.clone().fields().map(|limit| *limit).into_iter();
        let limits = limits.chain(last.into_iter().take(written));
        limits.flat_map(|limit| u32::try_from(limit).unwrap_or(u32::MAX).to_le_bytes()).collect()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (bytes, rest) = bytes.split_first_chunk::<LIMITS_LEN>()?;
        let mut limits = Self::REDIS;
        for (place, limit) in bytes.as_chunks::<4>().0.iter().zip(limits.fields()) {
            *limit = u32::from_le_bytes(*place) as usize;
        }
        let mut last = rest.as_chunks::<4>().0.iter().map(|place| u32::from_le_bytes(*place));
        if let Some(bytes) = last.next() {
            limits.script_memory_max = (bytes as usize).clamp(SCRIPT_MEMORY_MIN, SCRIPT_MEMORY_MAX);
        }
        limits.databases_min = last.next().map_or(0, |count| count.min(DATABASES_MAX) as u16);
        for entries in [
            &mut limits.hash_max_listpack_entries,
            &mut limits.set_max_intset_entries,
            &mut limits.set_max_listpack_entries,
            &mut limits.zset_max_listpack_entries,
        ] {
            *entries = (*entries).min(PACKED_MAX);
        }
        Some(limits)
    }

    /// In the order in which they are declared and written.
    fn fields(&mut self) -> [&mut usize; LIMITS_LEN / 4] {
        [
            &mut self.list_max_listpack_bytes,
            &mut self.list_max_listpack_entries,
            &mut self.hash_max_listpack_entries,
            &mut self.hash_max_listpack_value,
            &mut self.set_max_intset_entries,
            &mut self.set_max_listpack_entries,
            &mut self.set_max_listpack_value,
            &mut self.zset_max_listpack_entries,
            &mut self.zset_max_listpack_value,
            &mut self.stream_node_max_bytes,
            &mut self.stream_node_max_entries,
            &mut self.hll_sparse_max_bytes,
        ]
    }
}

/// Bytes and elements of a list's node by `list-max-listpack-size`: -1 to -5 are 4 to 64 KiB, and what is
/// not negative is a number of elements (`quicklistNodeLimit` in `quicklist.c`).
fn list_limits(size: i64) -> (usize, usize) {
    const BESIDE_A_COUNT: usize = 8 * 1024;
    match usize::try_from(size) {
        Ok(entries) => (BESIDE_A_COUNT, entries.clamp(1, LIST_ENTRIES_MAX)),
        Err(_) => (2048 << size.unsigned_abs().min(5), LIST_ENTRIES_MAX),
    }
}

impl Default for EngineLimits {
    fn default() -> Self {
        Self::REDIS
    }
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self {
            databases: 16,
            hash_seed: 0x9e37_79b9_7f4a_7c15,
            level_max: crate::LEVEL,
            limits: EngineLimits::REDIS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(change: impl Fn(&mut ClusterSettings)) -> EngineLimits {
        let mut settings = ClusterSettings::default();
        change(&mut settings);
        EngineLimits::of_settings(&settings, None)
    }

    #[test]
    fn no_setting_makes_the_nodes_of_streams_long() {
        let taken = |bytes| of(|it| it.stream_node_max_bytes = bytes).stream_node_max_bytes;
        assert_eq!([0, 100, 1 << 20].map(taken), [32 << 10, 100, 32 << 10]);
    }

    #[test]
    fn scripts_may_hold_a_sixteenth_of_the_smallest_node_unless_somebody_says_otherwise() {
        let mib = |(set, node): (usize, u64)| {
            let settings = ClusterSettings { script_memory_max: set << 20, ..Default::default() };
            EngineLimits::of_settings(&settings, Some(node << 20)).script_memory_max >> 20
        };
        let cases = [(0, 512), (0, 64), (0, 1 << 20), (100, 512), (1, 4096)];
        assert_eq!(cases.map(mib), [32, 8, 128, 100, 8]);
    }

    #[test]
    fn limits_follow_the_settings_and_survive_the_log() {
        assert_eq!(of(|_| {}), EngineLimits::REDIS);
        let limits = of(|settings| {
            settings.hash_max_listpack_entries = 7;
            settings.zset_max_listpack_value = 9;
            settings.hll_sparse_max_bytes = 11;
            settings.list_max_listpack_size = -1;
        });
        let wanted = EngineLimits {
            hash_max_listpack_entries: 7,
            zset_max_listpack_value: 9,
            hll_sparse_max_bytes: 11,
            list_max_listpack_bytes: 4096,
            ..EngineLimits::REDIS
        };
        assert_eq!(limits, wanted);
        assert_eq!(EngineLimits::from_bytes(&limits.to_bytes()), Some(wanted));
        let lists = |size| {
            let limits = of(|settings| settings.list_max_listpack_size = size);
            (limits.list_max_listpack_bytes, limits.list_max_listpack_entries)
        };
        assert_eq!(lists(-9), (65_536, LIST_ENTRIES_MAX));
        assert_eq!((lists(0), lists(12)), ((8192, 1), (8192, 12)));
    }
}
