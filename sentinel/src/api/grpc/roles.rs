//! What the holder of a certificate may ask of a sentinel.

use holdfast_platform::mtls::Caller;
use holdfast_platform::mtls::Role::{self, Node, Operator, Proxy, Sentinel};
use holdfast_proto::parameters::{self, Scope};
use holdfast_proto::v1;
use tonic::{Request, Status};

/// Who may call a method. A sentinel may do what an operator may: its dashboard acts for them.
pub(crate) fn callers_of(method: &str) -> &'static [Role] {
    match method {
        "WatchTopology" => &Role::ALL,
        "RegisterNode" | "RememberFolder" | "ReportPrimary" | "ReportAmnesia" => &[Node],
        "RegisterProxy" | "ProxyHeartbeat" => &[Proxy],
        "ShareOpinion" => &[Sentinel],
        "ReportEvent" | "DrainNode" => &[Node, Sentinel, Operator],
        // CONFIG SET and ACL SETUSER.
        "SetSettings" | "ChangeUsers" => &[Proxy, Sentinel, Operator],
        _ => &[Sentinel, Operator],
    }
}

/// A proxy changes no more than its clients may.
pub(crate) fn check_settings(request: &Request<v1::SetSettingsRequest>) -> Result<(), Status> {
    let is_reserved = |name: &&String| {
        parameters::lookup(name).is_some_and(|known| known.scope == Scope::Operator)
    };
    match request.get_ref().settings.keys().find(is_reserved) {
        Some(name) if comes_from(request, Proxy) => {
            Err(Status::permission_denied(format!("only an operator may set {name}")))
        }
        _ => Ok(()),
    }
}

/// A node may announce a restart, but drains nobody.
pub(crate) fn check_drain(request: &Request<v1::DrainNodeRequest>) -> Result<(), Status> {
    if comes_from(request, Node) && request.get_ref().duty() != v1::NodeDuty::Restarts {
        return Err(Status::permission_denied("only an operator may drain a node"));
    }
    Ok(())
}

/// The topology without passwords and their hashes, which a node has no use for.
pub(crate) fn for_node(mut topology: v1::Topology) -> v1::Topology {
    for spec in topology.specs_mut() {
        spec.password.clear();
        spec.users.clear();
    }
    topology
}

pub(crate) fn comes_from<T>(request: &Request<T>, role: Role) -> bool {
    request.extensions().get() == Some(&Caller::Certified(role))
}
