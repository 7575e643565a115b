//! Followers that lack much. The test is the follower: it says what the leader hears of it.

#![allow(clippy::unwrap_used)]

use holdfast_consensus::testing::{Cluster, SHARD, World};
use holdfast_consensus::{Outputs, ReplicaConfig};
use holdfast_memory::pool::{Class, Pool};
use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;
use raft::eraftpb::MessageType;

use crate::cluster::{converge, ms, others};

const MIB: usize = 1 << 20;

struct Scene {
    cluster: Cluster,
    leader: RaftId,
    behind: RaftId,
    asks_again: bool,
}

impl Scene {
    fn new() -> Self {
        Self::tuned(|cfg| (cfg.cache_bytes, cfg.log_tail_bytes) = (1000, 1000))
    }

    fn tuned(tune: fn(&mut ReplicaConfig)) -> Self {
        let mut world = World::calm(7);
        world.tune = tune;
        let mut cluster = Cluster::new(3, world);
        let leader = cluster.elect();
        converge(&mut cluster);
        let behind = others(&cluster, leader)[0];
        cluster.isolate(behind, true);
        Self { cluster, leader, behind, asks_again: false }
    }

    fn write(&mut self, count: usize) {
        for _ in 0..count {
            self.cluster.propose(self.leader, vec![7; MIB]).unwrap();
            self.cluster.run(ms(100));
        }
    }

    /// The lengths of the appends that the leader sends the follower for this answer.
    fn answer(&mut self, kind: MessageType, index: u64) -> Vec<usize> {
        let appends = self.appends_for(kind, index);
        appends.iter().map(|it| it.entries.iter().map(|entry| entry.data.len()).sum()).collect()
    }

    fn appends_for(&mut self, kind: MessageType, index: u64) -> Vec<v1::RaftMessage> {
        let (from, to) = (self.behind.0, self.leader.0);
        let term = self.cluster.status(self.leader).term;
        let message = v1::RaftMessage {
            kind: kind as u32,
            from,
            to,
            term,
            index,
            asks_again: self.asks_again,
            ..Default::default()
        };
        let mut out = Outputs::default();
        self.cluster.with(self.leader, |replica, now| {
            replica.step(now, message).unwrap();
            replica.ready(now, &mut out);
        });
        out.messages.into_iter().filter(|it| it.to == from && !it.entries.is_empty()).collect()
    }

    /// As the transport does when it has dropped a message.
    fn probe(&mut self) {
        let behind = self.behind;
        self.cluster.with(self.leader, |replica, _| replica.report_unreachable(behind));
    }
}

#[test]
fn what_a_follower_lacks_comes_in_messages_of_a_bounded_length() {
    let mut scene = Scene::new();
    let last = scene.cluster.status(scene.behind).last_index;
    scene.write(40);
    scene.probe();
    assert_eq!(scene.answer(MessageType::MsgHeartbeatResponse, 0), [MIB]);
    assert_eq!(scene.answer(MessageType::MsgAppendResponse, last + 1), [8 * MIB]);
    scene.cluster.isolate(scene.behind, false);
    converge(&mut scene.cluster);
}

#[test]
fn what_is_under_way_fits_a_small_share() {
    const SHARE: usize = MIB / 2;
    let mut scene = Scene::tuned(|cfg| cfg.limit_queues(SHARE as u64));
    let last = scene.cluster.status(scene.behind).last_index;
    for _ in 0..100 {
        scene.cluster.propose(scene.leader, vec![7; SHARE / 10]).unwrap();
        scene.cluster.run(ms(100));
    }
    scene.probe();
    scene.answer(MessageType::MsgHeartbeatResponse, 0);
    let sent: usize = scene.answer(MessageType::MsgAppendResponse, last + 1).iter().sum();
    assert!((SHARE / 2..=SHARE).contains(&sent), "{sent}");
    scene.cluster.isolate(scene.behind, false);
    converge(&mut scene.cluster);
}

#[test]
fn nothing_more_is_read_while_others_have_much_waiting() {
    static POOL: std::sync::LazyLock<&Pool> =
        std::sync::LazyLock::new(|| Pool::for_test(16 * MIB as u64, 0));
    let [mut first, mut second] = [(); 2].map(|()| {
        let mut scene = Scene::tuned(|cfg| {
            cfg.cache_bytes = 1000;
            cfg.read_to_send_account = POOL.account(Class::CatchUp);
        });
        scene.write(3);
        scene.probe();
        scene
    });
    let waiting = first.appends_for(MessageType::MsgHeartbeatResponse, 0);
    assert_eq!(waiting.len(), 1);
    assert!(second.answer(MessageType::MsgHeartbeatResponse, 0).is_empty());
    drop(waiting);
    assert_eq!(second.answer(MessageType::MsgHeartbeatResponse, 0), [MIB]);
}

#[test]
fn a_long_probe_is_not_repeated_for_each_heartbeat() {
    let mut scene = Scene::new();
    scene.write(5);
    scene.probe();
    let mut probes = || scene.answer(MessageType::MsgHeartbeatResponse, 0).len();
    assert_eq!([probes(), probes(), probes()], [1, 0, 0]);
    scene.cluster.run(ms(400));
    assert_eq!(scene.answer(MessageType::MsgHeartbeatResponse, 0), [MIB], "it may be lost");
}

#[test]
fn a_long_append_comes_again_when_its_follower_asks() {
    let mut scene = Scene::new();
    scene.write(5);
    scene.probe();
    assert_eq!(scene.answer(MessageType::MsgHeartbeatResponse, 0), [MIB]);
    scene.asks_again = true;
    assert_eq!(scene.answer(MessageType::MsgHeartbeatResponse, 0), [MIB]);
}

#[test]
fn the_log_behind_a_checkpoint_stays_while_that_is_pulled() {
    let mut scene = Scene::new();
    let leader = scene.leader;
    let first_after_checkpoint = |scene: &mut Scene| {
        scene.cluster.checkpoint(leader);
        scene.cluster.run(ms(200));
        scene.cluster.machines[&leader].store.entries(SHARD).keys().next().copied()
    };
    scene.write(30);
    first_after_checkpoint(&mut scene);
    let pulled = scene.cluster.status(leader).last_index;
    scene.cluster.with(leader, |replica, _| replica.allow_lag(100 << 20));
    scene.probe();
    for _ in 0..3 {
        // It is offered the newest one, and goes on with the first.
        scene.answer(MessageType::MsgHeartbeatResponse, 0);
        scene.write(3);
        let first = first_after_checkpoint(&mut scene);
        assert!(first.is_some_and(|first| first <= pulled + 1), "{first:?} behind {pulled}");
        let behind = scene.behind;
        scene.cluster.with(leader, |replica, _| replica.report_snapshot(behind, false));
    }
}

#[test]
fn the_log_waits_for_a_silent_follower_as_far_as_is_allowed() {
    let mut scene = Scene::new();
    let leader = scene.leader;
    scene.write(30);
    let kept = [40, 10].map(|mib| {
        scene.write(1);
        scene.cluster.with(leader, |replica, _| replica.allow_lag(mib << 20));
        scene.cluster.checkpoint(leader);
        scene.cluster.run(ms(200));
        scene.cluster.machines[&leader].store.entries(SHARD).len()
    });
    assert!(kept[0] >= 31 && kept[1] <= 11, "{kept:?}");
}
