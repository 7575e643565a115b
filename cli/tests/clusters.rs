//! What tests of whole clusters share: clusters beside each other, and an operator's commands.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use holdfast_chaos_tests::harness::ClusterOptions;
use serde_json::Value;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// The program that all processes of a cluster are.
pub(crate) const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");

/// Below the ports that the kernel gives to outgoing connections: one of those could be taken at any time.
const PORTS: std::ops::Range<u16> = 200..320;

/// The first of 99 ports that no other test takes: the one before them is held for as long as this process lives.
pub(crate) fn ports() -> u16 {
    let mut hundreds = PORTS.map(|hundred| hundred * 100);
    let held = hundreds.find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
    let held = held.expect("a hundred tests at a time are too many");
    let first = held.local_addr().unwrap().port() + 1;
    std::mem::forget(held);
    first
}

/// A cluster that does not wait for the disk at each write.
pub(crate) fn options(shards: u32, replicas: u32) -> ClusterOptions {
    let port = ports();
    ClusterOptions {
        shards,
        replicas,
        persistence: "aof-everysec".to_owned(),
        port,
        internal_port: port + 1,
        binary: PathBuf::from(HOLDFAST),
    }
}

/// An operator's command.
pub(crate) fn command(folder: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(HOLDFAST);
    command.args(words).arg("--json").arg("--cluster").arg(folder).current_dir(folder);
    command
}

/// Runs it on a thread of its own: the test's runtime goes on.
pub(crate) async fn run(folder: &Path, words: &[&str]) -> Output {
    let mut command = command(folder, words);
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

pub(crate) async fn json(folder: &Path, words: &[&str]) -> Value {
    let output = run(folder, words).await;
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{words:?}: {said} {errors}");
    serde_json::from_str(&said).unwrap()
}

/// What an order that must fail says.
pub(crate) async fn refused(folder: &Path, words: &[&str]) -> String {
    let output = run(folder, words).await;
    assert_eq!(output.status.code(), Some(1), "{words:?} must fail");
    String::from_utf8(output.stderr).unwrap()
}

/// Waits for it, a minute at most.
pub(crate) async fn soon(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
