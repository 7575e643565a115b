//! Links come up and go down, and nodes send frames on them.

use crate::core::index::LinkIndex;
use crate::core::{Now, WorkerCore};
use bytes::{Buf, BytesMut};
use holdfast_proto::frame::{AnswerRef, FrameError, Response};

/// How far [`WorkerCore::link_data`] has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkInput {
    /// What is left is the beginning of a frame.
    Done,
    /// It is to be called again when clients have had their turn: to read what they were given, or to be seen to have left.
    MoreToDo,
}

/// Messages, invalidations and the like that clients get between two such turns: some tens of milliseconds.
const PUSHES_PER_TURN: u64 = 100_000;
/// What comes from a node at once while more waits behind it: less than a packet, more than its signs of life.
const BACKLOG_BYTES_MIN: usize = 512;

impl WorkerCore {
    /// Where a link is to connect to; `None` while its node is not in the cluster.
    pub fn link_addr(&self, link: LinkIndex) -> Option<&str> {
        self.base.upstream.link_addr(link)
    }

    /// Whether its node has greeted, and has been heard within the last second.
    pub fn is_link_heard(&self, link: LinkIndex) -> bool {
        self.base.upstream.is_heard(link)
    }

    /// A link's connection stands.
    pub fn link_up(&mut self, link: LinkIndex, now: Now) {
        self.base.set_now(now);
        self.base.upstream.link_up(link);
    }

    /// Bytes of a node. An error: the connection is to be closed.
    pub fn link_data(
        &mut self,
        link: LinkIndex,
        buffer: &mut BytesMut,
        now: Now,
    ) -> Result<LinkInput, FrameError> {
        self.base.set_now(now);
        if buffer.len() >= BACKLOG_BYTES_MIN {
            self.pubsub.note_backlog(&self.base, link);
        }
        let pushes_max = self.base.clients.pushes + PUSHES_PER_TURN;
        loop {
            // Answers are borrowed from the buffer: counting references would cost more than
            // copying most of them.
            let mut at = 0;
            while let Some((answer, len)) = AnswerRef::decode(&buffer[at..])? {
                self.take_answer(link, &answer);
                at += len;
            }
            buffer.advance(at);
            match Response::decode(buffer)? {
                Some(frame) => self.take_frame(link, frame),
                None => break,
            }
            if self.base.clients.pushes > pushes_max {
                self.settle();
                return Ok(LinkInput::MoreToDo);
            }
        }
        if !buffer.is_empty() {
            // The node's pongs are behind this frame.
            self.base.upstream.heard(link);
        }
        self.settle();
        Ok(LinkInput::Done)
    }

    /// The bytes to write to a node.
    pub fn link_output(&mut self, link: LinkIndex) -> &mut BytesMut {
        self.base.upstream.link_output(link)
    }

    /// A link's connection is gone, or could not be made.
    pub fn link_down(&mut self, link: LinkIndex, now: Now) {
        self.base.set_now(now);
        self.base.upstream.link_down(link);
        self.settle();
    }

    /// A link's connection is gone because the machine at its other end did not answer.
    pub fn link_timed_out(&mut self, link: LinkIndex, now: Now) {
        self.base.set_now(now);
        self.base.upstream.link_timed_out(link);
        self.settle();
    }

    fn take_frame(&mut self, link: LinkIndex, frame: Response) {
        let base = &mut self.base;
        base.upstream.heard(link);
        match frame {
            Response::Answer { tag, status, payload } => {
                self.take_answer(link, &AnswerRef { tag, status, payload: &payload });
            }
            Response::Registered { number } => self.pubsub.handle_registered(base, link, number),
            Response::Message { message } => self.handle_message(link, &message),
            Response::Invalidate { keys } => self.tracking.handle_invalidate(base, keys),
            Response::Tracked { keys } => self.tracking.handle_tracked(base, keys),
            Response::Denied { tag, object, name } => {
                self.refusals.handle_denied(base, tag, object, &name)
            }
            Response::Called { db, command } => self.monitors.handle_called(base, db, &command),
            Response::NestedCalls { counts } => base.stats.count_nested(&counts),
            Response::Slow { tag, entry } => self.slow.handle_slow(base, tag, entry),
            about_link => base.upstream.handle_frame(link, &about_link),
        }
        self.take_events();
        self.finish_proposals();
        self.dismiss_cut();
    }

    /// A message for some of this worker's clients.
    fn handle_message(&mut self, link: LinkIndex, encoded: &[u8]) {
        let Some(message) = self.pubsub.accept_message(&mut self.base, link, encoded) else {
            return;
        };
        if self.pubsub.is_matching_slow() {
            self.shed_patterns();
        }
        self.pubsub.deliver_message(&mut self.base, link, &message);
    }

    /// Disconnects the clients with the most patterns, which together have at least half of all. So nobody misses a message unawares.
    #[cold]
    fn shed_patterns(&mut self) {
        let shed = self.pubsub.remove_most_patterns();
        tracing::warn!(
            clients = shed.len(),
            "matching takes too long: the clients with most patterns are disconnected"
        );
        for (index, generation) in shed {
            if self.base.clients.of_generation(index, generation).is_some() {
                self.dismiss(index);
                self.base.clients.mark(index);
            }
        }
        // Only then are their patterns gone.
        self.pubsub.register_changes(&mut self.base);
    }
}
