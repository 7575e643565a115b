//! Entries of the sentinels' log, which `sentinel/proto/log.proto` describes.

pub use super::stored::log_record::Command;
pub use super::stored::{
    AddReserve, AmendFailover, ChangeUsers, CreateShards, DropReserve, Found, GiveUpPlace,
    GoOnAlone, LeaderIs, LogRecord, PlacedShard, PrimaryIs, PromoteReplica, RecordEvent,
    RecordFailover, RecoverShard, RefoundShard, RegisterNode, RegisterProxy, ReleaseReplica,
    RemoveNode, ReplaceReplica, RetireProxy, ReturnPlace, SetClock, SetDuty, SetHealth, SetLevel,
    SetPlan, SetSettings, TakePlace,
};
use holdfast_proto::v1;

impl RegisterNode {
    pub fn new(node: v1::NodeInfo) -> Self {
        Self { node: Some(node), displaces: true }
    }
}

impl SetHealth {
    /// The reason while a restarted process has registered and answers no heartbeat yet. That is no second crash, and
    /// makes no event.
    pub const STARTING: &str = "it has not answered since it started again";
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
