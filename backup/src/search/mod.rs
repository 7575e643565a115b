//! Looking for commands in the archived log, such as the FLUSHALL that is to be undone. Everything here blocks.

mod record;

pub use record::Command;

use crate::archive::{Entry, Heading, ShardLog};
use crate::rebuild::{Objects, ShardArchive};
use anyhow::{Context, ensure};
use holdfast_engine::replay::records;
use std::collections::{BTreeMap, VecDeque};

/// The parts of one command that went to several shards outside of a transaction are this close.
const PARTS_WITHIN_MS: u64 = 1000;

/// What is looked for.
pub struct Wanted {
    /// Of commands, in lower case.
    pub names: Vec<String>,
    /// A glob pattern.
    pub key: Option<String>,
    pub from_ms: u64,
    pub until_ms: u64,
    pub limit: usize,
}

impl Wanted {
    /// The last ones, oldest first; a transaction over shards once, at its first part. Days of log take long to read, so
    /// it ends early once `is_awaited` says no.
    pub fn look(
        &self,
        objects: &dyn Objects,
        cluster_id: &str,
        logs: &BTreeMap<u32, ShardLog>,
        is_awaited: impl Fn() -> bool,
    ) -> anyhow::Result<Vec<Found>> {
        let mut all = Vec::new();
        for (&shard, log) in logs {
            let (archive, mut last) =
                (ShardArchive { objects, cluster_id, shard }, VecDeque::new());
            let parts = log.parts().into_iter().filter(|part| {
                part.piece.until_ms + 1 >= self.from_ms && part.piece.from_ms <= self.until_ms
            });
            // One by one: after a recovery they may not follow on each other.
            for part in parts {
                ensure!(is_awaited(), "the search was cancelled");
                let take = |heading: &Heading, entry| {
                    self.collect(shard, heading, &entry, &mut last).map(|()| true)
                };
                archive
                    .read_log(&[part], take)
                    .with_context(|| format!("the log of shard {shard}"))?;
            }
            all.extend(last);
        }
        all.sort_by_key(|found: &Found| (found.at_ms, found.shard, found.index, found.record));
        let mut found: Vec<Found> = Vec::new();
        let mut listed_at: BTreeMap<_, usize> = BTreeMap::new();
        for one in all {
            if let Some(at) = one.transaction.and_then(|name| listed_at.get(&name)) {
                found[*at].command.join(one.command);
            } else if !found.iter().rev().take(64).any(|other| one.is_part_of(other)) {
                listed_at.extend(one.transaction.map(|name| (name, found.len())));
                found.push(one);
            }
        }
        Ok(found.split_off(found.len().saturating_sub(self.limit)))
    }

    fn collect(
        &self,
        shard: u32,
        heading: &Heading,
        entry: &Entry,
        last: &mut VecDeque<Found>,
    ) -> anyhow::Result<()> {
        let (batch, records) = records(entry.index, &entry.data)?;
        let at_ms = batch.time_ms.saturating_add_signed(heading.clock_ahead_ms);
        if !(self.from_ms..=self.until_ms).contains(&at_ms) {
            return Ok(());
        }
        for record in records {
            let record = record?;
            let Some(command) = Command::of(&record).into_iter().find(|it| self.is_meant(it))
            else {
                continue;
            };
            if last.len() == self.limit {
                last.pop_front();
            }
            let transaction = record.rounds().next().map(|(id, _)| id);
            last.push_back(Found {
                shard,
                index: entry.index,
                record: record.number,
                at_ms,
                // Any worker may have finished a transaction.
                worker: transaction.map_or(record.header.worker.0, |id| id.worker),
                transaction: transaction.map(|id| id.name()),
                command,
            });
        }
        Ok(())
    }

    fn is_meant(&self, command: &Command) -> bool {
        self.names.contains(&command.name())
            && self.key.as_ref().is_none_or(|key| command.concerns(key))
    }
}

/// A command that was found.
pub struct Found {
    pub shard: u32,
    pub index: u64,
    pub record: u32,
    pub at_ms: u64,
    pub worker: u64,
    /// Names the transaction over shards that it is a part of.
    transaction: Option<(u64, u64)>,
    pub command: Command,
}

impl Found {
    /// As `restore --before` takes it.
    pub fn entry(&self) -> String {
        format!("{}:{}:{}", self.shard, self.index, self.record)
    }

    fn is_part_of(&self, other: &Self) -> bool {
        self.transaction.is_none()
            && self.worker == other.worker
            && self.shard != other.shard
            && self.command == other.command
            && self.at_ms - other.at_ms <= PARTS_WITHIN_MS
    }
}
