//! The sentinels' orders about moves of slots. What only reads is answered at once; what changes the replicated
//! state becomes a record, and is answered when that is applied.

use crate::shard::Executor;

use crate::shared::messages::{OrderAsker, ToConsensus};
use crate::shared::records::InternalRecord;
use holdfast_engine::MoveError;
use holdfast_platform::clock;
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use std::collections::BTreeMap;

/// The clocks of two shards are about so far apart.
const EARLY_PAUSE_US: u64 = 1_000;

/// Orders whose records are under way.
#[derive(Default)]
pub(in crate::shard) struct Moves {
    /// By the tags of the records.
    asked: BTreeMap<u64, OrderAsker>,
    count: u32,
}

impl Executor {
    pub(in crate::shard) fn take_move_step(&mut self, step: &v1::MoveStep, asker: OrderAsker) {
        if !self.shared.role.is_serving() || self.engine.is_stale() {
            return refuse(asker);
        }
        let result = match &step.action {
            Some(Action::Weigh(weigh)) => self.weigh(step, weigh.measure),
            Some(Action::Fetch(fetch)) => {
                let begun = clock::instant();
                self.engine.export(self.shared.time.now_ms(), step, fetch).map(|mut piece| {
                    // A huge key takes seconds to write out, and the target would blame the clocks.
                    piece.clock_ms += clock::since(begun).as_millis() as u64;
                    v1::OrderReply { piece: Some(piece), ..Default::default() }
                })
            }
            _ => return self.propose_move_step(step, asker),
        };
        answer(asker, result);
    }

    fn weigh(&mut self, step: &v1::MoveStep, measure: bool) -> Result<v1::OrderReply, MoveError> {
        if measure {
            self.statistics.slots.measure(clock::instant());
        }
        let mut weights = self.engine.weigh(step)?;
        for (weight, busy_us) in
            weights.iter_mut().zip(self.statistics.slots.busy_us(step.first as usize))
        {
            weight.busy_us = busy_us;
        }
        let common_bytes = self.engine.common_memory() as u64;
        let evaluated_bytes = (self.engine.code_memory() - self.engine.loaded_code_memory()) as u64;
        let filling = self.engine.is_being_filled();
        Ok(v1::OrderReply { weights, common_bytes, evaluated_bytes, filling, ..Default::default() })
    }

    fn propose_move_step(&mut self, step: &v1::MoveStep, asker: OrderAsker) {
        // With the term in it, no record of another primary has this tag.
        self.pipeline.moves.count = self.pipeline.moves.count.wrapping_add(1);
        let tag = self.shared.role.term().0 << 32 | u64::from(self.pipeline.moves.count);
        self.pipeline.moves.asked.retain(|_, asker| !asker.is_closed());
        self.pipeline.moves.asked.insert(tag, asker);
        let records = vec![InternalRecord::move_slots(tag, step)];
        self.node.consensus.send(ToConsensus::Internal { shard: self.shared.shard, records });
    }

    /// For the entry that was just applied.
    pub(in crate::shard) fn answer_move_steps(&mut self) {
        for (tag, result) in self.outcomes.steps.drain(..) {
            match self.pipeline.moves.asked.remove(&tag) {
                Some(asker) if self.shared.role.is_serving() => {
                    answer(asker, result.map(|()| v1::OrderReply::default()))
                }
                Some(asker) => refuse(asker),
                None => {}
            }
        }
    }

    /// The leadership is gone.
    pub(in crate::shard) fn refuse_move_steps(&mut self) {
        std::mem::take(&mut self.pipeline.moves.asked).into_values().for_each(refuse);
    }
}

/// Whether the step hands out keys, which must be committed.
pub(in crate::shard) fn is_fetch(step: &v1::MoveStep) -> bool {
    matches!(step.action, Some(Action::Fetch(_)))
}

fn answer(asker: OrderAsker, result: Result<v1::OrderReply, MoveError>) {
    let reply = match result {
        Ok(reply) => v1::OrderReply { done: true, ..reply },
        Err(error) => v1::OrderReply {
            reason: error.to_string(),
            retry_after_us: if error == MoveError::Early { EARLY_PAUSE_US } else { 0 },
            ..Default::default()
        },
    };
    // The asker may have given up.
    let _ = asker.send(Some(reply));
}

fn refuse(asker: OrderAsker) {
    let reason = "its primary has changed".to_owned();
    // The asker may have given up.
    let _ = asker.send(Some(v1::OrderReply { reason, ..Default::default() }));
}
