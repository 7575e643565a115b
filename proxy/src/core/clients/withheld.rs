//! Replies that wait until all nodes know of a client's subscriptions, and the messages that stand beside them.

use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// Where a message stands among what its client is told.
#[derive(Clone, Copy)]
pub(crate) enum Place {
    Next,
    /// Behind the reply to SUBSCRIBE that waits for this registration.
    Behind(u64),
    /// Before the reply to UNSUBSCRIBE that waits for this one.
    Before(u64),
}

/// Those of one client, with which they go.
#[derive(Default)]
pub(crate) struct Withheld {
    /// In the order of their registrations.
    replies: VecDeque<Reply>,
    /// Messages are shared with other receivers, and count for each as the output that they will be.
    len: usize,
}

struct Reply {
    registration: u64,
    /// Among the client's replies.
    number: u32,
    bytes: Bytes,
    /// Messages of what ends with it.
    before: Vec<Bytes>,
    /// Messages of what begins with it.
    behind: Vec<Bytes>,
    messages_len: usize,
}

/// A reply together with its messages.
pub(crate) struct Released {
    pub(crate) number: u32,
    pub(crate) bytes: Vec<u8>,
    pub(crate) messages_len: usize,
}

impl Withheld {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn add_reply(&mut self, registration: u64, number: u32, bytes: BytesMut) {
        self.len += bytes.len();
        let (bytes, before, behind) = (bytes.freeze(), Vec::new(), Vec::new());
        self.replies.push_back(Reply {
            registration,
            number,
            bytes,
            before,
            behind,
            messages_len: 0,
        });
    }

    /// Returns the bytes of messages that wait with its reply; `None`: there is no such reply, and it is not kept.
    pub(crate) fn add_message(&mut self, place: Place, message: &Bytes) -> Option<usize> {
        let (Place::Before(registration) | Place::Behind(registration)) = place else {
            return None;
        };
        let mut at = self.replies.partition_point(|reply| reply.registration < registration);
        let is_behind = matches!(place, Place::Behind(_));
        if is_behind {
            // What is announced together is answered together: behind the last of it.
            let together = self.replies.get(at)?.registration;
            at = self.replies.partition_point(|reply| reply.registration <= together) - 1;
        }
        let reply = self.replies.get_mut(at)?;
        let messages = if is_behind { &mut reply.behind } else { &mut reply.before };
        messages.push(message.clone());
        reply.messages_len += message.len();
        self.len += message.len();
        Some(reply.messages_len)
    }

    pub(crate) fn release_oldest(&mut self) -> Option<Released> {
        let Reply { number, bytes, before, behind, messages_len, .. } = self.replies.pop_front()?;
        if self.replies.is_empty() {
            self.replies.shrink_to_fit();
        }
        let bytes = [before, vec![bytes], behind].concat().concat();
        self.len -= bytes.len();
        Some(Released { number, bytes, messages_len })
    }
}
