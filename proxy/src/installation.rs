//! One version of the installation's topology, as all workers share it.

use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Finds instances by name, and makes each one's view when it is first needed. One that is not published counts as deleted.
pub(crate) struct Installation {
    whole: Arc<v1::Topology>,
    /// All but `default`.
    names: BTreeMap<String, InstanceId>,
    parts: BTreeMap<InstanceId, Part>,
}

#[derive(Default)]
struct Part {
    /// Positions in the whole topology.
    shards: Vec<usize>,
    view: OnceLock<Option<Arc<v1::Topology>>>,
}

impl Installation {
    pub(crate) fn new(whole: Arc<v1::Topology>) -> Arc<Self> {
        let published = whole.instances.iter().filter(|it| it.is_published());
        let names = published.map(|it| (it.name.clone(), it.id())).collect();
        let mut parts: BTreeMap<_, _> =
            whole.published_ids().map(|id| (id, Part::default())).collect();
        for (at, shard) in whole.shards.iter().enumerate() {
            if let Some(part) = parts.get_mut(&shard.instance()) {
                part.shards.push(at);
            }
        }
        Arc::new(Self { whole, names, parts })
    }

    /// Whether there is any besides `default`.
    pub(crate) fn has_instances(&self) -> bool {
        !self.whole.instances.is_empty()
    }

    /// Whether there is or was any besides `default`.
    pub(crate) fn had_instances(&self) -> bool {
        self.has_instances() || self.whole.last_instance_id > 0
    }

    pub(crate) fn was_deleted(&self, name: &str) -> bool {
        self.whole.deleted_names.iter().any(|deleted| deleted == name)
            || self.named(name).is_none() && self.whole.instances.iter().any(|it| it.name == name)
    }

    /// Those that instances have for themselves.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (u16, InstanceId)> {
        let ports = self.whole.instances.iter().filter(|it| it.port > 0 && it.is_published());
        ports.filter_map(|it| Some((it.port.try_into().ok()?, it.id())))
    }

    /// Any but `default`.
    pub(crate) fn named(&self, name: &str) -> Option<InstanceId> {
        self.names.get(name).copied()
    }

    /// Any but `default`.
    pub(crate) fn instance(&self, id: InstanceId) -> Option<&v1::Instance> {
        self.whole.instance(id).filter(|it| it.is_published())
    }

    pub(crate) fn default_view(&self) -> Arc<v1::Topology> {
        self.view(InstanceId::DEFAULT).expect("every installation has `default`")
    }

    /// `None`: there is no such instance.
    pub(crate) fn view(&self, id: InstanceId) -> Option<Arc<v1::Topology>> {
        let part = self.parts.get(&id)?;
        if !self.has_instances() {
            return Some(Arc::clone(&self.whole));
        }
        part.view.get_or_init(|| self.excerpt(id, part).view(id).map(Arc::new)).clone()
    }

    /// The installation without other instances' shards, so that a view takes no time for each of those. It then lacks their
    /// reservations on the nodes, which a proxy does not read.
    fn excerpt(&self, id: InstanceId, part: &Part) -> v1::Topology {
        let whole = &*self.whole;
        v1::Topology {
            cluster_id: whole.cluster_id.clone(),
            spec: whole.spec.as_ref().filter(|_| id == InstanceId::DEFAULT).cloned(),
            nodes: whole.nodes.clone(),
            shards: part.shards.iter().map(|at| whole.shards[*at].clone()).collect(),
            sentinels: whole.sentinels.clone(),
            proxies: whole.proxies.clone(),
            retired_workers: Vec::new(),
            deleted_names: Vec::new(),
            resharding: whole.resharding.as_ref().filter(|it| it.instance == id.0).cloned(),
            instances: whole.instance(id).cloned().into_iter().collect(),
            ..*whole
        }
    }
}
