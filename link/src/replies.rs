//! What one thread gathers for the links, and the frames of answers.

use crate::commit_queue::{CommitQueue, Held, Ticket};
use crate::output::{AT_ONCE_BYTES_MAX, KEPT_BYTES_MAX, Link, LinkTable};
use crate::parcel::{Parcel, SharedMessage};
use crate::unasked::{Ledger, Unasked};
use holdfast_engine::Outcomes;
use holdfast_memory::discard;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{ANSWER_PREFIX_LEN, AnswerStatus, FRAME_LEN_MAX, put_moment};
use holdfast_proto::ids::{NodeId, Term, WorkerId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Long replies are copied in such steps.
const MOVED_BYTES: usize = 1 << 20;

/// Answers gathered by one thread, per link.
#[derive(Default)]
pub struct Replies {
    version: u64,
    /// The workers' links as of `version`, and the frames for each. An instance has one link per proxy
    /// worker, a few dozen at most, and neighbours in a batch mostly share a worker: a scan from
    /// the last hit is quicker than a map.
    outputs: Vec<Gathered>,
    last: usize,
    /// Of the state that answers come from, ms since the Unix epoch.
    pub moment_ms: u64,
    /// What its buffers may keep together, if it is one of many.
    pub share_bytes: Option<usize>,
    ledger: Arc<Ledger>,
    /// Where an executor's held output goes.
    commit_queue: Arc<CommitQueue>,
    /// The commit that [`Gathered::held`] waits for.
    ticket: Option<Ticket>,
    /// What is appended now is held.
    is_holding: bool,
}

struct Gathered {
    link: Arc<Link>,
    parcel: Parcel,
    /// The last one that the link was told.
    moment_ms: u64,
    held: Parcel,
    /// The last one in `held`, which may never be sent.
    held_moment_ms: u64,
    /// The tags of the reads that `held` answers.
    held_reads: Vec<u64>,
}

impl Gathered {
    fn new(link: Arc<Link>) -> Self {
        let (parcel, held) = Default::default();
        Self { link, parcel, moment_ms: 0, held, held_moment_ms: 0, held_reads: Vec::new() }
    }

    fn len(&self) -> usize {
        self.parcel.len() + self.held.len()
    }

    /// The parcel that is appended to, and the last moment that it has told.
    #[inline]
    fn open(&mut self, is_holding: bool) -> (&Link, &mut Parcel, &mut u64) {
        match is_holding {
            true => (&self.link, &mut self.held, &mut self.held_moment_ms),
            false => (&self.link, &mut self.parcel, &mut self.moment_ms),
        }
    }
}

impl Replies {
    /// For an executor.
    pub fn with_commit_queue(commit_queue: Arc<CommitQueue>) -> Self {
        Self { commit_queue, ..Self::default() }
    }

    /// What is appended from now on leaves only at the commit of this entry; without one, at the next flush.
    #[inline]
    pub fn hold(&mut self, ticket: Option<Ticket>) {
        if ticket.is_some() && ticket != self.ticket {
            self.flush();
            self.ticket = ticket;
        }
        self.is_holding = ticket.is_some();
    }

    /// See [`Self::hold`].
    #[inline]
    pub fn holding(&self) -> Option<Ticket> {
        self.ticket.filter(|_| self.is_holding)
    }

    /// The read with this tag has a held answer. If that is never sent, it is told to ask another primary.
    pub fn note_held_read(&mut self, worker: WorkerId, tag: u64) {
        if let Some(out) = self.gathered(worker) {
            out.held_reads.push(tag);
        }
    }

    /// Has a request sent again later.
    pub fn busy(&mut self, to: WorkerId, tag: u64) {
        self.answer(to, tag, AnswerStatus::Busy, &[]);
    }

    /// Looks whether links came or went. Called once per batch.
    pub fn refresh(&mut self, table: &LinkTable) {
        let version = table.version.load(Ordering::Acquire);
        if version == self.version && !self.outputs.is_empty() {
            return;
        }
        self.flush();
        self.version = version;
        self.ledger = Arc::clone(&table.ledger);
        self.outputs = lock(&table.links).values().cloned().map(Gathered::new).collect();
        self.last = 0;
    }

    /// Appends an answer for a worker; dropped when it has no link here.
    #[inline]
    pub fn answer(&mut self, to: WorkerId, tag: u64, status: AnswerStatus, payload: &[u8]) {
        if let Some(out) = self.output(to) {
            push_answer(out, tag, status, payload);
        }
    }

    /// Appends the answers of an entry, whose payloads are of no use afterwards. Long ones are not held twice: their pages go
    /// as they are copied.
    pub fn answer_all(&mut self, outcomes: &mut Outcomes) {
        let Outcomes { completions, buf, .. } = outcomes;
        let payloads = completions.iter().map(|it| &it.range).filter(|range| !range.is_empty());
        let moves =
            buf.len() > KEPT_BYTES_MAX && payloads.is_sorted_by(|one, next| one.end <= next.start);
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

    pub fn not_primary(&mut self, to: WorkerId, tag: u64, term: Term, leader: NodeId) {
        self.answer(to, tag, AnswerStatus::NotPrimary, &not_primary_payload(term, leader));
    }

    /// Hands everything to the links, or to the commit queue.
    pub fn flush(&mut self) {
        let share_bytes =
            self.share_bytes.map_or(KEPT_BYTES_MAX, |bytes| bytes / self.outputs.len().max(1));
        for out in &mut self.outputs {
            out.link.push(&mut out.parcel, share_bytes);
            if let Some(ticket) =
                self.ticket.filter(|_| !out.held.is_empty() || !out.held_reads.is_empty())
            {
                out.held.reserve(&self.ledger);
                let (link, parcel) = (Arc::clone(&out.link), std::mem::take(&mut out.held));
                // The next batch has about as many answers.
                out.held.frames.reserve(parcel.frames.len().min(share_bytes));
                out.held_moment_ms = 0;
                let reads = std::mem::take(&mut out.held_reads);
                self.commit_queue.hold(ticket, Held { link, parcel, reads });
            }
        }
    }

    /// Whether so much has gathered for a worker that its link had better begin with it.
    #[inline]
    pub fn has_much_for(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.parcel.frames.len() > AT_ONCE_BYTES_MAX)
    }

    /// The workers with a link.
    pub fn workers(&self) -> Vec<WorkerId> {
        self.outputs.iter().map(|out| out.link.worker).collect()
    }

    /// The frames under way to a worker, to be extended with [`begin_answer`]; `None` without a link.
    #[inline]
    pub fn output(&mut self, worker: WorkerId) -> Option<&mut Vec<u8>> {
        let (moment_ms, is_holding) = (self.moment_ms, self.is_holding);
        let (link, parcel, told_ms) = self.gathered(worker)?.open(is_holding);
        if *told_ms != moment_ms && link.wants_moments.load(Ordering::Relaxed) {
            *told_ms = moment_ms;
            put_moment(moment_ms, &mut parcel.frames);
        }
        Some(&mut parcel.frames)
    }

    /// So much of a worker's output is [`Unasked`].
    pub fn count_unasked(&mut self, worker: WorkerId, bytes: usize) {
        let is_holding = self.is_holding;
        if let Some((link, parcel, _)) = self.gathered(worker).map(|out| out.open(is_holding)) {
            parcel.unasked.add(&link.ledger, Unasked { to_send: bytes, held: bytes });
        }
    }

    /// For [`Self::send_shared`].
    pub(crate) fn share(&self, frame: Vec<u8>) -> SharedMessage {
        SharedMessage::new(&self.ledger, frame)
    }

    /// Appends a message to a worker's output without a copy.
    pub(crate) fn send_shared(&mut self, worker: WorkerId, message: &SharedMessage) {
        let is_holding = self.is_holding;
        if let Some((link, parcel, _)) = self.gathered(worker).map(|out| out.open(is_holding)) {
            parcel.share(&link.ledger, message);
        }
    }

    /// What is gathered by any executor of the instance or waits in links, for all workers.
    #[inline]
    pub fn unasked(&self) -> Unasked {
        self.ledger.sum()
    }

    /// Whether so many more bytes may be held for these receivers. Links that are far behind one of them are closed for that:
    /// their slowness is not to cost it its messages.
    #[inline]
    pub(crate) fn make_room(
        &mut self,
        bytes: usize,
        bytes_max: usize,
        receivers: impl Iterator<Item = WorkerId>,
    ) -> bool {
        let held = self.unasked().held;
        if held + bytes <= bytes_max || held < bytes_max / 2 {
            return true;
        }
        let backlog = |worker| Some(self.gathered(worker)?.link.unasked_backlog());
        let least = receivers.filter_map(backlog).min().unwrap_or(0);
        let mut is_coming = false;
        for Gathered { link, .. } in &self.outputs {
            if link.unasked_backlog() > least + bytes_max / 4 {
                close_for_messages(link);
            }
            // Its writer lets go in a moment.
            is_coming |= link.is_closed();
        }
        self.unasked().held + bytes <= if is_coming { bytes_max / 2 * 3 } else { bytes_max }
    }

    /// Closes the link that has most to write of what is unasked.
    pub(crate) fn close_slowest(&self) {
        let backlogs = self.outputs.iter().map(|out| (out.link.unasked_backlog(), &out.link));
        if let Some((1.., link)) = backlogs.max_by_key(|(bytes, _)| *bytes) {
            close_for_messages(link);
        }
    }

    /// The workers that can be given long replies which could also wait, while all links together may hold `bytes_max`. What the
    /// system has buffered for one that has stopped is lost with its link, so each has been heard since its last.
    /// `late_at`: the replies have waited long by this time. Other traffic must not keep them from a worker that keeps up.
    pub fn workers_with_room(&self, bytes_max: usize, late_at: Option<Duration>) -> Vec<WorkerId> {
        let bytes = |out: &Gathered| {
            out.len() + out.link.backlog() + out.link.at_writer.load(Ordering::Relaxed)
        };
        let all: usize = self.outputs.iter().map(bytes).sum();
        // Slow links leave half of it to those that keep up.
        let each_max = if all <= bytes_max / 2 { KEPT_BYTES_MAX } else { AT_ONCE_BYTES_MAX };
        let has_room = |out: &&Gathered| {
            all <= bytes_max
                && bytes(out) <= each_max
                && out.parcel.len() <= AT_ONCE_BYTES_MAX
                && !out.link.is_unheard_since_long.load(Ordering::Relaxed)
                || late_at.is_some_and(|now| out.link.is_alive(now) && bytes(out) <= KEPT_BYTES_MAX)
        };
        self.outputs.iter().filter(has_room).map(|out| out.link.worker).collect()
    }

    /// Whether the worker understands `Response::Slow`.
    pub fn wants_slow(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.link.wants_slow.load(Ordering::Relaxed))
    }

    /// Whether the worker understands `Response::NestedCalls`.
    pub fn wants_nested_calls(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.link.wants_nested_calls.load(Ordering::Relaxed))
    }

    /// See [`Link::want_tracked_keys`].
    pub fn wants_tracked_keys(&mut self, worker: WorkerId) -> bool {
        self.gathered(worker).is_some_and(|out| out.link.wants_tracked_keys.load(Ordering::Relaxed))
    }

    /// Bytes that wait to be written to a worker, or for a commit.
    #[inline]
    pub fn backlog(&mut self, worker: WorkerId) -> usize {
        self.commit_queue.len_bytes()
            + self.gathered(worker).map_or(0, |out| out.len() + out.link.backlog())
    }

    #[inline]
    fn gathered(&mut self, worker: WorkerId) -> Option<&mut Gathered> {
        if self.outputs.get(self.last).is_none_or(|out| out.link.worker != worker) {
            self.last = self.outputs.iter().position(|out| out.link.worker == worker)?;
        }
        Some(&mut self.outputs[self.last])
    }
}

fn close_for_messages(link: &Link) {
    if !link.is_closed() {
        tracing::warn!(worker = %link.worker, "too many messages wait for a link: it is closed");
        link.close();
    }
}

#[inline]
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
#[inline]
pub fn begin_answer(out: &mut Vec<u8>, tag: u64) -> usize {
    let start = out.len();
    push_answer(out, tag, AnswerStatus::Reply, &[]);
    start
}

/// In place of a reply that no frame holds.
pub(crate) const TOO_LONG: &[u8] = b"-ERR the reply is too long\r\n";

#[inline]
pub fn finish_answer(out: &mut Vec<u8>, start: usize, mut status: AnswerStatus) {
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

#[inline]
pub fn abandon_answer(out: &mut Vec<u8>, start: usize) {
    out.truncate(start);
}

/// The kind byte of an answer frame; a test compares with the codec's.
const ANSWER_KIND: u8 = 67;

pub fn not_primary_payload(term: Term, leader: NodeId) -> [u8; 16] {
    let mut payload = [0; 16];
    payload[..8].copy_from_slice(&term.0.to_le_bytes());
    payload[8..].copy_from_slice(&leader.0.to_le_bytes());
    payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Bytes, BytesMut};
    use holdfast_proto::frame::Response;

    fn drain(link: &Link) -> Vec<Response> {
        let mut bytes = BytesMut::from(&link.try_take().0[..]);
        std::iter::from_fn(|| Response::decode(&mut bytes).unwrap()).collect()
    }

    fn with_links<const N: usize>() -> (LinkTable, Replies, [Arc<Link>; N]) {
        let (table, mut replies) = (LinkTable::default(), Replies::default());
        let links = std::array::from_fn(|number| table.open(WorkerId(1 + number as u64)));
        replies.refresh(&table);
        (table, replies, links)
    }

    #[test]
    fn long_replies_are_moved_to_their_links() {
        let (_table, mut replies, links) = with_links::<2>();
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

    #[test]
    fn messages_of_all_workers_are_counted_until_they_are_written() {
        let (table, mut replies, links) = with_links::<3>();
        let of_copies = |mib: usize| Unasked { to_send: mib << 20, held: mib << 20 };
        for link in &links {
            replies.output(link.worker).unwrap().resize(3 << 20, 0);
            replies.count_unasked(link.worker, 2 << 20);
        }
        let mut other = Replies::default();
        other.refresh(&table);
        other.count_unasked(WorkerId(1), 1 << 20);
        assert_eq!([replies.unasked(), other.unasked()], [of_copies(7); 2]);
        drop(other);
        replies.flush();
        assert_eq!(replies.unasked(), of_copies(6));
        links[0].try_take();
        replies.close_slowest();
        assert!(!links[0].try_take().1);
        assert_eq!(replies.unasked(), of_copies(2));
    }

    #[test]
    fn a_worker_has_room_if_it_is_heard_and_neither_its_link_nor_all_are_full() {
        let (_table, mut replies, links) = with_links::<3>();
        for (worker, mib) in [(1, 1), (2, 5)] {
            replies.output(WorkerId(worker)).unwrap().resize(mib << 20, 0);
        }
        replies.flush();
        let with_room = |mib: usize| {
            replies.workers_with_room(mib << 20, None).iter().map(|it| it.0).collect::<Vec<_>>()
        };
        assert_eq!(with_room(100), [3]);
        links.iter().for_each(|link| link.hear(Duration::ZERO));
        assert_eq!([100, 10, 5].map(with_room), [vec![1, 3], vec![3], vec![]]);
        let late = |second| replies.workers_with_room(0, Some(Duration::from_secs(second))).len();
        assert_eq!([0, 2].map(late), [2, 0]);
    }

    #[test]
    fn only_links_that_are_far_behind_a_receiver_make_room_for_it() {
        let (_table, mut replies, links) = with_links::<3>();
        let [slow, slower, quick] = [1, 2, 3].map(WorkerId);
        for (worker, mib) in [(slow, 7), (slower, 8)] {
            replies.output(worker).unwrap().resize(mib << 20, 0);
            replies.count_unasked(worker, mib << 20);
        }
        replies.flush();
        let mut has_room =
            |mib: usize, receiver| replies.make_room(mib << 20, 16 << 20, [receiver].into_iter());
        let closed = || links.each_ref().map(|link| link.is_closed());
        assert!(has_room(1, quick) && !has_room(2, slow));
        assert_eq!(closed(), [false; 3]);
        assert!(has_room(2, quick));
        assert_eq!(closed(), [true, true, false]);
        assert!(has_room(17, quick), "any message fits while little waits");
    }
}
