//! One event in, exact effects out. The view: shard 1 on nodes 1, 2, 3, led by node 1 in term 5.

use super::*;
use crate::health::verdict::Verdict;
use crate::health::view::testing::*;
use std::assert_matches;

const OLD: Primary = Primary { term: 5, node: NodeId(1) };

fn primary_dead() -> ClusterView {
    let mut view = three_nodes();
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    view
}

fn started(view: &ClusterView) -> (Election, Vec<Effect>) {
    let cause = Cause::NodeDown { hard: true };
    let mut election = Election::new(ms(1030), ShardId(SHARD), cause, Some(OLD), ms(1000));
    let effects = step(&mut election, 1030, view, Input::Wake);
    (election, effects)
}

fn step(election: &mut Election, at: u64, view: &ClusterView, input: Input) -> Vec<Effect> {
    let mut out = Vec::new();
    election.step(ms(at), view, input, &mut out);
    out
}

fn done(view: &ClusterView, node: u64) -> Input {
    let mut status = view.nodes[&NodeId(node)].replicas[0].clone();
    status.leader_raft_id = 0;
    let reply = v1::OrderReply { done: true, status: Some(status), ..Default::default() };
    Input::ForgetReply { node: NodeId(node), reply: Some(Box::new(reply)) }
}

fn vetoed(node: u64, retry_after_ms: u64) -> Input {
    let reply = v1::OrderReply { retry_after_us: retry_after_ms * 1000, ..Default::default() };
    Input::ForgetReply { node: NodeId(node), reply: Some(Box::new(reply)) }
}

fn forget(node: u64) -> Effect {
    Effect::Forget { node: NodeId(node), term: 5, leader_raft_id: RaftId(11) }
}

#[test]
fn all_live_replicas_are_asked_at_once() {
    let (_, effects) = started(&primary_dead());
    assert_eq!(effects, [forget(2), forget(3)]);
}

#[test]
fn a_veto_is_asked_again_right_after_its_time() {
    let view = primary_dead();
    let (mut election, _) = started(&view);
    assert_eq!(step(&mut election, 1032, &view, vetoed(2, 240)), []);
    assert_eq!(election.next_wake(), Some(ms(1230)), "node 3 has not answered");
    assert_eq!(step(&mut election, 1033, &view, vetoed(3, 239)), []);
    assert_eq!(election.next_wake(), Some(ms(1273)));
    assert_eq!(step(&mut election, 1272, &view, Input::Wake), []);
    assert_eq!(step(&mut election, 1273, &view, Input::Wake), [forget(2), forget(3)]);
}

#[test]
fn the_best_log_campaigns_when_a_majority_has_forgotten() {
    let mut view = primary_dead();
    status_mut(&mut view, 3).last_index = 51;
    let (mut election, _) = started(&view);
    let two = done(&view, 2);
    assert_eq!(step(&mut election, 1031, &view, two), []);
    let three = done(&view, 3);
    let campaign = Effect::Campaign { node: NodeId(3), term: 5 };
    assert_eq!(step(&mut election, 1032, &view, three), [campaign]);
}

#[test]
fn of_equal_logs_one_that_was_outvoted_comes_last() {
    let mut view = primary_dead();
    for (raft_id, digest) in [(11, "right"), (12, "odd"), (13, "right")] {
        let status = v1::ReplicaStatus { shard: SHARD, raft_id, ..Default::default() };
        view.audits.hear(&v1::ReplicaStatus { digest_index: 7, digest: digest.into(), ..status });
    }
    let (mut election, _) = started(&view);
    let (two, three) = (done(&view, 2), done(&view, 3));
    step(&mut election, 1031, &view, two);
    let campaign = Effect::Campaign { node: NodeId(3), term: 5 };
    assert_eq!(step(&mut election, 1032, &view, three), [campaign]);
}

#[test]
fn a_greater_last_term_beats_a_longer_log() {
    let mut view = primary_dead();
    status_mut(&mut view, 2).last_index = 90;
    status_mut(&mut view, 2).last_term = 4;
    let (mut election, _) = started(&view);
    let (two, three) = (done(&view, 2), done(&view, 3));
    step(&mut election, 1031, &view, two);
    let campaign = Effect::Campaign { node: NodeId(3), term: 5 };
    assert_eq!(step(&mut election, 1032, &view, three), [campaign]);
}

#[test]
fn one_of_three_never_campaigns() {
    let mut view = primary_dead();
    verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: false });
    let (mut election, effects) = started(&view);
    assert_eq!(effects, [forget(2)]);
    let two = done(&view, 2);
    assert_eq!(step(&mut election, 1031, &view, two), []);
    assert_eq!(election.next_wake(), None, "nothing to do until somebody comes back");
    verdict(&mut view, 3, Verdict::Up);
    assert_eq!(step(&mut election, 2000, &view, Input::Wake), [forget(3)]);
}

#[test]
fn campaigns_in_vain_give_the_next_ones_longer() {
    let mut view = primary_dead();
    (2..=3).for_each(|node| status_mut(&mut view, node).leader_raft_id = 0);
    let (mut election, _) = started(&view);
    let mut at = 1030;
    let lengths = [(); 9].map(|()| {
        let until = election.next_wake().unwrap().as_millis() as u64;
        assert_matches!(
            step(&mut election, until, &view, Input::Wake)[..],
            [Effect::Campaign { .. }]
        );
        until - std::mem::replace(&mut at, until)
    });
    assert_eq!(lengths, [300, 300, 600, 600, 1200, 1200, 2400, 2400, 2400]);
}

#[test]
fn a_candidate_that_does_not_win_makes_room_for_the_next() {
    let view = primary_dead();
    let (mut election, _) = started(&view);
    let (two, three) = (done(&view, 2), done(&view, 3));
    step(&mut election, 1031, &view, two.clone());
    let first = step(&mut election, 1031, &view, three.clone());
    assert_eq!(first, [Effect::Campaign { node: NodeId(2), term: 5 }]);
    assert_eq!(step(&mut election, 1330, &view, Input::Wake), []);
    assert_eq!(step(&mut election, 1331, &view, Input::Wake), [forget(2), forget(3)]);
    step(&mut election, 1332, &view, two);
    let second = step(&mut election, 1332, &view, three);
    assert_eq!(second, [Effect::Campaign { node: NodeId(3), term: 5 }]);
}

#[test]
fn a_refused_campaign_is_ordered_again_soon() {
    let view = primary_dead();
    let (mut election, _) = started(&view);
    let (two, three) = (done(&view, 2), done(&view, 3));
    step(&mut election, 1031, &view, two.clone());
    step(&mut election, 1031, &view, three.clone());
    let refused = Input::CampaignReply { node: NodeId(2), started: false };
    assert_eq!(step(&mut election, 1033, &view, refused), [forget(3)]);
    step(&mut election, 1034, &view, three);
    assert_eq!(step(&mut election, 1053, &view, Input::Wake), [forget(2)]);
    let campaign = Effect::Campaign { node: NodeId(2), term: 5 };
    assert_eq!(step(&mut election, 1054, &view, two), [campaign]);
}

#[test]
fn the_preferred_primary_of_a_new_shard_may_try_more_than_once() {
    let mut view = three_nodes();
    for node in 1..=3 {
        let status = status_mut(&mut view, node);
        status.role = v1::RaftRole::Follower.into();
        (status.term, status.leader_raft_id, status.serving) = (1, 0, false);
    }
    let cause = Cause::Founding { preferred: NodeId(3) };
    let mut election = Election::new(ms(1000), ShardId(SHARD), cause, None, ms(1000));
    let mut campaigns = Vec::new();
    for at in (1000..=1000 + 300 * 4).step_by(300) {
        for effect in step(&mut election, at, &view, Input::Wake) {
            if let Effect::Campaign { node, .. } = effect {
                campaigns.push(node);
            }
        }
    }
    assert_eq!(campaigns, [3, 3, 3, 3, 1].map(NodeId));
}

#[test]
fn the_winner_ends_it_with_a_report() {
    let mut view = primary_dead();
    let (mut election, _) = started(&view);
    let primary = Primary { term: 6, node: NodeId(2) };
    view.primary_reported(ShardId(SHARD), primary);
    let effects = step(&mut election, 1290, &view, Input::Wake);
    let report = v1::FailoverReport {
        shard: SHARD,
        old_node: 1,
        new_node: 2,
        term: 6,
        detected_ms: 30.0,
        elected_ms: 290.0,
        ..Default::default()
    };
    assert_eq!(effects, [Effect::Won { primary, report, last_alive: ms(1000) }]);
}

#[test]
fn an_old_primary_that_serves_on_calls_it_off() {
    let mut view = primary_dead();
    let (mut election, _) = started(&view);
    verdict(&mut view, 1, Verdict::Up);
    assert_eq!(step(&mut election, 1100, &view, Input::Wake), [Effect::CalledOff]);
}

#[test]
fn a_deposed_leader_that_still_believes_in_itself_is_not_the_winner() {
    let mut view = three_nodes();
    let old = Some(Primary { term: 7, node: NodeId(2) });
    let mut election = Election::new(ms(1030), ShardId(SHARD), Cause::Leaderless, old, ms(1000));
    let effects = step(&mut election, 1030, &view, Input::Wake);
    assert!(!effects.iter().any(|e| matches!(e, Effect::Won { .. } | Effect::CalledOff)));
    status_mut(&mut view, 3).term = 8;
    status_mut(&mut view, 3).role = v1::RaftRole::Leader.into();
    status_mut(&mut view, 3).serving = true;
    let effects = step(&mut election, 1040, &view, Input::Wake);
    assert_matches!(effects[..], [Effect::Won { .. }]);
}

#[test]
fn the_better_log_is_waited_for_but_not_for_long() {
    let mut view = three_nodes();
    // Five replicas, one dead: three of the four others are a majority without the best log.
    let shard = &mut topology_mut(&mut view).shards[0];
    for node in [4, 5] {
        let mut replica = shard.replicas[0];
        (replica.node, replica.raft_id) = (node, node + 10);
        shard.replicas.push(replica);
    }
    for node in [4, 5] {
        view.heartbeat(ms(1000), reply(node));
    }
    status_mut(&mut view, 5).last_index = 60;
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    let (mut election, effects) = started(&view);
    assert_eq!(effects.len(), 4);
    for node in [2, 3, 4] {
        let reply = done(&view, node);
        assert_eq!(step(&mut election, 1031, &view, reply), []);
    }
    assert_eq!(election.next_wake(), Some(ms(1091)));
    assert_eq!(
        step(&mut election, 1091, &view, Input::Wake),
        [Effect::Campaign { node: NodeId(2), term: 5 }]
    );
}

/// Nodes 1 and 2 lost power and are ready. Node 3 was paused, and has read two more entries since the floor was set.
fn recovering() -> ClusterView {
    let mut view = three_nodes();
    let recovery =
        v1::ShardRecovery { number: 1, floor_term: 5, floor_index: 48, ..Default::default() };
    topology_mut(&mut view).shards[0].recovery = Some(recovery);
    for node in 1..=3 {
        let status = status_mut(&mut view, node);
        status.role = v1::RaftRole::Follower.into();
        (status.serving, status.recovering, status.recovery) = (false, true, 1);
        (status.leader_raft_id, status.last_index) = if node < 3 { (0, 48) } else { (11, 50) };
    }
    view
}

fn campaigners(effects: &[Effect]) -> Vec<u64> {
    let node = |effect: &Effect| match effect {
        Effect::Campaign { node, .. } => Some(node.0),
        _ => None,
    };
    effects.iter().filter_map(node).collect()
}

#[test]
fn a_log_beyond_the_floor_of_a_recovery_outwaits_its_promise_and_may_try_again() {
    let view = recovering();
    let (mut election, _) = started(&view);
    assert_eq!(step(&mut election, 1032, &view, vetoed(3, 280)), []);
    assert_eq!(step(&mut election, 1312, &view, Input::Wake), []);
    assert_eq!(step(&mut election, 1313, &view, Input::Wake), [forget(3)]);
    let mut view = view;
    status_mut(&mut view, 3).leader_raft_id = 0;
    let mut effects = step(&mut election, 1314, &view, done(&view, 3));
    for _ in 0..4 {
        let until = election.next_wake().unwrap().as_millis() as u64;
        effects.extend(step(&mut election, until, &view, Input::Wake));
    }
    assert_eq!(campaigners(&effects), [3, 3, 3, 3, 1]);
}

#[test]
fn a_log_beyond_the_floor_holds_a_recovery_up_only_so_long() {
    let mut view = recovering();
    let (mut election, _) = started(&view);
    assert_eq!(campaigners(&step(&mut election, 2529, &view, Input::Wake)), [0; 0]);
    assert_eq!(campaigners(&step(&mut election, 2530, &view, Input::Wake)), [1]);
    // One that was left out is heard by nobody.
    topology_mut(&mut view).shards[0].recovery.as_mut().unwrap().left_out = vec![13];
    let (mut election, _) = started(&view);
    assert_eq!(campaigners(&step(&mut election, 1090, &view, Input::Wake)), [1]);
}

#[test]
fn a_log_that_missed_the_end_of_a_recovery_is_no_favourite() {
    let mut view = recovering();
    for (node, last_index, recovering) in [(1, 5000, false), (2, 4990, false), (3, 49, true)] {
        let status = status_mut(&mut view, node);
        (status.term, status.last_term, status.last_index) = (6, 6, last_index);
        (status.leader_raft_id, status.recovering) = (0, recovering);
    }
    assert_eq!(campaigners(&started(&view).1), [1]);
}

#[test]
fn many_vetoes_slow_the_questions_down() {
    let view = primary_dead();
    let (mut election, _) = started(&view);
    let mut at = 1032;
    for _ in 0..VETOES_FAST_MAX {
        step(&mut election, at, &view, vetoed(2, 10));
        at += 11;
        let effects = step(&mut election, at, &view, Input::Wake);
        assert!(effects.contains(&forget(2)), "at {at}: {effects:?}");
    }
    step(&mut election, at, &view, vetoed(2, 10));
    let effects = step(&mut election, at + 499, &view, Input::Wake);
    assert!(!effects.contains(&forget(2)));
    let effects = step(&mut election, at + 500, &view, Input::Wake);
    assert!(effects.contains(&forget(2)));
}

#[test]
fn a_new_shard_waits_for_its_preferred_primary() {
    let mut view = three_nodes();
    for node in 1..=3 {
        let status = status_mut(&mut view, node);
        status.role = v1::RaftRole::Follower.into();
        (status.term, status.leader_raft_id, status.serving) = (1, 0, false);
    }
    let preferred = view.nodes.remove(&NodeId(3)).unwrap();
    let cause = Cause::Founding { preferred: NodeId(3) };
    let mut election = Election::new(ms(1030), ShardId(SHARD), cause, None, ms(1030));
    assert_eq!(step(&mut election, 1030, &view, Input::Wake), [], "a majority, but not node 3");
    view.nodes.insert(NodeId(3), preferred);
    let campaign = Effect::Campaign { node: NodeId(3), term: 1 };
    assert_eq!(step(&mut election, 1200, &view, Input::Wake), [campaign]);
}
