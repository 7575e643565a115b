//! What is sent to a bucket, as a mock on loopback sees it.

use super::*;
use holdfast_backup::SharedStore;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// By lower-case name.
type Headers = BTreeMap<String, String>;

/// A bucket with Object Lock that stores nothing.
#[derive(Clone)]
struct Mock {
    endpoint: String,
    /// Each with the number of its connection.
    requests: Arc<Mutex<Vec<(usize, Headers)>>>,
}

impl Mock {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let mock = Self { endpoint, requests: Arc::default() };
        let server = mock.clone();
        tokio::spawn(async move {
            for connection in 0..usize::MAX {
                let stream = listener.accept().await.unwrap().0;
                tokio::spawn(server.clone().serve(connection, BufReader::new(stream)));
            }
        });
        mock
    }

    async fn serve(self, connection: usize, mut stream: BufReader<TcpStream>) -> Option<()> {
        loop {
            let mut lines = (&mut stream).lines();
            let (request, mut headers) = (lines.next_line().await.ok()??, Headers::new());
            while let Some((name, value)) = lines.next_line().await.ok()??.split_once(": ") {
                headers.insert(name.to_lowercase(), value.to_owned());
            }
            let len = headers.get("content-length").map_or(0, |len| len.parse().unwrap());
            stream.read_exact(&mut vec![0; len]).await.ok()?;
            let (status, body) = if request.starts_with("POST") {
                (200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>")
            } else if headers.contains_key("x-amz-checksum-sha256") {
                (200, "")
            } else {
                (400, "<Error><Code>InvalidRequest</Code></Error>")
            };
            self.requests.lock().unwrap().push((connection, headers));
            let head = format!("HTTP/1.1 {status} -\r\nETag: 1\r\nContent-Length: {}", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.ok()?;
        }
    }

    fn take(&self) -> Vec<(usize, Headers)> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

fn config(folder: &Path, endpoint: &str, key: &str) -> StoreConfig {
    let path = folder.join("credentials");
    std::fs::write(&path, format!("access-key-id = '{key}'\nsecret-access-key = 's'\n")).unwrap();
    let (endpoint, credentials_file) = (Some(endpoint.to_owned()), Some(path));
    StoreConfig { endpoint, credentials_file, ..StoreConfig::new("s3://bucket", "") }
}

#[tokio::test]
async fn a_bucket_with_object_lock_takes_objects_and_parts() {
    let (mock, folder) = (Mock::start().await, tempfile::tempdir().unwrap());
    let config = config(folder.path(), &mock.endpoint, "key");
    let store = Store::open(&config).unwrap();
    store.put("small", vec![1]).await.unwrap();
    upload(&store, "large", 9 << 20, io::Cursor::new(vec![1])).await.unwrap();
    let without = Store::open(&StoreConfig { checksums: Some(false), ..config }).unwrap();
    assert!(without.put("a", vec![1]).await.unwrap_err().to_string().contains("InvalidRequest"));
}

#[tokio::test]
async fn uploads_share_a_client_until_the_credentials_change() {
    let (mock, folder) = (Mock::start().await, tempfile::tempdir().unwrap());
    let shared = SharedStore::new(config(folder.path(), &mock.endpoint, "first"));
    for len in 0..10 {
        shared.open().unwrap().put("a", vec![1; len << 15]).await.unwrap();
        // The connection returns to the pool on a task of its own.
        tokio::task::yield_now().await;
    }
    let connections = 1 + mock.take().iter().map(|(connection, _)| *connection).max().unwrap();
    assert!(connections <= 2, "{connections} connections");
    config(folder.path(), &mock.endpoint, "second");
    shared.open().unwrap().put("a", vec![1]).await.unwrap();
    assert!(mock.take()[0].1["authorization"].contains("Credential=second/"));
}

/// The upload is made by a child process, which has an environment of its own.
#[tokio::test]
async fn the_configuration_beats_the_environment() {
    const ENDPOINT: &str = "HOLDFAST_TEST_ENDPOINT";
    if let Ok(endpoint) = std::env::var(ENDPOINT) {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(&config(folder.path(), &endpoint, "configured")).unwrap();
        return store.put("a", vec![1]).await.unwrap();
    }
    let (configured, other) = (Mock::start().await, Mock::start().await);
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "requests::the_configuration_beats_the_environment"]).envs([
        (ENDPOINT, configured.endpoint.as_str()),
        ("AWS_ENDPOINT_URL", &other.endpoint),
        ("AWS_ENDPOINT_URL_S3", &other.endpoint),
        ("AWS_ACCESS_KEY_ID", "other"),
        ("AWS_SECRET_ACCESS_KEY", "other"),
        ("AWS_SESSION_TOKEN", "other"),
        ("AWS_SKIP_SIGNATURE", "true"),
    ]);
    let output = tokio::task::spawn_blocking(move || child.output().unwrap()).await.unwrap();
    assert!(other.take().is_empty(), "the environment's endpoint was used");
    assert!(output.status.success(), "{output:?}");
    let (_, headers) = configured.take().remove(0);
    assert!(headers["authorization"].contains("Credential=configured/"), "{headers:?}");
    assert!(!headers.contains_key("x-amz-security-token"), "{headers:?}");
}
