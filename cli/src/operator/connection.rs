//! `holdfast connection`.

use super::parameters;
use crate::client::Uri;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::Context;
use holdfast_platform::text_file;
use holdfast_proto::acl::User;
use holdfast_proto::text;
use holdfast_proto::v1::ClusterSpec;
use holdfast_sentinel::reports::UNKNOWN_PASSWORD;
use std::path::PathBuf;
use std::time::Duration;

const ASK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub(crate) struct ConnectionArgs {
    /// Print the certificate authority (PEM) in place of the addresses.
    #[arg(long)]
    ca: bool,
    /// Path of the CA file on the client, if it differs from the path here.
    #[arg(long)]
    cacert: Option<PathBuf>,
}

pub(super) async fn run(args: &ConnectionArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let file = cluster.file()?;
    if args.ca {
        let pem = text_file::read(&file.ca_cert)
            .with_context(|| format!("read {}", file.ca_cert.display()))?;
        say!("{}", pem.trim_end());
        return Ok(());
    }
    let uris = present_uris(cluster).await?;
    let ca_cert = args.cacert.as_ref().unwrap_or(&file.ca_cert);
    if cluster.json {
        let value = serde_json::json!({ "uris": uris, "ca_cert": ca_cert });
        say!("{value}");
        return Ok(());
    }
    for uri in &uris {
        say!("{uri}");
    }
    if let Some(uri) = uris.first() {
        say!("REDIS_URL={uri}");
        say!("redis-cli -u '{uri}' --cacert {}", ca_cert.display());
    }
    Ok(())
}

/// The proxies' URIs with the password that holds now.
pub(crate) async fn present_uris(cluster: &ClusterArgs) -> anyhow::Result<Vec<String>> {
    let file = cluster.file()?;
    match tokio::time::timeout(ASK_TIMEOUT, parameters::present(cluster)).await {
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
