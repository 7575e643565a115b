//! A file read key by key, by whoever wants to bring its content elsewhere and needs no engine of it.

use super::decode::{Decoder, Source, Stream};
use super::encode::StringWriter;
use super::foreign::{self, Dialect};
use super::{Error, kind, opcode, payload, value};
use crate::config::EngineLimits;
use crate::store::entry::Entry;
use crate::store::table::Keyed;
use crate::types::ValueRef;
use std::io::Read;

/// Bytes of the magic and the version together.
const MAGIC_LEN: usize = 9;
/// In files of Redis 8.6 and later; in those of Valkey this number means that slots were just coming in.
const KEY_METADATA: u8 = 243;
/// How many keys a slot has: a hint.
const SLOT_INFO: u8 = 244;

/// What a file consists of, for those who bring it elsewhere.
#[derive(Debug)]
pub enum FileItem {
    Key(FileKey),
    /// The source of a library of functions.
    Library(Vec<u8>),
    /// Something that has no place in an engine; it was read over.
    Unsupported(Unsupported),
}

/// What was read over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    pub database: u32,
    /// Empty if it belongs to no key.
    pub key: Vec<u8>,
    pub what: String,
}

/// A key with its value.
pub struct FileKey {
    pub database: u32,
    /// Unix time in ms.
    pub expires_ms: Option<u64>,
    pub(super) entry: Entry,
}

impl std::fmt::Debug for FileKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileKey({}, {:?})", self.database, String::from_utf8_lossy(self.name()))
    }
}

impl FileKey {
    pub fn name(&self) -> &[u8] {
        self.entry.key()
    }

    /// The value, if it is a string that is not stored as a number.
    pub fn text(&self) -> Option<&[u8]> {
        match self.entry.value() {
            ValueRef::Str(text) => Some(text),
            _ => None,
        }
    }

    /// Whether the value is a hash with this field.
    pub fn has_field(&self, field: &str) -> bool {
        matches!(self.entry.value(), ValueRef::Hash(hash) if hash.get(field.as_bytes()).is_some())
    }

    /// Lets the key, and its fields if some expire, live longer.
    pub fn prolong(&mut self, by_ms: u64) {
        self.change_expiries(|at| at.saturating_add(by_ms));
    }

    /// Gives the key and its fields other moments for those at which they expire.
    pub fn change_expiries(&mut self, change: impl Fn(u64) -> u64) {
        self.expires_ms = self.expires_ms.map(|at| change(at).min(i64::MAX as u64));
        let Some(hash) = self.entry.dated_hash() else { return };
        let expiring = hash.iter_dated().filter_map(|(field, _, at)| Some((field.to_vec(), at?)));
        for (field, at) in expiring.collect::<Vec<_>>() {
            hash.set_deadline(&field, Some(change(at)));
        }
    }

    /// The value as RESTORE takes it, not compressed.
    pub fn dump(&self) -> Vec<u8> {
        payload::write_with(self.entry.value(), &mut StringWriter::plain())
    }
}

/// Reads a file to its end, with all values in it, and counts its keys.
pub fn count_keys(file: impl Read) -> Result<u64, Error> {
    let (mut reader, mut keys) = (FileReader::open(file)?, 0);
    while let Some(item) = reader.next_item()? {
        keys += u64::from(matches!(item, FileItem::Key(_)));
    }
    Ok(keys)
}

/// Reads a file of Redis up to 8.8 or of Valkey up to 9.2.
pub struct FileReader<'a> {
    /// Boxed, so that the decoders are compiled once, and with this crate's optimisation.
    input: Decoder<Stream<Box<dyn Read + 'a>>>,
    dialect: Dialect,
    version: u16,
    database: u32,
    expires_ms: Option<u64>,
    key: Vec<u8>,
    ended: bool,
}

impl<'a> FileReader<'a> {
    /// Reads the magic and the version, nothing more.
    pub fn open(reader: impl Read + 'a) -> Result<Self, Error> {
        let reader: Box<dyn Read + 'a> = Box::new(reader);
        let mut input = Decoder::new(Stream::new(reader));
        let (dialect, version) = foreign::dialect(input.source.take(MAGIC_LEN)?)?;
        let (database, expires_ms, key, ended) = (0, None, Vec::new(), false);
        Ok(Self { input, dialect, version, database, expires_ms, key, ended })
    }

    /// The next item; `None` at the end, which comes only if the checksum was right.
    pub fn next_item(&mut self) -> Result<Option<FileItem>, Error> {
        while !self.ended {
            match self.input.byte()? {
                opcode::EOF => self.finish()?,
                opcode::SELECTDB => {
                    let database = u32::try_from(self.input.length()?);
                    self.database = database.map_err(|_| Error::Corrupt("database"))?;
                }
                opcode::EXPIRETIME_MS => {
                    self.expires_ms = Some(u64::from_le_bytes(self.input.source.array()?));
                }
                opcode::EXPIRETIME => {
                    let seconds = u32::from_le_bytes(self.input.source.array()?);
                    self.expires_ms = Some(u64::from(seconds) * 1000);
                }
                opcode::AUX => {
                    let name = self.input.string()?;
                    let is_head = name == crate::checkpoint::sections::HEAD;
                    let tells_of_log = name == b"aof-preamble" || name == b"aof-base";
                    self.input.is_own |= is_head;
                    if self.input.string()? == b"1" && tells_of_log {
                        let what =
                            "all later writes of this append-only file (import a file of SAVE)";
                        return Ok(Some(self.unsupported(what.to_owned())));
                    }
                }
                opcode::FUNCTION_2 => {
                    return Ok(Some(FileItem::Library(self.input.string()?.to_vec())));
                }
                opcode::FUNCTION_PRE_GA => return Err(Error::NotSupported("functions")),
                opcode::MODULE_AUX => {
                    let module = foreign::skip_module(&mut self.input)?;
                    return Ok(Some(self.unsupported(format!("data of the module {module}"))));
                }
                KEY_METADATA if self.dialect == Dialect::Redis => {
                    foreign::skip_key_metadata(&mut self.input)?;
                    return Ok(Some(
                        self.unsupported("what a module noted beside a key".to_owned()),
                    ));
                }
                KEY_METADATA => return Err(Error::NotSupported("slots that were just coming in")),
                hint if self.skip_hint(hint)? => {}
                kind => return self.read_key(kind).map(Some),
            }
        }
        Ok(None)
    }

    /// Reads over what only helps a server that loads the file.
    fn skip_hint(&mut self, opcode: u8) -> Result<bool, Error> {
        match opcode {
            opcode::FREQ => drop(self.input.byte()?),
            opcode::IDLE => drop(self.input.length()?),
            opcode::RESIZEDB => drop((self.input.length()?, self.input.length()?)),
            SLOT_INFO => drop((self.input.length()?, self.input.length()?, self.input.length()?)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read_key(&mut self, kind: u8) -> Result<FileItem, Error> {
        self.key.clear();
        self.key.extend_from_slice(self.input.string()?);
        let expires_ms = self.expires_ms.take();
        let value = match kind::of_version(kind, self.version) {
            kind::MODULE_2 => {
                let module = foreign::skip_module(&mut self.input)?;
                return Ok(self.without_key(format!("a value of the module {module}")));
            }
            kind => value::read(kind, &mut self.input, &EngineLimits::REDIS)?,
        };
        let entry = Entry::new(&self.key, value, None);
        Ok(FileItem::Key(FileKey { database: self.database, expires_ms, entry }))
    }

    /// The key that was just read has no place here.
    fn without_key(&self, what: String) -> FileItem {
        let (database, key) = (self.database, self.key.clone());
        FileItem::Unsupported(Unsupported { database, key, what })
    }

    fn unsupported(&self, what: String) -> FileItem {
        FileItem::Unsupported(Unsupported { database: self.database, key: Vec::new(), what })
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.ended = true;
        let computed = self.input.source.checksum();
        if self.version >= 5 {
            let stored = u64::from_le_bytes(self.input.source.array()?);
            // 0 stands for "not computed" (`rdbchecksum no`).
            if stored != computed && stored != 0 {
                return Err(Error::Checksum);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
