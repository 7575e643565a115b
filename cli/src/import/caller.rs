//! Commands to the cluster one at a time, each of which may be executed twice, but not after a later one.

use super::primaries::Info;
use crate::client::{CertificateRefused, Connection};
use crate::load::claim::Lost;
use crate::load::{FENCE, PASSING, RETRY_PAUSE, Target};
use anyhow::{Context, bail};
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A cluster that does not answer is waited for so long.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// Whether commands are sent only while the target's claim holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guard {
    None,
    Claim,
}

/// A connection that is made again when it breaks.
pub(super) struct Caller {
    target: Arc<Target>,
    number: usize,
    connection: Option<(Connection, u32)>,
}

impl Caller {
    pub(super) fn new(target: Arc<Target>) -> Self {
        Self { target, number: 0, connection: None }
    }

    /// The answer to a command in a database; an error's text if it is one that does not pass.
    pub(super) async fn call<A: AsRef<[u8]>>(
        &mut self,
        database: u32,
        words: &[A],
    ) -> anyhow::Result<Value> {
        let answers = self.call_all(database, &[words]).await?;
        match answers.into_iter().next() {
            Some(Value::Error(text)) => {
                let name = String::from_utf8_lossy(words[0].as_ref()).into_owned();
                bail!("{name}: {}", String::from_utf8_lossy(&text))
            }
            Some(answer) => Ok(answer),
            None => bail!("there is no answer"),
        }
    }

    /// The answers to several commands that are sent together.
    pub(super) async fn call_all<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        database: u32,
        commands: &[C],
    ) -> anyhow::Result<Vec<Value>> {
        self.insist(Guard::None, database, commands).await
    }

    /// The same for writes: they are not sent once another process has taken over.
    pub(super) async fn write_all<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        database: u32,
        commands: &[C],
    ) -> anyhow::Result<Vec<Value>> {
        self.insist(Guard::Claim, database, commands).await
    }

    async fn insist<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        guard: Guard,
        database: u32,
        commands: &[C],
    ) -> anyhow::Result<Vec<Value>> {
        let begun = Instant::now();
        loop {
            let mut sent = false;
            let pause = match self.try_all(guard, database, commands, &mut sent).await {
                Ok(answers) if !answers.iter().any(passes) => return Ok(answers),
                Err(error) if error.is::<CertificateRefused>() => return Err(error),
                Err(error) if error.is::<Lost>() || begun.elapsed() >= OUTAGE_MAX => {
                    return Err(error);
                }
                Ok(answers) if begun.elapsed() >= OUTAGE_MAX => return Ok(answers),
                // A proxy may still hold it: an old flush must not come after what is done next.
                Err(_) if sent => FENCE,
                Ok(answers) if answers.iter().any(is_unclear) => FENCE,
                _ => RETRY_PAUSE,
            };
            (self.connection, self.number) = (None, self.number + 1);
            tokio::time::sleep(pause).await;
        }
    }

    /// One attempt at a write that rests on something which was read. False if that is to be read again before the next one.
    pub(super) async fn execute_once<A: AsRef<[u8]>>(
        &mut self,
        database: u32,
        words: &[A],
    ) -> anyhow::Result<bool> {
        let answers = self.try_all(Guard::None, database, &[words], &mut false).await;
        let pause = match answers.as_deref() {
            Ok([answer]) if passes(answer) && !is_unclear(answer) => RETRY_PAUSE,
            Ok([answer @ Value::Error(text)]) if !passes(answer) => {
                let name = String::from_utf8_lossy(words[0].as_ref());
                bail!("{name}: {}", String::from_utf8_lossy(text))
            }
            Ok([answer]) if !passes(answer) => return Ok(true),
            _ => FENCE,
        };
        (self.connection, self.number) = (None, self.number + 1);
        tokio::time::sleep(pause).await;
        Ok(false)
    }

    /// As [`Caller::write_all`], for commands of which only success matters.
    pub(super) async fn execute_all<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        database: u32,
        commands: &[C],
    ) -> anyhow::Result<()> {
        for (command, answer) in commands.iter().zip(self.write_all(database, commands).await?) {
            if let Value::Error(text) = answer {
                let words = command.as_ref().iter().take(2);
                let words: Vec<_> =
                    words.map(|word| String::from_utf8_lossy(word.as_ref())).collect();
                bail!("{}: {}", words.join(" "), String::from_utf8_lossy(&text));
            }
        }
        Ok(())
    }

    /// It may be gone already.
    pub(super) async fn delete_library(&mut self, name: &[u8]) -> anyhow::Result<()> {
        match self.write_all(0, &[[b"FUNCTION", &b"DELETE"[..], name]]).await?.pop() {
            Some(Value::Error(text)) if !text.starts_with(b"ERR Library not found") => {
                bail!("FUNCTION DELETE: {}", String::from_utf8_lossy(&text))
            }
            _ => Ok(()),
        }
    }

    /// The databases in use, each with its number of keys.
    pub(super) async fn keyspace(&mut self) -> anyhow::Result<Vec<(u32, u64)>> {
        let info = Info::new(&self.call(0, &["INFO", "keyspace"]).await?);
        let mut used: BTreeMap<u32, u64> = info.keyspace("keys").collect();
        let server = self.call(0, &["INFO", "server"]).await?;
        // Holdfast's leaves out shards that have no primary; `DBSIZE` waits for them.
        if String::from_utf8_lossy(server.as_bytes().unwrap_or_default())
            .contains("holdfast_version:")
        {
            for database in 0.. {
                match self.call_all(database, &[["DBSIZE"]]).await?.pop() {
                    Some(Value::Integer(0)) => {}
                    Some(Value::Integer(keys)) => drop(used.insert(database, keys.unsigned_abs())),
                    Some(answer) if passes(&answer) => bail!("DBSIZE: {answer:?}"),
                    _ => break,
                }
            }
        }
        Ok(used.into_iter().collect())
    }

    /// The names of the libraries of functions, unless the cluster refuses to tell.
    pub(super) async fn libraries(&mut self) -> anyhow::Result<Option<Vec<String>>> {
        let answers = self.call_all(0, &[["FUNCTION", "LIST"]]).await?;
        let name = |library: &Value| {
            Some(String::from_utf8_lossy(library.as_array()?.get(1)?.as_bytes()?).into_owned())
        };
        Ok(answers.first().and_then(Value::as_array).and_then(|all| all.iter().map(name).collect()))
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }

    /// What the server's clock shows.
    pub(super) async fn time_ms(&mut self) -> anyhow::Result<u64> {
        let time = self.call(0, &["TIME"]).await?;
        let part = |at: usize| time.as_array()?.get(at)?.as_integer();
        let (seconds, micros) = part(0).zip(part(1)).context("TIME")?;
        Ok(seconds as u64 * 1000 + micros as u64 / 1000)
    }

    async fn try_all<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        guard: Guard,
        database: u32,
        commands: &[C],
        sent: &mut bool,
    ) -> anyhow::Result<Vec<Value>> {
        let (connection, selected) = match &mut self.connection {
            Some(kept) => kept,
            None => self.connection.insert((self.target.connect(self.number).await?, 0)),
        };
        // Not sent together with the commands: after a refusal they would be executed in another database.
        if *selected != database
            && let Value::Error(text) = connection.call(&["SELECT", &database.to_string()]).await?
        {
            // Asking again would not help, so this is the answer.
            self.connection = None;
            return Ok(vec![Value::Error(text); commands.len()]);
        }
        *selected = database;
        // Last of all: connecting may have taken as long as the cluster was out of reach.
        if guard == Guard::Claim {
            self.target.check_claim().await?;
        }
        *sent = true;
        commands.iter().for_each(|words| connection.push(words.as_ref()));
        connection.flush().await?;
        let mut answers = Vec::with_capacity(commands.len());
        for _ in commands {
            answers.push(connection.reply().await?);
        }
        Ok(answers)
    }
}

fn is_unclear(answer: &Value) -> bool {
    matches!(answer, Value::Error(text) if text.starts_with(b"OUTCOMEUNKNOWN"))
}

/// An error that passes.
fn passes(answer: &Value) -> bool {
    matches!(answer, Value::Error(text) if PASSING.iter().any(|word| text.starts_with(word)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::claim::tests::TakenOver;

    #[tokio::test]
    async fn nothing_is_written_for_an_import_that_was_taken_over() {
        let cluster = TakenOver::start().await;
        let written =
            Caller::new(Arc::clone(&cluster.target)).execute_all(0, &[["DEL", "a"]]).await;
        assert!(written.is_err_and(|error| error.is::<Lost>()));
        cluster.assert_only_asked();
    }
}
