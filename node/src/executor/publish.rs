//! Delivers messages to the links whose clients are subscribed.
//!
//! A message of a channel is delivered by the primary of the channel's slot, in the order in which
//! its executor takes them; so every subscriber sees the messages of a channel in the same order.
//! Messages stand in the links' output before the answer to the publisher.

use super::Executor;
use super::info::encode_names;
use crate::allocator::{growth_bytes_max, surges};
use crate::links::{begin_answer, finish_answer};
use holdfast_engine::Effect;
use holdfast_platform::clock;
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::push::{
    Message, Origin, Source, Topic, push_called, push_denied, push_message, push_origin,
};
use holdfast_proto::frame::{AnswerStatus, ReadHeader, RecordHeader, flags};
use holdfast_proto::glob::{self, Allowance};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use smallvec::SmallVec;
use std::time::Duration;

/// Publishers wait so long for a slow link.
const PILED_UP_MAX: Duration = Duration::from_secs(2);

impl Executor {
    /// Whether a message of this length has to wait until links have taken earlier ones.
    pub(super) fn are_messages_piling_up(&mut self, len: usize) -> bool {
        if self.replies.unasked_bytes(len) as u64 <= growth_bytes_max() / 8 {
            self.piled_up_since = None;
            return false;
        }
        if clock::since(*self.piled_up_since.get_or_insert_with(clock::instant)) > PILED_UP_MAX {
            self.replies.close_slowest(0);
            self.piled_up_since = None;
        }
        true
    }

    /// How many copies of so many bytes the node has room for, of those that are `wanted`. A publisher has waited for room, but
    /// records cannot.
    fn copies_that_fit(&mut self, wanted: usize, len: usize) -> usize {
        let bytes_max = growth_bytes_max() as usize / 2;
        loop {
            let unasked = self.replies.unasked_bytes(wanted * len);
            let room = bytes_max.saturating_sub(unasked);
            if wanted * len <= room {
                return wanted;
            }
            if !self.replies.close_slowest(bytes_max / 2) {
                return (room / len).max(usize::from(unasked < room));
            }
        }
    }

    /// PUBLISH or SPUBLISH outside transactions.
    pub(super) fn publish_message(&mut self, to: WorkerId, read: &ReadHeader, body: &[u8]) {
        let mut reply = Vec::new();
        match Message::decode(body) {
            Ok(message) => {
                let resent = read.flags & flags::RESENT != 0;
                let clients =
                    self.hand_out(&Message { resent, ..message }, body, Some(to), usize::MAX);
                encode::integer(&mut reply, clients as i64);
            }
            Err(_) => encode::error(&mut reply, "ERR Protocol error: malformed message"),
        }
        if let Some(out) = self.replies.output(to) {
            let start = begin_answer(out, read.tag);
            out.extend_from_slice(&reply);
            finish_answer(out, start, AnswerStatus::Reply);
        }
    }

    /// Tells what applying a record of the entry at `place` published and changed; `ordinal` counts the
    /// messages of the entry.
    pub(super) fn deliver_effects(&mut self, place: u64, ordinal: &mut u64, record: &RecordHeader) {
        let mut effects = std::mem::take(&mut self.outcomes.effects);
        if self.primary {
            let shard = self.shared.shard;
            let told = self.told_of_script(record.worker, record.tag, &effects);
            if let Some(out) = self.replies.output(record.worker) {
                out.extend_from_slice(&told);
            }
            self.replies.count_unasked(record.worker, told.len());
            if self.watched.keys {
                self.deliver_invalidations(&effects, (record.worker, record.tag));
            }
            self.deliver(&effects, || {
                *ordinal += 1;
                Source::Log { shard, index: place, ordinal: *ordinal }
            });
        }
        effects.clear();
        effects.shrink_to(Effect::KEPT_MAX);
        self.outcomes.effects = effects;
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
    pub(super) fn deliver_read_effects(&mut self, worker: WorkerId, tag: u64, start: usize) {
        let mut effects = Vec::new();
        self.engine.take_read_effects(&mut effects);
        let told = self.told_of_script(worker, tag, &effects);
        if !told.is_empty()
            && let Some(out) = self.replies.output(worker)
        {
            out.splice(start..start, told);
        }
        self.deliver(&effects, || Source::Nowhere);
    }

    fn deliver(&mut self, effects: &[Effect], mut source: impl FnMut() -> Source) {
        let mut channel = Vec::new();
        // Beyond that, further messages of this record reach no patterns.
        let steps_max = self.matching.taken() + Allowance::STEPS_AT_A_STRETCH;
        for effect in effects {
            // How long this takes is up to the subscribers: the watchdog is not to take the record for one that never ends.
            if !bugs::active(Bug::RecordBlamedForSubscribers) {
                self.mark.turn();
            }
            match effect {
                Effect::Published { channel, message, sharded } => {
                    self.send_message(source(), channel, message, *sharded, steps_max);
                }
                // The name would be held three times, and twice more for each link.
                Effect::Event { key, .. } if key.len() as u64 > growth_bytes_max() / 16 => {}
                Effect::Event { event, db, key, .. } => {
                    if self.events.intersects(EventClasses::KEYSPACE) {
                        channel.clear();
                        channel.extend_from_slice(format!("__keyspace@{db}__:").as_bytes());
                        channel.extend_from_slice(key);
                        self.send_message(source(), &channel, event.as_bytes(), false, steps_max);
                    }
                    if self.events.intersects(EventClasses::KEYEVENT) {
                        let channel = format!("__keyevent@{db}__:{event}");
                        self.send_message(source(), channel.as_bytes(), key, false, steps_max);
                    }
                }
                _ => {}
            }
        }
    }

    fn send_message(
        &mut self,
        source: Source,
        channel: &[u8],
        payload: &[u8],
        sharded: bool,
        steps_max: usize,
    ) {
        let message = Message { source, sharded, resent: false, channel, payload };
        let mut encoded = Vec::with_capacity(message.encoded_len());
        message.encode(&mut encoded);
        self.hand_out(&message, &encoded, None, steps_max);
    }

    /// Puts a message into the output of every link with a receiver; how many clients that are. `publisher`: whose link
    /// has brought it. Patterns are left out once the matching has taken `steps_max`.
    fn hand_out(
        &mut self,
        message: &Message<'_>,
        encoded: &[u8],
        publisher: Option<WorkerId>,
        steps_max: usize,
    ) -> u64 {
        let mut receivers = SmallVec::new();
        let Message { channel, sharded, .. } = *message;
        let matching = Some(&mut self.matching).filter(|matching| matching.taken() < steps_max);
        self.node.links.subscribers.receivers(channel, sharded, matching, &mut receivers);
        if receivers.is_empty() {
            return 0;
        }
        // After the look at the registrations: a link that has one is then among the outputs.
        self.replies.refresh(&self.node.links);
        receivers.truncate(self.copies_that_fit(receivers.len(), encoded.len()));
        let mut clients = 0;
        let origin =
            Origin { slots_epoch: self.engine.slots_epoch(), term: self.shared.term_led() };
        let is_published = matches!(message.source, Source::Worker { .. });
        for (worker, count) in receivers {
            let names_origin = is_published && self.replies.wants_origins(worker);
            if let Some(out) = self.replies.output(worker) {
                if names_origin {
                    push_origin(out, origin);
                }
                let start = surges::count(|| push_message(out, encoded));
                if message.resent {
                    Message::mark_resent(&mut out[start..]);
                }
                clients += u64::from(count);
            }
            if publisher != Some(worker) {
                self.replies.count_unasked(worker, encoded.len());
            }
        }
        clients
    }

    /// The PUBSUB commands; `args` begins with the subcommand.
    pub(super) fn pubsub(&self, args: &[&[u8]], reply: &mut Vec<u8>) {
        let subscribers = &self.node.links.subscribers;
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
}
