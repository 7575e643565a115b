//! What a backup consists of, in `manifest.json`. It says everything that is needed to restore, so the cluster
//! that wrote it need not exist any more.

use aws_lc_rs::digest::{SHA256, digest};
use holdfast_proto::topology::engine_seed;
use holdfast_proto::v1;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// Version of the layout of folders and of this file.
pub const FORMAT: u32 = 1;
/// Of the manifest in a backup's folder.
pub(crate) const NAME: &str = "manifest.json";
const SLOT_COUNT: u32 = 16_384;

/// A whole backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    /// Hexadecimal digits.
    pub cluster_id: String,
    /// Version of the build that wrote it.
    pub holdfast: String,
    /// Unix time in ms: when it was asked for. Every write acknowledged before is in it.
    pub begun_ms: u64,
    /// When the last shard was stored.
    pub ended_ms: u64,
    /// It was made without being asked for, and goes when it has had its time.
    pub scheduled: bool,
    /// As they were when it was finished; empty: not known.
    pub groups: Vec<Group>,
    /// A shard was restored or reseeded since the backup before, also one that has been removed since.
    #[serde(default)]
    pub follows_loss: bool,
    /// It holds the cluster's [configuration](crate::configuration).
    #[serde(default)]
    pub has_configuration: bool,
    /// Logical databases of the cluster.
    pub databases: u32,
    pub shards: Vec<ShardPart>,
}

/// The replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub shard: u32,
    /// Of any kind, so far.
    pub recoveries: u64,
    pub raft_ids: Vec<u64>,
}

impl Group {
    /// Whether the shard was restored or founded anew since. A loss of power keeps its replicas, and to replace them is no recovery.
    fn has_replaced(&self, earlier: &Self) -> bool {
        self.shard == earlier.shard
            && self.recoveries != earlier.recoveries
            && !self.raft_ids.iter().any(|id| earlier.raft_ids.contains(id))
    }
}

/// A checkpoint of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPart {
    pub shard: u32,
    /// First and last slot of each range.
    pub slots: Vec<(u32, u32)>,
    /// Name of the file in the backup's folder.
    pub object: String,
    /// The last log entry that is in it.
    pub index: u64,
    /// Of that entry; 0: not known.
    pub term: u64,
    /// Unix time in ms of that entry.
    pub time_ms: u64,
    pub keys: u64,
    /// Of the checkpoint.
    pub bytes: u64,
    /// Of the object.
    pub stored_bytes: u64,
    /// Of the object, in hexadecimal digits, so that it can be checked without a key.
    pub sha256: String,
    /// Names the backup key that encrypted it.
    pub key_id: String,
    /// See [`founding_of`]; empty: not known.
    pub founding: String,
    /// `None`: the cluster had no transactions over shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<Tail>,
}

/// The log from a checkpoint to [`Manifest::moment_ms`], as far as transactions over shards need it to be whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tail {
    /// They need none of it.
    Empty,
    Stored {
        object: String,
        stored_bytes: u64,
        key_id: String,
    },
    /// No replica could store it, so they may be torn.
    Lost,
}

/// A file in a backup's folder.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a> {
    pub file: &'a str,
    pub stored_bytes: u64,
    pub key_id: &'a str,
}

impl ShardPart {
    pub fn tail_object(&self) -> Option<Object<'_>> {
        let Some(Tail::Stored { object, stored_bytes, key_id }) = &self.tail else { return None };
        Some(Object { file: object, stored_bytes: *stored_bytes, key_id })
    }
}

/// Names the founding of the shard whose engine was made with this seed, without giving the seed away.
///
/// Machines that start empty with the same files, after a disaster or without their volumes, found another cluster under the same id.
/// It counts the same terms and indexes again, and writes into the same folder of the store.
pub fn founding_of(hash_seed: u64) -> String {
    let text = [b"holdfast founding".as_slice(), &hash_seed.to_le_bytes()].concat();
    hex::encode(&digest(&SHA256, &text).as_ref()[..8])
}

/// The same for the shards of a running cluster.
pub fn founding_in(topology: &v1::Topology) -> String {
    founding_of(engine_seed(topology.spec.as_ref().map_or(0, |spec| spec.hash_seed)))
}

/// Both are known, and not the same.
pub fn are_foreign(founding: &str, other: &str) -> bool {
    let are_known = !founding.is_empty() && !other.is_empty();
    are_known && founding != other
}

impl Manifest {
    /// Reads a manifest and checks that it describes all slots, each once.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
            checksum: Option<String>,
        }
        let version: Version = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if version.format != FORMAT {
            let format = version.format;
            return Err(format!("it has format {format}, this build knows {FORMAT}"));
        }
        let text = String::from_utf8_lossy(bytes);
        if text.split_once(',').is_none_or(|(_, rest)| Some(checksum_of(rest)) != version.checksum)
        {
            return Err("its checksum is wrong".to_owned());
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        manifest.check_slots()?;
        Ok(manifest)
    }

    fn check_slots(&self) -> Result<(), String> {
        let mut ranges: Vec<_> = self.shards.iter().flat_map(|part| part.slots.clone()).collect();
        ranges.sort_unstable();
        let mut next = 0;
        for (first, last) in ranges {
            if first != next || last < first || last >= SLOT_COUNT {
                return Err(format!("slot {next} is in no shard, or in two"));
            }
            next = last + 1;
        }
        if next == SLOT_COUNT { Ok(()) } else { Err(format!("slot {next} is in no shard")) }
    }

    /// The text that [`Manifest::parse`] reads back.
    pub fn to_json(&self) -> String {
        let text =
            serde_json::to_string_pretty(self).expect("strings and numbers have a JSON form");
        let members = &text[1..];
        format!("{{\n  \"checksum\": \"{}\",{members}", checksum_of(members))
    }

    /// The checkpoint of one shard.
    pub fn part(&self, shard: u32) -> Option<&ShardPart> {
        self.shards.iter().find(|part| part.shard == shard)
    }

    /// Whether the logs had come further when `other` was made, whatever the clocks said.
    pub fn is_behind(&self, other: &Self) -> bool {
        let orders = || {
            let pairs = self.shards.iter().filter_map(|own| Some((own, other.part(own.shard)?)));
            pairs.map(|(own, other)| (own.term, own.index).cmp(&(other.term, other.index)))
        };
        orders().all(Ordering::is_le) && orders().any(Ordering::is_lt) && !self.is_foreign_to(other)
    }

    /// Whether what `earlier` has may have been lost before this one was made: with a shard's copies, or since the cluster was put back.
    pub fn breaks_with(&self, earlier: &Self) -> bool {
        // The sentinels count the backups.
        let number = |it: &Self| it.id.rsplit_once('-')?.1.parse::<u64>().ok();
        self.follows_loss
            || self.groups.iter().any(|own| earlier.groups.iter().any(|it| own.has_replaced(it)))
            || number(self).zip(number(earlier)).is_some_and(|(own, other)| own <= other)
            || self
                .shards
                .iter()
                .any(|own| earlier.part(own.shard).is_some_and(|it| own.index < it.index))
    }

    /// Whether the two are known to be of different foundings.
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        other.shards.iter().any(|part| !self.may_be_of(part.shard, &part.founding))
    }

    /// False: its checkpoint of this shard is known to be of another founding.
    pub fn may_be_of(&self, shard: u32, founding: &str) -> bool {
        self.part(shard).is_none_or(|part| !are_foreign(&part.founding, founding))
    }

    /// Whether the clocks were wrong when it was made, or are now.
    pub fn is_in_future(&self, now_ms: u64) -> bool {
        self.begun_ms > now_ms.saturating_add(60_000)
    }

    /// Of its latest checkpoint.
    pub fn moment_ms(&self) -> u64 {
        self.shards.iter().map(|part| part.time_ms).max().unwrap_or_default()
    }

    /// Whether it may hold only parts of some transactions over shards.
    pub fn may_be_torn(&self) -> bool {
        self.shards.iter().any(|part| part.tail == Some(Tail::Lost))
    }

    /// The checkpoints and their tails.
    pub fn objects(&self) -> impl Iterator<Item = Object<'_>> {
        self.shards.iter().flat_map(|part| {
            let ShardPart { object, stored_bytes, key_id, .. } = part;
            let checkpoint = Object { file: object, stored_bytes: *stored_bytes, key_id };
            [checkpoint].into_iter().chain(part.tail_object())
        })
    }

    /// In the checkpoints.
    pub fn keys(&self) -> u64 {
        self.shards.iter().map(|part| part.keys).sum()
    }

    /// Of all checkpoints.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(|part| part.bytes).sum()
    }

    /// In the store.
    pub fn stored_bytes(&self) -> u64 {
        self.objects().map(|object| object.stored_bytes).sum()
    }

    /// Where a checkpoint of this backup is in the store.
    pub fn object_name(&self, part: &ShardPart) -> String {
        self.name_of(&part.object)
    }

    /// The same for any file in its folder.
    pub fn name_of(&self, file: &str) -> String {
        format!("{}/{file}", folder(&self.cluster_id, &self.id))
    }
}

/// Of the text behind the first member, which is the checksum. A wrong index would have a restore leave out entries of the log.
fn checksum_of(members: &str) -> String {
    let text: Vec<u8> = members.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    hex::encode(digest(&SHA256, &text))
}

/// The oldest first. One that was made while the clocks were ahead does not count by its date.
pub fn sort(backups: &mut [Manifest]) {
    let is_overtaken = |backup: &&Manifest| {
        let overtakes =
            |other: &Manifest| other.begun_ms < backup.begun_ms && backup.is_behind(other);
        backups.iter().any(overtakes)
    };
    let overtaken: Vec<String> =
        backups.iter().filter(is_overtaken).map(|it| it.id.clone()).collect();
    backups.sort_by_key(|backup| (!overtaken.contains(&backup.id), backup.begun_ms));
}

/// Where the backups of a cluster are.
pub fn backups_folder(cluster_id: &str) -> String {
    format!("{cluster_id}/full")
}

/// Where one backup is.
pub fn folder(cluster_id: &str, id: &str) -> String {
    format!("{}/{id}", backups_folder(cluster_id))
}

/// Where its manifest is.
pub fn manifest_name(cluster_id: &str, id: &str) -> String {
    format!("{}/{NAME}", folder(cluster_id, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_is_not_the_newest_when_the_log_has_gone_on() {
        let mut all = [(1, 1), (9, 2), (2, 3)].map(|(hour, index): (u64, u64)| {
            let mut backup = sample(&[&[(0, 16_383)]]);
            backup.shards[0].index = index;
            Manifest { id: index.to_string(), begun_ms: hour * 3_600_000, ..backup }
        });
        sort(&mut all);
        assert_eq!(all.map(|backup| backup.id).concat(), "213");
    }

    #[test]
    fn backups_of_another_founding_are_not_ahead_for_their_longer_logs() {
        let mut all = [(1, 900, 7), (2, 5, 8), (3, 9, 8)].map(|(hour, index, seed)| {
            let mut backup = sample(&[&[(0, 16_383)]]);
            (backup.shards[0].index, backup.shards[0].founding) = (index, founding_of(seed));
            Manifest { id: hour.to_string(), begun_ms: hour * 3_600_000, ..backup }
        });
        sort(&mut all);
        assert_eq!(all.map(|backup| backup.id).concat(), "123");
    }

    fn sample(slots: &[&[(u32, u32)]]) -> Manifest {
        let part = |(shard, slots): (u32, &&[(u32, u32)])| ShardPart {
            shard,
            slots: slots.to_vec(),
            object: format!("shard-{shard}-00.rdb.zst.enc"),
            index: 7,
            term: 1,
            time_ms: 8,
            keys: 2,
            bytes: 100,
            stored_bytes: 50,
            sha256: String::new(),
            key_id: String::new(),
            founding: String::new(),
            tail: None,
        };
        Manifest {
            format: FORMAT,
            id: "20261217T010000Z-3".to_owned(),
            cluster_id: "0a".repeat(16),
            holdfast: "0.1.0".to_owned(),
            begun_ms: 1,
            ended_ms: 2,
            scheduled: false,
            groups: Vec::new(),
            follows_loss: false,
            has_configuration: false,
            databases: 16,
            shards: (1..).zip(slots).map(part).collect(),
        }
    }

    #[test]
    fn a_manifest_without_a_shard_is_refused() {
        let whole = sample(&[&[(0, 99), (200, 16_383)], &[(100, 199)]]);
        assert_eq!(Manifest::parse(whole.to_json().as_bytes()).unwrap(), whole);
        assert_eq!((whole.keys(), whole.bytes(), whole.stored_bytes()), (4, 200, 100));
        for slots in [&[(0, 8000)][..], &[(1, 16_383)], &[(0, 9), (9, 16_383)], &[]] {
            let text = sample(&[slots]).to_json();
            assert!(Manifest::parse(text.as_bytes()).unwrap_err().contains("slot"), "{slots:?}");
        }
    }

    #[test]
    fn any_wrong_digit_of_a_manifest_is_noticed() {
        let whole = sample(&[&[(0, 16_383)]]);
        let text = whole.to_json();
        for (at, _) in text.match_indices(|it: char| it.is_ascii_digit()) {
            let mut wrong = text.clone().into_bytes();
            wrong[at] ^= 1;
            assert!(Manifest::parse(&wrong).is_err(), "{}", &text[..=at]);
        }
        assert_eq!(Manifest::parse(text.replace('\n', "\r\n").as_bytes()).unwrap(), whole);
        let without = serde_json::to_string(&whole).unwrap();
        assert!(Manifest::parse(without.as_bytes()).unwrap_err().contains("checksum"));
    }

    #[test]
    fn a_newer_format_is_named() {
        let text = r#"{"format": 2, "somewhat": "else"}"#;
        assert!(Manifest::parse(text.as_bytes()).unwrap_err().contains("format 2"));
        assert!(Manifest::parse(b"{").is_err());
    }
}
