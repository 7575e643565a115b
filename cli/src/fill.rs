//! An empty cluster while it is being filled, by a backup or by a file.
//!
//! The key [`MARK`] says with what. So something that was cut off can be begun again, and nobody takes half of it
//! for the whole.

use crate::cluster::ClusterArgs;
use crate::load::{OUTAGE_MAX, RETRY_PAUSE, Target};
use anyhow::{bail, ensure};
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeSet;
use std::time::Instant;

const MARK: &str = "holdfast:restoring";

/// Fills an empty cluster with `what`. If `load` fails, the cluster is empty again; but not if an earlier attempt had
/// begun it, since clients may have written to it for days.
pub(crate) async fn run<T>(
    cluster: &ClusterArgs,
    target: &Target,
    what: &str,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let was_empty = begin(target, what).await?;
    match without_losses(cluster, target, load).await {
        Ok(loaded) => end(target).await.map(|()| loaded),
        Err(error) if !was_empty => Err(error.context("the cluster is filled in part only")),
        Err(error) => Err(error.context(match target.call(&["FLUSHALL"]).await {
            Ok(_) => "the cluster was emptied again",
            Err(_) => "the cluster is filled in part only",
        })),
    }
}

/// Fails if keys that were taken may be gone: a cluster that may evict takes any amount without an error, and a
/// loss of power takes the last writes.
pub(crate) async fn without_losses<T>(
    cluster: &ClusterArgs,
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let (loaded, evicted) = without_setbacks(cluster, target, load).await?;
    ensure!(evicted == 0, "there is no room for it within maxmemory: {evicted} keys were evicted");
    Ok(loaded)
}

/// The same for a cluster that is in use, where evictions may be as usual: they are only counted.
pub(crate) async fn without_setbacks<T>(
    cluster: &ClusterArgs,
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, u64)> {
    let before = target.figure("evicted_keys").await?;
    let former = setbacks(cluster).await?;
    let loaded = load.await?;
    // A shard that has just lost power answers only after its recovery.
    target.call(&["DBSIZE"]).await?;
    let present = setbacks(cluster).await.unwrap_or_else(|error| {
        // That is no reason to remove what was loaded.
        eprintln!("holdfast: whether a shard has lost writes meanwhile is not known: {error:#}");
        Setbacks::default()
    });
    present.check_against(&former)?;
    Ok((loaded, target.figure("evicted_keys").await?.saturating_sub(before)))
}

/// Names the last time that each shard went on without all that it had, in a word each: its id, the number of its last recovery,
/// and the replica that it was founded anew with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Setbacks(pub(crate) String);

impl Setbacks {
    /// Fails if there is a new one.
    pub(crate) fn check_against(&self, former: &Self) -> anyhow::Result<()> {
        let former: BTreeSet<&str> = former.0.split_whitespace().collect();
        let new = self.0.split_whitespace().find(|word| !former.contains(word));
        match new.and_then(|word| word.split(':').next()) {
            None => Ok(()),
            Some(shard) => bail!(
                "shard {shard} may have lost writes meanwhile (`holdfast events`): give the same command again"
            ),
        }
    }
}

/// As the sentinels have them now.
pub(crate) async fn setbacks(cluster: &ClusterArgs) -> anyhow::Result<Setbacks> {
    let (access, begun) = (cluster.access()?, Instant::now());
    let topology = loop {
        match access.topology().await {
            Ok(topology) => break topology,
            Err(error) if begun.elapsed() >= OUTAGE_MAX => return Err(error),
            // Nothing tells when the sentinels are back.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    };
    let mut found = Vec::new();
    for shard in &topology.shards {
        let id = shard.id;
        found.extend(shard.recovery.iter().map(|recovery| format!("{id}:{}", recovery.number)));
        let refounded = shard.replicas.iter().filter(|replica| replica.origin.is_some());
        found.extend(refounded.map(|replica| format!("{id}:r{}", replica.raft_id)));
    }
    Ok(Setbacks(found.join(" ")))
}

/// Refuses what is surely too large: data take more in memory than these bytes in a file.
pub(crate) async fn check_room(target: &Target, bytes: u64) -> anyhow::Result<()> {
    let limit = target.figure("maxmemory").await?;
    ensure!(
        limit == 0 || bytes <= limit,
        "there is no room for it: it has {bytes} bytes, and maxmemory is {limit}"
    );
    Ok(())
}

/// Marks an empty cluster, or finds the mark of the same thing. Says whether it was empty.
async fn begin(target: &Target, what: &str) -> anyhow::Result<bool> {
    let keys = target.key_count().await?;
    match target.call(&["GET", MARK]).await? {
        Value::Bulk(mark) if *mark == *what.as_bytes() => return Ok(false),
        Value::Bulk(mark) => bail!(
            "the cluster has a part of something else ({}); FLUSHALL removes it",
            String::from_utf8_lossy(&mark)
        ),
        _ if keys > 0 => bail!("the cluster has {keys} keys already; it must be empty"),
        _ => {}
    }
    target.call(&["SET", MARK, what]).await?;
    Ok(true)
}

/// Marks a cluster that was emptied just now, whatever clients have written since.
pub(crate) async fn begin_anew(target: &Target, what: &str) -> anyhow::Result<()> {
    target.call(&["SET", MARK, what]).await.map(drop)
}

/// Says that everything is there.
pub(crate) async fn end(target: &Target) -> anyhow::Result<()> {
    target.call(&["DEL", MARK]).await.map(drop)
}
