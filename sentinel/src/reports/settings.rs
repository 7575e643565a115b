//! Settings and users of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::acl::User;
use holdfast_proto::parameters::{self, Kind, Scope};
use holdfast_proto::v1::ClusterSpec;
use serde_json::{Value, json};

/// All that can be set, by name.
pub fn parameters(spec: &ClusterSpec) -> Vec<Value> {
    let shown = parameters::all()
        .filter(|p| {
            !matches!(p.scope, Scope::Fixed | Scope::Hint) && p.name != parameters::REQUIREPASS
        })
        .map(|parameter| {
            let set = spec.settings.get(parameter.name);
            let value = set.map_or(parameter.default, String::as_str);
            let shown = json!({
                "name": parameter.name,
                "value": value,
                "default": parameter.default,
                "changed": value != parameter.default,
                "values": choices(parameter.kind),
            });
            (parameter.name, shown)
        });
    // Ordered by name.
    shown.collect::<BTreeMap<_, _>>().into_values().collect()
}

/// What can be chosen from, if it is few words.
fn choices(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Bool => &["yes", "no"],
        Kind::Choice(words) => words,
        _ => &[],
    }
}

/// All users by name. One after the other: parsed they take many times their text.
pub fn accounts(spec: &ClusterSpec) -> impl Iterator<Item = (&str, User)> {
    let names: BTreeSet<&str> = spec.users.keys().map(String::as_str).chain(["default"]).collect();
    names.into_iter().map(|name| match spec.users.get(name) {
        Some(rules) => (name, User::parse(rules).unwrap_or_default()),
        None => (name, User::with_password(&spec.password)),
    })
}

/// All users with what they may do; of passwords only how many there are.
pub fn users(spec: &ClusterSpec) -> Vec<Value> {
    let user = |(name, user): (&str, User)| {
        json!({
            "name": name,
            "enabled": user.enabled,
            "no_password": user.nopass,
            "passwords": user.passwords().len(),
            "rules": user.permissions(),
        })
    };
    accounts(spec).map(user).collect()
}
