//! Pieces of a shard's archived log, and in which order they are read. Their names say everything that is needed
//! for that.

use super::GENESIS;
use crate::manifest::are_foreign;
use crate::{Manifest, ShardPart};
use serde::{Deserialize, Serialize};

const SUFFIX: &str = ".log.zst.enc";
/// At the end of the names of pieces with an entry that sets records of others aside.
const SETS_ASIDE: &str = "-aside";
/// The object with [`Complete`].
pub const COMPLETE: &str = "complete.json";

/// Some entries that follow on each other. Times are Unix time in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Piece {
    pub first: u64,
    pub last: u64,
    /// Term of the entry before the first.
    pub before: u64,
    /// Term of the last entry.
    pub term: u64,
    /// When the first entry was made.
    pub from_ms: u64,
    /// Whatever was acknowledged until then is in this piece or in those before.
    pub until_ms: u64,
    /// An entry in it says that a record of another one is not to be executed.
    pub sets_aside: bool,
}

impl Piece {
    /// The name of its object in the shard's folder.
    pub fn name(&self) -> String {
        let Self { first, last, before, term, from_ms, until_ms, sets_aside } = self;
        let aside = if *sets_aside { SETS_ASIDE } else { "" };
        format!("{first:016}-{last:016}-{before}-{term}-{from_ms}-{until_ms}{aside}{SUFFIX}")
    }

    /// Of two pieces with the same entry, the greater one counts.
    fn rank(&self) -> (u64, u64, u64) {
        (self.term, self.last, self.first)
    }

    /// `None`: the object is something else.
    pub fn parse(name: &str) -> Option<Self> {
        let name = name.strip_suffix(SUFFIX)?;
        let plain = name.strip_suffix(SETS_ASIDE);
        let numbers = plain.unwrap_or(name).split('-').map(str::parse);
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().ok()?;
        let [first, last, before, term, from_ms, until_ms] = numbers[..] else { return None };
        let sets_aside = plain.is_some();
        let piece = Self { first, last, before, term, from_ms, until_ms, sets_aside };
        (1..=last).contains(&first).then_some(piece)
    }
}

/// Nothing came after entry `index` until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Complete {
    pub index: u64,
    pub term: u64,
    pub until_ms: u64,
}

/// What is archived of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLog {
    pub pieces: Vec<Piece>,
    pub complete: Option<Complete>,
    /// Of its last piece, once that was read ([`crate::rebuild::ShardArchive::read_founding`]); empty: not known.
    pub founding: String,
    /// If it has earlier pieces than these: the first entry of those.
    pub cut_from: Option<u64>,
}

/// The entries of a piece that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub piece: Piece,
    pub first: u64,
    pub last: u64,
}

impl ShardLog {
    /// Keeps only so many of the last pieces.
    pub(crate) fn cut_to(&mut self, kept: usize) {
        self.pieces.sort_unstable_by_key(|piece| std::cmp::Reverse(piece.rank()));
        let cut = self.pieces.drain(kept..).map(|piece| piece.first);
        self.cut_from = cut.chain(self.cut_from).min();
    }

    /// All parts in their order. Where two logs contradict each other, because a shard lost power and went on from
    /// an earlier entry, that of the greater term counts, as in Raft.
    pub fn parts(&self) -> Vec<Part> {
        let mut pieces = self.pieces.clone();
        pieces.sort_by_key(Piece::rank);
        let mut parts: Vec<Part> = Vec::new();
        for piece in pieces {
            while parts.last().is_some_and(|part| part.first >= piece.first) {
                parts.pop();
            }
            if let Some(part) = parts.last_mut() {
                part.last = part.last.min(piece.first - 1);
            }
            parts.push(Part { piece, first: piece.first, last: piece.last });
        }
        parts
    }

    /// The archive as it was at a moment that it knew before the shard went on from an earlier entry.
    pub fn as_of(&self, at_ms: u64) -> Self {
        let superseded = self.superseded().filter(|piece| piece.until_ms >= at_ms);
        let Some(term) = superseded.map(|piece| piece.term).min() else { return self.clone() };
        let pieces = self.pieces.iter().filter(|piece| piece.term <= term).copied().collect();
        Self { pieces, complete: None, founding: self.founding.clone(), cut_from: self.cut_from }
    }

    /// The last moment with writes that were archived, and that the shard is known to have lost afterwards.
    pub fn lost_until_ms(&self) -> Option<u64> {
        let lost = self.superseded().filter(|piece| self.contradicts(piece.last, piece.term));
        lost.map(|piece| piece.until_ms).max()
    }

    /// Pieces in place of whose last entry there is one of a later term's piece, or none.
    fn superseded(&self) -> impl Iterator<Item = &Piece> {
        let parts = self.parts();
        self.pieces.iter().filter(move |piece| {
            let there = parts.get(parts.partition_point(|part| part.last < piece.last));
            there.is_none_or(|part| part.piece.term > piece.term)
        })
    }

    /// The parts that follow on entry `index` without a gap. `term`: that entry's, if it is known.
    pub fn after(&self, index: u64, term: Option<u64>) -> Vec<Part> {
        // Of an entry in the middle of a piece, the name says only between which terms it is.
        let (mut last, mut terms) = (index, term.map_or(0..=u64::MAX, |term| term..=term));
        let mut chain = Vec::new();
        for part in self.parts().into_iter().skip_while(|part| part.last <= index) {
            let begins = part.first == part.piece.first && part.first == last + 1;
            let fits = !begins || terms.contains(&part.piece.before);
            let is_lost = part.piece.term < *terms.start();
            if part.first > last + 1 || !fits || is_lost {
                break;
            }
            chain.push(Part { first: last + 1, ..part });
            last = part.last;
            let least = if last == part.piece.last { part.piece.term } else { part.piece.before };
            terms = least..=part.piece.term;
        }
        chain
    }

    /// The same after a checkpoint, or from the shard's beginning.
    pub fn after_checkpoint(&self, checkpoint: Option<&ShardPart>) -> Vec<Part> {
        if checkpoint.is_some_and(|part| are_foreign(&part.founding, &self.founding)) {
            return Vec::new();
        }
        let (index, term) = checkpoint.map_or(GENESIS, |part| (part.index, part.term));
        self.after(index, Some(term).filter(|term| *term > 0))
    }

    /// Whether the names of the pieces show that they do not lead from a checkpoint, or from the shard's beginning, to
    /// the archive's end. Pieces that were cut off are taken to have no gap between them.
    pub fn has_gap_after(&self, checkpoint: Option<&ShardPart>) -> bool {
        let (index, term) = checkpoint.map_or(GENESIS, |part| (part.index, part.term));
        let cut = self.parts().first().map(|part| part.first - 1);
        let chain = match cut
            .filter(|cut| *cut > index && self.cut_from.is_some_and(|first| first <= index + 1))
        {
            Some(cut) => self.after(cut, None),
            None => self.after_checkpoint(checkpoint),
        };
        let reached = chain.last().map_or(index, |part| part.last);
        self.end().is_some_and(|(end, of)| reached < end && of >= term)
            || self.contradicts(index, term)
    }

    /// Whether the names of the pieces show that the shard has lost entry `index` of `term`, and gone on without it.
    pub fn contradicts(&self, index: u64, term: u64) -> bool {
        let is_later = |at, of| at <= index && of > term;
        let mut pieces = self.pieces.iter();
        term > 0 && pieces.any(|p| is_later(p.last, p.term) || is_later(p.first - 1, p.before))
    }

    /// Whether a shard of this founding must not add to it. Whoever stores the first piece has the archive. One without
    /// pieces may have been pruned, so `backups`, which are needed only then, tell whose it is.
    pub fn is_foreign_to(&self, shard: u32, founding: &str, backups: &[Manifest]) -> bool {
        if !self.pieces.is_empty() {
            return are_foreign(&self.founding, founding);
        }
        let mut of_shard = backups.iter().filter(|backup| backup.part(shard).is_some()).peekable();
        of_shard.peek().is_some() && !of_shard.any(|backup| backup.may_be_of(shard, founding))
    }

    /// Index and term of the last entry; `None`: nothing is archived.
    pub fn end(&self) -> Option<(u64, u64)> {
        self.parts().last().map(|part| (part.last, part.piece.term))
    }

    /// Until when what ends with `chain`, or with entry `index` of the moment `at_ms`, is known to be everything.
    pub fn until_ms(&self, chain: &[Part], index: u64, at_ms: u64) -> u64 {
        let (last, until_ms) = match chain.last() {
            Some(part) => (part.last, part.piece.until_ms.max(at_ms)),
            None => (index, at_ms),
        };
        let complete = self.complete.filter(|complete| complete.index == last);
        complete.map_or(until_ms, |complete| complete.until_ms.max(until_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(first: u64, last: u64, before: u64, term: u64) -> Piece {
        let (from_ms, until_ms) = (first * 10, last * 10 + 5);
        Piece { first, last, before, term, from_ms, until_ms, sets_aside: false }
    }

    fn log(pieces: &[(u64, u64, u64, u64)]) -> ShardLog {
        let pieces = pieces.iter().map(|(first, last, b, t)| piece(*first, *last, *b, *t));
        ShardLog { pieces: pieces.collect(), ..ShardLog::default() }
    }

    fn after(log: &ShardLog, index: u64, term: Option<u64>) -> Vec<(u64, u64)> {
        log.after(index, term).iter().map(|part| (part.first, part.last)).collect()
    }

    #[test]
    fn a_name_says_everything() {
        let mut piece = piece(2, 17, 1, 3);
        for sets_aside in [false, true] {
            piece.sets_aside = sets_aside;
            assert_eq!(Piece::parse(&piece.name()), Some(piece));
        }
        let swapped = Piece { first: 18, ..piece };
        for other in
            ["complete.json", "1-2-3.log.zst.enc", "a-2-3-4-5-6.log.zst.enc", &swapped.name()]
        {
            assert_eq!(Piece::parse(other), None, "{other}");
        }
    }

    #[test]
    fn what_two_replicas_archived_is_read_once() {
        let log = log(&[(2, 100, 1, 1), (101, 200, 1, 2), (90, 150, 1, 2), (201, 230, 2, 2)]);
        assert_eq!(after(&log, 1, Some(1)), [(2, 89), (90, 100), (101, 200), (201, 230)]);
        assert_eq!(after(&log, 95, None), [(96, 100), (101, 200), (201, 230)]);
        assert_eq!(after(&log, 230, Some(2)), []);
        assert_eq!(log.end(), Some((230, 2)));
    }

    #[test]
    fn backups_of_another_founding_have_no_log() {
        let log = ShardLog { founding: "a".to_owned(), ..log(&[(2, 100, 1, 1)]) };
        let follows = ["a", "", "b"].map(|founding| {
            let part =
                ShardPart { index: 50, founding: founding.to_owned(), ..ShardPart::default() };
            !log.as_of(7).after_checkpoint(Some(&part)).is_empty()
        });
        assert_eq!(follows, [true, true, false]);
    }

    #[test]
    fn an_archive_is_begun_by_a_founding_with_a_backup_or_where_none_has_one() {
        let backups = [(1, "mistaken"), (1, "real"), (2, "third")].map(|(shard, founding)| {
            let part = ShardPart { shard, founding: founding.to_owned(), ..ShardPart::default() };
            Manifest { shards: vec![part], ..Manifest::default() }
        });
        let empty = ShardLog::default();
        assert!(!empty.is_foreign_to(1, "real", &backups), "though another one's is older");
        assert!(empty.is_foreign_to(1, "third", &backups));
        assert!(!empty.is_foreign_to(3, "real", &backups), "a new shard is in no backup");
        let begun = ShardLog { founding: "real".to_owned(), ..log(&[(2, 100, 1, 1)]) };
        assert!(
            begun.is_foreign_to(1, "mistaken", &backups) && !begun.is_foreign_to(1, "real", &[])
        );
    }

    #[test]
    fn a_gap_ends_the_chain() {
        let log = log(&[(2, 100, 1, 1), (150, 200, 1, 1)]);
        assert_eq!(after(&log, 1, Some(1)), [(2, 100)]);
        assert_eq!(after(&log, 120, Some(1)), []);
        assert_eq!(after(&log, 160, Some(1)), [(161, 200)]);
    }

    /// The shard lost entries 150 to 200 of term 1 with a majority's power, and went on from 149.
    #[test]
    fn what_was_lost_in_a_recovery_is_not_mixed_with_what_came_after() {
        let log = log(&[(2, 100, 1, 1), (101, 200, 1, 1), (150, 220, 1, 3), (221, 230, 3, 3)]);
        assert_eq!(after(&log, 1, None), [(2, 100), (101, 149), (150, 220), (221, 230)]);
        assert!(!log.contradicts(149, 1) && !log.contradicts(225, 3));
        assert!(log.contradicts(220, 1) && log.contradicts(900, 2));
        // A piece that follows on an entry which is not there any more.
        let torn = self::log(&[(2, 100, 1, 1), (101, 130, 2, 3)]);
        assert_eq!(after(&torn, 1, None), [(2, 100)]);
        assert_eq!(after(&torn, 100, Some(1)), []);
    }

    /// Its new entries up to 82 were compacted before they were archived.
    #[test]
    fn what_was_lost_does_not_fill_a_gap_in_what_came_after() {
        let log = log(&[(2, 138, 1, 2), (83, 90, 3, 3)]);
        assert_eq!(after(&log, 1, Some(1)), [(2, 82)]);
        assert!(log.has_gap_after(None));
    }

    #[test]
    fn what_was_lost_does_not_follow_on_a_later_checkpoint() {
        let log = log(&[(550, 700, 1, 1)]);
        let part = ShardPart { index: 600, term: 2, ..ShardPart::default() };
        assert_eq!(log.after_checkpoint(Some(&part)), []);
        assert!(!log.has_gap_after(Some(&part)), "another backup would not help");
    }

    #[test]
    fn a_moment_before_a_loss_has_what_was_lost() {
        let mut log = log(&[(2, 100, 1, 1), (101, 200, 1, 1), (2, 120, 1, 3)]);
        log.pieces[2].until_ms = 9000;
        assert_eq!(log.lost_until_ms(), Some(2005));
        assert_eq!(after(&log.as_of(2005), 1, None), [(2, 100), (101, 200)]);
        assert_eq!(after(&log.as_of(2006), 1, None), [(2, 120)]);
    }

    #[test]
    fn an_idle_shard_is_complete_until_it_was_last_looked_at() {
        let mut log = log(&[(2, 100, 1, 1)]);
        let until = |log: &ShardLog, index| log.until_ms(&log.after(index, None), index, 7);
        assert_eq!((until(&log, 1), until(&log, 100)), (1005, 7));
        log.complete = Some(Complete { index: 100, term: 1, until_ms: 9000 });
        assert_eq!((until(&log, 1), until(&log, 100)), (9000, 9000));
        log.pieces.push(piece(101, 102, 1, 1));
        assert_eq!(until(&log, 1), 1025, "the mark is from before");
    }

    #[test]
    fn a_gap_is_open_until_a_backup_lies_behind_it() {
        assert!(!log(&[]).has_gap_after(None) && !log(&[(2, 10, 1, 1)]).has_gap_after(None));
        let log = log(&[(2, 10, 1, 1), (21, 30, 1, 1)]);
        assert!(log.has_gap_after(None));
        for (index, is_open) in [(5, true), (19, true), (20, false), (25, false), (40, false)] {
            let part = ShardPart { index, term: 1, ..ShardPart::default() };
            assert_eq!(log.has_gap_after(Some(&part)), is_open, "{index}");
        }
    }
}
