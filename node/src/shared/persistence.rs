//! The persistence modes of the instances, and what they ask of the one log that they share.

use holdfast_consensus::log::policy::{SyncPolicies, SyncPolicy};
use holdfast_proto::v1::{self, PersistenceMode as Mode};
use std::collections::HashMap;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Persistence {
    /// That of `default`.
    pub(crate) usual: Mode,
    /// By instance, where it is another one.
    pub(crate) exceptions: HashMap<u32, i32>,
    pub(crate) policies: SyncPolicies,
}

impl Persistence {
    pub(crate) fn of(topology: &v1::Topology) -> Self {
        let usual = topology.spec.as_ref().map_or_default(v1::ClusterSpec::persistence);
        let (mut exceptions, mut policies) =
            (HashMap::new(), SyncPolicies::from(sync_policy(usual)));
        for shard in &topology.shards {
            let mode =
                topology.spec_of(shard.instance()).map_or(usual, v1::ClusterSpec::persistence);
            if mode != usual {
                exceptions.insert(shard.instance, mode.into());
                policies.exceptions.insert(shard.id(), sync_policy(mode));
            }
        }
        Self { usual, exceptions, policies }
    }
}

fn sync_policy(mode: Mode) -> SyncPolicy {
    match mode {
        Mode::None | Mode::Rdb => SyncPolicy::Os,
        Mode::AofAlways => SyncPolicy::Always,
        Mode::AofEverysec | Mode::Unspecified => SyncPolicy::EverySecond,
    }
}
