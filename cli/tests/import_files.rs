//! The files of a stock server, in the forms in which people keep them.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{command, json, options, ports, refused, run};
use crate::content::{Redis, call, calls, content, populate, texts, until};
use crate::import_checks::assert_has;
use holdfast_chaos_tests::harness::Cluster;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// The one whose name has this part.
fn file_in(folder: &Path, part: &str) -> String {
    let mut names =
        fs::read_dir(folder).unwrap().map(|it| it.unwrap().path().display().to_string());
    names.find(|name| name.contains(part)).unwrap()
}

#[tokio::test]
async fn every_form_gives_the_same_data() {
    let folder = tempfile::tempdir().unwrap();
    let settings =
        ["--appendonly", "yes", "--appendfsync", "always", "--aof-timestamp-enabled", "yes"];
    let Some(redis) = Redis::start(folder.path(), ports(), &settings).await else { return };
    let (mut source, directory) = (redis.connect().await, folder.path().join("appendonlydir"));
    calls(&mut source, "CONFIG SET appendfsync no hash-max-listpack-value 20000").await;
    populate(&mut source).await;
    // Its entry is as long as newer servers store with a shorter back length.
    call(&mut source, &["HSET", "packed", "f", &"x".repeat(16_378)]).await;
    let mut rewrites = Vec::new();
    for preamble in ["no", "yes"] {
        calls(
            &mut source,
            &format!("CONFIG SET appendfsync always aof-use-rdb-preamble {preamble}"),
        )
        .await;
        calls(&mut source, "BGREWRITEAOF").await;
        until(&mut source, &["INFO", "persistence"], "aof_rewrite_in_progress:0").await;
        rewrites.push(fs::read(file_in(&directory, ".base.")).unwrap());
    }
    // Its first expiry is over when the file is replayed.
    calls(&mut source, "MULTI; SET saved 1 PX 1; PERSIST saved; EXEC; SELECT 3; RENAME set other")
        .await;
    calls(
        &mut source,
        "XADD stream * f 1; XADD new MAXLEN ~ 9 * f 1; LPOP list; SWAPDB 1 3; EXPIRE later 900; SAVE",
    )
    .await;
    let expected = content(&mut source).await;
    assert!(expected.contains_key(&(0, "saved".to_owned())));

    let path = |name: &str| folder.path().join(name).display().to_string();
    let (rdb, later) =
        (fs::read(path("dump.rdb")).unwrap(), fs::read(file_in(&directory, ".incr.")).unwrap());
    let torn: &[u8] = b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nx\r\n*1\r\n$4\r\nEX";
    let (head, tail) = rdb.split_at(100);
    let made = [
        ("plain.aof", [&rewrites[0][..], &later, torn].concat()),
        ("preamble.aof.gz", gzip(&[&rewrites[1][..], &later].concat())),
        ("two-members", [gzip(head), gzip(tail)].concat()),
        ("dump.rdb.zst", zstd::encode_all(&rdb[..], 1).unwrap()),
    ];
    let mut forms = vec![path("appendonlydir"), file_in(&directory, ".manifest")];
    for (name, bytes) in &made {
        fs::write(path(name), bytes).unwrap();
        forms.push(path(name));
    }
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    for form in forms.iter().map(String::as_str).chain(["-", "/dev/stdin"]) {
        let mut import = command(&cluster.folder, &["import", form]);
        let mut import = import.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        if !forms.iter().any(|it| it == form) {
            import.stdin.take().unwrap().write_all(&gzip(&rdb)).unwrap();
        }
        let ended = import.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{form}: {said}");
        assert_eq!(
            said.contains(&format!("last {} bytes", torn.len())),
            form.ends_with("plain.aof")
        );
        let here = content(&mut target).await;
        let differs = |key: &&(u32, String)| here.get(key) != expected.get(key);
        assert_eq!(here.keys().chain(expected.keys()).find(differs), None, "{form}");
        assert_eq!(texts(&call(&mut target, &["FCALL", "answer", "0"]).await), ["42"]);
        calls(&mut target, "FLUSHALL; FUNCTION FLUSH").await;
    }
    for part in [".base.", ".incr."] {
        let error = refused(&cluster.folder, &["import", &file_in(&directory, part)]).await;
        assert_has(&error, &["name the directory"]);
    }
}

#[tokio::test]
async fn each_damaged_file_is_named_with_its_place() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let whole = b"REDIS0009\0\x01a\x01v\xff\0\0\0\0\0\0\0\0";
    let packed = gzip(whole);
    let files: [(&str, &[u8], &str); 7] = [
        ("cut.rdb", b"REDIS0009\0\x01a\x09v", "at byte 13, in key \"a\" of database 0: ends early"),
        (
            "type.rdb",
            b"REDIS0017\x22\x01b",
            "key \"b\" of database 0: its value has the unknown type 34",
        ),
        ("cut.gz", &packed[..packed.len() - 3], "cut.gz"),
        ("bad.aof", b"*1\r\n$4\r\nPING\r\n?\r\n", "after byte 14"),
        ("unknown.aof", b"*2\r\n$3\r\nFOO\r\n$1\r\nk\r\n", "FOO \"k\" in database 0"),
        ("backup.zip", b"PK\x03\x04", "unpack it first"),
        ("empty.rdb", b"", "is empty"),
    ];
    for (name, bytes, _) in files {
        fs::write(cluster.folder.join(name), bytes).unwrap();
    }
    let error = refused(&cluster.folder, &[&["import"], &files.map(|it| it.0)[..]].concat()).await;
    assert_has(&error, &files.map(|it| it.2));
    fs::write(cluster.folder.join("whole.gz"), packed).unwrap();
    assert!(run(&cluster.folder, &["import", "--check", "whole.gz"]).await.status.success());
    assert_eq!(json(&cluster.folder, &["import", "whole.gz"]).await["keys"], 1);
}
