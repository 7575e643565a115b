//! A *poison request* is one that crashed the primary that executed it. It never reaches the log, but its proxy sends
//! it to the next primary, which must not execute it again.
//!
//! A dying primary logs a [`RecordOp::Quarantine`] if it still can, so the request costs one failover. If it cannot,
//! its next process finds the request in the [marker](crate::storage::marker), so the request ends no process more than twice.
//!
//! A primary would make its own records again at once. So after a poison expiry or eviction it pauses those.

use holdfast_proto::frame::{RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use holdfast_proto::{acl, command};
use smallvec::SmallVec;

/// Proxies have sent a request again, or given it up, long before this.
const QUARANTINE_MS: u64 = 600_000;
const REQUESTS_MAX: usize = 64;
/// With so many poison evictions the cause is not confined to some slots.
const POISON_EVICTIONS_MAX: usize = 3;

/// Times are the shard's, and say until when something holds.
#[derive(Default)]
pub(in crate::shard) struct Quarantine {
    /// By [`id_of`].
    requests: Vec<(u64, u64)>,
    expiry_paused_until_ms: u64,
    /// Databases and slots whose keys are not evicted.
    spared: Vec<((u16, Slot), u64)>,
}

impl Quarantine {
    pub(in crate::shard) fn add(&mut self, id: u64, now_ms: u64) {
        if self.requests.len() == REQUESTS_MAX {
            self.requests.remove(0);
        }
        self.requests.push((id, now_ms.saturating_add(QUARANTINE_MS)));
    }

    #[inline]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether the request is to be refused. Once is enough, because its lane keeps the error.
    pub(in crate::shard) fn take(&mut self, header: &RecordHeader, now_ms: u64) -> bool {
        self.requests.retain(|(_, until_ms)| now_ms < *until_ms);
        let is_poison = self.requests.extract_if(.., |(id, _)| *id == id_of(header)).count() > 0;
        let until_ms = now_ms.saturating_add(QUARANTINE_MS);
        match header.op {
            _ if !is_poison => {}
            RecordOp::Expire | RecordOp::ExpireFields => self.expiry_paused_until_ms = until_ms,
            RecordOp::Evict => {
                self.spared.retain(|(_, until_ms)| now_ms < *until_ms);
                self.spared.push(((header.db, header.slot), until_ms));
            }
            _ => {}
        }
        is_poison
    }

    /// Clients do not see expired keys all the same.
    pub(in crate::shard) fn is_expiry_paused(&self, now_ms: u64) -> bool {
        now_ms < self.expiry_paused_until_ms
    }

    /// For some slots, or for all.
    pub(in crate::shard) fn is_eviction_paused(&self, now_ms: u64) -> bool {
        self.spared(now_ms).next().is_some()
    }

    /// Whether no key of this slot may be evicted.
    pub(in crate::shard) fn spares(&self, db: u16, slot: Slot, now_ms: u64) -> bool {
        self.spared(now_ms).any(|it| it == (db, slot))
            || self.spared(now_ms).count() >= POISON_EVICTIONS_MAX
    }

    fn spared(&self, now_ms: u64) -> impl Iterator<Item = (u16, Slot)> {
        self.spared.iter().filter(move |(_, until_ms)| now_ms < *until_ms).map(|(it, _)| *it)
    }
}

/// Names a request however often it is sent; never 0. A primary's own records are named by their kind and slot.
#[inline]
pub(in crate::shard) fn id_of(header: &RecordHeader) -> u64 {
    let lane = u64::from(header.slot.get()) << 8 | header.op as u64;
    let mix =
        |sum: u64, word: u64| (sum.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [header.worker.0, lane, header.seq].into_iter().fold(0, mix) | 1
}

/// What its client is told. Libraries do not retry after these errors.
pub(in crate::shard) fn error_for(header: &RecordHeader) -> &'static str {
    match header.op {
        RecordOp::Exec => {
            "EXECABORT Transaction discarded: it ended the processes that tried to execute it"
        }
        _ => holdfast_proto::frame::POISONED,
    }
}

/// What an operator may know of a record: no keys and no values.
pub(in crate::shard) fn describe(header: &RecordHeader, body: &[u8]) -> String {
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    let what = if header.worker == WorkerId::SHARD {
        format!("a record of the shard's own ({:?})", header.op)
    } else if header.op == RecordOp::Command && parse_array(body, &mut args).is_ok() {
        let (_, args) = acl::split_caller(&args);
        let command = args.first().and_then(|name| command::lookup(name));
        let name = command.map_or("an unknown command", |command| command.name);
        format!("{} with {} arguments", name.to_uppercase(), args.len().saturating_sub(1))
    } else {
        format!("a record of the kind {:?}", header.op)
    };
    let pause = match header.op {
        RecordOp::Expire | RecordOp::ExpireFields => " (no expired key is freed for ten minutes)",
        RecordOp::Evict => " (no key of it is evicted for ten minutes; writes may get OOM)",
        _ => "",
    };
    format!("{what}, {} bytes, hash slot {}{pause}", body.len(), header.slot.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(op: RecordOp, worker: WorkerId, slot: u16) -> RecordHeader {
        let (slot, after) = (Slot::new(slot).unwrap(), None);
        let (flags, db, seq, first_unacked, tag, body_len) = Default::default();
        RecordHeader { op, flags, db, slot, worker, seq, first_unacked, after, tag, body_len }
    }

    #[test]
    fn an_operator_reads_what_it_was_and_no_data() {
        let mut body = Vec::new();
        let words: [&[u8]; 3] = [b"set", b"secret-key", b"secret-value"];
        holdfast_proto::resp::encode::command(&mut body, words.into_iter());
        let text = describe(&header(RecordOp::Command, WorkerId(3), 1), &body);
        assert!(text.starts_with("SET with 2 arguments") && !text.contains("secret"), "{text}");
    }

    #[test]
    fn a_poison_eviction_spares_its_slot_and_the_third_spares_all() {
        let mut quarantine = Quarantine::default();
        let spared = [1, 2, 3].map(|slot| {
            let eviction = header(RecordOp::Evict, WorkerId::SHARD, slot);
            quarantine.add(id_of(&eviction), 0);
            assert!(quarantine.take(&eviction, 1) && !quarantine.take(&eviction, 1));
            [eviction.slot, Slot::default()].map(|slot| quarantine.spares(0, slot, 2))
        });
        assert_eq!(spared, [[true, false], [true, false], [true, true]]);
        assert!(!quarantine.is_eviction_paused(1 + QUARANTINE_MS));
    }
}
