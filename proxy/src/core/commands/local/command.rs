//! The COMMAND family, from the table.

use super::is_word;
use crate::core::WorkerCore;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::resp::RawRequest;
use holdfast_proto::{command as table, glob};

pub(super) fn command(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let resp3 = core.base.clients.get(index).is_some_and(|client| client.resp3);
    let args: Vec<&[u8]> = request.iter().collect();
    let (search, mut reply) = (glob::Search::of_names(), Vec::new());
    table::reply(&args, core.base.settings.compatibility, resp3, &search, &mut reply);
    out.extend_from_slice(&reply);
    if args.get(1).is_some_and(|sub| is_word(sub, "list")) {
        core.base.allowance.add_local_work(10_000 + search.extra_steps());
    }
}

/// The name of a command by its index in the table.
pub(super) fn name_of(index: u16) -> Option<&'static str> {
    table::all().nth(index as usize).map(|spec| spec.name)
}
