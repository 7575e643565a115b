//! A whole proxy over loopback: TLS and plain listeners, links, registration, a failover.

#![allow(clippy::unwrap_used)]

mod common;

use common::{
    FakeSentinel, Shared, ask, config, connect, connect_securely, expect, node, serve_sentinel,
    topology,
};
use holdfast_platform::ports;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

struct Cluster {
    data: Shared,
    announce: watch::Sender<u64>,
    nodes: Vec<tokio::task::JoinHandle<()>>,
    tls: SocketAddr,
    plain: SocketAddr,
    admin: SocketAddr,
    authority: Vec<u8>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(password: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (sentinel, addrs) = (ports::reserve(), [ports::reserve(), ports::reserve()]);
        let data = Shared::default();
        {
            let mut data = data.lock().unwrap();
            (data.term, data.primary) = (1, 1);
        }
        let (announce, announced) = watch::channel(1);
        let nodes = addrs
            .iter()
            .zip(1..)
            .map(|(addr, id)| tokio::spawn(node(id, *addr, data.clone(), announced.clone())))
            .collect();
        tokio::spawn(serve_sentinel(sentinel, FakeSentinel::new(topology(&addrs, password))));
        let (config, authority) = config(dir.path(), sentinel);
        let (tls, plain, admin) =
            (config.listen.unwrap(), config.plain_listen.unwrap(), config.admin_listen);
        // Serves until the test's process ends.
        std::thread::spawn(move || holdfast_proxy::run(config));
        Self { data, announce, nodes, tls, plain, admin, authority, _dir: dir }
    }

    async fn secure(&self) -> tokio_rustls::client::TlsStream<TcpStream> {
        self.try_secure().await.unwrap()
    }

    async fn try_secure(&self) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        connect_securely(self.tls, &self.authority, "localhost").await
    }

    /// Node 1 is gone, node 2 leads.
    fn fail_over(&self) {
        self.nodes[0].abort();
        {
            let mut data = self.data.lock().unwrap();
            (data.term, data.primary) = (2, 2);
        }
        self.announce.send(2).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_over_tls_and_plain() {
    let cluster = Cluster::start("pw").await;
    let mut plain = connect(cluster.plain).await;
    ask(&mut plain, "GET a\r\n", "-NOAUTH Authentication required.\r\n").await;
    ask(&mut plain, "AUTH pw\r\nSET a 1\r\nINCR a\r\nGET a\r\n", "+OK\r\n+OK\r\n:2\r\n$1\r\n2\r\n")
        .await;
    let mut tls = cluster.secure().await;
    ask(&mut tls, "AUTH pw\r\nGET a\r\n", "+OK\r\n$1\r\n2\r\n").await;
    // More than any buffer on the way, both ways.
    let value = "x".repeat(3_000_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nb\r\n${}\r\n{value}\r\n", value.len());
    ask(&mut tls, &set, "+OK\r\n").await;
    let reply = format!("${}\r\n{value}\r\n", value.len());
    ask(&mut tls, "GET b\r\n", &reply).await;
    // A record for each byte, for many turns.
    let value = "y".repeat(5000);
    for byte in format!("ECHO {value}\r\n").bytes() {
        tls.write_all(&[byte]).await.unwrap();
    }
    tls.flush().await.unwrap();
    expect(&mut tls, &format!("$5000\r\n{value}\r\n")).await;
    // A long pipeline.
    let pipeline = "INCR c\r\n".repeat(20_000);
    let replies: String = (1..=20_000).map(|n| format!(":{n}\r\n")).collect();
    ask(&mut tls, &pipeline, &replies).await;

    let mut admin = connect(cluster.admin).await;
    admin.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut page = String::new();
    admin.read_to_string(&mut page).await.unwrap();
    assert!(page.contains("redis_commands_total{cmd=\"incr\"} 20001\n"), "{page}");
    assert!(page.contains("redis_connected_clients 2\n"), "{page}");

    // Plain text on the TLS port is closed.
    let mut wrong = connect(cluster.tls).await;
    wrong.write_all(b"PING\r\n").await.unwrap();
    assert_eq!(wrong.read(&mut [0; 16]).await.unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_across_a_failover_count_once() {
    let cluster = Cluster::start("").await;
    let mut client = connect(cluster.plain).await;
    ask(&mut client, "INCR n\r\n", ":1\r\n").await;
    let (mut read, mut write) = client.into_split();
    let writer = tokio::spawn(async move {
        for _ in 0..200 {
            write.write_all("INCR n\r\n".repeat(50).as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        write
    });
    let replies =
        |counts: std::ops::Range<u32>| counts.map(|n| format!(":{n}\r\n")).collect::<String>();
    expect(&mut read, &replies(2..2_000)).await;
    cluster.fail_over();
    expect(&mut read, &replies(2_000..10_002)).await;
    writer.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_certificate_is_used() {
    let mut cluster = Cluster::start("").await;
    let mut old = cluster.secure().await;
    ask(&mut old, "PING\r\n", "+PONG\r\n").await;
    let (_, authority) = config(cluster._dir.path(), ports::reserve());
    cluster.authority = authority;
    let replaced = std::time::Instant::now();
    while let Err(error) = cluster.try_secure().await {
        assert!(replaced.elapsed() < Duration::from_secs(30), "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let mut new = cluster.secure().await;
    ask(&mut new, "PING\r\n", "+PONG\r\n").await;
    ask(&mut old, "PING\r\n", "+PONG\r\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_client_that_is_not_read_from_is_heard_leaving() {
    let cluster = Cluster::start("pw").await;
    let (mut admin, mut client) = (connect(cluster.plain).await, cluster.secure().await);
    ask(&mut client, "AUTH pw\r\nCLIENT SETNAME leaver\r\n", "+OK\r\n+OK\r\n").await;
    ask(&mut admin, "AUTH pw\r\nCLIENT PAUSE 600000 WRITE\r\n", "+OK\r\n+OK\r\n").await;
    let pipeline = format!("INCR a\r\n{}", "PING\r\n".repeat(24_000));
    client.write_all(pipeline.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let closed = tokio::time::timeout(Duration::from_secs(60), client.read(&mut [0])).await;
    assert!(!matches!(closed.expect("the proxy lets it go"), Ok(1)), "nothing is executed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_shuts_down_its_sending_side_is_answered() {
    async fn all_replies(mut stream: impl AsyncRead + Unpin) -> String {
        let mut replies = String::new();
        stream.read_to_string(&mut replies).await.unwrap();
        replies
    }
    let cluster = Cluster::start("").await;
    let (pipeline, replies) = ("SET a 1\r\n".repeat(1000), "+OK\r\n".repeat(1000));
    let mut plain = connect(cluster.plain).await;
    plain.write_all(pipeline.as_bytes()).await.unwrap();
    plain.shutdown().await.unwrap();
    assert_eq!(all_replies(plain).await, replies);
    for notifies in [true, false] {
        let mut tls = cluster.secure().await;
        tls.write_all(pipeline.as_bytes()).await.unwrap();
        tls.flush().await.unwrap();
        let closed = if notifies { tls.shutdown().await } else { tls.get_mut().0.shutdown().await };
        closed.unwrap();
        assert_eq!(all_replies(tls).await, replies, "close_notify: {notifies}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_is_executed_though_its_sender_closes_with_replies_unread() {
    const COUNT: usize = 3000;
    async fn send_and_close(mut stream: impl AsyncWrite + Unpin, key: &str) {
        stream.write_all(format!("INCR {key}\r\n").repeat(COUNT).as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }
    let cluster = Cluster::start("").await;
    let mut plain = connect(cluster.plain).await;
    // A reply that is there and unread makes the close a reset.
    plain.write_all(b"PING\r\n").await.unwrap();
    plain.peek(&mut [0]).await.unwrap();
    plain.set_nodelay(true).unwrap();
    send_and_close(plain, "p").await;
    let tls = cluster.secure().await;
    tls.get_ref().0.set_nodelay(true).unwrap();
    send_and_close(tls, "t").await;

    let (mut reader, whole) = (connect(cluster.plain).await, format!("$4\r\n{COUNT}\r\n"));
    for key in ["p", "t"] {
        let mut reply = Vec::new();
        let executed = async {
            while reply != whole.as_bytes() {
                reader.write_all(format!("GET {key}\r\n").as_bytes()).await.unwrap();
                reply.clear();
                reader.read_buf(&mut reply).await.unwrap();
            }
        };
        let ended = tokio::time::timeout(Duration::from_secs(20), executed).await;
        assert!(ended.is_ok(), "{key}: {}", String::from_utf8_lossy(&reply));
    }
}

/// Bytes that the kernel holds for the other end of this connection.
fn unsent_to(stream: &TcpStream) -> usize {
    let (own, peer) = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
    let ends = format!(":{peer:04X} 0100007F:{own:04X} 01 ");
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    // A table that changes while it is read may miss a line.
    table.split_once(&ends).map_or(0, |(_, rest)| usize::from_str_radix(&rest[..8], 16).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kernel_holds_little_for_a_stranger_who_never_reads() {
    const LITTLE: usize = 256 << 10;
    let cluster = Cluster::start("pw").await;
    let (mut stranger, mut user) = (connect(cluster.plain).await, connect(cluster.plain).await);
    // The proxy stops reading from it, and closes it after a while.
    let flood = async {
        while unsent_to(&stranger) < LITTLE {
            stranger.write_all(&b"GET a\r\n".repeat(500)).await?;
        }
        std::io::Result::Ok(())
    };
    let end = tokio::time::timeout(Duration::from_secs(3), flood).await;
    assert!(!matches!(end, Ok(Ok(()))), "{} bytes", unsent_to(&stranger));

    let value = "x".repeat(3_000_000);
    let echo = format!("AUTH pw\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{value}\r\n", value.len());
    user.write_all(echo.as_bytes()).await.unwrap();
    let taken = async {
        while unsent_to(&user) < LITTLE {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), taken).await.expect("more for who has logged in");
}
