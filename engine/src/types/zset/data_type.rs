//! A sorted set as a [`DataType`].

use super::{Big, Inserted, Repr, ZSet};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::memory::growth::IN_ORDER;
use crate::rdb::decode::{Decoder, Source, parse_double};
use crate::rdb::encode::{StringWriter, double, length};
use crate::rdb::value::{TWICE, are_short, listpack, pairs, write_item};
use crate::rdb::ziplist::Ziplist;
use crate::rdb::{Error, kind};
use crate::session::blocking::BlockKind;
use crate::types::Value;
use crate::types::data_type::{DataType, LARGE_LEN, Packing, accessors};
use crate::types::packed::Item;
use std::ops::Range;

/// Elements in one part.
const PART_LEN: usize = 64;

accessors!(ZSet, zset, zset_mut, zset_or_new);

impl DataType for ZSet {
    const NAME: &str = "zset";
    const SERVES: Option<BlockKind> = Some(BlockKind::ZSet);
    const RDB_KINDS: &[u8] = &[kind::ZSET, kind::ZSET_2, kind::ZSET_ZIPLIST, kind::ZSET_LISTPACK];

    fn aggregate_len(&self) -> Option<usize> {
        Some(self.len())
    }

    fn to_value(&self) -> Value {
        Value::ZSet(self.clone())
    }

    fn memory(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.memory(),
            Repr::Big(big) => {
                let shared = big.table.memory() + big.order.memory();
                allocated(size_of::<Big>()) + shared + big.memory
            }
        }
    }

    fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Packed(_) => "listpack",
            Repr::Big(_) => "skiplist",
        }
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(3);
        self.visit(0..self.len(), false, |member, score| {
            digest.bytes(member.bytes(&mut itoa::Buffer::new()));
            digest.double(score);
        });
    }

    fn packing(&self) -> Packing {
        if self.as_packed().is_some() { Packing::Packed } else { Packing::Table }
    }

    fn longest_element(&self) -> usize {
        self.iter().map(|(member, _)| member.text_len()).max().unwrap_or(0)
    }

    fn unpack(&mut self) {
        if self.packing() != Packing::Table {
            self.become_table();
        }
    }

    fn defragment(&mut self, limits: &EngineLimits) {
        *self = self.made_anew(limits);
    }

    fn free_part(&mut self, at: usize) -> Option<usize> {
        let Repr::Big(elements) = &mut self.0 else { return None };
        elements.table.drain_part(at, drop)
    }

    fn rdb_kind(&self) -> u8 {
        if self.as_packed().is_some() { kind::ZSET_LISTPACK } else { kind::ZSET_2 }
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        if let Some(packed) = self.as_packed() {
            return strings.string(packed.as_listpack(), out);
        }
        length(self.len() as u64, out);
        write_scored(self, 0..self.len(), strings, out);
    }

    fn is_large(&self) -> bool {
        self.rdb_kind() == kind::ZSET_2 && self.len() > LARGE_LEN
    }

    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        let (from, to) = (at as usize, self.len().min(at as usize + PART_LEN));
        write_scored(self, from..to, strings, out);
        (to < self.len()).then_some(to as u64)
    }

    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error> {
        read_zset(kind, input, limits).map(Value::ZSet)
    }
}

fn write_scored(zset: &ZSet, ranks: Range<usize>, strings: &mut StringWriter, out: &mut Vec<u8>) {
    zset.visit(ranks, false, |member, score| {
        write_item(member, strings, out);
        double(score, out);
    });
}

fn read_zset<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<ZSet, Error> {
    let mut zset = ZSet::new();
    let mut member = Vec::new();
    match kind {
        kind::ZSET | kind::ZSET_2 => {
            for _ in 0..input.elements(2, IN_ORDER)? {
                input.string_into(&mut member)?;
                let score =
                    if kind == kind::ZSET { input.text_double()? } else { input.double()? };
                add_scored(&mut zset, &member, score, limits)?;
            }
        }
        kind::ZSET_ZIPLIST => {
            let (bytes, mut room) = input.packed_string()?;
            let list = Ziplist::parse(bytes)?;
            room.take_elements(list.len() / 2, IN_ORDER)?;
            for (member, score) in pairs(list.iter(), list.len())? {
                let score = score_of(score)?;
                add_scored(&mut zset, member.bytes(&mut itoa::Buffer::new()), score, limits)?;
            }
        }
        _ => {
            let (bytes, mut room) = input.packed_listpack()?;
            let (elements, len) = listpack(&bytes)?;
            if len / 2 <= limits.zset_max_listpack_entries
                && are_short(&elements, limits.zset_max_listpack_value)
                && let Some(zset) = ZSet::from_packed(elements.to_packed(), limits)
            {
                return Ok(zset);
            }
            // Damaged, or too large for this engine's limits: the slow way tells.
            room.take_elements(len / 2, IN_ORDER)?;
            for (member, score) in pairs(elements, len)? {
                let score = score_of(score)?;
                add_scored(&mut zset, member.bytes(&mut itoa::Buffer::new()), score, limits)?;
            }
        }
    }
    Ok(zset)
}

fn add_scored(
    zset: &mut ZSet,
    member: &[u8],
    score: f64,
    limits: &EngineLimits,
) -> Result<(), Error> {
    if score.is_nan() {
        return Err(Error::Corrupt("a score is not a number"));
    }
    match zset.insert(member, score, limits) {
        Inserted::Added => Ok(()),
        Inserted::Moved | Inserted::Same => Err(TWICE),
    }
}

fn score_of(element: Item<'_>) -> Result<f64, Error> {
    match element {
        Item::Int(value) => Ok(value as f64),
        // Whatever a packed set would have taken.
        Item::Bytes(text) => {
            parse_double(text).or_else(|error| crate::types::num::parse_f64(text).ok_or(error))
        }
    }
}
