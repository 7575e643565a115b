//! `/metrics` for Prometheus. Names are those of redis_exporter where it has one.

use crate::shared::NodeShared;
use crate::shared::replica::ShardShared;
use holdfast_platform::metrics::MetricType::{self, COUNTER, GAUGE};
use holdfast_platform::metrics::Page;
use holdfast_platform::{memory, usage};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1;
use std::fmt::Display;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// What is read of one replica for one metric.
type Reading = fn(&ShardShared) -> u64;

/// Name, type, help and reading of every metric that exists once per replica.
const PER_REPLICA: [(&str, MetricType, &str, Reading); 22] = [
    ("redis_memory_used_bytes", GAUGE, "Memory of the data.", |s| s.data.used_bytes()),
    ("redis_memory_max_bytes", GAUGE, "What the data may take; 0: no limit.", |s| {
        load(&s.counters.memory_max)
    }),
    ("redis_db_keys", GAUGE, "Keys of all databases.", |s| load(&s.data.keys)),
    ("redis_db_keys_expiring", GAUGE, "Keys with a time to live.", |s| load(&s.counters.expires)),
    ("redis_keyspace_hits_total", COUNTER, "Reads that found their key.", |s| {
        load(&s.counters.hits)
    }),
    ("redis_keyspace_misses_total", COUNTER, "Reads that did not.", |s| load(&s.counters.misses)),
    ("redis_expired_keys_total", COUNTER, "Keys deleted at their time.", |s| {
        load(&s.counters.expired)
    }),
    ("redis_evicted_keys_total", COUNTER, "Keys deleted for memory.", |s| {
        load(&s.counters.evicted)
    }),
    ("redis_slowlog_last_id", COUNTER, "Slow commands noted.", |s| load(&s.counters.slow)),
    ("holdfast_records_applied_total", COUNTER, "Records applied.", |s| load(&s.counters.writes)),
    ("holdfast_reads_total", COUNTER, "Reads taken as primary.", |s| load(&s.counters.reads)),
    ("holdfast_batches_applied_total", COUNTER, "Log entries applied.", |s| {
        load(&s.counters.batches)
    }),
    ("holdfast_parked_reads", GAUGE, "Reads that wait for a confirmation or a write.", |s| {
        load(&s.counters.parked)
    }),
    (
        "holdfast_repairs_total",
        COUNTER,
        "Repairs of writes that were executed and never committed.",
        |s| load(&s.counters.repairs),
    ),
    ("holdfast_checkpoints_total", COUNTER, "Checkpoints taken.", |s| {
        load(&s.counters.checkpoints)
    }),
    ("holdfast_checkpoint_log_index", GAUGE, "Index of the latest checkpoint.", |s| {
        load(&s.checkpoints.last_index)
    }),
    ("holdfast_applied_log_index", GAUGE, "Index applied.", |s| s.progress.applied_index().0),
    ("holdfast_commit_log_index", GAUGE, "Index known to be committed.", |s| {
        s.status().commit_index
    }),
    ("holdfast_last_log_index", GAUGE, "Last index in the log.", |s| s.status().last_index),
    ("holdfast_raft_term", GAUGE, "Raft term.", |s| s.role.term().0),
    ("holdfast_primary", GAUGE, "1 while this replica serves as primary.", |s| {
        u64::from(s.role.is_serving())
    }),
    ("holdfast_queued_write_bytes", GAUGE, "Writes not committed yet.", |s| s.requests.reserved()),
];

pub(crate) fn render(node: &NodeShared, topology: &v1::Topology) -> String {
    let mut page = Page::default();
    let shards = node.shards.all();
    let replicas: Vec<_> =
        shards.iter().filter_map(|it| Some((&*it.shared, labels(&it.shared, topology)?))).collect();
    for (name, kind, help, reading) in PER_REPLICA {
        let mut metric = page.metric(name, kind, help);
        for (replica, labels) in &replicas {
            metric.of(labels, reading(replica));
        }
    }
    let followers: Vec<_> =
        replicas.iter().map(|(replica, labels)| (labels, replica.peers.followers())).collect();
    let mut online = page.gauge("redis_connected_slaves", "Other replicas that a primary hears.");
    for (labels, followers) in &followers {
        online.of(labels, followers.iter().filter(|follower| follower.online).count());
    }
    let help = "How long a replica has been behind without progress.";
    let mut lag = page.gauge("redis_connected_slave_lag_seconds", help);
    for (labels, follower) in followers.iter().flat_map(|(l, all)| all.iter().map(move |f| (l, f)))
    {
        let labels = [&labels[..], &[("node", &follower.node.0)]].concat();
        lag.of(&labels, follower.lag.as_secs_f64());
    }
    write_process(&mut page, node);
    page.finish()
}

/// `None`: its instance was deleted.
fn labels<'a>(
    replica: &'a ShardShared,
    topology: &'a v1::Topology,
) -> Option<Vec<(&'static str, &'a dyn Display)>> {
    let shard = ("shard", &replica.shard.0 as &dyn Display);
    match replica.instance {
        InstanceId::DEFAULT => Some(vec![shard]),
        instance => Some(vec![("cache", &topology.instance(instance)?.name), shard]),
    }
}

/// What the node takes on its machine's disks. Reads directories, so it may block.
pub(crate) fn render_footprint(data_dir: &Path) -> String {
    let mut page = Page::default();
    page.gauge("holdfast_disk_used_bytes", "Size of the data directory.")
        .is(usage::disk_bytes(data_dir));
    if let Some(bytes) = memory::swapped() {
        page.gauge("holdfast_swapped_bytes", "Memory of the process that is in swap.").is(bytes);
    }
    page.finish()
}

fn write_process(page: &mut Page, node: &NodeShared) {
    let log = node.log.stats();
    page.process();
    node.mtls.write_expiry(&mut page.certificate_expiry());
    page.gauge("redis_up", "1.").is(1);
    page.gauge("redis_connected_clients", "Links of proxy workers.").is(node.links.count());
    page.counter("holdfast_log_writes_total", "Writes of the log.").is(log.writes());
    page.counter("holdfast_log_written_bytes_total", "Bytes of log entries written.")
        .is(log.bytes());
    page.gauge(
        "holdfast_log_write_seconds",
        "Duration of the latest write of the log, sync included.",
    )
    .is(log.last_write_us() as f64 / 1e6);
    page.counter("holdfast_incarnation", "Starts on this data directory.").is(node.incarnation);
    page.gauge("holdfast_disk_left_bytes", "Free disk space for the data directory.")
        .is(node.room.left());
    let help = "How far this machine's clock is ahead of most of the cluster's.";
    page.gauge("holdfast_clock_ahead_seconds", help).is(node.clock.machine_ahead_ms() as f64 / 1e3);
}

fn load(value: &AtomicU64) -> u64 {
    value.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_are_unique() {
        let mut names: Vec<&str> = PER_REPLICA.iter().map(|metric| metric.0).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), PER_REPLICA.len());
    }
}
