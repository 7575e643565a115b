//! `holdfast bench` counts what has happened.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options};
use crate::content::call;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_proto::resp::reply::Value;

#[tokio::test]
async fn requests_errors_and_missing_replies_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let uri = format!("--uri={}", cluster.uri());
    let counts = async |words: &[&str]| {
        let line = [&["bench", &uri, "--insecure", "--allow-errors", "-c4"], words].concat();
        let report = json(&cluster.folder, &line).await;
        ["requests", "errors"].map(|name| report[name].as_u64().unwrap())
    };
    assert_eq!(counts(&["-n10", "--command=INCR n"]).await, [10, 0]);
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["GET", "n"]).await, Value::Bulk("10".into()));
    let transaction = ["-n3", "--command=MULTI", "--command=LPUSH n x", "--command=EXEC"];
    assert_eq!(counts(&transaction).await, [3, 3]);
    assert_eq!(counts(&["--seconds=2", "--command=BLPOP none 0"]).await, [0, 4]);
}
