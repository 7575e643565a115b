//! Watches the nodes, on a thread of its own with one small connection to each: nothing else that
//! this process does may make a node look dead.
//!
//! The thread leaves what it heard in [`Sight`], from where the control task takes it. The control task
//! is woken only when something changed that could matter.

use holdfast_proto::ids::{NodeId, SentinelId};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use holdfast_proto::v1;
use prost::Message;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::ages::Ages;
use super::certificates::Certificates;
use crate::health::detector::{HEARTBEAT_INTERVAL, Input, REFUSAL_SPACING};
use crate::health::heard::{Heard, Seen};
use crate::raft::group::Published;
use crate::time::Now;
use holdfast_platform::beats::Beats;
use holdfast_platform::clock;
use holdfast_platform::mtls::{Mtls, Role, Stream};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Between attempts at a node that is known to be away.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// A process that dies may close its listener last: the first attempt is then taken, and reset.
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(1);
/// A connection without an answer for this long is given up and made anew: the machine may have
/// been replaced under the same address without telling us.
const CONNECTION_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Answers list every replica of a node (some 150 bytes each); this is thousands.
const REPLY_LEN_MAX: usize = 1024 * 1024;

/// Who asks.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) sentinel: SentinelId,
    pub(crate) api_addr: String,
    pub(crate) cluster_id: bytes::Bytes,
    pub(crate) secret: bytes::Bytes,
    pub(crate) mtls: Mtls,
}

/// Shared between the heartbeat thread and the control task.
pub(crate) struct Sight {
    pub(crate) ages: Arc<Ages>,
    pub(crate) certificates: Certificates,
    heard: Mutex<Heard>,
    /// Of the topology whose nodes are watched.
    founding: AtomicU64,
    version: AtomicU64,
    news: Notify,
    /// The same instants for every connection, so that one wake-up serves them all.
    beat: watch::Sender<()>,
}

impl Sight {
    pub(crate) fn new(ages: Ages) -> Self {
        Self {
            ages: Arc::new(ages),
            certificates: Certificates::default(),
            heard: Mutex::default(),
            founding: AtomicU64::new(0),
            version: AtomicU64::new(0),
            news: Notify::new(),
            beat: watch::Sender::new(()),
        }
    }

    /// Returns when something changed that could matter.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    pub(crate) fn take(&self, now: Duration) -> Seen {
        self.lock().take(now)
    }

    /// Notes something; what matters wakes the control task.
    fn note(&self, note: impl FnOnce(&mut Heard, Duration) -> bool) {
        let matters = note(&mut self.lock(), clock::monotonic());
        if matters {
            self.news.notify_one();
        }
    }

    /// Another sentinel's clock, with its opinion.
    pub(crate) fn heard_sentinel(&self, opinion: &v1::SentinelOpinion) {
        self.certificates.note(Role::Sentinel, opinion.sentinel, opinion.tls);
        self.lock().sentinel(clock::monotonic(), opinion);
    }

    /// See [`Heard::now`].
    pub(crate) fn now(&self) -> Now {
        self.lock().now(clock::monotonic(), clock::wall_us())
    }

    /// See [`Heard::times_us`].
    pub(crate) fn times_us(&self) -> (u64, u64) {
        self.lock().times_us(clock::monotonic(), clock::wall_us())
    }

    /// See [`Heard::time_us`].
    pub(crate) fn time_us(&self) -> u64 {
        self.lock().time_us(clock::monotonic(), clock::wall_us())
    }

    fn input(&self, node: NodeId, input: Input) {
        self.note(|heard, now| heard.input(now, node, input));
    }

    fn lock(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The heartbeat thread's life: watches the nodes of the topology until its sender is gone.
/// `beats` come each [`HEARTBEAT_INTERVAL`].
pub(crate) async fn watch_nodes(
    sight: Arc<Sight>,
    identity: Identity,
    mut published: watch::Receiver<Published>,
    mut beats: Beats,
) {
    let mut watchers: BTreeMap<(NodeId, String), JoinHandle<()>> = BTreeMap::new();
    loop {
        let nodes: Vec<(NodeId, String)> = {
            let published = published.borrow_and_update();
            sight.founding.store(published.topology.founding().0, Ordering::Relaxed);
            sight.version.store(published.topology.version, Ordering::Relaxed);
            let reachable =
                published.topology.nodes.iter().filter(|n| !n.heartbeat_addr.is_empty());
            reachable.map(|n| (n.id(), n.heartbeat_addr.clone())).collect()
        };
        watchers.retain(|node, task| {
            let keep = nodes.contains(node);
            if !keep {
                task.abort();
            }
            keep
        });
        let sentinels = published.borrow().topology.sentinels.len();
        sight.lock().watch(clock::monotonic(), nodes.iter().map(|(id, _)| *id), sentinels);
        for node in nodes {
            let (sight, identity) = (Arc::clone(&sight), identity.clone());
            let (id, addr) = node.clone();
            watchers
                .entry(node)
                .or_insert_with(|| tokio::spawn(watch_node(sight, identity, id, addr)));
        }
        loop {
            tokio::select! {
                changed = published.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                late = beats.next() => {
                    sight.note(|heard, now| heard.tick(now, late));
                    if !sight.lock().skip_beat(clock::monotonic(), clock::wall_us()) {
                        sight.beat.send_replace(());
                    }
                }
            }
        }
    }
}

async fn watch_node(sight: Arc<Sight>, identity: Identity, node: NodeId, addr: String) {
    let mut pause = RECONNECT_PAUSE_MIN;
    loop {
        let began = Instant::now();
        match identity.mtls.connect(&addr, Role::Node, CONNECT_TIMEOUT).await {
            Ok(stream) => {
                if let Err(error) = converse(&sight, &identity, node, stream).await {
                    tracing::debug!(%node, %error, "heartbeat connection ended");
                    if error.kind() != io::ErrorKind::TimedOut {
                        sight.input(node, Input::Reset);
                    }
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                sight.input(node, Input::Refused);
                pause = if sight.lock().is_gone(node) { RECONNECT_PAUSE } else { REFUSAL_SPACING };
            }
            Err(error) => tracing::debug!(%node, addr, %error, "heartbeat connection failed"),
        }
        // Reconnect at once after a loss; ever more slowly to somebody who only hangs up.
        if began.elapsed() >= HEARTBEAT_INTERVAL {
            pause = RECONNECT_PAUSE_MIN;
        } else {
            sleep(pause).await;
            pause = (pause * 2).min(RECONNECT_PAUSE);
        }
    }
}

/// Asks and listens until the connection ends.
async fn converse(
    sight: &Sight,
    identity: &Identity,
    node: NodeId,
    mut stream: Stream,
) -> io::Result<()> {
    let mut request = v1::HeartbeatRequest {
        cluster_id: identity.cluster_id.clone(),
        secret: identity.secret.clone(),
        sentinel: identity.sentinel.0,
        api_addr: identity.api_addr.clone(),
        takes_changes: true,
        ..Default::default()
    };
    let (mut input, mut output) = (BytesMut::with_capacity(1024), BytesMut::new());
    let mut heard = Instant::now();
    let mut beats = sight.beat.subscribe();
    beats.mark_changed();
    loop {
        tokio::select! {
            _ = beats.changed() => {
                let now = Instant::now();
                if now > heard + CONNECTION_SILENCE_MAX {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                request.sequence += 1;
                request.founding = sight.founding.load(Ordering::Relaxed);
                request.topology_version = sight.version.load(Ordering::Relaxed);
                (request.time_us, request.earliest_us) =
                    sight.lock().times_us(clock::monotonic(), clock::wall_us());
                encode(&request, &mut output);
                // A stopped process reads nothing, but 3 s of requests fit into its socket.
                stream.send(&output).await?;
                // Only the first one has to prove who asks.
                request.secret.clear();
            }
            read = stream.read_buf(&mut input) => {
                if read? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                while let Some(mut reply) = decode(&mut input)? {
                    if reply.node != node.0 {
                        let text = format!("node {} answers for node {node:#}", reply.node);
                        return Err(io::Error::new(io::ErrorKind::TimedOut, text));
                    }
                    heard = Instant::now();
                    sight.certificates.note(Role::Node, node.0, reply.tls);
                    if let Some(folder) = reply.folder.take() {
                        sight.ages.note(folder);
                    }
                    sight.note(|heard, now| heard.reply(now, reply));
                }
            }
        }
    }
}

fn encode(request: &v1::HeartbeatRequest, out: &mut BytesMut) {
    out.clear();
    out.extend_from_slice(&(request.encoded_len() as u32).to_le_bytes());
    request.encode(out).expect("a BytesMut grows");
}

fn decode(input: &mut BytesMut) -> io::Result<Option<v1::HeartbeatReply>> {
    let Some(len) = input.first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_le_bytes(*len) as usize;
    if len > REPLY_LEN_MAX {
        let text = format!("a heartbeat reply of {len} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    if input.len() < 4 + len {
        return Ok(None);
    }
    input.advance(4);
    let reply = v1::HeartbeatReply::decode(input.split_to(len).freeze());
    reply.map(Some).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}
