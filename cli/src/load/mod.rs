//! Brings keys into a running cluster over client connections, many at a time. A batch that was cut off is sent
//! again whole, which does no harm.

mod batches;
pub(crate) mod claim;
pub(crate) mod evictions;
pub(crate) mod fill;
mod pieces;
mod shard_map;
mod target;

pub(crate) use pieces::name_beside;
pub(crate) use shard_map::ShardMap;
pub(crate) use target::{FENCE, OUTAGE_MAX, PASSING, RETRY_PAUSE, Target, call, passes};

use crate::client::Connection;
use crate::load::fill::MARK;
use anyhow::{Context, anyhow};
use batches::{Batch, Batches};
use holdfast_engine::rdb::{FileKey, kind};
use holdfast_proto::migration::is_restore_mark;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::Value;
use pieces::store_in_pieces;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Enough to keep every shard busy while others wait for their commits.
const CONNECTIONS: usize = 4;
/// A longer value goes in pieces of this length: a small proxy would cut its connections off, and a small node has no room for its copies.
pub(crate) const VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A failover is over before that, and not worth a word.
const QUIET_MAX: Duration = Duration::from_secs(2);

/// What becomes of keys that the cluster has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    Go,
    Stay,
}

pub(crate) struct Key {
    pub(crate) name: Vec<u8>,
    /// 0: never.
    pub(crate) expires_ms: u64,
    /// As DUMP gives it.
    pub(crate) value: Vec<u8>,
}

impl Key {
    /// When it expires, unless it may go earlier, with the last of its fields.
    fn lasts_until(&self) -> Option<u64> {
        (self.value[0] != kind::HASH_METADATA).then_some(self.expires_ms)
    }
}

/// Takes keys, on a thread for blocking work.
pub(crate) struct Loader {
    target: Arc<Target>,
    workers: Vec<mpsc::Sender<Batch>>,
    next: usize,
    shard_map: ShardMap,
    batches: Batches,
}

/// The connections behind a [`Loader`]; each says when it was last cut off.
pub(crate) struct Workers(JoinSet<anyhow::Result<Option<Instant>>>);

/// Opens connections that wait for keys.
pub(crate) fn start(target: &Arc<Target>, existing: Existing) -> (Loader, Workers) {
    let mut tasks = JoinSet::new();
    let worker = |number| {
        let (sender, batches) = mpsc::channel(1);
        tasks.spawn(work(Arc::clone(target), existing, number, batches));
        sender
    };
    let workers = (0..CONNECTIONS).map(worker).collect();
    let (target, shard_map) = (Arc::clone(target), target.shard_map());
    (Loader { target, workers, next: 0, shard_map, batches: Batches::default() }, Workers(tasks))
}

/// Stores one key in the place of what has its name. Nothing of that is under way any more when this returns.
pub(crate) async fn replace(target: &Arc<Target>, database: u32, key: Key) -> anyhow::Result<()> {
    let (loader, workers) = start(target, Existing::Go);
    let sent = loader.workers[0].send(Batch { database, keys: vec![key] }).await;
    drop(loader);
    workers.finish(sent.map_err(|_| anyhow!("the cluster takes no more keys"))).await
}

impl Loader {
    /// Fails only if a connection has failed for good; [`Workers::finish`] says why.
    pub(crate) fn add(&mut self, key: &FileKey) -> anyhow::Result<()> {
        self.add_as(key.name(), key)
    }

    /// The same under another name.
    pub(crate) fn add_as(&mut self, name: &[u8], key: &FileKey) -> anyhow::Result<()> {
        let is_named_as_mark = key.database == 0 && name == MARK.as_bytes();
        if is_named_as_mark && key.text().is_some_and(is_restore_mark) {
            eprintln!(
                "holdfast: these data were saved while their cluster was being filled: keys may be missing"
            );
            return Ok(());
        }
        let (name, value) = (name.to_vec(), key.dump());
        let expires_ms = key.expires_ms.unwrap_or_default();
        if is_named_as_mark && self.target.claim.get().is_some_and(|claim| claim.is_in(&name)) {
            *self.target.deferred.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Key { name, expires_ms, value });
            return Ok(());
        }
        let shard = self.shard_map.position(key.database, &name);
        let due = self.batches.add(shard, key.database, Key { name, expires_ms, value });
        self.send(due)
    }

    /// Sends what is left.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        let rest = self.batches.take_all();
        self.send(rest)
    }

    fn send(&mut self, batches: Vec<Batch>) -> anyhow::Result<()> {
        batches.into_iter().try_for_each(|batch| {
            self.next = (self.next + 1) % self.workers.len();
            let sent = self.workers[self.next].blocking_send(batch);
            sent.map_err(|_| anyhow!("the cluster takes no more keys"))
        })
    }
}

impl Workers {
    /// Waits until everything is in the cluster. A connection's error goes before `read`, which it may have
    /// caused.
    pub(crate) async fn finish<T>(mut self, read: anyhow::Result<T>) -> anyhow::Result<T> {
        // All of them, also after an error: nothing may be under way when the caller cleans up.
        let (mut cut, mut failed) = (None, None);
        while let Some(worker) = self.0.join_next().await {
            match worker.context("a connection's task")? {
                Ok(at) => cut = cut.max(at),
                Err(error) => failed = Some(error),
            }
        }
        if let Some(cut) = cut {
            tokio::time::sleep(FENCE.saturating_sub(cut.elapsed())).await;
        }
        failed.map_or(read, Err)
    }
}

/// Why a batch is not stored.
enum Trouble {
    /// Sending it again may help.
    Passing(anyhow::Error),
    Lasting(anyhow::Error),
}

impl Trouble {
    fn of(reply: &[u8], error: anyhow::Error) -> Self {
        if passes(reply) { Self::Passing(error) } else { Self::Lasting(error) }
    }

    fn about(key: &[u8], reply: &[u8]) -> Self {
        Self::of(reply, anyhow!("key {:?}: {}", lossy(key), lossy(reply)))
    }
}

async fn work(
    target: Arc<Target>,
    existing: Existing,
    mut number: usize,
    mut batches: mpsc::Receiver<Batch>,
) -> anyhow::Result<Option<Instant>> {
    let (mut connection, mut cut) = (None, None);
    while let Some(batch) = batches.recv().await {
        let (begun, mut is_said, mut attempts) = (Instant::now(), false, 0);
        loop {
            match store(&target, existing, number, &mut connection, &batch, &mut attempts).await {
                Ok(()) => break,
                Err(Trouble::Lasting(error)) => return Err(error),
                Err(Trouble::Passing(error)) if begun.elapsed() >= OUTAGE_MAX => {
                    return Err(error.context("the cluster does not serve"));
                }
                Err(Trouble::Passing(error)) => {
                    if begun.elapsed() >= QUIET_MAX && !std::mem::replace(&mut is_said, true) {
                        eprintln!("holdfast: {error:#}; trying for {} s", OUTAGE_MAX.as_secs());
                    }
                    // Perhaps another proxy is better.
                    (connection, number) = (None, number + 1);
                    cut = Some(Instant::now());
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
        target.tally().add(batch.keys.iter().filter_map(Key::lasts_until));
    }
    Ok(cut)
}

async fn store(
    target: &Target,
    existing: Existing,
    number: usize,
    kept: &mut Option<(Connection, u32)>,
    batch: &Batch,
    attempts: &mut usize,
) -> Result<(), Trouble> {
    let (connection, database) = match kept {
        Some(kept) => kept,
        None => {
            let connection = target.connect(number).await.map_err(Trouble::Passing)?;
            kept.insert((connection, u32::MAX))
        }
    };
    // Not sent together with the keys: after a refusal they would be stored in another database.
    if *database != batch.database {
        let answer = connection.call(&["SELECT", &batch.database.to_string()]).await;
        if let Value::Error(text) = answer.map_err(|error| Trouble::Passing(error.into()))? {
            let error = anyhow!("database {}: {}", batch.database, lossy(&text));
            return Err(Trouble::of(&text, error));
        }
        *database = batch.database;
    }
    target.check_claim().await.map_err(Trouble::Lasting)?;
    if batch.keys[0].value.len() > VALUE_BYTES_MAX {
        return store_in_pieces(target, connection, existing, &batch.keys[0], attempts).await;
    }
    if batch.keys.len() == 1 || target.lacks_mrestore.load(Ordering::Relaxed) {
        return store_one_by_one(connection, existing, batch).await;
    }
    match store_together(target, connection, existing, batch).await {
        // The batch may exceed a limit, or the user may lack MRESTORE. If one key is to blame, its RESTORE names it.
        Err(Trouble::Lasting(_)) => store_one_by_one(connection, existing, batch).await,
        stored => stored,
    }
}

async fn store_together(
    target: &Target,
    connection: &mut Connection,
    existing: Existing,
    batch: &Batch,
) -> Result<(), Trouble> {
    let out = connection.output();
    encode::array(out, 2 + 3 * batch.keys.len());
    encode::bulk(out, b"MRESTORE");
    encode::bulk(out, if existing == Existing::Go { b"REPLACE" } else { b"NX" });
    for key in &batch.keys {
        encode::bulk(out, &key.name);
        encode::bulk(out, itoa::Buffer::new().format(key.expires_ms).as_bytes());
        encode::bulk(out, &key.value);
    }
    connection.flush().await.map_err(|error| Trouble::Passing(error.into()))?;
    match connection.reply().await.map_err(|error| Trouble::Passing(error.into()))? {
        Value::Error(text) => {
            if text.starts_with(b"NOPERM") || text.starts_with(b"ERR unknown command") {
                target.lacks_mrestore.store(true, Ordering::Relaxed);
            }
            Err(Trouble::about(&batch.keys[0].name, &text))
        }
        _ => Ok(()),
    }
}

async fn store_one_by_one(
    connection: &mut Connection,
    existing: Existing,
    batch: &Batch,
) -> Result<(), Trouble> {
    for key in &batch.keys {
        let expires = key.expires_ms.to_string();
        let words: [&[u8]; 6] =
            [b"RESTORE", &key.name, expires.as_bytes(), &key.value, b"ABSTTL", b"REPLACE"];
        connection.push(&words[..if existing == Existing::Go { 6 } else { 5 }]);
    }
    connection.flush().await.map_err(|error| Trouble::Passing(error.into()))?;
    let mut stored = Ok(());
    let is_there = |error: &[u8]| existing == Existing::Stay && error.starts_with(b"BUSYKEY");
    for key in &batch.keys {
        match connection.reply().await.map_err(|error| Trouble::Passing(error.into()))? {
            Value::Error(text) if is_there(&text) => {}
            Value::Error(text) => stored = stored.and(Err(Trouble::about(&key.name, &text))),
            _ => continue,
        }
    }
    stored
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_whose_fields_expire_is_not_counted_on() {
        let of = |kind| Key { name: Vec::new(), expires_ms: 0, value: vec![kind] };
        assert_eq!(of(kind::SET).lasts_until(), Some(0));
        assert_eq!(of(kind::HASH_METADATA).lasts_until(), None);
    }
}
