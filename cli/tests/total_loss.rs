//! A new cluster in the place of one of which nothing is left but the store and the backup key.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::backups::{archived, json_or_nothing};
use crate::clusters::{json, options, soon};
use crate::content::{call, texts};
use holdfast_backup::{KeyRing, Store, StoreConfig, configuration};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::{ClientTls, Connection, Uri};

#[tokio::test]
async fn applications_connect_as_before_and_find_their_last_writes() {
    let root = tempfile::tempdir().unwrap();
    let (folder, shape) = (root.path().join("cluster"), options(1, 1));
    let old = Cluster::start(&folder, &shape).await.unwrap();
    let settings = ["parameters", "set", "backup-log-interval=1", "slowlog-max-len=77"];
    json_or_nothing(&folder, &settings).await;
    json_or_nothing(&folder, &["colocation", "set", "prefix jobs:"]).await;
    let mut client = old.connect().await.unwrap();
    call(&mut client, &["ACL", "SETUSER", "app", "on", ">first", "~*", "+@all"]).await;
    call(&mut client, &["MSET", "jobs:1", "a", "jobs:2", "b"]).await;
    json(&folder, &["credentials", "create", "deploy", "--user", "app"]).await;
    json_or_nothing(&folder, &["groups", "set", "readers", "~* +get"]).await;
    json_or_nothing(&folder, &["groups", "add", "readers", "reader"]).await;
    json(&folder, &["operators", "create", "ann"]).await;
    let backup = json(&folder, &["backup", "create"]).await;
    let before = old.access().client().access().await.unwrap();

    // These two are in no full backup.
    call(&mut client, &["ACL", "SETUSER", "app", "<first", ">second"]).await;
    archived(&old, "late").await;
    let store = StoreConfig::new(format!("file://{}/backups", folder.display()), "");
    let (store, keys) =
        (Store::open(&store).unwrap(), KeyRing::load(&folder.join("backup.key")).unwrap());
    let topology = old.access().topology().await.unwrap();
    let founding = holdfast_backup::manifest::founding_in(&topology);
    let (id, users) = (hex::encode(&topology.cluster_id), topology.spec.unwrap().users);
    soon("the new password is archived", async || {
        let last = configuration::last_archived(&store, &keys, &id, &founding, u64::MAX).await;
        last.unwrap().is_some_and(|last| last.users == users)
    })
    .await;

    let uri = Uri::parse(old.uri()).unwrap();
    let tls = ClientTls::new(Some(old.ca_cert()), false).unwrap();
    let login = async |user: &str, password: &str| {
        let uri = Uri { user: Some(user.into()), password: Some(password.into()), ..uri.clone() };
        Connection::open(&uri, Some(&tls)).await
    };
    old.kill_all();
    let lost = root.path().join("lost");
    std::fs::rename(&folder, &lost).unwrap();
    std::fs::create_dir(&folder).unwrap();
    for left in ["backups", "backup.key"] {
        std::fs::rename(lost.join(left), folder.join(left)).unwrap();
    }
    std::fs::remove_dir_all(lost).unwrap();
    let new = Cluster::start(&folder, &ClusterOptions { shards: 2, ..shape }).await.unwrap();
    assert!(Connection::open(&uri, Some(&tls)).await.is_err());

    // The store does not tell a lost cluster from one that was deleted on purpose.
    let unnamed = crate::clusters::run(&folder, &["restore", "--only", "*"]).await;
    let error = String::from_utf8_lossy(&unnamed.stderr);
    assert!(!unnamed.status.success() && error.contains(&format!("--of: {id}")), "{error}");

    let restored = json(&folder, &["restore", "--of", &id]).await;
    assert_eq!(restored["keys"], 3, "{restored}");
    let said = restored["configuration"]["restored"].to_string();
    assert!(said.contains("clients' CA") && said.contains("co-location"), "{restored}");
    soon("the old URI works", async || Connection::open(&uri, Some(&tls)).await.is_ok()).await;
    let mut app = login("app", "second").await.unwrap();
    assert!(login("app", "first").await.is_err());
    assert_eq!(
        texts(&call(&mut app, &["MGET", "jobs:1", "jobs:2", "late"]).await),
        ["a", "b", "1"]
    );
    let setting = call(&mut app, &["CONFIG", "GET", "slowlog-max-len"]).await;
    assert_eq!(texts(&setting), ["slowlog-max-len", "77"]);
    let after = new.access().client().access().await.unwrap();
    assert_eq!(after.groups, before.groups);
    assert_eq!(after.credentials[0].password_sha256, before.credentials[0].password_sha256);
    let ann = before.operators.iter().find(|it| it.name == "ann").unwrap();
    assert!(after.operators.iter().any(|it| it.token_sha256 == ann.token_sha256));
    soon("the new URI works too", async || new.connect().await.is_ok()).await;

    // Now it is in use: no restore takes a password back unless it is asked to.
    call(&mut app, &["ACL", "SETUSER", "app", "<second", ">third"]).await;
    let backup = backup["id"].as_str().unwrap();
    call(&mut app, &["FLUSHALL"]).await;
    for how in [&[][..], &["--only", "*"]] {
        let again = json(&folder, &[&["restore", backup], how].concat()).await;
        assert!(again["configuration"]["not_restored"].to_string().contains("keeps its own"));
        assert!(login("app", "third").await.is_ok() && login("app", "first").await.is_err());
    }
    let asked = json(&folder, &["restore", backup, "--config-only"]).await;
    assert!(
        asked["configuration"]["not_restored"].to_string().contains("later changes"),
        "{asked}"
    );
    soon("the backup's password works", async || login("app", "first").await.is_ok()).await;
}
