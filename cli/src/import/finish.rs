//! The end of a live import: the source's writes are paused, what is missing comes over, and keys get back the
//! moments at which they expire.

use super::control::Control;
use super::live::Live;
use super::marks::OWN;
use super::route::LATER_MS;
use super::source::Source;
use super::state::{self, Phase, State};
use crate::client::Connection;
use crate::load::call;
use anyhow::Context;
use holdfast_proto::resp::reply::Value;
use std::time::{Duration, Instant};

/// For how long the source refuses writes: so long have clients to change over.
const PAUSE: Duration = Duration::from_secs(60);
/// What is under way takes milliseconds; a source that is not caught up by then goes on.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
const SCAN_COUNT: &str = "1000";
/// Gives a key back its moment, unless a client has given it another one meanwhile.
const SETTLE: &str = "local at = redis.call('PEXPIRETIME', KEYS[1]) - tonumber(ARGV[1]) \
     if at >= 0 then redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', at)) end";

impl Live {
    /// False if the source could not be caught up with: then the import goes on.
    pub(super) async fn finish(&mut self) -> anyhow::Result<bool> {
        let begun = Instant::now();
        let mut source = match pause(&self.plan.source).await {
            Ok(source) => source,
            Err(error) => {
                self.go_on(format!("the source's writes cannot be paused: {error:#}")).await?;
                return Ok(false);
            }
        };
        let end = offset(&mut source).await?;
        while self.state.place.offset < end {
            if begun.elapsed() >= CATCH_UP_MAX {
                call(&mut source, &["CLIENT", "UNPAUSE"]).await?;
                let left = end - self.state.place.offset;
                self.go_on(format!("not finished: the source was still {left} bytes ahead"))
                    .await?;
                return Ok(false);
            }
            self.step().await?;
            self.save().await?;
        }
        let paused_ms = begun.elapsed().as_millis();
        self.state.phase = Phase::Finishing;
        self.state.note = format!(
            "everything is here after {paused_ms} ms; the source refuses writes for another {} s",
            (PAUSE.saturating_sub(begun.elapsed())).as_secs()
        );
        self.state.write(&mut self.control).await?;
        complete(&mut self.control, &mut self.state, self.plan.databases).await?;
        Ok(true)
    }

    async fn go_on(&mut self, note: String) -> anyhow::Result<()> {
        self.state.note = note;
        state::forget_finish(&mut self.control).await?;
        self.state.write(&mut self.control).await
    }
}

/// What is left when everything is here. Clients may write already, so this may be repeated, but nothing before it.
pub(super) async fn complete(
    control: &mut Control,
    state: &mut State,
    databases: u16,
) -> anyhow::Result<()> {
    let databases = u32::from(databases);
    settle(control, databases).await.context("give keys back when they expire")?;
    remove_own(control, databases).await?;
    state.phase = Phase::Finished;
    state.write(control).await
}

/// Has the source refuse writes; it unpauses by itself.
async fn pause(source: &Source) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(&source.uri, source.tls.as_ref()).await?;
    let pause_ms = PAUSE.as_millis().to_string();
    call(&mut connection, &["CLIENT", "PAUSE", &pause_ms, "WRITE"]).await?;
    Ok(connection)
}

/// How long the source's stream is.
async fn offset(source: &mut Connection) -> anyhow::Result<u64> {
    let info = call(source, &["INFO", "replication"]).await?;
    let text = String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).into_owned();
    let line = text.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    line.context("the source does not say how long its stream is")?.trim().parse().context("INFO")
}

/// Visits all keys of a database, a batch at a time.
pub(super) async fn scan(
    control: &mut Control,
    database: u32,
    cursor: &mut String,
    pattern: &str,
) -> anyhow::Result<Vec<Vec<u8>>> {
    let words = ["SCAN", cursor.as_str(), "MATCH", pattern, "COUNT", SCAN_COUNT];
    let reply = control.call(database, &words).await?;
    let Some([next, keys]) = reply.as_array() else { anyhow::bail!("SCAN: {reply:?}") };
    *cursor = String::from_utf8_lossy(next.as_bytes().unwrap_or(b"0")).into_owned();
    let keys = keys.as_array().unwrap_or_default().iter();
    Ok(keys.filter_map(|key| key.as_bytes().map(<[u8]>::to_vec)).collect())
}

/// Clients may write already, so each key is looked at and changed at once.
async fn settle(control: &mut Control, databases: u32) -> anyhow::Result<()> {
    let later = LATER_MS.to_string();
    for database in 0..databases {
        let mut cursor = "0".to_owned();
        loop {
            let keys = scan(control, database, &mut cursor, "*").await?;
            let questions: Vec<[&[u8]; 2]> =
                keys.iter().map(|key| [&b"PEXPIRETIME"[..], key]).collect();
            let answers = control.call_all(database, &questions).await?;
            let delayed = keys
                .iter()
                .zip(&answers)
                .filter(|(_, at)| at.as_integer().is_some_and(|at| at >= LATER_MS as i64));
            let changes: Vec<[&[u8]; 5]> = delayed
                .map(|(key, _)| [&b"EVAL"[..], SETTLE.as_bytes(), b"1", key, later.as_bytes()])
                .collect();
            for answer in control.call_all(database, &changes).await? {
                if let Value::Error(text) = answer {
                    anyhow::bail!("{}", String::from_utf8_lossy(&text));
                }
            }
            if cursor == "0" {
                break;
            }
        }
    }
    Ok(())
}

/// Removes what the import has put beside the data, but for its state.
async fn remove_own(control: &mut Control, databases: u32) -> anyhow::Result<()> {
    for database in 0..databases {
        let mut cursor = "0".to_owned();
        loop {
            let keys = scan(control, database, &mut cursor, &format!("{OWN}:*")).await?;
            let commands: Vec<[&[u8]; 2]> = keys.iter().map(|key| [&b"DEL"[..], key]).collect();
            control.call_all(database, &commands).await?;
            if cursor == "0" {
                break;
            }
        }
    }
    Ok(())
}
