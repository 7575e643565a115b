//! Shards without a primary: holding their requests, finding the new primary, and giving up.

use super::blocked::blocked_bytes;
use super::moves::Steps;
use super::request::{Asker, Handle, Kind, NONE, Owner, Progress, Request};
use super::router::Primary;
use super::{Event, LinkState, Session, Upstream};
use crate::core::index::{LinkIndex, RequestIndex, ShardIndex};
use crate::core::{Action, respond};
use bytes::Bytes;
use holdfast_proto::frame::{ReadOp, RecordOp, flags};
use holdfast_proto::ids::{NodeId, ShardId, Term};

/// Pause after the primary said that it is not serving yet; it announces itself when it does.
pub(super) const NOT_READY_PAUSE_US: u64 = 50_000;
/// While no primary is known, one request is tried on the next replica this often.
const PROBE_INTERVAL_US: u64 = 300_000;

/// A read that so many primaries had when they were lost is answered with an error. One may be chance, and a
/// read that kills would go through all replicas.
const PRIMARIES_PER_READ: u8 = 2;
/// What counts against a read when its primary's link broke, and when it fell silent. That is nearly always a cut, but may be
/// a read that freezes a machine or keeps a node from reading.
const BLAME_BROKEN: u8 = 3;
const BLAME_SILENT: u8 = 1;

/// A write that a living primary has not answered for so long may be behind one that costs it its place, after 4 s.
const STUCK_US: u64 = 3_000_000;
const STUCK_LOOK_US: u64 = 500_000;

/// A worker that has had no event for so long, not even a tick, has stood still.
const STANDSTILL_US: u64 = 1_000_000;
/// Enough to make links anew, and to hear what has changed.
const RESPITE_MAX_US: u64 = 3_000_000;

/// A command without effect: takes the place of a given-up write in its lane.
pub(super) const FILLER: &[u8] = b"*1\r\n$4\r\nPING\r\n";

impl Upstream {
    /// The primary of a shard is gone or refuses: all that was sent to it waits for another.
    pub(super) fn hold(&mut self, shard_index: ShardIndex) {
        // What it knew of tracked keys is lost, or soon not complete any more.
        self.events.push(Event::PrimaryDoubtful);
        let shard = &mut self.router.shards[shard_index];
        // The next one says how its disks are.
        shard.out_of_room_since_us = None;
        shard.miss_primary(self.now_us);
        shard.probed_us = self.now_us;
        shard.paused_until_us = None;
        let mut index = shard.list.head;
        while index != NONE {
            let next = self.requests.next_in_shard(index);
            let request = self.requests.get_mut(index);
            request.progress = Progress::Waiting;
            if request.is_expendable && matches!(request.kind, Kind::Write(_)) {
                self.abandon_at(index);
            }
            index = next;
        }
    }

    /// Learns of a primary. The greater term wins; within a term there is only one.
    pub(super) fn learn_primary(&mut self, id: ShardId, term: Term, node: NodeId) {
        let Some(shard_index) = self.router.index_of(id) else { return };
        let known = self.router.shards[shard_index].primary;
        if term == known.term && known.node == Some(node) {
            // It serves now: what it had refused so far need not wait any longer.
            self.router.shards[shard_index].paused_until_us = None;
            return self.flush(shard_index);
        }
        if term < known.term {
            return;
        }
        if term == known.term && known.node.is_some() {
            return;
        }
        if known.node.is_some() || known.term > Term(0) {
            self.hold(shard_index);
        }
        self.router.shards[shard_index].primary = Primary { term, node: Some(node) };
        self.flush(shard_index);
    }

    /// A node without an address will never say that it leads no more. Whatever term it had, others are tried.
    pub(super) fn forget_removed_primaries(&mut self) {
        for shard in self.router.shards.indices() {
            let link =
                self.router.shards[shard].primary.node.and_then(|node| self.link_index(node));
            if link.is_some_and(|link| self.link_addr(link).is_none()) {
                self.router.shards[shard].primary.node = None;
                self.hold(shard);
            }
        }
    }

    /// The connection of a link is gone.
    pub(super) fn link_lost(&mut self, link_index: LinkIndex) {
        let node = self.links[link_index].node;
        self.links[link_index].lost();
        for shard in self.router.shards.indices() {
            if self.router.shards[shard].primary.node == Some(node) {
                self.note_lost_reads(shard, BLAME_BROKEN);
                self.hold(shard);
            }
        }
    }

    /// The same, but it is hardly a read's fault: the machine of a process that ends or hangs still answers.
    pub(crate) fn link_timed_out(&mut self, link_index: LinkIndex) {
        let node = self.links[link_index].node;
        for shard in self.router.shards.indices() {
            if self.router.shards[shard].primary.node == Some(node) {
                self.note_lost_reads(shard, BLAME_SILENT);
                self.hold(shard);
            }
        }
        self.link_down(link_index);
    }

    /// A stuck link answers again: its shards are up, nothing needs to be sent twice.
    pub(super) fn link_recovered(&mut self, link_index: LinkIndex) {
        self.links[link_index].stuck = false;
        let node = self.links[link_index].node;
        for shard in &mut self.router.shards {
            if shard.primary.node == Some(node) {
                shard.down_since_us = None;
                shard.outage.open = false;
            }
        }
    }

    pub(super) fn pause(&mut self, shard: ShardIndex, pause_us: u64) {
        let shard = &mut self.router.shards[shard];
        shard.paused_until_us.get_or_insert(self.now_us + pause_us);
        self.hurry = true;
    }

    /// A worker that wakes beyond a deadline has not looked for a primary meanwhile, and answers may wait in its sockets.
    /// One that stands still again and again must come to its errors all the same.
    #[inline]
    pub(super) fn note_standstill(&mut self, now_us: u64) {
        let still_us = now_us.saturating_sub(self.now_us);
        if still_us > STANDSTILL_US
            && self.now_us > 0
            && (self.respite_us == 0 || now_us >= self.respite_us + self.config.hold_deadline_us)
        {
            self.respite_us = now_us + still_us.min(RESPITE_MAX_US);
        }
    }

    pub(crate) fn has_respite(&self) -> bool {
        self.now_us < self.respite_us
    }

    /// Deadlines, pauses, pings, probes. `last_writes`: of all clients.
    pub(crate) fn tick(&mut self, last_writes: impl Iterator<Item = Handle>) {
        self.hurry = false;
        self.abandon_later_writes();
        self.tick_session();
        self.confirm_long_replies();
        self.requests.forget_skipped(last_writes);
        for link in self.links.indices() {
            if self.links[link].ping_if_due(self.now_us) {
                self.mark_link(link);
            }
            if !self.links[link].stuck && self.links[link].is_silent(self.now_us) {
                self.link_stuck(link);
            }
            if self.links[link].is_hopeless(self.now_us, self.config.hold_deadline_us) {
                tracing::warn!(node = %self.links[link].node, "reconnecting a link that stays silent");
                // Once, however long the shell takes.
                self.links[link].last_heard_us = self.now_us;
                self.actions.push(Action::CloseLink { link });
            }
        }
        for shard in self.router.shards.indices() {
            self.tick_shard(shard);
        }
        self.tick_retries();
    }

    fn link_stuck(&mut self, link: LinkIndex) {
        self.links[link].stuck = true;
        let node = self.links[link].node;
        if self.router.shards.iter().any(|shard| shard.primary.node == Some(node)) {
            self.events.push(Event::PrimaryDoubtful);
        }
        for shard in &mut self.router.shards {
            if shard.primary.node == Some(node) {
                shard.miss_primary(self.now_us);
            }
        }
    }

    fn tick_shard(&mut self, shard_index: ShardIndex) {
        let shard = &mut self.router.shards[shard_index];
        if shard.silent_since_us().is_some() && std::mem::take(&mut shard.stalls_others) {
            self.wake_stalled_clients(shard_index);
        }
        let shard = &mut self.router.shards[shard_index];
        if let Some(until) = shard.paused_until_us {
            if self.now_us >= until {
                shard.paused_until_us = None;
                self.flush(shard_index);
            } else {
                self.hurry = true;
            }
        }
        let shard = &mut self.router.shards[shard_index];
        if !shard.list.is_empty() && self.flowing_link(shard_index).is_none() {
            let shard = &mut self.router.shards[shard_index];
            shard.down_since_us.get_or_insert(self.now_us);
            self.probe(shard_index);
        }
        let shard = &self.router.shards[shard_index];
        let is_over = |since_us| self.now_us >= since_us + self.config.hold_deadline_us;
        if shard.silent_since_us().is_some_and(is_over) {
            self.expire_held(shard_index, |_, _| true);
        } else if shard.out_of_room_since_us.is_some_and(is_over) {
            // Reads go on. Writes that were sent before it was known may find no room for as long.
            let writes = |request: &Request| matches!(request.kind, Kind::Write(_));
            self.expire_held(shard_index, |_, request| writes(request) && !request.was_blocked);
        }
    }

    /// Without a known primary: tries the first request on the next replica in turn. Primaries
    /// announce themselves on every link, so this only helps when that went wrong.
    fn probe(&mut self, shard_index: ShardIndex) {
        let shard = &mut self.router.shards[shard_index];
        if shard.primary.node.is_some()
            || shard.replicas.is_empty()
            || self.now_us < shard.probed_us + PROBE_INTERVAL_US
            || !matches!(self.session, Session::Active)
        {
            return;
        }
        shard.probed_us = self.now_us;
        shard.probe_turn = (shard.probe_turn + 1) % shard.replicas.len();
        let node = shard.replicas[shard.probe_turn];
        let head = shard.list.head;
        if let Some(link) = self.link_index(node)
            && self.links[link].state == LinkState::Ready
            && !self.is_behind_moved_write(head)
            && !self.requests.get(head).outdated
        {
            self.send(head, link);
            self.requests.get_mut(head).progress = Progress::Waiting;
        }
    }

    /// Answers with an error what has waited for the hold deadline, if `is_concerned`.
    pub(super) fn expire_held(
        &mut self,
        shard_index: ShardIndex,
        is_concerned: impl Fn(&Steps, &Request) -> bool,
    ) {
        if self.has_respite() {
            return;
        }
        let deadline_us = self.config.hold_deadline_us;
        let mut index = self.router.shards[shard_index].list.head;
        while index != NONE {
            let next = self.requests.next_in_shard(index);
            let request = self.requests.get(index);
            let overdue = self.now_us >= request.received_us + deadline_us;
            if request.owner != Owner::Nobody && overdue && is_concerned(&self.steps, request) {
                self.give_up(index);
            }
            index = next;
        }
        // Writes that were sent leave something in their place, so there may be no room for long.
        let now_us = self.now_us;
        let stalled = &mut self.router.shards[shard_index].stalled_clients;
        let overdue = stalled.extract_if(.., |(_, since_us)| now_us >= *since_us + deadline_us);
        let overdue: Vec<_> = overdue.map(|(client, _)| client).collect();
        if !overdue.is_empty() {
            self.events.push(Event::Room(overdue));
        }
    }

    /// The link to a shard's primary broke: takes note of the reads that were there.
    fn note_lost_reads(&mut self, shard_index: ShardIndex, blame: u8) {
        let shard = &mut self.router.shards[shard_index];
        shard.lost_term = shard.primary.term;
        let mut index = shard.list.head;
        while index != NONE {
            let request = self.requests.get_mut(index);
            if matches!(request.kind, Kind::Read(_)) && request.progress == Progress::Sent {
                request.lost = request.lost.max(blame);
            }
            index = self.requests.next_in_shard(index);
        }
    }

    /// A primary says itself that it serves in this term. If that is the one whose link was lost, it has not ended.
    pub(super) fn clear_lost_reads(&mut self, id: ShardId, term: Term) {
        let shard = self.router.index_of(id).map(|index| &self.router.shards[index]);
        let mut index = shard.filter(|it| it.lost_term == term).map_or(NONE, |it| it.list.head);
        while index != NONE {
            self.requests.get_mut(index).lost = 0;
            index = self.requests.next_in_shard(index);
        }
    }

    /// Is this a read that may be what ended one primary after the other? Asked before it is sent again.
    /// A lost link counts once the term has risen: a node may be back, and be asked, before another one is elected.
    pub(super) fn is_deadly(&mut self, index: RequestIndex) -> bool {
        let request = self.requests.get_mut(index);
        if request.lost == 0 {
            return false;
        }
        let shard = &self.router.shards[request.shard];
        if shard.primary.term > shard.lost_term {
            request.outlived = request.outlived.saturating_add(std::mem::take(&mut request.lost));
        }
        request.outlived >= PRIMARIES_PER_READ * BLAME_BROKEN
    }

    /// A script has held the request's shard for long. A write that was sent before may have been executed, and waits on.
    pub(super) fn refuse_while_busy(&mut self, index: RequestIndex, error: &'static str) {
        let request = self.requests.get(index);
        let is_first = request.attempts == 1;
        // That may be the script itself, behind which a client's pipeline waits in Redis too.
        let follows_write =
            self.requests.before(request).is_some_and(|it| !matches!(it.owner, Owner::Nobody));
        let ended = match request.kind {
            _ if matches!(request.owner, Owner::Nobody) || follows_write => None,
            Kind::Read(op) if is_first || op != ReadOp::Publish => {
                self.requests.skip(index);
                let ended = self.complete(index);
                return self.events.push(Event::GivenUp(Box::new(ended), error));
            }
            Kind::Write(op) if is_first && op.has_commands() => Some(self.replace_by_filler(index)),
            _ => None,
        };
        self.wait_and_pause(index, super::answers::BUSY_PAUSE_US);
        self.events.extend(ended.map(|ended| Event::GivenUp(Box::new(ended), error)));
    }

    /// Ends a request with an error made here. A write that was sent stays in its lane as a
    /// command without effect.
    fn give_up(&mut self, index: RequestIndex) {
        let request = self.requests.get(index);
        let read = matches!(request.kind, Kind::Read(_));
        let unexecuted =
            request.attempts == 0 || read && request.kind != Kind::Read(ReadOp::Publish);
        let unexecuted_text = unexecuted;
        let text = if unexecuted_text { respond::SHARD_DOWN } else { respond::OUTCOME_UNKNOWN };
        self.router.shards[request.shard].outage.failed += 1;
        self.counters.failed += 1;
        let ended = if unexecuted || read || request.was_blocked {
            self.requests.skip(index);
            self.complete(index)
        } else {
            let ended = self.replace_by_filler(index);
            self.unblock_given_up(&ended);
            ended
        };
        self.events.push(Event::GivenUp(Box::new(ended), text));
    }

    /// Whether this is a write that has waited as only those of a backlog do.
    pub(crate) fn is_of_backlog(&self, tag: u64) -> bool {
        self.requests
            .of_tag(tag)
            .is_some_and(|index| self.has_waited_long(self.requests.get(index)))
    }

    /// Whether this is a write that has gone unanswered for [`STUCK_US`].
    pub(crate) fn is_stuck_write(&self, tag: u64) -> bool {
        self.requests.of_tag(tag).map(|index| self.requests.get(index)).is_some_and(|request| {
            matches!(request.kind, Kind::Write(_)) && self.now_us >= request.received_us + STUCK_US
        })
    }

    /// See [`Request::is_expendable`].
    pub(crate) fn is_expendable(&self, tag: u64) -> bool {
        self.requests.of_tag(tag).is_some_and(|index| self.requests.get(index).is_expendable)
    }

    fn has_waited_long(&self, request: &Request) -> bool {
        const WAITED_US: u64 = 1_000_000;
        matches!(request.kind, Kind::Write(_)) && self.now_us >= request.received_us + WAITED_US
    }

    /// A write of a backlog is put off, and so is all behind it in its lane, though the shard says only `Gap` of that.
    pub(crate) fn note_held_lane(&mut self, tag: u64) {
        if let Some(request) = self.requests.of_tag(tag).map(|index| self.requests.get(index)) {
            self.held_lanes.entry(request.slot).or_insert(request.seq);
        }
    }

    /// Before those lanes are sent again. Or each round would rid them of one departed client, and execute the next one's write.
    pub(crate) fn abandon_in_held_lanes(&mut self, is_connected: impl Fn(Asker) -> bool) {
        if self.held_lanes.is_empty() {
            return;
        }
        let held = std::mem::take(&mut self.held_lanes);
        for shard in self.router.shards.indices() {
            let mut index = self.router.shards[shard].list.head;
            while index != NONE {
                let request = self.requests.get(index);
                if held.get(&request.slot).is_some_and(|first| request.seq >= *first)
                    && self.has_waited_long(request)
                    && !request.was_blocked
                {
                    match request.owner.asker() {
                        Some(asker) if is_connected(asker) && !request.is_expendable => {}
                        Some(_) => self.abandon_at(index),
                        None => self.drop_if_abandoned_wait(index),
                    }
                }
                index = self.requests.next_in_shard(index);
            }
        }
    }

    /// What is stuck at a primary is not sent to the next one if its client has left: it may be as deadly as what holds it up.
    /// If the client's input has only ended, it becomes expendable.
    pub(crate) fn abandon_stuck(
        &mut self,
        is_connected: impl Fn(Asker) -> bool,
        has_input_ended: impl Fn(Asker) -> bool,
    ) {
        if self.now_us < self.stuck_look_us {
            return;
        }
        self.stuck_look_us = self.now_us + STUCK_LOOK_US;
        for shard in self.router.shards.indices() {
            let shard = &self.router.shards[shard];
            let mut index = if shard.outage.open { NONE } else { shard.list.head };
            while index != NONE {
                let request = self.requests.get_mut(index);
                if let Some(asker) = request.owner.asker()
                    && !request.was_blocked
                    && self.now_us >= request.received_us + STUCK_US
                {
                    let is_write = matches!(request.kind, Kind::Write(_));
                    if is_connected(asker) {
                        request.is_expendable |=
                            has_input_ended(asker) && !(is_write && is_for_all_shards(request));
                    } else if is_write && request.progress == Progress::Sent {
                        self.abandon_at(index);
                    }
                }
                index = self.requests.next_in_shard(index);
            }
        }
    }

    /// The client of a request that was put off has left: it need not be executed any more.
    pub(crate) fn abandon(&mut self, tag: u64) {
        if let Some(index) = self.requests.of_tag(tag) {
            self.abandon_at(index);
        }
    }

    fn abandon_at(&mut self, index: RequestIndex) {
        let request = self.requests.get_mut(index);
        if std::mem::take(&mut request.is_expendable) {
            self.events.extend(request.owner.asker().map(Event::Dropped));
        }
        match (request.kind, request.owner) {
            (Kind::Write(_), _) if is_for_all_shards(request) => {}
            (Kind::Write(_), owner) => {
                self.abandon_write(index);
                if let Some(Asker { client, generation, reply }) = owner.asker() {
                    let first = self.departed.entry((client, generation)).or_insert(reply);
                    if (reply.wrapping_sub(*first) as i32) < 0 {
                        *first = reply;
                    }
                }
            }
            (Kind::Read(ReadOp::Command), Owner::Client(_)) => drop(self.take_out(index)),
            (Kind::Read(ReadOp::Command), Owner::Scatter { .. })
            | (Kind::Read(_), Owner::Snapshot { .. } | Owner::Wait { .. }) => {
                let ended = Box::new(self.take_out(index));
                self.events.push(Event::GivenUp(ended, respond::SHARD_DOWN));
            }
            _ => {}
        }
    }

    fn abandon_write(&mut self, index: RequestIndex) {
        // It may be a part of a command that waits for all of them.
        let ended = Box::new(self.replace_by_filler(index));
        self.events.push(Event::GivenUp(ended, respond::OUTCOME_UNKNOWN));
    }

    /// Before anything is sent again: no write is to be executed without an abandoned one before it.
    pub(super) fn abandon_later_writes(&mut self) {
        if self.departed.is_empty() {
            return;
        }
        let departed = std::mem::take(&mut self.departed);
        let is_later = |Asker { client, generation, reply }| {
            let first = departed.get(&(client, generation));
            first.is_some_and(|first| reply.wrapping_sub(*first) as i32 >= 0)
        };
        self.abandon_writes(|asker, request| !is_for_all_shards(request) && is_later(asker));
    }

    /// Those that are chosen are not sent, or not again.
    pub(crate) fn abandon_writes(&mut self, is_chosen: impl Fn(Asker, &Request) -> bool) {
        for shard in self.router.shards.indices() {
            let mut index = self.router.shards[shard].list.head;
            while index != NONE {
                let request = self.requests.get(index);
                let is_write = matches!(request.kind, Kind::Write(_)) && !request.was_blocked;
                if is_write && request.owner.asker().is_some_and(|it| is_chosen(it, request)) {
                    self.abandon_write(index);
                }
                index = self.requests.next_in_shard(index);
            }
        }
    }

    /// Leaves a command without effect in the request's place; returns the request as it was.
    pub(super) fn replace_by_filler(&mut self, index: RequestIndex) -> Request {
        let request = self.requests.get_mut(index);
        let was = request.clone();
        request.owner = Owner::Nobody;
        request.kind = Kind::Write(RecordOp::Command);
        request.body = Bytes::from_static(FILLER);
        let shard = &mut self.router.shards[was.shard];
        shard.blocked_bytes = shard.blocked_bytes + blocked_bytes(request) - blocked_bytes(&was);
        shard.unanswered_bytes = shard.unanswered_bytes + FILLER.len() - was.body.len();
        was
    }
}

/// Such a command is executed whether its client is there or not: other shards may have done so, and would differ for good.
fn is_for_all_shards(request: &Request) -> bool {
    matches!(request.owner, Owner::Scatter { .. }) && request.flags & flags::KEYLESS != 0
}
