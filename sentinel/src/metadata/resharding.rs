//! What is recorded of a resharding. [`ReshardStep::Commit`] alone decides whose a slot is.

pub use super::stored::reshard_change::Step as ReshardStep;
pub use super::stored::{BeginResharding, ReshardChange};
use holdfast_proto::migration::{SlotSet, slots};
use holdfast_proto::v1::MovePhase;
use holdfast_proto::{placement, v1};

use super::command::Command;
use super::outcome::{Applied, Outcome, Rejection};
use super::rules;
use super::shards::{check_placed, founders};
use super::state::Metadata;

impl From<ReshardStep> for Command {
    fn from(step: ReshardStep) -> Self {
        Self::Reshard(ReshardChange { step: Some(step) })
    }
}

/// Ids are never given twice.
pub fn last_shard_id(topology: &v1::Topology) -> u32 {
    topology.shards.iter().map(|shard| shard.id).fold(topology.last_shard_id, u32::max)
}

fn require(holds: bool, otherwise: &str) -> Result<(), Rejection> {
    if holds { Ok(()) } else { Err(Rejection::Invalid(otherwise.to_owned())) }
}

impl Metadata {
    pub(super) fn reshard(&mut self, change: &ReshardChange) -> Applied {
        let Some(step) = &change.step else { return Ok(Outcome::Unchanged) };
        if matches!(step, ReshardStep::BeginMove(_) | ReshardStep::End(())) {
            // Its parts are taken at different moments: a slot would be in two of them, or in none.
            require(self.backups().under_way().is_none(), "a backup is under way")?;
        }
        match step {
            ReshardStep::Begin(begin) => self.begin_resharding(begin)?,
            ReshardStep::Pause(true) => self.steer("is paused", |job| job.paused = true)?,
            ReshardStep::Pause(false) => self.steer("is resumed", |job| job.paused = false)?,
            ReshardStep::Throttle(rate) => {
                self.steer("has another rate", |job| job.bytes_per_second = *rate)?
            }
            ReshardStep::Abort(()) => self.steer("is aborted", |job| job.aborted = true)?,
            ReshardStep::End(()) => self.end_resharding()?,
            ReshardStep::BeginMove(next) => self.begin_move(next)?,
            ReshardStep::Commit(id) => self.commit_move(*id)?,
            ReshardStep::AbortMove(id) => {
                self.decide(*id, MovePhase::Aborted)?;
            }
            ReshardStep::EndMove(id) => {
                let is_it = |m: &mut v1::SlotMove| m.id == *id && m.phase() != MovePhase::Copying;
                require(
                    self.topology_mut()?.slot_move.take_if(is_it).is_some(),
                    "no such move is decided",
                )?;
            }
        }
        Ok(Outcome::Done)
    }

    fn job(&mut self) -> Result<&mut v1::Resharding, Rejection> {
        let none = || Rejection::Invalid("no resharding is under way".to_owned());
        self.topology_mut()?.resharding.as_mut().ok_or_else(none)
    }

    fn steer(
        &mut self,
        what: &str,
        change: impl FnOnce(&mut v1::Resharding),
    ) -> Result<(), Rejection> {
        change(self.job()?);
        self.event("resharding", 0, 0, format!("the resharding {what}"));
        Ok(())
    }

    fn begin_resharding(&mut self, begin: &BeginResharding) -> Result<(), Rejection> {
        let (mut last_raft_id, begun_ms) = (self.last_raft_id, self.time_ms());
        let topology = self.topology_mut()?;
        require(topology.resharding.is_none(), "another resharding is under way")?;
        let basis = (last_shard_id(topology), topology.last_move_id);
        require(
            basis == (begin.last_shard_id, begin.last_move_id),
            "shards or slots have changed since the plan was made",
        )?;
        let rules = placement::text_in(topology).unwrap_or_default();
        require(
            begin.former_rules.as_ref().is_none_or(|it| it == rules),
            "the co-location rules have changed since the plan was made",
        )?;
        let mut spec = topology.spec.clone().unwrap_or_default();
        spec.settings
            .extend(begin.rules.clone().map(|rules| (placement::SETTING.to_owned(), rules)));
        begin.added.iter().try_for_each(|placed| check_placed(topology, &spec, &placed.nodes))?;
        for (id, placed) in (begin.last_shard_id + 1..).zip(&begin.added) {
            let replicas = founders(placed, &mut last_raft_id);
            topology.shards.push(v1::ShardInfo {
                id,
                replicas,
                epoch: 1,
                common_seed: true,
                ..Default::default()
            });
        }
        // A shard's share grows before slots come, and shrinks after they have left.
        spec.memory_shares = spec.memory_divisor().min(begin.resharding.memory_shares);
        spec.shards = topology.shards.len() as u32;
        topology.spec = Some(spec);
        topology.last_reshard_nonce = Some(begin.resharding.nonce);
        topology.last_shard_id = last_shard_id(topology);
        topology.resharding = Some(v1::Resharding { begun_ms, ..begin.resharding.clone() });
        self.last_raft_id = last_raft_id;
        let v1::Resharding { purpose, slots, bytes, rules, .. } = &begin.resharding;
        let text = match (rules, &begin.rules) {
            (Some(rules), _) => format!("{purpose} to '{rules}'"),
            (_, Some(rules)) => format!("{purpose}, under the rules '{rules}'"),
            _ => format!("{purpose}: {slots} slots with {} MiB move", bytes >> 20),
        };
        self.event("resharding-begun", 0, 0, text);
        Ok(())
    }

    fn end_resharding(&mut self) -> Result<(), Rejection> {
        let (job, now_ms) = (self.job()?.clone(), self.time_ms());
        let topology = self.topology_mut()?;
        require(
            topology.slot_move.is_none() && (job.aborted || job.transfers.is_empty()),
            "slots are still to move",
        )?;
        (topology.resharding, topology.resharded_ms) = (None, now_ms);
        let empty: Vec<_> =
            topology.shards.extract_if(.., |shard| shard.slots.is_empty()).collect();
        let left: u32 = job.transfers.iter().map(v1::SlotTransfer::slot_count).sum();
        let spec = topology.spec.get_or_insert_default();
        spec.shards = topology.shards.len() as u32;
        if left == 0 {
            spec.memory_shares = job.memory_shares;
            spec.settings
                .extend(job.rules.clone().map(|rules| (placement::SETTING.to_owned(), rules)));
        }
        for v1::ShardInfo { id, .. } in empty {
            self.event("shard-removed", id, 0, format!("shard {id} has no slots and is removed"));
        }
        self.backups.owe();
        let seconds = now_ms.saturating_sub(job.begun_ms) as f64 / 1000.0;
        let (purpose, moved, slots) = (&job.purpose, job.slots - left, job.slots);
        let text = match job.rules {
            None => format!("{purpose}: {moved} of {slots} slots moved in {seconds:.1} s"),
            Some(_) if left == 0 => format!("{purpose}: done in {seconds:.1} s"),
            Some(_) => format!("{purpose}: {} % done in {seconds:.1} s", moved * 100 / slots),
        };
        self.event(if left == 0 { "resharding-done" } else { "resharding-aborted" }, 0, 0, text);
        Ok(())
    }

    fn begin_move(&mut self, next: &v1::SlotMove) -> Result<(), Rejection> {
        let (job, part) = (self.job()?, next.transfer.unwrap_or_default());
        let is_planned = job.transfers.first().is_some_and(|planned| {
            (planned.from, planned.to, planned.first) == (part.from, part.to, part.first)
                && (planned.first..=planned.last).contains(&part.last)
        });
        require(is_planned && !job.paused && !job.aborted, "these slots are not to move now")?;
        let topology = self.topology_mut()?;
        require(
            topology.slot_move.is_none() && next.id == topology.last_move_id + 1,
            "another move came first",
        )?;
        topology.last_move_id = next.id;
        topology.slot_move = Some(v1::SlotMove { phase: MovePhase::Copying.into(), ..*next });
        Ok(())
    }

    /// Once for each move.
    fn decide(&mut self, id: u64, phase: MovePhase) -> Result<v1::SlotTransfer, Rejection> {
        let open = self.topology_mut()?.slot_move.as_mut();
        let open = open.filter(|open| open.id == id && open.phase() == MovePhase::Copying);
        let open =
            open.ok_or_else(|| Rejection::Invalid(format!("move {id} is decided already")))?;
        open.set_phase(phase);
        Ok(open.transfer.unwrap_or_default())
    }

    fn commit_move(&mut self, id: u64) -> Result<(), Rejection> {
        let part = self.decide(id, MovePhase::Committed)?;
        let (topology, mut moved) = (self.topology_mut()?, slots(part.first..=part.last).collect());
        if let Some(rules) = rules::after_step(topology, part.last) {
            topology
                .spec
                .get_or_insert_default()
                .settings
                .insert(placement::SETTING.to_owned(), rules);
            (topology.rules_epoch, moved) = (id, SlotSet::of(&[]));
        }
        let source = self.shard_mut(part.from)?;
        (source.slots, source.slots_epoch) =
            (SlotSet::of(&source.slots).without(&moved).ranges(), id);
        let target = self.shard_mut(part.to)?;
        target.slots.extend(moved.ranges());
        (target.slots, target.slots_epoch) = (SlotSet::of(&target.slots).ranges(), id);
        let transfers = &mut self.job()?.transfers;
        if let Some(planned) = transfers.first_mut() {
            (planned.first, planned.bytes) =
                (part.last + 1, planned.bytes.saturating_sub(part.bytes));
        }
        transfers.retain(|transfer| transfer.slot_count() > 0);
        Ok(())
    }
}
