//! A node serves equal reads of one link in the order in which they came.
//!
//! They may be one client's, of which the later must not see an older state. Histories show that only if a write
//! falls just between the two, which takes thousands of seeds.

use holdfast_proto::frame::{AnswerRef, AnswerStatus, ReadHeader, ReadOp, flags};
use holdfast_proto::ids::ShardId;

use super::clients::COUNTER_PREFIX;

/// The unanswered reads of counters on one connection, oldest first.
#[derive(Default)]
pub(super) struct ReadOrder(Vec<Read>);

struct Read {
    tag: u64,
    shard: ShardId,
    body: Vec<u8>,
    /// For a write of its client, so that those of other clients may pass it.
    waits: bool,
    /// Its client has no earlier read, so it may pass those that are held for a commit.
    is_first: bool,
}

impl ReadOrder {
    pub(super) fn sent(&mut self, shard: ShardId, header: &ReadHeader, body: &[u8]) {
        // The low half of a tag names the request. An earlier sending is never answered if its replica began again.
        self.0.retain(|read| read.tag as u32 != header.tag as u32);
        let prefix = COUNTER_PREFIX.as_bytes();
        if header.op == ReadOp::Command && body.windows(prefix.len()).any(|part| part == prefix) {
            let (waits, is_first) = (header.depends_on_seq > 0, header.flags & flags::FIRST != 0);
            self.0.push(Read { tag: header.tag, shard, body: body.to_vec(), waits, is_first });
        }
    }

    /// The node serves in a new term. The proxy sends its reads again, and heeds no answer to what a former replica there has left.
    pub(super) fn announced(&mut self, shard: ShardId) {
        self.0.retain(|read| read.shard != shard);
    }

    /// The tag of a read that this answer's has overtaken.
    pub(super) fn answered(&mut self, answer: &AnswerRef<'_>) -> Option<u64> {
        let at = self.0.iter().position(|read| read.tag == answer.tag)?;
        let read = self.0.remove(at);
        let is_passed = |earlier: &&Read| {
            !earlier.waits && (earlier.shard, &earlier.body) == (read.shard, &read.body)
        };
        let passed = self.0[..at].iter().find(is_passed)?;
        (answer.status == AnswerStatus::Reply && !read.is_first).then_some(passed.tag)
    }
}
