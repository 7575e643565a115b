//! Blocked commands: how they are served, and how they end otherwise.

use super::Place;
use crate::Engine;
use crate::commands::is_option;
use crate::effects::Step;
use crate::session::blocking::{BlockKind, BlockRequest, WaitedKey, Waiter, WaiterName};
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use crate::store::Clock;
use crate::store::entry::Entry;
use crate::types::num::LongDouble;
use holdfast_proto::frame::{AnswerStatus, UnblockReason};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::PEEK;
use std::collections::{BTreeMap, BTreeSet};

/// Of the record whose changes waiters are served with.
struct Turn {
    seed: u64,
    index: u32,
    /// Bytes of their replies, also of those that were not held.
    replied: usize,
    /// How often waiters were looked at, with what it is worth that they were run in vain.
    looks: usize,
}

/// Beyond so many waiters are left over. An element that moves to and fro has all of its lists' looked at each time.
const LOOKS_MAX: usize = 2_000_000;
/// Of a command that is run again.
const BYTES_PER_LOOK: usize = 32;
/// Once a batch has replies of this length, waiters are left over: any number of them may read one long entry.
const REPLY_BYTES_ENOUGH: usize = 32 << 20;

/// After a waiter of a proxy was woken for an element, those behind it leave that alone for so long.
const PROMISED_MS: u64 = 50;
/// A waiter with a locked key is looked at again after so long.
const LOCKED_MS: u64 = 2;

fn is_peek(waiter: &Waiter) -> bool {
    waiter.command.strip_prefix(b"*4\r\n$5\r\n").is_some_and(|rest| rest.starts_with(PEEK))
}

impl Engine {
    /// Ends the wait of a blocked command and answers it (unless its client is gone); whether it
    /// waited.
    pub(super) fn unblock(
        &mut self,
        slot: Slot,
        worker: WorkerId,
        body: &[u8],
        out: &mut Outcomes,
    ) -> bool {
        let parsed = body.first_chunk::<8>().zip(body.get(8));
        let Some((seq, reason)) = parsed else {
            return false;
        };
        let seq = u64::from_le_bytes(*seq);
        let name = WaiterName { worker, slot, seq };
        if *reason == UnblockReason::Suspended as u8 {
            if let Some(tag) = body[9..].first_chunk() {
                self.space.waiters.suspend(name, u64::from_le_bytes(*tag));
            }
            return false;
        }
        let waiter = match self.space.waiters.find(name) {
            Some(order) if *reason == UnblockReason::Timeout as u8 => {
                // A time-out proposed too early (by a primary whose clock ran ahead) is void.
                let request = self.space.waiters.get(order).map(|waiter| &waiter.request);
                let is_due = |at: Option<u64>| at.is_some_and(|at| at <= self.time_ms);
                let over = request.is_some_and(|request| request.is_over(self.time_ms));
                if !over && is_due(request.and_then(|request| request.look_again_ms)) {
                    self.look_again_with_others(order, name);
                }
                if over { self.space.waiters.remove(order) } else { None }
            }
            Some(order) => self.space.waiters.remove(order),
            None => None,
        };
        let waited = waiter.is_some();
        if *reason == UnblockReason::Gone as u8 {
            self.lanes.forget_blocked(slot, worker, seq);
            self.space.recorder.push(Step::Forget { waiter: name });
        } else if let Some(waiter) = waiter {
            let start = out.buf.len();
            let mut reply = Reply::new(&mut out.buf, waiter.resp3);
            if *reason == UnblockReason::Error as u8 {
                reply.error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
            } else {
                reply.null_array();
            }
            self.space.recorder.push(Step::Unblock { waiter: name, reply: &out.buf[start..] });
            self.answer_waiter(&waiter, start, 0, out);
        }
        waited
    }

    /// Together with some whose time has come too, as far as that is quick: nobody can defer this record.
    fn look_again_with_others(&mut self, order: u64, name: WaiterName) {
        const BYTES_MAX: usize = 4 << 20;
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        // About what they go through.
        let (mut orders, mut bytes, mut costs) = (BTreeSet::from([order]), 0, BTreeMap::new());
        'others: for other in self.space.waiters.to_look_again(name, self.time_ms) {
            let Some(waiter) = self.space.waiters.get(other) else { continue };
            let (db, names) = (waiter.db, waiter.request.keys.clone());
            bytes += waiter.counted();
            let mut keys = self.space.keys(db, clock);
            for name in names {
                if let Some(value) = keys.peek_live(&name).map(Entry::value) {
                    let cost = *costs.entry((db, name)).or_insert_with(|| {
                        let (cost, measuring) = value.retry_cost(BYTES_MAX);
                        bytes += measuring;
                        cost
                    });
                    bytes += cost;
                }
                if bytes > BYTES_MAX {
                    break 'others;
                }
            }
            orders.insert(other);
        }
        self.space.waiters.look_again_at(orders);
    }

    /// Runs the commands again that wait for keys changed by this record, until nothing changes.
    pub(super) fn serve_waiters(
        &mut self,
        seed: u64,
        index: u32,
        position: &mut u32,
        out: &mut Outcomes,
    ) {
        let turn = &mut Turn { seed, index, replied: 0, looks: 0 };
        for db in self.space.waiters.take_replaced() {
            self.serve_database(db, turn, position, out);
        }
        if let Some(order) = self.space.waiters.take_resumed() {
            self.serve_by_any_key(order, turn, position, out);
        }
        for order in self.space.waiters.take_looking() {
            let kind = self.space.waiters.get(order).map(|waiter| waiter.request.kind);
            if kind == Some(BlockKind::StreamGroup) {
                // It is run whatever its keys are.
                self.serve(order, None, turn, position, out);
            } else {
                self.serve_by_any_key(order, turn, position, out);
            }
        }
        while let together @ 1.. = self.space.waiters.ready_count() {
            // A command looks at all its keys: to run it for each would take the square of their number.
            let mut in_vain = BTreeSet::new();
            for _ in 0..together {
                let Some(place) = self.space.waiters.take_ready() else { return };
                self.serve_key(&place, &mut in_vain, turn, position, out);
            }
        }
    }

    /// One key at a time: the names of all may take as much as the data.
    fn serve_database(&mut self, db: u16, turn: &mut Turn, position: &mut u32, out: &mut Outcomes) {
        let (mut last, mut in_vain) = (None, BTreeSet::new());
        loop {
            let data = &self.space.dbs[usize::from(db)];
            let next = self.space.waiters.next_to_look_at(db, last, |key| {
                data.slot(Slot::of_key(key).index())?.entries.get(key)?.value().serves()
            });
            let Some(place) = next else { return };
            self.serve_key(&place, &mut in_vain, turn, position, out);
            last = Some(place);
        }
    }

    /// Runs those that wait for a key, but for those that were run `in_vain`.
    #[inline]
    fn serve_key(
        &mut self,
        place: &WaitedKey,
        in_vain: &mut BTreeSet<u64>,
        turn: &mut Turn,
        position: &mut u32,
        out: &mut Outcomes,
    ) {
        let (mut kind, mut looked_at, mut promised) = (None, None, 0);
        let has_group_readers = self.space.waiters.has_group_readers(place);
        // A push usually serves one of thousands of waiters, so they are fetched in doubling portions.
        let (mut orders, mut from, mut count) = (Vec::new().into_iter(), 0, 1);
        while let Some(order) = orders.next().or_else(|| {
            count *= 2;
            orders = self.space.waiters.waiting_for(place, from, count).into_iter();
            orders.next()
        }) {
            from = order + 1;
            let is_peek = self.space.waiters.get(order).is_some_and(is_peek);
            let len = || self.space.entry(place.0, &place.1)?.value().aggregate_len();
            // One that takes at once would take the element of a waiter before it.
            if promised > 0 && (!is_peek || len().is_some_and(|len| len <= promised)) {
                promised = usize::MAX;
                self.put_off(order, PROMISED_MS);
                continue;
            }
            // Only a waiter that has run can have changed it.
            if looked_at.replace(*position) != Some(*position) {
                kind = self.kind_of(place);
            }
            if kind.is_none() && !has_group_readers && promised == 0 {
                return;
            }
            if !in_vain.contains(&order) && self.serve(order, kind, turn, position, out) {
                in_vain.insert(order);
            }
            promised += usize::from(is_peek && self.space.waiters.get(order).is_none());
        }
    }

    /// Has a waiter looked at again after so long, at the latest.
    fn put_off(&mut self, order: u64, ms: u64) {
        let at_ms = self.time_ms + ms;
        let is_later = |waiter: &Waiter| waiter.request.look_again_ms.is_none_or(|at| at > at_ms);
        if self.space.waiters.get(order).is_some_and(is_later) {
            self.space.waiters.set_look_again(order, Some(at_ms));
        }
    }

    /// See [`PEEK`]. `Some`: it waits.
    pub(super) fn peek(
        &mut self,
        db: u16,
        args: &[&[u8]],
        mut reply: Reply<'_>,
    ) -> Option<BlockRequest> {
        let kind = if is_option(args[0], "BLPOP") { BlockKind::List } else { BlockKind::ZSet };
        let place: WaitedKey = (db, args[1].into());
        if self.kind_of(&place) == Some(kind) {
            reply.ok();
            return None;
        }
        let seconds = LongDouble::parse(args[2]).map_or(0.0, LongDouble::to_f64);
        let ms = Some((seconds * 1000.0).ceil() as u64).filter(|ms| *ms > 0);
        let deadline_ms = ms.map(|ms| self.time_ms.saturating_add(ms));
        let keys = [place.1].into_iter().collect();
        Some(BlockRequest { keys, deadline_ms, kind, look_again_ms: None, command: None })
    }

    fn serve_by_any_key(
        &mut self,
        order: u64,
        turn: &mut Turn,
        position: &mut u32,
        out: &mut Outcomes,
    ) {
        let Some(waiter) = self.space.waiters.get(order) else { return };
        let (db, keys) = (waiter.db, waiter.request.keys.clone());
        for key in keys {
            let kind = self.kind_of(&(db, key));
            if self.serve(order, kind, turn, position, out)
                || self.space.waiters.get(order).is_none()
            {
                break;
            }
        }
    }

    /// Which waits the key can end now. A primary leaves an expired key where it is, since that would have to be logged.
    fn kind_of(&mut self, (db, key): &WaitedKey) -> Option<BlockKind> {
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: false, script: false };
        self.space.keys(*db, clock).peek(key)?.serves()
    }

    /// Whether it has read streams in vain, or is left to a later entry: nothing that another waiter does changes that.
    fn serve(
        &mut self,
        order: u64,
        kind: Option<BlockKind>,
        turn: &mut Turn,
        position: &mut u32,
        out: &mut Outcomes,
    ) -> bool {
        let Some(waiter) = self.space.waiters.get(order) else { return false };
        let wanted = waiter.request.kind;
        turn.looks += 1;
        if waiter.suspended || (Some(wanted) != kind && wanted != BlockKind::StreamGroup) {
            return false;
        }
        if self.space.transactions.has_locks()
            && self.is_command_locked(waiter.db, waiter.name.slot, &waiter.command)
        {
            self.put_off(order, LOCKED_MS);
            return true;
        }
        // It would take its element, and its reply might not be held.
        let is_late = turn.looks > LOOKS_MAX;
        if is_late || turn.replied.max(out.buf.len()) >= REPLY_BYTES_ENOUGH {
            self.space.waiters.leave_over(order);
            return true;
        }
        self.holding.begin_record(out.buf.len());
        let waiter = waiter.clone();
        *position += 1;
        let place = Place {
            db: waiter.db,
            resp3: waiter.resp3,
            in_exec: false,
            is_counted: true,
            out_of_memory: false,
            no_replicas: false,
            seed: turn.seed,
            index: turn.index,
            position: *position,
        };
        let (start, memory) = (out.buf.len(), self.space.memory_of(waiter.db));
        self.holding.begin_reply(start);
        if let Some(request) = self.execute_waiter(place, &waiter, &mut out.buf) {
            if request.look_again_ms != waiter.request.look_again_ms {
                self.space.waiters.set_look_again(order, request.look_again_ms);
            }
            out.buf.truncate(start);
            turn.looks += waiter.counted() / BYTES_PER_LOOK;
            return wanted.leaves_elements();
        }
        turn.replied += out.buf.len() - start + self.holding.skipped;
        self.holding.end_reply(&mut out.buf, start);
        self.space.waiters.remove(order);
        let freed = memory.saturating_sub(self.space.memory_of(waiter.db));
        self.answer_waiter(&waiter, start, freed, out);
        false
    }

    /// Keeps and sends the final reply of a blocked command, which stands from `start` on, and has `freed` bytes of the data.
    pub(crate) fn answer_waiter(
        &mut self,
        waiter: &Waiter,
        start: usize,
        freed: usize,
        out: &mut Outcomes,
    ) {
        let WaiterName { worker, slot, seq } = waiter.name;
        let kept = self.to_keep(&out.buf[start..], freed);
        self.lanes.unblocked(slot, worker, seq, kept);
        out.finish(worker, waiter.tag, AnswerStatus::Reply, start);
    }
}
