//! The machines and node processes in the loop: turns, log writes, messages between replicas,
//! checkpoints, starts and deaths.

use std::sync::Arc;
use std::time::Duration;

use holdfast_consensus::Role;
use holdfast_consensus::log::LogStore;
use holdfast_node::sim::{self, Part, SimNode, SimStart};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};
use holdfast_proto::v1;

use super::machine::{ROOM, SHORT_BELOW};
use super::plan::Proc;
use super::world::{Event, World};
use super::{CLUSTER, SECRET};

/// States are compared at these indexes, wherever an executor stops there.
const DIGEST_EVERY: u64 = 16;
/// A failed process is started again by its supervisor after this long.
pub(crate) const RESTART_AFTER: Duration = Duration::from_millis(300);
/// Before a replica is loaded its log must be written; this often that is looked at.
const LOAD_LOOK: Duration = Duration::from_micros(500);
/// After a pause a replica that had heard its leader just before does not campaign by itself for this
/// long: it has not listened yet.
const REST: Duration = Duration::from_millis(400);
/// A shard's time may be ahead of the primary's clock by what a correction takes back at once.
const TIME_AHEAD_MAX_MS: i64 = 50;
/// As right as the clock of a shard is when most clocks of the cluster are: a greater difference is not
/// waited out but corrected.
const CLOCK_WRONG_MAX_MS: u64 = 2_500;
/// Primaries are balanced over the nodes by then.
const SETTLED: Duration = Duration::from_secs(15);
/// Kinds of messages by which a leader is heard, and by which it orders to campaign.
const APPEND: u32 = 3;
const SNAPSHOT: u32 = 7;
const HEARTBEAT: u32 = 8;
const TIMEOUT_NOW: u32 = 14;
/// Messages that a cut connection keeps; more are lost.
const STUCK_MAX: usize = 400;

fn tune(config: &mut holdfast_consensus::ReplicaConfig) {
    // A few seconds of work must be enough to cut logs and to need checkpoints.
    config.log_tail_bytes = 2_000;
    config.cache_bytes = 2_000;
    // So that a restart replays its log in several parts.
    config.max_committed_size_per_ready = 3_000;
    config.snapshot_retry = Duration::from_millis(900);
}

impl World {
    pub(crate) fn start_node(&mut self, at: usize) {
        let seed = self.rng.draw();
        let topology = if self.sentinels.is_empty() {
            Arc::clone(&self.fixed)
        } else {
            Arc::clone(&self.machines[at].topology)
        };
        let now = self.now;
        let machine = &mut self.machines[at];
        machine.incarnation += 1;
        machine.set_clock(now);
        machine.remove_leftovers();
        machine.begin_record(self.plan.synced);
        let mut process = SimNode::new(SimStart {
            cluster_id: CLUSTER,
            secret: SECRET,
            node: at as u64 + 1,
            incarnation: machine.incarnation,
            level: machine.level,
            put_back_up_to: machine.put_back_up_to,
            seed,
            loops: self.plan.loops,
            store: machine.store.clone(),
            checkpoints: machine.checkpoints.clone(),
            room: Arc::clone(&machine.room),
            side: Arc::clone(&machine.side),
            backups: self.clones.backups.clone(),
            tune,
        });
        process.topology(&topology);
        machine.process = Some(process);
        let inc = machine.incarnation;
        self.after(Duration::from_secs(1), Event::LogSync { node: at, inc });
        self.note(|| format!("node {} starts", at + 1));
        self.settle_node(at);
    }

    /// A newer topology reaches a node.
    pub(crate) fn node_topology(&mut self, at: usize, topology: &Arc<v1::Topology>) {
        self.machines[at].topology = Arc::clone(topology);
        self.machines[at].set_clock(self.now);
        if let Some(process) = &mut self.machines[at].process {
            process.topology(topology);
        }
        self.settle_node(at);
    }

    pub(crate) fn kill_node(&mut self, at: usize) {
        let Some(process) = self.machines[at].end_process(&mut self.rng) else { return };
        self.machines[at].ended_at = self.now;
        self.note(|| format!("node {} dies", at + 1));
        for (_, raft_id) in process.replicas() {
            self.oracle.forget(raft_id);
        }
        self.node_gone(at);
        let conns: Vec<u64> =
            self.conns.iter().filter(|(_, c)| c.node == at).map(|(id, _)| *id).collect();
        for conn in conns {
            self.break_conn(conn);
        }
    }

    pub(crate) fn power_loss(&mut self, at: usize) {
        self.kill(Proc::Node(at));
        self.lose_power(at);
    }

    fn lose_power(&mut self, at: usize) {
        self.oracle.power_lost(self.machines[at].synced_at);
        self.machines[at].lose_power(&mut self.rng, self.plan.synced);
    }

    /// The process ends by itself; its supervisor starts it again.
    fn fail_node(&mut self, at: usize, why: &str) {
        self.note(|| format!("node {} ends itself: {why}", at + 1));
        self.kill(Proc::Node(at));
        self.after(RESTART_AFTER, Event::Start { proc: Proc::Node(at) });
    }

    /// Asked to end: leaderships are handed over, then it stops.
    pub(crate) fn stop_node(&mut self, at: usize) {
        self.hold_down(Proc::Node(at));
        self.with_node(at, SimNode::stop);
    }

    /// A node that was asked to end does so, with everything on its disk.
    fn end_node(&mut self, at: usize) {
        self.machines[at].end_cleanly(self.now);
        self.kill(Proc::Node(at));
        if self.machines[at].down == 0 {
            // It took so long that nobody waits any more to start it again.
            self.after(RESTART_AFTER, Event::Start { proc: Proc::Node(at) });
        }
    }

    /// An operator has a replica closed and opened again.
    pub(crate) fn restart_replica(&mut self, at: usize, shard: u32) {
        self.with_node(at, |process| process.restart(ShardId(shard)));
    }

    /// Loads a replica, which finds what was written before.
    pub(crate) fn load_replica(&mut self, at: usize, shard: ShardId) {
        if self.machines[at].is_writing(shard) {
            let inc = self.machines[at].incarnation;
            return self.after(LOAD_LOOK, Event::Load { node: at, inc, shard });
        }
        self.with_node(at, |process| process.load(shard));
    }

    /// Removes a replica that is gone for good, when nothing of it is on its way to the disk.
    pub(crate) fn forget_replica(&mut self, at: usize, shard: ShardId) {
        if self.machines[at].is_writing(shard) {
            let inc = self.machines[at].incarnation;
            return self.after(LOAD_LOOK, Event::Forget { node: at, inc, shard });
        }
        self.with_node(at, |process| process.forget(shard));
    }

    pub(crate) fn turn(&mut self, at: usize, part: Part, appointment: u64) {
        let machine = &mut self.machines[at];
        if machine.turns.get(&part).is_none_or(|(_, number)| *number != appointment) {
            return;
        }
        machine.turns.remove(&part);
        machine.set_clock(self.now);
        // Some disks make even such writes wait.
        let disk_is_free =
            !self.plan.synced && machine.disk_is_free(self.now) && self.rng.chance(80);
        let mut executed = Vec::new();
        match (&mut machine.process, part) {
            (None, _) => {}
            (Some(process), Part::Consensus(index)) if self.plan.interleaved => {
                executed = process.interleaved_turn(index, disk_is_free, self.rng.below(u64::MAX));
                self.totals.interleaved += executed.len() as u64;
            }
            (Some(process), _) => process.turn(part, disk_is_free),
        }
        if let Part::Executor(shard) = part {
            executed.push(shard);
        }
        for shard in executed {
            self.check_behaviour(at, shard);
            self.check_digest(at, shard, false);
        }
        self.settle_node(at);
    }

    /// Carries out what a node wants, and makes its next appointments.
    pub(crate) fn settle_node(&mut self, at: usize) {
        let now = self.now;
        let machine = &mut self.machines[at];
        machine.set_clock(now);
        let Some(process) = &mut machine.process else { return };
        let (mut messages, mut writes, mut events) = (Vec::new(), Vec::new(), Vec::new());
        let mut history = Vec::new();
        process.take_messages(&mut messages);
        process.take_writes(&mut writes);
        process.take_events(&mut events);
        process.take_history(&mut history);
        let ids: Vec<(ShardId, RaftId)> = process.replicas().collect();
        let when = |shard| {
            process.status(shard).map_or((0, u64::MAX), |status| (status.recovery, status.term))
        };
        for done in history {
            match done {
                sim::History::Loaded { shard, raft_id, index } => {
                    self.totals.snapshots += u64::from(index.0 > 1);
                    let stored = machine.store.clone().load(shard).ok().flatten();
                    let recovery = stored.map_or(u64::MAX, |stored| stored.recovery.number);
                    self.oracle.restored(shard, raft_id, recovery, index);
                }
                sim::History::Committed { shard, raft_id, entry } => {
                    self.oracle.saw_commit(shard, raft_id, when(shard), &entry);
                }
                sim::History::Repaired => self.totals.repairs += 1,
                sim::History::Applied { shard, raft_id, entry } => {
                    self.oracle.applied(shard, raft_id, when(shard), &entry);
                }
            }
        }
        machine.queued.extend(writes);
        let (fatal, ended) = (process.fatal(), process.has_ended());
        for (to, shard, message) in messages {
            self.send_peer(at, to as usize - 1, shard, message);
        }
        if let Some(why) = fatal {
            return self.fail_node(at, &why);
        }
        if ended {
            return self.end_node(at);
        }
        for (shard, _) in &ids {
            self.check_leader(at, *shard);
        }
        self.flush_links_of_node(at);
        self.write_log(at);
        for event in events {
            self.node_event(at, event);
        }
        self.poll_orders(at);
        self.arrange(at);
    }

    /// When each part takes its next turn.
    fn arrange(&mut self, at: usize) {
        let now = self.now;
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        machine.set_clock(now);
        let inc = machine.incarnation;
        let mut appointments = Vec::new();
        for part in process.parts() {
            let due = if process.has_input(part) {
                let most = self.plan.scheduling.as_micros() as u64;
                now + Duration::from_micros(1 + self.rng.below(most))
            } else {
                let Some(sleep) = process.sleeps_for(part) else { continue };
                now + machine.clock.truly(sleep) + Duration::from_micros(1)
            };
            if machine.turns.get(&part).is_some_and(|(at, _)| *at <= due) {
                continue;
            }
            self.next_appointment += 1;
            machine.turns.insert(part, (due, self.next_appointment));
            appointments.push((due, part, self.next_appointment));
        }
        if process_writes_checkpoint(machine) && !machine.checkpoint_work_due {
            machine.checkpoint_work_due = true;
            let delay = Duration::from_micros(100 + self.rng.below(8_000));
            self.after(delay, Event::CheckpointWork { node: at, inc });
        }
        for (due, part, appointment) in appointments {
            self.at(due, Event::Turn { node: at, inc, part, appointment });
        }
    }

    fn node_event(&mut self, at: usize, event: sim::Event) {
        self.note(|| format!("node {}: {event:?}", at + 1));
        match event {
            sim::Event::Load { shard } => {
                let inc = self.machines[at].incarnation;
                let (least, most) = self.plan.loading;
                let delay = self.rng.between(least, most);
                self.after(delay, Event::Load { node: at, inc, shard });
            }
            sim::Event::Forget { shard } => {
                let inc = self.machines[at].incarnation;
                self.after(LOAD_LOOK, Event::Forget { node: at, inc, shard });
            }
            sim::Event::Serving { shard, term } => {
                self.report_primary(at, shard.0, term.0);
            }
            sim::Event::Amnesia(report) => {
                if !self.machines[at].may_forget && report.reason != sim::AWAITS_SOURCE {
                    let v1::ReportAmnesiaRequest { shard, raft_id, reason, .. } = &report;
                    let text = format!("s{shard}: replica {raft_id} on node {}: {reason}", at + 1);
                    self.oracle.report("no replica forgets without a cause", text);
                }
                self.report_amnesia(at, report);
            }
            sim::Event::Install { shard, leader, index, .. } => {
                self.installing(at);
                let inc = self.machines[at].incarnation;
                let from = leader as usize;
                let reachable = from > 0
                    && from <= self.machines.len()
                    && self.is_running(Proc::Node(from - 1))
                    && !self.is_paused(Proc::Node(from - 1))
                    && !self.is_cut(Proc::Node(at), Proc::Node(from - 1))
                    && !self.is_cut(Proc::Node(from - 1), Proc::Node(at));
                let bytes = reachable
                    .then(|| {
                        let process = self.machines[from - 1].process.as_ref()?;
                        process.serve_checkpoint(shard, index)
                    })
                    .flatten();
                if reachable {
                    self.arrange(from - 1);
                }
                let delay = Duration::from_micros(500 + self.rng.below(40_000));
                self.after(delay, Event::Pulled { node: at, inc, shard, index, bytes });
            }
        }
    }

    pub(crate) fn pulled(
        &mut self,
        at: usize,
        shard: ShardId,
        index: LogIndex,
        bytes: Option<Vec<u8>>,
    ) {
        // As the node: nothing is stored for a replica that was closed meanwhile.
        let process = self.machines[at].process.as_ref();
        let bytes = bytes.filter(|_| {
            process.is_some_and(|process| process.replicas().any(|(own, _)| own == shard))
        });
        let ok = bytes.is_some();
        if let Some(bytes) = bytes {
            self.machines[at].checkpoints.save(shard, index, bytes);
        }
        self.with_node(at, |process| process.fetched(shard, index, ok));
    }

    fn with_node(&mut self, at: usize, act: impl FnOnce(&mut SimNode)) {
        self.machines[at].set_clock(self.now);
        if let Some(process) = &mut self.machines[at].process {
            act(process);
        }
        self.settle_node(at);
    }

    pub(crate) fn want_checkpoints(&mut self, at: usize) {
        self.with_node(at, |process| {
            for (shard, _) in process.replicas().collect::<Vec<_>>() {
                process.want_checkpoint(shard);
            }
        });
    }

    // ----- disk -------------------------------------------------------------------------------

    /// Somebody else takes nearly all the room for a while.
    pub(crate) fn fill_disk(&mut self, at: usize, length: Duration) {
        let left = self.rng.below(2 * SHORT_BELOW);
        let machine = &mut self.machines[at];
        machine.full_until = self.now + length;
        machine.room.note_left(left);
        // The looks since the last time.
        (0..2).for_each(|_| machine.room.settle_claims(0));
        self.after(length, Event::DiskHasRoom { node: at });
    }

    pub(crate) fn disk_has_room(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if self.now >= machine.full_until {
            machine.room.note_left(ROOM);
        }
    }

    fn write_log(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if !machine.writing.is_empty() || machine.queued.is_empty() {
            return;
        }
        machine.writing = machine.queued.drain(..).collect();
        machine.write_began = self.now;
        let (least, most) = self.plan.write;
        let stall = machine.stalled_until.saturating_sub(self.now);
        let took = self.rng.between(least, most) + stall;
        let inc = machine.incarnation;
        self.after(took, Event::LogDone { node: at, inc });
    }

    pub(crate) fn log_done(&mut self, at: usize) {
        let (now, synced) = (self.now, self.plan.synced);
        let machine = &mut self.machines[at];
        if now < machine.stalled_until {
            // The stall began while the write was under way.
            let (until, inc) = (machine.stalled_until, machine.incarnation);
            return self.at(until, Event::LogDone { node: at, inc });
        }
        let bytes: usize =
            machine.writing.iter().flat_map(|w| &w.entries).map(|e| e.data.len()).sum();
        if !machine.takes_room(now, bytes as u64 + 100) {
            let (until, inc) = (machine.full_until, machine.incarnation);
            return self.at(until, Event::LogDone { node: at, inc });
        }
        if machine.sync_fails {
            machine.sync_fails = false;
            self.fail_node(at, "fsync failed");
            // The kernel may have dropped the pages that it could not write.
            return self.lose_power(at);
        }
        let batch = std::mem::take(&mut machine.writing);
        let sync = synced && batch.iter().any(|w| !w.entries.is_empty() || w.sync);
        let syncs = sync || batch.iter().any(|w| w.sync);
        machine.store.write(&batch, sync).expect("memory does not fail");
        machine.note_votes(&batch);
        if syncs {
            machine.synced_at = now;
        }
        if batch.iter().any(|write| write.reset.is_some()) {
            machine.note_synced();
        }
        let took = now - machine.write_began;
        let mut last: Vec<(ShardId, u64)> = Vec::new();
        for write in &batch {
            match last.iter_mut().find(|(shard, _)| *shard == write.shard) {
                Some(known) => known.1 = write.number,
                None => last.push((write.shard, write.number)),
            }
        }
        self.with_node(at, |process| {
            for (shard, number) in last {
                process.persisted(shard, number, took);
            }
        });
    }

    pub(crate) fn log_sync(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.store.sync();
        machine.synced_at = self.now;
        machine.note_synced();
        let inc = machine.incarnation;
        self.after(Duration::from_secs(1), Event::LogSync { node: at, inc });
    }

    pub(crate) fn checkpoint_work(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.checkpoint_work_due = false;
        if machine.checkpoints.work(&machine.room) {
            self.totals.checkpoints += 1;
        }
        self.settle_node(at);
    }

    // ----- messages between replicas ----------------------------------------------------------

    fn send_peer(&mut self, from: usize, to: usize, shard: ShardId, message: v1::RaftMessage) {
        if to >= self.machines.len() {
            return;
        }
        let inc = self.machines[to].incarnation;
        let (a, b) = (Proc::Node(from), Proc::Node(to));
        // As the transport: appends and snapshots have a connection of their own.
        let urgent = ![APPEND, SNAPSHOT].contains(&message.kind);
        let lost = self.plan.loss + if self.storms > 0 { 2_500 } else { 0 };
        let message = Box::new(message);
        let event = Event::Peer { node: to, inc, from, shard, message };
        if !self.is_running(b) || self.rng.below(10_000) < lost {
            // The connection breaks: the sender notices now and then.
            if self.rng.chance(20) {
                let inc = self.machines[from].incarnation;
                let delay = self.latency();
                let peer = to as u64 + 1;
                self.after(delay, Event::Unreachable { node: from, inc, peer });
            }
            return;
        }
        if self.is_cut(a, b) {
            // What is in the sender's socket arrives when the cut ends.
            if self.stuck.len() < STUCK_MAX && self.rng.chance(50) {
                self.stuck.push((a, b, event));
            }
            return;
        }
        if self.rng.below(10_000) < self.plan.duplicates
            && let Event::Peer { message, .. } = &event
        {
            let again = Event::Peer { node: to, inc, from, shard, message: message.clone() };
            let delay = self.latency() * 20;
            self.after(delay, again);
        }
        let arrival = self.now + self.latency();
        let last = self.last_peer.entry((from, to, urgent)).or_default();
        *last = arrival.max(*last);
        let arrival = *last;
        self.at(arrival, event);
    }

    pub(crate) fn peer(
        &mut self,
        at: usize,
        from: usize,
        shard: ShardId,
        message: v1::RaftMessage,
    ) {
        if self.is_cut(Proc::Node(from), Proc::Node(at)) {
            return;
        }
        self.mix(message.index << 8 | u64::from(message.kind));
        let machine = &mut self.machines[at];
        // One that is still being loaded hears nothing. If it is a founder, it asks for votes as soon as it is open.
        let is_open = machine.process.as_ref().is_some_and(|process| process.role(shard).is_some());
        if is_open && [APPEND, HEARTBEAT].contains(&message.kind) {
            machine.heard_leader_at = self.now;
        }
        if message.kind == TIMEOUT_NOW {
            (machine.rested, machine.handed_over_at) = (false, Some(self.now));
        }
        if let Some(process) = &mut machine.process {
            process.deliver(shard, message);
        }
        self.arrange(at);
    }

    pub(crate) fn unreachable(&mut self, at: usize, peer: u64) {
        self.with_node(at, |process| process.unreachable(peer));
    }

    // ----- checks -----------------------------------------------------------------------------

    fn check_leader(&mut self, at: usize, shard: ShardId) {
        let machine = &self.machines[at];
        let Some(process) = &machine.process else { return };
        let Some((id, term, role)) = process.role(shard) else { return };
        if role == Role::Candidate && machine.rested && self.now < machine.resumed_at + REST {
            let text = format!("{shard}: node {} campaigns just after a pause", at + 1);
            self.oracle.report("a pause is no silence of the leader", text);
        }
        if role != Role::Leader {
            return;
        }
        let ahead = process.time_ahead_ms(shard);
        if ahead > TIME_AHEAD_MAX_MS {
            let text = format!("{shard}: on node {} it is {ahead} ms ahead", at + 1);
            self.oracle.report("time does not run away", text);
        }
        let store = &machine.store;
        let lease = process.lease_holds(shard);
        let (before, losses) = (self.oracle.elections, self.oracle.losses.len());
        let status = process.status(shard).unwrap_or_default();
        self.oracle.leads(shard, id, term, status.recovery, || {
            let mut log = store.entries(shard);
            if log.is_empty() {
                // A checkpoint has it all, and the term's first entry is not stored yet: that says where the log ends.
                let last = log.entry(status.last_index).or_default();
                (last.index, last.term) = (status.last_index, status.last_term);
            }
            log
        });
        if self.oracle.losses.len() > losses {
            self.check_loss(shard, status.recovery);
        }
        if self.oracle.elections > before {
            if self.plan.starved && self.now > SETTLED && self.healed_at.is_none() {
                let text = format!("{shard}: node {} leads in {term}, and nobody died", at + 1);
                self.oracle.report("a slow process is no dead one", text);
            }
            self.elected(at, shard);
        }
        if self.plan.clocks == super::plan::Clocks::Wild || !lease {
            return;
        }
        for other in 0..self.machines.len() {
            if other == at {
                continue;
            }
            self.machines[other].set_clock(self.now);
            let holds = self.machines[other].process.as_ref().is_some_and(|p| p.lease_holds(shard));
            if holds {
                let text = format!("{shard}: nodes {} and {} hold a lease", at + 1, other + 1);
                self.oracle.report("one valid lease", text);
            }
        }
        self.machines[at].set_clock(self.now);
    }

    fn check_digest(&mut self, at: usize, shard: ShardId, always: bool) {
        let Some(process) = &self.machines[at].process else { return };
        let Some((engine, index)) = process.engine(shard) else { return };
        self.archive.clock_was_set |= engine.clock_ahead_ms() != 0;
        // Any state may be restored.
        let is_wanted = self.plan.archived && !self.oracle.has_digest(shard, index);
        if !always && !is_wanted && !index.0.is_multiple_of(DIGEST_EVERY) {
            return;
        }
        // An executor takes many turns at one index, and a digest costs more than most of them.
        let state = (self.machines[at].incarnation, index);
        if self.digested.insert((at, shard), state) == Some(state) && !always && !is_wanted {
            return;
        }
        let id = process.replicas().find(|(s, _)| *s == shard).map(|(_, id)| id);
        if let (Some(id), Some((index, digest))) = (id, process.digest(shard)) {
            let recovery = process.status(shard).map_or(0, |status| status.recovery);
            self.mix(u64::from(digest[0]) << 32 | index.0);
            self.oracle.digest(shard, id, recovery, index, digest);
        }
    }

    pub(crate) fn check_digests(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        for (shard, _) in process.replicas().collect::<Vec<_>>() {
            self.check_digest(at, shard, true);
        }
    }

    /// What replicas still lack to be complete and equal.
    pub(crate) fn unequal(&self) -> Option<String> {
        let topology = self.newest_topology();
        if topology.shards.is_empty() {
            return Some("no shard exists".to_owned());
        }
        for info in &topology.shards {
            let shard = ShardId(info.id);
            let mut goal = None;
            for machine in &self.machines {
                let Some(status) = machine.process.as_ref().and_then(|p| p.status(shard)) else {
                    continue;
                };
                let newer = goal
                    .as_ref()
                    .is_none_or(|(_, known): &(u64, v1::ReplicaStatus)| known.term < status.term);
                if status.serving && newer {
                    goal = Some((status.last_index, status));
                }
            }
            let Some((goal, leader)) = goal else {
                let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
                let why: Vec<String> =
                    processes.filter_map(|p| Some(describe(&p.status(shard)?))).collect();
                return Some(format!("{shard}: nobody serves; {}", why.join("; ")));
            };
            let spoiled =
                info.replicas.iter().find(|r| self.oracle.spoiled.contains(&RaftId(r.raft_id)));
            if let Some(spoiled) = spoiled {
                return Some(format!("{shard}: replica {} has a wrong state", spoiled.raft_id));
            }
            if let Some(wrong) = self.wrong_clock(shard) {
                return Some(wrong);
            }
            let members = leader.membership.unwrap_or_default();
            for replica in &info.replicas {
                let at = replica.node as usize - 1;
                let status = self.machines[at].process.as_ref().and_then(|p| p.status(shard));
                let applied = self.machines[at]
                    .process
                    .as_ref()
                    .and_then(|p| p.engine(shard))
                    .map_or(0, |(_, applied)| applied.0);
                let there = status.is_some_and(|s| s.raft_id == replica.raft_id);
                if !there || applied < goal {
                    let id = replica.raft_id;
                    let text = format!(
                        "{shard}: replica {id} on node {} is at {applied} of {goal} (runs: {there})",
                        replica.node
                    );
                    return Some(text);
                }
                if !members.voters.contains(&replica.raft_id) {
                    return Some(format!("{shard}: replica {} does not vote", replica.raft_id));
                }
            }
        }
        None
    }

    fn wrong_clock(&self, shard: ShardId) -> Option<String> {
        let right = super::machine::right_ms(self.now);
        self.machines.iter().enumerate().find_map(|(at, machine)| {
            machine.set_clock(self.now);
            let shown = machine.process.as_ref()?.clock_ms(shard)?;
            (shown.abs_diff(right) > CLOCK_WRONG_MAX_MS)
                .then(|| format!("{shard}: it is {shown} on node {}, truly {right}", at + 1))
        })
    }

    /// The newest topology that anybody has.
    pub(crate) fn newest_topology(&self) -> Arc<v1::Topology> {
        let known = self.sentinels.iter().map(|s| s.topology());
        known.max_by_key(|t| t.version).unwrap_or_else(|| Arc::clone(&self.fixed))
    }
}

fn process_writes_checkpoint(machine: &super::machine::Machine) -> bool {
    machine.checkpoints.is_writing()
}

/// What decides whether a replica can vote and lead.
fn describe(status: &v1::ReplicaStatus) -> String {
    let v1::ReplicaStatus { raft_id, term, last_term, last_index, commit_index, recovery, .. } =
        status;
    let members = status.membership.clone().unwrap_or_default();
    let pending: Vec<_> = status.pending_memberships.iter().map(|next| &next.voters).collect();
    let flags = [
        (status.held, ", held"),
        (status.replays, ", replays"),
        (status.recovering, ", recovering"),
        (status.put_back, ", put back"),
        (status.stands_still, ", stands still"),
    ];
    let flags: String = flags.iter().filter(|(is, _)| *is).map(|(_, name)| *name).collect();
    format!(
        "replica {raft_id}: {:?} in term {term} of recovery {recovery}, log {last_term}/{last_index}, committed \
         {commit_index}, voters {:?} and {:?}, then {pending:?}{flags}",
        status.role(),
        members.voters,
        members.voters_outgoing
    )
}
