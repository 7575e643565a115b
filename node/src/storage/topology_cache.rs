//! The last topology heard, on disk: with it a node starts while no sentinel answers.
//!
//! It may be old, and that is safe: a replica that was replaced meanwhile has an id that nobody
//! listens to any more, and newer settings come from other nodes (`host/gossip.rs`), and all else with the first sentinel.
//! It must not be wrong: one that seems
//! newer than it is would have replicas removed. So a checksum follows.

use holdfast_platform::durable;
use holdfast_proto::v1;
use prost::Message;
use std::io;
use std::path::Path;

/// In the data directory.
pub(crate) const FILE: &str = "topology";
/// The key of field 2047 with 32 bits.
const CHECKSUM_KEY: [u8; 2] = [0xfd, 0x7f];

/// `None` unless the checksum is right.
fn decode(bytes: &[u8]) -> Option<v1::Topology> {
    let (rest, sum) = bytes.split_last_chunk()?;
    let content =
        rest.strip_suffix(&CHECKSUM_KEY).filter(|it| crc32fast::hash(it).to_le_bytes() == *sum)?;
    v1::Topology::decode(content).ok()
}

/// `None`: nothing usable is there.
pub(crate) fn load(path: &Path, cluster_id: &[u8]) -> Option<v1::Topology> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the last topology cannot be read");
            return None;
        }
    };
    let usable = decode(&bytes).filter(|t| t.version > 0 && t.cluster_id == cluster_id);
    if usable.is_none() {
        tracing::warn!(path = %path.display(), "the last topology is damaged");
    }
    usable
}

/// Whether the node with this data directory last belonged to a cluster that needs the bridge. It only reads.
pub fn needs_bridge(data_dir: &Path) -> bool {
    let bytes = std::fs::read(data_dir.join(FILE)).unwrap_or_default();
    decode(&bytes).is_some_and(|topology| holdfast_proto::level::needs_bridge(topology.level))
}

/// Keeps what a node needs of it, so not the clients' users and passwords.
pub(crate) fn save(path: &Path, topology: &v1::Topology) -> io::Result<()> {
    let mut kept = topology.clone();
    for spec in kept.specs_mut() {
        spec.password.clear();
        spec.users.clear();
    }
    let content = kept.encode_to_vec();
    let sum = crc32fast::hash(&content).to_le_bytes();
    durable::replace(path, &[&content[..], &CHECKSUM_KEY, &sum].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_loaded_without_secrets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("topology");
        assert_eq!(load(&path, &[7; 16]), None);
        let spec = v1::ClusterSpec { shards: 3, password: "s3cret".into(), ..Default::default() };
        let topology = v1::Topology {
            cluster_id: vec![7; 16].into(),
            version: 4,
            spec: Some(spec),
            ..Default::default()
        };
        save(&path, &topology).unwrap();
        let loaded = load(&path, &[7; 16]).unwrap();
        assert_eq!((loaded.version, loaded.spec.unwrap().shards), (4, 3));
        assert!(!std::fs::read(&path).unwrap().windows(6).any(|bytes| bytes == b"s3cret"));
        assert_eq!(load(&path, &[8; 16]), None, "of another cluster");
        std::fs::write(&path, b"\xff\xff").unwrap();
        assert_eq!(load(&path, &[7; 16]), None);
    }

    #[test]
    fn no_flipped_bit_makes_another_topology() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("topology");
        let shards = vec![v1::ShardInfo { id: 1, epoch: 8, ..Default::default() }];
        let cluster_id = vec![7; 16].into();
        let topology = v1::Topology { cluster_id, version: 4, shards, ..Default::default() };
        save(&path, &topology).unwrap();
        let saved = std::fs::read(&path).unwrap();
        for bit in 0..saved.len() * 8 {
            let mut bytes = saved.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, bytes).unwrap();
            assert!(load(&path, &[7; 16]).is_none_or(|loaded| loaded == topology), "bit {bit}");
        }
    }
}
