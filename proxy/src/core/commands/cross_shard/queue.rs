//! A worker's transactions that share a key take turns, instead of meeting each other's locks.

use foldhash::fast::FixedState;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

#[derive(Default)]
pub(super) struct Queue {
    /// By the hash of a key: the last transaction that wants it.
    last: HashMap<u64, u64, FixedState>,
    places: BTreeMap<u64, Place>,
}

#[derive(Default)]
struct Place {
    keys: Vec<u64>,
    /// For how many of them another transaction is ahead.
    behind: usize,
    /// Once for each key for which it is next.
    followers: Vec<u64>,
}

impl Queue {
    /// Whether it is the transaction's turn at once.
    pub(super) fn join(&mut self, number: u64, keys: Vec<u64>) -> bool {
        let mut behind = 0;
        for key in &keys {
            let ahead = self.last.insert(*key, number).and_then(|it| self.places.get_mut(&it));
            if let Some(ahead) = ahead {
                ahead.followers.push(number);
                behind += 1;
            }
        }
        self.places.insert(number, Place { keys, behind, followers: Vec::new() });
        behind == 0
    }

    /// Returns those whose turn it is now.
    pub(super) fn leave(&mut self, number: u64) -> Vec<u64> {
        let Place { keys, mut followers, .. } = self.places.remove(&number).unwrap_or_default();
        for key in keys {
            if let Entry::Occupied(last) = self.last.entry(key)
                && *last.get() == number
            {
                last.remove();
            }
        }
        followers.retain(|follower| {
            self.places.get_mut(follower).is_some_and(|place| {
                place.behind -= 1;
                place.behind == 0
            })
        });
        followers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_goes_when_all_that_share_its_keys_have_left() {
        let mut queue = Queue::default();
        assert!(queue.join(1, vec![10, 10, 11]) && queue.join(2, vec![12]));
        assert!(!queue.join(3, vec![10, 11, 12]) && !queue.join(4, vec![12]));
        assert!(queue.leave(1).is_empty());
        assert_eq!((queue.leave(2), queue.leave(3), queue.leave(4)), (vec![3], vec![4], vec![]));
        assert!(queue.last.is_empty() && queue.places.is_empty());
    }
}
