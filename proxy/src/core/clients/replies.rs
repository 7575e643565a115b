//! The order of a client's replies: each command reserves its place, whoever answers first.

use super::client::Client;
use bytes::BytesMut;
use std::collections::VecDeque;

/// A place in the reply queue.
#[derive(Debug)]
pub(super) enum Item {
    Waiting,
    /// Waiting, and the client asked not to be told (CLIENT REPLY).
    Muted,
    Ready(BytesMut),
}

/// CLIENT REPLY.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyMode {
    On,
    Off,
    /// The next command's reply is dropped.
    SkipNext,
    /// The present command's reply is dropped.
    Skip,
}

impl Client {
    /// Requests without an answer, or answered ahead of an earlier one.
    pub(crate) fn outstanding(&self) -> usize {
        self.replies.len()
    }

    /// The next place in the reply order.
    #[inline]
    pub(crate) fn next_reply(&self) -> u32 {
        self.first_reply.wrapping_add(self.replies.len() as u32)
    }

    /// Reserves the next place in the reply order.
    pub(crate) fn expect_reply(&mut self) -> u32 {
        let number = self.next_reply();
        let muted = !matches!(self.reply_mode, ReplyMode::On | ReplyMode::SkipNext);
        self.replies.push_back(if muted { Item::Muted } else { Item::Waiting });
        number
    }

    /// As [`Client::expect_reply`], for what CLIENT REPLY does not silence.
    pub(crate) fn expect_unmuted_reply(&mut self) -> u32 {
        let number = self.next_reply();
        self.replies.push_back(Item::Waiting);
        number
    }

    /// Holds a transaction's `+OK` and `+QUEUED`, which take `bytes_max`, until the reply to its `EXEC`, so that one write
    /// sends all. Nothing is held if the output has more than those, or an earlier reply is outstanding.
    pub(crate) fn hold_output_for(&mut self, reply: u32, bytes_max: usize) {
        let len = self.output.len();
        self.held_output =
            (self.is_first_reply(reply) && len <= bytes_max).then_some((reply, len as u32));
    }

    /// The hold ends as soon as anything is added to the output.
    pub(crate) fn is_output_held(&self) -> bool {
        self.held_output == Some((self.first_reply, self.output.len() as u32))
            && !self.replies.is_empty()
            && !self.closing
    }

    /// Whether nothing was asked after the request with this reply.
    pub(crate) fn is_last_reply(&self, number: u32) -> bool {
        number.wrapping_sub(self.first_reply) as usize + 1 == self.replies.len()
    }

    /// Whether all that was asked before the request with this reply is answered.
    pub(crate) fn is_first_reply(&self, number: u32) -> bool {
        number == self.first_reply
    }

    /// The last place in the reply order that waits for something.
    pub(crate) fn last_outstanding(&self) -> Option<u32> {
        let waits = |item: &Item| matches!(item, Item::Waiting | Item::Muted);
        let offset = self.replies.iter().rposition(waits)?;
        Some(self.first_reply.wrapping_add(offset as u32))
    }

    /// Fills a reserved place and moves everything that is ready to the output.
    pub(crate) fn answer(&mut self, number: u32, reply: &[u8]) {
        let offset = number.wrapping_sub(self.first_reply) as usize;
        let Some(item) = self.replies.get_mut(offset) else { return };
        let muted = matches!(item, Item::Muted);
        let early = offset > 0;
        self.window.note_reply(reply.len());
        if early {
            let reply = if muted { BytesMut::new() } else { BytesMut::from(reply) };
            self.early_bytes += reply.len();
            *item = Item::Ready(reply);
            self.note_ready(number);
        } else if !muted {
            self.output.extend_from_slice(reply);
        }
        if !self.trailers.is_empty()
            && let Some(trailer) = self.take_trailer(number)
        {
            match self.replies.get_mut(offset) {
                Some(Item::Ready(reply)) => reply.extend_from_slice(&trailer),
                _ => {
                    self.early_bytes -= trailer.len();
                    self.output.extend_from_slice(&trailer);
                }
            }
        }
        if early {
            return;
        }
        self.pop_reply();
        while let Some(Item::Ready(reply)) = self.replies.front() {
            self.early_bytes -= reply.len();
            self.output.extend_from_slice(reply);
            self.pop_reply();
        }
        if self.replies.is_empty() && self.replies.capacity() > 64 {
            self.replies = VecDeque::new();
            if muted {
                // Nothing will be written.
                self.shrink_if_answered();
            }
        }
    }

    fn pop_reply(&mut self) {
        self.replies.pop_front();
        // Or it would be among the awaited ones again when the numbers have gone round.
        if self.last_ready == self.first_reply {
            self.last_ready = self.last_ready.wrapping_add(1);
        }
        self.first_reply = self.first_reply.wrapping_add(1);
    }

    /// Answers a command at once: straight to the output when nothing is ahead of it.
    pub(crate) fn reply_now(&mut self, write: impl FnOnce(&mut BytesMut)) {
        if !matches!(self.reply_mode, ReplyMode::On | ReplyMode::SkipNext) {
            // It takes its place all the same: what is ahead must not be routed again with the database of a later `SELECT`.
            if !self.replies.is_empty() {
                self.push_ready(BytesMut::new());
            }
            return;
        }
        if self.replies.is_empty() {
            write(&mut self.output);
            return;
        }
        let mut reply = BytesMut::new();
        write(&mut reply);
        self.push_ready(reply);
    }

    /// Tells the client something that it did not ask for: after everything that is answered, be it
    /// sent or not, and before whatever is not. How much then waits to be written with it.
    pub(crate) fn push(&mut self, message: &[u8]) -> usize {
        let offset = self.last_ready.wrapping_sub(self.first_reply) as usize;
        let buffer = match self.replies.get_mut(offset) {
            Some(Item::Ready(reply)) => {
                self.early_bytes += message.len();
                reply
            }
            _ => &mut self.output,
        };
        buffer.extend_from_slice(message);
        buffer.len()
    }

    /// As [`Client::push`], but behind a reply that is still out. How much then waits there.
    pub(crate) fn push_after(&mut self, number: u32, message: &[u8]) -> usize {
        if self.is_answered(number) {
            return self.push(message);
        }
        self.early_bytes += message.len();
        match self.trailers.iter_mut().find(|(reply, _)| *reply == number) {
            Some((_, trailer)) => {
                trailer.extend_from_slice(message);
                trailer.len()
            }
            None => {
                self.trailers.push((number, BytesMut::from(message)));
                message.len()
            }
        }
    }

    /// The reply that a push has to wait for, if any: that of the request which has caused it, or `floor`. A later reply
    /// that is ready does for `floor`, and must not be overtaken.
    pub(crate) fn awaited_by_push(&self, cause: Option<u32>, floor: Option<u32>) -> Option<u32> {
        let offset = |number: &u32| number.wrapping_sub(self.first_reply) as usize;
        let ready = offset(&self.last_ready);
        let has_ready = matches!(self.replies.get(ready), Some(Item::Ready(_)));
        let floor = floor.filter(|floor| !has_ready || offset(floor) > ready);
        cause
            .into_iter()
            .chain(floor)
            .filter(|number| !self.is_answered(*number))
            .max_by_key(offset)
    }

    /// What [`Client::push_after`] left for a reply.
    #[cold]
    fn take_trailer(&mut self, number: u32) -> Option<BytesMut> {
        let at = self.trailers.iter().position(|(reply, _)| *reply == number)?;
        Some(self.trailers.swap_remove(at).1)
    }

    fn push_ready(&mut self, reply: BytesMut) {
        let number = self.next_reply();
        self.early_bytes += reply.len();
        self.replies.push_back(Item::Ready(reply));
        self.note_ready(number);
    }

    fn note_ready(&mut self, number: u32) {
        let ahead = |number: u32| number.wrapping_sub(self.first_reply) as usize;
        let known = ahead(self.last_ready);
        if known >= self.replies.len() || ahead(number) > known {
            self.last_ready = number;
        }
    }

    /// Closes the connection once everything asked before is answered.
    pub(crate) fn close_when_answered(&mut self) {
        self.quitting = true;
    }

    pub(super) fn is_answered(&self, reply: u32) -> bool {
        let offset = reply.wrapping_sub(self.first_reply) as usize;
        !matches!(self.replies.get(offset), Some(Item::Waiting | Item::Muted))
    }
}
