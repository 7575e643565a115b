//! Which settings of a source mean the same here.

use super::source::Configuration;
use crate::cluster::ClusterArgs;
use crate::import::check::Findings;
use anyhow::Context;
use holdfast_proto::parameters::{self, Parameter, REQUIREPASS, Scope};
use holdfast_proto::v1::ClusterSpec;
use std::collections::BTreeMap;

/// About the source's machine, disk and replicas, although they can be set here too.
const OF_THE_SERVER: [&str; 7] = [
    "loglevel",
    "maxclients",
    "maxmemory",
    "min-replicas-max-lag",
    "min-replicas-to-write",
    "save",
    "tcp-keepalive",
];

/// A password is brought with the users.
fn is_portable(parameter: &Parameter) -> bool {
    parameter.scope == Scope::Cluster
        && parameter.name != REQUIREPASS
        && !OF_THE_SERVER.contains(&parameter.name)
}

pub(super) fn plan(
    found: &Configuration,
    spec: &ClusterSpec,
    findings: &mut Findings,
) -> BTreeMap<String, String> {
    let (mut taken, mut left, mut unknown) = (BTreeMap::new(), Vec::new(), Vec::new());
    for (name, value) in found.settings.iter().filter(|(name, _)| *name != REQUIREPASS) {
        // Without its value, which may be a password.
        let Some(parameter) = parameters::lookup(name) else {
            unknown.push(name.as_str());
            continue;
        };
        let (name, own) = (parameter.name, spec.settings.get(parameter.name));
        match parameter.kind.check(value, parameter.default) {
            Ok(value) if value == parameter.default || Some(&value) == own => {}
            _ if parameter.scope == Scope::Hint => {}
            _ if !is_portable(parameter) => left.push(format!("{name}={value}")),
            // The default may have been set only for the import's sake.
            Ok(value) => match own.filter(|own| *own != parameter.default) {
                Some(own) => {
                    findings.note(format!("{name} stays {own} here; the source has {value}"))
                }
                None => drop(taken.insert(name.to_owned(), value)),
            },
            Err(error) => findings.note(format!("{name}={value} does not come along: {error}")),
        }
    }
    // A server shows some under two names.
    left.sort();
    left.dedup();
    if !taken.is_empty() {
        let pairs = Vec::from_iter(taken.iter().map(|(name, value)| format!("{name}={value}")));
        findings.note(format!("settings that are set when the import ends: {}", pairs.join(", ")));
    }
    if !left.is_empty() {
        findings.note(format!("settings of the old server that stay behind: {}", left.join(", ")));
    }
    if found.has_defaults && !unknown.is_empty() {
        findings.note(format!(
            "{} further settings have no counterpart; --source-config lists those that your file sets",
            unknown.len()
        ));
    } else if !unknown.is_empty() {
        findings.note(format!("settings without a counterpart: {}", unknown.join(", ")));
    }
    taken
}

/// A live import keeps them in a key that clients can write, so they are looked at again.
pub(in crate::import) async fn apply(
    settings: &BTreeMap<String, String>,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let mut settings = settings.clone();
    settings.retain(|name, _| parameters::lookup(name).is_some_and(is_portable));
    if settings.is_empty() {
        return Ok(());
    }
    cluster.access()?.set_settings(settings).await.context("set the source's settings")
}
