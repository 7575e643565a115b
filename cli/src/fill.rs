//! An empty cluster while it is being filled, by a backup or by a file.
//!
//! The key [`MARK`] says with what. So something that was cut off can be begun again, and nobody takes half of it
//! for the whole.

use crate::load::Target;
use anyhow::{bail, ensure};
use holdfast_proto::resp::reply::Value;

const MARK: &str = "holdfast:restoring";

/// Fills an empty cluster with `what`. If `load` fails, the cluster is empty again; but not if an earlier attempt had
/// begun it, since clients may have written to it for days.
pub(crate) async fn run<T>(
    target: &Target,
    what: &str,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let was_empty = begin(target, what).await?;
    match without_eviction(target, load).await {
        Ok(loaded) => end(target).await.map(|()| loaded),
        Err(error) if !was_empty => Err(error.context("the cluster is filled in part only")),
        Err(error) => Err(error.context(match target.call(&["FLUSHALL"]).await {
            Ok(_) => "the cluster was emptied again",
            Err(_) => "the cluster is filled in part only",
        })),
    }
}

/// A cluster that may evict takes any amount without an error.
pub(crate) async fn without_eviction<T>(
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let before = target.figure("evicted_keys").await?;
    let loaded = load.await?;
    let evicted = target.figure("evicted_keys").await?.saturating_sub(before);
    ensure!(evicted == 0, "there is no room for it within maxmemory: {evicted} keys were evicted");
    Ok(loaded)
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
