//! A shard's part in reads over several shards ([`holdfast_proto::snapshot_read`]).

use crate::rdb::encode::StringWriter;
use crate::rdb::payload;
use crate::store::entry::Entry;
use crate::store::{Clock, Keys};
use crate::{Engine, ReadOutcome};
use holdfast_proto::frame::ReadOp;
use holdfast_proto::resp::{encode, parse_array};
use holdfast_proto::snapshot_read::{Question, Recency, Step, Version};
use holdfast_proto::transaction::{TOO_LARGE, VALUES_BYTES_MAX};
use smallvec::SmallVec;

const MALFORMED: &str = "ERR Protocol error: malformed request";

impl Engine {
    pub(crate) fn read_for_snapshot(
        &mut self,
        now_ms: u64,
        db: u16,
        resp3: bool,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let Some(question) = Question::decode(body) else {
            encode::error(out, MALFORMED);
            return ReadOutcome::Done;
        };
        if question.trailer.step == Step::Evaluate {
            return self.evaluate(&question, resp3, out);
        }
        self.space.uncommitted.begin_read(true);
        let applied_ms = self.space.uncommitted.committed_time_ms().unwrap_or(self.time_ms);
        let clock = Clock { now_ms, applied_ms, apply: false, script: false };
        let mut version = Version { slots_epoch: self.slots_epoch(), ..Version::default() };
        self.space.prefetch_keys(db, question.arguments.iter().copied(), true);
        let (mut keys, mut bytes) = (self.space.keys(db, clock), 0);
        for key in &question.arguments {
            version.changes = version.changes.wrapping_add(keys.space().version(db, key));
            if let Some(entry) = keys.peek_live(key) {
                version.live += 1;
                bytes += entry.own_memory() + entry.accounted();
            }
        }
        if keys.saw_due() && now_ms > self.time_ms {
            return ReadOutcome::Expired;
        } else if keys.saw_due() {
            // An entry has reached that time, but may never be committed.
            keys.space().uncommitted.begin_read(false);
        }
        let start = out.len();
        version.encode(out);
        if question.trailer.step == Step::Date {
            let recency = keys.space().recency(db, &question.arguments);
            // Nothing counts the moment at which a key expires.
            Recency { changed: if keys.saw_due() { u64::MAX } else { recency.changed }, ..recency }
                .encode(out);
        }
        match question.trailer.step {
            Step::Execute | Step::Date => {
                let outcome = self.read(now_ms, db, resp3, ReadOp::Command, question.command, out);
                if matches!(outcome, ReadOutcome::Expired | ReadOutcome::NotReadOnly) {
                    out.truncate(start);
                }
                return outcome;
            }
            Step::Fetch if bytes > VALUES_BYTES_MAX => encode::error(out, TOO_LARGE),
            Step::Fetch => write_values(&mut keys, &question.arguments, out),
            Step::Validate | Step::Evaluate => {}
        }
        ReadOutcome::Done
    }

    /// In an engine of its own, so that no checkpoint, move or digest meets the values.
    fn evaluate(&mut self, question: &Question<'_>, resp3: bool, out: &mut Vec<u8>) -> ReadOutcome {
        let mut scratch =
            self.scratch.take().unwrap_or_else(|| Box::new(Self::new(self.cfg.clone())));
        scratch.cfg.clone_from(&self.cfg);
        scratch.bound_replies(self.holding.bounds);
        (scratch.space.level, scratch.space.for_valkey) = (self.space.level, self.space.for_valkey);
        let Some(keys) = scratch.load_values(question.values) else {
            encode::error(out, MALFORMED);
            return ReadOutcome::Done;
        };
        let outcome = scratch.read(0, 0, resp3, ReadOp::Command, question.command, out);
        keys.iter().for_each(|key| scratch.space.move_out(0, key));
        self.scratch = Some(scratch);
        outcome
    }

    /// Returns their keys.
    fn load_values<'a>(&mut self, mut values: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        let (mut keys, mut pair) = (Vec::new(), SmallVec::new());
        while !values.is_empty() {
            values = &values[parse_array(values, &mut pair).ok()?..];
            let [key, value] = pair[..] else { return None };
            let value = payload::read(value, 0, &self.cfg.limits).ok()?;
            self.space.move_in(0, Entry::new(key, value, None));
            keys.push(key);
        }
        Some(keys)
    }
}

fn write_values(keys: &mut Keys<'_>, names: &[&[u8]], out: &mut Vec<u8>) {
    let mut strings = StringWriter::plain();
    for &name in names {
        if let Some(value) = keys.get(name) {
            encode::command(out, [name, &payload::write_with(value, &mut strings)].into_iter());
        }
    }
}
