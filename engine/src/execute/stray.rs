//! On a cluster of several shards a script runs where the keys that it names are, and *strays* if it touches others. It is
//! then undone, and its proxy runs it again as a transaction over shards.

use crate::Engine;
use crate::effects::{self, Step};
use crate::session::reply::Reply;
use crate::store::{Undo, hash};
use foldhash::fast::FixedState;
use holdfast_proto::transaction::STRAYED;
use std::collections::HashMap;
use std::ops::RangeInclusive;

/// Of the copies that make an undo possible: for a script that has often kept to its keys, and for any other.
pub(super) const QUICK_BYTES: usize = 16 << 10;
const CAREFUL_BYTES: RangeInclusive<usize> = 64 << 20..=1 << 30;

/// After so many runs a script is taken to keep to its keys.
const CAREFUL_RUNS: u8 = 16;
/// Further ones are too: an application that makes a new script for each call must not pay for a copy each time.
const SCRIPTS_MAX: usize = 4096;

/// What a primary has seen of scripts. Not replicated.
#[derive(Default)]
pub(crate) struct Strays {
    /// By a hash of the script's name or text: how often it has run; `None` once it has strayed.
    runs: HashMap<u64, Option<u8>, FixedState>,
    /// The script of the present request.
    present: u64,
}

impl Engine {
    /// As far as the shard has room.
    pub(super) fn careful_bytes(&self) -> usize {
        self.space.growth.tolerance().clamp(*CAREFUL_BYTES.start(), *CAREFUL_BYTES.end())
    }

    /// Before a request whose first script has this name or text.
    pub(super) fn expect_stray(&mut self, script: &[u8]) {
        let Strays { runs, present } = &mut self.strays;
        *present = hash::hash(self.cfg.hash_seed, script);
        if runs.len() < SCRIPTS_MAX {
            runs.entry(*present).or_insert(Some(0));
        }
        let is_careful = runs.get_mut(present).is_some_and(|runs| {
            *runs = runs.map(|runs| runs.saturating_add(1));
            runs.is_none_or(|runs| runs <= CAREFUL_RUNS)
        });
        self.space.undo =
            Some(Undo::within(if is_careful { self.careful_bytes() } else { QUICK_BYTES }));
    }

    /// After that request, whose reply stands from `start` on.
    pub(super) fn undo_if_strayed(&mut self, out: &mut Vec<u8>, start: usize) {
        if self.space.undo.take_if(|undo| !undo.has_strayed).is_some() {
            return;
        }
        self.strays.runs.entry(self.strays.present).and_modify(|runs| *runs = None);
        out.truncate(start);
        Reply::new(out, false).error(STRAYED);
        if !self.take_back() {
            self.space.recorder.aborted = Some(out[start..].to_vec());
        }
    }

    /// Undoes the present request, but for the scripts that it has cached. False: it has to be aborted.
    pub(super) fn take_back(&mut self) -> bool {
        let (undo, mut kept) = (self.space.undo.take(), Vec::new());
        for step in effects::steps(&self.space.recorder.steps) {
            match step {
                Step::CacheScript { .. } | Step::ShrinkScripts => step.write(&mut kept),
                Step::Call { .. } | Step::Delete { .. } | Step::Replace { .. }
                    if undo.is_some() => {}
                _ => return false,
            }
        }
        let has_written = kept.len() < self.space.recorder.steps.len();
        if undo.is_some_and(|undo| !self.space.take_back(*undo)) && has_written {
            return false;
        }
        (self.space.recorder.steps, self.space.recorder.aborted) = (kept, None);
        self.space.effects.clear();
        self.space.effects.nested_calls.clear();
        self.holding.skipped = 0;
        true
    }
}
