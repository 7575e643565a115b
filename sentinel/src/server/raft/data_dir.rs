//! Everything durable of a sentinel: whose folder it is, its part in the group, the log and its snapshots.
//!
//! ```text
//! lock               held while a process uses the folder
//! identity.json      whose folder this is, and its part in the group
//! starts             how often a process has started here
//! ages               of the nodes' folders, as last heard
//! is-a-copy          the original was found running (`crate::server::twin`)
//! log/               the metadata log
//! metadata-N.snapshot
//! given-up/          log and snapshots that could not be gone on with; nothing reads them
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use holdfast_consensus::log::engine::{RaftEngineOptions, RaftEngineStore};
use holdfast_consensus::log::policy::SyncPolicy;
use holdfast_consensus::log::side_record::{Decision, SideRecord, SyncedTo, boot_id};
use holdfast_consensus::log::{LOG_OPENED, data_after_checkpoint, newest_data};
use holdfast_consensus::{CheckpointMeta, HardState, LogError, LogStore, LogWrite, StoredState};
use holdfast_platform::config_file::Hex;
use holdfast_platform::durable;
use holdfast_platform::folder_lock::FolderLock;
use holdfast_platform::starts::{self, Start};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use holdfast_proto::v1;
use holdfast_proto::v1::SentinelStanding as Standing;
use serde::{Deserialize, Serialize};

use super::snapshots::Snapshots;
use crate::config::Config;
use crate::metadata::backups::{BackupChange, BackupStep, EndBackup};
use crate::metadata::command::RecordEvent;
use crate::metadata::{Command, LogRecord, Metadata};
use crate::raft::bootstrap::{Place, sentinel_of};
use crate::raft::cipher::Cipher;
use crate::raft::group::stored_snapshot;

const IDENTITY: &str = "identity.json";
const LOG: &str = "log";
const GIVEN_UP: &str = "given-up";
/// A group that is founded anew begins this far above the last term: a member of the former one that comes back
/// must see that it is outdated.
const TERMS_AHEAD: u64 = 1 << 20;

/// What names the folder.
#[derive(Clone, Serialize, Deserialize)]
struct Owner {
    cluster_id: Hex<16>,
    sentinel: u64,
    standing: String,
    raft_id: u64,
    /// Of the group whose log this is, once that is committed; 0: not known.
    founded_ms: u64,
    /// Where the others reached this sentinel when it last ran; empty: not known.
    api_addr: String,
}

/// An open data folder; dropping it releases the lock.
pub(crate) struct Folder {
    dir: PathBuf,
    owner: Owner,
    cipher: Cipher,
    _lock: FolderLock,
}

/// What a member goes on from.
pub(crate) struct Disk {
    pub(crate) store: RaftEngineStore,
    pub(crate) snapshots: Snapshots,
    pub(crate) stored: Option<StoredState>,
    pub(crate) metadata: Metadata,
    pub(crate) cipher: Cipher,
    side: SideRecord,
    synced: BTreeMap<ShardId, SyncedTo>,
}

/// Why a folder cannot be gone on with.
pub(crate) enum Trouble {
    /// What was stored is not there any more: the sentinel can do without it.
    Lost(String),
    /// The disk or its owner must look at it.
    Other(anyhow::Error),
}

impl From<LogError> for Trouble {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Io(error) => error.into(),
            LogError::TooLong(_) => std::io::Error::other(error).into(),
            LogError::Corrupt(_) | LogError::Missing { .. } => Self::Lost(error.to_string()),
        }
    }
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        match error.kind() {
            InvalidData | NotFound | UnexpectedEof => Self::Lost(error.to_string()),
            _ => Self::Other(error.into()),
        }
    }
}

impl Folder {
    /// Makes the folder if needed, locks it against a second process, and checks that it is ours.
    pub(crate) fn open(config: &Config) -> anyhow::Result<Self> {
        let dir = config.data_dir.clone();
        let named = || format!("data-dir {}", dir.display());
        let cipher = config.load_cipher()?;
        holdfast_platform::private::create_dir(&dir).with_context(named)?;
        // It may be a link to another disk.
        holdfast_platform::private::restrict(&dir.join(LOG));
        let lock = FolderLock::take(&dir)
            .with_context(named)?
            .with_context(|| format!("{} is used by another process", dir.display()))?;
        let (identity, log) = (dir.join(IDENTITY), dir.join(LOG));
        anyhow::ensure!(
            !is_log_of_node(&log),
            "{} is the log of a node. Is the right disk mounted there?",
            log.display()
        );
        if let Some(owner) = read_owner(config, &identity)? {
            return Ok(Self { dir, owner, cipher, _lock: lock });
        }
        let is_new = !identity.try_exists()?;
        anyhow::ensure!(
            !is_new || files_in(&log)?.is_empty(),
            "{} has a log and no {IDENTITY}. Is the right disk mounted here? If that directory is lost, move \
             the files out of {LOG}/",
            named()
        );
        let (cluster_id, sentinel) = (config.cluster_id, config.id);
        let owner = Owner {
            cluster_id,
            sentinel,
            standing: String::new(),
            raft_id: 0,
            founded_ms: 0,
            api_addr: String::new(),
        };
        let mut folder = Self { dir, owner, cipher, _lock: lock };
        // With a damaged identity nobody knows any more whose log it is.
        folder.take_place(if is_new { Place::NEW } else { Place::LOST })?;
        Ok(folder)
    }

    /// Puts back what a full disk has taken of the reserve, once there is room.
    pub(crate) fn fill_reserve(&self) {
        holdfast_platform::room::around(&self.dir).inspect(|room| room.look());
    }

    /// Counts a start of a process. A damaged counter is as good as none: log and snapshots have their own checks.
    pub(crate) fn count_start(&self) -> anyhow::Result<Start> {
        match starts::count(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "the start counter is reset");
                starts::restart(&self.dir)
            }
            counted => counted,
        }
        .context("count this start")
    }

    /// The part in the group that was last taken.
    pub(crate) fn place(&self) -> Place {
        let standing = Standing::from_str_name(&self.owner.standing).unwrap_or(Standing::Lost);
        Place { standing, raft_id: RaftId(self.owner.raft_id) }
    }

    /// Writes down which part the sentinel has from now on. One that is lost has no log.
    pub(crate) fn take_place(&mut self, place: Place) -> anyhow::Result<()> {
        place.standing.as_str_name().clone_into(&mut self.owner.standing);
        self.owner.raft_id = place.raft_id.0;
        if place.standing == Standing::Lost {
            self.owner.founded_ms = 0;
        }
        self.write_owner()?;
        if place.standing == Standing::Lost {
            self.give_up().with_context(|| format!("clear {}", self.dir.display()))?;
        }
        Ok(())
    }

    /// When the group was founded whose log this is; 0: not known.
    pub(crate) fn founded_ms(&self) -> u64 {
        self.owner.founded_ms
    }

    /// Writes that down, if it is news.
    pub(crate) fn note_founding(&mut self, founded_ms: u64) -> anyhow::Result<()> {
        if [0, self.owner.founded_ms].contains(&founded_ms) {
            return Ok(());
        }
        self.owner.founded_ms = founded_ms;
        self.write_owner()
    }

    /// Where the others reached this sentinel when it last ran; empty: not known.
    pub(crate) fn api_addr(&self) -> &str {
        &self.owner.api_addr
    }

    pub(crate) fn note_api_addr(&mut self, addr: &str) -> anyhow::Result<()> {
        addr.clone_into(&mut self.owner.api_addr);
        self.write_owner()
    }

    /// Writes whose folder this is again, if that was deleted or emptied beside the log: the next process would not go on from that.
    pub(crate) fn put_identity_back(&self) -> anyhow::Result<()> {
        let path = self.dir.join(IDENTITY);
        let is_there = path.try_exists()? && fs::metadata(&path)?.len() > 0;
        if !is_there && !files_in(&self.dir.join(LOG))?.is_empty() {
            self.write_owner()?;
            tracing::warn!(path = %path.display(), "this file was deleted or emptied, and is recreated");
        }
        Ok(())
    }

    fn write_owner(&self) -> anyhow::Result<()> {
        let path = self.dir.join(IDENTITY);
        let text = serde_json::to_vec_pretty(&self.owner)?;
        durable::replace(&path, &text).with_context(|| path.display().to_string())
    }

    /// Puts log and snapshots aside: somebody may want to look at them.
    fn give_up(&self) -> io::Result<()> {
        let (aside, log) = (self.dir.join(GIVEN_UP), self.dir.join(LOG));
        let logs = files_in(&log)?;
        // A log that has never had a group may stand where the disk with the right one is not mounted, and that needs its snapshot.
        let keeps_snapshots = SideRecord::groups(&log).is_empty();
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name();
            if name == LOG && !(log.is_dir() && logs.is_empty())
                || Snapshots::is_one(&name) && !keeps_snapshots
            {
                found.push(name);
            }
        }
        if found.is_empty() {
            return Ok(());
        }
        // The log first: a crash must not leave it without its snapshot.
        found.sort_by_key(|name| name != LOG);
        if aside.exists() {
            fs::remove_dir_all(&aside)?;
        }
        fs::create_dir(&aside)?;
        for name in found {
            match fs::rename(self.dir.join(&name), aside.join(&name)) {
                // It is a disk of its own.
                Err(error) if name == LOG && error.kind() == io::ErrorKind::ResourceBusy => {
                    fs::create_dir(aside.join(LOG))?;
                    durable::move_into(&aside.join(LOG), &logs)?;
                    File::open(&log)?.sync_all()?;
                }
                moved => moved?,
            }
        }
        durable::sync_folder_of(&aside)
    }

    /// On another's log this sentinel would vote in that one's name, or give it up for want of its snapshot.
    fn check_owner_of(&self, log: Option<&StoredState>) -> anyhow::Result<()> {
        let Some(owner) = log.map(|log| sentinel_of(log.raft_id).0) else { return Ok(()) };
        anyhow::ensure!(
            owner == self.owner.sentinel,
            "{} is the log of sentinel {owner}, this one is {}. Is the right disk mounted there? With an empty one it joins the others again",
            self.dir.join(LOG).display(),
            self.owner.sentinel
        );
        Ok(())
    }

    /// A snapshot that is not there at all is not damaged: log and folder may each be whole, and of different times.
    fn without_snapshot(&self, error: io::Error) -> Trouble {
        if error.kind() != io::ErrorKind::NotFound {
            return error.into();
        }
        Trouble::Other(anyhow::anyhow!(
            "{error}, and the log goes on from it. Are the right disks mounted at {} and its {LOG}/? If that file is lost, move the files out of \
             {LOG}/: this sentinel then joins the others again",
            self.dir.display()
        ))
    }

    /// Opens the log and what it goes on from.
    pub(crate) fn load(&mut self) -> Result<Disk, Trouble> {
        let dir = self.dir.join(LOG);
        let open = || RaftEngineStore::open(&dir, &log_options());
        let mut store = RaftEngineStore::despite_needless_damage(open)?;
        self.check_owner_of(store.load(ShardId::METADATA)?.as_ref()).map_err(Trouble::Other)?;
        let side = SideRecord::open(&dir, &boot_id()?, SyncPolicy::Always, &mut store)?;
        let stored = store.load(ShardId::METADATA)?;
        if let Some(stored) = &stored
            && stored.raft_id != self.place().raft_id
        {
            // The process ended while it founded the group anew.
            let place = Place { standing: Standing::Member, raft_id: stored.raft_id };
            self.take_place(place).map_err(Trouble::Other)?;
        }
        if stored.is_none() {
            // It was that of a log which is gone.
            self.owner.founded_ms = 0;
        }
        let decision = side.decide(ShardId::METADATA, self.place().raft_id, stored.as_ref());
        if let Decision::Amnesiac(reason) = decision {
            return Err(Trouble::Lost(reason));
        }
        let mut snapshots = Snapshots::new(&self.dir);
        let metadata = match stored_snapshot(stored.as_ref()) {
            Some(index) => snapshots
                .load_needed(index, &self.cipher)
                .map_err(|error| self.without_snapshot(error))?,
            None => Metadata::default(),
        };
        Ok(Disk {
            store,
            snapshots,
            stored,
            metadata,
            cipher: self.cipher.clone(),
            side,
            synced: BTreeMap::new(),
        })
    }
}

impl Disk {
    pub(crate) fn write(&mut self, writes: &[LogWrite]) -> Result<(), LogError> {
        self.store.write(writes, true)?;
        self.side.note_votes(writes)?;
        for write in writes {
            let reset = write.reset.as_ref().map(|start| (start.index, start.term));
            let last = write.entries.last().map(|entry| (LogIndex(entry.index), Term(entry.term)));
            if let Some((index, term)) = last.or(reset) {
                let synced = SyncedTo { raft_id: write.raft_id, index, term };
                self.synced.insert(write.shard, synced);
            }
        }
        Ok(())
    }

    /// The snapshot, and all that the log has behind it.
    fn read(&mut self) -> anyhow::Result<(StoredState, Metadata, Vec<LogRecord>)> {
        let stored = self.store.load(ShardId::METADATA)?.context("there is no log")?;
        let metadata = match stored_snapshot(Some(&stored)) {
            Some(index) => self.snapshots.load(index, &self.cipher)?,
            None => Metadata::default(),
        };
        let log = data_after_checkpoint(&*self.store.reader(), ShardId::METADATA, &stored)?;
        let log = log.iter().map(|data| self.cipher.read(data)).collect::<Result<_, _>>()?;
        Ok((stored, metadata, log))
    }

    /// The state after everything in the log, committed or not.
    pub(crate) fn replay(&mut self) -> anyhow::Result<(StoredState, Metadata)> {
        let (stored, mut metadata, log) = self.read()?;
        metadata.replay_and_adopt(&log, None);
        Ok((stored, metadata))
    }

    /// Makes everything in the log the start of a new group, whose only member is `own`. `heard`: the newest
    /// topology of the nodes.
    pub(crate) fn found_anew(
        &mut self,
        own: RaftId,
        heard: Option<v1::Topology>,
        now_ms: u64,
    ) -> anyhow::Result<()> {
        let (stored, mut metadata, log) = self.read()?;
        let nodes = match (heard.is_some(), metadata.replay_and_adopt(&log, heard)) {
            (false, _) => "no node answered, so what it has missed is not known".to_owned(),
            (true, 0) => "the nodes know nothing newer".to_owned(),
            (true, missed) => format!(
                "{missed} changes that it had missed are taken from the nodes, but not those of users, passwords and backups"
            ),
        };
        metadata.begin_anew();
        // Slots may have moved since its first parts were stored.
        for instance in metadata.backing_up().collect::<Vec<_>>() {
            let running =
                metadata.view(instance).and_then(|own| Some(own.backups().under_way()?.number));
            let Some(number) = running else { continue };
            let error = "the sentinels' group was reseeded".to_owned();
            let step = Some(BackupStep::End(EndBackup { number, error }));
            let command = Some(Command::Backup(BackupChange { step }).of_instance(instance));
            let _ = metadata.apply(&LogRecord { time_ms: now_ms, command, ..Default::default() });
        }
        let text = "the sentinels' group was reseeded by an operator, from the data of sentinel";
        let event = RecordEvent {
            kind: "sentinels-refounded".to_owned(),
            text: format!("{text} {}: {nodes}{}", sentinel_of(own), metadata.locked_note()),
            ..Default::default()
        };
        let command = Some(Command::RecordEvent(event));
        let _ = metadata.apply(&LogRecord { time_ms: now_ms, command, ..Default::default() });
        let ((index, term), before) = (stored.last, stored.hard_state);
        self.snapshots.save(index, &self.cipher.snapshot(&metadata))?;
        let membership = v1::Membership { voters: vec![own.0], ..Default::default() };
        let term_now = Term(before.term.0 + TERMS_AHEAD);
        let write = LogWrite {
            shard: ShardId::METADATA,
            raft_id: own,
            reset: Some(CheckpointMeta { index, term, membership, recovery: 0 }),
            hard_state: Some(HardState { term: term_now, vote: RaftId(0), commit: index }),
            sync: true,
            ..Default::default()
        };
        self.write(&[write])?;
        (self.stored, self.metadata) = (self.store.load(ShardId::METADATA)?, metadata);
        Ok(())
    }

    /// Index and term of the log's last entry, and when it was made.
    pub(crate) fn end(&mut self) -> (LogIndex, Term, u64) {
        let stored = self.store.load(ShardId::METADATA).ok().flatten();
        let Some(stored) = stored else { return Default::default() };
        let newest = newest_data(&*self.store.reader(), ShardId::METADATA, &stored);
        let record = newest.and_then(|data| self.cipher.read::<LogRecord>(&data).ok());
        (stored.last.0, stored.last.1, record.map_or(0, |record| record.time_ms))
    }

    /// Notes how far the log goes, so that a shorter one would be noticed.
    pub(crate) fn note_synced(&mut self) -> Result<(), LogError> {
        self.side.update(&std::mem::take(&mut self.synced))
    }
}

fn is_log_of_node(log: &Path) -> bool {
    log.join(LOG_OPENED).exists()
        || SideRecord::groups(log).iter().any(|it| *it != ShardId::METADATA)
}

/// None if there is no such folder.
fn files_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| Ok(entry?.path()));
    let mut files = paths.collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.is_file());
    Ok(files)
}

/// The metadata of a large cluster change a few thousand times a day, some 200 bytes each.
fn log_options() -> RaftEngineOptions {
    RaftEngineOptions { file_bytes: 4 << 20, purge_bytes: 16 << 20 }
}

/// Who the folder says it belongs to; `None`: it does not say.
fn read_owner(config: &Config, path: &Path) -> anyhow::Result<Option<Owner>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).context(path.display().to_string()),
    };
    let owner: Owner = match serde_json::from_slice(&bytes) {
        Ok(owner) => owner,
        // Whole, but not what this build writes.
        Err(error) if error.is_data() => {
            return Err(error).with_context(|| format!("{} cannot be read", path.display()));
        }
        Err(error) => {
            tracing::error!(%error, path = %path.display(), "the data directory is damaged");
            return Ok(None);
        }
    };
    let dir = config.data_dir.display();
    if owner.cluster_id != config.cluster_id {
        bail!("{dir} belongs to another cluster");
    }
    if owner.sentinel != config.id {
        bail!("{dir} belongs to sentinel {}, this one is {}", owner.sentinel, config.id);
    }
    if Standing::from_str_name(&owner.standing).is_none() {
        bail!("{} was written by a build that this one does not know", path.display());
    }
    Ok(Some(owner))
}
