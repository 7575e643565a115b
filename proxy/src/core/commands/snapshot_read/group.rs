//! The `MGET`s that follow each other in a pipeline are read as one, so that they share the rounds and one instant.

use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::commands::{Resolved, SnapshotReads};
use crate::core::index::ClientIndex;
use crate::core::upstream::Asker;
use bytes::BytesMut;
use holdfast_proto::resp::{Args, RawRequest, ReplyScanner, encode, head_len};
use std::borrow::Cow;

/// The more keys a read has, the likelier one of them changes between its rounds.
const KEYS_MAX: usize = 1024;
const BYTES_MAX: usize = 64 << 10;

/// A client's command, and its place among the replies.
pub(super) type Member = (Asker, RawRequest);

/// Reads that are not sent yet, since the client may have sent more.
pub(super) struct Group {
    resolved: Resolved,
    members: Vec<Member>,
    keys: usize,
    bytes: usize,
}

impl SnapshotReads {
    pub(crate) fn has_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether a client's command is read with those before it.
    pub(crate) fn joins_group(
        &self,
        base: &Base,
        index: ClientIndex,
        resolved: Resolved,
        request: &RawRequest,
    ) -> bool {
        self.group.as_ref().is_some_and(|group| {
            // With tracking, what is remembered depends on the command before.
            base.clients.get(index).is_some_and(|client| client.tracking.is_none())
                && group.members[0].0.client == index
                && resolved.spec.name == "mget"
                && group.keys + request.len() <= KEYS_MAX
                && group.bytes + request.raw.len() <= BYTES_MAX
        })
    }

    pub(super) fn add_to_group(&mut self, asker: Asker, resolved: Resolved, request: RawRequest) {
        let empty = || Group { resolved, members: Vec::new(), keys: 0, bytes: 0 };
        let group = self.group.get_or_insert_with(empty);
        (group.keys, group.bytes) =
            (group.keys + request.len() - 1, group.bytes + request.raw.len());
        group.members.push((asker, request));
    }

    /// Sends the group, if there is one. Returns the reply that its client waits for then.
    pub(crate) fn close_group(&mut self, base: &mut Base) -> Option<Asker> {
        let Group { resolved, members, keys, bytes } = self.group.take()?;
        let (last, first) = (members.last()?.0, &members[0].1);
        base.clients.of_generation(last.client, last.generation)?.stall = Stall::Reply(last.reply);
        let request = if members.len() == 1 {
            first.clone()
        } else {
            let mut raw = BytesMut::with_capacity(bytes);
            encode::array(&mut raw, 1 + keys);
            encode::bulk(&mut raw, first.arg(0));
            let keys = members.iter().flat_map(|(_, request)| request.iter().skip(1));
            keys.for_each(|key| encode::bulk(&mut raw, key));
            let args = Args::parse(&raw).expect("it was just encoded");
            RawRequest { raw: raw.freeze(), args }
        };
        self.begin_snapshot(base, members, resolved, request);
        Some(last)
    }
}

/// Each member's part of the reply to all. An error is for each.
pub(super) fn shares<'a>(members: &[Member], reply: &'a [u8]) -> Vec<Cow<'a, [u8]>> {
    let values = head_len(reply).filter(|_| members.len() > 1 && reply.starts_with(b"*"));
    let Some(mut rest) = values.map(|at| &reply[at..]) else {
        return vec![reply.into(); members.len()];
    };
    let share = |(_, request): &Member| {
        let mut len = 0;
        for _ in 1..request.len() {
            len += ReplyScanner::default().scan(&rest[len..]).ok().flatten().unwrap_or(0);
        }
        let mut share = Vec::with_capacity(len + 8);
        encode::array(&mut share, request.len() - 1);
        share.extend_from_slice(rest.split_off(..len).unwrap_or_default());
        share.into()
    };
    members.iter().map(share).collect()
}
