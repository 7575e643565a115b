//! Three members in one thread, on virtual time.

use std::assert_matches;
use std::collections::{BTreeSet, VecDeque};

use holdfast_consensus::LogStore;
use holdfast_consensus::log::memory::MemoryStore;

use super::*;
use crate::metadata::command::{ChangeUsers, Found, RecordEvent};

const SNAPSHOT_EVERY: u64 = 16;

#[derive(Default)]
struct Disk {
    /// 0: as a founder.
    folder: u64,
    log: MemoryStore,
    /// All that was ever written.
    writes: Vec<LogWrite>,
    snapshots: BTreeMap<LogIndex, Bytes>,
}

#[derive(Default)]
struct Cluster {
    now: Now,
    disks: BTreeMap<u64, Disk>,
    groups: BTreeMap<u64, Group<u64>>,
    messages: VecDeque<v1::RaftMessage>,
    answers: BTreeMap<u64, ProposeResult>,
    asked: u64,
    lost: BTreeMap<u64, String>,
    /// In the files of those that start.
    unlisted: Vec<u64>,
}

impl Disk {
    /// What a copy of it was that was made when it had so many writes.
    fn copied_at(&self, writes: usize) -> Self {
        let writes = self.writes[..writes].to_vec();
        let mut log = MemoryStore::new();
        log.write(&writes, true).unwrap();
        Self { folder: self.folder, log, writes, snapshots: self.snapshots.clone() }
    }
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self::default();
        (1..=3).for_each(|id| cluster.start_member(id));
        cluster
    }

    fn start_member(&mut self, id: u64) {
        let disk = self.disks.entry(id).or_default();
        let config = GroupConfig {
            snapshot_every: SNAPSHOT_EVERY,
            cache_bytes: 1000,
            cipher: Cipher::new(["secret"]),
            log_tail_bytes: 1000,
            ..GroupConfig::new(
                raft_id(SentinelId(id), disk.folder),
                (1..=3).filter(|id| !self.unlisted.contains(id)).map(SentinelId).collect(),
            )
        };
        let stored = disk.log.load(ShardId::METADATA).unwrap();
        let metadata = stored_snapshot(stored.as_ref())
            .map(|index| config.cipher.read::<Metadata>(&disk.snapshots[&index]).unwrap());
        let (reader, metadata) = (disk.log.reader(), metadata.unwrap_or_default());
        let group = Group::open(&config, self.now.monotonic, id, stored, reader, metadata);
        self.groups.insert(id, group.unwrap());
        self.settle(id);
    }

    /// The machine comes back with another disk, and the sentinel as a new member.
    fn lose_disk(&mut self, id: u64) {
        self.groups.remove(&id);
        let folder = self.disks[&id].folder + 1;
        self.disks.insert(id, Disk { folder, ..Default::default() });
        self.start_member(id);
    }

    fn tick_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..200 {
            if done(self) {
                return;
            }
            self.tick();
        }
        panic!("waited in vain until {what}");
    }

    /// A member tells the others who it is.
    fn introduce(&mut self, introduction: &v1::SentinelIntroduction) {
        let own = introduction.sentinel;
        for other in [1, 2, 3].into_iter().filter(|other| *other != own) {
            let Some(group) = self.groups.get_mut(&other) else { continue };
            let answer = group.introduced(self.now, introduction);
            if let Some(group) = self.groups.get_mut(&own) {
                group.answered(&answer);
            }
        }
    }

    /// Carries out everything that a member wants.
    fn settle(&mut self, id: u64) {
        for introduction in self.perform(id) {
            self.introduce(&introduction);
        }
    }

    /// Gives what is to be told to others.
    fn perform(&mut self, id: u64) -> Vec<v1::SentinelIntroduction> {
        let mut introductions = Vec::new();
        let (group, disk) = (self.groups.get_mut(&id).unwrap(), self.disks.get_mut(&id).unwrap());
        let mut effects = Vec::new();
        loop {
            group.ready(self.now, &mut effects);
            if effects.is_empty() {
                return introductions;
            }
            for effect in effects.drain(..) {
                match effect {
                    Effect::Send(messages) => self.messages.extend(messages),
                    Effect::Write(writes) => {
                        disk.log.write(&writes, true).unwrap();
                        disk.writes.extend(writes);
                    }
                    Effect::SaveSnapshot(index, state) => {
                        disk.snapshots.insert(index, state);
                    }
                    Effect::DropSnapshotsBefore(index) => {
                        disk.snapshots.retain(|known, _| *known >= index);
                    }
                    Effect::Publish(_) => {}
                    Effect::Answer(asker, result) => {
                        self.answers.insert(asker, result);
                    }
                    Effect::Introduce(introduction) => introductions.push(introduction),
                    Effect::Lost(reason) => drop(self.lost.insert(id, reason)),
                    Effect::Fail(reason) => panic!("{reason}"),
                }
            }
        }
    }

    /// One tick and all that it leads to.
    fn tick(&mut self) {
        self.now.monotonic += TICK;
        for id in self.groups.keys().copied().collect::<Vec<_>>() {
            self.groups.get_mut(&id).unwrap().tick(self.now);
            self.settle(id);
        }
        while let Some(message) = self.messages.pop_front() {
            let to = sentinel_of(RaftId(message.to));
            if let Some(group) = self.groups.get_mut(&to.0) {
                group.receive(self.now, message);
                self.settle(to.0);
            }
        }
    }

    fn leader(&mut self) -> u64 {
        for _ in 0..50 {
            if let Some((id, _)) = self.groups.iter().find(|(_, g)| g.published().leads) {
                return *id;
            }
            self.tick();
        }
        panic!("no leader");
    }

    fn propose(&mut self, id: u64, command: Command) -> ProposeResult {
        self.asked += 1;
        self.groups.get_mut(&id).unwrap().propose(self.now, command, self.asked);
        self.settle(id);
        for _ in 0..50 {
            if let Some(result) = self.answers.remove(&self.asked) {
                return result;
            }
            self.tick();
        }
        panic!("no answer");
    }

    fn propose_to_leader(&mut self, command: Command) {
        let leader = self.leader();
        self.propose(leader, command).unwrap();
    }

    fn assert_equal_states(&mut self) {
        (0..20).for_each(|_| self.tick());
        let states = self.groups.values().map(|g| g.published().metadata.encode_snapshot());
        assert_eq!(states.collect::<BTreeSet<_>>().len(), 1);
        for snapshot in self.disks.values().flat_map(|disk| disk.snapshots.values()) {
            assert!(Metadata::decode_snapshot(snapshot).is_err(), "a snapshot is stored in clear");
        }
    }
}

fn found() -> Command {
    let spec = v1::ClusterSpec { shards: 1, replicas: 3, databases: 16, ..Default::default() };
    Command::Found(Found { cluster_id: vec![1; 16].into(), spec: Some(spec) })
}

fn event(text: &str) -> Command {
    Command::RecordEvent(RecordEvent { text: text.to_owned(), ..Default::default() })
}

#[test]
fn short_changes_that_rewrite_long_users_do_not_pile_up_in_the_log() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let user = |number| v1::UserChange {
        name: format!("u{number}"),
        rules: format!("~{}", "a".repeat(60_000)),
        ..Default::default()
    };
    let changes = (0..30).map(user).collect();
    cluster.propose_to_leader(Command::ChangeUsers(ChangeUsers { changes }));
    for is_cut in [false, true] {
        let step = Some(v1::access_change::Step::ExpireMs(1));
        cluster.propose_to_leader(Command::ChangeAccess(v1::AccessChange { step }));
        (0..20).for_each(|_| cluster.tick());
        assert!(cluster.disks.values().all(|disk| disk.snapshots.is_empty() != is_cut));
    }
}

#[test]
fn long_changes_do_not_fill_the_log() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let applied = |cluster: &Cluster| cluster.groups[&1].published().applied_index;
    let before = applied(&cluster);
    let (name, rules) = ("joe".to_owned(), format!("~{}", "a".repeat(LONG_ENTRY_BYTES)));
    let changes = vec![v1::UserChange { name, rules, ..Default::default() }];
    let refused = cluster.propose(1, Command::ChangeUsers(ChangeUsers { changes }));
    assert_matches!(refused, Err(ProposeError::Rejected(_)));
    assert_eq!(applied(&cluster), before);

    cluster.propose_to_leader(event(&"a".repeat(SNAPSHOT_EVERY_BYTES)));
    cluster.assert_equal_states();
    assert!(applied(&cluster) < SNAPSHOT_EVERY);
    assert!(cluster.disks.values().all(|disk| !disk.snapshots.is_empty()));
}

#[test]
fn a_new_group_elects_its_first_member_soon_and_applies_everywhere() {
    let mut cluster = Cluster::start();
    assert_eq!(cluster.leader(), 1);
    assert!(cluster.now.monotonic <= 5 * TICK, "{:?}", cluster.now);
    assert_eq!(cluster.propose(1, found()).unwrap(), Outcome::Done);
    let again = cluster.propose(1, found());
    assert_matches!(again, Err(ProposeError::Rejected(Rejection::AlreadyFounded)));
    assert_matches!(cluster.propose(2, found()), Err(ProposeError::NotLeader));
    cluster.assert_equal_states();
    let known = cluster.groups[&2].published();
    assert_eq!((known.leader, known.topology.version), (Some(SentinelId(1)), 1));
}

#[test]
fn another_member_takes_over_and_the_former_leader_catches_up() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    cluster.groups.remove(&1);
    cluster.propose_to_leader(event("while the first leader was away"));
    cluster.start_member(1);
    cluster.assert_equal_states();
    let metadata = &cluster.groups[&1].published().metadata;
    assert!(metadata.events_after(0, 0).any(|e| e.text.starts_with("while")));
}

#[test]
fn a_planned_end_needs_no_election_timeout() {
    let mut cluster = Cluster::start();
    cluster.leader();
    (0..5).for_each(|_| cluster.tick());
    let began = cluster.now.monotonic;
    assert!(cluster.groups.get_mut(&1).unwrap().hand_over(cluster.now));
    assert!(!cluster.groups.get_mut(&2).unwrap().hand_over(cluster.now));
    cluster.tick();
    assert!(!cluster.groups[&1].is_leader());
    cluster.leader();
    assert!(cluster.now.monotonic <= began + 2 * TICK);
}

#[test]
fn hand_overs_come_to_every_member() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let leaders = [(); 4].map(|()| {
        let leader = cluster.leader();
        cluster.propose_to_leader(event("all have the same, and are heard"));
        (0..2).for_each(|_| cluster.tick());
        assert!(cluster.groups.get_mut(&leader).unwrap().hand_over(cluster.now));
        cluster.tick();
        leader
    });
    assert_eq!(leaders, [1, 2, 3, 1]);
}

#[test]
fn a_change_that_a_lost_leader_proposed_has_no_known_outcome() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let mut cut_off = cluster.groups.remove(&1).unwrap();
    cut_off.propose(cluster.now, event("alone"), 99);
    cluster.propose_to_leader(event("of the others"));
    cluster.groups.insert(1, cut_off);
    cluster.assert_equal_states();
    assert_matches!(cluster.answers[&99], Err(ProposeError::Unknown));
}

#[test]
fn a_member_that_was_away_for_long_gets_the_state_as_a_snapshot() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    cluster.groups.remove(&3);
    // Two snapshots and more than the tail of the log that is kept.
    let text = "x".repeat(200);
    (0..2 * SNAPSHOT_EVERY + 10).for_each(|_| cluster.propose_to_leader(event(&text)));
    assert!(cluster.disks[&1].snapshots.len() <= 2, "old ones go");
    cluster.start_member(3);
    cluster.assert_equal_states();
    assert_eq!(cluster.disks[&3].snapshots.len(), 1);
    // What was installed is what a restart loads.
    cluster.groups.remove(&3);
    cluster.start_member(3);
    cluster.propose_to_leader(event("last"));
    cluster.assert_equal_states();
}

#[test]
fn a_lost_disk_is_made_up_for_so_that_the_next_one_may_be_lost() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    for id in [1, 2, 3, 1] {
        cluster.lose_disk(id);
        assert!(!cluster.groups[&id].published().waits_for.is_empty(), "it has nothing yet");
        cluster.tick_until("it votes", |c| c.groups[&id].published().waits_for.is_empty());
        cluster.propose_to_leader(event("after a loss"));
    }
    cluster.assert_equal_states();
    assert_eq!(cluster.groups[&1].published().metadata.events_after(0, 0).count(), 5);
    // The last newcomer and one other are a majority.
    cluster.groups.remove(&2);
    cluster.propose_to_leader(event("with one that is new"));
}

#[test]
fn a_newcomer_without_a_majority_of_the_others_changes_nothing() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    cluster.groups.remove(&3);
    cluster.propose_to_leader(event("acknowledged by 1 and 2"));
    cluster.groups.remove(&2);
    cluster.start_member(3);
    cluster.lose_disk(1);
    (0..100).for_each(|_| cluster.tick());
    assert!(cluster.groups.values().all(|group| !group.published().leads));
    cluster.start_member(2);
    cluster.tick_until("1 votes", |c| c.groups[&1].published().waits_for.is_empty());
    cluster.assert_equal_states();
    let metadata = &cluster.groups[&1].published().metadata;
    assert!(metadata.events_after(0, 0).any(|e| e.text.starts_with("acknowledged")));
}

#[test]
fn a_second_process_for_a_sentinel_that_lives_is_not_let_in() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    (0..5).for_each(|_| cluster.tick());
    let copy = v1::SentinelIntroduction {
        sentinel: 2,
        standing: v1::SentinelStanding::Member.into(),
        raft_id: raft_id(SentinelId(2), 9).0,
        ..Default::default()
    };
    let now = cluster.now;
    let answer = cluster.groups.get_mut(&1).unwrap().introduced(now, &copy);
    assert!(answer.refusal.contains("another process is sentinel 2"), "{answer:?}");
    cluster.assert_equal_states();
    assert!(cluster.groups[&2].published().waits_for.is_empty());
}

#[test]
fn who_was_replaced_gives_its_data_up() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let former = std::mem::take(cluster.disks.get_mut(&3).unwrap());
    cluster.lose_disk(3);
    cluster.tick_until("3 votes", |c| c.groups[&3].published().waits_for.is_empty());
    cluster.groups.remove(&3);
    cluster.disks.insert(3, former);
    cluster.start_member(3);
    cluster.tick_until("it knows", |c| c.lost.contains_key(&3));
    assert!(cluster.lost[&3].contains("another data directory"), "{:?}", cluster.lost);
}

#[test]
fn an_old_copy_of_a_folder_is_noticed() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    let early = cluster.disks[&2].writes.len();
    cluster.propose_to_leader(event("later"));
    (0..5).for_each(|_| cluster.tick());
    cluster.groups.remove(&2);
    let copy = cluster.disks[&2].copied_at(early);
    cluster.disks.insert(2, copy);
    cluster.start_member(2);
    cluster.tick_until("it knows", |c| c.lost.contains_key(&2));
}

#[test]
fn who_has_what_a_majority_of_old_copies_lacks_gives_its_data_up() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    (0..5).for_each(|_| cluster.tick());
    let early = [2, 3].map(|id| (id, cluster.disks[&id].writes.len()));
    (0..3).for_each(|_| cluster.propose_to_leader(event("later")));
    (0..5).for_each(|_| cluster.tick());
    cluster.groups.clear();
    for (id, writes) in early {
        cluster.disks.insert(id, cluster.disks[&id].copied_at(writes));
        cluster.start_member(id);
    }
    (0..5).for_each(|_| cluster.propose_to_leader(event("other")));
    cluster.start_member(1);
    cluster.tick_until("it knows", |c| c.lost.contains_key(&1));
    assert_eq!(cluster.lost.len(), 1);
}

#[test]
fn a_leader_that_was_just_deposed_sends_nobody_away() {
    const HEARTBEAT: u32 = 8;
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [own, asker] = [leader, 1 + leader % 3].map(|id| cluster.groups[&id].introduction());
    let (to, from, term) = (own.raft_id, asker.raft_id, own.term + 1);
    let group = cluster.groups.get_mut(&leader).unwrap();
    group.receive(
        cluster.now,
        v1::RaftMessage { kind: HEARTBEAT, to, from, term, ..Default::default() },
    );
    assert!(!group.introduced(cluster.now, &asker).you_are_removed);
}

#[test]
fn an_answer_to_its_former_self_does_not_concern_a_member() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let other = 1 + leader % 3;
    let question = cluster.groups[&other].introduction();
    let answer = cluster.groups.get_mut(&leader).unwrap().introduced(cluster.now, &question);
    assert!(answer.you_stored > 0);
    cluster.lose_disk(other);
    cluster.groups.get_mut(&other).unwrap().answered(&answer);
    cluster.settle(other);
    assert_eq!(cluster.lost, BTreeMap::new());
}

#[test]
fn a_member_that_is_no_longer_listed_is_named_and_loses_its_vote() {
    let mut cluster = Cluster::start();
    cluster.propose_to_leader(found());
    cluster.groups.clear();
    cluster.unlisted = vec![3];
    cluster.start_member(1);
    assert!(cluster.groups[&1].published().waits_for.contains("sentinel 3"));
    cluster.start_member(2);
    let leader = cluster.leader();
    assert_eq!(cluster.groups[&leader].published().voters.len(), 3);
    (0..12_000 / TICK.as_millis()).for_each(|_| cluster.tick());
    assert_eq!(cluster.groups[&leader].published().voters.len(), 2);
}
