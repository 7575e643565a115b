//! One instance, as its jobs and the requests about it see the sentinel: with its own view, and changes that are its own.

use super::shared::Sentinel;
use crate::health::view::ClusterView;
use crate::jobs::archive::Archivist;
use crate::jobs::backup::Conductor;
use crate::jobs::reshard::drafts::Drafts;
use crate::jobs::reshard::traffic::Traffic;
use crate::metadata::{Command, Metadata};
use crate::raft::group::Published;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::InstanceId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

pub(crate) struct Instance {
    pub(crate) id: InstanceId,
    pub(crate) sentinel: Arc<Sentinel>,
    /// The installation's metadata, and its view of them.
    cached: Mutex<(Weak<Metadata>, Option<Published>)>,
    conductor: Mutex<Conductor>,
    archivist: Mutex<Archivist>,
    drafts: Mutex<Drafts>,
    traffic: Mutex<Traffic>,
}

impl Instance {
    /// Once the instance is deleted, there are no metadata and this sentinel does not lead.
    pub(crate) fn published(&self) -> Published {
        let whole = self.sentinel.group.published();
        let mut cached = lock(&self.cached);
        if cached.0.as_ptr() != Arc::as_ptr(&whole.metadata) {
            *cached = (Arc::downgrade(&whole.metadata), whole.view(self.id));
        }
        cached.1.clone().map_or_default(|it| Published {
            metadata: it.metadata,
            topology: it.topology,
            ..whole
        })
    }

    /// A copy, so that no lock is held with it.
    pub(crate) fn view(&self) -> ClusterView {
        let topology = self.published().topology;
        self.sentinel.observer().view().of_instance(topology)
    }

    /// Proposes a job's change. If that fails, its next step finds the change due again.
    pub(crate) async fn propose(&self, command: Command) {
        if let Err(error) = self.sentinel.group.propose(command.of_instance(self.id)).await {
            tracing::info!(instance = self.id.0, %error, "change not made");
        }
    }

    /// Of the backup under way.
    pub(crate) fn conductor(&self) -> MutexGuard<'_, Conductor> {
        lock(&self.conductor)
    }

    /// Of the logs' archive. Never to be locked before the observer.
    pub(crate) fn archivist(&self) -> MutexGuard<'_, Archivist> {
        lock(&self.archivist)
    }

    pub(crate) fn drafts(&self) -> MutexGuard<'_, Drafts> {
        lock(&self.drafts)
    }

    pub(crate) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }
}

/// Those of one sentinel.
pub(crate) struct Instances {
    pub(crate) sentinel: Arc<Sentinel>,
    known: Mutex<BTreeMap<InstanceId, Arc<Instance>>>,
}

impl Instances {
    pub(crate) fn new(sentinel: Arc<Sentinel>) -> Arc<Self> {
        Arc::new(Self { sentinel, known: Mutex::default() })
    }

    /// `default` is there before the cluster is bootstrapped.
    pub(crate) fn default(&self) -> Arc<Instance> {
        self.entry(InstanceId::DEFAULT)
    }

    pub(crate) fn get(&self, id: InstanceId) -> Option<Arc<Instance>> {
        self.sentinel.group.published().topology.uuid_of(id).map(|_| self.entry(id))
    }

    /// `default` first. Those that were deleted are forgotten.
    pub(crate) fn all(&self) -> Vec<Arc<Instance>> {
        let topology = self.sentinel.group.published().topology;
        lock(&self.known)
            .retain(|id, _| topology.uuid_of(*id).is_some() || id.0 > topology.last_instance_id);
        topology.instance_ids().map(|id| self.entry(id)).collect()
    }

    fn entry(&self, id: InstanceId) -> Arc<Instance> {
        let new = || Instance {
            id,
            sentinel: Arc::clone(&self.sentinel),
            cached: Mutex::default(),
            conductor: Mutex::default(),
            archivist: Mutex::default(),
            drafts: Mutex::default(),
            traffic: Mutex::default(),
        };
        Arc::clone(lock(&self.known).entry(id).or_insert_with(|| Arc::new(new())))
    }
}
