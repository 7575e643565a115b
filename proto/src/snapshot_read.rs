//! What a proxy asks of shards to read keys of several at one instant (*double collect*).
//!
//! It reads each shard's part together with a [`Version`], and when it has all parts it asks for the versions again.
//! If none has changed, all parts were true at once between the two rounds.
//!
//! Only the second round waits for the commit of what it has seen: no client learns of the first before that.
//!
//! Mostly the second round is not needed. A first attempt's answers also tell how [recently](Recency) their keys have
//! changed. If that was before earlier answers which the proxy had when it asked, all parts were true at that moment.

use crate::ids::Term;
use crate::migration::unstamp;
use crate::resp::parse_array;
use bytes::BufMut;
use smallvec::SmallVec;

/// What a shard is to do. Except for [`Step::Evaluate`] all arguments of the command are keys, and the answer is an
/// error or begins with their [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The command's reply follows the version.
    Execute = 0,
    /// For each key that exists, a RESP array of its name and serialized value follows.
    Fetch = 1,
    /// Nothing follows. Ends the reader's hold.
    Validate = 2,
    /// Executes the command on fetched values instead of the shard's own; the answer is its reply.
    Evaluate = 3,
    /// As `Execute`, but a [`Recency`] follows the version, and the answer waits for commits like that of any read.
    Date = 4,
}

impl Step {
    /// Whether the answer counts only once a [`Step::Validate`] has confirmed it.
    pub fn is_provisional(self) -> bool {
        matches!(self, Self::Execute | Self::Fetch)
    }
}

/// What follows the command in the body of a [`ReadOp::Snapshot`](crate::frame::ReadOp::Snapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailer {
    /// Tells the reads of one worker apart.
    pub reader: u32,
    /// The primary is asked to apply nothing until the reader validates, for so long at most.
    pub hold_ms: u8,
    pub step: Step,
}

impl Trailer {
    /// Appends it. The step comes last, so that the body does not end like a stamp.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u32_le(self.reader);
        out.put_slice(&[self.hold_ms, self.step as u8]);
    }
}

/// Such a body, taken apart.
pub struct Question<'a> {
    /// A RESP array.
    pub command: &'a [u8],
    /// Its elements after the name.
    pub arguments: SmallVec<&'a [u8], 8>,
    pub trailer: Trailer,
    /// For [`Step::Evaluate`]: all that was fetched.
    pub values: &'a [u8],
}

impl<'a> Question<'a> {
    /// `None`: it is malformed.
    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let (body, mut words) = (unstamp(body).0, SmallVec::new());
        let (command, rest) = body.split_at(parse_array(body, &mut words).ok()?);
        let (&[reader @ .., hold_ms, step], values) = rest.split_first_chunk::<6>()?;
        let steps = [Step::Execute, Step::Fetch, Step::Validate, Step::Evaluate, Step::Date];
        let step = steps.into_iter().find(|known| *known as u8 == step)?;
        let trailer = Trailer { reader: u32::from_le_bytes(reader), hold_ms, step };
        Some(Self { command, arguments: words.get(1..)?.into(), trailer, values })
    }
}

/// Of some keys of a shard. Within a term it never comes back once one of them has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The counters say nothing of what happened to a key on another shard.
    pub slots_epoch: u64,
    /// The sum of their WATCH counters, which only grow.
    pub changes: u64,
    /// How many exist: a key expires before it is deleted, and only that is counted.
    pub live: u64,
}

impl Version {
    /// Bytes in an answer.
    pub const LEN: usize = 25;

    /// Appends it, behind a byte that no error begins with. Proxies only compare the bytes.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u8(b'v');
        for number in [self.slots_epoch, self.changes, self.live] {
            out.put_u64_le(number);
        }
    }

    /// If `answer` begins with a version, makes that differ from those of other terms: uncommitted changes may be
    /// lost, and the next primary counts others in their place.
    pub fn bind_to_term(answer: &mut [u8], term: Term) {
        // The upper half of `slots_epoch`.
        if let [b'v', _, _, _, _, upper @ ..] = answer {
            let term = (term.0 as u32).to_le_bytes();
            upper.iter_mut().zip(term).for_each(|(byte, of_term)| *byte ^= of_term);
        }
    }
}

/// In a count of a shard's changes that only grows within a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recency {
    /// The count now.
    pub now: u64,
    /// None of the keys has changed since the count was this.
    pub changed: u64,
}

impl Recency {
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u64_le(self.now);
        out.put_u64_le(self.changed);
    }

    /// It, and what follows.
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (now, rest) = bytes.split_first_chunk()?;
        let (changed, rest) = rest.split_first_chunk()?;
        Some((Self { now: u64::from_le_bytes(*now), changed: u64::from_le_bytes(*changed) }, rest))
    }
}

/// A moment on a shard that has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The slots epoch, bound to the term.
    era: [u8; 8],
    count: u64,
}

impl Mark {
    /// When this answer was made.
    pub fn of(version: &[u8], recency: Recency) -> Option<Self> {
        Some(Self { era: *version.get(1..)?.first_chunk()?, count: recency.now })
    }

    /// Whether the keys of the answer that was made at `then` had been the same since this moment.
    pub fn is_after_changes(self, then: Self, recency: Recency) -> bool {
        self.era == then.era && recency.changed <= self.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_counters_of_two_terms_are_different_versions() {
        let of_term = |term| {
            let mut answer = Vec::new();
            Version { slots_epoch: 3, changes: 7, live: 1 }.encode(&mut answer);
            Version::bind_to_term(&mut answer, Term(term));
            answer
        };
        assert_eq!(of_term(4), of_term(4));
        assert_ne!(of_term(4), of_term(5));
        let mut error = *b"-ERR no version";
        Version::bind_to_term(&mut error, Term(4));
        assert_eq!(&error, b"-ERR no version");
    }
}
