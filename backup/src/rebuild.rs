//! A shard as it was at some entry of its log: its checkpoint in a backup, and the archived log applied to that.
//! Restores, drills and the simulation all go this way. Everything here blocks.

use crate::archive::{Entry, EntryReader, Heading, Part, ShardLog, folder};
use crate::manifest::{are_foreign, founding_of};
use crate::{BackupError, KeyRing, Manifest, ShardPart, Store, StoreConfig, transfer};
use anyhow::{Context, ensure};
use holdfast_engine::replay::{Record, Replay};
use holdfast_engine::{Engine, EngineConfig};
use holdfast_proto::frame::{BatchHeader, sets_aside};
use std::io::{self, Read};
use tokio::runtime::Handle;

/// Where objects are read from.
pub trait Objects {
    /// The plain content of one.
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>>;

    /// Fails if there is no memory to go on with a state of this size. A short entry may make much.
    fn admit(&self, _data_bytes: u64) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A store with its keys, for a thread that may block.
#[derive(Clone)]
pub struct Vault {
    pub store: Store,
    pub keys: KeyRing,
    /// Does the input and output.
    pub runtime: Handle,
}

impl Vault {
    /// To be called within a runtime.
    pub fn new(config: &StoreConfig) -> Result<Self, BackupError> {
        Ok(Self {
            store: Store::open(config)?,
            keys: KeyRing::load(&config.key_file)?,
            runtime: Handle::current(),
        })
    }
}

impl Objects for Vault {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(self.runtime.block_on(transfer::open(&self.store, &self.keys, name))?))
    }
}

/// How much of a shard's state is rebuilt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Keys,
    /// Only its locks and decisions.
    Transactions,
}

impl Depth {
    fn replay(self, engine: Engine) -> Replay {
        let mut replay = Replay::new(engine);
        replay.skims = self == Self::Transactions;
        replay
    }
}

/// What is stored of one shard.
pub struct ShardArchive<'a> {
    pub objects: &'a dyn Objects,
    pub cluster_id: &'a str,
    pub shard: u32,
}

impl ShardArchive<'_> {
    /// The shard as its checkpoint in a backup has it.
    pub fn load(&self, backup: &Manifest) -> anyhow::Result<Engine> {
        let name = backup.object_name(self.part(backup)?);
        let mut object = self.objects.open(&name)?;
        let engine =
            Engine::load(EngineConfig::default(), &mut object).with_context(|| name.clone())?;
        // Only its end says that it was whole.
        io::copy(&mut object, &mut io::sink()).context(name)?;
        Ok(engine)
    }

    /// Begins with that checkpoint.
    pub(crate) fn open(&self, backup: &Manifest, depth: Depth) -> anyhow::Result<Replay> {
        Ok(depth.replay(match depth {
            Depth::Keys => self.load(backup)?,
            Depth::Transactions => {
                let name = backup.object_name(self.part(backup)?);
                Engine::load_head(self.objects.open(&name)?).context(name)?
            }
        }))
    }

    /// The checkpoint with its tail applied.
    pub(crate) fn with_tail(&self, backup: &Manifest, depth: Depth) -> anyhow::Result<Replay> {
        let mut replay = self.open(backup, depth)?;
        let Some(tail) = self.part(backup)?.tail_object() else { return Ok(replay) };
        // No slots change their owner during a backup.
        replay.alone = true;
        let name = backup.name_of(tail.file);
        let mut reader =
            EntryReader::open(self.objects.open(&name)?).with_context(|| name.clone())?;
        while let Some(entry) = reader.next_entry().with_context(|| name.clone())? {
            replay.apply(entry.index, &entry.data, |_, _| false)?;
        }
        Ok(replay)
    }

    fn part<'b>(&self, backup: &'b Manifest) -> anyhow::Result<&'b ShardPart> {
        let part = backup.part(self.shard);
        part.with_context(|| format!("backup {} has no shard {}", backup.id, self.shard))
    }

    /// Applies `parts` to a backup, or to the empty shard, up to the first record that `stop` names by its entry's
    /// index and moment.
    pub fn rebuild(
        &self,
        backup: Option<&Manifest>,
        parts: &[Part],
        stop: impl FnMut(u64, u64, &Record<'_>) -> bool,
    ) -> anyhow::Result<Replay> {
        self.rebuild_to(Depth::Keys, backup, parts, stop)
    }

    /// The same with only the shard's locks and decisions, which takes little time and memory.
    pub fn skim(
        &self,
        backup: Option<&Manifest>,
        parts: &[Part],
        stop: impl FnMut(u64, u64, &Record<'_>) -> bool,
    ) -> anyhow::Result<Replay> {
        self.rebuild_to(Depth::Transactions, backup, parts, stop)
    }

    fn rebuild_to(
        &self,
        depth: Depth,
        backup: Option<&Manifest>,
        parts: &[Part],
        mut stop: impl FnMut(u64, u64, &Record<'_>) -> bool,
    ) -> anyhow::Result<Replay> {
        self.replay(self.begin(depth, backup, parts)?, parts, |replay, index, entry| {
            Ok(!replay.apply(index, entry, |at_ms, record| stop(index, at_ms, record))?)
        })
    }

    /// Has `apply` apply each entry of `parts`, with its index; also moves of slots.
    pub fn latest(
        &self,
        backup: Option<&Manifest>,
        parts: &[Part],
        mut apply: impl FnMut(&mut Replay, u64, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Replay> {
        let mut replay = self.begin(Depth::Keys, backup, parts)?;
        replay.alone = true;
        self.replay(replay, parts, |replay, index, entry| {
            apply(replay, index, entry).map(|()| true)
        })
    }

    fn begin(
        &self,
        depth: Depth,
        backup: Option<&Manifest>,
        parts: &[Part],
    ) -> anyhow::Result<Replay> {
        match backup {
            Some(backup) => {
                ensure!(
                    self.follows(backup, parts)?,
                    "backup {} has writes that shard {} lost afterwards: the log does not follow on it",
                    backup.id,
                    self.shard
                );
                self.open(backup, depth)
            }
            None => {
                let Heading { databases, hash_seed, .. } = self.heading(parts)?;
                let config = EngineConfig { databases, hash_seed, ..EngineConfig::default() };
                Ok(depth.replay(Engine::new(config)))
            }
        }
    }

    /// Until `apply` answers false.
    fn replay(
        &self,
        mut replay: Replay,
        parts: &[Part],
        mut apply: impl FnMut(&mut Replay, u64, &[u8]) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Replay> {
        // These are read twice: what an entry says about earlier ones must be known when they are applied.
        let telling: Vec<Part> =
            parts.iter().filter(|part| part.piece.sets_aside).copied().collect();
        self.read_log(&telling, |_, entry| {
            if sets_aside(&entry.data) {
                replay.look_ahead(&entry.data);
            }
            Ok(true)
        })?;
        self.read_log(parts, |_, Entry { index, data, .. }| {
            let goes_on = apply(&mut replay, index, &data)?;
            self.objects.admit(replay.engine().memory_used() as u64)?;
            Ok(goes_on)
        })?;
        Ok(replay)
    }

    /// The way to the latest state in the store: a backup, or the empty shard, and the log behind it. The newest
    /// backup may have writes that the shard lost afterwards; then an earlier one is taken, if the log leads from there to
    /// its end. The flag says that something is missing: the log goes further than this way does.
    pub fn way_to_latest<'b>(
        &self,
        backups: &'b [Manifest],
        log: &ShardLog,
    ) -> (Option<&'b Manifest>, Vec<Part>, bool) {
        let own = backups.iter().rev().filter(|backup| backup.part(self.shard).is_some());
        let newest = own.clone().next();
        for backup in own.map(Some).chain([None]) {
            let part = backup.and_then(|backup| backup.part(self.shard));
            let chain = log.after_checkpoint(part);
            let last = chain.last().map(|part| part.last).or_else(|| Some(part?.index));
            let is_short = last < log.end().map(|(index, _)| index);
            let is_lost = part.is_some_and(|part| log.contradicts(part.index, part.term))
                // What cannot be read now is read again on the way.
                || backup.is_some_and(|backup| matches!(self.follows(backup, &chain), Ok(false)));
            if !is_lost && (!is_short || backup == newest) {
                return (backup, chain, is_short);
            }
        }
        (newest, Vec::new(), true)
    }

    /// A shard that lost entries goes on with others in their places. Names of pieces tell that only at their ends.
    fn follows(&self, backup: &Manifest, parts: &[Part]) -> anyhow::Result<bool> {
        let checkpoint = backup.part(self.shard).filter(|part| part.term > 0);
        let Some((checkpoint, first)) = checkpoint.zip(parts.first()) else { return Ok(true) };
        let (mut follows, before) =
            (true, Part { first: first.piece.first, last: checkpoint.index, ..*first });
        self.read_log(&[before], |_, entry| {
            follows = entry.term <= checkpoint.term;
            Ok(follows)
        })?;
        Ok(follows)
    }

    /// Notes in `log` whose it is, if its last piece can be read.
    pub fn read_founding(&self, log: &mut ShardLog) {
        if let Ok(heading) = self.heading(log.parts().last().copied().as_slice()) {
            log.founding = founding_of(heading.hash_seed);
        }
    }

    /// Leaves out what is known to be of another founding than this one.
    pub fn keep_own(&self, founding: &str, backups: &mut Vec<Manifest>, log: &mut ShardLog) {
        backups.retain(|backup| backup.may_be_of(self.shard, founding));
        self.read_founding(log);
        if are_foreign(&log.founding, founding) {
            *log = ShardLog::default();
        }
    }

    /// Whether these parts begin with entries that only the bridge applies. Format versions never fall.
    pub fn needs_bridge(&self, parts: &[Part]) -> anyhow::Result<bool> {
        let mut level = None;
        self.read_log(parts, |_, entry| {
            level = BatchHeader::decode(&entry.data).ok().map(|batch| batch.level);
            Ok(level.is_none())
        })?;
        Ok(level.is_some_and(holdfast_proto::level::needs_bridge))
    }

    /// Of the first of these parts.
    pub fn heading(&self, parts: &[Part]) -> anyhow::Result<Heading> {
        let first = parts
            .first()
            .with_context(|| format!("nothing is archived of shard {}", self.shard))?;
        let name = self.name(first);
        Ok(EntryReader::open(self.objects.open(&name)?).context(name)?.heading())
    }

    /// Hands over the entries of some parts of the log, until `take` answers false.
    pub fn read_log(
        &self,
        parts: &[Part],
        mut take: impl FnMut(&Heading, Entry) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let mut last: Option<(u64, u64)> = None;
        for part in parts {
            let name = self.name(part);
            let mut reader =
                EntryReader::open(self.objects.open(&name)?).with_context(|| name.clone())?;
            let heading = reader.heading();
            let before = (part.piece.first - 1, part.piece.before);
            ensure!(
                last.is_none_or(|last| last.0 != before.0 || last == before),
                "{name} does not follow on what is archived before it"
            );
            while let Some(entry) = reader.next_entry().with_context(|| name.clone())? {
                if (part.first..=part.last).contains(&entry.index) {
                    last = Some((entry.index, entry.term));
                    if !take(&heading, entry)? {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    fn name(&self, part: &Part) -> String {
        format!("{}/{}", folder(self.cluster_id, self.shard), part.piece.name())
    }
}
