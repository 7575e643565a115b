//! Who gets in. Of tokens and passwords only hashes are known, and not even these are shown.

use holdfast_proto::v1::{AccessReply, ClusterSpec, Credential, Operator};
use serde_json::{Value, json};

use crate::metadata::access::{is_valid, role_name};

/// By name.
pub fn operators(access: &AccessReply, now_ms: u64) -> Vec<Value> {
    let operator = |operator: &Operator| {
        json!({
            "name": operator.name,
            "role": role_name(operator.role()),
            "created_ms": operator.created_ms,
            "expires_ms": operator.expires_ms,
            "expired": operator.expires_ms != 0 && operator.expires_ms <= now_ms,
        })
    };
    access.operators.iter().map(operator).collect()
}

/// Named passwords, and whether their users still have them.
pub fn credentials(access: &AccessReply, spec: &ClusterSpec) -> Vec<Value> {
    let credential = |credential: &Credential| {
        json!({
            "name": credential.name,
            "user": credential.user,
            "created_ms": credential.created_ms,
            "expires_ms": credential.expires_ms,
            "valid": is_valid(spec, credential),
        })
    };
    access.credentials.iter().map(credential).collect()
}

/// Groups of users, by name.
pub fn groups(access: &AccessReply) -> Value {
    let groups = access.groups.iter();
    groups
        .map(|group| json!({ "name": group.name, "rules": group.rules, "users": group.users }))
        .collect()
}
