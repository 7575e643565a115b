//! Clusters on real file systems, on loop devices. Injected faults are only what somebody has thought of: here the kernel
//! decides what a failure leaves of the files.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters;
use crate::power::{UNSYNCED_MAX, found, write};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_proto::resp::reply::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

const WITHIN: Duration = Duration::from_secs(60);

/// A file system in a file; dropped, it is unmounted.
struct Volume {
    image: NamedTempFile,
    at: PathBuf,
}

fn run(program: &str, args: &[&str], paths: &[&Path]) {
    let output = Command::new(program).args(args).args(paths).output().expect(program);
    assert!(output.status.success(), "{program}: {output:?}");
}

impl Volume {
    fn new(kind: &str, megabytes: u64, at: PathBuf) -> Self {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(megabytes << 20).unwrap();
        run(&format!("mkfs.{kind}"), &["-q"], &[image.path()]);
        std::fs::create_dir_all(&at).unwrap();
        let volume = Self { image, at };
        volume.mount();
        volume
    }

    fn mount(&self) {
        run("mount", &["-o", "loop"], &[self.image.path(), &self.at]);
    }

    /// Nothing more reaches the device, not even the journal.
    fn fail(&self) {
        run("xfs_io", &["-x", "-c", "shutdown"], &[&self.at]);
    }

    fn mount_anew(&self) {
        let begun = Instant::now();
        while !Command::new("umount").arg(&self.at).output().unwrap().status.success() {
            assert!(begun.elapsed() < WITHIN, "the volume stays busy");
            // A process counts as ended before its last thread has closed the files.
            std::thread::sleep(Duration::from_millis(20));
        }
        self.mount();
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // A test that has failed may have left it unmounted.
        let _ = Command::new("umount").arg("--lazy").arg(&self.at).status();
    }
}

/// As `./up` on a laptop that is switched off hard, for the first time just after the founding.
#[tokio::test]
#[ignore = "needs root, loop devices and xfsprogs: .ci/long"]
async fn a_cluster_whose_only_volume_fails_keeps_what_its_mode_promises() {
    for (kind, persistence) in [
        ("ext4", "aof-everysec"),
        ("ext4", "aof-always"),
        ("xfs", "aof-everysec"),
        ("xfs", "aof-always"),
    ] {
        let root = tempfile::tempdir().unwrap();
        let volume = Volume::new(kind, 4096, root.path().join("volume"));
        let folder = volume.at.join("cluster");
        let options = ClusterOptions { persistence: persistence.into(), ..clusters::options(2, 3) };
        let mut cluster = Cluster::start(&folder, &options).await.unwrap();
        for (name, length_ms) in [("first", 50), ("second", 2_500), ("third", 2_500)] {
            let acknowledged = write(&cluster, name, Duration::from_millis(length_ms)).await;
            let cut = Instant::now();
            volume.fail();
            cluster.kill_all();
            volume.mount_anew();
            cluster = Cluster::start(&folder, &options).await.unwrap();
            let there = found(&cluster, name, acknowledged.len()).await;
            let lost = acknowledged.iter().zip(there).find(|(_, there)| !there);
            let oldest = lost.map(|(at, _)| cut.duration_since(*at));
            println!("{kind}, {persistence}, {name} cut: the oldest lost write had {oldest:?}");
            assert!(oldest.is_none_or(|age| persistence == "aof-everysec" && age <= UNSYNCED_MAX));
        }
        cluster.wait_healthy(WITHIN).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root and loop devices: .ci/long"]
async fn a_log_on_a_disk_of_its_own_keeps_within_that() {
    let root = tempfile::tempdir().unwrap();
    let volume = Volume::new("ext4", 100, root.path().join("node-1/raft"));
    let cluster = Cluster::start(root.path(), &clusters::options(1, 1)).await.unwrap();
    let (mut client, value) = (cluster.connect().await.unwrap(), noise(1 << 20));
    let mut set_until = async |is_refused: bool| {
        let begun = Instant::now();
        loop {
            let reply = client.call(&["SET", "key", &value]).await.unwrap();
            let refused = matches!(&reply, Value::Error(text) if text.starts_with(b"MISCONF"));
            assert!((refused || reply.is_ok()) && begun.elapsed() < WITHIN, "{reply:?}");
            // The node looks at its room ten times a second.
            tokio::time::sleep(Duration::from_millis(20)).await;
            if refused == is_refused {
                return;
            }
        }
    };
    for _ in 0..300 {
        set_until(false).await;
    }
    let (left, _) = holdfast_platform::room::on_disk_of(&volume.at).unwrap();
    let filler = volume.at.join("filler");
    run("fallocate", &["--length", &(left - (8 << 20)).to_string()], &[&filler]);
    set_until(true).await;
    std::fs::remove_file(filler).unwrap();
    set_until(false).await;
}

/// What the log cannot compress.
fn noise(len: usize) -> String {
    let letter = |_| char::from(b'!' + (holdfast_platform::random::number() % 90) as u8);
    (0..len).map(letter).collect()
}
