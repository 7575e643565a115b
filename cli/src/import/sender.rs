//! Transactions on their way to the cluster: each is executed once, whatever breaks.

use super::marks::StreamId;
use super::queues::{Part, Transaction};
use crate::claim::Lost;
use crate::client::Connection;
use crate::load::{Target, passes};
use anyhow::{Context, anyhow};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// A proxy holds requests for up to 10 s while a shard has no primary. Once so much has passed since a connection
/// was lost, nothing that went over it is executed any more.
pub(super) const FENCE: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// One connection to the cluster.
pub(super) struct Sender {
    target: Arc<Target>,
    number: usize,
    stream: StreamId,
    connection: Option<(Connection, u32)>,
}

/// What became of one transaction.
enum Outcome {
    Executed,
    /// Surely not.
    NotExecuted,
    Unclear,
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
        let mut check = false;
        loop {
            if check {
                match self.drop_executed(&mut left).await {
                    Ok(()) => check = false,
                    Err(error) if error.is::<NoDatabase>() => return Err(error),
                    Err(_) => {
                        self.reconnect().await;
                        continue;
                    }
                }
            }
            if left.is_empty() {
                return Ok(());
            }
            let outcomes = self.attempt(&left).await?;
            let unclear = outcomes.iter().any(|outcome| matches!(outcome, Outcome::Unclear));
            let mut outcomes = outcomes.into_iter();
            left.retain(|_| !matches!(outcomes.next(), Some(Outcome::Executed)));
            if unclear {
                tokio::time::sleep(FENCE).await;
                check = true;
            }
            if !left.is_empty() {
                self.reconnect().await;
            }
        }
    }

    /// Perhaps another proxy is better.
    async fn reconnect(&mut self) {
        (self.connection, self.number) = (None, self.number + 1);
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    /// Asks the slots' marks what is done.
    async fn drop_executed(&mut self, transactions: &mut Vec<Transaction>) -> anyhow::Result<()> {
        for transaction in transactions.iter_mut() {
            let mark = self.stream.mark(transaction.slot);
            let connection = self.select(transaction.database).await?;
            let done = match connection.call(&["GET", &mark]).await? {
                Value::Bulk(offset) => std::str::from_utf8(&offset)?.parse()?,
                Value::Null => 0,
                other => return Err(anyhow!("{other:?}")),
            };
            transaction.parts.retain(|part: &Part| part.end > done);
        }
        transactions.retain(|transaction| !transaction.parts.is_empty());
        Ok(())
    }

    async fn select(&mut self, database: u32) -> anyhow::Result<&mut Connection> {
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
        Ok(connection)
    }

    /// Sends all at once and reads the answers. An error is one that does not pass.
    async fn attempt(&mut self, transactions: &[Transaction]) -> anyhow::Result<Vec<Outcome>> {
        let nothing = || transactions.iter().map(|_| Outcome::NotExecuted).collect();
        let target = Arc::clone(&self.target);
        let ready = async {
            self.select(transactions[0].database).await?;
            // While this process was suspended, or the cluster out of reach, another one may have done all of it.
            target.check_claim().await
        };
        match ready.await {
            Ok(()) => {}
            Err(error) if error.is::<Lost>() || error.is::<NoDatabase>() => return Err(error),
            Err(_) => return Ok(nothing()),
        }
        let Some((connection, _)) = &mut self.connection else { return Ok(nothing()) };
        let mut answers = Vec::new();
        for transaction in transactions {
            connection.push(&["MULTI"]);
            let commands = transaction.parts.iter().flat_map(|part| &part.commands);
            commands.for_each(|command| connection.push(command));
            let end = transaction.parts.last().map_or(0, |part| part.end).to_string();
            connection.push(&["SET", &self.stream.mark(transaction.slot), &end]);
            connection.push(&["EXEC"]);
            let commands: usize = transaction.parts.iter().map(|part| part.commands.len()).sum();
            answers.push(1 + commands + 1);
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
            if text.starts_with(b"OUTCOMEUNKNOWN") {
                return Ok(Outcome::Unclear);
            }
            if passes(text) {
                return Ok(Outcome::NotExecuted);
            }
            text
        }
        Value::Array(answers) => match answers.iter().find(|answer| answer.is_error()) {
            Some(failed) => failed.as_bytes().unwrap_or_default(),
            None => return Ok(Outcome::Executed),
        },
        // Nobody watches anything here.
        other => return Err(anyhow!("EXEC: {other:?}")),
    };
    Err(anyhow!("{}", String::from_utf8_lossy(text)))
        .with_context(|| describe(transaction, &answer))
}

/// Which command the cluster would not do.
fn describe(transaction: &Transaction, answer: &Value) -> String {
    let failed = match answer {
        Value::Array(answers) => answers.iter().position(Value::is_error),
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
    use crate::claim::tests::TakenOver;

    #[tokio::test]
    async fn nothing_is_sent_for_an_import_that_was_taken_over() {
        let cluster = TakenOver::start().await;
        let parts = vec![Part { commands: vec![vec!["DEL".into(), "a".into()]], end: 1 }];
        let transaction = Transaction { slot: Slot::of_key(b"a"), database: 0, parts };
        let sender = Sender::new(Arc::clone(&cluster.target), 0, StreamId(0));
        assert!(sender.send(vec![transaction]).await.is_err_and(|error| error.is::<Lost>()));
        cluster.assert_only_asked();
    }
}
