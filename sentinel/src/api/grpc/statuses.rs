//! What a sentinel tells of the processes, beyond the metadata.

use holdfast_platform::clock;
use holdfast_platform::mtls::Role;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::ProxyId;
use holdfast_proto::v1;

use crate::health::verdict::Verdict;
use crate::server::certificates;
use crate::server::shared::Sentinel;

impl Sentinel {
    /// With when each proxy was heard last.
    pub(crate) fn topology_seen(&self) -> v1::Topology {
        let mut topology = (*self.group.published().topology).clone();
        let (observer, now) = (self.observer(), self.sight.now());
        for proxy in &mut topology.proxies {
            if let Some(at) = observer.proxy_heard(proxy.id()) {
                let ago = now.monotonic.saturating_sub(at).as_millis() as u64;
                proxy.last_seen_ms = now.unix_ms.saturating_sub(ago);
            }
        }
        topology
    }

    /// A text for operators, with the nodes' names in place of their ids.
    pub(crate) fn named(&self, text: &str) -> String {
        crate::reports::names::annotate(&self.group.published().topology, text)
    }

    /// The same in place.
    pub(crate) fn name_nodes<'a>(&self, texts: impl IntoIterator<Item = &'a mut String>) {
        texts.into_iter().for_each(|text| *text = self.named(text));
    }

    pub(crate) fn node_statuses(&self) -> Vec<v1::NodeStatus> {
        let now = clock::monotonic();
        let observer = self.observer();
        let view = observer.view();
        let differences = view.topology.shards.iter().filter_map(|shard| view.difference(shard));
        let outvoted: Vec<_> =
            differences.filter(|it| it.by_majority).flat_map(|it| it.odd).collect();
        let judged = |status: &v1::ReplicaStatus| v1::ReplicaStatus {
            outvoted: outvoted.contains(&status.raft_id()),
            ..status.clone()
        };
        let nodes = view.nodes.iter().map(|(id, node)| v1::NodeStatus {
            node: id.0,
            health: match node.verdict {
                Verdict::Unknown => v1::NodeHealth::Unspecified,
                Verdict::Up => v1::NodeHealth::Up,
                Verdict::SubjectivelyDown => v1::NodeHealth::SubjectivelyDown,
                Verdict::ObjectivelyDown { .. } => v1::NodeHealth::ObjectivelyDown,
            }
            .into(),
            last_seen_ms_ago: now.saturating_sub(node.last_reply).as_millis() as u64,
            replicas: node.replicas.iter().map(judged).collect(),
            loads: node.loads.clone(),
            short_of_room: node.short_of_room,
            follows_others: node.follows_others,
            misses_topology: node.misses_topology,
            takes_no_orders: observer.takes_no_orders(now, *id),
            missed_by: observer.missed_by(now, *id).map(|sentinel| sentinel.0).collect(),
            unreached: node.is_unlinked(),
            persistence: node.persistence.into(),
            other_persistence: node.other_persistence.clone(),
        });
        nodes.collect()
    }

    pub(crate) fn note_unbound_ports(&self, proxy: ProxyId, ports: Vec<u32>) {
        let (topology, mut known) = (self.group.published().topology, lock(&self.unbound_ports));
        known.insert(proxy, ports);
        known.retain(|id, _| topology.proxies.iter().any(|it| it.id() == *id));
    }

    /// Those that the leader has heard of, or waits for since it leads.
    pub(crate) fn proxy_statuses(&self) -> Vec<v1::ProxyStatus> {
        let (now, observer) = (clock::monotonic(), self.observer());
        let proxies = observer.view().topology.proxies.iter();
        let status = |proxy: &v1::ProxyInfo| {
            let silent = now.saturating_sub(observer.proxy_heard(proxy.id())?);
            let last_seen_ms_ago = silent.as_millis() as u64;
            let unbound_ports =
                lock(&self.unbound_ports).get(&proxy.id()).cloned().unwrap_or_default();
            Some(v1::ProxyStatus { proxy: proxy.id, last_seen_ms_ago, unbound_ports })
        };
        proxies.filter_map(status).collect()
    }

    pub(crate) fn certificate_statuses(&self) -> Vec<v1::CertificateStatus> {
        let Sentinel { sight, config, orders, group, .. } = self;
        sight.certificates.note(Role::Sentinel, config.id, certificates::own(&orders.mtls));
        sight.certificates.statuses(&group.published().topology)
    }
}
