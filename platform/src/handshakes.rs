//! Handshakes leave their thread, and the memory, to established connections.
//!
//! Anybody can have one computed, and a hello with thousands of extensions takes 2 ms. A few hundred of those in a runtime's queue
//! would hold heartbeats up for longer than an election waits.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf, Take};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// What a process of the cluster may send to prove itself: a hello takes 2 KB, and five certificates with long RSA keys 8 KB.
pub(crate) const BYTES_MAX: u64 = 16 * 1024;
/// What is left of that for certificates.
pub(crate) const CHAIN_BYTES_MAX: usize = 12 * 1024;

/// Enough for a dozen ordinary handshakes, so that they also get through on a busy thread.
const AT_A_STRETCH: Duration = Duration::from_millis(5);

thread_local! {
    static TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
    /// Since the others last had the thread.
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Does `work` step by step. After some milliseconds of such steps the runtime sees to everything else first.
pub async fn in_turn<T>(work: impl Future<Output = T>) -> T {
    let next_turn = || TURN.with(Arc::clone).acquire_owned();
    let (mut work, mut waiting) = (pin!(work), pin!(next_turn()));
    poll_fn(|cx| {
        let turn = ready!(waiting.as_mut().poll(cx));
        waiting.set(next_turn());
        let begun = Instant::now();
        let step = work.as_mut().poll(cx);
        let spent = SPENT.take() + begun.elapsed();
        if spent < AT_A_STRETCH {
            SPENT.set(spent);
        } else {
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                drop(turn);
            });
        }
        step
    })
    .await
}

/// The socket for a handshake, which fails if it needs more than [`BYTES_MAX`]. TLS would keep 64 KiB for each stranger.
pub(crate) fn rationed(tcp: &mut TcpStream) -> impl AsyncRead + AsyncWrite + Unpin {
    let (read, write) = tcp.split();
    tokio::io::join(Rationed { read: read.take(BYTES_MAX), was_overdrawn: false }, write)
}

struct Rationed<R> {
    read: Take<R>,
    was_overdrawn: bool,
}

impl<R: AsyncRead + Unpin> AsyncRead for Rationed<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read.limit() > 0 {
            return Pin::new(&mut self.read).poll_read(cx, out);
        }
        // Not at once: a handshake that is complete still reads on until it has to wait.
        if !std::mem::replace(&mut self.was_overdrawn, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let reason = format!("the handshake takes over {BYTES_MAX} bytes");
        Poll::Ready(Err(io::Error::new(io::ErrorKind::FileTooLarge, reason)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn others_do_not_wait_for_all_handshakes() {
        let done = Arc::new(AtomicUsize::new(0));
        let costly = |done: Arc<AtomicUsize>| async move {
            // A step of its own, as when the rest of a hello comes late.
            tokio::task::yield_now().await;
            let begun = Instant::now();
            while begun.elapsed() < AT_A_STRETCH {}
            done.fetch_add(1, Ordering::Relaxed);
        };
        let flood: Vec<_> =
            (0..20).map(|_| tokio::spawn(in_turn(costly(Arc::clone(&done))))).collect();
        let mut seen = 0;
        while seen < flood.len() {
            tokio::task::yield_now().await;
            let now = done.load(Ordering::Relaxed);
            assert!(now - seen <= 2, "{seen} to {now} at a stretch");
            seen = now;
        }
    }
}
