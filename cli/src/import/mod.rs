//! `holdfast import`: data of Redis and Valkey, from files or from a running server.

mod caller;
mod check;
mod compare;
mod configuration;
mod copier;
mod events;
mod expiry;
mod files;
mod finish;
mod follow;
mod journal;
mod lineage;
mod live;
mod marks;
mod metrics;
mod parking;
mod primaries;
mod queues;
mod route;
mod scan;
mod scratch;
mod sender;
mod source;
mod spool;
mod state;
mod stream;
mod tls;
mod transfer;

use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::load::Target;
use crate::load::fill;
use crate::output::say;
use crate::process::stop_signal::StopSignal;
use anyhow::{Context, bail, ensure};
use caller::Caller;
use check::Findings;
use files::Files;
use indicatif::{HumanBytes, HumanCount};
use state::{Phase, State};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use compare::{CompareArgs, run as compare};
pub(crate) use expiry::undelayed;
pub(crate) use parking::Undecided;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Whoever does the import says twice a second that it does.
const SILENCE_MAX_MS: u64 = 10_000;
/// Longer than it waits after a lost connection, or for the last writes.
const GONE_AFTER_MS: u64 = 60_000;
/// The exit code of a check, a status or a comparison that has found something wrong.
const NOT_WELL: i32 = 3;

/// Bring the data, users and settings of Redis, Valkey or another Holdfast into an empty cluster.
///
/// From a running server the cluster gets a full sync, then each change as it happens, until
/// `holdfast import finish`. If restarted, the import resumes where it stopped.
#[derive(clap::Args, Clone)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ImportArgs {
    /// RDB files, append-only files or their directories (of a cluster: one of each primary), also with gzip or zstd, or `-`
    /// for the standard input. Or the URI of a running server (of a cluster: any).
    #[arg(required = true, value_name = "FILE|URI")]
    sources: Vec<String>,
    /// Only list what stands in the way, and what would be different here. Exits with 3 if the import would be refused.
    #[arg(long)]
    check: bool,
    /// Leave out keys that cannot be represented here, such as those of modules.
    #[arg(long)]
    skip_unsupported: bool,
    /// For servers that refuse PSYNC: copy keys with SCAN and DUMP, and again on their events. Not exact.
    #[arg(long)]
    scan: bool,
    #[command(flatten)]
    configuration: configuration::Options,
    #[command(flatten)]
    tls: tls::SourceTls,
    /// For temporary files: the server's snapshot and what it sends meanwhile, a pipe's content, replayed append-only files.
    #[arg(long, value_name = "DIR", default_value = ".")]
    work_dir: PathBuf,
    /// Address for Prometheus metrics on the lag of a live import.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<std::net::SocketAddr>,
    #[command(subcommand)]
    command: Option<ImportCommand>,
}

#[derive(clap::Subcommand, Clone)]
enum ImportCommand {
    /// Show the progress of a live import. Exits with 3 if it is broken, or no process does it.
    Status,
    /// Stop the source's writes for good, wait for the last of them, and end the import.
    Finish {
        /// The source is gone for good: end with what has come. Stop the running `holdfast import` first, but not while it
        /// loads its snapshot. Also for keys that an import has left with over 1,114 years to live.
        #[arg(long)]
        without_source: bool,
    },
}

pub(crate) async fn run(args: &ImportArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if let Some(addr) = args.metrics_listen {
        metrics::serve(addr, cluster.clone()).await?;
    }
    match &args.command {
        Some(ImportCommand::Status) => status(cluster).await,
        Some(ImportCommand::Finish { without_source }) => finish(cluster, *without_source).await,
        None => match args.sources.as_slice() {
            [uri] if is_uri(uri) => follow::run(uri, args, cluster).await,
            files => {
                ensure!(!files.iter().any(|file| is_uri(file)), "give one URI, or files");
                let files: Vec<PathBuf> = files.iter().map(PathBuf::from).collect();
                load_files(&files, args, cluster).await
            }
        },
    }
}

/// Also a mistyped one: as a file's name, its password would be printed.
fn is_uri(text: &str) -> bool {
    text.contains("://") || text.split_once('@').is_some_and(|(login, _)| login.contains(":/"))
}

/// Returns if the import is to go on.
fn conclude(findings: &Findings, args: &ImportArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if args.check {
        std::process::exit(if findings.report(cluster.json)? { 0 } else { NOT_WELL });
    }
    findings.admit()
}

async fn load_files(
    paths: &[PathBuf],
    args: &ImportArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let (spec, target) = (present_spec(cluster).await?, Arc::new(Target::of(cluster).await?));
    let (files, mut findings) = Files::check(paths, &args.work_dir, args.skip_unsupported).await?;
    let identity = files.identity();
    files.found.needs.check(&spec, cluster, &mut findings);
    findings.pass(fill::is_empty(&target, &identity, &fill::setbacks(cluster).await?).await);
    let additions = args.configuration.plan(None, &spec, cluster, &mut findings).await;
    conclude(&findings, args, cluster)?;
    let begun = Instant::now();
    additions.users.create(cluster).await?;
    let found = fill::run(cluster, &target, &identity, files.load(&target, 0)).await?;
    configuration::apply_settings(&additions.settings, cluster).await?;
    let seconds = begun.elapsed().as_secs_f64();
    if cluster.json {
        let value = serde_json::json!({
            "keys": found.keys, "unsupported": found.unsupported, "seconds": seconds,
        });
        say!("{value}");
        return Ok(());
    }
    say!("imported {} keys in {seconds:.1} s", HumanCount(found.keys));
    Ok(())
}

async fn state_of(cluster: &ClusterArgs) -> anyhow::Result<(Caller, State)> {
    let mut caller = Caller::new(Arc::new(Target::of(cluster).await?));
    let state = whole_state(&mut caller).await?;
    Ok((caller, state))
}

/// The states of all streams as one: as far as the slowest.
async fn whole_state(caller: &mut Caller) -> anyhow::Result<State> {
    let whole = State::read_all(caller).await?.into_iter().reduce(|mut whole, state| {
        if whole.phase == Phase::Following {
            whole.phase = state.phase;
        }
        if whole.note.is_empty() {
            whole.note = state.note;
        }
        whole.source = format!("{}, {}", whole.source, state.source);
        whole.place.offset += state.place.offset;
        whole.behind_bytes += state.behind_bytes;
        whole.behind_ms = whole.behind_ms.max(state.behind_ms);
        whole.heard_ms = whole.heard_ms.max(state.heard_ms);
        whole
    });
    whole.context("there is no live import into this cluster")
}

async fn status(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (mut caller, state) = state_of(cluster).await?;
    let State { source, phase, behind_bytes, behind_ms, note, .. } = &state;
    let silent_ms = caller.time_ms().await?.abs_diff(state.heard_ms);
    let running = silent_ms < SILENCE_MAX_MS;
    if cluster.json {
        let value = serde_json::json!({
            "source": source,
            "phase": phase.name(),
            "offset": state.place.offset,
            "behind_bytes": behind_bytes,
            "behind_ms": behind_ms,
            "running": running,
            "note": note,
        });
        say!("{value}");
    } else {
        let behind = HumanBytes(*behind_bytes);
        say!("import from {source}: {}", phase.name());
        if running || *phase == Phase::Finished {
            say!("behind the source: {behind}, {:.1} s", *behind_ms as f64 / 1000.0);
        } else {
            say!(
                "nobody has done it for {} s: run the same `holdfast import` again",
                silent_ms / 1000
            );
        }
        if !note.is_empty() {
            say!("{note}");
        }
    }
    // From the cut-over on its process gives no sign of life.
    if *phase == Phase::Broken || !running && matches!(phase, Phase::Filling | Phase::Following) {
        std::process::exit(NOT_WELL);
    }
    Ok(())
}

async fn finish(cluster: &ClusterArgs, without_source: bool) -> anyhow::Result<()> {
    let target = Arc::new(Target::of(cluster).await?);
    let caller = Caller::new(Arc::clone(&target));
    if without_source {
        return ask_to_finish(caller, cluster, true).await;
    }
    let mut stop = StopSignal::new()?;
    tokio::select! {
        ended = ask_to_finish(caller, cluster, false) => return ended,
        () = stop.wait() => {}
    }
    // Or an import that is held up would pause its source, and end, when nobody expects that any more.
    let mut caller = Caller::new(target);
    tokio::select! {
        forgotten = state::forget_finish(&mut caller) => forgotten?,
        () = stop.wait() => bail!("interrupted twice: the import may still finish"),
    }
    bail!(
        "interrupted: the import goes on following, unless it has cut over (`holdfast import status`)"
    )
}

async fn ask_to_finish(
    mut caller: Caller,
    cluster: &ClusterArgs,
    without_source: bool,
) -> anyhow::Result<()> {
    if without_source && State::read_all(&mut caller).await?.is_empty() {
        let count = finish::without_state(&mut caller, cluster).await?;
        let note = format!(
            "no import is known, but {count} keys had their expiry deferred by an earlier import; their expiry times are restored"
        );
        if cluster.json {
            say!("{}", serde_json::json!({ "finished": true, "note": note }));
        } else {
            say!("{note}");
        }
        return Ok(());
    }
    let state = whole_state(&mut caller).await?;
    match state.phase {
        _ if without_source => finish::without_source(&mut caller, cluster).await?,
        Phase::Following => state::want_finish(&mut caller).await?,
        Phase::Finishing if !state.synced => {}
        Phase::Finishing | Phase::Finished => eprintln!(
            "holdfast: the cut-over began {} s ago, and what follows is from then. If the source has taken writes \
             since, they are not here: `holdfast compare` names the difference",
            caller.time_ms().await?.abs_diff(state.heard_ms) / 1000
        ),
        Phase::Filling => bail!("the snapshot is still being loaded"),
        Phase::Broken => bail!("the import is broken: {}", state.note),
    }
    let (mut told, mut hinted) = (false, false);
    let state = loop {
        // In this order: the reason is written before the wish is taken back.
        let is_wanted = state::is_to_finish(&mut caller).await?;
        let state = whole_state(&mut caller).await?;
        let silent_ms = caller.time_ms().await?.abs_diff(state.heard_ms);
        if state.phase == Phase::Finishing && state.synced && !told && !cluster.json {
            say!("{}\nlet the clients use this cluster now", state.note);
            told = true;
        }
        match state.phase {
            Phase::Finished => break state,
            Phase::Broken => bail!("the import is broken: {}", state.note),
            Phase::Following if silent_ms > GONE_AFTER_MS => {
                state::forget_finish(&mut caller).await?;
                bail!(
                    "nobody does the import: run the same `holdfast import` again; if the source is gone for good: --without-source"
                )
            }
            Phase::Finishing if !state.synced && silent_ms > GONE_AFTER_MS => {
                bail!("nobody does the import: run the same `holdfast import` again")
            }
            Phase::Finishing if silent_ms > GONE_AFTER_MS && !hinted => {
                eprintln!(
                    "holdfast: expiry times are still being restored; if `holdfast import` has ended, run it again"
                );
                hinted = true;
            }
            Phase::Following if !is_wanted => {
                bail!("{}", state.note)
            }
            _ => tokio::time::sleep(LOOK_EVERY).await,
        }
    };
    parking::release(&mut caller, true).await?;
    if cluster.json {
        say!("{}", serde_json::json!({ "finished": true, "note": state.note }));
    } else {
        say!("the import from {} is finished: {}", state.source, state.note);
    }
    Ok(())
}
