//! Mutual TLS between real processes: changing over to it, what an eavesdropper gets, new certificates.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod capture;
mod thief;

use crate::clusters::{json, options, refused, run};
use capture::Capture;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::Authority;
use holdfast_cli::client::Connection;
use holdfast_cli::cluster::{ClusterFile, decode_hex};
use holdfast_platform::mtls::{Mode, Mtls, Role};
use holdfast_platform::{clock, http};
use holdfast_proto::resp::reply::Value;
use rustix::process::Signal;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(120);
const MODE: &str = "HOLDFAST_INTERNAL_TLS";
const TCP_ONLY: (&str, &str) = ("HOLDFAST_TCP_ONLY", "true");
const KEY: &str = "a-confidential-key";
const VALUE: &str = "a-confidential-value";
const PROCESSES: [&str; 7] =
    ["sentinel-1", "node-1", "sentinel-2", "node-2", "proxy-1", "sentinel-3", "node-3"];

/// A cluster with a client that never gets an error, and whose writes count once.
struct Loaded {
    cluster: Cluster,
    client: Connection,
    writes: i64,
}

impl Loaded {
    async fn new(cluster: Cluster) -> Self {
        Self { client: cluster.connect().await.unwrap(), cluster, writes: 0 }
    }

    async fn work_until(&mut self, what: &str, done: impl AsyncFn(&Cluster) -> bool) {
        let began = Instant::now();
        loop {
            let is_done = done(&self.cluster).await;
            for _ in 0..20 {
                self.writes += 1;
                let pushed = self.client.call(&["RPUSH", KEY, VALUE]).await.unwrap();
                assert_eq!(pushed, Value::Integer(self.writes), "waiting for {what}");
            }
            let read = self.client.call(&["LINDEX", KEY, "0"]).await.unwrap();
            assert_eq!(read, Value::Bulk(VALUE.into()));
            if is_done {
                return;
            }
            assert!(began.elapsed() < LIMIT, "waited in vain for {what}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn restart(&mut self, name: &str) {
        let (former, began) = (self.cluster.pid(name), Instant::now());
        self.cluster.signal(name, Signal::TERM).unwrap();
        while self.cluster.pid(name).is_none_or(|pid| Some(pid) == former)
            || self.cluster.connect().await.is_err()
        {
            assert!(began.elapsed() < LIMIT, "{name} does not come back");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if name.starts_with("proxy") {
            self.client = self.cluster.connect().await.unwrap();
        }
    }

    /// One process after the other, as docs/security.md says.
    async fn change_to(&mut self, mode: &str) {
        for (before, name) in PROCESSES.into_iter().enumerate() {
            set_mode(&self.cluster, &format!("conf/{name}.toml"), name, mode);
            self.restart(name).await;
            let changed = async |cluster: &Cluster| {
                let status = status(cluster).await;
                status["condition"] == "healthy" && count(&status, |of| of["mode"] == mode) > before
            };
            self.work_until(&format!("{name} in the mode {mode}"), changed).await;
        }
    }

    async fn renew(&mut self, days: u64) {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        json(&self.cluster.folder, &["certificates", "renew", "--days", &days.to_string()]).await;
        let end = clock::wall_ms() + days * DAY_MS;
        let is_new =
            |of: &serde_json::Value| of["expires_ms"].as_u64().unwrap().abs_diff(end) < DAY_MS;
        let renewed = async |c: &Cluster| count(&status(c).await, is_new) == PROCESSES.len();
        self.work_until("the new certificates", renewed).await;
    }
}

/// Null if there is no answer.
async fn status(cluster: &Cluster) -> serde_json::Value {
    serde_json::from_slice(&run(&cluster.folder, &["status"]).await.stdout).unwrap_or_default()
}

fn count(status: &serde_json::Value, wanted: impl Fn(&serde_json::Value) -> bool) -> usize {
    status["internal_tls"].as_array().into_iter().flatten().filter(|of| wanted(of)).count()
}

fn set_mode(cluster: &Cluster, file: &str, holder: &str, mode: &str) {
    let path = cluster.folder.join(file);
    let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    let tls = Authority::config(&cluster.folder.join("conf"), holder, mode.parse().unwrap());
    config.insert("internal-tls".to_owned(), toml::Value::try_from(tls).unwrap());
    std::fs::write(path, config.to_string()).unwrap();
}

fn secret(cluster: &Cluster) -> Vec<u8> {
    decode_hex(&ClusterFile::load(&cluster.folder.join(ClusterFile::NAME)).unwrap().secret).unwrap()
}

/// A copy of the files of the first process of a role, as they are now.
fn steal(cluster: &Cluster, role: Role) -> Mtls {
    let holder = format!("{role}-1");
    let config = Authority::config(&cluster.folder.join("conf"), &holder, Mode::Require);
    Mtls::load(Some(&config), role).unwrap()
}

#[tokio::test]
async fn a_capture_holds_no_key_value_or_secret() {
    // Without TLS the same search finds them all.
    for (mode, expected) in [("off", [true; 3]), ("require", [false; 3])] {
        let (folder, options) = (tempfile::tempdir().unwrap(), options(1, 3));
        // Before the start, for the hellos.
        let Some(capture) = Capture::start(options.internal_port..options.port + 99) else {
            return eprintln!("skipped: a capture needs CAP_NET_RAW");
        };
        let cluster =
            Cluster::start_in(folder.path(), &options, &[(MODE, mode), TCP_ONLY]).await.unwrap();
        let wanted = [KEY.into(), VALUE.into(), secret(&cluster)];
        let readable = || {
            let seen = capture.seen();
            wanted.each_ref().map(|bytes| seen.windows(bytes.len()).any(|part| part == bytes))
        };
        let mut loaded = Loaded::new(cluster).await;
        let enough = capture.seen().len() + 200_000;
        loaded.work_until("traffic", async |_| capture.seen().len() > enough).await;
        if mode == "off" {
            // A busy machine drops captured packets.
            loaded.work_until("clear text", async |_| readable() == expected).await;
        }
        assert_eq!(readable(), expected, "key, value and secret in the mode {mode}");
    }
}

#[tokio::test]
#[ignore = "fourteen restarts: a step of .ci/long"]
async fn a_running_cluster_changes_over() {
    let folder = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::start_in(folder.path(), &options(1, 3), &[(MODE, "off"), TCP_ONLY]).await.unwrap();
    let mut loaded = Loaded::new(cluster).await;
    for mode in ["accept", "require"] {
        set_mode(&loaded.cluster, ClusterFile::NAME, Authority::OPERATOR, mode);
        loaded.change_to(mode).await;
    }
}

#[tokio::test]
async fn certificates_and_their_authority_are_replaced_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut loaded =
        Loaded::new(Cluster::start_in(folder, &options(1, 3), &[TCP_ONLY]).await.unwrap()).await;
    let pids = PROCESSES.map(|name| loaded.cluster.pid(name));
    loaded.renew(5).await;
    let warns = async |c: &Cluster| status(c).await.to_string().contains("expires in 4 days");
    loaded.work_until("a warning", warns).await;
    let topology = loaded.cluster.access().topology().await.unwrap();
    for addr in [&topology.nodes[0].metrics_addr, &topology.proxies[0].admin_addr] {
        let page = http::read(addr, "/metrics", 1 << 20).await.unwrap().into_body();
        assert!(String::from_utf8_lossy(&page).contains("timestamp_seconds{use=\"internal\"}"));
    }

    json(folder, &["certificates", "add-authority"]).await;
    let (stolen, secret) = (steal(&loaded.cluster, Role::Sentinel), secret(&loaded.cluster));
    let is_heard = async || thief::hears_heartbeat(&stolen, &topology, &secret).await;
    let too_early = refused(folder, &["certificates", "retire-authorities"]).await;
    assert!(too_early.contains("would be locked out"), "{too_early}");
    loaded.renew(100).await;
    assert!(is_heard().await, "both authorities are trusted");
    json(folder, &["certificates", "retire-authorities"]).await;
    loaded.work_until("the end of the old authority", async |_| !is_heard().await).await;
    // Whoever has these has also read the list of authorities.
    loaded.renew(200).await;
    loaded.work_until("health", async |c| status(c).await["condition"] == "healthy").await;
    assert_eq!(PROCESSES.map(|name| loaded.cluster.pid(name)), pids);
}
