//! Before a copy is given up, those that are to stay show that they can still store.
//!
//! A disk that hangs, or a node that has gone silent, looks well for some seconds. If a healthy copy goes meanwhile, the rest may be no
//! majority, and could not even take it back. So the primary writes an entry, and they have to apply it.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::ids::{RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;

use crate::effect::{Effect, NodeOrder};
use crate::health::view::ClusterView;

/// Those who have answered first may fail while the last one is waited for, so a call that takes longer is repeated. The next one has
/// twice the time: disks may be slow.
const PATIENCE: Duration = Duration::from_millis(1500);
const PATIENCE_MAX: Duration = Duration::from_secs(24);

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub(super) struct RollCalls {
    calls: BTreeMap<ShardId, Call>,
}

#[derive(Debug)]
struct Call {
    /// The shard's epoch, and who is to go.
    occasion: (u64, RaftId),
    since: Duration,
    patience: Duration,
    /// The index of its entry. Others prove nothing: they may be older than the primary's last report makes them seem.
    entry: Option<u64>,
}

impl RollCalls {
    /// Whether so many of the copies besides `leaver` have answered. It begins a call if there is none.
    pub(super) fn is_answered(
        &mut self,
        now: Duration,
        view: &ClusterView,
        shard: &v1::ShardInfo,
        leaver: RaftId,
        needed: usize,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some((primary, _)) = view.leading(shard.id()) else { return false };
        let occasion = (shard.epoch, leaver);
        self.calls.retain(|id, call| {
            now < call.since + 2 * PATIENCE_MAX && (*id != shard.id() || call.occasion == occasion)
        });
        let first = Call { occasion, since: now, patience: PATIENCE, entry: None };
        let call = self.calls.entry(shard.id()).or_insert(first);
        if now > call.since + call.patience && call.entry.take().is_some() {
            call.patience = PATIENCE_MAX.min(2 * call.patience);
        }
        let Some(entry) = call.entry else {
            call.since = now;
            let order = Order::WriteEmptyEntry(v1::WriteEmptyEntry {});
            out.push(Effect::Order(NodeOrder { node: primary, shard: shard.id(), order }));
            return false;
        };
        // A replica applies only what its own disk has.
        let answered = view.live_voters(shard).filter(|(replica, status)| {
            replica.raft_id() != leaver && status.applied_index >= entry
        });
        answered.count() >= needed
    }

    /// What came of an order.
    pub(super) fn hear(&mut self, shard: ShardId, reply: Option<&v1::OrderReply>) {
        let Some(call) = self.calls.get_mut(&shard) else { return };
        let written = reply.filter(|reply| reply.done).and_then(|reply| reply.status.as_ref());
        call.entry = call.entry.max(written.map(|status| status.last_index));
    }
}
