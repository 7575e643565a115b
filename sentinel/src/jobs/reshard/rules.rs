//! The moves by which co-location rules change while their keys exist.

use holdfast_proto::migration::SlotSet;
use holdfast_proto::placement::{self, Change, Placement};
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;

use super::weights::is_full_cache;
use crate::health::view::ClusterView;
pub use crate::metadata::rules::present;
use crate::schedule::allocator::size;

pub fn owner(topology: &v1::Topology, slot: Slot) -> Option<&v1::ShardInfo> {
    topology.shards.iter().find(|shard| SlotSet::of(&shard.slots).contains(slot))
}

/// Refuses rules that would bring a shard more bytes than it has room for. They would fill it, and then wait.
pub fn check_room(view: &ClusterView, shard: &v1::ShardInfo, bytes: u64) -> Result<(), String> {
    let divisor = view.topology.spec.as_ref().map_or(1, v1::ClusterSpec::memory_divisor);
    let (share, all) =
        (view.topology.settings().maxmemory / u64::from(divisor), size(view, shard) + bytes);
    if share == 0 || bytes == 0 || all <= share || is_full_cache(view) && bytes <= share {
        return Ok(());
    }
    let (id, all, share) = (shard.id, all.div_ceil(1 << 20), share >> 20);
    Err(format!(
        "with the keys of these rules shard {id} would hold {all} MiB, and its share of maxmemory is {share}"
    ))
}

/// For each rule that changes, one transfer for each range of slots that a shard has. Source and target may be the same.
pub(super) fn transfers(topology: &v1::Topology, wanted: &Placement) -> Vec<v1::SlotTransfer> {
    let shards = &topology.shards;
    let mut ranges: Vec<_> =
        shards.iter().flat_map(|shard| shard.slots.iter().map(|range| (range, shard.id))).collect();
    ranges.sort_by_key(|(range, _)| range.first);
    let (mut rules, mut transfers) = (present(topology), Vec::new());
    while let Some(Change { rule, is_added, left }) = rules.next_change(wanted) {
        let home = owner(topology, rule.slot).map_or(0, |shard| shard.id);
        for &(range, owner) in &ranges {
            let (first, last) = (range.first.max(*left.start()), range.last.min(*left.end()));
            let (from, to) = if is_added { (owner, home) } else { (home, owner) };
            transfers.extend((first <= last).then_some(v1::SlotTransfer {
                from,
                to,
                first,
                last,
                bytes: 0,
            }));
        }
        rules = rules.step(wanted, *left.end());
    }
    transfers
}

/// What is added and dropped, for people.
pub(super) fn describe(old: &Placement, new: &Placement) -> Vec<String> {
    let say =
        |subject: &placement::Subject| match new.rules().iter().find(|it| it.subject == *subject) {
            Some(rule) => {
                format!("the keys of {subject} are kept together, in slot {}", rule.slot.get())
            }
            None => format!("the keys of {subject} are no longer kept together"),
        };
    old.differences(new).into_iter().map(say).collect()
}
