//! `chaos sim`.

use std::time::Duration;

use super::plan::{Plan, PlanKind};
use super::search::{run_caught, search, shorten};

/// Options of `chaos sim`.
#[derive(clap::Args, Debug)]
pub struct SimArgs {
    /// Run one seed and print what happens.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds A to B (exclusive), given as A..B.
    #[arg(long, value_parser = parse_seeds, default_value = "0..1000")]
    seeds: (u64, u64),
    /// Faults that are short and come within milliseconds of each other.
    #[arg(long, group = "kind")]
    rush: bool,
    /// Sequences of faults aimed at whoever leads.
    #[arg(long, group = "kind")]
    staged: bool,
    /// Some clients publish, others listen.
    #[arg(long, group = "kind")]
    messages: bool,
    /// A minute without faults but with too little CPU time for every process.
    #[arg(long, group = "kind")]
    starved: bool,
    /// Primaries lose their followers but not their clients, and execute what is never committed.
    #[arg(long, group = "kind")]
    deposed: bool,
    /// Unless slots move: archive the logs meanwhile, restore random moments, and compare them with the replicas.
    #[arg(long)]
    archived: bool,
    /// With any kind: each node has so many consensus loops.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    loops: u8,
    /// With any kind: executors also take turns between the steps of a consensus loop's turn.
    #[arg(long)]
    interleaved: bool,
    /// With any kind but --starved: replicas are also repacked, as for holes in their heaps.
    #[arg(long, conflicts_with = "starved")]
    holes: bool,
    /// All machines lose power at once, with what was not synced.
    #[arg(long, group = "kind")]
    blackout: bool,
    /// Some records end every process that applies them.
    #[arg(long, group = "kind")]
    deadly: bool,
    /// Nodes are drained or lost for good, and copies come and go.
    #[arg(long, group = "kind")]
    moves: bool,
    /// Shards come and go, and slots move.
    #[arg(long, group = "kind")]
    reshard: bool,
    /// The same under co-location rules, which are set under load.
    #[arg(long, group = "kind")]
    rules: bool,
    /// Most commands have keys on several shards, and their proxies fail between the rounds.
    #[arg(long, group = "kind")]
    transactions: bool,
    /// Instances are created, resharded and deleted beside that of the clients.
    #[arg(long, group = "kind", conflicts_with = "archived")]
    instances: bool,
    /// Machines lose power while the voters of a shard change.
    #[arg(long, group = "kind")]
    regroup: bool,
    /// Deadly records and backlogs among the faults of the other kinds, or damage to most disks.
    #[arg(long, group = "kind")]
    medley: bool,
    /// Nodes get a newer build one by one, and some go back.
    #[arg(long, group = "kind")]
    upgrade: bool,
    /// Eight weeks in fast motion, after which nothing may have piled up.
    #[arg(long, group = "kind")]
    weeks: bool,
    /// Threads.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Stop after this many failures.
    #[arg(long, default_value_t = 5)]
    failures: usize,
    /// Stop after this many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// With --seed: only the totals.
    #[arg(long)]
    quiet: bool,
    /// Do not look for a shorter schedule of a failure.
    #[arg(long)]
    no_shorten: bool,
}

fn parse_seeds(text: &str) -> Result<(u64, u64), String> {
    let (from, to) = text.split_once("..").ok_or("expected A..B")?;
    let number = |text: &str| text.trim().parse::<u64>().map_err(|error| error.to_string());
    Ok((number(from)?, number(to)?))
}

/// Runs the subcommand; false if a promise was broken.
pub fn main(args: &SimArgs) -> bool {
    match args.seed {
        Some(seed) => one(seed, args),
        None => many(args),
    }
}

fn kind(args: &SimArgs) -> PlanKind {
    let chosen = [
        (args.rush, PlanKind::Rush),
        (args.staged, PlanKind::Staged),
        (args.messages, PlanKind::Messages),
        (args.starved, PlanKind::Starved),
        (args.deposed, PlanKind::Deposed),
        (args.blackout, PlanKind::Blackout),
        (args.deadly, PlanKind::Deadly),
        (args.moves, PlanKind::Moves),
        (args.reshard, PlanKind::Reshard),
        (args.rules, PlanKind::Rules),
        (args.transactions, PlanKind::Transactions),
        (args.instances, PlanKind::Instances),
        (args.regroup, PlanKind::Regroup),
        (args.medley, PlanKind::Medley),
        (args.upgrade, PlanKind::Upgrade),
        (args.weeks, PlanKind::Weeks),
    ];
    chosen.iter().find(|(chosen, _)| *chosen).map_or(PlanKind::Plain, |(_, kind)| *kind)
}

fn one(seed: u64, args: &SimArgs) -> bool {
    let plan = plan(args, seed);
    if !args.quiet {
        describe(&plan);
    }
    let report = run_caught(&plan, !args.quiet);
    println!("trace {:016x}; {:?}", report.trace, report.totals);
    let Some(violation) = report.violation else {
        println!("seed {seed}: nothing broken");
        return true;
    };
    println!("seed {seed}: {}: {}", violation.invariant, violation.text);
    if !args.no_shorten {
        print_short(&plan);
    }
    false
}

fn plan(args: &SimArgs, seed: u64) -> Plan {
    let plan = kind(args).plan(seed);
    let plan = if args.holes { plan.with_holes() } else { plan };
    // No log leads across a resharding.
    let archived = args.archived && plan.ambush_percent.is_none();
    Plan { archived, loops: args.loops.into(), interleaved: args.interleaved, ..plan }
}

/// What [`plan`] takes besides the kind.
fn further_options(args: &SimArgs) -> String {
    let loops = format!(" --loops {}", args.loops);
    let options = [
        (args.archived, " --archived"),
        (args.interleaved, " --interleaved"),
        (args.holes, " --holes"),
        (args.loops > 1, &loops),
    ];
    options.iter().filter(|(is_given, _)| *is_given).map(|(_, option)| *option).collect()
}

fn describe(plan: &Plan) {
    let Plan { faults, .. } = plan;
    let mut shown = plan.clone();
    shown.faults = Vec::new();
    println!("{shown:?}");
    println!("{} faults", faults.len());
}

fn print_short(plan: &Plan) {
    let (short, violation) = shorten(plan);
    println!(
        "shortened to {} of {} faults: {}: {}",
        short.faults.len(),
        plan.faults.len(),
        violation.invariant,
        violation.text
    );
    for (at, fault) in &short.faults {
        println!("  {:>8.1} ms  {fault:?}", at.as_secs_f64() * 1000.0);
    }
}

fn many(args: &SimArgs) -> bool {
    let ((from, to), kind) = (args.seeds, kind(args));
    let limit = args.seconds.map(Duration::from_secs);
    let found = search(from, to, args.jobs, args.failures, limit, |seed| plan(args, seed));
    for (seed, violation) in &found.failures {
        println!("seed {seed}: {}: {}", violation.invariant, violation.text);
        if !args.no_shorten {
            print_short(&plan(args, *seed));
        }
        println!("  replay: chaos sim --seed {seed}{}{}", kind.option(), further_options(args));
    }
    println!("{}", found.summary());
    found.failures.is_empty()
}
