//! The ages of the nodes' data folders as this sentinel has heard them: by these a node finds out that its folder was
//! put back (`node/src/host/age.rs`).
//!
//! They change every few seconds, so they are not in the metadata. To remember too little blames nobody; each sentinel
//! keeps its own in a file that may be lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use holdfast_platform::beats::Alarm;
use holdfast_platform::room;
use holdfast_proto::v1;

use super::raft::handle::MetadataGroup;

const FILE: &str = "ages";
const SAVE_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Known {
    /// By the folders' instances.
    ages: BTreeMap<String, u64>,
    /// Nodes ask before a sentinel that starts with them has a topology.
    last_raft_id: u64,
}

/// The greatest age of each folder.
#[derive(Default)]
pub(crate) struct Ages(Mutex<Known>);

impl Ages {
    /// What is damaged is forgotten.
    pub(crate) fn load(folder: &Path) -> Self {
        let bytes = fs::read(folder.join(FILE)).unwrap_or_default();
        let parts = bytes.split_last_chunk();
        let whole = parts.filter(|(text, sum)| crc32fast::hash(text).to_le_bytes() == **sum);
        let ages = whole.and_then(|(text, _)| serde_json::from_slice(text).ok());
        Self(Mutex::new(ages.unwrap_or_default()))
    }

    pub(crate) fn note(&self, heard: v1::FolderAge) {
        let mut known = self.lock();
        let age = known.ages.entry(heard.instance).or_default();
        *age = heard.age.max(*age);
    }

    pub(crate) fn remember(&self, instance: &str, topology: &v1::Topology) -> v1::FolderMemory {
        let known = self.lock();
        let node = topology.nodes.iter().find(|node| node.instance == instance);
        v1::FolderMemory {
            age: known.ages.get(instance).copied().unwrap_or(0),
            incarnation: node.map_or(0, |node| node.incarnation),
            last_raft_id: known.last_raft_id.max(topology.last_raft_id),
        }
    }

    /// Forgets the folders of nodes that are gone; what is to be saved.
    fn follow(&self, topology: &v1::Topology) -> Known {
        let mut known = self.lock();
        if topology.version > 0 {
            known.ages.retain(|instance, _| topology.nodes.iter().any(|n| n.instance == *instance));
            known.last_raft_id = topology.last_raft_id;
        }
        known.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn save(folder: &Path, ages: &Known) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(ages)?;
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    let temporary = folder.join(FILE).with_extension("tmp");
    room::guard(folder);
    fs::write(&temporary, bytes)?;
    // Or one loss of power may leave all sentinels an empty file.
    fs::File::open(&temporary)?.sync_all()?;
    fs::rename(temporary, folder.join(FILE))
}

/// Runs as long as the process.
pub(crate) async fn run(ages: Arc<Ages>, group: MetadataGroup, data_dir: PathBuf) {
    let mut saved = ages.lock().clone();
    let mut alarm = Alarm::new();
    loop {
        alarm.until_next(SAVE_EVERY).await;
        let now = ages.follow(&group.published().topology);
        if now == saved {
            continue;
        }
        let folder = data_dir.clone();
        match tokio::task::spawn_blocking(move || save(&folder, &now).map(|()| now)).await {
            Ok(Ok(now)) => saved = now,
            Ok(Err(error)) => {
                tracing::debug!(%error, "the generations of the nodes' data directories are not saved")
            }
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greatest_age_is_kept_and_no_flipped_bit_raises_it() {
        let (folder, ages) = (tempfile::tempdir().unwrap(), Ages::default());
        for age in [4, 2] {
            ages.note(v1::FolderAge { instance: "a".to_owned(), age });
        }
        let nodes = vec![v1::NodeInfo { instance: "a".to_owned(), ..Default::default() }];
        let topology = v1::Topology { version: 1, nodes, last_raft_id: 7, ..Default::default() };
        save(folder.path(), &ages.follow(&topology)).unwrap();
        let loaded = || Ages::load(folder.path()).remember("a", &v1::Topology::default());
        assert_eq!((loaded().age, loaded().last_raft_id), (4, 7));
        let whole = fs::read(folder.path().join(FILE)).unwrap();
        for bit in 0..8 * whole.len() {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(folder.path().join(FILE), bytes).unwrap();
            assert_eq!(loaded().age, 0);
        }
    }
}
