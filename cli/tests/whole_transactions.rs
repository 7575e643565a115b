//! Backups and moments of a cluster whose keys keep moving between shards.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::backups::{find, json_or_nothing};
use crate::clusters::{json, options};
use crate::content::{call, texts};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Enough for each shard to have some of each kind of key.
const PLACES: usize = 12;
const WRITERS: usize = 4;

fn keys(kind: &str) -> Vec<String> {
    (0..PLACES).map(|place| format!("{kind}:{place}")).collect()
}

async fn call_on(client: &mut Connection, name: &str, keys: &[String]) -> Vec<String> {
    let words: Vec<&str> = [name].into_iter().chain(keys.iter().map(String::as_str)).collect();
    texts(&call(client, &words).await)
}

/// Moves money between accounts, and its own token from key to key.
async fn write(mut client: Connection, writer: usize, stop: Arc<AtomicBool>) {
    let (accounts, tokens) = (keys("account"), keys(&format!("token:{writer}")));
    for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let (from, to) = (round % PLACES, (round + 1) % PLACES);
        call(&mut client, &["RENAME", &tokens[from], &tokens[to]]).await;
        call(&mut client, &["MULTI"]).await;
        call(&mut client, &["DECRBY", &accounts[(from + 3 * writer) % PLACES], "7"]).await;
        call(&mut client, &["INCRBY", &accounts[(to + 4 * writer) % PLACES], "7"]).await;
        call(&mut client, &["EXEC"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_between_shards() {
    let folder = tempfile::tempdir().unwrap();
    let old = Cluster::start(&folder.path().join("old"), &options(3, 3)).await.unwrap();
    json_or_nothing(&old.folder, &["parameters", "set", "backup-log-interval=0"]).await;
    let mut client = old.connect().await.unwrap();
    for key in [keys("account"), keys("doomed")].concat() {
        call(&mut client, &["SET", &key, "0"]).await;
    }
    let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for writer in 0..WRITERS {
        call(&mut client, &["SET", &format!("token:{writer}:0"), "1"]).await;
        writers.push(tokio::spawn(write(old.connect().await.unwrap(), writer, Arc::clone(&stop))));
    }
    let mut states = Vec::new();
    for interval in [0, 0, 1] {
        let setting = format!("backup-log-interval={interval}");
        json_or_nothing(&old.folder, &["parameters", "set", &setting]).await;
        let backup = json(&old.folder, &["backup", "create"]).await;
        states.push(vec![backup["id"].as_str().unwrap().to_owned()]);
    }
    call_on(&mut client, "DEL", &keys("doomed")).await;
    // Each shard's part stands for the whole command.
    let mut entries = BTreeSet::new();
    for key in keys("doomed") {
        let log = find(&old.folder, &["--key", &key]).await;
        entries.insert(log["found"][0]["entry"].as_str().unwrap().to_owned());
    }
    assert_eq!(entries.len(), 3);
    states.extend(entries.into_iter().map(|entry| vec!["--before".to_owned(), entry]));
    let found = find(&old.folder, &["--key", "doomed:*"]).await;
    assert_eq!(found["found"].as_array().unwrap().len(), 1, "{found}");
    for earlier_ms in 1..=6 {
        let at_ms = found["found"][0]["time_ms"].as_i64().unwrap() - 7 * earlier_ms;
        let at = jiff::Timestamp::from_millisecond(at_ms).unwrap().to_string();
        states.push(vec!["--at".to_owned(), at]);
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }

    let new = Cluster::start(&folder.path().join("new"), &options(1, 1)).await.unwrap();
    let mut client = new.connect().await.unwrap();
    let (from, key) =
        (format!("file://{}/backups", old.folder.display()), old.folder.join("backup.key"));
    for state in states {
        let mut words =
            vec!["restore", "--data-only", "--from", &from, "--key-file", key.to_str().unwrap()];
        words.extend(state.iter().map(String::as_str));
        json(&new.folder, &words).await;
        let balances = call_on(&mut client, "MGET", &keys("account")).await;
        let sum: i64 = balances.iter().map(|it| it.parse::<i64>().unwrap()).sum();
        assert_eq!(sum, 0, "{state:?}");
        for writer in 0..WRITERS {
            let tokens = keys(&format!("token:{writer}"));
            assert_eq!(call_on(&mut client, "EXISTS", &tokens).await, ["1"], "{state:?}");
        }
        let doomed = call_on(&mut client, "EXISTS", &keys("doomed")).await;
        assert_eq!(doomed, [PLACES.to_string()], "{state:?}");
        call(&mut client, &["FLUSHALL"]).await;
    }
}
