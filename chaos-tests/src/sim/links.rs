//! Proxy workers, their links to the nodes, and the way between clients and proxies.

use holdfast_proxy::core::index::{ClientIndex, LinkIndex};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use holdfast_node::sim::Connection;
use holdfast_proto::frame::{AnswerRef, AnswerStatus, RecordHeader, RequestRef, Response};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::v1;
use holdfast_proxy::core::registration::{Effect, Input, Registration};
use holdfast_proxy::core::{Action, ClientKey, CoreConfig, Now, WorkerCore};

use super::machine::Clock;
use super::orders::Rpc;
use super::plan::Proc;
use super::read_order::ReadOrder;
use super::world::{Event, World};
use super::{CLUSTER, SECRET};

/// Attempts to connect, as the proxy's shell makes them.
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Data that a cut holds back are sent again after this long.
const RETRANSMISSION: Duration = Duration::from_millis(120);
/// A request waits this long for a primary. Shorter than the product's default, so that runs see it.
const HOLD_DEADLINE: Duration = Duration::from_secs(4);

/// A machine with a proxy process on it.
pub(crate) struct Proxy {
    pub(crate) running: bool,
    /// Empty until it is registered.
    pub(crate) workers: Vec<Worker>,
    pub(crate) registration: Registration,
    /// What the sentinels have not answered yet, and the number of the last attempt.
    pub(crate) asking: Option<v1::RegisterProxyRequest>,
    pub(crate) attempt: u64,
    /// When each sentinel was sent its last heartbeats, but for those on the other side of a cut.
    pub(crate) beaten: BTreeMap<usize, [Duration; 3]>,
    pub(crate) incarnation: u64,
    pub(crate) paused: bool,
    pub(crate) down: u32,
    pub(crate) clock: Clock,
    pub(crate) topology: Arc<v1::Topology>,
}

/// One thread of it.
pub(crate) struct Worker {
    core: WorkerCore,
    links: Vec<ProxyLink>,
    /// Clients by index in the core.
    clients: BTreeMap<ClientIndex, (ClientKey, usize)>,
    /// The next tick: when, and the number of that appointment.
    tick: Option<(Duration, u64)>,
}

/// Which worker of which proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) proxy: usize,
    pub(crate) worker: usize,
}

impl fmt::Display for Seat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proxy {}.{}", self.proxy + 1, self.worker + 1)
    }
}

#[derive(Default)]
pub(crate) struct ProxyLink {
    conn: Option<u64>,
    retry: Duration,
}

/// One connection of a link. It belongs to one process on either side.
pub(crate) struct Conn {
    pub(crate) seat: Seat,
    pub(crate) proxy_inc: u64,
    link: LinkIndex,
    pub(crate) node: usize,
    pub(crate) node_inc: u64,
    server: Option<Connection>,
    established: bool,
    broken: bool,
    /// Bytes under way, with their time of arrival.
    to_node: VecDeque<(Duration, Vec<u8>)>,
    to_proxy: VecDeque<(Duration, Vec<u8>)>,
    input: BytesMut,
    worker: WorkerId,
    /// The writes that were sent, by their tags.
    writes: BTreeMap<u64, RecordHeader>,
    reads: ReadOrder,
}

impl Conn {
    /// Whether it is up between these two.
    pub(crate) fn connects(&self, seat: Seat, node: usize) -> bool {
        (self.seat, self.node) == (seat, node) && self.established && !self.broken
    }
}

impl Proxy {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            running: false,
            workers: Vec::new(),
            registration: Registration::new(0, Vec::new()),
            asking: None,
            attempt: 0,
            beaten: BTreeMap::new(),
            incarnation: 0,
            paused: false,
            down: 0,
            clock,
            topology: Arc::default(),
        }
    }

    fn now(&self, now: Duration) -> Now {
        Now { monotonic: self.clock.monotonic(now), unix_us: self.clock.wall_us(now) }
    }
}

impl World {
    /// The sentinels have answered.
    pub(crate) fn proxy_registered(&mut self, at: usize, reply: v1::RegisterProxyReply) {
        self.proxies[at].asking = None;
        if self.proxies[at].workers.is_empty() {
            return self.run_proxy(at, reply);
        }
        let v1::RegisterProxyReply { proxy_id, workers, .. } = reply;
        self.registration(at, Input::Registered { proxy_id, workers });
    }

    /// The proxy begins to serve.
    fn run_proxy(&mut self, at: usize, reply: v1::RegisterProxyReply) {
        let (now, whole) = (self.now, Arc::new(reply.topology.unwrap_or_default()));
        let topology = self.view_of_home(&whole);
        let proxy = &mut self.proxies[at];
        proxy.topology = whole;
        for (index, id) in reply.workers.iter().enumerate() {
            let config = CoreConfig {
                cluster_id: CLUSTER,
                secret: SECRET,
                proxy_id: reply.proxy_id,
                worker_index: index as u32,
                worker_count: reply.workers.len() as u32,
                announce_host: "proxy.example".to_owned(),
                announce_port: 6380,
                announce_plain_port: 0,
                tls_port: 6380,
                plain_port: 0,
                clients_max: Some(100),
                clients_possible: usize::MAX,
                strangers_max: 100,
                client_bytes_max: 64 * 1024 * 1024,
                hold_deadline_us: HOLD_DEADLINE.as_micros() as u64,
                held_bytes_max: 1024 * 1024,
                seed: self.rng.draw(),
                process_id: 1,
                latest_moment: Default::default(),
                excess: Default::default(),
                parsed_users: Default::default(),
                registered: Default::default(),
            };
            let topology = Arc::clone(&topology);
            let core = WorkerCore::new(config, WorkerId(*id), topology, proxy.now(now));
            let (links, clients) = (Vec::new(), BTreeMap::new());
            proxy.workers.push(Worker { core, links, clients, tick: None });
        }
        self.note(|| format!("proxy {} starts as workers {:?}", at + 1, reply.workers));
        self.proxies[at].registration = Registration::new(reply.proxy_id, reply.workers);
        self.remind(Proc::Proxy(at), Duration::ZERO, Rpc::ProxyBeat);
        self.settle_proxy(at);
    }

    pub(crate) fn kill_proxy(&mut self, at: usize) {
        let proxy = &mut self.proxies[at];
        (proxy.running, proxy.paused, proxy.asking) = (false, false, None);
        proxy.incarnation += 1;
        let workers = std::mem::take(&mut proxy.workers);
        self.note(|| format!("proxy {} dies", at + 1));
        for (_, client) in workers.into_iter().flat_map(|worker| worker.clients.into_values()) {
            let session = self.clients.session(client);
            let delay = self.latency();
            self.after(delay, Event::ClientGone { client, session });
        }
        let conns: Vec<u64> =
            self.conns.iter().filter(|(_, c)| c.seat.proxy == at).map(|(id, _)| *id).collect();
        for conn in conns {
            self.break_conn(conn);
        }
    }

    /// A newer topology reaches a proxy.
    pub(crate) fn proxy_topology(&mut self, at: usize, topology: &Arc<v1::Topology>) {
        self.proxies[at].topology = Arc::clone(topology);
        if self.proxies[at].workers.is_empty() {
            return;
        }
        let view = self.view_of_home(topology);
        let proxy = &mut self.proxies[at];
        let now = proxy.now(self.now);
        for worker in &mut proxy.workers {
            worker.core.topology(Arc::clone(&view), now);
        }
        self.settle_proxy(at);
    }

    fn view_of_home(&self, installation: &v1::Topology) -> Arc<v1::Topology> {
        Arc::new(installation.view(self.plan.home).expect("proxies register when it exists"))
    }

    fn settle_proxy(&mut self, proxy: usize) {
        for worker in 0..self.proxies[proxy].workers.len() {
            self.settle_worker(Seat { proxy, worker });
        }
    }

    pub(crate) fn with_worker<T>(
        &mut self,
        seat: Seat,
        act: impl FnOnce(&mut Worker, Now) -> T,
    ) -> Option<T> {
        let proxy = &mut self.proxies[seat.proxy];
        let now = proxy.now(self.now);
        proxy.workers.get_mut(seat.worker).map(|worker| act(worker, now))
    }

    /// Carries out what a worker wants.
    fn settle_worker(&mut self, seat: Seat) {
        let now = self.now;
        let (mut links, mut actions) = (Vec::new(), Vec::new());
        let done = self.with_worker(seat, |worker, _| {
            let mut clients = Vec::new();
            worker.core.take_dirty(&mut clients, &mut links, &mut actions);
            let mut outputs = Vec::new();
            for index in clients {
                let Some((key, client)) = worker.clients.get(&index) else { continue };
                let Some((out, _)) = worker.core.client_output(*key) else { continue };
                let bytes = out.split().to_vec();
                if !bytes.is_empty() {
                    worker.core.client_written(*key, bytes.len());
                    outputs.push((*client, bytes));
                }
            }
            (outputs, worker.core.tick_interval())
        });
        let Some((outputs, hurry)) = done else { return };
        for (client, bytes) in outputs {
            let session = self.clients.session(client);
            self.clients.send_reply(client, now, bytes.len());
            let at = self.clients.reply_arrives(client, now);
            self.at(at, Event::Reply { client, session, bytes });
        }
        for link in links {
            self.flush_link(seat, link);
        }
        for action in actions {
            self.proxy_action(seat, action);
        }
        let due = now + self.proxies[seat.proxy].clock.truly(hurry);
        self.next_appointment += 1;
        let appointment = self.next_appointment;
        let due = self.with_worker(seat, |worker, _| {
            let sooner = worker.tick.is_none_or(|(at, _)| due < at);
            sooner.then(|| worker.tick.insert((due, appointment)).0)
        });
        if let Some(Some(due)) = due {
            let inc = self.proxies[seat.proxy].incarnation;
            self.at(due, Event::ProxyTick { seat, inc, appointment });
        }
    }

    fn proxy_action(&mut self, seat: Seat, action: Action) {
        let inc = self.proxies[seat.proxy].incarnation;
        match action {
            Action::OpenLink { link } => {
                self.with_worker(seat, |worker, _| {
                    let links = &mut worker.links;
                    links.resize_with(links.len().max(link.index() + 1), ProxyLink::default);
                    links[link.index()].retry = RETRY_FIRST;
                });
                let delay = Duration::from_micros(self.rng.below(1000));
                self.after(delay, Event::Connect { seat, inc, link });
            }
            Action::CloseLink { link } => {
                let conn = self.with_worker(seat, |worker, _| worker.links.get(link.index())?.conn);
                if let Some(Some(conn)) = conn {
                    self.break_conn(conn);
                }
            }
            Action::RenewSession { expired: id } => {
                self.note(|| format!("{seat}: the session of {id} is over"));
                let instance = holdfast_proto::ids::InstanceId::DEFAULT;
                self.registration(seat.proxy, Input::Expired { instance, worker: seat.worker, id });
            }
            Action::Redirect(message) => {
                let others = 0..self.proxies[seat.proxy].workers.len();
                for worker in others.filter(|worker| *worker != seat.worker) {
                    let other = Seat { worker, ..seat };
                    self.with_worker(other, |w, now| w.core.redirected(message.clone(), now));
                    self.settle_worker(other);
                }
            }
            // No client here asks for what these bring.
            Action::AskWorkers { .. }
            | Action::Monitoring { .. }
            | Action::Monitored { .. }
            | Action::Propose { .. }
            | Action::OutageOver { .. } => {}
        }
    }

    pub(crate) fn proxy_tick(&mut self, seat: Seat, appointment: u64) {
        let due = self.with_worker(seat, |worker, now| {
            let due = worker.tick.take_if(|(_, number)| *number == appointment).is_some();
            if due {
                worker.core.tick(now);
            }
            due
        });
        if due == Some(true) {
            self.settle_worker(seat);
        }
    }

    /// Tells a proxy's registration something and carries out what it wants.
    pub(crate) fn registration(&mut self, at: usize, input: Input) {
        let mut effects = Vec::new();
        self.proxies[at].registration.step(input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Register(request) => self.register_proxy(at, request),
                Effect::Begin { worker, id, .. } => {
                    let seat = Seat { proxy: at, worker };
                    self.note(|| format!("{seat} goes on as {id}"));
                    self.with_worker(seat, |worker, now| worker.core.new_session(id, now));
                    self.settle_worker(seat);
                }
            }
        }
    }

    // ----- links ------------------------------------------------------------------------------

    pub(crate) fn connect(&mut self, seat: Seat, link: LinkIndex) {
        let inc = self.proxies[seat.proxy].incarnation;
        let node = self.with_worker(seat, |worker, _| {
            let addr = worker.core.link_addr(link)?;
            addr.strip_prefix("node:")?.parse::<usize>().ok()
        });
        let Some(Some(node)) = node else {
            return self.after(RETRY_MAX, Event::Connect { seat, inc, link });
        };
        let (a, b) = (Proc::Proxy(seat.proxy), Proc::Node(node - 1));
        let round_trip = self.latency() + self.latency() + 2 * self.plan.far;
        if self.is_cut(a, b) || self.is_cut(b, a) {
            return self.after(CONNECT_TIMEOUT, Event::ConnectFailed { seat, inc, link });
        }
        if !self.is_running(b) {
            return self.after(round_trip, Event::ConnectFailed { seat, inc, link });
        }
        self.next_conn += 1;
        let id = self.next_conn;
        self.conns.insert(
            id,
            Conn {
                seat,
                proxy_inc: inc,
                link,
                node: node - 1,
                node_inc: self.machines[node - 1].incarnation,
                server: None,
                established: false,
                broken: false,
                to_node: VecDeque::new(),
                to_proxy: VecDeque::new(),
                input: BytesMut::new(),
                worker: WorkerId::default(),
                writes: BTreeMap::new(),
                reads: ReadOrder::default(),
            },
        );
        self.with_worker(seat, |worker, _| worker.links[link.index()].conn = Some(id));
        self.after(round_trip, Event::Connected { conn: id });
    }

    pub(crate) fn connected(&mut self, id: u64) {
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.broken) else { return };
        conn.established = true;
        let (seat, link, node) = (conn.seat, conn.link, conn.node);
        let worker = self.with_worker(seat, |worker, now| {
            worker.core.link_up(link, now);
            worker.core.worker()
        });
        if let (Some(conn), Some(worker)) = (self.conns.get_mut(&id), worker) {
            conn.worker = worker;
        }
        self.note(|| format!("{seat}: link to node {} is up", node + 1));
        // As the shell does: whatever the core has, marked or not.
        self.flush_link(seat, link);
        self.settle_worker(seat);
    }

    pub(crate) fn link_down(&mut self, seat: Seat, link: LinkIndex) {
        let inc = self.proxies[seat.proxy].incarnation;
        let retry = self.with_worker(seat, |worker, now| {
            let known = &mut worker.links[link.index()];
            known.conn = None;
            let retry = known.retry;
            known.retry = (retry * 2).min(RETRY_MAX);
            worker.core.link_down(link, now);
            retry
        });
        self.settle_worker(seat);
        if let Some(retry) = retry {
            self.after(retry, Event::Connect { seat, inc, link });
        }
    }

    /// What a proxy's core has for a node goes on its way.
    fn flush_link(&mut self, seat: Seat, link: LinkIndex) {
        let arrival = self.now + self.latency() + self.plan.far;
        let Some(worker) = self.proxies[seat.proxy].workers.get_mut(seat.worker) else { return };
        let Some(id) = worker.links.get(link.index()).and_then(|l| l.conn) else { return };
        let Some(conn) = self.conns.get_mut(&id).filter(|c| c.established && !c.broken) else {
            return;
        };
        let bytes = worker.core.link_output(link).split().to_vec();
        if bytes.is_empty() {
            return;
        }
        note_requests(&bytes, conn);
        let arrival = conn.to_node.back().map_or(arrival, |(last, _)| arrival.max(*last));
        conn.to_node.push_back((arrival, bytes));
        self.at(arrival, Event::LinkData { conn: id, to_node: true });
    }

    /// What a node's executors and consensus thread have for proxies goes on its way.
    pub(crate) fn flush_links_of_node(&mut self, at: usize) {
        let mut deliveries = Vec::new();
        let mut closed = Vec::new();
        let delay = self.latency() + self.plan.far;
        for (id, conn) in self.conns.iter_mut().filter(|(_, c)| c.node == at && !c.broken) {
            let (Some(server), Some(process)) = (&conn.server, &self.machines[at].process) else {
                continue;
            };
            let (bytes, close) = process.link_output(server);
            if close {
                closed.push(*id);
            }
            if bytes.is_empty() {
                continue;
            }
            let unusual =
                check_answers(&bytes, conn, &mut self.oracle, &mut self.clients.listeners);
            if self.verbose && !unusual.is_empty() {
                let ms = self.now.as_secs_f64() * 1000.0;
                let (from, to) = (at + 1, conn.seat);
                println!("{ms:>10.3} ms  node {from} to {to}: {}", unusual.join(", "));
            }
            let arrival = self.now + delay;
            let arrival = conn.to_proxy.back().map_or(arrival, |(last, _)| arrival.max(*last));
            conn.to_proxy.push_back((arrival, bytes));
            deliveries.push((arrival, *id));
        }
        for (arrival, conn) in deliveries {
            self.at(arrival, Event::LinkData { conn, to_node: false });
        }
        for conn in closed {
            self.break_conn(conn);
        }
    }

    pub(crate) fn link_data(&mut self, id: u64, to_node: bool) {
        let now = self.now;
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let (proxy, node) = (Proc::Proxy(conn.seat.proxy), Proc::Node(conn.node));
        let way = if to_node { (proxy, node) } else { (node, proxy) };
        if self.is_cut(way.0, way.1) {
            return self.after(RETRANSMISSION, Event::LinkData { conn: id, to_node });
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let queue = if to_node { &mut conn.to_node } else { &mut conn.to_proxy };
        let mut bytes = Vec::new();
        while queue.front().is_some_and(|(at, _)| *at <= now) {
            bytes.extend(queue.pop_front().map(|(_, bytes)| bytes).unwrap_or_default());
        }
        if bytes.is_empty() {
            return;
        }
        if to_node {
            let at = conn.node;
            self.machines[at].set_clock(now);
            let Some(process) = &self.machines[at].process else { return };
            let server = conn.server.get_or_insert_with(|| process.connect());
            let taken = process.link_data(server, &bytes);
            if let Err(error) = taken {
                self.oracle.report("link protocol", format!("node {}: {error:#}", at + 1));
            }
            self.settle_node(at);
        } else {
            let (seat, link) = (conn.seat, conn.link);
            conn.input.extend_from_slice(&bytes);
            let mut input = std::mem::take(&mut conn.input);
            let taken = self.with_worker(seat, |worker, now| {
                worker.links[link.index()].retry = RETRY_FIRST;
                worker.core.link_data(link, &mut input, now)
            });
            if let Some(Err(error)) = taken {
                self.oracle.report("link protocol", format!("{seat}: {error}"));
            }
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.input = input;
            }
            self.settle_worker(seat);
        }
    }

    /// A connection breaks: each side that still runs learns of it after a while.
    pub(crate) fn break_conn(&mut self, id: u64) {
        let (a, b) = (self.latency(), self.latency());
        let lost = self.rng.chance(50);
        let Some(conn) = self.conns.get_mut(&id).filter(|c| !c.broken) else { return };
        conn.broken = true;
        // What was sent before may still arrive, or not.
        if lost {
            conn.to_proxy.clear();
        }
        let last = conn.to_proxy.back().map_or(Duration::ZERO, |(at, _)| *at);
        let at = (self.now + b).max(last);
        self.after(a, Event::LinkGone { conn: id, to_node: true });
        self.at(at, Event::LinkGone { conn: id, to_node: false });
    }

    pub(crate) fn link_gone(&mut self, id: u64, to_node: bool) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (proxy, node) = (Proc::Proxy(conn.seat.proxy), Proc::Node(conn.node));
        let way = if to_node { (proxy, node) } else { (node, proxy) };
        if self.is_cut(way.0, way.1) {
            return self.after(RETRANSMISSION, Event::LinkGone { conn: id, to_node });
        }
        if to_node {
            let at = conn.node;
            if let (Some(process), Some(server)) = (&self.machines[at].process, &conn.server) {
                process.disconnect(server);
            }
            return;
        }
        let (seat, link, node) = (conn.seat, conn.link, conn.node);
        self.note(|| format!("{seat}: link to node {} is down", node + 1));
        self.conns.remove(&id);
        let current = |worker: &mut Worker, _| worker.links.get(link.index())?.conn;
        if self.with_worker(seat, current) == Some(Some(id)) {
            self.link_down(seat, link);
        }
    }

    // ----- clients ----------------------------------------------------------------------------

    pub(crate) fn connect_client(&mut self, client: usize) -> bool {
        let running = |at: &usize| !self.proxies[*at].workers.is_empty();
        let running: Vec<usize> = (0..self.proxies.len()).filter(running).collect();
        if running.is_empty() {
            return false;
        }
        let proxy = running[self.rng.below(running.len() as u64) as usize];
        let workers = self.proxies[proxy].workers.len() as u64;
        let seat = Seat { proxy, worker: self.rng.below(workers) as usize };
        let addr = std::net::SocketAddr::from(([10, 0, 0, 1], 1000 + client as u16));
        let key = self.with_worker(seat, |worker, now| {
            let key = worker.core.client_connected(addr, addr, now)?;
            worker.clients.insert(key.index, (key, client));
            Some(key)
        });
        let Some(Some(key)) = key else { return false };
        self.clients.connected(client, seat, key);
        true
    }

    pub(crate) fn request(&mut self, client: usize, session: u64, bytes: &[u8]) {
        let Some((seat, key)) = self.clients.place(client, session) else { return };
        self.with_worker(seat, |w, now| w.core.client_data(key, BytesMut::from(bytes), now));
        self.settle_worker(seat);
    }

    /// The proxy learns that a client hung up, or the client that its proxy died.
    pub(crate) fn client_gone(&mut self, client: usize, session: u64) {
        let Some((seat, key)) = self.clients.place(client, session) else { return };
        self.with_worker(seat, |worker, now| {
            if worker.clients.get(&key.index) == Some(&(key, client)) {
                worker.clients.remove(&key.index);
                worker.core.client_gone(key, now);
            }
        });
        self.clients.disconnected(client, self.now);
        self.settle_worker(seat);
        let session = self.clients.session(client);
        self.after(Duration::from_millis(20), Event::ClientWake { client, session });
    }
}

fn note_requests(mut bytes: &[u8], conn: &mut Conn) {
    while let Ok((request, len)) = RequestRef::decode(bytes) {
        match request {
            RequestRef::Write { record, .. } => {
                if let Ok(header) = RecordHeader::decode(record) {
                    conn.writes.insert(header.tag, header);
                }
            }
            RequestRef::Read { shard, header, body } => conn.reads.sent(shard, &header, body),
            RequestRef::Hello { worker, .. } => conn.worker = worker,
            _ => {}
        }
        bytes = &bytes[len..];
        if bytes.is_empty() {
            return;
        }
    }
}

/// Checks a node's frames; returns those that are neither results nor pongs.
fn check_answers(
    mut bytes: &[u8],
    conn: &mut Conn,
    oracle: &mut super::oracle::Oracle,
    listeners: &mut super::messages::Listeners,
) -> Vec<String> {
    let mut unusual = Vec::new();
    while bytes.len() >= 4 {
        if let Ok(Some((answer, len))) = AnswerRef::decode(bytes) {
            let result = matches!(answer.status, AnswerStatus::Reply | AnswerStatus::Blocked);
            if result && let Some(write) = conn.writes.get(&answer.tag) {
                oracle.replied(write);
            }
            if let Some(earlier) = conn.reads.answered(&answer) {
                let text =
                    format!("{}: {:#x} is served before {earlier:#x}", conn.seat, answer.tag);
                oracle.report("equal reads are served in order", text);
            }
            if answer.status != AnswerStatus::Reply {
                unusual.push(format!("{:?} of {:#x}", answer.status, answer.tag));
            }
            bytes = &bytes[len..];
        } else {
            let len = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize;
            let mut frame = BytesMut::from(&bytes[..(4 + len).min(bytes.len())]);
            match Response::decode(&mut frame) {
                Ok(Some(Response::Pong { .. } | Response::Moment { .. } | Response::Origin(_))) => {
                }
                Ok(Some(Response::Message { message })) => {
                    listeners.note_handed_out(&message);
                    unusual.push(format!("Message {message:?}"));
                }
                Ok(Some(other)) => {
                    if let Response::PrimaryIs { shard, .. } = other {
                        conn.reads.announced(shard);
                    }
                    unusual.push(format!("{other:?}"));
                }
                _ => {}
            }
            bytes = bytes.get(4 + len..).unwrap_or_default();
        }
    }
    unusual
}
