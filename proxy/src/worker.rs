//! One worker: a thread with its own runtime, listeners, links and core.
//!
//! All its tasks run on its thread and share the core through a `RefCell`; no borrow lives across
//! an await. After each call into the core, [`Shell::settle`] wakes the tasks that write the buffers which got
//! bytes, one for each link and one for all clients; they run after the tasks that are ready already, so what arrives
//! together leaves together, in one write per connection.
//!
//! Hot path: nothing here may block or log per command.

use crate::client_io::{self, Connection, Handshakes};
use crate::clock;
use crate::core::index::{ClientIndex, LinkIndex};
use crate::core::{
    Action, Change, ChangeError, CoreConfig, OutageReport, Redirected, Stats, WorkerCore,
};
use crate::core::{Drain, SharedLimits};
use crate::link_io;
use crate::under_way::{Ticket, UnderWay};
use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use holdfast_platform::beats::Alarm;
use holdfast_platform::clock::until_next;
use holdfast_platform::log_filter;
use holdfast_platform::mtls::Mtls;
use holdfast_platform::tls::TlsSettings;
use holdfast_platform::usage::Usage;
use holdfast_proto::ids::{ShardId, Term, WorkerId};
use holdfast_proto::v1;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::LocalSet;

/// What the control thread tells a worker.
pub(crate) enum ToWorker {
    Topology(Arc<v1::Topology>),
    NewSession(WorkerId),
    Stats(oneshot::Sender<Stats>),
    Traffic(oneshot::Sender<v1::Traffic>),
    /// A command of another worker's client that concerns the clients of all.
    Ask {
        request: Bytes,
        reply: oneshot::Sender<Bytes>,
    },
    /// Clients of that worker watch commands, or do so no more.
    Monitoring {
        worker: usize,
        on: bool,
    },
    /// A line for clients that watch commands.
    Monitored(Bytes, Ticket),
    /// About clients that track for clients of other workers.
    Redirected(Redirected, Ticket),
    /// What came of [`FromWorker::Propose`].
    Proposed {
        ask: usize,
        result: Result<u64, ChangeError>,
    },
    /// A client of the process's own.
    Client(DuplexStream),
    /// Accept nobody any more; end when no client has a command running.
    Drain,
}

/// What a worker tells the control thread.
pub(crate) enum FromWorker {
    /// The session that a worker had under this id is over.
    RenewSession {
        worker: usize,
        expired: WorkerId,
    },
    /// The other proxies are to carry out a command and bring back their workers' answers.
    AskProxies {
        request: Bytes,
        reply: oneshot::Sender<Vec<Bytes>>,
    },
    /// A client changes the cluster's metadata.
    Propose {
        worker: usize,
        ask: usize,
        change: Change,
    },
    OutageOver {
        shard: ShardId,
        term: Term,
        outage: OutageReport,
        unix_ms: u64,
    },
}

/// What a worker is started with.
pub(crate) struct WorkerStart {
    pub(crate) index: usize,
    pub(crate) core: CoreConfig,
    pub(crate) id: WorkerId,
    pub(crate) topology: Arc<v1::Topology>,
    pub(crate) tls_listener: Option<TcpListener>,
    pub(crate) plain_listener: Option<TcpListener>,
    pub(crate) tls: Option<TlsSettings>,
    pub(crate) mtls: Mtls,
    /// Connections begin with a balancer's header.
    pub(crate) proxy_protocol: bool,
    pub(crate) drain: Duration,
    /// The other workers.
    pub(crate) other_workers: Vec<mpsc::UnboundedSender<ToWorker>>,
    /// What every worker counted lately, by index.
    pub(crate) board: StatsBoard,
    pub(crate) limits: SharedLimits,
    pub(crate) inbox: mpsc::UnboundedReceiver<ToWorker>,
    pub(crate) outbox: mpsc::UnboundedSender<FromWorker>,
}

/// Where workers leave their numbers for each other, once a second.
pub(crate) type StatsBoard = Arc<Mutex<Vec<Stats>>>;

/// What the tasks of a worker share.
pub(crate) struct Shell {
    index: usize,
    pub(crate) core: RefCell<WorkerCore>,
    /// Buffer that all clients' bytes are read into; pieces are cut off as they fill.
    pub(crate) pool: RefCell<BytesMut>,
    /// By client index.
    client_connections: RefCell<Vec<Option<Rc<Connection>>>>,
    /// Clients whose output is to be looked at, and the task that does so.
    unwritten: RefCell<Vec<ClientIndex>>,
    writer: RefCell<Waker>,
    /// Tasks by link.
    link_wakers: RefCell<Vec<Option<Waker>>>,
    /// Links whose connection is to be dropped.
    pub(crate) link_closes: RefCell<Vec<bool>>,
    other_workers: Vec<mpsc::UnboundedSender<ToWorker>>,
    pub(crate) under_way: UnderWay,
    board: StatsBoard,
    tick: Notify,
    dirty_clients: RefCell<Vec<ClientIndex>>,
    dirty_links: RefCell<Vec<LinkIndex>>,
    actions: RefCell<Vec<Action>>,
    outbox: mpsc::UnboundedSender<FromWorker>,
    pub(crate) handshakes: Handshakes,
    /// Secures the links.
    pub(crate) mtls: Mtls,
    pub(crate) proxy_protocol: bool,
    /// Of clients, also those that the core is done with and that are being closed.
    pub(crate) connections: Cell<usize>,
}

/// Runs a worker until it is drained.
pub(crate) fn run(start: WorkerStart) -> anyhow::Result<()> {
    let runtime =
        holdfast_platform::runtime::of_one_thread().context("starting a worker's runtime")?;
    LocalSet::new().block_on(&runtime, serve(start))
}

async fn serve(start: WorkerStart) -> anyhow::Result<()> {
    let mut inbox = start.inbox;
    let strangers_max = start.core.strangers_max;
    let mut core = WorkerCore::new(start.core, start.id, start.topology, clock::now());
    core.share_limits(start.limits);
    log_filter::set(core.log_directives());
    let shell = Rc::new(Shell {
        index: start.index,
        core: RefCell::new(core),
        pool: RefCell::new(BytesMut::new()),
        client_connections: RefCell::default(),
        unwritten: RefCell::default(),
        writer: RefCell::new(Waker::noop().clone()),
        link_wakers: RefCell::default(),
        link_closes: RefCell::default(),
        other_workers: start.other_workers,
        under_way: UnderWay::default(),
        board: start.board,
        tick: Notify::new(),
        dirty_clients: RefCell::default(),
        dirty_links: RefCell::default(),
        actions: RefCell::default(),
        outbox: start.outbox,
        handshakes: Handshakes::new(strangers_max),
        mtls: start.mtls,
        proxy_protocol: start.proxy_protocol,
        connections: Cell::new(0),
    });
    shell.settle(None);
    let mut listeners = Vec::new();
    for (listener, tls) in [(start.tls_listener, start.tls), (start.plain_listener, None)] {
        if let Some(listener) = listener {
            let listener =
                tokio::net::TcpListener::from_std(listener).context("registering a listener")?;
            let task = client_io::accept(shell.clone(), listener, tls);
            listeners.push(tokio::task::spawn_local(task));
        }
    }
    tokio::task::spawn_local(write_to_clients(shell.clone()));
    tokio::task::spawn_local(tick(shell.clone()));
    tokio::task::spawn_local(exchange_stats(shell.clone()));
    obey(&shell, &mut inbox).await;
    for listener in listeners {
        listener.abort();
    }
    // The last requests may need a new topology, or the answers of other workers.
    let obeying = shell.clone();
    tokio::task::spawn_local(async move { obey(&obeying, &mut inbox).await });
    shell.drain(start.drain).await;
    Ok(())
}

/// All that `waiting` counts come in one turn: the runtime would give 128, and other workers send more than that in theirs.
async fn next_message(
    inbox: &mut mpsc::UnboundedReceiver<ToWorker>,
    waiting: &mut usize,
) -> Option<ToWorker> {
    if *waiting > 0
        && let Ok(message) = inbox.try_recv()
    {
        *waiting -= 1;
        return Some(message);
    }
    tokio::task::yield_now().await;
    let message = inbox.recv().await;
    *waiting = inbox.len();
    message
}

/// Does what the worker is told, until that is to drain.
async fn obey(shell: &Rc<Shell>, inbox: &mut mpsc::UnboundedReceiver<ToWorker>) {
    let mut monitoring: Vec<usize> = Vec::new();
    let mut waiting = 0;
    while let Some(message) = next_message(inbox, &mut waiting).await {
        match message {
            ToWorker::Topology(topology) => {
                shell.core.borrow_mut().topology(topology, clock::now());
                log_filter::set(shell.core.borrow().log_directives());
                shell.settle(None);
            }
            ToWorker::NewSession(worker) => {
                shell.core.borrow_mut().new_session(worker, clock::now());
                shell.settle(None);
            }
            ToWorker::Traffic(reply) => drop(reply.send(shell.core.borrow_mut().take_traffic())),
            // Anybody may ask for the metrics, and leave.
            ToWorker::Stats(reply) if reply.is_closed() => {}
            ToWorker::Stats(reply) => {
                let _ = reply.send(shell.core.borrow_mut().stats().clone());
                tokio::task::yield_now().await;
            }
            ToWorker::Ask { request, reply }
                if reply.is_closed() && crate::core::only_reads(&request) => {}
            ToWorker::Ask { request, reply } => {
                let answer = shell.core.borrow_mut().answer_worker(&request, clock::now());
                let _ = reply.send(answer);
                shell.settle(None);
                // It may have taken long, and many more may wait.
                tokio::task::yield_now().await;
            }
            ToWorker::Monitoring { worker, on } => {
                monitoring.retain(|known| *known != worker);
                if on {
                    monitoring.push(worker);
                }
                shell.core.borrow_mut().set_monitors_elsewhere(!monitoring.is_empty());
                shell.settle(None);
            }
            ToWorker::Monitored(line, _ticket) => {
                shell.core.borrow_mut().monitored(&line);
                shell.settle(None);
            }
            ToWorker::Redirected(message, _ticket) => {
                shell.core.borrow_mut().redirected(message, clock::now());
                shell.settle(None);
            }
            ToWorker::Proposed { ask, result } => {
                shell.core.borrow_mut().proposed(ask, result, clock::now());
                shell.settle(None);
            }
            ToWorker::Client(stream) => {
                let nowhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
                tokio::task::spawn_local(client_io::serve(shell.clone(), stream, nowhere));
            }
            ToWorker::Drain => break,
        }
    }
}

/// One task does it for all, which is cheaper than to run each client's own. A turn is for all who wait: with fewer,
/// links and busy clients would bring more than leaves.
async fn write_to_clients(shell: Rc<Shell>) {
    let mut turn = Vec::new();
    poll_fn(|cx| {
        shell.writer.borrow_mut().clone_from(cx.waker());
        // Who comes meanwhile wakes this task again.
        std::mem::swap(&mut turn, &mut *shell.unwritten.borrow_mut());
        for index in turn.drain(..) {
            let connection = shell.client_connections.borrow().get(index.index()).cloned();
            if let Some(connection) = connection.flatten() {
                connection.write(&shell);
            }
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

/// Leaves this worker's numbers for the others and takes theirs.
async fn exchange_stats(shell: Rc<Shell>) {
    let mut alarm = Alarm::new();
    loop {
        alarm.until_next(Duration::from_secs(1)).await;
        shell.core.borrow_mut().set_usage(Usage::now());
        if shell.other_workers.is_empty() {
            continue;
        }
        let own = shell.core.borrow_mut().stats().clone();
        let mut others = Stats::default();
        {
            let mut board = shell.board.lock().unwrap_or_else(PoisonError::into_inner);
            if board.len() <= shell.index {
                board.resize_with(shell.index + 1, Stats::default);
            }
            board[shell.index] = own;
            for (index, stats) in board.iter().enumerate() {
                if index != shell.index {
                    others.merge(stats);
                }
            }
        }
        shell.core.borrow_mut().set_others_stats(others);
    }
}

/// Passes a command on to the other workers of all proxies and brings back their answers.
async fn ask_workers(shell: Rc<Shell>, ask: usize, request: Bytes) {
    let mut answers = Vec::with_capacity(shell.other_workers.len());
    let mut waiting = Vec::with_capacity(shell.other_workers.len());
    for other in &shell.other_workers {
        let (reply, answer) = oneshot::channel();
        // A worker that has been drained has no clients.
        let _ = other.send(ToWorker::Ask { request: request.clone(), reply });
        waiting.push(answer);
    }
    let (reply, others) = oneshot::channel();
    let _ = shell.outbox.send(FromWorker::AskProxies { request, reply });
    for answer in waiting {
        if let Ok(answer) = answer.await {
            answers.push(answer);
        }
    }
    answers.extend(others.await.unwrap_or_default());
    shell.core.borrow_mut().workers_answered(ask, &answers, clock::now());
    shell.settle(None);
}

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
        match action {
            Action::OpenLink { link } => {
                tokio::task::spawn_local(link_io::run(self.clone(), link));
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
                for other in &self.other_workers {
                    let _ = other.send(ToWorker::Monitoring { worker: self.index, on });
                }
            }
            Action::Monitored { line } => {
                for other in &self.other_workers {
                    let _ = other
                        .send(ToWorker::Monitored(line.clone(), self.under_way.add(line.len())));
                }
            }
            Action::Redirect(message) => {
                let worker = message.addressee(self.other_workers.len() + 1);
                let ticket = self.under_way.add(message.held_bytes());
                // This one is not among them.
                if let Some(other) =
                    self.other_workers.get(worker - usize::from(worker > self.index))
                {
                    let _ = other.send(ToWorker::Redirected(message, ticket));
                }
            }
            Action::Propose { ask, change } => {
                let _ = self.outbox.send(FromWorker::Propose { worker: self.index, ask, change });
            }
            Action::RenewSession { expired } => {
                let _ = self.outbox.send(FromWorker::RenewSession { worker: self.index, expired });
            }
            Action::OutageOver { shard, term, outage } => {
                let unix_ms = clock::now().unix_us / 1000;
                let _ = self.outbox.send(FromWorker::OutageOver { shard, term, outage, unix_ms });
            }
        }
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

    /// Each worker has one to each node.
    pub(crate) fn links_of_process(&self) -> usize {
        (self.other_workers.len() + 1) * self.link_wakers.borrow().len()
    }

    fn wake_link(&self, link: LinkIndex) {
        if let Some(Some(waker)) = self.link_wakers.borrow().get(link.index()) {
            waker.wake_by_ref();
        }
    }

    /// Lets the clients go; ends with their connections, or with the grace period.
    async fn drain(self: &Rc<Self>, grace: Duration) {
        let began = tokio::time::Instant::now();
        while self.connections.get() > 0 && began.elapsed() < grace {
            let stage = if began.elapsed() < grace / 2 { Drain::Patient } else { Drain::Final };
            self.core.borrow_mut().drain(stage);
            self.settle(None);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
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
