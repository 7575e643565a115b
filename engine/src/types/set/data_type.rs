//! A set as a [`DataType`].

use super::{Members, Repr, Set};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::memory::growth::IN_TABLE;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::intset::Intset;
use crate::rdb::value::{TWICE, listpack, write_item};
use crate::rdb::{Error, kind};
use crate::types::Value;
use crate::types::data_type::{DataType, LARGE_LEN, Packing, accessors};
use crate::types::seen::Seen;

accessors!(Set, set, set_mut, set_or_new);

impl DataType for Set {
    const NAME: &str = "set";
    const RDB_KINDS: &[u8] = &[kind::SET, kind::SET_INTSET, kind::SET_LISTPACK];

    fn aggregate_len(&self) -> Option<usize> {
        Some(self.len())
    }

    fn to_value(&self) -> Value {
        Value::Set(self.clone())
    }

    fn memory(&self) -> usize {
        match &self.0 {
            Repr::Ints(ints) => ints.memory(),
            Repr::Packed(packed) => packed.memory(),
            Repr::Table(members) => {
                allocated(size_of::<Members>()) + members.table.memory() + members.memory
            }
        }
    }

    fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Ints(_) => "intset",
            Repr::Packed(_) => "listpack",
            Repr::Table(_) => "hashtable",
        }
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(2);
        digest.unordered(self.iter(), |digest, member| {
            digest.bytes(member.bytes(&mut itoa::Buffer::new()));
        });
    }

    fn packing(&self) -> Packing {
        match self.0 {
            Repr::Ints(_) => Packing::Sorted,
            Repr::Packed(_) => Packing::Packed,
            Repr::Table(_) => Packing::Table,
        }
    }

    fn longest_element(&self) -> usize {
        self.iter().map(|member| member.text_len()).max().unwrap_or(0)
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
        let Repr::Table(elements) = &mut self.0 else { return None };
        elements.table.drain_part(at, drop)
    }

    fn rdb_kind(&self) -> u8 {
        // The packed form came with version 11.
        if self.as_ints().is_some() { kind::SET_INTSET } else { kind::SET }
    }

    fn rdb_kind_hides_packing(&self) -> bool {
        self.rdb_kind() == kind::SET
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        if let Some(ints) = self.as_ints() {
            let mut blob = Vec::with_capacity(8 + ints.raw().len());
            blob.extend_from_slice(&(ints.width() as u32).to_le_bytes());
            blob.extend_from_slice(&(ints.len() as u32).to_le_bytes());
            blob.extend_from_slice(ints.raw());
            return strings.string(&blob, out);
        }
        length(self.len() as u64, out);
        for member in self.iter() {
            write_item(member, strings, out);
        }
    }

    fn is_large(&self) -> bool {
        self.rdb_kind() == kind::SET && self.len() > LARGE_LEN
    }

    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        // Scans of a table that does not change visit everything exactly once.
        let next = self.scan(at, |member| write_item(member, strings, out));
        (next != 0).then_some(next)
    }

    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error> {
        read_set(Self::new(), kind, input, limits).map(Value::Set)
    }
}

impl Set {
    /// Reads the members of [`kind::SET`] into the packed form. As an intset each number would take as much as the largest.
    pub(crate) fn decode_packed<S: Source>(
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error> {
        read_set(Self::packed(), kind::SET, input, limits).map(Value::Set)
    }
}

fn read_set<S: Source>(
    mut set: Set,
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Set, Error> {
    let mut seen = Seen::new();
    let mut add = |member: &[u8]| set.load(member, &mut seen, limits).then_some(()).ok_or(TWICE);
    let mut digits = itoa::Buffer::new();
    match kind {
        kind::SET => {
            for _ in 0..input.elements(1, IN_TABLE)? {
                add(input.string()?)?;
            }
        }
        kind::SET_INTSET => {
            let (bytes, mut room) = input.packed_string()?;
            let values = Intset::parse(bytes)?;
            room.take_elements(values.iter().count(), IN_TABLE)?;
            for value in values.iter() {
                add(digits.format(value).as_bytes())?;
            }
        }
        _ => {
            let (bytes, mut room) = input.packed_listpack()?;
            let (members, len) = listpack(&bytes)?;
            room.take_elements(len, IN_TABLE)?;
            for member in members {
                add(member.bytes(&mut digits))?;
            }
        }
    }
    Ok(set)
}
