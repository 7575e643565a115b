//! Steps of moves are taken only as far as this node's own topology knows of them.
//!
//! Shards act on a move for good. If they did so ahead of every topology that outlasts the sentinels' folders, sentinels
//! that are put back could never learn of it; nor could those of a cluster whose copy has given the order.

use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch::Receiver;

/// A topology is mostly there before the order. Slots may be frozen meanwhile.
const PATIENCE: Duration = Duration::from_millis(500);

/// How a topology stands to the one by which a step was ordered.
fn compare(topology: &v1::Topology, shard: u32, step: &v1::MoveStep) -> Ordering {
    let epoch = topology.shards.iter().find(|it| it.id == shard).map(|it| it.slots_epoch);
    let knows_move = topology.last_move_id.min(step.id).cmp(&step.id);
    epoch.cmp(&Some(step.slots_epoch)).then(knows_move)
}

/// Waits until a step may be taken; the error says why it may not. `heard`: the newest topology, `kept`: the one on
/// the disk. `is_open`: the replica has frozen or staged slots.
pub(crate) async fn admit(
    (heard, kept): (&Receiver<Arc<v1::Topology>>, &Receiver<Arc<v1::Topology>>),
    shard: u32,
    step: &v1::MoveStep,
    is_open: impl FnOnce() -> bool,
) -> Result<(), &'static str> {
    let settles = match step.action {
        Some(Action::Weigh(_)) => return Ok(()),
        Some(Action::Settle(_)) => true,
        _ => false,
    };
    let mut awaited = if settles { kept } else { heard }.clone();
    let is_there = awaited.wait_for(|topology| compare(topology, shard, step).is_ge());
    let _ = tokio::time::timeout(PATIENCE, is_there).await;
    let known = compare(&heard.borrow(), shard, step);
    match known {
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err("its node knows of a later move than the sentinel"),
        // Clients wait for that, also if the node is cut off from the sentinel that it follows.
        Ordering::Less if settles && is_open() => Ok(()),
        Ordering::Less => Err("its node has not heard of this move from its sentinels"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::watch::channel;

    fn topology(last_move_id: u64, slots_epoch: u64) -> Arc<v1::Topology> {
        let shards = vec![v1::ShardInfo { id: 1, slots_epoch, ..Default::default() }];
        Arc::new(v1::Topology { last_move_id, shards, ..Default::default() })
    }

    fn step(slots_epoch: u64, action: Action) -> v1::MoveStep {
        v1::MoveStep { id: 5, slots_epoch, action: Some(action), ..Default::default() }
    }

    #[tokio::test]
    async fn a_move_is_settled_when_the_disk_knows_of_it() {
        let ((_hear, heard), (keep, kept)) = (channel(topology(5, 5)), channel(topology(5, 3)));
        let commit = step(5, Action::Settle(Default::default()));
        let mut admitted = std::pin::pin!(admit((&heard, &kept), 1, &commit, || true));
        tokio::select! {
            biased;
            _ = &mut admitted => panic!("too early"),
            () = std::future::ready(()) => {}
        }
        keep.send_replace(topology(5, 5));
        assert_eq!(admitted.await, Ok(()));
    }

    #[tokio::test]
    async fn sentinels_with_another_history_move_nothing() {
        let (freeze, abort) = (
            step(3, Action::Freeze(Default::default())),
            step(3, Action::Settle(Default::default())),
        );
        for (known, step, is_open, expected) in [
            ((5, 3), &freeze, false, true),
            ((6, 3), &abort, true, true),
            ((4, 3), &freeze, true, false),
            ((4, 3), &abort, false, false),
            ((4, 3), &abort, true, true),
            ((5, 5), &abort, true, false),
        ] {
            let (_hear, heard) = channel(topology(known.0, known.1));
            let admitted = admit((&heard, &heard), 1, step, || is_open).await;
            assert_eq!(admitted.is_ok(), expected, "{known:?} {step:?}");
        }
    }
}
