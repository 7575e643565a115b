//! One client: its connection, and the record of what it asked and got.

use super::commands::{self, Way, Words};
use super::{Incident, IncidentKind, LISTS_PER_GROUP, Object, Recording, Shared};
use crate::check::history::{ACCOUNTS, Call, Model, NEVER, Operation, Outcome, Reply, Step};
use crate::random::Random;
use crate::target::ErrorMeaning;
use holdfast_cli::client::{CallError, Connection};
use holdfast_proto::resp::reply::Value;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a client that cannot connect waits before it tries again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) random: Random,
    /// A new one with each connection: after an unknown outcome the old one may still be at work.
    pub(super) id: u32,
    connection: Option<Connection>,
    /// When it was opened.
    connected: u64,
    via: String,
    pub(super) recording: Recording,
    scripts: bool,
}

/// What came back for some commands sent at once.
pub(super) struct Exchange {
    pub(super) start: u64,
    /// In order; fewer than asked for if the connection broke.
    pub(super) answers: Vec<(Value, u64)>,
}

impl Exchange {
    pub(super) fn answer(&self, index: usize) -> Option<(&Value, u64)> {
        self.answers.get(index).map(|(value, end)| (value, *end))
    }
}

impl Client {
    pub(super) fn new(shared: Arc<Shared>, random: Random) -> Self {
        let scripts = shared.options.scripts;
        Self {
            shared,
            random,
            id: 0,
            connection: None,
            connected: 0,
            via: String::new(),
            recording: Recording::default(),
            scripts,
        }
    }

    pub(super) fn incident(&mut self, start: u64, kind: IncidentKind, text: String) {
        let (at, client, via) = (self.shared.now(), self.id, self.via.clone());
        let connected = if kind == IncidentKind::CannotConnect { start } else { self.connected };
        self.recording.incidents.push(Incident { at, start, connected, client, via, kind, text });
    }

    /// The connection, for whoever does not care for answers.
    pub(super) fn take_connection(&mut self) -> Option<Connection> {
        self.connection.take()
    }

    /// Makes sure that there is a connection; false if it is time to stop.
    pub(super) async fn connect(&mut self) -> bool {
        let mut first = true;
        while self.connection.is_none() {
            if self.shared.stopped() {
                return false;
            }
            let start = self.shared.now();
            self.id = self.shared.next_client.fetch_add(1, Ordering::Relaxed);
            match self.shared.endpoint.clone().connect(self.id).await {
                Ok((connection, via)) => {
                    self.connection = Some(connection);
                    self.connected = self.shared.now();
                    self.via = via;
                }
                Err(error) => {
                    if first {
                        self.incident(start, IncidentKind::CannotConnect, format!("{error:#}"));
                    }
                    first = false;
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
        }
        true
    }

    /// Sends commands at once and reads their answers. What a proxy that ends has left unanswered is sent again, as
    /// libraries do. It stays one operation, so the checkers notice if it was executed twice.
    pub(super) async fn exchange(&mut self, commands: &[Words]) -> Exchange {
        let mut exchange = Exchange { start: self.shared.now(), answers: Vec::new() };
        while self.attempt(commands, &mut exchange).await == Some(IncidentKind::Dismissed)
            && self.connect().await
        {
            // These end with their connection.
            if matches!(commands[0][0].as_str(), "MULTI" | "WATCH") {
                exchange.answers.clear();
            }
        }
        exchange
    }

    /// Sends the commands that have no answer yet; says how the connection ended, if it did.
    async fn attempt(
        &mut self,
        commands: &[Words],
        exchange: &mut Exchange,
    ) -> Option<IncidentKind> {
        let mut connection = self.connection.take()?;
        let shared = self.shared.clone();
        let talk = async {
            for words in &commands[exchange.answers.len()..] {
                connection.push(words);
            }
            // If that fails, what is left to read tells how the connection ended.
            let _ = connection.flush().await;
            while exchange.answers.len() < commands.len() {
                let value = connection.reply().await?;
                exchange.answers.push((value, shared.now()));
            }
            Ok(())
        };
        let limit = shared.options.answer_limit;
        let (kind, text) = match tokio::time::timeout(limit, talk).await {
            Ok(Ok(())) => {
                self.connection = Some(connection);
                return None;
            }
            Ok(Err(error @ CallError::Closed)) if shared.endpoint.answers_before_closing() => {
                (IncidentKind::Dismissed, error.to_string())
            }
            Ok(Err(error)) => (IncidentKind::ConnectionLost, error.to_string()),
            Err(_) => (
                IncidentKind::NoAnswer,
                format!("no answer to {} in {limit:?}", commands[0].join(" ")),
            ),
        };
        self.incident(exchange.start, kind, text);
        Some(kind)
    }

    /// Puts an operation on record. `answer` is none if the connection broke.
    pub(super) fn record(
        &mut self,
        object: &Object,
        start: u64,
        call: Call,
        answer: Option<(&Value, u64)>,
    ) -> Option<Reply> {
        let (end, outcome) = match answer {
            None => (NEVER, Outcome::Unknown),
            Some((Value::Error(text), end)) => {
                let text = String::from_utf8_lossy(text).into_owned();
                let meaning = self.shared.endpoint.meaning(&text);
                self.incident(start, IncidentKind::ErrorReply, text);
                match meaning {
                    ErrorMeaning::NotExecuted => (end, Outcome::Failed),
                    ErrorMeaning::WrongServer => {
                        self.connection = None;
                        (end, Outcome::Failed)
                    }
                    ErrorMeaning::Unknown => (NEVER, Outcome::Unknown),
                }
            }
            Some((value, end)) => match commands::reply(&call, value) {
                Some(reply) => (end, Outcome::Ok(reply)),
                None => {
                    let text = format!("{call:?} answered {value:?}");
                    self.incident(start, IncidentKind::Malformed, text);
                    (NEVER, Outcome::Unknown)
                }
            },
        };
        let reply = match &outcome {
            Outcome::Ok(reply) => Some(reply.clone()),
            _ => None,
        };
        self.record_outcome(object, (start, end), call, outcome);
        reply
    }

    fn record_outcome(
        &mut self,
        object: &Object,
        (start, end): (u64, u64),
        call: Call,
        outcome: Outcome,
    ) {
        self.shared.done.fetch_add(1, Ordering::Relaxed);
        self.recording.operations.push(Operation {
            model: object.model,
            key: object.key.clone(),
            client: self.id,
            start,
            end,
            call,
            outcome,
        });
    }

    /// One command for one call.
    pub(super) async fn ask(&mut self, object: &Object, call: Call) -> Option<Reply> {
        let exchange = self.exchange(&[commands::command(&object.key, &call)]).await;
        self.record(object, exchange.start, call, exchange.answer(0))
    }

    /// Waits for twice the mean at most.
    pub(super) async fn pause(&mut self, mean: Duration) {
        let micros = self.random.below(2 * mean.as_micros() as u64 + 1);
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    /// Operations on objects of every kind until it is time to stop.
    pub(super) async fn work_on_everything(mut self) -> Recording {
        const MODELS: [Model; 8] = [
            Model::Register,
            Model::Counter,
            Model::List,
            Model::Set,
            Model::Hash,
            Model::Expiring,
            Model::Transactions,
            Model::Bank,
        ];
        while self.connect().await && !self.shared.stopped() {
            let model = MODELS[self.random.below(MODELS.len() as u64) as usize];
            let object = self.shared.clone().pick(model, &mut self.random);
            match model {
                Model::Register => self.use_register(&object).await,
                Model::Transactions => self.transact(&object).await,
                Model::Bank => self.use_bank(&object).await,
                _ => {
                    let call = self.choose(model);
                    self.ask(&object, call).await;
                }
            }
            self.pause(self.shared.options.think).await;
        }
        self.recording
    }

    fn choose(&mut self, model: Model) -> Call {
        let token = self.shared.token();
        let small = self.random.below(6) as i64;
        let (low, high) = self.shared.options.ttl_ms;
        let ttl_ms = self.random.between(low, high);
        match (model, self.random.below(10)) {
            (Model::Counter, 0..7) => Call::Add { by: 1 },
            (Model::List, 0..7) => Call::Append { value: token },
            (Model::List, _) => Call::ReadList,
            (Model::Set, 0..3) => Call::AddMember { value: small },
            (Model::Set, 3..5) => Call::RemoveMember { value: small },
            (Model::Set, 5..8) => Call::HasMember { value: small },
            (Model::Set, _) => Call::Members,
            (Model::Hash, 0..4) => Call::SetField { field: small, value: token },
            (Model::Hash, 4) => Call::DeleteField { field: small },
            (Model::Hash, 5..8) => Call::GetField { field: small },
            (Model::Hash, _) => Call::Fields,
            (Model::Expiring, 0) => Call::SetExpiring { value: token, ttl_ms },
            (Model::Expiring, 1..4) => Call::Lock { value: token, ttl_ms },
            _ => Call::Get,
        }
    }

    async fn use_register(&mut self, object: &Object) {
        let value = self.shared.token();
        match self.random.below(10) {
            0..3 => {
                self.ask(object, Call::Get).await;
            }
            3..6 => {
                self.ask(object, Call::Set { value }).await;
            }
            6..8 if self.scripts => {
                let Some(Reply::Value(from)) = self.ask(object, Call::Get).await else { return };
                self.ask(object, Call::Cas { from, to: value }).await;
            }
            _ => self.compare_and_set(object, value).await,
        }
    }

    /// WATCH, GET, then MULTI, SET, EXEC: sets the value unless it has changed since it was read.
    async fn compare_and_set(&mut self, object: &Object, to: i64) {
        let key = object.key.to_string();
        let watch = vec!["WATCH".to_owned(), key.clone()];
        let commands = [watch, commands::command(&key, &Call::Get)];
        let Some(Reply::Value(from)) = self.read_watched(object, &commands, Call::Get).await else {
            return;
        };
        let set = commands::command(&key, &Call::Set { value: to });
        self.write_watched(object, vec![set], Call::Cas { from, to }, Reply::Did(true)).await;
    }

    /// Sends a `WATCH` and the read that `call` stands for. Returns its reply if both have succeeded.
    async fn read_watched(
        &mut self,
        object: &Object,
        commands: &[Words],
        call: Call,
    ) -> Option<Reply> {
        let read = self.exchange(commands).await;
        let watched = read.answer(0).is_some_and(|(value, _)| value.is_ok());
        if let Some((Value::Error(text), _)) = read.answer(0) {
            let text = String::from_utf8_lossy(text).into_owned();
            self.incident(read.start, IncidentKind::ErrorReply, text);
        }
        let reply = self.record(object, read.start, call, read.answer(1)).filter(|_| watched);
        if reply.is_none() {
            // Or a watch that is left would abort the next transaction.
            self.connection = None;
        }
        reply
    }

    /// The transaction after a `WATCH`. It stands for `call`, which has this reply if it is executed.
    async fn write_watched(
        &mut self,
        object: &Object,
        writes: Vec<Words>,
        call: Call,
        reply: Reply,
    ) {
        let commands = commands::multi(writes);
        let mut write = Exchange { start: self.shared.now(), answers: Vec::new() };
        // The watch is gone with its connection: to a library that is a conflict.
        if self.attempt(&commands, &mut write).await == Some(IncidentKind::Dismissed) {
            return self.record_outcome(
                object,
                (write.start, self.shared.now()),
                call,
                Outcome::Failed,
            );
        }
        match write.answer(commands.len() - 1) {
            Some((Value::Array(_), end)) => {
                self.record_outcome(object, (write.start, end), call, Outcome::Ok(reply));
            }
            // A watch may fail for a neighbour's sake, so that this tells nothing about the value.
            Some((value, end)) if value.is_null() => {
                self.record_outcome(object, (write.start, end), call, Outcome::Failed);
            }
            answer => {
                self.record(object, write.start, call, answer);
            }
        }
    }

    /// One to four appends and reads of the lists of a group, by MULTI or by script.
    async fn transact(&mut self, object: &Object) {
        let mut steps = Vec::new();
        for _ in 0..self.random.between(1, 4) {
            let append = self.random.chance(1, 2).then(|| self.shared.token());
            steps.push(Step { key: self.random.below(LISTS_PER_GROUP) as u32, append });
        }
        let way = self.some_way();
        self.ask_atomically(object, Call::Transaction { steps }, way).await;
    }

    fn some_way(&mut self) -> Way {
        match self.random.below(4) {
            0 if self.scripts && self.shared.options.across_shards => Way::Undeclared,
            0 | 1 if self.scripts => Way::Script,
            _ => Way::Multi,
        }
    }

    async fn ask_atomically(&mut self, object: &Object, call: Call, way: Way) {
        let commands =
            commands::atomically(&call, way, |at| commands::key_of_group(&object.key, at));
        let exchange = self.exchange(&commands).await;
        self.record(object, exchange.start, call, exchange.answer(commands.len() - 1));
    }

    async fn use_bank(&mut self, object: &Object) {
        let from = self.random.below(ACCOUNTS.into()) as u32;
        let to = (from + 1 + self.random.below(u64::from(ACCOUNTS) - 1) as u32) % ACCOUNTS;
        let (amount, way) = (self.random.between(1, 99) as i64, self.some_way());
        match self.random.below(10) {
            0..2 => self.ask_atomically(object, Call::Balances, Way::Command).await,
            2..4 => self.ask_atomically(object, Call::Balances, way).await,
            4..6 => self.transfer_watched(object, [from, to], amount).await,
            _ => self.ask_atomically(object, Call::Transfer { from, to, amount }, way).await,
        }
    }

    /// Sets the two balances that follow from those that were read, unless they have changed since.
    async fn transfer_watched(&mut self, object: &Object, [from, to]: [u32; 2], amount: i64) {
        let key = |account| commands::key_of_group(&object.key, account);
        let mut commands = commands::atomically(&Call::Balances, Way::Command, key);
        commands.insert(0, vec!["WATCH".to_owned(), key(from), key(to)]);
        let Some(Reply::List(balances)) =
            self.read_watched(object, &commands, Call::Balances).await
        else {
            return;
        };
        let set = |account: u32, change: i64| {
            commands::command(
                &key(account),
                &Call::Set { value: balances[account as usize] + change },
            )
        };
        let writes = vec![set(from, -amount), set(to, amount)];
        self.write_watched(object, writes, Call::Transfer { from, to, amount }, Reply::Done).await;
    }
}
