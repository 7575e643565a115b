//! Answers the sentinels' heartbeats, on a thread of its own: slow commands, fsyncs and large
//! transfers must not look like death.
//!
//! Messages are `len: u32` (little endian) and a protobuf message. The first request of a
//! connection carries the cluster's secret.

use crate::server::control::follows_others;
use crate::shared::NodeShared;
use anyhow::Context;
use bytes::BytesMut;
use holdfast_platform::beats::Beats;
use holdfast_platform::clock;
use holdfast_platform::config_file::same_secret;
use holdfast_platform::door::{Stranger, Strangers, internal_strangers_max};
use holdfast_platform::mtls::{Role, Stream};
use holdfast_platform::sync::lock;
use holdfast_proto::topology::Founding;
use holdfast_proto::v1;
use prost::Message;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

/// A request is a few hundred bytes at most.
const REQUEST_LEN_MAX: usize = 4096;
/// How often this thread looks whether its own timers run late.
const SELF_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// Later than this the process is starved: three heartbeat intervals.
const LATE: Duration = Duration::from_millis(300);
/// For how long a late timer counts.
const IMPAIRED_FOR: Duration = Duration::from_secs(2);
/// When one sentinel has registered a node, the others are heard by then.
const FIRST_HEARD_WITHIN: Duration = Duration::from_secs(2);

/// When this process was last seen to be starved.
#[derive(Default)]
struct Health(Cell<Option<Instant>>);

pub(crate) async fn serve(
    node: Arc<NodeShared>,
    topology: watch::Receiver<Arc<v1::Topology>>,
    listener: TcpListener,
) -> std::io::Result<()> {
    let health = Rc::new(Health::default());
    let beats = Beats::new(SELF_CHECK_PERIOD)?;
    tokio::task::spawn_local(check_self(
        Arc::clone(&node),
        topology.clone(),
        Rc::clone(&health),
        beats,
    ));
    let strangers = Strangers::new(internal_strangers_max());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let (node, health) = (Arc::clone(&node), Rc::clone(&health));
                let (topology, stranger) = (topology.clone(), strangers.admit().await);
                tokio::task::spawn_local(async move {
                    if let Err(error) = answer(&node, &topology, &health, stream, stranger).await {
                        tracing::debug!(error = format!("{error:#}"), "heartbeat link closed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a heartbeat link failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Whether this process's timers run late, and whether the sentinels are away.
async fn check_self(
    node: Arc<NodeShared>,
    topology: watch::Receiver<Arc<v1::Topology>>,
    health: Rc<Health>,
    mut beats: Beats,
) {
    let began = Instant::now();
    loop {
        if beats.next().await > LATE {
            health.0.set(Some(Instant::now()));
        }
        let heard = node.clock.sentinels_heard();
        let may_come = heard > 0 && began.elapsed() < FIRST_HEARD_WITHIN;
        // A minority may have missed a change too.
        if 2 * heard <= topology.borrow().sentinels.len() && !may_come {
            node.misses_topology.notify_one();
        }
    }
}

async fn answer(
    node: &NodeShared,
    topology: &watch::Receiver<Arc<v1::Topology>>,
    health: &Health,
    stream: TcpStream,
    stranger: Stranger,
) -> anyhow::Result<()> {
    holdfast_platform::tcp::prepare_accepted(&stream)?;
    let stream = stranger.during(node.mtls.accept(stream, &[Role::Sentinel])).await;
    let mut stream = stream.context("others came while it was silent")??;
    let mut out = BytesMut::new();
    // Until the first request has proved who asks.
    let mut stranger = Some(stranger);
    let (mut missed, mut told) = (Missed::default(), Told::default());
    loop {
        let request = match &stranger {
            Some(place) => {
                let first = place.during(read_request(&mut stream)).await;
                let first = first.context("others came while it was silent")??;
                anyhow::ensure!(first.cluster_id[..] == node.cluster_id, "another cluster");
                anyhow::ensure!(same_secret(&first.secret, &node.secret), "wrong secret");
                stranger = None;
                holdfast_platform::systemd::notify_ready();
                first
            }
            None => read_request(&mut stream).await?,
        };
        // It would take this node for its own of the same number, and give it orders.
        let is_foreign = topology.borrow().founding().differs_from(Founding(request.founding));
        anyhow::ensure!(!is_foreign, "another bootstrap of the cluster");
        // Their connections may get through, and this node's to them not.
        if request.topology_version > topology.borrow().version {
            node.misses_topology.notify_one();
        }
        node.clock.hear_heartbeat(&request);
        let impaired = health.0.get().is_some_and(|at| at.elapsed() < IMPAIRED_FOR);
        let mut reply = reply(node, impaired, request.sequence);
        let is_sender =
            |it: &v1::SentinelInfo| it.id == request.sentinel && it.api_addr == request.api_addr;
        reply.follows_others =
            !request.api_addr.is_empty() && follows_others(&topology.borrow(), is_sender);
        reply.misses_topology =
            missed.is_long(Instant::now(), request.topology_version, topology.borrow().version);
        if request.takes_changes {
            told.leave_out_known(&mut reply);
        }
        out.clear();
        out.extend_from_slice(&(reply.encoded_len() as u32).to_le_bytes());
        reply.encode(&mut out).expect("a BytesMut grows");
        stream.send(&out).await?;
    }
}

/// The statuses that a connection has carried. Those of idle replicas stay the same.
#[derive(Default)]
struct Told(Vec<v1::ReplicaStatus>);

impl Told {
    fn leave_out_known(&mut self, reply: &mut v1::HeartbeatReply) {
        let name = |status: &v1::ReplicaStatus| (status.shard, status.raft_id);
        let before = std::mem::replace(&mut self.0, std::mem::take(&mut reply.replicas));
        reply.only_changes =
            !before.is_empty() && before.iter().map(name).eq(self.0.iter().map(name));
        let is_news = |(at, status): &(usize, &v1::ReplicaStatus)| {
            !reply.only_changes || before[*at] != **status
        };
        reply.replicas =
            self.0.iter().enumerate().filter(is_news).map(|(_, it)| it.clone()).collect();
    }
}

/// A version of the topology that a sentinel has and this node has not, and since when.
#[derive(Default)]
struct Missed(Option<(u64, Instant)>);

impl Missed {
    /// A watcher has gone round all sentinels by then.
    const LONG: Duration = Duration::from_secs(15);

    fn is_long(&mut self, now: Instant, theirs: u64, own: u64) -> bool {
        self.0.take_if(|(version, _)| own >= theirs.min(*version));
        theirs > own && now >= self.0.get_or_insert((theirs, now)).1 + Self::LONG
    }
}

async fn read_request(stream: &mut Stream) -> anyhow::Result<v1::HeartbeatRequest> {
    let len = stream.read_u32_le().await? as usize;
    anyhow::ensure!(len <= REQUEST_LEN_MAX, "a heartbeat of {len} bytes");
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await?;
    v1::HeartbeatRequest::decode(&bytes[..]).context("decode a heartbeat")
}

pub(crate) fn reply(node: &NodeShared, impaired: bool, sequence: u64) -> v1::HeartbeatReply {
    let replicas: Vec<v1::ReplicaStatus> =
        node.shards.all().iter().map(|handle| handle.shared.status()).collect();
    let (persistence, other_persistence) = Some(lock(&node.persistence))
        .filter(|told| node.log.stats().goes_by(&told.policies))
        .map_or_default(|told| (told.usual.into(), told.exceptions.clone()));
    let required = node.mtls.is_required();
    v1::HeartbeatReply {
        node: node.node.0,
        incarnation: node.incarnation,
        folder: lock(&node.folder_age).clone(),
        sequence,
        impaired,
        used_memory: replicas.iter().map(|replica| replica.used_memory).sum(),
        replicas,
        fsync_latency_us: node.log.stats().last_write_us(),
        background_sync_us: node.log.stats().last_sync_us(),
        unix_us: clock::wall_us(),
        level: node.level.into(),
        clock_ahead_ms: node.clock.machine_ahead_ms(),
        short_of_room: node.room.is_short(),
        disk_left_bytes: node.room.left(),
        links: Some(node.links.count_heard(clock::monotonic()) as u32),
        follows_others: false,
        misses_topology: false,
        only_changes: false,
        loads: node.origin_loads.report(),
        topology_version: node.links.followed_version(),
        persistence,
        other_persistence,
        tls: node.mtls.expiry_s().map(|expiry_s| v1::InternalTls { expiry_s, required }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_told_again_when_it_changes_and_all_are_when_the_replicas_do() {
        let mut told = Told::default();
        let mut tell = |replicas: &[(u32, u64, u64)]| {
            let status = |&(shard, raft_id, term)| v1::ReplicaStatus {
                shard,
                raft_id,
                term,
                ..Default::default()
            };
            let mut reply = v1::HeartbeatReply {
                replicas: replicas.iter().map(status).collect(),
                ..Default::default()
            };
            told.leave_out_known(&mut reply);
            (reply.only_changes, reply.replicas.iter().map(|it| it.shard).collect::<Vec<_>>())
        };
        assert_eq!(tell(&[]), (false, vec![]));
        assert_eq!(tell(&[(1, 1, 5), (2, 2, 5)]), (false, vec![1, 2]));
        assert_eq!(tell(&[(1, 1, 5), (2, 2, 5)]), (true, vec![]));
        assert_eq!(tell(&[(1, 1, 5), (2, 2, 6)]), (true, vec![2]));
        assert_eq!(tell(&[(1, 3, 5), (2, 2, 6)]), (false, vec![1, 2]));
        assert_eq!(tell(&[(1, 3, 5)]), (false, vec![1]));
    }

    #[test]
    fn a_topology_is_missed_when_it_stays_away_not_when_others_follow_it() {
        let (mut missed, begun) = (Missed::default(), Instant::now());
        let heard = [(0, 2, 1), (14, 3, 2), (28, 4, 2), (29, 4, 2), (30, 4, 4)];
        let is_long =
            |(s, theirs, own)| missed.is_long(begun + Duration::from_secs(s), theirs, own);
        assert_eq!(heard.map(is_long), [false, false, false, true, false]);
    }
}
