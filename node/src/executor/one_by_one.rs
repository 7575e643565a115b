//! Scripts, transactions, `SORT` and the like that a small node replays are applied one by one, whatever their shards.
//!
//! Each may take hundreds of megabytes for a moment, which nothing counts. A node that has borne them as they came, one after the other, would not
//! when its shards replay them all at once; and it would replay them at each start.
//!
//! So are the scripts of any follower whose node has no room to keep their compiled code. It keeps that for as long as it has its turn:
//! to compile for each record may take a thousand times as long as its primary has needed.

use super::Executor;
use crate::allocator::growth_bytes_max;
use crate::lock::lock;
use holdfast_engine::{CodeRoom, may_take_much, replay};
use holdfast_platform::clock;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::ids::LogIndex;
use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A node that has so much left for each shard lets them go on side by side.
const AMPLE_BYTES: u64 = 512 << 20;
/// A follower that has once kept up does not wait any more: it may have to lead at any moment.
const LATE_MS: u64 = 500;
/// Nor does one that has been open for so long: under a load that takes several processors it would never catch up.
const REPLAY_MAX: Duration = Duration::from_secs(300);
/// A script that never ends must not hold up the other shards for as long as that takes to find out.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A turn is kept for as long as it was waited for, up to this.
const KEPT_FOR_MAX: Duration = Duration::from_millis(200);
/// For the next part of a replay. The last entries come only when a leader has committed them.
const NEXT_PART_WITHIN: Duration = Duration::from_millis(50);

/// The memory is the process's, so this is too.
static TURNSTILE: Turnstile = Turnstile::new();

struct Turnstile {
    tickets: Mutex<Tickets>,
    moved: Condvar,
}

/// Each has its turn: one that replays many short transactions would be back before the others have woken.
struct Tickets {
    next: u64,
    /// The one whose turn it is, and since when.
    served: (u64, Duration),
}

/// Others wait until this is dropped, or has been held for too long.
struct Pass<'a> {
    turnstile: &'a Turnstile,
    ticket: u64,
}

impl Turnstile {
    const fn new() -> Self {
        let tickets = Mutex::new(Tickets { next: 0, served: (0, Duration::ZERO) });
        Self { tickets, moved: Condvar::new() }
    }

    fn enter(&self, held_max: Duration) -> Pass<'_> {
        let mut tickets = lock(&self.tickets);
        let ticket = tickets.next;
        tickets.next += 1;
        while tickets.served.0 < ticket {
            match (tickets.served.1 + held_max).checked_sub(clock::monotonic()) {
                Some(wait) => {
                    let waited = self.moved.wait_timeout(tickets, wait);
                    tickets = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
                None => self.serve_next(&mut tickets),
            }
        }
        tickets.served.1 = clock::monotonic();
        Pass { turnstile: self, ticket }
    }

    fn serve_next(&self, tickets: &mut Tickets) {
        tickets.served = (tickets.served.0 + 1, clock::monotonic());
        self.moved.notify_all();
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut tickets = lock(&self.turnstile.tickets);
        if tickets.served.0 == self.ticket {
            self.turnstile.serve_next(&mut tickets);
        }
    }
}

impl Pass<'_> {
    /// Its time begins anew, unless it has been passed.
    fn renew(&self) -> bool {
        let mut tickets = lock(&self.turnstile.tickets);
        let is_valid = tickets.served.0 == self.ticket;
        if is_valid {
            tickets.served.1 = clock::monotonic();
        }
        is_valid
    }
}

/// A replica's turn.
pub(super) struct OwnTurn {
    pass: Pass<'static>,
    taken: Instant,
    /// A replay keeps it until then, or it would get one short entry for each long turn of the others.
    at_least_until: Instant,
    /// It waits until then for further entries.
    pub(super) idle_until: Instant,
}

/// Of a replica that has not caught up since it was opened.
pub(super) struct Replay {
    opened: Instant,
    /// Of its log then.
    end: LogIndex,
    /// Its data have been within their share. Those that a lowered limit has left beyond it are no passing matter.
    was_within: bool,
    /// The least memory that they have taken.
    least: u64,
}

impl Replay {
    pub(super) fn new(end: LogIndex) -> Self {
        Self { opened: clock::instant(), end, was_within: false, least: u64::MAX }
    }
}

impl Executor {
    /// Before an entry. `is_awaited`: this primary has written it.
    pub(super) fn wait_for_other_shards(&mut self, entry: &[u8], is_awaited: bool) {
        let is_over =
            |turn: &mut OwnTurn| clock::since(turn.taken) >= WAIT_MAX || !turn.pass.renew();
        if self.own_turn.take_if(is_over).is_some() {
            self.give_code_room_back();
        }
        let Some(Replay { opened, least, .. }) = self.replay else { return };
        let Ok((batch, records)) = replay::records(0, entry) else { return };
        let moment_ms = batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        let is_late = (self.node.clock.unix_us() / 1000).abs_diff(moment_ms) >= LATE_MS;
        if is_awaited || !is_late || clock::since(opened) >= REPLAY_MAX {
            self.replay = None;
            return self.end_own_turn();
        }
        let shards = self.memory.shards();
        if shards == 1 || growth_bytes_max() / shards >= AMPLE_BYTES || !self.effort.is_in_turn() {
            return;
        }
        let least = least.min(self.engine.memory_used() as u64);
        let is_beyond = self.is_beyond_share(least);
        let Some(replay) = &mut self.replay else { return };
        replay.least = least;
        replay.was_within |= !is_beyond;
        let waits = is_beyond && replay.was_within
            || records.flatten().any(|record| may_take_much(record.header.op, record.body));
        if waits {
            self.take_own_turn();
        }
    }

    /// Before a record that no client of this replica waits for.
    #[inline]
    pub(super) fn wait_for_code_room(&mut self, op: RecordOp, body: &[u8]) {
        if self.engine.code_room() == CodeRoom::Lacking
            && may_take_much(op, body)
            && self.effort.is_in_turn()
        {
            // A failover does not wait for other shards.
            if !self.primary || self.replay.is_some() {
                self.take_own_turn();
            }
            self.engine.borrow_code_room();
        }
    }

    fn take_own_turn(&mut self) {
        if self.own_turn.is_none() {
            self.shared.awaits_turn.store(true, Ordering::Relaxed);
            let (asked, pass) = (clock::instant(), TURNSTILE.enter(WAIT_MAX));
            let taken = clock::instant();
            let at_least_until = taken + KEPT_FOR_MAX.min(taken - asked);
            self.own_turn = Some(OwnTurn { pass, taken, at_least_until, idle_until: taken });
            self.shared.awaits_turn.store(false, Ordering::Relaxed);
        }
    }

    fn give_code_room_back(&mut self) {
        if self.engine.code_room() == CodeRoom::Borrowed {
            self.engine.give_code_room_back();
        }
    }

    /// When all entries that have come are applied. It stays that of a shard which [goes on alone](Self::let_other_shards_go).
    pub(super) fn end_own_turn(&mut self) {
        let goes_on = self.replay.is_some() && self.shared.has_turn.load(Ordering::Relaxed);
        if self.own_turn.take_if(|turn| !goes_on || clock::instant() >= turn.idle_until).is_some() {
            self.shared.has_turn.store(false, Ordering::Relaxed);
        }
        if self.own_turn.is_none() {
            self.give_code_room_back();
        }
    }

    /// After an entry. A shard that has gone beyond its share goes on alone: the node may have borne that only of one at a time,
    /// and the entries that free it are to come.
    pub(super) fn let_other_shards_go(&mut self, index: LogIndex) {
        let borrows = self.engine.code_room() == CodeRoom::Borrowed;
        let replay =
            self.replay.as_ref().filter(|replay| self.own_turn.is_some() && index < replay.end);
        let is_beyond = replay.map(|it| it.was_within && self.is_beyond_share(it.least));
        let goes_on = is_beyond.zip(self.own_turn.as_mut()).is_some_and(|(is_beyond, turn)| {
            let now = clock::instant();
            turn.idle_until =
                if is_beyond { turn.taken + WAIT_MAX } else { now + NEXT_PART_WITHIN };
            is_beyond || borrows || now < turn.at_least_until
        });
        if !goes_on && !borrows {
            self.own_turn = None;
        }
        if self.shared.has_turn.load(Ordering::Relaxed) != goes_on {
            self.shared.has_turn.store(goes_on, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    #[test]
    fn one_is_inside_at_a_time() {
        let (turnstile, is_inside) = (Turnstile::new(), AtomicBool::new(false));
        let pass_often = || {
            for _ in 0..1000 {
                let _pass = turnstile.enter(Duration::from_secs(600));
                assert!(!is_inside.swap(true, Ordering::SeqCst));
                std::thread::yield_now();
                is_inside.store(false, Ordering::SeqCst);
            }
        };
        std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(pass_often)).len());
    }

    #[test]
    fn who_stays_too_long_is_passed_and_frees_nobody_elses_place() {
        let turnstile = Turnstile::new();
        let first = turnstile.enter(Duration::ZERO);
        let _second = turnstile.enter(Duration::from_millis(2));
        drop(first);
        assert_eq!(lock(&turnstile.tickets).served.0, 1);
    }
}
