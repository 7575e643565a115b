//! Leases and ticks, on the deterministic cluster.

#![allow(clippy::unwrap_used)]

use crate::cluster::{converge, ms, others};
use holdfast_consensus::testing::{Cluster, World};
use holdfast_proto::ids::Term;

#[test]
fn a_single_replica_leads_at_once_and_has_a_lease() {
    let mut cluster = Cluster::new(1, World::calm(1));
    let started = cluster.now;
    let leader = cluster.elect();
    assert!(cluster.now - started < ms(200));
    cluster.propose(leader, "value").unwrap();
    cluster.run(ms(300));
    assert!(cluster.has_lease(leader));
    let token = cluster.read(leader);
    assert!(cluster.reads[&token].is_some());
    cluster.kill(leader);
    cluster.start(leader).unwrap();
    cluster.elect();
    assert_eq!(cluster.machines[&leader].state.len(), 1);
}

#[test]
fn a_lease_that_nobody_wants_ends_and_comes_back_with_the_next_read() {
    let mut cluster = Cluster::new(3, World::calm(5));
    let leader = cluster.elect();
    cluster.run(ms(300));
    assert!(cluster.has_lease(leader));
    cluster.with(leader, |r, _| r.want_lease(false));
    cluster.run(ms(1000));
    assert!(!cluster.has_lease(leader));
    assert_eq!(cluster.leader(), Some(leader), "heartbeats go on");
    let token = cluster.read(leader);
    cluster.run(ms(50));
    assert!(cluster.reads[&token].is_some());
    assert!(cluster.has_lease(leader), "the read's round is one like any other");
    cluster.with(leader, |r, _| r.want_lease(true));
    cluster.run(ms(1000));
    assert!(cluster.has_lease(leader));
}

#[test]
fn of_a_leader_that_is_gone_only_the_lease_is_waited_for() {
    let tune = |cfg: &mut holdfast_consensus::ReplicaConfig| cfg.lease_min = ms(40);
    let mut cluster = Cluster::new(3, World { tune, ..World::calm(3) });
    let leader = cluster.elect();
    cluster.run(ms(500));
    cluster.read(leader);
    cluster.run(ms(10));
    let (term, follower) = (Term(cluster.status(leader).term), others(&cluster, leader)[0]);
    cluster.isolate(leader, true);
    assert!(cluster.has_lease(leader));
    let forgets = |cluster: &mut Cluster| {
        cluster.with(follower, |r, now| {
            r.leader_is_gone(term, leader);
            r.forget_leader(now, term, leader).is_ok()
        })
    };
    let waited_ms = (0..100).find(|_| {
        cluster.run(ms(1));
        forgets(&mut cluster)
    });
    assert!(waited_ms.is_some() && !cluster.has_lease(leader), "{waited_ms:?}");
}

#[test]
fn a_paused_leader_wakes_without_a_lease() {
    let mut cluster = Cluster::new(3, World::calm(8));
    let old = cluster.elect();
    cluster.run(ms(500));
    assert!(cluster.has_lease(old));
    cluster.pause(old);
    let done =
        cluster.run_until(ms(5000), |c| c.leader().is_some_and(|id| c.machines[&id].serving));
    assert!(done);
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    cluster.propose(new, "value").unwrap();
    cluster.run(ms(100));
    // It has not processed anything yet and believes to lead.
    assert!(!cluster.has_lease(old));
    cluster.resume(old);
    let token = cluster.read(old);
    cluster.run(ms(100));
    assert_eq!(cluster.reads[&token], None);
    converge(&mut cluster);
}

#[test]
fn a_rest_ends_with_a_write_and_long_before_an_election() {
    let mut cluster = Cluster::new(3, World::calm(4));
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    let rest = |cluster: &mut Cluster| {
        [leader, follower].map(|id| cluster.with(id, |r, _| r.is_at_rest()))
    };
    cluster.run(ms(1000));
    assert_eq!(rest(&mut cluster), [true, true]);
    cluster.propose(leader, "value").unwrap();
    cluster.run(ms(30));
    assert_eq!(rest(&mut cluster), [false, false]);
    cluster.run(ms(1000));
    cluster.isolate(follower, true);
    cluster.with(follower, |r, now| (0..100).for_each(|_| r.make_up_tick(now)));
    assert_eq!(rest(&mut cluster), [true, false]);
    assert_eq!(cluster.with(follower, |r, _| r.role().leader), leader);
}

#[test]
fn a_campaign_is_not_begun_anew_while_slow_disks_store_its_votes() {
    let mut cluster = Cluster::new(3, World::calm(21));
    let leader = cluster.elect();
    converge(&mut cluster);
    let candidate = others(&cluster, leader)[0];
    let term = cluster.status(leader).term;
    cluster.world.write = (ms(600), ms(600));
    cluster.kill(leader);
    // As a sentinel orders it that knows nothing of the disks.
    let has_won = (0..40).any(|_| {
        let _ = cluster.with(candidate, |replica, now| replica.campaign(now));
        cluster.run(ms(300));
        cluster.leader().is_some()
    });
    assert!(has_won);
    assert_eq!(cluster.status(candidate).term, term + 1, "at the first try");
}
