//! What a group does about replicas that are stalled before a poison entry (`shard/poison.rs`).
//!
//! A stalled leader hands over to a replica that may get further. If there is none, only an operator can have the record
//! skipped, because its primary may have acknowledged it.

use super::{Group, Shell};
use crate::shared::messages::HostEvent;
use crate::shared::replica::Stall;
use crate::storage::marker::Position;
use holdfast_proto::frame::SetAside;
use holdfast_proto::ids::{LogIndex, RaftId};
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A follower that has answered for so long without stalling has survived the entry, or has yet to reach it.
const SURVIVED: Duration = Duration::from_secs(1);
/// A longer silence of a follower may have been a crash.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// A stall that would end by itself has ended by then.
const LASTING: Duration = Duration::from_secs(15);

/// What a leader knows of stalls.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// By their answers to this leader's heartbeats.
    followers: BTreeMap<RaftId, Report>,
    /// Since when this replica has been stalled as a leader, in whatever term, and whether an operator was told.
    since: Option<(Duration, bool)>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    /// The first entry that it does not apply: the maximum if it is not stalled, 0 if it has diverged.
    stops_at: LogIndex,
    /// It has said the same, without a long silence, between these times.
    first_heard: Duration,
    last_heard: Duration,
}

impl Stalls {
    pub(super) fn hear(&mut self, now: Duration, answer: &v1::RaftMessage) {
        let stops_at = LogIndex(if answer.stands_still { answer.stands_before } else { u64::MAX });
        let former = self.followers.get(&RaftId(answer.from));
        let former = former.filter(|it| it.stops_at == stops_at && it.is_fresh(now));
        let first_heard = former.map_or(now, |it| it.first_heard);
        self.followers
            .insert(RaftId(answer.from), Report { stops_at, first_heard, last_heard: now });
    }

    /// Another replica serves.
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// The last entry before which a follower is stalled. Its replacement needs a checkpoint that covers it.
    pub(super) fn last_poison(&self, now: Duration) -> Option<LogIndex> {
        let stops = self.followers.values().filter(|it| it.is_fresh(now)).map(|it| it.stops_at);
        stops.filter(|index| index.0 < u64::MAX).max()
    }

    /// The voter that gets furthest, if that is beyond `index`.
    fn successor(
        &self,
        now: Duration,
        index: LogIndex,
        voters: impl Iterator<Item = RaftId>,
    ) -> Option<RaftId> {
        let reports = voters.filter_map(|id| Some((id, self.followers.get(&id)?)));
        let fit = reports.filter(|(_, it)| {
            it.stops_at > index && it.is_fresh(now) && now >= it.first_heard + SURVIVED
        });
        // Of equals, the one that has lived longest.
        fit.max_by_key(|(_, it)| (it.stops_at, now - it.first_heard)).map(|(id, _)| id)
    }
}

impl Report {
    fn is_fresh(&self, now: Duration) -> bool {
        now < self.last_heard + SILENCE_MAX
    }
}

/// Adds a follower's stall to its answer to a heartbeat.
pub(super) fn report(stall: Stall, answer: &mut v1::RaftMessage) {
    answer.stands_still = true;
    answer.stands_before = stops_at(stall).0;
    // A leader that also knows older format versions reads the others only with this one.
    answer.reached = stall.position.index.0;
}

fn stops_at(stall: Stall) -> LogIndex {
    if stall.has_diverged { LogIndex(0) } else { stall.position.index }
}

impl Group {
    /// In each tick of a leader.
    pub(super) fn look_at_stall(&mut self, now: Duration, shell: &Shell) {
        let shared = &self.shared;
        let Some(stall) = shared.progress.stall() else {
            shared.progress.undecided.store(0, Ordering::Relaxed);
            return self.stalls.end();
        };
        let (shard, index) = (shared.shard, stall.position.index);
        let (since, is_told) = self.stalls.since.get_or_insert((now, false));
        if now >= *since + LASTING {
            shared.progress.undecided.store(stops_at(stall).0, Ordering::Relaxed);
            if !std::mem::replace(is_told, true) {
                let text = format!(
                    "log entry {} crashes the processes that apply it, and may have been acknowledged: the shard waits \
                     for a replica that has applied it, for a restart with a build or with memory that can apply it, or for \
                     `holdfast recover {shard:#}`",
                    index.0,
                );
                tracing::error!(%shard, text);
                shell.event(HostEvent::Report { shard, kind: "shard-stands-still", text });
            }
        }
        let voters = self.replica.progress().into_iter().filter(|peer| peer.voter);
        if let Some(to) = self.stalls.successor(now, stops_at(stall), voters.map(|it| it.raft_id)) {
            self.stalls.followers.remove(&to);
            let ordered = self.replica.transfer_leader(now, to);
            tracing::warn!(%shard, %index, %to, ?ordered, "apply is stalled, handing leadership over");
        }
    }

    /// An operator's request to skip the poison record in entry `index`.
    pub(super) fn skip(
        &mut self,
        now: Duration,
        shell: &Shell,
        index: LogIndex,
    ) -> Result<(), String> {
        let shared = &self.shared;
        let stall = shared.progress.stall().filter(|it| self.leads && !it.has_diverged);
        let Some(Position { record, .. }) =
            stall.map(|it| it.position).filter(|it| it.index == index)
        else {
            return Err("apply is not stalled at that entry".to_owned());
        };
        let level = shell.level.max(shared.progress.level());
        let entry = SetAside { index, record }.entry(level, shared.time.cluster_time_ms());
        self.replica.propose_remedy(now, entry).map_err(|error| error.to_string())?;
        tracing::warn!(shard = %shared.shard, %index, record, "a poison record is skipped");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a leader that is stalled before entry 7, after followers 2 and 3 have answered for so long.
    fn successor(stalls_at: [Option<(u64, bool)>; 2], heard_ms: u64) -> Option<u64> {
        let mut stalls = Stalls::default();
        for now in (0..=heard_ms).step_by(100).map(Duration::from_millis) {
            for (from, stall) in (2..).zip(stalls_at) {
                let mut answer = v1::RaftMessage { from, ..Default::default() };
                if let Some((index, has_diverged)) = stall {
                    let position = Position { index: LogIndex(index), record: 0 };
                    report(Stall { position, has_diverged }, &mut answer);
                }
                stalls.hear(now, &answer);
            }
        }
        stalls.successor(SURVIVED, LogIndex(7), [2, 3].map(RaftId).into_iter()).map(|id| id.0)
    }

    #[test]
    fn a_stalled_leader_hands_over_to_the_live_replica_that_gets_furthest() {
        assert_eq!(successor([None, Some((9, false))], 1000), Some(2));
        assert_eq!(successor([Some((7, false)), Some((9, false))], 1000), Some(3));
        assert_eq!(successor([Some((7, false)), Some((9, true))], 1000), None);
        assert_eq!(successor([None, None], 300), None, "they have crashed");
    }
}
