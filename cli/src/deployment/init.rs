//! `holdfast init`: the files of a deployment over several machines or containers.

use super::authority::Authority;
use super::certificates::{self, CA_CERT, DASHBOARD_DIR, Files, SERVER_CERT, SERVER_KEY};
use super::configs::{self, Deployment, NodeSite, ProxySite, SentinelSite, Site};
use super::hand_out::{hand_out, handed_out_secret};
use super::volumes::VolumeArgs;
use super::{files, persistence, renewal};
use crate::client::Uri;
use crate::cluster::ClusterFile;
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_backup::{BackupError, Store, StoreConfig};
use holdfast_platform::mtls::Mode;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The first ports that are tried on each machine (or container).
const API_PORT: u16 = 26_379;
const METADATA_PORT: u16 = 26_380;
const LINK_PORT: u16 = 7001;
const PEER_PORT: u16 = 7002;
const HEARTBEAT_PORT: u16 = 7003;
const CONTROL_PORT: u16 = 7004;
const METRICS_PORT: u16 = 9100;
const DASHBOARD_PORT: u16 = 8443;
const TLS_PORT: u16 = 6379;
/// In the deployment's folder; the nodes need it.
const BACKUP_KEY: &str = "backup.key";

/// Write secrets, certificates and configuration files for several machines or containers.
///
/// Changes nothing if the directory has them already. `--hand-out` sorts out what is to be copied
/// to each process. Processes may share machines. `ca.key` and `internal-ca.key` sign certificates:
/// no process needs them. Nodes get `client-ca.pem`, which holds the former, to put it into
/// backups.
#[derive(clap::Args, Debug, Clone)]
pub(crate) struct InitArgs {
    /// Directory to write into.
    #[arg(long)]
    dir: PathBuf,
    /// Also copy into DIR/node-1 and so on what that process needs, and nothing else; again at each
    /// run. Flags that differ from the first run's are then only warned of.
    #[arg(long, env = "HOLDFAST_HAND_OUT", value_name = "DIR")]
    hand_out: Option<PathBuf>,
    /// Where this directory will be on the machines [default: --dir].
    #[arg(long)]
    config_dir: Option<PathBuf>,
    /// Where the processes keep their data, each in a directory of its own.
    #[arg(long, default_value = "/data")]
    data_dir: PathBuf,
    /// Host name of a sentinel; 1, 3 or 5 times.
    #[arg(long = "sentinel", required = true, value_name = "HOST")]
    sentinels: Vec<String>,
    /// Where browsers reach each sentinel's dashboard, in the order of --sentinel [default: https://HOST:8443].
    #[arg(long = "dashboard-url", value_name = "URL")]
    dashboard_urls: Vec<String>,
    /// Host name of a node, with its failure domain if it has one.
    #[arg(long = "node", required = true, value_name = "HOST[=ZONE]")]
    nodes: Vec<String>,
    /// Address under which clients reach a proxy. It listens on port 6379, or on this one if a node or a
    /// sentinel has the same host.
    #[arg(long = "proxy", required = true, value_name = "HOST:PORT")]
    proxies: Vec<String>,
    /// Further names or addresses that the certificates are good for.
    #[arg(long)]
    certificate_name: Vec<String>,
    /// How many shards, 1 to 64.
    #[arg(long, default_value_t = 1)]
    shards: u32,
    /// Replicas of each shard, the primary included.
    #[arg(long, default_value_t = 3)]
    replicas: u32,
    /// How many logical databases.
    #[arg(long, default_value_t = 16)]
    databases: u32,
    /// When writes reach the disk [default: aof-always].
    #[arg(long, env = "HOLDFAST_PERSISTENCE", value_name = "MODE", value_parser = persistence::parser())]
    persistence: Option<String>,
    /// Where the nodes store backups: `s3://bucket/prefix`, or `file:///directory` if they share
    /// one. A new cluster needs this or --no-backups.
    #[arg(long, value_name = "URL")]
    backup_store: Option<String>,
    /// Make no backups: data that is deleted by mistake, or lost with all its replicas, is gone for good.
    #[arg(long, conflicts_with = "backup_store")]
    no_backups: bool,
    /// The password of user `default` [default: a generated one].
    #[arg(long, env = "HOLDFAST_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    volumes: VolumeArgs,
}

/// In the folder: what `init` was asked for.
const MADE_WITH: &str = "init.json";
/// In the folder while it is written: nothing there has been used yet.
const UNFINISHED: &str = "unfinished";

pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    write(args)?;
    // It is not there after an earlier run.
    let _ = std::fs::remove_file(args.dir.join(UNFINISHED));
    super::client_ca::export(&args.dir.join("tls"), &args.dir);
    if let Some(folder) = &args.hand_out {
        // The processes must start also if this fails.
        if let Err(error) = renewal::renew_due(&args.dir, certificates::now_s()) {
            say!("warning: certificates are not renewed: {error:#}");
        }
        hand_out(&args.dir, folder)?;
        say!("each process's own files are in {}", folder.display());
    }
    let written: Vec<&Path> =
        [&args.dir].into_iter().chain(&args.hand_out).map(PathBuf::as_path).collect();
    args.volumes.prepare(&args.dir.join(BACKUP_KEY), &written)
}

fn write(args: &InitArgs) -> anyhow::Result<()> {
    let cluster_file = args.dir.join(ClusterFile::NAME);
    if cluster_file.try_exists()? {
        args.check_same(&ClusterFile::load(&cluster_file)?)?;
        say!("{} exists: nothing to do", cluster_file.display());
        return Ok(());
    }
    let unfinished = args.dir.join(UNFINISHED);
    let own = Some(args.dir.join("secret")).filter(|it| it.exists() && !unfinished.exists());
    if let Some(secret) = own.or_else(|| handed_out_secret(args.hand_out.as_ref()?)) {
        bail!(
            "{} is missing, but {} belongs to a cluster, whose data and backups cannot be read without the \
             files there: restore what is missing, or choose other directories",
            cluster_file.display(),
            secret.display()
        );
    }
    let deployment = args.deployment()?;
    let tls = args.dir.join("tls");
    std::fs::create_dir_all(&tls).with_context(|| format!("create {}", tls.display()))?;
    let _lock = files::lock(&args.dir)?;
    if cluster_file.exists() {
        bail!("another `holdfast init` has written {} meanwhile", cluster_file.display());
    }
    files::write_public(&unfinished, b"")?;
    args.certify(&tls, &deployment)?;
    args.volumes.adopt_keys(&args.dir.join(BACKUP_KEY))?;
    files::make_backup_key(&args.dir.join(BACKUP_KEY))?;
    let written = configs::write(&args.dir, &deployment)?;
    let made_with = serde_json::to_string_pretty(&args.described())?;
    files::write_public(&args.dir.join(MADE_WITH), made_with.as_bytes())?;
    // Last: its presence says that the folder is complete.
    let file = ClusterFile {
        cluster_id: deployment.cluster_id.clone(),
        secret: deployment.secret.clone(),
        sentinels: deployment.sentinel_addresses(),
        uris: deployment.uris(),
        dashboards: deployment.dashboards(),
        ca_cert: deployment.tls_dir.join(CA_CERT),
        internal_tls: deployment.internal_tls(Path::new(""), Authority::OPERATOR),
        backup: deployment.backup.clone(),
    };
    let text = toml::to_string(&file).context("write the cluster file")?;
    files::write_secret(&cluster_file, text.as_bytes())?;
    say!("wrote {} configurations into {}", written.len(), args.dir.display());
    if let Some(warning) = persistence::warning(&deployment.persistence) {
        say!("warning: {warning}");
    }
    if deployment.backup.is_some() {
        say!(
            "keep a copy of {} away from the cluster: backups cannot be read without it",
            args.dir.join(BACKUP_KEY).display()
        );
    }
    Ok(())
}

impl InitArgs {
    /// By the names of the flags. The password is a secret, and in the cluster's file.
    fn described(&self) -> serde_json::Map<String, serde_json::Value> {
        let described = serde_json::json!({
            "config-dir": self.config_dir.as_ref().unwrap_or(&self.dir),
            "data-dir": self.data_dir,
            "sentinel": self.sentinels,
            "node": self.nodes,
            "proxy": self.proxies,
            "certificate-name": self.certificate_name,
            "shards": self.shards,
            "replicas": self.replicas,
            "databases": self.databases,
            "persistence": persistence::or_default(self.persistence.as_deref()),
            "backup-store": self.backup_store,
        });
        described.as_object().cloned().unwrap_or_default()
    }

    /// A second run may only ask for what is there.
    fn check_same(&self, cluster: &ClusterFile) -> anyhow::Result<()> {
        let path = self.dir.join(MADE_WITH);
        let text = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        let before: serde_json::Map<String, serde_json::Value> =
            serde_json::from_slice(&text).with_context(|| path.display().to_string())?;
        let mut wrong: Vec<String> = Vec::new();
        for (flag, asked) in self.described() {
            let was = before.get(&flag).unwrap_or(&serde_json::Value::Null);
            // A cluster keeps its mode when the default changes.
            let is_open =
                flag == "persistence" && self.persistence.as_deref().is_none_or(str::is_empty);
            if *was != asked && !is_open {
                wrong.push(format!("--{flag} was {was}"));
            }
        }
        let first = cluster.uris.first().and_then(|uri| Uri::parse(uri).ok()?.password);
        let asked = self.password.as_ref().filter(|password| !password.is_empty());
        if asked.is_some_and(|asked| Some(asked) != first.as_ref()) {
            wrong.push("--password was another one".to_owned());
        }
        // Docker compose has stopped the processes by now, and starts them only if this succeeds.
        if !wrong.is_empty() && self.hand_out.is_some() {
            say!(
                "warning: the cluster keeps the settings it was bootstrapped with ({})",
                wrong.join(", ")
            );
        } else if !wrong.is_empty() {
            bail!(
                "{} has the files of another deployment ({}): nothing is changed. Change its files by hand, \
                 or choose another directory",
                self.dir.display(),
                wrong.join(", ")
            );
        }
        Ok(())
    }

    fn deployment(&self) -> anyhow::Result<Deployment> {
        if ![1, 3, 5].contains(&self.sentinels.len()) {
            bail!("give --sentinel 1, 3 or 5 times");
        }
        if ![0, self.sentinels.len()].contains(&self.dashboard_urls.len()) {
            bail!("give --dashboard-url once for each --sentinel, or not at all");
        }
        if let Some(url) = self.dashboard_urls.iter().find(|url| !url.starts_with("https://")) {
            bail!("--dashboard-url must begin with https://, which {url:?} does not");
        }
        if !(1..=64).contains(&self.shards) {
            bail!("--shards must be 1 to 64");
        }
        if !(1..=1024).contains(&self.databases) {
            bail!("--databases must be 1 to 1024");
        }
        if self.replicas == 0 || self.replicas as usize > self.nodes.len() {
            bail!("--replicas must be 1 to the number of nodes ({})", self.nodes.len());
        }
        let config_dir: &Path = self.config_dir.as_deref().unwrap_or(&self.dir);
        let password = match &self.password {
            Some(password) if !password.is_empty() => password.clone(),
            _ => files::random_hex::<16>(),
        };
        let mut machines = Machines::default();
        Ok(Deployment {
            cluster_id: files::random_hex::<16>(),
            secret: files::random_hex::<32>(),
            password,
            shards: self.shards,
            replicas: self.replicas,
            databases: self.databases,
            persistence: persistence::or_default(self.persistence.as_deref()),
            config_dir: config_dir.to_owned(),
            internal_tls: Mode::Require,
            backup: self.backup(config_dir)?,
            tls_dir: config_dir.join("tls"),
            dashboard_dir: Some(config_dir.join(DASHBOARD_DIR)),
            sentinels: (1..)
                .zip(&self.sentinels)
                .map(|(number, host)| self.sentinel(number, host, &mut machines))
                .collect(),
            nodes: (1..)
                .zip(&self.nodes)
                .map(|(number, host)| self.node(number, host, &mut machines))
                .collect(),
            proxies: self
                .proxies
                .iter()
                .map(|address| proxy(address, &mut machines))
                .collect::<Result<_, _>>()?,
        })
    }

    fn backup(&self, config_dir: &Path) -> anyhow::Result<Option<StoreConfig>> {
        let Some(store) = &self.backup_store else {
            anyhow::ensure!(
                self.no_backups,
                "say where backups go with --backup-store s3://bucket/prefix (or file:///directory, if all nodes share it), \
                 or do without them with --no-backups"
            );
            return Ok(None);
        };
        let config = StoreConfig::new(store, config_dir.join(BACKUP_KEY));
        // Anything but the URL may be different on the nodes' machines.
        match Store::open(&config) {
            Err(error @ BackupError::Url { .. }) => Err(error).context("--backup-store"),
            _ => Ok(Some(config)),
        }
    }

    fn sentinel(&self, number: usize, host: &str, machines: &mut Machines) -> SentinelSite {
        SentinelSite {
            site: everywhere(host),
            data_dir: self.data_dir.join(format!("sentinel-{number}")),
            api: machines.port(host, API_PORT),
            peer: machines.port(host, METADATA_PORT),
            metrics: machines.port(host, METRICS_PORT),
            dashboard: machines.port(host, DASHBOARD_PORT),
            dashboard_url: self.dashboard_urls.get(number - 1).cloned(),
        }
    }

    fn node(&self, number: usize, host: &str, machines: &mut Machines) -> NodeSite {
        let (host, zone) = host.split_once('=').unwrap_or((host, ""));
        NodeSite {
            site: everywhere(host),
            zone: zone.to_owned(),
            data_dir: self.data_dir.join(format!("node-{number}")),
            link: machines.port(host, LINK_PORT),
            peer: machines.port(host, PEER_PORT),
            heartbeat: machines.port(host, HEARTBEAT_PORT),
            control: machines.port(host, CONTROL_PORT),
            metrics: machines.port(host, METRICS_PORT),
        }
    }

    /// One certificate for the proxies, and one for the dashboards: no process needs the key of another kind.
    fn certify(&self, tls: &Path, deployment: &Deployment) -> anyhow::Result<()> {
        let folder = self.dir.join(DASHBOARD_DIR);
        std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let proxies = Files { cert: tls.join(SERVER_CERT), key: tls.join(SERVER_KEY) };
        let dashboards = Files::of_dashboard(&folder);
        let of_proxies = self.names(deployment.proxies.iter().map(|proxy| &proxy.site));
        let of_sentinels = self.names(deployment.sentinels.iter().map(|sentinel| &sentinel.site));
        let subjects = [
            (certificates::PROXY_NAME, &of_proxies[..], &proxies),
            (certificates::DASHBOARD_NAME, &of_sentinels[..], &dashboards),
        ];
        certificates::create_for(tls, subjects)
    }

    fn names<'a>(&self, sites: impl Iterator<Item = &'a Site>) -> Vec<String> {
        let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
        let hosts = sites.map(|site| site.host.clone());
        names.extend(hosts.chain(self.certificate_name.iter().cloned()));
        names.sort();
        names.dedup();
        names
    }
}

fn everywhere(host: &str) -> Site {
    Site { host: host.to_owned(), listen: Ipv4Addr::UNSPECIFIED.into() }
}

/// Which ports are taken on each host by sentinels and nodes, and by proxies beside them.
#[derive(Default)]
struct Machines(BTreeMap<String, BTreeSet<u16>>);

impl Machines {
    /// The first free port from this one on.
    fn port(&mut self, host: &str, first: u16) -> u16 {
        let taken = self.0.entry(host.to_owned()).or_default();
        let port = (first..).find(|port| !taken.contains(port)).unwrap_or(first);
        taken.insert(port);
        port
    }

    fn is_shared(&self, host: &str) -> bool {
        self.0.contains_key(host)
    }
}

fn proxy(address: &str, machines: &mut Machines) -> anyhow::Result<ProxySite> {
    let parsed = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let Some((host, port)) = parsed else { bail!("--proxy {address} is not HOST:PORT") };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    // Proxies that only share a name may be containers behind different ports of one machine.
    let (tls, admin) = match machines.is_shared(host) {
        true => (port, machines.port(host, METRICS_PORT)),
        false => (TLS_PORT, METRICS_PORT),
    };
    Ok(ProxySite {
        site: everywhere(host),
        tls,
        plain: None,
        announce_port: Some(port),
        admin: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), admin),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        init: InitArgs,
    }

    use holdfast_platform::config_file::ConfigFile as _;

    fn args(dir: &Path, more: &[&str]) -> InitArgs {
        let dir = dir.display().to_string();
        let mut line = vec!["init", "--dir", &dir, "--config-dir", "/config"];
        line.extend(["--sentinel", "s1", "--sentinel", "s2", "--sentinel", "s3"]);
        line.extend(["--node", "n1=a", "--node", "n2=b", "--node", "n3"]);
        line.extend(["--proxy", "127.0.0.1:6379", "--proxy", "db.example:6380"]);
        line.push("--no-backups");
        line.extend(more);
        Cli::parse_from(line).init
    }

    fn persistence_in(dir: &Path) -> holdfast_sentinel::config::Persistence {
        holdfast_sentinel::Config::from_file(&dir.join("sentinel-1.toml"))
            .unwrap()
            .cluster
            .persistence
    }

    #[test]
    fn a_new_cluster_syncs_every_write_and_an_existing_one_keeps_its_mode() {
        use holdfast_sentinel::config::Persistence;
        let [new, old] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        run(&args(new.path(), &[])).unwrap();
        assert_eq!(persistence_in(new.path()), Persistence::AofAlways);
        run(&args(old.path(), &["--persistence", "aof-everysec"])).unwrap();
        run(&args(old.path(), &[])).unwrap();
        assert_eq!(persistence_in(old.path()), Persistence::AofEverysec);
    }

    #[test]
    fn only_a_new_cluster_must_decide_on_backups() {
        let dir = tempfile::tempdir().unwrap();
        let undecided = InitArgs { no_backups: false, ..args(dir.path(), &[]) };
        assert!(run(&undecided).unwrap_err().to_string().contains("--no-backups"));
        assert!(
            run(&InitArgs { backup_store: Some("bucket".to_owned()), ..undecided.clone() })
                .is_err()
        );
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
        run(&args(dir.path(), &[])).unwrap();
        run(&undecided).unwrap();
    }

    #[test]
    fn the_successor_of_a_lost_cluster_has_all_its_backup_keys() {
        let root = tempfile::tempdir().unwrap();
        let (dir, copy) = (root.path().join("config"), root.path().join("copy.key"));
        let args = args(&dir, &["--key-copy", copy.to_str().unwrap()]);
        let keys = || std::fs::read_to_string(dir.join(BACKUP_KEY)).unwrap();
        run(&args).unwrap();
        let rotated = format!("{}\n{}", "0a".repeat(32), keys());
        std::fs::write(dir.join(BACKUP_KEY), &rotated).unwrap();
        run(&args).unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
        run(&args).unwrap();
        assert_eq!(keys(), rotated);
    }

    #[test]
    fn every_file_is_one_that_its_process_accepts() {
        let dir = tempfile::tempdir().unwrap();
        run(&args(dir.path(), &[])).unwrap();
        for index in 1..=3 {
            let file = |role: &str| dir.path().join(format!("{role}-{index}.toml"));
            let sentinel = holdfast_sentinel::Config::from_file(&file("sentinel")).unwrap();
            assert_eq!(sentinel.members[2].api_addr, "s3:26379");
            let node = holdfast_node::Config::from_file(&file("node")).unwrap();
            assert_eq!(node.advertise_host, Some(format!("n{index}")));
            assert_eq!(node.zone, ["a", "b", ""][index - 1]);
        }
        let proxy = dir.path().join("proxy-2.toml");
        let proxy = holdfast_proxy::Config::from_file(&proxy).unwrap();
        assert_eq!(proxy.announce_host.as_deref(), Some("db.example"));
        assert_eq!(proxy.announce_port, Some(6380));
        assert_eq!(proxy.tls_key_file, Some(PathBuf::from("/config/tls/proxy.key")));
        let file = ClusterFile::load(&dir.path().join(ClusterFile::NAME)).unwrap();
        assert!(file.uris[1].ends_with("@db.example:6380"), "{:?}", file.uris);
    }

    #[test]
    fn a_second_run_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        run(&args(dir.path(), &["--password", "o/n?e%41"])).unwrap();
        let before = std::fs::read(dir.path().join("sentinel-1.toml")).unwrap();
        run(&args(dir.path(), &["--password", "o/n?e%41"])).unwrap();
        run(&args(dir.path(), &[])).unwrap();
        let file = ClusterFile::load(&dir.path().join(ClusterFile::NAME)).unwrap();
        assert_eq!(Uri::parse(&file.uris[0]).unwrap().password.unwrap(), "o/n?e%41");
        for (other, named) in
            [(["--password", "two"], "--password"), (["--shards", "4"], "--shards was 1")]
        {
            let refused = run(&args(dir.path(), &other)).unwrap_err().to_string();
            assert!(refused.contains(named), "{refused}");
        }
        assert_eq!(std::fs::read(dir.path().join("sentinel-1.toml")).unwrap(), before);
    }

    #[test]
    fn no_run_destroys_a_secret_or_a_key() {
        let root = tempfile::tempdir().unwrap();
        let (dir, out) = (root.path().join("config"), root.path().join("out"));
        let handing = args(&dir, &["--hand-out", out.to_str().unwrap()]);
        let read = |file| std::fs::read_to_string(out.join("node-1").join(file)).unwrap();
        run(&handing).unwrap();
        let before = [read("secret"), read(BACKUP_KEY)];
        std::fs::write(out.join("node-1/backup.key"), format!("newer\n{}", before[1])).unwrap();
        run(&handing).unwrap();
        assert_eq!(read("backup.key.replaced"), "newer\n");
        std::fs::remove_file(dir.join(ClusterFile::NAME)).unwrap();
        assert!(run(&args(&dir, &[])).is_err());
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(run(&handing).is_err());
        assert_eq!([read("secret"), read(BACKUP_KEY)], before);
    }

    /// Three machines with a sentinel, a node and a proxy each.
    #[test]
    fn processes_may_share_machines() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().display().to_string();
        let mut line =
            vec!["init".to_owned(), "--no-backups".to_owned(), "--dir".to_owned(), folder];
        for host in ["m1", "m2", "m3"] {
            line.extend(["--sentinel".to_owned(), host.to_owned()]);
            line.extend(["--node".to_owned(), host.to_owned()]);
            line.extend(["--proxy".to_owned(), format!("{host}:6400")]);
        }
        run(&Cli::parse_from(line).init).unwrap();
        let file = |role: &str| dir.path().join(format!("{role}-2.toml"));
        let sentinel = holdfast_sentinel::Config::from_file(&file("sentinel")).unwrap();
        let node = holdfast_node::Config::from_file(&file("node")).unwrap();
        let proxy = holdfast_proxy::Config::from_file(&file("proxy")).unwrap();
        assert_ne!(sentinel.data_dir, node.data_dir);
        let listens = [
            sentinel.metrics_listen.unwrap(),
            sentinel.api_listen,
            sentinel.peer_listen,
            sentinel.dashboard.unwrap().listen,
            node.metrics_listen,
            node.link_listen,
            proxy.admin_listen,
            proxy.listen.unwrap(),
        ];
        let ports: BTreeSet<u16> = listens.iter().map(SocketAddr::port).collect();
        assert_eq!(ports.len(), listens.len(), "{listens:?}");
        assert!(dir.path().join("ca.key").exists() && !dir.path().join("tls/ca.key").exists());
    }

    #[test]
    fn impossible_shapes_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for more in
            [["--replicas", "4"], ["--shards", "65"], ["--databases", "0"], ["--sentinel", "s4"]]
        {
            assert!(run(&args(dir.path(), &more)).is_err(), "{more:?}");
        }
        assert!(run(&args(dir.path(), &["--proxy", "nowhere"])).is_err());
        assert!(!dir.path().join(ClusterFile::NAME).exists());
    }
}
