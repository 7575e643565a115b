//! Brings keys into a running cluster over client connections, many at a time. A batch that was cut off is sent
//! again whole: RESTORE … REPLACE may be repeated.

use crate::claim::{Claim, Lost};
use crate::client::{CallError, CertificateRefused, ClientTls, Connection, Endpoint, Uri};
use crate::cluster::ClusterArgs;
use crate::evictions::Tally;
use crate::fill::MARK;
use crate::operator::present_uris;
use anyhow::{Context, anyhow, bail, ensure};
use holdfast_engine::rdb::{FileKey, kind};
use holdfast_platform::clock;
use holdfast_proto::migration::{LOADER_NAME, is_restore_mark};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Enough to keep every shard busy while others wait for their commits.
const CONNECTIONS: usize = 4;
/// What one connection sends before it reads the answers.
const BATCH_BYTES: usize = 256 * 1024;
const BATCH_KEYS: usize = 1000;
/// A longer value goes in pieces of this length: a small proxy would cut its connections off, and a small node has no room for its copies.
pub(crate) const VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Those of a load that is broken off go by themselves.
const PIECES_LIVE_MS: &[u8] = b"900000";
/// The pieces of so many attempts of an earlier run are deleted before a value is sent.
const ATTEMPTS_CLEARED: usize = 8;
const EVICTED: &[u8] = b"its pieces were evicted: raise maxmemory";
/// A cluster that does not serve for so long is given up.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// A failover is over before that, and not worth a word.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// A proxy holds requests for up to 10 s while a shard has no primary. Once so much has passed since a connection
/// was lost, nothing that went over it is executed any more, and clients may write.
pub(crate) const FENCE: Duration = Duration::from_secs(15);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How errors begin that pass. The same key may be stored twice.
pub(crate) const PASSING: [&[u8]; 3] = [b"CLUSTERDOWN", b"OUTCOMEUNKNOWN", b"TRYAGAIN"];

/// A running cluster, as a client reaches it.
pub(crate) struct Target {
    endpoints: Vec<Endpoint>,
    /// One of them has taken a connection.
    was_reached: AtomicBool,
    /// Its connections are named [`LOADER_NAME`].
    is_holdfast: bool,
    claim: OnceLock<Claim>,
    tally: Mutex<Tally>,
    /// A key of the data that has the name of this process's [`MARK`], and so is stored last.
    deferred: Mutex<Option<Key>>,
}

impl Target {
    /// As the user `default`: for commands that come from elsewhere.
    pub(crate) async fn of(cluster: &ClusterArgs) -> anyhow::Result<Self> {
        let uris = present_uris(cluster).await?;
        let uris = uris.iter().map(|uri| Uri::parse(uri)).collect::<Result<Vec<_>, _>>()?;
        Self::at(cluster.endpoints(&uris)?)
    }

    /// As the cluster's own user: no setting stops it halfway.
    pub(crate) fn unrestricted(cluster: &ClusterArgs) -> anyhow::Result<Self> {
        Self::at(cluster.own_endpoints()?)
    }

    fn at(endpoints: Vec<Endpoint>) -> anyhow::Result<Self> {
        ensure!(!endpoints.is_empty(), "the cluster file names no proxy");
        Ok(Self::new(endpoints))
    }

    /// Another server.
    pub(crate) fn one(uri: Uri, tls: Option<ClientTls>) -> Self {
        Self { is_holdfast: false, ..Self::new(vec![Endpoint::new(uri, tls)]) }
    }

    fn new(endpoints: Vec<Endpoint>) -> Self {
        let was_reached = AtomicBool::new(false);
        Self {
            endpoints,
            was_reached,
            is_holdfast: true,
            claim: OnceLock::new(),
            tally: Mutex::default(),
            deferred: Mutex::default(),
        }
    }

    /// The keys that this process has loaded.
    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The key that has waited for the mark to go.
    pub(crate) fn take_deferred(&self) -> Option<Key> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// From now on keys are loaded only while this holds.
    pub(crate) fn claim(&self, claim: Claim) -> &Claim {
        assert!(self.claim.get().is_none(), "a process fills a cluster once");
        self.claim.get_or_init(|| claim)
    }

    /// An error if another process has taken over.
    pub(crate) async fn check_claim(&self) -> anyhow::Result<()> {
        let Some(claim) = self.claim.get() else { return Ok(()) };
        claim.check(self).await
    }

    /// Connects to one of the proxies, to another one with each number. [`CertificateRefused`] says that none has ever taken a
    /// connection and none will. A later refusal may pass, as while certificates are renewed.
    pub(crate) async fn connect(&self, number: usize) -> anyhow::Result<Connection> {
        let count = self.endpoints.len();
        let mut connected = self.connect_to(&self.endpoints[number % count]).await;
        for other in 1..count {
            if connected.as_ref().is_err_and(anyhow::Error::is::<CertificateRefused>) {
                connected = self.connect_to(&self.endpoints[(number + other) % count]).await;
            }
        }
        let was_reached = self.was_reached.fetch_or(connected.is_ok(), Ordering::Relaxed);
        connected.map_err(|error| if was_reached { anyhow!("{error:#}") } else { error })
    }

    async fn connect_to(&self, endpoint: &Endpoint) -> anyhow::Result<Connection> {
        let connect = async {
            if !self.is_holdfast {
                return endpoint.open_plainly().await;
            }
            let mut connection = endpoint.open().await?;
            // A user that may not do this goes without.
            connection.call(&["CLIENT", "SETNAME", LOADER_NAME]).await?;
            Ok(connection)
        };
        connect
            .await
            .with_context(|| format!("connect to {}:{}", endpoint.uri.host, endpoint.uri.port))
    }

    /// The answer to a command that may be executed twice: it is sent again, over a new connection, while the
    /// cluster or a proxy is away.
    pub(crate) async fn call<A: AsRef<[u8]>>(&self, words: &[A]) -> anyhow::Result<Value> {
        let name = lossy(words[0].as_ref());
        self.insist(&name, |mut connection| async move { connection.call(words).await }).await
    }

    /// The same for a write: it is not sent once another process has taken over.
    pub(crate) async fn write<A: AsRef<[u8]>>(&self, words: &[A]) -> anyhow::Result<Value> {
        let ask = |mut connection: Connection| async move {
            self.check_claim().await?;
            anyhow::Ok(connection.call(words).await?)
        };
        self.insist(&lossy(words[0].as_ref()), ask).await
    }

    /// The same for a write that must not come late: it is not sent after `until`, by [`clock::monotonic`].
    pub(crate) async fn call_before(
        &self,
        until: Duration,
        words: &[&str],
    ) -> anyhow::Result<Value> {
        let ask = |mut connection| async move { in_time(&mut connection, until, words).await };
        self.insist(words[0], ask).await
    }

    /// FLUSHALL, likewise. Some shards may refuse it, so the key `mark` is set before, and again if it may be among what the others have removed.
    pub(crate) async fn empty(
        &self,
        until: Duration,
        mark: &str,
        text: &str,
    ) -> anyhow::Result<()> {
        let flush = |mut connection: Connection| async move {
            let marked = in_time(&mut connection, until, &["SET", mark, text]).await?;
            if matches!(&marked, Value::Error(error) if !error.starts_with(b"OOM")) {
                return Ok(marked);
            }
            let answer = in_time(&mut connection, until, &["FLUSHALL"]).await?;
            if answer.is_error() {
                in_time(&mut connection, until + FENCE, &["SET", mark, text, "NX"]).await?;
            }
            anyhow::Ok(answer)
        };
        self.insist("FLUSHALL", flush).await.map(drop)
    }

    /// As [`Target::call`], for whatever `ask` does with a connection.
    async fn insist<F: Future<Output = Result<Value, impl Into<anyhow::Error>>>>(
        &self,
        name: &str,
        ask: impl Fn(Connection) -> F,
    ) -> anyhow::Result<Value> {
        let (begun, mut number) = (Instant::now(), 0);
        loop {
            let answer = async { ask(self.connect(number).await?).await.map_err(Into::into) };
            let passing = match answer.await {
                Ok(Value::Error(text)) if passes(&text) => anyhow!("{}", lossy(&text)),
                Ok(Value::Error(text)) => bail!("{name}: {}", lossy(&text)),
                Ok(answer) => return Ok(answer),
                Err(error) if error.is::<Lost>() || error.is::<CertificateRefused>() => {
                    return Err(error);
                }
                Err(error) => error,
            };
            if begun.elapsed() >= OUTAGE_MAX {
                return Err(passing.context("the cluster does not serve"));
            }
            if number == self.endpoints.len() {
                eprintln!("holdfast: {passing:#}; trying for {} s", OUTAGE_MAX.as_secs());
            }
            number += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// A number in INFO.
    pub(crate) async fn figure(&self, name: &str) -> anyhow::Result<u64> {
        let text = lossy(self.call(&["INFO"]).await?.as_bytes().unwrap_or_default());
        let value =
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
        value.with_context(|| format!("INFO has no {name}"))
    }

    /// Keys of all databases; it waits until every shard has answered.
    pub(crate) async fn key_count(&self) -> anyhow::Result<u64> {
        let count = |mut connection: Connection| async move {
            let mut keys = 0;
            for database in 0u32.. {
                let selected = connection.call(&["SELECT", &database.to_string()]).await?;
                if database > 0 && matches!(selected, Value::Error(_)) {
                    break;
                }
                match connection.call(&["DBSIZE"]).await? {
                    Value::Integer(more) => keys += more,
                    other => return Ok(other),
                }
            }
            anyhow::Ok(Value::Integer(keys))
        };
        let Value::Integer(keys) = self.insist("DBSIZE", count).await? else {
            bail!("DBSIZE answers no number");
        };
        Ok(self.keys_in_info().await?.max(keys.unsigned_abs()))
    }

    /// It leaves out shards that have no primary, but not databases that this user cannot select.
    pub(crate) async fn keys_in_info(&self) -> anyhow::Result<u64> {
        let info = self.call(&["INFO", "keyspace"]).await?;
        let text = lossy(info.as_bytes().unwrap_or_default());
        let keys = text.lines().filter_map(|line| line.split_once("keys=")?.1.split(',').next());
        keys.map(|keys| keys.parse::<u64>().context("INFO keyspace")).sum()
    }
}

/// Sends a command whose error ends the work.
pub(crate) async fn call<A: AsRef<[u8]>>(
    connection: &mut Connection,
    words: &[A],
) -> anyhow::Result<Value> {
    let name = lossy(words[0].as_ref());
    match connection.call(words).await.with_context(|| name.clone())? {
        Value::Error(text) => bail!("{name}: {}", lossy(&text)),
        reply => Ok(reply),
    }
}

/// A process that was suspended or cut off may come back when another one has done its work.
async fn in_time(
    connection: &mut Connection,
    until: Duration,
    words: &[&str],
) -> Result<Value, CallError> {
    const LATE: &str = "the cluster has not taken it in time, or this command was held up: give the command again if it is still wanted";
    if clock::monotonic() >= until {
        return Ok(Value::Error(LATE.into()));
    }
    connection.call(words).await
}

/// Whether an error is about the moment only.
pub(crate) fn passes(error: &[u8]) -> bool {
    PASSING.iter().any(|word| error.starts_with(word))
}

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

#[derive(Default)]
struct Batch {
    database: u32,
    keys: Vec<Key>,
    bytes: usize,
}

/// Takes keys, on a thread for blocking work.
pub(crate) struct Loader {
    target: Arc<Target>,
    workers: Vec<mpsc::Sender<Batch>>,
    next: usize,
    batch: Batch,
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
    (
        Loader { target: Arc::clone(target), workers, next: 0, batch: Batch::default() },
        Workers(tasks),
    )
}

/// Stores one key in the place of what has its name. Nothing of that is under way any more when this returns.
pub(crate) async fn replace(target: &Arc<Target>, database: u32, key: Key) -> anyhow::Result<()> {
    let (loader, workers) = start(target, Existing::Go);
    let sent = loader.workers[0].send(Batch { database, keys: vec![key], bytes: 0 }).await;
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
        if key.database != self.batch.database {
            self.send()?;
            self.batch.database = key.database;
        }
        if value.len() > VALUE_BYTES_MAX {
            // It is a batch of its own.
            self.send()?;
        }
        self.batch.bytes += name.len() + value.len();
        self.batch.keys.push(Key { name, expires_ms, value });
        if self.batch.bytes >= BATCH_BYTES || self.batch.keys.len() >= BATCH_KEYS {
            self.send()?;
        }
        Ok(())
    }

    /// Sends what is left.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        self.send()
    }

    fn send(&mut self) -> anyhow::Result<()> {
        let database = self.batch.database;
        let batch = std::mem::replace(&mut self.batch, Batch { database, ..Batch::default() });
        if batch.keys.is_empty() {
            return Ok(());
        }
        self.next = (self.next + 1) % self.workers.len();
        let sent = self.workers[self.next].blocking_send(batch);
        sent.map_err(|_| anyhow!("the cluster takes no more keys"))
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

/// Clients may be at work, so the value gets its key only when it is whole. `attempts`: so far. Each has a name of its
/// own for the pieces, for what was sent over a lost connection may still be executed.
async fn store_in_pieces(
    target: &Target,
    connection: &mut Connection,
    existing: Existing,
    key: &Key,
    attempts: &mut usize,
) -> Result<(), Trouble> {
    let (name, pieces) = (&key.name[..], &name_of_pieces(key, *attempts)[..]);
    *attempts += 1;
    // Its own too, and some more: an earlier run may have been broken off.
    for attempt in 0..ATTEMPTS_CLEARED.max(*attempts) {
        ask(connection, name, &[b"DEL", &name_of_pieces(key, attempt)]).await?;
    }
    let is_there = ask(connection, name, &[b"EXISTS", name]).await? != Value::Integer(0);
    if is_there && existing == Existing::Stay {
        return Ok(());
    }
    let mut stored = join(target, connection, key, pieces).await;
    target.check_claim().await.map_err(Trouble::Lasting)?;
    if stored.is_ok() {
        stored = give_name(connection, existing, key, pieces).await;
    }
    if let Err(Trouble::Lasting(_)) = stored {
        ask(connection, name, &[b"DEL", pieces]).await?;
    }
    stored
}

/// The pieces gather as a list, where `RESTORE … JOIN` finds them. The payload's checksum says whether each came once.
async fn join(
    target: &Target,
    connection: &mut Connection,
    Key { name, value, .. }: &Key,
    pieces: &[u8],
) -> Result<(), Trouble> {
    let expire: &[&[u8]] = &[b"PEXPIRE", pieces, PIECES_LIVE_MS];
    let begun = ask_at_once(connection, name, &[&[b"RPUSH", pieces, b""], expire]).await?;
    if let Some(Value::Error(text)) = begun.first() {
        return Err(Trouble::about(name, text));
    }
    for (count, piece) in (2..).zip(value.chunks(VALUE_BYTES_MAX)) {
        // One that comes late must not make the list anew, without an expiry.
        if ask(connection, name, &[b"RPUSHX", pieces, piece]).await? != Value::Integer(count)
            || ask(connection, name, expire).await? != Value::Integer(1)
        {
            return Err(Trouble::about(name, EVICTED));
        }
        target.check_claim().await.map_err(Trouble::Lasting)?;
    }
    let words: [&[u8]; 6] = [b"RESTORE", pieces, PIECES_LIVE_MS, b"", b"REPLACE", b"JOIN"];
    ask(connection, name, &words).await.map(drop)
}

/// Nothing happens to the key unless the value is there: this too may be executed after the next attempt.
async fn give_name(
    connection: &mut Connection,
    existing: Existing,
    Key { name, expires_ms, value }: &Key,
    pieces: &[u8],
) -> Result<(), Trouble> {
    let expires = expires_ms.to_string();
    let expire: &[&[u8]] = match expires_ms {
        0 => &[b"PERSIST", pieces],
        _ => &[b"PEXPIREAT", pieces, expires.as_bytes()],
    };
    let rename: &[u8] = if existing == Existing::Go { b"RENAME" } else { b"RENAMENX" };
    let commands = [expire, &[rename, pieces, name], &[b"UNLINK", pieces]];
    match &ask_at_once(connection, name, &commands).await?[..] {
        // All its fields may have expired, as they would have under its key.
        [Value::Integer(0), ..] if value[0] == kind::HASH_METADATA => Ok(()),
        [Value::Integer(0), ..] => Err(Trouble::about(name, EVICTED)),
        [Value::Error(text), ..] => Err(Trouble::about(name, text)),
        [_, Value::Error(text), ..] if text != b"ERR no such key".as_slice() => {
            Err(Trouble::about(name, text))
        }
        _ => Ok(()),
    }
}

/// The replies of a transaction.
async fn ask_at_once(
    connection: &mut Connection,
    key: &[u8],
    commands: &[&[&[u8]]],
) -> Result<Vec<Value>, Trouble> {
    ask(connection, key, &[b"MULTI"]).await?;
    for words in commands {
        if let Err(trouble) = ask(connection, key, words).await {
            ask(connection, key, &[b"DISCARD"]).await?;
            return Err(trouble);
        }
    }
    match ask(connection, key, &[b"EXEC"]).await? {
        Value::Array(replies) => Ok(replies),
        _ => Err(Trouble::about(key, b"EXEC answers no list")),
    }
}

/// With the checksum that ends the value, so that it is the name of no other key.
fn name_of_pieces(key: &Key, attempt: usize) -> Vec<u8> {
    let checksum = hex::encode(&key.value[key.value.len().saturating_sub(8)..]);
    name_beside(&key.name, &format!("holdfast-pieces:{checksum}:{attempt}:"))
}

/// `key`, a blank, `label` and a number. It is in the key's slot, with a co-location rule for its prefix or without: no rule has a blank.
pub(crate) fn name_beside(key: &[u8], label: &str) -> Vec<u8> {
    let slot = Slot::of_key(key);
    let mut name = [key, b" ", label.as_bytes()].concat();
    let slot_with = Slot::of_endings(&name);
    // One in 16,384 fits.
    let ending =
        (0u64..).map(|number| number.to_string()).find(|it| slot_with(it.as_bytes()) == slot);
    name.extend_from_slice(ending.unwrap_or_default().as_bytes());
    name
}

async fn ask(connection: &mut Connection, key: &[u8], words: &[&[u8]]) -> Result<Value, Trouble> {
    match connection.call(words).await.map_err(|error| Trouble::Passing(error.into()))? {
        Value::Error(text) => Err(Trouble::about(key, &text)),
        reply => Ok(reply),
    }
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

    #[test]
    fn pieces_gather_under_another_name_in_the_same_slot() {
        let long = vec![b'n'; 1 << 20];
        for key in [&long[..], b"", b"plain", b"a{tag}b", b"open{", b"{}empty", b"\xff}{"] {
            let name =
                name_of_pieces(&Key { name: key.to_vec(), expires_ms: 0, value: vec![0] }, 0);
            assert!(name.len() > key.len() && name.starts_with(key));
            assert_eq!(Slot::of_key(&name), Slot::of_key(key));
        }
    }
}
