//! Whose commands are in the shards' slow logs.
//!
//! A shard that notes a request says so behind the answer, when nothing is known of the request here any more. So
//! those that took as long as the slow log asks for are remembered for a moment.

use crate::core::base::Base;
use crate::core::index::ShardIndex;
use crate::core::stats::NO_COMMAND;
use crate::core::upstream::{Draft, Handle, Kind, Owner, Request};
use bytes::BytesMut;
use holdfast_proto::frame::ReadOp;
use holdfast_proto::frame::push::SlowClient;
use holdfast_proto::slot::Slot;
use std::collections::VecDeque;
use std::net::SocketAddr;

/// More than shards ask for at once.
const REMEMBERED_MAX: usize = 512;
/// A shard's clock may count so much more than the worker's, which stands still while the worker works.
const CLOCK_US: u64 = 1000;

/// Answered requests that may be in a slow log, newest first.
#[derive(Default)]
pub(crate) struct SlowRequests(VecDeque<SlowRequest>);

struct SlowRequest {
    tag: u64,
    shard: ShardIndex,
    slot: Slot,
    addr: SocketAddr,
    name: Vec<u8>,
}

impl SlowRequests {
    /// A request was answered.
    #[inline]
    pub(crate) fn note_if_slow(&mut self, base: &mut Base, tag: u64, request: &Request) {
        let usec = base.now_us - request.received_us + CLOCK_US;
        let limit = u64::try_from(base.settings.slowlog_log_slower_than);
        if limit.is_ok_and(|limit| usec >= limit) {
            self.note_slow(base, tag, request);
        }
    }

    fn note_slow(&mut self, base: &mut Base, tag: u64, request: &Request) {
        let Some(asker) = request.owner.asker() else { return };
        let Some(client) = base.clients.of_generation(asker.client, asker.generation) else {
            return;
        };
        let name = client.labels.as_ref().map_or_default(|labels| labels.name.clone());
        let requests = &mut self.0;
        requests.truncate(REMEMBERED_MAX - 1);
        let (shard, slot, addr) = (request.shard, request.slot, client.addr);
        requests.push_front(SlowRequest { tag, shard, slot, addr, name });
    }

    /// A shard's slow log has the request: it is told whose it was.
    pub(crate) fn handle_slow(&mut self, base: &mut Base, tag: u64, entry: u64) {
        let requests = &mut self.0;
        let at = requests.iter().position(|request| request.tag == tag);
        let Some(request) = at.and_then(|at| requests.remove(at)) else { return };
        let addr = request.addr.to_string();
        let mut body = BytesMut::new();
        SlowClient { entry, addr: addr.as_bytes(), name: &request.name }.encode(&mut body);
        base.upstream.submit(Draft {
            owner: Owner::Nobody,
            kind: Kind::Read(ReadOp::NameSlow),
            flags: 0,
            db: 0,
            slot: request.slot,
            shard: request.shard,
            depends_on: Handle::NOWHERE,
            command: NO_COMMAND,
            body: body.freeze(),
        });
    }
}
