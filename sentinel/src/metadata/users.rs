//! Changes of ACL users, as the command line, the API and groups make them.

use super::limits::LABEL_LEN_MAX;
use super::outcome::Rejection;
use holdfast_proto::acl::{self, RuleError, User};
use holdfast_proto::v1;

pub(super) const DEFAULT_USER: &str = "default";

/// The change that gives a user, who may be new, these permissions and no others. Passwords are somebody else's
/// business. `enabled`: may it connect? `None`: as it is, and a new one may.
///
/// # Errors
/// What is wrong with the rules, for people.
pub fn permit(
    spec: &v1::ClusterSpec,
    name: &str,
    rules: &str,
    enabled: Option<bool>,
) -> Result<v1::UserChange, String> {
    let present = user_of(spec, name).ok();
    if name == holdfast_proto::internal::USER {
        return Err(format!("the user '{name}' is the cluster's own"));
    }
    // It would forge lines of ACL LIST and of the history.
    let is_odd = name.contains(|c: char| c.is_whitespace() || c.is_control());
    if present.is_none() && (is_odd || !(1..=LABEL_LEN_MAX).contains(&name.len())) {
        return Err(format!("a user's name has 1 to {LABEL_LEN_MAX} characters, and no spaces"));
    }
    let enabled = enabled.unwrap_or_else(|| present.as_ref().is_none_or(|user| user.enabled));
    let words: Vec<&str> = rules.split_whitespace().collect();
    acl::check_count(words.len())?;
    let words = acl::merge_selectors(&words)
        .map_err(|word| format!("the parenthesis at '{word}' is never closed"))?;
    let mut user = present.unwrap_or_default();
    let clear = ["resetkeys", "resetchannels", "-@all", "clearselectors"].map(str::to_owned);
    for word in clear.iter().chain(&words) {
        let others = ["nopass", "resetpass", "reset", "on", "off"];
        if word.starts_with(['>', '<', '#', '!']) || others.contains(&word.to_lowercase().as_str())
        {
            return Err(format!(
                "'{word}' is not a permission: passwords and on/off are set separately"
            ));
        }
        user.apply(word).map_err(|error| match error {
            RuleError::Syntax => format!(
                "'{word}' is not a rule: write ~keys, &channels, +command, -command or +@category, with spaces between them"
            ),
            RuleError::UnknownCommand => format!("'{word}' names no command or category"),
            error => format!("'{word}': {error}"),
        })?;
    }
    user.enabled = enabled;
    let expected = spec.users.get(name).cloned().unwrap_or_default();
    Ok(v1::UserChange { name: name.to_owned(), expected, rules: user.describe() })
}

/// The change that deletes a user.
///
/// # Errors
/// If there is none that can be deleted.
pub fn delete_user(spec: &v1::ClusterSpec, name: &str) -> Result<v1::UserChange, String> {
    match spec.users.get(name) {
        _ if name == DEFAULT_USER => Err("the user 'default' cannot be deleted".to_owned()),
        None => Err(format!("there is no user '{name}'")),
        Some(expected) => {
            let (name, expected) = (name.to_owned(), expected.clone());
            Ok(v1::UserChange { name, expected, rules: String::new() })
        }
    }
}

pub(super) fn user_of(spec: &v1::ClusterSpec, name: &str) -> Result<User, Rejection> {
    match spec.users.get(name) {
        Some(rules) => User::parse(rules).map_err(|error| Rejection::Invalid(error.to_string())),
        None if name == DEFAULT_USER => Ok(User::with_password(&spec.password)),
        None => Err(Rejection::Invalid(format!("there is no user '{name}'"))),
    }
}
