//! Sources with the certificates that `openssl` makes.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{options, ports, run};
use crate::content::{Redis, calls};
use crate::import_checks::assert_has;
use crate::imports::{Import, catch_up};
use holdfast_chaos_tests::harness::Cluster;
use std::process::Command;

const CERTIFICATES: &str = r#"
set -e
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
for name in ca self; do openssl req -x509 $key -keyout $name.key -out $name.crt -subj /CN=$name; done
openssl req -x509 $key -keyout impostor.key -out impostor.crt -subj /CN=ca
issue() {
    openssl req -new $key -keyout $1.key -subj "/CN=$2" > $1.csr
    openssl x509 -req -in $1.csr -CA ca.crt -CAkey ca.key -out $1.crt $3 $4
}
echo keyUsage=digitalSignature > v3; echo subjectAltName=DNS:db.example > san
issue common "Old cache" -extfile v3
issue other 127.0.0.1 -extfile san
# Newer releases of OpenSSL make version 1 only here, and on request.
openssl req -new $key -keyout v1.key -subj /CN=127.0.0.1 -out v1.csr
openssl req -in v1.csr -x509v1 -config /dev/null -CA ca.crt -CAkey ca.key -out v1.crt || issue v1 127.0.0.1
openssl x509 -in v1.crt -text | grep 'Version: 1'
"#;

#[tokio::test]
async fn ordinary_certificates_are_accepted_and_each_refusal_has_its_cure() {
    let folder = tempfile::tempdir().unwrap();
    let port = ports();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let made = Command::new("sh").args(["-c", CERTIFICATES]).current_dir(&cluster.folder).output();
    assert!(made.as_ref().unwrap().status.success(), "{made:?}");
    let (tls_port, uri) = ((port + 1).to_string(), format!("rediss://127.0.0.1:{}", port + 1));
    let settings = "--tls-cert-file self.crt --tls-key-file self.key --tls-ca-cert-file ca.crt \
                    --repl-diskless-sync-delay 0 --tls-port";
    let settings: Vec<_> = settings.split(' ').chain([tls_port.as_str()]).collect();
    let Some(redis) = Redis::start(&cluster.folder, port, &settings).await else { return };
    let mut source = redis.connect().await;

    let own = "--source-cert v1.crt --source-key v1.key";
    for (served, flags, cure) in [
        ("self", "--source-cacert self.crt", "--source-cert and --source-key"),
        ("self", "--source-cacert self.crt OWN", ""),
        ("self", "--source-cacert ca.crt OWN", "--source-cacert"),
        ("common", "--source-cacert ca.crt OWN", "--source-server-name"),
        ("common", "--source-cacert ca.crt OWN --source-server-name Old_cache", ""),
        (
            "common",
            "--source-cacert impostor.crt OWN --source-server-name Old_cache",
            "--source-cacert",
        ),
        ("other", "--source-cacert ca.crt OWN", "--source-server-name"),
        ("other", "OWN --source-server-name db.example", "--source-cacert"),
        ("other", "OWN --source-server-name db.example SYSTEM", ""),
        ("v1", "--source-cacert impostor.crt OWN", "--source-cacert"),
        ("v1", "--source-cacert ca.crt OWN", ""),
    ] {
        calls(
            &mut source,
            &format!("CONFIG SET tls-cert-file {served}.crt tls-key-file {served}.key"),
        )
        .await;
        let words = flags.replace("OWN", own).replace(" SYSTEM", "");
        let mut check = crate::clusters::command(&cluster.folder, &["import", "--check", &uri]);
        check.args(words.split(' ').map(|word| word.replace('_', " ")));
        check.env("SSL_CERT_FILE", if flags.ends_with("SYSTEM") { "ca.crt" } else { "self.crt" });
        let ended = check.output().unwrap();
        assert_eq!(ended.status.success(), cure.is_empty(), "{served} {flags}: {ended:?}");
        assert_has(&String::from_utf8_lossy(&ended.stdout), &[cure]);
    }
    let plain = run(&cluster.folder, &["import", &uri.replace("rediss", "redis")]).await;
    assert_has(&String::from_utf8_lossy(&plain.stderr), &["write rediss://"]);

    let words: Vec<_> =
        [&uri, "--source-cacert", "ca.crt"].into_iter().chain(own.split(' ')).collect();
    let mut import = Import::start(&cluster, &words);
    calls(&mut source, "SET key 1").await;
    catch_up(&cluster, &mut import, &mut source).await;
    assert_has(&import.finish(&cluster).await, &["1 keys there, 1 here"]);
    assert!(run(&cluster.folder, &[&["compare"], &words[..]].concat()).await.status.success());
}
