//! The replicated state of moves in checkpoints and digests. A shard that never took part in one has none, so both
//! are what they were before slots could move.

use super::import::Import;
use super::staged::StagedKeys;
use super::{Frozen, Migration, Move};
use crate::apply::digest::Digest;
use crate::checkpoint::LoadError;
use crate::checkpoint::sections::{Section, write_waiter};
use crate::config::EngineConfig;
use crate::rdb::decode::Source;
use crate::rdb::encode::{length, plain_string};
use holdfast_proto::migration::SlotSet;
use holdfast_proto::placement::Placement;
use holdfast_proto::v1;

/// Always set, beside the bit that says that a stream is sealed: its keys are written by themselves.
const KEYS_APART: u8 = 2;

impl Migration {
    pub(crate) fn is_unused(&self) -> bool {
        self.settled == 0 && self.frozen.is_none() && self.import.is_none()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.write_but_stream(out);
        if let Some(import) = &self.import {
            // With what follows in the head, or those few bytes would double the buffer.
            let keys_bytes = import.keys.memory();
            let bytes = (import.stream.len() + keys_bytes).min(import.len as usize);
            out.reserve(bytes + bytes / 16);
            length(import.crc.clone().finalize().into(), out);
            import.keys.write(out);
            plain_string(&import.stream, out);
        }
        self.write_rules(out);
    }

    /// Last, since there may be none.
    fn write_rules(&self, out: &mut Vec<u8>) {
        for rules in self.rules.iter().chain(&self.next_rules) {
            plain_string(rules.describe().as_bytes(), out);
        }
    }

    pub(crate) fn digest(&self, digest: &mut Digest) {
        if !self.is_unused() {
            let mut bytes = Vec::new();
            self.write_but_stream(&mut bytes);
            self.write_rules(&mut bytes);
            digest.bytes(&bytes);
            digest.number(
                self.import.as_ref().map_or(0, |import| import.crc.clone().finalize().into()),
            );
        }
    }

    fn write_but_stream(&self, out: &mut Vec<u8>) {
        length(self.epoch, out);
        length(self.settled, out);
        let owned = self.owned.ranges();
        length(owned.len() as u64, out);
        for range in owned {
            length(range.first.into(), out);
            length(range.last.into(), out);
        }
        write_move(self.frozen.as_ref().map(|frozen| frozen.of), out);
        if let Some(frozen) = &self.frozen {
            length(frozen.at_ms, out);
            length(frozen.waiters.len() as u64, out);
            frozen.waiters.iter().for_each(|waiter| write_waiter(waiter, out));
        }
        write_move(self.import.as_ref().map(|import| import.of), out);
        if let Some(import) = &self.import {
            length(import.clock_ahead_ms as u64, out);
            out.push(u8::from(import.sealed) | KEYS_APART);
            length(import.len, out);
        }
    }

    pub(crate) fn read(mut input: Section<'_>, cfg: &EngineConfig) -> Result<Self, LoadError> {
        let (epoch, settled) = (input.number()?, input.number()?);
        let owned: Vec<_> =
            (0..input.0.count(2)?).map(|_| read_range(&mut input)).collect::<Result<_, _>>()?;
        let mut state = Self { owned: SlotSet::of(&owned), epoch, settled, ..Self::default() };
        if let Some(of) = read_move(&mut input)? {
            let at_ms = input.number()?;
            let waiters =
                (0..input.0.count(8)?).map(|_| input.waiter()).collect::<Result<_, _>>()?;
            state.frozen = Some(Frozen::new(of, at_ms, waiters));
        }
        if let Some(of) = read_move(&mut input)? {
            state.import = Some(read_import(of, &mut input, cfg)?);
        }
        for place in [&mut state.rules, &mut state.next_rules] {
            if input.0.source.remaining() > Some(0) {
                let rules = Placement::parse(&String::from_utf8_lossy(input.0.string()?));
                *place = Some(rules.map_err(|_| LoadError::Section)?);
            }
        }
        Ok(state)
    }
}

fn read_import(of: Move, input: &mut Section<'_>, cfg: &EngineConfig) -> Result<Import, LoadError> {
    let (clock_ahead_ms, flags) = (input.number()? as i64, input.0.byte()?);
    if flags & KEYS_APART == 0 {
        return Err(LoadError::Section);
    }
    let (len, crc) = (input.number()?, input.number()? as u32);
    let keys = StagedKeys::read(input.0.string()?, cfg)?;
    let mut import = Import::new(of, clock_ahead_ms, keys);
    import.sealed = flags & !KEYS_APART != 0;
    import.append(input.0.string()?, cfg)?;
    (import.len, import.crc) = (len, crc32fast::Hasher::new_with_initial_len(crc, len));
    Ok(import)
}

fn write_move(of: Option<Move>, out: &mut Vec<u8>) {
    length(of.map_or(0, |of| of.id), out);
    if let Some(of) = of {
        length(of.first.into(), out);
        length(of.last.into(), out);
    }
}

fn read_move(input: &mut Section<'_>) -> Result<Option<Move>, LoadError> {
    let id = input.number()?;
    let range = (id != 0).then(|| read_range(input)).transpose()?;
    Ok(range.map(|v1::SlotRange { first, last }| Move { id, first, last }))
}

fn read_range(input: &mut Section<'_>) -> Result<v1::SlotRange, LoadError> {
    Ok(v1::SlotRange { first: input.number()? as u32, last: input.number()? as u32 })
}
