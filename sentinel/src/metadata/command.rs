//! Entries of the sentinels' log, which `sentinel/proto/log.proto` describes.

pub use super::stored::advance_instance::Step as InstanceStep;
pub use super::stored::log_record::Command;
pub use super::stored::{
    AddReserve, AdvanceInstance, AmendFailover, ChangeUsers, CreateInstance, CreateShards,
    DeleteInstance, DropReserve, Found, GiveUpPlace, GoOnAlone, LeaderIs, LogRecord, OfInstance,
    PlacedShard, PrimaryIs, PromoteReplica, RecordEvent, RecordFailover, RecoverShard,
    RefoundShard, RegisterNode, RegisterProxy, ReleaseReplica, RemoveNode, ReplaceReplica,
    RetireProxy, ReturnPlace, SetClock, SetDuty, SetHealth, SetLevel, SetPlan, SetSettings,
    TakePlace,
};
use holdfast_proto::ids::InstanceId;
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
    /// The same change of this instance.
    #[must_use]
    pub fn of_instance(self, InstanceId(instance): InstanceId) -> Self {
        if instance == InstanceId::DEFAULT.0 {
            return self;
        }
        let record = Some(Box::new(LogRecord { command: Some(self), ..Default::default() }));
        Self::OfInstance(Box::new(OfInstance { instance, record }))
    }

    /// What [`Self::of_instance`] was made of.
    pub fn scoped(&self) -> Option<(InstanceId, &Self)> {
        let Self::OfInstance(scoped) = self else { return None };
        Some((InstanceId(scoped.instance), scoped.record.as_ref()?.command.as_ref()?))
    }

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
