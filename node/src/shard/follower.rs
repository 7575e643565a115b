//! Committed entries. A follower applies them; a primary has executed them already, and only notes their commit.
//!
//! Nothing here runs a script, asks the memory pool or refuses a record. Only the replays of a node that starts take turns.

use super::poison::{self, Treatment};
use super::primary::quarantine;
use super::{Executor, strike};
use crate::hosting;
use crate::shared::loops::Told;
use crate::shared::messages::{HostEvent, ToConsensus};
use crate::shared::replica::Stall;
use crate::storage::marker::Position;
use holdfast_consensus::{Committed, EntryKind, StoredState};
use holdfast_engine::{Engine, Lookahead, replay};
use holdfast_platform::faults::{self, Point};
use holdfast_platform::{bridge, clock};
use holdfast_proto::frame::{BATCH_HEADER_LEN, RecordOp};
use holdfast_proto::ids::{LogIndex, WorkerId};
use holdfast_proto::level::needs_bridge;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

/// Held for the rest of its entries by a shard that replays alone. The memory is the process's, so this is too.
static REPLAY: Mutex<()> = Mutex::new(());

impl Executor {
    pub(super) fn apply(&mut self, entries: Vec<Committed>) {
        self.note_role();
        if self.primary {
            self.notifier.watch_for_others(&mut self.engine);
        }
        // More may have come in the turn in which it stopped, and is not what follows on its state.
        if self.stopped {
            return;
        }
        self.guard.look_ahead(&entries);
        if let Some(stall) = self.shared.progress.stall() {
            if !stall.has_diverged
                && self.guard.treatment(stall.position.index) != Treatment::Stall(stall.position)
            {
                self.reload("its poison record is skipped");
            }
            return;
        }
        let begun = clock::instant();
        let mut entries = self.repair.admit(entries).into_iter();
        let mut alone = None;
        while let Some(entry) = entries.next() {
            if entry.index <= self.applied {
                continue;
            }
            if alone.is_none() && self.memory.replays_alone(&entry, &self.engine) {
                alone = Some(holdfast_platform::sync::lock(&REPLAY));
            }

            self.pipeline.recovery = entry.recovery;
            if !self.take_own_entry(&entry) && !self.apply_guarded(&entry) {
                return;
            }

            self.applied = entry.index;
            self.install_patch_if_due();

            // A replay may fill or fragment the memory within one turn.
            if entries.len() > 0 {
                self.publish_memory();
                self.look_for_passed_excess();
                if !self.pipeline.is_inline {
                    self.look_at_waste();
                }
                if self.stopped {
                    return;
                }
            }
        }
        if let Some(_alone) = alone {
            // What these entries have deleted is free before the next shard begins.
            self.engine.collect_all_garbage();
        }
        self.checkpoint.replay += clock::since(begun);
        self.look_for_passed_excess();
        self.publish();
        // Who has made room may use it as soon as the answer is there.
        self.note_memory();
        self.serve_ready_reads();
        faults::reach(Point::AfterApply);
        // Answers do not wait for what else is in this turn.
        self.flush();
        // The consensus thread need not know at once, except before it can serve.
        if self.engine.is_stale() && self.shared.role.is_leader() {
            // It would begin to serve.
            return;
        }
        let shard = self.shared.shard;
        let applied = ToConsensus::Applied { shard, index: self.applied };
        let awaited = self.shared.progress.wake_when_applied.swap(false, Ordering::SeqCst);
        if awaited || (self.primary && !self.shared.role.is_serving()) {
            self.node.consensus.send(applied);
        } else {
            self.node.consensus.send_quietly(applied, &mut Told::default());
        }
    }

    /// Applies an entry unless it is poison. Returns whether the replica goes on.
    fn apply_guarded(&mut self, entry: &Committed) -> bool {
        if let Some(skip) = poison::skip_in(entry) {
            if self.guard.reach(skip) {
                // Only the marker tells a replay of the decision in time, and a reboot loses that.
                self.checkpoint.want(None);
                return true;
            }
            match self.checkpoint.last_index() < skip.position.index {
                true => self.reload("it has applied a record that is skipped"),
                false => self.stall(Stall { position: skip.position, has_diverged: true }),
            }
            return false;
        }
        let skipped = match self.guard.treatment(entry.index) {
            Treatment::Apply => None,
            Treatment::Skip(record) => {
                self.guard.note_skipped(entry.index);
                Some(record)
            }
            Treatment::Stall(position) => {
                self.stall(Stall { position, has_diverged: false });
                return false;
            }
        };
        if self.shared.marker.is_suspect(entry.index) {
            let (node, marker) = (Arc::clone(&self.node), self.shared.marker.clone());
            let _alone = holdfast_platform::sync::lock(&node.suspect);
            marker.try_suspect(|| self.apply_entry(entry, skipped));
        } else {
            self.apply_entry(entry, skipped);
        }
        self.shared.marker.set_applying(None);
        !self.stopped
    }

    #[cold]
    fn stall(&mut self, stall: Stall) {
        tracing::error!(shard = %self.shared.shard, ?stall, "apply is stalled at a poison entry");
        if stall.has_diverged {
            self.checkpoint.abort(&mut self.engine);
        }
        self.publish();
        self.shared.progress.publish_stall(Some(stall));
        let (shard, index) = (self.shared.shard, self.applied);
        self.node.consensus.send(ToConsensus::Applied { shard, index });
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.shared.progress.stall().is_some_and(|stall| stall.has_diverged)
    }

    /// `skipped`: as in [`Treatment::Skip`].
    fn apply_entry(&mut self, entry: &Committed, skipped: Option<u32>) {
        if entry.kind != EntryKind::Normal {
            return;
        }
        let index = entry.index;
        let Ok((batch, records)) = replay::records(index.0, &entry.data) else {
            return self.stop_at(index, "its header is not understood");
        };
        if let Err(unsupported) = holdfast_engine::check_entry(batch.level, self.node.level) {
            let why = match needs_bridge(batch.level) {
                true => bridge::take_over("the log").to_string(),
                false => format!("it has {unsupported}"),
            };
            return self.stop_at(index, &why);
        }
        self.note_length(entry);
        self.shared.marker.set_input_bytes(entry.data.len());
        self.replies.moment_ms = batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        self.bound_replies(false);
        self.memory.limit.note_entry(batch.grow_to);
        let (begun, mut ordinal, mut audit) = (clock::instant(), 0, None);
        let mut clock = begun;
        self.checkpoint.peaks.begin_entry(begun, &self.engine);
        let mut lookahead = Lookahead::of_entry(&self.engine, &entry.data[BATCH_HEADER_LEN..]);
        for record in records {
            let Ok(replay::Record { number, header, body }) = record else {
                return self.stop_at(index, "a record in it is not understood");
            };
            lookahead.advance(&self.engine);
            let position = Position { index, record: number };
            self.shared.marker.set_applying(Some(position));
            let before = self.statistics.before_record(&self.engine, &self.outcomes, &header);
            let is_skipped = skipped.is_some_and(|it| it == number || it == Position::ALL);
            if is_skipped {
                let error = quarantine::error_for(&header);
                self.engine.refuse(&batch, &header, error, &mut self.outcomes);
                self.report_quarantined(position, &header, body);
            } else {
                // Effects quote what their script has computed; a fault is about what a client has sent.
                if header.op != RecordOp::Effects {
                    strike(&self.engine, &header, body);
                }
                self.engine
                    .apply(&batch, number, &header, body, &mut self.outcomes)
                    .expect("its format version was checked");
            }
            self.notifier.deliver_record(
                &mut self.engine,
                &mut self.replies,
                &mut self.outcomes,
                (entry.place(), &mut ordinal),
                &header,
            );
            if header.worker == WorkerId::SHARD {
                audit = self.after_own_record(&batch, &header, body, is_skipped).or(audit);
            } else {
                self.checkpoint.note_request(index, &header, body);
                clock = self.statistics.after_request(&self.outcomes, &header, body, before, clock);
            }
        }
        if let Some(digest) = audit {
            self.shared.progress.publish_audit(index, digest);
        }
        self.checkpoint.end_entry(clock - begun, &self.engine);
        self.statistics.slowlog.note_ends(&self.outcomes.completions);
        self.answer_move_steps();
        self.answer_outcomes();
        self.ask_for_slow_clients();
        self.count_entry(batch.count, entry);
    }

    /// Executing something else than the other replicas would be worse than stopping. The process and its
    /// other replicas go on.
    fn stop_at(&mut self, index: LogIndex, why: &str) {
        self.stopped = true;

        let (shard, raft_id) = (self.shared.shard, self.shared.raft_id);
        let reason = format!("log entry {index} cannot be applied: {why}");
        let told = hosting::Input::Unreadable { shard, raft_id, reason };
        self.node.tell_host(HostEvent::Replica(told));
    }

    /// Loads the checkpoint that took the place of the log. Nobody waits for this replica
    /// meanwhile: it is far behind.
    pub(super) fn restore(&mut self, index: LogIndex) {
        self.checkpoint.abort(&mut self.engine);
        self.shared.progress.loads.store(true, Ordering::Relaxed);
        let (node, shard) = (Arc::clone(&self.node), self.shared.shard);
        let folder = self.checkpoint.folder().to_owned();
        let is_loaded = self.load(|config| match index {
            StoredState::GENESIS => Ok(Engine::new(config)),
            _ => node.checkpoints.load(&folder, shard, index, config),
        });
        if !is_loaded {
            return;
        }
        self.shared.progress.loads.store(false, Ordering::Relaxed);
        self.applied = index;
        self.guard.reset();
        self.shared.progress.publish_stall(None);
        self.forget_batches();
        self.end_repair();
        self.checkpoint.restored(index);
        self.inform_scripts();
        self.publish();
        self.note_loaded();
        self.node.consensus.send(ToConsensus::Applied { shard, index });
    }
}
