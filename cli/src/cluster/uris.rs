//! The URIs that clients connect with.

use super::{ClusterArgs, present_spec};
use crate::client::Uri;
use holdfast_proto::acl::User;
use holdfast_proto::text;
use holdfast_proto::v1::ClusterSpec;
use holdfast_sentinel::reports::UNKNOWN_PASSWORD;
use std::time::Duration;

const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// The proxies' URIs with the password that holds now.
pub(crate) async fn present_uris(cluster: &ClusterArgs) -> anyhow::Result<Vec<String>> {
    let file = cluster.file()?;
    match tokio::time::timeout(ASK_TIMEOUT, present_spec(cluster)).await {
        Ok(Ok(spec)) => file.uris.iter().map(|uri| with_present_password(uri, &spec)).collect(),
        _ => {
            eprintln!("no sentinel answers: the password may have been changed since");
            Ok(file.uris)
        }
    }
}

/// The cluster's file has the first password of the user `default`; it may have been changed since.
pub(crate) fn with_present_password(uri: &str, spec: &ClusterSpec) -> anyhow::Result<String> {
    let given = Uri::parse(uri)?.password.unwrap_or_default();
    let user = match spec.users.get("default") {
        Some(rules) => User::parse(rules).map_err(|_| anyhow::anyhow!("the rules of 'default'"))?,
        None => User::with_password(&spec.password),
    };
    // The new one first: the one before may hold for a while.
    let known = [spec.password.as_str(), given.as_str(), ""];
    let valid = known.into_iter().find(|password| user.accepts(&text::bytes(password)));
    match valid {
        Some(password) if password == given => Ok(uri.to_owned()),
        password => Uri::replace_password(uri, password.unwrap_or(UNKNOWN_PASSWORD)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_one_that_works() {
        let uri = "rediss://default:old@127.0.0.1:6379";
        let mut spec = ClusterSpec { password: "old".to_owned(), ..ClusterSpec::default() };
        assert_eq!(with_present_password(uri, &spec).unwrap(), uri);
        spec.password = "n@w".to_owned();
        let changed = with_present_password(uri, &spec).unwrap();
        assert_eq!(changed, "rediss://default:n%40w@127.0.0.1:6379");
        assert_eq!(Uri::parse(&changed).unwrap().password.as_deref(), Some("n@w"));
        let mut user = User::with_password("");
        user.set_password("elsewhere");
        spec.users.insert("default".to_owned(), user.describe());
        let unknown = with_present_password(uri, &spec).unwrap();
        assert_eq!(unknown, "rediss://default:PASSWORD@127.0.0.1:6379");
    }
}
