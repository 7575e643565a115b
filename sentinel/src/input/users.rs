//! Names of users.

use holdfast_proto::v1::ClusterSpec;

const DEFAULT_USER: &str = "default";
/// What people put between names, besides spaces.
const SEPARATORS: [char; 2] = [',', ';'];

/// The names in a list such as `ann, bob`. A client may have made a user whose name has a comma: that one is taken whole.
pub fn user_names(spec: &ClusterSpec, typed: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    for word in typed.iter().flat_map(|text| text.split_whitespace()) {
        if spec.users.contains_key(word) {
            names.push(word.to_owned());
        } else {
            names.extend(word.split(SEPARATORS).filter(|it| !it.is_empty()).map(str::to_owned));
        }
    }
    names
}

/// `default` is one even before its rules are stored.
pub fn is_user(spec: &ClusterSpec, name: &str) -> bool {
    name == DEFAULT_USER || spec.users.contains_key(name)
}

/// Refuses a name that is taken, or that is a list of names.
pub fn check_new_user(spec: &ClusterSpec, name: &str) -> Result<(), String> {
    if is_user(spec, name) {
        return Err(format!("there is a user '{name}' already"));
    }
    if name.contains(SEPARATORS) {
        return Err(format!("'{name}' is not one name: a user's name has no comma or semicolon"));
    }
    Ok(())
}

/// Whose password a new credential is. `default` may do everything, so it is only guessed where there is nobody else.
pub fn credential_user(
    spec: &ClusterSpec,
    credential: &str,
    given: Option<&str>,
) -> Result<String, String> {
    match given {
        Some(user) => Ok(user.to_owned()),
        None if spec.users.contains_key(credential) => Ok(credential.to_owned()),
        None if spec.users.keys().all(|user| user == DEFAULT_USER) => Ok(DEFAULT_USER.to_owned()),
        None => {
            Err(format!("no user is called '{credential}': name the user whose password it is"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_users(names: &[&str]) -> ClusterSpec {
        let users = names.iter().map(|name| ((*name).to_owned(), "on".to_owned())).collect();
        ClusterSpec { users, ..Default::default() }
    }

    #[test]
    fn commas_separate_names() {
        let names = |spec, typed: &[&str]| {
            user_names(&spec, &typed.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>())
        };
        for typed in [&["ann, bob"][..], &["ann,", "bob"], &["ann,bob"], &["ann ;\tbob,"]] {
            assert_eq!(names(with_users(&[]), typed), ["ann", "bob"], "{typed:?}");
        }
        assert_eq!(names(with_users(&["ann,"]), &["ann,"]), ["ann,"]);
    }

    #[test]
    fn a_new_user_has_a_name_of_its_own() {
        let spec = with_users(&["ann"]);
        let is_taken = |name| check_new_user(&spec, name).is_ok();
        assert_eq!(["ann", "default", "a,b", "bob"].map(is_taken), [false, false, false, true]);
    }

    #[test]
    fn a_credential_is_not_the_default_users_by_accident() {
        let team = with_users(&["team-a"]);
        assert_eq!(credential_user(&team, "team-a", None).unwrap(), "team-a");
        assert!(credential_user(&team, "team-a-ci", None).is_err());
        assert_eq!(credential_user(&team, "team-a", Some("default")).unwrap(), "default");
        assert_eq!(credential_user(&with_users(&["default"]), "shop", None).unwrap(), "default");
    }
}
