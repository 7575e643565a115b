//! One attempt at a snapshot: what its rounds ask, and what follows from the answers.

use crate::core::commands::local::Handler;
use crate::core::commands::scatter::{Spread, merge_sum, merge_values};
use crate::core::commands::{Locator, Resolved};
use crate::core::index::ShardIndex;
use crate::core::respond;
use bytes::{Bytes, BytesMut};
use holdfast_proto::command;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::slot::Slot;
use holdfast_proto::snapshot_read::{Mark, Recency, Step, Trailer, Version};
use holdfast_proto::transaction::{TOO_LARGE, VALUES_BYTES_MAX};
use std::collections::BTreeMap;

/// By shard: the moment of its last answer to a [`Step::Date`].
pub(crate) type Marks = BTreeMap<ShardIndex, Mark>;

pub(super) struct Attempt {
    /// Of the round under way.
    pub(super) step: Step,
    /// `None`: the reply cannot be put together from the shards' replies; the values are needed.
    spread: Option<Spread>,
    parts: Vec<Part>,
    waiting: usize,
    /// Known before all have answered.
    end: Option<Next>,
}

/// The keys of one shard.
struct Part {
    shard: ShardIndex,
    /// The shard's when the attempt began. Taken away unless the answer shows that it held at that moment.
    mark: Option<Mark>,
    /// Of the first.
    slot: Slot,
    /// In the client's command.
    positions: Vec<u32>,
    version: Bytes,
    content: Bytes,
}

/// After a round.
pub(super) enum Next {
    Round,
    Reply(Bytes),
    /// Keys have changed.
    Conflict,
    /// Slots have moved.
    Outdated,
}

impl Attempt {
    /// `None`: a key has no shard.
    pub(super) fn new(
        locator: &Locator<'_>,
        db: u16,
        resolved: Resolved,
        request: &RawRequest,
    ) -> Option<Self> {
        let args: Vec<&[u8]> = request.iter().collect();
        let keys = command::keys(resolved.spec, &args).ok()?;
        let mut positions: Vec<u32> = keys.iter().map(|key| key.index).collect();
        let (step, spread) = match resolved.handler {
            Handler::Spread(spread) => (Step::Execute, Some(spread)),
            _ => (Step::Fetch, None),
        };
        if step == Step::Fetch {
            positions.sort_by_key(|position| args[*position as usize]);
            positions.dedup_by_key(|position| args[*position as usize]);
        }
        let mut parts = BTreeMap::new();
        for position in positions {
            let slot = locator.rules.slot_of(db, args[position as usize]);
            let shard = locator.map.shard_of(slot)?;
            let part = parts.entry(shard).or_insert_with(|| {
                let (positions, version, content) =
                    (Vec::with_capacity(keys.len()), Bytes::new(), Bytes::new());
                Part { shard, mark: None, slot, positions, version, content }
            });
            part.positions.push(position);
        }
        let parts: Vec<Part> = parts.into_values().collect();
        (!parts.is_empty()).then_some(Self { step, spread, parts, waiting: 0, end: None })
    }

    /// Has it try to do without the second round. It is about to ask.
    pub(super) fn date(&mut self, marks: &Marks) {
        if self.step == Step::Execute {
            self.step = Step::Date;
            self.parts.iter_mut().for_each(|part| part.mark = marks.get(&part.shard).copied());
        }
    }

    /// One for each shard that is concerned.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.parts.iter().map(|part| part.slot)
    }

    /// Bytes of answers that it keeps.
    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.content.len()).sum()
    }

    /// Begins a round: the bodies of its reads, by part.
    pub(super) fn ask(&mut self, request: &RawRequest, trailer: Trailer) -> Vec<(Slot, Bytes)> {
        if trailer.step == Step::Evaluate {
            let mut body = BytesMut::from(&request.raw[..]);
            Trailer { hold_ms: 0, ..trailer }.encode(&mut body);
            for part in &mut self.parts {
                body.extend_from_slice(&std::mem::take(&mut part.content));
            }
            self.waiting = 1;
            // Any shard can do it; they share the work as they share the keys.
            let chosen = self.parts.iter().min_by_key(|part| part.positions[0]);
            return Vec::from_iter(chosen.map(|part| (part.slot, body.freeze())));
        }
        self.waiting = self.parts.len();
        let question = |part: &Part| {
            let mut body = BytesMut::with_capacity(2 * request.raw.len() / self.parts.len());
            encode::array(&mut body, 1 + part.positions.len());
            for &position in [0].iter().chain(&part.positions) {
                encode::bulk(&mut body, request.arg(position as usize));
            }
            trailer.encode(&mut body);
            (part.slot, body.freeze())
        };
        self.parts.iter().map(question).collect()
    }

    /// `None`: others have yet to answer.
    pub(super) fn answered(
        &mut self,
        part: usize,
        answer: &[u8],
        marks: &mut Marks,
    ) -> Option<Next> {
        // An error is final whatever the others say: a shard without a primary is not waited for twice.
        if !matches!(self.end, Some(Next::Reply(_))) {
            self.end = self.take(part, answer, marks).or_else(|| self.end.take());
        }
        self.waiting -= 1;
        (self.waiting == 0).then(|| self.end.take().unwrap_or_else(|| self.advance()))
    }

    /// `Some`: the attempt ends with this round.
    fn take(&mut self, part: usize, answer: &[u8], marks: &mut Marks) -> Option<Next> {
        let reply = |bytes| Some(Next::Reply(Bytes::copy_from_slice(bytes)));
        if respond::is_outdated(answer) {
            return Some(Next::Outdated);
        }
        if self.step == Step::Evaluate || answer.starts_with(b"-") {
            return reply(answer);
        }
        let (version, mut content) = answer.split_at(Version::LEN.min(answer.len()));
        if self.step == Step::Date {
            let dated = Recency::decode(content)
                .and_then(|(it, rest)| Some((Mark::of(version, it)?, it, rest)));
            let Some((then, recency, rest)) = dated else { return Some(Next::Outdated) };
            self.parts[part].mark.take_if(|mark| !mark.is_after_changes(then, recency));
            marks.insert(self.parts[part].shard, then);
            content = rest;
        }
        match self.step {
            Step::Validate => (self.parts[part].version != version).then_some(Next::Conflict),
            _ if content.starts_with(b"-") => reply(content),
            Step::Fetch if self.bytes() + content.len() > VALUES_BYTES_MAX => {
                Some(Next::Reply(respond::error_bytes(TOO_LARGE)))
            }
            _ => {
                let whole = Bytes::copy_from_slice(answer);
                self.parts[part].version = whole.slice(..version.len());
                self.parts[part].content = whole.slice(answer.len() - content.len()..);
                None
            }
        }
    }

    fn advance(&mut self) -> Next {
        self.step = match (self.step, self.spread) {
            (Step::Validate, Some(spread)) => return Next::Reply(self.merge(spread)),
            (Step::Date, Some(spread)) if self.parts.iter().all(|part| part.mark.is_some()) => {
                return Next::Reply(self.merge(spread));
            }
            (Step::Validate, None) => Step::Evaluate,
            _ => Step::Validate,
        };
        Next::Round
    }

    fn merge(&mut self, spread: Spread) -> Bytes {
        let (positions, replies): (Vec<_>, Vec<_>) =
            self.parts.drain(..).map(|part| (part.positions, part.content)).unzip();
        match spread {
            Spread::Values => merge_values(&positions, &replies),
            _ => merge_sum(&replies),
        }
    }
}
