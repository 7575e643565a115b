//! The metadata group's thread: it finds the sentinel's part in the group ([`Entrance`]), feeds the
//! [`Group`] and carries out its effects. Changes are rare, so the thread writes its log itself.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, anyhow};
use holdfast_consensus::{LogStore, OpenError};
use holdfast_platform::ticks::{BEAT, Ticks};
use holdfast_platform::{clock, durable, random};
use holdfast_proto::ids::{RaftId, SentinelId};
use holdfast_proto::v1;
use holdfast_proto::v1::SentinelStanding as Standing;
use tokio::sync::{oneshot, watch};

use super::data_dir::{Disk, Folder, Trouble};
use super::handle::Input;
use super::peers::Peers;
use super::pulse::Pulse;
use crate::raft::bootstrap::{Entrance, Next, Place, are_two_foundings, new_raft_id};
use crate::raft::group::{
    Effect, Group, GroupConfig, ProposeError, ProposeResult, Published, TICK,
};
use crate::server::heartbeats::Sight;
use crate::time::now;

/// Inputs taken at once; more wait for the next turn.
const INPUTS_PER_TURN: usize = 256;
/// A sentinel that ends waits this long for another one to lead.
const HAND_OVER_MAX: Duration = Duration::from_millis(300);
/// How often the log may give space back.
const PURGE_EVERY: Duration = Duration::from_secs(30);
/// How often is noted how far the log goes, if it has grown.
const NOTE_EVERY: Duration = Duration::from_secs(1);

type Asker = oneshot::Sender<ProposeResult>;

pub(crate) struct Driver {
    /// Which sentinel this is.
    own: SentinelId,
    sentinels: Vec<SentinelId>,
    folder: Folder,
    disk: Disk,
    part: Part,
    peers: Peers,
    /// For the time of records.
    sight: Arc<Sight>,
    published: watch::Sender<Published>,
    note_at: Duration,
    purge_at: Duration,
}

/// What this sentinel is to the group.
enum Part {
    Outside(Entrance),
    Member(Box<Group<Asker>>),
}

impl Driver {
    /// Opens what is stored.
    pub(crate) fn open(
        own: SentinelId,
        sentinels: Vec<SentinelId>,
        mut folder: Folder,
        peers: Peers,
        sight: Arc<Sight>,
        published: watch::Sender<Published>,
    ) -> anyhow::Result<Self> {
        let disk = load(&mut folder)?;
        let part = Part::Outside(entrance(own, &sentinels, &folder, &disk));
        let now = clock::monotonic();
        let (note_at, purge_at) = (now, now + PURGE_EVERY);
        Ok(Self { own, sentinels, folder, disk, part, peers, sight, published, note_at, purge_at })
    }

    /// The thread's life.
    pub(crate) fn run(mut self, inputs: &Receiver<Input>, pulse: &Pulse) {
        let mut ticks = Ticks::new(clock::instant(), TICK);
        loop {
            self.turn();
            if pulse.beat()
                && let Part::Member(group) = &self.part
            {
                self.published.send_replace(group.published().clone());
            }
            let at = clock::instant();
            if matches!(&self.part, Part::Member(group) if group.is_at_rest()) {
                ticks.rest(at, clock::until_next(BEAT));
            } else {
                ticks.rouse(at);
            }
            match inputs.recv_timeout(ticks.due().saturating_duration_since(at)) {
                Ok(input) => {
                    if self.take(input, inputs) {
                        self.hand_over(inputs);
                        return self.put_files_back();
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let now = now();
            if ticks.take(clock::instant()) > 0 {
                if let Part::Member(group) = &mut self.part {
                    group.tick(now);
                }
                self.keep_house(now.monotonic);
            }
        }
    }

    /// True when told to stop.
    fn take(&mut self, first: Input, more: &Receiver<Input>) -> bool {
        for input in std::iter::once(first).chain(more.try_iter()).take(INPUTS_PER_TURN) {
            let input = match input {
                Input::Stop => return true,
                Input::Refound(raft_id, heard, asker) => {
                    let _ = asker.send(self.refound(raft_id, heard.map(|heard| *heard)));
                    continue;
                }
                Input::Logged(asker) => {
                    let state = self.disk.replay().ok();
                    let _ = asker.send(state.and_then(|(_, state)| state.topology().cloned()));
                    continue;
                }
                input => input,
            };
            let founded_ms = self.folder.founded_ms();
            match (input, &mut self.part) {
                (Input::Propose(command, author, asker), Part::Member(group)) => {
                    group.propose_for(self.sight.now(), author, command, asker);
                }
                // Whoever asked may have gone away.
                (Input::Propose(_, _, asker), _) => drop(asker.send(Err(ProposeError::NotLeader))),
                (Input::Unreachable(peer), Part::Member(group)) => group.unreachable(peer),
                (Input::GiveWay, Part::Member(group)) => _ = group.hand_over(now()),
                (Input::Unreachable(_) | Input::GiveWay, _) => {}
                (Input::Message(message), Part::Member(_))
                    if are_two_foundings(founded_ms, message.founded_ms) => {}
                (Input::Message(message), Part::Member(group)) => group.receive(now(), message),
                (Input::Message(_), Part::Outside(entrance)) => entrance.found(),
                (Input::Introduced(other, asker), Part::Member(group)) => {
                    let answer = group.introduced(now(), &other);
                    let _ = asker.send(v1::SentinelIntroduction { founded_ms, ..answer });
                }
                (Input::Introduced(other, asker), Part::Outside(entrance)) => {
                    let (_, last_term, last_entry_ms) = self.disk.end();
                    let last_term = last_term.0;
                    let own = entrance.introduction();
                    let own = v1::SentinelIntroduction { last_term, last_entry_ms, ..own };
                    let _ = asker.send(own);
                    entrance.asked(other);
                }
                (Input::Answered(other), Part::Member(_))
                    if are_two_foundings(founded_ms, other.founded_ms) => {}
                (Input::Answered(other), Part::Member(group)) => group.answered(&other),
                (Input::Answered(other), Part::Outside(entrance)) => entrance.hear(other),
                (Input::Stop | Input::Refound(..) | Input::Logged(_), _) => {
                    unreachable!("handled above")
                }
            }
        }
        false
    }

    /// Waits until another sentinel leads, if this one does.
    fn hand_over(&mut self, inputs: &Receiver<Input>) {
        let until = clock::monotonic() + HAND_OVER_MAX;
        let Part::Member(group) = &mut self.part else { return };
        if !group.hand_over(now()) {
            return;
        }
        let leads = |part: &Part| matches!(part, Part::Member(group) if group.is_leader());
        while leads(&self.part) && clock::monotonic() < until {
            self.turn();
            if let Ok(input) = inputs.recv_timeout(Duration::from_millis(10)) {
                self.take(input, inputs);
            }
        }
        // Whoever leads now learns of the vote that it got.
        self.turn();
    }

    fn turn(&mut self) {
        let mut effects = Vec::new();
        loop {
            match &mut self.part {
                Part::Outside(_) => {
                    if !must(self.enter(), "join the sentinels' group") {
                        return;
                    }
                }
                Part::Member(group) => {
                    group.ready(now(), &mut effects);
                    if effects.is_empty() {
                        return;
                    }
                }
            }
            effects.drain(..).for_each(|effect| self.perform(effect));
        }
    }

    fn perform(&mut self, effect: Effect<Asker>) {
        match effect {
            Effect::Send(messages) => self.peers.send(messages, self.folder.founded_ms()),
            Effect::Write(writes) => must(self.disk.write(&writes), "write the metadata log"),
            Effect::SaveSnapshot(index, state) => {
                must(self.disk.snapshots.save(index, &state), "save a snapshot");
            }
            Effect::DropSnapshotsBefore(index) => {
                // The log was cut. Clients can write a small disk full before the next regular purge.
                self.purge_at = Duration::ZERO;
                if let Err(error) = self.disk.snapshots.drop_before(index) {
                    tracing::warn!(%error, "old snapshots stay");
                }
            }
            Effect::Publish(state) => {
                must(
                    self.folder.note_founding(state.metadata.founded_ms()),
                    "record the bootstrap",
                );
                self.published.send_replace(state);
            }
            // Whoever asked may have gone away.
            Effect::Answer(asker, result) => drop(asker.send(result)),
            Effect::Introduce(own) => {
                let founded_ms = self.folder.founded_ms();
                self.peers.introduce(&v1::SentinelIntroduction { founded_ms, ..own });
            }
            Effect::Lost(reason) => must(self.leave(&reason), "discard the metadata log"),
            // Not as for a disk that fails: a supervisor is to try again, since the secret may have been corrected.
            Effect::Fail(reason) => {
                tracing::error!("cannot {reason}; the process ends");
                std::process::exit(1)
            }
        }
    }

    // ----- the way in -------------------------------------------------------------------------

    /// The next step into the group; false if that has to wait.
    fn enter(&mut self) -> anyhow::Result<bool> {
        let Part::Outside(entrance) = &mut self.part else { return Ok(true) };
        match entrance.next(random::number()) {
            Next::Wait => {
                // What it says of itself is written down by now.
                if entrance.asks(clock::monotonic()) {
                    self.peers.introduce(&entrance.introduction());
                }
                let waits_for = entrance.waits_for();
                self.published.send_if_modified(|state| {
                    let news = state.waits_for != waits_for;
                    if news {
                        tracing::info!("waits for {waits_for}");
                        state.waits_for = waits_for;
                    }
                    news
                });
                return Ok(false);
            }
            Next::Become(place) => {
                let what = match place.standing {
                    Standing::Founder => "ready to bootstrap the cluster",
                    Standing::Member => "joining the other sentinels as a new member",
                    Standing::Lost => "this sentinel's data are out of date, and are discarded",
                    Standing::New | Standing::Unspecified => "starting without data",
                };
                tracing::info!(raft_id = %place.raft_id, "{what}");
                self.folder.take_place(place)?;
                if place.standing == Standing::Lost {
                    self.disk = load(&mut self.folder)?;
                }
            }
            Next::Enter(raft_id) => self.join(raft_id)?,
        }
        Ok(true)
    }

    fn join(&mut self, own: RaftId) -> anyhow::Result<()> {
        let config = GroupConfig {
            cipher: self.disk.cipher.clone(),
            ..GroupConfig::new(own, self.sentinels.clone())
        };
        let (now, seed) = (clock::monotonic(), random::number());
        let (stored, metadata) = (self.disk.stored.take(), std::mem::take(&mut self.disk.metadata));
        let reader = self.disk.store.reader();
        match Group::open(&config, now, seed, stored, reader, metadata) {
            Ok(group) => {
                tracing::info!(raft_id = %own, "member of the sentinels' group");
                self.part = Part::Member(Box::new(group));
                // The first write comes before this: a founder without a log has not voted.
                self.turn();
                self.peers.join();
                self.folder.take_place(Place { standing: Standing::Member, raft_id: own })
            }
            Err(OpenError::Amnesia(reason)) => self.leave(&reason),
            Err(error) => Err(error).context("open the metadata group"),
        }
    }

    /// By order of an operator, who knows that the others' data are gone.
    fn refound(&mut self, raft_id: RaftId, heard: Option<v1::Topology>) -> Result<(), String> {
        let place = self.folder.place();
        if self.published.borrow().leader.is_some() {
            return Err("the sentinels have a leader".to_owned());
        }
        if place.standing != Standing::Member || place.raft_id != raft_id {
            return Err(format!("this sentinel is not member {raft_id}"));
        }
        let own = new_raft_id(self.own, random::number());
        tracing::warn!(former = %raft_id, now = %own, "the sentinels' group is reseeded");
        // The former member says nothing more.
        self.part = Part::Outside(entrance(self.own, &self.sentinels, &self.folder, &self.disk));
        must(self.disk.found_anew(own, heard, now().unix_ms), "reseed the sentinels' group");
        must(self.join(own), "reseed the sentinels' group");
        Ok(())
    }

    /// What is stored cannot be gone on with: the sentinel comes in again as another member.
    fn leave(&mut self, reason: &str) -> anyhow::Result<()> {
        tracing::error!(reason, "the metadata log is discarded; this sentinel joins again");
        self.folder.take_place(Place::LOST)?;
        self.published.send_modify(|state| {
            (state.leader, state.leads) = (None, false);
            state.voters.clear();
        });
        self.disk = load(&mut self.folder)?;
        self.part = Part::Outside(entrance(self.own, &self.sentinels, &self.folder, &self.disk));
        Ok(())
    }

    fn put_files_back(&self) {
        if let Err(error) = self.disk.snapshots.put_back() {
            tracing::debug!(%error, "a deleted snapshot cannot be recreated");
        }
        if let Err(error) = self.folder.put_identity_back() {
            tracing::debug!(%error, "a deleted identity cannot be recreated");
        }
    }

    fn keep_house(&mut self, now: Duration) {
        if now >= self.note_at {
            must(self.disk.note_synced(), "note how far the metadata log goes");
            self.put_files_back();
            // From its end: on a slow disk one would be due with each change, whose answer waits for it.
            self.note_at = clock::monotonic() + NOTE_EVERY;
        }
        if now >= self.purge_at {
            self.purge_at = now + PURGE_EVERY;
            self.folder.fill_reserve();
            if let Err(error) = self.disk.store.purger()() {
                durable::fail_for_now("reclaim space of the metadata log", error);
            }
        }
    }
}

fn entrance(own: SentinelId, sentinels: &[SentinelId], folder: &Folder, disk: &Disk) -> Entrance {
    let last_index = disk.stored.as_ref().map(|stored| stored.last.0.0);
    let sentinels = sentinels.iter().copied();
    Entrance::new(clock::monotonic(), own, sentinels, folder.place(), last_index)
        .of_founding(folder.founded_ms())
}

/// What is in the folder; nothing, if that is damaged.
fn load(folder: &mut Folder) -> anyhow::Result<Disk> {
    let reason = match folder.load() {
        Ok(disk) => return Ok(disk),
        Err(Trouble::Other(error)) => return Err(error),
        Err(Trouble::Lost(reason)) => reason,
    };
    tracing::error!(reason, "the metadata log is damaged and discarded; this sentinel joins again");
    folder.take_place(Place::LOST)?;
    folder.load().map_err(|trouble| match trouble {
        Trouble::Lost(reason) => anyhow!("an empty data directory cannot be used: {reason}"),
        Trouble::Other(error) => error,
    })
}

/// A failed write leaves unknown things on the disk: the process ends and starts from what is there.
fn must<T, E: std::fmt::Display>(result: Result<T, E>, what: &str) -> T {
    result.unwrap_or_else(|error| durable::fail(what, error))
}
