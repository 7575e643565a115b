//! Scenarios on the deterministic cluster.

#![allow(clippy::unwrap_used, clippy::field_reassign_with_default)]

use std::time::Duration;

use crate::membership::change;
use holdfast_consensus::testing::{Cluster, SHARD, World};
use holdfast_consensus::{
    CampaignError, ForgetError, LogStore, MembershipChange, OpenError, Outputs, ProposeError,
    Recovery, Replica, ReplicaConfig, Role, StepError, TransferError,
};
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use raft::eraftpb::MessageType;

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn others(cluster: &Cluster, id: RaftId) -> Vec<RaftId> {
    cluster.running().into_iter().filter(|o| *o != id).collect()
}

pub(crate) fn converge(cluster: &mut Cluster) {
    let done = cluster.run_until(Duration::from_secs(60), |cluster| cluster.converged());
    assert!(done, "no convergence");
    cluster.check_logs();
}

#[test]
fn a_group_elects_one_leader_and_replicates() {
    for count in [2, 3, 5] {
        let mut cluster = Cluster::new(count, World::calm(count));
        let leader = cluster.elect();
        for n in 0..100u64 {
            cluster.propose(leader, format!("value {n}")).unwrap();
            if n % 7 == 0 {
                cluster.run(ms(3));
            }
        }
        cluster.run(ms(200));
        converge(&mut cluster);
        assert_eq!(cluster.machines[&leader].state.len(), 100);
        assert_eq!(cluster.oracle.elections(), 1);
    }
}

#[test]
fn followers_refuse_proposals_and_never_forward_them() {
    let mut cluster = Cluster::new(3, World::calm(2));
    let leader = cluster.elect();
    cluster.run(ms(200));
    let term = Term(cluster.status(leader).term);
    for follower in others(&cluster, leader) {
        assert_eq!(
            cluster.propose(follower, "value"),
            Err(ProposeError::NotLeader { term, leader })
        );
        let token = cluster.read(follower);
        assert_eq!(cluster.reads[&token], None);
    }
}

#[test]
fn forget_leader_then_campaign_elects_at_once_and_plain_campaign_does_not() {
    let mut cluster = Cluster::new(3, World::calm(3));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let term = Term(cluster.status(leader).term);
    let [a, b] = others(&cluster, leader)[..] else { panic!("two followers") };
    cluster.kill(leader);
    // Beyond the lease, far below the election timeout.
    cluster.run(ms(400));
    cluster.with(a, |r, now| r.campaign(now)).unwrap();
    cluster.run(ms(50));
    assert_eq!(cluster.leader(), None, "the voter still remembers a leader");

    for id in [a, b] {
        let forgot = cluster.with(id, |r, now| r.forget_leader(now, term, leader));
        assert_eq!(forgot, Ok(()));
    }
    cluster.with(a, |r, now| r.campaign(now)).unwrap();
    cluster.run(ms(15));
    assert_eq!(cluster.leader(), Some(a));
    cluster.run(ms(15));
    assert!(cluster.machines[&a].serving);
}

#[test]
fn the_veto_holds_while_the_leader_lives() {
    let mut cluster = Cluster::new(3, World::calm(4));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let term = Term(cluster.status(leader).term);
    for follower in others(&cluster, leader) {
        let forgot = cluster.with(follower, |r, now| r.forget_leader(now, term, leader));
        assert!(matches!(forgot, Err(ForgetError::Veto { .. })));
        let campaigned = cluster.with(follower, |r, now| r.campaign(now));
        assert!(matches!(campaigned, Err(CampaignError::Veto { .. })));
        let other_term =
            cluster.with(follower, |r, now| r.forget_leader(now, Term(term.0 + 1), leader));
        assert!(matches!(other_term, Err(ForgetError::Mismatch { .. })));
    }
    assert_eq!(
        cluster.with(leader, |r, now| r.forget_leader(now, term, leader)),
        Err(ForgetError::Leading)
    );
    cluster.run(ms(500));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.oracle.elections(), 1);
}

#[test]
fn votes_are_refused_after_a_start() {
    let mut cluster = Cluster::new(3, World::calm(5));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let term = Term(cluster.status(leader).term);
    let [a, b] = others(&cluster, leader)[..] else { panic!("two followers") };
    cluster.kill(b);
    cluster.kill(leader);
    cluster.run(ms(300));
    cluster.start(b).unwrap();
    cluster.with(a, |r, now| r.forget_leader(now, term, leader)).unwrap();
    cluster.with(a, |r, now| r.campaign(now)).unwrap();
    cluster.run(ms(100));
    assert_eq!(cluster.leader(), None, "b may have confirmed a lease");
    cluster.run(ms(200));
    cluster.with(a, |r, now| r.campaign(now)).unwrap();
    cluster.run(ms(50));
    assert_eq!(cluster.leader(), Some(a));
}

/// etcd's TestReadOnlyDuplicateRequest: with a context used twice, a delayed answer to the first
/// use confirms the second. Ours are never used twice, so the old answer confirms nothing.
#[test]
fn a_delayed_heartbeat_answer_confirms_no_later_read() {
    let mut cluster = Cluster::new(3, World::calm(6));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let token = cluster.read(leader);
    cluster.run(ms(20));
    assert!(cluster.reads[&token].is_some());

    // From now on the leader hears nothing new; old answers are replayed to it.
    let term = cluster.status(leader).term;
    cluster.isolate(leader, true);
    let token = cluster.read(leader);
    for from in others(&cluster, leader) {
        for counter in 0..100u64 {
            let mut context = Vec::new();
            for part in [term, counter, leader.0] {
                context.extend_from_slice(&part.to_be_bytes());
            }
            let used = counter < 2;
            if !used {
                break;
            }
            let answer = v1::RaftMessage {
                kind: MessageType::MsgHeartbeatResponse as u32,
                from: from.0,
                to: leader.0,
                term,
                context: context.into(),
                ..Default::default()
            };
            cluster.with(leader, |r, now| r.step(now, answer)).unwrap();
        }
    }
    assert!(!cluster.reads.contains_key(&token));
    // The quorum check ends its leadership, and the read with it.
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.reads[&token], None);
}

#[test]
fn read_requests_from_the_network_are_dropped() {
    let mut cluster = Cluster::new(3, World::calm(7));
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    let term = cluster.status(leader).term;
    for kind in [
        MessageType::MsgReadIndex,
        MessageType::MsgPropose,
        MessageType::MsgTransferLeader,
        MessageType::MsgHup,
        MessageType::MsgReadIndexResp,
    ] {
        let message = v1::RaftMessage {
            kind: kind as u32,
            from: follower.0,
            to: leader.0,
            term,
            ..Default::default()
        };
        assert!(matches!(
            cluster.with(leader, |r, now| r.step(now, message)),
            Err(StepError::Invalid(_))
        ));
    }
}

#[test]
fn hand_over_is_quick_and_gives_the_lease_up() {
    let mut cluster = Cluster::new(3, World::calm(9));
    let old = cluster.elect();
    cluster.run(ms(500));
    let target = others(&cluster, old)[0];
    for n in 0..20u64 {
        cluster.propose(old, format!("value {n}")).unwrap();
    }
    cluster.with(old, |r, now| r.transfer_leader(now, target)).unwrap();
    assert!(!cluster.has_lease(old));
    assert_eq!(cluster.propose(old, "late"), Err(ProposeError::Transferring { to: target }));
    cluster.run(ms(30));
    assert_eq!(cluster.leader(), Some(target));
    converge(&mut cluster);
    assert_eq!(cluster.machines[&target].state.len(), 20);
}

#[test]
fn hand_over_is_quick_under_load() {
    for seed in 0..100 {
        let mut world = World::calm(seed);
        world.write = (ms(1), ms(4));
        world.checkpoints = 20;
        let mut cluster = Cluster::new(3, world);
        let old = cluster.elect();
        for n in 0..100u64 {
            cluster.propose(old, format!("value {n}")).unwrap();
            cluster.run(ms(3));
        }
        let target = others(&cluster, old)[seed as usize % 2];
        cluster.with(old, |r, now| r.transfer_leader(now, target)).unwrap();
        let done = cluster.run_until(ms(120), |c| c.machines[&target].serving);
        assert!(done, "seed {seed}");
    }
}

/// The leader begins a hand-over whose order to take over is held up. Returns that order.
fn held_up_order(cluster: &mut Cluster, leader: RaftId, target: RaftId) -> v1::RaftMessage {
    let mut out = Outputs::default();
    cluster.with(leader, |r, now| {
        r.transfer_leader(now, target).unwrap();
        r.ready(now, &mut out);
    });
    assert!(!cluster.has_lease(leader));
    let is_order = |m: &v1::RaftMessage| m.kind == MessageType::MsgTimeoutNow as u32;
    out.messages.into_iter().find(is_order).unwrap()
}

#[test]
fn the_lease_is_back_after_a_failed_hand_over_and_its_late_order_makes_no_leader() {
    for target_is_cut_off in [false, true] {
        let mut cluster = Cluster::new(3, World::calm(10));
        let leader = cluster.elect();
        cluster.run(ms(500));
        let (target, term) = (others(&cluster, leader)[0], cluster.status(leader).term);
        cluster.isolate(target, target_is_cut_off);
        let order = held_up_order(&mut cluster, leader, target);
        cluster.run(ms(900));
        assert!(cluster.has_lease(leader), "though nobody writes");
        assert_eq!(cluster.status(leader).term, term);
        cluster.isolate(target, false);
        cluster.with(target, |r, now| r.step(now, order)).unwrap();
        // Without the later entry it campaigns, in vain.
        assert_eq!(cluster.status(target).term > term, target_is_cut_off);
        assert!(!cluster.run_until(ms(200), |c| c.status(target).role() == v1::RaftRole::Leader));
        cluster.elect();
        converge(&mut cluster);
    }
}

#[test]
fn a_failed_hand_over_does_not_take_the_index_that_is_kept() {
    for keeps in [true, false] {
        let mut cluster = Cluster::new(3, World::calm(10));
        let leader = cluster.elect();
        cluster.run(ms(500));
        let index = cluster.with(leader, |r, _| r.next_index()).unwrap();
        cluster.with(leader, |r, _| r.keep_next_index(keeps));
        let target = others(&cluster, leader)[0];
        held_up_order(&mut cluster, leader, target);
        cluster.run(ms(900));
        let next = cluster.with(leader, |r, _| r.next_index()).unwrap();
        assert_eq!(next == index, keeps);
    }
}

#[test]
fn only_a_voter_is_handed_over_to() {
    let mut cluster = Cluster::new(3, World::calm(10));
    let leader = cluster.elect();
    cluster.run(ms(500));
    let missing = cluster.with(leader, |r, now| r.transfer_leader(now, RaftId(9)));
    assert_eq!(missing, Err(TransferError::NotVoter(RaftId(9))));
}

#[test]
fn a_stalled_disk_makes_the_leader_hand_over() {
    let mut cluster = Cluster::new(3, World::calm(11));
    let old = cluster.elect();
    cluster.run(ms(500));
    cluster.world.write = (Duration::from_secs(30), Duration::from_secs(30));
    cluster.propose(old, "stalls here").unwrap();
    cluster.world.write = (ms(1), ms(1));
    cluster.run(ms(1600));
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    assert!(cluster.machines[&new].serving);
}

#[test]
fn a_leader_whose_disk_hangs_in_a_change_steps_down() {
    let mut cluster = Cluster::new(3, World::calm(11));
    let old = cluster.elect();
    cluster.run(ms(500));
    cluster.world.write = (Duration::from_secs(60), Duration::from_secs(60));
    let add = MembershipChange { add_learners: vec![RaftId(4)], ..Default::default() };
    change(&mut cluster, old, add).unwrap();
    cluster.world.write = (ms(1), ms(1));
    cluster.add(RaftId(4), Vec::new());
    cluster.run(Duration::from_secs(10));
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    assert!(cluster.machines[&new].serving);
}

#[test]
fn a_disk_that_writes_a_huge_value_is_not_stalled() {
    let mut cluster = Cluster::new(3, World::calm(11));
    let leader = cluster.elect();
    cluster.run(ms(500));
    cluster.world.write = (ms(3000), ms(3000));
    cluster.propose(leader, vec![0; 256 << 20]).unwrap();
    cluster.world.write = (ms(1), ms(1));
    cluster.run(ms(4000));
    assert_eq!(cluster.leader(), Some(leader));
    assert!(cluster.machines[&leader].serving);
}

#[test]
fn a_lost_synced_tail_is_amnesia() {
    let mut cluster = Cluster::new(3, World { sync_always: false, ..World::calm(12) });
    let leader = cluster.elect();
    // Let the elections' own syncs pass, then acknowledge unsynced entries.
    cluster.run(ms(1100));
    for n in 0..50u64 {
        cluster.propose(leader, format!("value {n}")).unwrap();
    }
    cluster.run(ms(100));
    let victim = others(&cluster, leader)[0];
    assert!(cluster.machines[&victim].store.unsynced() > 0);
    // The side record would keep it from running. Were it run all the same, the leader's commit
    // index would show what it lost.
    cluster.kill(victim);
    cluster.machines[&victim].store.crash(0);
    cluster.start(victim).unwrap();
    cluster.run(ms(500));
    assert!(cluster.machines[&victim].amnesiac);
    assert!(cluster.machines[&victim].replica.is_none());
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn a_vote_survives_power_loss_in_every_mode() {
    use holdfast_consensus::LogStore;
    let mut cluster = Cluster::new(3, World { sync_always: false, ..World::calm(18) });
    let leader = cluster.elect();
    let term = Term(cluster.status(leader).term);
    let mut votes = 0;
    for id in cluster.running() {
        let mut store = cluster.machines[&id].store.clone();
        store.crash(0);
        let stored = store.load(SHARD).unwrap().unwrap();
        if stored.hard_state.term == term && stored.hard_state.vote == leader {
            votes += 1;
        }
    }
    assert!(votes >= 2, "a majority remembers");
}

#[test]
fn a_log_shorter_than_its_commit_index_is_not_opened() {
    use holdfast_consensus::log::LogStore;
    use holdfast_consensus::log::memory::MemoryStore;
    use holdfast_consensus::{Replica, ReplicaConfig, StoredState};
    let voters = [RaftId(1), RaftId(2)];
    let mut stored = StoredState::founding(RaftId(1), &voters);
    stored.hard_state.commit = LogIndex(5);
    let cfg = ReplicaConfig::new(SHARD, RaftId(1), ms(0), 1);
    let reader = MemoryStore::new().reader();
    let opened = Replica::new(cfg, Some(stored), reader);
    assert!(matches!(opened, Err(OpenError::Amnesia(_))));
}

/// It has just been offered a checkpoint.
fn follower_behind_the_log() -> (Cluster, RaftId) {
    follower_behind_the_log_with(|_| {})
}

fn follower_behind_the_log_with(change: fn(&mut World)) -> (Cluster, RaftId) {
    let mut world = World::calm(15);
    change(&mut world);
    world.tune = |cfg| {
        cfg.log_tail_bytes = 1000;
        cfg.cache_bytes = 1000;
    };
    let mut cluster = Cluster::new(3, world);
    let leader = cluster.elect();
    cluster.run(ms(200));
    let behind = others(&cluster, leader)[0];
    cluster.isolate(behind, true);
    // The marks by which the tail is measured are 256 KiB apart.
    for _ in 0..30u64 {
        cluster.propose(leader, vec![7; 100_000]).unwrap();
        cluster.run(ms(100));
    }
    // It counts as live until the next check of the quorum.
    cluster.run(Duration::from_secs(3));
    cluster.checkpoint(leader);
    cluster.run(ms(200));
    let first = *cluster.machines[&leader].store.entries(SHARD).keys().next().unwrap_or(&u64::MAX);
    assert!(first > 20, "the log was cut: {first}");
    cluster.isolate(behind, false);
    let commit = cluster.status(leader).commit_index;
    let lags = |cluster: &mut Cluster| !cluster.status(behind).is_up_to_date(commit);
    assert!(cluster.run_until(ms(5000), lags), "however few entries it lacks");
    (cluster, behind)
}

#[test]
fn the_offer_of_a_new_leader_is_taken_when_the_pull_from_the_former_one_fails() {
    let (mut cluster, behind) =
        follower_behind_the_log_with(|world| world.pull = (ms(3900), ms(4000)));
    let former = cluster.leader().unwrap();
    let next = others(&cluster, former).into_iter().find(|id| *id != behind).unwrap();
    cluster.checkpoint(next);
    cluster.kill(former);
    cluster.world.pull = (ms(0), ms(200));
    // The offer would be repeated after 10 s.
    assert!(cluster.run_until(ms(6000), |cluster| cluster.converged()));
}

#[test]
fn a_checkpoint_from_before_a_recovery_is_not_waited_for() {
    let (mut cluster, behind) = follower_behind_the_log();
    let recovery = Recovery { number: 1, ..Recovery::default() };
    cluster.with(behind, |replica, now| replica.recover(now, recovery));
    assert!(!cluster.status(behind).needs_checkpoint);
}

#[test]
fn a_follower_behind_the_log_gets_a_snapshot() {
    let (mut cluster, behind) = follower_behind_the_log();
    converge(&mut cluster);
    assert!(!cluster.status(behind).needs_checkpoint);
    assert_eq!(cluster.machines[&behind].state.len(), 30);
    // And it restarts from it.
    cluster.kill(behind);
    cluster.start(behind).unwrap();
    converge(&mut cluster);
    assert_eq!(cluster.machines[&behind].state.len(), 30);
}

/// It does not know the founders, and without it the leader commits nothing that a checkpoint could hold.
#[test]
fn a_founder_that_comes_late_gets_the_empty_state() {
    let mut cluster = Cluster::new(0, World::calm(16));
    let (first, late) = (RaftId(1), RaftId(2));
    cluster.add(first, vec![first, late, RaftId(3)]);
    cluster.add(late, Vec::new());
    assert_eq!(cluster.elect(), first);
    cluster.propose(first, "value").unwrap();
    converge(&mut cluster);
    cluster.kill(late);
    cluster.start(late).unwrap();
    converge(&mut cluster);
    assert_eq!(cluster.machines[&late].state.len(), 1);
}

#[test]
fn the_log_waits_for_its_archive_but_not_for_ever() {
    let mut world = World::calm(16);
    world.tune = |cfg| cfg.log_tail_bytes = 300_000;
    let mut cluster = Cluster::new(1, world);
    let leader = cluster.elect();
    let mut first_after = |archived: u64| {
        for _ in 0..80 {
            cluster.propose(leader, vec![7; 100_000]).unwrap();
            cluster.run(ms(100));
        }
        let replica = cluster.machines.get_mut(&leader).unwrap().replica.as_mut().unwrap();
        replica.keep_log_after(Some(LogIndex(archived)));
        cluster.checkpoint(leader);
        cluster.run(ms(200));
        *cluster.machines[&leader].store.entries(SHARD).keys().next().unwrap()
    };
    assert_eq!(first_after(60), 61, "all that is not archived is there");
    let first = first_after(60);
    // 16 times the tail: 48 entries, and the marks by which it is measured.
    assert!((110..120).contains(&first), "{first}");

    let shortened = |cluster: &mut Cluster| {
        cluster.machines.get_mut(&leader).unwrap().replica.as_mut().unwrap().shorten_log();
        cluster.run(ms(200));
        let machine = &cluster.machines[&leader];
        let covered = machine.replica.as_ref().unwrap().status().checkpoint_index;
        machine.store.entries(SHARD).range(..=covered).count()
    };
    assert!((2..10).contains(&shortened(&mut cluster)), "a full disk keeps only the tail");
    cluster.kill(leader);
    cluster.start(leader).unwrap();
    assert_eq!(shortened(&mut cluster), 0, "and nothing whose length it does not know");
}

#[test]
fn a_full_disk_keeps_no_entry_that_is_longer_than_the_tail() {
    let mut world = World::calm(16);
    world.tune = |cfg| cfg.log_tail_bytes = 300_000;
    let mut cluster = Cluster::new(3, world);
    let leader = cluster.elect();
    for len in [3_000_000, 1, 1] {
        cluster.propose(leader, vec![7; len]).unwrap();
        cluster.run(ms(200));
    }
    cluster.checkpoint(leader);
    cluster.run(ms(200));
    cluster.machines.get_mut(&leader).unwrap().replica.as_mut().unwrap().shorten_log();
    cluster.run(ms(200));
    assert_eq!(cluster.machines[&leader].store.entries(SHARD).len(), 2);
}

/// raft-rs#417: while a follower pulls a checkpoint, it is offered newer ones, some of them twice.
#[test]
fn more_snapshots_while_one_is_pulled_do_no_harm() {
    let mut world = World { duplicates: 40, ..World::calm(43) };
    world.tune = |cfg| {
        cfg.log_tail_bytes = 1000;
        cfg.cache_bytes = 1000;
        cfg.snapshot_retry = ms(1);
    };
    let mut cluster = Cluster::new(3, world);
    let leader = cluster.elect();
    cluster.run(ms(200));
    let behind = others(&cluster, leader)[0];
    let mut count = 0;
    let mut grow = |cluster: &mut Cluster, pause| {
        // The marks by which the tail is measured are 256 KiB apart.
        cluster.propose(leader, vec![7; 300_000]).unwrap();
        cluster.run(pause);
        cluster.checkpoint(leader);
        count += 1;
        count
    };
    for _ in 0..3 {
        cluster.isolate(behind, true);
        for _ in 0..30 {
            grow(&mut cluster, ms(100));
        }
        cluster.isolate(behind, false);
        for _ in 0..40 {
            grow(&mut cluster, ms(5));
        }
    }
    let count = grow(&mut cluster, ms(5));
    converge(&mut cluster);
    assert_eq!(cluster.machines[&behind].state.len(), count);
    cluster.kill(behind);
    cluster.start(behind).unwrap();
    converge(&mut cluster);
    assert_eq!(cluster.machines[&behind].state.len(), count);
}

/// raft-rs#555, #557: a reject that was on its way for long must not make the leader take back what
/// the follower has since acknowledged.
#[test]
fn a_delayed_reject_takes_nothing_back() {
    let mut cluster = Cluster::new(3, World::calm(44));
    let leader = cluster.elect();
    for n in 0..20u64 {
        cluster.propose(leader, format!("value {n}")).unwrap();
    }
    cluster.run(ms(500));
    let follower = others(&cluster, leader)[0];
    let matched = |cluster: &Cluster| {
        let replica = cluster.machines[&leader].replica.as_ref().unwrap();
        replica.progress().iter().find(|p| p.raft_id == follower).unwrap().matched
    };
    for probing in [false, true] {
        let status = cluster.status(leader);
        let known = matched(&cluster);
        assert_eq!(known.0, status.last_index);
        for index in 0..=status.last_index {
            for reject_hint in [0, index / 2, index, status.last_index] {
                if probing {
                    cluster.with(leader, |r, _| r.report_unreachable(follower));
                }
                let reject = v1::RaftMessage {
                    kind: MessageType::MsgAppendResponse as u32,
                    from: follower.0,
                    to: leader.0,
                    term: status.term,
                    index,
                    reject: true,
                    reject_hint,
                    ..Default::default()
                };
                cluster.with(leader, |r, now| r.step(now, reject)).unwrap();
                assert_eq!(matched(&cluster), known, "{index} {reject_hint}");
            }
        }
        cluster.propose(leader, "and on").unwrap();
        cluster.run(ms(500));
        converge(&mut cluster);
    }
    assert_eq!(cluster.machines[&follower].state.len(), 22);
    assert_eq!(cluster.oracle.elections(), 1);
}

#[test]
fn roles_are_reported() {
    let mut cluster = Cluster::new(3, World::calm(16));
    let leader = cluster.elect();
    cluster.run(ms(200));
    let replica = cluster.machines[&leader].replica.as_ref().unwrap();
    assert_eq!(replica.role().role, Role::Leader);
    assert_eq!(replica.progress().len(), 3);
    for follower in others(&cluster, leader) {
        let replica = cluster.machines[&follower].replica.as_ref().unwrap();
        assert_eq!(replica.role().leader, leader);
        assert!(replica.progress().is_empty());
    }
}

/// Runs a fixed workload and stops it after `steps` events.
fn interrupted(count: u64, steps: u64) -> Cluster {
    let mut world = World::calm(count);
    world.write = (ms(1), ms(4));
    world.checkpoints = 10;
    world.tune = |cfg| cfg.log_tail_bytes = 500;
    let mut cluster = Cluster::new(count, world);
    for step in 0..steps {
        cluster.step();
        if let Some(leader) = cluster.leader()
            && step % 3 == 0
        {
            let _ = cluster.propose(leader, format!("value {step}"));
        }
    }
    cluster
}

fn recovers(cluster: &mut Cluster) {
    let before = cluster.oracle.acknowledged();
    let leader = cluster.elect();
    let mut placed = cluster.propose(leader, "after");
    for _ in 0..100 {
        if placed.is_ok() {
            break;
        }
        cluster.run(ms(50));
        let leader = cluster.elect();
        placed = cluster.propose(leader, "after");
    }
    assert!(placed.expect("a leader takes it").1 > before);
    converge(cluster);
    assert!(cluster.oracle.acknowledged() > before);
}

#[test]
fn a_replica_may_die_at_any_step() {
    for steps in 0..400 {
        let mut cluster = interrupted(3, steps);
        let victim = RaftId(1 + steps % 3);
        cluster.power_loss(victim);
        cluster.start(victim).unwrap();
        recovers(&mut cluster);
    }
}

#[test]
fn all_machines_may_lose_power_at_any_step() {
    for count in [1, 3] {
        for steps in 0..300 {
            let mut cluster = interrupted(count, steps);
            for id in 1..=count {
                cluster.power_loss(RaftId(id));
            }
            for id in 1..=count {
                cluster.start(RaftId(id)).unwrap();
            }
            recovers(&mut cluster);
        }
    }
}

#[test]
fn a_replica_stops_when_a_recovery_goes_on_without_what_it_knows_to_be_committed() {
    let mut cluster = Cluster::new(3, World::calm(1));
    let leader = cluster.elect();
    let (term, index) = cluster.propose(leader, "only here").unwrap();
    cluster.run(ms(200));
    let [id, other] = others(&cluster, leader)[..] else { panic!() };
    assert_eq!(cluster.status(id).commit_index, index.0);
    let recovery = Recovery { number: 1, floor: (term, LogIndex(index.0 - 1)) };
    cluster.with(id, |replica, now| replica.recover(now, recovery));
    let append = |entry_term| v1::RaftMessage {
        kind: MessageType::MsgAppend as u32,
        to: id.0,
        from: other.0,
        term: term.0 + 1,
        log_term: term.0,
        index: index.0 - 1,
        entries: vec![v1::RaftEntry { term: entry_term, index: index.0, ..Default::default() }],
        recovery: 1,
        ..Default::default()
    };
    let mut step = |message| cluster.with(id, |replica, now| replica.step(now, message));
    assert_eq!(step(append(term.0)), Ok(()));
    assert_eq!(step(append(term.0 + 1)), Err(StepError::Contradicted(index)));
    assert_eq!(step(append(term.0)), Err(StepError::Stopped));
}

#[test]
fn a_new_group_elects_at_once() {
    for count in [3, 5] {
        let mut cluster = Cluster::new(count, World::calm(count));
        let started = cluster.now;
        assert_eq!(cluster.elect(), RaftId(1));
        let took = cluster.now - started;
        assert!(took < ms(350), "{took:?}");
    }
}

#[test]
fn a_long_log_is_replayed_in_parts_as_they_are_applied() {
    const PART: u64 = 10_000;
    let tune = |cfg: &mut ReplicaConfig| cfg.max_committed_size_per_ready = PART;
    let mut cluster = Cluster::new(1, World { tune, ..World::calm(3) });
    let id = cluster.elect();
    for _ in 0..100 {
        cluster.propose(id, vec![b'x'; 1000]).unwrap();
        cluster.run(ms(3));
    }
    cluster.run(ms(200));
    cluster.kill(id);
    let mut store = cluster.machines[&id].store.clone();
    let stored = store.load(SHARD).unwrap().unwrap();
    let commit = stored.hard_state.commit;
    let mut cfg = ReplicaConfig::new(SHARD, id, ms(0), 5);
    tune(&mut cfg);
    let mut replica = Replica::new(cfg, Some(stored), store.reader()).unwrap();
    let (mut applied, mut parts) = (LogIndex(0), 0);
    while replica.is_replaying() {
        let mut out = Outputs::default();
        replica.hold_replay(true);
        replica.ready(ms(0), &mut out);
        assert!(out.committed.is_empty(), "more while it is held");
        replica.hold_replay(false);
        replica.ready(ms(0), &mut out);
        let bytes: usize = out.committed.iter().map(|entry| entry.data.len()).sum();
        assert!(bytes as u64 <= 2 * PART, "{bytes} bytes at once");
        let Some(last) = out.committed.last() else { panic!("stuck after {applied}") };
        if replica.is_replaying() {
            let mut more = Outputs::default();
            replica.ready(ms(0), &mut more);
            assert!(more.committed.is_empty(), "more before anything is applied");
            assert_eq!(replica.campaign(ms(5000)), Err(CampaignError::Replaying));
        }
        (applied, parts) = (last.index, parts + 1);
        replica.applied(ms(0), applied);
    }
    assert!(applied >= commit && parts >= 4, "{parts} parts up to {applied} of {commit}");
}

#[test]
fn a_replica_says_while_its_disk_hangs() {
    let mut cluster = Cluster::new(3, World::calm(11));
    let leader = cluster.elect();
    cluster.run(ms(500));
    cluster.world.write = (ms(5000), ms(5000));
    cluster.propose(leader, "value").unwrap();
    cluster.world.write = (ms(1), ms(1));
    let hangs = [(); 3].map(|()| {
        cluster.run(ms(2000));
        cluster.machines[&leader].replica.as_ref().unwrap().status().disk_hangs
    });
    assert_eq!(hangs, [false, true, false]);
}
