//! What a node reads from the link of a proxy worker.
//!
//! The reader takes what the socket has, finds the whole frames in it, and hands the batch on:
//! writes as one chunk per shard to the consensus thread (their records copied once, behind room
//! for the batch header, so that a chunk can become a log entry as it is), reads as one list per
//! shard to the executor, still in the buffer they were received in. Nothing is sent, locked or
//! allocated per request.

use crate::server::script_kill;
use crate::shared::NodeShared;
use crate::shared::loops::Told;
use crate::shared::messages::{ReadBatch, ReadItem, ShardHandle, ToConsensus, ToExecutor};
use crate::shared::records::{
    CHUNK_BYTES_MAX, CHUNK_RECORDS_MAX, Reservations, WriteChunk, add_record, put_refusal,
};
use bytes::{Bytes, BytesMut};
use holdfast_link::server::{Greeted, Hello, QUEUED_BYTES_MAX, Server, check_founding};
use holdfast_link::{Link, LinkTable, Replies};
use holdfast_memory::pool::{Account, Class};
use holdfast_memory::{LONG_WRITE_BYTES, Refusal, admit_long_write};
use holdfast_platform::clock;
use holdfast_platform::mtls::ReadHalf;
use holdfast_platform::tcp::make_room;
use holdfast_proto::frame::{
    AnswerStatus, FrameError, RECORD_HEADER_LEN, ReadOp, RecordHeader, RequestRef, Response,
    whole_frames_len,
};
use holdfast_proto::ids::{InstanceId, LogIndex, NodeId, ShardId, Term, WorkerId};
use holdfast_proto::topology::Founding;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::UnboundedReceiver;

/// The error for a write that a node has no memory to take just now.
const TOO_LONG_FOR_MEMORY: &str = "OOM the command is too long for the memory that a node of its shard has left: it is held four times on its way";

/// The reply to a request that a proxy has sent on the wrong link. To send it again would not help.
const FOREIGN_SHARD: &[u8] = b"-ERR the shard belongs to another instance than the link\r\n";

/// Room is made in pieces of this size: what a pipelining proxy sends in one turn.
const READ_BYTES: usize = 256 * 1024;
/// Reading from a link pauses while the memory pool has no room for requests, if a shard holds more than this.
const SHARD_BYTES_MIN: u64 = CHUNK_BYTES_MAX as u64;
/// But a shard that commits nothing for so long must not hold up the others. Its writes are answered `Busy` instead.
const STUCK_AFTER: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(1);
/// While a frame is still coming: well within the second after which a proxy calls its link stuck.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_millis(250);

/// A worker's link to the shards of one instance.
pub(crate) struct InstanceLink {
    pub(crate) link: Arc<Link>,
    worker: WorkerId,
    instance: InstanceId,
    table: Arc<LinkTable>,
}

/// Serves the links that are passed on to this thread.
pub(crate) async fn serve(node: Arc<NodeShared>, mut arrivals: UnboundedReceiver<Greeted>) {
    while let Some(greeted) = arrivals.recv().await {
        let node = Arc::clone(&node);
        tokio::task::spawn_local(async move {
            if let Err(error) = run_link(&node, greeted).await {
                tracing::debug!(error = format!("{error:#}"), "link closed");
            }
        });
    }
}

async fn run_link(node: &NodeShared, greeted: Greeted) -> anyhow::Result<()> {
    let founding = greeted.hello.founding;
    let link = welcome(node, greeted.hello);
    let mut reader = Reader::new(node, &link);
    let read = async |mut read, buffer| reader.run(&mut read, buffer, founding).await;
    let result = greeted.serve(&link.table, &link.link, read).await;
    part(node, &link);
    result
}

/// What hellos are checked against.
pub(crate) fn server(node: &NodeShared) -> Server {
    let (mtls, links) = (node.mtls.clone(), Arc::clone(&node.links));
    Server { cluster_id: node.cluster_id, secret: node.secret, node: node.node, mtls, links }
}

/// Forgets the link of a worker. Primaries hear of it at once: its clients may have been waiting for elements.
pub(crate) fn part(node: &NodeShared, link: &InstanceLink) {
    link.table.remove(&link.link);
    for handle in node
        .shards
        .of_instance(link.instance)
        .iter()
        .filter(|handle| handle.shared.role.is_serving())
    {
        handle.executor.send(ToExecutor::LinkLost);
    }
}

/// Opens the link of a worker and says which shards of its instance are served here.
pub(crate) fn welcome(node: &NodeShared, hello: Hello) -> InstanceLink {
    let Hello { worker, instance, .. } = hello;
    let (table, link) = holdfast_link::server::welcome(node.node, &node.links, hello);
    for handle in node.shards.of_instance(instance) {
        if handle.shared.role.is_serving() {
            let (shard, term) = (handle.shared.shard, handle.shared.role.term());
            link.push_response(&Response::PrimaryIs { shard, term, node: node.node });
            // Its end is told only once, and must not come first.
            table.between_broadcasts(|| {
                if handle.shared.limits.is_out_of_room() {
                    link.push_response(&Response::OutOfRoom { shard, out: true });
                }
            });
        }
    }
    InstanceLink { link, worker, instance, table }
}

pub(crate) struct Reader<'a> {
    node: &'a NodeShared,
    /// For published messages, until they are delivered. They wait for links that are slower than their publishers.
    messages: Account,
    link: &'a Arc<Link>,
    worker: WorkerId,
    instance: InstanceId,
    table: &'a LinkTable,
    /// One per hosted shard of the instance, as of `registry_version`.
    stages: Vec<Stage>,
    registry_version: usize,
    /// Answers that need no other thread: refusals of shards that are not here.
    refusals: Replies,
    pongs: Vec<u64>,
}

/// What one turn of reading gathered for one shard.
struct Stage {
    handle: ShardHandle,
    writes: BytesMut,
    write_count: u32,
    reservations: Reservations,
    /// While it holds too much: what it had applied at the last look, and since when.
    full_at: Option<(LogIndex, Duration)>,
    is_stuck: bool,
    reads: Vec<ReadItem>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(node: &'a NodeShared, opened: &'a InstanceLink) -> Self {
        let InstanceLink { ref link, worker, instance, ref table } = *opened;
        Self {
            messages: Account::new(Class::Requests),
            node,
            link,
            worker,
            instance,
            table,
            stages: Vec::new(),
            registry_version: usize::MAX,
            refusals: Replies::default(),
            pongs: Vec::new(),
        }
    }

    async fn run(
        &mut self,
        read: &mut ReadHalf,
        mut buffer: BytesMut,
        founding: Founding,
    ) -> anyhow::Result<()> {
        let mut last_sign = clock::monotonic();
        loop {
            // A new node did not know its own at the hello.
            check_founding(&self.node.links, founding)?;
            self.handle(&mut buffer)?;
            if !buffer.is_empty() {
                self.give_sign_of_life(&mut last_sign);
            }
            while self.must_pause() {
                // Its silence is of this node's making.
                self.link.hear(clock::monotonic());
                if self.has_too_many_messages() {
                    self.give_sign_of_life(&mut last_sign);
                }
                tokio::time::sleep(PAUSE).await;
                // A replica may have closed.
                self.refresh();
            }
            if buffer.is_empty() {
                // Back to its beginning, or pings alone would in time make all of an idle link's buffer resident.
                let _ = buffer.try_reclaim(READ_BYTES);
            }
            make_room(&mut buffer, READ_BYTES, || self.node.links.count());
            if read.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
    }

    /// The proxy's pings are behind the frame that is coming, or behind its messages. If it gave the link up for that, it would send those again.
    fn give_sign_of_life(&self, last: &mut Duration) {
        let now = clock::monotonic();
        if now >= *last + SIGN_OF_LIFE_EVERY {
            *last = now;
            self.link.push_response(&Response::Pong { nonce: 0 });
        }
    }

    fn must_pause(&mut self) -> bool {
        let is_any_full = self.stages.iter_mut().fold(false, |any, stage| stage.must_wait() | any);
        is_any_full || self.link.backlog() > QUEUED_BYTES_MAX || self.has_too_many_messages()
    }

    fn has_too_many_messages(&self) -> bool {
        self.messages.is_overdrawn(0)
    }

    /// Takes all whole frames off the buffer and hands them on.
    pub(crate) fn handle(&mut self, buffer: &mut BytesMut) -> Result<(), FrameError> {
        if !buffer.is_empty() {
            self.link.hear(clock::monotonic());
        }
        let whole = whole_frames_len(buffer)?;
        if whole == 0 {
            return Ok(());
        }
        self.refresh();
        let frames = buffer.split_to(whole).freeze();
        let mut at = 0;
        while at < whole {
            let (request, len) = RequestRef::decode(&frames[at..])?;
            at += len;
            match request {
                RequestRef::Write { shard, record } => self.stage_write(shard, record)?,
                RequestRef::Read { shard, header, body } => {
                    let Some(stage) = stage_of(&mut self.stages, shard) else {
                        self.refuse(shard, header.tag);
                        continue;
                    };
                    match script_kill::answer(&stage.handle.shared, header.op, body) {
                        Some((status, reply)) => self.answer(header.tag, status, reply),
                        None => {
                            let body = (at - body.len()) as u32..at as u32;
                            stage.reads.push(ReadItem { header, body });
                        }
                    }
                }
                RequestRef::Ping { nonce } => {
                    self.link.note_ping();
                    self.pongs.push(nonce);
                }
                RequestRef::After { unix_ms } => {
                    self.link.want_moments();
                    self.node.clock.note_cause(unix_ms);
                }
                RequestRef::Register { number, entries } => {
                    // Ahead of every message that counts what is registered here. (It leaves after
                    // this turn, when that is done.)
                    self.link.push_for_writer(&Response::Registered { number });
                    self.table.subscribers.register(self.worker, self.link.id(), entries)?;
                }
                RequestRef::Hello { .. } => return Err(FrameError::UnknownKind(1)),
            }
        }
        self.hand_on(&frames);
        Ok(())
    }

    fn stage_write(&mut self, shard: ShardId, record: &[u8]) -> Result<(), FrameError> {
        let consensus = &self.node.consensus;
        let Some(stage) = stage_of(&mut self.stages, shard) else {
            self.refuse(shard, RecordHeader::decode(record)?.tag);
            return Ok(());
        };
        if stage.is_stuck && stage.handle.shared.requests.is_overdrawn(SHARD_BYTES_MIN) {
            self.answer(RecordHeader::decode(record)?.tag, AnswerStatus::Busy, &[]);
            return Ok(());
        }
        let (mut refusal, mut copies) = (BytesMut::new(), None);
        // Few records weigh over four times their length.
        if record.len() >= LONG_WRITE_BYTES / 4
            && stage.handle.shared.role.is_leader()
            && let header = RecordHeader::decode(record)?
            && let bytes @ LONG_WRITE_BYTES.. = weight(record)
        {
            let at_followers = stage.handle.shared.peers.followers_memory.load(Ordering::Relaxed);
            let name = (header.worker.0, header.slot.get(), header.seq);
            match admit_long_write(name, bytes, at_followers) {
                Ok(reservation) => copies = Some(reservation),
                Err(Refusal::Later) => {
                    self.answer(header.tag, AnswerStatus::Busy, &[]);
                    return Ok(());
                }
                Err(Refusal::Never) => put_refusal(&header, TOO_LONG_FOR_MEMORY, &mut refusal),
            }
        }
        let record = if refusal.is_empty() { record } else { &refusal[..] };
        let full = stage.writes.len() + record.len() > CHUNK_BYTES_MAX;
        if stage.write_count > 0 && (full || stage.write_count == CHUNK_RECORDS_MAX) {
            consensus.send(ToConsensus::Writes(self.instance, stage.take_writes()));
        }
        if stage.write_count == 0 {
            stage.writes = WriteChunk::begin(record.len());
        }
        add_record(&stage.handle.shared, record, &mut stage.writes)?;
        stage.write_count += 1;
        stage.reservations.extend(copies);
        Ok(())
    }

    fn hand_on(&mut self, frames: &Bytes) {
        let mut told = Told::default();
        let mut reads = self.stages.iter().flat_map(|stage| &stage.reads);
        let counted = reads
            .any(|read| read.header.op == ReadOp::Publish)
            .then(|| self.messages.reserve(frames.len() as u64).attach(frames.clone()));
        let frames = counted.as_ref().unwrap_or(frames);
        for stage in &mut self.stages {
            if stage.write_count > 0 {
                self.node.consensus.send_quietly(
                    ToConsensus::Writes(self.instance, stage.take_writes()),
                    &mut told,
                );
            }
            if !stage.reads.is_empty() {
                let batch = ReadBatch {
                    worker: self.worker,
                    frames: frames.clone(),
                    items: std::mem::take(&mut stage.reads),
                };
                stage.handle.executor.send_quietly(ToExecutor::Reads(batch));
                stage.handle.turns.help();
            }
        }
        self.refusals.flush();
        for nonce in self.pongs.drain(..) {
            self.link.push_response(&Response::Pong { nonce });
        }
        self.node.consensus.help(told);
    }

    /// For a shard that has no stage.
    fn refuse(&mut self, shard: ShardId, tag: u64) {
        if self.node.shards.get(shard).is_some_and(|it| it.shared.instance != self.instance) {
            return self.answer(tag, AnswerStatus::Reply, FOREIGN_SHARD);
        }
        self.refusals.refresh(self.table);
        self.refusals.not_primary(self.worker, tag, Term(0), NodeId(0));
    }

    /// Answers without the executor.
    fn answer(&mut self, tag: u64, status: AnswerStatus, reply: &[u8]) {
        self.refusals.refresh(self.table);
        self.refusals.answer(self.worker, tag, status, reply);
    }

    fn refresh(&mut self) {
        let version = self.node.shards.version();
        if version == self.registry_version {
            return;
        }
        self.registry_version = version;
        let stage = |handle| Stage {
            handle,
            writes: BytesMut::new(),
            write_count: 0,
            reservations: Reservations::new(),
            full_at: None,
            is_stuck: false,
            reads: Vec::new(),
        };
        self.stages = self.node.shards.of_instance(self.instance).into_iter().map(stage).collect();
    }
}

impl Stage {
    fn take_writes(&mut self) -> WriteChunk {
        let data = std::mem::take(&mut self.writes);
        let count = std::mem::take(&mut self.write_count);
        let mut reservations = std::mem::take(&mut self.reservations);
        reservations.push(self.handle.shared.requests.reserve(data.len() as u64));
        WriteChunk { shard: self.handle.shared.shard, data, count, reservations }
    }

    /// Whether the link is to wait for this shard's writes to be committed.
    fn must_wait(&mut self) -> bool {
        let shared = &self.handle.shared;
        if !shared.requests.is_overdrawn(SHARD_BYTES_MIN) {
            (self.full_at, self.is_stuck) = (None, false);
            return false;
        }
        let (applied, now) = (shared.progress.applied_index(), clock::monotonic());
        self.full_at.take_if(|(index, _)| *index != applied);
        self.is_stuck = now >= self.full_at.get_or_insert((applied, now)).1 + STUCK_AFTER;
        !self.is_stuck
    }
}

/// The memory that one copy of a record takes while it is executed: a command's arguments each have a place in a list.
fn weight(record: &[u8]) -> usize {
    let digits = record[RECORD_HEADER_LEN..].strip_prefix(b"*").unwrap_or_default().iter();
    let digits = digits.take(9).take_while(|byte| byte.is_ascii_digit());
    let arguments = digits.fold(0, |count, digit| count * 10 + usize::from(digit - b'0'));
    record.len() + arguments * size_of::<&[u8]>()
}

fn stage_of(stages: &mut [Stage], shard: ShardId) -> Option<&mut Stage> {
    stages.iter_mut().find(|stage| stage.handle.shared.shard == shard)
}
