//! Whether two servers hold the same, however they store it.

use super::{Error, payload};
use crate::config::EngineLimits;
use crate::digest::Digest;
use crate::entry::Entry;
use crate::value::ValueRef;
use crate::value::stream::Stream;
use crate::value::stream::group::Groups;
use crate::value::stream::id::StreamId;

/// A digest of what a DUMP payload holds: equal for equal content in whatever encoding and of whatever server.
/// Times that servers note for themselves (when a consumer was last seen) do not count, nor does a HyperLogLog's last count.
pub fn content_digest(dump: &[u8]) -> Result<[u8; 16], Error> {
    let entry = Entry::new(&[], payload::read(dump, 0, &EngineLimits::REDIS)?, None);
    let mut digest = Digest::new();
    match entry.value() {
        ValueRef::Stream(stream) => digest_stream(stream, &mut digest),
        ValueRef::Str([b'H', b'Y', b'L', b'L', encoding @ (0 | 1), 0, 0, 0, rest @ ..])
            if rest.len() > size_of::<u64>() =>
        {
            digest.bytes(&[*encoding]);
            digest.bytes(&rest[size_of::<u64>()..]);
        }
        value => value.digest(&mut digest),
    }
    Ok(digest.finish())
}

fn digest_stream(stream: &Stream, digest: &mut Digest) {
    let id = |digest: &mut Digest, id: StreamId| {
        digest.number(id.ms);
        digest.number(id.seq);
    };
    let (mut before, mut after) = (itoa::Buffer::new(), itoa::Buffer::new());
    let entries = stream.log.nodes().iter().flat_map(|node| node.entries());
    for entry in entries.filter(|entry| !entry.is_deleted()) {
        id(digest, entry.id);
        for (field, value) in entry.pairs() {
            digest.bytes(field.bytes(&mut before));
            digest.bytes(value.bytes(&mut after));
        }
    }
    id(digest, stream.log.last_id);
    for group in stream.groups().into_iter().flat_map(Groups::iter) {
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
