//! Answers on their way to the proxies: one output buffer per link.
//!
//! An executor collects the answers of a batch in a [`Replies`], then hands each link its part, which it
//! writes to the connection itself if nothing else waits there: that is cheaper than to wake the link's
//! writer. What the connection does not take at once gathers for the writer.

use crate::allocator::surges::{Sending, is_exhausted};
use crate::allocator::{discard, waiting_bytes_max};
use crate::incoming_messages::IncomingMessages;
use crate::lock::lock;
use crate::subscribers::Subscribers;
use holdfast_engine::Outcomes;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::mtls::WriteHalf;
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::frame::{ANSWER_PREFIX_LEN, AnswerStatus, FRAME_LEN_MAX, Response, put_moment};
use holdfast_proto::ids::{NodeId, Term, WorkerId};
use holdfast_proto::topology::Founding;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// A link whose proxy reads so slowly that this much gathers is closed: the proxy connects again
/// and repeats what it still wants. Four times the largest value.
const BACKLOG_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// More than this is left to the writer: to copy it takes longer than to wake that.
const AT_ONCE_BYTES_MAX: usize = 64 * 1024;

/// Long replies are copied in such steps.
const MOVED_BYTES: usize = 1 << 20;

/// Workers ping four times a second.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// Short enough for a machine that has died to be given up nearly as soon as if nobody had been patient with it.
const ALIVE_WITHIN: Duration = Duration::from_secs(1);

/// Whole frames that are written together.
#[derive(Default)]
pub(crate) struct Parcel {
    pub(crate) frames: Vec<u8>,
    /// Of those: see [`Replies::count_unasked`].
    pub(crate) unasked_bytes: usize,
    sending: Sending,
}

/// What waits to be written.
#[derive(Default)]
struct Output {
    /// A long answer is not copied to the end of others.
    earlier: VecDeque<Parcel>,
    last: Parcel,
    /// Of the one that the writer has.
    taken_unasked_bytes: usize,
    /// The connection, while nothing waits and the writer sleeps.
    idle: Option<Arc<WriteHalf>>,
}

impl Output {
    fn sum(&self, bytes_of: impl Fn(&Parcel) -> usize) -> usize {
        self.earlier.iter().chain([&self.last]).map(bytes_of).sum()
    }

    fn len(&self) -> usize {
        self.sum(|parcel| parcel.frames.len())
    }

    fn is_too_long(&self, unasked_bytes_max: u64) -> bool {
        self.len() > BACKLOG_BYTES_MAX
            || (self.sum(|parcel| parcel.unasked_bytes) as u64 > unasked_bytes_max
                && !bugs::active(Bug::MessagesFillNode))
    }

    /// Writes as much of `frames` as the connection takes at once, and takes that off.
    fn write_at_once(&mut self, frames: &mut Vec<u8>) {
        let Some(stream) = self.idle.take() else { return };
        if frames.len() > AT_ONCE_BYTES_MAX {
            return;
        }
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
pub(crate) struct Link {
    id: u64,
    worker: WorkerId,
    out: Mutex<Output>,
    /// Bytes in `out`, to be read without the lock.
    backlog: AtomicUsize,
    /// Of those, and of what the writer has: see [`Replies::count_unasked`].
    unasked_backlog: AtomicUsize,
    /// The same of what all executors have [`Gathered`] for it, in steps.
    unasked_coming: AtomicUsize,
    /// Until when it counts as heard, ms of the monotonic clock.
    heard_until_ms: AtomicU64,
    has_pinged: AtomicBool,
    closed: AtomicBool,
    wants_moments: AtomicBool,
    wants_slow: AtomicBool,
    wants_origins: AtomicBool,
    changed: Notify,
    ended: Notify,
}

/// A buffer that is used again does not keep what one long answer has taken.
pub(crate) const KEPT_BYTES_MAX: usize = 4 << 20;
/// So much it keeps however many there are.
const KEPT_BYTES_MIN: usize = 32 << 10;

/// Empties a buffer that is used again, and has this share of the memory.
pub(crate) fn empty(buffer: &mut Vec<u8>, share_bytes: usize) {
    if buffer.capacity() > share_bytes.clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX) {
        *buffer = Vec::new();
    }
    buffer.clear();
}

impl Link {
    fn new(id: u64, worker: WorkerId) -> Arc<Self> {
        Arc::new(Self {
            id,
            worker,
            out: Mutex::default(),
            backlog: AtomicUsize::new(0),
            unasked_backlog: AtomicUsize::new(0),
            unasked_coming: AtomicUsize::new(0),
            heard_until_ms: AtomicU64::new(0),
            has_pinged: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            wants_moments: AtomicBool::new(false),
            wants_slow: AtomicBool::new(false),
            wants_origins: AtomicBool::new(false),
            changed: Notify::new(),
            ended: Notify::new(),
        })
    }

    /// Has whole frames leave behind those that wait; `frames` is left empty.
    pub(crate) fn push(&self, frames: &mut Vec<u8>) {
        self.push_counted(frames, 0, KEPT_BYTES_MAX);
    }

    fn push_counted(&self, frames: &mut Vec<u8>, unasked_bytes: usize, share_bytes: usize) {
        if !frames.is_empty() {
            let mut out = lock(&self.out);
            out.write_at_once(frames);
            if !frames.is_empty() {
                self.push_to(out, frames, unasked_bytes);
            }
        }
        // Few frames, or none, may be what is left of an answer that was too long.
        empty(frames, share_bytes);
    }

    /// The same, but it is the writer that writes them, which has a turn after its thread's present one.
    pub(crate) fn push_for_writer(&self, response: &Response) {
        let mut frame = bytes::BytesMut::new();
        response.encode(&mut frame);
        let mut out = lock(&self.out);
        out.idle = None;
        self.push_to(out, &mut frame.to_vec(), 0);
    }

    fn push_to(&self, mut output: MutexGuard<'_, Output>, frames: &mut Vec<u8>, unasked: usize) {
        if self.closed.load(Ordering::Acquire) {
            return;
        }
        let Output { earlier, last, .. } = &mut *output;
        let was_empty = last.frames.is_empty();
        // What is in the log is executed, however slow the link is. Its worker sends it again, and gets what was kept.
        let is_stuck = frames.len().min(self.backlog()) > KEPT_BYTES_MAX && is_exhausted();
        if !was_empty && frames.len() > KEPT_BYTES_MAX {
            earlier.push_back(std::mem::take(last));
        }
        if last.frames.is_empty() {
            std::mem::swap(&mut last.frames, frames);
        } else {
            last.frames.extend_from_slice(frames);
        }
        last.unasked_bytes += unasked;
        last.sending.grow_to(last.frames.len());
        let backlog = self.note_backlog(&output);
        let is_too_long = is_stuck || output.is_too_long(waiting_bytes_max());
        drop(output);
        if is_too_long {
            tracing::warn!(worker = %self.worker, backlog, "too much waits for a link: it is closed");
            self.close();
        } else if was_empty {
            self.changed.notify_one();
        }
    }

    /// Its worker is told [`Response::Moment`]s from now on.
    pub(crate) fn want_moments(&self) {
        self.wants_moments.store(true, Ordering::Relaxed);
    }

    /// Its worker understands [`Response::Slow`].
    pub(crate) fn want_slow(&self) {
        self.wants_slow.store(true, Ordering::Relaxed);
    }

    /// Its worker understands [`Response::Origin`].
    pub(crate) fn want_origins(&self) {
        self.wants_origins.store(true, Ordering::Relaxed);
    }

    /// Something has come behind the hello, so the worker has had the answer to that.
    pub(crate) fn hear(&self, now: Duration) {
        self.heard_until_ms.store((now + HEARD_WITHIN).as_millis() as u64, Ordering::Relaxed);
    }

    /// Its worker pings, and will go on doing so.
    pub(crate) fn note_ping(&self) {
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

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn push_response(&self, response: &Response) {
        let mut frame = bytes::BytesMut::new();
        response.encode(&mut frame);
        self.push(&mut frame.to_vec());
    }

    /// What has gathered, in exchange for an empty buffer; waits for something,
    /// and lends the connection meanwhile. `None`: closed.
    pub(crate) async fn take(&self, mut spare: Vec<u8>, stream: &Arc<WriteHalf>) -> Option<Parcel> {
        debug_assert!(spare.is_empty(), "a spare buffer is empty");
        loop {
            {
                let mut out = lock(&self.out);
                out.idle = None;
                if self.closed.load(Ordering::Acquire) {
                    return None;
                }
                let taken = out.earlier.pop_front().or_else(|| {
                    let has_any = !out.last.frames.is_empty();
                    has_any.then(|| {
                        let next =
                            Parcel { frames: std::mem::take(&mut spare), ..Parcel::default() };
                        std::mem::replace(&mut out.last, next)
                    })
                });
                out.taken_unasked_bytes = taken.as_ref().map_or(0, |parcel| parcel.unasked_bytes);
                self.note_backlog(&out);
                if taken.is_some() {
                    return taken;
                }
                out.idle = Some(Arc::clone(stream));
            }
            self.changed.notified().await;
        }
    }

    /// [`Link::take`] without waiting: what has gathered, and whether the link is closed.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn try_take(&self) -> (Vec<u8>, bool) {
        let mut out = lock(&self.out);
        let mut taken = std::mem::take(&mut out.last).frames;
        taken.splice(..0, out.earlier.drain(..).flat_map(|parcel| parcel.frames));
        self.note_backlog(&out);
        (taken, self.closed.load(Ordering::Acquire))
    }

    fn note_backlog(&self, output: &Output) -> usize {
        let (bytes, unasked_bytes) = (output.len(), output.sum(|parcel| parcel.unasked_bytes));
        self.backlog.store(bytes, Ordering::Relaxed);
        self.unasked_backlog.store(unasked_bytes + output.taken_unasked_bytes, Ordering::Relaxed);
        bytes
    }

    pub(crate) fn backlog(&self) -> usize {
        self.backlog.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // Whoever still knows the link must hold neither the connection nor what was to go through it.
        *lock(&self.out) = Output::default();
        self.unasked_backlog.store(0, Ordering::Relaxed);
        self.changed.notify_one();
        self.ended.notify_one();
    }

    /// Returns when it is closed. For its writer, which may be stuck in a write.
    pub(crate) async fn end(&self) {
        self.ended.notified().await;
    }
}

/// The current link of each proxy worker; the latest Hello wins.
#[derive(Default)]
pub(crate) struct LinkTable {
    /// What the workers have registered on these links.
    pub(crate) subscribers: Subscribers,
    pub(crate) incoming_messages: IncomingMessages,
    links: Mutex<BTreeMap<WorkerId, Arc<Link>>>,
    version: AtomicU64,
    ids: AtomicU64,
    /// Version of the cluster's metadata that this node acts by.
    follows: AtomicU64,
    /// Their [`Founding`].
    founding: AtomicU64,
}

impl LinkTable {
    /// Makes the new link of a worker and closes its former one.
    pub(crate) fn open(&self, worker: WorkerId) -> Arc<Link> {
        let link = Link::new(self.ids.fetch_add(1, Ordering::Relaxed) + 1, worker);
        let former = lock(&self.links).insert(worker, Arc::clone(&link));
        self.version.fetch_add(1, Ordering::Release);
        self.subscribers.open(worker, link.id);
        if let Some(former) = former {
            former.close();
        }
        link
    }

    /// Forgets a link, unless its worker has a newer one.
    pub(crate) fn remove(&self, link: &Link) {
        link.close();
        self.subscribers.close(link.worker, link.id);
        let mut links = lock(&self.links);
        if links.get(&link.worker).is_some_and(|current| current.id == link.id) {
            links.remove(&link.worker);
        }
        drop(links);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// The executors have been given the settings of this version of the metadata.
    pub(crate) fn follow(&self, version: u64) {
        // Ahead of the broadcast: a link that opens meanwhile hears of it in one way or the other.
        if self.follows.fetch_max(version, Ordering::SeqCst) < version {
            self.broadcast(&Response::Follows { version });
        }
    }

    /// Before any replica is opened.
    pub(crate) fn set_founding(&self, founding: Founding) {
        self.founding.store(founding.0, Ordering::SeqCst);
    }

    pub(crate) fn founding(&self) -> Founding {
        Founding(self.founding.load(Ordering::SeqCst))
    }

    pub(crate) fn followed_version(&self) -> u64 {
        self.follows.load(Ordering::SeqCst)
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.links).len()
    }

    /// Without those that a relay keeps open while it passes nothing on.
    pub(crate) fn count_heard(&self, now: Duration) -> usize {
        lock(&self.links).values().filter(|link| link.is_heard(now)).count()
    }

    /// For telling one link of a state whose changes are broadcast.
    pub(crate) fn between_broadcasts(&self, tell: impl FnOnce()) {
        let _held = lock(&self.links);
        tell();
    }

    pub(crate) fn broadcast(&self, response: &Response) {
        for link in lock(&self.links).values() {
            link.push_response(response);
        }
    }
}

/// Answers gathered by one thread, per link.
#[derive(Default)]
pub(crate) struct Replies {
    version: u64,
    /// The workers' links as of `version`, and the frames for each. A node has one link per proxy
    /// worker, a few dozen at most, and neighbours in a batch mostly share a worker: a scan from
    /// the last hit is quicker than a map.
    outputs: Vec<Gathered>,
    last: usize,
    /// Of the state that answers come from, ms since the Unix epoch.
    pub(crate) moment_ms: u64,
    /// What its buffers may keep together, if it is one of many.
    pub(crate) share_bytes: Option<usize>,
    /// See [`Self::unasked_bytes`].
    unasked_estimate: usize,
}

struct Gathered {
    link: Arc<Link>,
    frames: Vec<u8>,
    unasked_bytes: usize,
    /// So many of those are in [`Link::unasked_coming`].
    announced_bytes: usize,
    /// The last one that the link was told.
    moment_ms: u64,
}

impl Gathered {
    /// Other executors hear of it in such steps.
    const STEP_BYTES: usize = 16 << 10;

    #[inline]
    fn announce(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.announced_bytes, bytes));
        if more != 0 {
            self.link.unasked_coming.fetch_add(more, Ordering::Relaxed);
        }
    }
}

impl Drop for Gathered {
    fn drop(&mut self) {
        self.announce(0);
    }
}

impl Replies {
    /// Looks whether links came or went. Called once per batch.
    pub(crate) fn refresh(&mut self, table: &LinkTable) {
        let version = table.version.load(Ordering::Acquire);
        if version == self.version && !self.outputs.is_empty() {
            return;
        }
        self.flush();
        self.version = version;
        let begin = |link| Gathered {
            link,
            frames: Vec::new(),
            unasked_bytes: 0,
            announced_bytes: 0,
            moment_ms: 0,
        };
        self.outputs = lock(&table.links).values().cloned().map(begin).collect();
        self.last = 0;
    }

    /// Appends an answer for a worker; dropped when it has no link here.
    pub(crate) fn answer(&mut self, to: WorkerId, tag: u64, status: AnswerStatus, payload: &[u8]) {
        if let Some(out) = self.output(to) {
            push_answer(out, tag, status, payload);
        }
    }

    /// Appends the answers of an entry, whose payloads are of no use afterwards. Long ones are not held twice: their pages go
    /// as they are copied.
    pub(crate) fn answer_all(&mut self, outcomes: &mut Outcomes) {
        let Outcomes { completions, buf, .. } = outcomes;
        let payloads = completions.iter().map(|it| &it.range).filter(|range| !range.is_empty());
        let moves = buf.len() > KEPT_BYTES_MAX
            && payloads.is_sorted_by(|one, next| one.end <= next.start)
            && !bugs::active(Bug::LongRepliesHeldTwice);
        if !moves {
            for it in completions {
                self.answer(it.worker, it.tag, it.status, &buf[it.range.clone()]);
            }
            return;
        }
        let mut discarded = 0;
        for it in completions {
            let Some(out) = self.output(it.worker) else { continue };
            out.reserve(ANSWER_PREFIX_LEN + it.range.len());
            push_prefix(out, it.tag, it.status, it.range.len());
            for start in it.range.clone().step_by(MOVED_BYTES) {
                let end = it.range.end.min(start + MOVED_BYTES);
                out.extend_from_slice(&buf[start..end]);
                if end >= discarded + MOVED_BYTES {
                    discard(&mut buf[discarded..end]);
                    discarded = end;
                }
            }
        }
    }

    pub(crate) fn not_primary(&mut self, to: WorkerId, tag: u64, term: Term, leader: NodeId) {
        self.answer(to, tag, AnswerStatus::NotPrimary, &not_primary_payload(term, leader));
    }

    /// Hands everything to the links.
    pub(crate) fn flush(&mut self) {
        let share_bytes =
            self.share_bytes.map_or(KEPT_BYTES_MAX, |bytes| bytes / self.outputs.len().max(1));
        for out in &mut self.outputs {
            let unasked_bytes = std::mem::take(&mut out.unasked_bytes);
            out.announce(0);
            out.link.push_counted(&mut out.frames, unasked_bytes, share_bytes);
        }
    }

    /// What the next [`Self::flush`] hands on.
    pub(crate) fn gathered_bytes(&self) -> usize {
        self.outputs.iter().map(|out| out.frames.len()).sum()
    }

    /// The workers with a link.
    pub(crate) fn workers(&self) -> Vec<WorkerId> {
        self.outputs.iter().map(|out| out.link.worker).collect()
    }

    /// The frames under way to a worker, to be extended with [`begin_answer`]; `None` without a link.
    pub(crate) fn output(&mut self, worker: WorkerId) -> Option<&mut Vec<u8>> {
        let moment_ms = self.moment_ms;
        let out = self.gathered(worker)?;
        if out.moment_ms != moment_ms && out.link.wants_moments.load(Ordering::Relaxed) {
            out.moment_ms = moment_ms;
            put_moment(moment_ms, &mut out.frames);
        }
        Some(&mut out.frames)
    }

    /// So much of a worker's output is held back by nothing when its link is slow, and is not sent again when that is made anew:
    /// messages of scripts and of other workers, invalidations, and what monitors see of scripts in the log.
    pub(crate) fn count_unasked(&mut self, worker: WorkerId, bytes: usize) {
        if let Some(out) = self.gathered(worker) {
            out.unasked_bytes += bytes;
            if out.unasked_bytes >= out.announced_bytes + Gathered::STEP_BYTES {
                out.announce(out.unasked_bytes);
            }
            self.unasked_estimate += bytes;
        }
    }

    /// How much of that is gathered by any executor or waits in links, for all workers. They are looked at only after each MiB,
    /// with what is `coming`.
    #[inline]
    pub(crate) fn unasked_bytes(&mut self, coming: usize) -> usize {
        if self.unasked_estimate + coming >= 1 << 20 {
            let of = |out: &Gathered| {
                out.link.unasked_coming.load(Ordering::Relaxed)
                    + out.link.unasked_backlog.load(Ordering::Relaxed)
            };
            self.unasked_estimate = self.outputs.iter().map(of).sum();
        }
        self.unasked_estimate
    }

    /// Closes the link in which most of that waits, if it is over `bytes_min`: its slowness is not to cost the others their messages.
    pub(crate) fn close_slowest(&self, bytes_min: usize) -> bool {
        let bytes = |link: &&Link| link.unasked_backlog.load(Ordering::Relaxed);
        let slowest = self.outputs.iter().map(|out| &*out.link).max_by_key(bytes);
        let Some(link) = slowest.filter(|link| bytes(link) > bytes_min) else { return false };
        tracing::warn!(worker = %link.worker, "too many messages wait for a link: it is closed");
        link.close();
        true
    }

    /// See [`Link::want_slow`].
    pub(crate) fn wants_slow(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.link.wants_slow.load(Ordering::Relaxed))
    }

    /// See [`Link::want_origins`].
    pub(crate) fn wants_origins(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.link.wants_origins.load(Ordering::Relaxed))
    }

    /// Bytes that wait to be written to a worker.
    pub(crate) fn backlog(&mut self, worker: WorkerId) -> usize {
        self.gathered(worker).map_or(0, |out| out.frames.len() + out.link.backlog())
    }

    fn gathered(&mut self, worker: WorkerId) -> Option<&mut Gathered> {
        if self.outputs.get(self.last).is_none_or(|out| out.link.worker != worker) {
            self.last = self.outputs.iter().position(|out| out.link.worker == worker)?;
        }
        Some(&mut self.outputs[self.last])
    }
}

fn push_answer(out: &mut Vec<u8>, tag: u64, status: AnswerStatus, payload: &[u8]) {
    push_prefix(out, tag, status, payload.len());
    out.extend_from_slice(payload);
}

#[inline]
fn push_prefix(out: &mut Vec<u8>, tag: u64, status: AnswerStatus, payload_len: usize) {
    let mut prefix = [0; ANSWER_PREFIX_LEN];
    prefix[..4].copy_from_slice(&((ANSWER_PREFIX_LEN - 4 + payload_len) as u32).to_le_bytes());
    prefix[4] = ANSWER_KIND;
    prefix[5..13].copy_from_slice(&tag.to_le_bytes());
    prefix[13] = status as u8;
    out.extend_from_slice(&prefix);
}

/// Begins an answer whose payload the caller appends; returns where it begins.
pub(crate) fn begin_answer(out: &mut Vec<u8>, tag: u64) -> usize {
    let start = out.len();
    push_answer(out, tag, AnswerStatus::Reply, &[]);
    start
}

/// In place of a reply that no frame holds.
pub(crate) const TOO_LONG: &[u8] = b"-ERR the reply is too long\r\n";

pub(crate) fn finish_answer(out: &mut Vec<u8>, start: usize, mut status: AnswerStatus) {
    if out.len() - start - 4 > FRAME_LEN_MAX {
        // It would break the link, and be asked for again.
        out.truncate(start + ANSWER_PREFIX_LEN);
        out.extend_from_slice(TOO_LONG);
        status = AnswerStatus::Reply;
    }
    let len = out.len() - start - 4;
    out[start..start + 4].copy_from_slice(&(len as u32).to_le_bytes());
    out[start + ANSWER_PREFIX_LEN - 1] = status as u8;
}

pub(crate) fn abandon_answer(out: &mut Vec<u8>, start: usize) {
    out.truncate(start);
}

/// The kind byte of an answer frame; a test compares with the codec's.
const ANSWER_KIND: u8 = 67;

pub(crate) fn not_primary_payload(term: Term, leader: NodeId) -> [u8; 16] {
    let mut payload = [0; 16];
    payload[..8].copy_from_slice(&term.0.to_le_bytes());
    payload[8..].copy_from_slice(&leader.0.to_le_bytes());
    payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Bytes, BytesMut};

    fn drain(link: &Link) -> Vec<Response> {
        let mut bytes = BytesMut::from(&link.try_take().0[..]);
        std::iter::from_fn(|| Response::decode(&mut bytes).unwrap()).collect()
    }

    #[test]
    fn messages_do_not_wait_in_a_node_that_is_short_of_memory() {
        let is_too_long = |unasked_bytes, max| {
            let last = Parcel { frames: vec![0; 9 << 20], unasked_bytes, ..Parcel::default() };
            Output { last, ..Output::default() }.is_too_long(max)
        };
        assert!(is_too_long(9 << 20, 8 << 20));
        assert!(!is_too_long(9 << 20, u64::MAX) && !is_too_long(1 << 20, 8 << 20));
    }

    #[test]
    fn a_long_answer_behind_others_is_not_copied_and_keeps_its_place() {
        let link = LinkTable::default().open(WorkerId(1));
        link.push(&mut vec![1; 10]);
        let mut long = vec![2; 8 << 20];
        let start = long.as_ptr();
        link.push(&mut long);
        assert_eq!((long.capacity(), lock(&link.out).last.frames.as_ptr()), (0, start));
        link.push(&mut vec![3]);
        assert_eq!(link.backlog(), (8 << 20) + 11);
        assert!(link.try_take().0.is_sorted());
    }

    #[test]
    fn long_replies_are_moved_to_their_links() {
        let (table, mut replies) = (LinkTable::default(), Replies::default());
        let links = [1, 2].map(|worker| table.open(WorkerId(worker)));
        replies.refresh(&table);
        let (mut outcomes, mut expected) = (Outcomes::new(), [Vec::new(), Vec::new(), Vec::new()]);
        let lengths = [5, 3_000_001, 0, 4097, 2_500_000, 1, 70_000, 3_333_333];
        for (number, len) in lengths.into_iter().enumerate() {
            let (tag, status, start) = (number as u64, AnswerStatus::Reply, outcomes.buf.len());
            outcomes.buf.extend((0..len).map(|at| (1 + (at + number) % 251) as u8));
            push_answer(&mut expected[number % 3], tag, status, &outcomes.buf[start..]);
            let (worker, range) = (WorkerId(1 + tag % 3), start..start + len);
            outcomes.completions.push(holdfast_engine::Completion { worker, tag, status, range });
        }
        replies.answer_all(&mut outcomes);
        replies.flush();
        assert!(links.iter().zip(expected).all(|(link, frames)| link.try_take().0 == frames));
        let held = outcomes.buf.iter().filter(|byte| **byte != 0).count();
        assert!(held < 2 * MOVED_BYTES, "{held}");
    }

    #[test]
    fn messages_of_all_workers_are_counted_until_they_are_written() {
        let (table, mut replies) = (LinkTable::default(), Replies::default());
        let links = [1, 2, 3].map(|worker| table.open(WorkerId(worker)));
        replies.refresh(&table);
        for link in &links {
            replies.output(link.worker).unwrap().resize(3 << 20, 0);
            replies.count_unasked(link.worker, 2 << 20);
        }
        let mut other = Replies::default();
        other.refresh(&table);
        other.count_unasked(WorkerId(1), 1 << 20);
        assert_eq!([replies.unasked_bytes(0), other.unasked_bytes(0)], [7 << 20; 2]);
        drop(other);
        replies.flush();
        assert_eq!(replies.unasked_bytes(0), 6 << 20);
        links[0].try_take();
        assert!(!replies.close_slowest(2 << 20) && replies.close_slowest(1 << 20));
        assert!(!links[0].try_take().1);
        assert_eq!(replies.unasked_bytes(0), 2 << 20);
    }

    #[test]
    fn an_answer_that_was_given_up_leaves_no_large_buffer() {
        let mut given_up = Vec::with_capacity(8 << 20);
        LinkTable::default().open(WorkerId(1)).push(&mut given_up);
        assert_eq!(given_up.capacity(), 0);
    }

    #[test]
    fn answers_go_to_the_latest_link_of_their_worker() {
        let table = LinkTable::default();
        let old = table.open(WorkerId(1));
        let other = table.open(WorkerId(2));
        let new = table.open(WorkerId(1));
        let mut replies = Replies::default();
        replies.refresh(&table);
        replies.answer(WorkerId(1), 5, AnswerStatus::Reply, b"+OK\r\n");
        replies.answer(WorkerId(3), 6, AnswerStatus::Reply, b"nobody");
        let out = replies.output(WorkerId(2)).unwrap();
        let start = begin_answer(out, 7);
        out.extend_from_slice(b"abc");
        finish_answer(out, start, AnswerStatus::WatchVersions);
        let start = begin_answer(out, 9);
        out.extend_from_slice(b"never mind");
        abandon_answer(out, start);
        replies.not_primary(WorkerId(2), 8, Term(3), NodeId(9));
        replies.flush();
        assert!(drain(&old).is_empty());
        let payload = Bytes::from_static(b"+OK\r\n");
        let want = Response::Answer { tag: 5, status: AnswerStatus::Reply, payload };
        assert_eq!(drain(&new), [want]);
        let got = drain(&other);
        let payload = Bytes::from_static(b"abc");
        let want = Response::Answer { tag: 7, status: AnswerStatus::WatchVersions, payload };
        assert_eq!(got[0], want);
        let Response::Answer { status: AnswerStatus::NotPrimary, payload, .. } = &got[1] else {
            panic!("{got:?}")
        };
        assert_eq!((payload[0], payload[8], payload.len()), (3, 9, 16));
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
        let link = Arc::new(Link::new(1, WorkerId(1)));
        link.push(&mut b"a".to_vec());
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
        link.push(&mut b"bc".to_vec());
        let mut got = [0; 2];
        tokio::io::AsyncReadExt::read_exact(&mut proxy, &mut got).await.unwrap();
        assert_eq!((&got, link.backlog()), (b"bc", 0));
        link.push_for_writer(&Response::Registered { number: 1 });
        link.push(&mut b"d".to_vec());
        let waited = writer.await.unwrap().unwrap().frames;
        assert!(waited.len() > 1 && waited.ends_with(b"d"), "{waited:?}");
        link.close();
        assert!(lock(&link.out).idle.is_none());
    }

    #[tokio::test]
    async fn a_closed_link_keeps_nothing_and_ends_its_writer() {
        let link = LinkTable::default().open(WorkerId(1));
        link.push(&mut vec![0; 10]);
        link.close();
        link.push(&mut vec![0; 10]);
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
        assert_eq!(table.count(), 1);
        table.remove(&new);
        assert_eq!(table.count(), 0);
    }
}
