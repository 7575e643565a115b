//! One client connection: who it is, what it sent that is not processed yet, what it is still to
//! be told, and in which order.
//!
//! Memory: an idle client must be cheap (10,000 of them on the smallest plan), so buffers are
//! given back when they run empty and rare state is boxed.

use super::budget::Window;
use super::heavy_writes::HeavyWrites;
use super::open_reads::OpenReads;
use super::pace::Pace;
use super::replies::{Item, ReplyMode};
use super::withheld::Withheld;
use crate::core::commands::{
    Account, ChangePlace, ExecRest, Subscriptions, Tracking, Transaction, Unguarded,
};
use crate::core::index::ShardIndex;
use crate::core::selection::Selection;
use crate::core::upstream::Handle;
use bytes::BytesMut;
use holdfast_proto::command::{CommandSpec, Edition};
use holdfast_proto::frame::{Watch, flags};
use holdfast_proto::resp::{Decoder, RawRequest};
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

/// A client buffer larger than this is given back when it is empty.
const KEPT_BUFFER_BYTES: usize = 16 * 1024;
/// So much that has been written may stay in front of a rest, or three times that rest.
const WRITTEN_BYTES_MAX: usize = 256 * 1024;

/// Why a client's input is not processed further for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stall {
    None,
    /// Until this item of the reply queue is answered (blocking commands, WATCH).
    Reply(u32),
    /// Until its shard has room for the parked request.
    Shard,
    /// Until fewer writes for all shards are under way.
    Turn,
    /// Until replies have come: too many requests are under way.
    Window,
    /// Until the client has read what it was told.
    Unread,
    /// Until it is known where the script of the parked request is.
    Script,
    /// CLIENT PAUSE.
    Paused,
    /// Until a rate limit, or the allowance for local commands, lets the next request through.
    Throttled,
    /// Until the shell has decided which instance the parked request is for.
    Referred,
}

/// The client's last unanswered write to a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastWrite {
    pub(crate) shard: ShardIndex,
    pub(crate) request: Handle,
}

/// A set of shards that may hold more than were put in: their indexes count modulo 64.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardSet(u64);

impl ShardSet {
    fn bit(shard: ShardIndex) -> u64 {
        1 << (shard.index() % 64)
    }

    pub(crate) fn contains(self, shard: ShardIndex) -> bool {
        self.0 & Self::bit(shard) != 0
    }

    pub(crate) fn insert(&mut self, shard: ShardIndex) {
        self.0 |= Self::bit(shard);
    }

    /// Slots have moved: what was on these shards may be on any.
    pub(crate) fn widen(&mut self) {
        if self.0 != 0 {
            self.0 = u64::MAX;
        }
    }
}

/// What WATCH has recorded.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    /// By shard and [`Watch::index`]: a key that is watched again keeps its first one, as in Redis.
    pub(crate) versions: BTreeMap<(ShardIndex, u32), u64>,
    /// Of the keys, each with its shard: the versions mean nothing on another one.
    pub(crate) slots: BTreeMap<Slot, ShardIndex>,
}

impl Watches {
    pub(crate) fn add(&mut self, shard: ShardIndex, Watch { index, version }: Watch) {
        let kept = self.versions.entry((shard, index)).or_insert(version);
        if index == Watch::DEADLINE {
            *kept = version.min(*kept);
        }
    }

    /// The nodes of a tree may be half empty.
    fn held_bytes(&self) -> usize {
        2 * (self.versions.len() * size_of::<Watch>()
            + self.slots.len() * size_of::<(Slot, ShardIndex)>())
    }
}

/// Names and numbers that CLIENT LIST shows; boxed, only few clients set any.
#[derive(Debug, Default)]
pub(crate) struct Labels {
    pub(crate) name: Vec<u8>,
    pub(crate) lib_name: Vec<u8>,
    pub(crate) lib_version: Vec<u8>,
}

/// See [`Client::buffers`].
pub(crate) struct Buffers {
    pub(crate) input: usize,
    pub(crate) input_free: usize,
    /// A request that waits to be processed.
    pub(crate) parked: usize,
    pub(crate) output: usize,
    pub(crate) output_size: usize,
    /// Replies that came ahead of an earlier one.
    pub(crate) replies: usize,
    pub(crate) replies_bytes: usize,
}

/// One client connection.
pub(crate) struct Client {
    /// As CLIENT ID shows it.
    pub(crate) id: u64,
    /// Tells the uses of a slab entry apart.
    pub(crate) generation: u32,
    pub(crate) addr: SocketAddr,
    pub(crate) local_addr: SocketAddr,
    /// Until when the allowance for local commands would be spent if it were the only client.
    pub(crate) spent_until_us: u64,
    pub(crate) input: BytesMut,
    /// Of that buffer, since it was last empty or moved.
    processed_bytes: usize,
    /// How far the unfinished request at the front of `input` is understood, if it is long.
    pub(crate) decoder: Option<Box<Decoder>>,
    pub(crate) output: BytesMut,
    /// Since that was last empty or moved.
    written_bytes: usize,
    pub(super) replies: VecDeque<Item>,
    /// Number of the first item of `replies`; counts up and wraps.
    pub(super) first_reply: u32,
    /// Bytes of replies that came ahead of an earlier one, and of what is to follow one.
    pub(super) early_bytes: usize,
    pub(crate) withheld: Withheld,
    pub(super) window: Window,
    /// What it held when it was weighed last.
    pub(super) weight: usize,
    /// What is to follow a reply that is still out, by its number.
    pub(super) trailers: Vec<(u32, BytesMut)>,
    /// Number of the last item that became ready before its turn; meaningless if it is gone.
    pub(super) last_ready: u32,
    /// The number of the `EXEC` reply that the output waits for, and the output's length then.
    pub(super) held_output: Option<(u32, u32)>,
    pub(crate) authenticated: bool,
    pub(crate) selection: Selection,
    /// Whose rights it has.
    pub(crate) account: Arc<Account>,
    pub(crate) resp3: bool,
    pub(crate) db: u16,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) labels: Option<Box<Labels>>,
    pub(crate) transaction: Option<Box<Transaction>>,
    pub(crate) watches: Option<Box<Watches>>,
    /// Of the EXEC in flight.
    pub(crate) exec_rest: Option<Box<ExecRest>>,
    /// The next EXEC fails.
    pub(crate) unguarded: Option<Unguarded>,
    /// The last one did for [`Unguarded::Beyond`].
    pub(crate) watched_beyond: bool,
    /// The shards were asked for the script of the parked request.
    pub(crate) has_looked_for_script: bool,
    pub(crate) stall: Stall,
    /// The request that could not be taken because its shard is full.
    pub(crate) parked: Option<Box<RawRequest>>,
    /// Since when a shard without a primary keeps it from going on. What it sent since is answered when the
    /// first of it is: the deadline is not the sum of many.
    pub(crate) held_since_us: Option<u64>,
    pub(crate) last_writes: SmallVec<LastWrite, 1>,
    /// Where it has ever written, for WAIT.
    pub(crate) written_shards: ShardSet,
    /// The low bits of the epoch of the map by which its requests were routed.
    pub(crate) map_epoch: u32,
    /// What its writes must not overtake.
    open_reads: OpenReads,
    /// `None`: it has never sent one.
    pub(super) heavy_writes: Option<Box<HeavyWrites>>,
    /// The blocking command it waits for.
    pub(crate) blocked: Option<Handle>,
    /// QUIT was said: nothing more is read; closes when all is answered.
    pub(crate) quitting: bool,
    /// It has closed the connection, or its sending side. What it has sent before is still executed.
    pub(crate) input_ended: bool,
    /// `None`: not subscribed to anything.
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    /// `None`: CLIENT TRACKING is off.
    pub(crate) tracking: Option<Box<Tracking>>,
    /// Close at once, whatever is left to write.
    pub(crate) cut: bool,
    /// Close once the output is written.
    pub(crate) closing: bool,
    /// Output is there that the shell was told about.
    pub(crate) dirty: bool,
    /// MONITOR.
    pub(crate) monitor: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    pub(crate) created_us: u64,
    /// When it last sent or read something.
    pub(crate) active_us: u64,
    /// Since when it leaves more unread than the soft limit.
    pub(super) slow_since_us: Option<u64>,
    /// Until then it counts as having writes in a shard's backlog.
    pub(crate) backlog_until_us: u64,
    /// The reply to its last script or transaction. Messages wait for it, since it may be what publishes them.
    pub(crate) script_reply: Option<u32>,
    /// The last reply whose keys were tracked before it came. Invalidations wait for it.
    pub(crate) tracked_reply: Option<u32>,
    pub(super) pace: Pace,
    /// Records of TLS that its requests have paid for, less those that have come.
    pub(crate) spare_records: i32,
    /// It has had to wait for a turn because of input that led to nothing, or as a stranger.
    pub(crate) has_flooded: bool,
    pub(crate) last_command: Option<&'static CommandSpec>,
    /// Where the answer to the next change of the metadata goes, if it has a place already.
    pub(crate) change_place: Option<ChangePlace>,
}

impl Client {
    /// What the client's settings ask of each of its commands.
    pub(crate) fn frame_flags(&self, edition: Edition) -> u8 {
        let resp3 = if self.resp3 { flags::RESP3 } else { 0 };
        let valkey = if edition == Edition::Valkey { flags::VALKEY } else { 0 };
        resp3 | valkey | if self.no_touch { flags::NO_TOUCH } else { 0 }
    }

    pub(crate) fn new(
        id: u64,
        generation: u32,
        addr: SocketAddr,
        local_addr: SocketAddr,
        account: Arc<Account>,
        now_us: u64,
    ) -> Self {
        Self {
            id,
            generation,
            addr,
            local_addr,
            spent_until_us: 0,
            input: BytesMut::new(),
            processed_bytes: 0,
            decoder: None,
            output: BytesMut::new(),
            written_bytes: 0,
            replies: VecDeque::new(),
            first_reply: 0,
            last_ready: 0,
            held_output: None,
            early_bytes: 0,
            withheld: Withheld::default(),
            window: Window::FIRST,
            weight: 0,
            trailers: Vec::new(),
            authenticated: false,
            selection: Selection::default(),
            account,
            resp3: false,
            db: 0,
            reply_mode: ReplyMode::On,
            labels: None,
            transaction: None,
            watches: None,
            exec_rest: None,
            unguarded: None,
            watched_beyond: false,
            has_looked_for_script: false,
            stall: Stall::None,
            parked: None,
            held_since_us: None,
            last_writes: SmallVec::new(),
            written_shards: ShardSet::default(),
            map_epoch: 0,
            open_reads: OpenReads::default(),
            heavy_writes: None,
            blocked: None,
            quitting: false,
            input_ended: false,
            subscriptions: None,
            tracking: None,
            cut: false,
            closing: false,
            dirty: false,
            monitor: false,
            no_evict: false,
            no_touch: false,
            created_us: now_us,
            active_us: now_us,
            slow_since_us: None,
            backlog_until_us: 0,
            script_reply: None,
            tracked_reply: None,
            pace: Pace::default(),
            spare_records: 0,
            has_flooded: false,
            last_command: None,
            change_place: None,
        }
    }

    /// Takes the bytes and the connection's settings of a client of another core, which has no reply outstanding.
    pub(crate) fn take_over(&mut self, former: Self) {
        (self.parked, self.stall) = (former.parked, former.stall);
        (self.input, self.input_ended) = (former.input, former.input_ended);
        (self.output, self.reply_mode) = (former.output, former.reply_mode);
        (self.resp3, self.db, self.labels) = (former.resp3, former.db, former.labels);
        (self.no_evict, self.no_touch) = (former.no_evict, former.no_touch);
        (self.created_us, self.spare_records) = (former.created_us, former.spare_records);
    }

    /// Adds to [`Client::spare_records`].
    pub(crate) fn pay_records(&mut self, records: usize) {
        let records = records.try_into().unwrap_or(i32::MAX);
        self.spare_records =
            self.spare_records.saturating_add(records).min(super::SPARE_RECORDS_MAX);
    }

    pub(crate) fn watched_keys(&self) -> usize {
        self.watches.as_deref().map_or(0, |Watches { versions, .. }| {
            versions.keys().filter(|(_, index)| *index != Watch::DEADLINE).count()
        })
    }

    /// The last write to a shard, if it is remembered.
    pub(crate) fn last_write(&self, shard: ShardIndex) -> Handle {
        self.last_writes
            .iter()
            .find(|write| write.shard == shard)
            .map_or(Handle::NOWHERE, |write| write.request)
    }

    pub(crate) fn remember_write(&mut self, shard: ShardIndex, request: Handle) {
        self.written_shards.insert(shard);
        match self.last_writes.iter_mut().find(|write| write.shard == shard) {
            Some(write) => write.request = request,
            None => self.last_writes.push(LastWrite { shard, request }),
        }
    }

    /// Notes a read that will be answered at `reply`; `slot` is `None` if it looks at several.
    pub(crate) fn remember_read(&mut self, slot: Option<Slot>, reply: u32) {
        if self.replies.len() == 1 && !self.open_reads.is_empty() {
            // Nothing but this read is outstanding.
            self.open_reads.clear();
        }
        self.open_reads.add(slot, reply, self.first_reply);
    }

    /// The co-location rules have changed.
    pub(crate) fn forget_slots_of_reads(&mut self) {
        self.open_reads.forget_slots();
    }

    /// Whether [`Client::read_before_write`] needs to know the slot.
    pub(crate) fn has_open_reads(&self) -> bool {
        !self.open_reads.is_empty()
    }

    /// The reply that a write must wait for so that it does not overtake an earlier read.
    pub(crate) fn read_before_write(&mut self, slot: Option<Slot>) -> Option<u32> {
        if self.open_reads.is_empty() {
            return None;
        }
        if self.replies.is_empty() {
            self.open_reads.clear();
            return None;
        }
        self.open_reads.before_write(slot).find(|reply| !self.is_answered(*reply))
    }

    /// Takes back what is left of its input, from whose front so much has been processed. Only the rest is counted.
    pub(crate) fn keep_input(&mut self, rest: BytesMut, processed_bytes: usize) {
        self.processed_bytes += processed_bytes;
        let is_moved =
            rest.is_empty() || self.processed_bytes > KEPT_BUFFER_BYTES.max(3 * rest.len());
        if is_moved {
            (self.input, self.processed_bytes) = (BytesMut::from(&rest[..]), 0);
        } else {
            self.input = rest;
        }
    }

    /// So much of the output has been written: gives memory back. The capacity of a buffer does not tell of what lies
    /// before its beginning.
    pub(crate) fn shrink_after(&mut self, written_bytes: usize) {
        self.written_bytes += written_bytes;
        if self.output.is_empty() {
            self.written_bytes = 0;
            if self.output.try_reclaim(KEPT_BUFFER_BYTES + 1) {
                self.output = BytesMut::new();
            }
        } else if self.written_bytes > WRITTEN_BYTES_MAX.max(3 * self.output.len()) {
            (self.output, self.written_bytes) = (BytesMut::from(&self.output[..]), 0);
        }
        self.shrink_if_answered();
    }

    /// Gives back what was noted about requests under way.
    pub(super) fn shrink_if_answered(&mut self) {
        if self.replies.is_empty() {
            self.last_writes = SmallVec::new();
            self.open_reads.clear();
            self.window = Window::FIRST;
        }
    }

    /// It waits for something to take, or for the end of a pause.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.is_some() || self.stall == Stall::Paused
    }

    /// It waits for a rate limit, or for the allowance for local commands.
    pub(crate) fn is_over_rate(&self) -> bool {
        self.stall == Stall::Throttled
    }

    /// What its buffers hold and take, bytes.
    pub(crate) fn buffers(&self) -> Buffers {
        let ready = self.replies.iter().filter(|item| matches!(item, Item::Ready(_)));
        Buffers {
            input: self.input.len(),
            input_free: self.input.capacity() - self.input.len(),
            parked: self.parked.as_ref().map_or(0, |request| request.raw.len()),
            output: self.output.len(),
            output_size: self.output.capacity(),
            replies: ready.count(),
            replies_bytes: self.early_bytes,
        }
    }

    /// Bytes that wait to be read.
    pub(super) fn unread(&self) -> usize {
        self.output.len() + self.early_bytes
    }

    /// Everything that is kept for the client and grows with what it does.
    pub(crate) fn held_bytes(&self) -> usize {
        let parked = self.parked.as_ref().map_or(0, |request| request.raw.len());
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.len_bytes());
        // Those of one that is cut off are about to go: nobody else is to be cut off for them.
        let names = self.subscriptions.as_ref().filter(|_| !self.cut);
        let names = names.map_or(0, |all| all.held_bytes());
        let unfinished =
            self.exec_rest.as_ref().filter(|_| !self.cut).map_or(0, |rest| rest.held_bytes());
        self.unread()
            + self.input.len()
            + parked
            + self.written_bytes.min(WRITTEN_BYTES_MAX)
            + queued
            + self.tracking.as_ref().filter(|_| !self.cut).map_or(0, |it| it.held_bytes())
            + self.watches.as_ref().map_or(0, |watches| watches.held_bytes())
            + names
            + unfinished
            + self.withheld.len()
    }

    /// Of a client that is cut off.
    pub(super) fn drop_buffers(&mut self) {
        (self.output, self.written_bytes) = (BytesMut::new(), 0);
        self.input = BytesMut::new();
        self.replies = VecDeque::new();
        self.trailers = Vec::new();
        self.early_bytes = 0;
        self.withheld = Withheld::default();
        self.parked = None;
        self.transaction = None;
        self.watches = None;
        if let Some(rest) = &mut self.exec_rest {
            rest.drop_buffers();
        }
    }

    pub(crate) fn name(&self) -> &[u8] {
        self.labels.as_ref().map_or(b"", |labels| &labels.name)
    }

    pub(crate) fn labels_mut(&mut self) -> &mut Labels {
        self.labels.get_or_insert_default()
    }
}
