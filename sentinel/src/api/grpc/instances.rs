//! Which instance a request is about, and the requests that create and delete instances.

use super::{Service, refusal};
use crate::metadata::command::DeleteInstance;
use crate::metadata::lifecycle::check_new;
use crate::metadata::{Command, Outcome};
use crate::raft::group::Published;
use crate::schedule::instances;
use crate::schedule::model::Model;
use crate::server::instance::Instance;
use holdfast_platform::clock;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::sentinel_client::{INSTALLATION, INSTANCE_HEADER, INSTANCE_ID_MARK};
use holdfast_proto::{parameters, v1};
use std::sync::Arc;
use tonic::{Request, Status};

/// What a request's metadata name.
pub(super) struct Scope(String);

impl Scope {
    pub(super) fn of<T>(request: &Request<T>) -> Self {
        let name = request
            .metadata()
            .get(INSTANCE_HEADER)
            .map(|name| String::from_utf8_lossy(name.as_bytes()));
        Self(name.as_deref().unwrap_or(DEFAULT_NAME).to_owned())
    }

    pub(super) fn is_installation(&self) -> bool {
        self.0 == INSTALLATION
    }

    /// The installation's topology as the request sees it; `None` if its instance does not exist.
    pub(super) fn show(&self, topology: v1::Topology) -> Option<v1::Topology> {
        if self.is_installation() {
            Some(topology)
        } else {
            topology.view(self.instance_in(&topology)?)
        }
    }

    /// For the installation that is `default`.
    fn instance_in(&self, topology: &v1::Topology) -> Option<InstanceId> {
        match self.0.strip_prefix(INSTANCE_ID_MARK) {
            Some(id) => {
                Some(InstanceId(id.parse().ok()?)).filter(|id| topology.uuid_of(*id).is_some())
            }
            None if self.is_installation() => Some(InstanceId::DEFAULT),
            None => topology.instance_named(&self.0),
        }
    }
}

impl Service {
    /// The instance that a request is about. Its secret has been checked.
    pub(super) fn instance(&self, scope: &Scope) -> Result<Arc<Instance>, Status> {
        let (name, id) = (&scope.0, scope.instance_in(&self.sentinel.group.published().topology));
        if let Some(instance) = id.and_then(|id| self.instances.get(id)) {
            return Ok(instance);
        }
        // A follower may not have applied its creation yet.
        self.check_leader()?;
        Err(Status::not_found(format!("there is no instance {name}: `holdfast list` shows them")))
    }

    pub(super) async fn create(
        &self,
        request: v1::CreateInstanceRequest,
    ) -> Result<InstanceId, Status> {
        let _reserving = self.reserving.lock().await;
        self.check_leader()?;
        let Published { topology, metadata, .. } = self.sentinel.group.published();
        let is_repeated =
            |it: &&v1::Instance| (&it.uuid, &it.name) == (&request.uuid, &request.name);
        if let Some(instance) = topology.instances.iter().find(is_repeated) {
            return Ok(instance.id());
        }
        // Its filling has failed before the first answer arrived.
        if let Some(gone) = metadata.deleted().iter().find(|it| it.uuid == request.uuid) {
            return Err(Status::aborted(format!(
                "{} is deleted again. {}",
                gone.name, gone.not_restored
            )));
        }
        check_new(&topology, &request.name, &request.uuid).map_err(|it| refusal(&it))?;
        let (mut view, outdated) = {
            let observer = self.sentinel.observer();
            // A leader that has only begun would take the nodes for down.
            if !observer.has_looked_around() || topology.shards.is_empty() {
                return Err(Status::unavailable("the sentinels have not heard enough nodes yet"));
            }
            (observer.view().clone(), observer.sentinel_without_instances())
        };
        if let Some(outdated) = outdated {
            return Err(Status::aborted(format!(
                "{outdated} knows no instances: upgrade it first"
            )));
        }
        view.adopt(clock::monotonic(), &topology);
        let command = Model::find(&topology, metadata.deleted(), &request)
            .and_then(|model| instances::create(&view, &request, model))
            .map_err(Status::invalid_argument)?;
        match self.propose_for(request.author, Command::CreateInstance(command.into())).await? {
            Outcome::InstanceCreated { id } => Ok(InstanceId(id)),
            _ => Err(Status::internal("the instance got no id")),
        }
    }

    pub(super) async fn delete(&self, request: v1::DeleteInstanceRequest) -> Result<(), Status> {
        if request.uuid == self.sentinel.cluster_id {
            return Err(Status::invalid_argument(
                "the instance `default` cannot be deleted: FLUSHALL empties it",
            ));
        }
        let command = Command::DeleteInstance(DeleteInstance {
            uuid: request.uuid,
            after_backup: request.after_backup,
            undoes_creation: request.undoes_creation,
        });
        self.propose_for(request.author, command).await.map(drop)
    }

    /// Refuses a `maxmemory` among these settings for which the other instances leave no room.
    pub(super) fn check_reservation(
        &self,
        instance: &Instance,
        command: &Command,
    ) -> Result<(), Status> {
        let Command::SetSettings(change) = command else { return Ok(()) };
        // Invalid values are refused when the change is applied.
        let spec = instance.published().topology.spec.clone().unwrap_or_default();
        let checked =
            parameters::check_all(&change.settings, |name| spec.settings.get(name).cloned())
                .unwrap_or_default();
        let Some(bytes) = checked.get("maxmemory").and_then(|bytes| bytes.parse().ok()) else {
            return Ok(());
        };
        let topology = self.sentinel.group.published().topology;
        instances::check_reservation(&topology, instance.id, bytes)
            .map_err(Status::invalid_argument)
    }
}
