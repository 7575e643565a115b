//! Recognises data directories of the release 1f54704 (format 1), before anything is written to them.
//!
//! That release stored no version, so each kind is told by a field that every later one writes.

use serde_json::Value;
use std::path::Path;

/// The directory of `holdfast up`.
pub(crate) fn refuse_cluster(data_dir: &Path) -> anyhow::Result<()> {
    let layout = read(&data_dir.join("cluster.json"));
    let sentinel = &layout["sentinels"][0];
    refuse_if(sentinel.get("api").is_some() && sentinel.get("dashboard").is_none(), data_dir)
}

pub(crate) fn refuse_node(data_dir: &Path) -> anyhow::Result<()> {
    let record = read(&data_dir.join("raft/durable.json"));
    let is_old = record["groups"].as_object().is_some_and(|groups| match groups.values().next() {
        Some(group) => group.get("cut_in").is_none(),
        // A node without replicas. Later releases count the start before they open the log.
        None => !data_dir.join("starts").exists() && !data_dir.join("log-opened").exists(),
    });
    refuse_if(is_old, data_dir)
}

pub(crate) fn refuse_sentinel(data_dir: &Path) -> anyhow::Result<()> {
    let owner = read(&data_dir.join("identity.json"));
    refuse_if(owner.get("sentinel").is_some() && owner.get("standing").is_none(), data_dir)
}

/// Null if it is missing or damaged, which whoever opens the directory reports.
fn read(file: &Path) -> Value {
    let bytes = std::fs::read(file).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn refuse_if(is_old: bool, data_dir: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_old,
        "{} is a data directory of the release 1f54704 (format 1), which this build cannot open; nothing in it was \
         changed. To migrate, serve it with that release and send it `CONFIG SET notify-keyspace-events EA`, start a new \
         cluster in another directory and on other ports, and run `holdfast import OLD-URI \
         --source-cacert OLD-CA` (docs/upgrades.md)",
        data_dir.display()
    );
    Ok(())
}
