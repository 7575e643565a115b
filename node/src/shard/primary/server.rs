//! What a primary's scripts and transactions are told about its node.

use crate::shard::Executor;
use crate::shard::statistics::slowlog::Entries;
use crate::shared::replica::ShardShared;
use holdfast_engine::{Server, Status};
use holdfast_link::Subscribers;
use holdfast_platform::sync::lock;
use holdfast_proto::command::Edition;
use holdfast_proto::glob::Allowance;
use smallvec::SmallVec;
use std::sync::{Arc, Mutex};

struct Node {
    shard: Arc<ShardShared>,
    edition: Edition,
    status: Status,
    slowlog: Arc<Mutex<Entries>>,
}

impl Executor {
    /// For a new engine, and whenever the settings change or a checkpoint is saved.
    pub(in crate::shard) fn inform_scripts(&mut self) {
        let status = Status {
            last_save_unix_s: self.checkpoint.last_unix_s(),
            replicas_online: 0,
            maxmemory: self.memory.limit.max_bytes(),
            maxmemory_policy: self.settings.maxmemory_policy.name(),
        };
        let shard = Arc::clone(&self.shared);
        let edition = self.settings.compatibility;
        let slowlog = Arc::clone(self.statistics.slowlog.entries());
        self.engine.serve_in(Some(Arc::new(Node { shard, edition, status, slowlog })));
    }
}

impl Node {
    fn subscribers(&self) -> &Subscribers {
        &self.shard.links.subscribers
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
        self.subscribers().pubsub(args, out);
    }

    fn slowlog(&self, args: &[&[u8]], out: &mut Vec<u8>) {
        lock(&self.slowlog).answer(args, out);
    }

    fn edition(&self) -> Edition {
        self.edition
    }

    fn status(&self) -> Status {
        let replicas_online = self.shard.peers.followers().iter().filter(|it| it.online).count();
        Status { replicas_online, ..self.status }
    }
}
