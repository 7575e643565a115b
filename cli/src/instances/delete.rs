//! `holdfast delete`.

use crate::backup::create;
use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::cluster::scope::Scope;
use crate::operator::confirmation::confirmed;
use crate::output::say;
use crate::process::stop_signal::StopSignal;
use anyhow::{Context, anyhow, ensure};
use futures_util::future::join_all;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::internal;
use holdfast_proto::resp::reply::Value;
use holdfast_sentinel::reports::instances::{self, Summary};
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Writes are paused for so long at a time, so that they go on soon if this process is killed.
const PAUSE_MS: &str = "15000";
const PAUSE_RENEWAL: Duration = Duration::from_secs(5);

/// Delete an instance with its keys, users and settings, after a last backup. Its backups stay.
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
    let Summary { id, keys, .. } = Summary::of(&status).context("the sentinel sent no topology")?;
    let spec = status.topology.and_then(|topology| topology.spec).unwrap_or_default();
    let backs_up = status.backups.is_some() && !args.no_backup && !instances::is_incomplete(&spec);
    ensure!(
        keys.is_some() || !backs_up,
        "a shard of {name} has no primary, so there can be no last backup: wait, or delete it with --no-backup"
    );
    let clients = count_clients(&cluster).await;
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
    let (sentinels, uuid) = (installation.access()?, hex::decode(&id)?);
    let delete = async {
        let deleted = sentinels.client().delete_instance(uuid.into()).await;
        deleted.with_context(|| format!("`holdfast list` shows whether {name} is deleted"))
    };
    let backup = if backs_up {
        Some(after_last_backup(&cluster, delete).await?)
    } else {
        delete.await?;
        None
    };

    let restore = backup.as_ref().map(|_| format!("holdfast create {name} --from {id}"));
    if cluster.json {
        let value = serde_json::json!({
            "name": name, "id": id, "deleted": true, "keys": keys, "clients": clients, "backup": backup, "restore": restore,
        });
        say!("{value}");
    } else if let Some((backup, restore)) = backup.zip(restore) {
        say!("{name} is deleted; its last backup is {backup}. To bring it back: {restore}");
    } else {
        say!("{name} is deleted; any earlier backups have the id {id}");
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
    ask_proxies(cluster, &["CLIENT", "LIST"]).await.into_iter().map(count).reduce(|a, b| a + b)
}

/// Returns the backup's name. Writes wait until the end: one that was acknowledged after the backup's start would be in none.
async fn after_last_backup(
    cluster: &ClusterArgs,
    delete: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    const NO_BACKUP: &str =
        "nothing is deleted, as there is no last backup (--no-backup does without)";
    create::await_turn(cluster).await.context(NO_BACKUP)?;
    let mut stop = StopSignal::new()?;
    let pause = async || {
        let paused = ask_proxies(cluster, &["CLIENT", "PAUSE", PAUSE_MS, "WRITE"]).await;
        ensure!(!paused.is_empty(), "not all proxies are reached to pause the writes");
        Ok(())
    };
    let renew = async {
        loop {
            tokio::time::sleep(PAUSE_RENEWAL).await;
            pause().await?;
        }
    };
    let made = async {
        pause().await?;
        let backup = tokio::select! {
            made = create::make(cluster) => made,
            failed = renew => failed,
            () = stop.wait() => Err(anyhow!("interrupted")),
        }?;
        // The deletion gets a whole pause.
        pause().await.map(|()| backup.id)
    };
    match made.await {
        Ok(backup) => delete.await.map(|()| backup),
        Err(error) => {
            ask_proxies(cluster, &["CLIENT", "UNPAUSE"]).await;
            Err(error.context(NO_BACKUP))
        }
    }
}

/// The replies of those that carry the command out.
async fn ask_proxies(cluster: &ClusterArgs, words: &[&str]) -> Vec<Value> {
    let ask = async |mut proxy: Connection| {
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, proxy.call(words)).await;
        reply.ok()?.ok().filter(|reply| !reply.is_error())
    };
    let proxies = cluster.connect_all().await.unwrap_or_default();
    join_all(proxies.into_iter().map(ask)).await.into_iter().flatten().collect()
}
