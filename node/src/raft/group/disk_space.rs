//! What a primary does when disks fill up: it goes where there is room, or refuses writes in time. Every replica
//! keeps less of its log, and a follower stays behind rather than fill its disk.

use super::Group;
use crate::raft::Shell;
use crate::shared::messages::{HostEvent, ToExecutor};
use crate::shared::records::{InternalRecord, without_commands};
use bytes::Bytes;
use holdfast_consensus::PeerProgress;
use holdfast_consensus::kind::{HEARTBEAT, HEARTBEAT_RESPONSE};
use holdfast_consensus::log::index::Extent;
use holdfast_platform::room::{Lack, Room};
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{FRAME_LEN_MAX, Response};
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The logs behind the checkpoints of all replicas take no more than this part of the disk. With what they keep for an
/// archive that is away it is a quarter, which the log store needs once more to rewrite them.
const LOG_TAILS_DISK_PART: u64 = 64;
/// The same for what is kept for followers that catch up.
const LAGS_DISK_PART: u64 = 8;
/// Between two hand-overs for want of room.
const FLEE_EVERY: Duration = Duration::from_secs(2);
/// Replicas count as heard anew all the time, and a new primary has heard none: half a second of silence.
const LACKING_TICKS: u32 = 10;
const LAG_ENTRIES_MAX: u64 = v1::ReplicaStatus::KEEPS_UP_WITHIN;
/// From so many bytes on entries claim their room. With shorter ones a disk is seen to be short of it in time.
const LONG_BYTES: u64 = 64 << 10;
/// A follower that has answered no heartbeat for so long is not counted on to store a long entry.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// One that has stored nothing for so long gets no further by itself.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// Between two checkpoints that are to replace long entries.
const HURRY_EVERY: Duration = Duration::from_secs(30);
/// Between two lines about entries that do not fit.
const COMPLAIN_EVERY: Duration = Duration::from_secs(10);

/// The disks of a shard's replicas, as their messages tell.
#[derive(Default)]
pub(super) struct Disks {
    /// Replicas whose disks are nearly full.
    short: BTreeSet<RaftId>,
    /// [`Room::longest_entry`] of each follower, and when it has said so.
    longest: BTreeMap<RaftId, (u64, Duration)>,
    fled_at: Option<Duration>,
    /// Ticks for which too few replicas with room were heard.
    lacking: u32,
    /// The term whose leader said last that it does without replicas that are short of room.
    spared_in: Option<u64>,
    pace: Pace,
    untaken: Option<Untaken>,
    /// Followers whose next entries are too long for their disks, and their room for a checkpoint.
    blocked: BTreeMap<RaftId, u64>,
    /// When the way is next cleared for them.
    clear_from: Duration,
    complain_from: Duration,
    /// When a checkpoint is next asked for, to be rid of a long entry.
    hurry_from: Duration,
}

/// What a follower has had no room for.
struct Untaken {
    bytes: u64,
    /// Index and term of its first entry.
    first: (LogIndex, Term),
    /// That of the leader who sent it.
    term: Term,
    _lack: Lack,
}

/// Whether the voters with room keep up. One whose disk hangs still answers heartbeats.
#[derive(Default)]
struct Pace {
    /// The end of the log at the last look, and the ticks until the next.
    end: u64,
    ticks: u32,
    is_kept: bool,
}

impl Pace {
    fn tick(&mut self, with_room: &[PeerProgress], members: &v1::Membership, end: u64) {
        if self.ticks == 0 {
            let is_kept = is_quorum(members, with_room, |peer| peer.matched.0 >= self.end);
            *self = Self { end, ticks: LACKING_TICKS, is_kept };
        }
        self.ticks -= 1;
    }
}

/// Whether those of `peers` that count can commit: while the voters change that takes a majority of the old and of the new ones.
fn is_quorum(
    members: &v1::Membership,
    peers: &[PeerProgress],
    counts: impl Fn(&PeerProgress) -> bool,
) -> bool {
    let is_majority = |voters: &[u64]| {
        let counted = peers.iter().filter(|peer| voters.contains(&peer.raft_id.0) && counts(peer));
        voters.is_empty() || counted.count() > voters.len() / 2
    };
    is_majority(&members.voters) && (is_majority(&members.voters_outgoing))
}

impl Disks {
    /// Until the followers have told what it left them.
    pub(super) fn note_long_entry(&mut self, bytes: u64) {
        for (longest, _) in self.longest.values_mut() {
            *longest = longest.saturating_sub(bytes / 2);
        }
    }

    /// Each message says how its sender's disk is.
    pub(super) fn hear(&mut self, now: Duration, message: &v1::RaftMessage) {
        if message.short_of_room {
            self.short.insert(RaftId(message.from));
        } else if !self.short.is_empty() {
            self.short.remove(&RaftId(message.from));
        }
        if message.kind == HEARTBEAT {
            self.spared_in = message.spares_short.then_some(message.term);
        } else if message.kind == HEARTBEAT_RESPONSE || message.longest_entry.is_some() {
            self.forget_silent(now);
            if message.room_for_checkpoint > 0 {
                self.blocked.insert(RaftId(message.from), message.room_for_checkpoint);
            } else {
                self.blocked.remove(&RaftId(message.from));
            }
            self.longest
                .insert(RaftId(message.from), (message.longest_entry.unwrap_or(u64::MAX), now));
        }
    }

    /// Says to a leader or candidate what this disk takes.
    pub(super) fn tell(&self, room: &Room, message: &mut v1::RaftMessage) {
        message.longest_entry = Some(room.longest_entry());
        if self.untaken.is_some() && !room.is_nearly_full() {
            message.room_for_checkpoint = room.left_for_checkpoints();
        }
    }

    fn forget_silent(&mut self, now: Duration) {
        self.longest.retain(|_, (_, heard)| now < *heard + HEARD_WITHIN);
        self.blocked.retain(|id, _| self.longest.contains_key(id));
    }
}

pub(super) fn is_long(bytes: u64) -> bool {
    bytes >= LONG_BYTES
}

impl Group {
    /// The entry that is about to be proposed; or refusals in its place, if it is too long for this disk or for a majority.
    pub(super) fn fit_entry(&mut self, now: Duration, room: &Room, entry: Bytes) -> Bytes {
        let bytes = entry.len() as u64;
        if !is_long(bytes) {
            return entry;
        }
        self.disks.forget_silent(now);
        if !self.majority_has_room(room, bytes) || !room.claim(bytes) {
            self.complain(now, bytes, "writes are refused that do not fit on the disks");
            let rest = without_commands(&entry);
            // The shard's own records go to the log either way.
            if is_long(rest.len() as u64) {
                room.claim(rest.len() as u64);
            }
            return rest;
        }
        self.disks.note_long_entry(bytes);
        entry
    }

    /// About the longest entry that this disk and a majority of the disks have room for.
    pub(super) fn longest_entry(&mut self, now: Duration, room: &Room) -> u64 {
        self.disks.forget_silent(now);
        let mut halves = std::iter::successors(Some(1 << 30), |bytes| Some(bytes / 2));
        let fits = |bytes| bytes <= room.longest_entry() && self.majority_has_room(room, bytes);
        halves.find(|bytes| !is_long(*bytes) || fits(*bytes)).expect("one is short")
    }

    /// Leaves out expiries and evictions whose names are too long for what is left of the disks: the log of all replicas there
    /// would wait for room in the middle of the entry. They may take the room that clients leave, and the executor finds them again.
    pub(in crate::raft) fn fit_deletions(
        &mut self,
        now: Duration,
        room: &Room,
        records: &mut Vec<InternalRecord>,
    ) {
        let mut bytes = 0;
        records.retain(|record| {
            let len = record.0.len() as u64;
            if !is_long(len) || !record.is_deletion() {
                return true;
            }
            let fits = room.could_claim(bytes + len);
            if fits {
                bytes += len;
            } else {
                self.complain(now, len, "keys stay whose names do not fit on the disks");
            }
            fits
        });
    }

    /// For the links, which let long writes in.
    pub(super) fn publish_followers_memory(&mut self, now: Duration) {
        self.shared
            .peers
            .followers_memory
            .store(self.transferees.least_memory(now), Ordering::Relaxed);
    }

    fn majority_has_room(&self, room: &Room, bytes: u64) -> bool {
        let own = (self.shared.raft_id, room.longest_entry());
        let heard =
            || self.disks.longest.iter().map(|(id, (longest, _))| (*id, *longest)).chain([own]);
        let has_room = |peer: &PeerProgress| {
            heard().any(|(id, longest)| id == peer.raft_id && bytes <= longest)
        };
        // That too few are heard is no reason to speak of full disks.
        heard().all(|(_, longest)| bytes <= longest)
            || is_quorum(&self.replica.membership(), &self.replica.progress(), has_room)
    }

    /// False: the entries of this message would fill the disk, so that the log of all replicas here could not even shrink.
    pub(super) fn claim_room(
        &mut self,
        now: Duration,
        message: &v1::RaftMessage,
        room: &Arc<Room>,
    ) -> bool {
        let bytes_of =
            |entries: &[v1::RaftEntry]| entries.iter().map(|entry| entry.data.len() as u64).sum();
        // A leader that does without this replica refuses no writes for it: then short entries fill its disk too.
        let is_spared = self.disks.spared_in == Some(message.term) && room.is_short();
        if !is_long(bytes_of(&message.entries)) && !is_spared {
            return true;
        }
        // Nothing is written of what is sent again, or does not follow on the log, and its leader waits for the answer.
        let (term, place) =
            (Term(message.term), |it: &v1::RaftEntry| (LogIndex(it.index), Term(it.term)));
        let known = message.entries.partition_point(|entry| self.replica.has_entry(place(entry)));
        let bytes = bytes_of(&message.entries[known..]);
        if bytes == 0
            || term < self.shared.role.term()
            || !self.replica.has_entry((LogIndex(message.index), Term(message.log_term)))
            || room.claim(bytes)
        {
            return true;
        }
        self.complain(now, bytes, "entries are left untaken that do not fit on the disk");
        let (first, _lack) = (place(&message.entries[known]), Lack::new(Arc::clone(room)));
        self.disks.untaken = Some(Untaken { bytes, first, term, _lack });
        false
    }

    fn complain(&mut self, now: Duration, bytes: u64, text: &str) {
        if now >= self.disks.complain_from {
            self.disks.complain_from = now + COMPLAIN_EVERY;
            tracing::warn!(shard = %self.shard(), bytes, text);
        }
    }

    /// A follower that has no room for an entry may have it for a checkpoint: on another disk, or when the value is gone.
    fn clear_way(&mut self, now: Duration) {
        if self.disks.blocked.is_empty() || now < self.disks.clear_from {
            return;
        }
        let data_bytes = self.shared.data.used_bytes();
        let is_helped = |id| self.disks.blocked.get(id).is_some_and(|room| data_bytes <= *room);
        let followers = self.shared.peers.followers();
        let stuck = followers.iter().filter(|it| is_helped(&it.raft_id) && it.lag >= STUCK_AFTER);
        let Some(next) = stuck.map(|it| LogIndex(it.matched.0 + 1)).max() else { return };
        self.disks.clear_from = now + STUCK_AFTER;
        if next.0 <= self.replica.status().checkpoint_index {
            self.drop_log(now, next);
        } else if next <= self.shared.progress.applied_index() {
            self.handle.executor.send(ToExecutor::Checkpoint(None));
        }
    }

    /// An entry that would not be taken now may be what keeps the next of its kind out, and then no writes push it out of the tail.
    fn drop_long_entry(&mut self, now: Duration, room: &Room) {
        let longest = Some(room.longest_entry()).filter(|bytes| *bytes < FRAME_LEN_MAX as u64);
        if let Some(long) = longest.and_then(|bytes| self.replica.last_long_entry(bytes)) {
            self.drop_log(now, long);
        }
    }

    /// Such entries leave the log once a checkpoint has them. The archive and followers are waited for only while this node could
    /// read them: else each primary in turn would end at the try.
    pub(super) fn drop_entries_beyond_memory(&mut self, now: Duration, shell: &Shell) {
        let Some(long) = *lock(&self.shared.checkpoints.long_entries) else { return };
        let is_urgent = !long.are_borne(shell.node.memory_bytes, shell.data_bytes());
        let checkpoint = LogIndex(self.replica.status().checkpoint_index);
        if long.last > checkpoint {
            if is_urgent && now >= self.disks.hurry_from {
                self.disks.hurry_from = now + HURRY_EVERY;
                self.handle.executor.send(ToExecutor::Checkpoint(None));
            }
            return;
        }
        if is_urgent {
            // The term of any other entry may have to be read.
            self.replica.drop_log(checkpoint);
        } else if !self.drop_log(now, long.last) {
            return;
        }
        lock(&self.shared.checkpoints.long_entries).take_if(|now| now.last == long.last);
    }

    /// See [`holdfast_consensus::log::index`].
    pub(super) fn drop_entries_beyond_index(&mut self, now: Duration, shell: &Shell) {
        let (first, last) = self.replica.stored_range();
        if !self.index_share.count(last.0 - first.0) {
            return;
        }
        let (checkpoint, applied) =
            (self.replica.status().checkpoint_index, self.shared.progress.applied_index().0);
        let extent = Extent { truncated: first.0, checkpoint, applied };
        let remedy = self.index_share.remedy(extent, shell.node.shards.count() as u64);
        if let Some(to) = remedy.drop_to.map(LogIndex) {
            let needed = self.needed_after(now, first);
            if remedy.is_urgent && needed < to {
                tracing::warn!(shard = %self.shard(), %needed, %to, "the logs have too many entries for the memory: some go that the archive or a follower needs");
            }
            // A follower that gets on slowly would cost a sync at each tick.
            let is_archived_part = self.shared.archive.archived(now) == Some(needed);
            if remedy.is_urgent || needed >= to {
                self.replica.drop_log(to);
            } else if is_archived_part {
                self.replica.drop_log(needed);
            }
        }
        if remedy.needs_checkpoint && self.index_share.asks(now, checkpoint) {
            self.handle.executor.send(ToExecutor::Checkpoint(None));
        }
    }

    /// By the archive, or by a follower that is not left behind the `first` yet, silent or not.
    fn needed_after(&self, now: Duration, first: LogIndex) -> LogIndex {
        let shared = &self.shared;
        let peers = if shared.role.is_leader() { self.replica.progress() } else { Vec::new() };
        let followers = peers.iter().filter(|peer| peer.snapshot || peer.matched >= first);
        followers
            .map(|peer| peer.matched)
            .chain(shared.archive.archived(now))
            .min()
            .unwrap_or(LogIndex(u64::MAX))
    }

    /// Not before it is archived, nor under a follower that is on its way there: false then.
    fn drop_log(&mut self, now: Duration, to: LogIndex) -> bool {
        let shared = &self.shared;
        let followers = shared.peers.followers();
        let is_stuck = |id| followers.iter().any(|it| it.raft_id == id && it.lag >= STUCK_AFTER);
        let needs_it =
            |peer: &PeerProgress| peer.matched < to && (peer.snapshot || !is_stuck(peer.raft_id));
        let is_needed = shared.archive.archived(now).is_some_and(|archived| archived < to)
            || shared.role.is_leader() && self.replica.progress().iter().any(needs_it);
        if !is_needed {
            self.replica.drop_log(to);
        }
        !is_needed
    }

    /// Whether to leave these entries: they would take the room of the checkpoint that alone can free any. A leader that
    /// needs this replica gets it, unless that would only fill the disk, which stops the node's other replicas too.
    pub(super) fn stays_behind(&self, append: &v1::RaftMessage, room: &Room) -> bool {
        let is_hopeless = || {
            room.left_for_checkpoints() == 0
                && append.commit.saturating_sub(append.index) > LAG_ENTRIES_MAX
        };
        self.shared.checkpoints.is_clogged.load(Ordering::Relaxed)
            && room.is_short()
            && (self.disks.spared_in == Some(append.term) || is_hopeless())
    }

    /// What a leader's heartbeats say.
    pub(super) fn spares_short(&self) -> bool {
        let shared = &self.shared;
        self.disks.pace.is_kept && shared.role.is_serving() && !shared.limits.is_out_of_room()
    }

    /// Writes go before what is kept for others.
    pub(super) fn fit_log(&mut self, now: Duration, room: &Room) {
        self.disks.untaken.take_if(|it| {
            room.could_claim(it.bytes)
                || it.term < self.shared.role.term()
                || self.replica.has_entry(it.first)
        });
        self.replica.limit_log_tail(room.share_of_a_log(u64::MAX, LOG_TAILS_DISK_PART));
        // A longer log would take longer to send than the next checkpoint. Room must stay to copy it: only so is it freed.
        let data_bytes = self.shared.data.used_bytes();
        let lag = room.share_of_a_log(data_bytes, LAGS_DISK_PART);
        self.replica.allow_lag(lag.min(room.spare_for_log() / 2));
        if room.is_short() {
            self.replica.shorten_log();
        } else {
            self.drop_long_entry(now, room);
        }
    }

    /// Writes need room on a majority of the disks, and on the primary's.
    pub(super) fn look_at_disks(&mut self, now: Duration, shell: &Shell) {
        let own_short = shell.node.room.is_short();
        if !own_short && self.disks.short.is_empty() {
            (self.disks.lacking, self.disks.pace) = Default::default();
            return self.refuse_writes(shell, false);
        }
        self.clear_way(now);
        let own = self.shared.raft_id;
        let mut voters = self.replica.progress();
        self.disks.short.retain(|id| voters.iter().any(|peer| peer.raft_id == *id));
        let short = &self.disks.short;
        let is_short = |id| if id == own { own_short } else { short.contains(&id) };
        voters.retain(|peer| peer.voter && !is_short(peer.raft_id));
        let (last, members) = (self.replica.status().last_index, self.replica.membership());
        let full = !is_quorum(&members, &voters, |_| true);
        self.disks.pace.tick(&voters, &members, last);
        voters.retain(|peer| peer.active);
        let enough = is_quorum(&members, &voters, |_| true);
        let fit = |peer: &&PeerProgress| {
            peer.raft_id != own && !peer.snapshot && peer.matched.0 + LAG_ENTRIES_MAX >= last
        };
        let heir = voters
            .iter()
            .filter(fit)
            .max_by_key(|peer| (self.transferees.is_fit(peer.raft_id), peer.matched));
        if let Some(heir) = heir.filter(|_| own_short && enough) {
            self.flee(now, heir.raft_id);
        }
        let lacks = !enough || own_short && heir.is_none();
        self.disks.lacking = if lacks { self.disks.lacking.saturating_add(1) } else { 0 };
        self.refuse_writes(shell, full || self.disks.lacking >= LACKING_TICKS);
    }

    fn flee(&mut self, now: Duration, to: RaftId) {
        if self.disks.fled_at.is_some_and(|at| now < at + FLEE_EVERY) {
            return;
        }
        self.disks.fled_at = Some(now);
        let done = self.replica.transfer_leader(now, to);
        tracing::warn!(shard = %self.shard(), %to, ?done, "low on disk space, handing leadership over");
    }

    fn refuse_writes(&self, shell: &Shell, out: bool) {
        let shared = &self.shared;
        if !shared.role.is_serving() || shared.limits.is_out_of_room() == out {
            return;
        }
        let shard = shared.shard;
        shared.limits.set_out_of_room(out);
        shared.links.broadcast(&Response::OutOfRoom { shard, out });
        let (kind, text) = if out {
            ("disk-full", "writes are refused: the disks of its replicas are full")
        } else {
            ("disk-has-room", "writes are accepted again: the disks have free space")
        };
        tracing::warn!(%shard, text);
        shell.event(HostEvent::Report { shard, kind, text: text.to_owned() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(raft_id: u64, matched: u64) -> PeerProgress {
        let (raft_id, matched) = (RaftId(raft_id), LogIndex(matched));
        PeerProgress { raft_id, matched, active: true, snapshot: false, voter: true }
    }

    /// Or the entry that lets it go is never committed.
    #[test]
    fn a_copy_that_leaves_is_not_spared_while_the_old_voters_need_it() {
        let is_spared = |voters: &[u64], old: &[u64]| {
            let (voters, voters_outgoing) = (voters.to_vec(), old.to_vec());
            let members = v1::Membership { voters, voters_outgoing, ..Default::default() };
            let mut pace = Pace::default();
            pace.tick(&[peer(1, 5), peer(2, 5), peer(4, 5)], &members, 5);
            pace.is_kept
        };
        assert!(!is_spared(&[1, 4], &[1, 3]));
        assert!(is_spared(&[1, 2, 4], &[1, 2, 3]) && is_spared(&[1, 2, 3], &[]));
    }

    #[test]
    fn a_voter_that_stores_nothing_any_more_is_no_reason_to_spare_another() {
        let mut pace = Pace::default();
        let members = v1::Membership { voters: vec![1, 2, 3], ..Default::default() };
        let mut is_kept = |[first, second]: [u64; 2], end| {
            let with_room = [peer(1, first), peer(2, second)];
            (0..LACKING_TICKS).for_each(|_| pace.tick(&with_room, &members, end));
            pace.is_kept
        };
        assert!(is_kept([10, 9], 10) && is_kept([20, 15], 20));
        assert!(!is_kept([30, 15], 30) && !is_kept([30, 15], 30));
        assert!(is_kept([30, 30], 30));
    }
}
