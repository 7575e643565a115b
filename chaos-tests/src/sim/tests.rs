//! The simulation itself: equal seeds give equal runs, and a few seeds run clean.

use super::plan::{Fault, Plan, PlanKind, Proc};
use super::search::{run_caught, search};

#[test]
fn the_same_seed_gives_the_same_trace() {
    let mut traces = std::collections::HashSet::new();
    // Those take long, and add nothing to how things are drawn.
    for (seed, kind) in (3..).zip(PlanKind::ALL).filter(|(_, kind)| *kind != PlanKind::Weeks) {
        let plan = kind.plan(seed);
        let (first, second) = (run_caught(&plan, false), run_caught(&plan, false));
        assert_eq!(first.violation, None, "{kind:?} {seed}");
        assert_eq!(first.trace, second.trace, "{kind:?} {seed}");
        assert_eq!(first.totals.events, second.totals.events, "{kind:?} {seed}");
        assert!(traces.insert(first.trace), "{kind:?} {seed} has the trace of another run");
    }
}

/// Thousands of others: `.ci/long`.
#[test]
fn a_few_seeds_run_clean() {
    for kind in PlanKind::ALL {
        let seeds = match kind {
            // Those take several times as long.
            PlanKind::Weeks => 1,
            // Their clients wait for locks much of the time.
            PlanKind::Transactions => 3,
            _ => 2,
        };
        let found = search(0, seeds, 1, 3, None, |seed| kind.plan(seed));
        assert_eq!(found.failures, [], "{kind:?}: {}", found.summary());
        assert_eq!(found.seeds, seeds);
        assert!(found.totals.answered > 300, "{kind:?}: {}", found.summary());
    }
}

#[test]
fn moments_are_restored_from_what_was_archived_under_faults() {
    for kind in [PlanKind::Plain, PlanKind::Blackout, PlanKind::Deadly] {
        let found = search(0, 3, 1, 3, None, |seed| Plan { archived: true, ..kind.plan(seed) });
        assert_eq!(found.failures, [], "{kind:?}: {}", found.summary());
        assert!(found.totals.restored > 0, "{kind:?}: {}", found.summary());
    }
}

#[test]
fn shards_on_several_loops_keep_every_promise() {
    for kind in [PlanKind::Plain, PlanKind::Blackout] {
        let found =
            search(0, 2, 1, 3, None, |seed| Plan { loops: 2, shards: 3, ..kind.plan(seed) });
        assert_eq!(found.failures, [], "{kind:?}: {}", found.summary());
    }
}

#[test]
fn executors_between_the_steps_of_a_consensus_turn_keep_every_promise() {
    for kind in [PlanKind::Staged, PlanKind::Messages] {
        let found = search(0, 2, 1, 3, None, |seed| Plan { interleaved: true, ..kind.plan(seed) });
        assert_eq!(found.failures, [], "{kind:?}: {}", found.summary());
        assert!(found.totals.interleaved > 100, "{kind:?}: {}", found.summary());
    }
}

#[test]
fn deposed_primaries_are_repaired() {
    let found = search(2, 5, 1, 3, None, Plan::deposed);
    assert_eq!(found.failures, [], "{}", found.summary());
    assert!(found.totals.repairs > 0, "{}", found.summary());
}

#[test]
fn transactions_over_shards_keep_every_promise() {
    let found = search(2, 6, 1, 3, None, |seed| PlanKind::Transactions.plan(seed));
    assert_eq!(found.failures, [], "{}", found.summary());
    assert!(found.totals.across > 500, "{}", found.summary());
}

#[test]
fn instances_come_and_go_beside_that_of_the_clients() {
    let found = search(7, 9, 1, 3, None, |seed| PlanKind::Instances.plan(seed));
    assert_eq!(found.failures, [], "{}", found.summary());
    for order in ["instance: create", "instance: delete"] {
        assert!(found.totals.faults[order] > 0, "{}", found.summary());
    }
}

#[test]
fn replicas_that_are_repacked_keep_every_promise() {
    for kind in [PlanKind::Plain, PlanKind::Deadly] {
        let found = search(0, 2, 1, 3, None, |seed| kind.plan(seed).with_holes());
        assert_eq!(found.failures, [], "{kind:?}: {}", found.summary());
    }
}

/// The invariant of [`Plan::starved`] sees a failover.
#[test]
fn a_death_in_a_starved_cluster_is_noticed() {
    let mut plan = PlanKind::Starved.plan(1);
    let second = std::time::Duration::from_secs(1);
    for node in 0..plan.nodes {
        let death = Fault::Kill { proc: Proc::Node(node), down: 2 * second };
        plan.faults.push(((20 + 5 * node as u32) * second, death));
    }
    let violation = run_caught(&plan, false).violation.expect("primaries changed");
    assert_eq!(violation.invariant, "a slow process is no dead one");
}

/// Whether it leads or follows: others take the state from the majority.
#[test]
fn a_replica_whose_memory_failed_is_rebuilt() {
    let mut elections = 0;
    for node in 0..3 {
        let plan = PlanKind::Plain.plan(7);
        let fault = Fault::SpoilMemory { shard: 1, node };
        // When there is something in it.
        let faults = vec![(std::time::Duration::from_secs(5), fault)];
        let plan = Plan { sentinels: 3, nodes: 3, replicas: 3, shards: 1, faults, ..plan };
        let report = run_caught(&plan, false);
        assert_eq!(report.violation, None, "node {node}");
        assert!(report.totals.replaced >= 1, "node {node}");
        elections += report.totals.elections;
    }
    assert!(elections > 3, "the primary handed over");
}

/// Seeds that once failed. What they showed is pinned at lower levels too, as any
/// change of the code makes other runs of them.
#[test]
fn seeds_that_once_failed_run_clean() {
    for seed in [43, 160, 384, 1894, 109_046, 201_937, 512_668, 700_077, 701_308] {
        let report = run_caught(&PlanKind::Plain.plan(seed), false);
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// It would go past a deadly record on a state that is given up, and pass for one that may have answered it.
#[test]
fn an_executor_that_is_to_begin_again_applies_nothing_more() {
    assert_eq!(run_caught(&PlanKind::Deadly.plan(52_001_769), false).violation, None);
}

/// Of two that stay one has lost power, and the one that leaves stands still before a deadly record.
#[test]
fn a_leaver_that_only_votes_stays_instead_of_one_that_does_not() {
    let mut plan = PlanKind::Medley.plan(52_002_527);
    assert_eq!(run_caught(&plan, false).violation, None);
    plan.faults.retain(|(at, _)| [2075, 2796, 3349, 5452].contains(&at.as_millis()));
    assert_eq!(run_caught(&plan, false).violation, None);
}

/// It is killed between the first write of a replica and its sync, and loses power just after its next start.
#[test]
fn a_node_syncs_its_log_before_it_records_what_is_there() {
    assert_eq!(run_caught(&PlanKind::Moves.plan(1_799_036_700_056), false).violation, None);
}

#[test]
fn a_clone_that_loses_power_in_its_first_second_is_recovered() {
    assert_eq!(run_caught(&PlanKind::Instances.plan(810_441), false).violation, None);
}

/// Its node is drained. It has answered a deadly record, and leads again before the sentinels have recorded its vote.
#[test]
fn a_learner_that_leads_is_not_dropped() {
    let mut plan = PlanKind::Medley.plan(59_000_707);
    assert_eq!(run_caught(&plan, false).violation, None);
    plan.faults.retain(|(at, _)| [1657, 1806, 2101, 3924].contains(&at.as_millis()));
    assert_eq!(run_caught(&plan, false).violation, None);
}

/// It has the longer log, so the only one that stands is not elected: the recovery is declared again when the third is back.
#[test]
fn a_recovery_does_not_wait_for_the_vote_of_one_that_was_removed() {
    assert_eq!(run_caught(&PlanKind::Regroup.plan(61_002_929), false).violation, None);
}

/// It was paused with the last entries unread while the others lost power.
#[test]
fn a_recovery_goes_on_from_a_log_that_grew_after_its_floor_was_set() {
    assert_eq!(run_caught(&PlanKind::Regroup.plan(1_799_900_000_921), false).violation, None);
}

/// The rules give their key another slot between the two.
#[test]
fn a_write_does_not_overtake_a_read_from_before_the_rules_changed() {
    assert_eq!(run_caught(&PlanKind::Rules.plan(61_011_764), false).violation, None);
}

/// It is behind a partition when its proxy gives up, and arrives after another client's.
#[test]
fn a_write_of_unknown_outcome_may_come_late() {
    assert_eq!(run_caught(&PlanKind::Plain.plan(36_003_366), false).violation, None);
}

/// Power fails just after a shard's first writes: the recovered shard knows none of the workers.
#[test]
fn a_write_that_a_loss_of_power_took_may_publish_again() {
    let ms = std::time::Duration::from_millis;
    let plan = PlanKind::Messages.plan(179_835_295_100_117);
    assert_eq!(run_caught(&plan, false).violation, None);
    let faults = vec![
        (ms(1500), Fault::Reset { proc: Proc::Proxy(0) }),
        (ms(1504), Fault::PowerLossEverywhere { down: ms(234) }),
    ];
    assert_eq!(run_caught(&Plan { faults, ..plan }, false).violation, None);
}

/// The first copy is back earlier. A hand-over also refuses a read that is held behind its client's write.
#[test]
fn power_may_fail_while_a_second_copy_gets_its_vote() {
    assert_eq!(run_caught(&PlanKind::Rules.plan(39_011_970), false).violation, None);
}

/// The oracle must still notice which entries the loss of power took.
#[test]
fn the_first_leader_of_a_recovery_may_have_only_a_checkpoint() {
    assert_eq!(run_caught(&PlanKind::Blackout.plan(40_100_396), false).violation, None);
}

/// Seeds that once failed.
#[test]
fn power_may_fail_while_voters_change() {
    for seed in [
        17,
        66,
        222,
        354,
        594,
        3510,
        4031,
        46_100_902,
        48_000_024,
        1_799_097_001_371,
        179_949_968_907_116,
    ] {
        assert_eq!(run_caught(&PlanKind::Regroup.plan(seed), false).violation, None, "seed {seed}");
    }
}

/// Seeds that once failed.
#[test]
fn deadly_records_and_damage_may_meet_other_faults() {
    for seed in [109, 240, 327, 454, 522, 807, 48_002_482, 179_949_968_907_454] {
        assert_eq!(run_caught(&PlanKind::Medley.plan(seed), false).violation, None, "seed {seed}");
    }
}
