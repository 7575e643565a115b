//! CLIENT TRACKING with REDIRECT, where the client that is to be told belongs to another worker.
//!
//! A client's id names its proxy and worker, so it is known whom to ask and to tell. Workers of one
//! process reach each other through channels that lose nothing. Clients of other proxies are out of
//! reach: an invalidation that was lost between proxies would leave a client with an old copy.

use super::{PubSub, TrackingTable, WorkersAsks, tracking};
use crate::core::base::Base;
use crate::core::{Action, CLIENT_COUNT_BITS, CLIENT_COUNT_MASK};
use bytes::{Bytes, BytesMut};
use holdfast_proto::resp::{Args, RawRequest, encode};

/// Between workers of one proxy. Clients are named by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Redirected {
    /// Is there a client `target`? Its worker answers [`Redirected::Known`].
    Ask {
        ask: usize,
        source: u64,
        target: u64,
    },
    Known {
        ask: usize,
        source: u64,
        exists: bool,
    },
    /// Tell `target` to forget what `source` has read; all of it if `keys` is empty.
    Forget {
        source: u64,
        target: u64,
        keys: Vec<Bytes>,
    },
    /// There is no such client any more.
    Broken {
        source: u64,
    },
}

impl Redirected {
    /// The index of the worker that it is for, of so many.
    pub fn addressee(&self, workers: usize) -> usize {
        let (Self::Ask { target: id, .. }
        | Self::Forget { target: id, .. }
        | Self::Known { source: id, .. }
        | Self::Broken { source: id }) = *self;
        worker_of(id, workers)
    }

    /// What it takes besides itself. The names of keys are shared.
    pub fn held_bytes(&self) -> usize {
        match self {
            Self::Forget { keys, .. } => size_of_val(&keys[..]),
            _ => 0,
        }
    }
}

fn worker_of(client: u64, workers: usize) -> usize {
    ((client & CLIENT_COUNT_MASK) % workers.max(1) as u64) as usize
}

/// Whether this id can only be that of a client of another worker of this proxy.
pub(super) fn is_of_other_worker(base: &Base, id: u64) -> bool {
    id >> CLIENT_COUNT_BITS == base.config.proxy_id & 0xffff
        && worker_of(id, base.config.worker_count as usize) != base.config.worker_index as usize
}

/// Answers or carries out a message of another worker.
pub(crate) fn handle_redirected(
    base: &mut Base,
    pubsub: &mut PubSub,
    tracking: &mut TrackingTable,
    workers_asks: &mut WorkersAsks,
    message: Redirected,
) {
    match message {
        Redirected::Ask { ask, source, target } => {
            if !is_of_other_worker(base, target) {
                let exists = base.clients.by_id(target).is_some();
                let known = Redirected::Known { ask, source, exists };
                base.actions.push(Action::Redirect(known));
            }
        }
        Redirected::Known { ask, source, exists } => {
            if !is_of_other_worker(base, source) {
                finish_tracking(base, pubsub, tracking, workers_asks, ask, exists);
            }
        }
        Redirected::Forget { source, target, keys } => match base.clients.by_id(target) {
            Some(target) => tracking::tell_to_forget(base, target, true, &keys, None),
            None if is_of_other_worker(base, target) => {}
            None => base.actions.push(Action::Redirect(Redirected::Broken { source })),
        },
        Redirected::Broken { source } => {
            if let Some(index) = base.clients.by_id(source) {
                tracking::redirection_broke(base, index);
            }
        }
    }
}

/// The other worker has said whether the client is there.
fn finish_tracking(
    base: &mut Base,
    pubsub: &mut PubSub,
    tracking: &mut TrackingTable,
    workers_asks: &mut WorkersAsks,
    ask: usize,
    exists: bool,
) {
    let Some(ask) = workers_asks.take(ask) else { return };
    if base.clients.of_generation(ask.client, ask.generation).is_none() {
        return;
    }
    let mut reply = BytesMut::new();
    if let Ok(args) = Args::parse(&ask.own) {
        let request = RawRequest { raw: ask.own, args };
        match tracking.set_tracking(base, pubsub, ask.client, &request, exists) {
            Ok(()) => encode::ok(&mut reply),
            Err(text) => encode::error(&mut reply, &text),
        }
    }
    if let Some(number) = ask.reply {
        base.clients.answer(ask.client, number, &reply);
    }
}
