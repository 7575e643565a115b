//! Random members of small collections, by the same rule as [`Table::pick`] has for big ones:
//! which member is chosen depends on the members only, not on how they are stored.
//!
//! The rule, in the order of (bit-reversed hash, member): of up to [`RANKED_MAX`] members any one, each
//! as likely as the others; of more, one of the first [`PICK_AMONG`] that follow a random point,
//! wrapping around.

use crate::commands::random::Rng;
use crate::store::hash;
#[cfg(doc)]
use crate::store::table::Table;
use crate::store::table::{CROSSED_MAX, PICK_AMONG, RANKED_MAX, random_point};

/// Members in the order of the rule.
pub(crate) struct Candidates(Vec<(u64, Vec<u8>)>);

impl Candidates {
    pub(crate) fn new(members: impl Iterator<Item = Vec<u8>>) -> Self {
        let seed = hash::current_seed();
        let mut sorted: Vec<_> =
            members.map(|member| (hash::hash(seed, &member).reverse_bits(), member)).collect();
        sorted.sort_unstable();
        Self(sorted)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Chooses one member; there is at least one.
    pub(crate) fn choose(&self, rng: &mut Rng) -> &[u8] {
        &self.0[self.index(rng)].1
    }

    /// `count` different members, at most as many as there are, in random order.
    pub(crate) fn sample(mut self, count: usize, rng: &mut Rng) -> Vec<Vec<u8>> {
        for at in 0..count {
            let chosen = at + rng.below(self.0.len() - at);
            self.0.swap(at, chosen);
        }
        self.0.truncate(count);
        self.0.into_iter().map(|(_, member)| member).collect()
    }

    /// Chooses one member and takes it out; there is at least one.
    pub(crate) fn take(&mut self, rng: &mut Rng) -> Vec<u8> {
        self.0.remove(self.index(rng)).1
    }

    fn index(&self, rng: &mut Rng) -> usize {
        if self.len() <= RANKED_MAX {
            return rng.below(self.len());
        }
        let first_from = |point| self.0.partition_point(|(order, _)| *order < point);
        let point = random_point(rng, self.len(), |start, bits| {
            self.0
                .get(first_from(start))
                .is_some_and(|(order, _)| order - start <= u64::MAX >> bits)
        });
        let chosen = rng.below(self.len().min(PICK_AMONG));
        (first_from(point) + chosen) % self.len()
    }
}

/// One member of a small collection; there is at least one. As [`Candidates::choose`], without the
/// sorting.
pub(crate) fn one(members: impl Iterator<Item = Vec<u8>>, len: usize, rng: &mut Rng) -> Vec<u8> {
    let seed = hash::current_seed();
    if len <= RANKED_MAX {
        let order = |member: Vec<u8>| (hash::hash(seed, &member).reverse_bits(), member);
        let mut all: Vec<(u64, Vec<u8>)> = members.map(order).collect();
        let (_, (_, member), _) = all.select_nth_unstable(rng.below(len));
        return std::mem::take(member);
    }
    if len > CROSSED_MAX {
        return Candidates::new(members).take(rng);
    }
    let point = rng.next();
    let chosen = rng.below(len.min(PICK_AMONG));
    // The nearest members after the point, in order.
    let mut nearest: Vec<(u64, Vec<u8>)> = Vec::with_capacity(chosen + 2);
    for member in members {
        let distance = hash::hash(seed, &member).reverse_bits().wrapping_sub(point);
        if nearest.len() > chosen && nearest[chosen].0 < distance {
            continue;
        }
        let candidate = (distance, member);
        let at = nearest.partition_point(|other| *other < candidate);
        nearest.insert(at, candidate);
        nearest.truncate(chosen + 1);
    }
    nearest.swap_remove(chosen).1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::table::{Keyed, Table};
    use crate::types::record::Member;

    #[test]
    fn picks_are_those_of_a_table() {
        hash::enter(77);
        for len in [1usize, 2, 7, 8, 9, 100, 500, 1100] {
            let members: Vec<Vec<u8>> =
                (0..len).map(|member| member.to_string().into_bytes()).collect();
            let mut table = Table::new();
            for member in &members {
                table.insert(Member::new(member));
            }
            let mut candidates = Candidates::new(members.iter().cloned());
            for round in 0..200 {
                let mut rngs = [(); 3].map(|()| Rng::new(9, round, len as u32));
                let expected = table.pick(&mut rngs[0]).expect("not empty").key().to_vec();
                assert_eq!(candidates.choose(&mut rngs[1]), expected);
                assert_eq!(one(members.iter().cloned(), len, &mut rngs[2]), expected);
            }
            let mut rngs = [(); 2].map(|()| Rng::new(9, 0, 1));
            while !table.is_empty() {
                let expected = table.pick(&mut rngs[0]).expect("not empty").key().to_vec();
                assert_eq!(candidates.take(&mut rngs[1]), expected);
                table.remove(&expected);
            }
        }
    }
}
