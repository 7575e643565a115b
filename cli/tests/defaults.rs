//! `holdfast up` as a newcomer runs it: no flags but ports and size.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{self, HOLDFAST, json, run, soon};
use holdfast_cli::client::{ClientTls, Connection, Uri};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// With its data directory in `home/data`; stopped when dropped.
struct Up {
    child: Child,
    data: PathBuf,
    output: PathBuf,
}

impl Up {
    async fn start(home: &Path, port: u16, flags: &[&str]) -> Self {
        let (data, output) = (home.join("data"), home.join("output"));
        let file = File::create(&output).unwrap();
        let child = Command::new(HOLDFAST)
            .args(["up", "--sentinels=1", "--replicas=1", "--data-dir"])
            .arg(&data)
            .args([format!("--port={port}"), format!("--internal-port={}", port + 1)])
            .args(flags)
            .env("HOME", home)
            .env_remove("XDG_DATA_HOME")
            .env_remove("HOLDFAST_BACKUP_DIR")
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        let up = Self { child, data, output };
        soon("up serves", async || up.said().contains("Ctrl-C")).await;
        up
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// The rest of the line that begins so.
    fn line(&self, start: &str) -> String {
        let said = self.said();
        let found = said.lines().find_map(|line| line.trim_start().strip_prefix(start));
        found.unwrap_or_else(|| panic!("no {start} in {said}")).trim().to_owned()
    }

    /// With the URI that was printed.
    async fn connect(&self) -> Connection {
        let tls = ClientTls::new(Some(&self.data.join("tls/ca.crt")), false).unwrap();
        Connection::open(&Uri::parse(&self.line("REDIS_URL=")).unwrap(), Some(&tls)).await.unwrap()
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        let _ = self.child.wait();
    }
}

/// The files with content that another user can reach and read.
fn readable_by_others(path: &Path) -> Vec<String> {
    let Ok(found) = path.metadata() else { return Vec::new() };
    match (found.permissions().mode() & 0o077, fs::read_dir(path)) {
        (0, _) => Vec::new(),
        (_, Ok(inside)) => inside.flat_map(|it| readable_by_others(&it.unwrap().path())).collect(),
        _ if found.len() == 0 => Vec::new(),
        _ => vec![path.file_name().unwrap().display().to_string()],
    }
}

#[tokio::test]
async fn a_deleted_data_directory_comes_back_with_the_command_that_up_prints() {
    let (home, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let lost = Up::start(home.path(), port, &[]).await;
    lost.connect().await.call(&["SET", "k", "1"]).await.unwrap();
    soon("a backup", async || run(&lost.data, &["backup", "create"]).await.status.success()).await;
    assert!(
        Path::new(&lost.line("backups")).starts_with(home.path().join(".local/share/holdfast"))
    );
    drop(lost);
    fs::remove_dir_all(home.path().join("data")).unwrap();

    let up = Up::start(home.path(), port, &[]).await;
    let printed = format!("{HOLDFAST} {}", up.line("earlier    holdfast"));
    let restored = Command::new("sh").args(["-c", &printed]).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    assert_eq!(up.connect().await.call(&["INCR", "k"]).await.unwrap().as_integer(), Some(2));
}

#[tokio::test]
async fn a_new_cluster_syncs_every_write_and_an_existing_one_keeps_its_mode() {
    let (home, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let up = Up::start(home.path(), port, &["--no-backups"]).await;
    assert_eq!(json(&up.data, &["plan"]).await["persistence"], "aof-always");
    assert!(!home.path().join(".local").exists());
    drop(up);
    fs::remove_dir_all(home.path().join("data")).unwrap();
    drop(Up::start(home.path(), port, &["--persistence=aof-everysec"]).await);
    let up = Up::start(home.path(), port, &[]).await;
    assert!(up.line("writes").starts_with("aof-everysec: a loss of power"), "{}", up.said());
}

#[tokio::test]
async fn other_users_can_read_only_public_certificates() {
    let (home, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let leaks = |up: &Up| -> Vec<_> {
        readable_by_others(&up.data).into_iter().filter(|file| !file.ends_with(".crt")).collect()
    };
    let up = Up::start(home.path(), port, &[]).await;
    soon("a backup", async || run(&up.data, &["backup", "create"]).await.status.success()).await;
    let downloaded = run(&up.data, &["backup", "download", "--output", "dump.rdb"]).await;
    assert!(downloaded.status.success(), "{downloaded:?}");
    assert_eq!(leaks(&up), [""; 0]);
    let data = up.data.clone();
    drop(up);
    // As earlier releases left them.
    for dir in ["node-1", "sentinel-1", "logs", "backups"].map(|name| data.join(name)) {
        fs::write(dir.join("earlier"), "data").unwrap();
        fs::set_permissions(dir.join("earlier"), Permissions::from_mode(0o644)).unwrap();
        fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
    }
    assert_eq!(leaks(&Up::start(home.path(), port, &[]).await), [""; 0]);
}

#[tokio::test]
async fn up_prints_the_rotated_password_which_came_from_a_file_saved_on_windows() {
    let (home, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let up = Up::start(home.path(), port, &[]).await;
    fs::write(up.data.join("password"), "\u{feff}new one\r\n").unwrap();
    json(&up.data, &["auth", "rotate", "--at-once", "--password-file", "password"]).await;
    drop(up);
    let up = Up::start(home.path(), port, &[]).await;
    assert!(up.line("try").contains(" -a 'new one' "), "{}", up.said());
    assert_eq!(up.connect().await.call(&["INCR", "k"]).await.unwrap().as_integer(), Some(1));
}

#[tokio::test]
async fn a_removed_node_is_not_started_again_until_its_data_directory_is_deleted() {
    let (home, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let up = Up::start(home.path(), port, &["--nodes=2"]).await;
    let access =
        holdfast_cli::cluster::ClusterAccess::from_file(&up.data.join("cluster.toml")).unwrap();
    let used = access.topology().await.unwrap().shards[0].replicas[0].node;
    let id_of = |dir: &Path| {
        let identity = fs::read(dir.join("identity.json")).unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(&identity).unwrap_or_default()["node-id"]
            .as_u64()
            .unwrap_or(0)
    };
    let dirs = ["node-1", "node-2"].map(|name| up.data.join(name));
    soon("both register", async || dirs.iter().all(|dir| id_of(dir) != 0)).await;
    let spare = dirs.iter().find(|dir| id_of(dir) != used).unwrap();
    let id = id_of(spare).to_string();
    let config = format!("conf/{}.toml", spare.file_name().unwrap().display());
    let is_it = |it: &fs::DirEntry| {
        fs::read_to_string(it.path().join("cmdline"))
            .is_ok_and(|line| line.contains(up.data.join(&config).to_str().unwrap()))
    };
    let process = fs::read_dir("/proc").unwrap().flatten().find(is_it).unwrap();
    let pid = Pid::from_raw(process.file_name().to_str().unwrap().parse().unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    soon("the removal", async || run(&up.data, &["node", "remove", &id]).await.status.success())
        .await;
    kill_process(pid, Signal::KILL).unwrap();
    soon("up gives up", async || up.said().contains("is not started again")).await;
    soon("it is down", async || !fs::read_dir("/proc").unwrap().flatten().any(|it| is_it(&it)))
        .await;
    fs::remove_dir_all(spare).unwrap();
    soon("a new node joins", async || id_of(spare) == 3).await;
}
