//! Before a copy is given up, those that are to stay show that they can still store.
//!
//! A disk that hangs, or a node that has gone silent, looks well for some seconds. If a healthy copy goes meanwhile, the rest may be no
//! majority, and could not even take it back. So the primary writes an entry, and they have to apply it.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;

use super::observer::NodeOrder;
use super::view::ClusterView;

/// An earlier build does not know the order. After so many in a row without an answer it is done without.
const UNANSWERED_MAX: u32 = 8;
/// An answer to an older call says too little about the present.
const VALID_FOR: Duration = Duration::from_secs(20);

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub struct RollCalls {
    calls: BTreeMap<ShardId, Call>,
    orders: Vec<NodeOrder>,
}

#[derive(Debug)]
struct Call {
    /// The shard's epoch, and who is to go.
    occasion: (u64, RaftId),
    since: Duration,
    /// Where the primary's log ended then.
    end: u64,
    unanswered: u32,
}

impl RollCalls {
    /// Whether so many of the copies besides `leaver` have answered. It begins a call if there is none.
    pub fn is_answered(
        &mut self,
        now: Duration,
        view: &ClusterView,
        shard: &v1::ShardInfo,
        leaver: RaftId,
        needed: usize,
    ) -> bool {
        let Some((node, primary)) = view.leading(shard.id()) else { return false };
        let occasion = (shard.epoch, leaver);
        self.calls.retain(|id, call| {
            now < call.since + VALID_FOR && (*id != shard.id() || call.occasion == occasion)
        });
        let begun = Call { occasion, since: now, end: primary.last_index, unanswered: 0 };
        let call = self.calls.entry(shard.id()).or_insert(begun);
        if primary.last_index <= call.end {
            self.orders.push(order(node, shard.id()));
            return call.unanswered >= UNANSWERED_MAX || bugs::active(Bug::NoRollCall);
        }
        // A replica applies only what its own disk has.
        let answered = view.live_voters(shard).filter(|(replica, status)| {
            replica.raft_id() != leaver && status.applied_index > call.end
        });
        answered.count() >= needed
    }

    /// What came of an order.
    pub fn note_order(&mut self, shard: ShardId, was_answered: bool) {
        if let Some(call) = self.calls.get_mut(&shard) {
            call.unanswered = if was_answered { 0 } else { call.unanswered + 1 };
        }
    }

    /// To the primaries that have to write something.
    pub fn take_orders(&mut self) -> Vec<NodeOrder> {
        std::mem::take(&mut self.orders)
    }
}

fn order(node: NodeId, shard: ShardId) -> NodeOrder {
    NodeOrder { node, shard, order: Order::WriteEmptyEntry(v1::WriteEmptyEntry {}) }
}
