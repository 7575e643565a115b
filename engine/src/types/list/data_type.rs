//! A list as a [`DataType`]. Its nodes are written as they are stored.

use super::{End, List, Node, Nodes, Repr};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::memory::growth::ELEMENT;
use crate::rdb::container;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::value::listpack;
use crate::rdb::ziplist::Ziplist;
use crate::rdb::{Error, kind};
use crate::session::blocking::BlockKind;
use crate::types::Value;
use crate::types::data_type::{DataType, LARGE_NODES, accessors};
use crate::types::packed::Packed;

accessors!(List, list, list_mut, list_or_new);

impl DataType for List {
    const NAME: &str = "list";
    const SERVES: Option<BlockKind> = Some(BlockKind::List);
    const RDB_KINDS: &[u8] =
        &[kind::LIST, kind::LIST_ZIPLIST, kind::LIST_QUICKLIST, kind::LIST_QUICKLIST_2];

    fn aggregate_len(&self) -> Option<usize> {
        Some(self.len())
    }

    fn to_value(&self) -> Value {
        Value::List(self.copy())
    }

    fn memory(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.memory(),
            Repr::Nodes(nodes) => {
                allocated(size_of::<Nodes>())
                    + allocated(nodes.nodes.capacity() * size_of::<Node>())
                    + nodes.memory
            }
        }
    }

    fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Packed(_) => "listpack",
            Repr::Nodes(_) => "quicklist",
        }
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(1);
        let mut text = itoa::Buffer::new();
        for item in self.iter() {
            digest.bytes(item.bytes(&mut text));
        }
    }

    fn rdb_kind(&self) -> u8 {
        kind::LIST_QUICKLIST_2
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        let packs = self.packs(0..usize::MAX);
        length(packs.len() as u64, out);
        for packed in packs {
            write_node(packed, strings, out);
        }
    }

    fn is_large(&self) -> bool {
        self.packs(0..usize::MAX).len() > LARGE_NODES
    }

    fn has_parts(&self) -> bool {
        true
    }

    fn encode_head(&self, _: &StringWriter, out: &mut Vec<u8>) {
        length(self.packs(0..usize::MAX).len() as u64, out);
    }

    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        let from = at as usize;
        for packed in self.packs(from..from + 1) {
            write_node(packed, strings, out);
        }
        (from + 1 < self.packs(0..usize::MAX).len()).then_some(at + 1)
    }

    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error> {
        read_list(kind, input, limits).map(Value::List)
    }
}

fn write_node(packed: &Packed, strings: &mut StringWriter, out: &mut Vec<u8>) {
    length(container::PACKED, out);
    strings.string(packed.as_listpack(), out);
}

fn read_list<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<List, Error> {
    let mut list = List::new();
    match kind {
        kind::LIST => {
            for _ in 0..input.count(1)? {
                list.push(End::Back, input.string()?, limits);
            }
        }
        kind::LIST_ZIPLIST => push_ziplist(&mut list, input.string()?, limits)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..input.count(1)? {
                push_ziplist(&mut list, input.string()?, limits)?;
            }
        }
        _ => {
            for _ in 0..input.elements(2, ELEMENT)? {
                match input.length()? {
                    container::PLAIN => list.push(End::Back, input.string()?, limits),
                    container::PACKED => append_node(&mut list, &input.listpack_node()?, limits)?,
                    _ => return Err(Error::Corrupt("unknown container of a list")),
                }
            }
        }
    }
    Ok(list)
}

/// A node that no server makes is taken apart: each command would walk through all of it.
fn append_node(list: &mut List, node: &[u8], limits: &EngineLimits) -> Result<(), Error> {
    let (elements, len) = listpack(node)?;
    if len < usize::from(u16::MAX) && (len <= 64 || node.len() <= 128 << 10) {
        list.append_packed(elements.to_packed());
        return Ok(());
    }
    for element in elements {
        list.push(End::Back, element.bytes(&mut itoa::Buffer::new()), limits);
    }
    Ok(())
}

fn push_ziplist(list: &mut List, bytes: &[u8], limits: &EngineLimits) -> Result<(), Error> {
    for element in Ziplist::parse(bytes)?.iter() {
        list.push(End::Back, element.bytes(&mut itoa::Buffer::new()), limits);
    }
    Ok(())
}
