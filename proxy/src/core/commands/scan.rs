//! SCAN over several shards: it walks the slots in their order, wherever each is then, so none is missed that moves.
//!
//! A shard keeps the keys of a co-location rule among the others, by the slots of their names. So the first *pass*
//! leaves them out, and one for each slot that rules name walks the whole shard of that slot. A step of a rule
//! takes keys from one pass to another, so the walk then begins anew.

use super::scatter::Part;
use crate::core::base::Base;
use crate::core::index::ShardIndex;
use crate::core::respond;
use bytes::{Bytes, BytesMut};
use holdfast_proto::frame::flags;
use holdfast_proto::resp::{RawRequest, encode, reply};
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::collections::BTreeSet;

/// A cursor, from its low bits on: that of a shard, which begins with the slot; the low bits of that shard's id; the
/// pass, from 1. It stays below 2^53, which every client library can hold.
const INNER_BITS: u32 = 40;
const SHARD_BITS: u32 = 6;
const SHARD_MASK: u64 = (1 << SHARD_BITS) - 1;
const PASS_SHIFT: u32 = INNER_BITS + SHARD_BITS;

/// Once rules have moved keys, the top bits of the shard's cursor tell under which ones it was made. What they have
/// held goes to the top of the whole, which passes 2^53 only in a slot with some hundred thousand keys.
const RULES_SHIFT: u32 = 30;
const RULES_MASK: u64 = (1 << (INNER_BITS - RULES_SHIFT)) - 1;
const DISPLACED_SHIFT: u32 = 53;

fn with_rules(cursor: u64, rules_epoch: u64) -> u64 {
    if cursor == 0 || rules_epoch == 0 {
        return cursor;
    }
    let (displaced, mark) = (cursor >> RULES_SHIFT & RULES_MASK, 1 + rules_epoch % RULES_MASK);
    cursor ^ (displaced ^ mark) << RULES_SHIFT | displaced << DISPLACED_SHIFT
}

/// `None`: it was made under other rules.
fn without_rules(cursor: u64, rules_epoch: u64) -> Option<u64> {
    let mut plain = cursor % (1 << DISPLACED_SHIFT);
    if rules_epoch > 0 {
        plain = plain & !(RULES_MASK << RULES_SHIFT)
            | (cursor >> DISPLACED_SHIFT & RULES_MASK) << RULES_SHIFT;
    }
    (with_rules(plain, rules_epoch) == cursor).then_some(plain)
}

/// What was asked of a shard.
pub(super) struct ScanStep {
    db: u16,
    pass: u64,
    /// The low bits of the shard's id.
    mark: u64,
    /// Where the slots of another shard begin.
    end: Option<Slot>,
    rules_epoch: u64,
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn slot_of(inner: u64) -> Slot {
    Slot::new((inner % u64::from(SLOT_COUNT)) as u16).unwrap_or_default()
}

/// Whether a SCAN goes on with a walk by slot, which it must also when only one shard is left.
pub(super) fn is_by_slot(request: &RawRequest) -> bool {
    number(request.arg(1)).is_some_and(|cursor| !(cursor >> PASS_SHIFT).is_multiple_of(128))
}

/// What is to be asked for this SCAN.
pub(super) fn scan(
    base: &Base,
    db: u16,
    request: &RawRequest,
) -> Result<(ScanStep, Part), &'static str> {
    let cursor = number(request.arg(1)).ok_or(respond::BAD_CURSOR)?;
    let cursor = without_rules(cursor, base.topology.rules_epoch).filter(|_| is_by_slot(request));
    // Any other cursor is of a time before: SCAN may repeat keys, and must not miss any.
    let step = step_by_slot(base, db, cursor.unwrap_or(1 << PASS_SHIFT));
    let (step, shard, inner) = step.ok_or(respond::SLOT_NOT_SERVED)?;
    let mut body = BytesMut::with_capacity(request.raw.len() + 8);
    encode::array(&mut body, request.len());
    encode::bulk(&mut body, request.arg(0));
    encode::bulk_integer(&mut body, inner as i64);
    request.iter().skip(2).for_each(|arg| encode::bulk(&mut body, arg));
    Ok((step, (shard, base.upstream.map().keyless_slot(shard), body.freeze(), flags::KEYLESS)))
}

fn step_by_slot(base: &Base, db: u16, cursor: u64) -> Option<(ScanStep, ShardIndex, u64)> {
    let (map, pass, slot) = (base.upstream.map(), cursor >> PASS_SHIFT, slot_of(cursor));
    let pinned = slot_of_pass(base, pass);
    let shard = map.shard_of(pinned.unwrap_or(slot))?;
    let mark = u64::from(map.id_of(shard).0) & SHARD_MASK;
    // A slot that has moved is begun again: its keys may be in another order there.
    let stayed = cursor >> INNER_BITS & SHARD_MASK == mark;
    let inner = if stayed { cursor % (1 << INNER_BITS) } else { slot.get().into() };
    let end = map.end_of_run(slot).filter(|_| pinned.is_none());
    Some((ScanStep { db, pass, mark, end, rules_epoch: base.topology.rules_epoch }, shard, inner))
}

/// Whose pinned keys a pass is for.
fn slot_of_pass(base: &Base, pass: u64) -> Option<Slot> {
    let slots: BTreeSet<Slot> =
        base.settings.colocation_rules.rules().iter().map(|rule| rule.slot).collect();
    slots.into_iter().nth(pass.checked_sub(2)? as usize)
}

/// The shard's reply as the client gets it.
pub(super) fn scanned(base: &Base, step: &ScanStep, part: &Bytes) -> Option<Bytes> {
    let value = reply::parse(part).ok()?;
    let [inner, keys] = value.as_array()? else { return None };
    let inner = number(inner.as_bytes()?)?;
    let mut keys: Vec<&[u8]> = keys.as_array()?.iter().filter_map(|key| key.as_bytes()).collect();
    let ScanStep { db, pass, mark, end, rules_epoch } = *step;
    let (rules, pinned) = (&base.settings.colocation_rules, slot_of_pass(base, pass));
    let is_within = |slot| end.is_none_or(|end| slot < end);
    keys.retain(|key| rules.pinned_slot(db, key) == pinned && is_within(Slot::of_key(key)));
    let cursor = match end {
        _ if inner > 0 && is_within(slot_of(inner)) => {
            pass << PASS_SHIFT | mark << INNER_BITS | inner
        }
        Some(end) => pass << PASS_SHIFT | u64::from(end.get()),
        None if rules_epoch != base.topology.rules_epoch => 1 << PASS_SHIFT,
        None => slot_of_pass(base, pass + 1).map_or(0, |_| (pass + 1) << PASS_SHIFT),
    };
    let mut out = BytesMut::with_capacity(part.len() + 16);
    encode::array(&mut out, 2);
    encode::bulk(&mut out, with_rules(cursor, rules_epoch).to_string().as_bytes());
    encode::command(&mut out, keys.into_iter());
    Some(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_holds_only_under_the_rules_that_it_was_made_under() {
        for cursor in [1 << PASS_SHIFT | 77, 3 << PASS_SHIFT | 0x5a_a5a5_a5a5] {
            for epoch in [0, 1, 1022, 1023] {
                assert_eq!(without_rules(with_rules(cursor, epoch), epoch), Some(cursor));
                assert_eq!(without_rules(with_rules(cursor, epoch), epoch + 1), None);
            }
        }
    }
}
