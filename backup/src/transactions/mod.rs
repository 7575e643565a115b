//! Whole transactions over shards, from logs that end in the middle of some.
//!
//! Entries' moments follow the rounds: `Lock` ≤ `Commit` ≤ `Finish` ≤ `Forget`. So where all logs end at one moment, each
//! participant of a committed transaction has either finished, or has its part locked while the home still has the decision.
//! [`Homes`] finishes those parts. [`Rounds`] finds such ends around a record, and the [`tail`] of a backup leads there from
//! checkpoints of different moments.

pub(crate) mod tail;

#[cfg(test)]
mod tests;

use holdfast_engine::replay::{Decisions, Record, Replay, Round};
use std::collections::{BTreeMap, BTreeSet};

/// The decisions of all shards at the ends of their logs, read only as far as they are needed.
pub struct Homes {
    unread: BTreeSet<u32>,
    decisions: Decisions,
}

impl Homes {
    pub fn new(shards: impl IntoIterator<Item = u32>) -> Self {
        Self { unread: shards.into_iter().collect(), decisions: Decisions::default() }
    }

    /// Ends the parts that a shard has left. `skim` brings another shard to its end, for which it needs no keys; it is called
    /// at most once for each.
    pub fn settle(
        &mut self,
        shard: u32,
        replay: &mut Replay,
        mut skim: impl FnMut(u32) -> anyhow::Result<Replay>,
    ) -> anyhow::Result<()> {
        if self.unread.remove(&shard) {
            self.decisions.learn(replay.engine());
        }
        while !self.decisions.cover(replay.engine())
            && let Some(other) = self.unread.pop_first()
        {
            self.decisions.learn(skim(other)?.engine());
        }
        replay.settle(&self.decisions);
        Ok(())
    }
}

/// An entry's index and the number of a record in it.
pub type Position = (u64, u32);

/// The rounds that shards have logged at about one moment. Within a millisecond, moments do not tell their order.
#[derive(Default)]
pub struct Rounds(BTreeMap<u32, Vec<Logged>>);

struct Logged {
    position: Position,
    at_ms: u64,
    transaction: (u64, u64),
    round: Round,
}

impl Rounds {
    /// Takes a shard's records in the order of its log.
    pub fn note(&mut self, shard: u32, index: u64, at_ms: u64, record: &Record<'_>) {
        let position = (index, record.number);
        let rounds = record.rounds();
        let logged =
            rounds.map(|(id, round)| Logged { position, at_ms, transaction: id.name(), round });
        self.0.entry(shard).or_default().extend(logged);
    }

    /// Where logs have to end earlier than `is_cut_off` says, so that no round is left without the one before it: by shard,
    /// the first record to leave out. Only what has happened after something that is cut off goes.
    pub fn earlier_ends(
        mut self,
        is_cut_off: impl Fn(u32, Position, u64) -> bool,
    ) -> BTreeMap<u32, Position> {
        let mut gone = BTreeSet::new();
        for (shard, log) in &mut self.0 {
            // A second `Finish` only fetches replies, and nothing waits for it.
            let mut finished = BTreeSet::new();
            log.retain(|it| it.round != Round::Finish || finished.insert(it.transaction));
            let end = log.iter().position(|it| is_cut_off(*shard, it.position, it.at_ms));
            gone.extend(log.drain(end.unwrap_or(log.len())..).map(Logged::name));
        }
        let mut ends = BTreeMap::new();
        while let Some((shard, end)) = self.first_orphan(&gone) {
            let log = self.0.entry(shard).or_default();
            gone.extend(log.drain(log.partition_point(|it| it.position < end)..).map(Logged::name));
            ends.insert(shard, end);
        }
        ends
    }

    fn first_orphan(&self, gone: &BTreeSet<((u64, u64), Round)>) -> Option<(u32, Position)> {
        let is_orphan = |it: &&Logged| it.cause().is_some_and(|cause| gone.contains(&cause));
        self.0.iter().find_map(|(shard, log)| Some((*shard, log.iter().find(is_orphan)?.position)))
    }
}

impl Logged {
    fn name(self) -> ((u64, u64), Round) {
        (self.transaction, self.round)
    }

    fn cause(&self) -> Option<((u64, u64), Round)> {
        let before = match self.round {
            Round::Lock => return None,
            Round::Commit => Round::Lock,
            Round::Finish => Round::Commit,
            Round::Forget => Round::Finish,
        };
        Some((self.transaction, before))
    }
}
