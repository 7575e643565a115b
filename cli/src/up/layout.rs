//! What a cluster made by `up` consists of, kept in `cluster.json` so that a second `up` finds the
//! same cluster again.

use super::UpArgs;
use crate::deployment::configs::{Deployment, NodeSite, ProxySite, SentinelSite, Site};
use crate::deployment::{files, persistence};
use anyhow::{Context, bail};
use holdfast_backup::{BackupError, Store, StoreConfig};
use holdfast_sentinel::reports::percent_encode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

/// In the data folder.
pub(super) const BACKUP_KEY: &str = "backup.key";
pub(super) const BACKUPS: &str = "backups";
const FILE: &str = "cluster.json";

const DEFAULT_PORT: u16 = 6379;

/// The cluster's shape, secrets and ports.
#[derive(Serialize, Deserialize, Clone)]
#[serde(deny_unknown_fields)]
pub(crate) struct Layout {
    /// 16 bytes as hexadecimal digits.
    pub(crate) cluster_id: String,
    /// 32 bytes as hexadecimal digits: what the cluster's processes prove themselves with.
    pub(crate) secret: String,
    /// Of the user `default`.
    pub(crate) password: String,
    pub(crate) shards: u32,
    pub(crate) replicas: u32,
    pub(crate) databases: u32,
    pub(crate) persistence: String,
    pub(crate) sentinels: Vec<SentinelPorts>,
    pub(crate) nodes: Vec<NodePorts>,
    pub(crate) proxies: Vec<ProxyPorts>,
    /// `None`: `backups` in the data directory, usually a link.
    #[serde(default)]
    pub(crate) backup_store: Option<String>,
}

#[derive(Serialize, Deserialize, Clone)]
pub(crate) struct SentinelPorts {
    pub(crate) api: u16,
    pub(crate) peer: u16,
    pub(crate) metrics: u16,
    pub(crate) dashboard: u16,
}

#[derive(Serialize, Deserialize, Clone)]
pub(crate) struct NodePorts {
    pub(crate) link: u16,
    pub(crate) peer: u16,
    pub(crate) heartbeat: u16,
    pub(crate) control: u16,
    pub(crate) metrics: u16,
}

#[derive(Serialize, Deserialize, Clone)]
pub(crate) struct ProxyPorts {
    pub(crate) tls: u16,
    pub(crate) plain: Option<u16>,
    pub(crate) admin: u16,
}

impl Layout {
    /// Reads the layout of an existing cluster, or decides a new one from the arguments.
    pub(crate) fn of(args: &UpArgs) -> anyhow::Result<Self> {
        let path = args.data_dir.join(FILE);
        let mut layout = if path.try_exists()? {
            let text = holdfast_platform::text_file::read(&path)
                .with_context(|| format!("read {}", path.display()))?;
            let layout: Self = serde_json::from_str(&text)
                .with_context(|| format!("{} is not a cluster description", path.display()))?;
            layout.check_against(args)?;
            layout.check_secret(&args.data_dir)?;
            layout
        } else if was_used(&args.data_dir) {
            // A new secret would replace the last copies of the one that the sentinels' data are encrypted with.
            bail!(
                "{} is missing, but its directory has a cluster's files: restore it, or choose another --data-dir",
                path.display()
            );
        } else {
            let layout = Self::new(args)?;
            if let Err(error @ BackupError::Url { .. }) =
                Store::open(&layout.backup(&args.data_dir))
            {
                return Err(error).context("--backup-store");
            }
            layout
        };
        layout.take_client_ports(args)?;
        Ok(layout)
    }

    /// A damaged one would replace the last copies of the one that the sentinels' data are encrypted with.
    fn check_secret(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = data_dir.join("conf/secret");
        // What is missing or cut short is written anew.
        let used = std::fs::read(&path).unwrap_or_default();
        if used.len() == self.secret.len() && used != self.secret.as_bytes() {
            bail!(
                "{} and {} have different secrets, so one of them is damaged: put in both the one that cluster.toml has",
                data_dir.join(FILE).display(),
                path.display()
            );
        }
        Ok(())
    }

    /// For the next `up`. Only if it differs: the disk may be full.
    pub(crate) fn save(&self, data_dir: &Path) -> anyhow::Result<()> {
        let (path, text) = (data_dir.join(FILE), serde_json::to_string_pretty(self)?);
        if std::fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
            return Ok(());
        }
        files::write_secret(&path, text.as_bytes())
    }

    /// These may change from one start to the next.
    fn take_client_ports(&mut self, args: &UpArgs) -> anyhow::Result<()> {
        for (index, ports) in (0..).zip(&mut self.proxies) {
            let own = |first: u16| {
                let port = first.checked_add(index).filter(|_| first > 0);
                port.context("the proxies' ports must be 1 to 65535")
            };
            ports.tls = args.port.map_or(Ok(ports.tls), own)?;
            if let Some(first) = args.plain_port {
                ports.plain = (first > 0).then(|| own(first)).transpose()?;
            }
        }
        let sentinels =
            self.sentinels.iter().flat_map(|it| [it.api, it.peer, it.metrics, it.dashboard]);
        let nodes = self
            .nodes
            .iter()
            .flat_map(|it| [it.link, it.peer, it.heartbeat, it.control, it.metrics]);
        let admin = self.proxies.iter().map(|it| it.admin);
        let mut taken: BTreeSet<u16> = sentinels.chain(nodes).chain(admin).collect();
        if let Some(port) = self.client_ports().into_iter().find(|port| !taken.insert(*port)) {
            bail!("port {port} would be used twice; choose another with --port or --plain-port");
        }
        Ok(())
    }

    fn new(args: &UpArgs) -> anyhow::Result<Self> {
        let shape = args.shape()?;
        let mut ports = FreePorts::from(args.internal_port);
        let mut sentinels = Vec::new();
        for _ in 0..shape.sentinels {
            sentinels.push(SentinelPorts {
                api: ports.next()?,
                peer: ports.next()?,
                metrics: ports.next()?,
                dashboard: ports.next()?,
            });
        }
        let mut nodes = Vec::new();
        for _ in 0..shape.nodes {
            nodes.push(NodePorts {
                link: ports.next()?,
                peer: ports.next()?,
                heartbeat: ports.next()?,
                control: ports.next()?,
                metrics: ports.next()?,
            });
        }
        let mut proxies = Vec::new();
        for index in 0..shape.proxies as u16 {
            proxies.push(ProxyPorts {
                tls: DEFAULT_PORT + index,
                plain: None,
                admin: ports.next()?,
            });
        }
        let password = match &args.password {
            Some(password) => password.clone(),
            None => files::random_hex::<16>(),
        };
        Ok(Self {
            cluster_id: files::random_hex::<16>(),
            secret: files::random_hex::<32>(),
            password,
            shards: shape.shards,
            replicas: shape.replicas,
            databases: args.databases.unwrap_or(16),
            persistence: persistence::or_default(args.persistence.as_deref()),
            sentinels,
            nodes,
            proxies,
            backup_store: args.backup_store.clone(),
        })
    }

    /// A second `up` may leave everything out; what it names must agree with the cluster.
    fn check_against(&self, args: &UpArgs) -> anyhow::Result<()> {
        let mut wrong = Vec::new();
        let mut check = |name: &str, asked: Option<u32>, is: usize| {
            if asked.is_some_and(|asked| asked as usize != is) {
                wrong.push(format!("--{name} is {is} in this cluster"));
            }
        };
        check("shards", args.shards, self.shards as usize);
        check("replicas", args.replicas, self.replicas as usize);
        check("nodes", args.nodes, self.nodes.len());
        check("sentinels", args.sentinels, self.sentinels.len());
        check("proxies", args.proxies, self.proxies.len());
        check("databases", args.databases, self.databases as usize);
        if args.persistence.as_ref().is_some_and(|asked| *asked != self.persistence) {
            wrong.push(format!("--persistence was {} when this cluster began (leave it out; `holdfast plan set` changes it)", self.persistence));
        }
        if args.password.as_ref().is_some_and(|asked| *asked != self.password) {
            wrong.push("--password is not this cluster's first one (leave it out; `holdfast auth rotate` changes it)".to_owned());
        }
        if args.backup_store.is_some() && args.backup_store != self.backup_store {
            wrong.push("--backup-store differs from this cluster's".to_owned());
        }
        if !wrong.is_empty() {
            let folder = args.data_dir.display();
            bail!("{folder} holds a cluster of another shape: {}", wrong.join(", "));
        }
        Ok(())
    }

    /// What the processes' configuration files are to say.
    pub(crate) fn deployment(&self, args: &UpArgs) -> anyhow::Result<Deployment> {
        let here = || Site { host: "127.0.0.1".to_owned(), listen: Ipv4Addr::LOCALHOST.into() };
        let listen = args.listen()?;
        let data = |role: &str, at: usize| args.data_dir.join(format!("{role}-{}", at + 1));
        let sentinel = |(at, ports): (usize, &SentinelPorts)| SentinelSite {
            site: here(),
            data_dir: data("sentinel", at),
            api: ports.api,
            peer: ports.peer,
            metrics: ports.metrics,
            dashboard: ports.dashboard,
            dashboard_url: None,
        };
        let node = |(at, ports): (usize, &NodePorts)| NodeSite {
            site: here(),
            zone: String::new(),
            data_dir: data("node", at),
            link: ports.link,
            peer: ports.peer,
            heartbeat: ports.heartbeat,
            control: ports.control,
            metrics: ports.metrics,
        };
        let proxy = |ports: &ProxyPorts| ProxySite {
            site: Site { host: args.host().to_string(), listen },
            tls: ports.tls,
            plain: ports.plain,
            announce_port: None,
            admin: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), ports.admin),
        };
        Ok(Deployment {
            cluster_id: self.cluster_id.clone(),
            secret: self.secret.clone(),
            password: self.password.clone(),
            shards: self.shards,
            replicas: self.replicas,
            databases: self.databases,
            persistence: self.persistence.clone(),
            config_dir: args.data_dir.join("conf"),
            internal_tls: args.internal_tls,
            backup: (!args.no_backups).then(|| self.backup(&args.data_dir)),
            tls_dir: args.data_dir.join("tls"),
            dashboard_dir: None,
            sentinels: self.sentinels.iter().enumerate().map(sentinel).collect(),
            nodes: self.nodes.iter().enumerate().map(node).collect(),
            proxies: self.proxies.iter().map(proxy).collect(),
        })
    }

    /// Where backups are stored, and the file of their keys.
    pub(crate) fn backup(&self, data_dir: &Path) -> StoreConfig {
        let beside = || format!("file://{}", data_dir.join(BACKUPS).display());
        let store = self.backup_store.clone().unwrap_or_else(beside);
        StoreConfig::new(store, data_dir.join(BACKUP_KEY))
    }

    /// The URI of one proxy.
    pub(crate) fn uri(&self, host: IpAddr, proxy: usize) -> String {
        let address = SocketAddr::new(host, self.proxies[proxy].tls);
        format!("rediss://default:{}@{address}", percent_encode(&self.password))
    }

    pub(crate) fn sentinel_addrs(&self) -> Vec<String> {
        self.sentinels.iter().map(|ports| local(ports.api)).collect()
    }

    /// Ports that must be free before anything is started.
    pub(crate) fn client_ports(&self) -> Vec<u16> {
        self.proxies.iter().flat_map(|ports| [Some(ports.tls), ports.plain]).flatten().collect()
    }
}

/// Whether processes have been configured in this folder, or have run there.
pub(crate) fn was_used(data_dir: &Path) -> bool {
    let traces = ["cluster.toml", "conf/secret", "node-1/identity.json"];
    traces.iter().any(|trace| data_dir.join(trace).exists())
}

/// `127.0.0.1:port`.
pub(crate) fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Finds ports nobody listens on, counting upwards. They are kept in `cluster.json`, so they stay
/// below the range from which the kernel takes ports of outgoing connections (32768 by default).
struct FreePorts {
    next: u16,
}

impl FreePorts {
    const LAST: u16 = 32_700;

    fn from(first: u16) -> Self {
        Self { next: first }
    }

    fn next(&mut self) -> anyhow::Result<u16> {
        while self.next < Self::LAST {
            let port = self.next;
            self.next += 1;
            if is_free(port) {
                return Ok(port);
            }
        }
        bail!("no free port below {}; choose another --internal-port", Self::LAST)
    }
}

pub(crate) fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, FromArgMatches as _};

    fn args(folder: &Path, words: &str) -> UpArgs {
        let words = std::iter::once("up").chain(words.split_whitespace());
        let matches = UpArgs::augment_args(clap::Command::new("up")).get_matches_from(words);
        UpArgs { data_dir: folder.into(), ..UpArgs::from_arg_matches(&matches).unwrap() }
    }

    #[test]
    fn a_start_that_is_refused_decides_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = format!("--port {}", other.local_addr().unwrap().port());
        for words in [&taken, "--databases 0", "--backup-store there", "--bind here", "--port 0"] {
            assert!(crate::up::run(&args(folder.path(), words)).is_err(), "{words}");
            assert!(!folder.path().join(FILE).exists(), "{words}");
        }
    }

    #[test]
    fn the_ports_of_clients_can_change_and_the_secret_cannot() {
        let folder = tempfile::tempdir().unwrap();
        let layout = |words| Layout::of(&args(folder.path(), words));
        layout("--proxies 2 --port 7000").unwrap().save(folder.path()).unwrap();
        assert_eq!(layout("").unwrap().client_ports(), [7000, 7001]);
        let changed = layout("--port 8000 --plain-port 9000").unwrap();
        assert_eq!(changed.client_ports(), [8000, 9000, 8001, 9001]);
        changed.save(folder.path()).unwrap();
        assert_eq!(layout("--plain-port 0").unwrap().client_ports(), [8000, 8001]);
        assert!(layout("--plain-port 8001").is_err());
        std::fs::create_dir(folder.path().join("conf")).unwrap();
        for (used, is_same) in [("0".repeat(64), false), (changed.secret, true)] {
            std::fs::write(folder.path().join("conf/secret"), used).unwrap();
            assert_eq!(layout("").is_ok(), is_same);
        }
        std::fs::rename(folder.path().join(FILE), folder.path().join("cluster.toml")).unwrap();
        assert!(layout("").is_err());
    }

    #[test]
    fn the_uri_names_an_address_that_is_listened_on() {
        let folder = tempfile::tempdir().unwrap();
        for (bind, host) in [("0.0.0.0", "127.0.0.1"), ("10.1.2.3", "10.1.2.3"), ("::1", "[::1]")] {
            let args = args(folder.path(), &format!("--password p --bind {bind}"));
            let uri = Layout::of(&args).unwrap().uri(args.host(), 0);
            assert_eq!(uri, format!("rediss://default:p@{host}:6379"));
        }
    }
}
