//! Giving the space of dead entries back.
//!
//! raft-engine copies what is alive in its old files into *rewritten* ones, and then deletes them. By itself it goes by
//! numbers of files and of entries, not by bytes, waits 90 s for a quiet group, and does not ask whether a copy fits. That
//! does while the disk has room. On one that is getting full, the entries are read to see what is alive where.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_platform::room::{self, Room};
use raft_engine::internals::LogQueue;

use super::{Engine, Entries, log_files, note_damaged_entry, noting_damage, read_error};
use crate::log::LogError;
use crate::log::files::{LAST_READ, is_bad_sector, number_of};

/// No more than so many times the slack is read to see what is alive.
const READ_FACTOR: u64 = 8;
/// [`Purge::rewritten_min`] is halved in two hours.
const FADING_PART: u64 = 1024;

/// Of each file that entries were appended to, by its number, and of all rewritten ones together.
#[derive(Default)]
struct Sizes {
    appended: BTreeMap<u64, u64>,
    rewritten: u64,
}

impl Sizes {
    fn add(&mut self, file: Option<u64>, bytes: u64) {
        *file.map_or(&mut self.rewritten, |file| self.appended.entry(file).or_default()) += bytes;
    }

    fn sum(&self) -> u64 {
        self.rewritten + self.appended.values().sum::<u64>()
    }
}

pub(super) struct Purge {
    engine: Arc<Engine>,
    dir: PathBuf,
    /// So many bytes of dead entries may stay.
    slack: u64,
    /// The least that the rewritten files have had since [`Purge::copy_rewritten`]; less with each run, since what was alive
    /// then dies unseen.
    rewritten_min: AtomicU64,
}

impl Purge {
    pub(super) fn new(engine: Arc<Engine>, dir: PathBuf, slack: u64) -> Self {
        Self { engine, dir, slack, rewritten_min: AtomicU64::new(0) }
    }

    /// For one thread at a time.
    pub(super) fn run(&self) -> Result<(), LogError> {
        let (files, room) = (self.files()?, room::around(&self.dir));
        let has_room = |bytes| room.as_ref().is_none_or(|room| room.can_spare_for_log(bytes));
        // The log goes on growing meanwhile, unless writes are refused.
        let eighths = if room.as_ref().is_some_and(|room| room.is_short()) { 7 } else { 4 };
        let left = room::on_disk_of(&self.dir).map_or(u64::MAX, |(left, _)| left);
        let fits = left.saturating_sub(room.as_deref().map_or(0, Room::claimed)) / 8 * eighths;
        let is_tight = files.sum() > fits
            || files.sum() > self.slack
                && room.as_ref().is_none_or(|room| !room.can_spare_for_log(files.sum()));
        let mut copied = 0;
        if is_tight && let Some(alive) = self.alive() {
            self.free_what_fits(&files, &alive, fits)?;
            if alive.sum() > fits {
                return Ok(());
            }
            copied = alive.sum();
        }
        // The groups that hold old files back are not reported further: checkpoints are taken on a schedule that bounds
        // every log.
        self.copying(copied, || self.engine.purge_expired_files())
            .map_err(|error| self.failure(error))?;
        // The small entries of a quiet shard would hold any amount of large dead ones back.
        let rewritten = self.files()?.rewritten;
        let least = self.rewritten_min.load(Ordering::Relaxed).min(rewritten);
        self.rewritten_min.store(least - least / FADING_PART, Ordering::Relaxed);
        if rewritten > 2 * least + self.slack && has_room(rewritten) {
            self.copy_rewritten()?;
        }
        Ok(())
    }

    /// A bad sector would fail each later purge too, though no replica may need what is in it.
    fn failure(&self, error: raft_engine::Error) -> LogError {
        if let raft_engine::Error::Io(error) = &error
            && is_bad_sector(error)
        {
            note_damaged_entry(&self.dir, &error.to_string());
        }
        read_error(&self.dir, error)
    }

    /// Frees files that are mostly dead, copying no more than `fits` at a time.
    fn free_what_fits(&self, files: &Sizes, alive: &Sizes, fits: u64) -> Result<(), LogError> {
        if alive.rewritten <= fits && self.is_worth(files.rewritten, alive.rewritten) {
            self.copying(alive.rewritten, || self.copy_rewritten())?;
        }
        // No write is held off meanwhile. There is one writer, and its write is in the newest file until raft-engine knows
        // of it, as long as nobody else begins a new one.
        let older = files.appended.range(..self.engine.file_span(LogQueue::Append).1);
        let older = older
            .map(|(number, len)| (*number, *len, alive.appended.get(number).map_or(0, |it| *it)));
        let older: Vec<_> = older.take_while(|(.., alive)| *alive <= fits).collect();
        let (mut freed, mut copied, mut count) = (0, 0, 0);
        for (place, (_, len, alive)) in older.iter().enumerate() {
            (freed, copied) = (freed + len, copied + alive);
            if self.is_worth(freed, copied) {
                count = place + 1;
            }
        }
        // File by file: each is deleted before the next one is copied.
        for (number, _, alive) in &older[..count] {
            let copy =
                || self.engine.purge_manager().must_rewrite_append_queue(Some(*number), None);
            self.copying(*alive, || noting_damage(&self.dir, copy));
        }
        Ok(())
    }

    fn copying<T>(&self, bytes: u64, copy: impl FnOnce() -> T) -> T {
        match room::around(&self.dir) {
            Some(room) => room.while_log_is_copied(bytes, copy),
            None => copy(),
        }
    }

    fn is_worth(&self, freed: u64, copied: u64) -> bool {
        2 * copied + self.slack / 4 < freed
    }

    fn copy_rewritten(&self) -> Result<(), LogError> {
        noting_damage(&self.dir, || self.engine.purge_manager().must_rewrite_rewrite_queue());
        self.rewritten_min.store(self.files()?.rewritten, Ordering::Relaxed);
        Ok(())
    }

    fn files(&self) -> std::io::Result<Sizes> {
        let mut sizes = Sizes::default();
        for path in log_files(&self.dir)? {
            sizes.add(number_of(&path), std::fs::metadata(&path)?.len());
        }
        Ok(sizes)
    }

    /// `None`: it is too much to read, or an entry cannot be read.
    fn alive(&self) -> Option<Sizes> {
        /// What is copied with an entry's data, generously.
        const ENTRY_BYTES: u64 = 32;
        let (mut sizes, mut unread) = (Sizes::default(), READ_FACTOR * self.slack);
        for group in self.engine.raft_groups() {
            let span = self.engine.first_index(group).zip(self.engine.last_index(group));
            for index in span.into_iter().flat_map(|(first, last)| first..=last) {
                // One that was dropped meanwhile is dead.
                let Some(entry) = self.engine.get_entry::<Entries>(group, index).ok()? else {
                    continue;
                };
                let bytes = entry.data.len() as u64 + ENTRY_BYTES;
                unread = unread.checked_sub(bytes)?;
                sizes.add(LAST_READ.get(), bytes);
            }
        }
        Some(sizes)
    }
}
