//! Loading a checkpoint, or any RDB file: one pass over the stream, buffers reused.

use super::sections::{self, Head, Section, Totals};
use crate::config::EngineConfig;
use crate::engine::Engine;
use crate::level::LEVEL_MIN;
use crate::migration::Migration;
use crate::rdb::decode::{Decoder, Source, Stream};
use crate::rdb::value::Stored;
use crate::rdb::{self, kind, opcode};
use crate::store::entry::{Deadline, Entry};
use crate::store::hash;
use crate::types::room::{Growable, with_room};
use holdfast_proto::level::{Versioned, can_read};
use holdfast_proto::slot::Slot;
use std::borrow::Cow;
use std::io::Read;

/// Tables are made large enough in advance for what the file announces. Announcing costs a
/// forger nothing, so in total it may exceed twice the keys seen by this much at most.
const ANNOUNCED_KEYS_FREE: u64 = 1 << 16;

/// Why a file could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file's fault, or the reader's ([`rdb::Error::Io`]).
    #[error(transparent)]
    Format(#[from] rdb::Error),
    #[error("not an RDB file")]
    Magic,
    #[error("a section of the checkpoint is corrupt")]
    Section,
    #[error("the checkpoint was written by a newer version (sections {0})")]
    SectionsVersion(u64),
    #[error("the checkpoint has {}", holdfast_proto::level::describe_unknown(*.0))]
    Level(u64),
    #[error("the checkpoint lacks keys or lanes that it says it has")]
    Incomplete,
    #[error("a library of functions cannot be loaded: {0}")]
    Library(String),
    #[error("a key stands twice in the file")]
    DuplicateKey,
    #[error("database {0} is out of range")]
    DatabaseOutOfRange(u64),
}

impl LoadError {
    /// The file is good, but only another build understands it.
    pub fn needs_another_build(&self) -> bool {
        matches!(self, Self::SectionsVersion(_) | Self::Level(_))
    }
}

impl Engine {
    /// Makes an engine from a checkpoint or from an RDB file of Redis 2.4 and later or of Valkey.
    ///
    /// A checkpoint's own hash seed and number of databases take the place of those in `cfg`: they
    /// are replicated state. Keys whose time has come are kept (the log decides when they go).
    pub fn load(cfg: EngineConfig, reader: impl Read) -> Result<Self, LoadError> {
        let mut loader = Loader::new(Engine::new(cfg), reader)?;
        while loader.step(|_, _| true)? {}
        Ok(loader.engine)
    }

    /// Reads a checkpoint only as far as its first key or lane, and keeps no key.
    pub fn load_head(reader: impl Read) -> Result<Self, LoadError> {
        let mut trial = TrialLoad::new(reader)?;
        while trial.0.loaded == Totals::default() && trial.step()? {}
        Ok(trial.0.engine)
    }

    /// An empty one that begins at this time, for [`KeyLoad`]s.
    pub fn starting_at(cfg: EngineConfig, unix_ms: u64) -> Self {
        let mut engine = Self::new(cfg);
        engine.time_ms = unix_ms;
        engine
    }
}

/// Adds keys of another shard's checkpoint to an engine, and its libraries if the engine has none. Lanes, waiters, locks and
/// the clock are that shard's own, and stay behind.
pub struct KeyLoad<R>(Loader<R>);

impl<R: Read> KeyLoad<R> {
    /// Reads the magic and the version.
    pub fn new(engine: Engine, reader: R) -> Result<Self, LoadError> {
        let takes_libraries = engine.space.scripting.libraries.len() == 0;
        Ok(Self(Loader { only_data: true, takes_libraries, ..Loader::new(engine, reader)? }))
    }

    /// Loads the next section, or the next key if `keeps` says so of its database and name; false: the file has ended, and was whole.
    pub fn step(&mut self, keeps: impl FnOnce(u16, &[u8]) -> bool) -> Result<bool, LoadError> {
        self.0.step(keeps)
    }

    pub fn engine(&self) -> &Engine {
        &self.0.engine
    }

    pub fn into_engine(self) -> Engine {
        self.0.engine
    }
}

/// Does with a checkpoint what [`Engine::load`] does, item by item, but keeps no key: it needs memory for one value at a time.
pub struct TrialLoad<R>(Loader<R>);

impl<R: Read> TrialLoad<R> {
    /// Reads the magic and the version.
    pub fn new(reader: R) -> Result<Self, LoadError> {
        Loader::new(Engine::new(EngineConfig::default()), reader).map(Self)
    }

    /// Loads the next key or section; false: the file has ended, and was whole.
    pub fn step(&mut self) -> Result<bool, LoadError> {
        self.0.step(|_, _| false)
    }

    /// How many keys were loaded. One that stands twice counts twice.
    pub fn key_count(&self) -> u64 {
        self.0.loaded.keys
    }

    /// After an error: database and name of the key in whose value it was.
    pub fn failed_key(&self) -> Option<(u16, &[u8])> {
        self.0.in_value.then_some((self.0.db, &self.0.key))
    }
}

struct Loader<R> {
    engine: Engine,
    input: Decoder<Stream<R>>,
    version: u16,
    db: u16,
    expire_at: Option<Deadline>,
    /// The next value is one.
    table: bool,
    /// Or a string that was changed in place.
    growable: Option<Growable>,
    key: Vec<u8>,
    /// The value of `key` is being read.
    in_value: bool,
    /// See [`KeyLoad`].
    only_data: bool,
    takes_libraries: bool,
    head: Option<Head>,
    end: Option<Totals>,
    loaded: Totals,
    /// Keys announced for the slots so far.
    announced: u64,
    /// What was announced last: database, slot, keys.
    announcement: Option<(u16, (Slot, usize))>,
    /// Of the libraries that are still to come, if the file says.
    functions: std::vec::IntoIter<Vec<crate::script::Function>>,
}

impl<R: Read> Loader<R> {
    fn new(engine: Engine, reader: R) -> Result<Self, LoadError> {
        let mut input = Decoder::new(Stream::new(reader));
        let magic = input.source.array::<9>()?;
        let version = magic.strip_prefix(b"REDIS").or_else(|| magic.strip_prefix(b"VALKEY"));
        let version = version.ok_or(LoadError::Magic)?;
        let version = std::str::from_utf8(version).ok().and_then(|text| text.parse().ok());
        let version: u16 = version.ok_or(LoadError::Magic)?;
        if !rdb::is_known(version) {
            return Err(rdb::Error::Version(version.into()).into());
        }
        hash::enter(engine.cfg.hash_seed);
        Ok(Self {
            engine,
            input,
            version,
            db: 0,
            expire_at: None,
            table: false,
            growable: None,
            key: Vec::new(),
            in_value: false,
            only_data: false,
            takes_libraries: true,
            head: None,
            end: None,
            loaded: Totals::default(),
            announced: 0,
            announcement: None,
            functions: Default::default(),
        })
    }

    /// Reads one item; false: it was the last.
    fn step(&mut self, keeps: impl FnOnce(u16, &[u8]) -> bool) -> Result<bool, LoadError> {
        match self.input.byte()? {
            opcode::EOF => return self.finish().map(|()| false),
            opcode::SELECTDB => self.select()?,
            opcode::EXPIRETIME_MS => {
                let unix_ms = u64::from_le_bytes(self.input.source.array()?);
                self.expire(unix_ms);
            }
            opcode::EXPIRETIME => {
                let seconds = u32::from_le_bytes(self.input.source.array()?);
                self.expire(u64::from(seconds) * 1000);
            }
            opcode::RESIZEDB => {
                // Sizes of whole databases say nothing about those of slots.
                self.input.length()?;
                self.input.length()?;
            }
            opcode::SLOT_INFO => {
                for _ in 0..3 {
                    self.input.length()?;
                }
            }
            opcode::IDLE => {
                self.input.length()?;
                if self.head.is_some() {
                    // See `super::MOMENT`.
                    self.expire_at = self.expire_at.map(|at| Deadline::moment(at.ms()));
                }
            }
            opcode::FREQ => {
                self.growable = match [opcode::FREQ, self.input.byte()?] {
                    _ if self.head.is_none() => None,
                    super::APART => Some(Growable::Apart),
                    super::WITH_ROOM => Some(Growable::WithRoom),
                    _ => None,
                };
                // See `super::TABLE`.
                self.table = self.head.is_some();
            }
            opcode::AUX => self.auxiliary()?,
            opcode::FUNCTION_2 if !self.takes_libraries => _ = self.input.string()?,
            opcode::FUNCTION_2 => {
                let code = self.input.string()?;
                let functions = self.functions.next();
                let loaded = self.engine.space.scripting.restore_library(code, functions);
                loaded.map_err(LoadError::Library)?;
            }
            opcode::FUNCTION_PRE_GA => {
                return Err(rdb::Error::NotSupported("functions").into());
            }
            opcode::MODULE_AUX => return Err(rdb::Error::NotSupported("modules").into()),
            kind => self.key_of(kind::of_version(kind, self.version), keeps)?,
        }
        Ok(true)
    }

    /// The next key expires at this moment of the clock.
    fn expire(&mut self, unix_ms: u64) {
        let ahead_ms = self.engine.space.clock_ahead_ms;
        self.expire_at = Some(Deadline::after(unix_ms.saturating_add_signed(-ahead_ms)));
    }

    fn select(&mut self) -> Result<(), LoadError> {
        let db = self.input.length()?;
        self.db = u16::try_from(db)
            .ok()
            .filter(|&db| usize::from(db) < self.engine.space.dbs.len())
            .ok_or(LoadError::DatabaseOutOfRange(db))?;
        Ok(())
    }

    fn key_of(
        &mut self,
        kind: u8,
        keeps: impl FnOnce(u16, &[u8]) -> bool,
    ) -> Result<(), LoadError> {
        self.key.clear();
        self.key.extend_from_slice(self.input.string()?);
        let (expire_at, table) = (self.expire_at.take(), std::mem::take(&mut self.table));
        let growable = self.growable.take();
        self.in_value = true;
        let mut entry = if kind == kind::STRING {
            let bytes = self.input.string_to_keep()?;
            let has_room = growable == Some(Growable::WithRoom);
            let capacity = if has_room { with_room(bytes.len()) } else { bytes.len() };
            match bytes {
                Cow::Borrowed(bytes) if growable.is_none() => {
                    Entry::new_string(&self.key, bytes, expire_at)
                }
                Cow::Borrowed(bytes) => {
                    let mut kept = Vec::with_capacity(capacity);
                    kept.extend_from_slice(bytes);
                    Entry::new_raw(&self.key, kept, expire_at)
                }
                Cow::Owned(mut bytes) => {
                    bytes.reserve_exact(capacity - bytes.len());
                    Entry::new_raw(&self.key, bytes, expire_at)
                }
            }
        } else {
            let stored = match table {
                true => Stored::Table,
                // A file of Redis does not mark its tables.
                false if self.head.is_some() => Stored::Packed,
                false => Stored::NotKnown,
            };
            let value =
                rdb::value::read_own(kind, stored, &mut self.input, &self.engine.cfg.limits)?;
            Entry::new(&self.key, value, expire_at)
        };
        self.in_value = false;
        // The file does not say when it was used.
        entry.set_access(entry.access().at((self.engine.time_ms / 1000) as u32));
        let announced = self.announcement.filter(|(db, _)| *db == self.db);
        let announced = announced.map(|(_, announced)| announced);
        if keeps(self.db, &self.key) && !self.engine.space.load_entry(self.db, entry, announced) {
            return Err(LoadError::DuplicateKey);
        }
        self.loaded.keys += 1;
        Ok(())
    }

    fn auxiliary(&mut self) -> Result<(), LoadError> {
        self.key.clear();
        self.key.extend_from_slice(self.input.string()?);
        let value = self.input.string()?;
        match &self.key[..] {
            sections::HEAD => {
                let head = Section::open(value)?.head()?;
                self.begin(head)?;
            }
            sections::LANES if self.only_data => {
                self.loaded.lanes += Section::open(value)?.lanes()?.1.len() as u64;
            }
            sections::WATCH
            | sections::RETIRED
            | sections::WAITERS
            | sections::SCRIPTS
            | sections::MIGRATION
            | sections::TRANSACTIONS
                if self.only_data => {}
            sections::WATCH => Section::open(value)?.watch(self.engine.space.versions_mut())?,
            sections::RETIRED => {
                for workers in Section::open(value)?.retired()? {
                    self.engine.lanes.retire(workers);
                }
            }
            sections::WAITERS => {
                for waiter in Section::open(value)?.waiters()? {
                    self.engine.space.waiters.add(waiter);
                }
            }
            sections::SCRIPTS => {
                for (body, loaded) in Section::open(value)?.scripts()? {
                    self.engine.space.scripting.cache.insert(&body, loaded);
                }
            }
            sections::FUNCTIONS => self.functions = Section::open(value)?.functions()?.into_iter(),
            sections::MIGRATION => {
                self.engine.migration = Migration::read(Section::open(value)?, &self.engine.cfg)?;
            }
            sections::TRANSACTIONS => {
                let table = Section::open(value)?.bytes()?;
                self.engine.space.transactions.load(&table).map_err(|_| LoadError::Section)?;
            }
            sections::LANES => {
                let (slot, lanes) = Section::open(value)?.lanes()?;
                self.loaded.lanes += lanes.len() as u64;
                for lane in lanes {
                    self.engine.lanes.restore(slot, lane);
                }
            }
            sections::SLOT_SIZE => {
                let (db, slot, keys) = Section::open(value)?.slot_size()?;
                self.announce(db, slot, keys);
            }
            sections::END => self.end = Some(Section::open(value)?.totals()?),
            _ => {}
        }
        Ok(())
    }

    /// The first section: the engine is made again with the replicated settings.
    fn begin(&mut self, head: Head) -> Result<(), LoadError> {
        // The release ea595525 writes level 1 for a shard that has not applied any entry.
        let level = if (head.level, head.time_ms) == (1, 0) { LEVEL_MIN } else { head.level };
        if !can_read(Versioned::State, level, self.engine.cfg.level_max) {
            return Err(LoadError::Level(level.into()));
        }
        if self.head.is_some() || self.loaded != Totals::default() || head.databases == 0 {
            return Err(LoadError::Section);
        }
        self.input.is_own = true;
        if self.only_data {
            self.engine.space.level = self.engine.space.level.max(level);
            self.head = Some(head);
            return Ok(());
        }
        let cfg = EngineConfig {
            hash_seed: head.hash_seed,
            databases: head.databases,
            limits: head.limits.clone(),
            ..self.engine.cfg.clone()
        };
        hash::enter(cfg.hash_seed);
        self.engine = Engine::new(cfg);
        self.engine.time_ms = head.time_ms;
        self.engine.space.clock_ahead_ms = head.clock_ahead_ms;
        self.input.clock_ahead_ms = head.clock_ahead_ms;
        self.engine.space.level = level;
        self.engine.space.growth.written = head.growth;
        self.head = Some(head);
        Ok(())
    }

    fn announce(&mut self, db: u16, slot: Slot, keys: u64) {
        let free = (self.loaded.keys * 2 + ANNOUNCED_KEYS_FREE).saturating_sub(self.announced);
        let keys = keys.min(free);
        self.announced += keys;
        self.announcement = Some((db, (slot, keys as usize)));
    }

    fn finish(&mut self) -> Result<(), LoadError> {
        let computed = self.input.source.checksum();
        // Files before version 5 end here; 0 stands for "not computed" (`rdbchecksum no`), which
        // checkpoints never have.
        if self.version >= 5 {
            let stored = u64::from_le_bytes(self.input.source.array()?);
            if stored != computed && (stored != 0 || self.head.is_some()) {
                return Err(rdb::Error::Checksum.into());
            }
        }
        if self.head.is_some() && self.end != Some(self.loaded) {
            return Err(LoadError::Incomplete);
        }
        Ok(())
    }
}
