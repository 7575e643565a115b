//! What the cores ask their shell to do.

use crate::metadata::Command;
use holdfast_proto::ids::{NodeId, SentinelId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::time::Duration;

/// What a sentinel wants done.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Tell these sentinels; each answers with its own opinion.
    Share {
        opinion: v1::SentinelOpinion,
        with: Vec<SentinelId>,
    },
    /// Put it into the log. Nobody waits for the outcome: it shows in the metadata.
    Propose(Command),
    /// Tell a node; its answer comes back as an input, within [`NodeOrder::patience`].
    Order(NodeOrder),
    HandedOver {
        ticket: u64,
        result: Result<v1::FailoverReport, String>,
    },
    /// Have another sentinel lead.
    GiveWay,
}

/// What became of an order on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Even if the node has refused it.
    Arrived,
    /// Nothing was heard in time.
    Unanswered,
    /// There was no connection, or one to somebody else.
    Astray,
}

/// An order for the replica of a shard on a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeOrder {
    pub node: NodeId,
    pub shard: ShardId,
    pub order: Order,
}

impl NodeOrder {
    /// How long to wait for an answer.
    pub fn patience(&self) -> Duration {
        match self.order {
            Order::ForgetLeader(_)
            | Order::Campaign(_)
            | Order::SetAside(_)
            | Order::PassOver(_)
            | Order::WriteEmptyEntry(_)
            | Order::VoteFor(_) => Duration::from_millis(200),
            // Raft's own abort timer is much shorter.
            Order::TransferLeader(_) => Duration::from_secs(5),
            // Waits for its commit.
            Order::ChangeMembership(_) => Duration::from_secs(10),
            Order::MoveSlots(v1::MoveStep { patience_s, .. }) => {
                Duration::from_secs(patience_s.into())
            }
        }
    }
}
