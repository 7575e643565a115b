//! Connections of clients: accepting, the TLS handshake, moving bytes.

use crate::client_socket::{ClientSocket, is_reset};
use crate::clock;
use crate::core::{ClientKey, Denial, Referral};
use crate::proxy_protocol;
use crate::shell::Shell;
use crate::turns::Place;
use crate::visit::{Origin, Visit, host_label};
use crate::worker::{Thread, Worker};
use bytes::{Buf, BytesMut};
use holdfast_platform::door::Strangers;
use holdfast_platform::tcp::limit_unsent;
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::ids::InstanceId;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Sleep, sleep};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// All clients' bytes are read into one buffer of this size, of which pieces are cut off.
const POOL_BYTES: usize = 64 * 1024;
/// With less room than this left in the buffer, a new one is taken.
const POOL_ROOM_BYTES_MIN: usize = 16 * 1024;
/// A handshake that takes longer is given up.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Clients of a worker that have begun a handshake and wait for their turn; more wait in the
/// listener's queue. A guess.
const HANDSHAKES_MAX: usize = 128;
/// How long closing a connection may take; a tenth of it if the client is silent.
const LINGER: Duration = Duration::from_secs(1);
/// How often it is looked whether a blocked client, which is not read from, has left.
const HANG_UP_PERIOD: Duration = Duration::from_secs(1);
/// How long a client's first bytes are waited for, which may name its instance. A silent one is taken for one of `default`.
const FIRST_BYTES_WITHIN: Duration = Duration::from_secs(1);
/// Linux refuses more.
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);
/// First byte of a TLS connection: a record of type "handshake".
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// Reads in a row before other tasks get their turn.
const READS_PER_TURN: usize = 8;
/// While instances take turns. The second mostly finds that there is no more.
const READS_PER_CONTENDED_TURN: usize = 2;

/// Accepts clients for as long as the worker lives. `port_of`: see [`Origin`].
pub(crate) async fn accept(
    worker: Rc<Worker>,
    listener: TcpListener,
    tls: Option<TlsSettings>,
    port_of: Option<InstanceId>,
) {
    loop {
        while worker.handshakes.waiting.get() >= HANDSHAKES_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (stream, addr) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of file descriptors, or the client left meanwhile.
                tracing::warn!(%error, "cannot accept");
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            }
        };
        prepare(&stream, worker.default.core.borrow().keepalive());
        let acceptor = tls.as_ref().map(|tls| TlsAcceptor::from(tls.current()));
        tokio::task::spawn_local(greet(worker.clone(), stream, addr, acceptor, port_of));
    }
}

async fn greet(
    worker: Rc<Worker>,
    mut stream: TcpStream,
    mut addr: SocketAddr,
    acceptor: Option<TlsAcceptor>,
    port_of: Option<InstanceId>,
) {
    if worker.proxy_protocol {
        let stranger = worker.handshakes.silent.enter();
        let header = stranger.during(proxy_protocol::read(&mut stream));
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, header).await {
            Ok(Some(Ok(client))) => addr = client.unwrap_or(addr),
            Ok(Some(Err(error))) if error.kind() == io::ErrorKind::InvalidInput => {
                static COUNT: AtomicU64 = AtomicU64::new(0);
                if let Some(count) = worth_a_line(&COUNT) {
                    tracing::warn!(peer = %addr, count, %error, "connection closed");
                }
                return;
            }
            // It left, said nothing, or others came meanwhile.
            _ => return,
        }
    }
    // Other instances have allow-lists of their own.
    if !worker.installation().has_instances() && !worker.default.core.borrow().admits(addr.ip()) {
        return tracing::debug!(peer = %addr, "not in the allow-list: connection closed");
    }
    match acceptor {
        None => serve(worker, ClientSocket::plain(stream), addr, None, port_of).await,
        Some(acceptor) => handshake(worker, stream, addr, acceptor, port_of).await,
    }
}

fn prepare(stream: &TcpStream, keepalive: Option<Duration>) {
    // Failures here mean that the client is gone already; reading will tell.
    let _ = stream.set_nodelay(true);
    limit_unsent(stream, true);
    keep_alive(stream, keepalive);
}

fn keep_alive(stream: &TcpStream, keepalive: Option<Duration>) {
    if let Some(idle) = keepalive.map(|idle| idle.min(KEEPALIVE_MAX)) {
        // The interval of Redis (`anetKeepAlive`): three probes in the time of one wait.
        let interval = (idle / 3).max(Duration::from_secs(1));
        let keepalive = socket2::TcpKeepalive::new().with_time(idle).with_interval(interval);
        let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
    } else {
        let _ = socket2::SockRef::from(stream).set_keepalive(false);
    }
}

async fn handshake(
    worker: Rc<Worker>,
    stream: TcpStream,
    addr: SocketAddr,
    acceptor: TlsAcceptor,
    port_of: Option<InstanceId>,
) {
    // On the heap, or its kilobytes would stay in the task for as long as the client does.
    let secured = Box::pin(secure(&worker.handshakes, stream, &acceptor));
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, secured).await {
        Err(_) => tracing::debug!(client.addr = %addr, "TLS handshake timed out"),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {
            static COUNT: AtomicU64 = AtomicU64::new(0);
            if let Some(count) = worth_a_line(&COUNT) {
                tracing::warn!(
                    client.addr = %addr,
                    count,
                    "plain text on the TLS port: connection closed; clients must connect with rediss://"
                );
            }
        }
        Ok(Err(error)) => tracing::debug!(client.addr = %addr, %error, "TLS handshake failed"),
        Ok(Ok(stream)) => {
            let host = &worker.thread.config.announce_host;
            let label = stream.get_ref().1.server_name().and_then(|name| host_label(name, host));
            serve(worker, stream, addr, label, port_of).await;
        }
    }
}

/// Counts one more. Strangers must not fill the log, so ever fewer of them are told of.
fn worth_a_line(count: &AtomicU64) -> Option<u64> {
    Some(count.fetch_add(1, Ordering::Relaxed) + 1).filter(|count| count.is_power_of_two())
}

/// What the handshakes of a worker share.
pub(crate) struct Handshakes {
    /// Clients that keep silent, before or in the middle of it.
    silent: Strangers,
    /// Clients whose first bytes are waited for. One that has to make room is not closed, only not waited for.
    undecided: Strangers,
    /// The costly step, the server's signature, is done for one after the other, with everybody else's
    /// work in between: a storm of connections does not take the processor from established ones.
    turn: Semaphore,
    /// Clients that wait for their turn.
    waiting: Cell<usize>,
}

impl Handshakes {
    pub(crate) fn new(silent_max: usize) -> Self {
        let (silent, undecided) = (Strangers::new(silent_max), Strangers::new(silent_max));
        Self { silent, undecided, turn: Semaphore::new(1), waiting: Cell::new(0) }
    }
}

/// Counts one more for as long as it lives.
struct Waits<'a>(&'a Cell<usize>);

impl<'a> Waits<'a> {
    fn new(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// An error of kind `InvalidInput`: the client does not speak TLS.
async fn secure(
    handshakes: &Handshakes,
    stream: TcpStream,
    acceptor: &TlsAcceptor,
) -> io::Result<Box<TlsStream<ClientSocket>>> {
    let displaced = || io::Error::other("others came while it was silent");
    let mut first = [0];
    let stranger = handshakes.silent.enter();
    let peeked = stranger.during(stream.peek(&mut first)).await.ok_or_else(displaced)?;
    if peeked? == 1 && first[0] != TLS_HANDSHAKE_RECORD {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    drop(stranger);
    let mut accept = pin!(acceptor.accept(ClientSocket::for_tls(stream)));
    let waits = Waits::new(&handshakes.waiting);
    let turn = handshakes.turn.acquire().await;
    drop(waits);
    let begun = poll_fn(|cx| Poll::Ready(accept.as_mut().poll(cx))).await;
    tokio::task::yield_now().await;
    drop(turn);
    if let Poll::Ready(done) = begun {
        return done.map(Box::new);
    }
    let stranger = handshakes.silent.enter();
    // The costly step may be still to come, if the hello was not whole.
    let accept = holdfast_platform::handshakes::in_turn(accept);
    let stream = stranger.during(accept).await.ok_or_else(displaced)??;
    Ok(Box::new(stream))
}

/// Streams over a socket.
pub(crate) trait OverTcp {
    fn tcp(&self) -> Option<&TcpStream>;

    /// See [`ClientSocket::take_records`].
    fn take_records(&mut self) -> usize {
        0
    }
}

impl OverTcp for ClientSocket {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(&self.tcp)
    }
}

impl OverTcp for Box<TlsStream<ClientSocket>> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp()
    }

    fn take_records(&mut self) -> usize {
        self.get_mut().0.take_records()
    }
}

/// Streams of the process's own have none.
impl OverTcp for DuplexStream {
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }
}

/// Ready when the other end has closed or is lost, though input is unread, and that `counts`. Such a socket is readable all the time, so
/// no event can be waited for.
fn poll_hang_up(
    socket: Option<&TcpStream>,
    timer: &mut Option<Pin<Box<Sleep>>>,
    counts: impl Fn() -> bool,
    cx: &mut Context<'_>,
) -> Poll<()> {
    let Some(socket) = socket else { return Poll::Pending };
    loop {
        ready!(timer.get_or_insert_with(|| Box::pin(sleep(HANG_UP_PERIOD))).as_mut().poll(cx));
        *timer = None;
        if !counts() {
            continue;
        }
        let state = pin!(socket.ready(Interest::READABLE | Interest::ERROR)).poll(cx);
        if let Poll::Ready(state) = state
            && state.is_ok_and(|state| state.is_read_closed() || state.is_error())
        {
            return Poll::Ready(());
        }
    }
}

/// What a client's task, which reads, shares with the one that writes replies for all.
pub(crate) struct Connection<S: ?Sized = dyn AsyncWrite + Unpin> {
    key: Cell<ClientKey>,
    task: Waker,
    /// The task will be woken by the client's next bytes.
    is_reading: Cell<bool>,
    /// The kernel takes few bytes for it, until that holds up one who has logged in.
    is_limited: Cell<bool>,
    /// Of a write. It is not tried again: TLS may have taken bytes that are still in the output.
    failure: RefCell<Option<io::Error>>,
    place: Rc<Place>,
    stream: RefCell<S>,
}

impl Connection {
    pub(crate) fn wake(&self) {
        self.task.wake_by_ref();
    }

    /// Writes what there is for the client. Its task is woken only if something is left to do.
    pub(crate) fn write(&self, shell: &Rc<Shell>) {
        if self.failure.borrow().is_some() {
            return;
        }
        let cx = &mut Context::from_waker(&self.task);
        match poll_write(shell, self.key.get(), &mut *self.stream.borrow_mut(), cx) {
            Poll::Ready(Ok(false)) if self.is_reading.get() => return,
            Poll::Ready(Err(error)) => *self.failure.borrow_mut() = Some(error),
            _ => {}
        }
        self.task.wake_by_ref();
    }
}

/// `label` and `port_of`: see [`Origin`].
pub(crate) async fn serve<S>(
    worker: Rc<Worker>,
    mut stream: S,
    addr: SocketAddr,
    label: Option<Box<str>>,
    port_of: Option<InstanceId>,
) where
    S: AsyncRead + AsyncWrite + OverTcp + Unpin + 'static,
{
    let local_addr = stream.tcp().and_then(|socket| socket.local_addr().ok()).unwrap_or(addr);
    let origin = Origin { addr, local_addr, label, port_of };
    let _counted = Waits::new(&worker.connections);
    // On the heap, like all that only the beginning of a connection needs.
    let Some(mut visit) = Box::pin(begin(&worker, &mut stream, origin)).await else { return };
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let connection = Rc::new(Connection {
        key: Cell::new(visit.key),
        task,
        is_reading: Cell::new(false),
        is_limited: Cell::new(true),
        failure: RefCell::default(),
        place: Rc::default(),
        stream: RefCell::new(stream),
    });
    attach(&visit, &connection);
    let mut timer = None;
    let end = loop {
        match poll_fn(|cx| poll_client(&visit.shell, &connection, &mut timer, cx)).await {
            Ok(Some(referral)) => Box::pin(refer(&mut visit, &connection, referral)).await,
            end => break end,
        }
    };
    visit.shell.set_connection(visit.key.index, None);
    let mut stream = Rc::into_inner(connection).expect("nobody else keeps it").stream.into_inner();
    visit.shell.core.borrow_mut().client_gone(visit.key, clock::now());
    visit.shell.settle(None);
    if let Err(error) = end {
        tracing::debug!(client.addr = %addr, %error, "client connection ended");
        return;
    }
    let _ = tokio::time::timeout(LINGER, Box::pin(close(&mut stream))).await;
}

/// Gives a new connection to a core, or tells the client why not.
async fn begin<S: AsyncRead + AsyncWrite + Unpin>(
    worker: &Rc<Worker>,
    stream: &mut S,
    origin: Origin,
) -> Option<Visit> {
    let mut first = BytesMut::new();
    if origin.is_undecided(worker) {
        let place = worker.handshakes.undecided.enter();
        let read = place.during(poll_fn(|cx| poll_read(&worker.thread, stream, cx)));
        if let Ok(Some(read)) = tokio::time::timeout(FIRST_BYTES_WITHIN, read).await {
            first = read.ok()?.unwrap_or_default();
        }
    }
    let denial = match Visit::begin(worker.clone(), origin, &first).await {
        Ok(visit) => {
            if !first.is_empty() {
                visit.shell.core.borrow_mut().client_data(visit.key, first, clock::now());
            }
            return Some(visit);
        }
        Err(Denial::NotInAllowList) => return None,
        Err(denial) => denial,
    };
    let _ = stream.write_all(format!("-{}\r\n", denial.text(false)).as_bytes()).await;
    if denial == Denial::TooManyClients {
        // File descriptors may be scarce.
        let _ = stream.shutdown().await;
    } else {
        let _ = tokio::time::timeout(LINGER, close(stream)).await;
    }
    None
}

/// Makes the connection known to the shell that has the client now.
fn attach<S: AsyncWrite + OverTcp + Unpin + 'static>(
    visit: &Visit,
    connection: &Rc<Connection<S>>,
) {
    let Visit { shell, key, .. } = visit;
    connection.key.set(*key);
    shell.set_connection(key.index, Some(connection.clone()));
    if shell.instance != InstanceId::DEFAULT
        && let Some(tcp) = connection.stream.borrow().tcp()
    {
        keep_alive(tcp, shell.core.borrow().keepalive());
    }
    shell.settle(Some(key.index));
}

/// Decides on a request that may choose an instance, unless the client is closed before.
async fn refer<S: AsyncWrite + OverTcp + Unpin + 'static>(
    visit: &mut Visit,
    connection: &Rc<Connection<S>>,
    referral: Referral,
) {
    let (shell, key) = (visit.shell.clone(), visit.key);
    // The writer of the shell wakes this task then.
    let is_closed = || shell.core.borrow().referral(key).is_none();
    let closed = poll_fn(|_| if is_closed() { Poll::Ready(()) } else { Poll::Pending });
    let verdict = tokio::select! {
        biased;
        () = closed => return,
        verdict = visit.judge(&referral) => verdict,
    };
    visit.carry_out(&referral, verdict);
    if Rc::ptr_eq(&shell, &visit.shell) {
        shell.settle(Some(key.index));
    } else {
        shell.set_connection(key.index, None);
        attach(visit, connection);
    }
}

/// A socket that is closed with input unread is reset, which destroys replies that are still on their way.
async fn close(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    stream.shutdown().await?;
    let mut unread = [0; 1024];
    while tokio::time::timeout(LINGER / 10, stream.read(&mut unread)).await?? > 0 {}
    Ok(())
}

/// Ready when a request is referred, or the connection is to be closed (`Ok(None)`) or broke.
fn poll_client<S: AsyncRead + AsyncWrite + OverTcp + Unpin>(
    shell: &Rc<Shell>,
    connection: &Connection<S>,
    timer: &mut Option<Pin<Box<Sleep>>>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Option<Referral>>> {
    let (key, stream) = (connection.key.get(), &mut *connection.stream.borrow_mut());
    connection.is_reading.set(false);
    if let Some(error) = connection.failure.take() {
        return Poll::Ready(Err(error));
    }
    let reads =
        if shell.thread.contention.exists() { READS_PER_CONTENDED_TURN } else { READS_PER_TURN };
    for number in 0..reads {
        // Not being able to write must not keep from reading: a client may send a long pipeline
        // before it reads the first reply.
        match poll_write(shell, key, stream, cx)? {
            Poll::Ready(true) => return Poll::Ready(Ok(None)),
            Poll::Pending if connection.is_limited.get() && shell.core.borrow().is_known(key) => {
                connection.is_limited.set(false);
                // The kernel tells of the room that this makes.
                stream.tcp().inspect(|tcp| limit_unsent(tcp, false));
            }
            _ => {}
        }
        if !shell.core.borrow().wants_input(key) {
            if let Some(referral) = shell.core.borrow().referral(key) {
                return Poll::Ready(Ok(Some(referral)));
            }
            let counts = || shell.core.borrow().ends_with_hang_up(key);
            return poll_hang_up(stream.tcp(), timer, counts, cx).map(|()| Ok(None));
        }
        if number == 0 && !shell.take_turn(&connection.place, cx) {
            return Poll::Pending;
        }
        let read = poll_read(&shell.thread, stream, cx);
        connection.is_reading.set(read.is_pending());
        let has_read = match read? {
            Poll::Ready(None) => {
                shell.core.borrow_mut().client_input_ended(key, clock::now());
                shell.settle(Some(key.index));
                true
            }
            Poll::Ready(Some(chunk)) => {
                shell.thread.contention.note_input(shell.instance);
                shell.core.borrow_mut().client_data(key, chunk, clock::now());
                shell.settle(Some(key.index));
                true
            }
            Poll::Pending => false,
        };
        // After their requests, which pay for them. The socket has woken the task for its next turn.
        if let records @ 1.. = stream.take_records() {
            shell.core.borrow_mut().client_records(key, records);
            connection.is_reading.set(false);
            return Poll::Pending;
        }
        if !has_read {
            return Poll::Pending;
        }
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// Writes what there is; true: all is written and the client is to be closed.
fn poll_write<S: AsyncWrite + Unpin + ?Sized>(
    shell: &Rc<Shell>,
    key: ClientKey,
    stream: &mut S,
    cx: &mut Context<'_>,
) -> Poll<io::Result<bool>> {
    let mut core = shell.core.borrow_mut();
    let is_held = core.is_client_output_held(key);
    let Some((out, closing)) = core.client_output(key) else { return Poll::Ready(Ok(true)) };
    let mut total = 0;
    let mut full = false;
    while !out.is_empty() && !full && !is_held {
        match Pin::new(&mut *stream).poll_write(cx, out)? {
            Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Poll::Ready(written) => {
                out.advance(written);
                total += written;
            }
            Poll::Pending => full = true,
        }
    }
    let goes_on = total > 0 && core.client_written(key, total);
    drop(core);
    if goes_on {
        // It waited until it had read enough: there may be more for it now.
        shell.settle(None);
    }
    if full {
        return Poll::Pending;
    }
    ready!(Pin::new(&mut *stream).poll_flush(cx))?;
    Poll::Ready(Ok(closing))
}

/// Bytes of the client, cut off the worker's common buffer; `None` at the end of the stream.
fn poll_read<S: AsyncRead + Unpin>(
    thread: &Thread,
    stream: &mut S,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Option<BytesMut>>> {
    let mut pool = thread.pool.borrow_mut();
    if pool.capacity() < POOL_ROOM_BYTES_MIN {
        *pool = BytesMut::with_capacity(POOL_BYTES);
    }
    let read = pin!(stream.read_buf(&mut *pool));
    let count = match ready!(std::future::Future::poll(read, cx)) {
        // All that was received has been read by then. The latter is TLS without `close_notify`.
        Err(error) if is_reset(&error) || error.kind() == io::ErrorKind::UnexpectedEof => 0,
        count => count?,
    };
    Poll::Ready(Ok((count > 0).then(|| pool.split())))
}
