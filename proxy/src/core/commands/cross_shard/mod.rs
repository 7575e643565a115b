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
pub(super) use plan::Work;

use super::Resolved;
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Asker, Draft, Handle, Kind, Owner, Request};
use crate::core::{WorkerCore, respond, stats};
use bytes::Bytes;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::transaction::{self, Id};
use std::collections::BTreeMap;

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
    /// Committed transactions that all participants have finished, by their homes.
    finished: BTreeMap<u32, Vec<Id>>,
    recoveries: recovery::Recoveries,
    waits: waits::Waits,
    habits: habits::Habits,
    /// Counts the changes of where keys are.
    layout: u64,
}

impl CrossShard {
    /// Slots have moved, or the co-location rules have changed.
    pub(crate) fn note_layout(&mut self) {
        self.layout += 1;
        self.habits = Default::default();
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }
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

impl WorkerCore {
    /// A client's command that needs several shards. `body`: the command as a shard gets it.
    pub(super) fn route_across(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
        body: Bytes,
    ) {
        if !self.topology.has_transactions() {
            return self.reject(index, resolved.index, respond::NO_TRANSACTIONS);
        }
        if body.len() + transaction::VALUES_BYTES_MAX * 2 > super::routing::BODY_BYTES_MAX {
            return self.reject(index, resolved.index, "ERR the command is too long");
        }
        self.take_census(index, resolved.spec, &request, true);
        if let Some(asker) = self.reserve_reply(index) {
            self.begin_command(asker, resolved, request, body);
        }
    }

    /// The same for a command whose place among the replies is taken.
    pub(super) fn begin_command(
        &mut self,
        asker: Asker,
        resolved: Resolved,
        request: RawRequest,
        body: Bytes,
    ) {
        if !self.begin_wait(asker, resolved, &request)
            && let Some(work) = self.work_of(asker.client, vec![body], true)
        {
            self.begin_transaction(asker, Purpose::Client(resolved.index), work, None);
        }
    }

    /// A read whose keys have changed too often between its rounds.
    pub(super) fn read_under_locks(&mut self, asker: Asker, read: usize, command: Bytes) {
        match self.work_of(asker.client, vec![command], true) {
            Some(work) => self.begin_transaction(asker, Purpose::Snapshot(read), work, None),
            None => self.finish_snapshot(read, b""),
        }
    }

    /// An EXEC.
    pub(super) fn begin_exec(&mut self, asker: Asker, command: u16, work: Work) {
        self.begin_transaction(asker, Purpose::Client(command), work, None);
    }

    pub(super) fn reserve_reply(&mut self, index: ClientIndex) -> Option<Asker> {
        self.stats.commands += 1;
        let client = self.clients.get_mut(index)?;
        let reply = client.expect_reply();
        client.stall = Stall::Reply(reply);
        Some(Asker { client: index, generation: client.generation, reply })
    }

    /// Without watches, in the client's present database and protocol.
    pub(super) fn work_of(
        &self,
        index: ClientIndex,
        commands: Vec<Bytes>,
        is_single: bool,
    ) -> Option<Work> {
        let client = self.clients.get(index)?;
        let (db, flags) = (client.db, client.frame_flags(self.settings.compatibility));
        let (watches, layout) = (Vec::new(), self.cross_shard.layout);
        Some(Work { commands, db, flags, is_single, watches, layout })
    }

    /// The client of a request that was not executed, if that can be done now: the client has sent nothing behind it, and
    /// waits from now on.
    pub(super) fn take_over(&mut self, request: &Request) -> Option<Asker> {
        let Owner::Client(asker) = request.owner else { return None };
        let client = self.clients.of_generation(asker.client, asker.generation)?;
        (self.topology.has_transactions() && client.is_last_reply(asker.reply)).then(|| {
            (client.stall, client.blocked) = (Stall::Reply(asker.reply), None);
            asker
        })
    }

    /// A round of a transaction, to the shard that has `slot`.
    fn submit_round(
        &mut self,
        owner: Owner,
        (op, slot): (RecordOp, u32),
        (db, flags): (u16, u8),
        body: Bytes,
    ) {
        let (slot, map) = (transaction::slot(slot), self.upstream.map());
        // A shard refuses slots that are not its own, until the deadline.
        let shard = map.shard_of(slot).unwrap_or_else(|| ShardIndex::from_raw(0));
        let (kind, depends_on, command) = (Kind::Write(op), Handle::NOWHERE, stats::NO_COMMAND);
        self.upstream.submit(Draft {
            owner,
            kind,
            flags,
            db,
            slot,
            shard,
            depends_on,
            command,
            body,
        });
    }

    /// Pauses, deadlines, and what homes may forget.
    pub(crate) fn tick_cross_shard(&mut self) {
        self.tick_transactions();
        self.send_forgets();
    }
}
