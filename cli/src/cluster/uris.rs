//! The URIs that clients connect with.

use super::ClusterArgs;
use crate::client::Uri;
use anyhow::Context;
use holdfast_proto::acl::User;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::Topology;
use holdfast_proto::{instance, text};
use holdfast_sentinel::reports::{self, UNKNOWN_PASSWORD};
use std::time::Duration;

const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// The proxies' URIs for the instance, with the password that holds now.
pub(crate) async fn present_uris(cluster: &ClusterArgs) -> anyhow::Result<Vec<String>> {
    let file = cluster.file()?;
    let ask = async { cluster.access()?.topology().await };
    let asked =
        tokio::time::timeout(ASK_TIMEOUT, ask).await.context("no sentinel answers").flatten();
    match asked {
        Ok(view) if view.spec.is_some() => {
            file.uris.iter().map(|uri| with_present_password(uri, &view)).collect()
        }
        // The file's URIs lead to `default`.
        _ if cluster.is_default() => {
            eprintln!("no sentinel answers: the password may have been changed since");
            Ok(file.uris)
        }
        Ok(_) => anyhow::bail!("the sentinel sent no settings of the instance"),
        Err(error) => Err(error).context("only the sentinels know the instance's password"),
    }
}

/// A URI of the cluster's file, for the topology's own instance. The file has the first password of the instance `default`;
/// it may have been changed since.
pub(crate) fn with_present_password(uri: &str, topology: &Topology) -> anyhow::Result<String> {
    let spec = topology.spec.clone().unwrap_or_default();
    if spec.instance() != InstanceId::DEFAULT {
        let password = reports::known_password(&spec).unwrap_or(UNKNOWN_PASSWORD);
        let (user, password) = reports::login(topology, "default", password);
        let uri = Uri::replace_login(uri, Some(&user), password)?;
        let port = topology.instance(spec.instance()).map_or(0, |instance| instance.port);
        return Ok(if port > 0 { instance::with_port(&uri, port) } else { uri });
    }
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
        password => Uri::replace_login(uri, None, password.unwrap_or(UNKNOWN_PASSWORD)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::{ClusterSpec, Instance};

    fn shown(uri: &str, spec: &ClusterSpec) -> anyhow::Result<String> {
        let instances = vec![Instance { id: 1, name: "shop".to_owned(), ..Default::default() }];
        with_present_password(
            uri,
            &Topology { spec: Some(spec.clone()), instances, ..Default::default() },
        )
    }

    #[test]
    fn an_instance_has_its_prefix_and_never_the_password_of_the_file() {
        let uri = "rediss://default:old@host:6379";
        let mut spec =
            ClusterSpec { instance: 1, password: "own".to_owned(), ..Default::default() };
        assert_eq!(shown(uri, &spec).unwrap(), "rediss://shop.default:own@host:6379");
        spec.users.insert("default".to_owned(), User::with_password("").describe());
        spec.password.clear();
        assert_eq!(shown(uri, &spec).unwrap(), "rediss://shop.default:nopass@host:6379");
        spec.users.insert("default".to_owned(), User::with_password("old").describe());
        assert_eq!(shown(uri, &spec).unwrap(), "rediss://shop.default:PASSWORD@host:6379");
    }

    #[test]
    fn the_password_is_the_one_that_works() {
        let uri = "rediss://default:old@127.0.0.1:6379";
        let mut spec = ClusterSpec { password: "old".to_owned(), ..ClusterSpec::default() };
        assert_eq!(shown(uri, &spec).unwrap(), uri);
        spec.password = "n@w".to_owned();
        let changed = shown(uri, &spec).unwrap();
        assert_eq!(changed, "rediss://default:n%40w@127.0.0.1:6379");
        assert_eq!(Uri::parse(&changed).unwrap().password.as_deref(), Some("n@w"));
        let mut user = User::with_password("");
        user.set_password("elsewhere");
        spec.users.insert("default".to_owned(), user.describe());
        let unknown = shown(uri, &spec).unwrap();
        assert_eq!(unknown, "rediss://default:PASSWORD@127.0.0.1:6379");
    }
}
