//! The body of an [`Effects`](holdfast_proto::frame::RecordOp::Effects) record: what a request did, step by step.
//!
//! Each step is a tag byte and its fields in the order of their declaration. Integers are little-endian, and byte
//! strings have a `u32` length in front.

use crate::session::blocking::WaiterName;
use bytes::{Buf, BufMut};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;

/// A command that changed something, with all that it needs to do the same on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) db: u16,
    /// `XREADGROUP` stops at a length of its reply, which depends on the protocol.
    pub(crate) resp3: bool,
    /// Of its random choices.
    pub(crate) seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// `command` is a RESP array.
    Call {
        call: Call,
        command: &'a [u8],
    },
    /// A call that ends a wait, and whose reply is the waiter's. Replicas compute it, so it adds no log bytes.
    Serve {
        waiter: WaiterName,
        call: Call,
        command: &'a [u8],
    },
    /// A key that a refused command had already removed, mostly because it had expired.
    Delete {
        db: u16,
        key: &'a [u8],
    },
    /// `is_loaded`: by `SCRIPT LOAD`, so it stays until the cache is flushed.
    CacheScript {
        is_loaded: bool,
        body: &'a [u8],
    },
    /// Memory is short: the older scripts of `EVAL` go.
    ShrinkScripts,
    FlushScripts,
    /// `functions` is what the code registered, as a checkpoint has it.
    AddLibrary {
        code: &'a [u8],
        functions: &'a [u8],
    },
    RemoveLibrary {
        name: &'a [u8],
    },
    /// The record's command waits. `waiter` is written as in a checkpoint.
    Block {
        waiter: &'a [u8],
    },
    /// The parts of a waiter that change while it waits.
    UpdateWaiter {
        waiter: WaiterName,
        tag: u64,
        suspended: bool,
        look_again_ms: Option<u64>,
    },
    /// A wait ends with this reply.
    Unblock {
        waiter: WaiterName,
        reply: &'a [u8],
    },
    /// A wait ends without a reply, or its cached reply is confirmed.
    Forget {
        waiter: WaiterName,
    },
    /// A key comes from another shard, or goes back. `entry` is written as for a move of slots, and has the key; if
    /// it is empty, `key` is deleted.
    Replace {
        db: u16,
        key: &'a [u8],
        entry: &'a [u8],
        is_guest: bool,
    },
    /// Encoded [`Updates`](holdfast_proto::transaction::Updates) of the table of transactions over shards.
    Transactions(&'a [u8]),
    /// What the record's client was answered, for the case that it asks again.
    Reply(&'a [u8]),
}

const CALL: u8 = 0;
const SERVE: u8 = 1;
const DELETE: u8 = 2;
const CACHE_SCRIPT: u8 = 3;
const SHRINK_SCRIPTS: u8 = 4;
const FLUSH_SCRIPTS: u8 = 5;
const ADD_LIBRARY: u8 = 6;
const REMOVE_LIBRARY: u8 = 7;
const BLOCK: u8 = 8;
const UPDATE_WAITER: u8 = 9;
const UNBLOCK: u8 = 10;
const FORGET: u8 = 11;
const REPLY: u8 = 12;
const REPLACE: u8 = 13;
const TRANSACTIONS: u8 = 14;

impl<'a> Step<'a> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Call { call, command } => {
                out.push(CALL);
                put_call(call, out);
                put_bytes(command, out);
            }
            Self::Serve { waiter, call, command } => {
                out.push(SERVE);
                put_waiter(waiter, out);
                put_call(call, out);
                put_bytes(command, out);
            }
            Self::Delete { db, key } => {
                out.push(DELETE);
                out.put_u16_le(db);
                put_bytes(key, out);
            }
            Self::CacheScript { is_loaded, body } => {
                out.extend([CACHE_SCRIPT, is_loaded.into()]);
                put_bytes(body, out);
            }
            Self::ShrinkScripts => out.push(SHRINK_SCRIPTS),
            Self::FlushScripts => out.push(FLUSH_SCRIPTS),
            Self::AddLibrary { code, functions } => {
                out.push(ADD_LIBRARY);
                put_bytes(code, out);
                put_bytes(functions, out);
            }
            Self::RemoveLibrary { name } => {
                out.push(REMOVE_LIBRARY);
                put_bytes(name, out);
            }
            Self::Block { waiter } => {
                out.push(BLOCK);
                put_bytes(waiter, out);
            }
            Self::UpdateWaiter { waiter, tag, suspended, look_again_ms } => {
                out.push(UPDATE_WAITER);
                put_waiter(waiter, out);
                out.put_u64_le(tag);
                out.push(suspended.into());
                out.put_u64_le(look_again_ms.map_or(0, |at| at.saturating_add(1)));
            }
            Self::Unblock { waiter, reply } => {
                out.push(UNBLOCK);
                put_waiter(waiter, out);
                put_bytes(reply, out);
            }
            Self::Forget { waiter } => {
                out.push(FORGET);
                put_waiter(waiter, out);
            }
            Self::Replace { db, key, entry, is_guest } => {
                out.push(REPLACE);
                out.put_u16_le(db);
                put_bytes(key, out);
                put_bytes(entry, out);
                out.push(is_guest.into());
            }
            Self::Transactions(updates) => {
                out.push(TRANSACTIONS);
                put_bytes(updates, out);
            }
            Self::Reply(reply) => {
                out.push(REPLY);
                put_bytes(reply, out);
            }
        }
    }

    /// Takes one off the front of `body`.
    fn read(body: &mut &'a [u8]) -> Option<Self> {
        Some(match body.try_get_u8().ok()? {
            CALL => Self::Call { call: call(body)?, command: bytes(body)? },
            SERVE => {
                Self::Serve { waiter: waiter(body)?, call: call(body)?, command: bytes(body)? }
            }
            DELETE => Self::Delete { db: body.try_get_u16_le().ok()?, key: bytes(body)? },
            CACHE_SCRIPT => Self::CacheScript { is_loaded: flag(body)?, body: bytes(body)? },
            SHRINK_SCRIPTS => Self::ShrinkScripts,
            FLUSH_SCRIPTS => Self::FlushScripts,
            ADD_LIBRARY => Self::AddLibrary { code: bytes(body)?, functions: bytes(body)? },
            REMOVE_LIBRARY => Self::RemoveLibrary { name: bytes(body)? },
            BLOCK => Self::Block { waiter: bytes(body)? },
            UPDATE_WAITER => Self::UpdateWaiter {
                waiter: waiter(body)?,
                tag: number(body)?,
                suspended: flag(body)?,
                look_again_ms: number(body)?.checked_sub(1),
            },
            UNBLOCK => Self::Unblock { waiter: waiter(body)?, reply: bytes(body)? },
            FORGET => Self::Forget { waiter: waiter(body)? },
            REPLACE => Self::Replace {
                db: body.try_get_u16_le().ok()?,
                key: bytes(body)?,
                entry: bytes(body)?,
                is_guest: flag(body)?,
            },
            TRANSACTIONS => Self::Transactions(bytes(body)?),
            REPLY => Self::Reply(bytes(body)?),
            _ => return None,
        })
    }
}

/// [`Step::Call`], without encoding the arguments apart first.
pub(crate) fn write_call(call: Call, args: &[&[u8]], out: &mut Vec<u8>) {
    Step::Call { call, command: &[] }.write(out);
    let start = out.len();
    encode::command(out, args.iter().copied());
    let len = (out.len() - start) as u32;
    out[start - size_of::<u32>()..start].copy_from_slice(&len.to_le_bytes());
}

/// The steps of a record. The log has checksums and format versions, so only a bug could make one unreadable; the
/// replica audits would find that.
pub(crate) fn steps(mut body: &[u8]) -> impl Iterator<Item = Step<'_>> {
    std::iter::from_fn(move || {
        let step = (!body.is_empty()).then(|| Step::read(&mut body))?;
        debug_assert!(step.is_some(), "a primary writes only whole steps");
        step
    })
}

fn put_call(call: Call, out: &mut Vec<u8>) {
    out.put_u16_le(call.db);
    out.push(call.resp3.into());
    out.put_u64_le(call.seed);
}

fn put_waiter(name: WaiterName, out: &mut Vec<u8>) {
    out.put_u64_le(name.worker.0);
    out.put_u16_le(name.slot.get());
    out.put_u64_le(name.seq);
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u32_le(bytes.len() as u32);
    out.extend_from_slice(bytes);
}

fn call(body: &mut &[u8]) -> Option<Call> {
    Some(Call { db: body.try_get_u16_le().ok()?, resp3: flag(body)?, seed: number(body)? })
}

fn waiter(body: &mut &[u8]) -> Option<WaiterName> {
    let worker = WorkerId(number(body)?);
    Some(WaiterName { worker, slot: Slot::new(body.try_get_u16_le().ok()?)?, seq: number(body)? })
}

fn bytes<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = body.try_get_u32_le().ok()? as usize;
    body.split_off(..len)
}

fn number(body: &mut &[u8]) -> Option<u64> {
    body.try_get_u64_le().ok()
}

fn flag(body: &mut &[u8]) -> Option<bool> {
    Some(body.try_get_u8().ok()? != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_is_read_as_it_was_written() {
        let waiter = WaiterName { worker: WorkerId(7), slot: Slot::of_key(b"k"), seq: 9 };
        let (call, command) = (Call { db: 3, resp3: true, seed: 11 }, b"*1\r\n$1\r\nx\r\n");
        let all = [
            Step::Call { call, command },
            Step::Serve { waiter, call, command },
            Step::Delete { db: 2, key: b"" },
            Step::CacheScript { is_loaded: true, body: b"return" },
            Step::ShrinkScripts,
            Step::FlushScripts,
            Step::AddLibrary { code: b"code", functions: b"f" },
            Step::RemoveLibrary { name: b"lib" },
            Step::Block { waiter: b"w" },
            Step::UpdateWaiter { waiter, tag: 5, suspended: true, look_again_ms: Some(0) },
            Step::UpdateWaiter { waiter, tag: 6, suspended: false, look_again_ms: None },
            Step::Unblock { waiter, reply: b"*-1\r\n" },
            Step::Forget { waiter },
            Step::Reply(b"+OK\r\n"),
        ];
        let mut body = Vec::new();
        write_call(call, &[b"x"], &mut body);
        all[1..].iter().for_each(|step| step.write(&mut body));
        assert_eq!(steps(&body).collect::<Vec<_>>(), all);
    }
}
