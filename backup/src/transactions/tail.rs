//! A shard's log from its checkpoint in a backup to the moment of that backup's latest checkpoint.
//!
//! It ends with the last round of a transaction over shards, since what follows concerns no other shard. So a shard that took
//! part in none has no tail, and is read without being loaded. Everything here blocks.

use crate::agent::archiver::term_at;
use crate::archive::{Heading, entries};
use holdfast_consensus::log::has_data;
use holdfast_consensus::{Entry, LogError, LogReader, StoredState};
use holdfast_engine::replay::records;
use holdfast_proto::frame::sets_aside;
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use holdfast_proto::v1;
use std::io::{self, Cursor, Read};

/// Of the log that is held at a time.
const SLICE_BYTES: u64 = 1 << 20;

/// Why a replica will never have the tail.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Lost {
    #[error("the replica does not have the log that follows on the checkpoint")]
    Dropped,
    #[error("the clock was set meanwhile")]
    ClockSet,
    #[error("a record was skipped meanwhile")]
    Skipped,
    #[error(transparent)]
    Unreadable(LogError),
}

/// Reads a tail out of a replica's log, in the form of a piece of the archive.
pub(crate) struct TailReader {
    log: Slices,
    slice: Cursor<Vec<u8>>,
    /// Of its entries.
    pub(crate) len_bytes: u64,
}

impl TailReader {
    /// `None`: the shard needs no tail. No entry after `last` may be of `until_ms` or earlier.
    pub(crate) fn open(
        (stored, reader): (&StoredState, Box<dyn LogReader>),
        heading: &Heading,
        checkpoint: &v1::BackupPart,
        (last, until_ms): (LogIndex, u64),
    ) -> anyhow::Result<Option<Self>> {
        let (shard, index) = (ShardId(heading.shard), checkpoint.index);
        if heading.clock_ahead_ms != checkpoint.clock_ahead_ms {
            return Err(Lost::ClockSet.into());
        }
        if term_at(shard, stored, &*reader, LogIndex(index)) != Some(Term(checkpoint.term)) {
            return Err(Lost::Dropped.into());
        }
        let mut log = Slices { reader, shard, next: index + 1, last: last.0 };
        let Some((last, len_bytes)) = last_round(&mut log, heading, until_ms)? else {
            return Ok(None);
        };
        let mut slice = Cursor::new(Vec::new());
        heading.write(slice.get_mut());
        Ok(Some(Self { log: Slices { next: index + 1, last, ..log }, slice, len_bytes }))
    }
}

impl Read for TailReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.slice.position() == self.slice.get_ref().len() as u64
            && let Some(found) = self.log.take().map_err(io::Error::other)?
        {
            let mut bytes = Vec::new();
            found.iter().for_each(|it| entries::write(&mut bytes, it.index, it.term, &it.data));
            self.slice = Cursor::new(bytes);
        }
        self.slice.read(out)
    }
}

/// The index of the last entry until then that has a round, and the bytes of all up to it.
fn last_round(
    log: &mut Slices,
    heading: &Heading,
    until_ms: u64,
) -> anyhow::Result<Option<(u64, u64)>> {
    let blame = |error| match error {
        LogError::Corrupt(_) | LogError::TooLong(_) => Lost::Unreadable(error).into(),
        LogError::Io(_) | LogError::Missing { .. } => anyhow::Error::from(error),
    };
    let (mut last, mut len_bytes) = (None, 0);
    while let Some(found) = log.take().map_err(blame)? {
        for entry in found {
            let (batch, records) = records(entry.index, &entry.data)?;
            if batch.time_ms.saturating_add_signed(heading.clock_ahead_ms) > until_ms {
                return Ok(last);
            }
            // That record would end whoever reads the backup.
            if sets_aside(&entry.data) {
                return Err(Lost::Skipped.into());
            }
            len_bytes += (entries::HEADER_LEN + entry.data.len()) as u64;
            for record in records {
                if record?.rounds().next().is_some() {
                    last = Some((entry.index, len_bytes));
                }
            }
        }
    }
    Ok(last)
}

/// The entries from `next` to `last`, inclusive.
struct Slices {
    reader: Box<dyn LogReader>,
    shard: ShardId,
    next: u64,
    last: u64,
}

impl Slices {
    /// The next ones, without those that change no data.
    fn take(&mut self) -> Result<Option<Vec<Entry>>, LogError> {
        if self.next > self.last {
            return Ok(None);
        }
        let (shard, low, high) = (self.shard, LogIndex(self.next), LogIndex(self.last + 1));
        let mut found = Vec::new();
        self.reader.entries(shard, low, high, SLICE_BYTES, &mut found)?;
        self.next = found.last().ok_or(LogError::Missing { shard, low, high })?.index + 1;
        found.retain(has_data);
        Ok(Some(found))
    }
}
