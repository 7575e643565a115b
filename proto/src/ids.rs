//! Newtypes for everything that would otherwise be "some integer". `{}` shows one with its prefix (`n2`), `{:#}` the
//! number alone, for sentences ("node 2").

use crate::v1;
use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $repr:ty, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $repr);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{}", if f.alternate() { "" } else { $prefix }, self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id!(
    /// A storage node process, named by the sentinel group when it first registers; 0 is nobody.
    NodeId,
    u64,
    "n"
);
id!(
    /// One of the caches of an installation; 0 is `default`.
    InstanceId,
    u32,
    "instance "
);
id!(
    /// A sentinel, as the configuration of all sentinels numbers it.
    SentinelId,
    u64,
    "sentinel "
);
id!(
    /// A proxy process, named by the sentinel group when it registers.
    ProxyId,
    u64,
    "proxy "
);
id!(
    /// One Raft group and the slots it owns. The sentinels' own metadata group is [`ShardId::METADATA`].
    ShardId,
    u32,
    "s"
);
id!(
    /// One member of one Raft group. Never reused, not even after its disk was lost.
    RaftId,
    u64,
    "r"
);
id!(
    /// One proxy worker (a thread of a proxy process). Its [number](WorkerId::number) is given by the
    /// sentinel group at start; 0 is the shard itself (commands that the primary puts into the log on its own).
    WorkerId,
    u64,
    "w"
);
id!(
    /// A Raft term.
    Term,
    u64,
    "t"
);
id!(
    /// A position in a Raft log; 0 is "before the first entry".
    LogIndex,
    u64,
    "i"
);
id!(
    /// Version of the cluster's metadata value; grows by one with each applied change.
    MetaVersion,
    u64,
    "v"
);

impl ShardId {
    /// The Raft group of the sentinels. Data shards count from 1.
    pub const METADATA: Self = Self(0);
}

impl WorkerId {
    /// The author of commands that a primary proposes by itself (expiry, unblocking, retirement).
    pub const SHARD: Self = Self(0);
    /// The sentinels' numbers stay within these bits.
    const NUMBER_BITS: u32 = 40;

    /// The same number under a nonce made of `random`, which is never 0.
    ///
    /// Sentinels restored from old data directories can give a number again. Under the bare number its second holder would find
    /// the lanes of the first, and be given cached replies instead of having its writes executed.
    pub const fn with_nonce(self, random: u64) -> Self {
        let nonce = 1 + random % (u64::MAX >> Self::NUMBER_BITS);
        Self(self.number().0 | nonce << Self::NUMBER_BITS)
    }

    /// Without its nonce: what the sentinels give and retire.
    pub const fn number(self) -> Self {
        Self(self.0 & ((1 << Self::NUMBER_BITS) - 1))
    }
}

/// Protocol buffers know only integers: this gives the ids in a message their types.
macro_rules! typed_fields {
    ($($message:ident { $($field:ident: $id:ident),* })*) => {$(
        impl v1::$message {$(
            #[doc = concat!("The field of this name as a [`", stringify!($id), "`].")]
            pub fn $field(&self) -> $id {
                $id(self.$field)
            }
        )*}
    )*};
}

typed_fields! {
    NodeInfo { id: NodeId }
    ShardInfo { id: ShardId, primary_node: NodeId, instance: InstanceId }
    Instance { id: InstanceId }
    ClusterSpec { instance: InstanceId }
    ReplicaInfo { raft_id: RaftId, node: NodeId }
    ReplicaStatus { shard: ShardId, raft_id: RaftId, leader_raft_id: RaftId }
    HeartbeatReply { node: NodeId }
    SentinelInfo { id: SentinelId }
    ProxyInfo { id: ProxyId }
    SlotTransfer { from: ShardId, to: ShardId }
}
