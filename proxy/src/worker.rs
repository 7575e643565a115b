//! One worker: a thread with its own runtime and listeners, and a [`Shell`] for each instance that has been asked for.
//!
//! Only shells that are awake are ever gone through, and not for any command.

use crate::client_io::{self, Handshakes};
use crate::clock;
use crate::core::{Change, CoreConfig, Drain, OutageReport, Stats, only_reads};
use crate::installation::Installation;
use crate::ports::Ports;
use crate::shell::{Shared, Shell, ToShell};
use crate::turns::Contention;
use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use holdfast_platform::beats::Alarm;
use holdfast_platform::log_filter;
use holdfast_platform::mtls::Mtls;
use holdfast_platform::sync::lock;
use holdfast_platform::tls::TlsSettings;
use holdfast_platform::usage::Usage;
use holdfast_proto::ids::{InstanceId, ShardId, Term, WorkerId};
use holdfast_proto::v1;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::LocalSet;

/// How much later than its creator, or another worker, a worker may hear of an instance. A guess: it takes milliseconds.
pub(crate) const NEWS_WITHIN: Duration = Duration::from_secs(1);
/// A shell that has been unused for so many seconds becomes dormant. Waking costs a connection to each node.
const UNUSED_S_MAX: u32 = 5;

/// What the control thread and other workers tell a worker.
pub(crate) enum ToWorker {
    Topology(Arc<Installation>),
    /// The first id for an instance, or the one that [`FromWorker::RenewSession`] asked for.
    NewSession(InstanceId, WorkerId),
    /// By the instance's name; `None` is `default`.
    Stats(oneshot::Sender<Vec<(Option<String>, Stats)>>),
    Traffic(oneshot::Sender<Vec<(InstanceId, v1::Traffic)>>),
    Shell(InstanceId, ToShell),
    /// A client of the process's own.
    Client(DuplexStream),
    /// Accept nobody any more; end when no client has a command running.
    Drain,
}

/// What a worker tells the control thread.
pub(crate) enum FromWorker {
    /// The session that a worker had under this id is over.
    RenewSession {
        instance: InstanceId,
        worker: usize,
        expired: WorkerId,
    },
    /// The other proxies are to carry out a command and bring back their workers' answers.
    AskProxies {
        instance: InstanceId,
        request: Bytes,
        reply: oneshot::Sender<Vec<Bytes>>,
    },
    /// A client changes its instance's metadata.
    Propose {
        instance: InstanceId,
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
    /// For `default`.
    pub(crate) id: WorkerId,
    pub(crate) installation: Arc<Installation>,
    pub(crate) tls_listener: Option<TcpListener>,
    pub(crate) plain_listener: Option<TcpListener>,
    pub(crate) tls: Option<TlsSettings>,
    pub(crate) mtls: Mtls,
    /// Connections begin with a balancer's header.
    pub(crate) proxy_protocol: bool,
    pub(crate) drain: Duration,
    /// The other workers.
    pub(crate) other_workers: Vec<mpsc::UnboundedSender<ToWorker>>,
    pub(crate) shared: SharedByInstance,
    pub(crate) inbox: mpsc::UnboundedReceiver<ToWorker>,
    pub(crate) outbox: mpsc::UnboundedSender<FromWorker>,
}

/// Where the workers of a proxy find what they share of each instance.
#[derive(Clone, Default)]
pub(crate) struct SharedByInstance(Arc<Mutex<BTreeMap<InstanceId, Weak<Shared>>>>);

impl SharedByInstance {
    fn of(&self, instance: InstanceId) -> Arc<Shared> {
        let mut all = lock(&self.0);
        all.get(&instance).and_then(Weak::upgrade).unwrap_or_else(|| {
            let shared = Arc::default();
            all.retain(|_, shared| shared.strong_count() > 0);
            all.insert(instance, Arc::downgrade(&shared));
            shared
        })
    }
}

/// What all shells of a worker use.
pub(crate) struct Thread {
    pub(crate) index: usize,
    /// Each core's is made of it.
    pub(crate) config: CoreConfig,
    /// Buffer that all clients' bytes are read into; pieces are cut off as they fill.
    pub(crate) pool: RefCell<BytesMut>,
    /// The other workers.
    pub(crate) others: Vec<mpsc::UnboundedSender<ToWorker>>,
    pub(crate) outbox: mpsc::UnboundedSender<FromWorker>,
    /// Secures the links.
    pub(crate) mtls: Mtls,
    /// Of all shells that are awake.
    pub(crate) links: Cell<usize>,
    pub(crate) contention: Contention,
}

impl Thread {
    /// The other workers have about as many as this one.
    pub(crate) fn links_of_process(&self) -> usize {
        (self.others.len() + 1) * self.links.get()
    }
}

/// See the module's description.
pub(crate) struct Worker {
    pub(crate) thread: Rc<Thread>,
    installation: RefCell<Arc<Installation>>,
    /// Always awake.
    pub(crate) default: Rc<Shell>,
    /// Of the other instances: the id of the next session, and the shell.
    ids: RefCell<BTreeMap<InstanceId, WorkerId>>,
    shells: RefCell<BTreeMap<InstanceId, Rc<Shell>>>,
    /// Those of `shells` that are not dormant.
    awake: RefCell<Vec<Rc<Shell>>>,
    lobby: OnceCell<Rc<Shell>>,
    shared: SharedByInstance,
    ports: RefCell<Ports>,
    /// A topology or an id has come.
    pub(crate) news: Notify,
    pub(crate) handshakes: Handshakes,
    pub(crate) proxy_protocol: bool,
    /// Of clients, also those that no core has yet, or any more.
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
    let thread = Rc::new(Thread {
        index: start.index,
        config: start.core,
        pool: RefCell::default(),
        others: start.other_workers,
        outbox: start.outbox,
        mtls: start.mtls,
        links: Cell::new(0),
        contention: Contention::default(),
    });
    let (shared, view) = (start.shared.of(InstanceId::DEFAULT), start.installation.default_view());
    let default = Shell::new(thread.clone(), shared, start.id, view);
    log_filter::set(default.core.borrow().log_directives());
    default.wake();
    let own = start.tls_listener.as_ref().or(start.plain_listener.as_ref());
    let own = own.context("no address to listen on")?.local_addr()?;
    let worker = Rc::new(Worker {
        ports: RefCell::new(Ports::new(own.ip(), start.tls.clone())),
        handshakes: Handshakes::new(thread.config.strangers_max),
        thread,
        installation: RefCell::new(start.installation),
        default,
        ids: RefCell::default(),
        shells: RefCell::default(),
        awake: RefCell::default(),
        lobby: OnceCell::new(),
        shared: start.shared,
        news: Notify::new(),
        proxy_protocol: start.proxy_protocol,
        connections: Cell::new(0),
    });
    let mut listeners = Vec::new();
    for (listener, tls) in [(start.tls_listener, start.tls), (start.plain_listener, None)] {
        if let Some(listener) = listener {
            let listener =
                tokio::net::TcpListener::from_std(listener).context("registering a listener")?;
            let task = client_io::accept(worker.clone(), listener, tls, None);
            listeners.push(tokio::task::spawn_local(task));
        }
    }
    worker.ports.borrow_mut().follow(&worker);
    tokio::task::spawn_local(worker.clone().look_after_shells());
    worker.obey(&mut inbox).await;
    for listener in listeners {
        listener.abort();
    }
    worker.ports.borrow_mut().close(&worker);
    // The last requests may need a new topology, or the answers of other workers.
    let obeying = worker.clone();
    tokio::task::spawn_local(async move { obeying.obey(&mut inbox).await });
    worker.drain(start.drain).await;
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

impl Worker {
    pub(crate) fn installation(&self) -> Arc<Installation> {
        self.installation.borrow().clone()
    }

    /// With the newest metadata, but perhaps dormant. `None`: this worker knows no such instance, or has no id for it yet.
    pub(crate) fn shell(&self, instance: InstanceId) -> Option<Rc<Shell>> {
        if instance == InstanceId::DEFAULT {
            return Some(self.default.clone());
        }
        let view = self.installation.borrow().view(instance)?;
        let id = *self.ids.borrow().get(&instance)?;
        let new = || Shell::new(self.thread.clone(), self.shared.of(instance), id, view.clone());
        let shell = self.shells.borrow_mut().entry(instance).or_insert_with(new).clone();
        shell.follow(view);
        Some(shell)
    }

    /// The same, but it waits so long for the instance and the id.
    pub(crate) async fn await_shell(
        &self,
        instance: InstanceId,
        patience: Duration,
    ) -> Option<Rc<Shell>> {
        let deadline = tokio::time::Instant::now() + patience;
        loop {
            if let Some(shell) = self.shell(instance) {
                return Some(shell);
            }
            tokio::time::timeout_at(deadline, self.news.notified()).await.ok()?;
        }
    }

    /// Whether the clients and links of all instances take this worker's part of the file descriptors. `maxclients` sees to
    /// that only for one.
    pub(crate) fn is_out_of_files(&self) -> bool {
        let CoreConfig { clients_possible, worker_count, .. } = self.thread.config;
        let (awake, links) = (self.awake.borrow().len(), self.thread.links.get());
        // Each shell has a timer.
        let files = self.connections.get() + links + awake;
        awake > 0 && files > clients_possible.div_ceil(worker_count as usize)
    }

    /// To be called before a shell is given a client.
    pub(crate) fn wake(&self, shell: &Rc<Shell>) {
        if shell.wake() {
            self.awake.borrow_mut().push(shell.clone());
        }
    }

    /// Holds clients that are of no instance yet, under the usual limits for those that have not logged in. It has no nodes,
    /// and no user who can log in.
    pub(crate) fn lobby(&self) -> &Rc<Shell> {
        self.lobby.get_or_init(|| {
            let users = [("default".to_owned(), "off".to_owned())].into();
            let spec = Some(v1::ClusterSpec { users, ..Default::default() });
            let view = Arc::new(v1::Topology { spec, ..Default::default() });
            let lobby = Shell::new(self.thread.clone(), Arc::default(), WorkerId(0), view);
            lobby.wake();
            lobby
        })
    }

    /// Those of all instances that are not dormant.
    fn awake_shells(&self) -> Vec<Rc<Shell>> {
        [&self.default].into_iter().chain(&*self.awake.borrow()).cloned().collect()
    }

    /// Does what the worker is told, until that is to drain.
    async fn obey(self: &Rc<Self>, inbox: &mut mpsc::UnboundedReceiver<ToWorker>) {
        let mut waiting = 0;
        while let Some(message) = next_message(inbox, &mut waiting).await {
            match message {
                ToWorker::Topology(installation) => self.follow(installation),
                ToWorker::NewSession(instance, id) => self.begin_session(instance, id),
                ToWorker::Traffic(reply) => {
                    let of = |it: &Rc<Shell>| (it.instance, it.core.borrow_mut().take_traffic());
                    let _ = reply.send(self.awake_shells().iter().map(of).collect());
                }
                // Anybody may ask for the metrics, and leave.
                ToWorker::Stats(reply) if reply.is_closed() => {}
                ToWorker::Stats(reply) => {
                    let _ = reply.send(self.stats().await);
                }
                ToWorker::Shell(instance, ToShell::Ask { request, reply })
                    if only_reads(&request) && (reply.is_closed() || !self.has_shell(instance)) => {
                }
                ToWorker::Shell(instance, message) => {
                    // It may take long, and many more may wait.
                    let is_command = matches!(message, ToShell::Ask { .. });
                    self.pass_on(instance, message);
                    if is_command {
                        tokio::task::yield_now().await;
                    }
                }
                ToWorker::Client(stream) => {
                    let nowhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
                    tokio::task::spawn_local(client_io::serve(
                        self.clone(),
                        stream,
                        nowhere,
                        None,
                        None,
                    ));
                }
                ToWorker::Drain => break,
            }
        }
    }

    fn has_shell(&self, instance: InstanceId) -> bool {
        instance == InstanceId::DEFAULT || self.shells.borrow().contains_key(&instance)
    }

    fn follow(self: &Rc<Self>, installation: Arc<Installation>) {
        self.installation.replace(installation.clone());
        self.ids.borrow_mut().retain(|id, _| installation.instance(*id).is_some());
        let exists = |shell: &Shell| {
            installation.instance(shell.instance).is_some_and(|instance| shell.is_of(instance))
        };
        self.awake.borrow_mut().retain(|shell| exists(shell));
        for (_, shell) in self.shells.borrow_mut().extract_if(.., |_, shell| !exists(shell)) {
            shell.end();
        }
        for shell in self.awake_shells() {
            if let Some(view) = installation.view(shell.instance) {
                shell.follow(view);
            }
        }
        log_filter::set(self.default.core.borrow().log_directives());
        self.ports.borrow_mut().follow(self);
        self.news.notify_waiters();
    }

    fn begin_session(&self, instance: InstanceId, id: WorkerId) {
        if self.has_shell(instance)
            && let Some(shell) = self.shell(instance)
        {
            self.wake(&shell);
            shell.core.borrow_mut().new_session(id, clock::now());
            shell.settle(None);
        }
        self.ids.borrow_mut().insert(instance, id);
        self.news.notify_waiters();
    }

    /// Makes the shell if there is none: CLIENT PAUSE and MONITOR also hold for clients that come later.
    fn pass_on(self: &Rc<Self>, instance: InstanceId, message: ToShell) {
        if let Some(shell) = self.shell(instance) {
            return self.deliver(&shell, message);
        }
        let worker = self.clone();
        tokio::task::spawn_local(async move {
            if let Some(shell) = worker.await_shell(instance, NEWS_WITHIN).await {
                worker.deliver(&shell, message);
            }
        });
    }

    fn deliver(&self, shell: &Rc<Shell>, message: ToShell) {
        // The nodes are told of a pause, and the other workers of statistics that were reset.
        if matches!(&message, ToShell::Ask { request, .. } if !only_reads(request)) {
            self.wake(shell);
        }
        shell.obey(message);
    }

    /// Of all instances that have a shell. Clients are served in between.
    async fn stats(&self) -> Vec<(Option<String>, Stats)> {
        let installation = self.installation();
        let shells: Vec<_> =
            [&self.default].into_iter().chain(self.shells.borrow().values()).cloned().collect();
        let mut all = Vec::with_capacity(shells.len());
        for shell in shells {
            let name = installation.instance(shell.instance).map(|it| it.name.clone());
            // Otherwise it was deleted meanwhile.
            if name.is_some() || shell.instance == InstanceId::DEFAULT {
                all.push((name, shell.core.borrow_mut().stats().clone()));
            }
            tokio::task::yield_now().await;
        }
        all
    }

    /// Once a second: has the shells exchange their numbers, and lets unused ones sleep.
    async fn look_after_shells(self: Rc<Self>) {
        let mut alarm = Alarm::new();
        loop {
            alarm.until_next(Duration::from_secs(1)).await;
            self.thread.contention.pass_second();
            self.ports.borrow_mut().follow(&self);
            let usage = Usage::now();
            for shell in self.awake_shells() {
                shell.exchange_stats(usage);
                tokio::task::yield_now().await;
            }
            let is_due = |shell: &mut Rc<Shell>| shell.count_unused() > UNUSED_S_MAX;
            self.awake.borrow_mut().extract_if(.., is_due).for_each(|shell| shell.sleep());
        }
    }

    /// Lets the clients go; ends with their connections, or with the grace period.
    async fn drain(&self, grace: Duration) {
        let began = tokio::time::Instant::now();
        while self.connections.get() > 0 && began.elapsed() < grace {
            let stage = if began.elapsed() < grace / 2 { Drain::Patient } else { Drain::Final };
            for shell in self.awake_shells().iter().chain(self.lobby.get()) {
                shell.core.borrow_mut().drain(stage);
                shell.settle(None);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
