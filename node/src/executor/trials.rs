//! Scripts that run long, on trial beside everything else ([`holdfast_engine::Trial`]): one at a time, on a thread that
//! works only while the executor waits for it.
//!
//! Whoever waits for a trial is told ten times a second that it is not over, and asks again. So nobody has to say when
//! a client leaves or a proxy dies: a trial of which nobody asks any more ends.
//!
//! A trial keeps its memory between its turns, and nobody must wait for that. Of those that need more than the node's budget for
//! [`surges`] one goes on; the others end, and begin again when it has.

use super::EXECUTOR_STACK_BYTES;
use super::Executor;
use crate::allocator::surges;
use crate::messages::ToConsensus;
use crate::records::{WriteChunk, add_record, put_refusal};
use crate::shard_shared::ShardShared;
use crate::watchdog;
use bytes::{Bytes, BytesMut};
use holdfast_engine::{Lender, Lent, Trial};
use holdfast_platform::clock;
use holdfast_proto::frame::{AnswerStatus, RECORD_HEADER_LEN, RecordHeader};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Ten reminders.
const ASKED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Trials {
    running: Option<Running>,
    /// Who comes too early: workers, and the tags of their records.
    waiting: Vec<(WorkerId, u64)>,
    /// Those that were given up for their memory, and when each was asked for last.
    large: BTreeMap<Name, Instant>,
}

/// A record, also when it is sent again.
type Name = (Slot, WorkerId, u64);

fn name_of(header: &RecordHeader) -> Name {
    (header.slot, header.worker, header.seq)
}

/// Whether a [`Place`] is given. The memory is the process's, so this is too.
static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// That of the one large trial of a node.
struct Place(());

impl Place {
    fn take() -> Option<Self> {
        (!IS_TAKEN.swap(true, Ordering::Relaxed)).then(|| Self(()))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        IS_TAKEN.store(false, Ordering::Relaxed);
    }
}

struct Running {
    header: RecordHeader,
    record: Bytes,
    thread: TrialThread,
    /// Behind the thread: it goes when the memory has.
    place: Option<Place>,
    /// Somebody waits for an answer under the header's tag.
    is_awaited: bool,
    asked: Instant,
}

impl Trials {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_none() && self.waiting.is_empty()
    }

    /// Gives up the one that runs.
    fn await_place(&mut self) {
        let Some(Running { header, is_awaited, .. }) = self.running.take() else { return };
        self.waiting.extend(is_awaited.then_some((header.worker, header.tag)));
        self.large.insert(name_of(&header), clock::instant());
    }
}

impl Executor {
    /// Tries the script of a record, unless another one is on trial.
    pub(super) fn take_long_script(&mut self, record: Bytes) {
        let Ok(header) = RecordHeader::decode(&record) else { return };
        let RecordHeader { slot, worker, seq, tag, .. } = header;
        if !self.shared.is_leader() {
            let (term, leader) = (self.shared.term(), self.shared.leader_node());
            return self.replies.not_primary(worker, tag, term, leader);
        }
        let large = self.trials.large.get_mut(&name_of(&header));
        let needs_place = large.map(|asked| *asked = clock::instant()).is_some();
        if let Some(running) = &mut self.trials.running {
            if name_of(&running.header) == name_of(&header) {
                (running.header, running.record) = (header, record);
                (running.is_awaited, running.asked) = (true, clock::instant());
            } else {
                self.trials.waiting.push((worker, tag));
            }
            return;
        }
        // It may have been answered before. The log knows.
        if self.engine.lane_next(slot, worker).unwrap_or(1) != seq {
            return self.write(&record);
        }
        // Mostly it is the last one that leads, now from the log.
        let place = (needs_place && !surges::is_led()).then(Place::take).flatten();
        if needs_place && place.is_none() {
            return self.trials.waiting.push((worker, tag));
        }
        let busy = Arc::clone(&self.shared.script_on_trial);
        let now_ms = self.shared.now_ms();
        let trial = self.engine.trial(now_ms, &header, &record[RECORD_HEADER_LEN..], busy);
        let counted = (Arc::clone(&self.shared), self.uncounted_surge_bytes());
        match TrialThread::start(trial, place.is_none().then_some(counted)) {
            Ok(thread) => {
                let (is_awaited, asked) = (true, clock::instant());
                let running = Running { header, record, thread, place, is_awaited, asked };
                self.trials.running = Some(running);
            }
            Err(error) => {
                tracing::warn!(shard = %self.shared.shard, %error, "a script is not tried");
                self.write(&record);
            }
        }
    }

    /// The next turn of the script on trial.
    pub(super) fn try_script(&mut self) {
        let Some(running) = &mut self.trials.running else { return };
        self.mark.turn();
        // It works in our place, so it is the one to be watched.
        let own_thread = self.shared.thread.swap(running.thread.number, Ordering::Relaxed);
        let (data, end) = running.thread.take_turn(self.engine.lend());
        self.shared.thread.store(own_thread, Ordering::Relaxed);
        self.engine.take_back(data);
        match end {
            End::Over => {}
            End::Large(None) => self.trials.await_place(),
            End::Large(place) => running.place = place,
            End::Last(error) => {
                let refusal = error.map(|text| refused(&running.header, &text).freeze());
                let record = refusal.unwrap_or_else(|| running.record.clone());
                self.trials.running = None;
                self.write(&record);
            }
        }
    }

    /// Tells everybody who waits to ask again.
    pub(super) fn remind_of_trials(&mut self) {
        self.trials.large.retain(|_, asked| clock::since(*asked) <= ASKED_WITHIN);
        for (worker, tag) in self.trials.waiting.drain(..) {
            self.replies.answer(worker, tag, AnswerStatus::Busy, &[]);
        }
        let Some(running) = &mut self.trials.running else { return };
        if std::mem::take(&mut running.is_awaited) {
            let RecordHeader { worker, tag, .. } = running.header;
            self.replies.answer(worker, tag, AnswerStatus::Busy, &[]);
        } else if clock::since(running.asked) > ASKED_WITHIN {
            self.trials.running = None;
        }
    }

    /// The leadership is gone.
    pub(super) fn refuse_trials(&mut self) {
        let Trials { running, waiting, .. } = std::mem::take(&mut self.trials);
        let running = running.filter(|running| running.is_awaited);
        let running = running.map(|running| (running.header.worker, running.header.tag));
        let (term, leader) = (self.shared.term(), self.shared.leader_node());
        for (worker, tag) in waiting.into_iter().chain(running) {
            self.replies.not_primary(worker, tag, term, leader);
        }
    }

    /// Puts a worker's record into the log.
    fn write(&self, record: &[u8]) {
        let mut data = WriteChunk::begin(record.len());
        if let Err(error) = add_record(&self.shared, record, &mut data) {
            return tracing::error!(shard = %self.shared.shard, %error, "a record is not understood");
        }
        self.shared.queued_bytes.fetch_add(data.len(), Ordering::Relaxed);
        let chunk = WriteChunk { shard: self.shared.shard, data, count: 1 };
        self.node.consensus.send(ToConsensus::Writes(chunk));
    }
}

/// The record that is answered with this error, in the place of another one.
fn refused(header: &RecordHeader, error: &str) -> BytesMut {
    let mut record = BytesMut::with_capacity(RECORD_HEADER_LEN + error.len());
    put_refusal(header, error, &mut record);
    record
}

/// How a turn ended.
enum End {
    Over,
    /// The script has gone beyond the node's budget. Without a place it does not go on.
    Large(Option<Place>),
    /// With the error, if the script is not to run.
    Last(Option<String>),
}

type Turn = (Lent, End);

/// Where a trial waits between its turns. Dropped, it ends.
struct TrialThread {
    /// `None`: given up.
    data: Option<Sender<Lent>>,
    turns: Receiver<Turn>,
    thread: Option<JoinHandle<()>>,
    /// The kernel's.
    number: u32,
}

impl Drop for TrialThread {
    fn drop(&mut self) {
        // It wakes up without data, and its script ends where it is.
        self.data = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The other end.
struct Between {
    data: Receiver<Lent>,
    turns: Sender<Turn>,
}

impl Lender for Between {
    fn next_turn(&mut self, data: Lent) -> Option<Lent> {
        let end = if surges::leads() { End::Large(Place::take()) } else { End::Over };
        if matches!(end, End::Large(Some(_))) {
            surges::stop_counting();
        }
        let data = surges::apart(|| {
            self.turns.send((data, end)).ok()?;
            self.data.recv().ok()
        });
        // Its executor waits for its end. One that leads does so until its memory is free.
        if data.is_none() && !surges::leads() {
            surges::stop_counting();
        }
        data
    }
}

impl TrialThread {
    /// `counted`: what it [takes part](surges::take_part) with, unless it has a [`Place`].
    fn start(trial: Trial, counted: Option<(Arc<ShardShared>, usize)>) -> io::Result<Self> {
        let ((data, lent), (over, turns)) = (channel(), channel());
        let (tell, number) = channel();
        let run = move || {
            let _ = tell.send(watchdog::this_thread());
            let Ok(first) = lent.recv() else { return };
            let between = Between { data: lent, turns: over.clone() };
            counted.iter().for_each(|(shard, bytes)| surges::take_part(shard, *bytes));
            let (data, error) = surges::count(|| trial.run(first, Box::new(between)));
            surges::stop_counting();
            // Nobody listens if it was given up.
            let _ = over.send((data, End::Last(error)));
        };
        let thread = std::thread::Builder::new().name("trial".to_owned());
        let thread = thread.stack_size(EXECUTOR_STACK_BYTES).spawn(run)?;
        let number = number.recv().map_err(io::Error::other)?;
        Ok(Self { data: Some(data), turns, thread: Some(thread), number })
    }

    fn take_turn(&self, data: Lent) -> Turn {
        let sent = self.data.as_ref().and_then(|to| to.send(data).ok());
        let turn = sent.and_then(|()| self.turns.recv().ok());
        // Without the data there is nothing to go on with: the process ends, and the next one has them.
        turn.expect("the thread of a trial gives the data back")
    }
}
