//! Followers that a majority does not need get a busy leader's entries some at a time.
//!
//! An append costs the same waking of threads whether it has one entry or twenty. So only the followers that are
//! furthest get each entry at once. If one of them falters, another overtakes it within [`PERIOD`] and takes its
//! place. To Raft all this is a network that delays messages.

use crate::kind::{APPEND, APPEND_RESPONSE};
use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;
use std::cmp::Reverse;
use std::time::Duration;

/// Between two appends to such a follower; the most that a commit is delayed when another one fails.
const PERIOD: Duration = Duration::from_millis(4);
/// Beyond this the bytes cost more than the waking, and the transport's thread would have to write them.
const BYTES_MAX: usize = 32 * 1024;

/// Of one leader.
#[derive(Default)]
pub struct Pacing {
    /// The other voters; who has most comes first, and of equals who had it first.
    followers: Vec<Follower>,
}

#[derive(Default)]
struct Follower {
    raft_id: u64,
    acknowledged: u64,
    next_at: Duration,
    delayed: Option<v1::RaftMessage>,
    bytes: usize,
}

impl Pacing {
    /// Nothing is delayed while the membership changes. What was is lost, as any message may be.
    pub fn follow(&mut self, own: RaftId, members: &v1::Membership) {
        let votes = |id: &u64| {
            *id != own.0 && members.voters_outgoing.is_empty() && members.voters.contains(id)
        };
        self.followers.retain(|follower| votes(&follower.raft_id));
        for raft_id in members.voters.iter().copied().filter(votes) {
            if self.place(raft_id).is_none() {
                self.followers.push(Follower { raft_id, ..Follower::default() });
            }
        }
    }

    fn place(&self, raft_id: u64) -> Option<usize> {
        self.followers.iter().position(|follower| follower.raft_id == raft_id)
    }

    pub fn hear(&mut self, message: &v1::RaftMessage) {
        let acknowledges = message.kind == APPEND_RESPONSE && !message.reject;
        if let Some(place) = self.place(message.from).filter(|_| acknowledges) {
            self.followers[place].acknowledged = message.index;
            self.followers.sort_by_key(|follower| Reverse(follower.acknowledged));
        }
    }

    /// Takes the appends out of `messages` that may wait, and puts in those that are due.
    pub fn pace(&mut self, now: Duration, messages: &mut Vec<v1::RaftMessage>) {
        let needed = self.followers.len().div_ceil(2);
        for (place, follower) in self.followers.iter_mut().enumerate() {
            let (to, mut due) = (follower.raft_id, Vec::new());
            for append in
                messages.extract_if(.., |message| message.kind == APPEND && message.to == to)
            {
                due.extend(follower.add(append));
            }
            messages.append(&mut due);
            let leaves = place < needed || now >= follower.next_at || follower.bytes > BYTES_MAX;
            if let Some(append) = follower.delayed.take_if(|_| leaves) {
                (follower.next_at, follower.bytes) = (now + PERIOD, 0);
                messages.push(append);
            }
        }
    }

    /// When [`Pacing::pace`] is due.
    pub fn wake_at(&self) -> Option<Duration> {
        let waiting = self.followers.iter().filter(|follower| follower.delayed.is_some());
        waiting.map(|follower| follower.next_at).min()
    }
}

impl Follower {
    /// Returns the append that waited, if this one cannot be joined to it.
    fn add(&mut self, mut next: v1::RaftMessage) -> Option<v1::RaftMessage> {
        let has_room = self.bytes <= BYTES_MAX;
        self.bytes += next.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        match &mut self.delayed {
            Some(first) if has_room && is_followed_by(first, &next) => {
                first.entries.append(&mut next.entries);
                first.commit = next.commit;
                None
            }
            delayed => delayed.replace(next),
        }
    }
}

/// Within a term a leader's log only grows, so equal indexes are equal entries.
fn is_followed_by(first: &v1::RaftMessage, next: &v1::RaftMessage) -> bool {
    let end = first.index + first.entries.len() as u64;
    (first.term, first.recovery, end) == (next.term, next.recovery, next.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn leading(voters: u64) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.follow(
            RaftId(1),
            &v1::Membership { voters: (1..=voters).collect(), ..Default::default() },
        );
        pacing
    }

    /// Has the entry after `index` go to all followers; what leaves: to whom, after which index, how many entries.
    fn send(pacing: &mut Pacing, at_ms: u64, index: Option<u64>) -> Vec<(u64, u64, usize)> {
        let append = |follower: &Follower| {
            let (to, entries) = (follower.raft_id, vec![v1::RaftEntry::default()]);
            Some(v1::RaftMessage { kind: APPEND, to, index: index?, entries, ..Default::default() })
        };
        let mut messages = pacing.followers.iter().filter_map(append).collect();
        pacing.pace(MS(at_ms), &mut messages);
        messages.iter().map(|message| (message.to, message.index, message.entries.len())).collect()
    }

    #[test]
    fn a_majority_never_waits() {
        for (voters, at_once) in [(2, 1), (3, 1), (4, 2), (5, 2)] {
            let mut pacing = leading(voters);
            assert_eq!(
                send(&mut pacing, 0, Some(10)).len() as u64,
                voters - 1,
                "after a quiet time"
            );
            assert_eq!(send(&mut pacing, 1, Some(11)).len(), at_once);
        }
    }

    #[test]
    fn the_other_follower_gets_everything_soon_and_takes_over_from_a_silent_one() {
        let mut pacing = leading(3);
        (0..3).for_each(|step| drop(send(&mut pacing, step, Some(10 + step))));
        assert_eq!(pacing.wake_at(), Some(PERIOD));
        assert_eq!(send(&mut pacing, 4, None), [(3, 11, 2)]);
        assert_eq!(pacing.wake_at(), None);
        pacing.hear(&v1::RaftMessage {
            kind: APPEND_RESPONSE,
            from: 3,
            index: 13,
            ..Default::default()
        });
        assert_eq!(send(&mut pacing, 5, Some(13)), [(3, 13, 1)]);
        assert_eq!(
            send(&mut pacing, 5, Some(7)),
            [(3, 7, 1), (2, 13, 1)],
            "what does not follow is not joined"
        );
    }
}
