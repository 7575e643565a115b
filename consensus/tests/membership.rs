//! Changes of a group's members, on the deterministic cluster.

#![allow(clippy::unwrap_used, clippy::field_reassign_with_default)]

use crate::cluster::{converge, ms, others};
use holdfast_consensus::testing::{Cluster, World};
use holdfast_consensus::{ChangeError, MembershipChange, Outputs};
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use raft::eraftpb::MessageType;
use std::time::Duration;

pub(crate) fn change(
    cluster: &mut Cluster,
    leader: RaftId,
    change: MembershipChange,
) -> Result<(Term, LogIndex), ChangeError> {
    cluster.with(leader, |r, now| r.change_membership(now, &change))
}

#[test]
fn a_replica_is_replaced_through_learner_snapshot_and_joint_state() {
    let mut cluster = Cluster::new(3, World::calm(13));
    let leader = cluster.elect();
    for n in 0..30u64 {
        cluster.propose(leader, format!("value {n}")).unwrap();
        cluster.run(ms(2));
    }
    let dead = others(&cluster, leader)[0];
    cluster.kill(dead);
    cluster.machines.remove(&dead);
    let new = RaftId(4);
    cluster.add(new, Vec::new());
    let add = MembershipChange { add_learners: vec![new], ..Default::default() };
    change(&mut cluster, leader, add.clone()).unwrap();
    assert_eq!(change(&mut cluster, leader, add), Err(ChangeError::Pending), "one at a time");
    let done = cluster.run_until(Duration::from_secs(10), |c| c.machines[&new].state.len() == 30);
    assert!(done, "the learner catches up");
    let swap = MembershipChange { add_voters: vec![new], remove: vec![dead], ..Default::default() };
    change(&mut cluster, leader, swap).unwrap();
    let done = cluster.run_until(Duration::from_secs(10), |c| {
        let membership = c.status(new).membership.unwrap();
        let mut voters = membership.voters.clone();
        voters.sort_unstable();
        voters.len() == 3 && voters.contains(&4) && membership.voters_outgoing.is_empty()
    });
    assert!(done, "the joint state is left");
    converge(&mut cluster);
    // The new voter's vote counts.
    let third = others(&cluster, leader).into_iter().find(|id| *id != new).unwrap();
    cluster.kill(leader);
    let leader = cluster.elect();
    assert!([third, new].contains(&leader));
    assert_eq!(cluster.machines[&leader].state.len(), 30);
}

#[test]
fn what_is_committed_is_on_both_who_have_just_become_the_voters() {
    let mut cluster = Cluster::new(1, World::calm(14));
    let (leader, other) = (cluster.elect(), RaftId(2));
    cluster.add(other, Vec::new());
    let add = MembershipChange { add_learners: vec![other], ..Default::default() };
    change(&mut cluster, leader, add).unwrap();
    cluster.run(Duration::from_secs(2));
    cluster.world.write = (ms(50), ms(50));
    let vote = MembershipChange { add_voters: vec![other], ..Default::default() };
    let (_, index) = change(&mut cluster, leader, vote).unwrap();
    assert!(cluster.run_until(ms(200), |c| c.status(leader).commit_index == index.0));
    // It takes effect when its commit is synced. The log writer does that together with what comes next.
    let committed = cluster.with(leader, |replica, now| {
        let (_, mut out) = (replica.propose(now, "value".into()), Outputs::default());
        replica.ready(now, &mut out);
        out.writes.last().inspect(|write| replica.persisted(now, write.number));
        replica.status().commit_index
    });
    assert_eq!(committed, index.0, "the other one has heard of no more");
    cluster.run(ms(200));
    cluster.propose(leader, "value").unwrap();
}

#[test]
fn a_change_that_is_not_committed_is_told_until_it_is_overwritten() {
    let mut cluster = Cluster::new(3, World::calm(14));
    let leader = cluster.elect();
    cluster.run(ms(200));
    cluster.isolate(leader, true);
    let remove = vec![others(&cluster, leader)[0]];
    change(&mut cluster, leader, MembershipChange { remove, ..Default::default() }).unwrap();
    let sizes = |cluster: &Cluster| -> Vec<usize> {
        cluster.status(leader).pending_memberships.iter().map(|next| next.voters.len()).collect()
    };
    cluster.run(ms(200));
    assert_eq!(sizes(&cluster), [2]);
    cluster.kill(leader);
    cluster.elect();
    cluster.start(leader).unwrap();
    cluster.run(ms(200));
    assert_eq!(sizes(&cluster), [2], "after a restart");
    cluster.isolate(leader, false);
    converge(&mut cluster);
    assert!(sizes(&cluster).is_empty());
}

#[test]
fn the_leader_cannot_be_removed() {
    let mut cluster = Cluster::new(3, World::calm(14));
    let leader = cluster.elect();
    cluster.run(ms(200));
    let remove = MembershipChange { remove: vec![leader], ..Default::default() };
    assert_eq!(change(&mut cluster, leader, remove), Err(ChangeError::RemovesLeader));
}

/// Found by the random runs: a hand-over that overtakes the removal of its target.
#[test]
fn a_leader_that_finds_itself_removed_steps_down() {
    let mut cluster = Cluster::new(3, World::calm(17));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let target = others(&cluster, leader)[0];
    let remove = MembershipChange { remove: vec![target], ..Default::default() };
    change(&mut cluster, leader, remove).unwrap();
    // It gets the entry and wins, then learns that the entry is committed.
    cluster.filter = Some(|m| m.kind == MessageType::MsgAppendResponse as u32 && m.index > 2);
    cluster.run(ms(4));
    cluster.kill(leader);
    cluster.filter = None;
    cluster.run(ms(400));
    let term = Term(cluster.status(target).term);
    for id in others(&cluster, leader) {
        let _ = cluster.with(id, |r, now| r.forget_leader(now, term, leader));
    }
    cluster.with(target, |r, now| r.campaign(now)).unwrap();
    cluster.run(ms(500));
    cluster.start(leader).unwrap();
    let done = cluster.run_until(Duration::from_secs(10), |c| {
        c.leader().is_some_and(|id| id != target && c.machines[&id].serving)
    });
    assert!(done);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "value").unwrap();
}

#[test]
fn a_joint_state_is_left_even_if_the_leader_changes_in_it() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, World::calm(100 + seed));
        let leader = cluster.elect();
        cluster.run(ms(200));
        for id in [4, 5] {
            cluster.add(RaftId(id), Vec::new());
        }
        let both =
            MembershipChange { add_voters: vec![RaftId(4), RaftId(5)], ..Default::default() };
        change(&mut cluster, leader, both).unwrap();
        cluster.run(Duration::from_micros(500 * seed));
        cluster.kill(leader);
        cluster.run(Duration::from_secs(5));
        cluster.start(leader).unwrap();
        let done = cluster.run_until(Duration::from_secs(30), |c| {
            c.running().into_iter().all(|id| {
                let membership = c.status(id).membership.unwrap_or_default();
                membership.voters_outgoing.is_empty()
            })
        });
        assert!(done, "seed {seed}");
        cluster.elect();
    }
}

/// Only one election timeout in twenty has shown it.
#[test]
fn a_learner_votes_when_its_leader_is_gone() {
    for seed in 0..80 {
        let mut cluster = Cluster::new(1, World::calm(seed));
        let (leader, other) = (cluster.elect(), RaftId(2));
        cluster.add(other, Vec::new());
        let add = MembershipChange { add_learners: vec![other], ..Default::default() };
        change(&mut cluster, leader, add).unwrap();
        cluster.run(Duration::from_secs(2));
        // It does not hear that it has become a voter.
        cluster.isolate(other, true);
        let vote = MembershipChange { add_voters: vec![other], ..Default::default() };
        change(&mut cluster, leader, vote).unwrap();
        cluster.run(ms(200));
        cluster.kill(leader);
        cluster.start(leader).unwrap();
        cluster.isolate(other, false);
        assert!(cluster.run_until(Duration::from_secs(20), |it| it.leader().is_some()), "{seed}");
    }
}
