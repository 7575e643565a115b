//! What a leader does when its executor stands still before a record that has ended processes.
//!
//! The log goes on without its executors, so the group can decide in it: an entry sets the record aside, on all replicas
//! and for ever. It may do so only if no client can have been told of the record's outcome. Answers come from
//! a leader that has applied the entry; so the others are asked, by what their answers to heartbeats say,
//! whether they ever began to. Who says in this leader's term that it has not leads no older one any more, and will
//! not answer before it has applied this leader's entries, the decision among them. Who does not say anything cannot
//! have answered a client either if it has not led since: a leader answers when an entry of its own term is committed, so
//! the log names all terms that matter, and those who are there know in which they led.
//!
//! Where another replica has applied it, the record is harmless there: then that one is to lead, also if it stands
//! still before a later entry.

use crate::mark::{Mark, Place, UNKNOWN};
use crate::shard_shared::{ShardShared, Standstill};
use holdfast_consensus::PeerProgress;
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Somebody who has begun with the record for this long lives on, or died of it and will say so.
const SURVIVED: Duration = Duration::from_secs(1);
/// After each check of the quorum a member counts as absent until it answers.
const UNSEEN: Duration = Duration::from_millis(500);
/// Who has not answered by then may not be there.
const PATIENCE: Duration = Duration::from_secs(1);

/// Everything that ends by itself has ended by then.
const LASTING: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WayOut {
    SetAside(Place),
    HandOver(RaftId),
}

/// What a replica says of itself.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    /// The last entry that it has ever begun to apply.
    pub(crate) reached: LogIndex,
    /// The record of that entry at which it is now, or [`Place::ALL`].
    pub(crate) record: u32,
    /// It has never come through that entry, so it has answered nothing of it.
    pub(crate) unfinished: bool,
    /// The last terms in which it led.
    pub(crate) led: Vec<Term>,
    /// Its executor does not go on either.
    pub(crate) stands_still: bool,
    /// The entry before which, if a decision about that would let it go on: not if it is [`Standstill::lost`].
    pub(crate) stands_before: Option<LogIndex>,
}

impl Heard {
    pub(crate) fn of(message: &v1::RaftMessage) -> Self {
        let led = message.led.iter().copied().map(Term).collect();
        let record = message.at_record.wrapping_sub(1);
        let (reached, stands_still) = (LogIndex(message.reached), message.stands_still);
        let stands_before = (message.stands_before > 0).then_some(LogIndex(message.stands_before));
        let unfinished = message.unfinished;
        Self { reached, record, unfinished, led, stands_still, stands_before }
    }

    /// The first entry that it has never come through.
    pub(crate) fn first_unanswered(&self) -> LogIndex {
        LogIndex(self.reached.0.saturating_add((!self.unfinished).into()))
    }

    /// Whether it would not stop at this entry or before it, as a leader.
    fn gets_past(&self, index: LogIndex) -> bool {
        !self.stands_still || self.stands_before > Some(index)
    }

    /// Says it to a leader.
    pub(crate) fn tell(self, message: &mut v1::RaftMessage) {
        // 0 says nothing, and no record is in the first entry.
        message.reached = self.reached.0.max(1);
        message.at_record = self.record.wrapping_add(1);
        message.led = self.led.into_iter().map(|term| term.0).collect();
        message.unfinished = self.unfinished;
        message.trails = true;
        message.stands_still = self.stands_still;
        message.stands_before = self.stands_before.map_or(0, |index| index.0);
    }
}

impl From<&ShardShared> for Heard {
    fn from(shared: &ShardShared) -> Self {
        let led = shared.mark.get().map_or_default(|mark| mark.led().collect());
        let standstill = shared.standstill();
        let stands_before = standstill.filter(|it| !it.lost).map(|it| it.place.index);
        let reached = shared.reached();
        let busy = shared.mark.get().and_then(Mark::busy).filter(|place| place.index == reached);
        let record = busy.map_or(Place::ALL, |place| place.record);
        let unfinished =
            busy.is_some() && shared.mark.get().is_some_and(|mark| mark.reached() < reached.0);
        Self { reached, record, unfinished, led, stands_still: standstill.is_some(), stands_before }
    }
}

/// Of one group, while this replica leads it.
#[derive(Debug, Default)]
pub(crate) struct Impasse {
    term: Term,
    /// What each replica has said in this term, this one included.
    heard: BTreeMap<RaftId, Heard>,
    /// When the others were first asked in this term.
    asked: Option<Duration>,
    /// Since when this replica has stood still while it led, in whatever term, and whether an operator was told.
    since: Option<(Duration, bool)>,
    proposed: Option<Place>,
    /// Those of the log from this entry on. To find them the entries are read, however long they are.
    terms: Option<(LogIndex, BTreeSet<Term>)>,
    /// An operator wants this entry's record set aside, whoever may have answered it.
    ordered: Option<LogIndex>,
    /// Somebody has begun with the record and goes on.
    beyond: Option<Beyond>,
}

#[derive(Clone, Copy, Debug)]
struct Beyond {
    raft_id: RaftId,
    since: Duration,
    /// When it was last seen to be there.
    seen: Duration,
}

impl Impasse {
    /// Another replica's answer to this leader, or its own.
    pub(crate) fn hear(&mut self, term: Term, from: RaftId, heard: Heard) {
        if term > self.term {
            *self = Self { term, since: self.since, ordered: self.ordered, ..Self::default() };
        }
        if term == self.term {
            self.heard.insert(from, heard);
        }
    }

    /// `own_entry`: the first one of this leader's term; `members`: all of the group; `terms`: those of the
    /// log from the record's entry on.
    pub(crate) fn way_out(
        &mut self,
        now: Duration,
        (term, own, own_entry): (Term, RaftId, LogIndex),
        standstill: Standstill,
        members: &[PeerProgress],
        terms: impl FnOnce() -> Option<BTreeSet<Term>>,
    ) -> Option<WayOut> {
        self.since.get_or_insert((now, false));
        if standstill.lost {
            // One that stands still can decide about its record as a leader; this one never comes to it.
            let present = members.iter().filter(|member| member.active && member.voter);
            let heard = present.filter_map(|m| Some((m.raft_id, self.heard.get(&m.raft_id)?)));
            let fit = heard.filter(|(id, heard)| *id != own && heard.gets_past(LogIndex(0)));
            let best = fit.min_by_key(|(_, heard)| heard.stands_still);
            return best.map(|(id, _)| WayOut::HandOver(id));
        }
        // An older leader's decision may still be on its way to the executor.
        if standstill.seen < own_entry || term != self.term {
            return None;
        }
        let place = standstill.place;
        let mut voters = members.iter().filter(|member| member.voter);
        let goes_on = |id: RaftId| {
            let heard =
                self.heard.get(&id).filter(|heard| heard.gets_past(place.index) && id != own);
            heard.is_some_and(|heard| heard.reached >= place.index)
        };
        if let Some(other) = voters.clone().find(|member| member.active && goes_on(member.raft_id))
        {
            let raft_id = other.raft_id;
            let before = self.beyond.filter(|beyond| beyond.raft_id == raft_id);
            let since = before.map_or(now, |beyond| beyond.since);
            self.beyond = Some(Beyond { raft_id, since, seen: now });
            return (now >= since + SURVIVED).then_some(WayOut::HandOver(raft_id));
        }
        if self.beyond.is_some_and(|b| goes_on(b.raft_id) && now < b.seen + UNSEEN) {
            return None;
        }
        self.beyond = None;
        if self.proposed == Some(place) {
            return None;
        }
        let waited = now >= *self.asked.get_or_insert(now) + PATIENCE;
        let innocent = || self.heard.iter().filter(|(_, heard)| heard.reached < place.index);
        let all = voters.all(|member| innocent().any(|(id, _)| *id == member.raft_id));
        let led = |term: &Term| innocent().any(|(_, heard)| heard.led.contains(term));
        let ordered = self.is_ordered(place.index);
        self.terms.take_if(|(from, _)| *from != place.index);
        if waited && self.terms.is_none() {
            self.terms = terms().map(|terms| (place.index, terms));
        }
        let sure =
            ordered || all || self.terms.as_ref().is_some_and(|(_, terms)| terms.iter().all(led));
        sure.then(|| {
            self.proposed = Some(place);
            WayOut::SetAside(place)
        })
    }

    /// From which entry on no client can have been answered, if all who have led since then were heard.
    /// `terms`: those of the log from an entry on.
    pub(crate) fn first_unanswered(
        &self,
        terms: impl FnOnce(LogIndex) -> Option<BTreeSet<Term>>,
    ) -> Option<LogIndex> {
        let first = self.heard.values().map(Heard::first_unanswered).max()?;
        let is_heard = |term: &Term| self.heard.values().any(|heard| heard.led.contains(term));
        (first.0 != UNKNOWN && terms(first)?.iter().all(is_heard)).then_some(first)
    }

    /// Whether the decision about this entry is an operator's: then what follows it may have been answered.
    pub(crate) fn is_ordered(&self, index: LogIndex) -> bool {
        self.ordered == Some(index)
    }

    /// It does not look as if it would end by itself.
    pub(crate) fn lasts(&self, now: Duration) -> bool {
        self.since.is_some_and(|(since, _)| now >= since + LASTING)
    }

    /// Whether an operator is still to be told.
    pub(crate) fn is_news(&mut self) -> bool {
        self.since.as_mut().is_some_and(|(_, told)| !std::mem::replace(told, true))
    }

    /// An operator has decided; false: not about what this replica stands still before.
    pub(crate) fn order(&mut self, index: LogIndex, standstill: Option<Standstill>) -> bool {
        let is_it = standstill.is_some_and(|still| still.place.index == index && !still.lost);
        if is_it {
            self.ordered = Some(index);
        }
        is_it
    }

    /// Whether none of the others is known to have come to this record.
    pub(crate) fn are_all_before(
        &self,
        place: Place,
        others: impl Iterator<Item = RaftId>,
    ) -> bool {
        let mut heard = others.filter_map(|raft_id| self.heard.get(&raft_id));
        heard.all(|heard| Place { index: heard.reached, record: heard.record } < place)
    }

    /// Whether a decision about this record would spare the others.
    pub(crate) fn would_spare(&self, place: Place, others: impl Iterator<Item = RaftId>) -> bool {
        let mut heard = others.filter_map(|raft_id| self.heard.get(&raft_id));
        heard.any(|heard| heard.reached < place.index)
    }

    /// How far the furthest of the executors that stand still has come.
    pub(crate) fn furthest_standstill(&self) -> Option<LogIndex> {
        let still = self.heard.values().filter(|heard| heard.stands_still);
        still.map(|heard| heard.reached).max()
    }

    /// The executor goes on, or another replica serves.
    pub(crate) fn is_over(&mut self) {
        (self.since, self.ordered) = (None, None);
    }

    /// The decision could not be proposed.
    pub(crate) fn again(&mut self) {
        self.proposed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Place = Place { index: LogIndex(7), record: 2 };
    const STANDSTILL: Standstill =
        Standstill { place: PLACE, seen: LogIndex(9), lost: false, of_clients: true };
    const SET_ASIDE: Option<WayOut> = Some(WayOut::SetAside(PLACE));
    const LEADER: (Term, RaftId, LogIndex) = (Term(3), RaftId(1), LogIndex(9));

    fn members(count: u64) -> Vec<PeerProgress> {
        let member = |id| PeerProgress {
            raft_id: RaftId(id),
            matched: LogIndex(9),
            active: true,
            snapshot: false,
            voter: true,
        };
        (1..=count).map(member).collect()
    }

    fn said(reached: u64, led: &[u64]) -> Heard {
        let led = led.iter().copied().map(Term).collect();
        Heard {
            reached: LogIndex(reached),
            record: Place::ALL,
            unfinished: false,
            led,
            stands_still: reached < PLACE.index.0,
            stands_before: None,
        }
    }

    fn heard(all: &[(u64, u64, u64)]) -> Impasse {
        let mut impasse = Impasse::default();
        // What the leader knows of itself.
        impasse.hear(LEADER.0, LEADER.1, said(6, &[]));
        for &(term, from, reached) in all {
            impasse.hear(Term(term), RaftId(from), said(reached, &[]));
        }
        impasse
    }

    fn way_out(impasse: &mut Impasse, ms: u64) -> Option<WayOut> {
        let terms = || Some(BTreeSet::from([Term(1), Term(2)]));
        impasse.way_out(Duration::from_millis(ms), LEADER, STANDSTILL, &members(3), terms)
    }

    #[test]
    fn what_nobody_has_applied_is_set_aside_once() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 4)]);
        assert_eq!(way_out(&mut impasse, 0), SET_ASIDE);
        assert_eq!(way_out(&mut impasse, 50), None);
    }

    #[test]
    fn the_log_is_read_once_however_long_the_shard_stands_still() {
        let (mut impasse, mut reads) = (heard(&[]), 0);
        for second in 0..5 {
            let terms = || {
                reads += 1;
                Some(BTreeSet::from([Term(2)]))
            };
            assert_eq!(
                impasse.way_out(
                    Duration::from_secs(second),
                    LEADER,
                    STANDSTILL,
                    &members(3),
                    terms
                ),
                None
            );
        }
        assert_eq!(reads, 1);
    }

    #[test]
    fn everybody_is_asked_in_this_term() {
        assert_eq!(way_out(&mut heard(&[(3, 2, 6)]), 60_000), None);
        assert_eq!(way_out(&mut heard(&[(2, 3, 6), (3, 2, 6)]), 60_000), None);
        assert_eq!(way_out(&mut heard(&[(2, 2, 6), (2, 3, 6)]), 60_000), None);
    }

    #[test]
    fn who_is_missing_is_not_waited_for_if_it_has_not_led_since() {
        for (led, expected) in [(&[1, 2][..], SET_ASIDE), (&[1], None)] {
            let mut impasse = heard(&[]);
            impasse.hear(Term(3), RaftId(2), said(6, led));
            assert_eq!(way_out(&mut impasse, 0), None);
            assert_eq!(way_out(&mut impasse, 1_000), expected, "{led:?}");
        }
    }

    #[test]
    fn who_led_applied_it_and_is_gone_is_waited_for() {
        let mut members = members(3);
        members[2].active = false;
        for (led, expected) in [(2, SET_ASIDE), (3, None)] {
            let mut impasse = heard(&[]);
            for id in 2..=3 {
                let led = if led == id { &[1, 2][..] } else { &[] };
                impasse.hear(Term(3), RaftId(id), said(if id == 2 { 6 } else { 7 }, led));
            }
            let mut way_out = |s| {
                let terms = || Some(BTreeSet::from([Term(1), Term(2)]));
                let now = Duration::from_secs(s);
                impasse.way_out(now, LEADER, STANDSTILL, &members, terms)
            };
            assert_eq!((way_out(0), way_out(60)), (None, expected), "{led}");
            let later = Duration::from_secs(60);
            assert!(impasse.lasts(later) && impasse.is_news() && !impasse.is_news(), "told once");
        }
    }

    #[test]
    fn an_operator_may_decide_about_what_who_is_gone_may_have_answered() {
        let mut impasse = heard(&[(3, 2, 6)]);
        assert_eq!(way_out(&mut impasse, 60_000), None);
        assert!(!impasse.order(LogIndex(8), Some(STANDSTILL)) && !impasse.order(LogIndex(7), None));
        assert_eq!(way_out(&mut impasse, 60_050), None);
        assert!(impasse.order(LogIndex(7), Some(STANDSTILL)));
        assert_eq!(way_out(&mut impasse, 60_100), SET_ASIDE);
    }

    #[test]
    fn who_has_applied_it_is_to_lead_if_it_lives_on() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 7)]);
        assert_eq!(way_out(&mut impasse, 0), None);
        assert_eq!(way_out(&mut impasse, 999), None);
        assert_eq!(way_out(&mut impasse, 1_000), Some(WayOut::HandOver(RaftId(3))));
        // It died of it, and its next life says so.
        impasse.hear(Term(3), RaftId(3), said(6, &[]));
        assert_eq!(way_out(&mut impasse, 1_050), SET_ASIDE);
    }

    #[test]
    fn who_has_applied_it_is_to_lead_though_it_stands_before_a_later_entry() {
        let hand_over = Some(WayOut::HandOver(RaftId(3)));
        for (before, expected) in [(Some(8), hand_over), (Some(7), None), (None, None)] {
            let mut impasse = heard(&[(3, 2, 6)]);
            let stands_before = before.map(LogIndex);
            let other = Heard { stands_still: true, stands_before, ..said(7, &[1, 2]) };
            impasse.hear(Term(3), RaftId(3), other);
            assert_eq!((way_out(&mut impasse, 0), way_out(&mut impasse, 1_000)), (None, expected));
        }
    }

    #[test]
    fn a_check_of_the_quorum_does_not_make_somebody_die() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 7)]);
        let mut members = members(3);
        let mut out = None;
        for tick in 0..=20 {
            members[2].active = tick % 10 != 9;
            let now = Duration::from_millis(50 * tick);
            out = impasse.way_out(now, LEADER, STANDSTILL, &members, || None);
        }
        assert_eq!(out, Some(WayOut::HandOver(RaftId(3))));
    }

    #[test]
    fn a_decision_that_may_be_on_its_way_is_waited_for() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 4)]);
        let standstill = Standstill { seen: LogIndex(8), ..STANDSTILL };
        let out = impasse.way_out(Duration::ZERO, LEADER, standstill, &members(3), || None);
        assert_eq!(out, None);
        assert_eq!(way_out(&mut impasse, 50), SET_ASIDE);
    }

    #[test]
    fn what_this_replica_may_have_answered_itself_stays() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 4)]);
        impasse.hear(LEADER.0, LEADER.1, Heard { stands_still: true, ..said(7, &[2]) });
        assert_eq!((way_out(&mut impasse, 0), way_out(&mut impasse, 60_000)), (None, None));
    }

    #[test]
    fn who_has_a_wrong_state_lets_another_one_lead() {
        let mut impasse = heard(&[(3, 2, 6), (3, 3, 7)]);
        let lost = Standstill { lost: true, ..STANDSTILL };
        let out = impasse.way_out(Duration::ZERO, LEADER, lost, &members(3), || None);
        assert_eq!(out, Some(WayOut::HandOver(RaftId(3))));
    }

    #[test]
    fn who_has_a_wrong_state_lets_one_lead_that_can_decide() {
        let successor = |lost: &[u64]| {
            let mut impasse = heard(&[]);
            for id in 2..=3 {
                let mut message = v1::RaftMessage::default();
                let stands_before = (!lost.contains(&id)).then_some(PLACE.index);
                Heard { stands_before, ..said(6, &[]) }.tell(&mut message);
                impasse.hear(Term(3), RaftId(id), Heard::of(&message));
            }
            let standstill = Standstill { lost: true, ..STANDSTILL };
            impasse.way_out(Duration::ZERO, LEADER, standstill, &members(3), || None)
        };
        assert_eq!(successor(&[2]), Some(WayOut::HandOver(RaftId(3))));
        assert_eq!(successor(&[2, 3]), None);
    }

    #[test]
    fn a_leader_knows_who_has_come_to_a_record() {
        let is_before = |reached, record| {
            let mut message = v1::RaftMessage::default();
            Heard { record, ..said(reached, &[]) }.tell(&mut message);
            let mut impasse = heard(&[(3, 2, 6)]);
            impasse.hear(Term(3), RaftId(3), Heard::of(&message));
            impasse.are_all_before(PLACE, [2, 3].map(RaftId).into_iter())
        };
        assert!(is_before(6, Place::ALL) && is_before(7, 0) && is_before(7, 1));
        assert!(!is_before(7, 2) && !is_before(7, Place::ALL) && !is_before(8, 0));
    }

    #[test]
    fn what_is_unanswered_is_known_when_all_who_have_led_were_heard() {
        let first = |former_primary: Heard| {
            let mut message = v1::RaftMessage::default();
            former_primary.tell(&mut message);
            let mut impasse = heard(&[]);
            impasse.hear(Term(3), RaftId(2), Heard::of(&message));
            impasse.first_unanswered(|_| Some(BTreeSet::from([Term(2)]))).map(|first| first.0)
        };
        assert_eq!(first(said(4, &[2])), Some(7), "the leader has come further");
        assert_eq!(first(said(8, &[1, 2])), Some(9));
        assert_eq!(first(Heard { unfinished: true, ..said(8, &[2]) }), Some(8));
        assert_eq!(first(said(8, &[1])), None, "the third one has led");
        assert_eq!(first(said(UNKNOWN, &[2])), None);
    }

    #[test]
    fn only_those_are_spared_who_are_known_to_wait() {
        let spares = |impasse: &Impasse| impasse.would_spare(PLACE, [2, 3].map(RaftId).into_iter());
        assert!(!spares(&heard(&[])) && !spares(&heard(&[(3, 2, 7)])));
        assert!(spares(&heard(&[(3, 2, 6), (3, 3, 7)])));
    }

    #[test]
    fn who_is_alone_decides_alone() {
        let mut impasse = heard(&[]);
        let out = impasse.way_out(Duration::ZERO, LEADER, STANDSTILL, &members(1), || None);
        assert_eq!(out, SET_ASIDE);
    }

    #[test]
    fn a_new_replica_that_has_applied_no_record_says_so() {
        let mut message = v1::RaftMessage::default();
        said(0, &[]).tell(&mut message);
        assert_eq!(message.reached, 1);
    }
}
