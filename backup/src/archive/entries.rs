//! What is in a piece of the archived log: a line that describes the shard, then the entries that change data.
//!
//! ```text
//! {"format":1, …}\n
//! index u64   term u64   length u32   what the log has      little endian, again and again
//! ```

use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read};

const FORMAT: u32 = 1;
/// Beyond what a log may have; a bound against nonsense.
const ENTRY_LEN_MAX: u32 = 1 << 30;
const LINE_LEN_MAX: u64 = 4096;

/// What must be known to apply the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heading {
    format: u32,
    pub shard: u32,
    pub databases: u16,
    /// Of the engine's hash tables.
    pub hash_seed: u64,
    /// How far the clock is ahead of the entries' time.
    pub clock_ahead_ms: i64,
    /// How many shards the cluster had; 0: not known.
    pub shards: u32,
}

impl Heading {
    pub fn new(shard: u32, databases: u16, hash_seed: u64, clock_ahead_ms: i64) -> Self {
        Self { format: FORMAT, shard, databases, hash_seed, clock_ahead_ms, shards: 0 }
    }

    /// Begins a piece.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend(serde_json::to_vec(self).expect("numbers have a JSON form"));
        out.push(b'\n');
    }
}

/// An entry as it is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub data: Vec<u8>,
}

/// What an entry takes in a piece besides its data.
pub const HEADER_LEN: usize = 20;

/// Adds an entry to a piece.
pub fn write(out: &mut Vec<u8>, index: u64, term: u64, data: &[u8]) {
    write_to(out, index, term, data).expect("memory takes everything");
}

/// The same where writing can fail.
pub fn write_to(out: &mut impl io::Write, index: u64, term: u64, data: &[u8]) -> io::Result<()> {
    let mut header = [0; HEADER_LEN];
    header[..8].copy_from_slice(&index.to_le_bytes());
    header[8..16].copy_from_slice(&term.to_le_bytes());
    header[16..].copy_from_slice(&(data.len() as u32).to_le_bytes());
    out.write_all(&header)?;
    out.write_all(data)
}

/// Reads a piece entry by entry.
pub struct EntryReader<R> {
    source: BufReader<R>,
    heading: Heading,
}

impl<R: Read> EntryReader<R> {
    pub fn open(source: R) -> io::Result<Self> {
        let mut source = BufReader::new(source);
        let mut line = Vec::new();
        (&mut source).take(LINE_LEN_MAX).read_until(b'\n', &mut line)?;
        let heading: Heading = serde_json::from_slice(&line)?;
        if heading.format != FORMAT {
            let text = format!("it has format {}, this build knows {FORMAT}", heading.format);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(Self { source, heading })
    }

    pub fn heading(&self) -> Heading {
        self.heading
    }

    /// `None` at the end.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        if self.source.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let (index, term) = (u64::from_le_bytes(self.array()?), u64::from_le_bytes(self.array()?));
        let len = u32::from_le_bytes(self.array()?);
        if len > ENTRY_LEN_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an entry is too long"));
        }
        let mut data = Vec::new();
        (&mut self.source).take(len.into()).read_to_end(&mut data)?;
        if data.len() < len as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(Entry { index, term, data }))
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes).map(|()| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_come_back_and_a_cut_is_noticed() {
        let mut piece = Vec::new();
        Heading::new(2, 16, u64::MAX, -5).write(&mut piece);
        let begin = piece.len();
        write(&mut piece, 7, 1, b"seven");
        write(&mut piece, 9, 2, b"");
        let mut reader = EntryReader::open(piece.as_slice()).unwrap();
        assert_eq!(reader.heading(), Heading::new(2, 16, u64::MAX, -5));
        let seven = Entry { index: 7, term: 1, data: b"seven".to_vec() };
        assert_eq!(reader.next_entry().unwrap(), Some(seven));
        assert_eq!(reader.next_entry().unwrap().unwrap().index, 9);
        assert_eq!(reader.next_entry().unwrap(), None);
        for cut in begin + 1..begin + 25 {
            assert!(EntryReader::open(&piece[..cut]).unwrap().next_entry().is_err(), "{cut}");
        }
        assert!(EntryReader::open(&b"{\"format\":1}\n"[..]).is_err());
        assert!(EntryReader::open(&b""[..]).is_err());
    }
}
