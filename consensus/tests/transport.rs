//! The peer transport over loopback.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_consensus::transport::{Transport, TransportConfig, TransportEvents};
use holdfast_platform::starts::Start;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1::{PeerFrame, PeerHello, RaftEntry, RaftMessage};
use prost::Message;
use raft::eraftpb::MessageType;

const CLUSTER: &[u8] = b"0123456789abcdef";
const SECRET: &[u8] = b"secret";

#[derive(Clone, Default)]
struct Seen {
    received: Arc<Mutex<Vec<(u64, ShardId, RaftMessage)>>>,
    unreachable: Arc<Mutex<Vec<u64>>>,
}

impl TransportEvents for Seen {
    fn received(&self, from: u64, messages: Vec<(ShardId, RaftMessage)>) {
        let mut all = self.received.lock().unwrap();
        all.extend(messages.into_iter().map(|(shard, m)| (from, shard, m)));
    }

    fn unreachable(&self, node: u64) {
        self.unreachable.lock().unwrap().push(node);
    }
}

impl Seen {
    fn count(&self) -> usize {
        self.received.lock().unwrap().len()
    }
}

fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < Duration::from_secs(10), "{what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn config(own: u64, number: u64) -> TransportConfig {
    let cluster = Bytes::from_static(CLUSTER);
    TransportConfig::new(cluster, Bytes::from_static(SECRET), own, Start { directory: own, number })
}

fn start(own: u64) -> (Transport, Seen) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let seen = Seen::default();
    let transport = Transport::start(config(own, 1), listener, seen.clone()).unwrap();
    (transport, seen)
}

fn append(index: u64, bytes: usize) -> RaftMessage {
    RaftMessage {
        kind: MessageType::MsgAppend as u32,
        index,
        entries: vec![RaftEntry { data: vec![7; bytes].into(), ..Default::default() }],
        ..Default::default()
    }
}

fn heartbeat(index: u64) -> RaftMessage {
    RaftMessage { kind: MessageType::MsgHeartbeat as u32, index, ..Default::default() }
}

fn peers(list: &[(u64, SocketAddr)]) -> BTreeMap<u64, String> {
    list.iter().map(|(id, a)| (*id, a.to_string())).collect()
}

#[test]
fn messages_arrive_in_order_on_each_connection() {
    let (a, _) = start(1);
    let (b, seen) = start(2);
    a.handle().set_peers(&peers(&[(1, a.local_addr()), (2, b.local_addr())]));
    for n in 0..500u64 {
        let shard = ShardId((n % 3) as u32);
        let pair = [(shard, append(n, 1000)), (shard, heartbeat(n))];
        a.handle().send_batch(2, pair);
    }
    a.handle().send(2, ShardId(1), append(500, 20 << 20));
    wait("all arrive", || seen.count() == 1001);
    let received = seen.received.lock().unwrap();
    for kind in [MessageType::MsgAppend, MessageType::MsgHeartbeat] {
        let of_kind: Vec<_> =
            received.iter().filter(|(from, _, m)| *from == 1 && m.kind == kind as u32).collect();
        assert!(of_kind.is_sorted_by_key(|(_, _, m)| m.index));
        assert!(of_kind.iter().all(|(_, s, m)| { m.index == 500 || s.0 as u64 == m.index % 3 }));
    }
}

#[test]
fn a_peer_that_is_away_is_reported_and_found_again() {
    let (a, seen_a) = start(1);
    let (b, _) = start(2);
    let addr = b.local_addr();
    let handle = a.handle();
    handle.send(9, ShardId(1), heartbeat(0));
    assert_eq!(*seen_a.unreachable.lock().unwrap(), [9], "nobody known");
    handle.set_peers(&peers(&[(2, addr)]));
    drop(b);
    seen_a.unreachable.lock().unwrap().clear();
    wait("reported", || {
        handle.send(2, ShardId(1), heartbeat(1));
        !seen_a.unreachable.lock().unwrap().is_empty()
    });
    let listener = TcpListener::bind(addr).unwrap();
    let seen = Seen::default();
    let _b = Transport::start(config(2, 2), listener, seen.clone()).unwrap();
    wait("found", || {
        handle.send(2, ShardId(1), heartbeat(2));
        seen.count() > 0
    });
}

/// Passes connections on to `to`.
fn relay(to: SocketAddr) -> (SocketAddr, Arc<Relayed>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = Arc::new(Relayed::default());
    let (addr, shared) = (listener.local_addr().unwrap(), Arc::clone(&relayed));
    std::thread::spawn(move || {
        for near in listener.incoming() {
            let (near, far) = (near.unwrap(), TcpStream::connect(to).unwrap());
            let number = shared.connections.fetch_add(1, Ordering::SeqCst);
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap(), true);
            for (mut from, mut to, is_back) in [(near, far, false), back] {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || {
                    let mut bytes = [0; 4096];
                    while let Ok(len @ 1..) = from.read(&mut bytes) {
                        if number < shared.damaged_below.load(Ordering::SeqCst) && len > 2000 {
                            bytes[len / 2] ^= 1;
                        }
                        if number >= shared.hung_below.load(Ordering::SeqCst) {
                            let _ = to.write_all(&bytes[..len]);
                            shared.answers.fetch_add(usize::from(is_back), Ordering::SeqCst);
                        }
                    }
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
    (addr, relayed)
}

#[derive(Default)]
struct Relayed {
    connections: AtomicUsize,
    answers: AtomicUsize,
    /// Connections with lower numbers are read, and nothing is passed on.
    hung_below: AtomicUsize,
    /// On those, what is long gets a wrong bit.
    damaged_below: AtomicUsize,
}

#[test]
fn what_is_damaged_on_its_way_is_not_delivered() {
    let ((a, _), (b, seen)) = (start(1), start(2));
    let (addr, relayed) = relay(b.local_addr());
    relayed.damaged_below.store(4, Ordering::SeqCst);
    a.handle().set_peers(&peers(&[(2, addr)]));
    wait("a later connection carries it", || {
        a.handle().send(2, ShardId(1), append(1, 10_000));
        seen.count() > 0
    });
    assert!(seen.received.lock().unwrap()[0].2 == append(1, 10_000));
}

#[test]
fn connections_through_a_relay_that_hangs_are_made_anew() {
    for from_the_start in [false, true] {
        let (b, seen) = start(2);
        let (addr, relayed) = relay(b.local_addr());
        let cfg = TransportConfig { probe_period: Duration::from_millis(100), ..config(1, 1) };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let a = Transport::start(cfg, listener, Seen::default()).unwrap();
        relayed.hung_below.store(if from_the_start { 2 } else { 0 }, Ordering::SeqCst);
        a.handle().set_peers(&peers(&[(2, addr)]));
        if !from_the_start {
            wait("probes are answered", || relayed.answers.load(Ordering::SeqCst) >= 4);
            relayed.hung_below.store(relayed.connections.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        wait("both connections carry messages", || {
            a.handle().send_batch(2, [(ShardId(1), append(1, 10)), (ShardId(1), heartbeat(1))]);
            let received = seen.received.lock().unwrap();
            received.iter().any(|(_, _, m)| m.kind != received[0].2.kind)
        });
    }
}

#[test]
fn an_echo_is_not_taken_for_a_peer() {
    let (echo, (a, _)) = (TcpListener::bind("127.0.0.1:0").unwrap(), start(1));
    a.handle().set_peers(&peers(&[(2, echo.local_addr().unwrap())]));
    let (stream, _) = echo.accept().unwrap();
    let echoes = std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
    wait("the connection is given up", || echoes.is_finished());
}

#[test]
fn a_full_queue_drops_and_reports() {
    // Accepts connections and reads nothing.
    let deaf = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let seen = Seen::default();
    let cfg = TransportConfig { queue_bytes_max: 4 << 20, ..config(1, 1) };
    let a = Transport::start(cfg, listener, seen.clone()).unwrap();
    a.handle().set_peers(&peers(&[(2, deaf.local_addr().unwrap())]));
    let _connected = deaf.accept().unwrap();
    for n in 0..200 {
        a.handle().send(2, ShardId(1), append(n, 1 << 20));
    }
    assert!(!seen.unreachable.lock().unwrap().is_empty());
}

fn dial(addr: SocketAddr, hello: &PeerHello) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    stream.set_nodelay(true).unwrap();
    write(&mut stream, hello);
    stream
}

fn write(stream: &mut TcpStream, message: &impl Message) {
    let body = message.encode_to_vec();
    let mut frame = (body.len() as u32).to_be_bytes().to_vec();
    frame.extend(body);
    // The receiver may have closed.
    let _ = stream.write_all(&frame);
}

fn frame(index: u64) -> PeerFrame {
    PeerFrame {
        messages: vec![holdfast_proto::v1::GroupMessage {
            shard: 1,
            message: Some(heartbeat(index)),
        }],
    }
}

fn is_closed(stream: &mut TcpStream) -> bool {
    matches!(stream.read(&mut [0]), Ok(0))
        || stream.take_error().is_ok_and(|error| error.is_some())
        || stream.write_all(&[0]).is_err()
}

fn hello(epoch: u64) -> PeerHello {
    PeerHello {
        founding: 0,
        cluster_id: Bytes::from_static(CLUSTER),
        secret: Bytes::from_static(SECRET),
        from_node: 9,
        to_node: 1,
        incarnation: 1,
        epoch,
        urgent: true,
        directory: 9,
        checksums: false,
    }
}

#[test]
fn strangers_are_refused() {
    let (a, seen) = start(1);
    let wrong_secret = PeerHello { secret: Bytes::from_static(b"wrong!"), ..hello(1) };
    let wrong_cluster =
        PeerHello { cluster_id: Bytes::from_static(b"fedcba9876543210"), ..hello(1) };
    for bad in [wrong_secret, wrong_cluster] {
        let mut stream = dial(a.local_addr(), &bad);
        write(&mut stream, &frame(1));
        assert!(is_closed(&mut stream));
    }
    let mut stream = TcpStream::connect(a.local_addr()).unwrap();
    stream.write_all(&[0xff; 64]).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert!(is_closed(&mut stream), "a length out of bounds");
    assert_eq!(seen.count(), 0);
}

#[test]
fn a_connection_that_is_meant_for_another_peer_is_refused() {
    let (a, seen) = start(1);
    assert!(is_closed(&mut dial(a.local_addr(), &PeerHello { to_node: 2, ..hello(1) })));
    let (b, _) = start(3);
    b.handle().set_peers(&[1, 2].map(|peer| (peer, a.local_addr().to_string())).into());
    wait("the one that is meant hears", || {
        for to in [2, 1] {
            b.handle().send(to, ShardId(1), RaftMessage { to, ..Default::default() });
        }
        seen.count() >= 20
    });
    assert!(seen.received.lock().unwrap().iter().all(|(_, _, message)| message.to == 1));
}

#[test]
fn a_newer_connection_supersedes_the_older() {
    let (a, seen) = start(1);
    let mut old = dial(a.local_addr(), &hello(5));
    write(&mut old, &frame(1));
    wait("old one works", || seen.count() == 1);
    let mut new = dial(a.local_addr(), &hello(6));
    write(&mut new, &frame(2));
    wait("new one works", || seen.count() == 2);
    write(&mut old, &frame(3));
    assert!(is_closed(&mut old));
    let mut late = dial(a.local_addr(), &hello(4));
    write(&mut late, &frame(4));
    assert!(is_closed(&mut late));
    // The process lost its disk: it counts anew.
    let mut reborn = dial(a.local_addr(), &PeerHello { directory: 8, ..hello(1) });
    write(&mut reborn, &frame(5));
    wait("the reborn one works", || seen.count() == 3);
    let received = seen.received.lock().unwrap();
    let indexes: Vec<_> = received.iter().map(|(_, _, m)| m.index).collect();
    assert_eq!(indexes, [1, 2, 5]);
}

#[test]
fn a_peer_on_an_old_folder_is_not_heard() {
    let (a, seen) = start(1);
    a.handle().set_last_starts([(hello(1).from_node, 5)].into());
    let mut old = dial(a.local_addr(), &PeerHello { incarnation: 4, ..hello(1) });
    assert!(is_closed(&mut old));
    let mut last = dial(a.local_addr(), &PeerHello { incarnation: 5, ..hello(1) });
    write(&mut last, &frame(1));
    wait("the last one works", || seen.count() == 1);
}

#[test]
fn a_peer_of_another_founding_is_not_heard() {
    let (a, seen) = start(1);
    let of = |founding, epoch| dial(a.local_addr(), &PeerHello { founding, ..hello(epoch) });
    let mut early = of(8, 1);
    write(&mut early, &frame(1));
    wait("nothing is known yet", || seen.count() == 1);
    a.handle().set_founding(holdfast_proto::topology::Founding(7));
    write(&mut early, &frame(2));
    assert!(is_closed(&mut early));
    assert!(is_closed(&mut of(8, 2)));
    // A peer that has no topology yet sends 0.
    for (count, founding) in [(2, 7), (3, 0)] {
        let mut peer = of(founding, count as u64 + 1);
        write(&mut peer, &frame(3));
        wait("it is heard", || seen.count() == count);
    }
}

#[test]
fn a_peer_is_heard_again_when_a_copy_of_it_has_ended() {
    let (a, seen) = start(1);
    let mut copy = dial(a.local_addr(), &PeerHello { incarnation: 2, ..hello(1) });
    write(&mut copy, &frame(1));
    wait("the copy is heard", || seen.count() == 1);
    copy.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(is_closed(&mut copy));
    wait("the original is heard", || {
        write(&mut dial(a.local_addr(), &hello(2)), &frame(2));
        seen.count() > 1
    });
}
