//! What a primary's scripts and transactions are told about its node.

use crate::link::subscribers::Subscribers;
use crate::shared::NodeShared;
use holdfast_engine::Server;
use holdfast_proto::glob::Allowance;
use smallvec::SmallVec;
use std::sync::Arc;

pub(in crate::shard) struct Node(pub(in crate::shard) Arc<NodeShared>);

impl Node {
    fn subscribers(&self) -> &Subscribers {
        &self.0.links.subscribers
    }
}

impl Server for Node {
    fn receivers(&self, channel: &[u8], is_sharded: bool, steps: &mut usize) -> u64 {
        let (mut receivers, mut matching) = (SmallVec::new(), Allowance::default());
        // As in the delivery, a request's further messages reach no patterns.
        let allowance = (*steps < Allowance::STEPS_AT_A_STRETCH).then_some(&mut matching);
        self.subscribers().receivers(channel, is_sharded, allowance, &mut receivers);
        *steps += matching.taken();
        receivers.iter().map(|(_, clients)| u64::from(*clients)).sum()
    }

    fn pubsub(&self, args: &[&[u8]], out: &mut Vec<u8>) {
        crate::shard::notifier::pubsub(self.subscribers(), args, out);
    }
}
