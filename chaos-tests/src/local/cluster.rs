//! A whole cluster as processes of this machine, each with an address of its own.

use super::disks::Disks;
use super::memory::MemoryLimit;
use super::network::{LinkFault, Network};
use super::processes::{Processes, Spec, Supervisor};
use crate::harness::unhealthy;
use crate::random::Random;
use crate::target::{
    Ability, ClusterEvent, Death, Endpoint, ErrorMeaning, Later, Role, Subject, Target, meaning,
};
use anyhow::{Context, bail, ensure};
use holdfast_backup::StoreConfig;
use holdfast_cli::Authority;
use holdfast_cli::client::{ClientTls, Connection, Uri};
use holdfast_cli::cluster::{ClusterAccess, ClusterFile};
use holdfast_platform::mtls::Mode;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::{placement, v1};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

const TLS: u16 = 6379;
const ADMIN: u16 = 9100;
const SENTINEL_API: u16 = 26_400;
const SENTINEL_PEER: u16 = 26_401;
const NODE_LINK: u16 = 7000;
const NODE_PEER: u16 = 7001;
const NODE_HEARTBEAT: u16 = 7002;
const NODE_CONTROL: u16 = 7003;
/// From its start until it listens.
const PROXY_START_MAX: Duration = Duration::from_secs(60);

/// The cluster's shape.
#[derive(Clone, Debug)]
pub struct Shape {
    pub nodes: usize,
    pub sentinels: usize,
    pub proxies: usize,
    pub shards: u32,
    pub replicas: u32,
    pub persistence: String,
    /// The co-location rules that it is founded with.
    pub rules: Option<String>,
    /// Whether the processes speak mutual TLS.
    pub internal_tls: bool,
    /// The programs between which upgrades go to and fro.
    pub builds: [String; 2],
    /// Where its backups go, if anywhere.
    pub backup: Option<StoreConfig>,
    /// Each node has a file system of so many megabytes.
    pub disk_mb: Option<u32>,
    /// No process can have more; the data may take a quarter of it.
    pub memory_mb: Option<u32>,
}

/// A running cluster. Dropped, its processes are killed.
pub struct LocalCluster {
    shape: Shape,
    network: Arc<Network>,
    data: PathBuf,
    uris: Vec<(String, Uri)>,
    tls: ClientTls,
    access_file: PathBuf,
    /// How often each machine has lost power.
    boots: Mutex<BTreeMap<String, u64>>,
    /// Node names by link address.
    by_link_addr: BTreeMap<String, String>,
    // Dropped before the processes, so that it starts none of them again.
    _supervisor: Supervisor,
    processes: Arc<Processes>,
    disks: Disks,
}

fn names(role: &str, count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("{role}-{number}")).collect()
}

impl LocalCluster {
    /// Starts everything. `data` gets the processes' folders, `logs` their output.
    pub fn start(shape: Shape, binary: &Path, data: &Path, logs: &Path) -> anyhow::Result<Self> {
        let sentinels = names("sentinel", shape.sentinels);
        let nodes = names("node", shape.nodes);
        let proxies = names("proxy", shape.proxies);
        let all = [sentinels.clone(), nodes.clone(), proxies.clone()].concat();
        let network = Arc::new(Network::new(&all)?);
        std::fs::create_dir_all(data)?;
        std::fs::create_dir_all(logs)?;
        let tls_folder = data.join("tls");
        std::fs::create_dir_all(&tls_folder)?;
        let certified: Vec<String> =
            proxies.iter().map(|name| network.addr(name).to_string()).collect();
        holdfast_cli::create_certificates(&tls_folder, &certified)?;
        let authority = Authority::open_or_create(&tls_folder)?;
        let certify = |holder: &str| {
            authority.issue(holder, Authority::DAYS)?;
            anyhow::Ok(Authority::config(&tls_folder.canonicalize()?, holder, Mode::Require))
        };
        let configs = Configs::new(&shape, &network, data, &sentinels);

        let mut disks = Disks::default();
        ensure!(shape.disk_mb.is_none() || network.cuts(), "small disks need namespaces");
        let processes = Arc::new(Processes::new(network.clone()));
        for (role, names) in [("sentinel", &sentinels), ("node", &nodes), ("proxy", &proxies)] {
            for (index, name) in names.iter().enumerate() {
                let path = data.join(format!("{name}.toml"));
                let folder = data.join(name);
                std::fs::create_dir_all(&folder)?;
                let disk_mb = shape.disk_mb.filter(|_| role == "node");
                if let Some(megabytes) = disk_mb {
                    disks.mount(&folder, megabytes)?;
                }
                // A power cut is told by a change, so the first start names one too.
                write_faults(&folder, 0, "")?;
                let mut value = match role {
                    "sentinel" => configs.sentinel(index, name, &folder),
                    "node" => configs.node(name, &folder),
                    _ => configs.proxy(name),
                };
                if shape.internal_tls {
                    value["internal-tls"] = json!(certify(name)?);
                }
                if let Some(store) = shape.backup.as_ref().filter(|_| role == "node") {
                    value["backup"] = json!(store);
                }
                std::fs::write(&path, toml::to_string(&value)?)?;
                processes.add(Spec {
                    name: name.clone(),
                    command: [
                        binary.to_str().context("a plain path")?,
                        role,
                        "--config",
                        path.to_str().context("a plain path")?,
                    ]
                    .map(str::to_owned)
                    .to_vec(),
                    environment: vec![("HOLDFAST_FAULTS".to_owned(), "1".to_owned())],
                    memory: shape
                        .memory_mb
                        .map(|mb| MemoryLimit::new(name, mb, disk_mb.unwrap_or(0))),
                    log: logs.join(format!("{name}.log")),
                })?;
            }
        }
        let mut uris = Vec::new();
        for name in &proxies {
            let addr = network.addr(name);
            let text = format!("rediss://default:{}@{addr}:{TLS}", configs.password);
            uris.push((name.clone(), Uri::parse(&text)?));
        }
        let access_file = data.join(ClusterFile::NAME);
        let file = ClusterFile {
            cluster_id: configs.cluster_id.clone(),
            secret: configs.secret.clone(),
            sentinels: configs.sentinel_apis,
            uris: uris
                .iter()
                .map(|(_, uri)| format!("rediss://{}:{}", uri.host, uri.port))
                .collect(),
            dashboards: Vec::new(),
            ca_cert: tls_folder.join("ca.crt"),
            internal_tls: shape.internal_tls.then(|| certify(Authority::OPERATOR)).transpose()?,
            backup: shape.backup.clone(),
        };
        std::fs::write(&access_file, toml::to_string(&file)?)?;
        let by_link_addr = nodes
            .iter()
            .map(|name| (format!("{}:{NODE_LINK}", network.addr(name)), name.clone()))
            .collect();
        let supervisor = Supervisor::start(processes.clone())?;
        let tls = ClientTls::new(Some(&tls_folder.join("ca.crt")), false)?;
        let cluster = Self {
            shape,
            network,
            processes,
            data: data.to_owned(),
            uris,
            tls,
            access_file,
            boots: Mutex::default(),
            by_link_addr,
            _supervisor: supervisor,
            disks,
        };
        cluster.wait_serving(Duration::from_secs(60))?;
        Ok(cluster)
    }

    /// Sentinels of this cluster; a connection of its own per call, since sentinels come and go.
    fn ask<T>(
        &self,
        question: impl FnOnce(ClusterAccess) -> Later<'static, anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let access = ClusterAccess::from_file(&self.access_file)?;
            let limit = Duration::from_secs(20);
            tokio::time::timeout(limit, question(access)).await.context("no sentinel answers")?
        })
    }

    fn status(&self) -> anyhow::Result<v1::StatusReply> {
        self.ask(|access| Box::pin(async move { access.status().await }))
    }

    fn wait_serving(&self, limit: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        loop {
            let serves = self.ask(|access| Box::pin(async move { Ok(access.is_serving().await) }));
            if serves? && self.ailment().is_none() {
                return Ok(());
            }
            if let Some(death) = self.deaths().first() {
                bail!("{} ended ({}): {}", death.name, death.status, death.last_words);
            }
            if Instant::now() > deadline {
                bail!("the cluster does not serve after {limit:?}");
            }
            // Polling a process that starts.
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn boots(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.boots.lock().expect("no lane panics with the lock")
    }

    fn node_id(&self, name: &str) -> anyhow::Result<u64> {
        let topology = self.status()?.topology.context("a topology")?;
        let named = |info: &&v1::NodeInfo| {
            self.by_link_addr.get(&info.link_addr).is_some_and(|known| known == name)
        };
        Ok(topology.nodes.iter().find(named).context("a registered node")?.id)
    }
}

/// Tells a process which boot of its machine this is, and what is wrong with it.
fn write_faults(folder: &Path, boot: u64, faults: &str) -> anyhow::Result<()> {
    let path = folder.join("faults");
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, format!("boot-id {boot}\n{faults}\n"))?;
    std::fs::rename(&temporary, &path).with_context(|| format!("write {}", path.display()))
}

/// What the configuration files are made of.
struct Configs<'a> {
    shape: &'a Shape,
    network: &'a Network,
    data: &'a Path,
    cluster_id: String,
    secret: String,
    password: String,
    sentinel_apis: Vec<String>,
    members: Vec<serde_json::Value>,
}

impl<'a> Configs<'a> {
    fn new(shape: &'a Shape, network: &'a Network, data: &'a Path, sentinels: &[String]) -> Self {
        // Nobody but the run itself reaches the cluster, so its secrets need not be secret.
        let mut random = Random::new(u64::from(std::process::id()));
        let mut hex = |bytes: usize| -> String {
            (0..bytes).map(|_| format!("{:02x}", random.below(256))).collect()
        };
        let at = |addr: Ipv4Addr, port: u16| format!("{addr}:{port}");
        let sentinel_apis: Vec<String> =
            sentinels.iter().map(|name| at(network.addr(name), SENTINEL_API)).collect();
        let member = |(index, name): (usize, &String)| {
            json!({
                "id": index + 1,
                "api-addr": at(network.addr(name), SENTINEL_API),
                "peer-addr": at(network.addr(name), SENTINEL_PEER),
            })
        };
        Self {
            shape,
            network,
            data,
            cluster_id: hex(16),
            secret: hex(32),
            password: hex(8),
            sentinel_apis,
            members: sentinels.iter().enumerate().map(member).collect(),
        }
    }

    fn at(&self, name: &str, port: u16) -> String {
        format!("{}:{port}", self.network.addr(name))
    }

    fn sentinel(&self, index: usize, name: &str, folder: &Path) -> serde_json::Value {
        // Some faults are to last longer than it takes a spare to step in.
        let mut settings = if self.shape.nodes > self.shape.replicas as usize {
            json!({ "replace-copy-after": "2", "replace-vote-after": "4" })
        } else {
            json!({})
        };
        // Automatic rules would put the keys of the workloads over shards into one slot.
        settings["rebalance-rate"] = json!("0");
        if let Some(megabytes) = self.shape.memory_mb {
            settings["maxmemory"] = json!(format!("{}mb", megabytes / 4));
        }
        if let Some(rules) = &self.shape.rules {
            settings[placement::SETTING] = json!(rules);
        }
        json!({
            "id": index + 1,
            "cluster-id": self.cluster_id,
            "secret": self.secret,
            "data-dir": folder,
            "api-listen": self.at(name, SENTINEL_API),
            "peer-listen": self.at(name, SENTINEL_PEER),
            "metrics-listen": self.at(name, ADMIN),
            "expected-nodes": self.shape.nodes,
            "cluster": {
                "shards": self.shape.shards,
                "replicas": self.shape.replicas,
                "persistence": self.shape.persistence,
                "password": self.password,
                "settings": settings,
            },
            "members": self.members,
        })
    }

    fn node(&self, name: &str, folder: &Path) -> serde_json::Value {
        let mut node = json!({
            "cluster-id": self.cluster_id,
            "secret": self.secret,
            "sentinels": self.sentinel_apis,
            "data-dir": folder,
            "link-listen": self.at(name, NODE_LINK),
            "peer-listen": self.at(name, NODE_PEER),
            "heartbeat-listen": self.at(name, NODE_HEARTBEAT),
            "control-listen": self.at(name, NODE_CONTROL),
            "metrics-listen": self.at(name, ADMIN),
        });
        // Every other node is as on a large machine.
        if name.ends_with(['2', '4', '6', '8']) {
            node["loops"] = json!(2);
        }
        node
    }

    fn proxy(&self, name: &str) -> serde_json::Value {
        let tls = self.data.join("tls");
        json!({
            "cluster-id": self.cluster_id,
            "secret": self.secret,
            "sentinels": self.sentinel_apis,
            "listen": self.at(name, TLS),
            "tls-cert-file": tls.join("proxy.crt"),
            "tls-key-file": tls.join("proxy.key"),
            "admin-listen": self.at(name, ADMIN),
        })
    }
}

impl Endpoint for LocalCluster {
    fn connect(&self, client: u32) -> Later<'_, anyhow::Result<(Connection, String)>> {
        // Every attempt has another number, so one whose proxy died tries the next one.
        let (name, uri) = &self.uris[client as usize % self.uris.len()];
        Box::pin(async move {
            let limit = Duration::from_secs(5);
            let connection = tokio::time::timeout(limit, Connection::open(uri, Some(&self.tls)))
                .await
                .with_context(|| format!("{name} does not answer"))??;
            Ok((connection, name.clone()))
        })
    }

    fn meaning(&self, error: &str) -> ErrorMeaning {
        meaning(error)
    }

    fn answers_before_closing(&self) -> bool {
        true
    }
}

impl Target for LocalCluster {
    fn names(&self, role: Role) -> Vec<String> {
        match role {
            Role::Node => names("node", self.shape.nodes),
            Role::Sentinel => names("sentinel", self.shape.sentinels),
            Role::Proxy => names("proxy", self.shape.proxies),
        }
    }

    fn can(&self, ability: Ability) -> bool {
        match ability {
            Ability::CutLinks | Ability::SlowLinks => self.network.cuts(),
            Ability::Mislead => self.network.misleads(),
            Ability::Inject | Ability::CutPower | Ability::HandOver | Ability::Reshard => true,
            Ability::LoseMachine => self.shape.nodes > self.shape.replicas as usize,
            Ability::LoseCopy => self.shape.replicas == 3,
            // A cut from everybody is the same here.
            Ability::Isolate => false,
        }
    }

    fn kill(&self, name: &str) -> anyhow::Result<()> {
        self.processes.kill(name)
    }

    fn stop(&self, name: &str) -> anyhow::Result<bool> {
        self.processes.stop(name)
    }

    fn start(&self, name: &str) -> anyhow::Result<()> {
        self.processes.start(name)?;
        // Clients are refused until a proxy listens, which takes seconds on a busy machine.
        if self.names(Role::Proxy).iter().any(|proxy| proxy == name) {
            let (address, begun) =
                (SocketAddr::from((self.network.addr(name), TLS)), Instant::now());
            while TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_err() {
                anyhow::ensure!(begun.elapsed() < PROXY_START_MAX, "{name} does not listen");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(())
    }

    fn cut_power(&self, name: &str) -> anyhow::Result<()> {
        self.processes.kill(name)?;
        let mut boots = self.boots();
        let boot = boots.entry(name.to_owned()).or_default();
        *boot += 1;
        write_faults(&self.data.join(name), *boot, "")
    }

    fn lose_machine(&self, name: &str) -> anyhow::Result<()> {
        self.processes.kill(name)?;
        let folder = self.data.join(name);
        // The folder itself may be a disk.
        for entry in std::fs::read_dir(&folder)? {
            let path = entry?.path();
            let remove = if path.is_dir() { std::fs::remove_dir_all } else { std::fs::remove_file };
            remove(path.clone()).with_context(|| format!("delete {}", path.display()))?;
        }
        write_faults(&folder, *self.boots().entry(name.to_owned()).or_default(), "")
    }

    fn misses(&self, name: &str) -> Option<String> {
        let looked = self.node_id(name).and_then(|id| Ok((id, self.status()?)));
        let (id, status) = match looked {
            Ok(looked) => looked,
            Err(error) => return Some(format!("{error:#}")),
        };
        let wanted = self.shape.replicas as usize;
        let is_whole = |shard: &v1::ShardInfo| {
            let votes = |r: &v1::ReplicaInfo| r.role() == v1::ReplicaRole::Voter && r.node != id;
            shard.replicas.len() == wanted && shard.replicas.iter().all(votes)
        };
        let missing = status.topology?.shards.into_iter().find(|shard| !is_whole(shard))?;
        let progress = status.copies.iter().find(|copies| copies.shard == missing.id);
        let progress = progress.map_or("", |copies| copies.progress.as_str());
        Some(format!("shard {} misses {name}: {progress}", missing.id))
    }

    fn switch_build(&self, name: &str) -> anyhow::Result<String> {
        self.processes.switch_program(name, &self.shape.builds)
    }

    fn pause(&self, name: &str) -> anyhow::Result<()> {
        self.processes.signal(name, rustix::process::Signal::STOP)
    }

    fn resume(&self, name: &str) -> anyhow::Result<()> {
        self.processes.signal(name, rustix::process::Signal::CONT)
    }

    fn set_links(&self, faults: &BTreeSet<LinkFault>) -> anyhow::Result<()> {
        self.network.set(faults)
    }

    fn inject(&self, name: &str, faults: &str) -> anyhow::Result<()> {
        let folder = self.data.join(name);
        self.disks.relieve(&folder)?;
        if faults == "full" && self.disks.fill(&folder)? {
            return Ok(());
        }
        // Whoever is told to fail its disk or to die at a point ends of itself, and may do so again
        // at its start until the fault is gone.
        if !faults.is_empty() {
            self.processes.set_may_die(name, true)?;
        }
        let boot = *self.boots().entry(name.to_owned()).or_default();
        write_faults(&folder, boot, faults)?;
        if faults.is_empty() {
            // The process looks at the file every 20 ms; until then it may still die of the fault.
            std::thread::sleep(Duration::from_millis(300));
            self.processes.set_may_die(name, false)?;
        }
        Ok(())
    }

    fn primary(&self, shard: u32) -> anyhow::Result<String> {
        let topology = self.status()?.topology.context("a topology")?;
        let shard = topology.shards.iter().find(|info| info.id == shard).context("a shard")?;
        let node = topology.nodes.iter().find(|node| node.id == shard.primary_node);
        let node = node.context("a shard with a primary")?;
        self.by_link_addr.get(&node.link_addr).cloned().context("a node of this cluster")
    }

    fn shards(&self) -> u32 {
        self.shape.shards
    }

    fn reshard(&self, shards: u32) -> Option<String> {
        let result = self.ask(move |access| Box::pin(crate::harness::reshard(access, shards)));
        result.err().map(|error| format!("{error:#}"))
    }

    fn replan(&self, smaller: bool) -> Option<String> {
        let mode = self.shape.persistence.clone();
        let result =
            self.ask(move |access| Box::pin(crate::harness::replan(access, mode, smaller)));
        result.err().map(|error| format!("{error:#}"))
    }

    fn drain(&self, name: &str, drained: bool) -> Option<String> {
        let duty = if drained { v1::NodeDuty::Drained } else { v1::NodeDuty::Serves };
        let result = self.node_id(name).and_then(|node| {
            self.ask(move |access| Box::pin(crate::harness::drain(access, node, duty)))
        });
        result.err().map(|error| format!("{error:#}"))
    }

    fn leave_backlog(&self, key: &str, writes: u32) -> anyhow::Result<u32> {
        /// Whatever has this in it takes 250 ms to execute, from now on.
        const SLOW: &str = "slow-7354918260473519";
        for name in self.names(Role::Node) {
            let boot = *self.boots().entry(name.clone()).or_default();
            write_faults(&self.data.join(name), boot, &format!("deadly slow:{SLOW}"))?;
        }
        let (uri, tls, key) = (self.uris[0].1.clone(), self.tls.clone(), key.to_owned());
        let executed = async move {
            let mut leaving = Connection::open(&uri, Some(&tls)).await?;
            for _ in 0..writes {
                // Not a command that counts as cheap, which would run on the thread of the link.
                leaving.push(&["RPUSH", &key, SLOW]);
            }
            leaving.flush().await?;
            // Until they are in the log; the first one is not answered by then.
            tokio::time::sleep(Duration::from_millis(100)).await;
            drop(leaving);
            let mut next = Connection::open(&uri, Some(&tls)).await?;
            match next.call(&["RPUSH", &key, "last"]).await? {
                Value::Integer(length) => Ok(u32::try_from(length - 1)?),
                other => anyhow::bail!("behind the backlog: {other:?}"),
            }
        };
        self.ask(|_| Box::pin(executed))
    }

    fn hand_over(&self, shard: u32) -> anyhow::Result<()> {
        self.ask(move |access| {
            Box::pin(async move { access.failover(shard, 0).await.map(|_report| ()) })
        })
    }

    fn restart_replica(&self, shard: u32, node: &str) -> anyhow::Result<()> {
        let named = self.node_id(node)?;
        // The one that is named may be a spare.
        let shards = self.status()?.topology.unwrap_or_default().shards;
        let replicas =
            shards.iter().filter(|info| info.id == shard).flat_map(|info| &info.replicas);
        let voters = replicas.filter(|replica| replica.role() == v1::ReplicaRole::Voter);
        let node =
            voters.map(|replica| replica.node).min_by_key(|node| *node != named).unwrap_or(named);
        self.ask(move |access| Box::pin(async move { access.restart_replica(shard, node).await }))
    }

    fn ailment(&self) -> Option<String> {
        match self.status() {
            Ok(status) => unhealthy(&status, self.shape.replicas as usize),
            Err(error) => Some(format!("{error:#}")),
        }
    }
}

impl Subject for LocalCluster {
    fn deaths(&self) -> Vec<Death> {
        self.processes.deaths()
    }

    fn events(&self) -> anyhow::Result<Vec<ClusterEvent>> {
        let events = self.ask(|access| Box::pin(async move { access.events_after(0).await }))?;
        let event = |event: v1::Event| ClusterEvent {
            unix_ms: event.time_ms as i64,
            kind: event.kind,
            text: event.text,
        };
        Ok(events.into_iter().map(event).collect())
    }

    fn held_requests(&self) -> u64 {
        let held = |name: &String| held_by(SocketAddr::from((self.network.addr(name), ADMIN)));
        // A proxy that does not answer in time counts as holding none.
        names("proxy", self.shape.proxies).iter().filter_map(|name| held(name).ok()).sum()
    }
}

/// Requests that a proxy holds, from its metrics.
pub(crate) fn held_by(addr: SocketAddr) -> std::io::Result<u64> {
    let limit = Duration::from_millis(200);
    let mut stream = TcpStream::connect_timeout(&addr, limit)?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let held = text
        .lines()
        .filter_map(|line| line.strip_prefix("holdfast_proxy_requests_held "))
        .filter_map(|value| value.trim().parse::<f64>().ok());
    Ok(held.sum::<f64>() as u64)
}
