//! One look at the cluster in, the changes that are due out. Shard 1 is on nodes 1, 2 and 3, led by node 1;
//! nodes 4 and 5 are spare.

use super::*;
use crate::health::verdict::Verdict;
use crate::health::view::testing::*;
use crate::metadata::command::{ReleaseReplica, SetDuty, TakePlace};
use crate::metadata::replicas::is_changing;
use crate::metadata::{LogRecord, Metadata, Rejection};
use crate::schedule::membership;
use holdfast_proto::v1::NodeDuty;
use std::assert_matches;

#[path = "replicas_choice_tests.rs"]
mod choice;

/// Time goes on second by second, so that the leader does not take itself for one who slept.
struct Cluster {
    replicas: Replicas,
    view: ClusterView,
    seconds: u64,
    /// Nodes whose disks take nothing, though they look well.
    frozen: Vec<u64>,
}

fn cluster(spares: u64) -> Cluster {
    let mut view = three_nodes();
    let topology = topology_mut(&mut view);
    topology.spec = Some(v1::ClusterSpec { shards: 1, replicas: 3, ..Default::default() });
    for id in 4..4 + spares {
        let heartbeat_addr = format!("db{id}:7003");
        topology.nodes.push(v1::NodeInfo { id, heartbeat_addr, ..Default::default() });
    }
    for id in 4..4 + spares {
        view.heartbeat(ms(1000), v1::HeartbeatReply { node: id, ..Default::default() });
        verdict(&mut view, id, Verdict::Up);
    }
    Cluster { replicas: Replicas::default(), view, seconds: 0, frozen: Vec::new() }
}

impl Cluster {
    fn down(&mut self, node: u64) {
        verdict(&mut self.view, node, Verdict::ObjectivelyDown { hard: true });
    }

    fn up(&mut self, node: u64) {
        verdict(&mut self.view, node, Verdict::Up);
    }

    fn duty(&mut self, node: usize, duty: NodeDuty) {
        topology_mut(&mut self.view).nodes[node - 1].duty = duty.into();
    }

    /// The changes until one is due, at most for so many seconds; and when.
    fn until(&mut self, seconds: u64) -> Option<(u64, Command)> {
        while self.seconds < seconds {
            self.seconds += 1;
            let changes = self.changes();
            if let Some(change) = changes.into_iter().next() {
                return Some((self.seconds, change));
            }
        }
        None
    }

    /// Of one round, in which a roll call is answered at once.
    fn changes(&mut self) -> Vec<Command> {
        let now = Duration::from_secs(self.seconds);
        let (changes, called) = self.round(now);
        if called.is_empty() || !changes.is_empty() {
            return changes;
        }
        self.write_entry();
        let status = Some(status_mut(&mut self.view, 1).clone());
        let reply = v1::OrderReply { done: true, status, ..Default::default() };
        called
            .iter()
            .for_each(|shard| self.replicas.controller.roll_calls.hear(*shard, Some(&reply)));
        self.round(now).0
    }

    /// What is proposed, and which shards have a roll call.
    fn round(&mut self, now: Duration) -> (Vec<Command>, Vec<ShardId>) {
        let (mut effects, mut changes, mut called) = (Vec::new(), Vec::new(), Vec::new());
        self.replicas.round(now, &self.view, BTreeMap::new(), &mut effects);
        for effect in effects {
            match effect {
                Effect::Propose(command) => changes.push(command),
                Effect::Order(order) => called.push(order.shard),
                other => panic!("{other:?}"),
            }
        }
        (changes, called)
    }

    fn write_entry(&mut self) {
        for (id, node) in &mut self.view.nodes {
            for status in &mut node.replicas {
                status.last_index += 1;
                if !self.frozen.contains(&id.0) {
                    status.applied_index = status.last_index;
                }
            }
        }
    }

    /// As the metadata do it.
    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        let mut metadata = Metadata::default();
        metadata.set_topology_for_test(v1::Topology::clone(&self.view.topology));
        metadata.apply(&LogRecord {
            time_ms: 1,
            command: Some(command),
            ..LogRecord::default()
        })?;
        let topology = metadata.topology().expect("there is one").clone();
        *topology_mut(&mut self.view) = topology;
        Ok(())
    }

    /// The replica on a node has all that the others have.
    fn catches_up(&mut self, node: u64) {
        let replica = self.replica(node);
        let mut reply = reply(node);
        reply.replicas[0].raft_id = replica.raft_id;
        reply.replicas[0].role = v1::RaftRole::Learner.into();
        reply.replicas[0].serving = false;
        self.view.heartbeat(ms(1000), reply);
        self.up(node);
    }

    fn replica(&self, node: u64) -> v1::ReplicaInfo {
        let shard = &self.view.topology.shards[0];
        *shard.replicas.iter().find(|r| r.node == node).expect("a replica there")
    }

    /// As the primary has them.
    fn members(&mut self, voters: &[u64], learners: &[u64]) {
        let (voters, learners) = (voters.to_vec(), learners.to_vec());
        status_mut(&mut self.view, 1).membership =
            Some(v1::Membership { voters, learners, ..Default::default() });
    }

    /// What the group is ordered next: who learns, who votes, who goes.
    fn change(&self) -> (Vec<u64>, Vec<u64>, Vec<u64>) {
        match membership::plan(&self.view).pop() {
            Some(membership::Step::Change { change, .. }) => {
                (change.add_learners, change.add_voters, change.remove)
            }
            other => panic!("{other:?}"),
        }
    }

    /// The group has let it go, and that is recorded.
    fn release(&mut self, raft_id: u64) {
        let epoch = self.view.topology.shards[0].epoch;
        let due =
            membership::Step::Release { shard: ShardId(SHARD), epoch, raft_id: RaftId(raft_id) };
        assert_eq!(membership::plan(&self.view), [due]);
        let release = ReleaseReplica { shard: SHARD, expected_epoch: epoch, raft_id };
        self.apply(Command::ReleaseReplica(release)).unwrap();
    }

    fn progress(&self) -> String {
        self.replicas.report(&self.view)[0].progress.clone()
    }
}

#[test]
fn a_whole_shard_is_left_alone() {
    assert_eq!(cluster(2).until(300), None);
}

#[test]
fn a_node_that_stays_away_is_copied_early_and_replaced_late() {
    let mut cluster = cluster(2);
    cluster.until(10);
    cluster.down(3);
    let (at, begun) = cluster.until(300).expect("a copy is begun");
    assert_eq!(at, 11 + 30);
    assert_matches!(&begun, Command::AddReserve(add) if add.node == 5, "{begun:?}");
    cluster.apply(begun).unwrap();
    assert_eq!(cluster.replica(5).role(), ReplicaRole::Reserve);
    cluster.catches_up(5);
    status_mut(&mut cluster.view, 5).applied_index = 0;
    assert_eq!(cluster.until(200), None, "nobody votes without a copy");
    cluster.catches_up(5);
    let (_, moved) = cluster.until(201).expect("it has waited long enough");
    cluster.apply(moved).unwrap();
    assert_eq!(cluster.replica(5).role(), ReplicaRole::Learner);
    assert_eq!(cluster.replica(3).role(), ReplicaRole::Leaving);
}

#[test]
fn the_vote_waits_though_the_copy_is_there() {
    let mut cluster = cluster(1);
    cluster.down(3);
    let (_, begun) = cluster.until(60).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    assert_eq!(cluster.until(100), None);
    assert!(cluster.progress().contains("replaces node 3 in 21 s"), "{}", cluster.progress());
    assert_matches!(cluster.until(200), Some((121, Command::TakePlace(_))));
}

#[test]
fn a_node_that_is_back_keeps_its_place() {
    let mut cluster = cluster(1);
    cluster.down(3);
    let (_, begun) = cluster.until(60).unwrap();
    cluster.apply(begun).unwrap();
    cluster.up(3);
    status_mut(&mut cluster.view, 1).commit_index = 90_000;
    (1..=2).for_each(|node| status_mut(&mut cluster.view, node).applied_index = 90_000);
    assert_eq!(cluster.until(300), None, "it has not caught up");
    status_mut(&mut cluster.view, 3).applied_index = 90_000;
    let (_, dropped) = cluster.until(301).expect("the reserve goes");
    assert_matches!(&dropped, Command::DropReserve(_), "{dropped:?}");
    cluster.apply(dropped).unwrap();
    assert_eq!(cluster.until(900), None);
}

#[test]
fn when_many_are_away_nobody_is_replaced_and_operators_are_told_once() {
    let mut cluster = cluster(0);
    cluster.down(2);
    cluster.down(3);
    let (at, told) = cluster.until(900).unwrap();
    assert_matches!(&told, Command::RecordEvent(e) if e.text.contains("2 of 3 nodes"),
        "{told:?}"
    );
    assert_eq!((at, cluster.until(900)), (31, None));
}

#[test]
fn when_the_first_are_back_the_others_are_waited_for_anew() {
    let mut cluster = cluster(1);
    cluster.down(2);
    cluster.down(3);
    while cluster.until(900).is_some() {}
    cluster.up(2);
    assert_eq!(cluster.until(903), None);
    // Only once.
    cluster.down(2);
    assert_eq!(cluster.until(906), None);
    cluster.up(2);
    assert_matches!(cluster.until(1000), Some((931, Command::AddReserve(_))));
}

#[test]
fn a_zone_that_is_away_is_waited_for() {
    let mut cluster = cluster(4);
    let zones = ["a", "b", "c", "a", "b", "c", "a"];
    for (node, zone) in topology_mut(&mut cluster.view).nodes.iter_mut().zip(zones) {
        node.zone = zone.to_owned();
    }
    let mut other = cluster.view.topology.shards[0].clone();
    (other.id, other.replicas[2].node) = (2, 6);
    topology_mut(&mut cluster.view).shards.push(other);
    cluster.down(3);
    cluster.down(6);
    let (_, told) = cluster.until(900).unwrap();
    assert_matches!(&told, Command::RecordEvent(e) if e.text.contains("zone c"), "{told:?}");
}

#[test]
fn a_node_that_said_that_it_restarts_is_given_ten_minutes() {
    let mut cluster = cluster(1);
    cluster.duty(3, NodeDuty::Restarts);
    cluster.down(3);
    let (at, begun) = cluster.until(2000).unwrap();
    assert_matches!(begun, Command::AddReserve(_), "{begun:?}");
    assert_eq!(at, 601);
    let mut cluster = self::cluster(1);
    cluster.duty(3, NodeDuty::Restarts);
    let (at, serves) = cluster.until(2000).unwrap();
    assert_matches!(serves, Command::SetDuty(SetDuty { node: 3, duty: 0, .. }), "{serves:?}");
    assert_eq!(at, 601, "it did not restart");
}

#[test]
fn nor_is_it_replaced_between_its_registration_and_its_first_heartbeat() {
    let mut cluster = cluster(1);
    cluster.duty(3, NodeDuty::Restarts);
    cluster.down(3);
    assert_eq!(cluster.until(180), None);
    cluster.duty(3, NodeDuty::Serves);
    assert_eq!(cluster.until(2000).unwrap().0, 211);
}

#[test]
fn a_drained_node_is_emptied_at_once() {
    let mut cluster = cluster(1);
    cluster.duty(2, NodeDuty::Drained);
    let (_, begun) = cluster.until(2).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    let (_, moved) = cluster.until(3).unwrap();
    cluster.apply(moved).unwrap();
    assert_eq!(cluster.replica(2).role(), ReplicaRole::Leaving);
    assert_eq!(cluster.until(99), None, "the group is to follow");
}

#[test]
fn a_copy_for_which_the_disk_has_become_too_small_is_made_elsewhere() {
    let mut cluster = cluster(2);
    let leave = |cluster: &mut Cluster, node, bytes| {
        cluster.view.nodes.get_mut(&NodeId(node)).unwrap().disk_left_bytes = bytes;
    };
    status_mut(&mut cluster.view, 1).used_memory = 100;
    leave(&mut cluster, 4, 200);
    cluster.duty(2, NodeDuty::Drained);
    let (_, begun) = cluster.until(2).unwrap();
    cluster.apply(begun).unwrap();
    leave(&mut cluster, 4, 70);
    assert_eq!(cluster.until(10), None, "no other node has room");
    leave(&mut cluster, 4, 100);
    leave(&mut cluster, 5, 200);
    assert_eq!(cluster.until(20), None, "the copy itself takes that much");
    leave(&mut cluster, 4, 70);
    let (_, dropped) = cluster.until(21).unwrap();
    assert_matches!(dropped, Command::DropReserve(_), "{dropped:?}");
}

#[test]
fn copies_come_and_go_by_order() {
    let mut cluster = cluster(2);
    topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 5;
    let (_, begun) = cluster.until(2).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(5);
    let (_, more) = cluster.until(3).unwrap();
    cluster.apply(more).unwrap();
    assert_eq!(cluster.replica(5).vote_from(), v1::VoteFrom::Nobody);
    let replicas = &mut topology_mut(&mut cluster.view).shards[0].replicas;
    replicas.retain(|replica| replica.node != 5);
    topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 2;
    let (_, fewer) = cluster.until(4).unwrap();
    cluster.apply(fewer).unwrap();
    let leaving: Vec<u64> = cluster.view.topology.shards[0]
        .replicas
        .iter()
        .filter(|r| r.role() == ReplicaRole::Leaving)
        .map(|r| r.node)
        .collect();
    assert_eq!(leaving, [2], "not the primary");
}

#[test]
fn of_too_many_copies_the_one_goes_whose_disk_is_short() {
    for (node, raft_id) in [(2, 12), (3, 13)] {
        let mut cluster = cluster(0);
        topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 2;
        cluster.view.nodes.get_mut(&NodeId(node)).unwrap().short_of_room = true;
        let Some((_, Command::GiveUpPlace(goes))) = cluster.until(2) else { panic!("none goes") };
        assert_eq!(goes.raft_id, raft_id);
    }
}

#[test]
fn of_two_replicas_that_differ_the_follower_is_rebuilt_before_one_is_removed() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().replicas = 1;
    topology.shards[0].replicas.pop();
    cluster.members(&[11, 12], &[]);
    cluster.duty(1, NodeDuty::Drained);
    for raft_id in [11, 12] {
        let (digest_index, digest) = (7, vec![raft_id as u8].into());
        let status =
            v1::ReplicaStatus { shard: SHARD, raft_id, digest_index, digest, ..Default::default() };
        cluster.view.audits.hear(&status);
    }
    assert_matches!(&cluster.changes()[..], [Command::RecordEvent(_), Command::GoOnAlone(_)]);
}

#[test]
fn a_leaver_stays_for_a_replica_that_is_loading_unless_its_own_disk_hangs() {
    let stays = |disk_hangs| {
        let mut cluster = cluster(0);
        let topology = topology_mut(&mut cluster.view);
        topology.spec.as_mut().unwrap().replicas = 2;
        topology.shards[0].replicas[2].set_role(ReplicaRole::Leaving);
        cluster.view.nodes.get_mut(&NodeId(2)).unwrap().replicas.clear();
        status_mut(&mut cluster.view, 3).disk_hangs = disk_hangs;
        matches!(cluster.changes()[..], [Command::ReturnPlace(_)])
    };
    assert_eq!([false, true].map(stays), [true, false]);
}

#[test]
fn of_too_many_copies_the_one_goes_that_was_outvoted() {
    for odd in [12, 13] {
        let mut cluster = cluster(0);
        topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 2;
        for raft_id in 11..=13 {
            let digest = vec![u8::from(raft_id == odd)].into();
            let status = v1::ReplicaStatus {
                shard: SHARD,
                raft_id,
                digest_index: 7,
                digest,
                ..Default::default()
            };
            cluster.view.audits.hear(&status);
        }
        assert_matches!(&cluster.changes()[..], [Command::RecordEvent(_)], "it is not rebuilt");
        let changes = cluster.changes();
        assert_matches!(&changes[..], [Command::GiveUpPlace(it)] if it.raft_id == odd,
            "{changes:?}"
        );
    }
}

#[test]
fn fewer_copies_leave_the_nodes_even() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().replicas = 2;
    let twin = v1::ShardInfo { id: 2, ..topology.shards[0].clone() };
    topology.shards.push(twin);
    for node in cluster.view.nodes.values_mut() {
        node.replicas.push(v1::ReplicaStatus { shard: 2, ..node.replicas[0].clone() });
    }
    let changes = cluster.changes();
    let [Command::GiveUpPlace(first), Command::GiveUpPlace(second)] = &changes[..] else {
        panic!("{changes:?}")
    };
    assert_ne!(first.raft_id, second.raft_id);
}

/// Otherwise the change would wait for that node for ever.
#[test]
fn a_heir_that_dies_before_it_votes_is_replaced() {
    let mut cluster = cluster(2);
    cluster.duty(3, NodeDuty::Drained);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(5);
    let (_, moved) = cluster.until(2).unwrap();
    cluster.apply(moved).unwrap();
    cluster.down(5);
    let (_, begun) = cluster.until(60).expect("another reserve");
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    let (_, moved) = cluster.until(200).unwrap();
    cluster.apply(moved).unwrap();
    let heir = cluster.replica(4);
    assert_eq!((heir.role(), heir.vote_from()), (ReplicaRole::Learner, v1::VoteFrom::Leaving));
    assert!(cluster.view.topology.shards[0].replicas.iter().all(|r| r.node != 5));
}

#[test]
fn a_voter_that_has_died_too_does_not_keep_it_from_being_replaced() {
    let mut cluster = cluster(3);
    cluster.duty(3, NodeDuty::Drained);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    let reserve = |cluster: &Cluster| cluster.view.topology.shards[0].replicas.last().unwrap().node;
    let heir = reserve(&cluster);
    cluster.catches_up(heir);
    let (_, moved) = cluster.until(2).unwrap();
    cluster.apply(moved).unwrap();
    cluster.down(heir);
    cluster.down(2);
    let (_, begun) = cluster.until(600).expect("another reserve");
    cluster.apply(begun).unwrap();
    cluster.catches_up(reserve(&cluster));
    let (_, moved) = cluster.until(1200).expect("it takes a place");
    cluster.apply(moved).unwrap();
    assert!(cluster.view.topology.shards[0].replicas.iter().all(|r| r.node != heir));
}

#[test]
fn a_learner_that_never_catches_up_leaves_with_its_node() {
    let mut cluster = cluster(2);
    topology_mut(&mut cluster.view).shards[0].replicas[2].role = ReplicaRole::Learner.into();
    cluster.members(&[11, 12], &[13]);
    cluster.catches_up(3);
    let stuck = status_mut(&mut cluster.view, 3);
    (stuck.applied_index, stuck.membership) = (0, None);
    [2, 3].into_iter().for_each(|node| cluster.duty(node, NodeDuty::Drained));
    let (_, begun) = cluster.until(5).expect("a reserve");
    cluster.apply(begun).unwrap();
    cluster.catches_up(cluster.view.topology.shards[0].replicas[3].node);
    let (_, moved) = cluster.until(10).expect("it takes a place");
    assert_matches!(moved, Command::TakePlace(TakePlace { old_raft_id: 13, .. }), "{moved:?}");
}

#[test]
fn a_copy_that_never_ends_is_not_waited_for_for_good() {
    let mut cluster = cluster(2);
    topology_mut(&mut cluster.view).shards[0].replicas[2].role = ReplicaRole::Learner.into();
    cluster.catches_up(3);
    status_mut(&mut cluster.view, 3).applied_index = 0;
    let mut learning = Learners::default();
    let is_free = [1, 600, 601].map(|second| {
        learning.update(Duration::from_secs(second), &cluster.view).begin(NodeId(1), NodeId(4))
    });
    assert_eq!(is_free, [false, false, true]);
}

/// The group would count a replica that its node deletes.
#[test]
fn a_heir_that_is_getting_its_vote_is_not_dropped() {
    let mut cluster = cluster(2);
    cluster.duty(3, NodeDuty::Drained);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(5);
    let (_, moved) = cluster.until(2).unwrap();
    cluster.apply(moved).unwrap();
    cluster.down(5);
    cluster.duty(5, NodeDuty::Drained);
    let (_, begun) = cluster.until(60).expect("another reserve");
    cluster.apply(begun).unwrap();
    cluster.members(&[11, 12, 13], &[14, 15]);
    cluster.catches_up(4);
    cluster.catches_up(5);
    assert_eq!(cluster.change(), (vec![], vec![14], vec![13]));
    assert_eq!(cluster.until(70), None);
    status_mut(&mut cluster.view, 5).applied_index = 0;
    let pending = v1::Membership { voters: vec![11, 12, 14], ..Default::default() };
    status_mut(&mut cluster.view, 1).pending_memberships.push(pending);
    assert_eq!(cluster.until(80), None);
    status_mut(&mut cluster.view, 1).pending_memberships.clear();
    assert_matches!(cluster.until(90), Some((_, Command::TakePlace(_))), "it was refused");
}

/// Node 4, the only spare, is lost when it has just been given the place of node 3, which is drained.
fn with_a_lost_heir() -> Cluster {
    let mut cluster = cluster(1);
    cluster.duty(3, NodeDuty::Drained);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    let (_, moved) = cluster.until(2).unwrap();
    cluster.apply(moved).unwrap();
    cluster.members(&[11, 12, 13], &[14]);
    cluster.down(4);
    cluster
}

#[test]
fn a_place_goes_back_when_the_only_spare_is_lost_before_it_votes() {
    let mut cluster = with_a_lost_heir();
    let (at, returned) = cluster.until(900).expect("the change does not stay open");
    assert_eq!(at, 3 + 120, "it may come back");
    cluster.apply(returned.clone()).unwrap();
    assert!(cluster.apply(returned).is_err(), "once");
    assert_eq!(cluster.replica(3).role(), ReplicaRole::Voter);
    assert_eq!(cluster.change(), (vec![], vec![], vec![14]));
    cluster.members(&[11, 12, 13], &[]);
    cluster.release(14);
    assert!(!is_changing(&cluster.view.topology.shards[0]));
    assert_eq!(cluster.until(2000), None);
    assert!(cluster.progress().contains("no spare node"), "{}", cluster.progress());
}

/// The order was on its way when the sentinels decided otherwise.
#[test]
fn a_group_that_gave_the_heir_its_vote_after_all_takes_it_back() {
    let mut cluster = with_a_lost_heir();
    let (_, returned) = cluster.until(900).unwrap();
    cluster.apply(returned).unwrap();
    cluster.members(&[11, 12, 14], &[]);
    assert_eq!(cluster.change(), (vec![13], vec![], vec![]));
    cluster.members(&[11, 12, 14], &[13]);
    assert_eq!(cluster.change(), (vec![], vec![13], vec![14]));
    cluster.members(&[11, 12, 13], &[]);
    cluster.release(14);
}

#[test]
fn a_leaver_that_missed_a_recovery_gets_its_place_back_if_its_node_may_have_a_copy() {
    let is_returned = |duty| {
        let mut cluster = with_a_lost_heir();
        let recovery = v1::ShardRecovery { left_out: vec![13], ..Default::default() };
        topology_mut(&mut cluster.view).shards[0].recovery = Some(recovery);
        cluster.duty(3, duty);
        matches!(cluster.until(900), Some((_, Command::ReturnPlace(_))))
    };
    assert_eq!([NodeDuty::Drained, NodeDuty::Serves].map(is_returned), [false, true]);
}

#[test]
fn a_place_stays_with_the_heir_unless_all_is_as_before_and_every_sentinel_understands() {
    let spoil: [fn(&mut Cluster); 4] = [
        |cluster| cluster.members(&[11, 12, 14], &[]),
        |cluster| cluster.members(&[11, 12, 13, 14], &[]),
        |cluster| {
            let members = status_mut(&mut cluster.view, 1).membership.as_mut().unwrap();
            members.voters_outgoing = vec![11, 12, 14];
        },
        |cluster| status_mut(&mut cluster.view, 3).held = true,
    ];
    for spoil in spoil {
        let mut cluster = with_a_lost_heir();
        spoil(&mut cluster);
        assert_eq!(cluster.until(900), None);
    }
}

#[test]
fn a_lost_folder_is_not_waited_for() {
    let mut cluster = cluster(1);
    cluster.down(3);
    let (_, begun) = cluster.until(60).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    // Its address has another node now.
    topology_mut(&mut cluster.view).nodes[2].heartbeat_addr.clear();
    let (_, moved) = cluster.until(61).unwrap();
    cluster.apply(moved).unwrap();
    let shard = &cluster.view.topology.shards[0];
    assert!(
        shard.replicas.iter().all(|replica| replica.node != 3),
        "nothing of it is left to vote"
    );
    assert_eq!(cluster.replica(4).vote_from(), v1::VoteFrom::Lost);
}

#[test]
fn two_of_five_copies_that_are_away_can_be_given_up() {
    [false, true].into_iter().for_each(two_of_five_go);
}

fn two_of_five_go(removed: bool) {
    let mut cluster = cluster(2);
    for node in [4, 5] {
        let role = ReplicaRole::Voter.into();
        let replica = v1::ReplicaInfo { raft_id: 10 + node, node, role, ..Default::default() };
        let topology = topology_mut(&mut cluster.view);
        topology.shards[0].replicas.push(replica);
        if removed {
            topology.nodes[node as usize - 1].heartbeat_addr.clear();
        }
        cluster.down(node);
    }
    let (_, fewer) = cluster.until(5).expect("one goes");
    assert_matches!(&fewer, Command::GiveUpPlace(place) if place.raft_id == 14, "{fewer:?}");
}

#[test]
fn a_copy_that_fails_while_a_third_one_leaves_goes_instead() {
    let failures: [fn(&mut Cluster); 4] = [
        |cluster| status_mut(&mut cluster.view, 2).disk_hangs = true,
        |cluster| status_mut(&mut cluster.view, 2).held = true,
        |cluster| cluster.down(2),
        |cluster| {
            let recovery = v1::ShardRecovery { left_out: vec![12], ..Default::default() };
            topology_mut(&mut cluster.view).shards[0].recovery = Some(recovery);
        },
    ];
    for fail in failures {
        let mut cluster = cluster(0);
        let topology = topology_mut(&mut cluster.view);
        topology.spec.as_mut().unwrap().replicas = 2;
        topology.shards[0].replicas[2].role = ReplicaRole::Leaving.into();
        assert_eq!(cluster.until(10), None);
        fail(&mut cluster);
        let (_, kept) = cluster.until(900).unwrap();
        cluster.apply(kept).unwrap();
        assert_eq!(cluster.change(), (vec![], vec![], vec![12]));
        cluster.members(&[11, 13], &[]);
        cluster.release(12);
    }
}

#[test]
fn copies_that_are_to_be_made_on_removed_nodes_can_be_given_up() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    for at in 1..3 {
        topology.shards[0].replicas[at].role = ReplicaRole::Learner.into();
        topology.nodes[at].heartbeat_addr.clear();
    }
    cluster.members(&[11], &[12]);
    assert_eq!(cluster.until(5), None);
    topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 1;
    cluster.members(&[11, 10], &[]);
    assert_eq!(cluster.until(10), None, "it still has the vote of one that was given up");
    cluster.members(&[11], &[12]);
    while let Some((_, change)) = cluster.until(20) {
        cluster.apply(change).unwrap();
    }
    assert_eq!(cluster.view.topology.shards[0].replicas.len(), 1);
}

#[test]
fn a_copy_that_hears_no_primary_or_whose_disk_hangs_is_not_waited_for_long() {
    let hindrances: [fn(&mut v1::ReplicaStatus); 3] = [
        |status| status.leader_raft_id = 0,
        |status| status.disk_hangs = true,
        // It has not opened.
        |status| status.raft_id = 0,
    ];
    for hinder in hindrances {
        let mut cluster = cluster(2);
        topology_mut(&mut cluster.view).shards[0].replicas[2].role = ReplicaRole::Learner.into();
        cluster.members(&[11, 12], &[13]);
        cluster.catches_up(3);
        status_mut(&mut cluster.view, 3).applied_index = 0;
        hinder(status_mut(&mut cluster.view, 3));
        let mut learning = Learners::default();
        let is_free = [1, 30, 31].map(|second| {
            learning.update(Duration::from_secs(second), &cluster.view).begin(NodeId(1), NodeId(4))
        });
        assert_eq!(is_free, [false, false, true]);
    }
}

#[test]
fn a_spare_that_the_primary_does_not_reach_makes_way_for_another() {
    let unreached = |spares: u64| {
        let mut cluster = cluster(spares);
        cluster.duty(3, NodeDuty::Drained);
        let (_, begun) = cluster.until(1).unwrap();
        cluster.apply(begun).unwrap();
        cluster.members(&[11, 12, 13], &[14]);
        cluster.catches_up(3 + spares);
        let status = status_mut(&mut cluster.view, 3 + spares);
        (status.leader_raft_id, status.last_index, status.applied_index) = (0, 0, 0);
        cluster
    };
    assert_eq!(unreached(1).until(900), None, "there is no other");
    let mut cluster = unreached(2);
    let (at, dropped) = cluster.until(900).expect("it goes");
    assert!(at == 32 && matches!(dropped, Command::DropReserve(_)), "{at} {dropped:?}");
    cluster.apply(dropped).unwrap();
    let (_, begun) = cluster.until(33).expect("another reserve");
    assert_matches!(&begun, Command::AddReserve(add) if add.node == 4, "{begun:?}");
}

#[test]
fn so_does_one_that_never_opens_but_not_one_that_loads_after_a_restart() {
    let is_dropped = |was_open: bool| {
        let mut cluster = cluster(2);
        cluster.duty(3, NodeDuty::Drained);
        let (_, begun) = cluster.until(1).unwrap();
        cluster.apply(begun).unwrap();
        cluster.members(&[11, 12, 13], &[14]);
        cluster.catches_up(5);
        status_mut(&mut cluster.view, 5).applied_index = 0;
        if was_open {
            assert_eq!(cluster.until(5), None);
        }
        status_mut(&mut cluster.view, 5).raft_id = 0;
        matches!(cluster.until(100), Some((_, Command::DropReserve(_))))
    };
    assert_eq!([false, true].map(is_dropped), [true, false]);
}
