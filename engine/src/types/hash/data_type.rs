//! A hash as a [`DataType`]. One with deadlines has forms of its own ([`dated_rdb`]).

use super::{Dated, Deadlines, Fields, Hash, Repr, dated_rdb};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::memory::growth::IN_TABLE;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::value::{TWICE, are_short, listpack, pairs, write_item};
use crate::rdb::ziplist::Ziplist;
use crate::rdb::zipmap::Zipmap;
use crate::rdb::{Error, kind};
use crate::types::Value;
use crate::types::data_type::{DataType, LARGE_LEN, Packing, accessors};
use crate::types::packed::Item;

accessors!(Hash, hash, hash_mut, hash_or_new);

impl DataType for Hash {
    const NAME: &str = "hash";
    const RDB_KINDS: &[u8] = &[
        kind::HASH,
        kind::HASH_ZIPMAP,
        kind::HASH_ZIPLIST,
        kind::HASH_LISTPACK,
        kind::HASH_METADATA_PRE_GA,
        kind::HASH_LISTPACK_EX_PRE_GA,
        kind::HASH_METADATA,
        kind::HASH_LISTPACK_EX,
        kind::HASH_VALKEY,
    ];

    fn aggregate_len(&self) -> Option<usize> {
        Some(self.len())
    }

    fn to_value(&self) -> Value {
        Value::Hash(self.clone())
    }

    fn memory(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.memory(),
            Repr::Dated(dated) => {
                let deadlines = allocated(dated.deadlines.capacity() * size_of::<u64>());
                allocated(size_of::<Dated>()) + dated.packed.memory() + deadlines
            }
            Repr::Table(fields) => {
                let deadlines = fields.deadlines.as_ref().map_or(0, |deadlines| {
                    allocated(size_of::<Deadlines>()) + deadlines.bounds.memory()
                });
                allocated(size_of::<Fields>()) + fields.table.memory() + fields.memory + deadlines
            }
        }
    }

    fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Packed(_) => "listpack",
            Repr::Dated(_) => "listpackex",
            Repr::Table(_) => "hashtable",
        }
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(4);
        digest.unordered(self.iter_dated(), |digest, (field, value, deadline)| {
            digest.bytes(field.bytes(&mut itoa::Buffer::new()));
            digest.bytes(value.bytes(&mut itoa::Buffer::new()));
            if let Some(at) = deadline {
                digest.number(at);
            }
        });
    }

    fn packing(&self) -> Packing {
        if self.is_table() { Packing::Table } else { Packing::Packed }
    }

    fn longest_element(&self) -> usize {
        self.iter().map(|(field, value)| field.text_len().max(value.text_len())).max().unwrap_or(0)
    }

    fn unpack(&mut self) {
        if self.packing() != Packing::Table {
            self.convert();
        }
    }

    fn defragment(&mut self, limits: &EngineLimits) {
        *self = self.made_anew(limits);
    }

    fn free_part(&mut self, at: usize) -> Option<usize> {
        let Repr::Table(elements) = &mut self.0 else { return None };
        elements.table.drain_part(at, drop)
    }

    fn rdb_kind(&self) -> u8 {
        match self.as_packed() {
            _ if self.is_dated() => kind::HASH_METADATA,
            Some(_) => kind::HASH_LISTPACK,
            None => kind::HASH,
        }
    }

    fn rdb_kind_hides_packing(&self) -> bool {
        self.is_dated()
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        if let Some(packed) = self.as_packed() {
            return strings.string(packed.as_listpack(), out);
        }
        if self.is_dated() {
            dated_rdb::write_head(self, strings, out);
            return self.iter_dated().for_each(|field| dated_rdb::write_field(field, strings, out));
        }
        length(self.len() as u64, out);
        for (field, value) in self.iter() {
            write_item(field, strings, out);
            write_item(value, strings, out);
        }
    }

    fn is_large(&self) -> bool {
        self.rdb_kind() != kind::HASH_LISTPACK && self.len() > LARGE_LEN
    }

    fn encode_head(&self, strings: &StringWriter, out: &mut Vec<u8>) {
        if self.is_dated() {
            dated_rdb::write_head(self, strings, out)
        } else {
            length(self.len() as u64, out)
        }
    }

    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        let is_dated = self.is_dated();
        let next = self.scan(at, |field, value, deadline| {
            if is_dated {
                return dated_rdb::write_field((field, value, deadline), strings, out);
            }
            write_item(field, strings, out);
            write_item(value, strings, out);
        });
        (next != 0).then_some(next)
    }

    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error> {
        Ok(Value::Hash(match kind {
            kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
                read_hash(kind, input, limits)?
            }
            _ => dated_rdb::read(kind, input, limits)?,
        }))
    }
}

fn read_hash<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Hash, Error> {
    let mut hash = Hash::new();
    match kind {
        kind::HASH => {
            let mut field = Vec::new();
            for _ in 0..input.elements(2, IN_TABLE)? {
                input.string_into(&mut field)?;
                set_field(&mut hash, &field, input.string()?, limits)?;
            }
        }
        kind::HASH_ZIPMAP => {
            let (bytes, mut room) = input.packed_string()?;
            let map = Zipmap::parse(bytes)?;
            room.take_elements(map.iter().count(), IN_TABLE)?;
            for (field, value) in map.iter() {
                set_field(&mut hash, field, value, limits)?;
            }
        }
        kind::HASH_ZIPLIST => {
            let (bytes, mut room) = input.packed_string()?;
            let list = Ziplist::parse(bytes)?;
            room.take_elements(list.len() / 2, IN_TABLE)?;
            set_pairs(&mut hash, pairs(list.iter(), list.len())?, limits)?;
        }
        _ => {
            let (bytes, mut room) = input.packed_listpack()?;
            let (elements, len) = listpack(&bytes)?;
            if len / 2 <= limits.hash_max_listpack_entries
                && are_short(&elements, limits.hash_max_listpack_value)
                && let Some(hash) = Hash::from_packed(elements.to_packed(), limits)
            {
                return Ok(hash);
            }
            // Damaged, or too large for this engine's limits: the slow way tells.
            room.take_elements(len / 2, IN_TABLE)?;
            set_pairs(&mut hash, pairs(elements, len)?, limits)?;
        }
    }
    Ok(hash)
}

fn set_pairs<'a>(
    hash: &mut Hash,
    pairs: impl Iterator<Item = (Item<'a>, Item<'a>)>,
    limits: &EngineLimits,
) -> Result<(), Error> {
    let (mut field_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    for (field, value) in pairs {
        let (field, value) = (field.bytes(&mut field_digits), value.bytes(&mut value_digits));
        set_field(hash, field, value, limits)?;
    }
    Ok(())
}

fn set_field(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    limits: &EngineLimits,
) -> Result<(), Error> {
    if hash.set(field, value, limits) { Ok(()) } else { Err(TWICE) }
}
