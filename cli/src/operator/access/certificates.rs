//! `holdfast certificates`: writes files beside the operator's own certificate, and talks to nobody.

use crate::cluster::ClusterArgs;
use crate::deployment::authority::{self, Authority, TRUSTED};
use crate::deployment::{certificates, files, renewal};
use crate::output::say;
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};

#[derive(clap::Subcommand)]
pub(crate) enum CertificatesCommand {
    /// Write a key and a certificate for each name, and a CA if there is none.
    ///
    /// Example: holdfast certificates issue node-4 proxy-3
    Issue {
        /// Each begins with its role: sentinel, node, proxy or operator.
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Renew every certificate, also those that proxies and dashboards show to clients if the cluster's authority
    /// signed them. Processes take them without a restart.
    ///
    /// Example: holdfast certificates renew --days 90
    Renew(Lifetime),
    /// Create a new CA that signs from now on; the former ones stay trusted.
    ///
    /// Example: holdfast certificates add-authority
    AddAuthority,
    /// Trust only the newest CA. Connections that depend on another one are closed.
    ///
    /// Example: holdfast certificates retire-authorities
    RetireAuthorities,
}

#[derive(clap::Args)]
pub(crate) struct Lifetime {
    /// For how many days the certificates are valid [default: 1825; 730 for those that clients see].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: Option<u32>,
}

pub(crate) fn run(command: &CertificatesCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let beside = cluster.file()?.internal_tls.map_or_else(|| cluster.path(), |tls| tls.ca_file);
    let beside = std::path::absolute(beside)?;
    let folder = beside.parent().context("the cluster's files are in no directory")?;
    let _lock = files::lock(folder)?;
    let mut next = "copy each file to its process; `holdfast status` shows what is in use";
    let written = match command {
        CertificatesCommand::Issue { names, lifetime } => issue(folder, names, lifetime)?,
        CertificatesCommand::Renew(lifetime) => {
            let mut written = issue(folder, &authority::holders(folder)?, lifetime)?;
            let cluster_file = std::path::absolute(cluster.path())?;
            let root = cluster_file.parent().unwrap_or(folder);
            let days = lifetime.days.unwrap_or(certificates::SERVER_DAYS);
            written.extend(renewal::renew_all(root, certificates::now_s(), days)?);
            if written.iter().any(|path| path.ends_with(certificates::CA_CERT)) {
                next = "copy each file to its process, and give every client the new ca.crt: the one that they have expires first";
            }
            written
        }
        CertificatesCommand::AddAuthority => {
            Authority::create(folder)?;
            next = "copy it to every process, and only then run `holdfast certificates renew`";
            vec![folder.join(TRUSTED)]
        }
        CertificatesCommand::RetireAuthorities => {
            Authority::open(folder)?.retire_others()?;
            next = "copy it to every process, once all of them use their renewed certificates";
            vec![folder.join(TRUSTED)]
        }
    };
    if cluster.json {
        say!("{}", serde_json::json!({ "written": written }));
        return Ok(());
    }
    for path in written {
        say!("wrote {}", path.display());
    }
    say!("next: {next}");
    Ok(())
}

fn issue(folder: &Path, names: &[String], lifetime: &Lifetime) -> anyhow::Result<Vec<PathBuf>> {
    ensure!(!names.is_empty(), "{} has no certificates yet: issue some", folder.display());
    names.iter().try_for_each(|name| authority::role_of(name).map(drop))?;
    let authority = Authority::open_or_create(folder)?;
    names
        .iter()
        .map(|name| authority.issue(name, lifetime.days.unwrap_or(Authority::DAYS)))
        .collect()
}
