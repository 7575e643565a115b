//! The way to the shards: which node is whose primary, the links to the nodes, and every request
//! from the moment it is routed until its final answer.
//!
//! The rest of the worker gives requests ([`Upstream::submit`]) and gets each one's final answer
//! once ([`Upstream::answered`], or [`Event::GivenUp`]). That primaries die, refuse and change in the
//! meantime is not seen outside. The rules, in the order of a request's life:
//! - It is appended to the list of its shard. If the shard flows (its primary's link is ready and
//!   nothing pauses it) it is sent at once, and so is everything before it in the list.
//! - A write gets its place in the lane when it is sent first, and keeps it.
//! - Reads and writes name the client's unanswered write before them, in whatever lane: the shard may refuse some
//!   for a moment, and executes none before those that were sent earlier.
//! - When the link breaks, a newer primary appears or the primary refuses, the unanswered requests
//!   of the shard become "waiting" and are sent again in list order once a primary is known, writes
//!   with the same lane and seq, so that each runs once.
//! - A stuck link (no pongs) alone proves nothing: its requests stay sent until it breaks or a newer
//!   primary appears; only the hold deadline starts to count. It counts until a primary answers.
//! - A read that was with two primaries when they ended is not sent to a third: it may be the cause.
//! - Past the deadline the owner gets an error that says whether the command surely did not run. A
//!   sent write stays in the list as a command without effect under the same seq: the lane has no
//!   hole then, and the command can no longer run afterwards unless it already did.
//!
//! Hot path: no allocation per request here, nothing blocks.

mod answers;
mod blocked;
mod hold;
mod lane;
mod link;
mod long_replies;
mod moments;
mod moves;
mod request;
mod router;
mod session;

pub(crate) use blocked::may_block;
pub use moments::LatestMoment;
pub(crate) use request::{Asker, Handle, Kind, Owner, Request};
pub use router::Outage;
pub(crate) use router::Router;

use super::{Action, respond};
use crate::core::index::{ClientIndex, LinkIndex, RequestIndex, ShardIndex};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command::{CommandSpec, flag};
use holdfast_proto::frame::push::Origin;
use holdfast_proto::frame::{
    ReadOp, ReadRequest, RecordHeader, RecordOp, Request as Frame, begin_write, flags,
};
use holdfast_proto::ids::{InstanceId, NodeId, ShardId, Term, WorkerId};
use holdfast_proto::migration;
use holdfast_proto::slot::Slot;
use holdfast_proto::topology::Founding;
use holdfast_proto::v1;
use index_vec::IndexVec;
use lane::Lanes;
use link::{Link, LinkState};
use long_replies::LongReplies;
use moves::Steps;
use request::{NONE, Progress, Requests};
use session::Session;
use std::collections::BTreeMap;

/// What an entry of the list costs besides its body, for the bound on held bytes.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 160;

/// The read operation that a plain command travels as.
pub(crate) const READ_COMMAND: Kind = Kind::Read(ReadOp::Command);
/// The write operation that a plain command travels as.
pub(crate) const WRITE_COMMAND: Kind = Kind::Write(RecordOp::Command);

/// What the caller of [`Upstream::submit`] knows of a request.
pub(crate) struct Draft {
    pub(crate) owner: Owner,
    pub(crate) kind: Kind,
    pub(crate) flags: u8,
    pub(crate) db: u16,
    pub(crate) slot: Slot,
    pub(crate) shard: ShardIndex,
    pub(crate) depends_on: Handle,
    pub(crate) command: u16,
    pub(crate) body: Bytes,
}

/// What happened besides answers, for the rest of the worker.
pub(crate) enum Event {
    /// No primary came in time, or it takes no writes: the request ends with this error.
    GivenUp(Box<Request>, &'static str),
    /// A request that [`Request::is_expendable`] was given up: nothing that its client has sent behind it may run.
    Dropped(Asker),
    /// Slots have moved so that this read must be routed again.
    Outdated(Box<Request>),
    /// A link stands. Its node is to be told of subscriptions; then [`Upstream::open`] lets requests
    /// follow.
    Greeted { link: LinkIndex },
    /// A primary is gone, silent or refuses: what it remembered of tracked keys may be lost.
    PrimaryDoubtful,
    /// The shard of these clients (index, generation) has room again.
    Room(Vec<(ClientIndex, u32)>),
}

/// What links and requests need to know of the configuration.
pub(crate) struct UpstreamConfig {
    pub(crate) cluster_id: [u8; 16],
    pub(crate) secret: [u8; 32],
    pub(crate) hold_deadline_us: u64,
    pub(crate) held_bytes_max: usize,
    pub(crate) latest_moment: LatestMoment,
}

/// Counted since the start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    /// Sent again after a failover.
    pub(crate) resent: u64,
    /// Ended with an error because no primary came in time.
    pub(crate) failed: u64,
}

/// Everything between a routed request and its answer.
pub(crate) struct Upstream {
    config: UpstreamConfig,
    /// Of the present event.
    now_us: u64,
    founding: Founding,
    instance: InstanceId,
    router: Router,
    links: IndexVec<LinkIndex, Link>,
    requests: Requests,
    lanes: Lanes,
    session: Session,
    long_replies: LongReplies,
    steps: Steps,
    tells_moments: bool,
    /// The link whose answer was handled last.
    answering: Option<LinkIndex>,
    /// Ticks are needed in a millisecond rather than in a tenth of a second.
    hurry: bool,
    /// Clients, with their generations, of which a write was abandoned since the last tick; and its reply.
    departed: BTreeMap<(ClientIndex, u32), u32>,
    /// Lanes in which a write of a backlog was put off since the last tick, and its seq.
    held_lanes: BTreeMap<Slot, u64>,
    /// When writes that are stuck are looked for next.
    stuck_look_us: u64,
    /// Until when nothing is given up, because this worker has stood still; 0: it never has.
    respite_us: u64,
    events: Vec<Event>,
    dirty_links: Vec<LinkIndex>,
    actions: Vec<Action>,
    pub(crate) counters: Counters,
}

impl Upstream {
    pub(crate) fn new(config: UpstreamConfig, worker: WorkerId) -> Self {
        Self {
            config,
            now_us: 0,
            founding: Founding::default(),
            instance: InstanceId::DEFAULT,
            router: Router::new(),
            links: IndexVec::new(),
            requests: Requests::new(),
            lanes: Lanes::new(worker),
            session: Session::Active,
            long_replies: LongReplies::default(),
            steps: Steps::default(),
            tells_moments: false,
            answering: None,
            hurry: false,
            departed: BTreeMap::new(),
            held_lanes: BTreeMap::new(),
            stuck_look_us: 0,
            respite_us: 0,
            events: Vec::new(),
            dirty_links: Vec::new(),
            actions: Vec::new(),
            counters: Counters::default(),
        }
    }

    pub(crate) fn set_now(&mut self, now_us: u64) {
        self.note_standstill(now_us);
        self.now_us = now_us;
    }

    /// Takes over newer metadata: shards, their primaries, where nodes listen.
    /// `holds`: see [`Upstream::follow_slots`].
    pub(crate) fn topology(
        &mut self,
        topology: &v1::Topology,
        holds: impl Fn(&Router, &mut Request) -> bool,
    ) {
        self.founding = topology.founding();
        self.instance = topology.own_instance();
        self.configure_moments(topology);
        let changed = self.router.update(topology);
        if !changed.is_empty() {
            self.follow_slots(&changed, holds);
        }
        for node in &topology.nodes {
            self.upsert_link(NodeId(node.id), &node.link_addr);
        }
        for link in self.links.indices() {
            let node = self.links[link].node;
            if !topology.nodes.iter().any(|info| info.id == node.0)
                && !self.links[link].addr.is_empty()
            {
                self.links[link].addr.clear();
                self.actions.push(Action::CloseLink { link });
            }
        }
        for shard in &topology.shards {
            if shard.primary_node != 0 {
                let (term, node) = (Term(shard.term), NodeId(shard.primary_node));
                self.learn_primary(ShardId(shard.id), term, node);
            }
        }
        self.forget_removed_primaries();
    }

    fn upsert_link(&mut self, node: NodeId, addr: &str) {
        match self.link_index(node) {
            Some(link) if self.links[link].addr != addr => {
                addr.clone_into(&mut self.links[link].addr);
                self.actions.push(Action::CloseLink { link });
            }
            Some(_) => {}
            None => {
                self.links.push(Link::new(node, addr.to_owned()));
                self.actions.push(Action::OpenLink { link: self.links.last_idx() });
            }
        }
    }

    /// Queues a request for its shard and sends it if the shard flows.
    pub(crate) fn submit(&mut self, draft: Draft) -> Handle {
        let shard_index = draft.shard;
        let size = draft.body.len() + REQUEST_OVERHEAD_BYTES;
        let index = self.requests.insert(Request {
            owner: draft.owner,
            kind: draft.kind,
            progress: Progress::Waiting,
            flags: draft.flags,
            db: draft.db,
            slot: draft.slot,
            shard: shard_index,
            attempts: 0,
            is_tracked: false,
            is_expendable: false,
            lost: 0,
            outlived: 0,
            seq: 0,
            worker: self.lanes.worker,
            depends_on: draft.depends_on,
            received_us: self.now_us,
            command: draft.command,
            in_lane: false,
            was_blocked: false,
            refused_unexecuted: false,
            outdated: false,
            wait_ends: None,
            held_back: false,
            body: draft.body,
        });
        let shard = &mut self.router.shards[shard_index];
        self.requests.push_to_shard(&mut shard.list, index);
        shard.unanswered += 1;
        shard.unanswered_bytes += size;
        let handle = self.requests.handle(index);
        if let Some(link) = self.flowing_link(shard_index) {
            self.send_or_refuse(index, link);
        } else {
            self.router.shards[shard_index].outage.held += 1;
        }
        handle
    }

    /// The link to send on, if the shard takes requests now.
    fn flowing_link(&self, shard: ShardIndex) -> Option<LinkIndex> {
        let shard = &self.router.shards[shard];
        if shard.paused_until_us.is_some() || !matches!(self.session, Session::Active) {
            return None;
        }
        let link = self.link_index(shard.primary.node?)?;
        (self.links[link].state == LinkState::Ready).then_some(link)
    }

    fn link_index(&self, node: NodeId) -> Option<LinkIndex> {
        self.links.position(|link| link.node == node)
    }

    /// A write that the disks have no room for ends here, before it has a place in its lane; and a read that may
    /// be what ended one primary after the other.
    fn send_or_refuse(&mut self, index: RequestIndex, link: LinkIndex) {
        if self.router.epoch > 0 && self.is_behind_moved_write(index) {
            return self.hold_back(index);
        }
        let request = self.requests.get(index);
        let full = self.router.shards[request.shard].out_of_room_since_us.is_some();
        let needs_room = matches!(request.kind, Kind::Write(op) if op.has_commands())
            && request.attempts == 0
            && request.owner != Owner::Nobody;
        let error = if full && needs_room {
            respond::OUT_OF_ROOM
        } else if request.outdated && matches!(request.kind, Kind::Read(_)) {
            if self.requests.before(request).is_some() {
                return self.hold_back(index);
            }
            let read = self.complete(index);
            return self.events.push(Event::Outdated(Box::new(read)));
        } else if self.is_deadly(index) {
            respond::ENDS_PRIMARIES
        } else {
            return self.send(index, link);
        };
        self.requests.skip(index);
        let request = self.complete(index);
        self.events.push(Event::GivenUp(Box::new(request), error));
    }

    fn send(&mut self, index: RequestIndex, link_index: LinkIndex) {
        if matches!(self.requests.get(index).kind, Kind::Write(_)) {
            self.tell_moment(link_index);
        }
        let tag = self.requests.renew_tag(index);
        self.requests.get_mut(index).is_tracked = false;
        let anew = self.requests.get(index).attempts == 0;
        if anew {
            self.take_seq(index);
        }
        if !anew {
            self.drop_if_abandoned_wait(index);
        }
        let request = self.requests.get(index);
        let shard = &mut self.router.shards[request.shard];
        let link = &mut self.links[link_index];
        if request.attempts > 0 {
            shard.outage.retried += 1;
            self.counters.resent += 1;
        }
        let void = request.outdated && matches!(request.kind, Kind::Write(_));
        let body = if void { respond::OUTDATED.as_bytes() } else { &request.body };
        let stamp = migration::stamp(shard.slots_epoch);
        let stamped = shard.slots_epoch > 0 && request.kind.has_keys() && !request.outdated;
        let stamp = if stamped { &stamp[..] } else { &[] };
        match request.kind {
            Kind::Write(op) => {
                let current = request.worker == self.lanes.worker;
                let first_unacked = if current {
                    self.requests.first_unacked(&self.lanes, request.slot)
                } else {
                    0
                };
                let header = RecordHeader {
                    op,
                    flags: request.flags & !flags::VALKEY | if void { flags::REFUSED } else { 0 },
                    db: request.db,
                    slot: request.slot,
                    worker: request.worker,
                    seq: request.seq,
                    first_unacked: first_unacked.min(request.seq),
                    after: self.requests.predecessor(request),
                    tag,
                    body_len: (body.len() + stamp.len()) as u32,
                };
                begin_write(shard.id, &header, &mut link.out);
            }
            Kind::Read(op) => {
                let before = self.requests.before(request);
                let (depends_on_slot, depends_on_seq) =
                    before.map_or_else(Default::default, |write| (write.slot, write.seq));
                let again = op == ReadOp::Publish && request.attempts > 0;
                let read = ReadRequest {
                    shard: shard.id,
                    flags: request.flags | if again { flags::RESENT } else { 0 },
                    db: request.db,
                    slot: request.slot,
                    tag,
                    depends_on_slot,
                    depends_on_seq,
                    op,
                    body: Bytes::new(),
                };
                read.begin(body.len() + stamp.len(), &mut link.out);
            }
        }
        link.out.extend_from_slice(body);
        link.out.extend_from_slice(stamp);
        let request = self.requests.get_mut(index);
        request.attempts += 1;
        (request.progress, request.held_back) = (Progress::Sent, false);
        self.mark_link(link_index);
    }

    /// Gives a write its place in its lane.
    fn take_seq(&mut self, index: RequestIndex) {
        let request = self.requests.get_mut(index);
        if matches!(request.kind, Kind::Read(_)) {
            return;
        }
        if matches!(request.kind, Kind::Write(op) if op.is_round()) {
            // Behind a write that waits for a lock it might wait for itself.
            let is_free = |slot: &Slot| {
                self.router.shard_of(*slot) == Some(request.shard)
                    && self.lanes.lane(*slot).unanswered.is_empty()
            };
            let mut slots = migration::slots(request.slot.get().into()..=u32::MAX);
            request.slot = slots.find(is_free).unwrap_or(request.slot);
        }
        request.seq = self.lanes.take_seq(request.slot);
        request.worker = self.lanes.worker;
        request.in_lane = true;
        let slot = request.slot;
        self.requests.push_to_lane(&mut self.lanes.lane_mut(slot).unanswered, index);
    }

    /// Sends everything of a shard that waits, in order, if the shard flows.
    fn flush(&mut self, shard_index: ShardIndex) {
        self.flush_where(shard_index, |_| true);
    }

    fn flush_where(&mut self, shard_index: ShardIndex, is_concerned: impl Fn(&Request) -> bool) {
        let Some(link) = self.flowing_link(shard_index) else { return };
        self.abandon_later_writes();
        let shard = &mut self.router.shards[shard_index];
        if !self.links[link].stuck {
            shard.down_since_us = None;
        }
        let mut index = shard.list.head;
        while index != NONE {
            let next = self.requests.next_in_shard(index);
            let request = self.requests.get(index);
            if request.progress == Progress::Waiting && is_concerned(request) {
                self.send_or_refuse(index, link);
            }
            index = next;
        }
    }

    /// Writes a frame to a link, ahead of what is sent there next.
    pub(crate) fn write(&mut self, link: LinkIndex, frame: &Frame) {
        frame.encode(&mut self.links[link].out);
        self.mark_link(link);
    }

    /// Writes a frame to every node that takes requests.
    pub(crate) fn write_to_all(&mut self, frame: &Frame) {
        for link in self.links.indices() {
            if self.links[link].state == LinkState::Ready {
                self.write(link, frame);
            }
        }
    }

    fn mark_link(&mut self, link: LinkIndex) {
        if !self.links[link].dirty {
            self.links[link].dirty = true;
            self.dirty_links.push(link);
        }
    }

    // ---- what the rest of the worker asks --------------------------------------------------------

    /// Where slots and shards are.
    pub(crate) fn map(&self) -> &Router {
        &self.router
    }

    /// The worker id of the present session.
    pub(crate) fn worker(&self) -> WorkerId {
        self.lanes.worker
    }

    /// Is the request still unanswered?
    pub(crate) fn is_open(&self, handle: Handle) -> bool {
        self.requests.resolve(handle).is_some()
    }

    /// The client whose present request has this tag, and as which reply it is answered.
    pub(crate) fn asker_of_tag(&self, tag: u64) -> Option<Asker> {
        self.requests.get(self.requests.of_tag(tag)?).owner.asker()
    }

    /// Notes [`Request::is_tracked`], and returns who has asked.
    pub(crate) fn note_tracked(&mut self, tag: u64) -> Option<Asker> {
        let request = self.requests.get_mut(self.requests.of_tag(tag)?);
        request.is_tracked = true;
        request.owner.asker()
    }

    /// [`Self::asker_of_tag`] by handle.
    pub(crate) fn asker_of(&self, handle: Handle) -> Option<Asker> {
        self.requests.resolve(handle)?.owner.asker()
    }

    /// Requests without an answer; of these, requests whose shard has no primary.
    pub(crate) fn unanswered(&self) -> (usize, usize) {
        let down = self.router.shards.iter().filter(|shard| shard.down_since_us.is_some());
        (self.requests.len(), down.map(|shard| shard.unanswered).sum())
    }

    pub(crate) fn has_no_room(&self, shard: ShardIndex) -> bool {
        self.passing_bytes(shard) >= self.config.held_bytes_max
    }

    /// The shard that a script of this length for `shard` has to wait for. Each admits one of any length, and a short `EVALSHA`
    /// can become megabytes: so a long one also waits while those that answer hold as much as all may.
    pub(crate) fn without_room_for_script(
        &mut self,
        shard: ShardIndex,
        len: usize,
    ) -> Option<ShardIndex> {
        const LONG_BYTES: usize = 256 << 10;
        if self.has_no_room(shard) {
            return Some(shard);
        }
        if len < LONG_BYTES {
            return None;
        }
        let shards = self.map().serving_shards();
        let answering = || {
            shards.iter().copied().filter(|it| self.router.shards[*it].silent_since_us().is_none())
        };
        let bytes: usize = answering().map(|it| self.passing_bytes(it)).sum();
        let are_full = bytes / shards.len().max(1) >= self.config.held_bytes_max;
        let fullest = answering().max_by_key(|it| self.passing_bytes(*it)).filter(|_| are_full)?;
        self.router.shards[fullest].stalls_others = true;
        Some(fullest)
    }

    /// Of the requests whose answers come by themselves.
    fn passing_bytes(&self, shard: ShardIndex) -> usize {
        let shard = &self.router.shards[shard];
        shard.unanswered_bytes - shard.blocked_bytes
    }

    /// [`Event::Room`] will name the client (index, generation): when there is room, or when what waits
    /// since then is overdue.
    pub(crate) fn wait_for_room(
        &mut self,
        shard: ShardIndex,
        client: (ClientIndex, u32),
        since_us: u64,
    ) {
        self.router.shards[shard].stalled_clients.push((client, since_us));
    }

    /// Is the shard without a primary, and has what waits for it since then waited long enough?
    pub(crate) fn is_overdue(&self, shard: ShardIndex, since_us: u64) -> bool {
        let deadline_us = self.config.hold_deadline_us;
        let silent = self.router.shards[shard].silent_since_us().filter(|_| !self.has_respite());
        silent.is_some_and(|silent_us| self.now_us >= silent_us.max(since_us) + deadline_us)
    }

    /// Did the answer that was handled last come from the shard's known and living primary?
    pub(crate) fn is_answered_by_primary(&self, shard: ShardIndex) -> bool {
        let primary = self.router.shards[shard].primary.node;
        self.answering.is_some_and(|link| {
            let link = &self.links[link];
            Some(link.node) == primary && link.state == LinkState::Ready && !link.stuck
        })
    }

    /// What the node has said of the message that has just come; an older one says nothing.
    pub(crate) fn take_origin(&mut self, link: LinkIndex) -> Option<Origin> {
        self.links[link].origin.take()
    }

    /// The version of the metadata that every connected node acts by; `None` without any.
    pub(crate) fn followed_version(&self) -> Option<u64> {
        let connected = self.links.iter().filter(|link| link.must_confirm());
        connected.map(|link| link.follows).min()
    }

    /// The last registration that every connected node has taken note of.
    pub(crate) fn registered(&self) -> Option<u64> {
        let connected = self.links.iter().filter(|link| link.must_confirm());
        connected.map(|link| link.registered).min()
    }

    /// The last registration that the node of this link has taken note of.
    pub(crate) fn registered_at(&self, link: LinkIndex) -> u64 {
        self.links[link].registered
    }

    pub(crate) fn note_registered(&mut self, link: LinkIndex, number: u64) {
        let link = &mut self.links[link];
        link.registered = link.registered.max(number);
    }

    // ---- what the shell does with links ----------------------------------------------------------

    pub(crate) fn is_heard(&self, link: LinkIndex) -> bool {
        self.links[link].state == LinkState::Ready && !self.links[link].is_silent(self.now_us)
    }

    pub(crate) fn link_addr(&self, link: LinkIndex) -> Option<&str> {
        let addr = self.links[link].addr.as_str();
        (!addr.is_empty()).then_some(addr)
    }

    pub(crate) fn link_up(&mut self, link: LinkIndex) {
        let (cluster_id, secret) = (self.config.cluster_id, self.config.secret);
        self.links[link].greet(
            self.now_us,
            cluster_id,
            secret,
            self.lanes.worker,
            self.founding,
            self.instance,
        );
        self.mark_link(link);
    }

    /// Forgets all connections without doubting any primary. No request is under way.
    pub(crate) fn reset_links(&mut self) {
        for link in &mut self.links {
            *link = Link::new(link.node, std::mem::take(&mut link.addr));
            link.is_awaited = true;
        }
    }

    pub(crate) fn link_down(&mut self, link: LinkIndex) {
        self.links[link].is_awaited = false;
        if self.links[link].state != LinkState::Down {
            self.link_lost(link);
        }
    }

    pub(crate) fn link_output(&mut self, link: LinkIndex) -> &mut BytesMut {
        self.links[link].dirty = false;
        &mut self.links[link].out
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn take_dirty(&mut self, links: &mut Vec<LinkIndex>, actions: &mut Vec<Action>) {
        links.append(&mut self.dirty_links);
        actions.append(&mut self.actions);
    }

    /// Something is due at the next tick.
    pub(crate) fn hurry_up(&mut self) {
        self.hurry = true;
    }

    pub(crate) fn is_in_hurry(&self) -> bool {
        self.hurry
    }
}

/// Its only key is its first argument.
pub(crate) fn is_single_key(spec: &CommandSpec) -> bool {
    spec.first_key == 1 && spec.last_key == 1 && !spec.flags.has(flag::MOVABLEKEYS)
}

#[cfg(test)]
impl Upstream {
    pub(crate) fn skipped_count(&self) -> usize {
        self.requests.skipped_count()
    }
}
