//! What a primary tells workers beside its replies: messages, keyspace events, MONITOR lines and [invalidations](tracking).
//!
//! A message of a channel is delivered by the primary of the channel's slot, in the order in which
//! its executor takes them; so every subscriber sees the messages of a channel in the same order.
//! Messages stand in the links' output before the answer to the publisher.

mod tracking;

use crate::shared::replica::ShardShared;
use holdfast_engine::{Effect, Engine, Outcomes, Watched};
use holdfast_link::{Delivery, Replies, Ticket, begin_answer, finish_answer};
use holdfast_memory::growth_bytes_max;
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::push::{
    Message, Origin, Source, push_called, push_denied, push_nested_calls,
};
use holdfast_proto::frame::{AnswerStatus, ReadHeader, RecordHeader, flags};
use holdfast_proto::glob::Allowance;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::resp::encode;
use smallvec::SmallVec;
use std::sync::Arc;
use tracking::{Tracked, keys_read, tracked_frame};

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
    delivery: Delivery,
}

impl Notifier {
    pub(super) fn new(shared: Arc<ShardShared>) -> Self {
        let (primary, events, watched, tracked, tracking_limits, matching, delivery) =
            Default::default();
        Self { shared, primary, events, watched, tracked, tracking_limits, matching, delivery }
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
        let subscribers = &self.shared.links.subscribers;
        let keys = !self.tracked.is_empty() || subscribers.any_prefix();
        let calls = subscribers.any_monitor();
        let watched = Watched { events: self.events, keys, publications: true, calls };
        self.watched = if self.primary { watched } else { Watched::default() };
        engine.watch(self.watched);
    }

    /// Has the engine report changed keys and what scripts run while somebody wants to know.
    pub(super) fn watch_for_others(&mut self, engine: &mut Engine) {
        let subscribers = &self.shared.links.subscribers;
        let keys = !self.tracked.is_empty() || subscribers.any_prefix();
        if (keys, subscribers.any_monitor()) != (self.watched.keys, self.watched.calls) {
            self.watch(engine);
        }
    }

    /// Whether a published message has to wait until links have taken earlier ones.
    pub(super) fn are_messages_piling_up(&mut self, replies: &Replies) -> bool {
        self.delivery.must_wait(replies)
    }

    pub(super) fn end_period(&mut self) {
        self.matching = Allowance::default();
        self.delivery.log_dropped(self.shared.shard);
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
        let watches = self.watched.calls && self.shared.links.subscribers.monitors(worker);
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
        self.shared.links.subscribers.receivers(channel, sharded, matching, &mut receivers);
        if receivers.is_empty() {
            return 0;
        }
        // After the look at the registrations: a link that has one is then among the outputs.
        replies.refresh(&self.shared.links);
        let origin =
            Origin { slots_epoch: engine.slots_epoch(), term: self.shared.role.term_led() };
        self.delivery.send(replies, &receivers, message, brought, origin)
    }
}
