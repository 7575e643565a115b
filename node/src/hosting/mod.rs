//! Which replicas run on this node: when each is opened, closed, waited for or makes way for another.
//!
//! The topology says what should be here, [`Input`] what came of it, [`Effect`] what is to be done
//! next. Opening and closing take their time; meanwhile the topology may have changed again.

mod crowd;

pub(crate) use crowd::{Crowd, Crowds};

use bytes::Bytes;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Before a replica that could not be opened is tried again, or reported again as lost.
const REOPEN_AFTER: Duration = Duration::from_secs(5);
/// The first reason why a replica does not open may pass, and hide one that lasts. But some have other words each time.
const REASONS_TOLD_MAX: usize = 3;

pub(crate) enum Input {
    Topology(Arc<v1::Topology>),
    /// Of [`Effect::Open`].
    Opened {
        shard: ShardId,
        result: Result<(), OpenError>,
    },
    /// Of [`Effect::Close`].
    Closed {
        shard: ShardId,
    },
    /// Of [`Effect::Forget`].
    Forgotten {
        shard: ShardId,
    },
    /// Of [`Effect::Examine`].
    Examined {
        shard: ShardId,
        raft_id: RaftId,
        remains: Option<v1::ShardCopy>,
    },
    /// Close and open a replica again; answered by [`Effect::Restarted`].
    Restart {
        shard: ShardId,
    },
    /// The executor gave its state up: it is to be made anew from the disk.
    BeginAgain {
        shard: ShardId,
        raft_id: RaftId,
        hand_over: bool,
    },
    /// The leader knows of entries that a replica acknowledged and has lost.
    Amnesia {
        raft_id: RaftId,
        reason: String,
    },
    /// A replica met an entry that this build does not understand.
    Unreadable {
        shard: ShardId,
        raft_id: RaftId,
        reason: String,
    },
    /// The time of [`Hosting::next_wake`] has come.
    Wake,
    /// The process is to end.
    Stop,
}

#[derive(Debug)]
pub(crate) enum Effect {
    Open(Box<Opening>),
    /// With `hand_over` another replica leads first, if one can: clients then wait for a moment instead
    /// of an election.
    Close {
        shard: ShardId,
        hand_over: bool,
    },
    /// Remove what the disk has of a shard: its replica is gone for good.
    Forget {
        shard: ShardId,
    },
    /// The sentinels are to replace this replica. They may miss it, so it is said again now and then.
    ReportAmnesia(v1::ReportAmnesiaRequest),
    /// Find out what the disk still has of a replica that must not run. That only reads, and nothing waits for it.
    Examine(Box<Opening>),
    /// For the cluster's event history.
    Report {
        shard: ShardId,
        kind: &'static str,
        text: String,
    },
    Restarted {
        shard: ShardId,
        result: Result<(), String>,
    },
}

/// Why a replica does not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// It may have lost acknowledged entries; the sentinels replace it.
    #[error("{0}")]
    Amnesia(String),
    /// Its checkpoint does not load, and may be sound all the same. The sentinels replace it if others serve; until then it is
    /// tried again.
    #[error("{0}")]
    Unloadable(String),
    /// Only another build understands it.
    #[error("{0}")]
    Newer(String),
    /// It has not got its part of what its instance is filled with. The heartbeats say why.
    #[error("{0:#}")]
    NotFilled(anyhow::Error),
    #[error("{0:#}")]
    Other(#[from] anyhow::Error),
}

/// A replica that is to run here.
#[derive(Clone, Debug)]
pub(crate) struct Opening {
    pub(crate) info: v1::ShardInfo,
    pub(crate) replica: v1::ReplicaInfo,
    /// Of its instance, like `uuid`.
    pub(crate) spec: Arc<v1::ClusterSpec>,
    pub(crate) uuid: Bytes,
    /// Its instance, while that is being filled.
    pub(crate) restored: Option<v1::Instance>,
    /// Replicas that are placed on this node, with this one.
    pub(crate) crowd: Crowd,
}

impl Opening {
    pub(crate) fn shard(&self) -> ShardId {
        ShardId(self.info.id)
    }

    pub(crate) fn raft_id(&self) -> RaftId {
        RaftId(self.replica.raft_id)
    }
}

#[derive(Debug)]
enum Place {
    Opening(RaftId),
    Runs(RaftId),
    Closing,
    Forgetting,
    /// It does not run; `None`: nothing but another build helps.
    Waits {
        raft_id: RaftId,
        again_at: Option<Duration>,
        reason: String,
    },
}

/// A replica that may have lost what it acknowledged.
struct Amnesiac {
    /// Why it must not run.
    reason: String,
    remains: Remains,
    /// It is only reported so that its node's data can be offered to an operator (`host/reseed.rs`).
    awaits_source: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Remains {
    Unknown,
    BeingExamined,
    Known(Option<v1::ShardCopy>),
}

impl Amnesiac {
    fn new(reason: String) -> Self {
        Self { reason, remains: Remains::Unknown, awaits_source: false }
    }
}

pub(crate) struct Hosting {
    node: NodeId,
    amnesiacs: BTreeMap<RaftId, Amnesiac>,
    /// Replicas whose checkpoints have not loaded yet, and why.
    unloadable: BTreeMap<RaftId, String>,
    /// Replicas that only another build can run, and why.
    unreadable: BTreeMap<RaftId, String>,
    /// Replicas that did not open, and the reasons that operators were told.
    told: BTreeMap<RaftId, BTreeSet<String>>,
    topology: Arc<v1::Topology>,
    /// The replicas that it places here.
    placed: BTreeMap<ShardId, RaftId>,
    crowds: Crowds,
    places: BTreeMap<ShardId, Place>,
    /// Whose data the disk has.
    stored: BTreeMap<ShardId, RaftId>,
    /// Whose restart somebody waits for.
    restarts: BTreeSet<ShardId>,
    stopping: bool,
}

impl Hosting {
    /// `stored`: the replicas whose data are on the disk.
    pub(crate) fn new(node: NodeId, stored: BTreeMap<ShardId, RaftId>) -> Self {
        Self {
            stored,
            node,
            amnesiacs: BTreeMap::new(),
            unloadable: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            told: BTreeMap::new(),
            topology: Arc::default(),
            placed: BTreeMap::new(),
            crowds: Crowds::default(),
            places: BTreeMap::new(),
            restarts: BTreeSet::new(),
            stopping: false,
        }
    }

    /// `now` is on any clock that only goes forward.
    pub(crate) fn step(&mut self, now: Duration, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Topology(topology) => {
                let placed = replicas_on(&topology, self.node);
                self.placed = placed.map(|(shard, it)| (shard.id(), it.raft_id())).collect();
                self.crowds = Crowds::on(&topology, self.node);
                self.topology = topology;
                self.try_again(now, |_| true);
            }
            Input::Opened { shard, result } => self.take_opened(now, shard, result, out),
            Input::Closed { shard } => drop(self.places.remove(&shard)),
            Input::Forgotten { shard } => {
                self.stored.remove(&shard);
                self.places.remove(&shard);
            }
            Input::Restart { shard } => self.restart(now, shard, out),
            Input::BeginAgain { shard, raft_id, hand_over } => {
                if let Some(place @ Place::Runs(_)) = self.places.get_mut(&shard)
                    && matches!(place, Place::Runs(runs) if *runs == raft_id)
                {
                    *place = Place::Closing;
                    out.push(Effect::Close { shard, hand_over });
                }
            }
            Input::Amnesia { raft_id, reason } => {
                self.amnesiacs.entry(raft_id).or_insert_with(|| Amnesiac::new(reason));
            }
            Input::Examined { shard, raft_id, remains } => {
                if let Some(amnesiac) = self.amnesiacs.get_mut(&raft_id) {
                    amnesiac.remains = Remains::Known(remains);
                    self.try_again(now, |waiting| waiting == shard);
                }
            }
            Input::Unreadable { shard, raft_id, reason } => {
                self.set_aside(shard, raft_id, reason, out);
            }
            Input::Wake => {}
            Input::Stop => self.stopping = true,
        }
        self.close_unwanted(out);
        self.open_wanted(now, out);
        self.forget_released(out);
        self.answer_restarts(out);
    }

    /// When [`Input::Wake`] is wanted.
    pub(crate) fn next_wake(&self) -> Option<Duration> {
        let waits = self.places.values().filter_map(|place| match place {
            Place::Waits { again_at, .. } => *again_at,
            _ => None,
        });
        waits.min().filter(|_| !self.stopping)
    }

    /// Told to stop, and nothing runs any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.stopping && self.places.values().all(|place| matches!(place, Place::Waits { .. }))
    }

    fn try_again(&mut self, now: Duration, which: impl Fn(ShardId) -> bool) {
        for (shard, place) in &mut self.places {
            if let Place::Waits { again_at: Some(at), .. } = place
                && which(*shard)
            {
                *at = now;
            }
        }
    }

    fn take_opened(
        &mut self,
        now: Duration,
        shard: ShardId,
        result: Result<(), OpenError>,
        out: &mut Vec<Effect>,
    ) {
        let Some(Place::Opening(raft_id)) = self.places.remove(&shard) else { return };
        let (again_at, reason) = match result {
            Ok(()) => {
                self.stored.insert(shard, raft_id);
                self.told.remove(&raft_id);
                self.unloadable.remove(&raft_id);
                return drop(self.places.insert(shard, Place::Runs(raft_id)));
            }
            Err(OpenError::Newer(reason)) => {
                self.set_aside(shard, raft_id, reason.clone(), out);
                (None, reason)
            }
            Err(error @ OpenError::NotFilled(_)) => (Some(now + REOPEN_AFTER), error.to_string()),
            Err(OpenError::Amnesia(reason)) => {
                self.unloadable.remove(&raft_id);
                self.amnesiacs.insert(raft_id, Amnesiac::new(reason.clone()));
                (Some(now), reason)
            }
            Err(error @ (OpenError::Unloadable(_) | OpenError::Other(_))) => {
                let (node, reason) = (self.node, error.to_string());
                if matches!(error, OpenError::Unloadable(_)) {
                    self.unloadable.insert(raft_id, reason.clone());
                }
                let told = self.told.entry(raft_id).or_default();
                if told.len() < REASONS_TOLD_MAX && told.insert(reason.clone()) {
                    let text = format!(
                        "the replica of shard {shard:#} on node {node:#} does not open, and is tried again: {reason}"
                    );
                    out.push(Effect::Report { shard, kind: "replica-does-not-open", text });
                }
                (Some(now + REOPEN_AFTER), reason)
            }
        };
        if let Some(reason) = self.unloadable.get(&raft_id).cloned() {
            let report = amnesia_report(self.node, shard, raft_id, reason);
            out.push(Effect::ReportAmnesia(v1::ReportAmnesiaRequest { may_open: true, ..report }));
        }
        self.places.insert(shard, Place::Waits { raft_id, again_at, reason });
    }

    fn restart(&mut self, now: Duration, shard: ShardId, out: &mut Vec<Effect>) {
        self.restarts.insert(shard);
        self.try_again(now, |waiting| waiting == shard);
        if let Some(place @ Place::Runs(_)) = self.places.get_mut(&shard) {
            *place = Place::Closing;
            out.push(Effect::Close { shard, hand_over: true });
        }
    }

    /// Nothing but another build helps, so nothing is tried again before the next start.
    fn set_aside(
        &mut self,
        shard: ShardId,
        raft_id: RaftId,
        reason: String,
        out: &mut Vec<Effect>,
    ) {
        let text = format!(
            "replica {raft_id} of shard {} stops on node {}: {reason}; it needs another build",
            shard.0, self.node.0
        );
        out.push(Effect::Report { shard, kind: "replica-stopped", text });
        self.unreadable.insert(raft_id, reason);
    }

    fn close_unwanted(&mut self, out: &mut Vec<Effect>) {
        let placed = &self.placed;
        let (stopping, amnesiacs, unreadable) = (self.stopping, &self.amnesiacs, &self.unreadable);
        self.places.retain(|shard, place| match place {
            Place::Runs(raft_id) => {
                let may_run = !stopping
                    && placed.get(shard) == Some(raft_id)
                    && !amnesiacs.contains_key(raft_id)
                    && !unreadable.contains_key(raft_id);
                if !may_run {
                    *place = Place::Closing;
                    out.push(Effect::Close { shard: *shard, hand_over: stopping });
                }
                true
            }
            Place::Waits { raft_id, .. } => placed.get(shard) == Some(raft_id),
            Place::Opening(_) | Place::Closing | Place::Forgetting => true,
        });
    }

    fn open_wanted(&mut self, now: Duration, out: &mut Vec<Effect>) {
        if self.stopping {
            return;
        }
        let topology = Arc::clone(&self.topology);
        for (info, replica) in replicas_on(&topology, self.node) {
            let (shard, raft_id) = (ShardId(info.id), RaftId(replica.raft_id));
            let is_due = match self.places.get(&shard) {
                None => true,
                Some(Place::Waits { again_at, .. }) => again_at.is_some_and(|at| at <= now),
                Some(_) => false,
            };
            let instance = info.instance();
            if !is_due || topology.restore_of(instance).is_some_and(|it| it.origin.is_none()) {
                continue;
            }
            let what = Opening {
                info: info.clone(),
                replica: *replica,
                spec: Arc::new(topology.spec_of(instance).cloned().unwrap_or_default()),
                uuid: Bytes::copy_from_slice(topology.uuid_of(instance).unwrap_or_default()),
                restored: topology.instance(instance).filter(|it| it.restore.is_some()).cloned(),
                crowd: self.crowds.of(instance),
            };
            if let Some(place) = self.refuse(now, &what, out) {
                self.places.insert(shard, place);
            } else {
                self.places.insert(shard, Place::Opening(raft_id));
                out.push(Effect::Open(Box::new(what)));
            }
        }
    }

    /// Removes the data of replicas that have moved elsewhere, or whose instance was deleted. A topology from before a replica came here does not
    /// know its id yet, and must not cost its data.
    fn forget_released(&mut self, out: &mut Vec<Effect>) {
        if self.stopping {
            return;
        }
        for (shard, raft_id) in &self.stored {
            let is_mine = self.placed.contains_key(shard);
            let is_known = raft_id.0 <= self.topology.last_raft_id;
            if !is_mine && is_known && !self.places.contains_key(shard) {
                self.places.insert(*shard, Place::Forgetting);
                out.push(Effect::Forget { shard: *shard });
            }
        }
    }

    /// What is known to be unable to run is not opened.
    fn refuse(&mut self, now: Duration, what: &Opening, out: &mut Vec<Effect>) -> Option<Place> {
        let (shard, raft_id) = (what.shard(), what.raft_id());
        if let Some(reason) = self.unreadable.get(&raft_id).cloned() {
            return Some(Place::Waits { raft_id, again_at: None, reason });
        }
        if awaits_source(&what.info, &what.replica) && self.stored.get(&shard) != Some(&raft_id) {
            let reason = AWAITS_SOURCE;
            let waiting = || Amnesiac { awaits_source: true, ..Amnesiac::new(reason.to_owned()) };
            self.amnesiacs.entry(raft_id).or_insert_with(waiting);
        } else if self.amnesiacs.get(&raft_id).is_some_and(|it| it.awaits_source) {
            self.amnesiacs.remove(&raft_id);
        }
        let amnesiac = self.amnesiacs.get_mut(&raft_id)?;
        let reason = amnesiac.reason.clone();
        let mut report = amnesia_report(self.node, shard, raft_id, reason.clone());
        match amnesiac.remains {
            Remains::Known(remains) => report.remains = remains,
            _ => report.examining = true,
        }
        out.push(Effect::ReportAmnesia(report));
        if amnesiac.remains == Remains::Unknown {
            amnesiac.remains = Remains::BeingExamined;
            out.push(Effect::Examine(Box::new(what.clone())));
        }
        Some(Place::Waits { raft_id, again_at: Some(now + REOPEN_AFTER), reason })
    }

    fn answer_restarts(&mut self, out: &mut Vec<Effect>) {
        for shard in std::mem::take(&mut self.restarts) {
            let is_mine = self.placed.contains_key(&shard);
            let result = match self.places.get(&shard) {
                _ if self.stopping => Err("the node stops".to_owned()),
                Some(Place::Runs(_)) => Ok(()),
                Some(Place::Waits { reason, .. }) => Err(format!("it does not open: {reason}")),
                None if !is_mine => Err("no such replica here".to_owned()),
                // Under way, or about to be.
                _ => {
                    self.restarts.insert(shard);
                    continue;
                }
            };
            out.push(Effect::Restarted { shard, result });
        }
    }
}

fn amnesia_report(
    node: NodeId,
    shard: ShardId,
    raft_id: RaftId,
    reason: String,
) -> v1::ReportAmnesiaRequest {
    let (node, shard, raft_id) = (node.0, shard.0, raft_id.0);
    v1::ReportAmnesiaRequest { node, shard, raft_id, reason, ..Default::default() }
}

/// Why a replica that has lost nothing is reported like one that has.
#[cfg_attr(not(feature = "simulation"), expect(unreachable_pub))]
pub const AWAITS_SOURCE: &str = "its shard is reseeded from a replica that has not been read yet";

/// Whether `replica` would replace what its node has of the shard with data that nobody has read yet.
pub(crate) fn awaits_source(shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
    shard.unread_source().is_some_and(|source| source.raft_id != replica.raft_id)
}

/// The replicas that a topology places on a node, with their shards.
pub(crate) fn replicas_on(
    topology: &v1::Topology,
    node: NodeId,
) -> impl Iterator<Item = (&v1::ShardInfo, &v1::ReplicaInfo)> {
    let replicas = topology.shards.iter().flat_map(|s| s.replicas.iter().map(move |r| (s, r)));
    replicas.filter(move |(_, replica)| replica.node == node.0)
}

#[cfg(test)]
mod tests;
