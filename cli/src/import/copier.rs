//! Follows a server that refuses PSYNC: copies every key with DUMP, and again whenever an event names it.
//!
//! Not exact: keys are copied one by one, and some changes (flushes, SWAPDB, XACK) have no event.

use super::caller::Caller;
use super::events::Events;
use super::files::{NAMED_MAX, load_library};
use super::lineage::Server;
use super::live::SAVE_EVERY;
use super::parking::{parked, unpark_all};
use super::primaries::Info;
use super::primaries::Source;
use super::scan::{Scan, for_each};
use super::state::{Phase, State, Wish};
use crate::load::{self, Key, Target, VALUE_BYTES_MAX};
use anyhow::bail;
use holdfast_engine::rdb::content_digest;
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What everybody is told about this way.
pub(super) const INEXACT: &str =
    "by SCAN and events, which is not exact: check with `holdfast compare --full`";
const KEYS_AT_ONCE: usize = 200;
/// A key that changes all the time is copied no more often.
const COPY_EVERY: Duration = Duration::from_millis(50);

/// The import of one primary's keys.
pub(super) struct Copier {
    pub(super) source: Source,
    pub(super) state: State,
    there: Caller,
    here: Caller,
    target: Arc<Target>,
    /// `None`: some may have been missed.
    events: Option<Events>,
    saved: Instant,
    skips_unsupported: bool,
    /// The source has `PEXPIRETIME`, as from Redis 7 on.
    tells_moments: bool,
    /// Keys that were left out.
    named: BTreeSet<(u32, Vec<u8>)>,
}

impl Copier {
    pub(super) fn new(
        source: Source,
        target: Arc<Target>,
        mut state: State,
        skips_unsupported: bool,
    ) -> Self {
        state.history.clear();
        INEXACT.clone_into(&mut state.note);
        let there = Caller::new(source.target());
        Self {
            source,
            state,
            there,
            here: Caller::new(Arc::clone(&target)),
            target,
            events: None,
            saved: Instant::now(),
            skips_unsupported,
            tells_moments: false,
            named: BTreeSet::new(),
        }
    }

    /// Until somebody wants the import to end.
    pub(super) async fn follow(&mut self, wish: &Wish) -> anyhow::Result<()> {
        loop {
            if !self.catch_up().await? {
                self.copy_all().await?;
            } else if wish.was_seen(&mut self.here).await? {
                return Ok(());
            }
            tokio::time::sleep(COPY_EVERY).await;
        }
    }

    /// Copies what has changed until now. False if that is not known.
    pub(super) async fn catch_up(&mut self) -> anyhow::Result<bool> {
        let Some(mut events) = self.events.take() else { return Ok(false) };
        let Ok(changed) = events.take().await else { return Ok(false) };
        self.events = Some(events);
        let begun = Instant::now();
        for (database, keys) in changed {
            self.copy(database, &Vec::from_iter(keys)).await?;
        }
        self.state.behind_ms = begun.elapsed().as_millis() as u64;
        self.show_life().await?;
        Ok(true)
    }

    async fn copy_all(&mut self) -> anyhow::Result<()> {
        self.check_source().await?;
        self.tells_moments = !self.there.call_all(0, &[["PEXPIRETIME", ""]]).await?[0].is_error();
        self.state.phase = Phase::Filling;
        self.state.renew(&mut self.here).await?;
        self.events = Some(Events::subscribe(self.source.connect().await?).await?);
        // What is here already may be gone there.
        let mut scan = Scan::begin(&mut self.here, "*").await?;
        while let Some((database, keys)) = scan.next(&mut self.here).await? {
            let mut keys = unpark_all(&keys);
            keys.retain(|key| self.source.owns(key));
            self.copy(database, &keys).await?;
            self.catch_up().await?;
        }
        let mut scan = Scan::begin(&mut self.there, "*").await?;
        while let Some((database, keys)) = scan.next(&mut self.there).await? {
            self.copy(database, &keys).await?;
            // A server drops subscribers that do not read.
            self.catch_up().await?;
        }
        self.copy_libraries().await?;
        self.state.phase = Phase::Following;
        Ok(())
    }

    /// No event tells of them. A server that does not show them has none to give.
    pub(super) async fn copy_libraries(&mut self) -> anyhow::Result<()> {
        let listed = self.there.call_all(0, &[["FUNCTION", "LIST", "WITHCODE"]]).await?;
        for library in listed[0].as_array().unwrap_or_default() {
            let fields = library.as_array().unwrap_or_default().as_chunks().0;
            let code = fields.iter().find(|[name, _]| name.as_bytes() == Some(b"library_code"));
            if let Some([_, Value::Bulk(code)]) = code {
                load_library(&self.target, code).await?;
            }
        }
        Ok(())
    }

    /// Events tell no place in the source's history, so any restart may have lost data.
    async fn check_source(&mut self) -> anyhow::Result<()> {
        let info = Info::new(&self.there.call(0, &["INFO"]).await?);
        let server = Server::new(self.source.name(), &info);
        self.state.lineage().check(&server, &info)?;
        self.state.server = server;
        Ok(())
    }

    async fn copy(&mut self, database: u32, keys: &[Vec<u8>]) -> anyhow::Result<()> {
        for keys in keys.chunks(KEYS_AT_ONCE) {
            let (ask, since_ms) = match self.tells_moments {
                true => ("PEXPIRETIME", 0),
                false => ("PTTL", self.here.time_ms().await?),
            };
            let answers = self.there.call_all(database, &for_each(keys, &["DUMP", ask])).await?;
            // The connection may have been made again, to a source that has restarted without these keys.
            if answers.contains(&Value::Null) {
                self.check_source().await?;
            }
            let (mut commands, mut long) = (Vec::new(), Vec::new());
            for (key, found) in keys.iter().zip(answers.chunks(2)) {
                let name = parked(key).into_owned();
                let found = value_of(key, found, since_ms)?;
                match found.filter(|(dump, _)| !self.skips(database, key, dump)) {
                    None => commands.push(vec![b"DEL".into(), name]),
                    Some((dump, expires_ms)) if dump.len() > VALUE_BYTES_MAX => {
                        long.push(Key { name, expires_ms, value: dump.to_vec() });
                    }
                    Some((dump, expires_ms)) => commands.push(vec![
                        b"RESTORE".into(),
                        name,
                        expires_ms.to_string().into(),
                        dump.to_vec(),
                        b"REPLACE".into(),
                        b"ABSTTL".into(),
                    ]),
                }
            }
            self.here.execute_all(database, &commands).await?;
            for key in long {
                load::replace(&self.target, database, key).await?;
                self.show_life().await?;
            }
            self.show_life().await?;
        }
        Ok(())
    }

    /// Names the first keys that are left out.
    fn skips(&mut self, database: u32, key: &[u8], dump: &[u8]) -> bool {
        let is_skipped =
            self.skips_unsupported && content_digest(dump).is_err_and(|it| it.is_foreign());
        if is_skipped && self.named.len() < NAMED_MAX && self.named.insert((database, key.to_vec()))
        {
            let key = String::from_utf8_lossy(key);
            eprintln!(
                "holdfast: left out, as it cannot be represented here: key {key:?} in database {database}"
            );
        }
        is_skipped
    }

    async fn show_life(&mut self) -> anyhow::Result<()> {
        if self.saved.elapsed() >= SAVE_EVERY {
            self.saved = Instant::now();
            self.state.renew(&mut self.here).await?;
        }
        Ok(())
    }
}

/// A key's payload and when it expires (0: never), by the answers to DUMP and about its expiry, which counts from `since_ms`.
fn value_of<'a>(
    key: &[u8],
    found: &'a [Value],
    since_ms: u64,
) -> anyhow::Result<Option<(&'a [u8], u64)>> {
    Ok(match found {
        [Value::Null, _] | [_, Value::Integer(-2 | 0)] => None,
        [Value::Bulk(dump), Value::Integer(ms)] => {
            Some((dump, u64::try_from(*ms).map_or(0, |ms| since_ms.saturating_add(ms))))
        }
        _ => {
            let error = found.iter().find(|answer| answer.is_error()).and_then(Value::as_bytes);
            let [key, error] = [key, error.unwrap_or_default()].map(String::from_utf8_lossy);
            bail!("the source does not give key {key:?}: {error}")
        }
    })
}
