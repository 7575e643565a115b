//! A cluster of real processes, started by `holdfast up` in a folder of its own.

use anyhow::{Context, bail};
use holdfast_cli::client::{ClientTls, Connection, Uri};
use holdfast_cli::cluster::{ClusterAccess, ClusterFile};
use holdfast_platform::faults;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::v1::{
    NodeDuty, NodeHealth, PersistenceMode, ReplicaRole, ReplicaStatus, ReshardRequest,
    SetPlanRequest, ShardList, StatusReply,
};
use holdfast_sentinel::metadata::replicas::mode_name;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How a test cluster is shaped.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub shards: u32,
    pub replicas: u32,
    pub persistence: String,
    pub port: u16,
    pub internal_port: u16,
    /// The `holdfast` binary.
    pub binary: PathBuf,
}

/// A running cluster; dropped, it is stopped.
pub struct Cluster {
    pub folder: PathBuf,
    supervisor: Child,
    file: ClusterFile,
    access: ClusterAccess,
    options: ClusterOptions,
}

impl Cluster {
    /// Starts a cluster (or continues with the one in `folder`) and waits until it serves.
    pub async fn start(folder: &Path, options: &ClusterOptions) -> anyhow::Result<Self> {
        Self::start_in(folder, options, &[]).await
    }

    /// The same on a machine that lost power, with all that was not synced, since its last boot id.
    pub async fn start_after_boot(
        folder: &Path,
        options: &ClusterOptions,
        boot_id: &str,
    ) -> anyhow::Result<Self> {
        let environment = [("HOLDFAST_FAULTS", "1"), ("HOLDFAST_BOOT_ID", boot_id)];
        Self::start_in(folder, options, &environment).await
    }

    /// The same with these environment variables.
    pub async fn start_in(
        folder: &Path,
        options: &ClusterOptions,
        environment: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let log = std::fs::File::options().create(true).append(true).open(folder.join("up.log"))?;
        let mut supervisor = Command::new(&options.binary)
            .arg("up")
            .args(["--data-dir".as_ref(), folder.as_os_str()])
            .args(["--shards", &options.shards.to_string()])
            .args(["--replicas", &options.replicas.to_string()])
            .args(["--persistence", &options.persistence])
            .args(["--port", &options.port.to_string()])
            .args(["--internal-port", &options.internal_port.to_string()])
            .arg("--no-status")
            // Not the home directory. A variable, which earlier releases ignore.
            .env("HOLDFAST_BACKUP_DIR", folder)
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", options.binary.display()))?;
        let path = folder.join(ClusterFile::NAME);
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(status) = supervisor.try_wait()? {
                let log = std::fs::read_to_string(folder.join("up.log")).unwrap_or_default();
                bail!("holdfast up ended ({status}): {}", log.lines().last().unwrap_or_default());
            }
            if path.exists()
                && let Ok(access) = ClusterAccess::from_file(&path)
                && access.is_serving().await
                // The sentinels record a primary a moment after it serves.
                && access.topology().await.is_ok_and(|it| it.shards.iter().all(|shard| shard.primary_node != 0))
            {
                let file = ClusterFile::load(&path)?;
                let folder = folder.to_owned();
                return Ok(Self { folder, supervisor, file, access, options: options.clone() });
            }
            if Instant::now() > deadline {
                let logs = ends_of_logs(folder);
                stop(&mut supervisor);
                bail!("the cluster does not serve after 60 s:\n{logs}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn options(&self) -> &ClusterOptions {
        &self.options
    }

    /// Gives a process these faults from now on (`holdfast_platform::faults`), if the cluster was started after a
    /// stated boot.
    pub fn set_faults(&self, name: &str, faults: &str) -> anyhow::Result<()> {
        std::fs::write(self.folder.join(name).join(faults::FILE), faults)?;
        Ok(())
    }

    /// The same for a process that runs; returns when the faults are in force.
    pub fn inject(&self, name: &str, faults: &str) -> anyhow::Result<()> {
        self.set_faults(name, faults)?;
        let (echo, begun) = (self.folder.join(name).join(faults::ECHO_FILE), Instant::now());
        while !std::fs::read_to_string(&echo).is_ok_and(|read| read == faults) {
            anyhow::ensure!(begun.elapsed().as_secs() < 60, "{name} does not read its faults");
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// What clients connect to.
    pub fn uri(&self) -> &str {
        &self.file.uris[0]
    }

    /// Authority of the proxy's certificate.
    pub fn ca_cert(&self) -> &Path {
        &self.file.ca_cert
    }

    pub async fn connect(&self) -> anyhow::Result<Connection> {
        let uri = Uri::parse(self.file.uris.first().context("a proxy")?)?;
        let tls = ClientTls::new(Some(&self.file.ca_cert), false)?;
        Connection::open(&uri, Some(&tls)).await
    }

    pub async fn status(&self) -> anyhow::Result<StatusReply> {
        self.access.status().await
    }

    pub fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// The pid of `node-1`, `sentinel-2`, `proxy-1`, …; `None` while it is down.
    pub fn pid(&self, name: &str) -> Option<i32> {
        let supervisor = self.supervisor.id();
        let children =
            std::fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children"))
                .ok()?;
        let wanted = format!("/{name}.toml");
        children.split_whitespace().find_map(|pid| {
            let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            let found = command.split('\0').any(|word| word.ends_with(&wanted));
            // A zombie has an empty command line, so what is found is alive.
            found.then(|| pid.parse().ok()).flatten()
        })
    }

    /// The pids of all processes of a role that live.
    pub fn pids(&self, role: &str) -> Vec<i32> {
        self.names(role).iter().filter_map(|name| self.pid(name)).collect()
    }

    /// The names of all processes of a role.
    pub fn names(&self, role: &str) -> Vec<String> {
        let folder = self.folder.join("conf");
        let mut names: Vec<String> = std::fs::read_dir(folder)
            .map(|entries| {
                entries
                    .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
                    .filter_map(|name| name.strip_suffix(".toml").map(str::to_owned))
                    .filter(|name| name.starts_with(role))
                    .collect()
            })
            .unwrap_or_default();
        names.sort();
        names
    }

    /// The process name of a node id: nodes get their ids in the order in which they register.
    pub async fn node_name(&self, node: u64) -> anyhow::Result<String> {
        let status = self.status().await?;
        let topology = status.topology.context("a topology")?;
        let info = topology.nodes.iter().find(|info| info.id == node).context("a known node")?;
        for name in self.names("node") {
            let path = self.folder.join("conf").join(format!("{name}.toml"));
            if std::fs::read_to_string(path)?.contains(&format!("\"{}\"", info.link_addr)) {
                return Ok(name);
            }
        }
        bail!("no process listens on {}", info.link_addr)
    }

    /// Sends a signal to a process of this cluster.
    pub fn signal(&self, name: &str, signal: rustix::process::Signal) -> anyhow::Result<()> {
        let pid = self.pid(name).with_context(|| format!("{name} does not run"))?;
        let pid = rustix::process::Pid::from_raw(pid).context("a pid")?;
        rustix::process::kill_process(pid, signal).with_context(|| format!("signal {name}"))
    }

    /// Node id of a shard's primary.
    pub async fn primary(&self, shard: u32) -> anyhow::Result<u64> {
        let topology = self.status().await?.topology.context("a topology")?;
        let shard = topology.shards.iter().find(|info| info.id == shard).context("a shard")?;
        Ok(shard.primary_node)
    }

    /// Waits until every node is up and every replica has applied what its primary has.
    pub async fn wait_healthy(&self, limit: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        loop {
            let reason = match self.status().await {
                Ok(status) => unhealthy(&status, self.options.replicas as usize),
                Err(error) => Some(error.to_string()),
            };
            let Some(reason) = reason else { return Ok(()) };
            if Instant::now() > deadline {
                bail!("not healthy after {limit:?}: {reason}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// SIGKILL to every process, the supervisor first so that it restarts nothing.
    pub fn kill_all(mut self) -> PathBuf {
        let names: Vec<String> =
            ["proxy", "node", "sentinel"].iter().flat_map(|role| self.names(role)).collect();
        let pids: Vec<i32> = names.iter().filter_map(|name| self.pid(name)).collect();
        let _ = self.supervisor.kill();
        for pid in pids.iter().filter_map(|pid| rustix::process::Pid::from_raw(*pid)) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        let _ = self.supervisor.wait();
        // Their ports are free when they have ended.
        while pids.iter().any(|pid| is_alive(*pid)) {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.folder.clone()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", ends_of_logs(&self.folder));
        }
        stop(&mut self.supervisor);
    }
}

fn stop(supervisor: &mut Child) {
    if let Ok(None) = supervisor.try_wait() {
        let pid = rustix::process::Pid::from_child(supervisor);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = supervisor.wait();
    }
}

/// The folder is gone when somebody reads why a test failed.
fn ends_of_logs(folder: &Path) -> String {
    let files = std::fs::read_dir(folder.join("logs")).into_iter().flatten().flatten();
    let ends = files.filter(|file| file.path().is_file()).map(|file| {
        let text = std::fs::read_to_string(file.path()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let end = lines[lines.len().saturating_sub(30)..].join("\n");
        format!("== {}\n{end}\n", file.file_name().display())
    });
    ends.collect()
}

/// A zombie is not, once its other threads have ended too: the last one closes its sockets.
fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    threads > 1 || stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['Z', 'X']))
}

/// Why the cluster is not in full health; `None` when it is: any replica may be lost then, and the others are a
/// majority.
pub(crate) fn unhealthy(status: &StatusReply, replicas: usize) -> Option<String> {
    let Some(topology) = &status.topology else {
        return Some("the sentinels know no topology".to_owned());
    };
    if topology.shards.is_empty() {
        return Some("no shard is known".to_owned());
    }
    // The others are gone: nobody expects them back, and what they said last counts for nothing.
    let expected = |id| topology.nodes.iter().any(|n| n.id == id && !n.link_addr.is_empty());
    for node in status.nodes.iter().filter(|node| expected(node.node)) {
        if node.health() != NodeHealth::Up {
            return Some(format!("node {} is not up", node.node));
        }
    }
    for shard in &topology.shards {
        let votes = |raft_id| {
            let member = shard.replicas.iter().find(|member| member.raft_id == raft_id);
            member.is_some_and(|member| member.role() == ReplicaRole::Voter)
        };
        let states: Vec<_> = status
            .nodes
            .iter()
            .filter(|node| expected(node.node))
            .flat_map(|node| &node.replicas)
            .filter(|state| state.shard == shard.id && votes(state.raft_id) && state.takes_part())
            .collect();
        if states.len() < replicas {
            return Some(format!("{} replicas of shard {} take part", states.len(), shard.id));
        }
        let Some(primary) = states.iter().find(|state| state.serving) else {
            return Some(format!("shard {} has no serving primary", shard.id));
        };
        // Under load the last few entries are always in flight.
        let lags = |state: &&ReplicaStatus| {
            state.catches_up || state.applied_index + 5_000 < primary.applied_index
        };
        if states.iter().any(lags) {
            return Some(format!("a replica of shard {} lags", shard.id));
        }
    }
    None
}

/// See [`crate::target::Target::reshard`]. The newest shards go first.
pub(crate) async fn reshard(access: ClusterAccess, wanted: u32) -> anyhow::Result<()> {
    let status = access.status().await?;
    let topology =
        status.topology.filter(|_| status.sentinel_leader != 0).context("no sentinel leads")?;
    anyhow::ensure!(topology.resharding.is_none(), "slots move: {:?}", status.resharding);
    let order = match wanted.checked_sub(topology.shards.len() as u32) {
        Some(0) => return Ok(()),
        Some(missing) => Order::AddShards(missing),
        None => Order::RemoveShards(ShardList {
            shards: topology.shards[wanted as usize..].iter().map(|shard| shard.id).collect(),
        }),
    };
    let request =
        ReshardRequest { order: Some(order), nonce: topology.version, ..Default::default() };
    bail!("ordered: {:?}", access.client().reshard(request).await?)
}

/// See [`crate::target::Target::replan`], for a cluster that was founded with three copies and this mode.
pub(crate) async fn replan(
    access: ClusterAccess,
    founded: String,
    smaller: bool,
) -> anyhow::Result<()> {
    use PersistenceMode::{AofAlways, AofEverysec, Rdb};
    let modes = [PersistenceMode::None, Rdb, AofEverysec, AofAlways];
    let founded = modes.into_iter().find(|mode| mode_name(*mode) == founded).context("a mode")?;
    let (copies, mode) = match (smaller, founded) {
        (false, _) => (3, founded),
        (true, AofAlways) => (2, AofEverysec),
        (true, _) => (2, AofAlways),
    };
    let status = access.status().await?;
    let topology =
        status.topology.filter(|_| status.sentinel_leader != 0).context("no sentinel leads")?;
    if topology.spec.is_none_or(|spec| (spec.replicas, spec.persistence()) != (copies, mode)) {
        let order = SetPlanRequest { copies, persistence: mode.into(), ..Default::default() };
        bail!("ordered: {:?}", access.client().set_plan(order).await?);
    }
    for shard in &topology.shards {
        let all_vote = shard.replicas.iter().all(|replica| replica.role() == ReplicaRole::Voter);
        anyhow::ensure!(all_vote && shard.replicas.len() == copies as usize, "{:?}", status.copies);
    }
    let mut up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up);
    match up.find(|node| node.persistence() != mode) {
        Some(node) => bail!("node {} has another persistence mode", node.node),
        None => Ok(()),
    }
}

/// See [`crate::target::Target::drain`].
pub(crate) async fn drain(access: ClusterAccess, node: u64, duty: NodeDuty) -> anyhow::Result<()> {
    let status = access.status().await?;
    let topology =
        status.topology.filter(|_| status.sentinel_leader != 0).context("no sentinel leads")?;
    if topology.nodes.iter().any(|info| info.id == node && info.duty() == duty) {
        return Ok(());
    }
    bail!("ordered: {:?}", access.client().drain_node(node, duty, false).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1;

    #[test]
    fn the_last_word_of_a_node_that_is_gone_makes_no_copy() {
        let mut status = StatusReply::default();
        let (mut topology, mut shard) = (v1::Topology::default(), v1::ShardInfo::default());
        for id in 1..=3 {
            let link_addr = format!("db{id}:7000");
            topology.nodes.push(v1::NodeInfo { id, link_addr, ..Default::default() });
            let role = ReplicaRole::Voter.into();
            shard.replicas.push(v1::ReplicaInfo {
                raft_id: id,
                node: id,
                role,
                ..Default::default()
            });
            let membership = Some(v1::Membership::default());
            let replica = v1::ReplicaStatus {
                raft_id: id,
                serving: id == 1,
                membership,
                ..Default::default()
            };
            let (health, replicas) = (NodeHealth::Up.into(), vec![replica]);
            status.nodes.push(v1::NodeStatus { node: id, health, replicas, ..Default::default() });
        }
        topology.shards.push(shard);
        status.topology = Some(topology.clone());
        assert_eq!(unhealthy(&status, 3), None);
        topology.nodes[2].link_addr.clear();
        status.topology = Some(topology);
        assert_eq!(unhealthy(&status, 3).as_deref(), Some("2 replicas of shard 0 take part"));
    }
}
