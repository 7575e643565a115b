//! What a request is about, and whether its caller may touch that. `?instance=NAME` is read here and nowhere else.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::middleware::Next;
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::v1::{AccessReply, ClusterSpec, StatusReply};
use tokio::time::timeout;

use super::admission::Caller;
use super::answer::{Answer, Problem};
use super::query::parameter;
use super::shared::{CATCH_UP_MAX, Shared};
use crate::raft::group::Published;

/// What a route is about.
#[derive(Clone, Copy)]
pub(super) enum About {
    /// The one that the request names, or else `default`.
    Instance,
    /// Nodes, operators, and which instances there are. Closed to operators who are limited to instances.
    Installation,
    /// What the caller may use. The handler leaves out all other instances.
    Caller,
}

/// What one request works with.
pub(super) struct Desk {
    pub(super) shared: Arc<Shared>,
    pub(super) caller: Caller,
    /// `default`, unless the route is about an instance.
    pub(super) instance: InstanceId,
    pub(super) name: String,
    /// Acts for the caller, on that instance.
    pub(super) sentinels: SentinelClient,
}

/// Handlers find the [`Desk`] in the request.
pub(super) async fn prepare(
    State((shared, about)): State<(Arc<Shared>, About)>,
    Extension(caller): Extension<Caller>,
    mut request: Request,
    next: Next,
) -> Answer {
    let desk = match about {
        About::Instance => {
            let name = parameter(request.uri().query(), "instance");
            let name = name.as_deref().unwrap_or(DEFAULT_NAME).to_owned();
            Desk::of_instance(shared, caller, name).await?
        }
        About::Installation => {
            caller.check_unlimited("change nodes, operators or instances, nor see operators")?;
            Desk::new(shared, caller, InstanceId::DEFAULT, DEFAULT_NAME.to_owned())
        }
        About::Caller => Desk::new(shared, caller, InstanceId::DEFAULT, DEFAULT_NAME.to_owned()),
    };
    request.extensions_mut().insert(Arc::new(desk));
    Ok(next.run(request).await)
}

impl Desk {
    fn new(shared: Arc<Shared>, caller: Caller, instance: InstanceId, name: String) -> Self {
        let sentinels = shared.sentinels.acting_for(&caller.name).for_instance_id(instance);
        Self { shared, caller, instance, name, sentinels }
    }

    pub(super) async fn of_instance(
        shared: Arc<Shared>,
        caller: Caller,
        name: String,
    ) -> Result<Self, Problem> {
        let known = || shared.installation().instance_named(&name);
        // It may have just been created at another sentinel. Those of a limited operator are older than that operator.
        if known().is_none() && !caller.is_limited() {
            shared.catch_up(&shared.sentinels).await?;
        }
        let id = known();
        // A limited operator does not learn which other names exist.
        if !id.is_some_and(|id| caller.may_use(id)) {
            caller.check_unlimited(&format!("use '{name}'"))?;
        }
        let unknown = || Problem::not_found(format!("there is no instance '{name}'"));
        let id = id.ok_or_else(unknown)?;
        Ok(Self::new(shared, caller, id, name))
    }

    /// The instance's name, for proxies and nodes. It may have passed to a new instance that this sentinel does not know yet,
    /// so for a limited operator the leader has to confirm that the old one exists.
    pub(super) async fn confirmed_name(&self) -> Result<&str, Problem> {
        let is_sure = self.instance == InstanceId::DEFAULT || !self.caller.is_limited();
        if is_sure || self.sentinels.status().await?.sentinel_leader != 0 {
            return Ok(&self.name);
        }
        Err(Problem::unavailable(
            "the sentinels have no leader to confirm that the instance is yours",
        ))
    }

    /// The instance's view of what this sentinel has; empty once it is deleted.
    pub(super) fn published(&self) -> Published {
        self.shared.group.published().view(self.instance).unwrap_or_default()
    }

    /// As this sentinel has it, which is the newest but for some milliseconds.
    pub(super) fn spec(&self) -> ClusterSpec {
        self.shared.installation().spec_of(self.instance).cloned().unwrap_or_default()
    }

    /// The leader's status of the instance, once this sentinel knows all that is in it.
    pub(super) async fn catch_up(&self) -> Result<StatusReply, Problem> {
        self.shared.catch_up(&self.sentinels).await
    }

    /// Operators, credentials and groups, which can be of megabytes. One at a time: the leader makes the answers for all sentinels.
    pub(super) async fn access(&self) -> Result<AccessReply, Problem> {
        let turn = timeout(CATCH_UP_MAX, self.shared.asking_access.lock()).await;
        let _turn =
            turn.map_err(|_| Problem::unavailable("too many ask for this at once: ask again"))?;
        Ok(self.sentinels.access().await?)
    }

    /// The leader takes the id of any instance's shard.
    pub(super) fn check_shard(&self, shard: u32) -> Result<(), Problem> {
        let installation = self.shared.installation();
        let owner = installation.shard(ShardId(shard)).map(|shard| shard.instance());
        if installation.last_instance_id == 0 || owner == Some(self.instance) {
            return Ok(());
        }
        Err(Problem::not_found(format!("the instance {} has no shard {shard}", self.name)))
    }
}
