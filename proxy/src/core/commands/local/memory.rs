//! `INFO memory` and `MEMORY STATS`. They speak of one copy of the data: the primaries'. What is not measured is left out.

use super::info::{human, lines};
use super::shard_info::{ShardInfo, ShardNumbers};
use crate::core::Stats;
use crate::core::base::Base;
use bytes::BytesMut;
use holdfast_proto::resp::encode;

/// In bytes, added up over the shards.
struct Memory {
    used: u64,
    /// The shards' peaks need not have been at the same time.
    peak: u64,
    /// `None`: a node does not tell.
    resident: Option<u64>,
    scripts: u64,
    functions: u64,
}

impl Memory {
    fn of(shards: &ShardNumbers) -> Self {
        let used = shards.sum("used_memory");
        let resident: Option<u64> = shards.shards.iter().map(resident_share).sum();
        Self {
            used,
            peak: shards.sum("used_memory_peak").max(used),
            resident: resident.filter(|bytes| *bytes > 0),
            // Every shard has all scripts and libraries.
            scripts: shards.most("used_memory_scripts_eval"),
            functions: shards.most("used_memory_functions"),
        }
    }

    /// Resident memory over used memory, and their difference.
    fn fragmentation(&self) -> Option<(f64, i64)> {
        let resident = self.resident?;
        Some((resident as f64 / self.used.max(1) as f64, resident as i64 - self.used as i64))
    }

    fn percent_of_peak(&self) -> f64 {
        self.used as f64 * 100.0 / self.peak.max(1) as f64
    }
}

/// A node's resident memory is divided among the replicas on it by the memory that they use.
fn resident_share(shard: &ShardInfo) -> Option<u64> {
    let (used, of_node) = (shard.number("used_memory")?, shard.number("node_used_memory")?);
    let share = used.max(1) as f64 / of_node.max(used).max(1) as f64;
    Some((shard.number("node_resident_memory")? as f64 * share) as u64)
}

pub(super) fn info_memory(base: &Base, stats: &Stats, shards: &ShardNumbers) -> String {
    let memory = Memory::of(shards);
    let Memory { used, peak, resident, scripts, functions } = memory;
    let max = base.settings.maxmemory;
    let mut fields = vec![
        ("used_memory", used.to_string()),
        ("used_memory_human", human(used)),
        ("used_memory_peak", peak.to_string()),
        ("used_memory_peak_human", human(peak)),
        ("used_memory_peak_perc", format!("{:.2}%", memory.percent_of_peak())),
        ("used_memory_scripts_eval", scripts.to_string()),
        ("used_memory_functions", functions.to_string()),
        ("used_memory_scripts", (scripts + functions).to_string()),
        ("used_memory_scripts_human", human(scripts + functions)),
        ("number_of_cached_scripts", shards.most("number_of_cached_scripts").to_string()),
        ("number_of_functions", shards.most("number_of_functions").to_string()),
        ("number_of_libraries", shards.most("number_of_libraries").to_string()),
        ("maxmemory_human", human(max)),
        ("maxmemory", max.to_string()),
        ("maxmemory_policy", base.settings.maxmemory_policy.name().to_owned()),
        ("mem_not_counted_for_evict", shards.sum("uncounted_memory").to_string()),
        ("mem_clients_normal", stats.clients_bytes.to_string()),
        ("mem_allocator", "libc".to_owned()),
    ];
    if let Some((resident, (ratio, bytes))) = resident.zip(memory.fragmentation()) {
        fields.extend([
            ("used_memory_rss", resident.to_string()),
            ("used_memory_rss_human", human(resident)),
            ("mem_fragmentation_ratio", format!("{ratio:.2}")),
            ("mem_fragmentation_bytes", bytes.to_string()),
        ]);
    }
    lines(&fields)
}

pub(super) fn memory_stats(stats: &Stats, shards: &ShardNumbers, resp3: bool, out: &mut BytesMut) {
    let (memory, keys) = (Memory::of(shards), shards.sum("keys"));
    let mut integers = vec![
        ("peak.allocated", memory.peak as i64),
        ("total.allocated", memory.used as i64),
        ("clients.normal", stats.clients_bytes as i64),
        ("lua.caches", memory.scripts as i64),
        ("functions.caches", memory.functions as i64),
        ("keys.count", keys as i64),
        ("keys.bytes-per-key", memory.used.checked_div(keys).unwrap_or(0) as i64),
    ];
    let mut doubles = vec![("peak.percentage", memory.percent_of_peak())];
    if let Some((ratio, bytes)) = memory.fragmentation() {
        integers.push(("fragmentation.bytes", bytes));
        doubles.push(("fragmentation", ratio));
    }
    encode::map(out, integers.len() + doubles.len(), resp3);
    for (name, value) in integers {
        encode::bulk(out, name.as_bytes());
        encode::integer(out, value);
    }
    for (name, value) in doubles {
        encode::bulk(out, name.as_bytes());
        encode::double(out, value, resp3);
    }
}
