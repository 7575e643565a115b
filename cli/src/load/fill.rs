//! An empty cluster while it is being filled, by a backup or by a file.
//!
//! The key [`MARK`] says with what, and by whom. So something that was cut off can be begun again, and nobody takes half of it
//! for the whole.

use super::claim::{self, Claim, Lost};
use super::evictions::{self, Evicted, Reading};
use super::{FENCE, OUTAGE_MAX, RETRY_PAUSE, ShardMap, Target};
use crate::cluster::ClusterArgs;
use crate::load;
use anyhow::{Context as _, bail, ensure};
use holdfast_engine::rdb::{FileItem, FileKey, FileReader};
use holdfast_platform::clock;
use holdfast_proto::migration::{IMPORT_FINISHED, IMPORT_MARK, is_restore_mark};
use holdfast_proto::v1;
use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) const MARK: &str = holdfast_proto::migration::RESTORE_MARK;
/// In the mark, between what fills the cluster and who does it.
const BY: &str = holdfast_proto::migration::RESTORE_MARK_BY;
/// Behind that, before the cluster's [`Setbacks`] when it began.
const AFTER: &str = "; after ";
/// Behind that, before the backup of what the cluster had.
const IN_PLACE_OF: &str = "; in place of backup ";

/// The data of a cluster that was rebalanced around large keys fit only slots that lie as they did there.
const MAKE_ROOM: &str = "Each shard has an equal share of maxmemory: raise that until all is loaded and `holdfast rebalance` has spread it";

#[derive(Debug, thiserror::Error)]
#[error("it does not fit within maxmemory: {0} keys were evicted")]
struct NoRoom(u64);

#[derive(Debug, thiserror::Error)]
#[error(
    "shard {0} may have lost writes meanwhile (`holdfast events`). Give the same command again: that goes on, or says what to do instead"
)]
struct SetBack(String);

/// The count of evictions says nothing, and something that was stored is gone.
#[derive(Debug, thiserror::Error)]
#[error("keys may have been evicted to stay within maxmemory")]
struct PerhapsEvicted;

/// Fills an empty cluster with `what`. If `load` fails, the cluster is empty again; but not if an earlier attempt had
/// begun it, since clients may have written to it for days.
pub(crate) async fn run<T>(
    cluster: &ClusterArgs,
    target: &Arc<Target>,
    what: &str,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let before = setbacks(cluster).await?;
    let was_empty = is_empty(target, what, &before).await?;
    let text = mark_text(what, &before);
    let mark = Mark::set(target, text.clone(), !was_empty, clock::monotonic() + FENCE).await?;
    let (loaded, suspended) = claim::noting_suspension(without_losses(cluster, target, load)).await;
    let error = match loaded {
        Ok(loaded) => return mark.remove().await.map(|()| loaded),
        Err(error) => error,
    };
    let is_own =
        mark.put_back_if_evicted(&error).await || mark.claim.check_now(target).await.is_ok();
    // The mark may be among the writes that were lost, and the next attempt needs one. Nothing is removed, since
    // another process may as well have finished the work.
    if !is_own && error.is::<SetBack>() && !suspended {
        let text = mark_text(what, &setbacks(cluster).await?);
        if target.call(&["SET", MARK, &text, "NX"]).await.is_ok_and(|set| set.as_bytes().is_some())
        {
            return Err(error
                .context("the cluster is filled in part only, unless another run has finished"));
        }
    }
    // Whoever takes over waits for as long.
    let until = mark.claim.confirmed().await + FENCE;
    Err(error.context(if !is_own {
        "the cluster is left as it is"
    } else if was_empty && target.empty(until, MARK, &text).await.is_ok() {
        "the cluster was emptied again"
    } else {
        "the cluster is filled in part only"
    }))
}

/// Fails if keys that were taken may be gone: a cluster that may evict takes any amount without an error, and a
/// loss of power takes the last writes.
pub(crate) async fn without_losses<T>(
    cluster: &ClusterArgs,
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let (loaded, evicted) = watched(cluster, target, load).await?;
    match evicted {
        Evicted::Keys(keys) => ensure!(keys == 0, NoRoom(keys)),
        // Without its claim nobody knows whose keys they are.
        Evicted::Unknown if loaded.is_err() => return loaded.context(PerhapsEvicted),
        Evicted::Unknown => {
            let keys = evictions::missing(target).await?;
            if keys > 0 {
                return Err(PerhapsEvicted).context(format!(
                    "{keys} keys are missing (also those count that clients have deleted, or that several files have)"
                ));
            }
        }
    }
    Ok(loaded?)
}

/// The same for a cluster that is in use, where evictions may be as usual: they are only counted.
pub(crate) async fn without_setbacks<T>(
    cluster: &ClusterArgs,
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Evicted)> {
    let (loaded, evicted) = watched(cluster, target, load).await?;
    Ok((loaded?, evicted))
}

/// A setback or an eviction would explain a claim that is gone, so that error is the caller's to tell.
async fn watched<T>(
    cluster: &ClusterArgs,
    target: &Target,
    load: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(Result<T, Lost>, Evicted)> {
    let former = topology(cluster).await?;
    target.learn_shards(&former)?;
    let before = Reading::new(evicted_keys(target).await?, &former);
    let loaded = match load.await {
        Ok(loaded) => Ok(loaded),
        Err(error) if error.is::<Lost>() => Err(Lost),
        Err(error) if is_out_of_memory(&error) => bail!("{error:#} {MAKE_ROOM}"),
        Err(error) => return Err(error),
    };
    let count = evicted_keys(target).await?;
    // That is no reason to remove what was loaded.
    let present = topology(cluster).await.inspect_err(|error| {
        eprintln!("holdfast: whether a shard has lost writes meanwhile is not known: {error:#}");
    });
    if let Ok(present) = &present {
        Setbacks::of(present).check_against(&Setbacks::of(&former))?;
    }
    Ok((loaded, before.until(present.ok().map(|it| Reading::new(count, &it)).as_ref())))
}

/// Of the cluster's evictions now.
pub(crate) async fn reading(cluster: &ClusterArgs, target: &Target) -> anyhow::Result<Reading> {
    Ok(Reading::new(evicted_keys(target).await?, &topology(cluster).await?))
}

async fn evicted_keys(target: &Target) -> anyhow::Result<u64> {
    // This waits for all shards, also for one that has just lost power. INFO leaves those out.
    target.call(&["DBSIZE"]).await?;
    target.figure("evicted_keys").await
}

/// Names the last time that each shard went on without all that it had, in a word each: its id, the number of its last recovery,
/// and the replica that it was founded anew with. Each shard's id alone is a word too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Setbacks(pub(crate) String);

impl Setbacks {
    fn of(topology: &v1::Topology) -> Self {
        let mut found = Vec::new();
        for shard in &topology.shards {
            let id = shard.id;
            found.push(id.to_string());
            found.extend(shard.recovery.iter().map(|recovery| format!("{id}:{}", recovery.number)));
            let refounded = shard.replicas.iter().filter(|replica| replica.origin.is_some());
            found.extend(refounded.map(|replica| format!("{id}:r{}", replica.raft_id)));
        }
        Self(found.join(" "))
    }

    /// Fails if there is a new one.
    pub(crate) fn check_against(&self, former: &Self) -> anyhow::Result<()> {
        let former: BTreeSet<&str> = former.0.split_whitespace().collect();
        let mut new = self.0.split_whitespace().filter(|word| !former.contains(word));
        match new.find_map(|word| word.split_once(':')) {
            None => Ok(()),
            Some((shard, _)) => bail!(SetBack(shard.to_owned())),
        }
    }

    /// Whether something that has ended since `former` may seem unfinished. A shard that is gone has taken its setbacks along.
    pub(crate) fn may_hide_an_end(&self, former: &Self) -> bool {
        let is_gone =
            |word: &str| !word.contains(':') && self.0.split_whitespace().all(|it| it != word);
        self.check_against(former).is_err() || former.0.split_whitespace().any(is_gone)
    }
}

/// As the sentinels have them now.
pub(crate) async fn setbacks(cluster: &ClusterArgs) -> anyhow::Result<Setbacks> {
    Ok(Setbacks::of(&topology(cluster).await?))
}

pub(crate) async fn topology(cluster: &ClusterArgs) -> anyhow::Result<v1::Topology> {
    let (access, begun) = (cluster.access()?, Instant::now());
    loop {
        match access.topology().await {
            Ok(topology) => return Ok(topology),
            Err(error) if begun.elapsed() >= OUTAGE_MAX => return Err(error),
            // Nothing tells when the sentinels are back.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

/// Refuses what is surely too large: data take more in memory than these bytes in a file.
pub(crate) async fn check_room(target: &Target, bytes: u64) -> anyhow::Result<()> {
    let limit = target.figure("maxmemory").await?;
    ensure!(
        limit == 0 || bytes <= limit,
        "it does not fit: it has {bytes} bytes, and maxmemory is {limit}"
    );
    Ok(())
}

/// The same for each shard, by the keys of a file and the slots that the shards have now. Blocks.
pub(crate) fn check_shares(
    topology: &v1::Topology,
    file: impl Read,
    is_wanted: impl Fn(&FileKey) -> bool,
) -> anyhow::Result<()> {
    let divisor = topology.spec.as_ref().map_or(1, v1::ClusterSpec::memory_divisor);
    let share = topology.settings().maxmemory / u64::from(divisor);
    if share == 0 || topology.shards.len() == 1 {
        return Ok(());
    }
    let (mut reader, map) = (FileReader::open(file)?, ShardMap::of(topology)?);
    let mut sums = vec![0; topology.shards.len()];
    while let Some(item) = reader.next_item()? {
        if let FileItem::Key(key) = item
            && is_wanted(&key)
        {
            sums[map.position(key.database, key.name())] +=
                (key.name().len() + key.dump().len()) as u64;
        }
    }
    for (shard, bytes) in topology.shards.iter().zip(sums) {
        ensure!(
            bytes <= share,
            "it does not fit: shard {} would get {bytes} bytes, and its share of maxmemory is {share}. {MAKE_ROOM}",
            shard.id
        );
    }
    Ok(())
}

pub(crate) fn is_out_of_memory(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains(": OOM ")
}

/// `None` also if the key is a client's.
async fn read_mark(target: &Target) -> anyhow::Result<Option<String>> {
    let value = match target.call(&["GET", MARK]).await {
        Err(error) if is_of_wrong_type(&error) => return Ok(None),
        value => value?,
    };
    let mark = value.as_bytes().filter(|value| is_restore_mark(value));
    Ok(mark.map(|mark| String::from_utf8_lossy(mark).into_owned()))
}

/// A live import would go on writing for a moment after the cluster is emptied, and would not notice keys that are written over.
pub(crate) async fn refuse_if_importing(target: &Target) -> anyhow::Result<()> {
    let (field, finished) = IMPORT_FINISHED;
    let phase = match target.call(&["HGET", IMPORT_MARK, field]).await {
        Err(error) if is_of_wrong_type(&error) => return Ok(()),
        phase => phase?,
    };
    ensure!(
        phase.as_bytes().is_none_or(|phase| phase == finished.as_bytes()),
        "an import from a running server has not finished (`holdfast import status`), and nothing was changed. To abandon it, stop \
         its process, and then `DEL {IMPORT_MARK}`"
    );
    Ok(())
}

pub(crate) fn is_of_wrong_type(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains(": WRONGTYPE ")
}

fn mark_text(what: &str, setbacks: &Setbacks) -> String {
    format!("{what}{BY}{}{AFTER}{}", claim::new_owner(), setbacks.0)
}

/// `None`: the text is not one of [`mark_text`].
fn setbacks_in(mark: &str) -> Option<Setbacks> {
    let (_, rest) = mark.rsplit_once(BY)?.1.split_once(AFTER)?;
    Some(Setbacks(rest.split(';').next()?.to_owned()))
}

/// Whether the cluster is filled in part only, or does not say.
pub(crate) async fn may_be_unfinished(target: &Target) -> bool {
    !matches!(tokio::time::timeout(FENCE, read_mark(target)).await, Ok(Ok(None)))
}

fn what_fills(mark: &str) -> &str {
    mark.rsplit_once(BY).map_or(mark, |(what, _)| what)
}

/// A shard that has lost writes may have the mark again, and clients may have used the cluster since.
fn refuse_if_ended(mark: Option<&str>, present: &Setbacks) -> anyhow::Result<()> {
    let may_have_ended =
        |mark: &&str| setbacks_in(mark).is_some_and(|it| present.may_hide_an_end(&it));
    let Some(mark) = mark.filter(may_have_ended) else { return Ok(()) };
    let replaced = mark.rfind(IN_PLACE_OF).map_or("", |at| mark[at..].trim_end());
    bail!(
        "an earlier run ({}{replaced}) may have finished: a shard has lost writes, or was removed, since it \
         began (`holdfast events`). Later backups may lack keys, so name that one from now on. If clients \
         use this cluster: `DEL {MARK}`; `restore BACKUP --only '*'` then brings the keys that are missing, \
         also those that clients have deleted. If not: FLUSHALL, and start over",
        what_fills(mark)
    )
}

/// Fails for a mark other than the `known` one: nothing has stopped the process that set it. Spaces are what fences add.
fn refuse_if_begun(known: Option<&str>, present: Option<&str>) -> anyhow::Result<()> {
    let [known, present] = [known, present].map(|mark| mark.unwrap_or_default().trim_end());
    ensure!(
        present.is_empty() || present == known,
        "another command has begun to fill the cluster meanwhile ({}), and is left to it",
        what_fills(present)
    );
    Ok(())
}

/// False if it has a part of the same thing; an error if it has anything else.
pub(crate) async fn is_empty(
    target: &Target,
    what: &str,
    present: &Setbacks,
) -> anyhow::Result<bool> {
    let keys = target.key_count().await?;
    let found = read_mark(target).await?;
    refuse_if_ended(found.as_deref(), present)?;
    match found {
        Some(mark) if what_fills(&mark) == what => Ok(false),
        Some(mark) => {
            bail!("the cluster has a part of something else ({mark}); FLUSHALL removes it")
        }
        None if keys > 0 => bail!(
            "the cluster has {keys} keys already; it must be empty. With `holdfast restore`, `--only '*'` \
             brings back the missing keys instead, and `--replace CLUSTER-ID` rolls all data back"
        ),
        None => Ok(true),
    }
}

/// If only some shards are emptied, a mark stays that names the `backup` of all. No plain restore takes it for its own.
async fn empty(
    target: &Target,
    what: &str,
    present: &Setbacks,
    backup: &str,
    until: Duration,
) -> anyhow::Result<()> {
    let text =
        format!("{}{IN_PLACE_OF}{backup}", mark_text(&format!("emptying for {what}"), present));
    target.empty(until, MARK, &text).await.with_context(|| {
        format!("the cluster may be emptied in part; backup {backup} has what it had")
    })
}

/// This process fills the cluster.
pub(crate) struct Mark<'a> {
    target: &'a Arc<Target>,
    claim: &'a Claim,
    /// When it took over from another one.
    taken: Option<Instant>,
}

impl<'a> Mark<'a> {
    /// Empties a cluster once `prepare` has named a backup of it, and marks it. Says which backup has what it had: an earlier
    /// one, if an attempt was cut off.
    pub(crate) async fn replace(
        cluster: &ClusterArgs,
        target: &'a Arc<Target>,
        what: &str,
        prepare: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<(Self, String)> {
        // Now: nothing is to fail between the emptying and the mark.
        let present = setbacks(cluster).await?;
        let text = mark_text(what, &present);
        let found = read_mark(target).await?;
        refuse_if_ended(found.as_deref(), &present)?;
        refuse_if_importing(target).await?;
        let earlier =
            found.as_ref().and_then(|mark| Some(mark.rsplit_once(IN_PLACE_OF)?.1.trim_end()));
        if let Some(earlier) = earlier {
            eprintln!(
                "holdfast: what it had before the attempt that was cut off is in backup {earlier}"
            );
        }
        // Who fills it with something else has to stop before it is emptied.
        let mut is_fenced = true;
        let backup = claim::unless_suspended(async {
            if found.is_some() {
                match target.call(&["APPEND", MARK, " "]).await {
                    Ok(_) => tokio::time::sleep(FENCE).await,
                    Err(error) if is_out_of_memory(&error) => is_fenced = false,
                    Err(error) => return Err(error),
                }
            }
            prepare.await
        })
        .await?;
        // What clients write from now on is not in that backup.
        let mut until = clock::monotonic() + FENCE;
        refuse_if_begun(found.as_deref(), read_mark(target).await?.as_deref())?;
        refuse_if_importing(target).await?;
        let former = earlier.unwrap_or(&backup);
        if let Some(found) = found.as_ref().filter(|_| !is_fenced) {
            // The last attempt has left no room to change its mark, so the cluster is emptied twice.
            empty(target, what, &present, former, until).await?;
            let named =
                if earlier.is_some() { String::new() } else { format!("{IN_PLACE_OF}{backup}") };
            until += FENCE;
            target.call_before(until, &["SET", MARK, &format!("{found}{named} ")]).await?;
            let ((), suspended) = claim::noting_suspension(tokio::time::sleep(FENCE)).await;
            ensure!(
                !suspended,
                "this command was suspended after it had emptied the cluster: give it again if it is still wanted"
            );
        }
        empty(target, what, &present, former, until).await?;
        let backup = former.to_owned();
        let mark =
            Self::set(target, format!("{text}{IN_PLACE_OF}{backup}"), false, until + FENCE).await;
        let emptied = || format!("the cluster was emptied; what it had is in backup {backup}");
        Ok((mark.with_context(emptied)?, backup))
    }

    /// After a load that has failed: the mark may be among what was evicted. True if so, and nobody can have taken over since.
    pub(crate) async fn put_back_if_evicted(&self, error: &anyhow::Error) -> bool {
        let until = self.claim.confirmed().await + FENCE;
        let is_due = error.is::<NoRoom>() || error.is::<PerhapsEvicted>();
        if !is_due || clock::monotonic() >= until {
            return false;
        }
        // The error of the load is the one to tell.
        let own = self.claim.answer();
        match self.target.call_before(until, &["SET", MARK, own, "NX", "GET"]).await {
            Ok(found) => found.as_bytes().is_none_or(|found| found == own.as_bytes()),
            // Nobody else finds room for a mark either.
            Err(error) if is_out_of_memory(&error) => {
                matches!(read_mark(self.target).await, Ok(None))
            }
            Err(_) => false,
        }
    }

    async fn set(
        target: &'a Arc<Target>,
        text: String,
        takes_over: bool,
        until: Duration,
    ) -> anyhow::Result<Self> {
        let claim = target.claim(Claim::new(&["GET", MARK], text.clone()));
        let set = ["SET", MARK, &text, "NX", "GET"];
        let former =
            match target.call_before(until, if takes_over { &set[..3] } else { &set }).await {
                Err(error) if is_out_of_memory(&error) => bail!("{error:#} {MAKE_ROOM}"),
                former => former?,
            };
        if !takes_over {
            // It is our own if the call was repeated.
            refuse_if_begun(
                Some(&text),
                former.as_bytes().map(String::from_utf8_lossy).as_deref(),
            )?;
        }
        Ok(Self { target, claim, taken: takes_over.then(Instant::now) })
    }

    /// Says that everything is there. A client's key of the same name takes its place.
    pub(crate) async fn remove(self) -> anyhow::Result<()> {
        if let Some(taken) = self.taken {
            // Until nothing of the other process is under way.
            tokio::time::sleep(FENCE.saturating_sub(taken.elapsed())).await;
        }
        self.claim.check_now(self.target).await?;
        let removed = match self.target.take_deferred() {
            Some(key) => load::replace(self.target, 0, key).await,
            None => self.target.write(&["DEL", MARK]).await.map(drop),
        };
        match removed {
            // An attempt whose answer was lost has ended the claim.
            Err(_) if !may_be_unfinished(self.target).await => Ok(()),
            removed => removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_that_has_come_meanwhile_is_respected() {
        let [one, other] = [(); 2].map(|()| mark_text("backup", &Setbacks::default()));
        let fenced = format!("{one}  ");
        for (known, present, goes_on) in [
            (None, None, true),
            (Some(&*one), None, true),
            (Some(&one), Some(&*fenced), true),
            (Some(&one), Some(&other), false),
            (None, Some(&other), false),
        ] {
            assert_eq!(refuse_if_begun(known, present).is_ok(), goes_on, "{known:?} {present:?}");
        }
    }

    #[tokio::test]
    async fn the_mark_of_another_run_is_not_taken_for_an_evicted_one() {
        let cluster = claim::tests::TakenOver::start().await;
        let claim = Claim::new(&["GET", MARK], "me".to_owned());
        let mark = Mark { target: &cluster.target, claim: &claim, taken: None };
        assert!(!mark.put_back_if_evicted(&NoRoom(1).into()).await);
    }

    #[test]
    fn a_mark_is_not_trusted_after_a_setback_or_the_removal_of_a_shard() {
        let of = |words: &str| Setbacks(words.to_owned());
        let mark = mark_text("backup; after all", &of("1 1:2 2")) + IN_PLACE_OF + "3 ";
        let former = setbacks_in(&mark).unwrap();
        let present = ["1 1:2 2", "1 1:2 2 3", "1 2", "1 1:3 2", "1 1:2 2 2:r7", "1 1:2"].map(of);
        let is_hidden = present.each_ref().map(|it| it.may_hide_an_end(&former));
        assert_eq!(is_hidden, [false, false, false, true, true, true]);
        assert!(present[5].check_against(&former).is_ok(), "a load that runs goes on");
        assert_eq!(setbacks_in("backup; after all; run 0a"), None);
    }
}
