//! `holdfast upgrade`: every process starts anew, one at a time, and only while nothing else is missing.

use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::deployment::authority::role_of;
use crate::deployment::files;
use crate::output::say;
use anyhow::{Context, bail, ensure};
use holdfast_node::Config as NodeConfig;
use holdfast_platform::mtls::Role;
use holdfast_platform::text_file;
use holdfast_proto::level::needs_bridge;
use holdfast_proto::v1::Topology;
use holdfast_sentinel::reports::condition::{self, Condition};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Sentinels first: a build that does not start is found where no client depends on it.
const ORDER: [Role; 3] = [Role::Sentinel, Role::Node, Role::Proxy];
/// The cluster must look whole for longer than the sentinels take to notice a silent node.
const STEADY: Duration = Duration::from_secs(2);
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Restart all processes one at a time, so that they run the program that is installed now.
///
/// It proceeds only while the cluster is healthy, and stops at the first process that does not come back.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  cargo build --release && holdfast upgrade\n  \
    holdfast upgrade --restart 'ssh $NAME systemctl restart holdfast-$ROLE@$NUMBER'")]
pub(crate) struct UpgradeArgs {
    /// A shell command that restarts one process, given NAME (node-2), ROLE and NUMBER [default: those of
    /// `holdfast up` are restarted].
    #[arg(long, value_name = "COMMAND")]
    restart: Option<String>,
    /// Restart nothing: only wait until the next process could be stopped.
    #[arg(long, conflicts_with = "restart")]
    check: bool,
    /// How long each step may take.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u32).range(3..))]
    timeout: u32,
}

/// A process, known by its configuration file.
struct Process {
    name: String,
    role: Role,
    config: PathBuf,
}

pub(crate) async fn run(args: &UpgradeArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (access, limit) = (cluster.installation()?, Duration::from_secs(args.timeout.into()));
    let mut processes = if args.check { Vec::new() } else { processes(&cluster.path())? };
    // Two would find the cluster whole at the same moment, and stop two nodes.
    let _lock = (!args.check).then(|| files::lock(&cluster.path())).transpose()?;
    let mut topology = wait(&access, limit, |_| true).await.context("nothing is restarted")?;
    leave_out_removed(&mut processes, &topology);
    if args.restart.is_none() {
        processes.iter().try_for_each(Process::check_program).context("nothing is restarted")?;
        let (_, program) = processes[0].under_up()?;
        if std::fs::canonicalize(&program).ok() != std::env::current_exe().ok() {
            eprintln!("`up` starts {program}, which is not the program that you have called");
        } else if needs_bridge(topology.level) {
            holdfast_platform::bridge::find().context("nothing is restarted")?;
        }
    }
    for process in &processes {
        let (began, name, before) =
            (Instant::now(), &process.name, starts(&topology, process.role));
        let stopped = || format!("stopped at {name}; the processes after it are untouched");
        match &args.restart {
            Some(command) => process.restart_with(command),
            None => process.restart_under_up(limit).await,
        }
        .with_context(stopped)?;
        // Sentinels do not register.
        let is_back =
            |now: &Topology| process.role == Role::Sentinel || starts(now, process.role) > before;
        topology = wait(&access, limit, is_back).await.with_context(stopped)?;
        if !cluster.json {
            say!("{name:<12} restarted in {:.1} s", began.elapsed().as_secs_f64());
        }
    }
    let names: Vec<&str> = processes.iter().map(|process| process.name.as_str()).collect();
    match cluster.json {
        true => say!("{}", serde_json::json!({ "restarted": names })),
        false => say!("the cluster is healthy"),
    }
    if !args.check && needs_bridge(topology.level) {
        eprintln!(
            "Nodes and proxies run the bridge, which converts the cluster in ten minutes. Run this command again when each node has \
             logged `the replica is converted` for each of its shards."
        );
    }
    Ok(())
}

/// A number that grows when a node, or a proxy, registers after a start.
fn starts(topology: &Topology, role: Role) -> u64 {
    match role {
        Role::Node => topology.nodes.iter().map(|node| node.incarnation).sum(),
        _ => topology.proxies.iter().map(|proxy| proxy.id).max().unwrap_or(0),
    }
}

/// Until the cluster has been whole for [`STEADY`].
async fn wait(
    access: &ClusterAccess,
    limit: Duration,
    is_back: impl Fn(&Topology) -> bool,
) -> anyhow::Result<Topology> {
    let began = Instant::now();
    let (mut troubled, mut told) = (began, began);
    loop {
        match look(access, &is_back).await {
            Ok(topology) if troubled.elapsed() >= STEADY => return Ok(topology),
            Ok(_) => {}
            Err(trouble) if began.elapsed() >= limit => return Err(trouble),
            Err(trouble) => {
                troubled = Instant::now();
                if told.elapsed() > 3 * STEADY {
                    told = troubled;
                    eprintln!("waiting: {trouble:#}");
                }
            }
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

async fn look(
    access: &ClusterAccess,
    is_back: impl Fn(&Topology) -> bool,
) -> anyhow::Result<Topology> {
    let mut status = access.status().await?;
    let topology = status.topology.take().context("the sentinel sent no topology")?;
    ensure!(is_back(&topology), "it has not registered again");
    // Trouble with backups makes no restart less safe, and the new build may be its cure.
    status.backups = None;
    status.instance_backups.clear();
    // Nor does a certificate that expires soon.
    status.certificates.clear();
    let report = condition::examine(&status, &topology, access.uris());
    ensure!(report.condition == Condition::Healthy, "{}", report.findings.join("; "));
    for sentinel in &topology.sentinels {
        access.client().introduction(&sentinel.api_addr).await?;
    }
    Ok(topology)
}

/// In the order of their restarts. `init` writes their files beside the cluster's, `up` into `conf`.
fn processes(cluster_file: &Path) -> anyhow::Result<Vec<Process>> {
    let beside = cluster_file.canonicalize()?.with_file_name("");
    let folder = Some(beside.join("conf")).filter(|conf| conf.is_dir()).unwrap_or(beside);
    let process = |config: PathBuf| {
        let name = config.file_name()?.to_str()?.strip_suffix(".toml")?.to_owned();
        Some(Process {
            role: role_of(&name).ok().filter(|role| ORDER.contains(role))?,
            name,
            config,
        })
    };
    let files = std::fs::read_dir(&folder)?.flatten();
    let mut found: Vec<Process> = files.filter_map(|file| process(file.path())).collect();
    ensure!(!found.is_empty(), "{} has no configuration files of processes", folder.display());
    found.sort_by_key(|each| (ORDER.iter().position(|role| *role == each.role), each.name.clone()));
    Ok(found)
}

/// The file of a node stays when that is removed. Only if each present node has one is it sure which those are.
fn leave_out_removed(processes: &mut Vec<Process>, topology: &Topology) {
    let addresses: Vec<String> = processes.iter().filter_map(Process::peer_addr).collect();
    // One that is gone stays listed for a while, without an address.
    let mut present = topology.nodes.iter().filter(|node| !node.peer_addr.is_empty());
    if !present.all(|node| addresses.contains(&node.peer_addr)) {
        return;
    }
    processes.retain(|process| {
        let is_absent = |addr| topology.nodes.iter().all(|node| node.peer_addr != addr);
        let is_removed = process.peer_addr().is_some_and(is_absent);
        if is_removed {
            eprintln!("{} is left out: the cluster has no node at its address", process.name);
        }
        !is_removed
    });
}

impl Process {
    /// Of a node.
    fn peer_addr(&self) -> Option<String> {
        let text = text_file::read(&self.config).ok()?;
        let config: NodeConfig = toml::from_str(&text).ok()?;
        Some(config.advertised(config.peer_listen))
    }

    /// Its id and its program, if `up` runs it now.
    fn under_up(&self) -> anyhow::Result<(Pid, String)> {
        let tail = format!("\0--config\0{}\0--end-with-parent\0", self.config.display());
        let found = std::fs::read_dir("/proc")?.flatten().find_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let line = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
            Some((pid, line.strip_suffix(&tail)?.split('\0').next()?.to_owned()))
        });
        found.with_context(|| {
            format!("{} does not run under `holdfast up`; see --restart", self.name)
        })
    }

    fn check_program(&self) -> anyhow::Result<()> {
        let (_, program) = self.under_up()?;
        match Command::new(&program).arg("--version").output() {
            Ok(said) if said.stdout.starts_with(b"holdfast ") => Ok(()),
            Ok(_) => bail!("{program} is not holdfast"),
            Err(error) => bail!("{program} does not run: {error}"),
        }
    }

    async fn restart_under_up(&self, limit: Duration) -> anyhow::Result<()> {
        let ((old, _), began) = (self.under_up()?, Instant::now());
        kill_process(old, Signal::TERM)?;
        while self.under_up().is_ok_and(|(pid, _)| pid == old) {
            ensure!(began.elapsed() < limit, "it does not end");
            tokio::time::sleep(LOOK_PAUSE).await;
        }
        Ok(())
    }

    fn restart_with(&self, command: &str) -> anyhow::Result<()> {
        let (role, number) = self.name.split_once('-').unwrap_or((&self.name, ""));
        let names = [("NAME", self.name.as_str()), ("ROLE", role), ("NUMBER", number)];
        let status = Command::new("sh")
            .args(["-c", command])
            .envs(names)
            .stdout(std::io::stderr())
            .status()?;
        ensure!(status.success(), "the command of --restart failed ({status})");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::NodeInfo;

    #[test]
    fn the_file_of_a_removed_node_is_left_out() {
        let folder = tempfile::tempdir().unwrap();
        for number in 1..=3 {
            let ports = ["link", "peer", "heartbeat", "control", "metrics"]
                .map(|port| format!("{port}-listen = '10.0.0.{number}:7'\n"));
            let rest = format!("cluster-id = '{:032}'\nsentinels = []\ndata-dir = 'data'\n", 0);
            std::fs::write(
                folder.path().join(format!("node-{number}.toml")),
                rest + &ports.concat(),
            )
            .unwrap();
        }
        let restarted = |addresses: [&str; 3]| {
            let node = |addr: &str| NodeInfo { peer_addr: addr.to_owned(), ..Default::default() };
            let topology = Topology { nodes: addresses.map(node).into(), ..Default::default() };
            let mut found = processes(&folder.path().join("node-1.toml")).unwrap();
            leave_out_removed(&mut found, &topology);
            found.into_iter().map(|process| process.name).collect::<Vec<_>>()
        };
        assert_eq!(restarted(["10.0.0.1:7", "", "10.0.0.3:7"]), ["node-1", "node-3"]);
        assert_eq!(
            restarted(["10.0.0.1:7", "", "moved:7"]).len(),
            3,
            "it may be any of the others"
        );
    }
}
