//! Random choices that follow from a seed alone.

use holdfast_proto::rng::Rng;

/// A generator; equal seeds give equal choices on every machine.
#[derive(Clone, Debug)]
pub struct Random {
    seed: u64,
    rng: Rng,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self { seed, rng: Rng::new(seed) }
    }

    /// A generator of its own for a part of the program, so that one part's choices do not depend on
    /// how many another part makes.
    pub fn fork(&self, part: u64) -> Self {
        Self::new(Rng::new(self.seed).draw() ^ part)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.rng.draw()
    }

    /// From 0 to `bound - 1`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    /// From `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True `times` in `of` times.
    pub fn chance(&mut self, times: u64, of: u64) -> bool {
        self.below(of) < times
    }

    /// One of them; `None` of none.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        from.get(self.below(from.len() as u64) as usize)
    }
}
