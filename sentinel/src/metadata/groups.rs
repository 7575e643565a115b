//! Groups of users that share their rules. The rules are written into each member, so proxies and `ACL LIST` need
//! not know of groups.

use std::collections::BTreeSet;

use holdfast_proto::acl::{User, count_rules};
use holdfast_proto::v1::{ClusterSpec, GroupChange, UserGroup};

use super::limits::{SPEC_LEN_MAX, USER_LEN_MAX, USERS_MAX};
use super::users::permit;

/// With the longest rules that is 4 MiB of metadata.
const GROUPS_MAX: usize = 256;
const RULES_LEN_MAX: usize = 16 * 1024;
const _: () = assert!(RULES_LEN_MAX <= USER_LEN_MAX);
/// Of all members together: a change writes each anew, and meanwhile the sentinels do nothing else.
const MEMBERS_RULES_MAX: usize = 16 * 1024;

/// Refuses what would take seconds or much memory before [`change`] finds it too long. Before the log only: what is in
/// one must be applied as it was.
pub(super) fn check(groups: &[UserGroup], change: &GroupChange) -> Result<(), String> {
    let mut members: BTreeSet<&String> = change.add.iter().collect();
    if let Some(user) = change.remove.iter().find(|user| members.contains(user)) {
        return Err(format!("'{user}' cannot be both added and removed"));
    }
    let group = groups.iter().find(|group| group.name == change.name);
    if change.is_new && group.is_some() {
        return Err(format!("there is a group '{}' already", change.name));
    }
    members.extend(group.iter().flat_map(|group| &group.users));
    let rules = change.rules.as_ref().or_else(|| group.map(|group| &group.rules));
    let bytes = members.len().saturating_sub(change.remove.len()) * rules.map_or(0, String::len);
    if bytes > SPEC_LEN_MAX {
        return Err(format!("the members' rules would take more than {SPEC_LEN_MAX} bytes"));
    }
    Ok(())
}

/// Says what was done, or why not. An error may leave a part of the change: the caller works on copies.
pub(super) fn change(
    groups: &mut Vec<UserGroup>,
    spec: &mut ClusterSpec,
    change: &GroupChange,
) -> Result<String, String> {
    let GroupChange { name, rules, add, remove, .. } = change;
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
    let add: BTreeSet<&String> = add.iter().collect();
    let new = add.iter().filter(|user| group.users.binary_search(user).is_err());
    let members = (group.users.len() + new.clone().count()).saturating_sub(remove.len());
    let former: usize =
        new.filter_map(|user| spec.users.get(*user)).map(|rules| count_rules(rules)).sum();
    if former.max(members * count_rules(&group.rules)) > MEMBERS_RULES_MAX {
        return Err(format!(
            "the members of a group have at most {MEMBERS_RULES_MAX} rules together"
        ));
    }
    for user in remove {
        let at = group.users.iter().position(|member| member == user);
        group.users.remove(at.ok_or_else(|| format!("'{user}' is not in the group {name}"))?);
        grant(spec, user, "")?;
    }
    for other in groups.iter_mut() {
        other.users.retain(|user| !add.contains(user));
    }
    group.users.extend(add.into_iter().cloned());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_cannot_ask_for_minutes_of_work() {
        let outcome = |patterns: usize, users: usize| {
            let rules = Some((0..patterns).map(|number| format!("~k{number} ")).collect());
            let add = (0..users).map(|number| format!("u{number}")).collect();
            let wanted = GroupChange { name: "g".to_owned(), rules, add, ..Default::default() };
            change(&mut Vec::new(), &mut ClusterSpec::default(), &wanted)
        };
        assert!(outcome(2000, 1).unwrap_err().contains("at most 1024 rules"));
        assert!(outcome(500, 9000).unwrap_err().contains("rules together"));
        assert!(outcome(5, 1000).is_ok());
    }

    #[test]
    fn a_new_group_does_not_replace_one() {
        let groups = [UserGroup { name: "g".to_owned(), ..Default::default() }];
        let is_taken = |(name, is_new): (&str, bool)| {
            check(&groups, &GroupChange { name: name.to_owned(), is_new, ..Default::default() })
                .is_ok()
        };
        assert_eq!([("g", true), ("g", false), ("h", true)].map(is_taken), [false, true, true]);
    }

    #[test]
    fn members_count_by_their_bytes_and_cannot_hide_as_removed() {
        let users: Vec<String> = (0..5000).map(|number| format!("u{number}")).collect();
        let groups = [UserGroup { name: "g".to_owned(), users: users.clone(), rules: "~a".into() }];
        let is_taken = |rule_bytes: usize, add: usize, remove: usize| {
            let rules = Some("~".repeat(rule_bytes));
            let (add, remove) = (users[..add].to_vec(), users[..remove].to_vec());
            check(&groups, &GroupChange { name: "g".to_owned(), rules, add, remove, is_new: false })
                .is_ok()
        };
        assert!(is_taken(10, 5000, 0) && !is_taken(10, 5000, 5000));
        assert!(!is_taken(16_000, 0, 0) && is_taken(16_000, 0, 4900));
    }
}
