//! Read-only commands with keys on several shards see them at one instant ([`holdfast_proto::snapshot_read`]).
//!
//! The first attempts disturb nobody. Later ones ask the primaries to hold writes back between the rounds, each time
//! with more patience. The client's next command waits: it must not see an older state than a repeated attempt does.

mod attempt;
mod group;

use super::local::Handler;
use super::routing::is_logged;
use super::{Census, CrossShard, Resolved, tracking};
use crate::core::base::{BODY_BYTES_MAX, Base};
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::respond;
use crate::core::stats::NO_COMMAND;
use crate::core::upstream::{Asker, Draft, Handle, Kind, Owner};
use attempt::{Attempt, Marks, Next};
use group::{Group, Member};
use holdfast_proto::frame::ReadOp;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::snapshot_read::{Step, Trailer};
use holdfast_proto::transaction::{TOO_LARGE, VALUES_BYTES_MAX};
use slab::Slab;

/// The longest hold, by the number of conflicts so far; the last one repeats. A hold mostly ends after a round trip.
const HOLDS_MS: [u8; 9] = [0, 0, 2, 4, 8, 16, 32, 64, 128];
/// After so many the read takes locks, as a transaction: holds do not help against keys that other transactions lock.
const CONFLICTS_MAX: usize = 4;
/// Those that a move of slots has spoilt count too.
const ATTEMPTS_MAX: u32 = 32;
/// A shard's answer that is kept even when the reads under way hold the clients' whole budget.
pub(super) const SHORT_BYTES: usize = 16 * 1024;
pub(super) const NO_ROOM: &[u8] =
    b"-TRYAGAIN Too many large reads over several shards are under way\r\n";

/// The reads of a worker that are under way.
#[derive(Default)]
pub(crate) struct SnapshotReads {
    reads: Slab<SnapshotRead>,
    group: Option<Group>,
    /// What the reads hold between their rounds.
    bytes: usize,
    marks: Marks,
}

/// One such command, or a [`group`] of them.
struct SnapshotRead {
    /// Of the first.
    asker: Asker,
    members: Vec<Member>,
    resolved: Resolved,
    request: RawRequest,
    db: u16,
    flags: u8,
    begun_us: u64,
    attempt: Attempt,
    attempts: u32,
    conflicts: usize,
    /// The most that its attempts have kept, or sent on to be evaluated: its part of [`SnapshotReads::bytes`].
    bytes: usize,
}

impl SnapshotRead {
    fn hold_ms(&self) -> u8 {
        HOLDS_MS[self.conflicts.min(HOLDS_MS.len() - 1)]
    }
}

/// With all values that may be fetched for it. A node closes the link on which a longer one comes.
fn fits_a_frame(request: &RawRequest) -> bool {
    request.raw.len() + VALUES_BYTES_MAX <= BODY_BYTES_MAX
}

impl SnapshotReads {
    pub(super) fn route(
        &mut self,
        base: &mut Base,
        census: &mut Census,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        if !fits_a_frame(&request) {
            return base.reject(index, resolved.index, TOO_LARGE);
        }
        let is_stuck = |shard: &ShardIndex| {
            base.upstream.has_no_room(*shard) || base.is_overdue(index, *shard)
        };
        let is_needed = |shard: &ShardIndex| {
            let attempt = Attempt::new(&base.locator(), base.db_of(index), resolved, &request);
            attempt.is_some_and(|it| {
                it.slots().any(|slot| base.upstream.map().shard_of(slot) == Some(*shard))
            })
        };
        let stuck =
            base.upstream.map().serving_shards().iter().copied().filter(is_stuck).find(is_needed);
        if let Some(shard) = stuck {
            return base.park_for_shard(index, shard, request);
        }
        census.count(base, index, resolved.spec, &request, true);
        base.stats.commands += 1;
        let Some(client) = base.clients.get_mut(index) else { return };
        let asker =
            Asker { client: index, generation: client.generation, reply: client.expect_reply() };
        self.add_to_group(asker, resolved, request);
        if resolved.spec.name != "mget" {
            self.close_group(base);
        }
    }

    /// A move has parted the keys of a read that was sent to one shard. `None`: a later command of its client may
    /// have been executed.
    pub(super) fn reroute_as_snapshot(
        &mut self,
        base: &mut Base,
        asker: Asker,
        resolved: Resolved,
        request: RawRequest,
    ) -> Option<()> {
        let client = base.clients.of_generation(asker.client, asker.generation);
        client.filter(|client| client.is_last_reply(asker.reply) && fits_a_frame(&request))?;
        self.begin_snapshot(base, vec![(asker, request.clone())], resolved, request);
        Some(())
    }

    /// `request` has the keys of all members.
    fn begin_snapshot(
        &mut self,
        base: &mut Base,
        members: Vec<Member>,
        resolved: Resolved,
        request: RawRequest,
    ) {
        let asker = members[0].0;
        let Some(client) = base.clients.get(asker.client) else { return };
        let Some(mut attempt) = Attempt::new(&base.locator(), client.db, resolved, &request) else {
            let error = respond::error_bytes(respond::SLOT_NOT_SERVED);
            return answer_members(base, &members, resolved, base.now_us, &error);
        };
        if base.topology.has_transactions() {
            attempt.date(&self.marks);
        }
        let index = self.reads.insert(SnapshotRead {
            asker,
            members,
            resolved,
            request,
            db: client.db,
            flags: client.frame_flags(base.settings.compatibility),
            begun_us: base.now_us,
            attempt,
            attempts: 1,
            conflicts: 0,
            bytes: 0,
        });
        self.send_round(base, index, Some(asker));
    }

    /// Without an `asker` the answers are dropped.
    fn send_round(&mut self, base: &mut Base, index: usize, asker: Option<Asker>) {
        let read = &mut self.reads[index];
        // The map may have changed since the last round. Then so have the versions.
        if read.attempt.slots().any(|slot| base.upstream.map().shard_of(slot).is_none()) {
            if asker.is_some() {
                self.finish(base, index, &respond::error_bytes(respond::SLOT_NOT_SERVED));
            }
            return;
        }
        let index = index as u32;
        let trailer = Trailer { reader: index, hold_ms: read.hold_ms(), step: read.attempt.step };
        let client = asker.and_then(|asker| base.clients.get(asker.client));
        for (part, (slot, body)) in (0..).zip(read.attempt.ask(&read.request, trailer)) {
            let shard = base.upstream.map().shard_of(slot).expect("every slot has its shard");
            base.upstream.submit(Draft {
                owner: asker.map_or(Owner::Nobody, |asker| Owner::Snapshot { index, part, asker }),
                kind: Kind::Read(ReadOp::Snapshot),
                flags: read.flags,
                db: read.db,
                slot,
                shard,
                depends_on: client.map_or(Handle::NOWHERE, |client| client.last_write(shard)),
                command: NO_COMMAND,
                body,
            });
        }
    }

    /// A shard has answered; the last one of a round decides how it goes on.
    pub(crate) fn answered(
        &mut self,
        base: &mut Base,
        cross_shard: &mut CrossShard,
        index: usize,
        part: usize,
        payload: &[u8],
    ) {
        let read = &mut self.reads[index];
        let holds = read.hold_ms() > 0 && matches!(read.attempt.step, Step::Execute | Step::Fetch);
        // What the others keep counts, so that one of any size can end.
        let is_crowded = self.bytes - read.bytes > base.clients.budget.bytes_max;
        let refused =
            is_crowded && payload.len() > SHORT_BYTES && read.attempt.step != Step::Evaluate;
        let next =
            read.attempt.answered(part, if refused { NO_ROOM } else { payload }, &mut self.marks);
        let grown = read.attempt.bytes().saturating_sub(read.bytes);
        (read.bytes, self.bytes) = (read.bytes + grown, self.bytes + grown);
        let Some(next) = next else { return };
        let (asker, is_wanted) = (read.asker, base.clients.is_connected(read.asker));
        read.conflicts += usize::from(matches!(next, Next::Conflict));
        if holds && !(is_wanted && matches!(next, Next::Round)) {
            // Only to end the holds.
            read.attempt.step = Step::Validate;
            self.send_round(base, index, None);
        }
        match next {
            _ if !is_wanted => drop(self.remove_snapshot(index)),
            Next::Round => self.send_round(base, index, Some(asker)),
            Next::Reply(reply) => self.finish(base, index, &reply),
            Next::Conflict | Next::Outdated => self.retry_snapshot(base, cross_shard, index),
        }
    }

    fn retry_snapshot(&mut self, base: &mut Base, cross_shard: &mut CrossShard, index: usize) {
        let read = &self.reads[index];
        if read.conflicts >= CONFLICTS_MAX && base.topology.has_transactions() {
            return cross_shard.read_under_locks(base, read.asker, index, read.request.raw.clone());
        }
        let error = match Attempt::new(&base.locator(), read.db, read.resolved, &read.request) {
            _ if read.attempts == ATTEMPTS_MAX => respond::NO_SNAPSHOT,
            None => respond::SLOT_NOT_SERVED,
            Some(attempt) => {
                let read = &mut self.reads[index];
                (read.attempt, read.attempts) = (attempt, read.attempts + 1);
                base.stats.snapshot_retries += 1;
                let asker = read.asker;
                return self.send_round(base, index, Some(asker));
            }
        };
        self.finish(base, index, &respond::error_bytes(error));
    }

    fn remove_snapshot(&mut self, index: usize) -> SnapshotRead {
        let read = self.reads.remove(index);
        self.bytes -= read.bytes;
        read
    }

    pub(crate) fn finish(&mut self, base: &mut Base, index: usize, reply: &[u8]) {
        let SnapshotRead { members, resolved, begun_us, .. } = self.remove_snapshot(index);
        answer_members(base, &members, resolved, begun_us, reply);
    }
}

/// Whether a command is read in this way if its keys are on several shards.
pub(super) fn reads_snapshot(resolved: Resolved, request: &RawRequest) -> bool {
    let names_its_keys = match resolved.handler {
        Handler::Spread(spread) => spread.has_keys(),
        Handler::Data => resolved.spec.name != "sort_ro",
        _ => false,
    };
    names_its_keys && !is_logged(resolved.spec, request)
}

fn answer_members(
    base: &mut Base,
    members: &[Member],
    resolved: Resolved,
    begun_us: u64,
    reply: &[u8],
) {
    for ((asker, request), reply) in members.iter().zip(group::shares(members, reply)) {
        base.stats.count_answer(resolved.index, base.now_us - begun_us, &reply);
        if !base.clients.is_connected(*asker) {
            continue;
        }
        base.clients.answer(asker.client, asker.reply, &reply);
        // No primary has noted the reader.
        let is_tracked = tracking::tracking_flag(base, asker.client, resolved.spec) != 0;
        if is_tracked || tracking::is_overtaken(base, *asker) {
            tracking::invalidate_read(base, *asker, &request.raw);
        }
    }
}

#[cfg(test)]
impl SnapshotReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
