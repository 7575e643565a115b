//! The consensus loops of a node, and the way to each. A shard belongs to one loop for as long as the process lives, so
//! all that is sent about it keeps its order. Loops share the log, the connections and the clock.

use crate::shared::messages::ToConsensus;
use holdfast_platform::sync::Mailbox;
use holdfast_platform::sync::Turns;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use std::sync::Arc;

/// As many as [`Told`] has bits, and as a cluster has shards.
pub(crate) const LOOPS_MAX: usize = 64;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Loops(Arc<[Loop]>);

pub(crate) struct Loop {
    pub(crate) inbox: Mailbox<ToConsensus>,
    pub(crate) turns: Turns<ToConsensus>,
}

/// The loops that were sent something quietly.
#[derive(Clone, Copy, Default)]
pub(crate) struct Told(u64);

impl Loops {
    pub(crate) fn new(count: usize) -> Self {
        assert!((1..=LOOPS_MAX).contains(&count), "the configuration was checked");
        let inboxes = (0..count).map(|_| Mailbox::new());
        Self(inboxes.map(|inbox| Loop { turns: Turns::new(inbox.clone()), inbox }).collect())
    }

    pub(crate) fn all(&self) -> &[Loop] {
        &self.0
    }

    /// By Fibonacci hashing, which spreads a row of numbers evenly, and also every third or fourth of them: primaries
    /// are dealt to the nodes in turn, so that by a remainder all of a node's could be on one loop.
    pub(crate) fn index_of(&self, shard: ShardId) -> usize {
        let fraction = u64::from(shard.0.wrapping_mul(0x9e37_79b9));
        ((fraction * self.0.len() as u64) >> 32) as usize
    }

    /// To the loops that it concerns.
    pub(crate) fn send(&self, input: ToConsensus) {
        self.route(input, |index, input| self.0[index].inbox.send(input));
    }

    /// The same without waking them: they find it with their next turn, which [`Loops::help`] sees to.
    pub(crate) fn send_quietly(&self, input: ToConsensus, told: &mut Told) {
        self.route(input, |index, input| {
            self.0[index].inbox.send_quietly(input);
            told.0 |= 1 << index;
        });
    }

    /// Takes the turn of one of them on this thread. The others have their own threads, and work meanwhile.
    pub(crate) fn help(&self, told: Told) {
        let mut told = (0..self.0.len()).filter(|index| told.0 >> index & 1 == 1);
        let Some(first) = told.next() else { return };
        told.for_each(|index| self.0[index].inbox.call());
        self.0[first].turns.help();
    }

    fn route(&self, input: ToConsensus, mut put: impl FnMut(usize, ToConsensus)) {
        let mut to_all = |make: &dyn Fn() -> ToConsensus| {
            (0..self.0.len()).for_each(|index| put(index, make()));
        };
        let index = match input {
            _ if self.0.len() == 1 => 0,
            ToConsensus::Stop => return to_all(&|| ToConsensus::Stop),
            ToConsensus::Unreachable(node) => return to_all(&|| ToConsensus::Unreachable(node)),
            ToConsensus::Topology(topology) => {
                return to_all(&|| ToConsensus::Topology(Arc::clone(&topology)));
            }
            ToConsensus::Peer(messages) => return self.deal(messages, put),
            // Any loop passes it on.
            ToConsensus::Tell(_) => 0,
            ToConsensus::Writes(_, ref chunk) => self.index_of(chunk.shard),
            ToConsensus::Open(ref parts) => self.index_of(parts.handle.shared.shard),
            ToConsensus::Internal { shard, .. }
            | ToConsensus::Executed { shard, .. }
            | ToConsensus::Repair { shard, .. }
            | ToConsensus::ReadIndex { shard, .. }
            | ToConsensus::Progress { shard, .. }
            | ToConsensus::Applied { shard, .. }
            | ToConsensus::Persisted { shard, .. }
            | ToConsensus::Close { shard, .. }
            | ToConsensus::CheckpointTaken { shard, .. }
            | ToConsensus::Fetched { shard, .. }
            | ToConsensus::FetchFailed { shard, .. }
            | ToConsensus::Order { shard, .. } => self.index_of(shard),
        };
        put(index, input);
    }

    /// Each loop gets the messages of its shards, in their order.
    fn deal(
        &self,
        mut messages: Vec<(ShardId, v1::RaftMessage)>,
        mut put: impl FnMut(usize, ToConsensus),
    ) {
        while let Some(index) = messages.first().map(|(shard, _)| self.index_of(*shard)) {
            let own = messages.extract_if(.., |(shard, _)| self.index_of(*shard) == index);
            put(index, ToConsensus::Peer(own.collect()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::ids::NodeId;

    fn taken(loops: &Loops) -> Vec<Vec<String>> {
        let describe = |input| match input {
            ToConsensus::Peer(messages) => {
                let places = messages.iter().map(|(shard, message)| (shard.0, message.index));
                format!("{:?}", places.collect::<Vec<_>>())
            }
            ToConsensus::Persisted { number, .. } => format!("persisted {number}"),
            _ => "for all".to_owned(),
        };
        let take = |one: &Loop| {
            let mut inputs = Vec::new();
            one.inbox.take(&mut inputs);
            inputs.into_iter().map(describe).collect()
        };
        loops.all().iter().map(take).collect()
    }

    #[test]
    fn a_loop_gets_what_concerns_its_shards_in_order() {
        let (loops, mut told) = (Loops::new(3), Told::default());
        let message =
            |(shard, index)| (ShardId(shard), v1::RaftMessage { index, ..Default::default() });
        let messages = [(1, 10), (3, 30), (4, 40), (1, 11)].map(message).into();
        loops.send_quietly(ToConsensus::Peer(messages), &mut told);
        loops.send(ToConsensus::Persisted { shard: ShardId(3), number: 7 });
        loops.send(ToConsensus::Unreachable(NodeId(1)));
        let expected = [
            vec!["for all"],
            vec!["[(1, 10), (4, 40), (1, 11)]", "for all"],
            vec!["[(3, 30)]", "persisted 7", "for all"],
        ];
        assert_eq!(taken(&loops), expected);
        assert_eq!(told.0, 0b110);
    }

    #[test]
    fn every_loop_gets_some_of_the_shards_that_a_node_leads() {
        for count in 2..=4 {
            let loops = Loops::new(count);
            for nodes in 1..=5 {
                let led = (1..=64).step_by(nodes).map(|shard| loops.index_of(ShardId(shard)));
                let used: std::collections::BTreeSet<usize> = led.collect();
                assert_eq!(used.len(), count, "{nodes} nodes");
            }
        }
    }
}
