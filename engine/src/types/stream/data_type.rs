//! A stream as a [`DataType`]. Unlike the collections it stays when it is empty.

use super::group::Groups;
use super::producers::Producers;
use super::{Stream, StreamId, rdb};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::{Error, kind};
use crate::session::blocking::BlockKind;
use crate::types::Value;
use crate::types::data_type::{AUDITED_ELEMENTS_MAX, DataType, LARGE_NODES, accessors};

accessors!(Stream, stream, stream_mut, stream_or_new);

impl DataType for Stream {
    const NAME: &str = "stream";
    const SERVES: Option<BlockKind> = Some(BlockKind::Stream);
    const RDB_KINDS: &[u8] = &[
        kind::STREAM_LISTPACKS,
        kind::STREAM_LISTPACKS_2,
        kind::STREAM_LISTPACKS_3,
        kind::STREAM_LISTPACKS_4,
        kind::STREAM_LISTPACKS_5,
    ];

    const HAS_SHARD_TIMES: bool = true;

    fn to_value(&self) -> Value {
        Value::Stream(Box::new(self.clone()))
    }

    fn memory(&self) -> usize {
        // None and an empty list are the same: a checkpoint does not keep the latter.
        let groups = self.groups().filter(|groups| groups.len() > 0);
        let groups = groups.map_or(0, |groups| allocated(size_of::<Groups>()) + groups.memory());
        let producers = self.producers().map_or(0, Producers::memory);
        // A key has it in a box.
        allocated(size_of::<Self>()) + self.log.memory() + groups + producers
    }

    /// By content alone: a look-up takes one node.
    fn retry_cost(&self, bytes_max: usize) -> (usize, usize) {
        /// What it is worth to look how long a node is.
        const NODE_BYTES: usize = 16;
        /// A pending entry that was deleted is looked up once, and counts as no claim.
        const PENDING_BYTES: usize = 64;
        let lens = self.log.nodes().iter().map(|node| node.packed().byte_len());
        let measuring = lens.len() * NODE_BYTES;
        let groups = self.groups().into_iter().flat_map(Groups::iter);
        let pending = groups.map(|group| group.pending_len()).max().unwrap_or(0);
        (lens.take(bytes_max / NODE_BYTES).max().unwrap_or(0) + pending * PENDING_BYTES, measuring)
    }

    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(5);
        self.log.digest(digest);
        match self.groups() {
            Some(groups) => groups.digest(digest),
            None => digest.number(0),
        }
        if let Some(producers) = self.producers() {
            producers.digest(digest);
        }
    }

    /// Without the times that servers note for themselves, such as when a consumer was last seen.
    fn content_digest(&self, digest: &mut Digest) {
        let id = |digest: &mut Digest, id: StreamId| {
            digest.number(id.ms);
            digest.number(id.seq);
        };
        let (mut before, mut after) = (itoa::Buffer::new(), itoa::Buffer::new());
        let entries = self.log.nodes().iter().flat_map(|node| node.entries());
        for entry in entries.filter(|entry| !entry.is_deleted()) {
            id(digest, entry.id);
            for (field, value) in entry.pairs() {
                digest.bytes(field.bytes(&mut before));
                digest.bytes(value.bytes(&mut after));
            }
        }
        id(digest, self.log.last_id);
        for group in self.groups().into_iter().flat_map(Groups::iter) {
            digest.bytes(&group.name);
            id(digest, group.last_id);
            group.visit_pending(StreamId::MIN, |pending| {
                id(digest, pending.id);
                digest.number(pending.deliveries);
                digest.bytes(group.owner(pending));
                true
            });
        }
    }

    fn audit_weight(&self) -> (usize, bool) {
        let len = self.log.len() as usize;
        (len, len > AUDITED_ELEMENTS_MAX)
    }

    fn shift_times(&mut self, by_ms: i64) {
        if let Some(groups) = self.groups.as_mut().filter(|_| by_ms != 0) {
            groups.shift_times(by_ms);
        }
    }

    fn rdb_kind(&self) -> u8 {
        rdb::kind_of(self)
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        rdb::write(self, strings, out);
    }

    fn is_large(&self) -> bool {
        self.log.nodes().len() > LARGE_NODES
    }

    fn has_parts(&self) -> bool {
        true
    }

    fn encode_head(&self, _: &StringWriter, out: &mut Vec<u8>) {
        length(self.log.nodes().len() as u64, out);
    }

    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        let Some(node) = self.log.nodes().get(at as usize) else {
            rdb::write_tail(self, strings, out);
            return None;
        };
        rdb::write_node(node, strings, out);
        Some(at + 1)
    }

    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        _: &EngineLimits,
    ) -> Result<Value, Error> {
        Ok(Value::Stream(Box::new(rdb::read(kind, input)?)))
    }
}
