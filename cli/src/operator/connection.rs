//! `holdfast connection`.

use crate::cluster::ClusterArgs;
use crate::cluster::uris::present_uris;
use crate::output::say;
use anyhow::Context;
use holdfast_platform::text_file;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct ConnectionArgs {
    /// Print the certificate authority (PEM) in place of the addresses.
    #[arg(long)]
    ca: bool,
    /// Path of the CA file on the client, if it differs from the path here.
    #[arg(long)]
    cacert: Option<PathBuf>,
}

pub(crate) async fn run(args: &ConnectionArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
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
