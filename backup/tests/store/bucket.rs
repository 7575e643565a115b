//! The same in buckets of real servers (moto's, which knows everything, and s3rver, which stands for simple stores),
//! also over a connection that breaks. Each is skipped if it is not installed.

use super::*;
use std::assert_matches;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A running server with an empty bucket named `bucket`.
struct Server {
    child: Child,
    address: SocketAddr,
    /// Key and secret.
    key: &'static str,
    folder: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "the server's exit: {:?}\n{}",
                self.child.try_wait(),
                output_in(&self.folder)
            );
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn output_in(folder: &tempfile::TempDir) -> String {
    std::fs::read_to_string(folder.path().join("output")).unwrap()
}

impl Server {
    /// It runs in a folder of its own. `options` have it choose its port: one that is free now may not be when it has started.
    fn start(program: &str, options: &[&str], key: &'static str) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let output = std::fs::File::create(folder.path().join("output")).unwrap();
        let mut command = Command::new(program);
        command
            .args(options)
            .current_dir(&folder)
            .stdout(output.try_clone().unwrap())
            .stderr(output);
        let Ok(child) = command.spawn() else {
            eprintln!("skipped: {program} is not installed");
            return None;
        };
        let mut server = Self { child, address: ([127, 0, 0, 1], 0).into(), key, folder };
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let output = output_in(&server.folder);
            let line = output.split_once("127.0.0.1:").and_then(|(_, rest)| rest.split_once('\n'));
            if let Some((port, _)) = line {
                server.address.set_port(port.parse().unwrap());
                return Some(server);
            }
            let runs = server.child.try_wait().unwrap().is_none();
            assert!(runs && Instant::now() < deadline, "{program} does not listen");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn moto() -> Option<Self> {
        let server = Self::start("moto_server", &["-H", "127.0.0.1", "-p", "0"], "any")?;
        let mut stream = std::net::TcpStream::connect(server.address).unwrap();
        let request =
            b"PUT /bucket HTTP/1.1\r\nHost: s3\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        io::Write::write_all(&mut stream, request).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(" 200 "), "{answer}");
        Some(server)
    }

    fn s3rver() -> Option<Self> {
        let options = ["-a", "127.0.0.1", "-p", "0", "-d", "data", "--configure-bucket", "bucket"];
        Self::start("s3rver", &options, "S3RVER")
    }

    /// `at`: where the store seems to be.
    fn config(&self, store: &str, at: SocketAddr) -> StoreConfig {
        let credentials = self.folder.path().join("credentials");
        let key = self.key;
        let text = format!("access-key-id = {key:?}\nsecret-access-key = {key:?}\n");
        std::fs::write(&credentials, text).unwrap();
        let mut config = StoreConfig::new(store, "");
        config.endpoint = Some(format!("http://{at}"));
        config.credentials_file = Some(credentials);
        config
    }
}

const SLOW_PIECE_BYTES: usize = 100_000;

/// What becomes of a connection on its way to the store.
#[derive(Clone, Copy)]
enum Fault {
    /// The store has too much to do.
    Busy,
    /// It has no room.
    Full,
    /// A gateway answers in its place, with this status and code.
    Answer(&'static str, &'static str),
    /// For so many seconds one piece of the request gets through in each.
    Slow(u64),
    /// Cut after so many bytes of the request.
    Cut(usize),
}

/// Connections get these faults one after the other; later ones the last of `for_ever`.
async fn meddle(server: SocketAddr, faults: Vec<Fault>, for_ever: Option<Fault>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let faults = Mutex::new(VecDeque::from(faults));
    tokio::spawn(async move {
        loop {
            let (client, _) = listener.accept().await.unwrap();
            let fault = faults.lock().unwrap().pop_front().or(for_ever);
            tokio::spawn(pass(client, server, fault));
        }
    });
    address
}

async fn pass(mut client: TcpStream, server: SocketAddr, fault: Option<Fault>) {
    match fault {
        Some(Fault::Busy) => refuse(client, "503 Slow Down", "SlowDown").await,
        Some(Fault::Full) => refuse(client, "507 Insufficient Storage", "NoRoomLeft").await,
        Some(Fault::Answer(status, code)) => refuse(client, status, code).await,
        Some(Fault::Slow(seconds)) => {
            let mut server = TcpStream::connect(server).await.unwrap();
            let mut piece = vec![0; SLOW_PIECE_BYTES];
            let mut turns = tokio::time::interval(Duration::from_secs(1));
            for _ in 0..seconds {
                turns.tick().await;
                if client.read_exact(&mut piece).await.is_err() {
                    return;
                }
                server.write_all(&piece).await.unwrap();
            }
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        }
        Some(Fault::Cut(len)) => {
            let mut server = TcpStream::connect(server).await.unwrap();
            let ((request, mut to_client), (mut answer, mut to_server)) =
                (client.split(), server.split());
            let mut request = request.take(len as u64);
            tokio::select! {
                _ = tokio::io::copy(&mut request, &mut to_server) => {}
                _ = tokio::io::copy(&mut answer, &mut to_client) => {}
            }
        }
        None => {
            let mut server = TcpStream::connect(server).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        }
    }
}

/// Answers one request with an error, after it has been read.
async fn refuse(mut client: TcpStream, status: &str, code: &str) {
    let mut request = Vec::new();
    let head = loop {
        if let Some(end) = request.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
        if client.read_buf(&mut request).await.unwrap_or(0) == 0 {
            return;
        }
    };
    let text = String::from_utf8_lossy(&request[..head]).to_lowercase();
    let length = text.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length: usize = length.map_or(0, |length| length.trim().parse().unwrap());
    while request.len() < head + length && client.read_buf(&mut request).await.unwrap_or(0) > 0 {}
    let body = format!("<Error><Code>{code}</Code></Error>");
    let length = body.len();
    let answer =
        format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    let _ = client.write_all(answer.as_bytes()).await;
    let _ = client.shutdown().await;
}

#[tokio::test]
async fn a_bucket_keeps_what_it_is_given() {
    let Some(server) = Server::moto() else { return };
    let mut config = server.config("s3://bucket/some/where", server.address);
    exercise(&Store::open(&config).unwrap()).await;
    config.store = "s3://missing".to_owned();
    let missing = Store::open(&config).unwrap().put("a", vec![1]).await.unwrap_err();
    assert!(missing.to_string().contains("NoSuchBucket"), "{missing}");
}

#[tokio::test]
async fn so_does_one_of_a_simple_store() {
    let Some(server) = Server::s3rver() else { return };
    exercise(&Store::open(&server.config("s3://bucket", server.address)).unwrap()).await;
}

#[tokio::test]
async fn a_store_that_is_busy_or_cut_off_is_asked_again() {
    let Some(server) = Server::moto() else { return };
    let faults = vec![
        Fault::Busy,
        Fault::Cut(20),
        Fault::Busy,
        Fault::Cut(1_000_000),
        Fault::Busy,
        Fault::Cut(3_000_000),
    ];
    let address = meddle(server.address, faults, None).await;
    exercise(&Store::open(&server.config("s3://bucket", address)).unwrap()).await;
}

#[tokio::test]
async fn a_full_store_is_named() {
    let Some(server) = Server::moto() else { return };
    let address = meddle(server.address, Vec::new(), Some(Fault::Full)).await;
    let store = Store::open(&server.config("s3://bucket", address)).unwrap();
    let full = store.put("a", vec![1]).await.unwrap_err().to_string();
    assert!(full.contains("507") || full.contains("NoRoomLeft"), "{full}");
}

#[tokio::test]
async fn only_the_store_says_that_an_object_is_missing() {
    let Some(server) = Server::moto() else { return };
    let address = meddle(server.address, vec![Fault::Answer("404 Not Found", "")], None).await;
    let store = Store::open(&server.config("s3://bucket", address)).unwrap();
    assert_matches!(store.get("a").await, Err(BackupError::Store { .. }));
    assert_matches!(store.get("a").await, Err(BackupError::Missing(_)));
}

#[tokio::test]
async fn an_upload_has_time_by_its_size() {
    let Some(server) = Server::moto() else { return };
    let slow = Fault::Slow(34);
    let address = meddle(server.address, Vec::new(), Some(slow)).await;
    let store = Store::open(&server.config("s3://bucket", address)).unwrap();
    store.put("a", vec![1; 4 << 20]).await.unwrap();
}
