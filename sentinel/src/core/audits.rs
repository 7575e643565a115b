//! Compares the replicas of a shard by the digests that their heartbeats carry, and finds those that differ.
//!
//! A replica that differs from the majority is wrong, whoever leads. Without a majority (two copies) the
//! primary's state holds: it is what clients have seen.

use holdfast_proto::ids::{RaftId, ShardId};
use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_proto::v1;

/// Audits remembered for each shard: replicas apply one at nearly the same time.
const INDEXES_MAX: usize = 5;

/// The latest digests of each shard: by place in the log, then by raft id.
#[derive(Clone, Debug, Default)]
pub struct Audits(BTreeMap<ShardId, BTreeMap<Place, Digests>>);

type Digests = BTreeMap<RaftId, Bytes>;

/// The number of a recovery, and an index: a shard that recovers may go on from an earlier one.
type Place = (u64, u64);

/// Replicas that have another state than they should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub index: u64,
    /// Raft ids.
    pub odd: Vec<RaftId>,
    /// There was none; the primary's state was taken for right.
    pub by_majority: bool,
}

impl Audits {
    pub fn hear(&mut self, status: &v1::ReplicaStatus) {
        if status.digest_index == 0 {
            return;
        }
        let shard = self.0.entry(status.shard()).or_default();
        let digests = shard.entry((status.recovery, status.digest_index)).or_default();
        digests.entry(status.raft_id()).or_insert_with(|| status.digest.clone());
        // The next audits are of other parts of the state: the last one with a difference stays.
        let recovery = shard.last_key_value().map_or(0, |(place, _)| place.0);
        let differs = |digests: &Digests| digests.values().min() != digests.values().max();
        while shard.len() > INDEXES_MAX {
            let kept =
                shard.iter().rfind(|(place, digests)| place.0 == recovery && differs(digests));
            let kept = kept.map(|(place, _)| *place);
            let Some(&oldest) = shard.keys().find(|place| Some(**place) != kept) else { break };
            shard.remove(&oldest);
        }
    }

    /// Judges by the last audit that all of these replicas took part in, or by an earlier one in which some were outvoted.
    pub fn difference(
        &self,
        shard: ShardId,
        replicas: &[RaftId],
        primary: RaftId,
    ) -> Option<Difference> {
        let mut whole = self.0.get(&shard)?.iter().rev().filter(|(_, digests)| {
            replicas.len() > 1 && replicas.iter().all(|id| digests.contains_key(id))
        });
        let (&(recovery, index), digests) = whole.next()?;
        Difference::of(index, digests, replicas, primary).or_else(|| {
            let earlier = whole.filter(|(place, _)| place.0 == recovery);
            earlier
                .filter_map(|(place, digests)| Difference::of(place.1, digests, replicas, primary))
                .find(|difference| difference.by_majority)
        })
    }
}

impl Difference {
    fn of(index: u64, digests: &Digests, replicas: &[RaftId], primary: RaftId) -> Option<Self> {
        let with = |digest: &Bytes| replicas.iter().filter(|id| digests[id] == digest).count();
        let majority = replicas.iter().find(|id| 2 * with(&digests[id]) > replicas.len());
        let right = &digests[majority.unwrap_or(&primary)];
        let odd: Vec<RaftId> = replicas.iter().copied().filter(|id| digests[id] != right).collect();
        let by_majority = majority.is_some();
        (!odd.is_empty()).then_some(Self { index, odd, by_majority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(all: &[(u64, u64, &'static [u8])]) -> Audits {
        let mut audits = Audits::default();
        for &(digest_index, raft_id, digest) in all {
            let digest = Bytes::from_static(digest);
            let status =
                v1::ReplicaStatus { shard: 1, raft_id, digest_index, digest, ..Default::default() };
            audits.hear(&status);
        }
        audits
    }

    fn odd(index: u64, odd: &[u64], by_majority: bool) -> Option<Difference> {
        Some(Difference { index, odd: odd.iter().copied().map(RaftId).collect(), by_majority })
    }

    #[test]
    fn the_majority_is_right_whoever_leads() {
        let audits = heard(&[(7, 11, b"x"), (7, 12, b"y"), (7, 13, b"y")]);
        assert_eq!(
            audits.difference(ShardId(1), &[RaftId(11), RaftId(12), RaftId(13)], RaftId(11)),
            odd(7, &[11], true)
        );
        assert_eq!(audits.difference(ShardId(1), &[RaftId(12), RaftId(13)], RaftId(12)), None);
    }

    #[test]
    fn a_replica_that_was_outvoted_stays_wrong_until_it_is_replaced() {
        let mut all: Vec<(u64, u64, &[u8])> = vec![(7, 11, b"x"), (7, 12, b"y"), (7, 13, b"y")];
        all.extend((8..50).flat_map(|index| (11..15).map(move |id| (index, id, &b"z"[..]))));
        let among =
            |ids: [u64; 3]| heard(&all).difference(ShardId(1), &ids.map(RaftId), RaftId(12));
        assert_eq!([among([11, 12, 13]), among([14, 12, 13])], [odd(7, &[11], true), None]);
    }

    #[test]
    fn of_two_copies_the_primarys_holds() {
        let audits = heard(&[(7, 11, b"x"), (7, 12, b"y")]);
        assert_eq!(
            audits.difference(ShardId(1), &[RaftId(11), RaftId(12)], RaftId(12)),
            odd(7, &[11], false)
        );
    }

    #[test]
    fn only_equal_indexes_are_compared() {
        let audits = heard(&[(7, 11, b"x"), (8, 12, b"y"), (7, 12, b"x"), (9, 11, b"z")]);
        assert_eq!(audits.difference(ShardId(1), &[RaftId(11), RaftId(12)], RaftId(12)), None);
        assert_eq!(
            audits.difference(ShardId(1), &[RaftId(11), RaftId(13)], RaftId(11)),
            None,
            "13 has not said anything"
        );
        assert_eq!(audits.difference(ShardId(2), &[RaftId(11), RaftId(12)], RaftId(12)), None);
    }

    #[test]
    fn replicas_are_compared_again_when_their_shard_goes_on_from_an_earlier_entry() {
        let mut audits = heard(&[(101, 1, b"a"), (102, 1, b"a"), (103, 1, b"a"), (104, 1, b"a")]);
        for (raft_id, digest) in [(4, "a"), (5, "b")] {
            let status = v1::ReplicaStatus { shard: 1, raft_id, recovery: 1, ..Default::default() };
            audits.hear(&v1::ReplicaStatus { digest_index: 7, digest: digest.into(), ..status });
        }
        assert!(audits.difference(ShardId(1), &[RaftId(4), RaftId(5)], RaftId(4)).is_some());
    }
}
