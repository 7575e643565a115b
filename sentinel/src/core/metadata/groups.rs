//! Groups of users that share their rules. The rules are written into each member, so proxies and `ACL LIST` need
//! not know of groups.

use holdfast_proto::acl::User;
use holdfast_proto::v1::{ClusterSpec, GroupChange, UserGroup};

use super::access::permit;
use super::limits::{USER_LEN_MAX, USERS_MAX};

/// With the longest rules that is 4 MiB of metadata.
const GROUPS_MAX: usize = 256;
const RULES_LEN_MAX: usize = 16 * 1024;
const _: () = assert!(RULES_LEN_MAX <= USER_LEN_MAX);

/// Says what was done, or why not. An error may leave a part of the change: the caller works on copies.
pub(super) fn change(
    groups: &mut Vec<UserGroup>,
    spec: &mut ClusterSpec,
    change: &GroupChange,
) -> Result<String, String> {
    let GroupChange { name, rules, add, remove } = change;
    let mut group = match take(groups, name) {
        Err(_) if rules.is_some() => UserGroup { name: name.clone(), ..Default::default() },
        found => found?,
    };
    if let Some(rules) = rules {
        group.rules = permissions(&permit(&ClusterSpec::default(), name, rules, None)?.rules);
    }
    if groups.len() >= GROUPS_MAX || group.rules.len() > RULES_LEN_MAX {
        return Err(format!(
            "at most {GROUPS_MAX} groups, with {RULES_LEN_MAX} bytes of rules each"
        ));
    }
    if spec.users.len() + add.len() > USERS_MAX {
        return Err(format!("more than {USERS_MAX} users"));
    }
    for user in remove {
        let at = group.users.iter().position(|member| member == user);
        group.users.remove(at.ok_or_else(|| format!("'{user}' is not in the group {name}"))?);
        grant(spec, user, "")?;
    }
    for other in groups.iter_mut() {
        other.users.retain(|user| !add.contains(user));
    }
    group.users.extend(add.iter().cloned());
    group.users.sort();
    group.users.dedup();
    group.users.iter().try_for_each(|user| grant(spec, user, &group.rules))?;
    let text = format!("group {name} changed; members: {}", group.users.len());
    groups.insert(groups.partition_point(|other| other.name < *name), group);
    Ok(text)
}

pub(super) fn delete(groups: &mut Vec<UserGroup>, name: &str) -> Result<String, String> {
    match take(groups, name)?.users.first() {
        Some(user) => Err(format!("'{user}' is still in the group {name}")),
        None => Ok(format!("group {name} deleted")),
    }
}

/// A user that is deleted, or given other permissions, leaves its group.
pub(super) fn user_changed(groups: &mut [UserGroup], user: &str, rules: &str) {
    for group in groups {
        let stays = || !rules.is_empty() && permissions(rules) == group.rules;
        group.users.retain(|member| member != user || stays());
    }
}

fn take(groups: &mut Vec<UserGroup>, name: &str) -> Result<UserGroup, String> {
    let at = groups.iter().position(|group| group.name == name);
    Ok(groups.remove(at.ok_or_else(|| format!("there is no group '{name}'"))?))
}

fn grant(spec: &mut ClusterSpec, user: &str, rules: &str) -> Result<(), String> {
    let change = permit(spec, user, rules, None)?;
    spec.users.insert(change.name, change.rules);
    Ok(())
}

fn permissions(rules: &str) -> String {
    User::parse(rules).unwrap_or_default().permissions()
}
