//! A live import as a whole: a follower for each primary of the source, from the start to the cut-over.

use super::caller::Caller;
use super::check::{Findings, Needs, check_rights, needs_of};
use super::configuration::Additions;
use super::copier::{Copier, INEXACT};
use super::lineage::Server;
use super::live::{Live, Plan};
use super::marks::StreamId;
use super::primaries::{self, Info, SLOTS_MOVE, Source};
use super::state::{self, Phase, State, Wish};
use super::{ImportArgs, events, finish};
use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::load::claim::{self, Claim};
use crate::load::evictions::Reading;
use crate::load::fill::{self, Setbacks};
use crate::load::{FENCE, Target};
use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::placement::{Placement, SETTING};
use indicatif::{MultiProgress, ProgressBar};
use std::path::Path;
use std::sync::Arc;

const NOT_EMPTY: &str = "the cluster has keys already; it must be empty: run FLUSHALL there, or import into a new instance";

/// Brings one primary's keys.
pub(super) enum Follower {
    Replica(Box<Live>),
    Copier(Box<Copier>),
}

impl Follower {
    pub(super) fn source(&self) -> &Source {
        match self {
            Self::Replica(live) => &live.plan.source,
            Self::Copier(copier) => &copier.source,
        }
    }

    pub(super) fn state(&mut self) -> &mut State {
        match self {
            Self::Replica(live) => &mut live.state,
            Self::Copier(copier) => &mut copier.state,
        }
    }

    async fn follow(&mut self, wish: &Wish) -> anyhow::Result<()> {
        match self {
            Self::Replica(live) => live.follow(wish).await,
            Self::Copier(copier) => copier.follow(wish).await,
        }
    }
}

pub(super) async fn run(uri: &str, args: &ImportArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let target = Arc::new(Target::of(cluster).await?);
    let mut caller = Caller::new(Arc::clone(&target));
    let states = State::read_all(&mut caller).await?;
    let former = states.first().map(|state| state.owner.clone()).unwrap_or_default();
    let mut states =
        if args.check { states } else { finish::take_back(&mut caller, states, cluster).await? };
    if let Some(state) = states.first_mut().filter(|it| it.phase == Phase::Finishing && !args.check)
    {
        remove_folder(&args.work_dir, &former);
        return finish::complete(&mut caller, state, cluster).await;
    }
    let (spec, setbacks) = (present_spec(cluster).await?, fill::setbacks(cluster).await?);
    let (evictions, mut findings) = (fill::reading(cluster, &target).await?, Findings::default());
    let sources = findings.pass(primaries::discover(uri, &args.tls).await).unwrap_or_default();
    let mut args = args.clone();
    if let Some(source) = sources.first() {
        let (theirs, own) = (source.info().await?, Info::new(&caller.call(0, &["INFO"]).await?));
        ensure!(theirs.field("run_id") != own.field("run_id"), "the source is this cluster itself");
        // It serves no PSYNC.
        args.scan |= theirs.is_holdfast();
    }
    let (args, mut additions) = (&args, Additions::default());
    for (at, source) in sources.iter().enumerate() {
        findings
            .pass(check(source, states.get(at), args.scan).await.with_context(|| source.name()));
    }
    for source in sources.iter().filter(|_| !args.scan) {
        let asked = check_rights(source, &mut findings).await;
        findings.pass(asked.with_context(|| source.name()));
    }
    // Later changes would make an evicted key anew, with a part of its value.
    if !args.scan && evictions.may_evict {
        findings.obstacle(format!(
            "a live import needs a cluster that evicts nothing: `{} parameters set maxmemory-policy=noeviction` until it is finished",
            cluster.command()
        ));
    }
    let (mut needs, reported) = (Needs::default(), ClusterSettings::of(&spec).compatibility);
    // An import that goes on has been through this.
    if states.iter().all(|state| state.known().is_none()) {
        for source in &sources {
            let found = needs_of(source, reported, args.skip_unsupported, &mut findings).await;
            needs.add(findings.pass(found.with_context(|| source.name())).unwrap_or_default());
        }
    }
    needs.check(&spec, cluster, &mut findings);
    if states.is_empty() {
        if target.key_count().await? > 0 {
            findings.obstacle(NOT_EMPTY.to_owned());
        }
        if let Some(source) = sources.first() {
            additions = args.configuration.plan(Some(source), &spec, cluster, &mut findings).await;
        }
    }
    super::conclude(&findings, args, cluster)?;
    additions.users.create(cluster).await?;
    target.learn_shards(&fill::topology(cluster).await?)?;
    let rules = spec.settings.get(SETTING).map_or("", String::as_str);
    let first = State { settings: additions.settings, ..State::default() };
    let states = take_over(&mut caller, states, &sources, first, setbacks, rules).await?;
    let owner = &states[0].owner;
    target.claim(Claim::new(&["HGET", &StreamId(0).state(), "owner"], owner.clone()));
    remove_folder(&args.work_dir, &former);
    // Holds only what is still to be done, which would come again from the source.
    let folder = tempfile::Builder::new()
        .prefix(&folder_name(owner))
        .rand_bytes(0)
        .tempdir_in(&args.work_dir)?;
    let (bars, mut followers) = (MultiProgress::new(), Vec::new());
    for (source, state) in sources.into_iter().zip(states) {
        let target = Arc::clone(&target);
        if args.scan {
            eprintln!("holdfast: {} is followed {INEXACT}", source.name());
            followers.push(Follower::Copier(Box::new(Copier::new(
                source,
                target,
                state,
                args.skip_unsupported,
            ))));
            continue;
        }
        let plan = Plan {
            source,
            target,
            placement: Placement::parse(rules).map_err(anyhow::Error::msg)?,
            databases: u16::try_from(spec.databases_for_clients(&ClusterSettings::of(&spec)))?,
            folder: folder.path().join(state.stream.0.to_string()),
            skips_unsupported: args.skip_unsupported,
        };
        let live = Live::begin(plan, state, bars.add(ProgressBar::new_spinner())).await?;
        followers.push(Follower::Replica(Box::new(live)));
    }
    conduct(&mut caller, followers, &evictions, args, cluster).await
}

pub(super) fn folder_name(owner: &str) -> String {
    format!("holdfast-import-{owner}")
}

/// That of a process which was cut off. Its name comes from a key that clients can write.
fn remove_folder(work_dir: &Path, owner: &str) {
    if hex::decode(owner).is_ok() {
        // Mostly there is none.
        let _ = std::fs::remove_dir_all(work_dir.join(folder_name(owner)));
    }
}

async fn conduct(
    caller: &mut Caller,
    mut followers: Vec<Follower>,
    evictions: &Reading,
    args: &ImportArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let followed = async {
        loop {
            let wish = Wish::default();
            try_join_all(followers.iter_mut().map(|follower| follower.follow(&wish))).await?;
            if !state::is_to_finish(caller).await? {
                continue;
            }
            if finish::cut_over(caller, &mut followers, evictions, args, cluster).await? {
                return anyhow::Ok(());
            }
        }
    };
    let Err(error) = followed.await else {
        return finish::complete(caller, followers[0].state(), cluster).await;
    };
    // What was done halfway cannot be gone on with.
    for follower in &mut followers {
        // If the import is not this process's any more, clients may be using the cluster.
        let _ = follower.state().give_up(caller, format!("{error:#}")).await;
    }
    Err(error)
}

/// Refuses a server that cannot be followed, or not from `state` on.
async fn check(source: &Source, state: Option<&State>, by_scan: bool) -> anyhow::Result<()> {
    let info = source.info().await?;
    ensure!(
        info.field("role") != "slave",
        "it is a replica, whose writes cannot be paused; name its primary"
    );
    let mut server = source.connect().await?;
    if by_scan {
        events::check(&mut server).await?;
    }
    let Some(state) = state else { return Ok(()) };
    ensure!(state.phase != Phase::Finished, "this import is finished; `import finish` ends it");
    let succeeds = !state.history.is_empty() && info.continues(&state.history);
    ensure!(
        state.source == source.name() || succeeds,
        "the cluster holds an import from {}; FLUSHALL removes it",
        state.source
    );
    ensure!(state.slots == slots(source), SLOTS_MOVE);
    state.lineage().check(&Server::new(source.name(), &info), &info)
}

fn slots(source: &Source) -> String {
    let ranges = source.slots.iter().map(|slots| format!("{}-{}", slots.start(), slots.end()));
    ranges.collect::<Vec<_>>().join(",")
}

/// The states as the last process has left them; an error if it is still at work.
pub(super) async fn left_behind(
    caller: &mut Caller,
    states: Vec<State>,
) -> anyhow::Result<Vec<State>> {
    let heard_ms = states.iter().map(|state| state.heard_ms).max().unwrap_or_default();
    let asked_ms = caller.time_ms().await?;
    if asked_ms.saturating_sub(heard_ms) >= FENCE.as_millis() as u64 {
        return Ok(states);
    }
    // Another process does it, or did it until a moment ago, and requests of its are still held.
    let before: Vec<_> = states.iter().map(|state| state.heard_ms).collect();
    tokio::time::sleep(FENCE).await;
    let states = State::read_all(caller).await?;
    // It may have been heard last while the clocks were ahead.
    let first_ms = before.iter().copied().min().unwrap_or_default();
    let is_old = |state: &State| {
        (first_ms..=asked_ms).contains(&state.heard_ms) || before.contains(&state.heard_ms)
    };
    let is_silent = !states.is_empty() && states.iter().all(is_old);
    ensure!(is_silent, "another process does this import already");
    Ok(states)
}

/// The states to go on from, as this process's own. Those that are missing begin as `first`.
async fn take_over(
    caller: &mut Caller,
    states: Vec<State>,
    sources: &[Source],
    first: State,
    setbacks: Setbacks,
    rules: &str,
) -> anyhow::Result<Vec<State>> {
    ensure!(!states.is_empty() || caller.target().key_count().await? == 0, NOT_EMPTY);
    let mut states = left_behind(caller, states).await?;
    let is_cut_over = |state: &State| [Phase::Finishing, Phase::Finished].contains(&state.phase);
    ensure!(!states.iter().any(is_cut_over), "another process has come to the cut-over meanwhile");
    for state in &states {
        // What was lost may be the end of this import.
        ensure!(
            !setbacks.may_hide_an_end(&state.setbacks),
            "a shard has lost writes, or was removed, since this import began (`holdfast events`), so it \
             cannot go on. If it had been finished, and clients use this cluster: `holdfast import finish \
             --without-source`. If not: FLUSHALL, and this command starts over"
        );
    }
    // Whoever asked an earlier process for it does not expect a pause of the source now.
    state::forget_finish(caller).await?;
    let former: Vec<_> = states.iter().map(|state| state.owner.clone()).collect();
    let libraries = if states.is_empty() { caller.libraries().await? } else { None };
    let libraries = libraries.map(|names| names.join(","));
    states.resize(sources.len(), State { libraries, ..first });
    let owner = claim::new_owner();
    for (number, (state, source)) in states.iter_mut().zip(sources).enumerate() {
        if state.known().is_none() || state.rules != rules {
            (state.phase, state.setbacks) = (Phase::Filling, setbacks.clone());
            rules.clone_into(&mut state.rules);
        }
        (state.stream, state.source, state.slots) =
            (StreamId(number), source.name(), slots(source));
        (state.owner, state.heard_ms) = (owner.clone(), caller.time_ms().await?);
        state.write_over(caller, former.get(number).map(String::as_str)).await?;
    }
    Ok(states)
}
