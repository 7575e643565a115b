//! Output that tells of uncommitted log entries, and waits for their commit.
//!
//! The executor adds to it and the consensus loop releases it, so a reply leaves at its commit even while the executor
//! is within a long script. Whoever sends holds the lock, which keeps the output of a shard in order.

use crate::output::{KEPT_BYTES_MAX, Link};
use crate::parcel::Parcel;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{AnswerStatus, Response};
use holdfast_proto::ids::{LogIndex, Term};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// The entry whose commit releases some output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub term: Term,
    pub index: LogIndex,
}

/// What waits for one link.
pub(crate) struct Held {
    pub(crate) link: Arc<Link>,
    pub(crate) parcel: Parcel,
    /// The tags of the reads that it answers. The consensus loop knows those of the writes.
    pub(crate) reads: Vec<u64>,
}

#[derive(Default)]
pub struct CommitQueue {
    state: Mutex<State>,
    bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// In which this replica serves; 0 if it does not.
    term: Term,
    committed: LogIndex,
    /// By index, and within one index in the order of arrival.
    held: VecDeque<(LogIndex, Held)>,
    /// The payload of [`AnswerStatus::NotPrimary`] for the output of other terms.
    redirection: [u8; 16],
}

impl CommitQueue {
    /// The replica begins to serve.
    pub fn open(&self, term: Term) {
        let mut state = lock(&self.state);
        (state.term, state.committed) = (term, LogIndex(0));
    }

    /// The replica has lost the leadership, and with it the right to say what it has seen. Readers are sent elsewhere.
    pub fn close(&self, redirection: [u8; 16]) {
        let mut state = lock(&self.state);
        (state.term, state.redirection) = (Term(0), redirection);
        state.held.drain(..).for_each(|(_, held)| held.refuse(&redirection));
        self.bytes.store(0, Ordering::Relaxed);
    }

    /// The log is committed up to `index`.
    pub fn commit(&self, index: LogIndex) {
        let mut state = lock(&self.state);
        state.committed = index;
        while let Some((_, held)) = state.held.pop_front_if(|(at, _)| *at <= index) {
            self.bytes.fetch_sub(held.parcel.len(), Ordering::Relaxed);
            held.send();
        }
    }

    pub(crate) fn hold(&self, ticket: Ticket, held: Held) {
        let mut state = lock(&self.state);
        if ticket.term != state.term {
            held.refuse(&state.redirection);
        } else if ticket.index <= state.committed {
            held.send();
        } else {
            self.bytes.fetch_add(held.parcel.len(), Ordering::Relaxed);
            let at = state.held.partition_point(|(index, _)| *index <= ticket.index);
            state.held.insert(at, (ticket.index, held));
        }
    }

    /// Of all that waits.
    pub fn len_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Held {
    fn send(mut self) {
        self.link.push(&mut self.parcel, KEPT_BYTES_MAX);
    }

    fn refuse(self, redirection: &[u8; 16]) {
        for tag in self.reads {
            let (status, payload) = (AnswerStatus::NotPrimary, redirection.to_vec().into());
            self.link.push_response(&Response::Answer { tag, status, payload });
        }
    }
}
