//! Commands, transactions and scripts over keys of several shards. ARCHITECTURE.md has the protocol.
//!
//! In reading order: a `plan` says which shard does what, `rounds` conducts the transaction after its turn in the `queue`, and
//! `recovery` settles those whose proxies have stopped. `waits` has the commands that pop from one of several keys or
//! block, and `habits` what is known of scripts.
//!
//! A client has one such transaction at a time. It begins when all that the client has sent before is answered, and what
//! the client sends behind it waits for its end.

mod habits;
mod plan;
mod queue;
mod recovery;
mod rounds;
mod waits;

pub(super) use habits::Habit;
pub(crate) use habits::Habits;
pub(super) use plan::Work;

use super::{Census, Resolved};
use crate::core::base::{BODY_BYTES_MAX, Base};
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Asker, Draft, Handle, Kind, Owner, Request};
use crate::core::{respond, stats};
use bytes::Bytes;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::transaction::{self, Stalled};
use std::collections::{BTreeMap, VecDeque};

/// Those of a worker.
#[derive(Default)]
pub(crate) struct CrossShard {
    /// By a number that is given once.
    transactions: BTreeMap<u64, rounds::Transaction>,
    /// The last number of a transaction, or of an attempt at one.
    number: u64,
    queue: queue::Queue,
    /// Whose turn has come.
    ready: Vec<u64>,
    /// Bytes of the values that participants have lent.
    loans_bytes: usize,
    /// For [`CrossShard::poll_ended`].
    ended: VecDeque<Ended>,
    pub(crate) recoveries: recovery::Recoveries,
    pub(crate) waits: waits::Waits,
    /// Counts the changes of where keys are.
    layout: u64,
}

impl CrossShard {
    /// Slots have moved, or the co-location rules have changed.
    pub(crate) fn note_layout(&mut self) {
        self.layout += 1;
    }

    /// To be drained after [`Self::begin_exec`], [`Self::read_under_locks`], [`Self::round_answered`],
    /// [`Self::begin_ready_transaction`] and [`Self::tick_transaction`].
    pub(crate) fn poll_ended(&mut self) -> Option<Ended> {
        self.ended.pop_front()
    }

    /// The numbers of the transactions under way.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.transactions.keys().copied().collect()
    }

    /// A client's command that needs several shards. `body`: the command as a shard gets it.
    pub(super) fn route_across(
        &mut self,
        base: &mut Base,
        census: &mut Census,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
        body: Bytes,
    ) {
        if !base.topology.has_transactions() {
            return base.reject(index, resolved.index, respond::NO_TRANSACTIONS);
        }
        if body.len() + transaction::VALUES_BYTES_MAX * 2 > BODY_BYTES_MAX {
            return base.reject(index, resolved.index, "ERR the command is too long");
        }
        census.count(base, index, resolved.spec, &request, true);
        if let Some(asker) = base.reserve_reply(index) {
            self.begin_command(base, asker, resolved, request, body);
        }
    }

    /// The same for a command whose place among the replies is taken.
    pub(super) fn begin_command(
        &mut self,
        base: &mut Base,
        asker: Asker,
        resolved: Resolved,
        request: RawRequest,
        body: Bytes,
    ) {
        if !self.waits.begin_wait(base, asker, resolved, &request)
            && let Some(work) = self.work_of(base, asker.client, vec![body], true)
        {
            self.begin_transaction(base, asker, Purpose::Client(resolved.index), work, None);
        }
    }

    /// A read whose keys have changed too often between its rounds.
    pub(super) fn read_under_locks(
        &mut self,
        base: &mut Base,
        asker: Asker,
        read: usize,
        command: Bytes,
    ) {
        match self.work_of(base, asker.client, vec![command], true) {
            Some(work) => self.begin_transaction(base, asker, Purpose::Snapshot(read), work, None),
            None => self.ended.push_back(Ended::Read { read, reply: Bytes::new() }),
        }
    }

    /// An EXEC.
    pub(super) fn begin_exec(&mut self, base: &mut Base, asker: Asker, command: u16, work: Work) {
        self.begin_transaction(base, asker, Purpose::Client(command), work, None);
    }

    /// Without watches, in the client's present database and protocol.
    pub(super) fn work_of(
        &self,
        base: &Base,
        index: ClientIndex,
        commands: Vec<Bytes>,
        is_single: bool,
    ) -> Option<Work> {
        let client = base.clients.get(index)?;
        let (db, flags) = (client.db, client.frame_flags(base.settings.compatibility));
        let (watches, layout) = (Vec::new(), self.layout);
        Some(Work { commands, db, flags, is_single, watches, layout })
    }

    /// The request for one key of a pop, or of a read of streams, is answered.
    pub(crate) fn wait_answered(
        &mut self,
        base: &mut Base,
        client: ClientIndex,
        round: u32,
        part: usize,
        payload: &[u8],
    ) {
        if let Some(waits::Pop { asker, command, home }) =
            self.waits.key_answered(base, client, round, part, payload)
            && let Some(work) = self.work_of(base, asker.client, vec![command], true)
        {
            self.begin_transaction(base, asker, Purpose::Wait, work, home);
        }
    }

    /// A primary reports transactions that have stalled.
    pub(crate) fn take_stalled(&mut self, base: &mut Base, payload: &[u8]) {
        let stalled = transaction::decode::<Stalled>(payload).unwrap_or_default();
        for (id, slot) in stalled.transactions.iter().filter_map(|it| Some((it.id?, it.slot))) {
            if !self.conducts(base, id) {
                self.recoveries.recover(base, id, [slot].into());
            }
        }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }
}

/// A transaction whose reply is for another part of the worker. Single commands are answered here.
pub(crate) enum Ended {
    /// The shards' part of an EXEC, for a client that is still there.
    Exec { asker: Asker, commands: Vec<Bytes>, reply: Bytes },
    /// The read over shards with this index.
    Read { read: usize, reply: Bytes },
}

/// Who gets the reply to a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A client, for the command with this index in the table.
    Client(u16),
    /// The read over shards with this index.
    Snapshot(usize),
    /// Its client's [`waits::Wait`].
    Wait,
}

/// The client of a request that was not executed, if that can be done now: the client has sent nothing behind it, and
/// waits from now on.
pub(super) fn take_over(base: &mut Base, request: &Request) -> Option<Asker> {
    let Owner::Client(asker) = request.owner else { return None };
    let client = base.clients.of_generation(asker.client, asker.generation)?;
    (base.topology.has_transactions() && client.is_last_reply(asker.reply)).then(|| {
        (client.stall, client.blocked) = (Stall::Reply(asker.reply), None);
        asker
    })
}

/// A round of a transaction, to the shard that has `slot`.
fn submit_round(
    base: &mut Base,
    owner: Owner,
    (op, slot): (RecordOp, u32),
    (db, flags): (u16, u8),
    body: Bytes,
) {
    let (slot, map) = (transaction::slot(slot), base.upstream.map());
    // A shard refuses slots that are not its own, until the deadline.
    let shard = map.shard_of(slot).unwrap_or_else(|| ShardIndex::from_raw(0));
    let (kind, depends_on, command) = (Kind::Write(op), Handle::NOWHERE, stats::NO_COMMAND);
    base.upstream.submit(Draft { owner, kind, flags, db, slot, shard, depends_on, command, body });
}
