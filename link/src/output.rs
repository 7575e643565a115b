//! Answers on their way to the proxies: one output buffer per link.
//!
//! An executor collects the answers of a batch in a [`Replies`](crate::Replies), then hands each link its part, which it
//! writes to the connection itself if nothing else waits there: that is cheaper than to wake the link's
//! writer. What the connection does not take at once gathers for the writer.

use crate::parcel::Parcel;
use crate::subscribers::Subscribers;
use crate::unasked::Ledger;
use holdfast_memory::waiting_bytes_max;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::mtls::WriteHalf;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::Response;
use holdfast_proto::ids::WorkerId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// A link whose proxy reads so slowly that this much gathers is closed: the proxy connects again
/// and repeats what it still wants. Four times the largest value.
const BACKLOG_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// More than this is left to the writer: to copy it takes longer than to wake that.
pub(crate) const AT_ONCE_BYTES_MAX: usize = 64 * 1024;

/// Workers ping four times a second.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// Short enough for a machine that has died to be given up nearly as soon as if nobody had been patient with it.
const ALIVE_WITHIN: Duration = Duration::from_secs(1);

/// What waits to be written.
#[derive(Default)]
struct Output {
    /// A long answer is not copied to the end of others.
    earlier: VecDeque<Parcel>,
    /// The sums of their lengths, and of what is unasked in them.
    earlier_bytes: (usize, usize),
    last: Parcel,
    /// The connection, while nothing waits and the writer sleeps.
    idle: Option<Arc<WriteHalf>>,
}

impl Output {
    fn len(&self) -> usize {
        self.earlier_bytes.0 + self.last.len()
    }

    fn unasked_bytes(&self) -> usize {
        self.earlier_bytes.1 + self.last.unasked_bytes()
    }

    fn is_too_long(&self, unasked_bytes_max: u64) -> bool {
        self.len() > BACKLOG_BYTES_MAX || self.unasked_bytes() as u64 > unasked_bytes_max
    }

    /// Whether a parcel is queued by itself instead of copied to the end of the last one. Pub/sub messages are still joined:
    /// the writer detects a slow link by how many bytes of them one parcel has.
    fn keeps_apart(&self, parcel: &Parcel) -> bool {
        let (bytes, are_answers) =
            (parcel.frames.len(), parcel.unasked_bytes() + self.last.unasked_bytes() == 0);
        !self.last.is_empty()
            && (bytes > KEPT_BYTES_MAX
                || are_answers && self.last.frames.len() + bytes > AT_ONCE_BYTES_MAX)
    }

    fn close_last(&mut self) {
        self.earlier_bytes = (self.len(), self.unasked_bytes());
        self.earlier.push_back(std::mem::take(&mut self.last));
    }

    fn take_earliest(&mut self) -> Option<Parcel> {
        let parcel = self.earlier.pop_front()?;
        self.earlier_bytes.0 -= parcel.len();
        self.earlier_bytes.1 -= parcel.unasked_bytes();
        Some(parcel)
    }

    /// Writes as much of a parcel as the connection takes at once, and takes that off.
    fn write_at_once(&mut self, parcel: &mut Parcel) {
        let Some(stream) = self.idle.take() else { return };
        if parcel.len() > AT_ONCE_BYTES_MAX {
            return;
        }
        parcel.unshare();
        let frames = &mut parcel.frames;
        // The writer will come upon the same error.
        let written = stream.try_write(frames).unwrap_or(0);
        frames.drain(..written);
        if frames.is_empty() {
            self.idle = Some(stream);
            faults::reach(Point::AfterReply);
        }
    }
}

/// The sending half of one link.
pub struct Link {
    id: u64,
    pub(crate) worker: WorkerId,
    out: Mutex<Output>,
    /// Bytes in `out`, to be read without the lock.
    backlog: AtomicUsize,
    /// Of the parcel that the writer has.
    pub(crate) at_writer: AtomicUsize,
    /// What the writer has still to write that is [unasked](crate::unasked).
    unasked_at_writer: AtomicUsize,
    pub(crate) ledger: Arc<Ledger>,
    /// Until when it counts as heard, ms of the monotonic clock.
    heard_until_ms: AtomicU64,
    has_pinged: AtomicBool,
    /// Nothing has come since it was given a long parcel.
    pub(crate) is_unheard_since_long: AtomicBool,
    closed: AtomicBool,
    pub(crate) wants_moments: AtomicBool,
    pub(crate) wants_slow: AtomicBool,
    pub(crate) wants_nested_calls: AtomicBool,
    pub(crate) wants_tracked_keys: AtomicBool,
    changed: Notify,
    ended: Notify,
}

/// A buffer that is used again does not keep what one long answer has taken.
pub(crate) const KEPT_BYTES_MAX: usize = 4 << 20;
/// So much it keeps however many there are.
const KEPT_BYTES_MIN: usize = 32 << 10;

/// Empties a buffer that is used again, and has this share of the memory.
pub fn empty(buffer: &mut Vec<u8>, share_bytes: usize) {
    if buffer.capacity() > share_bytes.clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX) {
        *buffer = Vec::new();
    }
    buffer.clear();
}

fn parcel_of(response: &Response) -> Parcel {
    let mut frame = bytes::BytesMut::new();
    response.encode(&mut frame);
    Parcel::of(frame.to_vec())
}

impl Link {
    fn new(id: u64, worker: WorkerId, ledger: Arc<Ledger>) -> Arc<Self> {
        Arc::new(Self {
            id,
            worker,
            out: Mutex::default(),
            backlog: AtomicUsize::new(0),
            at_writer: AtomicUsize::new(0),
            unasked_at_writer: AtomicUsize::new(0),
            ledger,
            heard_until_ms: AtomicU64::new(0),
            has_pinged: AtomicBool::new(false),
            is_unheard_since_long: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            wants_moments: AtomicBool::new(false),
            wants_slow: AtomicBool::new(false),
            wants_nested_calls: AtomicBool::new(false),
            wants_tracked_keys: AtomicBool::new(false),
            changed: Notify::new(),
            ended: Notify::new(),
        })
    }

    /// Has a parcel leave behind those that wait. It is left empty, with a buffer that has this share of the memory.
    pub(crate) fn push(&self, parcel: &mut Parcel, share_bytes: usize) {
        if !parcel.is_empty() {
            let mut out = lock(&self.out);
            out.write_at_once(parcel);
            if !parcel.is_empty() {
                self.push_to(out, parcel);
            }
            parcel.clear();
        }
        // Few frames, or none, may be what is left of an answer that was too long.
        empty(&mut parcel.frames, share_bytes);
    }

    /// It is the writer that writes this one, which has a turn after its thread's present one.
    pub fn push_for_writer(&self, response: &Response) {
        let mut out = lock(&self.out);
        out.idle = None;
        self.push_to(out, &mut parcel_of(response));
    }

    fn push_to(&self, mut output: MutexGuard<'_, Output>, parcel: &mut Parcel) {
        if self.is_closed() {
            return;
        }
        let was_empty = output.last.is_empty();
        if parcel.frames.len() > AT_ONCE_BYTES_MAX {
            self.is_unheard_since_long.store(true, Ordering::Relaxed);
        }
        if output.keeps_apart(parcel) {
            output.close_last();
        }
        output.last.append(&self.ledger, parcel);
        output.last.reserve(&self.ledger);
        let backlog = self.note_backlog(&output);
        let is_too_long = output.is_too_long(waiting_bytes_max());
        drop(output);
        if is_too_long {
            tracing::warn!(worker = %self.worker, backlog, "too much waits for a link: it is closed");
            self.close();
        } else if was_empty {
            self.changed.notify_one();
        }
    }

    /// Its worker is told [`Response::Moment`]s from now on.
    pub fn want_moments(&self) {
        self.wants_moments.store(true, Ordering::Relaxed);
    }

    /// Its worker understands [`Response::Slow`].
    pub(crate) fn want_slow(&self) {
        self.wants_slow.store(true, Ordering::Relaxed);
    }

    /// Its worker understands [`Response::NestedCalls`].
    pub(crate) fn want_nested_calls(&self) {
        self.wants_nested_calls.store(true, Ordering::Relaxed);
    }

    /// Its worker understands [`Response::Tracked`].
    pub(crate) fn want_tracked_keys(&self) {
        self.wants_tracked_keys.store(true, Ordering::Relaxed);
    }

    /// Something has come behind the hello, so the worker has had the answer to that.
    pub fn hear(&self, now: Duration) {
        self.heard_until_ms.store((now + HEARD_WITHIN).as_millis() as u64, Ordering::Relaxed);
        self.is_unheard_since_long.store(false, Ordering::Relaxed);
    }

    /// Its worker pings, and will go on doing so.
    pub fn note_ping(&self) {
        self.has_pinged.store(true, Ordering::Relaxed);
    }

    /// Whether its pings have stopped coming.
    pub(crate) fn has_fallen_silent(&self, now: Duration) -> bool {
        self.has_pinged.load(Ordering::Relaxed) && !self.is_heard(now)
    }

    /// Whether its worker is at work, however slowly it reads.
    pub(crate) fn is_alive(&self, now: Duration) -> bool {
        self.is_heard(now + HEARD_WITHIN.saturating_sub(ALIVE_WITHIN))
    }

    fn is_heard(&self, now: Duration) -> bool {
        (now.as_millis() as u64) < self.heard_until_ms.load(Ordering::Relaxed)
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn push_response(&self, response: &Response) {
        self.push(&mut parcel_of(response), KEPT_BYTES_MAX);
    }

    /// What has gathered, in exchange for an empty buffer; waits for something,
    /// and lends the connection meanwhile. `None`: closed.
    pub(crate) async fn take(&self, mut spare: Vec<u8>, stream: &Arc<WriteHalf>) -> Option<Parcel> {
        debug_assert!(spare.is_empty(), "a spare buffer is empty");
        loop {
            {
                let mut out = lock(&self.out);
                out.idle = None;
                if self.is_closed() {
                    return None;
                }
                let taken = out.take_earliest().or_else(|| {
                    (!out.last.is_empty()).then(|| {
                        std::mem::replace(&mut out.last, Parcel::of(std::mem::take(&mut spare)))
                    })
                });
                self.at_writer.store(taken.as_ref().map_or(0, Parcel::len), Ordering::Relaxed);
                let unasked_bytes = taken.as_ref().map_or(0, Parcel::unasked_bytes);
                self.unasked_at_writer.store(unasked_bytes, Ordering::Relaxed);
                self.note_backlog(&out);
                if taken.is_some() {
                    return taken;
                }
                out.idle = Some(Arc::clone(stream));
            }
            self.changed.notified().await;
        }
    }

    /// Writes what was taken.
    pub(crate) async fn send(
        &self,
        parcel: &mut Parcel,
        stream: &WriteHalf,
    ) -> std::io::Result<()> {
        let write = async |part: &[u8], unasked_bytes| {
            self.unasked_at_writer.store(unasked_bytes, Ordering::Relaxed);
            stream.send(part).await
        };
        parcel.send(write).await
    }

    /// Takes what has gathered, and says whether the link is closed. For a link without a connection, as in a simulation.
    pub fn try_take(&self) -> (Vec<u8>, bool) {
        let (mut out, mut taken) = (lock(&self.out), Parcel::default());
        out.close_last();
        while let Some(mut parcel) = out.take_earliest() {
            taken.append(&self.ledger, &mut parcel);
        }
        taken.unshare();
        self.note_backlog(&out);
        (taken.frames, self.is_closed())
    }

    fn note_backlog(&self, output: &Output) -> usize {
        let bytes = output.len();
        self.backlog.store(bytes, Ordering::Relaxed);
        bytes
    }

    /// What it has still to write that is [unasked](crate::unasked).
    pub(crate) fn unasked_backlog(&self) -> usize {
        lock(&self.out).unasked_bytes() + self.unasked_at_writer.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub fn backlog(&self) -> usize {
        self.backlog.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // Whoever still knows the link must hold neither the connection nor what was to go through it.
        *lock(&self.out) = Output::default();
        self.changed.notify_one();
        self.ended.notify_one();
    }

    /// Returns when it is closed. For its writer, which may be stuck in a write.
    pub(crate) async fn end(&self) {
        self.ended.notified().await;
    }
}

/// The current link of each proxy worker to one instance; the latest Hello wins.
#[derive(Default)]
pub struct LinkTable {
    /// What the workers have registered on these links.
    pub subscribers: Subscribers,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) links: Mutex<BTreeMap<WorkerId, Arc<Link>>>,
    pub(crate) version: AtomicU64,
    ids: AtomicU64,
    /// The links of all the node's tables.
    on_node: Arc<AtomicUsize>,
    /// Changed only while `links` is held.
    is_shut: AtomicBool,
}

impl LinkTable {
    pub(crate) fn counted_in(on_node: Arc<AtomicUsize>) -> Self {
        Self { on_node, ..Self::default() }
    }

    /// Makes the new link of a worker and closes its former one.
    pub fn open(&self, worker: WorkerId) -> Arc<Link> {
        let id = self.ids.fetch_add(1, Ordering::Relaxed) + 1;
        let link = Link::new(id, worker, Arc::clone(&self.ledger));
        let mut links = lock(&self.links);
        if self.is_shut.load(Ordering::Relaxed) {
            link.close();
        }
        let former = links.insert(worker, Arc::clone(&link));
        drop(links);
        self.version.fetch_add(1, Ordering::Release);
        self.subscribers.open(worker, link.id);
        match former {
            Some(former) => former.close(),
            None => _ = self.on_node.fetch_add(1, Ordering::Relaxed),
        }
        link
    }

    /// While it is shut, all its links are closed, so no client hears of anything.
    pub(crate) fn set_shut(&self, is_shut: bool) {
        let links = lock(&self.links);
        self.is_shut.store(is_shut, Ordering::Relaxed);
        links.values().filter(|_| is_shut).for_each(|link| link.close());
    }

    /// Forgets a link, unless its worker has a newer one.
    pub fn remove(&self, link: &Link) {
        link.close();
        self.subscribers.close(link.worker, link.id);
        let mut links = lock(&self.links);
        if links.get(&link.worker).is_some_and(|current| current.id == link.id) {
            links.remove(&link.worker);
            self.on_node.fetch_sub(1, Ordering::Relaxed);
        }
        drop(links);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// With those of the node's other instances.
    pub(crate) fn count_on_node(&self) -> usize {
        self.on_node.load(Ordering::Relaxed)
    }

    /// Without those that a relay keeps open while it passes nothing on.
    pub(crate) fn count_heard(&self, now: Duration) -> usize {
        lock(&self.links).values().filter(|link| link.is_heard(now)).count()
    }

    /// For telling one link of a state whose changes are broadcast.
    pub fn between_broadcasts(&self, tell: impl FnOnce()) {
        let _held = lock(&self.links);
        tell();
    }

    pub fn broadcast(&self, response: &Response) {
        for link in lock(&self.links).values() {
            link.push_response(response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the buffer that is left.
    fn push(link: &Link, frames: Vec<u8>) -> Vec<u8> {
        let mut parcel = Parcel::of(frames);
        link.push(&mut parcel, KEPT_BYTES_MAX);
        parcel.frames
    }

    #[test]
    fn messages_do_not_wait_in_a_node_that_is_short_of_memory() {
        let is_too_long = |unasked_bytes, max| {
            let mut last = Parcel::of(vec![0; 9 << 20]);
            last.unasked
                .add(&Arc::default(), crate::unasked::Unasked { to_send: unasked_bytes, held: 0 });
            Output { last, ..Output::default() }.is_too_long(max)
        };
        assert!(is_too_long(9 << 20, 8 << 20));
        assert!(!is_too_long(9 << 20, u64::MAX) && !is_too_long(1 << 20, 8 << 20));
    }

    #[test]
    fn a_long_answer_behind_others_is_not_copied_and_keeps_its_place() {
        let link = LinkTable::default().open(WorkerId(1));
        push(&link, vec![1; 10]);
        let long = vec![2; 8 << 20];
        let start = long.as_ptr();
        let long = push(&link, long);
        assert_eq!((long.capacity(), lock(&link.out).last.frames.as_ptr()), (0, start));
        push(&link, vec![3]);
        assert_eq!(link.backlog(), (8 << 20) + 11);
        assert!(link.try_take().0.is_sorted());
    }

    #[test]
    fn answers_wait_apart_and_are_counted_but_messages_gather() {
        let parcels = |unasked_bytes| {
            let link = LinkTable::default().open(WorkerId(1));
            for byte in 0..5 {
                let mut parcel = Parcel::of(vec![byte; 100_000]);
                let unasked = crate::unasked::Unasked { to_send: unasked_bytes, held: 0 };
                parcel.unasked.add(&link.ledger, unasked);
                link.push(&mut parcel, KEPT_BYTES_MAX);
            }
            assert_eq!((link.backlog(), link.unasked_backlog()), (500_000, 5 * unasked_bytes));
            let count = lock(&link.out).earlier.len() + 1;
            assert!(link.try_take().0.is_sorted() && link.backlog() == 0);
            count
        };
        assert_eq!([0, 100_000].map(parcels), [5, 1]);
    }

    #[test]
    fn an_answer_that_was_given_up_leaves_no_large_buffer() {
        let link = LinkTable::default().open(WorkerId(1));
        assert_eq!(push(&link, Vec::with_capacity(8 << 20)).capacity(), 0);
    }

    #[tokio::test]
    async fn frames_leave_at_once_but_never_before_those_that_wait() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut proxy = tokio::net::TcpStream::connect(addr).await.unwrap();
        let tcp = listener.accept().await.unwrap().0;
        tcp.writable().await.unwrap();
        let (_read, write) = holdfast_platform::mtls::Stream::from(tcp).into_split();
        let write = Arc::new(write);
        let link = LinkTable::default().open(WorkerId(1));
        push(&link, b"a".to_vec());
        assert_eq!(
            link.take(Vec::new(), &write).await.unwrap().frames,
            b"a",
            "nobody had the connection"
        );
        let own = Arc::clone(&link);
        let writer = tokio::spawn(async move { own.take(Vec::new(), &write).await });
        while lock(&link.out).idle.is_none() {
            tokio::task::yield_now().await;
        }
        push(&link, b"bc".to_vec());
        let mut got = [0; 2];
        tokio::io::AsyncReadExt::read_exact(&mut proxy, &mut got).await.unwrap();
        assert_eq!((&got, link.backlog()), (b"bc", 0));
        link.push_for_writer(&Response::Registered { number: 1 });
        push(&link, b"d".to_vec());
        let waited = writer.await.unwrap().unwrap().frames;
        assert!(waited.len() > 1 && waited.ends_with(b"d"), "{waited:?}");
        link.close();
        assert!(lock(&link.out).idle.is_none());
    }

    #[tokio::test]
    async fn a_closed_link_keeps_nothing_and_ends_its_writer() {
        let link = LinkTable::default().open(WorkerId(1));
        push(&link, vec![0; 10]);
        link.close();
        push(&link, vec![0; 10]);
        assert_eq!(link.try_take(), (Vec::new(), true));
        link.end().await;
    }

    #[test]
    fn a_link_counts_only_while_it_is_heard() {
        let (table, at) = (LinkTable::default(), Duration::from_secs);
        let link = table.open(WorkerId(1));
        assert_eq!(table.count_heard(at(10)), 0, "a relay may pass on one way only");
        link.hear(at(10));
        assert_eq!([11, 13].map(|second| table.count_heard(at(second))), [1, 0]);
    }

    #[test]
    fn a_removed_link_does_not_take_its_successor_along() {
        let table = LinkTable::default();
        let old = table.open(WorkerId(1));
        let new = table.open(WorkerId(1));
        table.remove(&old);
        assert_eq!(table.count_on_node(), 1);
        table.remove(&new);
        assert_eq!(table.count_on_node(), 0);
    }
}
