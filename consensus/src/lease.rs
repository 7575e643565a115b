//! ReadIndex rounds and the lease they give a leader.
//!
//! A round has a context (term, counter, raft id) that is never used twice, is made by the leader
//! for itself and never accepted from the network: raft-rs confirms a later read with a delayed
//! answer if a context is used again (etcd-io/raft#397). A round that a majority confirms extends
//! the lease to *the time it was sent* plus the lease; voters refuse votes for lease and drift
//! margin from when they heard it, which is later.
//!
//! The context also says how long a lease the round asks for: some round trips. A voter that does not
//! understand that promises the longest.
//!
//! Voters make an exception for the election of a hand-over, and the order to hold that may come at any later time. So
//! a leader that began one has no lease until no such order can make a leader any more. Each names the end of the log,
//! and is obeyed only by a replica whose log goes no further: once a later entry is committed, nobody who obeys can
//! win.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_proto::ids::{LogIndex, RaftId, Term};

use crate::config::ReplicaConfig;

/// A lease is so many round trips longer than the shortest.
const ROUND_TRIPS: u32 = 3;

/// A round in flight.
#[derive(Debug)]
struct Round {
    counter: u64,
    sent_at: Duration,
    /// Of the lease that it asks for.
    until: Duration,
    tokens: Vec<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    counter: u64,
    in_flight: VecDeque<Round>,
    /// Reads that arrived after the last round was sent. They join the next one.
    waiting: Vec<u64>,
    last_sent: Duration,
    /// What a round takes; it follows a slow one at once, and quick ones by and by.
    round_trip: Duration,
    /// When the last confirmed round was sent, until it is measured.
    unmeasured: Option<Duration>,
    /// Zero: no lease.
    lease_until: Duration,
    /// Leadership was being handed over in this term: no lease in it until an entry beyond this one is committed.
    barred: Option<(Term, LogIndex)>,
}

impl Rounds {
    pub(crate) fn wait(&mut self, token: u64) {
        self.waiting.push(token);
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// When the lease is renewed: at multiples of the period, so that the groups of a node share their messages.
    pub(crate) fn renewal_at(&self, cfg: &ReplicaConfig) -> Duration {
        let slack = (self.length(cfg) - cfg.lease_min) / ROUND_TRIPS;
        let period_us = cfg.lease_renewal.as_micros() as u64;
        let periods = (self.last_sent + slack).as_micros() as u64 / period_us;
        Duration::from_micros((periods + 1) * period_us)
    }

    fn length(&self, cfg: &ReplicaConfig) -> Duration {
        (cfg.lease_min + ROUND_TRIPS * self.round_trip).min(cfg.lease)
    }

    /// After rounds may have been confirmed.
    pub(crate) fn measure(&mut self, now: Duration) {
        if let Some(sent_at) = self.unmeasured.take() {
            self.round_trip = now.saturating_sub(sent_at).max(self.round_trip / 2);
        }
    }

    /// Starts a round for everything that waits and returns its context.
    pub(crate) fn start(&mut self, now: Duration, term: Term, cfg: &ReplicaConfig) -> Vec<u8> {
        self.counter += 1;
        self.last_sent = now;
        // An answer to this round confirms the earlier ones, also from a voter that never heard them.
        let earlier = self.in_flight.back().map_or(now, |round| round.until);
        let until = earlier.max(now + self.length(cfg));
        let tokens = std::mem::take(&mut self.waiting);
        self.in_flight.push_back(Round { counter: self.counter, sent_at: now, until, tokens });
        let asked = until - now;
        let words = [term.0, self.counter, cfg.raft_id.0, asked.as_nanos() as u64];
        words.into_iter().flat_map(u64::to_be_bytes).collect()
    }

    /// Raft confirmed a round (and with it the earlier ones). Pushes the reads it answers.
    pub(crate) fn confirmed(
        &mut self,
        ctx: &[u8],
        index: u64,
        term: Term,
        own: RaftId,
        reads: &mut Vec<(u64, LogIndex)>,
    ) {
        let Some(counter) = parse(ctx, term, own) else {
            return;
        };
        while self.in_flight.front().is_some_and(|r| r.counter <= counter) {
            let round = self.in_flight.pop_front().expect("checked to be there");
            if self.barred_up_to(term).is_none() {
                self.lease_until = self.lease_until.max(round.until);
            }
            self.unmeasured = Some(round.sent_at);
            reads.extend(round.tokens.into_iter().map(|t| (t, LogIndex(index))));
        }
    }

    /// Until when local reads are allowed, if at all.
    pub(crate) fn lease_until(&self) -> Option<Duration> {
        (self.lease_until > Duration::ZERO).then_some(self.lease_until)
    }

    /// Gives the lease up: a replica whose log ends at `end` or before may take over at any moment, even if the
    /// hand-over is aborted later.
    pub(crate) fn bar(&mut self, term: Term, end: LogIndex) {
        self.barred = Some((term, self.barred_up_to(term).map_or(end, |known| known.max(end))));
        self.lease_until = Duration::ZERO;
    }

    pub(crate) fn barred_up_to(&self, term: Term) -> Option<LogIndex> {
        self.barred.filter(|(barred, _)| *barred == term).map(|(_, end)| end)
    }

    /// An entry beyond the bar is committed.
    pub(crate) fn lift_bar(&mut self) {
        self.barred = None;
    }

    /// Leadership is lost or new: no lease, and nothing in flight will be answered.
    pub(crate) fn clear(&mut self, failed: &mut Vec<u64>) {
        self.lease_until = Duration::ZERO;
        for round in self.in_flight.drain(..) {
            failed.extend(round.tokens);
        }
        failed.append(&mut self.waiting);
    }
}

fn word(ctx: &[u8], at: usize) -> Option<u64> {
    ctx.as_chunks().0.get(at).copied().map(u64::from_be_bytes)
}

/// The length of the lease that a round asks for, if it says so.
pub(crate) fn asked(ctx: &[u8]) -> Option<Duration> {
    word(ctx, 3).map(Duration::from_nanos)
}

fn parse(ctx: &[u8], term: Term, own: RaftId) -> Option<u64> {
    word(ctx, 1).filter(|_| word(ctx, 0) == Some(term.0) && word(ctx, 2) == Some(own.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn config(lease_min_ms: u64) -> ReplicaConfig {
        let shard = holdfast_proto::ids::ShardId(1);
        ReplicaConfig {
            lease_min: MS(lease_min_ms),
            ..ReplicaConfig::new(shard, RaftId(1), MS(0), 0)
        }
    }

    #[test]
    fn a_round_asks_for_some_round_trips_and_covers_the_unanswered_ones() {
        let (mut rounds, cfg) = (Rounds::default(), config(40));
        let answer = |rounds: &mut Rounds, ctx: &[u8], at| {
            rounds.confirmed(ctx, 7, Term(3), RaftId(1), &mut Vec::new());
            rounds.measure(MS(at));
        };
        let first = rounds.start(MS(0), Term(3), &cfg);
        answer(&mut rounds, &first, 60);
        assert_eq!((asked(&first), rounds.lease_until()), (Some(MS(40)), Some(MS(40))));
        let quick = rounds.start(MS(100), Term(3), &cfg);
        let lost = rounds.start(MS(100), Term(3), &cfg);
        assert_eq!(asked(&lost), Some(MS(220)));
        answer(&mut rounds, &quick, 101);
        assert_eq!(rounds.length(&cfg), MS(130));
        assert_eq!(asked(&rounds.start(MS(110), Term(3), &cfg)), Some(MS(210)));
        assert_eq!(asked(&lost[..24]), None);
    }

    #[test]
    fn lease_counts_from_the_sending_time_and_later_reads_do_not_join() {
        let (mut rounds, mut reads) = (Rounds::default(), Vec::new());
        let (term, own) = (Term(3), RaftId(1));
        rounds.wait(1);
        let first = rounds.start(MS(100), term, &config(250));
        rounds.wait(2);
        rounds.confirmed(&first, 7, term, own, &mut reads);
        assert_eq!(reads, [(1, LogIndex(7))]);
        assert_eq!(rounds.lease_until(), Some(MS(350)));
        // The same answer again, or one of another term, does nothing.
        rounds.confirmed(&first, 9, term, own, &mut reads);
        let second = rounds.start(MS(200), term, &config(250));
        rounds.confirmed(&second, 9, Term(4), own, &mut reads);
        assert_eq!(reads.len(), 1);
        rounds.confirmed(&second, 9, term, own, &mut reads);
        assert_eq!(reads[1], (2, LogIndex(9)));
        assert_eq!(rounds.lease_until(), Some(MS(450)));
    }

    #[test]
    fn no_lease_after_a_hand_over_began() {
        let (mut rounds, mut reads) = (Rounds::default(), Vec::new());
        let ctx = rounds.start(MS(100), Term(3), &config(250));
        rounds.bar(Term(3), LogIndex(7));
        rounds.confirmed(&ctx, 7, Term(3), RaftId(1), &mut reads);
        assert_eq!(rounds.lease_until(), None);
    }
}
