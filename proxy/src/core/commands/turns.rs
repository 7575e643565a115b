//! Writes for all shards take turns, whoever sends them.
//!
//! Once sent they are not dropped with their client, since shards would differ. So few are under way, and the
//! others wait where they end with their clients. Reads for all shards do so too while the copies of those under way are many bytes.

use crate::core::BACKLOG_US;
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use holdfast_proto::resp::RawRequest;
use std::collections::VecDeque;

/// A library may take half a second to load.
const UNDER_WAY_MAX: usize = 8;
/// Of all copies; one request may go beyond it.
const BYTES_MAX: usize = 8 << 20;
/// Who has waited so long is part of a backlog.
const WAITED_US: u64 = 1_000_000;

/// Of one request for all shards.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) is_write: bool,
    pub(super) bytes: usize,
}

/// What is under way.
#[derive(Clone, Copy, Default)]
struct Load {
    writes: usize,
    bytes: usize,
}

impl Load {
    fn admits(&self, turn: Turn) -> bool {
        (!turn.is_write || self.writes < UNDER_WAY_MAX) && (self.bytes < BYTES_MAX)
    }

    fn add(&mut self, turn: Turn) {
        self.writes += usize::from(turn.is_write);
        self.bytes += turn.bytes;
    }
}

struct Waiter {
    /// With its generation. It may have left.
    client: (ClientIndex, u32),
    turn: Turn,
    since_us: u64,
}

/// Those of a worker.
#[derive(Default)]
pub(crate) struct Turns {
    load: Load,
    waiting: VecDeque<Waiter>,
}

impl Turns {
    pub(super) fn admit(&self, turn: Turn) -> bool {
        self.load.admits(turn)
    }

    pub(super) fn begin(&mut self, turn: Turn) {
        self.load.add(turn);
    }

    pub(super) fn wait_for_turn(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        request: RawRequest,
        turn: Turn,
    ) {
        base.clients.park(index, request, Stall::Turn);
        let Some(client) = base.clients.get_mut(index) else { return };
        client.held_since_us.get_or_insert(base.now_us);
        let waiter = Waiter { client: (index, client.generation), turn, since_us: base.now_us };
        self.waiting.push_back(waiter);
    }

    /// After its client was answered: the last that may go on is the first to do so.
    pub(super) fn end_turn(&mut self, base: &mut Base, turn: Turn) {
        let load = &mut self.load;
        load.writes -= usize::from(turn.is_write);
        load.bytes -= turn.bytes;
        self.offer_turns(base);
    }

    /// To no more than can take one: the others would lose their places.
    fn offer_turns(&mut self, base: &mut Base) {
        let (mut load, mut next) = (self.load, Vec::new());
        while let Some(Waiter { client, turn, .. }) =
            self.waiting.pop_front_if(|waiter| load.admits(waiter.turn))
        {
            if base.clients.of_generation(client.0, client.1).is_some() {
                load.add(turn);
                next.push(client);
            }
        }
        next.reverse();
        base.clients.unstall(next);
    }

    /// Once a second, so that none waits beyond its deadline, or for one that has not taken its turn.
    pub(crate) fn review(&mut self, base: &mut Base) {
        for waiter in std::mem::take(&mut self.waiting) {
            let Waiter { client: (index, generation), since_us, .. } = waiter;
            let Some(client) = base.clients.of_generation(index, generation) else { continue };
            if base.now_us >= since_us + WAITED_US {
                client.backlog_until_us = base.now_us + BACKLOG_US;
            }
            if base.upstream.map().serving_shards().iter().any(|it| base.is_overdue(index, *it)) {
                base.clients.unstall(vec![(index, generation)]);
            } else {
                self.waiting.push_back(waiter);
            }
        }
        self.offer_turns(base);
    }
}
