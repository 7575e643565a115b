//! `holdfast allow-list`: where clients may come from.

use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::networks::Networks;
use std::net::{IpAddr, SocketAddr};

/// The setting that holds it.
const SETTING: &str = "allow-list";

#[derive(clap::Subcommand)]
pub(crate) enum AllowListCommand {
    /// Show the networks that clients may come from.
    Show,
    /// Allow only these networks and addresses: `allow-list set 10.0.0.0/8 2001:db8::/32`.
    ///
    /// It takes effect at once, also for connected clients.
    Set {
        #[arg(required = true)]
        networks: Vec<String>,
        /// Even if this machine is not among them.
        #[arg(long)]
        force: bool,
    },
    /// Admit clients from everywhere again.
    Clear,
}

pub(crate) async fn run(command: &AllowListCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let networks = match command {
        AllowListCommand::Show => {
            let spec = present_spec(cluster).await?;
            let text = spec.settings.get(SETTING).cloned().unwrap_or_default();
            if cluster.json {
                let networks: Vec<&str> = text.split_whitespace().collect();
                say!("{}", serde_json::json!(networks));
            } else if text.is_empty() {
                say!("everywhere");
            } else {
                text.split_whitespace().for_each(|network| say!("{network}"));
            }
            return Ok(());
        }
        AllowListCommand::Clear => Networks::default(),
        AllowListCommand::Set { networks, force } => {
            let networks = Networks::parse(&networks.join(" ")).map_err(anyhow::Error::msg)?;
            if !force {
                check_own_address(&networks, cluster).await?;
            }
            networks
        }
    };
    let setting = (SETTING.to_owned(), networks.to_string());
    cluster.access()?.set_settings([setting]).await
}

/// Nobody locks himself out by a slip.
async fn check_own_address(networks: &Networks, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let own = own_address(cluster).await.context(
        "the proxies cannot be asked for this machine's address; --force goes on without",
    )?;
    if !networks.admits(own) {
        bail!("this machine ({own}) is not among them: add it, or say --force; nothing is changed");
    }
    Ok(())
}

/// As the proxies see it.
async fn own_address(cluster: &ClusterArgs) -> anyhow::Result<IpAddr> {
    let reply = cluster.connect().await?.call(&["CLIENT", "INFO"]).await?;
    let info = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned();
    let address = info.split_whitespace().find_map(|field| field.strip_prefix("addr="));
    let address: SocketAddr = address.context("CLIENT INFO names no address")?.parse()?;
    Ok(address.ip())
}
