//! The worker's session with the shards: its id names the lanes, and can expire.

use super::blocked::blocked_bytes;
use super::lane::Lanes;
use super::request::{Kind, NONE, Owner, Progress};
use super::{Event, LinkState, Upstream};
use crate::core::index::{RequestIndex, ShardIndex};
use crate::core::{Action, respond};
use holdfast_proto::frame::RecordOp;
use holdfast_proto::ids::WorkerId;

/// A new session replaces the old one after at most this long, so that other shards can answer
/// what was sent under the old one.
const SESSION_DRAIN_US: u64 = 500_000;

/// How far the session is.
pub(super) enum Session {
    Active,
    /// A shard said that it expired; a new id is asked for.
    Renewing,
    /// The new id is here; answers to what was sent under the old one may still come.
    Draining {
        worker: WorkerId,
        since_us: u64,
    },
}

impl Upstream {
    /// The new worker id that [`Action::RenewSession`] asked for.
    pub(crate) fn new_session(&mut self, worker: WorkerId) {
        self.session = Session::Draining { worker, since_us: self.now_us };
        self.hurry = true;
    }

    pub(super) fn handle_session_expired(&mut self, index: RequestIndex) {
        let request = self.requests.get_mut(index);
        request.progress = Progress::Waiting;
        request.refused_unexecuted = request.attempts == 1;
        if request.worker == self.lanes.worker {
            self.renew_session();
        }
    }

    /// Asks for a new worker id; nothing is sent until it is there.
    pub(super) fn renew_session(&mut self) {
        if matches!(self.session, Session::Active) {
            tracing::warn!(worker = %self.lanes.worker, "session expired, a new one is needed");
            self.session = Session::Renewing;
            self.actions.push(Action::RenewSession { expired: self.lanes.worker.number() });
        }
    }

    pub(super) fn tick_session(&mut self) {
        let Session::Draining { worker, since_us } = self.session else { return };
        self.hurry = true;
        let outstanding = self
            .router
            .shards
            .indices()
            .any(|shard| self.flowing_but_for_session(shard) && self.has_sent(shard));
        if outstanding && self.now_us < since_us + SESSION_DRAIN_US {
            return;
        }
        self.switch_session(worker);
    }

    fn flowing_but_for_session(&self, shard: ShardIndex) -> bool {
        let node = self.router.shards[shard].primary.node;
        node.and_then(|node| self.link_index(node))
            .is_some_and(|link| self.links[link].state == LinkState::Ready)
    }

    fn has_sent(&self, shard: ShardIndex) -> bool {
        let mut index = self.router.shards[shard].list.head;
        while index != NONE {
            if self.requests.get(index).progress == Progress::Sent {
                return true;
            }
            index = self.requests.next_in_shard(index);
        }
        false
    }

    /// Starts over with fresh lanes. Writes sent under the old session end with "outcome unknown",
    /// but for those that were refused at their only sending.
    fn switch_session(&mut self, worker: WorkerId) {
        for shard in self.router.shards.indices() {
            let mut index = self.router.shards[shard].list.head;
            while index != NONE {
                let next = self.requests.next_in_shard(index);
                self.detach_from_session(index);
                index = next;
            }
        }
        self.lanes = Lanes::new(worker);
        self.forget_long_replies();
        self.session = Session::Active;
        for link in self.links.indices() {
            self.actions.push(Action::CloseLink { link });
            self.link_lost(link);
        }
        tracing::info!(%worker, "new session");
    }

    fn detach_from_session(&mut self, index: RequestIndex) {
        let request = self.requests.get(index);
        if request.seq == 0 {
            // It names a wait by a number of the former session, which the next one gives again.
            if request.kind == Kind::Write(RecordOp::Unblock) {
                self.take_out(index);
            }
            return;
        }
        self.leave_lane(index);
        let request = self.requests.get_mut(index);
        if request.refused_unexecuted && request.owner != Owner::Nobody {
            request.attempts = 0;
            request.seq = 0;
            request.refused_unexecuted = false;
            // It has yet to take its place in the new lane.
            self.router.shards[request.shard].blocked_bytes -= blocked_bytes(request);
            request.was_blocked = false;
            return;
        }
        // An earlier write of its client may be sent again, and what comes later must wait for that.
        self.requests.skip(index);
        let request = self.take_out(index);
        self.counters.failed += 1;
        self.events.push(Event::GivenUp(Box::new(request), respond::OUTCOME_UNKNOWN));
    }
}
