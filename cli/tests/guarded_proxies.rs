//! The operator's commands through a proxy that demands client certificates and the PROXY protocol.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{HOLDFAST, json, options, ports, refused, run, soon};
use crate::content::call;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_proto::resp::reply::Value;
use rcgen::{CertificateParams, KeyPair};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A further proxy of the cluster. It trusts `client.pem` of the cluster's directory.
struct GuardedProxy {
    process: Child,
    addr: String,
}

impl GuardedProxy {
    async fn start(cluster: &Cluster) -> Self {
        let (key, at) = (KeyPair::generate().unwrap(), |name| cluster.folder.join(name));
        let params = CertificateParams::new(["application".to_owned()]).unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        std::fs::write(at("clients.crt"), &certificate).unwrap();
        std::fs::write(at("client.pem"), key.serialize_pem() + &certificate).unwrap();

        let name = cluster.names("proxy").remove(0);
        let config = std::fs::read_to_string(at("conf").join(format!("{name}.toml"))).unwrap();
        let (mut config, port): (toml::Table, _) = (config.parse().unwrap(), ports());
        let addr = format!("127.0.0.1:{port}");
        config.remove("plain-listen");
        config.insert("listen".into(), addr.as_str().into());
        config.insert("admin-listen".into(), format!("127.0.0.1:{}", port + 1).into());
        config.insert("proxy-protocol".into(), true.into());
        config.insert("tls-client-ca-file".into(), at("clients.crt").to_str().unwrap().into());
        std::fs::write(at("guarded.toml"), config.to_string()).unwrap();
        let mut command = Command::new(HOLDFAST);
        command.args(["proxy", "--config"]).arg(at("guarded.toml"));
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let proxy = Self { process, addr };
        soon("it has registered", async || {
            let proxies = cluster.access().topology().await.unwrap().proxies;
            proxies.iter().any(|it| it.client_addr == proxy.addr)
        })
        .await;
        proxy
    }
}

impl Drop for GuardedProxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn commands_get_in_with_the_clusters_own_files_or_say_at_once_why_not() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let proxy = GuardedProxy::start(&cluster).await;
    let (folder, via) = (&cluster.folder, format!("--via={}", proxy.addr));
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "k", "v"]).await;
    let backup = json(folder, &["backup", "create"]).await;
    call(&mut client, &["FLUSHALL"]).await;

    json(folder, &["bigkeys", &via]).await;
    json(folder, &["restore", backup["id"].as_str().unwrap(), &via]).await;
    assert_eq!(call(&mut client, &["GET", "k"]).await, Value::Bulk("v".into()));
    let error = refused(folder, &["import", "status", &via]).await;
    assert!(error.contains("there is no live import"), "{error}");
    let advice = String::from_utf8(run(folder, &["doctor", &via]).await.stdout).unwrap();
    assert!(advice.starts_with('[') && !advice.contains("cannot connect"), "{advice}");

    // The internal authority has signed it too, but not for an operator.
    let nodes = format!("--client-cert={}", folder.join("conf/node-1.pem").display());
    for words in [&["bigkeys"][..], &["import", "status"], &["restore"]] {
        let begun = Instant::now();
        let error = refused(folder, &[words, &[&via, &nodes]].concat()).await;
        assert!(error.contains("demands a client certificate"), "{words:?}: {error}");
        assert!(begun.elapsed() < Duration::from_secs(60), "{words:?} has kept trying");
    }

    let (credentials, _) = cluster.uri().rsplit_once('@').unwrap();
    let uri = format!("--uri={credentials}@{}", proxy.addr);
    let bench = ["bench", &uri, "--insecure", "-c1", "-n10"];
    let error = refused(folder, &bench).await;
    assert!(error.contains("--client-cert"), "{error}");
    json(folder, &[&bench[..], &["--client-cert=client.pem"]].concat()).await;
}
