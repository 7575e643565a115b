//! A leader's decisions that records of the log are not to be executed.

use super::Group;
use crate::attempt::{DECIDED_WITHIN, Why};
use crate::consensus_loop::Shell;
use crate::consensus_loop::impasse::{Heard, WayOut};
use crate::core::hosting;
use crate::mark::{self, Note, Place};
use crate::messages::HostEvent;
use holdfast_consensus::{Committed, Replica};
use holdfast_proto::frame::SetAside;
use holdfast_proto::ids::LogIndex;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Between two events about backlogs.
const BACKLOG_REPORT_PAUSE: Duration = Duration::from_secs(60);

/// Proxies have sent again by then what was under way with a deadly record.
const AFTERMATH: Duration = Duration::from_secs(5);

/// What came into the log soon after a record was set aside.
#[derive(Default)]
pub(super) struct Aftermath {
    decision: LogIndex,
    until: Duration,
    last: LogIndex,
    /// The last decision of any kind.
    any_decision: LogIndex,
}

impl Aftermath {
    fn decide(&mut self, now: Duration, place: Place, at: LogIndex) {
        self.any_decision = at;
        if place.backlog_from().is_none() {
            (self.decision, self.until) = (at, now + AFTERMATH);
        }
    }

    fn commit(&mut self, now: Duration, index: LogIndex) {
        if now < self.until {
            self.last = index;
        }
    }

    /// It begins only when the decision is applied: nobody serves before.
    pub(super) fn tick(&mut self, now: Duration, applied: LogIndex) {
        if applied < self.decision {
            self.until = now + AFTERMATH;
        }
    }
}

/// A hand-over within a record that has lasted so long is refused: the heir would begin it anew, and could not decide about it.
const LONG_ATTEMPT: Duration = Duration::from_secs(1);

/// What the consensus loop has seen of the executor's attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Seen {
    #[default]
    Nothing,
    /// It has been at this record since then.
    At(Place, Duration),
    /// It has broken one off, and the replica stays until then for the decision.
    BrokenOff(Duration),
    /// The host is to open the replica anew.
    Over,
}

impl Seen {
    pub(super) fn tick(&mut self, now: Duration, at: Option<Place>) {
        *self = match (*self, at) {
            (Self::BrokenOff(_) | Self::Over, _) => return,
            (Self::At(before, _), Some(place)) if before == place => return,
            (_, Some(place)) => Self::At(place, now),
            (_, None) => Self::Nothing,
        };
    }

    pub(super) fn is_long(self, now: Duration) -> bool {
        matches!(self, Self::At(_, since) if now >= since + LONG_ATTEMPT)
    }
}

/// What each is about, and its entry.
pub(super) fn decisions_in(entries: &[Committed]) -> impl Iterator<Item = (Place, LogIndex)> {
    entries.iter().filter_map(|entry| {
        let SetAside { index, record } = SetAside::of_entry(&entry.data)?;
        Some((Place { index, record }, entry.index))
    })
}

impl Group {
    /// The record that the executor goes first with.
    pub(super) fn attempted(&self) -> Option<Place> {
        let shared = &self.handle.shared;
        shared.mark.get().filter(|_| shared.attempt.is_running())?.busy()
    }

    /// The process or the executor is about to end for a record: spares the others, and lets it go when that is done ([`crate::attempt`]).
    pub(super) fn look_at_attempt(&mut self, now: Duration, shell: &Shell) {
        // First: then its state is that of one which is broken off.
        let is_broken_off = self.handle.shared.attempt.is_broken_off();
        if let Some(why) = self.handle.shared.attempt.given_up() {
            self.spare_others(now, shell, why);
        }
        if is_broken_off {
            self.begin_again(now, shell);
        }
    }

    fn begin_again(&mut self, now: Duration, shell: &Shell) {
        let until = match self.seen {
            Seen::Over => return,
            Seen::BrokenOff(until) => until,
            Seen::Nothing | Seen::At(..) => now + DECIDED_WITHIN,
        };
        let shared = &self.handle.shared;
        if shared.attempt.given_up().is_some() && now < until {
            self.seen = Seen::BrokenOff(until);
            return;
        }
        self.seen = Seen::Over;
        shared.attempt.close();
        if let Some(own) = shared.mark.get() {
            mark::judge(std::slice::from_ref(own));
        }
        let (shard, raft_id) = (shared.shard, shared.raft_id);
        shell.event(HostEvent::Replica(hosting::Input::BeginAgain {
            shard,
            raft_id,
            hand_over: true,
        }));
    }

    fn spare_others(&mut self, now: Duration, shell: &Shell, why: Why) {
        let executes = self.executing.has_batch();
        if executes && why == Why::Bystander {
            // Nothing of its batch is in the log.
            return self.handle.shared.attempt.close();
        }
        self.last_decision = self.last_decision.or_else(|| {
            let at = if executes { self.quarantine(now, shell) } else { self.decide_attempt(now, shell, why) }?;
            tracing::warn!(shard = %self.shard(), %at, ?why, "a record is quarantined before the others try it");
            Some(at)
        });
        let waits = match self.last_decision {
            Some(index) => self.leads && index > self.given_to_executor,
            // A new primary has still to hear the others, and a change of the members ends soon.
            None => self.serves && self.replica.progress().iter().filter(|it| it.voter).count() > 1,
        };
        if !waits {
            self.handle.shared.attempt.close();
        }
    }

    /// Returns the last entry that it has proposed.
    fn decide_attempt(&mut self, now: Duration, shell: &Shell, why: Why) -> Option<LogIndex> {
        let shared = &self.handle.shared;
        let place @ Place { index, record } = shared.mark.get()?.busy()?;
        let members = self.replica.progress();
        let others = members.iter().filter(|it| it.voter && it.raft_id != shared.raft_id);
        let may = self.serves
            && index > self.replica.own_entry()
            && self.impasse.would_spare(place, others.map(|it| it.raft_id));
        if !may {
            return None;
        }
        let level = shell.level.max(shared.level());
        let mut propose = |decision: SetAside| {
            let entry = decision.entry(level, shared.cluster_time_ms());
            self.replica.propose(now, entry).ok().map(|(_, at)| at)
        };
        match why {
            Why::Bystander => propose(SetAside::backlog(index, record)),
            // Each further one would cost a primary again.
            Why::Deadly if index <= self.aftermath.last => {
                propose(SetAside { index, record: SetAside::REST })
            }
            Why::Deadly => {
                let at = propose(SetAside { index, record })?;
                // More of its kind may be behind it, which the next primary could not decide about.
                propose(SetAside::backlog(index, record + 1)).or(Some(at))
            }
        }
    }

    /// These entries go to the executor now.
    pub(super) fn note_decisions(&mut self, now: Duration, shell: &Shell, entries: &[Committed]) {
        let shared = &self.handle.shared;
        for (place, at) in decisions_in(entries) {
            self.aftermath.decide(now, place, at);
            if let Some(mark) = shared.mark.get().filter(|_| self.last_decision.is_some()) {
                // This executor never looks at them, and the next may come to the record first.
                if mark.busy() == Some(place) {
                    // It stands still until it meets the decision. With a note it would take the operator for told.
                    mark.blame();
                } else {
                    mark.note(Note { place, decided_at: Some(at) });
                }
            } else if self.leads && place.record == SetAside::REST {
                let text = format!(
                    "a second record has ended processes: nothing that clients have in the log from entry {} \
                     on is executed, and they are told so",
                    place.index.0
                );
                shell.event(HostEvent::Report {
                    shard: shared.shard,
                    kind: "record-set-aside",
                    text,
                });
            }
        }
        self.aftermath.commit(now, self.given_to_executor);
    }

    /// Goes on where the executor does not.
    pub(super) fn look_for_a_way_out(&mut self, now: Duration, shell: &Shell) {
        let shared = &self.handle.shared;
        let Some(standstill) = shared.standstill() else {
            shared.undecided.store(0, Ordering::Relaxed);
            return self.impasse.is_over();
        };
        let lasts = self.impasse.lasts(now);
        let undecided = if lasts && !standstill.lost { standstill.place.index.0 } else { 0 };
        shared.undecided.store(undecided, Ordering::Relaxed);
        if lasts && self.impasse.is_news() {
            let (shard, index) = (shared.shard, standstill.place.index);
            let text = format!(
                "log entry {} has ended the processes that tried to apply it, and a replica that cannot be \
                 asked may have answered it: the shard waits for that one, for a restart with a build or with memory that can apply it, or \
                 for `holdfast recover {shard:#}`",
                index.0,
            );
            tracing::error!(%shard, text);
            shell.event(HostEvent::Report { shard, kind: "shard-stands-still", text });
        }
        let leader = (self.term, shared.raft_id, self.replica.own_entry());
        let mut members = self.replica.progress();
        // Who is given up only seems to answer.
        members
            .iter_mut()
            .for_each(|member| member.active &= !self.absent.contains(&member.raft_id));
        self.impasse.hear(self.term, shared.raft_id, Heard::from(&**shared));
        let terms = || self.replica.terms_since(standstill.place.index);
        let way_out = self.impasse.way_out(now, leader, standstill, &members, terms);
        let shard = shared.shard;
        match way_out {
            None => {}
            Some(WayOut::SetAside(Place { index, record })) => {
                let level = shell.level.max(shared.level());
                // Each further one would cost processes again. Nobody has begun with those either.
                let with_rest = standstill.of_clients
                    && level < holdfast_proto::level::EXECUTE_FIRST
                    && !self.impasse.is_ordered(index)
                    && shared.mark.get().is_some_and(|mark| mark.was_decided_after(index));
                let record = if with_rest { SetAside::REST } else { record };
                // Nothing goes by this entry's time.
                let entry = SetAside { index, record }.entry(level, shared.cluster_time_ms());
                let proposed = self.replica.propose_remedy(now, entry);
                if proposed.is_err() {
                    self.impasse.again();
                } else if !with_rest
                    && !self.impasse.is_ordered(index)
                    && shared.mark.get().is_some_and(|mark| !mark.has_decision_from(index))
                {
                    shared.backlog.inherit(self.term, index, index);
                }
                tracing::warn!(%shard, %index, record, ?proposed, "a record is quarantined");
            }
            Some(WayOut::HandOver(to)) => {
                let ordered = self.replica.transfer_leader(now, to);
                let index = standstill.place.index;
                tracing::warn!(%shard, %index, %to, ?ordered, "the one that could apply it is to lead");
            }
        }
    }

    /// The executor of a leader that does not serve yet has found a backlog: has the others wait where nothing can have
    /// been answered. If they are ahead, it overtakes them and asks again.
    fn inherit_backlog(&mut self) {
        let shared = &self.handle.shared;
        let knows_all_decisions = self.given_to_executor >= self.replica.own_entry();
        if self.serves
            || !knows_all_decisions
            || !shared.backlog.is_asked()
            || shared.backlog.inherited(self.term).is_some()
        {
            return;
        }
        let own = Heard::from(&**shared);
        // No more is settled than this leader has come through: the next one need not hear who is further.
        let open = own.first_unanswered();
        self.impasse.hear(self.term, shared.raft_id, own);
        let first = self.impasse.first_unanswered(|first| self.replica.terms_since(first));
        if let Some(first) = first.filter(|first| *first <= self.replica.own_entry())
            && self.aftermath.any_decision < open
        {
            tracing::info!(shard = %shared.shard, %first, "a former primary has left a backlog");
            shared.backlog.inherit(self.term, first, open);
        }
    }

    /// Proposes to put off what the executor does not want to go on with, if that is safe ([`crate::backlog`]).
    pub(super) fn look_at_backlog(&mut self, now: Duration, shell: &Shell) {
        self.inherit_backlog();
        let shared = &self.handle.shared;
        shared.backlog.answer(|first, term| {
            let level = shell.level.max(shared.level());
            let members = self.replica.progress();
            let others = members.iter().map(|member| member.raft_id);
            let is_own = self.serves && first.index > self.replica.own_entry();
            let is_inherited = shared.backlog.inherited(term).is_some_and(|from| from <= first.index);
            let may =  term == self.term
                && !self.executing.has_batch()
                && (is_own || is_inherited)
                && self.impasse.are_all_before(first, others.filter(|id| *id != shared.raft_id));
            let decision = SetAside::backlog(first.index, first.record);
            let entry = decision.entry(level, shared.cluster_time_ms());
            let propose = if is_own { Replica::propose } else { Replica::propose_remedy };
            if !may || propose(&mut self.replica, now, entry).is_err() {
                tracing::info!(shard = %shared.shard, index = %first.index, "a backlog cannot be deferred now");
                return false;
            }
            let (shard, index) = (shared.shard, first.index);
            tracing::warn!(%shard, %index, record = first.record, "a backlog is deferred");
            if self.backlog_reported.is_none_or(|at| now >= at + BACKLOG_REPORT_PAUSE) {
                self.backlog_reported = Some(now);
                let text = "writes have held the shard for seconds (SLOWLOG names them), or taken far more memory than \
                            they seemed to: those behind them are executed only if their clients still wait";
                shell.event(HostEvent::Report { shard, kind: "backlog", text: text.to_owned() });
            }
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_long_when_it_stays_at_one_record() {
        let mut seen = Seen::default();
        let looks = [
            (0, Some(1)),
            (600, Some(1)),
            (700, Some(2)),
            (1_600, Some(2)),
            (1_700, Some(2)),
            (1_800, None),
        ];
        let long = looks.map(|(ms, record)| {
            let now = Duration::from_millis(ms);
            seen.tick(now, record.map(|record| Place { index: LogIndex(7), record }));
            seen.is_long(now)
        });
        assert_eq!(long, [false, false, false, false, true, false]);
    }

    #[test]
    fn what_follows_soon_on_an_applied_decision_is_its_aftermath() {
        let mut aftermath = Aftermath::default();
        aftermath.decide(Duration::ZERO, Place { index: LogIndex(7), record: 0 }, LogIndex(9));
        for (second, applied, committed) in [(8, 6, 10), (12, 10, 11), (13, 11, 12)] {
            aftermath.tick(Duration::from_secs(second), LogIndex(applied));
            aftermath.commit(Duration::from_secs(second), LogIndex(committed));
        }
        assert_eq!(aftermath.last, LogIndex(11));
    }
}
