//! How a sentinel finds its part in the group when its process starts.
//!
//! A sentinel whose disk is new cannot tell by itself whether the cluster is new too. If it took itself for
//! a founder and voted, it could vote a leader in that lacks what its lost log had. So it asks the others
//! first:
//!
//! - The group is founded once all sentinels have said that they know of none, and each has noted that it is
//!   a *founder*. Whoever has an empty folder while another one is a *member* has lost its disk.
//! - Who has lost its disk, or whose data are damaged or older than what the others know it to have had, is
//!   let in as a new member: the leader adds it as a learner, and has it vote in place of its former self when it has caught up.
//! - A member goes on once as many others have answered as it needs for a majority: they may know that its
//!   folder is an old copy.
//! - Sentinels that were all started on empty folders have founded a second group, with the same raft ids and terms. A member
//!   of one is no company for a member of the other, and they drop each other's messages. Which is the right one only an operator knows.
//! - Nobody takes part before another one has found him at his address: a process that runs elsewhere with
//!   a copy of a sentinel's configuration, or of its folder, must not speak for it.
//!
//! Raft ids are never used again, so a sentinel's changes with each data folder: see [`raft_id`].

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_consensus::StoredState;
use holdfast_proto::ids::{RaftId, SentinelId};
use holdfast_proto::v1;
use holdfast_proto::v1::SentinelStanding as Standing;

/// Between two questions, doubled up to the maximum.
const ASK_FIRST: Duration = Duration::from_millis(50);
const ASK_MAX: Duration = Duration::from_secs(1);

/// The way out when no sentinel has data.
pub const WAY_OUT: &str = "Stop all sentinels at once, start them on empty data directories, and restart one node; then `holdfast \
 recover sentinels` takes all but users and passwords from the nodes";

/// Of a raft id: which sentinel it is.
const SENTINEL_BITS: u32 = 8;
/// The greatest id of a sentinel.
pub const SENTINEL_MAX: u64 = (1 << SENTINEL_BITS) - 1;

/// The raft id of a sentinel with a data folder that `folder` names; 0 is the first, with which it founded
/// the group.
pub fn raft_id(sentinel: SentinelId, folder: u64) -> RaftId {
    RaftId(folder << SENTINEL_BITS | sentinel.0)
}

/// Of a new member, whose data folder a random number names.
pub fn new_raft_id(sentinel: SentinelId, folder: u64) -> RaftId {
    // Not 0, and not what does not fit.
    raft_id(sentinel, folder >> SENTINEL_BITS | 1)
}

/// Whose raft id this is.
pub fn sentinel_of(raft_id: RaftId) -> SentinelId {
    SentinelId(raft_id.0 & SENTINEL_MAX)
}

/// Whether two sentinels' logs are known to be of different groups, by when those were founded (0: not known).
pub fn are_two_foundings(one_ms: u64, other_ms: u64) -> bool {
    one_ms != 0 && other_ms != 0 && one_ms != other_ms
}

/// Whether its log has anything to go on from. Not so that of the first who has entered a group that is being founded.
pub fn has_metadata(said: &v1::SentinelIntroduction) -> bool {
    said.standing() == Standing::Member && said.last_index > StoredState::GENESIS.0
}

/// What a data folder says; durable before anybody hears of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub standing: Standing,
    /// Of a founder or member.
    pub raft_id: RaftId,
}

impl Place {
    pub const NEW: Self = Self { standing: Standing::New, raft_id: RaftId(0) };
    pub const LOST: Self = Self { standing: Standing::Lost, raft_id: RaftId(0) };
}

/// What comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// More answers, or a change at the others.
    Wait,
    /// Write this down, without a log if it is not a founder's; then ask again what comes next.
    Become(Place),
    /// Open the group as this member.
    Enter(RaftId),
}

/// One per start of a process.
#[derive(Debug)]
pub struct Entrance {
    own: SentinelId,
    others: Vec<SentinelId>,
    place: Place,
    /// The end of the log on disk.
    last_index: u64,
    /// Of the group whose log that is; 0: not known.
    founded_ms: u64,
    answers: BTreeMap<SentinelId, v1::SentinelIntroduction>,
    /// Another one has come to this one's address.
    found: bool,
    ask_at: Duration,
    pause: Duration,
}

impl Entrance {
    /// `last_index` is that of the log in the folder; `None`: there is no log. That of a member which is still
    /// joining is 0.
    pub fn new(
        now: Duration,
        own: SentinelId,
        sentinels: impl IntoIterator<Item = SentinelId>,
        place: Place,
        last_index: Option<u64>,
    ) -> Self {
        let others: Vec<SentinelId> = sentinels.into_iter().filter(|id| *id != own).collect();
        let found = others.is_empty();
        let place = match place.standing {
            // It has run, and ended before that was noted.
            Standing::Founder if last_index.is_some() => {
                Place { standing: Standing::Member, ..place }
            }
            Standing::Member if last_index.is_none() => Place::LOST,
            _ => place,
        };
        let (answers, last_index) = (BTreeMap::new(), last_index.unwrap_or(0));
        let (founded_ms, ask_at, pause) = (0, now, ASK_FIRST);
        Self { own, others, place, last_index, founded_ms, answers, found, ask_at, pause }
    }

    /// Says when the group was founded whose log is in the folder.
    #[must_use]
    pub fn of_founding(self, founded_ms: u64) -> Self {
        Self { founded_ms, ..self }
    }

    fn is_foreign(&self, other: &v1::SentinelIntroduction) -> bool {
        self.last_index > 0 && are_two_foundings(self.founded_ms, other.founded_ms)
    }

    /// What this sentinel says of itself.
    pub fn introduction(&self) -> v1::SentinelIntroduction {
        v1::SentinelIntroduction {
            sentinel: self.own.0,
            standing: self.place.standing.into(),
            raft_id: self.place.raft_id.0,
            last_index: self.last_index,
            founded_ms: if self.last_index > 0 { self.founded_ms } else { 0 },
            ..Default::default()
        }
    }

    /// Whether it is time to ask the others.
    pub fn asks(&mut self, now: Duration) -> bool {
        let due = now >= self.ask_at;
        if due {
            self.ask_at = now + self.pause;
            self.pause = (self.pause * 2).min(ASK_MAX);
        }
        due
    }

    /// A message came to this one's address.
    pub fn found(&mut self) {
        self.found = true;
    }

    /// Another one asks. A leader does so whenever it misses this one; what it knows of this one's log is only in
    /// its answer.
    pub fn asked(&mut self, other: v1::SentinelIntroduction) {
        self.found();
        if self.place.standing != Standing::Member || other.leader != other.sentinel {
            self.hear(other);
        }
    }

    /// Another one has answered, or asks itself.
    pub fn hear(&mut self, mut other: v1::SentinelIntroduction) {
        if other.standing() == Standing::Unspecified
            || !self.others.contains(&SentinelId(other.sentinel))
        {
            return;
        }
        if ![0, self.place.raft_id.0].contains(&other.you) || self.is_foreign(&other) {
            other.you_stored = 0;
        }
        let known =
            self.answers.get(&SentinelId(other.sentinel)).map_or(0, |known| known.you_stored);
        other.you_stored = other.you_stored.max(known);
        self.answers.insert(SentinelId(other.sentinel), other);
    }

    /// `folder` is random: it names the data folder of a new member.
    pub fn next(&mut self, folder: u64) -> Next {
        let next = self.decide(folder);
        if let Next::Become(place) = next {
            self.place = place;
            self.last_index = 0;
            // What is known of its former self does not count for the new one.
            self.answers.values_mut().for_each(|answer| answer.you_stored = 0);
            // The others may be waiting for it.
            (self.ask_at, self.pause) = (Duration::ZERO, ASK_FIRST);
        }
        next
    }

    fn decide(&self, folder: u64) -> Next {
        if !self.found {
            return Next::Wait;
        }
        let founder = Place { standing: Standing::Founder, raft_id: raft_id(self.own, 0) };
        let count = |standings: &[Standing]| {
            let answers = self.answers.values().filter(|other| !self.is_foreign(other));
            answers.filter(|other| standings.contains(&other.standing())).count()
        };
        let (members, all) = (count(&[Standing::Member]), self.others.len());
        match self.place.standing {
            Standing::New | Standing::Lost if members > 0 => {
                let raft_id = new_raft_id(self.own, folder);
                Next::Become(Place { standing: Standing::Member, raft_id })
            }
            Standing::New if count(&[Standing::New, Standing::Founder]) == all => {
                Next::Become(founder)
            }
            // A member has seen that all were founders.
            Standing::Founder if members > 0 || count(&[Standing::Founder]) == all => {
                Next::Enter(self.place.raft_id)
            }
            Standing::Member if self.is_old_copy() => Next::Become(Place::LOST),
            Standing::Member if members >= self.others.len().div_ceil(2) => {
                Next::Enter(self.place.raft_id)
            }
            _ => Next::Wait,
        }
    }

    /// Others know this member to have stored more.
    fn is_old_copy(&self) -> bool {
        self.answers.values().any(|other| other.you_stored > self.last_index)
    }

    /// For people.
    pub fn waits_for(&self) -> String {
        if let Some(other) = self.answers.values().find(|other| self.is_foreign(other)) {
            return format!(
                "an operator: its data directory and that of sentinel {} are from different bootstraps. \
                 Start all sentinels on directories from the same one, or this one on an empty directory",
                other.sentinel
            );
        }
        let silent = self.others.iter().filter(|id| !self.answers.contains_key(id));
        let silent: Vec<String> = silent.map(|id| id.0.to_string()).collect();
        let silent = silent.join(" and ");
        if silent.is_empty() && !self.found {
            return format!("the others, who look for sentinel {:#} at another address", self.own);
        }
        match self.place.standing {
            Standing::Member => format!("another sentinel to go on with: {silent} did not answer"),
            Standing::Lost if silent.is_empty() => {
                format!(
                    "an operator: its data are lost, and no other sentinel has the cluster's metadata. {WAY_OUT}"
                )
            }
            Standing::Lost => {
                format!(
                    "sentinel {silent}, who may have the cluster's metadata: its own data are lost"
                )
            }
            _ if silent.is_empty() => {
                "the other sentinels to bootstrap the cluster with".to_owned()
            }
            _ => format!(
                "sentinel {silent}, who may have the cluster's metadata; a new cluster begins when all \
                 sentinels are there"
            ),
        }
    }
}

#[cfg(test)]
#[path = "bootstrap_tests.rs"]
mod tests;
