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

    /// Bytes that it takes in an engine at least.
    pub fn memory(&self) -> usize {
        self.entry.own_memory() + self.entry.accounted()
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

/// Reads a file of Redis up to 8.12 or of Valkey up to 9.2.
pub struct FileReader<'a> {
    /// Boxed, so that the decoders are compiled once, and with this crate's optimisation.
    input: Decoder<Stream<Box<dyn Read + 'a>>>,
    dialect: Dialect,
    version: u16,
    database: u32,
    expires_ms: Option<u64>,
    /// The last key that was begun, and whether its value is still being read.
    key: Option<(Vec<u8>, bool)>,
    ended: bool,
    /// The modules that have stored something beside the keys, so far. Most do so whether they are used or not.
    pub modules: Vec<String>,
    /// Whether it has said so far that later writes are in other files: it is the base of an append-only directory.
    pub is_base: bool,
}

impl<'a> FileReader<'a> {
    /// Reads the magic and the version, nothing more.
    pub fn open(reader: impl Read + 'a) -> Result<Self, Error> {
        let reader: Box<dyn Read + 'a> = Box::new(reader);
        let mut input = Decoder::new(Stream::new(reader));
        let (dialect, version) = foreign::dialect(input.source.take(MAGIC_LEN)?)?;
        Ok(Self {
            input,
            dialect,
            version,
            database: 0,
            expires_ms: None,
            key: None,
            ended: false,
            modules: Vec::new(),
            is_base: false,
        })
    }

    /// Where reading is, for the message of an error.
    pub fn position(&self) -> String {
        let (offset, database) = (self.input.source.offset(), self.database);
        let Some((key, is_open)) = &self.key else { return format!("at byte {offset}") };
        let key = String::from_utf8_lossy(&key[..key.len().min(200)]);
        let place = if *is_open { "in" } else { "after" };
        format!("at byte {offset}, {place} key {key:?} of database {database}")
    }

    /// What follows the end: commands, in an append-only file.
    pub fn into_rest(self) -> impl Read + 'a {
        self.input.source.into_rest()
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
                    let tells_of_base = name == b"aof-base";
                    self.input.is_own |= is_head;
                    self.is_base |= self.input.string()? == b"1" && tells_of_base;
                }
                opcode::FUNCTION_2 => {
                    return Ok(Some(FileItem::Library(self.input.string()?.to_vec())));
                }
                opcode::FUNCTION_PRE_GA => return Err(Error::NotSupported("functions")),
                opcode::HASH_TEMPLATES => return Err(Error::NotSupported("templates of hashes")),
                opcode::MODULE_AUX => {
                    let module = foreign::skip_module(&mut self.input)?;
                    // A module may store before the keys and behind them.
                    if !self.modules.contains(&module) {
                        self.modules.push(module);
                    }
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

    fn read_key(&mut self, stored_kind: u8) -> Result<FileItem, Error> {
        let name = self.input.string()?;
        let (key, is_open) = self.key.get_or_insert_default();
        name.clone_into(key);
        *is_open = true;
        let (database, expires_ms, input) =
            (self.database, self.expires_ms.take(), &mut self.input);
        let unsupported =
            |what| FileItem::Unsupported(Unsupported { database, key: key.clone(), what });
        let item = match kind::of_version(stored_kind, self.version) {
            kind::MODULE_2 => {
                unsupported(format!("a value of the module {}", foreign::skip_module(input)?))
            }
            kind::ARRAY => foreign::skip_array(input).map(|()| unsupported("an array".into()))?,
            kind @ (..=kind::STREAM_LISTPACKS_5 | kind::HASH_VALKEY) => {
                let entry = Entry::new(key, value::read(kind, input, &EngineLimits::REDIS)?, None);
                FileItem::Key(FileKey { database, expires_ms, entry })
            }
            _ => return Err(Error::Type(stored_kind)),
        };
        *is_open = false;
        Ok(item)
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
