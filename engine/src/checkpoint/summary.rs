//! What a checkpoint says about itself at its two ends, without loading what is between.

use super::load::LoadError;
use super::sections::{self, Section};
use crate::rdb::decode::{Decoder, Slice, Source, Stream};
use crate::rdb::{self, opcode};
use std::io::{Read, Seek, SeekFrom};

/// More than the last section, the end mark and the checksum have.
const TAIL_BYTES: i64 = 96;

/// What can be said of a checkpoint in a few reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointSummary {
    /// What clocks showed at the last entry that is in it.
    pub unix_ms: u64,
    /// The shard's time then, which no setting of clocks moves.
    pub time_ms: u64,
    pub keys: u64,
}

impl CheckpointSummary {
    /// Reads both ends of a checkpoint.
    pub fn read(mut file: impl Read + Seek) -> Result<Self, LoadError> {
        let head = {
            let mut input = Decoder::new(Stream::new(&mut file));
            input.source.take(9)?;
            loop {
                if input.byte()? != opcode::AUX {
                    return Err(LoadError::Section);
                }
                let is_head = input.string()? == sections::HEAD;
                let value = input.string()?;
                if is_head {
                    break Section::open(value)?.head()?;
                }
            }
        };
        let mut tail = Vec::new();
        file.seek(SeekFrom::End(-TAIL_BYTES)).map_err(rdb::Error::Io)?;
        file.read_to_end(&mut tail).map_err(rdb::Error::Io)?;
        let name = sections::END;
        let at = tail.windows(name.len()).rposition(|window| window == name);
        let after_name = &tail[at.ok_or(LoadError::Incomplete)? + name.len()..];
        let totals = Section::open(Decoder::new(Slice(after_name)).string()?)?.totals()?;
        let unix_ms = head.time_ms.saturating_add_signed(head.clock_ahead_ms);
        Ok(Self { unix_ms, time_ms: head.time_ms, keys: totals.keys })
    }
}
