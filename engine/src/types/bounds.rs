//! Where in a big hash the fields are that fall due next, without an order of all of them.
//!
//! The fields are divided into parts by their hashes, some dozens in each. Of every part a time is known
//! before which none of its fields is due; over the parts stands a tree of the earliest such times. So the next
//! due field is found in a few steps and a look at one part, and a field with a deadline costs a fraction of a
//! byte here. A bound may be too early (the field is gone, or lives longer now) until somebody looks.
//!
//! Bounds are each replica's own: they decide where it looks, never what it finds.

use crate::memory::allocated;

/// The deadline of what has none.
pub(crate) const NEVER: u64 = u64::MAX;

/// Fields that a part has on average, at most; half as many at least, if the hash only grows.
const PART_LEN: usize = 64;

/// See the module's description.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    /// Node 1 is the root, the children of `n` are `2n` and `2n + 1`, the second half are the parts. Each is the
    /// earliest of its children. Node 0 is unused.
    nodes: Vec<u64>,
}

impl Bounds {
    pub(crate) fn new() -> Self {
        Self { nodes: vec![NEVER; 2] }
    }

    /// No field is due before.
    pub(crate) fn earliest(&self) -> u64 {
        self.nodes[1]
    }

    /// Bits of a field's hash that name its part: the lowest.
    pub(crate) fn bits(&self) -> u8 {
        self.parts().trailing_zeros() as u8
    }

    pub(crate) fn memory(&self) -> usize {
        allocated(self.nodes.capacity() * size_of::<u64>())
    }

    /// A field with this hash has a deadline.
    pub(crate) fn note(&mut self, hash: u64, deadline_ms: u64) {
        let mut node = self.parts() + (hash as usize & (self.parts() - 1));
        while node > 0 && self.nodes[node] > deadline_ms {
            self.nodes[node] = deadline_ms;
            node /= 2;
        }
    }

    /// The earliest deadline of a part, now that somebody has looked.
    pub(crate) fn set(&mut self, part: usize, earliest_ms: u64) {
        let mut node = self.parts() + part;
        self.nodes[node] = earliest_ms;
        while node > 1 {
            node /= 2;
            self.nodes[node] = self.nodes[2 * node].min(self.nodes[2 * node + 1]);
        }
    }

    /// The parts in which a field may be due.
    pub(crate) fn due_parts(&self, now_ms: u64) -> impl Iterator<Item = usize> {
        let mut open = vec![1];
        std::iter::from_fn(move || {
            while let Some(node) = open.pop() {
                if self.nodes[node] > now_ms {
                    continue;
                }
                if node >= self.parts() {
                    return Some(node - self.parts());
                }
                open.extend([2 * node + 1, 2 * node]);
            }
            None
        })
    }

    /// Makes as many parts as a hash of so many fields needs.
    pub(crate) fn fit(&mut self, fields: usize) {
        let wanted = fields.div_ceil(PART_LEN).next_power_of_two();
        let old = self.parts();
        // Shrinks late, so that a hash whose length goes up and down does not pay each time.
        if wanted == old || (wanted < old && wanted * 4 > old) {
            return;
        }
        let mut nodes = vec![NEVER; 2 * wanted];
        // A part's number is the end of the hash: parts that become one have equal ends, and those that one
        // becomes keep its bound until somebody looks.
        for part in 0..old.max(wanted) {
            let node = &mut nodes[wanted + part % wanted];
            *node = (*node).min(self.nodes[old + part % old]);
        }
        for node in (1..wanted).rev() {
            nodes[node] = nodes[2 * node].min(nodes[2 * node + 1]);
        }
        self.nodes = nodes;
    }

    /// A power of two.
    fn parts(&self) -> usize {
        self.nodes.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn nothing_is_due_outside_of_due_parts(ops in prop::collection::vec(
            (0u8..10, any::<u64>(), 0u64..100, 0usize..5000), 0..200,
        )) {
            let mut bounds = Bounds::new();
            let mut deadlines: Vec<(u64, u64)> = Vec::new();
            for (op, hash, at, len) in ops {
                match op {
                    0 => bounds.fit(len),
                    1 => {
                        let part = hash as usize & (bounds.parts() - 1);
                        let mask = bounds.parts() as u64 - 1;
                        let inside = deadlines.iter().filter(|(hash, _)| hash & mask == part as u64);
                        bounds.set(part, inside.map(|(_, at)| *at).min().unwrap_or(NEVER));
                    }
                    _ => {
                        bounds.note(hash, at);
                        deadlines.push((hash, at));
                    }
                }
                let parts: Vec<_> = bounds.due_parts(at).collect();
                for (hash, _) in deadlines.iter().filter(|(_, deadline)| *deadline <= at) {
                    prop_assert!(parts.contains(&(*hash as usize & (bounds.parts() - 1))));
                }
                let earliest = deadlines.iter().map(|(_, at)| *at).min().unwrap_or(NEVER);
                prop_assert!(bounds.earliest() <= earliest);
            }
        }
    }
}
