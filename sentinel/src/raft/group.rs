//! One member of the group that replicates the metadata: its replica, the state that the log gives,
//! and the changes whose entries are under way.
//!
//! The state is small, so a snapshot travels whole inside the message that offers it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_consensus::{
    Committed, EntryKind, LogReader, LogWrite, OpenError, Outputs, PeerProgress,
    ProposeError as RaftProposeError, Replica, ReplicaConfig, Role, RoleChange, SnapshotToInstall,
    StoredState,
};
use holdfast_platform::faults;
use holdfast_proto::ids::{InstanceId, LogIndex, RaftId, SentinelId, ShardId, Term};
use holdfast_proto::v1;

use super::admission::Admission;
use super::bootstrap::{raft_id, sentinel_of};
use super::cipher::{Cipher, ReadError};
use crate::metadata::{Command, LogRecord, Metadata, Outcome, Rejection};
use crate::time::Now;

/// How often [`Group::tick`] is due. Half as often as in a shard: nothing here needs a lease, and a
/// group that idles should be cheap.
pub const TICK: Duration = Duration::from_millis(100);
/// 200 ms.
const HEARTBEAT_TICKS: usize = 2;
/// 0.7 to 1.4 s without a leader: sentinels hold no data that a false election could delay, and a
/// failover of a shard may be waiting.
const ELECTION_TICKS: usize = 7;
/// Reads are not served from leases here; the rounds that renew them would cost as much as all the
/// rest.
const LEASE_RENEWAL: Duration = Duration::from_secs(3600);
/// The log is cut after so many bytes too: clients can make changes as long as they like, and each start applies them again.
const SNAPSHOT_EVERY_BYTES: usize = 4 << 20;
/// A longer change that would be rejected now does not go into the log to be rejected there.
const LONG_ENTRY_BYTES: usize = 256 << 10;

/// Options of one member.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// This member.
    pub own: RaftId,
    /// All sentinels.
    pub sentinels: Vec<SentinelId>,
    /// The log is cut after this many entries; default 1024: weeks of an ordinary cluster.
    pub snapshot_every: u64,
    /// Of the log in memory; default 256 KiB, a few hundred changes.
    pub cache_bytes: usize,
    /// Of the log behind a snapshot, so that a sentinel that was away shortly needs none; default
    /// 1 MiB.
    pub log_tail_bytes: u64,
    /// For what holds passwords; default: none.
    pub cipher: Cipher,
}

impl GroupConfig {
    pub fn new(own: RaftId, sentinels: Vec<SentinelId>) -> Self {
        let (snapshot_every, cache_bytes, log_tail_bytes) = (1024, 256 << 10, 1 << 20);
        Self {
            own,
            sentinels,
            snapshot_every,
            cache_bytes,
            log_tail_bytes,
            cipher: Cipher::default(),
        }
    }

    fn replica(&self, now: Duration, seed: u64) -> ReplicaConfig {
        let config = ReplicaConfig::new(ShardId::METADATA, self.own, now, seed);
        let founders: Vec<RaftId> = self.sentinels.iter().map(|id| raft_id(*id, 0)).collect();
        ReplicaConfig {
            founding_voters: if founders.contains(&self.own) { founders } else { Vec::new() },
            tick: TICK,
            heartbeat_ticks: HEARTBEAT_TICKS,
            election_ticks: ELECTION_TICKS,
            lease_renewal: LEASE_RENEWAL,
            // Or it would tell proxies and operators of a state that never changes again.
            yields_to_leader: true,
            // No sentinel ever goes on alone.
            changes_hold_proposals: false,
            cache_bytes: self.cache_bytes,
            log_tail_bytes: self.log_tail_bytes,
            ..config
        }
    }
}

/// What this sentinel has applied and what it knows of the group.
#[derive(Clone, Debug, Default)]
pub struct Published {
    pub metadata: Arc<Metadata>,
    /// Of the metadata; empty with version 0 until the cluster is founded.
    pub topology: Arc<v1::Topology>,
    /// The sentinel that leads the group, as far as this one knows.
    pub leader: Option<SentinelId>,
    /// This sentinel leads and has applied an entry of its own term.
    pub leads: bool,
    pub term: u64,
    pub applied_index: u64,
    /// Sentinels that vote.
    pub voters: Vec<SentinelId>,
    /// Of the leader: how much of the log each member has stored, by raft id.
    pub stored: BTreeMap<u64, u64>,
    /// Why this sentinel takes no part yet; empty: it does.
    pub waits_for: String,
}

impl Published {
    /// With the metadata as one instance sees them; `None` if there is no such instance.
    pub fn view(&self, id: InstanceId) -> Option<Self> {
        if id == InstanceId::DEFAULT && self.topology.last_instance_id == 0 {
            return Some(self.clone());
        }
        let metadata = self.metadata.view(id)?;
        Some(Self {
            topology: Arc::new(metadata.topology()?.clone()),
            metadata: Arc::new(metadata),
            ..self.clone()
        })
    }
}

/// Why a proposal gave no outcome.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    #[error("this sentinel does not lead")]
    NotLeader,
    #[error("too many changes are waiting")]
    Busy,
    /// Leadership was lost on the way: the change may or may not have been made.
    #[error("the outcome is not known: leadership was lost")]
    Unknown,
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

pub type ProposeResult = Result<Outcome, ProposeError>;

/// What the shell does, in this order. A failed write or save leaves unknown things on the disk: it
/// ends the process.
#[derive(Debug)]
pub enum Effect<T> {
    Send(Vec<v1::RaftMessage>),
    /// Into the log, synced.
    Write(Vec<LogWrite>),
    /// The log needs no snapshots before this one.
    DropSnapshotsBefore(LogIndex),
    /// Durable, under this index.
    SaveSnapshot(LogIndex, Bytes),
    Publish(Published),
    /// What came of a proposal.
    Answer(T, ProposeResult),
    /// To all other sentinels; the answers come back by [`Group::answered`].
    Introduce(v1::SentinelIntroduction),
    /// This member has lost what it had acknowledged, or was replaced: its data are to be given up.
    Lost(String),
    /// This sentinel cannot go on.
    Fail(String),
}

/// The snapshot to open a group with.
pub fn stored_snapshot(stored: Option<&StoredState>) -> Option<LogIndex> {
    stored.map(|stored| stored.checkpoint.index).filter(|index| *index > StoredState::GENESIS)
}

/// What becomes true when the effects are carried out.
enum Due {
    Written(u64),
    Taken(LogIndex),
    Installed(LogIndex),
}

/// `T` is whoever waits for a proposal's outcome.
pub struct Group<T> {
    replica: Replica,
    cipher: Cipher,
    snapshot_every: u64,
    state: Published,
    snapshot_index: LogIndex,
    /// Of the entries that were applied since.
    log_bytes: usize,
    /// A snapshot that raft was offered, until it has taken it.
    installing: Option<(LogIndex, Metadata)>,
    /// By the index of their entry, with its term.
    waiting: BTreeMap<LogIndex, (Term, T)>,
    /// A copy of the metadata with those entries applied.
    rehearsal: Option<Metadata>,
    answers: Vec<(T, ProposeResult)>,
    role: Role,
    due: Vec<Due>,
    admission: Admission,
    introduces: bool,
    /// Why the leader did not let this member in when it was last asked, and which one that was.
    refusal: Option<(SentinelId, String)>,
    /// Why this member must not go on.
    lost: Option<String>,
    outputs: Outputs,
}

impl<T> Group<T> {
    /// From what is stored; `metadata` is the snapshot that the log names, or the empty state.
    pub fn open(
        config: &GroupConfig,
        now: Duration,
        seed: u64,
        stored: Option<StoredState>,
        reader: Box<dyn LogReader>,
        metadata: Metadata,
    ) -> Result<Self, OpenError> {
        let snapshot = stored_snapshot(stored.as_ref());
        let mut replica = Replica::new(config.replica(now, seed), stored, reader)?;
        if snapshot.is_some() {
            replica.set_snapshot_data(config.cipher.snapshot(&metadata));
        }
        let snapshot_index = snapshot.unwrap_or(StoredState::GENESIS);
        let mut group = Self {
            replica,
            cipher: config.cipher.clone(),
            snapshot_every: config.snapshot_every,
            state: Published::default(),
            snapshot_index,
            log_bytes: 0,
            installing: None,
            waiting: BTreeMap::new(),
            rehearsal: None,
            answers: Vec::new(),
            role: Role::default(),
            due: Vec::new(),
            admission: Admission::new(now, config.sentinels.clone()),
            introduces: false,
            refusal: None,
            lost: None,
            outputs: Outputs::default(),
        };
        group.replace_state(snapshot_index, metadata);
        Ok(group)
    }

    pub fn published(&self) -> &Published {
        &self.state
    }

    /// Every [`TICK`].
    pub fn tick(&mut self, now: Now) {
        self.replica.tick(now.monotonic);
        self.admission.remove_unlisted(now.monotonic, &mut self.replica);
        let settled = self.state.leader.is_some() && self.votes() && !self.misses_a_member();
        self.introduces |= self.admission.asks(now.monotonic, settled);
    }

    /// Whether its ticks may come late.
    pub fn is_at_rest(&self) -> bool {
        self.replica.is_at_rest()
    }

    /// That one may have founded the group anew, and will say so only if it is asked.
    fn misses_a_member(&self) -> bool {
        let own = self.replica.config().raft_id;
        let is_missed = |member: &PeerProgress| member.raft_id != own && !member.active;
        self.is_leader() && self.replica.progress().iter().any(is_missed)
    }

    pub fn receive(&mut self, now: Now, message: v1::RaftMessage) {
        match self.replica.step(now.monotonic, message) {
            Ok(()) => {}
            Err(error) if error.is_final() => self.lost = Some(error.to_string()),
            Err(error) => tracing::debug!(%error, "message dropped"),
        }
    }

    pub fn unreachable(&mut self, sentinel: SentinelId) {
        for member in self.replica.progress() {
            if sentinel_of(member.raft_id) == sentinel {
                self.replica.report_unreachable(member.raft_id);
            }
        }
    }

    /// Another sentinel says who it is, and may want to be let in.
    pub fn introduced(
        &mut self,
        now: Now,
        other: &v1::SentinelIntroduction,
    ) -> v1::SentinelIntroduction {
        let answer = v1::SentinelIntroduction { you: other.raft_id, ..self.introduction() };
        // Not what was published: a message may have ended the leadership since.
        if !self.replica.is_serving() {
            return answer;
        }
        if !self.admission.lists(SentinelId(other.sentinel)) {
            let refusal = "a leader whose `[[members]]` lists it".to_owned();
            return v1::SentinelIntroduction { refusal, ..answer };
        }
        Admission::answer(now.monotonic, &mut self.replica, other, answer)
    }

    /// Another one has answered an [`Effect::Introduce`].
    pub fn answered(&mut self, other: &v1::SentinelIntroduction) {
        let own = self.replica.status();
        self.lost = self.lost.take().or_else(|| Admission::judge(&own, other));
        let from = SentinelId(other.sentinel);
        self.refusal.take_if(|(by, _)| *by == from);
        if !other.refusal.is_empty() {
            self.refusal = Some((from, other.refusal.clone()));
        }
    }

    fn introduction(&self) -> v1::SentinelIntroduction {
        let own = self.replica.status();
        v1::SentinelIntroduction {
            sentinel: sentinel_of(RaftId(own.raft_id)).0,
            standing: v1::SentinelStanding::Member.into(),
            raft_id: own.raft_id,
            term: own.term,
            last_index: own.last_index,
            last_term: own.last_term,
            last_entry_ms: self.state.metadata.time_ms(),
            leader: self.state.leader.unwrap_or(SentinelId(0)).0,
            ..Default::default()
        }
    }

    /// The outcome comes as [`Effect::Answer`].
    pub fn propose(&mut self, now: Now, command: Command, asker: T) {
        self.propose_for(now, String::new(), command, asker);
    }

    /// By order of an operator.
    pub fn propose_for(&mut self, now: Now, author: String, command: Command, asker: T) {
        let record = LogRecord { time_ms: now.unix_ms, command: Some(command), author };
        let data = self.cipher.entry(&record);
        if self.is_leader()
            && let Err(rejection) = self.rehearse(&record, &data)
            && data.len() > LONG_ENTRY_BYTES
        {
            // Until it serves it may not have applied everything.
            let error = if self.state.leads { rejection.into() } else { ProposeError::NotLeader };
            return self.answers.push((asker, Err(error)));
        }
        let error = match self.replica.propose(now.monotonic, data) {
            Ok((term, index)) => return drop(self.waiting.insert(index, (term, asker))),
            Err(RaftProposeError::Busy) => ProposeError::Busy,
            Err(_) => ProposeError::NotLeader,
        };
        self.rehearsal = None;
        self.answers.push((asker, Err(error)));
    }

    /// Tries a change on a copy. One that ends whoever applies it, by a bug, so ends this process alone: once it is
    /// in the log it would end every sentinel, at each start. The outcome may be another one when it is its turn.
    fn rehearse(&mut self, record: &LogRecord, data: &[u8]) -> Result<Outcome, Rejection> {
        faults::strike(data, || true);
        self.rehearsal.get_or_insert_with(|| Metadata::clone(&self.state.metadata)).apply(record)
    }

    /// Ends leadership, as before the process ends, so that the others need no election timeout. False
    /// if there is nothing to wait for.
    pub fn hand_over(&mut self, now: Now) -> bool {
        let own = self.replica.config().raft_id;
        let others = self.replica.progress().into_iter().filter(|p| p.raft_id != own);
        // Of equals the next in turn: leaders that give way must come to all of them.
        let nearness = |id: RaftId| own.0.wrapping_sub(id.0);
        let best = others.max_by_key(|p| (p.voter, p.active, p.matched, nearness(p.raft_id)));
        let Some(best) = best else { return false };
        let begun = self.replica.transfer_leader(now.monotonic, best.raft_id);
        begun.inspect_err(|error| tracing::debug!(%error, "no leadership transfer")).is_ok()
    }

    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// What is to be done, after any of the above. Call it again when that is done, until it gives
    /// nothing.
    pub fn ready(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        for due in std::mem::take(&mut self.due) {
            self.done(now.monotonic, due);
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.ready(now.monotonic, &mut outputs);
        if !outputs.is_empty() {
            self.take(now.monotonic, &mut outputs, out);
        }
        self.outputs = outputs;
        if self.waiting.is_empty() || !self.state.leads {
            self.rehearsal = None;
        }
        if self.describe() {
            out.push(Effect::Publish(self.state.clone()));
        }
        out.extend(self.answers.drain(..).map(|(asker, result)| Effect::Answer(asker, result)));
        if std::mem::take(&mut self.introduces) {
            out.push(Effect::Introduce(self.introduction()));
        }
        out.extend(self.lost.take().map(Effect::Lost));
    }

    /// And not only together with the member whose place it takes.
    fn votes(&self) -> bool {
        let (own, members) = (self.replica.config().raft_id.0, self.replica.membership());
        let former = members.voters_outgoing;
        members.voters.contains(&own) && (former.is_empty() || former.contains(&own))
    }

    /// Who votes, and what this sentinel waits for; true if that has changed.
    fn describe(&mut self) -> bool {
        let voters = self.replica.membership().voters;
        let voters: Vec<SentinelId> =
            voters.into_iter().map(|id| sentinel_of(RaftId(id))).collect();
        let unlisted = voters.iter().filter(|id| !self.admission.lists(**id));
        let unlisted: Vec<String> = unlisted.map(|id| format!("{id:#}")).collect();
        let waits_for = match (self.votes(), self.state.leader) {
            (true, Some(_)) => "",
            (true, None) if !unlisted.is_empty() => &format!(
                "a majority of its group, which still has sentinel {} that `[[members]]` does not list",
                unlisted.join(" and ")
            ),
            (true, None) => "a majority of the sentinels: none leads",
            (false, _) => match &self.refusal {
                Some((_, refusal)) => refusal,
                None => "the others to let it in as a new member",
            },
        };
        if voters == self.state.voters && waits_for == self.state.waits_for {
            return false;
        }
        self.state.waits_for = waits_for.to_owned();
        self.state.voters = voters;
        true
    }

    fn done(&mut self, now: Duration, due: Due) {
        match due {
            Due::Written(number) => self.replica.persisted(now, number),
            Due::Taken(index) => {
                if let Err(error) = self.replica.checkpoint_taken(now, index) {
                    tracing::debug!(%error, "a later snapshot is installed already");
                }
            }
            Due::Installed(index) => {
                if let Err(error) = self.replica.install_snapshot(now, index) {
                    tracing::debug!(%error, "snapshot came too late");
                }
            }
        }
    }

    /// In the order that [`Outputs`] asks for.
    fn take(&mut self, now: Duration, outputs: &mut Outputs, out: &mut Vec<Effect<T>>) {
        if !outputs.messages.is_empty() {
            out.push(Effect::Send(std::mem::take(&mut outputs.messages)));
        }
        if let Some(last) = outputs.writes.last() {
            self.due.push(Due::Written(last.number));
            out.push(Effect::Write(std::mem::take(&mut outputs.writes)));
        }
        let mut changed = false;
        if let Some(meta) = outputs.restored.take() {
            let (index, metadata) = match meta.index {
                StoredState::GENESIS => (meta.index, Metadata::clone(&self.state.metadata)),
                _ => self.installing.take().expect("a snapshot was offered"),
            };
            assert_eq!(index, meta.index, "another snapshot than the one that was offered");
            self.replica.set_snapshot_data(self.cipher.snapshot(&metadata));
            self.replace_state(index, metadata);
            (self.snapshot_index, self.log_bytes) = (index, 0);
            self.replica.applied(now, index);
            changed = true;
        }
        if let Some(last) = outputs.committed.last().map(|entry| entry.index) {
            for entry in outputs.committed.drain(..) {
                if let Err(error) = self.apply(entry) {
                    out.push(Effect::Fail(format!("read an entry of the metadata log: {error}")));
                }
            }
            self.applied(last);
            self.replica.applied(now, last);
            changed = true;
        }
        if let Some(role) = outputs.role.take() {
            self.take_role(role);
            changed = true;
        }
        if let Some(serving) = outputs.serving.take() {
            self.state.leads = serving;
            changed = true;
        }
        out.extend(outputs.checkpoint_recorded.take().map(Effect::DropSnapshotsBefore));
        self.take_snapshot(std::mem::take(&mut outputs.checkpoint_wanted), out);
        if let Some(install) = outputs.install.take() {
            self.install(now, install, out);
        }
        // Read indexes are not used: changes are validated when they are applied.
        outputs.reads.clear();
        outputs.reads_failed.clear();
        outputs.membership = None;
        if changed {
            out.push(Effect::Publish(self.state.clone()));
        }
    }

    fn take_role(&mut self, role: RoleChange) {
        if self.role == Role::Leader && role.role != Role::Leader {
            let lost = std::mem::take(&mut self.waiting).into_values();
            self.answers.extend(lost.map(|(_, asker)| (asker, Err(ProposeError::Unknown))));
        }
        let (own, leader) = (role.role, sentinel_of(role.leader));
        tracing::info!(role = %own, term = role.term.0, leader = leader.0, "metadata group");
        self.role = role.role;
        self.state.term = role.term.0;
        self.state.leader = (role.leader != RaftId(0)).then(|| sentinel_of(role.leader));
    }

    /// An error: the entry was written by a newer version or under another secret, and ignoring it on one sentinel only would
    /// split them.
    fn apply(&mut self, entry: Committed) -> Result<(), ReadError> {
        self.log_bytes += entry.data.len();
        let outcome = match entry.kind {
            EntryKind::Empty | EntryKind::Membership => None,
            EntryKind::Normal => {
                faults::strike(&entry.data, || true);
                let record = self.cipher.read(&entry.data)?;
                self.log_bytes += self.state.metadata.bytes_reread_by(&record);
                let applied = Arc::make_mut(&mut self.state.metadata).apply(&record);
                tracing::debug!(index = %entry.index, ?applied, "applied");
                self.state.metadata.check_level()?;
                Some(applied)
            }
        };
        if let Some((term, asker)) = self.waiting.remove(&entry.index) {
            let result = match outcome {
                Some(applied) if term == entry.term => applied.map_err(ProposeError::from),
                _ => Err(ProposeError::Unknown),
            };
            self.answers.push((asker, result));
        }
        Ok(())
    }

    fn replace_state(&mut self, index: LogIndex, metadata: Metadata) {
        self.state.metadata = Arc::new(metadata);
        self.applied(index);
    }

    fn applied(&mut self, index: LogIndex) {
        self.state.applied_index = index.0;
        let members = self.replica.progress().into_iter();
        self.state.stored = members.map(|m| (m.raft_id.0, m.matched.min(index).0)).collect();
        if self.state.topology.version != self.state.metadata.version() {
            let topology = self.state.metadata.topology().cloned().unwrap_or_default();
            self.state.topology = Arc::new(topology);
        }
    }

    fn take_snapshot(&mut self, wanted: bool, out: &mut Vec<Effect<T>>) {
        let applied = LogIndex(self.state.applied_index);
        let due = applied.0 >= self.snapshot_index.0 + self.snapshot_every;
        let wanted = wanted || self.log_bytes >= SNAPSHOT_EVERY_BYTES;
        if due || (wanted && applied > self.snapshot_index) {
            let state = self.cipher.snapshot(&self.state.metadata);
            (self.snapshot_index, self.log_bytes) = (applied, 0);
            self.replica.set_snapshot_data(state.clone());
            out.push(Effect::SaveSnapshot(applied, state));
            self.due.push(Due::Taken(applied));
        }
    }

    /// The message brought the state itself.
    fn install(&mut self, now: Duration, offer: SnapshotToInstall, out: &mut Vec<Effect<T>>) {
        let index = offer.meta.index;
        match self.cipher.read(&offer.data) {
            Ok(metadata) => {
                self.installing = Some((index, metadata));
                out.push(Effect::SaveSnapshot(index, offer.data));
                self.due.push(Due::Installed(index));
            }
            Err(error) => {
                tracing::error!(%error, "a snapshot cannot be read");
                self.replica.install_failed(now, index);
            }
        }
    }
}

#[cfg(test)]
#[path = "group_tests.rs"]
mod tests;
