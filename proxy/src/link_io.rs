//! The connection of a link: keeps it up, moves bytes, decides nothing.

use crate::clock;
use crate::core::LinkInput;
use crate::core::index::LinkIndex;
use crate::shell::Shell;
use bytes::{Buf, BytesMut};
use holdfast_platform::mtls::{Mtls, Role, Stream};
use holdfast_platform::tcp::Patience;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::sleep;

/// Answers are read in pieces of this size at most.
const READ_BYTES: usize = 256 * 1024;
/// Below the second after which TCP repeats a lost SYN: the next attempt comes sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Between attempts: a node that restarts is back within a second or so, and is to be found soon.
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Reads in a row before other tasks get their turn.
const READS_PER_TURN: usize = 16;
/// They get it sooner if what is read takes so long, as the matching of patterns can. Their clients may have left meanwhile.
const TURN_MAX: Duration = Duration::from_millis(20);
/// Between two looks whether the other workers have caught up.
const PAUSE: Duration = Duration::from_millis(1);

/// Keeps one link connected for as long as its shell is awake.
pub(crate) async fn run(shell: Rc<Shell>, link: LinkIndex) {
    let mut retry = RETRY_FIRST;
    loop {
        let addr = shell.core.borrow().link_addr(link).map(str::to_owned);
        let Some(addr) = addr else {
            sleep(RETRY_MAX).await;
            continue;
        };
        shell.take_link_close(link);
        match connect(&shell.thread.mtls, &addr).await {
            Ok(stream) => {
                tracing::debug!(%addr, "link connected");
                let began = tokio::time::Instant::now();
                let end = serve(&shell, link, stream).await;
                tracing::info!(%addr, reason = %end, "link closed");
                use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
                if matches!(end.kind(), TimedOut | HostUnreachable | NetworkUnreachable) {
                    shell.core.borrow_mut().link_timed_out(link, clock::now());
                }
                if began.elapsed() > RETRY_MAX {
                    retry = RETRY_FIRST;
                }
            }
            Err(error) => tracing::debug!(%addr, %error, "link cannot connect"),
        }
        shell.core.borrow_mut().link_down(link, clock::now());
        shell.settle(None);
        sleep(retry).await;
        retry = (retry * 2).min(RETRY_MAX);
    }
}

async fn connect(mtls: &Mtls, addr: &str) -> io::Result<Stream> {
    let stream = mtls.connect(addr, Role::Node, CONNECT_TIMEOUT).await?;
    holdfast_platform::tcp::prepare_internal(&stream)?;
    Ok(stream)
}

/// Moves bytes until the connection ends; says why it did.
async fn serve(shell: &Rc<Shell>, link: LinkIndex, mut stream: Stream) -> io::Error {
    shell.core.borrow_mut().link_up(link, clock::now());
    let (mut buffer, mut input) = (BytesMut::new(), LinkInput::Done);
    let (mut patience, mut pause, place) = (Patience::default(), None, Rc::default());
    let end = poll_fn(|cx| {
        if !shell.take_turn(&place, cx) {
            return Poll::Pending;
        }
        // A node reads nothing while many answers wait for this worker. Each ping brings the task here.
        let is_heard = shell.core.borrow().is_link_heard(link);
        patience.change(if is_heard { Patience::Endless } else { Patience::Short }, stream.tcp());
        shell.set_link_waker(link, Some(cx.waker()));
        if shell.take_link_close(link) {
            return Poll::Ready(io::Error::other("closed by the proxy"));
        }
        if let Poll::Ready(Err(error)) = poll_write(shell, link, &mut stream, cx) {
            return Poll::Ready(error);
        }
        while shell.under_way.is_too_much() {
            let Poll::Ready(()) =
                pause.get_or_insert_with(|| Box::pin(sleep(PAUSE))).as_mut().poll(cx)
            else {
                return Poll::Pending;
            };
            pause = None;
        }
        match poll_read(shell, link, &mut stream, &mut buffer, &mut input, cx) {
            Poll::Ready(error) => Poll::Ready(error),
            Poll::Pending => Poll::Pending,
        }
    })
    .await;
    shell.set_link_waker(link, None);
    end
}

fn poll_write(
    shell: &Rc<Shell>,
    link: LinkIndex,
    stream: &mut Stream,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let mut core = shell.core.borrow_mut();
    let out = core.link_output(link);
    while !out.is_empty() {
        let written = ready!(Pin::new(&mut *stream).poll_write(cx, out))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        out.advance(written);
    }
    if out.try_reclaim(4 * READ_BYTES) {
        // After a burst of large values.
        *out = BytesMut::new();
    }
    Pin::new(stream).poll_flush(cx)
}

/// Ready only when the connection ends.
fn poll_read(
    shell: &Rc<Shell>,
    link: LinkIndex,
    stream: &mut Stream,
    buffer: &mut BytesMut,
    input: &mut LinkInput,
    cx: &mut Context<'_>,
) -> Poll<io::Error> {
    let mut began = None;
    for _ in 0..READS_PER_TURN {
        if *input == LinkInput::Done {
            holdfast_platform::tcp::make_room(buffer, READ_BYTES, || {
                shell.thread.links_of_process()
            });
            let read = pin!(stream.read_buf(buffer));
            match ready!(std::future::Future::poll(read, cx)) {
                Ok(0) => return Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) => return Poll::Ready(error),
            }
        }
        let now = clock::now();
        let is_last = now.monotonic > *began.get_or_insert(now.monotonic) + TURN_MAX;
        let result = shell.core.borrow_mut().link_data(link, buffer, now);
        shell.settle(None);
        match result {
            Ok(left) => *input = left,
            Err(error) => return Poll::Ready(io::Error::other(error)),
        }
        if is_last || *input == LinkInput::MoreToDo || shell.under_way.is_too_much() {
            break;
        }
    }
    // A task that wakes itself would run dozens of times before the runtime looks at other sockets.
    let _ = std::future::Future::poll(pin!(tokio::task::yield_now()), cx);
    Poll::Pending
}
