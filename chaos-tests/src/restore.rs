//! A FLUSHALL amid the clients' work, after faults: what is restored to just before it must fit the history up to
//! there, as if the new cluster were the old one.

use crate::check::history::{NEVER, Operation, Outcome};
use crate::check::{self, Limits, Verdict};
use crate::harness::{Cluster, ClusterOptions};
use crate::local::cluster::{LocalCluster, Shape};
use crate::nemesis::Nemesis;
use crate::run::{RunOptions, limits};
use crate::target::{Endpoint, ErrorMeaning, Later, meaning};
use crate::workload::{Object, Workload, final_scan};
use anyhow::{Context, bail, ensure};
use holdfast_backup::StoreConfig;
use holdfast_cli::client::Connection;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Clients work for so long on the healed cluster, before the FLUSHALL and after it.
const AROUND: Duration = Duration::from_secs(1);
const ARCHIVED_WITHIN: Duration = Duration::from_secs(120);
/// Of the new clusters.
const PORT: u16 = 19_000;

struct Run<'a> {
    binary: &'a Path,
    store: StoreConfig,
    limits: Limits,
    epoch: Instant,
    runtime: Runtime,
}

/// What is known of the time before the FLUSHALL.
struct Past {
    operations: Vec<Operation>,
    objects: Vec<Object>,
    /// The FLUSHALL's name in `backup log`.
    entry: String,
}

/// Restores into each number of shards twice: beside the old cluster, and when nothing but the store is left of it.
pub fn run(
    options: &RunOptions,
    shape: Shape,
    binary: &Path,
    shards: &[u32],
) -> anyhow::Result<Vec<(String, Verdict)>> {
    let (data, outside) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let store = StoreConfig::new(
        format!("file://{}/store", outside.path().display()),
        outside.path().join("key"),
    );
    std::fs::write(&store.key_file, format!("{:064x}", options.plan.seed))?;
    let shape = Shape { backup: Some(store.clone()), ..shape };
    let cluster =
        Arc::new(LocalCluster::start(shape, binary, data.path(), &options.report.join("logs"))?);
    let run = Run {
        binary,
        store,
        limits: limits(options),
        epoch: Instant::now(),
        runtime: Runtime::new()?,
    };
    let past = run.work(options, &cluster, data.path())?;
    let restore = |when: &str| {
        let one =
            |shards: &u32| Ok((format!("{shards} shards, {when}"), run.restore(&past, *shards)?));
        shards.iter().map(one).collect::<anyhow::Result<Vec<_>>>()
    };
    let mut verdicts = restore("beside the old cluster")?;
    drop(cluster);
    data.close()?;
    verdicts.extend(restore("all folders deleted")?);
    Ok(verdicts)
}

impl Run<'_> {
    fn work(
        &self,
        options: &RunOptions,
        cluster: &Arc<LocalCluster>,
        folder: &Path,
    ) -> anyhow::Result<Past> {
        self.holdfast(folder, &["parameters", "set", "backup-log-interval=1"])?;
        let workload = self.runtime.block_on(async {
            Workload::start(cluster.clone(), options.workload.clone(), self.epoch)
        });
        let nemesis = Nemesis::start(cluster.clone(), options.plan.clone(), self.epoch)?;
        sleep(options.length / 2);
        let backup = self.holdfast(folder, &["backup", "create"]);
        sleep(options.length / 2);
        let (episodes, ailment) = nemesis.finish();
        backup?;
        if let Some(ailment) = ailment {
            bail!("the cluster does not heal: {ailment}");
        }
        eprintln!("chaos: FLUSHALL after {} faults", episodes.len());
        sleep(AROUND);
        let (mut connection, _) = self.runtime.block_on(cluster.connect(0))?;
        let sent = self.epoch.elapsed().as_nanos() as u64;
        ensure!(
            self.runtime.block_on(connection.call(&["FLUSHALL"]))?.is_ok(),
            "FLUSHALL was refused"
        );
        let answered = self.epoch.elapsed().as_nanos() as u64;
        sleep(AROUND);
        let (recording, objects) = self.runtime.block_on(workload.finish());
        let mut operations = recording.operations;
        operations.retain(|operation| operation.start < answered);
        // These may have come before it or after it.
        for operation in operations.iter_mut().filter(|operation| operation.end >= sent) {
            (operation.end, operation.outcome) = (NEVER, Outcome::Unknown);
        }
        Ok(Past { operations, objects, entry: self.find_flush(folder)? })
    }

    fn find_flush(&self, folder: &Path) -> anyhow::Result<String> {
        let deadline = Instant::now() + ARCHIVED_WITHIN;
        loop {
            let log: Value = serde_json::from_slice(
                &self.holdfast(folder, &["backup", "log", "--find", "FLUSHALL"])?,
            )?;
            if let Some(entry) = log["found"][0]["entry"].as_str() {
                return Ok(entry.to_owned());
            }
            ensure!(Instant::now() < deadline, "the FLUSHALL is not archived: {log}");
            sleep(AROUND);
        }
    }

    fn restore(&self, past: &Past, shards: u32) -> anyhow::Result<Verdict> {
        let folder = tempfile::tempdir()?;
        let options = ClusterOptions {
            shards,
            replicas: 1,
            persistence: "aof-everysec".to_owned(),
            port: PORT,
            internal_port: PORT + 1,
            binary: self.binary.to_owned(),
        };
        let cluster = self.runtime.block_on(Cluster::start(folder.path(), &options))?;
        let key_file = self.store.key_file.to_str().context("a plain path")?;
        self.holdfast(
            folder.path(),
            &[
                "restore",
                "--before",
                &past.entry,
                "--from",
                &self.store.store,
                "--key-file",
                key_file,
            ],
        )?;
        let scan = self.runtime.block_on(final_scan(&cluster, &past.objects, self.epoch))?;
        Ok(check::check(&[past.operations.as_slice(), &scan.operations].concat(), &self.limits))
    }

    /// What an operator's command prints.
    fn holdfast(&self, cluster: &Path, words: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = Command::new(self.binary)
            .args(words)
            .args(["--json", "--cluster"])
            .arg(cluster)
            .output()?;
        ensure!(
            output.status.success(),
            "{}: {}",
            words.join(" "),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(output.stdout)
    }
}

impl Endpoint for Cluster {
    fn connect(&self, _client: u32) -> Later<'_, anyhow::Result<(Connection, String)>> {
        Box::pin(async { Ok((Self::connect(self).await?, "proxy-1".to_owned())) })
    }

    fn meaning(&self, error: &str) -> ErrorMeaning {
        meaning(error)
    }
}
