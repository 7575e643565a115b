//! `holdfast delete`.

use super::job;
use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::cluster::scope::Scope;
use crate::operator::confirmation::confirmed;
use crate::output::say;
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::internal;
use holdfast_proto::resp::reply::Value;
use holdfast_sentinel::reports::instances::{self, Summary};
use holdfast_sentinel::reports::lifecycle;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Delete an instance with its keys, users and settings, after a last backup. Its backups stay for its plan's days.
#[derive(clap::Args)]
pub(crate) struct DeleteArgs {
    name: String,
    /// Do not ask for confirmation; NAME is the instance's name again.
    #[arg(long, value_name = "NAME")]
    yes: Option<String>,
    /// Take no last backup.
    #[arg(long)]
    no_backup: bool,
}

pub(crate) async fn run(args: &DeleteArgs, installation: &ClusterArgs) -> anyhow::Result<()> {
    let name = &args.name;
    ensure!(name != DEFAULT_NAME, "the instance `default` cannot be deleted: FLUSHALL empties it");
    let cluster = ClusterArgs { instance: Some(name.clone()), ..installation.clone() };
    let cluster = cluster.resolve(Scope::Shards).await?;
    let status = cluster.access()?.status().await?;
    let summary = Summary::of(&status).context("the sentinel sent no topology")?;
    let backs_up = instances::needs_last_backup(&status, &summary, !args.no_backup)
        .map_err(|why| anyhow::anyhow!("{why}: wait, or delete it with --no-backup"))?;
    let Summary { id, keys, progress, .. } = summary;
    let clients = if progress.is_some() { Some(0) } else { count_clients(&cluster).await };
    let count = |count: Option<u64>| {
        count.map_or_else(|| "an unknown number of".to_owned(), |it| it.to_string())
    };
    let has = format!(
        "{name} has {} keys and {} connected clients; {} last backup would be taken",
        count(keys),
        count(clients),
        if backs_up { "a" } else { "no" }
    );
    if !cluster.json {
        say!("{has}");
    }
    let option = if args.no_backup { " --no-backup" } else { "" };
    ensure!(
        confirmed(args.yes.as_deref(), &cluster, name)?,
        "{}nothing was done yet. To go on: holdfast delete {name}{option} --yes {name}",
        if cluster.json { has + "; " } else { String::new() }
    );
    let uuid = hex::decode(&id)?;
    let deleted =
        installation.access()?.client().delete_instance(uuid.clone().into(), backs_up).await;
    deleted.with_context(|| format!("`holdfast list` shows whether {name} is deleted"))?;
    let (said, status) = job::follow(installation, &lifecycle::deletion_id(&uuid)).await?;
    let deleted = status.deleted.into_iter().find(|it| it.uuid == uuid);
    let backup = deleted.map(|it| it.last_backup).filter(|backup| !backup.is_empty());

    let restore = backup.as_ref().map(|_| format!("holdfast create {name} --from {id}"));
    if cluster.json {
        let value = serde_json::json!({
            "name": name, "id": id, "deleted": true, "keys": keys, "clients": clients, "backup": backup, "restore": restore,
        });
        say!("{value}");
    } else {
        say!(
            "{said}{}",
            restore.map_or_default(|restore| format!(". To bring it back: {restore}"))
        );
    }
    Ok(())
}

/// Without the cluster's own connections. `None`: no proxy tells.
async fn count_clients(cluster: &ClusterArgs) -> Option<u64> {
    let is_own = |line: &&str| {
        line.split(' ').any(|it| it.starts_with("user=") && it.ends_with(internal::USER))
    };
    let count = |list: Value| {
        let list = String::from_utf8_lossy(list.as_bytes().unwrap_or_default());
        list.lines().filter(|line| !is_own(line)).count() as u64
    };
    let ask = async |mut proxy: Connection| {
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, proxy.call(&["CLIENT", "LIST"])).await;
        reply.ok()?.ok().filter(|reply| !reply.is_error())
    };
    let proxies = cluster.connect_all().await.unwrap_or_default();
    join_all(proxies.into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .map(count)
        .reduce(|a, b| a + b)
}
