//! The end of a live import: the source's writes are paused, what is missing comes over, both sides' keys are
//! counted, and keys get back the moments at which they expire.

use super::caller::Caller;
use super::copier::INEXACT;
use super::follow::{Follower, folder_name, left_behind};
use super::journal::Journal;
use super::marks::{OWN, StreamId, is_own};
use super::primaries::Info;
use super::state::{self, Phase, State};
use super::{ImportArgs, configuration, events, expiry, scan};
use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::load::evictions::{Evicted, Reading};
use crate::load::fill::{self, Setbacks};
use crate::load::{Target, call};
use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use holdfast_platform::clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For how long the source holds writes back, in which the cut-over must succeed.
const PAUSE: Duration = Duration::from_secs(60);
/// What is under way takes milliseconds; a source that is not caught up by then goes on.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// `aof-everysec` has synced a write by then.
const SYNCED_AFTER: Duration = Duration::from_secs(2);

/// More replicas than any server has.
const REPLICAS_UNREACHABLE: &str = "1000000";
const YEAR_MS: &str = "31536000000";

const BEGIN_ANEW: &str = "the import must start over, after a FLUSHALL of this cluster";

/// True if everything is here. Otherwise the source and the import go on, and the first state's note says why.
pub(super) async fn cut_over(
    caller: &mut Caller,
    followers: &mut [Follower],
    evictions: &Reading,
    args: &ImportArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<bool> {
    let (mut paused, pause_ends) = (Vec::new(), clock::monotonic() + PAUSE);
    let mut verdict = attempt(caller, followers, evictions, args, cluster, &mut paused).await;
    let are_all_paused = paused.len() == followers.len();
    let state = followers[0].state();
    if let Ok(Verdict::Complete(note)) = &verdict {
        (state.phase, state.note) = (Phase::Finishing, note.clone());
        match make_final(caller, state, cluster).await {
            Ok(()) if clock::monotonic() < pause_ends => {
                let mut ways_back = BTreeSet::new();
                for server in &mut paused {
                    ways_back.insert(refuse_writes(server).await);
                }
                state.note += &match Option::<Vec<_>>::from_iter(ways_back) {
                    Some(ways) if are_all_paused => format!(
                        "; the source takes no writes until it restarts or is sent {}",
                        ways.join(" or ")
                    ),
                    _ => "; the source cannot be made to refuse writes, so what is written to it from now on stays there".to_owned(),
                };
                state.synced = true;
                return Ok(true);
            }
            Ok(()) => (state.phase, verdict) = (Phase::Following, Ok(Verdict::too_late())),
            Err(error) => verdict = Err(error),
        }
    }
    for server in paused.iter_mut().filter(|_| clock::monotonic() < pause_ends) {
        // The pause ends by itself too; a later one is another process's.
        let _ = server.call(&["CLIENT", "UNPAUSE"]).await;
    }
    if let Verdict::GoOn(reason) = verdict? {
        state.note = format!("not finished: {reason}");
    }
    state.renew(caller).await?;
    state::forget_finish(caller).await?;
    Ok(false)
}

/// For good, so that no client which was forgotten writes where nobody reads. Returns the command that ends it.
async fn refuse_writes(server: &mut Connection) -> Option<String> {
    let by_setting = async {
        let former = call(server, &["CONFIG", "GET", "min-replicas-*"]).await?;
        let value_of = |name: &str| {
            let pairs = former.as_array().unwrap_or_default().as_chunks().0;
            let [_, value] = pairs.iter().find(|[it, _]| it.as_bytes() == Some(name.as_bytes()))?;
            value.as_integer()
        };
        // 0 would turn the other setting off.
        if value_of("min-replicas-max-lag") == Some(0) {
            call(server, &["CONFIG", "SET", "min-replicas-max-lag", "10"]).await?;
        }
        call(server, &["CONFIG", "SET", "min-replicas-to-write", REPLICAS_UNREACHABLE]).await?;
        let former =
            value_of("min-replicas-to-write").filter(|it| it.to_string() != REPLICAS_UNREACHABLE);
        anyhow::Ok(format!("`CONFIG SET min-replicas-to-write {}`", former.unwrap_or(0)))
    };
    if let Ok(way_back) = by_setting.await {
        return Some(way_back);
    }
    let paused = call(server, &["CLIENT", "PAUSE", YEAR_MS, "WRITE"]).await;
    paused.ok().map(|_| "`CLIENT UNPAUSE`".to_owned())
}

/// Waits until the source's last writes and the new phase are on the disks. An import that a loss of power took back
/// could not go on, while clients already write here.
async fn make_final(
    caller: &mut Caller,
    state: &mut State,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    state.renew(caller).await?;
    let setbacks = setbacks_when_synced(caller, cluster).await?;
    setbacks.check_against(&state.setbacks).context(BEGIN_ANEW)?;
    Ok(())
}

/// Takes a cut-over back whose process ended before any client was invited: they are still with the source, whose pause
/// ends. After a loss of power that cannot be known.
pub(super) async fn take_back(
    caller: &mut Caller,
    states: Vec<State>,
    cluster: &ClusterArgs,
) -> anyhow::Result<Vec<State>> {
    let is_open = |state: &State| state.phase == Phase::Finishing && !state.synced;
    if !states.first().is_some_and(is_open) {
        return Ok(states);
    }
    let mut states = left_behind(caller, states).await?;
    if !is_open(&states[0]) {
        return Ok(states);
    }
    // One that was only suspended invites nobody from now on, or has done so when the states are read again.
    caller.call(0, &["HSET", &StreamId(0).state(), "owner", ""]).await?;
    let setbacks = setbacks_when_synced(caller, cluster).await?;
    states = State::read_all(caller).await?;
    if let Some(state) = states.first_mut().filter(|state| is_open(state))
        && setbacks.check_against(&state.setbacks).is_ok()
    {
        state.phase = Phase::Following;
        "not finished: the cut-over was interrupted; run `holdfast import finish` again"
            .clone_into(&mut state.note);
    }
    Ok(states)
}

/// When all that is written now is either synced or lost.
async fn setbacks_when_synced(
    caller: &mut Caller,
    cluster: &ClusterArgs,
) -> anyhow::Result<Setbacks> {
    // Nothing tells when all shards have synced.
    tokio::time::sleep(SYNCED_AFTER).await;
    // A shard that has just lost power answers only after its recovery.
    caller.call(0, &["DBSIZE"]).await?;
    fill::setbacks(cluster).await
}

/// With a text for the operator.
enum Verdict {
    Complete(String),
    GoOn(String),
}

impl Verdict {
    fn too_late() -> Self {
        Self::GoOn("the source's pause has ended meanwhile".to_owned())
    }
}

async fn attempt(
    caller: &mut Caller,
    followers: &mut [Follower],
    evictions: &Reading,
    args: &ImportArgs,
    cluster: &ClusterArgs,
    paused: &mut Vec<Connection>,
) -> anyhow::Result<Verdict> {
    let (begun, mut infos) = (Instant::now(), Vec::new());
    for follower in &*followers {
        match pause(follower, paused).await {
            Ok(info) => infos.push(info),
            Err(error) => {
                return Ok(Verdict::GoOn(format!(
                    "the source's writes cannot be paused: {error:#}. If it is gone for good: --without-source"
                )));
            }
        }
    }
    let catching_up =
        followers.iter_mut().zip(&infos).map(|(follower, info)| catch_up(follower, info, begun));
    if try_join_all(catching_up).await?.contains(&false) {
        return Ok(Verdict::GoOn("the source is too far ahead".to_owned()));
    }
    let total = |figure| {
        infos.iter().flat_map(|info| info.keyspace(figure)).map(|(_, count)| count).sum::<u64>()
    };
    let (there, here) = (total("keys"), count(caller, followers.len()).await?);
    // After the count: a shard that has just lost power answers only after its recovery.
    let setbacks = match fill::setbacks(cluster).await {
        Ok(setbacks) => setbacks,
        Err(error) => return Ok(Verdict::GoOn(format!("{error:#}"))),
    };
    for follower in &mut *followers {
        setbacks.check_against(&follower.state().setbacks).context(BEGIN_ANEW)?;
    }
    // The policy may have been changed since the import began.
    let evicted = match fill::reading(cluster, caller.target()).await {
        Ok(present) => evictions.until(Some(&present)),
        Err(error) => return Ok(Verdict::GoOn(format!("{error:#}"))),
    };
    ensure!(
        args.scan || evicted == Evicted::Keys(0),
        "keys were evicted, or may have been, and later changes may have partly recreated them. With \
         `noeviction` the same command starts over"
    );
    let counts = format!("{there} keys there, {here} here");
    // Nothing has expired here that has not there, so the counts of an exact import are equal.
    if there != here && !args.scan && !args.skip_unsupported {
        return Ok(Verdict::GoOn(format!("{counts}; `holdfast compare` names the difference")));
    }
    if !state::is_to_finish(caller).await? {
        return Ok(Verdict::GoOn("`import finish` was interrupted".to_owned()));
    }
    if begun.elapsed() + SYNCED_AFTER > PAUSE {
        return Ok(Verdict::too_late());
    }
    // Redis's and Valkey's name.
    followers[0].state().field_expiry = total("subexpiry") + total("keys_with_volatile_items") > 0;
    let way = if args.scan { format!("; {INEXACT}") } else { String::new() };
    Ok(Verdict::Complete(format!("{counts} after {} ms{way}", begun.elapsed().as_millis())))
}

/// Has a primary refuse writes, and says what it has then.
async fn pause(follower: &Follower, paused: &mut Vec<Connection>) -> anyhow::Result<Info> {
    let mut server = follower.source().connect().await?;
    let answer =
        call(&mut server, &["CLIENT", "PAUSE", &PAUSE.as_millis().to_string(), "WRITE"]).await;
    let info = Info::of(&mut server).await;
    match (answer, follower) {
        (Ok(_), _) => paused.push(server),
        // Services that refuse PSYNC mostly refuse this too.
        (Err(_), Follower::Copier(_)) => {}
        (Err(error), Follower::Replica(_)) => return Err(error),
    }
    let info = info?;
    ensure!(info.field("role") != "slave", "it has just become a replica");
    Ok(info)
}

async fn catch_up(follower: &mut Follower, info: &Info, begun: Instant) -> anyhow::Result<bool> {
    let live = match follower {
        Follower::Replica(live) => live,
        Follower::Copier(copier) => {
            let Ok(mut server) = copier.source.connect().await else { return Ok(false) };
            // What has changed while they were off is not known, so the import cannot go on.
            events::check(&mut server).await?;
            copier.copy_libraries().await?;
            return copier.catch_up().await;
        }
    };
    let end =
        info.field("master_repl_offset").parse().context("the length of the source's stream")?;
    while !live.has_reached(info.field("master_replid"), end) {
        if begun.elapsed() >= CATCH_UP_MAX {
            return Ok(false);
        }
        live.step().await?;
    }
    Ok(true)
}

/// The cluster's keys without those of the import.
async fn count(caller: &mut Caller, streams: usize) -> anyhow::Result<u64> {
    let questions: Vec<_> =
        (0..streams).map(|number| StreamId(number).with_keys("EXISTS")).collect();
    // Each stream has a state.
    let (mut all, mut own) = (0, streams as u64);
    for (database, keys) in caller.keyspace().await? {
        all += keys;
        for answer in caller.call_all(database, &questions).await? {
            own += answer.as_integer().context("EXISTS")? as u64;
        }
    }
    Ok(all.saturating_sub(own))
}

/// Ends an import with what is here.
pub(super) async fn without_source(
    caller: &mut Caller,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let states = State::read_all(caller).await?;
    let mut states = left_behind(caller, states).await.context("stop `holdfast import` first")?;
    let setbacks = fill::setbacks(cluster).await?;
    let is_exact = |state: &State| {
        state.phase == Phase::Following && setbacks.check_against(&state.setbacks).is_ok()
    };
    let note = match states.iter().all(is_exact) {
        true => "without the source: its last writes may be missing",
        false => "without the source, and incomplete: keys may be missing or differ",
    };
    ensure!(!states.is_empty(), "there is no live import into this cluster");
    if let Some(state) = states.iter().find(|state| state.phase == Phase::Filling) {
        // After a setback the cluster may have been in use for long.
        ensure!(
            setbacks.check_against(&state.setbacks).is_err(),
            "the snapshot of {} was not loaded completely. If it has arrived (not with --scan), it is in the import's --work-dir, in {}: FLUSHALL, and import that file \
             (of a cluster: one of each primary). To end with the part that is here: `DEL {OWN}`, and this command again",
            state.source,
            folder_name(&state.owner)
        );
    }
    for state in &mut states {
        // A process that was only suspended ends when it wakes.
        let former = std::mem::take(&mut state.owner);
        state.write_over(caller, Some(&former)).await?;
    }
    // From the cut-over on clients may have changed those keys.
    for state in states.iter().filter(|state| is_exact(state) && is_exact(&states[0])) {
        let journal = Journal::read(caller, state.stream).await?;
        let is_open = |journal: &Journal| state.known().is_some_and(|at| at.offset < journal.end);
        for (database, command) in journal.filter(is_open).into_iter().flat_map(|it| it.effects) {
            state
                .as_owner(caller, database, &command)
                .await
                .context("complete the source's last command")?;
        }
    }
    let state = &mut states[0];
    if ![Phase::Finishing, Phase::Finished].contains(&state.phase) {
        // Nobody can say. Its snapshot may have had some even if clients of this cluster cannot make any.
        state.field_expiry = true;
        (state.phase, state.note, state.synced) = (Phase::Finishing, note.to_owned(), true);
    }
    complete(caller, state, cluster).await
}

/// For what an import has left whose state is gone: evicted, or removed at its end, to which a restored shard has not come.
/// Says how many keys have got back when they expire.
pub(super) async fn without_state(
    caller: &mut Caller,
    cluster: &ClusterArgs,
) -> anyhow::Result<u64> {
    // There may have been no import: clients' keys with a thousand years to live stay as they are.
    let moments = expiry::century(caller.time_ms().await?);
    let mut own = Caller::new(Arc::new(Target::unrestricted(cluster)?));
    let count = expiry::settle(&mut own, true, &moments).await.context("restore expiry times")?;
    scan::delete(caller, &format!("{OWN}:*"), |_, key| is_own(key)).await?;
    super::parking::release(caller, false).await?;
    Ok(count)
}

/// What is left when everything is here. Clients may write already, so this may be repeated, but nothing before it.
pub(super) async fn complete(
    caller: &mut Caller,
    state: &mut State,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    // Its process has ended at the cut-over. Clients may have been invited, so it cannot begin anew.
    if !state.synced {
        if setbacks_when_synced(caller, cluster).await?.check_against(&state.setbacks).is_err() {
            state.note =
                "a shard lost power at the cut-over, and the source's last writes may be missing: \
                          `holdfast compare` names the difference"
                    .to_owned();
        }
        state.synced = true;
    }
    configuration::apply_settings(&state.settings, cluster).await?;
    // Its scripts are to run also where those of clients may not.
    let mut own = Caller::new(Arc::new(Target::unrestricted(cluster)?));
    loop {
        state.write_own(caller).await?;
        let before = fill::setbacks(cluster).await?;
        expiry::settle(&mut own, state.field_expiry, &expiry::ANY)
            .await
            .context("restore expiry times")?;
        // A loss of power would undo that, and nobody would do it again.
        if setbacks_when_synced(caller, cluster).await?.check_against(&before).is_ok() {
            break;
        }
    }
    // All but the first state, which `import finish` reads.
    scan::delete(caller, &format!("{OWN}:*"), |_, key| is_own(key)).await?;
    state.phase = Phase::Finished;
    state.write_own(caller).await
}
