//! Follows a running server as its replica until somebody says that it is enough.
//!
//! The source's stream goes through four hands: [`super::source`] receives it, [`StreamReader`] cuts it into units,
//! [`Queues`] orders them by slot, and [`Sender`]s have them executed, each once. What must not run beside others
//! (commands over several slots, or over everything) waits until the queues are empty.

mod alone;
mod fill;

use super::caller::Caller;
use super::marks;
use super::primaries::{SLOTS_MOVE, Source};
use super::queues::{Place, Queues};
use super::route::{self, Refused, Step, route};
use super::sender::Sender;
use super::source::{Link, News, Shared};
use super::spool::Spool;
use super::state::{Phase, State, Wish};
use super::stream::{Command, StreamReader, Unit};
use crate::load::Target;
use anyhow::{Context, bail, ensure};
use holdfast_proto::placement::Placement;
use holdfast_proto::slot::Slot;
use indicatif::{HumanBytes, ProgressBar};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// Connections to the cluster.
const SENDERS: usize = 4;
/// Transactions that one of them sends before it reads the answers.
const GROUP: usize = 64;
/// Commands kept in memory for the queues; the rest stays in the spool.
const AHEAD_BYTES: usize = 64 * 1024 * 1024;
/// How often the cluster is told how far the import is.
pub(super) const SAVE_EVERY: Duration = Duration::from_millis(500);

/// What a live import needs to know.
pub(super) struct Plan {
    pub(super) source: Source,
    pub(super) target: Arc<Target>,
    pub(super) placement: Placement,
    pub(super) databases: u16,
    /// For the snapshot and what came after it.
    pub(super) folder: PathBuf,
    pub(super) skips_unsupported: bool,
}

/// The import of one primary's stream.
pub(super) struct Live {
    pub(super) plan: Plan,
    pub(super) caller: Caller,
    pub(super) state: State,
    shared: Arc<Shared>,
    news: mpsc::Receiver<News>,
    link: JoinHandle<()>,
    stream: StreamReader,
    epoch: u64,
    queues: Queues,
    idle: Vec<Sender>,
    busy: JoinSet<anyhow::Result<(Sender, Vec<Slot>)>>,
    /// It was begun by an earlier process: the journal may have the first unit.
    resumed: bool,
    /// Waits until the queues are empty.
    alone: Option<Unit>,
    saved: Instant,
    /// When nothing was missing last.
    level: Instant,
    bar: ProgressBar,
}

impl Live {
    /// Goes on from `state`.
    pub(super) async fn begin(
        plan: Plan,
        mut state: State,
        bar: ProgressBar,
    ) -> anyhow::Result<Self> {
        let mut caller = Caller::new(Arc::clone(&plan.target));
        std::fs::create_dir_all(&plan.folder).with_context(|| plan.folder.display().to_string())?;
        let mut spool =
            Spool::create(&plan.folder.join("spool")).context("keep what the source sends")?;
        let epoch = spool.begin()?;
        let shared = Shared::new(spool);
        let executed = match state.known() {
            Some(_) => marks::read(&mut caller, state.stream).await?,
            None => None,
        };
        if executed.is_none() {
            // After a command that has failed only a snapshot makes the cluster equal to its source.
            state.phase = Phase::Filling;
        }
        let (known, resumed) = (state.known(), executed.is_some());
        let executed = executed.unwrap_or_default();
        shared.done.store(state.place.offset, Ordering::Relaxed);
        shared.received.store(state.place.offset, Ordering::Relaxed);
        let (sender, news) = mpsc::channel(8);
        let link = Link {
            source: plan.source.clone(),
            shared: Arc::clone(&shared),
            folder: plan.folder.clone(),
            news: sender,
            known,
            marked: executed.values().copied().max().unwrap_or(0),
            lineage: state.lineage(),
        };
        let idle = (0..SENDERS)
            .map(|number| Sender::new(Arc::clone(&plan.target), number, state.stream))
            .collect();
        Ok(Self {
            caller,
            shared,
            news,
            link: tokio::spawn(link.run()),
            stream: StreamReader::new(state.place.offset, state.place.database),
            epoch,
            queues: Queues::resumed(state.place, executed),
            idle,
            busy: JoinSet::new(),
            resumed,
            alone: None,
            saved: Instant::now(),
            level: Instant::now(),
            bar,
            state,
            plan,
        })
    }

    /// Until somebody wants the import to end.
    pub(super) async fn follow(&mut self, wish: &Wish) -> anyhow::Result<()> {
        loop {
            self.step().await?;
            if self.saved.elapsed() >= SAVE_EVERY {
                self.save().await?;
                if self.state.phase == Phase::Following && wish.was_seen(&mut self.caller).await? {
                    return Ok(());
                }
            }
        }
    }

    /// Whether everything up to this place of the source's stream is done.
    pub(super) fn has_reached(&self, history: &str, offset: u64) -> bool {
        self.state.history == history && self.queues.place().offset >= offset
    }

    /// Feeds the queues, and waits for whatever comes first.
    pub(super) async fn step(&mut self) -> anyhow::Result<()> {
        let before = self.queues.place();
        self.feed()?;
        self.dispatch();
        if self.queues.place() != before {
            // By units without commands: the caller may wait for just these.
            return Ok(());
        }
        if self.queues.is_idle()
            && let Some(unit) = self.alone.take()
        {
            return self.execute_alone(unit).await;
        }
        let can_feed = self.alone.is_none() && self.queues.bytes() < AHEAD_BYTES;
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
        while self.alone.is_none() && self.queues.bytes() < AHEAD_BYTES {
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
            self.shared.ask(unit.end);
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
        self.queues.add(place(&unit), parts);
        Ok(())
    }

    fn route(&self, database: u32, command: Command) -> anyhow::Result<Vec<Step>> {
        let source = &self.plan.source;
        let is_own = || route::keys(&command).all(|key| source.owns(&key));
        let migrates = command[0].eq_ignore_ascii_case(b"RESTORE-ASKING");
        ensure!(!migrates && (source.slots.is_empty() || is_own()), SLOTS_MOVE);
        ensure!(
            database < self.plan.databases.into(),
            "the source uses database {database}, which this cluster does not have: raise their number with `holdfast plan set --databases`"
        );
        route(&self.plan.placement, database, command).or_else(|refused| match refused {
            Refused::Unknown(name) if route::is_of_foreign_type(&name) => {
                ensure!(
                    self.plan.skips_unsupported,
                    "the source did {name}, which this cluster does not know: --skip-unsupported leaves it out"
                );
                Ok(Vec::new())
            }
            Refused::Unknown(name) => bail!("the source did {name}, which this cluster does not know"),
            Refused::Anew(name) => {
                bail!("the source did {name}: begin the import again, it does a full resync")
            }
        })
    }

    fn dispatch(&mut self) {
        while let Some(sender) = self.idle.pop() {
            let group: Vec<_> =
                std::iter::from_fn(|| self.queues.next_transaction()).take(GROUP).collect();
            if group.is_empty() {
                return self.idle.push(sender);
            }
            self.busy.spawn(sender.send(group));
        }
    }

    fn take_done(&mut self, done: anyhow::Result<(Sender, Vec<Slot>)>) -> anyhow::Result<()> {
        let (sender, slots) = done?;
        self.idle.push(sender);
        slots.into_iter().for_each(|slot| self.queues.done(slot));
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

    async fn hear(&mut self, news: News) -> anyhow::Result<()> {
        match news {
            News::Trouble(text) => {
                self.state.note = format!("the link to the source is made again: {text}");
                self.bar.suspend(|| eprintln!("holdfast: {}", self.state.note));
            }
            News::Continued { history, server } => {
                (self.state.history, self.state.server) = (history, server);
                self.state.note.clear();
            }
            News::Refused(reason) => bail!("the source: {reason}"),
            News::Snapshot { file, known, epoch, server } => {
                // What is under way belongs to the state before.
                while let Some(done) = self.busy.join_next().await {
                    self.take_done(done?)?;
                }
                (self.epoch, self.state.server) = (epoch, server);
                (self.state.history, self.alone) = (known.history, None);
                self.fill(&file, Place { offset: known.offset, database: 0 }).await?;
            }
        }
        Ok(())
    }

    /// Tells the cluster and the source how far everything is done.
    pub(super) async fn save(&mut self) -> anyhow::Result<()> {
        self.saved = Instant::now();
        self.state.place = self.queues.place();
        self.shared.done.store(self.state.place.offset, Ordering::Relaxed);
        let received = self.shared.received.load(Ordering::Relaxed);
        self.state.behind_bytes = received.saturating_sub(self.state.place.offset);
        // What the source does while the link is down is not known.
        if self.state.behind_bytes == 0 && self.shared.linked.load(Ordering::Relaxed) {
            self.level = Instant::now();
        }
        self.state.behind_ms = self.level.elapsed().as_millis() as u64;
        let State { phase, behind_bytes, behind_ms, .. } = &self.state;
        let seconds = *behind_ms as f64 / 1000.0;
        let behind = HumanBytes(*behind_bytes);
        self.bar.set_message(format!(
            "{}: {behind} and {seconds:.1} s behind {}",
            phase.name(),
            self.state.source
        ));
        self.bar.tick();
        self.state.renew(&mut self.caller).await
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.link.abort();
        self.bar.finish_and_clear();
    }
}

fn place(unit: &Unit) -> Place {
    Place { offset: unit.end, database: unit.selected }
}
