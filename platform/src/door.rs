//! Who may wait at a port: connections cost memory and a file descriptor before anybody knows whose
//! they are, so every port keeps only so many strangers.

use crate::mtls::{Caller, Stream};
use crate::sync::lock;
use rustix::process::{Resource, getrlimit};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tonic::transport::server::Connected;

/// At a port that only processes of the cluster and its operators use. They are a few dozen, and
/// prove themselves within milliseconds.
pub fn internal_strangers_max() -> usize {
    part_of_files(256, 16)
}

/// `wanted`, or that part of the files that the process may open. It has several ports, and a log that cannot open a file
/// ends it.
pub fn part_of_files(wanted: usize, part: u64) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    wanted.min(usize::try_from(limit / part).unwrap_or(usize::MAX)).max(1)
}

/// Connections that have not shown yet who they are. They may wait in silence, but only so many: when
/// one more comes, the one that came first has to go. Whoever belongs here shows it within milliseconds.
pub struct Strangers {
    max: usize,
    waiting: Mutex<VecDeque<Weak<Notify>>>,
}

/// A place among [`Strangers`], given back when it is dropped.
pub struct Stranger(Arc<Notify>);

impl Strangers {
    pub const fn new(max: usize) -> Self {
        Self { max, waiting: Mutex::new(VecDeque::new()) }
    }

    /// Takes a place, the oldest one if there is none left.
    pub fn enter(&self) -> Stranger {
        let place = Arc::new(Notify::new());
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= self.max {
            waiting.retain(|place| place.strong_count() > 0);
        }
        while waiting.len() >= self.max.max(1) {
            let oldest = waiting.pop_front();
            if let Some(oldest) = oldest.and_then(|place| place.upgrade()) {
                oldest.notify_one();
            }
        }
        waiting.push_back(Arc::downgrade(&place));
        Stranger(place)
    }

    /// The same for a loop that accepts. In a flood there is always another one to accept, and the tasks of those
    /// that are dismissed must come to close them.
    pub async fn admit(&self) -> Stranger {
        let stranger = self.enter();
        if lock(&self.waiting).len() >= self.max {
            tokio::task::yield_now().await;
        }
        stranger
    }
}

impl Stranger {
    /// The work of a connection until it is known; `None` when its place was needed before.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.0.notified() => None,
        }
    }
}

/// Connections of which nobody can tell whose they are, because each request proves it anew (gRPC).
/// When there are too many, the one that has been silent longest has to go: members of the cluster say
/// something every second.
pub struct Crowd {
    max: usize,
    /// Counts what is received; tells who was heard when.
    clock: AtomicU64,
    guests: Mutex<Vec<Weak<Heard>>>,
}

struct Heard {
    last: AtomicU64,
    dismissed: Notify,
}

/// A connection of a [`Crowd`].
pub struct Guest {
    stream: Stream,
    crowd: Arc<Crowd>,
    heard: Arc<Heard>,
    dismissal: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Crowd {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, clock: AtomicU64::new(0), guests: Mutex::new(Vec::new()) })
    }

    pub fn enter(self: &Arc<Self>, stream: Stream) -> Guest {
        let last = AtomicU64::new(self.tick());
        let heard = Arc::new(Heard { last, dismissed: Notify::new() });
        let mut guests = lock(&self.guests);
        guests.retain(|guest| guest.strong_count() > 0);
        if guests.len() >= self.max {
            let present: Vec<Arc<Heard>> = guests.iter().filter_map(Weak::upgrade).collect();
            let silent = present.iter().min_by_key(|guest| guest.last.load(Ordering::Relaxed));
            if let Some(silent) = silent {
                silent.dismissed.notify_one();
                guests.retain(|guest| guest.as_ptr() != Arc::as_ptr(silent));
            }
        }
        guests.push(Arc::downgrade(&heard));
        drop(guests);
        let own = Arc::clone(&heard);
        let dismissal = Box::pin(async move { own.dismissed.notified().await });
        Guest { stream, crowd: Arc::clone(self), heard, dismissal }
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }
}

impl Guest {
    /// Asked in both directions: a server whose answers are not read stops reading.
    fn may_stay(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.dismissal.as_mut().poll(cx).is_pending() {
            return Ok(());
        }
        // A future that has ended must not be polled again, but a connection may be.
        self.dismissal = Box::pin(async {});
        Err(io::Error::other("others came while it was silent"))
    }
}

impl AsyncRead for Guest {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.heard.last.store(self.crowd.tick(), Ordering::Relaxed);
        }
        read
    }
}

impl AsyncWrite for Guest {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connected for Guest {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.caller()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    async fn stays(place: &Stranger) -> bool {
        let silence = place.during(std::future::pending::<()>());
        tokio::time::timeout(Duration::ZERO, silence).await.is_err()
    }

    #[tokio::test]
    async fn the_oldest_stranger_makes_room() {
        let strangers = Strangers::new(2);
        let first = strangers.enter();
        let second = strangers.enter();
        drop(second);
        let third = strangers.enter();
        // The place of the second was free.
        assert!(stays(&first).await && stays(&third).await);
        let fourth = strangers.enter();
        assert!(!stays(&first).await);
        assert_eq!(first.during(async { 1 }).await, Some(1));
        assert!(stays(&third).await && stays(&fourth).await);
    }

    #[tokio::test]
    async fn a_flood_does_not_outrun_the_dismissals() {
        let (strangers, runtime) = (Strangers::new(100), tokio::runtime::Handle::current());
        for _ in 0..10_000 {
            // As an `accept` that is always ready.
            tokio::task::coop::consume_budget().await;
            let stranger = strangers.admit().await;
            tokio::spawn(async move { stranger.during(std::future::pending::<()>()).await });
            assert!(runtime.metrics().num_alive_tasks() <= 300);
        }
    }

    #[tokio::test]
    async fn who_is_silent_longest_leaves_a_crowd() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let crowd = Crowd::new(2);
        let mut clients = Vec::new();
        let mut guests = Vec::new();
        for _ in 0..2 {
            clients.push(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
            guests.push(crowd.enter(listener.accept().await.unwrap().0.into()));
        }
        clients[0].write_all(b"x").await.unwrap();
        assert_eq!(guests[0].read_u8().await.unwrap(), b'x');
        clients.push(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        guests.push(crowd.enter(listener.accept().await.unwrap().0.into()));
        assert!(guests[1].read_u8().await.is_err());
        assert!(guests[1].read_u8().await.is_err());
        for at in [0, 2] {
            clients[at].write_all(b"y").await.unwrap();
            assert_eq!(guests[at].read_u8().await.unwrap(), b'y');
        }
    }

    #[tokio::test]
    async fn who_does_not_read_leaves_a_crowd_too() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let crowd = Crowd::new(1);
        let come = async || {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (client, crowd.enter(listener.accept().await.unwrap().0.into()))
        };
        let (_deaf, mut guest) = come().await;
        let talk = async { while guest.write_all(&[0; 1 << 16]).await.is_ok() {} };
        let (ended, _) = tokio::join!(tokio::time::timeout(Duration::from_secs(30), talk), come());
        ended.expect("it is dismissed");
    }
}
