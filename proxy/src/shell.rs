//! What a worker has for one instance: the core, and the tasks and links around it.
//!
//! All tasks run on the worker's thread and share the core through a `RefCell`; no borrow lives across
//! an await. After each call into the core, [`Shell::settle`] wakes the tasks that write the buffers which got
//! bytes, one for each link and one for all clients; they run after the tasks that are ready already, so what arrives
//! together leaves together, in one write per connection.
//!
//! A shell begins dormant, without any task, and becomes so again when nobody uses it.
//!
//! Hot path: nothing here may block or log per command.

use crate::client_io::Connection;
use crate::clock;
use crate::core::index::{ClientIndex, LinkIndex};
use crate::core::{
    Action, ChangeError, CoreConfig, LatestMoment, ParsedUsers, Redirected, SharedLimits, Stats,
    WorkerCore,
};
use crate::link_io;
use crate::turns::{Place, STEPS_PER_TURN, Turns};
use crate::under_way::{Ticket, UnderWay};
use crate::worker::{FromWorker, Thread, ToWorker};
use bytes::Bytes;
use holdfast_platform::beats::Alarm;
use holdfast_platform::clock::until_next;
use holdfast_platform::sync::lock;
use holdfast_platform::usage::Usage;
use holdfast_proto::ids::{InstanceId, WorkerId};
use holdfast_proto::v1;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;

/// What a worker is told about one instance.
pub(crate) enum ToShell {
    /// A command of another worker's client that concerns the clients of all.
    Ask { request: Bytes, reply: oneshot::Sender<Bytes> },
    /// Clients of that worker watch commands, or do so no more.
    Monitoring { worker: usize, on: bool },
    /// A line for clients that watch commands.
    Monitored(Bytes, Ticket),
    /// About clients that track for clients of other workers.
    Redirected(Redirected, Ticket),
    /// What came of [`FromWorker::Propose`].
    Proposed { ask: usize, result: Result<u64, ChangeError> },
}

/// What the workers of a proxy share of one instance.
#[derive(Default)]
pub(crate) struct Shared {
    /// What every worker counted lately, by index.
    board: Mutex<Vec<Stats>>,
    limits: SharedLimits,
    latest_moment: LatestMoment,
    parsed_users: ParsedUsers,
}

/// What the tasks of an instance share on one worker.
pub(crate) struct Shell {
    pub(crate) instance: InstanceId,
    pub(crate) core: RefCell<WorkerCore>,
    pub(crate) thread: Rc<Thread>,
    shared: Arc<Shared>,
    /// The last that the core was given.
    view: RefCell<Arc<v1::Topology>>,
    /// `None` while it is dormant.
    tasks: RefCell<Option<JoinSet<()>>>,
    /// For how many seconds it has been found unused.
    unused_s: Cell<u32>,
    /// By client index.
    client_connections: RefCell<Vec<Option<Rc<Connection>>>>,
    /// Clients whose output is to be looked at, and the task that does so.
    unwritten: RefCell<Vec<ClientIndex>>,
    writer: RefCell<Waker>,
    /// All that the core has asked for.
    links: RefCell<Vec<LinkIndex>>,
    /// Tasks by link.
    link_wakers: RefCell<Vec<Option<Waker>>>,
    /// Links whose connection is to be dropped.
    link_closes: RefCell<Vec<bool>>,
    pub(crate) under_way: UnderWay,
    /// Other workers whose clients watch commands.
    monitoring: RefCell<Vec<usize>>,
    tick: Notify,
    turns: Turns,
    dirty_clients: RefCell<Vec<ClientIndex>>,
    dirty_links: RefCell<Vec<LinkIndex>>,
    actions: RefCell<Vec<Action>>,
}

/// Its life.
impl Shell {
    pub(crate) fn new(
        thread: Rc<Thread>,
        shared: Arc<Shared>,
        id: WorkerId,
        view: Arc<v1::Topology>,
    ) -> Rc<Self> {
        let own_port = view
            .instances
            .first()
            .and_then(|own| own.port.try_into().ok())
            .filter(|port| *port > 0);
        let config = CoreConfig {
            seed: holdfast_platform::random::number(),
            latest_moment: shared.latest_moment.clone(),
            parsed_users: shared.parsed_users.clone(),
            announce_port: own_port.unwrap_or(thread.config.announce_port),
            ..thread.config.clone()
        };
        let mut core = WorkerCore::new(config, id, Arc::clone(&view), clock::now());
        core.share_limits(shared.limits.clone());
        let shell = Rc::new(Self {
            instance: view.own_instance(),
            core: RefCell::new(core),
            thread,
            shared,
            view: RefCell::new(view),
            tasks: RefCell::default(),
            unused_s: Cell::new(0),
            client_connections: RefCell::default(),
            unwritten: RefCell::default(),
            writer: RefCell::new(Waker::noop().clone()),
            links: RefCell::default(),
            link_wakers: RefCell::default(),
            link_closes: RefCell::default(),
            under_way: UnderWay::default(),
            monitoring: RefCell::default(),
            tick: Notify::new(),
            turns: Turns::default(),
            dirty_clients: RefCell::default(),
            dirty_links: RefCell::default(),
            actions: RefCell::default(),
        });
        shell.settle(None);
        shell
    }

    /// Somebody uses it. True if it was dormant.
    pub(crate) fn wake(self: &Rc<Self>) -> bool {
        self.unused_s.set(0);
        if self.tasks.borrow().is_some() {
            return false;
        }
        self.core.borrow_mut().reset_links();
        let mut tasks = JoinSet::new();
        tasks.spawn_local(write_to_clients(self.clone()));
        tasks.spawn_local(tick(self.clone()));
        let shell = self.clone();
        tasks.spawn_local(async move { shell.turns.deal().await });
        self.tasks.replace(Some(tasks));
        self.links.borrow().iter().for_each(|link| self.run_link(*link));
        self.exchange_stats(Usage::now());
        true
    }

    /// To be called once a second: for how many in a row it has been unused.
    pub(crate) fn count_unused(&self) -> u32 {
        let is_unused = self.core.borrow().is_unused();
        self.unused_s.set(if is_unused { self.unused_s.get() + 1 } else { 0 });
        self.unused_s.get()
    }

    /// Ends its tasks, and with them its links.
    pub(crate) fn sleep(&self) {
        if self.tasks.take().is_some() {
            self.turns.end();
            self.thread.links.update(|links| links - self.links.borrow().len());
            self.core.borrow_mut().reset_links();
        }
    }

    /// The instance is deleted. The shell is freed when the tasks of its clients have ended.
    pub(crate) fn end(&self) {
        self.core.borrow_mut().cut_off_all();
        self.sleep();
        self.client_connections.borrow().iter().flatten().for_each(|it| it.wake());
    }

    /// Whether it is this instance's. Sentinels that were restored from old data directories can give an id again.
    pub(crate) fn is_of(&self, instance: &v1::Instance) -> bool {
        self.view.borrow().uuid_of(self.instance) == Some(&instance.uuid)
    }

    /// Gives the core this view, unless it has it.
    pub(crate) fn follow(self: &Rc<Self>, view: Arc<v1::Topology>) {
        if !Arc::ptr_eq(&self.view.replace(Arc::clone(&view)), &view) {
            self.core.borrow_mut().topology(view, clock::now());
            self.settle(None);
        }
    }

    pub(crate) fn obey(self: &Rc<Self>, message: ToShell) {
        let mut core = self.core.borrow_mut();
        match message {
            ToShell::Ask { request, reply } => {
                let _ = reply.send(core.answer_worker(&request, clock::now()));
            }
            ToShell::Monitoring { worker, on } => {
                let mut monitoring = self.monitoring.borrow_mut();
                monitoring.retain(|known| *known != worker);
                monitoring.extend(on.then_some(worker));
                core.set_monitors_elsewhere(!monitoring.is_empty());
            }
            ToShell::Monitored(line, _ticket) => core.monitored(&line),
            ToShell::Redirected(message, _ticket) => core.redirected(message, clock::now()),
            ToShell::Proposed { ask, result } => core.proposed(ask, result, clock::now()),
        }
        drop(core);
        self.settle(None);
    }

    /// Leaves this worker's numbers for the others and takes theirs.
    pub(crate) fn exchange_stats(&self, usage: Usage) {
        let mut core = self.core.borrow_mut();
        core.set_usage(usage);
        if self.thread.others.is_empty() {
            return;
        }
        let (own, mut others) = (core.stats().clone(), Stats::default());
        let mut board = lock(&self.shared.board);
        board.resize_with(self.thread.others.len() + 1, Stats::default);
        board[self.thread.index] = own;
        for (index, stats) in board.iter().enumerate() {
            if index != self.thread.index {
                others.merge(stats);
            }
        }
        drop(board);
        core.set_others_stats(others);
    }

    fn run_link(self: &Rc<Self>, link: LinkIndex) {
        if let Some(tasks) = &mut *self.tasks.borrow_mut() {
            self.thread.links.update(|links| links + 1);
            tasks.spawn_local(link_io::run(self.clone(), link));
        }
    }
}

/// What its tasks call.
impl Shell {
    /// Wakes the tasks that have something to write and carries out what the core asks for. `running` is
    /// the client whose task this is called from: it looks at its own output anyway.
    pub(crate) fn settle(self: &Rc<Self>, running: Option<ClientIndex>) {
        let mut clients = self.dirty_clients.borrow_mut();
        let mut links = self.dirty_links.borrow_mut();
        let mut actions = self.actions.borrow_mut();
        let hurry = {
            let mut core = self.core.borrow_mut();
            core.take_dirty(&mut clients, &mut links, &mut actions);
            while let Some(index) = core.next_referred() {
                // Its task may be waiting for the socket alone.
                if let Some(Some(connection)) = self.client_connections.borrow().get(index.index())
                {
                    connection.wake();
                }
            }
            core.tick_interval() < WorkerCore::TICK
        };
        let mut unwritten = self.unwritten.borrow_mut();
        let was_idle = unwritten.is_empty();
        unwritten.extend(clients.drain(..).filter(|index| running != Some(*index)));
        if was_idle && !unwritten.is_empty() {
            self.writer.borrow().wake_by_ref();
        }
        for link in links.drain(..) {
            self.wake_link(link);
        }
        if hurry {
            self.tick.notify_one();
        }
        for action in actions.drain(..) {
            self.perform(action);
        }
    }

    fn perform(self: &Rc<Self>, action: Action) {
        let Thread { others, outbox, .. } = &*self.thread;
        let (instance, worker) = (self.instance, self.thread.index);
        match action {
            Action::OpenLink { link } => {
                self.links.borrow_mut().push(link);
                self.run_link(link);
            }
            Action::CloseLink { link } => {
                let mut closes = self.link_closes.borrow_mut();
                if closes.len() <= link {
                    closes.resize(link.index() + 1, false);
                }
                closes[link.index()] = true;
                drop(closes);
                self.wake_link(link);
            }
            Action::AskWorkers { ask, request } => {
                tokio::task::spawn_local(ask_workers(self.clone(), ask, request));
            }
            Action::Monitoring { on } => {
                for other in others {
                    self.tell(other, ToShell::Monitoring { worker, on });
                }
            }
            Action::Monitored { line } => {
                for other in others {
                    self.tell(
                        other,
                        ToShell::Monitored(line.clone(), self.under_way.add(line.len())),
                    );
                }
            }
            Action::Redirect(message) => {
                let addressee = message.addressee(others.len() + 1);
                let ticket = self.under_way.add(message.held_bytes());
                // This one is not among them.
                if let Some(other) = others.get(addressee - usize::from(addressee > worker)) {
                    self.tell(other, ToShell::Redirected(message, ticket));
                }
            }
            Action::Propose { ask, change } => {
                let _ = outbox.send(FromWorker::Propose { instance, worker, ask, change });
            }
            Action::RenewSession { expired } => {
                let _ = outbox.send(FromWorker::RenewSession { instance, worker, expired });
            }
            Action::OutageOver { shard, term, outage } => {
                let unix_ms = clock::now().unix_us / 1000;
                let _ = outbox.send(FromWorker::OutageOver { shard, term, outage, unix_ms });
            }
        }
    }

    fn tell(&self, worker: &mpsc::UnboundedSender<ToWorker>, message: ToShell) {
        // A worker that has been drained has no clients.
        let _ = worker.send(ToWorker::Shell(self.instance, message));
    }

    /// See [`Turns::take`].
    #[inline]
    pub(crate) fn take_turn(&self, place: &Rc<Place>, cx: &Context<'_>) -> bool {
        self.turns.take(&self.thread.contention, place, cx)
    }

    /// Takes a pending order to drop a link's connection.
    pub(crate) fn take_link_close(&self, link: LinkIndex) -> bool {
        self.link_closes.borrow_mut().get_mut(link.index()).is_some_and(std::mem::take)
    }

    pub(crate) fn set_connection(&self, index: ClientIndex, connection: Option<Rc<Connection>>) {
        let mut connections = self.client_connections.borrow_mut();
        if connections.len() <= index.index() {
            connections.resize(index.index() + 1, None);
        }
        connections[index.index()] = connection;
    }

    pub(crate) fn set_link_waker(&self, link: LinkIndex, waker: Option<&Waker>) {
        set_waker(&self.link_wakers, link.index(), waker);
    }

    fn wake_link(&self, link: LinkIndex) {
        if let Some(Some(waker)) = self.link_wakers.borrow().get(link.index()) {
            waker.wake_by_ref();
        }
    }
}

/// One task does it for all, which is cheaper than to run each client's own. A round is for all who wait, and only other
/// instances run in the middle of it: else links and busy clients would bring more than leaves.
async fn write_to_clients(shell: Rc<Shell>) {
    let (mut round, mut done, place) = (Vec::new(), 0, Rc::default());
    poll_fn(|cx| {
        shell.writer.borrow_mut().clone_from(cx.waker());
        if !shell.take_turn(&place, cx) {
            return Poll::Pending;
        }
        if done == 0 {
            // Who comes meanwhile wakes this task again.
            std::mem::swap(&mut round, &mut *shell.unwritten.borrow_mut());
        }
        let steps = if shell.thread.contention.exists() { STEPS_PER_TURN } else { usize::MAX };
        let was_interrupted = done > 0;
        for index in round.iter().skip(done).take(steps) {
            let connection = shell.client_connections.borrow().get(index.index()).cloned();
            if let Some(connection) = connection.flatten() {
                connection.write(&shell);
            }
            done += 1;
        }
        if done < round.len() {
            shell.turns.keep(&place, cx);
            return Poll::Pending;
        }
        round.clear();
        done = 0;
        if was_interrupted && !shell.unwritten.borrow().is_empty() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

async fn tick(shell: Rc<Shell>) {
    let mut alarm = Alarm::new();
    loop {
        let interval = shell.core.borrow().tick_interval();
        // Every other tick is all that would wake an idle machine then.
        let period = WorkerCore::TICK * if shell.core.borrow().is_at_rest() { 2 } else { 1 };
        tokio::select! {
            () = alarm.until_next(period), if interval >= WorkerCore::TICK => {}
            () = tokio::time::sleep(until_next(interval)), if interval < WorkerCore::TICK => {}
            () = shell.tick.notified() => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        shell.core.borrow_mut().tick(clock::now());
        shell.settle(None);
    }
}

/// Passes a command on to the other workers of all proxies and brings back their answers.
async fn ask_workers(shell: Rc<Shell>, ask: usize, request: Bytes) {
    let mut answers = Vec::with_capacity(shell.thread.others.len());
    let mut waiting = Vec::with_capacity(shell.thread.others.len());
    for other in &shell.thread.others {
        let (reply, answer) = oneshot::channel();
        shell.tell(other, ToShell::Ask { request: request.clone(), reply });
        waiting.push(answer);
    }
    let (reply, others) = oneshot::channel();
    let _ = shell.thread.outbox.send(FromWorker::AskProxies {
        instance: shell.instance,
        request,
        reply,
    });
    for answer in waiting {
        if let Ok(answer) = answer.await {
            answers.push(answer);
        }
    }
    answers.extend(others.await.unwrap_or_default());
    shell.core.borrow_mut().workers_answered(ask, &answers, clock::now());
    shell.settle(None);
}

fn set_waker(wakers: &RefCell<Vec<Option<Waker>>>, index: usize, waker: Option<&Waker>) {
    let mut wakers = wakers.borrow_mut();
    if wakers.len() <= index {
        wakers.resize(index + 1, None);
    }
    match (&mut wakers[index], waker) {
        (Some(old), Some(new)) => old.clone_from(new),
        (slot, new) => *slot = new.cloned(),
    }
}
