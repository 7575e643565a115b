//! Entries of the sentinels' log. Tags are part of the disk format: never reuse one.

use holdfast_proto::v1;

/// One entry: who it is about is inside the command, when it was proposed is here.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogRecord {
    /// Proposer's wall clock, ms since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    #[prost(
        oneof = "Command",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 30, 40, 50, 51, 52, 53, 54, 55, 56, 57, 59, 70"
    )]
    pub command: Option<Command>,
    /// The operator whose order it is, for the history.
    #[prost(string, tag = "41")]
    pub author: String,
}

/// Every change of the metadata.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Command {
    /// First of all: identity and specification of the cluster. Once.
    #[prost(message, tag = "2")]
    Found(Found),
    /// A sentinel has become leader of the group.
    #[prost(message, tag = "3")]
    LeaderIs(LeaderIs),
    #[prost(message, tag = "4")]
    RegisterNode(RegisterNode),
    /// Creates all shards on these nodes. Once.
    #[prost(message, tag = "5")]
    CreateShards(CreateShards),
    /// A replica serves as primary; the greatest term wins.
    #[prost(message, tag = "6")]
    PrimaryIs(PrimaryIs),
    #[prost(message, tag = "7")]
    SetHealth(SetHealth),
    #[prost(message, tag = "8")]
    RegisterProxy(RegisterProxy),
    /// Ends a proxy and all its workers, whose ids are never given again.
    #[prost(message, tag = "9")]
    RetireProxy(RetireProxy),
    #[prost(message, tag = "10")]
    SetSettings(SetSettings),
    /// Takes a replica out and puts a learner with a new raft id in its place.
    #[prost(message, tag = "11")]
    ReplaceReplica(ReplaceReplica),
    /// A learner has become a voter of its shard.
    #[prost(message, tag = "12")]
    PromoteReplica(PromoteReplica),
    /// Adds a failover and its figures to the history.
    #[prost(message, tag = "13")]
    RecordFailover(RecordFailover),
    /// What proxies saw of a failover in the history.
    #[prost(message, tag = "14")]
    AmendFailover(AmendFailover),
    #[prost(message, tag = "15")]
    RecordEvent(RecordEvent),
    /// Changes ACL users that are as expected.
    #[prost(message, tag = "16")]
    ChangeUsers(ChangeUsers),
    /// A node's clock stopped or began to agree with the majority's.
    #[prost(message, tag = "17")]
    SetClock(SetClock),
    /// What enters the shards' logs is applied as this behaviour level says.
    #[prost(message, tag = "18")]
    SetLevel(SetLevel),
    /// A majority of a shard lost power before everything was synced: it goes on from the best log.
    #[prost(message, tag = "19")]
    RecoverShard(RecoverShard),
    /// A majority of a shard is gone for good: an operator has it founded anew from one replica.
    #[prost(message, tag = "20")]
    RefoundShard(RefoundShard),
    /// A node will not come back: its copies are made anew elsewhere. One that has none is forgotten.
    #[prost(message, tag = "21")]
    RemoveNode(RemoveNode),
    /// All sentinels have lost their data, or the latest: they go on from a node's topology, if that is later.
    #[prost(message, tag = "22")]
    Recall(Box<v1::Topology>),
    /// A backup begins, comes on or ends.
    #[prost(message, tag = "30")]
    Backup(super::backups::BackupChange),
    /// Somebody gets in, or does not any more.
    #[prost(message, tag = "40")]
    ChangeAccess(v1::AccessChange),
    /// Makes a copy beside the others.
    #[prost(message, tag = "50")]
    AddReserve(AddReserve),
    #[prost(message, tag = "51")]
    DropReserve(DropReserve),
    /// A reserve that has caught up is to vote: instead of another replica, or besides all.
    #[prost(message, tag = "52")]
    TakePlace(TakePlace),
    /// A copy too many goes.
    #[prost(message, tag = "53")]
    GiveUpPlace(GiveUpPlace),
    /// The group has let a leaving replica go.
    #[prost(message, tag = "54")]
    ReleaseReplica(ReleaseReplica),
    #[prost(message, tag = "55")]
    SetDuty(SetDuty),
    /// How many copies each shard is to have, and when writes reach the disk.
    #[prost(message, tag = "56")]
    SetPlan(SetPlan),
    /// Of two copies one goes on, and the other learns again.
    #[prost(message, tag = "57")]
    GoOnAlone(GoOnAlone),
    /// A copy that was to leave stays, and its heir leaves instead.
    #[prost(message, tag = "59")]
    ReturnPlace(ReturnPlace),
    /// Shards come and go, and slots move.
    #[prost(message, tag = "70")]
    Reshard(super::resharding::ReshardChange),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Found {
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster_id: bytes::Bytes,
    #[prost(message, optional, tag = "2")]
    pub spec: Option<v1::ClusterSpec>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaderIs {
    #[prost(uint64, tag = "1")]
    pub sentinel: u64,
    /// Addresses of the whole group as the new leader has them configured.
    #[prost(message, repeated, tag = "2")]
    pub sentinels: Vec<v1::SentinelInfo>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterNode {
    /// id 0: a new node, unless the instance is known.
    #[prost(message, optional, tag = "1")]
    pub node: Option<v1::NodeInfo>,
    /// If it is known and moves to the address of another node, that one is away and not gone.
    #[prost(bool, tag = "2")]
    pub displaces: bool,
}

impl RegisterNode {
    pub fn new(node: v1::NodeInfo) -> Self {
        Self { node: Some(node), displaces: true }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct CreateShards {
    /// One per shard, in the order of shard ids from 1.
    #[prost(message, repeated, tag = "1")]
    pub shards: Vec<PlacedShard>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PlacedShard {
    /// Distinct nodes; the first one is preferred as primary.
    #[prost(uint64, repeated, tag = "1")]
    pub nodes: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PrimaryIs {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub node: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetHealth {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(enumeration = "v1::NodeHealth", tag = "2")]
    pub health: i32,
    /// The incarnation that the verdict is about; a later one makes "down" stale.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    #[prost(string, tag = "4")]
    pub reason: String,
}

impl SetHealth {
    /// The reason while a restarted process has registered and answers no heartbeat yet. That is no second crash, and
    /// makes no event.
    pub const STARTING: &str = "it has not answered since it started again";
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetClock {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// 0: it agrees.
    #[prost(sint64, tag = "2")]
    pub ahead_ms: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetLevel {
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterProxy {
    #[prost(string, tag = "1")]
    pub client_addr: String,
    #[prost(string, tag = "2")]
    pub admin_addr: String,
    #[prost(uint32, tag = "3")]
    pub workers: u32,
    /// 0: a new one.
    #[prost(uint64, tag = "4")]
    pub proxy: u64,
    /// Ids that its workers go on with.
    #[prost(uint64, repeated, tag = "5")]
    pub keeps: Vec<u64>,
    /// What it speaks at `client_addr`.
    #[prost(bool, tag = "6")]
    pub tls: bool,
    /// The new ids are higher than this one.
    #[prost(uint64, tag = "7")]
    pub floor: u64,
    /// A known proxy is at `admin_addr` from now on.
    #[prost(bool, tag = "8")]
    pub has_moved: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RetireProxy {
    #[prost(uint64, tag = "1")]
    pub proxy: u64,
    #[prost(string, tag = "2")]
    pub reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetSettings {
    #[prost(btree_map = "string, string", tag = "1")]
    pub settings: std::collections::BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplaceReplica {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub old_raft_id: u64,
    /// Where the new replica lives; may be the node of the old one.
    #[prost(uint64, tag = "4")]
    pub node: u64,
    #[prost(string, tag = "5")]
    pub reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PromoteReplica {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordFailover {
    #[prost(message, optional, tag = "1")]
    pub report: Option<v1::FailoverReport>,
    /// Wall clock when the old primary was last seen alive: what the report's times count from.
    #[prost(uint64, tag = "2")]
    pub last_alive_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct AmendFailover {
    #[prost(message, optional, tag = "1")]
    pub seen: Option<v1::ProxyFailoverReport>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordEvent {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(uint32, tag = "2")]
    pub shard: u32,
    #[prost(uint64, tag = "3")]
    pub node: u64,
    #[prost(string, tag = "4")]
    pub text: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RecoverShard {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    /// Raft ids of those that take part.
    #[prost(uint64, repeated, tag = "3")]
    pub participants: Vec<u64>,
    /// The end of the best log among theirs.
    #[prost(uint64, tag = "4")]
    pub floor_term: u64,
    #[prost(uint64, tag = "5")]
    pub floor_index: u64,
    /// Cluster time of its last entry; 0: not known.
    #[prost(uint64, tag = "6")]
    pub last_entry_ms: u64,
    /// Something may have been committed under the last recovery: who was left out of it stays out.
    #[prost(bool, tag = "7")]
    pub begun: bool,
    /// Whatever was acknowledged is on a machine that kept its power.
    #[prost(bool, tag = "8")]
    pub lossless: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RemoveNode {
    #[prost(uint64, tag = "1")]
    pub node: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RefoundShard {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    /// The copy that the shard goes on from; one without raft id is made of the backups, on that node.
    #[prost(message, optional, tag = "3")]
    pub from: Option<v1::ShardCopy>,
    /// The last term that the shard is known to have reached.
    #[prost(uint64, tag = "4")]
    pub term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeUsers {
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<v1::UserChange>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct AddReserve {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub node: u64,
    #[prost(string, tag = "4")]
    pub reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DropReserve {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
    #[prost(string, tag = "4")]
    pub reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TakePlace {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    /// The reserve.
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
    /// Whose place it takes; 0: a new one.
    #[prost(uint64, tag = "4")]
    pub old_raft_id: u64,
    #[prost(string, tag = "5")]
    pub reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GiveUpPlace {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReturnPlace {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    /// The heir; if there is none, a voter that leaves instead.
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReleaseReplica {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetDuty {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(enumeration = "v1::NodeDuty", tag = "2")]
    pub duty: i32,
    /// Only while the node runs this one; 0: whichever.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
}

/// What is 0 stays as it is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetPlan {
    #[prost(uint32, tag = "1")]
    pub copies: u32,
    #[prost(enumeration = "v1::PersistenceMode", tag = "2")]
    pub persistence: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GoOnAlone {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, tag = "2")]
    pub expected_epoch: u64,
    /// The one that goes on.
    #[prost(uint64, tag = "3")]
    pub raft_id: u64,
    /// The other one has nothing that it could go on from.
    #[prost(bool, tag = "4")]
    pub data_lost: bool,
}

impl Command {
    /// Whether it can give users many more rules. A rotation adds one, and must always be possible.
    pub fn adds_rules(&self) -> bool {
        match self {
            Self::ChangeUsers(change) => change.changes.iter().any(|user| !user.rules.is_empty()),
            Self::ChangeAccess(change) => {
                matches!(change.step, Some(v1::access_change::Step::ChangeGroup(_)))
            }
            _ => false,
        }
    }
}
