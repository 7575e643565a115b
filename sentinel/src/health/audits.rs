//! Compares the replicas of a shard by the digests that their heartbeats carry, and finds those that differ.
//!
//! A replica that differs from the majority is wrong, whoever leads. Without a majority (two copies) the
//! primary's state holds: it is what clients have seen.

use holdfast_proto::ids::{RaftId, ShardId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_proto::v1;

/// Audits remembered for each shard: replicas apply one at nearly the same time.
const INDEXES_MAX: usize = 5;
/// Earlier ones are remembered for so many replicas of each shard, most of which were replaced long ago.
const OUTVOTED_MAX: usize = 4;

/// The latest audits of each shard, by place in the log.
#[derive(Clone, Debug, Default)]
pub struct Audits {
    shards: BTreeMap<ShardId, BTreeMap<Place, Audit>>,
    suspicions: BTreeMap<ShardId, Suspicion>,
}

#[derive(Clone, Debug, Default)]
struct Audit {
    digests: Digests,
    /// The first of them that led when it was heard.
    primary: Option<RaftId>,
    /// As it was by then.
    suspicion: Option<Suspicion>,
}

/// The last replica that was found to differ, and who has got its state since.
#[derive(Clone, Debug)]
struct Suspicion {
    wrong: RaftId,
    /// The primary, if only those two were heard.
    right: Option<RaftId>,
    /// The last few.
    copies: Vec<RaftId>,
}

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
    /// Enough to judge the replicas of these shards.
    pub fn of_shards(&self, shards: impl Iterator<Item = ShardId>) -> Self {
        let shards = shards.filter_map(|shard| Some((shard, self.shards.get(&shard)?.clone())));
        Self { shards: shards.collect(), suspicions: BTreeMap::new() }
    }

    pub fn hear(&mut self, status: &v1::ReplicaStatus) {
        if status.copy_of != 0 {
            self.note_copy(status.shard(), status.raft_id(), RaftId(status.copy_of));
        }
        if status.digest_index == 0 {
            return;
        }
        let shard = self.shards.entry(status.shard()).or_default();
        let place = (status.recovery, status.digest_index);
        let is_new = !shard.contains_key(&place);
        // All have been heard about the one before.
        let before = shard.range(..place).next_back().filter(|_| is_new);
        if let Some((_, audit)) = before
            && audit.digests.len() > 2
            && let Entry::Occupied(former) = self.suspicions.entry(status.shard())
            && former.get().right.is_some()
            && former.get().copies.is_empty()
        {
            // The third is back with a state of its own: a majority will tell.
            former.remove();
        }
        if let Some(new) = before.and_then(|(_, audit)| audit.suspect())
            && self.suspicions.get(&status.shard()).is_none_or(|it| it.wrong != new.wrong)
            && new.holds(shard)
        {
            self.suspicions.insert(status.shard(), new);
        }
        let suspicion = || self.suspicions.get(&status.shard()).cloned();
        let audit = shard
            .entry(place)
            .or_insert_with(|| Audit { suspicion: suspicion(), ..Audit::default() });
        if let Entry::Vacant(vote) = audit.digests.entry(status.raft_id()) {
            vote.insert(status.digest.clone());
            let leads = status.role() == v1::RaftRole::Leader;
            audit.primary = audit.primary.or_else(|| leads.then(|| status.raft_id()));
        }
        if is_new {
            forget_old(shard);
        }
    }

    /// A copy replays the log from its checkpoint on, so it may vote in audits from before anything was suspected.
    fn note_copy(&mut self, shard: ShardId, copy: RaftId, source: RaftId) {
        let Some(audits) = self.shards.get_mut(&shard) else { return };
        if let Entry::Occupied(mut known) = self.suspicions.entry(shard)
            && known.get().wrong != source
            && !known.get().copies.contains(&source)
        {
            // Whatever it had is gone.
            known.get_mut().copies.retain(|id| *id != copy);
            if known.get().wrong == copy {
                known.remove();
            }
        }
        let known = self.suspicions.get(&shard).cloned();
        // Its primary may have failed before the next audit.
        let fresh = audits.values().rev().filter_map(Audit::suspect).filter(|it| it.holds(audits));
        let Some(mut suspicion) = known.into_iter().chain(fresh).find(|it| it.wrong == source)
        else {
            return;
        };
        if suspicion.copies.contains(&copy) {
            return;
        }
        if suspicion.copies.len() == OUTVOTED_MAX {
            suspicion.copies.remove(0);
        }
        suspicion.copies.push(copy);
        for audit in audits.values_mut().filter(|it| !it.digests.contains_key(&copy)) {
            audit.suspicion = Some(suspicion.clone());
        }
        self.suspicions.insert(shard, suspicion);
    }

    /// Judges by the last audit that all of these replicas took part in, or by an earlier one in which some were outvoted.
    pub fn difference(
        &self,
        shard: ShardId,
        replicas: &[RaftId],
        primary: RaftId,
    ) -> Option<Difference> {
        let is_whole = |digests: &Digests| {
            replicas.len() > 1 && replicas.iter().all(|id| digests.contains_key(id))
        };
        let mut audits = self
            .shards
            .get(&shard)?
            .iter()
            .rev()
            .skip_while(|(_, it)| !is_whole(&it.digests))
            .peekable();
        let &(&(recovery, index), last) = audits.peek()?;
        // Who has gone since has voted all the same.
        let by_majority =
            audits.take_while(|(place, _)| place.0 == recovery).find_map(|(place, audit)| {
                let odd: Vec<RaftId> =
                    audit.outvoted().filter(|id| replicas.contains(id)).collect();
                (!odd.is_empty()).then_some(Difference { index: place.1, odd, by_majority: true })
            });
        by_majority.or_else(|| Difference::among(index, &last.digests, replicas, primary))
    }

    /// Whether it was in any audit since its shard's last recovery. Some may still be heard about the last one.
    pub fn was_outvoted(&self, shard: ShardId, replica: RaftId) -> bool {
        let Some(audits) = self.shards.get(&shard) else { return false };
        let recovery = audits.last_key_value().map_or(0, |(place, _)| place.0);
        audits.range((recovery, 0)..).any(|(_, audit)| audit.outvoted().any(|id| id == replica))
    }
}

/// The next audits are of other parts of the state: the last one in which a replica was outvoted stays.
fn forget_old(audits: &mut BTreeMap<Place, Audit>) {
    let recovery = audits.last_key_value().map_or(0, |(place, _)| place.0);
    let (mut remembered, mut needless) = (BTreeSet::new(), Vec::new());
    for (place, audit) in audits.iter().rev().skip(INDEXES_MAX) {
        let before = remembered.len();
        if place.0 == recovery && before < OUTVOTED_MAX {
            remembered.extend(audit.outvoted());
        }
        needless.extend((remembered.len() == before).then_some(*place));
    }
    audits.retain(|place, _| !needless.contains(place));
}

/// What most of these say.
fn majority<'a>(digests: impl Iterator<Item = &'a Bytes> + Clone) -> Option<&'a Bytes> {
    let all = digests.clone().count();
    digests.clone().find(|one| 2 * digests.clone().filter(|other| other == one).count() > all)
}

impl Suspicion {
    /// Not on the word of a primary that was outvoted itself.
    fn holds(&self, audits: &BTreeMap<Place, Audit>) -> bool {
        self.right
            .is_none_or(|right| !audits.values().flat_map(Audit::outvoted).any(|id| id == right))
    }
}

impl Audit {
    fn outvoted(&self) -> impl Iterator<Item = RaftId> {
        let right = self.against_copy().or_else(|| majority(self.digests.values()));
        let odd =
            self.digests.iter().filter(move |(_, it)| right.is_some_and(|right| right != *it));
        odd.map(|(id, _)| *id)
    }

    /// The one replica that differs, by those who were heard.
    fn suspect(&self) -> Option<Suspicion> {
        let (odd, right): (Vec<RaftId>, _) = match self.primary {
            Some(primary) if self.digests.len() == 2 => {
                let odd = self.digests.iter().filter(|(_, it)| **it != self.digests[&primary]);
                (odd.map(|(id, _)| *id).collect(), Some(primary))
            }
            _ => (self.outvoted().collect(), None),
        };
        let [wrong] = odd[..] else { return None };
        Some(Suspicion { wrong, right, copies: Vec::new() })
    }

    /// Of three: what the third says, if a wrong replica and its copy agree.
    fn against_copy(&self) -> Option<&Bytes> {
        let suspicion = self.suspicion.as_ref().filter(|_| self.digests.len() == 3)?;
        let wrong = self.digests.get(&suspicion.wrong)?;
        let agrees = suspicion.copies.iter().any(|copy| self.digests.get(copy) == Some(wrong));
        let (third, digest) = self.digests.iter().find(|(_, digest)| *digest != wrong)?;
        (agrees && suspicion.right.is_none_or(|right| right == *third)).then_some(digest)
    }
}

impl Difference {
    /// As if only these had taken part.
    fn among(index: u64, digests: &Digests, replicas: &[RaftId], primary: RaftId) -> Option<Self> {
        let majority = majority(replicas.iter().map(|id| &digests[id]));
        let right = majority.unwrap_or_else(|| &digests[&primary]);
        let odd: Vec<RaftId> = replicas.iter().copied().filter(|id| digests[id] != right).collect();
        (!odd.is_empty()).then_some(Self { index, odd, by_majority: majority.is_some() })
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
    fn who_was_outvoted_stays_so_when_others_are_gone() {
        let mut all: Vec<(u64, u64, &[u8])> = vec![(7, 11, b"x"), (7, 12, b"y"), (7, 13, b"y")];
        let among = |all: &[_], ids: &[u64]| {
            let ids: Vec<RaftId> = ids.iter().copied().map(RaftId).collect();
            heard(all).difference(ShardId(1), &ids, RaftId(11))
        };
        assert_eq!(among(&all, &[11, 12]), odd(7, &[11], true), "though it leads");
        // Another one differs later, and is replaced first.
        all.extend([(8, 11, &b"y"[..]), (8, 12, b"y"), (8, 13, b"x")]);
        all.extend((9..50).flat_map(|index| [11, 12, 14].map(|id| (index, id, &b"z"[..]))));
        assert_eq!(among(&all, &[11, 12, 14]), odd(7, &[11], true));
        let audits = heard(&all);
        assert_eq!([11, 12].map(|id| audits.was_outvoted(ShardId(1), RaftId(id))), [true, false]);
    }

    /// 13 leads, and 11 differs from it in the audit at 7. Then 12 says whose copy it is, and the others come to these audits.
    fn verdict(voters: &[u64], copy_of: u64, later: &[u64]) -> Option<Difference> {
        let mut audits = Audits::default();
        let status = |raft_id, digest_index, digest: &'static str| v1::ReplicaStatus {
            shard: 1,
            raft_id,
            digest_index,
            digest: digest.into(),
            ..Default::default()
        };
        for &id in voters {
            let role = if id == 13 { v1::RaftRole::Leader } else { v1::RaftRole::Follower };
            let digest = if id == 11 { "x" } else { "y" };
            audits.hear(&v1::ReplicaStatus { role: role.into(), ..status(id, 7, digest) });
        }
        later.iter().for_each(|&index| audits.hear(&status(11, index, "x")));
        for &index in [7].iter().chain(later) {
            audits.hear(&v1::ReplicaStatus { copy_of, ..status(12, index, "x") });
        }
        later.iter().for_each(|&index| audits.hear(&status(13, index, "y")));
        audits.difference(ShardId(1), &[11, 12, 13].map(RaftId), RaftId(12))
    }

    #[test]
    fn a_wrong_replica_and_its_copy_do_not_outvote_the_right_one() {
        for voters in [&[11, 12, 13][..], &[11, 13]] {
            assert_eq!(verdict(voters, 11, &[8, 9]), odd(9, &[11, 12], true));
            for copy_of in [0, 13] {
                assert_eq!(verdict(voters, copy_of, &[8, 9]), odd(9, &[13], true), "no copy of it");
            }
        }
        assert_eq!(verdict(&[11, 13], 11, &[]), odd(7, &[11, 12], true), "it replays that audit");
    }

    #[test]
    fn a_primary_that_was_outvoted_casts_no_suspicion() {
        let mut audits = Audits::default();
        let votes = [(7, 11, "x"), (7, 12, "y"), (7, 13, "y"), (8, 11, "x"), (8, 12, "y")];
        let later = [(9, 12, "y"), (9, 13, "y"), (9, 11, "x")];
        for (digest_index, raft_id, digest) in votes.into_iter().chain(later) {
            let leads = raft_id == if digest_index < 9 { 11 } else { 12 };
            let role = if leads { v1::RaftRole::Leader } else { v1::RaftRole::Follower }.into();
            let copy_of = if (digest_index, raft_id) == (9, 13) { 12 } else { 0 };
            let status =
                v1::ReplicaStatus { shard: 1, raft_id, role, copy_of, ..Default::default() };
            audits.hear(&v1::ReplicaStatus { digest_index, digest: digest.into(), ..status });
        }
        let replicas = [11, 12, 13].map(RaftId);
        assert_eq!(audits.difference(ShardId(1), &replicas, RaftId(12)), odd(9, &[11], true));
    }

    #[test]
    fn few_audits_are_remembered_however_many_differ() {
        let all = (1..500).flat_map(|at| [(at, 1, &b"y"[..]), (at, 2, b"y"), (at, at + 2, b"x")]);
        let audits = heard(&all.collect::<Vec<_>>());
        assert_eq!(audits.shards[&ShardId(1)].len(), INDEXES_MAX + OUTVOTED_MAX);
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
