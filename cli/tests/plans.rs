//! A cluster goes down the ladder of plans and up again.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, run, soon};
use crate::resharding::{client, order, pipeline};
use crate::spares::until;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1::{ReplicaRole, Topology};

async fn selects(client: &mut Connection, database: &str) -> bool {
    client.call(&["SELECT", database]).await.unwrap().is_ok()
}

fn has_copies(topology: &Topology, copies: usize) -> bool {
    let replicas = &topology.shards[0].replicas;
    replicas.len() == copies && replicas.iter().all(|r| r.role() == ReplicaRole::Voter)
}

#[tokio::test]
async fn a_plan_is_changed_down_and_up_and_hides_no_key() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let mut client = client(&cluster, "9").await;
    assert_eq!(pipeline(&mut client, &["SET k v".to_owned()]).await, ["OK"]);
    let rehearse = async || run(&cluster.folder, &["plan", "set", "hobbyist", "--dry-run"]).await;
    soon("the key is in the way", async || {
        let output = rehearse().await;
        let said = String::from_utf8_lossy(&output.stdout).contains("keys in database 9");
        said && !output.status.success()
    })
    .await;
    assert_eq!(pipeline(&mut client, &["MOVE k 4".to_owned()]).await, ["1"]);
    soon("nothing is in the way", async || rehearse().await.status.success()).await;

    order(&cluster, "plan set hobbyist").await;
    let small = json(&cluster.folder, &["plan"]).await;
    assert_eq!((&small["name"], &small["databases"]), (&"hobbyist".into(), &5.into()));
    assert!((1..=1 << 30).contains(&small["memory_bytes"].as_u64().unwrap()), "{small}");
    soon("database 5 is withheld", async || !selects(&mut client, "5").await).await;
    until(&cluster, |topology| has_copies(topology, 1)).await;
    // An operator's commands look into all databases.
    order(&cluster, "bigkeys").await;

    order(&cluster, "plan set premium").await;
    let large = json(&cluster.folder, &["plan"]).await;
    assert_eq!((&large["name"], &large["backup_days"]), (&"premium".into(), &13.into()));
    soon("database 15 is back", async || selects(&mut client, "15").await).await;
    until(&cluster, |topology| has_copies(topology, 3)).await;
    assert!(selects(&mut client, "4").await);
    assert_eq!(client.call(&["GET", "k"]).await.unwrap(), Value::Bulk("v".into()));
}
