//! Requests wait, unexecuted, while a transaction over shards has locked one of their keys.

use super::transaction::ExecBody;
use crate::Engine;
use holdfast_proto::acl::split_caller;
use holdfast_proto::command::{self, CommandSpec, Plan};
use holdfast_proto::frame::{ReadHeader, ReadOp, RecordHeader, RecordOp, Watch};
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction;
use smallvec::SmallVec;

impl Engine {
    /// Whether a write has to wait.
    #[inline]
    pub(super) fn is_write_locked(&self, header: &RecordHeader, body: &[u8]) -> bool {
        let RecordHeader { op, db, slot, .. } = *header;
        self.space.transactions.has_locks()
            && match op {
                RecordOp::Command => self.is_command_locked(db, slot, body),
                RecordOp::Exec => {
                    ExecBody::parse(body).is_some_and(|it| self.is_exec_locked(db, slot, &it))
                }
                _ => false,
            }
    }

    /// Whether a read has to wait.
    #[inline]
    pub(crate) fn is_read_locked(&self, read: &ReadHeader, body: &[u8]) -> bool {
        let ReadHeader { op, db, slot, .. } = *read;
        let table = &self.space.transactions;
        let has_locked_key = |from: usize| {
            let mut words = SmallVec::new();
            let is_locked = |key: &&[u8]| table.holder(self.space.key_number(db, key)).is_some();
            parse_array(body, &mut words).is_ok() && words.iter().skip(from).any(is_locked)
        };
        table.has_locks()
            && match op {
                ReadOp::Command => self.is_command_locked(db, slot, body),
                ReadOp::WatchVersions => has_locked_key(0),
                ReadOp::Snapshot => has_locked_key(1),
                ReadOp::Publish | ReadOp::NameSlow => false,
            }
    }

    /// Marks the arrival of a read, for [`Self::lacks_acknowledged_write`].
    pub fn loans_so_far(&self) -> u64 {
        self.space.transactions.lenders_so_far()
    }

    /// Whether a read is about all keys, and some were lent before it came: their transaction may be acknowledged.
    /// It does not wait for later ones, which might never stop coming.
    #[inline]
    pub fn lacks_acknowledged_write(
        &self,
        read: &ReadHeader,
        body: &[u8],
        loans_before: u64,
    ) -> bool {
        let is_about_all_keys = || {
            let mut args = SmallVec::new();
            parse_array(body, &mut args).is_ok()
                && resolve(&args).is_some_and(|(spec, _)| transaction::is_about_all_keys(spec))
        };
        read.op == ReadOp::Command
            && self.space.transactions.has_lender_among(loans_before)
            && is_about_all_keys()
    }

    pub(super) fn is_command_locked(&self, db: u16, slot: Slot, body: &[u8]) -> bool {
        let mut args = SmallVec::new();
        parse_array(body, &mut args).is_ok()
            && resolve(&args).is_some_and(|(spec, args)| self.has_to_wait(db, slot, spec, args))
    }

    /// A script may touch all keys of its slot, and would have to be undone if it met a lock.
    fn has_to_wait(&self, db: u16, slot: Slot, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        self.space.is_locked(db, spec, args)
            || spec.plan == Plan::Script && self.space.transactions.locks_some_of(slot)
    }

    fn is_exec_locked(&self, db: u16, slot: Slot, exec: &ExecBody<'_>) -> bool {
        let table = &self.space.transactions;
        // What the patterns of SORT stand for is known only when the commands before it have run.
        let is_locked = |(db, spec, args)| {
            self.has_to_wait(db, slot, spec, args)
                || transaction::sort_patterns(spec, args).next().is_some()
        };
        watched(exec).any(|key| table.holder(key).is_some())
            || self.commands_of(db, exec).any(is_locked)
    }

    /// Of the keys that a transaction watches or names.
    pub(super) fn key_numbers(&self, db: u16, exec: &ExecBody<'_>) -> Vec<u32> {
        let named = self.commands_of(db, exec).flat_map(|(db, spec, args)| {
            let keys = transaction::named_keys(spec, db, args).into_iter();
            keys.map(|(db, at, _)| self.space.key_number(db, args[at]))
        });
        watched(exec).chain(named).collect()
    }

    /// Each with its database.
    pub(super) fn commands_of<'a, 'b>(
        &self,
        mut db: u16,
        exec: &'b ExecBody<'a>,
    ) -> impl Iterator<Item = (u16, &'static CommandSpec, &'b [&'a [u8]])> {
        exec.commands.iter().filter_map(move |args| {
            db = self.selected(args).and_then(Result::ok).unwrap_or(db);
            resolve(args).map(|(spec, args)| (db, spec, args))
        })
    }
}

fn watched(exec: &ExecBody<'_>) -> impl Iterator<Item = u32> {
    exec.watches.iter().map(|watch| watch.index).filter(|index| *index != Watch::DEADLINE)
}

/// The command, and its arguments without what a proxy has put in front.
pub(super) fn resolve<'a, 'b>(
    args: &'b [&'a [u8]],
) -> Option<(&'static CommandSpec, &'b [&'a [u8]])> {
    let args = split_caller(args).1;
    let spec = command::resolve(args.first()?, args.get(1).copied()).ok()?;
    spec.arity_fits(args.len()).then_some((spec, args))
}
