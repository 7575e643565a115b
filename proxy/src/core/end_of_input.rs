//! A client has closed its connection, or only its sending side: the proxy cannot tell which.
//!
//! As in Redis, what it has sent is executed and answered, up to the first command that would wait for an element or for
//! the end of a pause. Only overload ends a pipeline earlier, so that departed clients cannot keep a shard busy: see
//! [`Client::crawls`](super::clients::Client::crawls) and [`Request::is_expendable`](super::upstream::Request).

use super::clients::Stall;
use super::index::ClientIndex;
use super::{ClientKey, Now, WorkerCore};
use holdfast_proto::migration::LOADER_NAME;

impl WorkerCore {
    /// Nothing more will come from the client. [`WorkerCore::client_output`] says when it is to be closed.
    pub fn client_input_ended(&mut self, key: ClientKey, now: Now) {
        self.base.set_now(now);
        let Some(client) = self.base.clients.of_generation(key.index, key.generation) else {
            return;
        };
        client.input_ended = true;
        if client.name() == LOADER_NAME.as_bytes() {
            // Its successor may be writing already.
            self.base.clients.cut_off(key.index);
        }
        self.close_if_finished(key.index);
        self.settle();
    }

    /// Whether the client is dropped if it has hung up, with all of its input that is not executed yet.
    pub fn ends_with_hang_up(&self, key: ClientKey) -> bool {
        self.base.clients.get(key.index).is_some_and(|client| {
            client.generation == key.generation
                && (client.blocked.is_some_and(|handle| self.base.upstream.is_waiting(handle))
                    || client.stall == Stall::Paused
                    || client.is_over_rate() && !client.authenticated
                    || client.crawls()
                    || self.base.now_us < client.backlog_until_us)
        })
    }

    /// Once nothing more of a client's ended input can be executed, it is closed behind its last reply.
    pub(super) fn close_if_finished(&mut self, index: ClientIndex) {
        let base = &mut self.base;
        let Some(client) = base.clients.get_mut(index).filter(|it| it.input_ended) else { return };
        let unanswered = match (client.stall, client.blocked) {
            (Stall::Reply(reply), Some(handle)) if base.upstream.is_waiting(handle) => Some(reply),
            // It may find an element without waiting. Its answer tells.
            (_, Some(handle)) => return base.upstream.forbid_waiting(handle),
            (Stall::None | Stall::Paused, None) => None,
            _ => return,
        };
        let blocked = client.blocked.take();
        (client.stall, client.parked) = (Stall::None, None);
        client.close_when_answered();
        client.closing |= client.outstanding() == 0;
        self.cross_shard.waits.abandon_blocked(base, index, blocked);
        match unanswered {
            Some(reply) => base.clients.answer(index, reply, b""),
            None => base.clients.mark(index),
        }
    }
}
