//! What a primary tells workers beside its replies: messages, keyspace events, MONITOR lines and [invalidations](tracking).
//!
//! A message of a channel is delivered by the primary of the channel's slot, in the order in which
//! its executor takes them; so every subscriber sees the messages of a channel in the same order.
//! Messages stand in the links' output before the answer to the publisher.

mod tracking;

use super::resp::encode_names;
use crate::shared::NodeShared;
use crate::shared::replica::ShardShared;
use holdfast_engine::{Effect, Engine, Outcomes, Watched};
use holdfast_link::Subscribers;
use holdfast_link::{Replies, SharedMessage, Ticket, begin_answer, finish_answer};
use holdfast_memory::growth_bytes_max;
use holdfast_memory::pool::Class;
use holdfast_platform::clock;
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::push::{
    Message, Origin, Source, Topic, push_called, push_denied, push_message, push_nested_calls,
    push_origin,
};
use holdfast_proto::frame::{AnswerStatus, ReadHeader, RecordHeader, flags};
use holdfast_proto::glob::{self, Allowance};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::resp::encode;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracking::{Tracked, keys_read, tracked_frame};

/// Publishers wait so long for links that together write less than [`PROGRESS_BYTES`].
const PILED_UP_MAX: Duration = Duration::from_secs(2);
const PROGRESS_BYTES: usize = 8 << 20;
/// Shorter messages are copied for each link: that is quicker.
const SHARED_BYTES_MIN: usize = 256;
const TELL_EVERY: Duration = Duration::from_secs(10);

/// What an executor does when messages pile up in the links. Publishers wait; records cannot, so theirs are dropped in the end.
#[derive(Default)]
struct Pile {
    /// Since when publishers wait without progress, and how much was to be sent then.
    since: Option<(Instant, usize)>,
    /// Since the operator was last told.
    dropped: u64,
    told_at: Option<Instant>,
}

impl Pile {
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

/// What becomes of the keys that a read-only script has read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadKeys {
    Ignore,
    /// They are tracked for its worker. `newest`: the last uncommitted entry.
    Remember {
        newest: Option<Ticket>,
    },
    /// Its answer is late, so they may have changed already.
    Invalidate,
}

pub(super) struct Notifier {
    node: Arc<NodeShared>,
    shared: Arc<ShardShared>,
    /// The role as of the last [`Self::follow_role`]. Other replicas tell nothing.
    primary: bool,
    /// `notify-keyspace-events`, as far as anybody can hear of them.
    events: EventClasses,
    /// What the engine reports.
    watched: Watched,
    tracked: Tracked,
    /// The arguments of [`Tracked::surplus`].
    tracking_limits: (usize, u64),
    /// For subscribers' patterns, until the end of the period.
    matching: Allowance,
    pile: Pile,
}

impl Notifier {
    pub(super) fn new(node: Arc<NodeShared>, shared: Arc<ShardShared>) -> Self {
        let (primary, events, watched, tracked, tracking_limits, matching, pile) =
            Default::default();
        Self { node, shared, primary, events, watched, tracked, tracking_limits, matching, pile }
    }

    pub(super) fn configure(
        &mut self,
        engine: &mut Engine,
        settings: &ClusterSettings,
        shards: u64,
    ) {
        self.events = settings.notify_keyspace_events.effective();
        self.tracking_limits = (settings.tracking_table_max_keys, shards);
        self.watch(engine);
    }

    pub(super) fn follow_role(&mut self, engine: &mut Engine, primary: bool) {
        self.primary = primary;
        self.watch(engine);
    }

    /// Whether a plain command would have anybody told of it.
    pub(super) fn is_watching(&self) -> bool {
        self.watched.keys || self.watched.calls || !self.events.is_empty()
    }

    /// Steps of matching patterns in this period.
    pub(super) fn matching_steps(&self) -> usize {
        self.matching.taken()
    }

    /// Tells what a record of the entry at `place` has run, published and changed; `ordinal` counts the messages of the
    /// entry. Returns whether there was anything but the names of commands.
    #[inline]
    pub(super) fn deliver_record(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        outcomes: &mut Outcomes,
        (place, ordinal): (u64, &mut u64),
        record: &RecordHeader,
    ) -> bool {
        self.deliver_nested_calls(engine, replies, record.worker);
        let has_effects = !outcomes.effects.is_empty();
        if has_effects {
            self.deliver_effects(engine, replies, outcomes, place, ordinal, record);
        }
        has_effects
    }

    /// Tells the engine what to gather: nothing on a replica that does not answer.
    pub(super) fn watch(&mut self, engine: &mut Engine) {
        if !self.primary {
            self.tracked.clear();
        }
        let subscribers = &self.node.links.subscribers;
        let keys = !self.tracked.is_empty() || subscribers.any_prefix();
        let calls = subscribers.any_monitor();
        let watched = Watched { events: self.events, keys, publications: true, calls };
        self.watched = if self.primary { watched } else { Watched::default() };
        engine.watch(self.watched);
    }

    /// Has the engine report changed keys and what scripts run while somebody wants to know.
    pub(super) fn watch_for_others(&mut self, engine: &mut Engine) {
        let subscribers = &self.node.links.subscribers;
        let keys = !self.tracked.is_empty() || subscribers.any_prefix();
        if (keys, subscribers.any_monitor()) != (self.watched.keys, self.watched.calls) {
            self.watch(engine);
        }
    }

    /// Whether a published message has to wait until links have taken earlier ones.
    pub(super) fn are_messages_piling_up(&mut self, replies: &Replies) -> bool {
        let to_send = replies.unasked().to_send;
        if to_send as u64 <= growth_bytes_max() / 8 {
            self.pile.since = None;
            return false;
        }
        if self.pile.is_stuck(clock::instant(), to_send) {
            replies.close_slowest();
        }
        true
    }

    pub(super) fn end_period(&mut self) {
        self.matching = Allowance::default();
        let Pile { dropped, told_at, .. } = &mut self.pile;
        if *dropped > 0 && told_at.is_none_or(|at| clock::since(at) >= TELL_EVERY) {
            let (shard, messages) = (self.shared.shard, std::mem::take(dropped));
            tracing::warn!(%shard, messages, "messages were dropped: too many wait for links");
            *told_at = Some(clock::instant());
        }
    }

    /// PUBLISH or SPUBLISH outside transactions.
    pub(super) fn publish_message(
        &mut self,
        engine: &Engine,
        replies: &mut Replies,
        to: WorkerId,
        read: &ReadHeader,
        body: &[u8],
    ) {
        let mut reply = Vec::new();
        match Message::decode(body) {
            Ok(message) => {
                let resent = read.flags & flags::RESENT != 0;
                let clients = self.hand_out(
                    engine,
                    replies,
                    &Message { resent, ..message },
                    Some((to, body)),
                    usize::MAX,
                );
                encode::integer(&mut reply, clients as i64);
            }
            Err(_) => encode::error(&mut reply, "ERR Protocol error: malformed message"),
        }
        if let Some(out) = replies.output(to) {
            let start = begin_answer(out, read.tag);
            out.extend_from_slice(&reply);
            finish_answer(out, start, AnswerStatus::Reply);
        }
    }

    fn deliver_effects(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        outcomes: &mut Outcomes,
        place: u64,
        ordinal: &mut u64,
        record: &RecordHeader,
    ) {
        let mut effects = std::mem::take(&mut outcomes.effects);
        if self.primary {
            let shard = self.shared.shard;
            let told = self.told_of_script(record.worker, record.tag, &effects);
            if let Some(out) = replies.output(record.worker) {
                out.extend_from_slice(&told);
            }
            replies.count_unasked(record.worker, told.len());
            let is_tracked = record.flags & flags::TRACK != 0 && effects.contains(&Effect::Tracked);
            if is_tracked {
                self.deliver_tracked(engine, replies, &effects, record);
            } else if self.watched.keys {
                self.deliver_invalidations(replies, &effects, (record.worker, record.tag));
            }
            self.deliver(engine, replies, &effects, || {
                *ordinal += 1;
                Source::Log { shard, index: place, ordinal: *ordinal }
            });
        }
        effects.clear();
        effects.shrink_to(Effect::KEPT_MAX);
        outcomes.effects = effects;
    }

    /// Tells a worker what its client's script or transaction has just run, for `INFO commandstats`.
    #[inline]
    pub(super) fn deliver_nested_calls(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        worker: WorkerId,
    ) {
        let calls = engine.take_nested_calls();
        if calls.len() > 0
            && self.primary
            && replies.wants_nested_calls(worker)
            && let Some(out) = replies.output(worker)
        {
            push_nested_calls(out, calls);
        }
    }

    /// What a worker is told of its client's script ahead of the answer: what it ran, if somebody watches
    /// (MONITOR), and what it was not allowed to.
    fn told_of_script(&self, worker: WorkerId, tag: u64, effects: &[Effect]) -> Vec<u8> {
        let mut out = Vec::new();
        let watches = self.watched.calls && self.node.links.subscribers.monitors(worker);
        for effect in effects {
            match effect {
                Effect::Called { db, command } if watches => push_called(&mut out, *db, command),
                Effect::Denied { object, name } => push_denied(&mut out, tag, *object, name),
                _ => {}
            }
        }
        out
    }

    /// Tells what a read noticed whose answer begins at `start` of the worker's output.
    pub(super) fn deliver_read_effects(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        effects: &[Effect],
        tracking: ReadKeys,
        (worker, tag): (WorkerId, u64),
        start: usize,
    ) {
        let mut told = self.told_of_script(worker, tag, effects);
        let keys = if tracking == ReadKeys::Ignore { None } else { keys_read(effects) };
        if let Some(keys) = &keys {
            told.append(&mut tracked_frame(replies, keys, (worker, tag)));
        }
        if !told.is_empty()
            && let Some(out) = replies.output(worker)
        {
            out.splice(start..start, told);
        }
        match (keys, tracking) {
            // It has read more keys than are named.
            (Some(_), _) if effects.contains(&Effect::AllChanged) => {
                self.invalidate(replies, worker, 0, &[])
            }
            (Some(keys), ReadKeys::Remember { newest }) => {
                keys.iter().for_each(|key| self.tracked.add(key, worker));
                self.forget_surplus(engine, replies, newest);
            }
            (Some(keys), _) if !keys.is_empty() => self.invalidate(replies, worker, 0, &keys),
            _ => {}
        }
        self.deliver(engine, replies, effects, || Source::Nowhere);
    }

    fn deliver(
        &mut self,
        engine: &Engine,
        replies: &mut Replies,
        effects: &[Effect],
        mut source: impl FnMut() -> Source,
    ) {
        let mut channel = Vec::new();
        // Beyond that, further messages of this record reach no patterns.
        let steps_max = self.matching.taken() + Allowance::STEPS_AT_A_STRETCH;
        for effect in effects {
            // How long this takes is up to the subscribers: the watchdog is not to take the record for one that never ends.
            self.shared.marker.step();
            match effect {
                Effect::Published { channel, message, sharded } => {
                    self.send_message(
                        engine,
                        replies,
                        (source(), *sharded),
                        channel,
                        message,
                        steps_max,
                    );
                }
                // The name would be held three times, and twice more for each link.
                Effect::Event { key, .. } if key.len() as u64 > growth_bytes_max() / 16 => {}
                Effect::Event { event, db, key, .. } => {
                    if self.events.intersects(EventClasses::KEYSPACE) {
                        channel.clear();
                        channel.extend_from_slice(format!("__keyspace@{db}__:").as_bytes());
                        channel.extend_from_slice(key);
                        self.send_message(
                            engine,
                            replies,
                            (source(), false),
                            &channel,
                            event.as_bytes(),
                            steps_max,
                        );
                    }
                    if self.events.intersects(EventClasses::KEYEVENT) {
                        let channel = format!("__keyevent@{db}__:{event}");
                        self.send_message(
                            engine,
                            replies,
                            (source(), false),
                            channel.as_bytes(),
                            key,
                            steps_max,
                        );
                    }
                }
                _ => {}
            }
        }
    }

    fn send_message(
        &mut self,
        engine: &Engine,
        replies: &mut Replies,
        (source, sharded): (Source, bool),
        channel: &[u8],
        payload: &[u8],
        steps_max: usize,
    ) {
        let message = Message { source, sharded, resent: false, channel, payload };
        self.hand_out(engine, replies, &message, None, steps_max);
    }

    /// Puts a message into the output of every link with a receiver; how many clients that are. `brought`: by whose link,
    /// and as what bytes. Patterns are left out once the matching has taken `steps_max`.
    fn hand_out(
        &mut self,
        engine: &Engine,
        replies: &mut Replies,
        message: &Message<'_>,
        brought: Option<(WorkerId, &[u8])>,
        steps_max: usize,
    ) -> u64 {
        let mut receivers = SmallVec::new();
        let Message { channel, sharded, .. } = *message;
        let matching = Some(&mut self.matching).filter(|matching| matching.taken() < steps_max);
        self.node.links.subscribers.receivers(channel, sharded, matching, &mut receivers);
        if receivers.is_empty() {
            return 0;
        }
        let mut own = Vec::new();
        let (publisher, encoded) = brought.unzip();
        let encoded = encoded.unwrap_or_else(|| {
            own.reserve_exact(message.encoded_len());
            message.encode(&mut own);
            &own
        });
        // After the look at the registrations: a link that has one is then among the outputs.
        replies.refresh(&self.node.links);
        let origin =
            Origin { slots_epoch: engine.slots_epoch(), term: self.shared.role.term_led() };
        let (from, bytes_max) = ((publisher, origin), Class::Messages.allowance() as usize);
        let clients = send_to(replies, &receivers, (message, encoded), from, bytes_max);
        self.pile.dropped += u64::from(clients.is_none());
        clients.unwrap_or(0)
    }
}

/// The PUBSUB commands; `args` begins with the subcommand.
pub(super) fn pubsub(subscribers: &Subscribers, args: &[&[u8]], reply: &mut Vec<u8>) {
    let subcommand = args[0].to_ascii_lowercase();
    let sharded = subcommand.starts_with(b"shard");
    match subcommand.as_slice() {
        b"channels" | b"shardchannels" if args.len() <= 2 => {
            match subscribers.channels(sharded, args.get(1).copied()) {
                Some(names) => encode_names(reply, &names),
                None => encode::error(reply, glob::TOO_SLOW),
            }
        }
        b"numsub" | b"shardnumsub" => {
            encode::array(reply, 2 * (args.len() - 1));
            for channel in &args[1..] {
                encode::bulk(reply, channel);
                encode::integer(reply, subscribers.count(sharded, channel) as i64);
            }
        }
        b"numpat" if args.len() == 1 => {
            encode::integer(reply, subscribers.names(Topic::Pattern) as i64);
        }
        _ => {
            let name = String::from_utf8_lossy(args[0]);
            let text = format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            );
            encode::error(reply, &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_link::LinkTable;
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
        let (mut pile, begun) = (Pile::default(), clock::instant());
        let looks = [(0, 100), (2, 90), (4, 80), (5, 79), (7, 78), (8, 78)];
        let stuck =
            looks.map(|(at, mib)| pile.is_stuck(begun + Duration::from_secs(at), mib << 20));
        assert_eq!(stuck, [false, false, false, false, true, false]);
    }
}
