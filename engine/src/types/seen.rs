//! Tells of most elements that are loaded into a packed value that it does not have them yet. To look for each would take
//! the square of their number.

use crate::store::hash;

const WORDS: usize = 256;

/// A Bloom filter with one keyed hash: of a thousand elements, thirty are looked for in vain.
pub(crate) struct Seen {
    seed: u64,
    bits: [u64; WORDS],
}

impl Seen {
    pub(crate) fn new() -> Self {
        Self { seed: hash::current_seed(), bits: [0; WORDS] }
    }

    /// Notes an element; `true` if it has certainly not come before.
    pub(crate) fn is_new(&mut self, element: &[u8]) -> bool {
        let hash = hash::hash(self.seed, element);
        let (word, bit) = (&mut self.bits[(hash / 64) as usize % WORDS], 1 << (hash % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_new_elements_are_known_to_be_new_and_no_other() {
        let mut seen = Seen::new();
        let mut count_new =
            || (0..1024).filter(|it| seen.is_new(it.to_string().as_bytes())).count();
        assert!(count_new() > 900);
        assert_eq!(count_new(), 0);
    }
}
