//! The home shard's rounds in a transaction over shards. One record decides it: either its `Commit`, or the question after
//! its fate, whichever comes first.

use super::Place;
use super::participant::{MALFORMED, Round, obstructed};
use super::stray::QUICK_BYTES;
use super::transaction::ExecBody;
use crate::Engine;
use crate::cross_shard::Scope;
use crate::migration::encode_key;
use crate::session::notifications::Effect;
use crate::store::Undo;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::transaction::{
    self, Answer, Changes, Commit, Committed, Decision, Id, Obstacle,
};

impl Engine {
    pub(super) fn commit(&mut self, mut place: Place, sender: WorkerId, commit: Commit) -> Round {
        let id = commit.id.unwrap_or_default();
        let exec = ExecBody::parse(&commit.commands).ok_or(MALFORMED)?;
        let table = &self.space.transactions;
        let is_taken = |key: &u32| table.holder(*key).is_some_and(|holder| holder != id.name());
        // No fence is kept for a retired worker, whose proxy goes on under another id.
        let obstacle = if table.is_fenced(id) || sender.0 != id.worker {
            Some(Obstacle::Aborted)
        } else if table.is_reserved_for_move(self.time_ms) {
            Some(Obstacle::Reserved)
        } else if table.has_locks() && self.key_numbers(place.db, &exec).iter().any(is_taken) {
            Some(Obstacle::Conflict)
        } else {
            self.check_round(place, &exec)?
        };
        if let Some(obstacle) = obstacle {
            return obstructed(obstacle);
        }
        place.is_counted = !commit.is_single;
        let mut reply = Vec::new();
        let parts = match self.run_at_home(place, &commit, &exec, &mut reply) {
            Ok(parts) => parts,
            Err(round) => return self.abandon(round),
        };
        if self.space.transactions.part(id).is_some() {
            self.update_table(Kind::Release(id));
            if parts.is_empty() {
                // Nobody will ask. This tells the record from a participant's, for those who read the log.
                self.update_table(Kind::Forget(id));
            }
        }
        if !parts.is_empty() {
            let overdue_ms = self.overdue_ms(commit.patience_ms);
            self.update_table(Kind::Decide(Decision {
                id: commit.id,
                parts: parts.clone(),
                overdue_ms,
            }));
        }
        Ok(Outcome::Committed(Committed { reply: reply.into(), parts }))
    }

    /// Returns what the participants are to do, or why the run does not count.
    fn run_at_home(
        &mut self,
        place: Place,
        commit: &Commit,
        exec: &ExecBody<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<Vec<Changes>, Round> {
        if let Some(scope) = Scope::new(commit) {
            // Only what touches keys that it does not name is likely to be undone.
            let room = if commit.owned.is_empty() { QUICK_BYTES } else { self.careful_bytes() };
            self.space.undo = Some(Undo::within(room + names_bytes(commit)));
            self.space.scope = Some(self.take_guests(scope, commit));
        }
        let is_whole = self.run_transaction(place, exec, reply);
        let mut scope = self.space.scope.take();
        if let Some(lack) = scope.as_mut().and_then(|scope| scope.take_lack()) {
            return Err(lack.map_or_else(obstructed, |needs| Ok(Outcome::Needs(needs))));
        }
        if !is_whole {
            return Err(Err(self.space.recorder.aborted.take().unwrap_or_else(|| reply.clone())));
        }
        let Some(scope) = scope else {
            let parts = commit.participants.iter();
            return Ok(parts.map(|it| Changes { slot: it.slot, changes: Vec::new() }).collect());
        };
        let ahead_ms = self.space.clock_ahead_ms;
        let parts = scope.changes(&self.space, |db, entry| encode_key(db, entry, ahead_ms));
        let parts = parts.ok_or_else(|| obstructed(Obstacle::TooLarge))?;
        self.space.undo = None;
        self.space.effects.list.retain(|effect| {
            !matches!(effect, Effect::Event { db, key, .. } if scope.is_appended(*db, key))
        });
        for (db, key) in scope.guests() {
            if self.space.entry(*db, key).is_some() {
                self.replace_key(*db, key, &[], true);
            }
        }
        Ok(parts)
    }

    fn take_guests(&mut self, mut scope: Scope, commit: &Commit) -> Box<Scope> {
        let loans = commit.participants.iter().enumerate();
        let loans = loans.filter_map(|(part, it)| Some((part, it.loan.as_ref()?)));
        let guests =
            || loans.clone().flat_map(|(part, loan)| loan.guests.iter().map(move |it| (part, it)));
        let guests =
            || guests().filter_map(|(part, it)| Some((part, it.claim.as_ref()?, &it.entry)));
        for (_, claim, entry) in guests().filter(|(.., entry)| !entry.is_empty()) {
            self.replace_key(claim.db as u16, &[], entry, true);
        }
        // Not before all are there: two keys may share a counter of changes.
        for (part, claim, _) in guests() {
            scope.add_guest(
                &self.space,
                part,
                (claim.db as u16, claim.key.clone()),
                claim.access(),
            );
        }

        Box::new(scope)
    }

    /// Leaves nothing of a run, and answers `round`.
    fn abandon(&mut self, round: Round) -> Round {
        if !self.take_back() {
            let mut answer = Vec::new();
            match round.clone() {
                Ok(outcome) => transaction::put(&Answer { outcome: Some(outcome) }, &mut answer),
                Err(error) => answer = error,
            }
            self.space.recorder.aborted = Some(answer);
        }
        round
    }

    /// The decision. Without one, none is made any more.
    pub(super) fn resolve(&mut self, id: Id) -> Outcome {
        let table = &self.space.transactions;
        if let Some(decision) = table.decision(id) {
            let parts = decision.parts.clone();
            return Outcome::Committed(Committed { parts, ..Committed::default() });
        }
        if !table.is_fenced(id) && !self.lanes.is_retired(WorkerId(id.worker)) {
            self.update_table(Kind::Fence(id));
        }
        Outcome::Obstacle(Obstacle::Aborted.into())
    }
}

/// What it takes to remember that the guests were not there before.
fn names_bytes(commit: &Commit) -> usize {
    let guests = commit.participants.iter().flat_map(|it| &it.loan).flat_map(|loan| &loan.guests);
    guests.flat_map(|guest| &guest.claim).map(|claim| claim.key.len() + 128).sum()
}
