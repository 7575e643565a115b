//! `chaos local`.

use crate::shared::{self, Defaults, LoadArgs};
use anyhow::Context;
use holdfast_chaos_tests::local::cluster::{LocalCluster, Shape};
use holdfast_chaos_tests::local::network;
use holdfast_chaos_tests::run::{RunOptions, run as run_on};
use holdfast_chaos_tests::{restore, workload};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// Run a cluster of real processes under load, break it all the time, and judge what clients saw.
#[derive(clap::Args)]
pub(crate) struct LocalArgs {
    #[command(flatten)]
    load: LoadArgs,
    #[arg(long, default_value_t = 2)]
    shards: u32,
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    #[arg(long, default_value_t = 3)]
    sentinels: usize,
    #[arg(long, default_value_t = 2)]
    proxies: usize,
    #[arg(long, default_value = "aof-everysec")]
    persistence: String,
    /// Keep about half of the objects under co-location rules.
    #[arg(long)]
    rules: bool,
    /// Give each node a file system of this size, which the fault `disk-full` really fills.
    #[arg(long, value_name = "MB")]
    disk_mb: Option<u32>,
    /// Let no process take more, and the data take a quarter of it.
    #[arg(long, value_name = "MB")]
    memory_mb: Option<u32>,
    /// End with a FLUSHALL amid the work, and judge what comes back in new clusters of so many shards, like 1,2,5.
    #[arg(long, value_name = "SHARDS", value_delimiter = ',')]
    restore: Vec<u32>,
    /// Use this machine's loopback and leave the links whole.
    #[arg(long)]
    no_namespaces: bool,
    /// Plain TCP between the processes, for builds that know nothing else.
    #[arg(long)]
    no_internal_tls: bool,
    /// The `holdfast` binary [default: beside this one].
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The build that the fault `upgrade` goes to, and then back from [default: the same].
    #[arg(long, value_name = "BINARY")]
    upgrade_to: Option<PathBuf>,
}

impl LocalArgs {
    fn shape(&self, binary: &Path) -> Shape {
        let builds = [binary, self.upgrade_to.as_deref().unwrap_or(binary)];
        Shape {
            builds: builds.map(|build| build.display().to_string()),
            nodes: self.nodes,
            sentinels: self.sentinels,
            proxies: self.proxies,
            shards: self.shards,
            replicas: 3.min(self.nodes as u32),
            persistence: self.persistence.clone(),
            rules: self.rules.then(workload::colocation_rules),
            internal_tls: !self.no_internal_tls,
            backup: None,
            disk_mb: self.disk_mb,
            memory_mb: self.memory_mb,
        }
    }

    fn options(&self) -> anyhow::Result<RunOptions> {
        let rules = if self.rules { " --rules" } else { "" };
        let limits = [("disk", self.disk_mb), ("memory", self.memory_mb)];
        let limits: String = limits
            .iter()
            .filter_map(|(what, mb)| Some(format!(" --{what}-mb {}", (*mb)?)))
            .collect();
        let own = format!(
            "--shards {} --nodes {} --sentinels {} --proxies {} --persistence {}{rules}{limits}",
            self.shards, self.nodes, self.sentinels, self.proxies, self.persistence,
        );
        let defaults =
            Defaults { subcommand: "local", faults: &["mix"], report: "chaos-report", hostile: 1 };
        self.load.options(&own, &defaults)
    }
}

pub(crate) fn run(args: &LocalArgs) -> anyhow::Result<bool> {
    anyhow::ensure!(
        holdfast_platform::faults::AVAILABLE,
        "a release build injects no faults: build `chaos` and `holdfast` with --features holdfast-cli/fault-injection"
    );
    if let Some(code) = network::enter(!args.no_namespaces)? {
        std::process::exit(code);
    }
    let options = args.options()?;
    let binary = match &args.binary {
        Some(binary) => binary.clone(),
        None => std::env::current_exe()?.with_file_name("holdfast"),
    };
    if !args.restore.is_empty() {
        let verdicts = restore::run(&options, args.shape(&binary), &binary, &args.restore)?;
        return Ok(shared::print_verdicts(&verdicts));
    }
    let data = tempfile::Builder::new().prefix("holdfast-chaos-").tempdir()?;
    let logs = options.report.join("logs");
    let started = Instant::now();
    let cluster = LocalCluster::start(args.shape(&binary), &binary, data.path(), &logs)
        .with_context(|| format!("start a cluster; see {}", logs.display()))?;
    eprintln!("chaos: the cluster serves after {:.1} s", started.elapsed().as_secs_f64());
    let report = run_on(&options, Arc::new(cluster))?;
    shared::print(&report, &options.report);
    Ok(report.is_fine())
}
