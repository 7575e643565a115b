//! A plain file of keys from anywhere, as Redis writes it.

use super::encode::{self, StringWriter};
use super::file::FileKey;
use super::{VERSION, crc64, opcode};
use crate::store::table::Keyed;
use std::io::{self, Write};

/// Written at a time.
const BUFFER_BYTES: usize = 256 * 1024;

/// Writes a file that Redis 7.0 and later load, if they know all types of values in it.
pub struct FileWriter<W> {
    file: W,
    buffer: Vec<u8>,
    crc: u64,
    database: Option<u32>,
    strings: StringWriter,
}

impl<W: Write> FileWriter<W> {
    /// Begins a file; `unix_ms` is the time that its state is of.
    pub fn new(file: W, unix_ms: u64) -> Self {
        let mut buffer = format!("REDIS{VERSION:04}").into_bytes();
        encode::aux(b"redis-ver", b"7.0.0", &mut buffer);
        encode::aux(b"redis-bits", b"64", &mut buffer);
        encode::aux(b"ctime", (unix_ms / 1000).to_string().as_bytes(), &mut buffer);
        Self { file, buffer, crc: 0, database: None, strings: StringWriter::compressing() }
    }

    /// Adds a library of functions.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.buffer.push(opcode::FUNCTION_2);
        encode::plain_string(code, &mut self.buffer);
        self.flush_above(BUFFER_BYTES)
    }

    /// Adds a key. Keys of one database are best added together.
    pub fn key(&mut self, key: &FileKey) -> io::Result<()> {
        let out = &mut self.buffer;
        if self.database != Some(key.database) {
            out.push(opcode::SELECTDB);
            encode::length(key.database.into(), out);
            self.database = Some(key.database);
        }
        if let Some(at_ms) = key.expires_ms {
            out.push(opcode::EXPIRETIME_MS);
            out.extend_from_slice(&at_ms.to_le_bytes());
        }
        out.push(key.entry.value().rdb_kind());
        self.strings.string(key.entry.key(), out);
        key.entry.value().encode(&mut self.strings, out);
        self.flush_above(BUFFER_BYTES)
    }

    /// Ends the file and gives it back.
    pub fn finish(mut self) -> io::Result<W> {
        self.buffer.push(opcode::EOF);
        self.flush_above(0)?;
        self.file.write_all(&self.crc.to_le_bytes())?;
        self.file.flush()?;
        Ok(self.file)
    }

    fn flush_above(&mut self, len: usize) -> io::Result<()> {
        if self.buffer.len() > len {
            self.crc = crc64::update(self.crc, &self.buffer);
            self.file.write_all(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }
}
