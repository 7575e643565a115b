//! The records of a move. Each may come twice, or late, from a sentinel that leads no more.

use super::{Frozen, Move, MoveError, Selection};
use crate::engine::Engine;
use crate::session::blocking::{BlockKind, Waiter};
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use crate::store::table::Keyed;
use holdfast_proto::command;
use holdfast_proto::frame::AnswerStatus;
use holdfast_proto::migration::{OUTDATED, SlotSet, slots};
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::transaction::split_peek;
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use prost::Message;
use smallvec::SmallVec;

impl Engine {
    pub(crate) fn take_step(&mut self, body: &[u8], out: &mut Outcomes) -> Result<(), MoveError> {
        let step = v1::MoveStep::decode(body).map_err(|_| MoveError::Malformed)?;
        match &step.action {
            Some(Action::Stage(piece)) => self.stage(&step, piece),
            Some(Action::Freeze(_)) => self.freeze(&step, out),
            Some(Action::Settle(settle)) => self.settle(&step, SlotSet::of(&settle.owned), out),
            _ => Err(MoveError::Malformed),
        }
    }

    fn freeze(&mut self, step: &v1::MoveStep, out: &mut Outcomes) -> Result<(), MoveError> {
        self.migration.check(step)?;
        let (of, selection) = (Move::of(step), Selection::of(step)?);
        if let Some(frozen) = &self.migration.frozen {
            return if frozen.of == of { Ok(()) } else { Err(MoveError::Stale) };
        }
        if !self.space.transactions.lets_go(|slot| of.contains(slot), self.time_ms) {
            return Err(MoveError::Early);
        }
        let concerned = self
            .space
            .waiters
            .remove_where(|waiter| leaving(waiter, of, &selection).contains(&true));
        let (torn, waiters): (Vec<_>, _) = concerned
            .into_iter()
            .partition(|waiter| leaving(waiter, of, &selection).contains(&false));
        for waiter in torn {
            // Its proxy routes it again.
            let start = out.buf.len();
            Reply::new(&mut out.buf, waiter.resp3).error(OUTDATED);
            self.answer_waiter(&waiter, start, 0, out);
        }
        // The target does not know who tracks these keys.
        self.space.effects.all_changed();
        self.migration.take_rules(selection);
        self.migration.frozen = Some(Frozen::new(of, self.time_ms, waiters));
        Ok(())
    }

    /// Does what the sentinels have decided, whatever it is: on the source and on the target, commit or abort.
    fn settle(
        &mut self,
        step: &v1::MoveStep,
        owned: SlotSet,
        out: &mut Outcomes,
    ) -> Result<(), MoveError> {
        let state = &mut self.migration;
        if step.slots_epoch < state.epoch {
            return Err(MoveError::Stale);
        }
        if step.id <= state.settled {
            return Ok(());
        }
        // A shard that is told about all slots has recovered, and may have missed steps of rules too.
        let has_recovered = (step.first, step.last + 1) == (0, SLOT_COUNT.into());
        let is_lost =
            |slot: &_| (has_recovered || state.owned.contains(*slot)) && !owned.contains(*slot);
        let lost = Selection::new(Move::of(step).slots().filter(is_lost).collect(), &step.rules)?;
        (state.owned, state.epoch, state.settled) = (owned, step.slots_epoch, step.id);
        let frozen = state.frozen.take_if(|frozen| frozen.of.id <= step.id);
        let import = state.import.take_if(|import| import.of.id <= step.id);
        self.space.export.take_if(|export| export.id() <= step.id);
        let has_ended = !(state.frozen.is_some() || state.import.is_some());
        if let Some((rules, next)) = state.rules.take().zip(state.next_rules.take_if(|_| has_ended))
            && frozen.is_some()
        {
            let slots = slots(step.first..=step.last).collect();
            let (moved, owned) =
                (Selection { slots, rules, next_rules: Some(next) }, state.owned.clone());
            self.drop_keys(&moved, |db, key| !owned.contains(lost.rules.slot_of(db, key)));
        }
        self.release(&lost);
        for waiter in frozen.into_iter().flat_map(|frozen| frozen.waiters) {
            if !lost.slots.contains(waiter.name.slot) {
                self.resume_waiting(waiter, out);
            }
        }
        if let Some(import) = import.filter(|import| import.of.id == step.slots_epoch) {
            self.install(import, out);
        }
        Ok(())
    }

    /// For a state out of an archive, which may lack the last steps: it owns what the sentinels say, and takes part
    /// in no move.
    pub(crate) fn adopt_slots(
        &mut self,
        shard: &v1::ShardInfo,
        rules: &str,
    ) -> Result<(), MoveError> {
        let (state, out) = (&mut self.migration, &mut Outcomes::new());
        if shard.slots_epoch < state.epoch {
            return Err(MoveError::Stale);
        }
        // Its waiters' sessions end anyway.
        let frozen = state.frozen.take();
        let import = state.import.take();
        state.next_rules = None;
        let begun =
            frozen.map(|frozen| frozen.of.id).max(import.as_ref().map(|import| import.of.id));
        state.settled = state.settled.max(shard.slots_epoch).max(begun.unwrap_or(0));
        let owned = SlotSet::of(&shard.slots);
        let lost = Selection::new(SlotSet::all().without(&owned), rules)?;
        if shard.slots_epoch == state.epoch {
            // Rules that an earlier release has changed for deleted keys have left the epoch as it was.
            self.drop_keys(&lost, |_, _| true);
            return Ok(());
        }
        (state.owned, state.epoch) = (owned, shard.slots_epoch);
        self.release(&lost);
        if let Some(import) =
            import.filter(|import| import.sealed && import.of.id == shard.slots_epoch)
        {
            self.install(import, out);
        }
        Ok(())
    }

    fn release(&mut self, lost: &Selection) {
        self.migration.rules = Some(lost.rules.clone());
        self.drop_keys(lost, |_, _| true);
        self.space.transactions.drop_replies(|slot| lost.slots.contains(slot));
        lost.slots.iter().for_each(|slot| self.lanes.move_out(slot));
    }

    fn drop_keys(&mut self, lost: &Selection, has_left: impl Fn(u16, &[u8]) -> bool) {
        for (db, slot) in lost.tables(&self.space) {
            // Bucket by bucket: the names of a whole slot may take as much as it does.
            let (mut cursor, mut keys) = (0, Vec::<Box<[u8]>>::new());
            while let Some(table) = self.space.dbs[usize::from(db)].slot(slot) {
                cursor = table.entries.scan(cursor, |entry| {
                    if lost.contains(db, entry.key()) && has_left(db, entry.key()) {
                        keys.push(entry.key().into());
                    }
                });
                keys.drain(..).for_each(|key| self.space.move_out(db, &key));
                if cursor == 0 {
                    break;
                }
            }
        }
    }

    /// Unless its worker was retired meanwhile.
    pub(super) fn resume_waiting(&mut self, waiter: Waiter, out: &mut Outcomes) {
        if self.lanes.next(waiter.name.slot, waiter.name.worker).is_some() {
            // Its stream may have been evicted meanwhile, which ends it.
            if waiter.request.kind == BlockKind::StreamGroup {
                // Not in this record, which a move cannot do without: what they cost together has no bound.
                return self.space.waiters.add_left_over(waiter);
            }
            return self.space.waiters.add(waiter);
        }
        out.finish(waiter.name.worker, waiter.tag, AnswerStatus::SessionExpired, out.buf.len());
    }
}

/// For its lane and each of its keys, whether it moves. BLMOVE has a key that it does not wait for.
fn leaving(waiter: &Waiter, of: Move, selection: &Selection) -> SmallVec<bool, 8> {
    let mut words = SmallVec::new();
    let args = parse_array(&waiter.command, &mut words).map_or(&[][..], |_| split_peek(&words).1);
    let spec = args.first().and_then(|name| command::lookup(name));
    let keys = spec.and_then(|spec| command::keys(spec, args).ok()).unwrap_or_default();
    let keys = keys.iter().map(|key| selection.contains(waiter.db, args[key.index as usize]));
    std::iter::once(of.contains(waiter.name.slot)).chain(keys).collect()
}
