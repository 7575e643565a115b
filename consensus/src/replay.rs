//! After a restart: what was committed before is handed over in parts, each when an earlier one is applied.
//!
//! A log can be as large as the data, and all of it at once would take as much memory again. Raft hands out
//! what is committed together with everything else that it has to say, so the replica takes part in nothing
//! until it has handed over the last part. That is no loss: it could not lead before it has applied them, and
//! the logs of restarts that matter for speed are shorter than two parts.

use crate::replica::Replica;

/// How far the replay is.
#[derive(Debug)]
pub(crate) struct Replay {
    /// What was known to be committed when the replica started.
    end: u64,
    /// The end of the part before the last.
    before_last: u64,
    /// See [`Replica::hold_replay`].
    is_held: bool,
}

impl Replay {
    pub(crate) fn new(first: u64, end: u64) -> Option<Self> {
        (first < end).then_some(Self { end, before_last: first, is_held: false })
    }
}

impl Replica {
    /// It still hands over what was committed before it started. More follows when what was handed over
    /// is applied.
    pub fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// No further part is read while `is_held`: each is one entry at least, and all groups of a process replay at once.
    pub fn hold_replay(&mut self, is_held: bool) {
        self.replay.iter_mut().for_each(|replay| replay.is_held = is_held);
    }

    /// What was handed over cannot be applied, and how the group goes on is decided by its members together: the
    /// rest is handed over at once, and the status names the members as of now.
    pub fn stand_still(&mut self) {
        self.replay = None;
        self.stood_still_at = self.handed_over;
    }

    /// The entry whose members the status names.
    pub(crate) fn members_index(&self) -> u64 {
        self.applied.max(self.stood_still_at)
    }

    /// Whether raft may be asked for more.
    pub(crate) fn may_go_on(&mut self) -> bool {
        let Some(replay) = &mut self.replay else { return true };
        let taken = self.backlog.back().map_or(self.handed_over, |entry| entry.index);
        if taken >= replay.end {
            self.replay = None;
            return true;
        }
        let applied = self.applied >= replay.before_last && !replay.is_held;
        if applied {
            replay.before_last = taken;
        }
        applied
    }
}
