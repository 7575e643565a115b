//! How fast a port for HTTP takes bytes.
//!
//! The libraries go through much that they tell nobody of: a chunk's size with a million zeros, a body that no page reads, empty
//! records of TLS. Strangers can leave a gigabyte of that in their connections' buffers. So bytes are counted below all that. Each
//! connection has enough for ordinary requests; for more, all share one rate.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// 32 KiB at once, 8 KiB a second: a browser that polls needs less.
const OWN: Rate = Rate { per_byte: Duration::from_micros(122), burst: Duration::from_secs(4) };
/// 4 MB a second: the costliest known bytes then take a sixth of a thread.
const SHARED: Rate =
    Rate { per_byte: Duration::from_nanos(250), burst: Duration::from_millis(250) };
/// More than all connections of a port can owe. Those that have gone do not pay, and must not leave it to others.
const DEBT_MAX: Duration = Duration::from_secs(2);

struct Rate {
    per_byte: Duration,
    burst: Duration,
}

impl Rate {
    /// Until when it is spent after so many bytes more.
    fn spend(&self, spent_until: Instant, now: Instant, bytes: usize) -> Instant {
        spent_until.max(now) + self.per_byte * u32::try_from(bytes).unwrap_or(u32::MAX)
    }
}

/// Of one port: until when the shared rate is spent.
#[derive(Clone)]
pub(crate) struct Intake(Arc<Mutex<Instant>>);

impl Intake {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(crate) fn pace<S>(self, stream: S) -> Paced<S> {
        Paced { stream, port: self, spent_until: Instant::now(), pause: None }
    }
}

/// A connection that is read from no faster than its port's [`Intake`] allows.
pub(crate) struct Paced<S> {
    stream: S,
    port: Intake,
    /// Of its own rate.
    spent_until: Instant,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<S> Paced<S> {
    fn count(&mut self, bytes: usize) {
        let now = Instant::now();
        let own = OWN.spend(self.spent_until, now, bytes);
        if own <= now + OWN.burst {
            self.spent_until = own;
            return;
        }
        let mut shared = self.port.0.lock().unwrap_or_else(PoisonError::into_inner);
        *shared = SHARED.spend(*shared, now, bytes).min(now + DEBT_MAX);
        if *shared > now + SHARED.burst {
            self.pause = Some(Box::pin(sleep_until(*shared - SHARED.burst)));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let before = out.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, out))?;
        self.count(out.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;

    #[tokio::test]
    async fn a_flood_is_taken_slowly_and_holds_up_no_ordinary_request() {
        let (port, began) = (Intake::new(), Instant::now());
        let mut flood = port.clone().pace(tokio::io::repeat(b'0'));
        flood.read_exact(&mut vec![0; 2_000_000]).await.unwrap();
        let mut ordinary = port.pace(tokio::io::repeat(b'0'));
        ordinary.read_exact(&mut [0; 8192]).await.unwrap();
        assert!(ordinary.pause.is_none());
        flood.read_exact(&mut [0]).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(250));
    }

    #[tokio::test]
    async fn connections_that_have_gone_leave_no_lasting_debt() {
        let port = Intake::new();
        for _ in 0..5000 {
            port.clone().pace(()).count(40_000);
        }
        assert!(*port.0.lock().unwrap() <= Instant::now() + DEBT_MAX);
    }
}
