//! The clients of a worker: their input until it is a request, the order of their replies, and the
//! limits of both. What requests mean is not known here.

mod budget;
mod client;
mod heavy_writes;
mod limits;
mod open_reads;
mod pace;
mod replies;
mod withheld;

use super::upstream::Asker;
use super::{CLIENT_COUNT_BITS, CLIENT_COUNT_MASK, ClientKey, CoreConfig};
use crate::core::index::ClientIndex;
use budget::Budget;
pub use budget::Excess;
use bytes::BytesMut;
pub(crate) use client::{Client, Stall, Watches};
pub(crate) use heavy_writes::{is_heavy_in_transaction, is_heavy_write, is_long_write};
use holdfast_proto::migration::LOADER_NAME;
use holdfast_proto::resp::{Decoded, Decoder, Limits, RawRequest, encode};
use index_vec::IndexVec;
use limits::OutputLimits;
pub(crate) use replies::ReplyMode;
use std::collections::BTreeMap;
pub(crate) use withheld::Place;

/// Of an unfinished request this long it is remembered how far it is understood; a shorter one is
/// looked at afresh when more of it comes.
const KEPT_DECODER_BYTES: usize = 4 * 1024;
/// A client that does not authenticate within this time is closed: strangers must not hold
/// connections. A guess; libraries authenticate at once.
const UNAUTHENTICATED_TIMEOUT_US: u64 = 30_000_000;

/// Records of TLS that a request pays for. Libraries write it in one, or a long value by itself.
const RECORDS_PER_REQUEST: usize = 4;
/// So many can be saved up, and so many are read on credit from a client that waits.
const SPARE_RECORDS_MAX: i32 = 4096;

/// The clients of a worker.
pub(crate) struct Clients {
    entries: IndexVec<ClientIndex, Option<Box<Client>>>,
    free: Vec<ClientIndex>,
    generation: u32,
    /// How many ids were given.
    id_count: u64,
    /// Each invalidation that is redirected looks its receiver up.
    by_id: BTreeMap<u64, ClientIndex>,
    /// Of authenticated clients' requests.
    pub(crate) limits: Limits,
    pub(crate) output_limits: OutputLimits,
    pub(crate) budget: Budget,
    /// CLIENT PAUSE until then; the flag says writes only.
    pub(crate) pause: Option<(u64, bool)>,
    /// Blank lines of the client whose input is being processed.
    pub(crate) blanks: usize,
    /// Clients with something for the shell to look at.
    dirty: Vec<ClientIndex>,
    /// Clients whose input can be processed further.
    resumable: Vec<(ClientIndex, u32)>,
    /// How often clients were given what they had not asked for.
    pub(crate) pushes: u64,
    /// Clients that were cut off, and may still be listed as receivers.
    pub(crate) just_cut: Vec<(ClientIndex, u32)>,
}

/// What a client's input holds next.
pub(crate) enum Next {
    Request(RawRequest),
    /// Not for now.
    Nothing,
    /// It is no request: the client gets an error and is closed.
    Malformed,
}

impl Clients {
    pub(crate) fn new() -> Self {
        Self {
            entries: IndexVec::new(),
            free: Vec::new(),
            generation: 0,
            id_count: 0,
            by_id: BTreeMap::new(),
            limits: Limits::AUTHENTICATED,
            output_limits: OutputLimits::new(),
            budget: Budget::new(),
            pause: None,
            blanks: 0,
            dirty: Vec::new(),
            resumable: Vec::new(),
            pushes: 0,
            just_cut: Vec::new(),
        }
    }

    /// By what all clients of the proxy may hold: an argument of 6 bytes takes ten times that while its command runs.
    pub(crate) fn limit_arguments(&mut self, bytes_max: usize) {
        const ARGUMENT_BYTES: usize = 64;
        const ARGS_MIN: usize = 1 << 20;
        self.limits.args_max = (bytes_max / ARGUMENT_BYTES).max(ARGS_MIN);
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Unique over the processes and workers of a cluster, below 2^53 so that every client library
    /// can hold it: proxy id, then a count that the workers of the process share out.
    pub(crate) fn fresh_id(&mut self, config: &CoreConfig) -> u64 {
        self.id_count += 1;
        let workers = u64::from(config.worker_count.max(1));
        let count = self.id_count * workers + u64::from(config.worker_index);
        (config.proxy_id & 0xffff) << CLIENT_COUNT_BITS | (count & CLIENT_COUNT_MASK)
    }

    /// Adds a client that `make` builds from its generation.
    pub(crate) fn insert(&mut self, make: impl FnOnce(u32) -> Client) -> ClientIndex {
        self.generation = self.generation.wrapping_add(1);
        let client = Box::new(make(self.generation));
        let index = self.free.pop().unwrap_or_else(|| self.entries.push(None));
        self.by_id.insert(client.id, index);
        self.entries[index] = Some(client);
        index
    }

    pub(crate) fn remove(&mut self, index: ClientIndex) -> Option<Box<Client>> {
        let client = self.entries.get_mut(index)?.take()?;
        self.budget.forget(index, &client);
        self.free.push(index);
        self.by_id.remove(&client.id);
        Some(client)
    }

    pub(crate) fn get(&self, index: ClientIndex) -> Option<&Client> {
        self.entries.get(index)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, index: ClientIndex) -> Option<&mut Client> {
        self.entries.get_mut(index)?.as_deref_mut()
    }

    /// The client, if the entry still is the same one.
    pub(crate) fn of_generation(
        &mut self,
        index: ClientIndex,
        generation: u32,
    ) -> Option<&mut Client> {
        self.get_mut(index).filter(|client| client.generation == generation)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ClientIndex, &Client)> {
        self.entries
            .iter_enumerated()
            .filter_map(|(index, client)| Some((index, client.as_deref()?)))
    }

    pub(crate) fn by_id(&self, id: u64) -> Option<ClientIndex> {
        self.by_id.get(&id).copied()
    }

    // ---- input -----------------------------------------------------------------------------------

    /// The client's next request out of `input`, if it may run now.
    pub(crate) fn next_request(&mut self, index: ClientIndex, input: &mut BytesMut) -> Next {
        if input.is_empty() {
            return Next::Nothing;
        }
        let Some(Some(client)) = self.entries.get_mut(index) else { return Next::Nothing };
        if client.quitting && client.outstanding() == 0 {
            client.closing = true;
        }
        // One that is cut off has lost its transaction: the rest of that must not run by itself.
        if client.cut || client.closing || client.quitting || client.stall != Stall::None {
            return Next::Nothing;
        }
        if client.outstanding() >= client.window.requests() {
            client.stall = Stall::Window;
            return Next::Nothing;
        }
        if client.unread() >= self.budget.unread_max(client) {
            client.stall = Stall::Unread;
            return Next::Nothing;
        }
        let limits = if client.authenticated { &self.limits } else { &Limits::UNAUTHENTICATED };
        let mut decoder = client.decoder.take().map_or_else(Decoder::default, |kept| *kept);
        let decoded = decoder.decode(input, limits);
        self.blanks += decoder.take_blanks();
        match decoded {
            Ok(Decoded::NeedMore) => {
                if input.len() >= KEPT_DECODER_BYTES {
                    client.decoder = Some(Box::new(decoder));
                }
                Next::Nothing
            }
            Ok(Decoded::Request(request)) => {
                client.pay_records(RECORDS_PER_REQUEST);
                client.pace.count_request();
                Next::Request(request)
            }
            Err(error) => {
                tracing::debug!(client = %client.addr, %error, "closing client");
                // What came before is answered first.
                client.reply_now(|out| encode::error(out, &format!("ERR {error}")));
                client.close_when_answered();
                client.closing = client.outstanding() == 0;
                Next::Malformed
            }
        }
    }

    /// May the shell read more from this client? Not while its requests cannot be processed and
    /// enough of its bytes wait already.
    pub(crate) fn wants_input(&self, key: ClientKey) -> bool {
        const UNPROCESSED_BYTES_MAX: usize = 64 * 1024;
        self.get(key.index).is_some_and(|client| {
            client.generation == key.generation
                && !client.closing
                && !client.input_ended
                // What a client sent before it left is executed, as by Redis; but not after a pause, which
                // may last until somebody gets its place and ends it.
                && (client.parked.is_none() || client.stall == Stall::Paused)
                && client.stall != Stall::Throttled
                && (client.stall == Stall::None
                    || client.input.len() < UNPROCESSED_BYTES_MAX
                        && client.spare_records > -SPARE_RECORDS_MAX)
        })
    }

    /// Keeps a request until the client may go on.
    pub(crate) fn park(&mut self, index: ClientIndex, mut request: RawRequest, stall: Stall) {
        // A pause may last for long: a short one does not hold the buffer that it came in with others.
        if stall == Stall::Paused && request.raw.len() <= 16 * 1024 {
            request.raw = bytes::Bytes::copy_from_slice(&request.raw);
        }
        if let Some(client) = self.get_mut(index) {
            client.parked = Some(Box::new(request));
            client.stall = stall;
        }
    }

    /// The reason why these clients wait may be over.
    pub(crate) fn unstall(&mut self, waiting: Vec<(ClientIndex, u32)>) {
        for (index, generation) in waiting {
            if let Some(client) = self.of_generation(index, generation)
                && matches!(
                    client.stall,
                    Stall::Shard
                        | Stall::Turn
                        | Stall::Paused
                        | Stall::Script
                        | Stall::Throttled
                        | Stall::Referred
                )
            {
                client.stall = Stall::None;
                self.resumable.push((index, generation));
            }
        }
    }

    /// The next client that can go on.
    pub(crate) fn next_resumable(&mut self) -> Option<(ClientIndex, u32)> {
        self.resumable.pop()
    }

    /// CLIENT PAUSE ends by itself.
    pub(crate) fn end_pause(&mut self, now_us: u64) {
        if self.pause.is_none_or(|(until_us, _)| now_us < until_us) {
            return;
        }
        self.pause = None;
        let paused = self.iter().filter(|(_, client)| client.stall == Stall::Paused);
        let waiting = paused.map(|(index, client)| (index, client.generation)).collect();
        self.unstall(waiting);
    }

    // ---- output ----------------------------------------------------------------------------------

    /// Is there still somebody who gets the reply?
    pub(crate) fn is_connected(&self, asker: Asker) -> bool {
        self.get(asker.client).is_some_and(|client| client.generation == asker.generation)
    }

    /// Puts a reply into its place and lets the client go on if it waited for it.
    pub(crate) fn answer(&mut self, index: ClientIndex, reply: u32, payload: &[u8]) {
        let Some(client) = self.get_mut(index).filter(|client| !client.cut) else { return };
        client.answer(reply, payload);
        client.closing |= client.quitting && client.outstanding() == 0;
        let unread = client.output.len();
        let goes_on = match client.stall {
            Stall::Reply(number) => number == reply,
            Stall::Window => client.outstanding() <= client.window.requests() / 2,
            _ => false,
        };
        if goes_on {
            if matches!(client.stall, Stall::Reply(_)) {
                client.blocked = None;
            }
            client.stall = Stall::None;
            let resumable = (index, client.generation);
            self.resumable.push(resumable);
        }
        self.heed_backlog(index, unread);
        self.mark(index);
    }

    /// The shell is to look at the client.
    pub(crate) fn mark(&mut self, index: ClientIndex) {
        self.weigh(index);
        if let Some(client) = self.get_mut(index)
            && !client.dirty
        {
            client.dirty = true;
            self.dirty.push(index);
        }
    }

    pub(crate) fn take_dirty(&mut self, clients: &mut Vec<ClientIndex>) {
        clients.append(&mut self.dirty);
    }

    /// The bytes to write to a client, and whether it is to be closed after them. `None`: it is gone
    /// or to be closed at once.
    pub(crate) fn output(&mut self, key: ClientKey) -> Option<(&mut BytesMut, bool)> {
        let client = self.of_generation(key.index, key.generation)?;
        client.dirty = false;
        if client.cut {
            return None;
        }
        let closing = client.closing;
        Some((&mut client.output, closing))
    }

    // ---- closing ---------------------------------------------------------------------------------

    /// Closes these clients once their output is written; how many there were.
    pub(crate) fn close_where(
        &mut self,
        is_chosen: impl Fn(ClientIndex, &Client) -> bool,
    ) -> usize {
        let chosen = self.iter().filter(|(index, client)| is_chosen(*index, client));
        let chosen: Vec<ClientIndex> = chosen.map(|(index, _)| index).collect();
        for &index in &chosen {
            if let Some(client) = self.get_mut(index) {
                client.closing = true;
            }
            self.mark(index);
        }
        chosen.len()
    }

    /// See [`LOADER_NAME`]. This worker has had no event, not even a tick, for `still_us`. True if there were any.
    #[inline]
    pub(crate) fn close_late_loaders(&mut self, still_us: u64) -> bool {
        /// With the 10 s for which a request may be held, less than the 15 s after which loaders repeat it.
        const STILL_MAX_US: u64 = 3_000_000;
        still_us > STILL_MAX_US
            && self.close_where(|_, client| client.name() == LOADER_NAME.as_bytes()) > 0
    }

    pub(crate) fn is_loader(&self, asker: Asker) -> bool {
        let client = self.get(asker.client).filter(|it| it.generation == asker.generation);
        client.is_some_and(|client| client.name() == LOADER_NAME.as_bytes())
    }

    /// `timeout`: closes clients that neither sent nor read anything for so long (0: never) and wait for
    /// nothing, and strangers.
    pub(crate) fn close_idle(&mut self, now_us: u64, timeout_us: u64) {
        self.close_where(|_, client| {
            let idle_us = now_us.saturating_sub(client.active_us);
            let limit_us =
                if client.authenticated { timeout_us } else { UNAUTHENTICATED_TIMEOUT_US };
            let waits = client.outstanding() > 0
                || client.parked.is_some()
                || matches!(client.stall, Stall::Throttled | Stall::Turn)
                || client.subscriptions.is_some()
                || client.monitor;
            // Each turn renews its activity, for as long as its buffers last.
            let lingers = !client.authenticated
                && client.has_flooded
                && now_us > client.created_us + UNAUTHENTICATED_TIMEOUT_US;
            limit_us > 0 && idle_us > limit_us && !waits || lingers
        });
    }
}
