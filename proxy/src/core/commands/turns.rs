//! Writes for all shards take turns, whoever sends them.
//!
//! Once sent they are not dropped with their client, since shards would differ. So few are under way, and the
//! others wait where they end with their clients.

use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use crate::core::{BACKLOG_US, WorkerCore};
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::resp::RawRequest;
use std::collections::VecDeque;

/// A library may take half a second to load.
const UNDER_WAY_MAX: usize = 8;
/// Who has waited so long is part of a backlog.
const WAITED_US: u64 = 1_000_000;

/// Those of a worker.
#[derive(Default)]
pub(crate) struct Turns {
    under_way: usize,
    /// With their generations, and since when. Some may have left.
    waiting: VecDeque<(ClientIndex, u32, u64)>,
}

impl Turns {
    pub(super) fn are_taken(&self) -> bool {
        self.under_way >= UNDER_WAY_MAX && !bugs::active(Bug::LoadsPileUp)
    }

    pub(super) fn begin(&mut self) {
        self.under_way += 1;
    }
}

impl WorkerCore {
    pub(super) fn wait_for_turn(&mut self, index: ClientIndex, request: RawRequest) {
        self.clients.park(index, request, Stall::Turn);
        let Some(client) = self.clients.get_mut(index) else { return };
        client.held_since_us.get_or_insert(self.now_us);
        self.scatters.turns.waiting.push_back((index, client.generation, self.now_us));
    }

    /// After its client was answered: the last that may go on is the first to do so.
    pub(super) fn end_turn(&mut self) {
        self.scatters.turns.under_way -= 1;
        self.offer_turns();
    }

    fn offer_turns(&mut self) {
        let (turns, mut next) = (&mut self.scatters.turns, Vec::new());
        while turns.under_way + next.len() < UNDER_WAY_MAX
            && let Some((index, generation, _)) = turns.waiting.pop_front()
        {
            next.extend(self.clients.of_generation(index, generation).map(|_| (index, generation)));
        }
        next.reverse();
        self.clients.unstall(next);
    }

    /// Once a second, so that none waits beyond its deadline, or for one that has not taken its turn.
    pub(crate) fn review_turns(&mut self) {
        for (index, generation, since_us) in std::mem::take(&mut self.scatters.turns.waiting) {
            let Some(client) = self.clients.of_generation(index, generation) else { continue };
            if self.now_us >= since_us + WAITED_US {
                client.backlog_until_us = self.now_us + BACKLOG_US;
            }
            if self.upstream.map().serving_shards().iter().any(|it| self.is_overdue(index, *it)) {
                self.clients.unstall(vec![(index, generation)]);
            } else {
                self.scatters.turns.waiting.push_back((index, generation, since_us));
            }
        }
        self.offer_turns();
    }
}
