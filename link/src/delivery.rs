//! Puts pub/sub messages into the outputs of their receivers, within the memory that the pool has for them.

use crate::Replies;
use crate::parcel::SharedMessage;
use holdfast_memory::growth_bytes_max;
use holdfast_memory::pool::Class;
use holdfast_platform::clock;
use holdfast_proto::frame::push::{Message, Origin, Source, push_message, push_origin};
use holdfast_proto::ids::{ShardId, WorkerId};
use std::time::{Duration, Instant};

/// Publishers wait so long for links that together write less than [`PROGRESS_BYTES`].
const PILED_UP_MAX: Duration = Duration::from_secs(2);
const PROGRESS_BYTES: usize = 8 << 20;
/// Shorter messages are copied for each link: that is quicker.
const SHARED_BYTES_MIN: usize = 256;
const TELL_EVERY: Duration = Duration::from_secs(10);

/// The messages of one executor. When they pile up in the links, publishers wait. Records of the log cannot, so theirs are
/// dropped in the end.
#[derive(Default)]
pub struct Delivery {
    /// Since when publishers wait without progress, and how much was to be sent then.
    since: Option<(Instant, usize)>,
    /// Since the operator was last told.
    dropped: u64,
    told_at: Option<Instant>,
}

impl Delivery {
    /// Sends a message to these workers, each with its number of clients. Returns how many clients get it: none if it is dropped.
    /// `brought`: by whose link, and as what bytes.
    pub fn send(
        &mut self,
        replies: &mut Replies,
        receivers: &[(WorkerId, u32)],
        message: &Message<'_>,
        brought: Option<(WorkerId, &[u8])>,
        origin: Origin,
    ) -> u64 {
        let mut own = Vec::new();
        let (publisher, encoded) = brought.unzip();
        let encoded = encoded.unwrap_or_else(|| {
            own.reserve_exact(message.encoded_len());
            message.encode(&mut own);
            &own
        });
        let bytes_max = Class::Messages.allowance() as usize;
        let clients =
            send_to(replies, receivers, (message, encoded), (publisher, origin), bytes_max);
        self.dropped += u64::from(clients.is_none());
        clients.unwrap_or(0)
    }

    /// Whether a published message has to wait until links have taken earlier ones. The slowest is closed if that takes long.
    pub fn must_wait(&mut self, replies: &Replies) -> bool {
        let to_send = replies.unasked().to_send;
        if to_send as u64 <= growth_bytes_max() / 8 {
            self.since = None;
            return false;
        }
        if self.is_stuck(clock::instant(), to_send) {
            replies.close_slowest();
        }
        true
    }

    /// Warns now and then if messages were dropped.
    pub fn log_dropped(&mut self, shard: ShardId) {
        if self.dropped > 0 && self.told_at.is_none_or(|at| clock::since(at) >= TELL_EVERY) {
            let messages = std::mem::take(&mut self.dropped);
            tracing::warn!(%shard, messages, "messages were dropped: too many wait for links");
            self.told_at = Some(clock::instant());
        }
    }

    /// Publishers wait while so much is to be sent: whether that has not become less for too long.
    fn is_stuck(&mut self, now: Instant, to_send: usize) -> bool {
        let without_progress = self.since.filter(|(_, then)| to_send + PROGRESS_BYTES > *then);
        let since = without_progress.unwrap_or((now, to_send));
        let is_stuck = now.saturating_duration_since(since.0) > PILED_UP_MAX;
        self.since = (!is_stuck).then_some(since);
        is_stuck
    }
}

/// Puts a message into the outputs of its receivers, if the node has `bytes_max` for all that waits; how many clients get it.
/// `publisher`: whose link has brought it.
fn send_to(
    replies: &mut Replies,
    receivers: &[(WorkerId, u32)],
    (message, encoded): (&Message<'_>, &[u8]),
    (publisher, origin): (Option<WorkerId>, Origin),
    bytes_max: usize,
) -> Option<u64> {
    let workers = || receivers.iter().map(|(worker, _)| *worker);
    // The publisher's own link is not read from while it is full.
    let others = workers().filter(|worker| Some(*worker) != publisher).count();
    let shares = others > 1 && encoded.len() >= SHARED_BYTES_MIN;
    let bytes = match shares {
        true => encoded.len() + others * SharedMessage::PLACE_BYTES,
        false => encoded.len() * others,
    };
    if bytes > 0 && !replies.make_room(bytes, bytes_max, workers()) {
        return None;
    }
    let put = |out: &mut Vec<u8>| {
        let start = push_message(out, encoded);
        if message.resent {
            Message::mark_resent(&mut out[start..]);
        }
    };
    let shared = shares.then(|| {
        let mut frame = Vec::new();
        put(&mut frame);
        replies.share(frame)
    });
    let is_published = matches!(message.source, Source::Worker { .. });
    let mut clients = 0;
    for &(worker, count) in receivers {
        let Some(out) = replies.output(worker) else { continue };
        if is_published {
            push_origin(out, origin);
        }
        match &shared {
            _ if publisher == Some(worker) => put(out),
            Some(shared) => replies.send_shared(worker, shared),
            None => {
                put(out);
                replies.count_unasked(worker, encoded.len());
            }
        }
        clients += u64::from(count);
    }
    Some(clients)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LinkTable;
    use holdfast_proto::frame::Response;
    use holdfast_proto::ids::Term;

    #[test]
    fn a_long_message_is_held_once_for_all_workers_and_dropped_beyond_the_bound() {
        let (table, mut replies) = (LinkTable::default(), Replies::default());
        let receivers: Vec<_> = (1..=32).map(|worker| (WorkerId(worker), 2)).collect();
        let links: Vec<_> = receivers.iter().map(|(worker, _)| table.open(*worker)).collect();
        replies.refresh(&table);
        let from = (Some(WorkerId(1)), Origin { slots_epoch: 1, term: Term(1) });
        let mut send = |number| {
            let (channel, payload) = (b"c", &[number; 100_000]);
            let message =
                Message { source: Source::Nowhere, sharded: false, resent: true, channel, payload };
            let mut encoded = Vec::new();
            Message { resent: false, ..message }.encode(&mut encoded);
            send_to(&mut replies, &receivers, (&message, &encoded), from, 1 << 20)
        };
        assert!((0..10).all(|number| send(number) == Some(64)));
        assert_eq!(send(10), None);
        replies.flush();
        for link in links {
            let mut bytes = bytes::BytesMut::from(&link.try_take().0[..]);
            for number in 0..10 {
                let Ok(Some(Response::Message { message })) = Response::decode(&mut bytes) else {
                    panic!("message {number} is missing")
                };
                let message = Message::decode(&message).unwrap();
                assert!(message.resent && message.payload == [number; 100_000]);
            }
            assert!(bytes.is_empty());
        }
        assert_eq!(replies.unasked().held, 0);
    }

    #[test]
    fn publishers_wait_for_links_as_long_as_those_get_on() {
        let (mut pile, begun) = (Delivery::default(), clock::instant());
        let looks = [(0, 100), (2, 90), (4, 80), (5, 79), (7, 78), (8, 78)];
        let stuck =
            looks.map(|(at, mib)| pile.is_stuck(begun + Duration::from_secs(at), mib << 20));
        assert_eq!(stuck, [false, false, false, false, true, false]);
    }
}
