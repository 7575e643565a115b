//! What the processes last said of their certificates. It is only shown, and decides nothing.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use holdfast_platform::clock;
use holdfast_platform::mtls::{Mtls, Role};
use holdfast_proto::v1;

use crate::reports::{condition, names};

/// Proxies get a new id with each start; beyond this many entries the oldest proxy is forgotten.
const PROCESSES_MAX: usize = 4096;

/// By role and id.
#[derive(Default)]
pub(crate) struct Certificates(Mutex<BTreeMap<(Role, u64), Heard>>);

struct Heard {
    /// `None` for a process without internal TLS.
    tls: Option<v1::InternalTls>,
    /// Unix time at which the certificate expires that a proxy shows to clients.
    clients_expiry_s: Option<u64>,
}

impl Certificates {
    pub(crate) fn note(&self, role: Role, id: u64, tls: Option<v1::InternalTls>) {
        self.insert(role, id, Heard { tls, clients_expiry_s: None });
    }

    pub(crate) fn note_proxy(
        &self,
        id: u64,
        tls: Option<v1::InternalTls>,
        clients_expiry_s: Option<u64>,
    ) {
        self.insert(Role::Proxy, id, Heard { tls, clients_expiry_s });
    }

    fn insert(&self, role: Role, id: u64, news: Heard) {
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.insert((role, id), news);
        if heard.len() > PROCESSES_MAX
            && let Some((&oldest, _)) = heard.range((Role::Proxy, 0)..).next()
        {
            heard.remove(&oldest);
        }
    }

    /// Of the processes of `topology` that were heard.
    pub(crate) fn statuses(&self, topology: &v1::Topology) -> Vec<v1::CertificateStatus> {
        let sentinels = topology.sentinels.iter();
        let sentinels = sentinels.map(|s| (Role::Sentinel, s.id, names::sentinel(topology, s.id)));
        let nodes = topology.nodes.iter().filter(|node| !node.link_addr.is_empty());
        let nodes = nodes.map(|node| (Role::Node, node.id, names::name(topology, node.id)));
        let proxies = condition::present_proxies(topology);
        let proxies = proxies.map(|proxy| (Role::Proxy, proxy.id, proxy.client_addr.clone()));
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let status = |(role, id, name)| {
            let Heard { tls, clients_expiry_s } = *heard.get(&(role, id))?;
            let left_s = |expiry_s: u64| expiry_s.saturating_sub(clock::wall_ms() / 1000);
            Some(v1::CertificateStatus {
                process: format!("{role} {name}"),
                tls,
                left_s: tls.map_or(0, |tls| left_s(tls.expiry_s)),
                clients_left_s: clients_expiry_s.map(left_s),
            })
        };
        sentinels.chain(nodes).chain(proxies).filter_map(status).collect()
    }
}

/// What this sentinel says of itself.
pub(crate) fn own(mtls: &Mtls) -> Option<v1::InternalTls> {
    mtls.expiry_s().map(|expiry_s| v1::InternalTls { expiry_s, required: mtls.is_required() })
}
