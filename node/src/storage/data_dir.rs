//! Whose data directory this is: the lock, the identity file, the folders in it.
//!
//! ```text
//! lock             held while a process uses the directory
//! identity.json    {cluster-id, node-id, instance}: written once the sentinels named this node
//! starts           how often a process has started here
//! age.json         by which an old copy of the directory is found out
//! topology         the last topology heard of
//! raft/            the log of all replicas
//! log-opened       {instance} {count} of the last opening of the log; raft/ has the same, or is another log
//! shard-<id>/      the checkpoints of one replica, and the id of its instance unless that is `default`
//! kept/            data of only copies whose shards went on without them
//! ```

use holdfast_consensus::log::LOG_OPENED;
use holdfast_consensus::log::engine::{RaftEngineOptions, RaftEngineStore};
use holdfast_consensus::log::side_record::SideRecord;
use holdfast_consensus::{LogError, LogStore as _};
use holdfast_platform::config_file::to_hex;
use holdfast_platform::folder_lock::FolderLock;
use holdfast_platform::starts::{self, Start};
use holdfast_platform::{durable, private, random};
use holdfast_proto::ids::ShardId;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const IDENTITY: &str = "identity.json";
const RECORD: &str = "raft/durable.json";

/// Why a data directory cannot be used. One clear line each: the process ends with it.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("data-dir {path}: {source}")]
    Io { path: PathBuf, source: std::io::Error },
    #[error(
        "{0}: delete that file. The data directory then counts as an old one: an only replica needs `holdfast recover`, and loses nothing by it"
    )]
    Starts(String),
    #[error("data-dir {0} is in use by another process")]
    InUse(PathBuf),
    #[error("data-dir {path} belongs to another cluster ({found}, this one is {wanted})")]
    OtherCluster { path: PathBuf, found: String, wanted: String },
    #[error(
        "data-dir {path}: {IDENTITY} is damaged, or this is the data directory of a sentinel: {reason}"
    )]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "data-dir {path} was used, and {lacks} is missing or unreadable: restore it, or start with an empty data directory, without what only this node has"
    )]
    Incomplete { path: PathBuf, lacks: &'static str },
    #[error(
        "data-dir {path}: raft/ is {is}. Is the right disk mounted there? If the right log is lost, see \"A log or checkpoint is damaged\" in docs/troubleshooting.md"
    )]
    OtherLog { path: PathBuf, is: &'static str },
    #[error(
        "data-dir {0} is not the data directory that the log in its raft/ belongs to. Is the right disk mounted here? If that directory is lost, move the files out of raft/"
    )]
    LogWithoutFolder(PathBuf),
}

/// What names this node, durably.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Identity {
    pub(crate) cluster_id: String,
    /// 0 until a sentinel has given one.
    pub(crate) node_id: u64,
    /// A random UUID, made with the directory: a copy under another node id is noticed.
    pub(crate) instance: String,
}

/// An open data directory; dropping it releases the lock.
pub(crate) struct DataDir {
    pub(crate) path: PathBuf,
    _lock: FolderLock,
}

impl DataDir {
    /// Opens or makes the directory, and takes its lock.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        private::create_dir(path).map_err(io)?;
        // It may be a link to another disk.
        private::restrict(&path.join("raft"));
        let Some(lock) = FolderLock::take(path).map_err(io)? else {
            return Err(DataDirError::InUse(path.to_owned()));
        };
        let dir = Self { path: path.to_owned(), _lock: lock };
        // It would be removed as that of a shard which is elsewhere now.
        if SideRecord::groups(&dir.raft_dir()).contains(&ShardId::METADATA) {
            return Err(DataDirError::OtherLog { path: dir.path, is: "the log of a sentinel" });
        }
        match dir.lacks() {
            Some(RECORD) if dir.replace_record().is_ok_and(|replaced| replaced) => Ok(dir),
            Some(lacks) => Err(DataDirError::Incomplete { path: dir.path, lacks }),
            None => Ok(dir),
        }
    }

    /// If the log can say who its replicas were. They do not vote again, but `holdfast recover` can go on from them.
    fn replace_record(&self) -> Result<bool, LogError> {
        let folder = self.raft_dir();
        if !folder.exists() {
            return Ok(false);
        }
        let mut log = RaftEngineStore::open(&folder, &RaftEngineOptions::default())?;
        let logged: Vec<_> = log.shards().iter().map(|shard| self.shard_dir(shard.0)).collect();
        if logged.is_empty() || self.shard_dirs().any(|dir| dir.is_dir() && !logged.contains(&dir))
        {
            return Ok(false);
        }
        tracing::error!("{RECORD} is missing or damaged: the replicas of this node are rebuilt");
        SideRecord::condemn_found(&folder, &mut log).map(|()| true)
    }

    /// Without its identity a node would delete its data as another's. Without the record of its log it would vote as
    /// if it had never promised anything.
    fn lacks(&self) -> Option<&'static str> {
        let was_used = self.topology_file().exists() || self.shard_dirs().next().is_some();
        let parts = [
            (IDENTITY, self.path.join(IDENTITY).exists()),
            (RECORD, SideRecord::exists(&self.raft_dir())),
        ];
        parts.into_iter().find_map(|(name, is_there)| (was_used && !is_there).then_some(name))
    }

    pub(crate) fn raft_dir(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// Another node's log would be destroyed, and on an older one its replicas would vote as if they had promised nothing since.
    /// Of a log without a note nothing is known: it is new, or the note was deleted.
    pub(crate) fn check_log(&self, instance: &str) -> Result<(), DataDirError> {
        let is = match (log_opened(&self.path), log_opened(&self.raft_dir())) {
            (None, Some((of_log, _))) if of_log != instance => {
                return Err(DataDirError::LogWithoutFolder(self.path.clone()));
            }
            (Some((own, _)), Some((of_log, _))) if own != of_log => "the log of another node",
            (Some((_, last)), Some((_, of_log))) if of_log < last => {
                "an older copy of this node's log"
            }
            _ => return Ok(()),
        };
        Err(DataDirError::OtherLog { path: self.path.clone(), is })
    }

    /// The log is open, and no replica has written to it yet: all copies of it are older ones from now on.
    pub(crate) fn claim_log(&self, instance: &str) -> Result<(), DataDirError> {
        // In this order a crash in between leaves the log ahead, which is no fault.
        let folders = [self.raft_dir(), self.path.clone()];
        let last = folders.iter().filter_map(|it| Some(log_opened(it)?.1)).max().unwrap_or(0);
        let text = format!("{instance} {}\n", last.saturating_add(1));
        folders.into_iter().map(|folder| folder.join(LOG_OPENED)).try_for_each(|path| {
            durable::replace(&path, text.as_bytes())
                .map_err(|source| DataDirError::Io { path, source })
        })
    }

    pub(crate) fn kept_dir(&self) -> PathBuf {
        self.path.join("kept")
    }

    pub(crate) fn topology_file(&self) -> PathBuf {
        self.path.join(super::topology_cache::FILE)
    }

    /// A newer topology that only other nodes have told of ([`crate::host::gossip`]).
    pub(crate) fn hearsay_file(&self) -> PathBuf {
        self.path.join("topology-heard")
    }

    pub(crate) fn shard_dir(&self, shard: u32) -> PathBuf {
        self.path.join(format!("shard-{shard}"))
    }

    /// Those there are.
    pub(crate) fn shard_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().filter_map(Result::ok);
        let of_shard =
            |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with("shard-");
        entries.filter(of_shard).map(|entry| entry.path())
    }

    /// The recorded identity, or a new one without a node id (written down at once).
    pub(crate) fn identity(&self, cluster_id: &[u8; 16]) -> Result<Identity, DataDirError> {
        let wanted = to_hex(cluster_id);
        let file = self.path.join(IDENTITY);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let instance = new_uuid();
                let identity = Identity { cluster_id: wanted, node_id: 0, instance };
                self.record(&identity)?;
                return Ok(identity);
            }
            Err(source) => return Err(DataDirError::Io { path: file, source }),
        };
        let identity: Identity = serde_json::from_str(&text).map_err(|error| {
            DataDirError::Damaged { path: self.path.clone(), reason: error.to_string() }
        })?;
        if identity.cluster_id != wanted {
            let (path, found) = (self.path.clone(), identity.cluster_id);
            return Err(DataDirError::OtherCluster { path, found, wanted });
        }
        Ok(identity)
    }

    /// Names this process; durable when it returns.
    pub(crate) fn count_start(&self) -> Result<Start, DataDirError> {
        let start = starts::count(&self.path).map_err(|source| match source.kind() {
            std::io::ErrorKind::InvalidData => DataDirError::Starts(source.to_string()),
            _ => DataDirError::Io { path: self.path.clone(), source },
        })?;
        Ok(start)
    }

    pub(crate) fn record(&self, identity: &Identity) -> Result<(), DataDirError> {
        let text = serde_json::to_string_pretty(identity).expect("an identity is plain JSON");
        durable::replace(&self.path.join(IDENTITY), text.as_bytes())
            .map_err(|source| DataDirError::Io { path: self.path.clone(), source })
    }
}

/// Puts `identity.json` back if somebody deletes or empties it in the folder of a running node, which would not start again.
pub(crate) struct IdentityKeeper {
    folder: PathBuf,
    text: Vec<u8>,
    missing_since: Option<Instant>,
}

impl IdentityKeeper {
    /// Whoever empties the whole folder is done with that sooner.
    const PATIENCE: Duration = Duration::from_secs(2);

    /// Of a node that has its id.
    pub(crate) fn new(dir: &DataDir) -> std::io::Result<Self> {
        let text = fs::read(dir.path.join(IDENTITY))?;
        Ok(Self { folder: dir.path.clone(), text, missing_since: None })
    }

    pub(crate) fn look(&mut self, now: Instant) {
        self.look_with(Self::PATIENCE, now);
    }

    /// The process ends.
    pub(crate) fn look_last(mut self, now: Instant) {
        self.look_with(Duration::ZERO, now);
    }

    fn look_with(&mut self, patience: Duration, now: Instant) {
        let file = self.folder.join(IDENTITY);
        let is_missing =
            fs::metadata(&file).map_or_else(
                |error| error.kind() == std::io::ErrorKind::NotFound,
                |found| found.len() == 0,
            ) && [LOG_OPENED, RECORD].iter().all(|other| self.folder.join(other).exists());
        let since = self.missing_since.unwrap_or(now);
        self.missing_since = is_missing.then_some(since);
        if is_missing && now >= since + patience {
            self.missing_since = None;
            match durable::replace(&file, &self.text) {
                Ok(()) => tracing::warn!("{IDENTITY} was deleted or emptied, and is recreated"),
                Err(error) => tracing::debug!(%error, "{IDENTITY} cannot be recreated"),
            }
        }
    }
}

fn log_opened(folder: &Path) -> Option<(String, u64)> {
    let text = fs::read_to_string(folder.join(LOG_OPENED)).ok()?;
    let (instance, count) = text.trim_end().split_once(' ')?;
    Some((instance.to_owned(), count.parse().ok()?))
}

fn new_uuid() -> String {
    let high = (random::number() & !0xf000) | 0x4000;
    let low = (random::number() & !(3 << 62)) | (2 << 62);
    format!(
        "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xffff,
        low >> 48,
        low & 0xffff_ffff_ffff
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_made_once_and_bound_to_its_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path()).unwrap();
        let mut identity = dir.identity(&[1; 16]).unwrap();
        assert_eq!((identity.node_id, identity.instance.len()), (0, 36));
        identity.node_id = 4;
        dir.record(&identity).unwrap();
        assert_eq!(dir.identity(&[1; 16]).unwrap(), identity);
        let error = dir.identity(&[2; 16]).unwrap_err().to_string();
        assert!(error.contains("another cluster") && error.contains("0202"), "{error}");
    }

    #[test]
    fn a_deleted_identity_is_put_back_unless_the_folder_is_emptied() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path()).unwrap();
        let identity = dir.identity(&[1; 16]).unwrap();
        fs::create_dir(dir.raft_dir()).unwrap();
        fs::write(dir.path.join(RECORD), "").unwrap();
        dir.claim_log(&identity.instance).unwrap();
        let mut keeper = IdentityKeeper::new(&dir).unwrap();
        let mut is_put_back = || {
            let (file, now) = (dir.path.join(IDENTITY), holdfast_platform::clock::instant());
            fs::remove_file(&file).unwrap();
            keeper.look(now);
            assert!(!file.exists());
            keeper.look(now + IdentityKeeper::PATIENCE);
            file.exists()
        };
        assert!(is_put_back());
        let last = IdentityKeeper::new(&dir).unwrap();
        fs::write(dir.path.join(IDENTITY), "").unwrap();
        last.look_last(holdfast_platform::clock::instant());
        assert_eq!(dir.identity(&[1; 16]).unwrap(), identity);
        fs::remove_dir_all(dir.raft_dir()).unwrap();
        assert!(!is_put_back());
    }

    #[test]
    fn a_directory_of_which_a_part_is_gone_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path()).unwrap();
        dir.identity(&[1; 16]).unwrap();
        fs::create_dir(dir.shard_dir(1)).unwrap();
        drop(dir);
        let refusal = || DataDir::open(folder.path()).err().unwrap().to_string();
        assert!(refusal().contains("durable.json is missing"));
        fs::remove_file(folder.path().join(IDENTITY)).unwrap();
        assert!(refusal().contains("identity.json is missing"));
    }

    #[test]
    fn a_log_of_another_node_or_an_older_copy_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| {
            let dir = DataDir::open(&root.path().join(name)).unwrap();
            fs::create_dir(dir.raft_dir()).unwrap();
            dir.check_log(name).and_then(|()| dir.claim_log(name)).unwrap();
            dir
        });
        let note = |dir: &DataDir| fs::read(dir.raft_dir().join(LOG_OPENED)).unwrap();
        let older = note(&own);
        own.claim_log("own").unwrap();
        let refusals = [note(&own), older, note(&other), Vec::new()].map(|note| {
            fs::write(own.raft_dir().join(LOG_OPENED), note).unwrap();
            match own.check_log("own") {
                Err(DataDirError::OtherLog { is, .. }) => is,
                checked => checked.map(|()| "").unwrap(),
            }
        });
        assert_eq!(
            refusals,
            ["", "an older copy of this node's log", "the log of another node", ""]
        );
    }

    #[test]
    fn a_node_takes_no_log_of_a_sentinel() {
        use holdfast_consensus::log::side_record::SyncedTo;
        use holdfast_consensus::log::{memory::MemoryStore, policy::SyncPolicy};
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("raft");
        let mut side =
            SideRecord::open(&log, "", SyncPolicy::Always, &mut MemoryStore::new()).unwrap();
        let synced = SyncedTo {
            raft_id: Default::default(),
            index: Default::default(),
            term: Default::default(),
        };
        side.update(&[(ShardId::METADATA, synced)].into()).unwrap();
        assert!(matches!(DataDir::open(root.path()), Err(DataDirError::OtherLog { .. })));
    }

    #[test]
    fn a_directory_has_one_user() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataDir::open(folder.path()).unwrap();
        assert!(matches!(DataDir::open(folder.path()), Err(DataDirError::InUse(_))));
        drop(first);
        assert!(DataDir::open(folder.path()).is_ok());
    }

    #[test]
    fn a_new_folder_takes_no_log_that_was_used() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        fs::create_dir(dir.raft_dir()).unwrap();
        dir.claim_log("first").unwrap();
        fs::remove_file(dir.path.join(LOG_OPENED)).unwrap();
        assert!(matches!(dir.check_log("new"), Err(DataDirError::LogWithoutFolder(_))));
        assert!(dir.check_log("first").is_ok(), "it has ended between the two notes");
    }
}
