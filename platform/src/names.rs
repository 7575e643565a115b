//! Tables of names that clients choose, as proxies and nodes keep them for client tracking.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A map that gives up what has not been used for long. It keeps two generations instead of an age for each name.
#[derive(Debug)]
pub struct Aging<K, V> {
    old: BTreeMap<K, V>,
    young: BTreeMap<K, V>,
}

impl<K, V> Default for Aging<K, V> {
    fn default() -> Self {
        Self { old: BTreeMap::new(), young: BTreeMap::new() }
    }
}

impl<K: Ord + Borrow<[u8]>, V: Default> Aging<K, V> {
    /// How many names it has.
    pub fn len(&self) -> usize {
        self.old.len() + self.young.len()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a name, a new one if there is none. The name is young from now on.
    pub fn touch(&mut self, name: K) -> &mut V {
        let known = self.old.remove(name.borrow());
        self.young.entry(name).or_insert_with(|| known.unwrap_or_default())
    }

    /// Takes a name out.
    pub fn remove(&mut self, name: &[u8]) -> Option<V> {
        self.young.remove(name).or_else(|| self.old.remove(name))
    }

    /// Takes out one of the older generation. When that is used up, all that are left are the older one.
    pub fn pop_old(&mut self) -> Option<(K, V)> {
        if self.old.is_empty() {
            std::mem::swap(&mut self.old, &mut self.young);
        }
        self.old.pop_first()
    }

    /// As [`BTreeMap::retain`].
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.old.retain(&mut keep);
        self.young.retain(keep);
    }
}

/// So many steps of [`prefixes_of`] take about a second. Whoever has spent them at a stretch has all keys invalidated instead.
pub const PREFIX_STEPS_MAX: usize = 400_000_000;
const LOOK_UP_STEPS: usize = 64;

/// The entries whose names `text` begins with, the longest first, without a look at all the others. Names that nearly
/// match make that slow: it adds to `steps`.
pub fn prefixes_of<'a, K: Ord + Borrow<[u8]>, V>(
    names: &'a BTreeMap<K, V>,
    text: &[u8],
    steps: &mut usize,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let mut longest = Some(text.len());
    std::iter::from_fn(move || {
        loop {
            let up_to = (Bound::Unbounded, Bound::Included(&text[..longest?]));
            let (name, value) = names.range::<[u8], _>(up_to).next_back()?;
            let bytes: &[u8] = name.borrow();
            let common = bytes.iter().zip(text).take_while(|(a, b)| a == b).count();
            *steps += LOOK_UP_STEPS + common;
            if common == bytes.len() {
                longest = common.checked_sub(1);
                return Some((name, value));
            }
            longest = Some(common);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_uses_makes_room_wherever_it_sorts() {
        let mut names = Aging::<Vec<u8>, u8>::default();
        for name in (200..210).chain(0..11) {
            *names.touch(vec![name]) += 1;
            if names.len() > 10 {
                names.pop_old();
            }
        }
        assert_eq!(*names.touch(vec![10]), 1);
        assert!((1..11).all(|name| names.remove(&[name]).is_some()) && names.is_empty());
    }

    #[test]
    fn prefixes_are_those_that_a_look_at_all_finds() {
        let word = |number: u32| format!("{number:b}").as_bytes()[1..].to_vec();
        for step in 1..8 {
            let names: BTreeMap<_, _> = (1..64).step_by(step).map(|n| (word(n), ())).collect();
            for text in (1..128).map(word) {
                let all = names.iter().rev().filter(|(name, ())| text.starts_with(name));
                assert!(prefixes_of(&names, &text, &mut 0).eq(all));
            }
        }
    }
}
