//! When a replica that was opened has caught up. Until then a failover to it would wait, so no other one should be stopped.

use holdfast_proto::v1;
use std::time::Duration;

/// It has caught up when it applies what it knows to be committed in so little time.
const WITHIN: Duration = Duration::from_secs(1);
/// Who has heard of no leader after so long has only its own log to catch up with.
const ALONE_AFTER: Duration = Duration::from_secs(5);

pub(super) struct CatchUp {
    opened: Duration,
    /// An index that is to be applied, and since when.
    goal: Option<(u64, Duration)>,
    is_over: bool,
}

impl CatchUp {
    pub(super) fn new(now: Duration) -> Self {
        Self { opened: now, goal: None, is_over: false }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Once a tick. The first goal is never reached in the same look: a leader's first message tells little of its log.
    pub(super) fn look(&mut self, now: Duration, status: &v1::ReplicaStatus) {
        let knows_goal = status.leader_raft_id != 0 || now >= self.opened + ALONE_AFTER;
        if !knows_goal || status.replays || status.needs_checkpoint {
            self.goal = None;
            return;
        }
        match self.goal {
            Some((index, _)) if status.applied_index < index => {}
            Some((_, since)) if now <= since + WITHIN => self.is_over = true,
            Some(_) if status.applied_index >= status.commit_index => self.is_over = true,
            _ => self.goal = Some((status.commit_index, now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of looks at these milliseconds, with a leader or not, and what is applied and committed.
    fn over_at(looks: &[(u64, bool, u64, u64)]) -> Option<u64> {
        let mut catch_up = CatchUp::new(Duration::ZERO);
        looks.iter().find_map(|&(ms, is_led, applied_index, commit_index)| {
            let leader_raft_id = is_led.into();
            let status = v1::ReplicaStatus {
                leader_raft_id,
                applied_index,
                commit_index,
                ..Default::default()
            };
            catch_up.look(Duration::from_millis(ms), &status);
            catch_up.is_over().then_some(ms)
        })
    }

    #[test]
    fn it_is_over_when_little_is_left_to_apply() {
        let busy = [
            (0, true, 1, 90),
            (3_000, true, 89, 95),
            (4_000, true, 90, 99),
            (4_300, true, 99, 102),
        ];
        assert_eq!(over_at(&busy), Some(4_300));
        assert_eq!(over_at(&[(0, true, 1, 90), (3_000, true, 90, 90)]), Some(3_000));
    }

    #[test]
    fn its_own_log_is_enough_only_if_no_leader_comes() {
        let alone = [50, 100, 4_000, 5_000, 5_050].map(|ms| (ms, false, 90, 90));
        assert_eq!(over_at(&alone), Some(5_050));
    }
}
