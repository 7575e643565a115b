//! Follows a running server as its replica until somebody says that it is enough.
//!
//! The source's stream goes through four hands: [`super::source`] receives it, [`StreamReader`] cuts it into units,
//! [`Lanes`] orders them by slot, and [`Sender`]s have them executed, each once. What must not run beside others
//! (commands over several slots, or over everything) waits until the lanes are empty.

use super::control::Control;
use super::file::{self, Options};
use super::lanes::{Lanes, Place};
use super::marks::{self, OWN};
use super::route::{LATER_MS, Refused, Step, route};
use super::scratch::{self, Scratch};
use super::sender::{FENCE, Sender};
use super::source::{Link, News, Shared, Source};
use super::spool::Spool;
use super::state::{self, Phase, State};
use super::stream::{Command, StreamReader, Unit};
use crate::load::Target;
use anyhow::{Context, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};
use holdfast_proto::slot::Slot;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// Connections to the cluster.
const SENDERS: usize = 4;
/// Transactions that one of them sends before it reads the answers.
const GROUP: usize = 64;
/// Commands kept in memory for the lanes; the rest stays in the spool.
const AHEAD_BYTES: usize = 64 * 1024 * 1024;
/// How often the cluster is told how far the import is.
const SAVE_EVERY: Duration = Duration::from_millis(500);
/// What a command over several slots becomes, until all of it is done.
const JOURNAL: &str = "holdfast:import:journal";

/// What a live import needs to know.
pub(super) struct Plan {
    pub(super) source: Source,
    pub(super) target: Arc<Target>,
    pub(super) placement: Placement,
    pub(super) databases: u16,
    /// For the snapshot and what came after it.
    pub(super) folder: PathBuf,
    pub(super) options: Options,
}

/// An import under way.
pub(super) struct Live {
    pub(super) plan: Plan,
    pub(super) control: Control,
    pub(super) state: State,
    shared: Arc<Shared>,
    news: mpsc::Receiver<News>,
    link: JoinHandle<()>,
    stream: StreamReader,
    epoch: u64,
    lanes: Lanes,
    idle: Vec<Sender>,
    busy: JoinSet<anyhow::Result<(Sender, Vec<Slot>)>>,
    /// It was begun by an earlier process: the journal may have the first unit.
    resumed: bool,
    /// Waits until the lanes are empty.
    alone: Option<Unit>,
    saved: Instant,
    /// When nothing was missing last.
    level: Instant,
    bar: ProgressBar,
}

impl Live {
    /// Goes on with the import that the cluster knows of, or begins one.
    pub(super) async fn begin(plan: Plan) -> anyhow::Result<Self> {
        let mut control = Control::new(Arc::clone(&plan.target));
        let state = take_over(&mut control, &plan.source).await?;
        let mut spool =
            Spool::create(&plan.folder.join("spool")).context("keep what the source sends")?;
        let epoch = spool.begin()?;
        let shared = Shared::new(spool);
        let resumed = state.phase == Phase::Following;
        let executed = marks::read(&mut control, plan.databases).await?;
        let known = resumed.then(|| state.known());
        shared.done.store(state.place.offset, Ordering::Relaxed);
        shared.received.store(state.place.offset, Ordering::Relaxed);
        let (sender, news) = mpsc::channel(8);
        let link = Link {
            source: plan.source.clone(),
            shared: Arc::clone(&shared),
            folder: plan.folder.clone(),
            news: sender,
            known,
        };
        let style = ProgressStyle::with_template("{spinner} {msg}").expect("a valid template");
        let idle = (0..SENDERS).map(|number| Sender::new(Arc::clone(&plan.target), number));
        Ok(Self {
            control,
            shared,
            news,
            link: tokio::spawn(link.run()),
            stream: StreamReader::new(state.place.offset, state.place.database),
            epoch,
            lanes: Lanes::resumed(state.place, executed),
            idle: idle.collect(),
            busy: JoinSet::new(),
            resumed,
            alone: None,
            saved: Instant::now(),
            level: Instant::now(),
            bar: ProgressBar::new_spinner().with_style(style),
            state,
            plan,
        })
    }

    /// Until the import is finished, or cannot go on.
    pub(super) async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            if let Err(error) = self.step().await {
                self.bar.finish_and_clear();
                // What was done halfway cannot be gone on with.
                self.state.phase = Phase::Broken;
                self.state.note = format!("{error:#}");
                self.state.write(&mut self.control).await?;
                return Err(error);
            }
            if self.saved.elapsed() >= SAVE_EVERY {
                self.save().await?;
                let following = self.state.phase == Phase::Following;
                if following
                    && state::is_to_finish(&mut self.control).await?
                    && self.finish().await?
                {
                    self.bar.finish_and_clear();
                    return Ok(());
                }
            }
        }
    }

    /// Feeds the lanes, and waits for whatever comes first.
    pub(super) async fn step(&mut self) -> anyhow::Result<()> {
        self.feed()?;
        self.dispatch();
        if self.lanes.is_idle()
            && let Some(unit) = self.alone.take()
        {
            return self.execute_alone(unit).await;
        }
        let can_feed = self.alone.is_none() && self.lanes.bytes() < AHEAD_BYTES;
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            Some(done) = self.busy.join_next() => self.take_done(done?)?,
            Some(news) = self.news.recv() => self.hear(news).await?,
            () = shared.more.notified(), if can_feed => {}
            () = tokio::time::sleep(SAVE_EVERY) => {}
        }
        Ok(())
    }

    fn feed(&mut self) -> anyhow::Result<()> {
        while self.alone.is_none() && self.lanes.bytes() < AHEAD_BYTES {
            match self.stream.next_unit().map_err(anyhow::Error::msg)? {
                Some(unit) => self.take_unit(unit)?,
                None => {
                    let bytes = self.shared.spool().take(self.epoch).context("read the spool")?;
                    if bytes.is_empty() {
                        break;
                    }
                    self.stream.push(&bytes);
                }
            }
        }
        Ok(())
    }

    fn take_unit(&mut self, unit: Unit) -> anyhow::Result<()> {
        if unit.asks {
            self.shared.asked.notify_one();
        }
        let mut parts = Vec::with_capacity(unit.commands.len());
        for (database, command) in &unit.commands {
            for step in self.route(*database, command.clone())? {
                match step {
                    Step::Slot { slot, database, command } => parts.push((slot, database, command)),
                    Step::All { .. } | Step::Several { .. } => {
                        self.alone = Some(unit);
                        return Ok(());
                    }
                }
            }
        }
        self.lanes.add(place(&unit), parts);
        Ok(())
    }

    fn route(&self, database: u32, command: Command) -> anyhow::Result<Vec<Step>> {
        route(&self.plan.placement, database, command).map_err(|refused| match refused {
            Refused::Unknown(name) => {
                anyhow!("the source did {name}, which this cluster does not know")
            }
            Refused::Anew(name) => {
                anyhow!("the source did {name}: begin the import again, it fetches everything anew")
            }
        })
    }

    fn dispatch(&mut self) {
        while let Some(sender) = self.idle.pop() {
            let group: Vec<_> =
                std::iter::from_fn(|| self.lanes.next_transaction()).take(GROUP).collect();
            if group.is_empty() {
                return self.idle.push(sender);
            }
            self.busy.spawn(sender.send(group));
        }
    }

    fn take_done(&mut self, done: anyhow::Result<(Sender, Vec<Slot>)>) -> anyhow::Result<()> {
        let (sender, slots) = done?;
        self.idle.push(sender);
        slots.into_iter().for_each(|slot| self.lanes.done(slot));
        Ok(())
    }

    /// Until nothing is under way.
    async fn drain(&mut self) -> anyhow::Result<()> {
        loop {
            self.dispatch();
            match self.busy.join_next().await {
                Some(done) => self.take_done(done?)?,
                None => return Ok(()),
            }
        }
    }

    /// Executes a unit that must not run beside others.
    async fn execute_alone(&mut self, unit: Unit) -> anyhow::Result<()> {
        // If this is cut off, it is the first thing to be done again.
        self.save().await?;
        let end = place(&unit);
        let (mut commands, mut number) = (Vec::new(), 0);
        for (database, command) in unit.commands {
            let steps = self.route(database, command.clone())?;
            if !matches!(steps.as_slice(), [Step::All { .. }]) {
                commands.push((database, command));
                continue;
            }
            self.execute_together(end, number, std::mem::take(&mut commands)).await?;
            number += 1;
            self.execute_everywhere(database, command).await?;
        }
        self.execute_together(end, number, commands).await?;
        self.save().await
    }

    /// What commands over several slots leave is computed here, kept in the journal, and then done slot by slot.
    /// They are part `number` of the unit that ends at `end`.
    async fn execute_together(
        &mut self,
        end: Place,
        number: usize,
        commands: Vec<(u32, Command)>,
    ) -> anyhow::Result<()> {
        if commands.is_empty() {
            self.lanes.add(end, Vec::new());
            return Ok(());
        }
        let name = format!("{}.{number}", end.offset);
        let effects = match self.read_journal(&name).await? {
            Some(effects) => effects,
            None => {
                let effects = self.compute(&commands).await?;
                self.write_journal(&name, &effects).await?;
                effects
            }
        };
        let slot = |(database, command): (u32, Command)| {
            (self.plan.placement.slot_of(database as u16, &command[1]), database, command)
        };
        let parts = effects.into_iter().map(slot).collect();
        self.lanes.add(end, parts);
        self.drain().await
    }

    async fn compute(
        &mut self,
        commands: &[(u32, Command)],
    ) -> anyhow::Result<Vec<(u32, Command)>> {
        let mut keys = BTreeSet::new();
        let mut delayed = Vec::new();
        for (database, command) in commands {
            for step in self.route(*database, command.clone())? {
                match step {
                    Step::Slot { command, .. } => {
                        keys.extend(super::route::keys(&command).map(|key| (*database, key)));
                        delayed.push((*database, command));
                    }
                    Step::Several { command, keys: of, .. } => {
                        keys.extend(of.into_iter().map(|key| (*database, key)));
                        delayed.push((*database, command));
                    }
                    Step::All { .. } => bail!("a command without keys among others"),
                }
            }
        }
        let keys: Vec<(u32, Bytes)> = keys.into_iter().collect();
        let mut before = Vec::with_capacity(keys.len());
        for (database, key) in &keys {
            let words: [[&[u8]; 2]; 2] = [[b"DUMP", key], [b"PEXPIRETIME", key]];
            let answers = self.control.call_all(*database, &words).await?;
            before.push(match answers.as_slice() {
                [Value::Bulk(payload), expires] => {
                    Some((payload.clone(), expires.as_integer().unwrap_or(-1)))
                }
                [Value::Null, _] => None,
                other => bail!("DUMP: {other:?}"),
            });
        }
        let mut scratch = Scratch::new(self.plan.databases, now_ms());
        scratch::effects(&mut scratch, &keys, &before, &delayed)
            .context("the source did what this cluster does not do")
    }

    async fn read_journal(&mut self, name: &str) -> anyhow::Result<Option<Vec<(u32, Command)>>> {
        if !self.resumed {
            return Ok(None);
        }
        let Value::Bulk(text) = self.control.call(0, &["GET", JOURNAL]).await? else {
            return Ok(None);
        };
        let mut text = BytesMut::from(&text[..]);
        let mut next = || {
            anyhow::Ok(decode(&mut text)?.and_then(|value| value.as_array().map(<[Value]>::to_vec)))
        };
        let head = next()?.unwrap_or_default();
        if head.first().and_then(Value::as_bytes) != Some(name.as_bytes()) {
            return Ok(None);
        }
        let mut effects = Vec::new();
        while let Some(words) = next()? {
            let mut words = words.into_iter().filter_map(|word| match word {
                Value::Bulk(word) => Some(word),
                _ => None,
            });
            let database = words.next().context("the journal is damaged")?;
            effects.push((std::str::from_utf8(&database)?.parse()?, words.collect()));
        }
        Ok(Some(effects))
    }

    async fn write_journal(
        &mut self,
        name: &str,
        effects: &[(u32, Command)],
    ) -> anyhow::Result<()> {
        let mut text = Vec::new();
        encode::command(&mut text, [name.as_bytes()].into_iter());
        for (database, command) in effects {
            let database = database.to_string();
            let words: Vec<&[u8]> = std::iter::once(database.as_bytes())
                .chain(command.iter().map(|word| &word[..]))
                .collect();
            encode::command(&mut text, words.into_iter());
        }
        let words: [&[u8]; 3] = [b"SET", JOURNAL.as_bytes(), &text];
        self.control.call(0, &words).await.map(drop)
    }

    /// A command without keys. All of them may be executed twice.
    async fn execute_everywhere(
        &mut self,
        database: u32,
        mut command: Command,
    ) -> anyhow::Result<()> {
        let name = command[0].to_ascii_uppercase();
        if name == b"FUNCTION" {
            let sub = command.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
            let replaces = command.iter().any(|word| word.eq_ignore_ascii_case(b"REPLACE"));
            match sub.as_slice() {
                b"LOAD" if !replaces => command.insert(2, Bytes::from_static(b"REPLACE")),
                b"RESTORE" if !replaces => command.push(Bytes::from_static(b"REPLACE")),
                // Perhaps it is gone already.
                b"DELETE" => {
                    self.control.call_all(database, &[command]).await?;
                    return Ok(());
                }
                _ => {}
            }
        }
        self.control.call(database, &command).await?;
        // A flush has taken the import's own keys too. The place stays: the unit is not done.
        self.state.write(&mut self.control).await
    }

    async fn hear(&mut self, news: News) -> anyhow::Result<()> {
        match news {
            News::Trouble(text) => {
                self.state.note = format!("the link to the source is made again: {text}");
                self.bar.suspend(|| eprintln!("holdfast: {}", self.state.note));
            }
            News::Continued { history } => {
                self.state.history = history;
                self.state.note.clear();
            }
            News::Refused(reason) => bail!("the source: {reason}"),
            News::Snapshot { file, known, epoch } => {
                // What is under way belongs to the state before.
                while let Some(done) = self.busy.join_next().await {
                    self.take_done(done?)?;
                }
                self.epoch = epoch;
                (self.state.history, self.alone) = (known.history, None);
                self.fill(&file, Place { offset: known.offset, database: 0 }).await?;
                let _ = std::fs::remove_file(&file);
            }
        }
        Ok(())
    }

    /// Loads a snapshot in place of everything that the cluster has.
    async fn fill(&mut self, snapshot: &Path, place: Place) -> anyhow::Result<()> {
        self.bar.suspend(|| {
            eprintln!("holdfast: the source's snapshot is here, it is checked and loaded")
        });
        let files = [snapshot.to_owned()];
        let found = file::check(&files, &self.plan.options).await?;
        self.control.call(0, &["FLUSHALL"]).await?;
        (self.state.phase, self.state.place) = (Phase::Filling, place);
        self.state.write(&mut self.control).await?;
        file::load(&files, &self.plan.target, LATER_MS).await?;
        self.stream = StreamReader::new(place.offset, place.database);
        self.lanes = Lanes::new(place);
        (self.resumed, self.level) = (false, Instant::now());
        self.state.phase = Phase::Following;
        self.state.note = found.describe();
        self.state.write(&mut self.control).await
    }

    /// Tells the cluster and the source how far everything is done.
    pub(super) async fn save(&mut self) -> anyhow::Result<()> {
        self.saved = Instant::now();
        self.state.place = self.lanes.place();
        self.shared.done.store(self.state.place.offset, Ordering::Relaxed);
        let received = self.shared.received.load(Ordering::Relaxed);
        self.state.behind_bytes = received.saturating_sub(self.state.place.offset);
        // What the source does while the link is down is not known.
        if self.state.behind_bytes == 0 && self.shared.linked.load(Ordering::Relaxed) {
            self.level = Instant::now();
        }
        self.state.behind_ms = self.level.elapsed().as_millis() as u64;
        self.state.heard_ms = cluster_ms(&mut self.control).await?;
        let State { phase, behind_bytes, behind_ms, .. } = &self.state;
        let seconds = *behind_ms as f64 / 1000.0;
        let behind = HumanBytes(*behind_bytes);
        self.bar.set_message(format!(
            "{}: {behind} and {seconds:.1} s behind the source",
            phase.name()
        ));
        self.bar.tick();
        self.state.write(&mut self.control).await
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.link.abort();
    }
}

/// The state to go on from, as this process's own.
async fn take_over(control: &mut Control, source: &Source) -> anyhow::Result<State> {
    let name = format!("{}:{}", source.uri.host, source.uri.port);
    let owner = hex::encode(holdfast_platform::random::bytes::<8>());
    let now_ms = cluster_ms(control).await?;
    let mut state = match State::read(control).await? {
        Some(state) => {
            ensure!(
                state.source == name,
                "the cluster holds an import from {}; FLUSHALL removes it",
                state.source
            );
            ensure!(
                state.phase != Phase::Finished,
                "this import is finished; `import finish` ends it"
            );
            if now_ms.saturating_sub(state.heard_ms) < FENCE.as_millis() as u64 {
                // Another process does it, or did it until a moment ago, and requests of its are still held.
                tokio::time::sleep(FENCE).await;
                let now = State::read(control).await?.context("the import is gone")?;
                ensure!(now.heard_ms == state.heard_ms, "another process does this import already");
            }
            state
        }
        None => {
            let keys = control.call(0, &["DBSIZE"]).await?.as_integer().unwrap_or_default();
            ensure!(keys == 0, "the cluster has keys already; it must be empty");
            State {
                source: name,
                phase: Phase::Filling,
                history: String::new(),
                place: Place::default(),
                owner: String::new(),
                heard_ms: 0,
                behind_bytes: 0,
                behind_ms: 0,
                note: String::new(),
            }
        }
    };
    (state.owner, state.heard_ms) = (owner, now_ms);
    state.write(control).await?;
    Ok(state)
}

/// What the cluster's clock shows.
pub(super) async fn cluster_ms(control: &mut Control) -> anyhow::Result<u64> {
    let time = control.call(0, &["TIME"]).await?;
    let part = |at: usize| time.as_array()?.get(at)?.as_integer();
    let (seconds, micros) = part(0).zip(part(1)).context("TIME")?;
    Ok(seconds as u64 * 1000 + micros as u64 / 1000)
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

fn place(unit: &Unit) -> Place {
    Place { offset: unit.end, database: unit.selected }
}

/// Whether a key is the import's own.
pub(super) fn is_own(key: &[u8]) -> bool {
    key.starts_with(OWN.as_bytes())
}
