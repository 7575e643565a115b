//! Requests follow their slots, with the same lane and seq. Only the topology says where a slot is; a shard that
//! answers [`Moving`](holdfast_proto::frame::AnswerStatus::Moving) is asked again until the two agree.

use super::Upstream;
use super::request::{Kind, NONE, Progress, Request};
use super::router::Router;
use crate::core::index::{ClientIndex, RequestIndex, ShardIndex};
use holdfast_proto::frame::{ReadOp, RecordOp};
use std::collections::BTreeMap;

/// Between two attempts: a part of what the request has waited, for each attempt of a write takes room in the log.
const RETRY_MIN_US: u64 = 1_000;
const RETRY_MAX_US: u64 = 100_000;
const RETRY_PART: u64 = 4;

/// A pipeline across moving slots goes from shard to shard and back, a round trip each time. However long that
/// takes, it is no outage: each step follows at once, and the hold deadline counts from the last one.
#[derive(Default)]
pub(super) struct Steps {
    /// Some request waits for another attempt.
    awaited: bool,
    /// A write was answered since the last tick.
    taken: bool,
    /// When that last happened, by client (index, generation).
    last_us: BTreeMap<(ClientIndex, u32), u64>,
}

impl Steps {
    /// Has the request's client had a write answered within the hold deadline?
    pub(super) fn is_advancing(&self, request: &Request) -> bool {
        let asker = request.owner.asker();
        asker.is_some_and(|asker| self.last_us.contains_key(&(asker.client, asker.generation)))
    }
}

impl Upstream {
    /// The slots of these shards have changed. `holds` says whether a request is still right as a whole; if not it
    /// is *outdated*, and only asks its lane whether it was executed before.
    pub(super) fn follow_slots(
        &mut self,
        changed: &[ShardIndex],
        holds: impl Fn(&Router, &mut Request) -> bool,
    ) {
        for &shard in changed {
            let mut index = self.router.shards[shard].list.head;
            while index != NONE {
                let next = self.requests.next_in_shard(index);
                let owner = self.router.shard_of(self.requests.get(index).slot);
                if let Some(owner) = owner.filter(|owner| *owner != shard) {
                    // What the former owner says of it is late from now on.
                    self.requests.renew_tag(index);
                    let request = self.requests.get_mut(index);
                    (request.progress, request.lost) = (Progress::Waiting, 0);
                    if request.was_blocked || self.steps.is_advancing(request) {
                        // It has not waited for a primary so far. The new owner may count as silent only since nobody has asked it.
                        request.received_us = self.now_us;
                    }
                    self.move_to_shard(index, owner);
                }
                let request = self.requests.get_mut(index);
                request.outdated |= request.kind.has_keys() && !holds(&self.router, request);
                index = next;
            }
            let stalled = std::mem::take(&mut self.router.shards[shard].stalled_clients);
            self.events
                .push(super::Event::Room(stalled.into_iter().map(|(client, _)| client).collect()));
        }
        // The new owners do not know who tracks their keys.
        self.events.push(super::Event::PrimaryDoubtful);
        changed.iter().for_each(|shard| self.flush(*shard));
    }

    /// Keys are in other slots from now on; see [`Upstream::follow_slots`].
    pub(crate) fn follow_rules(&mut self, holds: impl Fn(&Router, &mut Request) -> bool) {
        if self.router.has_several_shards() {
            let all: Vec<ShardIndex> = self.router.shards.indices().collect();
            self.follow_slots(&all, holds);
        }
    }

    /// A shard cannot see to the order of a request and a write that has gone elsewhere, or is not sent yet.
    #[inline]
    pub(super) fn is_behind_moved_write(&self, index: RequestIndex) -> bool {
        let request = self.requests.get(index);
        let before = self.requests.before(request);
        before.is_some_and(|write| write.shard != request.shard || write.attempts == 0)
    }

    /// Until the write before it is answered.
    pub(super) fn hold_back(&mut self, index: RequestIndex) {
        self.requests.get_mut(index).held_back = true;
        self.retry_later(index);
    }

    /// Other requests of the shard go on meanwhile.
    pub(super) fn retry_later(&mut self, index: RequestIndex) {
        let request = self.requests.get_mut(index);
        request.progress = Progress::Waiting;
        let waited_us = self.now_us - request.received_us;
        let at_us = self.now_us + (waited_us / RETRY_PART).clamp(RETRY_MIN_US, RETRY_MAX_US);
        let due_us = self.router.shards[request.shard].retry_at_us.get_or_insert(at_us);
        *due_us = at_us.min(*due_us);
        self.steps.awaited = true;
        self.hurry = true;
    }

    /// The request has its reply.
    #[inline]
    pub(super) fn note_step(&mut self, request: &Request) {
        if self.steps.awaited && matches!(request.kind, Kind::Write(_)) {
            self.steps.taken = true;
            if let Some(asker) = request.owner.asker() {
                self.steps.last_us.insert((asker.client, asker.generation), self.now_us);
            }
        }
    }

    pub(super) fn tick_retries(&mut self) {
        let (now_us, deadline_us) = (self.now_us, self.config.hold_deadline_us);
        self.steps.last_us.retain(|_, at_us| now_us < *at_us + deadline_us);
        let stepped = std::mem::take(&mut self.steps.taken);
        self.steps.awaited = false;
        for shard in self.router.shards.indices() {
            let Some(due_us) = self.router.shards[shard].retry_at_us else { continue };
            self.steps.awaited = true;
            self.hurry = true;
            if due_us <= now_us {
                self.router.shards[shard].retry_at_us = None;
                // A move may stay undecided, or this proxy not hear of its end.
                self.expire_held(shard, |steps, request| {
                    !request.was_blocked && !steps.is_advancing(request)
                });
                self.flush(shard);
            } else if stepped {
                // What the shard has refused keeps its pause.
                self.flush_where(shard, |request| request.held_back);
            }
        }
    }
}

impl Kind {
    /// It may be about other slots than its own, and so bears a stamp ([`holdfast_proto::migration`]).
    pub(super) fn has_keys(self) -> bool {
        matches!(
            self,
            Self::Write(
                RecordOp::Command
                    | RecordOp::Exec
                    | RecordOp::Lock
                    | RecordOp::Commit
                    | RecordOp::Settle
            ) | Self::Read(ReadOp::Command | ReadOp::WatchVersions | ReadOp::Snapshot)
        )
    }
}
