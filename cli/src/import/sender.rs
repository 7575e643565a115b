//! Transactions on their way to the cluster: each is executed once, whatever breaks.

use super::marks::{FAILED, StreamId};
use super::queues::{Part, Transaction};
use crate::client::Connection;
use crate::load::claim::Lost;
use crate::load::{FENCE, RETRY_PAUSE, Target, passes};
use anyhow::{Context, anyhow, bail};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use std::sync::Arc;

/// One connection to the cluster.
pub(super) struct Sender {
    target: Arc<Target>,
    number: usize,
    stream: StreamId,
    connection: Option<(Connection, u32)>,
}

/// What became of one transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Executed,
    /// It may be sent now.
    Due,
    /// Surely not.
    NotExecuted,
    /// Not, because its mark says something else: an earlier attempt has come late, or a flush has taken it.
    Overtaken,
    Unclear,
}

impl Outcome {
    /// `None`: the error does not pass.
    fn of_error(text: &[u8]) -> Option<Self> {
        let is_unclear = text.starts_with(b"OUTCOMEUNKNOWN");
        passes(text).then_some(if is_unclear { Self::Unclear } else { Self::NotExecuted })
    }
}

/// The cluster does not let this connection have a database.
#[derive(Debug, thiserror::Error)]
#[error("the source uses database {0}, and this cluster answers: {1}")]
struct NoDatabase(u32, String);

impl Sender {
    pub(super) fn new(target: Arc<Target>, number: usize, stream: StreamId) -> Self {
        Self { target, number, stream, connection: None }
    }

    /// Has everything executed, and returns the slots.
    pub(super) async fn send(
        mut self,
        mut transactions: Vec<Transaction>,
    ) -> anyhow::Result<(Self, Vec<Slot>)> {
        let slots = transactions.iter().map(|transaction| transaction.slot).collect();
        // They are of different slots, so their order does not matter.
        transactions.sort_by_key(|transaction| transaction.database);
        for same in transactions.chunk_by_mut(|one, other| one.database == other.database) {
            let take =
                |it: &mut Transaction| Transaction { parts: std::mem::take(&mut it.parts), ..*it };
            self.send_in_one_database(same.iter_mut().map(take).collect()).await?;
        }
        Ok((self, slots))
    }

    /// A SELECT is not sent together with them: after its refusal they would be executed in another database.
    async fn send_in_one_database(&mut self, mut left: Vec<Transaction>) -> anyhow::Result<()> {
        while !left.is_empty() {
            let outcomes = if !self.prepare(left[0].database).await? {
                vec![Outcome::NotExecuted; left.len()]
            } else if left.iter().any(|transaction| transaction.after.is_none()) {
                self.read_marks(&mut left).await?
            } else {
                self.attempt(&left).await?
            };
            let mut each = outcomes.iter();
            left.retain_mut(|transaction| {
                let outcome = each.next();
                if matches!(outcome, Some(Outcome::Unclear | Outcome::Overtaken)) {
                    transaction.after = None;
                }
                outcome != Some(&Outcome::Executed)
            });
            // So that no mark is made after the import's end.
            if outcomes.contains(&Outcome::Unclear) {
                tokio::time::sleep(FENCE).await;
            }
            if outcomes.iter().any(|it| matches!(it, Outcome::Unclear | Outcome::NotExecuted)) {
                self.reconnect().await;
            }
        }
        Ok(())
    }

    /// Perhaps another proxy is better.
    async fn reconnect(&mut self) {
        (self.connection, self.number) = (None, self.number + 1);
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    /// Whether there is a connection in this database, and the import is still this process's. An error is one that does not pass.
    async fn prepare(&mut self, database: u32) -> anyhow::Result<bool> {
        let ready = async {
            self.select(database).await?;
            // While this process was suspended, or the cluster out of reach, another one may have done all of it.
            self.target.check_claim().await
        };
        match ready.await {
            Err(error) if error.is::<Lost>() || error.is::<NoDatabase>() => Err(error),
            ready => Ok(ready.is_ok()),
        }
    }

    /// Asks the marks that are not known what is done, and makes those that are missing. As a write it comes behind all that is in
    /// the log, committed or not.
    async fn read_marks(&mut self, all: &mut [Transaction]) -> anyhow::Result<Vec<Outcome>> {
        let (connection, _) = self.connection.as_mut().expect("it was prepared");
        for transaction in all.iter().filter(|transaction| transaction.after.is_none()) {
            let mark = self.stream.mark(transaction.slot);
            // Anything higher would have changes skipped if this came late, after another snapshot.
            connection.push(&["SET", &mark, "0", "NX", "GET"]);
        }
        let mut is_broken = connection.flush().await.is_err();
        let mut outcomes = vec![Outcome::Due; all.len()];
        for (transaction, outcome) in all.iter_mut().zip(&mut outcomes) {
            if transaction.after.is_some() {
                continue;
            }
            let answer = if is_broken { None } else { connection.reply().await.ok() };
            is_broken = answer.is_none();
            let done = match answer {
                Some(Value::Bulk(text)) if text == FAILED => bail!(
                    "a command of the source has failed here, and the answer that says why was lost (out of \
                     memory?): the same `holdfast import` starts over"
                ),
                Some(Value::Bulk(offset)) => offset_in(&offset).with_context(|| {
                    let mark = self.stream.mark(transaction.slot);
                    format!("somebody else has written the key {mark}, in which the import counts")
                })?,
                Some(Value::Null) => 0,
                Some(Value::Error(text)) => {
                    *outcome = Outcome::of_error(&text).ok_or_else(|| {
                        anyhow!("SET of a mark: {}", String::from_utf8_lossy(&text))
                    })?;
                    continue;
                }
                Some(other) => bail!("SET of a mark: {other:?}"),
                None => {
                    *outcome = Outcome::Unclear;
                    continue;
                }
            };
            transaction.after = Some(done);
            transaction.parts.retain(|part: &Part| part.end > done);
            if transaction.parts.is_empty() {
                *outcome = Outcome::Executed;
            }
        }
        Ok(outcomes)
    }

    async fn select(&mut self, database: u32) -> anyhow::Result<()> {
        if self.connection.is_none() {
            self.connection = Some((self.target.connect(self.number).await?, 0));
        }
        let (connection, selected) = self.connection.as_mut().expect("it was made just now");
        if *selected != database {
            let answer = connection.call(&["SELECT", &database.to_string()]).await?;
            if let Value::Error(text) = answer {
                let error = NoDatabase(database, String::from_utf8_lossy(&text).into_owned());
                return Err(if passes(&text) { anyhow!("{error}") } else { error.into() });
            }
            *selected = database;
        }
        Ok(())
    }

    /// Sends all at once and reads the answers. An error is one that does not pass.
    async fn attempt(&mut self, transactions: &[Transaction]) -> anyhow::Result<Vec<Outcome>> {
        let (connection, _) = self.connection.as_mut().expect("it was prepared");
        let mut answers = Vec::new();
        for transaction in transactions {
            let mark = self.stream.mark(transaction.slot);
            let after = transaction.after.expect("the marks were read").to_string();
            connection.push(&["MULTI"]);
            connection.push(&["SET", &mark, FAILED, "IFEQ", &after]);
            let commands = transaction.parts.iter().flat_map(|part| &part.commands);
            commands.for_each(|command| connection.push(command));
            let end = transaction.parts.last().map_or(0, |part| part.end).to_string();
            connection.push(&["SET", &mark, &end]);
            connection.push(&["EXEC"]);
            let commands: usize = transaction.parts.iter().map(|part| part.commands.len()).sum();
            answers.push(2 + commands + 1);
        }
        let sent = connection.flush().await;
        let mut outcomes = Vec::with_capacity(transactions.len());
        for (transaction, before) in transactions.iter().zip(answers) {
            let outcome = match sent.is_ok() {
                true => read_outcome(connection, transaction, before).await?,
                false => Outcome::Unclear,
            };
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }
}

/// What a mark holds, if it is spelt as it would be here: transactions compare it as a string.
fn offset_in(mark: &[u8]) -> Option<u64> {
    let offset: u64 = std::str::from_utf8(mark).ok()?.parse().ok()?;
    (offset.to_string().as_bytes() == mark).then_some(offset)
}

/// Reads the answers to one transaction: `before` of them, then that of EXEC.
async fn read_outcome(
    connection: &mut Connection,
    transaction: &Transaction,
    before: usize,
) -> anyhow::Result<Outcome> {
    let mut refused = None;
    for _ in 0..before {
        match connection.reply().await {
            Ok(Value::Error(text)) => refused = refused.or(Some(text)),
            Ok(_) => {}
            Err(_) => return Ok(Outcome::Unclear),
        }
    }
    let Ok(answer) = connection.reply().await else { return Ok(Outcome::Unclear) };
    let text = match &answer {
        Value::Error(text) => {
            // What was refused before EXEC says why EXEC is.
            let text = refused.as_ref().unwrap_or(text);
            if let Some(outcome) = Outcome::of_error(text) {
                return Ok(outcome);
            }
            text
        }
        Value::Array(answers) => match answers.iter().find(|answer| answer.is_error()) {
            Some(failed) => failed.as_bytes().unwrap_or_default(),
            None => return Ok(Outcome::Executed),
        },
        Value::NullArray | Value::Null => return Ok(Outcome::Overtaken),
        other => return Err(anyhow!("EXEC: {other:?}")),
    };
    Err(anyhow!("{}", String::from_utf8_lossy(text)))
        .with_context(|| describe(transaction, &answer))
}

/// Which command the cluster would not do.
fn describe(transaction: &Transaction, answer: &Value) -> String {
    let failed = match answer {
        Value::Array(answers) => answers.iter().skip(1).position(Value::is_error),
        _ => None,
    };
    let mut commands = transaction.parts.iter().flat_map(|part| &part.commands);
    let command = commands.nth(failed.unwrap_or_default());
    let words = command.into_iter().flatten().take(2);
    let words: Vec<_> = words.map(|word| String::from_utf8_lossy(word)).collect();
    format!("the source did what this cluster does not do: {}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Uri;
    use crate::load::claim::tests::TakenOver;
    use bytes::BytesMut;
    use holdfast_proto::resp::reply::decode;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn nothing_is_sent_for_an_import_that_was_taken_over() {
        let cluster = TakenOver::start().await;
        let parts = vec![Part { commands: vec![vec!["DEL".into(), "a".into()]], end: 1 }];
        let transaction = Transaction { slot: Slot::of_key(b"a"), database: 0, after: None, parts };
        let sender = Sender::new(Arc::clone(&cluster.target), 0, StreamId(0));
        assert!(sender.send(vec![transaction]).await.is_err_and(|error| error.is::<Lost>()));
        cluster.assert_only_asked();
    }

    #[test]
    fn a_mark_that_no_transaction_would_match_is_refused() {
        let offsets = ["0", "70", "007", "+7", "x"].map(|mark| offset_in(mark.as_bytes()));
        assert_eq!(offsets, [Some(0), Some(70), None, None, None]);
    }

    /// What an earlier process had sent is executed after the mark was read.
    #[tokio::test]
    async fn what_has_overtaken_a_transaction_is_not_repeated() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
        let part = |name: &'static str, end| Part { commands: vec![vec![name.into()]], end };
        let parts = vec![part("FIRST", 5), part("SECOND", 9)];
        let transaction = Transaction { slot: Slot::default(), database: 0, after: None, parts };
        let sender = Sender::new(Arc::new(Target::one(uri, None)), 0, StreamId(0));
        let script = [
            ("SET # 0 NX GET", "$-1"),
            ("MULTI,SET # failed IFEQ 0,FIRST,SECOND,SET # 9,EXEC", "+ + + + + *-1"),
            ("SET # 0 NX GET", "$1 5"),
            ("MULTI,SET # failed IFEQ 5,SECOND,SET # 9,EXEC", "+ + + + *0"),
        ];
        let serve = async {
            let (mut stream, mut input) = (listener.accept().await.unwrap().0, BytesMut::new());
            for (commands, answers) in script {
                for expected in commands.replace('#', &StreamId(0).mark(Slot::default())).split(',')
                {
                    let command = loop {
                        match decode(&mut input).unwrap() {
                            Some(command) => break command,
                            None => assert_ne!(stream.read_buf(&mut input).await.unwrap(), 0),
                        }
                    };
                    let words = command.as_array().unwrap().iter().filter_map(Value::as_bytes);
                    assert_eq!(words.collect::<Vec<_>>().join(&b' '), expected.as_bytes());
                }
                stream.write_all((answers.replace(' ', "\r\n") + "\r\n").as_bytes()).await.unwrap();
            }
        };
        tokio::join!(sender.send(vec![transaction]), serve).0.unwrap();
    }
}
