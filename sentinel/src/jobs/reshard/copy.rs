//! One move up to its decision: pieces are fetched from the source and staged at the target, the next fetched while
//! the last is staged. When the target has caught up the source freezes the slots, and the rest follows.
//!
//! Nothing here is repaired. Whatever goes wrong, the move is aborted and another one begun.
//!
//! A step of a rule within one shard copies nothing. It only freezes, which waits for the transactions that go by the
//! former rules.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;

use super::orders::Orders;
use crate::effect::Effect;
use crate::health::view::{ClusterView, Primary};
use crate::schedule::allocator::size;

/// Clients' requests queue behind a piece, in both executors and in the target's log.
const PIECE_BYTES: u64 = 256 * 1024;
/// Under a low limit pieces are smaller, so that there are about so many each second.
const PIECES_PER_SECOND_MIN: u64 = 50;
const PIECE_BYTES_MIN: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Copying,
    CaughtUp,
    Frozen,
    Fetched,
    Sealed,
    Failed,
}

pub(super) struct Copy {
    pub(super) of: v1::SlotMove,
    /// Of source and target when it began.
    primaries: [Option<Primary>; 2],
    /// The size of the source then.
    source_bytes: u64,
    /// The most that the source has found the slots to weigh.
    slots_bytes: u64,
    stage: Stage,
    offset: u64,
    /// Fetched, and when; not known to be staged.
    pieces: VecDeque<(v1::MovePiece, Duration)>,
    pub(super) frozen_at: Option<Duration>,
}

impl Copy {
    pub(super) fn new(view: &ClusterView, transfer: v1::SlotTransfer) -> Self {
        let id = view.topology.last_move_id + 1;
        Self {
            of: v1::SlotMove { id, transfer: Some(transfer), ..Default::default() },
            primaries: [transfer.from(), transfer.to()].map(|shard| view.serving(shard)),
            source_bytes: size_of_source(view, &transfer),
            slots_bytes: 0,
            stage: if transfer.from == transfer.to { Stage::CaughtUp } else { Stage::Copying },
            offset: 0,
            pieces: VecDeque::new(),
            frozen_at: None,
        }
    }

    /// Both shards have on disk what a commit needs, whoever leads them from now on.
    pub(super) fn is_sealed(&self) -> bool {
        self.stage == Stage::Sealed
    }

    /// Its slots as they may be by now: all that the source has gained may be theirs.
    pub(super) fn grown(&self, view: &ClusterView) -> v1::SlotTransfer {
        let part = self.of.transfer.unwrap_or_default();
        let gained = size_of_source(view, &part).saturating_sub(self.source_bytes);
        v1::SlotTransfer { bytes: (part.bytes + gained).max(self.slots_bytes), ..part }
    }

    pub(super) fn fail(&mut self) {
        self.stage = Stage::Failed;
    }

    pub(super) fn can_go_on(&self, view: &ClusterView) -> bool {
        let part = self.of.transfer.unwrap_or_default();
        self.stage != Stage::Failed
            && self.primaries == [part.from(), part.to()].map(|shard| view.serving(shard))
    }

    /// Asks for what is next. `rate`: bytes per second, 0 without a limit.
    pub(super) fn go_on(
        &mut self,
        now: Duration,
        view: &ClusterView,
        rate: u64,
        orders: &mut Orders,
        out: &mut Vec<Effect>,
    ) {
        let part = self.of.transfer.unwrap_or_default();
        let (from, to, first, last) = (part.from(), part.to(), part.first, part.last);
        if let Some((piece, fetched_at)) = self.pieces.front() {
            // The source's clock has gone on while the piece waited for the one before it.
            let clock_ms = piece.clock_ms + now.saturating_sub(*fetched_at).as_millis() as u64;
            let piece = v1::MovePiece { clock_ms, ..piece.clone() };
            orders.ask(view, to, first..=last, Action::Stage(piece), out);
        }
        let action = match self.stage {
            Stage::Copying | Stage::Frozen if self.pieces.len() < 2 => {
                let limited = rate > 0 && self.stage == Stage::Copying;
                let len = if limited { rate / PIECES_PER_SECOND_MIN } else { PIECE_BYTES };
                Action::Fetch(v1::FetchPiece {
                    offset: self.offset,
                    len_max: len.clamp(PIECE_BYTES_MIN, PIECE_BYTES) as u32,
                    libraries: view
                        .shard(to)
                        .is_some_and(|shard| needs_libraries(view, from, shard)),
                })
            }
            Stage::CaughtUp if self.pieces.is_empty() => {
                self.frozen_at.get_or_insert(now);
                Action::Freeze(v1::FreezeSlots {})
            }
            _ => return,
        };
        orders.ask(view, from, first..=last, action, out);
    }

    /// A step is done.
    pub(super) fn done(&mut self, now: Duration, action: &Action, piece: Option<v1::MovePiece>) {
        match (action, piece) {
            _ if self.stage == Stage::Failed => {}
            (Action::Fetch(_), Some(piece)) => {
                self.offset += piece.data.len() as u64;
                self.slots_bytes = self.slots_bytes.max(piece.slots_bytes);
                if piece.last {
                    self.stage = Stage::Fetched;
                } else if piece.caught_up && self.stage == Stage::Copying {
                    self.stage = Stage::CaughtUp;
                }
                self.pieces.push_back((piece, now));
            }
            (Action::Freeze(_), _) if self.of.transfer.is_some_and(|it| it.from == it.to) => {
                self.stage = Stage::Sealed
            }
            (Action::Freeze(_), _) => self.stage = Stage::Frozen,
            (Action::Stage(piece), _) if piece.last => self.stage = Stage::Sealed,
            (Action::Stage(_), _) => drop(self.pieces.pop_front()),
            _ => self.fail(),
        }
    }
}

fn size_of_source(view: &ClusterView, part: &v1::SlotTransfer) -> u64 {
    view.shard(part.from()).map_or(0, |shard| size(view, shard))
}

/// Proxies send libraries to the shards that own slots. One that was restored from before it had any has missed them too.
pub(super) fn needs_libraries(view: &ClusterView, from: ShardId, to: &v1::ShardInfo) -> bool {
    let was_restored = to.replicas.iter().any(|r| r.origin.is_some_and(|it| it.raft_id == 0));
    let has_any = |shard| Some(view.leading(shard)?.1.libraries_checksum? != 0);
    let has_missed = was_restored && (has_any(from), has_any(to.id())) == (Some(true), Some(false));
    to.slots.is_empty() || has_missed
}
