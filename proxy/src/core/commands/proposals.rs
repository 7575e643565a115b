//! Changes of the cluster's metadata that a client asked for (CONFIG SET, ACL SETUSER …).
//!
//! The shell brings them to the sentinels and then waits for the other workers of all proxies. The
//! client is answered when this worker and all nodes have the changed metadata, too: what it changed
//! holds from then on, whoever is asked. Until then none of its later commands runs.

use crate::core::Action;
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::v1;
use slab::Slab;
use std::collections::BTreeMap;

/// A change is answered after at most this long once the sentinels have it, even when somebody is
/// not known to have the changed metadata: it will come.
const ARRIVAL_MAX_US: u64 = 2_000_000;
/// How often a change of a user is tried again because another client was faster.
const ATTEMPTS_MAX: u32 = 10;

/// Changes under way for one worker. They go on when their clients have left, and others wait behind them.
const UNDER_WAY_MAX: usize = 256;
/// Of those together, unless it is only one. A short ACL DELUSER carries all rules of its users.
const UNDER_WAY_BYTES_MAX: usize = 8 << 20;

/// What is to be changed, all of it or nothing.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Settings(BTreeMap<String, String>),
    Users(Vec<v1::UserChange>),
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Settings(all) => all.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Self::Users(all) => {
                all.iter().map(|it| it.name.len() + it.expected.len() + it.rules.len()).sum()
            }
        }
    }
}

/// Why the sentinels did not make a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// What it was based on has changed meanwhile.
    Stale,
    /// It will never be accepted.
    Refused(String),
    /// No sentinel could be asked, or none answered in time: it may have been made.
    Unavailable,
}

/// Where the answer to a change goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChangePlace {
    Reply(u32),
    /// Into the reply to the client's EXEC.
    Exec,
}

/// The changes under way for a worker's clients, by the `ask` of their [`Action::Propose`].
#[derive(Default)]
pub(crate) struct Proposals {
    slab: Slab<Proposal>,
}

/// A change on its way.
pub(crate) struct Proposal {
    pub(crate) client: ClientIndex,
    generation: u32,
    pub(crate) place: ChangePlace,
    /// The command, to be run again when its change was based on old metadata.
    pub(crate) request: RawRequest,
    attempts: u32,
    /// Of its change.
    bytes: usize,
    /// Answered from this version of the metadata on, or after this time.
    arrived: Option<(u64, u64)>,
    /// The reply in RESP once it is made.
    pub(crate) answer: Vec<u8>,
}

impl Proposal {
    pub(crate) fn may_be_repeated(&self) -> bool {
        self.attempts < ATTEMPTS_MAX
    }
}

impl Proposals {
    /// Proposes a change in the name of a client; its reply will be `answer`. A refusal is written to `out`.
    pub(super) fn propose(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        request: &RawRequest,
        change: Change,
        answer: Vec<u8>,
        out: &mut BytesMut,
    ) {
        let bytes = change.bytes();
        let others: usize = self.slab.iter().map(|(_, proposal)| proposal.bytes).sum();
        let is_too_long = others > 0 && others + bytes > UNDER_WAY_BYTES_MAX;
        if self.slab.len() >= UNDER_WAY_MAX || is_too_long {
            return encode::error(out, "ERR too many changes are under way; try again");
        }
        let Some(client) = base.clients.get_mut(index) else { return };
        let place = match client.change_place.take() {
            Some(place) => place,
            None => ChangePlace::Reply(client.expect_reply()),
        };
        if let ChangePlace::Reply(reply) = place {
            client.stall = Stall::Reply(reply);
        }
        let proposal = Proposal {
            client: index,
            generation: client.generation,
            place,
            request: request.clone(),
            attempts: 1,
            bytes,
            arrived: None,
            answer,
        };
        let ask = self.slab.insert(proposal);
        base.actions.push(Action::Propose { ask, change });
    }

    /// The sentinels have made the change, in this version of the metadata.
    pub(crate) fn note_made(&mut self, base: &Base, ask: usize, version: u64) {
        if let Some(proposal) = self.slab.get_mut(ask) {
            proposal.arrived = Some((version, base.now_us + ARRIVAL_MAX_US));
        }
    }

    /// The changes that hold by now.
    pub(crate) fn due(&self, base: &Base) -> Vec<usize> {
        let own = base.upstream.map().version;
        let version = base.upstream.followed_version().map_or(own, |nodes| own.min(nodes));
        let is_due = |(at, until_us)| version >= at || base.now_us >= until_us;
        let due = self.slab.iter().filter(|(_, it)| it.arrived.is_some_and(is_due));
        due.map(|(ask, _)| ask).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    /// Removes a change, and returns it if its client is still there.
    pub(crate) fn take(&mut self, base: &mut Base, ask: usize) -> Option<Proposal> {
        let proposal = self.slab.try_remove(ask)?;
        base.clients.of_generation(proposal.client, proposal.generation).map(|_| proposal)
    }

    /// The command of `former` has proposed its change again.
    pub(crate) fn note_repeated(&mut self, former: &Proposal) {
        let mut all = self.slab.iter_mut().map(|(_, proposal)| proposal);
        if let Some(proposal) =
            all.find(|it| it.client == former.client && it.place == former.place)
        {
            proposal.attempts = former.attempts + 1;
        }
    }
}
