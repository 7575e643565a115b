//! Clients connect, send requests, read replies and leave.

use crate::core::clients::{Client, Next, Stall};
use crate::core::index::ClientIndex;
use crate::core::{ClientKey, Now, WorkerCore};
use bytes::BytesMut;
use holdfast_proto::migration::LOADER_NAME;
use holdfast_proto::resp::RawRequest;
use std::net::SocketAddr;

/// Records of TLS that hold so much cost their senders nothing, also in the middle of a request.
const BYTES_PER_FREE_RECORD: usize = 256;

impl WorkerCore {
    /// A client connected. `None`: there are too many.
    pub fn client_connected(
        &mut self,
        addr: SocketAddr,
        local_addr: SocketAddr,
        now: Now,
    ) -> Option<ClientKey> {
        let base = &mut self.base;
        base.set_now(now);
        if !self.users.is_open() {
            base.clients.admit_stranger();
        }
        if base.is_full() {
            base.stats.connections_rejected += 1;
            return None;
        }
        base.stats.connections_received += 1;
        let id = base.clients.fresh_id(&base.config);
        let now_us = base.now_us;
        let open = self.users.is_open();
        let account = self.users.default_user().clone();
        let index = base
            .clients
            .insert(|generation| Client::new(id, generation, addr, local_addr, account, now_us));
        base.clients.set_authenticated(index, open);
        let generation = base.clients.get(index).map_or(0, |client| client.generation);
        Some(ClientKey { index, generation })
    }

    /// Bytes of a client. Takes what can be processed now and keeps the rest.
    pub fn client_data(&mut self, key: ClientKey, chunk: BytesMut, now: Now) {
        self.base.set_now(now);
        let Some(client) = self.base.clients.of_generation(key.index, key.generation) else {
            return;
        };
        client.active_us = self.base.now_us;
        client.pay_records(chunk.len() / BYTES_PER_FREE_RECORD);
        self.base.stats.net_input_bytes += chunk.len() as u64;
        if client.quitting {
            // Read only to hear that it has gone.
            return;
        }
        let stalled = client.stall != Stall::None;
        if !stalled {
            client.held_since_us = None;
        }
        if client.input.is_empty() && !stalled {
            self.process_input(key.index, chunk);
        } else {
            client.input.extend_from_slice(&chunk);
            if !stalled {
                self.process_kept_input(key.index);
            }
        }
        self.dismiss_if_draining(key.index);
        self.base.clients.weigh(key.index);
        self.settle();
    }

    /// What the client has sent lately has come in so many records of TLS.
    pub fn client_records(&mut self, key: ClientKey, records: usize) {
        self.base.allowance.book_records(&mut self.base.clients, key, records);
    }

    /// Processes new bytes of a client; `chunk` is cut out of a shared buffer, so what remains of
    /// it is copied.
    fn process_input(&mut self, index: ClientIndex, mut chunk: BytesMut) {
        self.process_requests(index, &mut chunk);
        let Some(client) = self.base.clients.get_mut(index) else { return };
        if !chunk.is_empty() && !client.closing {
            client.input = BytesMut::from(&chunk[..]);
        }
        if !client.output.is_empty() || client.closing {
            self.base.clients.mark(index);
        }
    }

    /// Processes what a client's own buffer holds; the rest stays where it is, so that a large
    /// request that comes in many pieces is not copied with each of them.
    fn process_kept_input(&mut self, index: ClientIndex) {
        let Some(client) = self.base.clients.get_mut(index) else { return };
        let generation = client.generation;
        let mut input = std::mem::take(&mut client.input);
        let len = input.len();
        self.process_requests(index, &mut input);
        let Some(client) = self.base.clients.of_generation(index, generation) else { return };
        if !client.closing {
            let processed_bytes = len - input.len();
            client.keep_input(input, processed_bytes);
        }
        if !client.output.is_empty() || client.closing {
            self.base.clients.mark(index);
        }
    }

    pub(in crate::core) fn process_requests(&mut self, index: ClientIndex, input: &mut BytesMut) {
        const SHARING_BYTES_MAX: usize = 64 * 1024;
        loop {
            match self.base.clients.next_request(index, input) {
                Next::Request(request) => {
                    if request.raw.len() > SHARING_BYTES_MAX.max(input.len()) {
                        // Those behind it may be kept for long, and are not counted with its buffer.
                        *input = BytesMut::from(&input[..]);
                    }
                    self.dispatch_in_turn(index, request);
                }
                Next::Nothing if self.base.clients.blanks > 0 => {
                    return self.base.allowance.book_blanks(&mut self.base.clients, index);
                }
                Next::Nothing => return,
                Next::Malformed => self.base.stats.protocol_errors += 1,
            }
        }
    }

    /// Runs a new request now, or when its turn has come.
    #[inline]
    fn dispatch_in_turn(&mut self, index: ClientIndex, request: RawRequest) {
        let base = &mut self.base;
        let limited = self.rates.is_limited();
        let is_short = base.allowance.is_short();
        if limited && self.rates.throttle(base, index)
            || is_short && base.allowance.queue_for_local_work(&mut base.clients, index, &request)
        {
            return base.clients.park(index, request, Stall::Throttled);
        }
        self.dispatch(index, request);
    }

    /// Goes on with a client whose reason to stall may be over.
    pub(in crate::core) fn resume_client(&mut self, index: ClientIndex, generation: u32) {
        let Some(client) = self.base.clients.of_generation(index, generation) else { return };
        if client.stall != Stall::None {
            return;
        }
        if let Some(parked) = client.parked.take() {
            if self.base.allowance.queue_resumed(&mut self.base.clients, index, &parked) {
                self.base.clients.park(index, *parked, Stall::Throttled);
            } else {
                self.dispatch(index, *parked);
            }
        }
        self.process_kept_input(index);
        if let Some(client) = self.base.clients.of_generation(index, generation)
            && client.stall == Stall::None
        {
            client.held_since_us = None;
        }
        self.close_if_finished(index);
        // Also when there is no output: the shell may read again.
        self.base.clients.mark(index);
    }

    /// Whether the client has logged in, or need not.
    pub fn is_known(&self, key: ClientKey) -> bool {
        let client = self.base.clients.get(key.index);
        client.is_some_and(|client| client.generation == key.generation && client.authenticated)
    }

    /// May the shell read more from this client?
    pub fn wants_input(&self, key: ClientKey) -> bool {
        self.base.clients.wants_input(key)
    }

    /// The bytes to write to a client, and whether it is to be closed after them. `None`: it is gone
    /// or to be closed at once.
    pub fn client_output(&mut self, key: ClientKey) -> Option<(&mut BytesMut, bool)> {
        self.base.clients.output(key)
    }

    /// Whether a client's output is to wait for the reply to its `EXEC`. The client is marked dirty when that comes.
    pub fn is_client_output_held(&mut self, key: ClientKey) -> bool {
        self.base
            .clients
            .of_generation(key.index, key.generation)
            .is_some_and(|it| it.is_output_held())
    }

    /// So much of the client's output has been written: gives memory back and lets it go on. Whether
    /// there is something new to be written and done.
    pub fn client_written(&mut self, key: ClientKey, bytes: usize) -> bool {
        let base = &mut self.base;
        base.stats.net_output_bytes += bytes as u64;
        let Some(client) = base.clients.of_generation(key.index, key.generation) else {
            return false;
        };
        client.active_us = base.now_us;
        client.shrink_after(bytes);
        let goes_on = base.clients.has_read(key.index);
        if goes_on {
            self.settle();
        }
        goes_on
    }

    /// The connection of a client is gone.
    pub fn client_gone(&mut self, key: ClientKey, now: Now) {
        self.base.set_now(now);
        let Some(client) = self.base.clients.of_generation(key.index, key.generation) else {
            return;
        };
        if client.name() == LOADER_NAME.as_bytes() {
            self.base
                .upstream
                .abandon_writes(|it, _| (it.client, it.generation) == (key.index, key.generation));
        }
        self.dismiss(key.index);
        self.leave_exec(key);
        self.base.clients.remove(key.index);
        self.settle();
    }

    /// A client is closed once its output is written, which it may put off for ever: it hears and takes nothing more.
    pub(in crate::core) fn dismiss(&mut self, index: ClientIndex) {
        let Some(client) = self.base.clients.get_mut(index) else { return };
        (client.closing, client.parked) = (true, None);
        let (subscriptions, tracking) = (client.subscriptions.take(), client.tracking.take());
        let (generation, blocked) = (client.generation, client.blocked.take());
        self.monitors.end(&mut self.base, &mut self.pubsub, index, generation);
        self.pubsub.forget_subscriptions(index, subscriptions);
        self.tracking.end(&mut self.pubsub, index, tracking);
        self.cross_shard.waits.abandon_blocked(&mut self.base, index, blocked);
    }

    /// The tasks of clients that were cut off run only after a link's turn. It may bring a hundred thousand more messages,
    /// invalidations or lines for monitors, for each of which they would be looked up.
    #[inline]
    pub(in crate::core) fn dismiss_cut(&mut self) {
        while let Some((index, generation)) = self.base.clients.just_cut.pop() {
            if self.base.clients.of_generation(index, generation).is_some() {
                self.dismiss(index);
            }
        }
    }
}
