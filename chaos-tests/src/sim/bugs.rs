//! The deliberate bugs: each must be noticed within a stated number of runs.

use std::fmt;
use std::time::{Duration, Instant};

use holdfast_consensus::testing::World;
use holdfast_consensus::testing::random::{Faults, run as run_replicas};
use holdfast_proto::bugs::{self, Bug};

use super::oracle::Violation;
use super::plan::{Fault, Plan, PlanKind};
use super::scenes::Scene;
use super::search::{caught, run_caught};

/// Seeds tried for each bug at most, of each kind of plan.
const SEEDS_MAX: u64 = 3_000;

/// What can notice a bug.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Run {
    /// A whole cluster.
    Cluster(PlanKind, u64),
    /// Replicas of one shard alone, with membership changes of every kind.
    Replicas(u64),
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(kind, seed) => write!(f, "{seed}{}", kind.option()),
            Self::Replicas(seed) => write!(f, "{seed} of replicas alone"),
        }
    }
}

impl Run {
    fn violation(self) -> Option<Violation> {
        match self {
            Self::Cluster(kind, seed) => run_caught(&kind.plan(seed), false).violation,
            Self::Replicas(seed) => {
                let faults = Faults { power_loss: true, membership: true };
                let text = caught(|| run_replicas(World::rough(seed), 3, faults)).err()?;
                Some(Violation { invariant: "of replicas", text })
            }
        }
    }

    /// All that are tried for a bug, in order.
    fn all(bug: Bug, kinds: &[PlanKind]) -> impl Iterator<Item = Self> {
        // In a whole cluster a replica that is to be removed has been closed by its node before the
        // change is proposed.
        let alone = bug == Bug::LeadAfterRemoval;
        let kinds = match bug {
            Bug::DeadlyRecordRetried | Bug::BacklogKept | Bug::TornStateRead => &[PlanKind::Deadly],
            Bug::DamagedCopyWorthless => &[PlanKind::Medley],
            Bug::RulesUnknown => &[PlanKind::Rules],
            Bug::NoRecovery => &[PlanKind::Blackout],
            Bug::LevelRisesEarly | Bug::LevelIgnored => &[PlanKind::Upgrade],
            Bug::RetiredLanesKept => &[PlanKind::Weeks],
            Bug::VoteBeforeCopy | Bug::NoMassGuard => &[PlanKind::Moves],
            _ if matches!(known(bug), Self::Cluster(PlanKind::Reshard, _)) => &[PlanKind::Reshard],
            _ => kinds,
        };
        (0..SEEDS_MAX).flat_map(move |seed| {
            let cluster =
                kinds.iter().filter(move |kind| !alone && is_promising(bug, &kind.plan(seed)));
            let cluster = cluster.map(move |kind| Self::Cluster(*kind, seed));
            cluster.chain(alone.then_some(Self::Replicas(seed)))
        })
    }
}

/// Whether a plan has the situation in which a bug shows. To draw a plan costs nothing beside a run.
fn is_promising(bug: Bug, plan: &Plan) -> bool {
    let meets = |fault: &Fault| match bug {
        Bug::VoteNotStored => matches!(fault, Fault::Scene(Scene::SplitElection { .. })),
        Bug::ReadContextReused => matches!(fault, Fault::Scene(Scene::LateAnswers { .. })),
        Bug::TickBurst => matches!(fault, Fault::Scene(Scene::LongPause { .. })),
        Bug::SleeperRetires => matches!(fault, Fault::Scene(Scene::SentinelsSleep { .. })),
        Bug::ReadWithoutRound => matches!(fault, Fault::Scene(Scene::Minority { .. })),
        Bug::UnknownCalledFailed => matches!(fault, Fault::Scene(Scene::DeafProxy { .. })),
        Bug::NoVoteRefusal | Bug::PromiseNotKept => {
            matches!(fault, Fault::Scene(Scene::FalseDeath { .. }))
        }
        Bug::NoMassGuard => matches!(fault, Fault::Kill { down, .. } if down.as_secs() >= 6),
        Bug::DamagedCopyWorthless => matches!(fault, Fault::FlipLog { node: 0, .. }),
        Bug::BacklogKept => matches!(fault, Fault::Backlog { .. }),
        Bug::TornStateRead => plan.tears() && matches!(fault, Fault::DeadlyRecord { .. }),
        Bug::OldFolderVotes => matches!(fault, Fault::Scene(Scene::LostTail { .. })),
        Bug::LanesLeftBehind => plan.only_moves_slots(),
        Bug::SnapshotNotValidated => plan.readers > 0,
        Bug::GapIgnored | Bug::OrderLostInMove => plan.think.as_millis() < 25,
        Bug::EmptySentinelVotes => matches!(fault, Fault::SentinelDiskLost { .. }),
        Bug::RefusedWithoutPlace => matches!(fault, Fault::AllDisksFull { .. }),
        Bug::MoveNotSynced => !plan.synced && plan.ambush_percent >= Some(10),
        Bug::TimerThaws => plan.ambush_percent >= Some(10),
        _ => true,
    };
    plan.faults.iter().any(|(_, fault)| meets(fault))
}

/// The run that noticed each bug when the table in docs/simulation.md was made. The quick gate tries it
/// first; any change of the code may make it another one, so the gate then goes on with others.
const fn known(bug: Bug) -> Run {
    use PlanKind::{Blackout, Deadly, Moves, Plain, Reshard, Rules, Rush, Staged, Upgrade, Weeks};
    use Run::{Cluster, Replicas};
    match bug {
        Bug::PromiseBeforePersisted | Bug::LeaseKeptInHandOver | Bug::EmptySentinelVotes => {
            Cluster(Plain, 1)
        }
        Bug::VoteNotStored => Cluster(Staged, 20),
        Bug::ReadContextReused => Cluster(Staged, 298),
        Bug::LeaseNotChecked | Bug::DuplicateExecutes => Cluster(Staged, 1),
        Bug::GapIgnored | Bug::WaitersLeftBehind => Cluster(Reshard, 3),
        Bug::LanesNotInCheckpoint | Bug::RepairedOnce | Bug::AmnesiaIgnored => Cluster(Plain, 2),
        Bug::ReplyBeforeCommit | Bug::RepliesOutOfOrder | Bug::ExpiryByLocalClock => {
            Cluster(Plain, 0)
        }
        Bug::NoVoteRefusal => Cluster(Staged, 66),
        Bug::AmnesiacRejoins => Cluster(Plain, 5),
        Bug::TickBurst => Cluster(Staged, 12),
        Bug::ReadBeforeOwnWrite => Cluster(Staged, 0),
        Bug::ReadWithoutRound => Cluster(Staged, 181),
        Bug::ServeBeforeOwnEntry => Cluster(Staged, 4),
        Bug::SnapshotBeforeDisk => Cluster(Plain, 37),
        Bug::NewSeqOnResend => Cluster(Rush, 4),
        Bug::TimeGoesBack | Bug::TimeRunsAway => Cluster(Rush, 0),
        Bug::UnknownCalledFailed => Cluster(Staged, 24),
        Bug::LeadAfterRemoval => Replicas(135),
        Bug::CheckpointBeforeRecord => Cluster(Staged, 7),
        Bug::DeadlyRecordRetried => Cluster(Deadly, 0),
        Bug::BacklogKept => Cluster(Deadly, 19),
        Bug::TornStateRead => Cluster(Deadly, 149),
        Bug::OldFolderVotes => Cluster(Staged, 5),
        Bug::SleeperRetires => Cluster(Staged, 31),
        Bug::RefusedWithoutPlace => Cluster(Plain, 4),
        Bug::PromiseNotKept => Cluster(Staged, 32),
        Bug::VoteBeforeCopy => Cluster(Moves, 7),
        Bug::NoMassGuard => Cluster(Moves, 57),
        Bug::LanesLeftBehind => Cluster(Reshard, 63),
        Bug::FrozenSlotServes | Bug::MoveNotInCheckpoint => Cluster(Reshard, 2),
        Bug::RulesUnknown => Cluster(Rules, 4),
        Bug::CommitTwice => Cluster(Reshard, 17),
        Bug::TimerThaws | Bug::TailNotSent | Bug::CommitBeforeSeal | Bug::ActivateBeforeCommit => {
            Cluster(Reshard, 0)
        }
        Bug::MoveNotSynced => Cluster(Reshard, 11),
        Bug::ReadOvertakesRound | Bug::OrderLostInMove => Cluster(Reshard, 13),
        Bug::SnapshotNotValidated => Cluster(Reshard, 21),
        Bug::NoRecovery => Cluster(Blackout, 0),
        Bug::LevelRisesEarly => Cluster(Upgrade, 8),
        Bug::LevelIgnored => Cluster(Upgrade, 0),
        Bug::RetiredLanesKept => Cluster(Weeks, 0),
        Bug::DamagedCopyWorthless => Cluster(PlanKind::Medley, 59),
        _ => panic!("a test notices that one, and no run"),
    }
}

/// What came of a search for a run that notices a bug.
struct Search {
    found: Option<(Run, Violation)>,
    tried: u64,
}

fn search(bug: Bug, runs: impl Iterator<Item = Run>, limit: Option<Duration>) -> Search {
    let began = Instant::now();
    let mut tried = 0;
    bugs::set(Some(bug));
    let mut in_time = runs.take_while(|_| limit.is_none_or(|limit| began.elapsed() < limit));
    let found = in_time.find_map(|run| {
        tried += 1;
        Some((run, run.violation()?))
    });
    bugs::set(None);
    Search { found, tried }
}

/// Prints the table; false if a bug was not noticed.
pub(crate) fn table(
    quick: bool,
    only: Option<&str>,
    limit: Option<Duration>,
    kinds: &[PlanKind],
) -> bool {
    println!("| bug | noticed by seed | runs tried | invariant |");
    println!("| --- | --- | --- | --- |");
    let (mut all, mut missed) = (0, 0);
    for bug in Bug::ALL {
        if only.is_some_and(|only| !format!("{bug:?}").eq_ignore_ascii_case(only)) {
            continue;
        }
        all += 1;
        let first = quick.then(|| known(bug));
        let rest = Run::all(bug, kinds).filter(|run| Some(*run) != first);
        let Search { found, tried } = search(bug, first.into_iter().chain(rest), limit);
        let Some((run, Violation { invariant, text })) = found else {
            missed += 1;
            println!("| {bug:?} | none | {tried} | |");
            continue;
        };
        if let Some(violation) = run.violation() {
            missed += 1;
            println!(
                "| {bug:?} | {run}, which fails without it as well: {violation:?} | {tried} | |"
            );
            continue;
        }
        let text: String = text.chars().take(110).collect();
        let text = text.replace('|', "/").replace('\n', " ");
        println!("| {bug:?} | {run} | {tried} | {invariant}: {text} |");
    }
    println!("{missed} of {all} deliberate bugs were not noticed");
    all > 0 && missed == 0
}
