//! `holdfast up`: a whole cluster on this machine, each process its own, restarted when it dies.
//!
//! [`layout`] decides the shape and keeps it, [`crate::deployment`] writes certificates and
//! configuration files, [`supervisor`] runs the processes; this file is the life of the command, from
//! the first check to the clean stop.

mod announcement;
mod backup_dir;
mod layout;
mod node_order;
mod removed;
mod sign_in;
mod status_line;
mod supervisor;

use crate::cluster::{ClusterAccess, ClusterFile};
use crate::deployment::authority::Authority;
use crate::deployment::certificates::{self, CA_CERT, SERVER_CERT};
use crate::deployment::{authority, configs, files, persistence, renewal};
use crate::output::show;
use crate::process::stop_signal::StopSignal;
use anyhow::{Context, bail};
use holdfast_platform::folder_lock::FolderLock;
use holdfast_platform::mtls::Mode;
use holdfast_platform::{clock, private};
use layout::Layout;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use supervisor::Process;
use tokio::signal::unix::{SignalKind, signal};

/// Start a whole cluster on this machine and print its URI.
#[derive(clap::Args, Debug, Clone)]
pub(crate) struct UpArgs {
    /// Where the cluster keeps everything. A second `up` with the same directory continues with it.
    #[arg(long, default_value = "holdfast-data")]
    pub(crate) data_dir: PathBuf,
    /// How many shards [default: 1].
    #[arg(long)]
    pub(crate) shards: Option<u32>,
    /// Replicas of each shard, the primary included [default: 3].
    #[arg(long)]
    pub(crate) replicas: Option<u32>,
    /// How many storage nodes [default: as many as replicas].
    #[arg(long)]
    pub(crate) nodes: Option<u32>,
    /// How many sentinels: 1, 3 or 5 [default: 3].
    #[arg(long)]
    pub(crate) sentinels: Option<u32>,
    /// How many proxies, on ports counting up from --port [default: 1].
    #[arg(long)]
    pub(crate) proxies: Option<u32>,
    /// How many logical databases [default: 16].
    #[arg(long)]
    pub(crate) databases: Option<u32>,
    /// When writes reach the disk [default: aof-always].
    #[arg(long, value_name = "MODE", value_parser = persistence::parser())]
    pub(crate) persistence: Option<String>,
    /// The TLS port that clients connect to [default: the one of last time, or 6379].
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Also listen without TLS on this port; 0: on none [default: as last time].
    #[arg(long)]
    pub(crate) plain_port: Option<u16>,
    /// First port tried for the cluster's own connections.
    #[arg(long, default_value_t = 26_400)]
    pub(crate) internal_port: u16,
    /// The password of user `default` [default: a generated one].
    #[arg(long, env = "HOLDFAST_PASSWORD", hide_env_values = true)]
    pub(crate) password: Option<String>,
    /// Where backups go: `file:///directory` or `s3://bucket/prefix` [default: `backups` in --backup-dir].
    #[arg(long, value_name = "URL")]
    pub(crate) backup_store: Option<String>,
    /// Where backups and their key are kept, so that they outlive the data directory, which has links to both
    /// [default: below $XDG_DATA_HOME/holdfast or ~/.local/share/holdfast].
    #[arg(long, env = "HOLDFAST_BACKUP_DIR", value_name = "DIR")]
    pub(crate) backup_dir: Option<PathBuf>,
    /// Make no backups until the next start.
    #[arg(long, conflicts_with = "backup_store")]
    pub(crate) no_backups: bool,
    /// Further names or addresses that the proxies' certificate is good for.
    #[arg(long)]
    pub(crate) certificate_name: Vec<String>,
    /// Address that the proxies listen on. Their certificate names the one of the first start.
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: String,
    /// Mutual TLS between the processes: off, accept or require.
    #[arg(long, env = "HOLDFAST_INTERNAL_TLS", default_value = "require", value_name = "MODE")]
    pub(crate) internal_tls: Mode,
    /// Carry requests and the log over TCP, as between machines, instead of Unix sockets in the data directory.
    #[arg(long, env = "HOLDFAST_TCP_ONLY")]
    pub(crate) tcp_only: bool,
    /// Do not redraw a status line.
    #[arg(long)]
    pub(crate) no_status: bool,
    /// Start nothing: print whether the data directory needs the bridge.
    #[arg(long, hide = true)]
    pub(crate) needs_bridge: bool,
}

/// Numbers of everything, checked.
pub(crate) struct Shape {
    pub(crate) shards: u32,
    pub(crate) replicas: u32,
    pub(crate) nodes: u32,
    pub(crate) sentinels: u32,
    pub(crate) proxies: u32,
}

impl UpArgs {
    fn listen(&self) -> anyhow::Result<IpAddr> {
        self.bind.parse().context("--bind must be an IP address")
    }

    /// Where this machine reaches the proxies.
    fn host(&self) -> IpAddr {
        let only = self.listen().ok().filter(|address| !address.is_unspecified());
        only.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    pub(crate) fn shape(&self) -> anyhow::Result<Shape> {
        let replicas = self.replicas.unwrap_or(3);
        let shape = Shape {
            shards: self.shards.unwrap_or(1),
            replicas,
            nodes: self.nodes.unwrap_or(replicas),
            sentinels: self.sentinels.unwrap_or(3),
            proxies: self.proxies.unwrap_or(1),
        };
        if !(1..=64).contains(&shape.shards) {
            bail!("--shards must be 1 to 64");
        }
        if !(1..=7).contains(&shape.replicas) {
            bail!("--replicas must be 1 to 7");
        }
        if shape.nodes < shape.replicas || shape.nodes > 64 {
            bail!("--nodes must be --replicas ({}) to 64", shape.replicas);
        }
        if ![1, 3, 5].contains(&shape.sentinels) {
            bail!("--sentinels must be 1, 3 or 5");
        }
        if !(1..=64).contains(&shape.proxies) {
            bail!("--proxies must be 1 to 64");
        }
        if self.databases.is_some_and(|databases| !(1..=1024).contains(&databases)) {
            bail!("--databases must be 1 to 1024");
        }
        Ok(shape)
    }
}

pub(crate) fn run(args: &UpArgs) -> anyhow::Result<()> {
    crate::deployment::format_1::refuse_cluster(&args.data_dir)?;
    let mut directories = std::fs::read_dir(&args.data_dir).into_iter().flatten().flatten();
    let needs_bridge = directories.any(|it| holdfast_node::needs_bridge(&it.path()));
    if args.needs_bridge {
        crate::output::say!("{needs_bridge}");
        return Ok(());
    } else if needs_bridge {
        holdfast_platform::bridge::find().with_context(|| {
            format!("{} is of the release ea595525, and is left as it is", args.data_dir.display())
        })?;
    }
    args.shape()?;
    std::fs::create_dir_all(&args.data_dir)
        .with_context(|| format!("create {}", args.data_dir.display()))?;
    let data_dir = args.data_dir.canonicalize().context("find the data directory")?;
    // An empty one is a variable that was not set, not the wish to let everybody in.
    let password = args.password.clone().filter(|password| !password.is_empty());
    let persistence = args.persistence.clone().filter(|mode| !mode.is_empty());
    let args = UpArgs { data_dir: data_dir.clone(), password, persistence, ..args.clone() };
    let _lock = lock(&data_dir, Duration::from_secs(15))?;
    let original = original_of(&data_dir);
    if let Some(original) = original.as_ref().filter(|original| is_running(original)) {
        bail!(
            "{} is a copy of {}, which runs: its sentinels and proxies would use that one's nodes. Stop that one, or \
             restore a backup into a new cluster",
            data_dir.display(),
            original.display()
        );
    }
    let mut orders_nodes = !layout::was_used(&data_dir);
    let layout = Layout::of(&args)?;
    for port in layout.client_ports() {
        if !layout::is_free(port) {
            bail!("port {port} is in use; choose another with --port");
        }
    }
    let deployment = layout.deployment(&args)?;
    // Not before: what was refused must not bind the next attempt.
    layout.save(&data_dir)?;
    let tls = data_dir.join("tls");
    if !tls.join(SERVER_CERT).try_exists()? {
        if tls.join(CA_CERT).exists() && layout::was_used(&data_dir) {
            bail!(
                "{} has no {SERVER_CERT}: restore it, or remove the directory to get a new authority, which \
                 clients do not trust yet",
                tls.display()
            );
        }
        std::fs::create_dir_all(&tls)?;
        let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
        names.extend(args.certificate_name.iter().cloned());
        names.extend(Some(args.host().to_string()).filter(|host| !names.contains(host)));
        certificates::create(&tls, &names)?;
    }
    let logs = data_dir.join("logs");
    for dir in [&logs, &data_dir.join("conf")] {
        private::create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    if let Some(original) = &original {
        backup_dir::detach(&data_dir, original)
            .context("detach this copy from the original's backups")?;
    }
    if !args.no_backups {
        prepare_backups(&args, &layout)?;
    }
    private::restrict(&data_dir.join(layout::BACKUPS));
    renew_certificates(&data_dir, false);
    let files = configs::write(&data_dir.join("conf"), &deployment)?;
    crate::deployment::client_ca::export(&tls, &deployment.config_dir);
    write_cluster_file(&args, &layout, &deployment)?;
    let sockets = (!args.tcp_only).then(|| make_socket_folder(&data_dir)).transpose()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut stop = StopSignal::new()?;
        let mut processes: Vec<Process> = Vec::new();
        let access =
            ClusterAccess::from_file(&data_dir.join(ClusterFile::NAME))?.for_installation();
        let started = Instant::now();
        for file in &files {
            if orders_nodes && file.role == "node" {
                let before = processes.iter().filter(|process| process.role == "node").count();
                orders_nodes = node_order::await_registered(&access, before).await;
            }
            let log = logs.join(format!("{}.log", file.name));
            processes.push(Process::start(
                &file.name,
                file.role,
                &file.path,
                &log,
                sockets.as_deref(),
            )?);
        }
        let result = live(&args, &layout, &access, started, &mut processes, &mut stop).await;
        shut_down(&mut processes);
        result
    })
}

/// Makes sure that there is a key, and puts it outside the data directory, with the backups.
fn prepare_backups(args: &UpArgs, layout: &Layout) -> anyhow::Result<()> {
    let (data_dir, was_used) = (&args.data_dir, layout::was_used(&args.data_dir));
    match backup_dir::link(data_dir, args.backup_dir.as_deref(), layout.backup_store.is_none()) {
        Ok(()) => {}
        // An existing cluster must start.
        Err(error) if was_used => show(format_args!(
            "holdfast: backups stay in the data directory and would be lost with it; name another location with --backup-dir ({error:#})\n\
             "
        )),
        Err(error) => {
            return Err(error)
                .context("no location for backups: give --backup-dir or --no-backups");
        }
    }
    let key_file = layout.backup(data_dir).key_file;
    if was_used && !key_file.exists() && !key_file.is_symlink() {
        backup_dir::warn_of_lost_key(&key_file);
    }
    files::make_backup_key(&key_file)
}

/// Those for clients if they are due, and with `internal` all that the processes show to each other.
fn renew_certificates(data_dir: &Path, internal: bool) {
    let renew = || {
        if internal {
            let conf = data_dir.join("conf");
            let (_lock, signer) = (files::lock(&conf)?, Authority::open(&conf)?);
            authority::holders(&conf)?.iter().try_for_each(|holder| signer.refresh(holder))?;
        }
        renewal::renew_due(data_dir, certificates::now_s())
    };
    if let Err(error) = renew() {
        show(format_args!("holdfast: certificates are not renewed: {error:#}\n"));
    }
}

/// By the wall clock, as certificates expire: it also counts the time that a laptop sleeps.
const RENEWAL_PERIOD_S: u64 = 7 * 24 * 3600;
const STATUS_PERIOD: Duration = Duration::from_secs(1);
/// For the status, while a process waits to be started.
const STATUS_PATIENCE: Duration = Duration::from_millis(200);
/// A cluster that does not serve by then may be waiting for an operator.
const HINT_AFTER: Duration = Duration::from_secs(15);

/// Such as a node that was removed, while the others are loading their data.
async fn may_do_without(process: &Process, access: &ClusterAccess) -> bool {
    process.role == "node"
        && access.topology().await.is_ok_and(|topology| !topology.shards.is_empty())
}

/// From the start of the processes until somebody asks to stop.
async fn live(
    args: &UpArgs,
    layout: &Layout,
    access: &ClusterAccess,
    started: Instant,
    processes: &mut [Process],
    stop: &mut StopSignal,
) -> anyhow::Result<()> {
    let mut ready = false;
    let mut status = status_line::StatusLine::new(!args.no_status);
    let mut next_status = Instant::now();
    let mut hint_at = Some(started + HINT_AFTER);
    let mut renewed_s = certificates::now_s();
    let mut deaths = signal(SignalKind::child())?;
    loop {
        for process in processes.iter_mut() {
            if let Some(death) = process.supervise(Instant::now())? {
                status.death(&death);
                if !ready && process.restarts >= 5 && !may_do_without(process, access).await {
                    bail!(
                        "{} does not start; see {}",
                        death.name,
                        args.data_dir.join("logs").display()
                    );
                }
            }
        }
        if !ready
            && access.is_serving().await
            && let Ok(topology) = access.topology().await
        {
            ready = true;
            let took = started.elapsed();
            let token = sign_in::token(&args.data_dir, access).await;
            let deleted = access.status().await.unwrap_or_default().deleted;
            announcement::announce(args, layout, took, &topology, &deleted, token.ok().as_deref());
        }
        if !ready && hint_at.take_if(|at| Instant::now() >= *at).is_some() {
            let folder = args.data_dir.display();
            status.say(&format!("not serving yet; `holdfast status --cluster {folder}` says why"));
        }
        if certificates::now_s().abs_diff(renewed_s) >= RENEWAL_PERIOD_S {
            renewed_s = certificates::now_s();
            renew_certificates(&args.data_dir, true);
        }
        let is_calm = ready && processes.iter().all(|it| it.is_running() || it.is_suspended);
        if ready && Instant::now() >= next_status {
            next_status = Instant::now() + clock::until_next(STATUS_PERIOD);
            // Sentinels that do not answer must not keep anybody from being started again.
            let look = async {
                removed::follow(&args.data_dir, access, processes, &status).await;
                status.update(access, processes).await;
            };
            tokio::select! {
                () = look => {}
                () = tokio::time::sleep(STATUS_PATIENCE), if !is_calm => {}
                _ = deaths.recv() => continue,
            }
        }
        let pause = if is_calm { STATUS_PERIOD } else { Duration::from_millis(30) };
        tokio::select! {
            () = tokio::time::sleep(clock::until_next(pause)) => {}
            _ = deaths.recv() => {}
            () = stop.wait() => {
                status.say("stopping");
                return Ok(());
            }
        }
    }
}

/// Proxies first, so that no client sees a half-stopped cluster; sentinels last, so that they do
/// not take a stopping node for a dead one.
fn shut_down(processes: &mut [Process]) {
    for role in ["proxy", "node", "sentinel"] {
        let of_role = |process: &&mut Process| process.name.starts_with(role);
        for process in processes.iter_mut().filter(of_role) {
            process.terminate();
        }
        for process in processes.iter_mut().filter(of_role) {
            process.wait();
        }
    }
}

fn make_socket_folder(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let folder = data_dir.join("sockets");
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    made.with_context(|| format!("create {}", folder.display())).map(|()| folder)
}

/// One `up` per data folder at a time. The folder itself is locked by the operator's commands.
/// The processes of one that was killed get `patience` to end.
fn lock(data_dir: &Path, patience: Duration) -> anyhow::Result<File> {
    let path = data_dir.join("lock");
    let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!("another `holdfast up` is running with {}", data_dir.display());
    }
    // The file may have been taken for a stale one, and deleted.
    let began = Instant::now();
    while let Some(folder) = folder_in_use(data_dir) {
        if began.elapsed() >= patience {
            bail!("{} is in use: is another `holdfast up` running?", folder.display());
        }
        // They are not our children, and a wait for a lock has no limit.
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(file)
}

/// Of a node or sentinel that runs.
fn folder_in_use(data_dir: &Path) -> Option<PathBuf> {
    let mut inside = std::fs::read_dir(data_dir).ok()?.flatten().map(|entry| entry.path());
    inside.find(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (name.starts_with("node-") || name.starts_with("sentinel-")) && FolderLock::is_held(path)
    })
}

fn is_running(data_dir: &Path) -> bool {
    let is_held = |lock| flock(lock, FlockOperation::NonBlockingLockShared).is_err();
    File::open(data_dir.join("lock")).is_ok_and(is_held) || folder_in_use(data_dir).is_some()
}

/// The data directory that this one was copied from, if it still has the same cluster. The last start's configuration names it.
fn original_of(data_dir: &Path) -> Option<PathBuf> {
    let configured = |folder: &Path, key: &str| {
        let text = std::fs::read_to_string(folder.join("conf/sentinel-1.toml")).ok()?;
        Some(text.parse::<toml::Table>().ok()?.get(key)?.as_str()?.to_owned())
    };
    let original = Path::new(&configured(data_dir, "data-dir")?).parent()?.canonicalize().ok()?;
    (original != data_dir
        && configured(&original, "cluster-id") == configured(data_dir, "cluster-id"))
    .then_some(original)
}

/// What the operator's commands need to find the cluster.
fn write_cluster_file(
    args: &UpArgs,
    layout: &Layout,
    deployment: &configs::Deployment,
) -> anyhow::Result<()> {
    let data_dir = &args.data_dir;
    let file = ClusterFile {
        cluster_id: layout.cluster_id.clone(),
        secret: layout.secret.clone(),
        sentinels: layout.sentinel_addrs(),
        uris: (0..layout.proxies.len()).map(|proxy| layout.uri(args.host(), proxy)).collect(),
        dashboards: deployment.dashboards(),
        internal_tls: deployment.internal_tls(&deployment.config_dir, Authority::OPERATOR),
        ca_cert: data_dir.join("tls").join(CA_CERT),
        backup: deployment.backup.clone(),
    };
    let text = toml::to_string(&file).context("write the cluster file")?;
    files::write_secret(&data_dir.join(ClusterFile::NAME), text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_up_is_refused_though_the_lock_was_deleted() {
        let root = tempfile::tempdir().unwrap();
        let (root, node) = (root.path(), root.path().join("node-1"));
        let _first = lock(root, Duration::ZERO).unwrap();
        std::fs::create_dir(&node).unwrap();
        let _runs = FolderLock::take(&node).unwrap().unwrap();
        for folder in [root, &node] {
            std::fs::remove_file(folder.join("lock")).unwrap();
        }
        assert!(lock(root, Duration::ZERO).is_err());
        assert!(lock(root, Duration::ZERO).is_err(), "nor once it is there again");
    }

    #[test]
    fn a_copy_is_known_while_its_original_runs() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let [original, copy, other] = [("d", 1), ("copy", 1), ("other", 2)].map(|(name, id)| {
            let text = format!("cluster-id = '{id}'\ndata-dir = '{}/d/sentinel-1'", root.display());
            std::fs::create_dir_all(root.join(name).join("conf")).unwrap();
            std::fs::write(root.join(name).join("conf/sentinel-1.toml"), text).unwrap();
            root.join(name)
        });
        std::fs::write(original.join("lock"), "").unwrap();
        assert!(!is_running(&original));
        let _runs = lock(&original, Duration::ZERO).unwrap();
        assert!(is_running(&original));
        assert_eq!(original_of(&copy), Some(original.clone()));
        assert_eq!([original_of(&original), original_of(&other)], [None, None]);
    }
}
