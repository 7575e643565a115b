//! The cluster that keys are loaded into, and commands that are sent until it has answered them.

use super::claim::{Claim, Lost};
use super::evictions::Tally;
use super::{Key, ShardMap, lossy};
use crate::client::{CallError, CertificateRefused, ClientTls, Connection, Endpoint, Uri};
use crate::cluster::ClusterArgs;
use crate::cluster::uris::present_uris;
use anyhow::{Context, anyhow, bail, ensure};
use holdfast_platform::clock;
use holdfast_proto::migration::LOADER_NAME;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// A cluster that does not serve for so long is given up.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(120);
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
    pub(super) claim: OnceLock<Claim>,
    shard_map: Mutex<ShardMap>,
    /// Its user may not send `MRESTORE`, or it is still of an older version.
    pub(super) lacks_mrestore: AtomicBool,
    tally: Mutex<Tally>,
    /// A key of the data that has the name of this process's [`MARK`](super::fill::MARK), and so is stored last.
    pub(super) deferred: Mutex<Option<Key>>,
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
            shard_map: Mutex::default(),
            lacks_mrestore: AtomicBool::new(false),
            tally: Mutex::default(),
            deferred: Mutex::default(),
        }
    }

    /// Later loads send the keys of each shard together. Slots that move meanwhile only make them slower.
    pub(crate) fn learn_shards(&self, topology: &v1::Topology) -> anyhow::Result<()> {
        *self.shard_map.lock().unwrap_or_else(PoisonError::into_inner) = ShardMap::of(topology)?;
        Ok(())
    }

    pub(super) fn shard_map(&self) -> ShardMap {
        self.shard_map.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
