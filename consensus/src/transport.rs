//! Raft messages between processes, over TCP. Used by nodes and by sentinels.
//!
//! Each process dials each peer twice: a *bulk* connection for appends and snapshots, and an
//! *urgent* one for heartbeats, votes and acknowledgements, which so never queue behind payloads. The two have
//! threads of their own: a value of some hundred megabytes is copied for as long as a lease lasts.
//! Connections carry messages one way, from the dialer. Every connection has an epoch; the receiver
//! drops the connections that a newer one of the same process has superseded, so that messages of
//! one sender never arrive twice. Only a last batch of the old connection may come behind the first of the new one.
//!
//! The only thing that goes back is a byte for each *probe*, an empty frame. TCP does not tell of a relay that
//! acknowledges and forwards nothing; probes that stay unanswered do, and the connection is made anew.
//!
//! A few small messages are written to an idle connection by whoever sends them: to wake its thread would cost more.
//!
//! Messages are dropped when a queue is full or a connection breaks, and the peer is reported as
//! unreachable: Raft repeats what matters.

mod frames;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use frames::{has_checksums, put_frame, read_frame, take_frame};
use holdfast_platform::config_file::same_secret;
use holdfast_platform::door::{Stranger, Strangers, internal_strangers_max};
use holdfast_platform::mtls::{Mtls, Role, Stream, WriteHalf};
use holdfast_platform::socket::{Acceptor, Listener, Socket};
use holdfast_platform::starts::Start;
use holdfast_platform::tcp::delay_acknowledgements;
use holdfast_proto::ids::ShardId;
use holdfast_proto::topology::Founding;
use holdfast_proto::v1::{GroupMessage, PeerFrame, PeerHello, RaftMessage};
use prost::Message;
use raft::eraftpb::MessageType;
use tokio::io::AsyncReadExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

/// Largest frame that is accepted. A message holds at most `max_size_per_msg` plus one entry, and an
/// entry at most one huge command.
const FRAME_LEN_MAX: usize = 1 << 30;
/// Largest hello that is accepted: before it, nothing is known about the dialer.
const HELLO_LEN_MAX: usize = 4 << 10;
/// Payload encoded for one write.
const WRITE_FILL: usize = 4 << 20;
/// Payload that a sender writes itself; with more than that its thread copies it.
const AT_ONCE_MAX: usize = 64 << 10;
/// Pause before dialing again, doubled after each failure up to the maximum.
const REDIAL_MIN: Duration = Duration::from_millis(20);
const REDIAL_MAX: Duration = Duration::from_millis(500);
/// Below the second after which TCP repeats a lost SYN: the next dial comes sooner.
const DIAL_MAX: Duration = Duration::from_millis(500);
/// Batches of messages after which the kernel is reminded: it forgets with each pause.
const DELAY_ACKS_EVERY: u32 = 16;
/// Limits how long a hello may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
const PROBE_ANSWER: u8 = 0;
/// Probes in a row that may stay unanswered.
const UNANSWERED_MAX: u32 = 2;

/// Options of the transport.
#[derive(Clone)]
pub struct TransportConfig {
    /// 16 bytes; peers of another cluster are refused.
    pub cluster_id: Bytes,
    /// Shared by the processes of the cluster.
    pub secret: Bytes,
    /// Secures the connections.
    pub mtls: Mtls,
    /// What the certificates of peers must say.
    pub peer_role: Role,
    /// This process: node id, or sentinel id.
    pub own: u64,
    /// Tells this process from earlier ones.
    pub start: Start,
    /// Until [`TransportHandle::set_founding`].
    pub founding: Founding,
    /// Payload that may wait for one peer on its bulk connection, and one message more; twice as much with short ones.
    /// Further ones are dropped.
    pub queue_bytes_max: usize,
    /// Messages that may wait for one peer on either connection.
    pub queue_messages_max: usize,
    /// Threads that serve the bulk connections.
    pub bulk_threads: usize,
    /// Between two probes of a connection.
    pub probe_period: Duration,
}

impl TransportConfig {
    /// Between nodes, without TLS. Default limits: 128 MiB and 65,536 messages for each peer.
    pub fn new(cluster_id: Bytes, secret: Bytes, own: u64, start: Start) -> Self {
        Self {
            cluster_id,
            secret,
            mtls: Mtls::default(),
            peer_role: Role::Node,
            own,
            start,
            founding: Founding::default(),
            queue_bytes_max: 128 << 20,
            queue_messages_max: 1 << 16,
            bulk_threads: 1,
            probe_period: Duration::from_secs(5),
        }
    }
}

/// What the transport tells the shell, on its own thread: only pass it on.
pub trait TransportEvents: Send + Sync + 'static {
    /// Messages of one peer, in its order.
    fn received(&self, from_node: u64, messages: Vec<(ShardId, RaftMessage)>);
    /// Messages to this peer were dropped: call `report_unreachable` on the leaders among the
    /// replicas, for their member on that node.
    fn unreachable(&self, node: u64);
}

/// The transport's threads; they end when this is dropped.
pub struct Transport {
    handle: TransportHandle,
    bulk: Option<Runtime>,
    local_addr: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Sends messages from any thread, without blocking. Cheap to clone.
#[derive(Clone)]
pub struct TransportHandle {
    shared: Arc<Shared>,
    urgent: Handle,
}

struct Shared {
    cfg: TransportConfig,
    events: Box<dyn TransportEvents>,
    /// Where bulk connections are served; others on the thread that accepts.
    bulk: Handle,
    peers: RwLock<BTreeMap<u64, Arc<Peer>>>,
    /// Newest connection of each (process, urgent).
    newest: Mutex<BTreeMap<(u64, bool), Name>>,
    /// See [`TransportHandle::set_last_starts`].
    last_starts: Mutex<BTreeMap<u64, u64>>,
    /// See [`TransportHandle::set_founding`].
    founding: AtomicU64,
    epoch: AtomicU64,
}

/// Names a connection: the sender's start, and its number since then.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Name {
    start: Start,
    epoch: u64,
}

impl Name {
    /// A process that lost its disk counts anew, and is newer than all that it was before.
    fn is_newer_than(self, other: Self) -> bool {
        self.start.directory != other.start.directory
            || (self.start.number, self.epoch) > (other.start.number, other.epoch)
    }
}

struct Peer {
    node: u64,
    addr: String,
    bulk: Outbox,
    urgent: Outbox,
    closed: AtomicBool,
}

/// The queue of one connection.
#[derive(Default)]
struct Outbox {
    queue: Mutex<Queue>,
    wake: Notify,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<GroupMessage>,
    bytes: usize,
    /// Encoded messages that the connection has not taken yet; they go before the others.
    encoded: BytesMut,
    /// The connection, while its dialer sleeps because nothing waits.
    idle: Option<Arc<WriteHalf>>,
}

impl Transport {
    /// Starts the thread, which accepts peers on `listener` from now on.
    pub fn start(
        cfg: TransportConfig,
        listener: impl Into<Listener>,
        events: impl TransportEvents,
    ) -> io::Result<Self> {
        let listener: Listener = listener.into();
        let local_addr = listener.local_addr()?;
        let runtime = holdfast_platform::runtime::of_one_thread()?;
        let bulk = Builder::new_multi_thread()
            .worker_threads(cfg.bulk_threads)
            .thread_name("peer-bulk")
            .enable_all()
            .build()?;
        let handle = TransportHandle {
            shared: Arc::new(Shared {
                founding: AtomicU64::new(cfg.founding.0),
                cfg,
                events: Box::new(events),
                bulk: bulk.handle().clone(),
                peers: RwLock::default(),
                newest: Mutex::default(),
                last_starts: Mutex::default(),
                epoch: AtomicU64::new(0),
            }),
            urgent: runtime.handle().clone(),
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let shared = Arc::clone(&handle.shared);
        let thread =
            std::thread::Builder::new().name("peer-transport".into()).spawn(move || {
                runtime.block_on(async move {
                    let listener = match listener.register() {
                        Ok(listener) => listener,
                        Err(error) => {
                            tracing::error!(%error, "cannot listen for peers");
                            return;
                        }
                    };
                    tokio::select! {
                        () = accept(shared, listener) => {}
                        _ = stopped => {}
                    }
                });
                runtime.shutdown_background();
            })?;
        let (bulk, stop, thread) = (Some(bulk), Some(stop), Some(thread));
        Ok(Self { handle, bulk, local_addr, stop, thread })
    }

    pub fn handle(&self) -> TransportHandle {
        self.handle.clone()
    }

    /// Where peers are accepted.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        if let Some(bulk) = self.bulk.take() {
            bulk.shutdown_background();
        }
    }
}

impl TransportHandle {
    /// Who there is and where (host:port). Connections to others, and to changed addresses, are
    /// closed; this process itself is ignored.
    pub fn set_peers(&self, addrs: &BTreeMap<u64, String>) {
        let mut peers = self.shared.peers.write().expect("no panic while locked");
        peers.retain(|node, peer| {
            let keep = addrs.get(node) == Some(&peer.addr);
            if !keep {
                peer.close();
            }
            keep
        });
        for (node, addr) in addrs {
            if *node == self.shared.cfg.own || peers.contains_key(node) {
                continue;
            }
            let peer = Arc::new(Peer {
                node: *node,
                addr: addr.clone(),
                bulk: Outbox::default(),
                urgent: Outbox::default(),
                closed: AtomicBool::new(false),
            });
            peers.insert(*node, Arc::clone(&peer));
            for urgent in [true, false] {
                let (shared, peer) = (Arc::clone(&self.shared), Arc::clone(&peer));
                let dialer = Dialer { shared, peer, urgent };
                let runtime = if urgent { &self.urgent } else { &self.shared.bulk };
                runtime.spawn(dialer.run());
            }
        }
    }

    /// How often each peer is known to have started. One that connects with a lower count runs on an old copy of its
    /// data, and is refused.
    pub fn set_last_starts(&self, starts: BTreeMap<u64, u64>) {
        *lock(&self.shared.last_starts) = starts;
    }

    /// Peers of another one are not heard. If it is news, all peers are forgotten until [`Self::set_peers`]: they
    /// were not told.
    pub fn set_founding(&self, founding: Founding) {
        if self.shared.founding.swap(founding.0, Ordering::Relaxed) != founding.0 {
            self.set_peers(&BTreeMap::new());
        }
    }

    /// Queues one message.
    pub fn send(&self, node: u64, shard: ShardId, message: RaftMessage) {
        self.send_batch(node, std::iter::once((shard, message)));
    }

    /// Sends messages to one peer, in order.
    pub fn send_batch(
        &self,
        node: u64,
        messages: impl IntoIterator<Item = (ShardId, RaftMessage)>,
    ) {
        self.queue_batch(node, messages);
        self.flush();
    }

    /// The same, but they wait for [`TransportHandle::flush`].
    pub fn queue_batch(
        &self,
        node: u64,
        messages: impl IntoIterator<Item = (ShardId, RaftMessage)>,
    ) {
        let peer = read(&self.shared.peers).get(&node).cloned();
        let Some(peer) = peer else {
            self.shared.events.unreachable(node);
            return;
        };
        let mut dropped = false;
        for (shard, message) in messages {
            let outbox = peer.outbox(is_urgent(&message));
            let message = GroupMessage { shard: shard.0, message: Some(message) };
            dropped |= !outbox.push(message, &self.shared.cfg);
        }
        if dropped {
            self.shared.events.unreachable(node);
        }
    }

    /// Has everything that is queued leave.
    pub fn flush(&self) {
        for peer in read(&self.shared.peers).values() {
            peer.urgent.flush();
            peer.bulk.flush();
        }
    }
}

impl Peer {
    fn outbox(&self, urgent: bool) -> &Outbox {
        if urgent { &self.urgent } else { &self.bulk }
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.bulk.wake.notify_one();
        self.urgent.wake.notify_one();
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}

impl Outbox {
    /// False if the queue is full: the message was dropped.
    fn push(&self, message: GroupMessage, cfg: &TransportConfig) -> bool {
        let bytes = payload(&message);
        let mut queue = lock(&self.queue);
        if queue.has_already(&message) {
            return true;
        }
        // A long one gets in like any other, or it would wait for a moment at which no other shard sends. Short ones are not
        // dropped for one or two of those.
        let bytes_max =
            if bytes <= AT_ONCE_MAX { 2 * cfg.queue_bytes_max } else { cfg.queue_bytes_max };
        let full = queue.messages.len() >= cfg.queue_messages_max || queue.bytes >= bytes_max;
        if full {
            return false;
        }
        queue.bytes += bytes;
        queue.messages.push_back(message);
        true
    }

    /// Gives what waits to the connection, or wakes its dialer to do so.
    fn flush(&self) {
        let mut queue = lock(&self.queue);
        if queue.messages.is_empty() {
            return;
        }
        queue.write_at_once();
        if !queue.is_empty() {
            drop(queue);
            self.wake.notify_one();
        }
    }

    /// Everything that waits, up to what one write should hold; `encoded`, which must be empty, goes first. If
    /// there is nothing, `stream` may be written to by others until the next call.
    fn take(&self, encoded: &mut BytesMut, out: &mut Vec<GroupMessage>, stream: &Arc<WriteHalf>) {
        let mut queue = lock(&self.queue);
        queue.idle = queue.is_empty().then(|| Arc::clone(stream));
        std::mem::swap(&mut queue.encoded, encoded);
        let mut taken = 0;
        while taken < WRITE_FILL {
            let Some(message) = queue.messages.pop_front() else {
                break;
            };
            let bytes = payload(&message);
            queue.bytes -= bytes;
            taken += bytes;
            out.push(message);
        }
    }

    /// For the dialer, which takes it next.
    fn push_probe(&self) {
        put_frame(&mut lock(&self.queue).encoded, &PeerFrame::default(), false);
    }

    fn clear(&self) -> bool {
        let queue = std::mem::take(&mut *lock(&self.queue));
        !queue.is_empty()
    }
}

impl Queue {
    fn has_already(&self, message: &GroupMessage) -> bool {
        payload(message) > REPEATED_BYTES_MAX
            && self.messages.iter().rev().any(|waiting| makes_needless(waiting, message))
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.encoded.is_empty()
    }

    /// Writes what waits, if it is little and the connection takes it.
    fn write_at_once(&mut self) {
        let Some(stream) = self.idle.take() else { return };
        if self.bytes > AT_ONCE_MAX {
            return;
        }
        self.bytes = 0;
        frames::encode(self.messages.drain(..), has_checksums(&stream), &mut self.encoded);
        // The dialer will come upon the same error.
        let written = stream.try_write(&self.encoded).unwrap_or(0);
        if written == self.encoded.len() {
            self.encoded.clear();
            self.idle = Some(stream);
        } else {
            self.encoded.advance(written);
        }
    }
}

/// What a message costs in memory, about.
fn payload(message: &GroupMessage) -> usize {
    let Some(message) = &message.message else {
        return 0;
    };
    let entries: usize = message.entries.iter().map(|e| e.data.len() + 32).sum();
    entries + 64
}

/// Longer appends are not queued a second time.
const REPEATED_BYTES_MAX: usize = 256 << 10;

/// Whether `next` goes back to entries that `waiting` has or follows. After a full queue Raft does so at each acknowledgement, and
/// its repetitions would keep a slow path busy. If those entries were lost, the follower says so when `waiting` has come.
fn makes_needless(waiting: &GroupMessage, next: &GroupMessage) -> bool {
    let (Some(before), Some(after)) = (&waiting.message, &next.message) else { return false };
    let end = |append: &RaftMessage| append.index + append.entries.len() as u64;
    (waiting.shard, before.to, before.term) == (next.shard, after.to, after.term)
        && !before.entries.is_empty()
        && end(before) >= end(after)
}

/// Everything small: it must not wait behind payloads. Acknowledgements are all here, so they keep
/// their order.
fn is_urgent(message: &RaftMessage) -> bool {
    const BULK: [MessageType; 2] = [MessageType::MsgAppend, MessageType::MsgSnapshot];
    !BULK.iter().any(|kind| *kind as u32 == message.kind)
}

/// Keeps one connection to one peer.
struct Dialer {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    urgent: bool,
}

impl Dialer {
    async fn run(mut self) {
        let mut pause = REDIAL_MIN;
        while !self.peer.is_closed() {
            match self.dial().await {
                Ok(stream) => {
                    let began = Instant::now();
                    if let Err(error) = self.serve(stream).await {
                        tracing::debug!(peer = self.peer.node, urgent = self.urgent, %error, "lost a peer");
                    }
                    // A peer that refuses this process does so after a handshake, which costs both.
                    if began.elapsed() > REDIAL_MAX {
                        pause = REDIAL_MIN;
                    }
                }
                Err(error) => {
                    tracing::trace!(peer = self.peer.node, urgent = self.urgent, %error, "cannot reach a peer");
                }
            }
            if self.peer.outbox(self.urgent).clear() {
                self.shared.events.unreachable(self.peer.node);
            }
            sleep(pause).await;
            pause = (pause * 2).min(REDIAL_MAX);
        }
    }

    async fn dial(&self) -> io::Result<Stream> {
        let cfg = &self.shared.cfg;
        let stream = cfg.mtls.connect(&self.peer.addr, cfg.peer_role, DIAL_MAX).await?;
        holdfast_platform::tcp::prepare_internal(&stream)?;
        let hello = PeerHello {
            cluster_id: cfg.cluster_id.clone(),
            secret: cfg.secret.clone(),
            from_node: cfg.own,
            to_node: self.peer.node,
            directory: cfg.start.directory,
            incarnation: cfg.start.number,
            epoch: self.shared.epoch.fetch_add(1, Ordering::Relaxed) + 1,
            urgent: self.urgent,
            founding: self.shared.founding.load(Ordering::Relaxed),
            checksums: has_checksums(stream.write_half()),
        };
        let mut out = BytesMut::new();
        put_frame(&mut out, &hello, false);
        stream.send(&out).await?;
        Ok(stream)
    }

    async fn serve(&mut self, stream: Stream) -> io::Result<()> {
        let (mut read, stream) = stream.into_split();
        let stream = Arc::new(stream);
        let outbox = self.peer.outbox(self.urgent);
        let mut messages = Vec::new();
        let mut out = BytesMut::new();
        let mut probes = interval(self.shared.cfg.probe_period);
        // A long write, or a pause of this process, is not the peer's silence.
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut unanswered = 0;
        loop {
            outbox.take(&mut out, &mut messages, &stream);
            if messages.is_empty() && out.is_empty() {
                tokio::select! {
                    () = outbox.wake.notified() => {}
                    answer = read.read_u8() => {
                        if answer? != PROBE_ANSWER {
                            // Such as an echo, which would answer each probe for good.
                            return Err(invalid("something else listens at its address"));
                        }
                        unanswered = 0;
                    }
                    _ = probes.tick() => {
                        if unanswered >= UNANSWERED_MAX {
                            self.shared.events.unreachable(self.peer.node);
                            return Err(io::Error::new(io::ErrorKind::TimedOut, "no probe is answered"));
                        }
                        unanswered += 1;
                        outbox.push_probe();
                    }
                }
                if self.peer.is_closed() {
                    return Ok(());
                }
                continue;
            }
            frames::encode(messages.drain(..), has_checksums(&stream), &mut out);
            if let Err(error) = stream.send(&out).await {
                self.shared.events.unreachable(self.peer.node);
                return Err(error);
            }
            out.clear();
            // One huge entry must not pin its size for good.
            if out.capacity() > 2 * WRITE_FILL {
                out = BytesMut::new();
            }
        }
    }
}

async fn accept(shared: Arc<Shared>, listener: Acceptor) {
    let strangers = Strangers::new(internal_strangers_max());
    loop {
        match listener.accept().await {
            Ok(stream) => {
                let (shared, stranger) = (Arc::clone(&shared), strangers.admit().await);
                tokio::spawn(async move {
                    if let Err(error) = receive(&shared, stream, stranger).await {
                        tracing::debug!(%error, "a peer's connection ended");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a peer");
                sleep(REDIAL_MAX).await;
            }
        }
    }
}

async fn receive(shared: &Arc<Shared>, stream: Socket, stranger: Stranger) -> io::Result<()> {
    let mut buf = BytesMut::new();
    let hello = stranger.during(async {
        let mut stream = shared.cfg.mtls.accept(stream, &[shared.cfg.peer_role]).await?;
        holdfast_platform::tcp::prepare_internal(&stream)?;
        let hello = read_frame(&mut stream, &mut buf, HELLO_LEN_MAX).await?;
        io::Result::Ok((stream, hello))
    });
    let hello = timeout(HANDSHAKE_MAX, hello).await?;
    drop(stranger);
    let (stream, hello) = hello.ok_or_else(|| invalid("others came while it was silent"))??;
    let hello = PeerHello::decode(hello).map_err(invalid)?;
    let cfg = &shared.cfg;
    if hello.cluster_id != cfg.cluster_id || !same_secret(&hello.secret, &cfg.secret) {
        return Err(invalid("wrong cluster or secret"));
    }
    // Its probes would be answered and its messages dropped, and the sender would never look the name up again.
    if hello.to_node != cfg.own {
        return Err(invalid("meant for another peer"));
    }
    if lock(&shared.last_starts).get(&hello.from_node).is_some_and(|last| hello.incarnation < *last)
    {
        return Err(invalid("a later start of this peer is known"));
    }
    check_founding(shared, Founding(hello.founding))?;
    let place = (hello.from_node, hello.urgent);
    let start = Start { directory: hello.directory, number: hello.incarnation };
    let name = Name { start, epoch: hello.epoch };
    {
        let mut newest = lock(&shared.newest);
        let newest = newest.entry(place).or_default();
        if !name.is_newer_than(*newest) {
            return Err(invalid("superseded by a newer connection"));
        }
        *newest = name;
    }
    let _newest = Newest { shared, place, name };
    if hello.urgent {
        return receive_messages(shared, stream, buf, &hello, name).await;
    }
    let shared = Arc::clone(shared);
    let received = shared.bulk.clone().spawn(async move {
        receive_messages(&shared, stream.move_to_current_runtime()?, buf, &hello, name).await
    });
    received.await.map_err(io::Error::other)?
}

/// A connection keeps older ones out only while it lasts. It may be of a copy of the peer's folder that somebody has started
/// for a moment, or the peer may come back on an old folder and have to be heard as a new member.
struct Newest<'a> {
    shared: &'a Shared,
    place: (u64, bool),
    name: Name,
}

impl Drop for Newest<'_> {
    fn drop(&mut self) {
        let mut newest = lock(&self.shared.newest);
        if newest.get(&self.place) == Some(&self.name) {
            newest.remove(&self.place);
        }
    }
}

async fn receive_messages(
    shared: &Shared,
    mut stream: Stream,
    mut buf: BytesMut,
    hello: &PeerHello,
    name: Name,
) -> io::Result<()> {
    let (place, founding) = ((hello.from_node, hello.urgent), Founding(hello.founding));
    let mut batches = 0u32;
    loop {
        batches = batches.wrapping_add(1);
        if batches.is_multiple_of(DELAY_ACKS_EVERY) {
            delay_acknowledgements(&stream);
        }
        let frame = read_frame(&mut stream, &mut buf, FRAME_LEN_MAX).await?;
        let (mut messages, mut probed) = (Vec::new(), frame.is_empty());
        frames::decode(frame, hello.checksums, &mut messages)?;
        // Whatever else has arrived goes in the same batch.
        while let Some(frame) = take_frame(&mut buf, FRAME_LEN_MAX)? {
            probed |= frame.is_empty();
            frames::decode(frame, hello.checksums, &mut messages)?;
        }
        if lock(&shared.newest).get(&place) != Some(&name) {
            return Err(invalid("superseded by a newer connection"));
        }
        check_founding(shared, founding)?;
        if !messages.is_empty() {
            shared.events.received(place.0, messages);
        }
        if probed {
            stream.send(&[PROBE_ANSWER]).await?;
        }
    }
}

fn check_founding(shared: &Shared, peers: Founding) -> io::Result<()> {
    if peers.differs_from(Founding(shared.founding.load(Ordering::Relaxed))) {
        return Err(invalid("from another bootstrap of the cluster"));
    }
    Ok(())
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while locked")
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().expect("no panic while locked")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_entries_that_wait_are_not_queued_again() {
        let append = |shard, term, index, len| {
            let entry =
                holdfast_proto::v1::RaftEntry { data: vec![0; len].into(), ..Default::default() };
            let message = RaftMessage { term, index, entries: vec![entry], ..Default::default() };
            GroupMessage { shard, message: Some(message) }
        };
        let is_queued = |next| {
            let mut queue = Queue::default();
            queue.messages.push_back(append(1, 2, 7, 1));
            !queue.has_already(&next)
        };
        let long = REPEATED_BYTES_MAX;
        assert_eq!(
            [6, 7, 8].map(|index| is_queued(append(1, 2, index, long))),
            [false, false, true]
        );
        let others = [append(2, 2, 7, long), append(1, 3, 7, long), append(1, 2, 7, 1)];
        assert_eq!(others.map(is_queued), [true; 3]);
    }
}
