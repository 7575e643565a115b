//! What nodes say: answers to requests, refusals, who leads.

use super::blocked::blocked_bytes;
use super::hold::NOT_READY_PAUSE_US;
use super::request::{Progress, Request};
use super::{Event, LinkState, REQUEST_OVERHEAD_BYTES, Upstream};
use crate::core::Action;
use crate::core::index::{LinkIndex, RequestIndex, ShardIndex};
use bytes::Buf;
use holdfast_proto::frame::{
    AnswerRef, AnswerStatus, BUSY_FUNCTION, BUSY_SCRIPT, FrameError, Response,
};
use holdfast_proto::ids::{NodeId, Term};

/// Pause after "queues full": a guess, about the time of a few batches.
pub(super) const BUSY_PAUSE_US: u64 = 2_000;
/// Pause after a gap: its predecessor is on the way.
const GAP_PAUSE_US: u64 = 1_000;

impl Upstream {
    /// A frame about the link or its node's shards.
    pub(crate) fn handle_frame(&mut self, link: LinkIndex, frame: &Response) {
        match frame {
            Response::PrimaryIs { shard, term, node } => {
                if self.links[link].node == *node {
                    self.clear_lost_reads(*shard, *term);
                    // What it has said of its disks before may be of an earlier term; it says so again if it holds.
                    self.router.note_room(self.now_us, *shard, *node, false);
                }
                self.learn_primary(*shard, *term, *node);
            }
            Response::Origin(origin) => self.links[link].origin = Some(*origin),
            Response::Follows { version } => self.links[link].follows = *version,
            Response::Moment { unix_ms } => self.config.latest_moment.hear(self.now_us, *unix_ms),
            Response::OutOfRoom { shard, out } => {
                let node = self.links[link].node;
                self.router.note_room(self.now_us, *shard, node, *out);
            }
            Response::HelloOk { node } => self.handle_hello_ok(link, *node),
            Response::HelloRefused { reason } => {
                tracing::warn!(
                    node = %self.links[link].node,
                    reason = %String::from_utf8_lossy(reason),
                    "node refuses the link"
                );
                self.actions.push(Action::CloseLink { link });
            }
            _ => {}
        }
    }

    fn handle_hello_ok(&mut self, link: LinkIndex, node: NodeId) {
        if node != self.links[link].node {
            tracing::warn!(expected = %self.links[link].node, found = %node, "wrong node at address");
            self.actions.push(Action::CloseLink { link });
            return;
        }
        self.events.push(Event::Greeted { link });
    }

    /// The link is ready: what waited for its node is sent.
    pub(crate) fn open(&mut self, link: LinkIndex) {
        self.links[link].state = LinkState::Ready;
        self.tell_moment(link);
        let node = self.links[link].node;
        for shard in self.router.shards.indices() {
            if self.router.shards[shard].primary.node == Some(node) {
                self.flush(shard);
            }
        }
    }

    /// The link has a sign of life.
    pub(crate) fn heard(&mut self, link: LinkIndex) {
        self.links[link].last_heard_us = self.now_us;
        if self.links[link].stuck {
            self.link_recovered(link);
        }
    }

    /// The answer to a request. `Some`: it is the final one, whoever waits gets it.
    pub(crate) fn answered(&mut self, link: LinkIndex, answer: &AnswerRef<'_>) -> Option<Request> {
        self.heard(link);
        self.answering = Some(link);
        let AnswerRef { tag, status, payload } = *answer;
        // Answers to an earlier sending are ignored: the present sending is answered too.
        let index = self.requests.of_tag(tag)?;
        match status {
            AnswerStatus::Reply | AnswerStatus::WatchVersions => {
                let request = self.complete(index);
                self.note_alive(request.shard, link);
                self.note_reply(&request, payload.len());
                self.note_step(&request);
                return Some(request);
            }
            AnswerStatus::Blocked => {
                let shard = self.requests.get(index).shard;
                self.note_blocked(index, link);
                self.note_alive(shard, link);
            }
            AnswerStatus::NotPrimary => self.handle_not_primary(index, link, payload),
            AnswerStatus::Gap => self.handle_gap(index, link, payload),
            AnswerStatus::SessionExpired => self.handle_session_expired(index),
            AnswerStatus::Busy => {
                let is_error = |error: &&str| error.as_bytes() == payload;
                if let Some(error) = [BUSY_SCRIPT, BUSY_FUNCTION].into_iter().find(is_error) {
                    self.refuse_while_busy(index, error);
                    return None;
                }
                self.wait_and_pause(index, BUSY_PAUSE_US);
            }
            AnswerStatus::Moving => {
                self.note_alive(self.requests.get(index).shard, link);
                if self.requests.of_tag(tag).is_some() {
                    self.retry_later(index);
                }
            }
        }
        None
    }

    /// An answer that only a primary gives: closes the outage of its shard. What has waited is sent, or ends.
    fn note_alive(&mut self, shard_index: ShardIndex, link: LinkIndex) {
        let shard = &mut self.router.shards[shard_index];
        if shard.primary.node.is_none() {
            shard.primary.node = Some(self.links[link].node);
            shard.down_since_us = None;
            self.flush(shard_index);
        }
        let shard = &mut self.router.shards[shard_index];
        if shard.outage.open {
            shard.outage.open = false;
            if shard.primary.term == shard.outage_term {
                // The old primary after all: no failover to report.
                return;
            }
            self.actions.push(Action::OutageOver {
                shard: shard.id,
                term: shard.primary.term,
                outage: shard.outage,
            });
        }
    }

    fn handle_not_primary(&mut self, index: RequestIndex, link: LinkIndex, payload: &[u8]) {
        let (mut term, mut node) = (Term(0), NodeId(0));
        if let Ok([a, b]) = words::<2>(payload) {
            (term, node) = (Term(a), NodeId(b));
        }
        let request = self.requests.get_mut(index);
        request.progress = Progress::Waiting;
        let shard_index = request.shard;
        let answering = self.links[link].node;
        let shard = &mut self.router.shards[shard_index];
        if shard.primary.node != Some(answering) {
            // A late refusal of an older primary, or of a probe.
            if node != NodeId(0) && node != answering {
                let id = shard.id;
                self.learn_primary(id, term, node);
            }
            return;
        }
        if node == answering {
            // It leads but does not serve yet; it announces itself when it does.
            shard.miss_primary(self.now_us);
            self.pause(shard_index, NOT_READY_PAUSE_US);
            return;
        }
        shard.primary.node = None;
        let id = shard.id;
        self.hold(shard_index);
        if node != NodeId(0) {
            self.learn_primary(id, term, node);
        }
    }

    fn handle_gap(&mut self, index: RequestIndex, link: LinkIndex, payload: &[u8]) {
        let next = words::<1>(payload).map_or(0, |[next]| next);
        let request = self.requests.get_mut(index);
        request.progress = Progress::Waiting;
        let (slot, worker, shard) = (request.slot, request.worker, request.shard);
        let oldest = self.requests.first_unacked(&self.lanes, slot);
        if worker == self.lanes.worker && next < oldest && !self.is_former_primary(shard, link) {
            // The shard has forgotten writes that it answered: its lanes are not ours any more.
            tracing::error!(%slot, next, oldest, "shard lost writes that it had answered");
            self.renew_session();
            return;
        }
        self.pause(shard, GAP_PAUSE_US);
    }

    /// What comes from there may be from before all that the present one has answered.
    pub(super) fn is_former_primary(&self, shard: ShardIndex, link: LinkIndex) -> bool {
        self.router.shards[shard].primary.node.is_some_and(|node| node != self.links[link].node)
    }

    pub(super) fn wait_and_pause(&mut self, index: RequestIndex, pause_us: u64) {
        let request = self.requests.get_mut(index);
        request.progress = Progress::Waiting;
        let shard = request.shard;
        self.pause(shard, pause_us);
    }

    pub(super) fn move_to_shard(&mut self, index: RequestIndex, target: ShardIndex) {
        let request = self.requests.get_mut(index);
        let source = std::mem::replace(&mut request.shard, target);
        let size = request.body.len() + REQUEST_OVERHEAD_BYTES;
        let blocked = blocked_bytes(request);
        let from = &mut self.router.shards[source];
        self.requests.unlink_from_shard(&mut from.list, index);
        from.unanswered -= 1;
        from.unanswered_bytes -= size;
        from.blocked_bytes -= blocked;
        let to = &mut self.router.shards[target];
        self.requests.push_to_shard(&mut to.list, index);
        to.unanswered += 1;
        to.unanswered_bytes += size;
        to.blocked_bytes += blocked;
    }

    /// Final answer: the request is forgotten here.
    pub(super) fn complete(&mut self, index: RequestIndex) -> Request {
        let request = self.take_out(index);
        // The news that it has blocked may have been lost with a link.
        if request.was_blocked || request.attempts > 1 && super::blocked::may_block(&request) {
            self.release_kept_reply(&request);
        }
        request
    }

    /// Unlinks a request from everything and removes it.
    pub(super) fn take_out(&mut self, index: RequestIndex) -> Request {
        self.leave_lane(index);
        let request = self.requests.get(index);
        let shard = &mut self.router.shards[request.shard];
        shard.unanswered -= 1;
        shard.unanswered_bytes -= request.body.len() + REQUEST_OVERHEAD_BYTES;
        shard.blocked_bytes -= blocked_bytes(request);
        self.requests.unlink_from_shard(&mut shard.list, index);
        let request = self.requests.remove(index);
        self.offer_room(request.shard);
        request
    }

    /// Clients that wait for room go on when there is plenty.
    #[inline]
    pub(super) fn offer_room(&mut self, shard: ShardIndex) {
        if !self.router.shards[shard].stalled_clients.is_empty()
            && self.passing_bytes(shard) <= self.config.held_bytes_max / 2
        {
            self.wake_stalled_clients(shard);
        }
    }

    pub(super) fn wake_stalled_clients(&mut self, shard: ShardIndex) {
        let waiting = std::mem::take(&mut self.router.shards[shard].stalled_clients);
        self.events.push(Event::Room(waiting.into_iter().map(|(client, _)| client).collect()));
    }

    pub(super) fn leave_lane(&mut self, index: RequestIndex) {
        let request = self.requests.get_mut(index);
        if !std::mem::take(&mut request.in_lane) {
            return;
        }
        let slot = request.slot;
        self.requests.unlink_from_lane(&mut self.lanes.lane_mut(slot).unanswered, index);
    }
}

fn words<const N: usize>(mut payload: &[u8]) -> Result<[u64; N], FrameError> {
    if payload.len() < N * 8 {
        return Err(FrameError::Short);
    }
    Ok(std::array::from_fn(|_| payload.get_u64_le()))
}
