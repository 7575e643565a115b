//! The consensus loop's part in executing first (`shard/primary/mod.rs`): it gathers requests into a batch, has the executor
//! turn that into an entry, and proposes the entry.
//!
//! The executor is told the entry's index beforehand. So nothing else may be proposed while it has a batch, and
//! requests of the sentinels that would do so wait. Most give up soon. But the replacement of a lost replica must not
//! depend on a client's scripts: its membership changes keep their turn, and a script that holds it up is stopped.

use super::disk_space::is_long;
use super::{Group, Shell};
use crate::hosting;
use crate::shared::messages::{HostEvent, OrderAsker, RepairMessage, Requests, ToExecutor};
use crate::shared::records::{InternalRecord, Reservations, answer_chunk, without_commands};
use bytes::Bytes;
use holdfast_consensus::{PeerProgress, ProposeError};
use holdfast_engine::BusyScript;
use holdfast_link::Ticket;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{
    AnswerStatus, BATCH_HEADER_LEN, BUSY_FUNCTION, BUSY_SCRIPT, BatchHeader, ReadHeader, ReadOp,
    flags,
};
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Kinds of messages beside Raft's own.
const REPAIR_REQUEST: u32 = 100;
const REPAIR_ANSWER: u32 = 101;

/// No batch is begun while more output than this waits for a commit.
const HELD_BYTES_MAX: usize = 4 << 20;
/// A request of the sentinels waits so long for the executor.
const ORDER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Redis's default for `busy-reply-threshold`.
const BUSY_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Executing {
    /// The batch that the executor has, or whose entry the replica could not take yet.
    batch: Option<Batch>,
    /// The last entry of this term that the executor has made; 0 before the first.
    last: LogIndex,
    orders: Vec<(Duration, Order, OrderAsker)>,
    /// The script that runs, and since when.
    script: Option<(u32, Duration)>,
    /// Since when the shard has had fewer live voters than planned, while the executor has had a batch.
    degraded_since: Option<Duration>,
    /// See [`Requests::disk_bytes`]; found out once in a tick.
    disk_bytes: Option<u64>,
}

struct Batch {
    index: LogIndex,
    requests: Bytes,
    entry: Option<Bytes>,
    reservations: Reservations,
}

impl Executing {
    pub(super) fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    /// How far output may be released when `index` is committed. It stops short of a batch that is not proposed yet:
    /// an entry committed at that batch's index does not have its writes.
    pub(super) fn before_batch(&self, index: LogIndex) -> LogIndex {
        self.batch.as_ref().map_or(index, |batch| index.min(LogIndex(batch.index.0 - 1)))
    }

    /// The leadership is gone. Returns the requests that the executor had.
    pub(super) fn end(&mut self) -> Option<Bytes> {
        self.last = LogIndex(0);
        self.batch.take().map(|batch| batch.requests)
    }
}

/// The reply to a read that is `FUNCTION STATS`, if a function has kept the executor `busy_for` so long.
fn function_stats(
    script: &BusyScript,
    read: &ReadHeader,
    body: &[u8],
    busy_for: Duration,
) -> Option<Vec<u8>> {
    let is_it = read.op == ReadOp::Command
        && body.eq_ignore_ascii_case(b"*2\r\n$8\r\nFUNCTION\r\n$5\r\nSTATS\r\n");
    is_it.then(|| script.function_stats(busy_for, read.flags & flags::RESP3 != 0))?
}

impl Group {
    /// Gives the executor the next batch, if it is ready for one and the log could take its entry.
    pub(super) fn dispatch_batch(&mut self, now: Duration, shell: &mut Shell) {
        self.propose_executed(now, shell);
        if self.executing.has_batch() || !self.may_propose(now) || self.is_stale() {
            return;
        }
        if self.shared.commit_queue.len_bytes() > HELD_BYTES_MAX {
            return;
        }
        let Ok(index) = self.replica.next_index() else { return };
        // Entries that others made come first: the state must have all that is before its batch.
        if index.0 != self.given_to_executor.max(self.executing.last).0 + 1 {
            return;
        }
        let disk_bytes = match self.executing.disk_bytes {
            Some(bytes) => bytes,
            None => self.longest_entry(now, &shell.node.room),
        };
        self.executing.disk_bytes = Some(disk_bytes);
        self.stamp_after_causes(now, shell);
        let Some((data, reservations)) = self.next_entry(now, shell) else { return };
        self.executing.batch =
            Some(Batch { index, requests: data.clone(), entry: None, reservations });
        let ticket = Ticket { term: self.term, index };
        self.handle.executor.send_quietly(ToExecutor::Execute(Requests {
            ticket,
            data,
            disk_bytes,
        }));
        self.unapplied = (0, 0);
        self.handle.turns.help();
    }

    /// The executor is done with its batch. Without an entry it has executed nothing.
    pub(crate) fn take_executed(&mut self, shell: &mut Shell, term: Term, entry: Option<Bytes>) {
        let Some(batch) = self.executing.batch.as_mut().filter(|_| term == self.term) else {
            return;
        };
        match entry {
            Some(entry) => {
                // The disks were asked about the requests only.
                let more_bytes = entry.len().saturating_sub(batch.requests.len()) as u64;
                if entry.as_ptr() != batch.requests.as_ptr() && is_long(batch.requests.len() as u64)
                {
                    // From here on they are only needed to answer them if the leadership goes.
                    batch.requests = without_commands(&batch.requests);
                }
                batch.entry = Some(entry);
                if is_long(more_bytes) {
                    shell.node.room.claim(more_bytes);
                    self.disks.note_long_entry(more_bytes);
                    self.executing.disk_bytes = None;
                }
            }
            None => {
                let requests = &batch.requests[BATCH_HEADER_LEN..];
                answer_chunk(
                    shell.replies(self.shared.instance),
                    requests,
                    AnswerStatus::Busy,
                    &[],
                );
                self.executing.batch = None;
            }
        }
    }

    fn propose_executed(&mut self, now: Duration, shell: &Shell) {
        if let Some(Batch { index, entry: Some(entry), .. }) = &self.executing.batch {
            let index = *index;
            faults::reach(Point::BeforePropose);
            match self.replica.next_index() {
                Ok(next) if next == index => {
                    if self.replica.propose(now, entry.clone()).is_err() {
                        return;
                    }
                    let batch = self.executing.batch.take().expect("it was there above");
                    self.in_flight.push_back((index, batch.requests, batch.reservations));
                    self.executing.last = index;
                }
                Ok(_) => return self.give_up_batch(shell),
                // The leadership is about to go, or its hand-over fails and the entry is proposed then.
                Err(_) => return,
            }
        }
        if !self.executing.has_batch() {
            for (_, order, asker) in std::mem::take(&mut self.executing.orders) {
                self.obey(now, shell, order, asker);
            }
        }
    }

    /// Another entry has the index under which the batch's output waits. No known path leads here.
    #[cold]
    fn give_up_batch(&mut self, shell: &Shell) {
        debug_assert!(false, "something was proposed while the executor had a batch");
        let (shard, raft_id) = (self.shard(), self.shared.raft_id);
        tracing::error!(%shard, "an executed batch has lost its place in the log");
        self.shared.commit_queue.close(self.not_primary());
        self.executing.batch.iter_mut().for_each(|batch| batch.entry = None);
        shell.event(HostEvent::Replica(hosting::Input::BeginAgain {
            shard,
            raft_id,
            hand_over: true,
        }));
    }

    /// Obeys at once, or when the executor has given its batch back.
    pub(crate) fn order(&mut self, now: Duration, shell: &Shell, order: Order, asker: OrderAsker) {
        let proposes = matches!(
            order,
            Order::ChangeMembership(_) | Order::WriteEmptyEntry(_) | Order::TransferLeader(_)
        );
        if proposes && self.executing.has_batch() {
            self.executing.orders.push((now, order, asker));
        } else {
            self.obey(now, shell, order, asker);
        }
    }

    /// In each tick.
    pub(super) fn look_at_execution(&mut self, now: Duration, shell: &Shell) {
        self.executing.disk_bytes = None;
        let is_degraded = self.executing.has_batch() && self.is_degraded();
        self.executing.degraded_since =
            is_degraded.then(|| self.executing.degraded_since.unwrap_or(now));
        let is_late = |(since, order, _): &mut (Duration, _, _)| {
            now >= *since + ORDER_WAIT_MAX && !(is_degraded && changes_members(order))
        };
        let late: Vec<_> = self.executing.orders.extract_if(.., is_late).collect();
        for (_, order, asker) in late {
            match order {
                // The host names no successor, and closes the replica whatever the answer is.
                Order::TransferLeader(ref to) if to.to_raft_id == 0 => {
                    self.obey(now, shell, order, asker)
                }
                _ => {
                    let reason = "the primary is within a command that takes long: try again when that has ended";
                    self.answer(asker, Err((reason.to_owned(), Duration::ZERO)));
                }
            }
        }
        let shared = &self.shared;
        let run = shared.execution.script.run();
        let known = self.executing.script.filter(|(known, _)| Some(*known) == run);
        self.executing.script = run.map(|run| known.unwrap_or((run, now)));
        let time_max =
            Duration::from_millis(shared.execution.script_time_max_ms.load(Ordering::Relaxed));
        // The proxies have sent its batch to the next primary.
        let is_in_vain = !self.leads && shared.marker.executing().is_some();
        let Some((run, since)) = self.executing.script else { return };
        if known.is_some() {
            // Other shards must not wait for memory that a long script does not use.
            shared.execution.expected.correct(shared.execution.transient.bytes());
        }
        if !time_max.is_zero() && now >= since + time_max || is_in_vain {
            shared.execution.script.time_out(run);
        } else if exhausts_memory(shared.execution.transient.bytes()) {
            shared.execution.script.stop_for_memory(run);
        } else if self.delays_replacement(now, since) {
            shared.execution.script.stop_for_replacement(run);
        }
    }

    /// It is also true for a moment after each check of the quorum, which clears `active`.
    fn is_degraded(&self) -> bool {
        let is_live = |peer: &&PeerProgress| {
            peer.voter && peer.active && !self.absent.contains(&peer.raft_id)
        };
        self.leads && self.replica.progress().iter().filter(is_live).count() < self.planned_voters
    }

    /// Whether the script that has run since then keeps a degraded shard from its next membership change, or from making
    /// the checkpoint for a learner.
    fn delays_replacement(&self, now: Duration, script_since: Duration) -> bool {
        let Executing { degraded_since, orders, .. } = &self.executing;
        degraded_since.is_some_and(|since| now >= since.max(script_since) + BUSY_AFTER)
            && (orders.iter().any(|(_, order, _)| changes_members(order))
                || !self.replica.membership().learners.is_empty())
    }

    /// After the executor has aborted a script: the state is of no use until another primary has repaired it.
    pub(super) fn leave_if_stale(&mut self, now: Duration) {
        if self.leads
            && self.is_stale()
            && self.in_flight.is_empty()
            && !self.executing.has_batch()
            && !matches!(self.replica.next_index(), Err(ProposeError::Transferring { .. }))
            && let Some(to) = self.best_successor()
        {
            let ordered = self.replica.transfer_leader(now, to);
            tracing::warn!(shard = %self.shard(), %to, ?ordered, "the primary needs a repair, and hands over");
        }
    }

    pub(super) fn is_stale(&self) -> bool {
        self.shared.progress.is_stale.load(Ordering::Relaxed)
    }

    /// Answers all that waits behind a script which has run for long, as Redis does.
    pub(super) fn answer_if_busy(&mut self, now: Duration, shell: &mut Shell) {
        let Some((run, since)) = self.executing.script else { return };
        if !self.serves || now < since + BUSY_AFTER {
            return;
        }
        let shared = &self.shared;
        if shared.execution.script.run() != Some(run) {
            return;
        }
        let error = if shared.execution.script.is_function() { BUSY_FUNCTION } else { BUSY_SCRIPT }
            .as_bytes();
        for chunk in self.pending.take_clients() {
            answer_chunk(
                shell.replies(self.shared.instance),
                chunk.records(),
                AnswerStatus::Busy,
                error,
            );
        }
        // Only the executor has their commands, which may be FUNCTION STATS. Without an error they are sent again.
        for (worker, tag) in lock(&shared.execution.parked_reads).drain(..) {
            shell.replies(shared.instance).answer(worker, tag, AnswerStatus::Busy, &[]);
        }
        for input in self.handle.executor.extract(|input| matches!(input, ToExecutor::Reads(_))) {
            let ToExecutor::Reads(batch) = input else { continue };
            for read in &batch.items {
                let body = &batch.frames[read.body.start as usize..read.body.end as usize];
                let stats =
                    function_stats(&shared.execution.script, &read.header, body, now - since);
                let (status, reply) = stats
                    .as_ref()
                    .map_or((AnswerStatus::Busy, error), |it| (AnswerStatus::Reply, it));
                shell.replies(shared.instance).answer(batch.worker, read.header.tag, status, reply);
            }
        }
    }

    /// If the process is about to end for a request, has that quarantined first.
    pub(super) fn look_at_attempt(&mut self, now: Duration, shell: &Shell) {
        if !self.shared.execution.attempt.is_abandoned() {
            return;
        }
        if self.last_entry.is_none() && self.executing.has_batch() {
            self.last_entry = self.quarantine(now, shell);
        }
        let waits = match self.last_entry {
            Some(index) => self.leads && index > self.given_to_executor,
            // A change of the members ends soon.
            None => self.serves,
        };
        if !waits {
            self.shared.execution.attempt.close();
        }
    }

    /// Proposes the entry that warns the next primary.
    fn quarantine(&mut self, now: Duration, shell: &Shell) -> Option<LogIndex> {
        let shared = &self.shared;
        let id = shared.marker.executing()?;
        let mut own = super::Pending::default();
        own.push_internal(self.shard(), &[InternalRecord::quarantine(id)]);
        let (level, time_ms) = (shell.level.max(shared.progress.level()), self.clock.stamp(now));
        let entry =
            own.next_entry(BatchHeader { level, count: 0, time_ms, seed: 0, grow_to: 0 })?;
        // Whatever waits for this index tells of a batch that is lost.
        shared.commit_queue.close(self.not_primary());
        self.replica.propose(now, entry.data).ok().map(|(_, index)| index)
    }

    /// `to`: the leader if none is named.
    pub(crate) fn send_repair(&self, shell: &Shell, to: Option<RaftId>, message: RepairMessage) {
        let RepairMessage { is_answer, id, index, body } = message;
        let message = v1::RaftMessage {
            kind: if is_answer { REPAIR_ANSWER } else { REPAIR_REQUEST },
            from: self.shared.raft_id.0,
            to: to.unwrap_or_else(|| self.replica.role().leader).0,
            index: index.0,
            commit: id,
            context: body,
            ..Default::default()
        };
        shell.send(self.shard(), &mut vec![message]);
    }

    /// Gives a message of a repair to the executor, and any other back.
    pub(super) fn take_repair(&self, message: v1::RaftMessage) -> Option<v1::RaftMessage> {
        if ![REPAIR_REQUEST, REPAIR_ANSWER].contains(&message.kind) {
            return Some(message);
        }
        let v1::RaftMessage { kind, from, to, index, commit: id, context: body, .. } = message;
        if to == self.shared.raft_id.0 {
            let message = RepairMessage {
                is_answer: kind == REPAIR_ANSWER,
                id,
                index: LogIndex(index),
                body,
            };
            self.handle.executor.send(ToExecutor::Repair(RaftId(from), message));
        }
        None
    }
}

fn changes_members(order: &Order) -> bool {
    matches!(order, Order::ChangeMembership(_))
}

/// Whether a script that has taken so much is to be stopped before the system kills the process. Each script has a limit,
/// but those of all shards may reach it at once.
fn exhausts_memory(script_bytes: u64) -> bool {
    use holdfast_memory::{Waste, limit_bytes, nearness};
    nearness() >= Some(Waste::Pressing)
        && limit_bytes().is_some_and(|limit| script_bytes > limit / 32)
}
