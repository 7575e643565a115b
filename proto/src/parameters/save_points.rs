//! The settings `rdb-save-points` and `save`.

use super::kind::{BadValue, refuse};
use std::fmt;

/// Pairs of seconds and writes, as Redis's `save` has them: `900 1 60 10000`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePoints(Vec<[u64; 2]>);

impl SavePoints {
    pub(super) fn parse(text: &str) -> Result<Self, BadValue> {
        let positive = |word: &str| word.parse().ok().filter(|number| *number > 0);
        let numbers: Option<Vec<u64>> = text.split_whitespace().map(positive).collect();
        match numbers.as_deref().map(<[u64]>::as_chunks) {
            Some((pairs, [])) => Ok(Self(pairs.to_vec())),
            _ => refuse(format!("'{text}' is not pairs of SECONDS WRITES, each at least 1")),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        let added = other.0.iter().filter(|point| !self.0.contains(point));
        Self(self.0.iter().chain(added).copied().collect())
    }

    /// Whether a checkpoint is due so many seconds and writes after the last.
    pub fn is_due(&self, seconds: u64, writes: u64) -> bool {
        self.0.iter().any(|[after, least]| seconds >= *after && writes >= *least)
    }
}

impl fmt::Display for SavePoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.0.iter().flatten().map(u64::to_string).collect();
        f.write_str(&words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_whole_pair_makes_a_checkpoint_due() {
        let points = SavePoints::parse("900 1  60 100").unwrap();
        assert!(points.is_due(900, 1) && points.is_due(60, 100) && !points.is_due(899, 99));
        for wrong in ["900", "0 1", "60 x"] {
            assert!(SavePoints::parse(wrong).is_err(), "{wrong}");
        }
    }
}
