//! What comes of a command.

/// What an accepted command gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Already so: nothing changed.
    Unchanged,
    NodeRegistered {
        id: u64,
    },
    ProxyRegistered {
        id: u64,
        workers: Vec<u64>,
    },
    InstanceCreated {
        id: u32,
    },
    ReplicaAdded {
        raft_id: u64,
    },
}

/// Why a command did nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the cluster is already bootstrapped")]
    AlreadyFounded,
    #[error("the cluster is not bootstrapped yet")]
    NotFounded,
    #[error("the log names another cluster than the configuration")]
    AnotherCluster,
    #[error("the shards exist already")]
    ShardsExist,
    #[error("shard {shard} is at epoch {actual}, the change assumed {expected}")]
    StaleEpoch { shard: u32, expected: u64, actual: u64 },
    #[error("shard {shard} already has a primary of term {actual}, not {given}")]
    StaleTerm { shard: u32, given: u64, actual: u64 },
    #[error("node {node} runs incarnation {actual} by now, not {given}")]
    StaleIncarnation { node: u64, given: u64, actual: u64 },
    #[error("node {node} supports no format version above {known}")]
    UnknownLevel { node: u64, known: u32 },
    #[error("there is no node {0}, or no more: with an empty data directory it would be a new one")]
    UnknownNode(u64),
    #[error("there is no shard {0}")]
    UnknownShard(u32),
    #[error("shard {shard} has no replica {raft_id}")]
    UnknownReplica { shard: u32, raft_id: u64 },
    #[error("the instance has been deleted")]
    UnknownInstance,
    #[error("there is an instance {0} already: choose another name, or `holdfast delete {0}`")]
    InstanceExists(String),
    #[error("there is no proxy {0}")]
    UnknownProxy(u64),
    #[error("there is no failover of shard {shard} to term {term} in the history")]
    UnknownFailover { shard: u32, term: u64 },
    #[error(
        "node {id} is the data directory of instance {known}, not {given}: \
         it was copied, or identity.json belongs to another node"
    )]
    WrongInstance { id: u64, known: String, given: String },
    #[error(
        "DATA-LOSS-POSSIBLE: shard {shard} has {intact} intact replica(s) besides {raft_id} \
         and needs {needed} to go on without losing acknowledged writes"
    )]
    TooFewIntact { shard: u32, raft_id: u64, intact: usize, needed: usize },
    #[error("user '{0}' was changed by somebody else meanwhile")]
    StaleUser(String),
    #[error(
        "users and settings would take {len} bytes together, and the limit is {most}: \
         nothing was changed"
    )]
    SpecTooLong { len: usize, most: usize },
    #[error("there are {1} {0} already")]
    TooMany(&'static str, usize),
    #[error("{0}")]
    Invalid(String),
}

pub(super) type Applied = Result<Outcome, Rejection>;
