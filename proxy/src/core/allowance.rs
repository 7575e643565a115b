//! What the worker answers itself has an allowance, for all clients together. While that is spent, whoever has had a part
//! in it, or asks for something costly, waits in a queue.

use super::ClientKey;
use super::clients::{Client, Clients, Stall};
use super::index::ClientIndex;
use holdfast_proto::resp::RawRequest;
use std::collections::VecDeque;

/// Steps of local commands that clients may cause in a microsecond: about half of the worker's time.
const STEPS_PER_US: usize = 200;
/// Steps for each byte by which a reply that is made here is longer than its command.
pub(super) const STEPS_PER_REPLY_BYTE: usize = 4;
/// Steps for a command whose reply is dropped. Others are held back by the reading of theirs.
pub(super) const STEPS_PER_DROPPED_REPLY: usize = 200;
const STEPS_PER_BLANK: usize = 20;
/// For a record of TLS that no request pays for.
const STEPS_PER_RECORD: usize = 200;
/// Steps for going on with a client that has waited, so that a tick ends whatever those do.
const STEPS_PER_TURN: usize = 10_000;
/// The allowance of so long may be used at once.
const BURST_US: u64 = 100_000;
/// They owe no more, however many have asked one thing and left.
const DEBT_US_MAX: u64 = 1_000_000;
/// Who owes so little does not wait for others' debt: a client library asks for an `INFO` or two when it connects.
const TRIFLE_US: u64 = 500;

/// See the module's description.
#[derive(Default)]
pub(super) struct Allowance {
    /// Its time passes only by ticks, so not while the worker is stuck in local commands, however much longer than their steps
    /// they take on this machine.
    now_us: u64,
    ticked_us: u64,
    spent_until_us: u64,
    /// All that was ever booked.
    booked_us: u64,
    /// The queue has half of it for certain, whatever those spend who never wait: until when that half is spent.
    queue_spent_until_us: u64,
    /// Who waits, its generation, and the steps that its turn counts in advance.
    waiting: VecDeque<(ClientIndex, u32, usize)>,
    /// Who has just left the queue.
    turn: Option<ClientIndex>,
    /// What the present local command has done, in steps of a few nanoseconds.
    local_work: usize,
}

impl Allowance {
    /// Whether a request may have to wait.
    #[inline]
    pub(super) fn is_short(&self) -> bool {
        self.is_in_debt() || !self.waiting.is_empty()
    }

    /// Adds steps to those of the present local command.
    pub(super) fn add_local_work(&mut self, steps: usize) {
        self.local_work += steps;
    }

    pub(super) fn local_work(&self) -> usize {
        self.local_work
    }

    /// The present local command has run for no client of this worker.
    pub(super) fn forget_local_work(&mut self) {
        self.local_work = 0;
    }

    pub(super) fn forget_departed(&mut self, clients: &mut Clients) {
        self.waiting
            .retain(|&(index, generation, _)| clients.of_generation(index, generation).is_some());
    }

    /// A request has waited for something else, and thousands may go on with it: whether it is queued now.
    pub(super) fn queue_resumed(
        &mut self,
        clients: &mut Clients,
        index: ClientIndex,
        request: &RawRequest,
    ) -> bool {
        self.turn.take_if(|turn| *turn == index).is_none()
            && self.is_short()
            && self.queue_for_local_work(clients, index, request)
    }

    pub(super) fn queue_for_local_work(
        &mut self,
        clients: &mut Clients,
        index: ClientIndex,
        request: &RawRequest,
    ) -> bool {
        let Some(client) = clients.get_mut(index) else { return false };
        let owes = self.is_owed_by(client);
        let may_cost = || match &client.transaction {
            Some(transaction) => {
                request.arg(0).eq_ignore_ascii_case(b"exec")
                    && (transaction.needs_recheck
                        || transaction.not_for_the_record().any(may_be_costly))
            }
            None => may_be_costly(request),
        };
        let may_cost = || may_cost() || client.account.may_be_slow_to_check(request);
        let waits = (owes || client.authenticated && may_cost()) && !client.account.is_internal();
        if waits {
            client.has_flooded |= !client.authenticated;
            self.waiting.push_back((index, client.generation, STEPS_PER_TURN));
        }
        waits
    }

    /// Counts steps as in `local_work`, for the client and for all. What it sends next may have to wait.
    pub(super) fn book_local_work(
        &mut self,
        clients: &mut Clients,
        index: ClientIndex,
        steps: usize,
    ) {
        let Some(client) = clients.get_mut(index) else { return };
        let (cost_us, now_us) = ((steps / STEPS_PER_US) as u64, self.now_us);
        client.spent_until_us = client.spent_until_us.max(now_us) + cost_us;
        self.booked_us += cost_us;
        let of_all = self.spent_until_us.max(now_us) + cost_us;
        self.spent_until_us = of_all.min(now_us + DEBT_US_MAX);
    }

    /// An error was made here, or a stranger was answered: thousands of those can wait to be accepted.
    pub(super) fn book_refusal(&mut self, clients: &mut Clients, index: ClientIndex) {
        let is_known = clients.get(index).is_some_and(|client| client.authenticated);
        self.book_local_work(clients, index, if is_known { 1000 } else { 10_000 });
    }

    /// So many bytes that the client has not sent were copied for it. Few are part of any command.
    pub(super) fn book_copy(&mut self, clients: &mut Clients, index: ClientIndex, bytes: usize) {
        const BYTES_PER_STEP: usize = 8;
        self.book_local_work(clients, index, bytes / BYTES_PER_STEP);
    }

    /// A local command has run.
    pub(super) fn charge_local_work(&mut self, clients: &mut Clients, index: ClientIndex) {
        let steps = std::mem::take(&mut self.local_work);
        self.book_local_work(clients, index, steps);
    }

    /// The client has sent blank lines, which get no answer.
    #[cold]
    pub(super) fn book_blanks(&mut self, clients: &mut Clients, index: ClientIndex) {
        let blanks = std::mem::take(&mut clients.blanks);
        self.book_idle_input(clients, index, blanks * STEPS_PER_BLANK);
    }

    /// What the client has sent lately has come in so many records of TLS.
    pub(super) fn book_records(&mut self, clients: &mut Clients, key: ClientKey, records: usize) {
        let Some(client) = clients.of_generation(key.index, key.generation) else { return };
        client.spare_records =
            client.spare_records.saturating_sub(records.try_into().unwrap_or(i32::MAX));
        // Of one that waits, the requests are yet to be looked at.
        if client.spare_records < 0 && client.stall == Stall::None {
            let unpaid = std::mem::take(&mut client.spare_records).unsigned_abs() as usize;
            self.book_idle_input(clients, key.index, unpaid * STEPS_PER_RECORD);
        }
    }

    /// Counts input that leads to nothing. Who has sent too much of it is not read from until its turn.
    fn book_idle_input(&mut self, clients: &mut Clients, index: ClientIndex, steps: usize) {
        let is_known = clients.get(index).is_some_and(|client| client.authenticated);
        let steps = steps * if is_known { 1 } else { 10 };
        self.book_local_work(clients, index, steps);
        if let Some(client) = clients.get_mut(index)
            && client.stall == Stall::None
            && self.is_short()
            && self.is_owed_by(client)
        {
            (client.stall, client.has_flooded) = (Stall::Throttled, true);
            // What it sends next is read only after its turn.
            self.waiting.push_back((index, client.generation, STEPS_PER_TURN + steps));
        }
    }

    /// At each tick: lets the allowance's own time pass.
    pub(super) fn advance(&mut self, now_us: u64, passed_us_max: u64) {
        let passed_us = now_us - std::mem::replace(&mut self.ticked_us, now_us);
        self.queue_spent_until_us = self.queue_spent_until_us.max(self.now_us);
        self.now_us += passed_us.min(passed_us_max);
    }

    /// Lets the next client in the queue go on, if the allowance lasts. The result is for [`Self::end_turn`].
    pub(super) fn begin_turn(&mut self, clients: &mut Clients) -> Option<u64> {
        while !self.is_in_debt() || self.queue_spent_until_us < self.now_us {
            let (index, generation, steps) = self.waiting.pop_front()?;
            if clients.of_generation(index, generation).is_some() {
                let before_us = self.booked_us;
                self.book_local_work(clients, index, steps);
                clients.unstall(vec![(index, generation)]);
                self.turn = Some(index);
                return Some(before_us);
            }
        }
        None
    }

    /// Charges the queue with what was booked since the turn began.
    pub(super) fn end_turn(&mut self, before_us: u64) {
        self.turn = None;
        let until_us = self.queue_spent_until_us + 2 * (self.booked_us - before_us);
        self.queue_spent_until_us = until_us.min(self.now_us + DEBT_US_MAX);
    }

    fn is_in_debt(&self) -> bool {
        self.spent_until_us > self.now_us + BURST_US
    }

    fn is_owed_by(&self, client: &Client) -> bool {
        client.spent_until_us > self.now_us + TRIFLE_US
    }
}

/// Whether a single one can take milliseconds of the worker. Hundreds of clients that owe nothing yet could send one each.
fn may_be_costly(request: &RawRequest) -> bool {
    let is = |at, words: &[&str]| {
        at < request.len()
            && words.iter().any(|it| request.arg(at).eq_ignore_ascii_case(it.as_bytes()))
    };
    is(0, &["command", "config", "latency", "slowlog"])
        || is(0, &["info"]) && request.len() > 1
        || is(0, &["acl"]) && !is(1, &["whoami"])
        || is(0, &["client", "cluster"]) && is(1, &["list", "kill", "slot-stats"])
}
