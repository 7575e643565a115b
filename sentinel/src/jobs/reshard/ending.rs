//! What the end of a resharding must not cost: it removes the shards without slots, and divides `maxmemory` anew.

use holdfast_proto::v1;

use crate::health::view::ClusterView;

/// What a shard may hold for its clients, which no plan weighs; at most a quarter of the room for keys.
const BESIDE_KEYS_BYTES: u64 = 8 << 20;

/// Without the end of one shard's log, the last minute before the resharding could be restored for none.
pub(super) fn awaits_archive(view: &ClusterView) -> bool {
    let topology = &view.topology;
    // That may be because of a shard that never comes to serve.
    let is_aborted = topology.resharding.as_ref().is_some_and(|job| job.aborted);
    let is_open = |shard: &v1::ShardInfo| {
        view.is_emptied(shard)
            && (!is_aborted || view.serving(shard.id()).is_some())
            && !view.ended_logs.contains(&shard.id())
    };
    topology.has_store()
        && topology.settings().backup_log_interval > 0
        && topology.shards.iter().any(is_open)
}

/// A shard has grown since the plan, and would evict or refuse what the cluster has room for.
pub(super) fn overfull(view: &ClusterView, job: &v1::Resharding) -> Option<String> {
    let (shards, max) = (&view.topology.shards, view.topology.settings().maxmemory);
    let shrinks = job.memory_shares > view.topology.spec.as_ref()?.memory_divisor();
    if let Some(shard) =
        shards.iter().find(|it| !it.slots.is_empty() && view.serving(it.id()).is_none())
        && shrinks
        && max > 0
    {
        return Some(format!("shard {} has no primary", shard.id));
    }
    // A cache that is full gives keys up anyway. One that only the new shards' copies of the scripts fill does not.
    let code =
        |shard: &v1::ShardInfo| view.leading(shard.id()).map_or(0, |(_, leader)| leader.code_bytes);
    let more = job.memory_shares.saturating_sub(view.topology.spec.as_ref()?.memory_divisor());
    let copied: u64 = shards.iter().rev().take(more as usize).map(code).sum();
    if !shrinks || shards.iter().map(|shard| size(view, shard)).sum::<u64>() >= max + copied {
        return None;
    }
    let share = max / u64::from(job.memory_shares);
    let borne = |shard| {
        let room = share.saturating_sub(code(shard));
        share + room / 10 + BESIDE_KEYS_BYTES.min(room / 4)
    };
    let shard = shards.iter().find(|it| size(view, it) > borne(it))?;
    Some(format!(
        "shard {} has outgrown its coming share of maxmemory, {} MiB: `holdfast plan set --memory` raises it, \
         `holdfast shard abort` imposes it",
        shard.id,
        share >> 20
    ))
}

/// By its leader: a replica that is away has given no slots up.
fn size(view: &ClusterView, shard: &v1::ShardInfo) -> u64 {
    view.leading(shard.id()).map_or(0, |(_, leader)| leader.used_memory)
}
