//! Options of one replica.

use std::time::Duration;

use holdfast_memory::pool::{Account, Class};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};

use crate::state::Recovery;

/// Options of one replica. [`ReplicaConfig::new`] has the defaults that the project runs with.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The group this replica belongs to; only a label here.
    pub shard: ShardId,
    /// This replica's own id, never reused.
    pub raft_id: RaftId,
    /// Voters of a founding group, used only when nothing is stored yet. Empty: a replica that
    /// joins an existing group and learns the membership from a snapshot.
    pub founding_voters: Vec<RaftId>,
    /// The group's last recovery as far as the shell knows; this replica takes part in it.
    pub recovery: Recovery,
    /// Its machine lost power while this replica took part in this recovery, and with it, perhaps,
    /// entries that were acknowledged: it takes part in nothing before a later one.
    pub cut_in: Option<u64>,
    /// What is stored is an earlier state of this replica. It is held, and no recovery makes up for that.
    pub put_back: bool,
    /// The group was founded anew from this replica's data ([`crate::StoredState::refounded`]): entries up to
    /// this one are the former group's, whose changes of the membership have no effect.
    pub refounded_at: LogIndex,
    /// It stops when a leader's log contradicts what it knows to be committed, also outside of a recovery: the others' folders
    /// were put back. Default: no, for what only this replica has may be worth more than they are.
    pub yields_to_leader: bool,
    /// Proposals are refused as busy while a change of the members is under way: the former ones could commit them, and
    /// [`crate::deputy`] needs all that is committed on both of two voters. Default: yes.
    pub changes_hold_proposals: bool,
    /// How often the shell calls `tick`; default 50 ms.
    pub tick: Duration,
    /// Ticks between plain heartbeats of a leader; default 4 (200 ms). The rounds that renew the lease
    /// are heartbeats too, and come more often.
    pub heartbeat_ticks: usize,
    /// Ticks without a leader after which a voter campaigns: drawn from [n, 2n); default 20
    /// (1 to 2 s). Only the backstop: sentinels start failovers much earlier.
    pub election_ticks: usize,
    /// A confirmed ReadIndex round allows local reads for at most this long after it was sent; default
    /// 250 ms. Longer: fewer reads wait after a lost heartbeat, but a failover after silence has to
    /// wait it out.
    pub lease: Duration,
    /// Where rounds are quick a leader asks for less, down to this: when its process ends, only what it has asked for
    /// is waited out. Default: `lease`.
    pub lease_min: Duration,
    /// How often a leader starts a ReadIndex round to renew its lease; default 100 ms.
    pub lease_renewal: Duration,
    /// Added by voters to the lease before they grant votes: covers clocks that run at different
    /// speeds; default 25 ms (10 % of the lease; real clocks differ by under 0.1 %).
    pub drift_margin: Duration,
    /// Largest payload of one append message; default 1 MiB.
    pub max_size_per_msg: u64,
    /// Append messages in flight to one follower; default 128.
    pub max_inflight_msgs: usize,
    /// Stored entries that are read for followers in one step, and one more however long; default 8 MiB. Raft joins all that
    /// it may send into one message, and counts only how many it has joined.
    pub read_to_send_bytes: u64,
    /// Reserves such reads until they are sent. None begins while its class is full: each group reads one entry at least,
    /// and a follower that returns answers all groups in the same moment.
    pub read_to_send_account: Account,
    /// Uncommitted payload of a leader beyond which proposals are refused as busy, and payload that a follower's
    /// disk has not taken beyond which it takes no more; default 64 MiB.
    pub max_uncommitted_size: u64,
    /// Committed payload handed over in one step; default 16 MiB.
    pub max_committed_size_per_ready: u64,
    /// Entries kept in memory although they are stored and applied, for followers that lag a
    /// little; default 16 MiB. A follower keeps a sixteenth, and so does a leader of what all have.
    pub cache_bytes: usize,
    /// Log kept behind a checkpoint so that a short absence does not need a snapshot; default
    /// 64 MiB.
    pub log_tail_bytes: u64,
    /// A planned hand-over that has not happened by then is aborted; default 500 ms. The leader
    /// refuses proposals meanwhile.
    pub transfer_timeout: Duration,
    /// A follower that was sent a snapshot and did not report is sent one again; default 10 s.
    pub snapshot_retry: Duration,
    /// A leader whose oldest log write has been outstanding for this long hands leadership over;
    /// default 1 s.
    pub disk_stall: Duration,
    /// The monotonic clock at start. For lease + drift margin from here no vote is granted: the
    /// previous incarnation may have confirmed a lease just before it died.
    pub start: Duration,
    /// Seed of the election timeouts.
    pub seed: u64,
}

impl ReplicaConfig {
    /// The defaults, for a replica that joins an existing group.
    pub fn new(shard: ShardId, raft_id: RaftId, start: Duration, seed: u64) -> Self {
        Self {
            shard,
            raft_id,
            founding_voters: Vec::new(),
            recovery: Recovery::default(),
            cut_in: None,
            put_back: false,
            refounded_at: LogIndex(0),
            yields_to_leader: false,
            changes_hold_proposals: true,
            tick: Duration::from_millis(50),
            heartbeat_ticks: 4,
            election_ticks: 20,
            lease: Duration::from_millis(250),
            lease_min: Duration::from_millis(250),
            lease_renewal: Duration::from_millis(100),
            drift_margin: Duration::from_millis(25),
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 128,
            read_to_send_bytes: 8 << 20,
            read_to_send_account: Account::new(Class::CatchUp),
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 16 << 20,
            cache_bytes: 16 << 20,
            log_tail_bytes: 64 << 20,
            transfer_timeout: Duration::from_millis(500),
            snapshot_retry: Duration::from_secs(10),
            disk_stall: Duration::from_secs(1),
            start,
            seed,
        }
    }

    /// Lowers the limits of entries that are under way, so that none is much more than `bytes`.
    pub fn limit_queues(&mut self, bytes: u64) {
        /// Fewer would show in the throughput of short entries between zones.
        const INFLIGHT_MIN: usize = 8;
        /// Less of what waits for a disk would show under a load that goes to one shard.
        const UNWRITTEN_MIN: u64 = 1 << 20;
        /// A block of the log is read whole for each part.
        const PART_MIN: u64 = 256 << 10;
        self.max_size_per_msg = self.max_size_per_msg.min(bytes / INFLIGHT_MIN as u64).max(1);
        self.read_to_send_bytes = self.read_to_send_bytes.min(bytes);
        let messages = usize::try_from(bytes / self.max_size_per_msg).unwrap_or(usize::MAX);
        self.max_inflight_msgs = self.max_inflight_msgs.min(messages.max(INFLIGHT_MIN));
        self.max_uncommitted_size = self.max_uncommitted_size.min(bytes.max(UNWRITTEN_MIN));
        self.max_committed_size_per_ready =
            self.max_committed_size_per_ready.min(PART_MIN.max(bytes / 4));
        self.cache_bytes = self.cache_bytes.min(usize::try_from(bytes / 2).unwrap_or(usize::MAX));
    }

    /// How long a voter refuses votes after it heard a leader, or started.
    pub fn vote_refusal(&self) -> Duration {
        self.lease + self.drift_margin
    }

    /// How long a voter refuses votes after a round that asked for a lease of this length.
    pub(crate) fn promise(&self, asked: Duration) -> Duration {
        asked + self.drift_margin.mul_f64(asked.div_duration_f64(self.lease))
    }

    pub(crate) fn raft_config(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.raft_id.0,
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            applied,
            max_size_per_msg: self.max_size_per_msg,
            max_inflight_msgs: self.max_inflight_msgs,
            check_quorum: true,
            pre_vote: true,
            min_election_tick: 0,
            max_election_tick: 0,
            read_only_option: raft::ReadOnlyOption::Safe,
            // Followers hear of a commit with the next entries or the next heartbeat (100 ms), not
            // by messages of its own: those were half of all messages under load, and a takeover
            // replays what little is missing.
            skip_bcast_commit: true,
            batch_append: true,
            priority: 0,
            max_uncommitted_size: self.max_uncommitted_size,
            max_committed_size_per_ready: self.max_committed_size_per_ready,
        }
    }
}
