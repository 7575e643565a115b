//! Changes of the cluster's metadata that a client asked for (CONFIG SET, ACL SETUSER …).
//!
//! The shell brings them to the sentinels and then waits for the other workers of all proxies. The
//! client is answered when this worker and all nodes have the changed metadata, too: what it changed
//! holds from then on, whoever is asked. Until then none of its later commands runs.

use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use crate::core::{Action, Now, WorkerCore};
use bytes::BytesMut;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::v1;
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

/// The error of a change that no sentinel has answered.
const UNAVAILABLE: &str = "ERR the sentinels do not answer; the change may or may not be made";

/// Where the answer to a change goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChangePlace {
    Reply(u32),
    /// Into the reply to the client's EXEC.
    Exec,
}

/// A change on its way.
pub(crate) struct Proposal {
    client: ClientIndex,
    generation: u32,
    place: ChangePlace,
    /// The command, to be run again when its change was based on old metadata.
    request: RawRequest,
    attempts: u32,
    /// Of its change.
    bytes: usize,
    /// Answered from this version of the metadata on, or after this time.
    arrived: Option<(u64, u64)>,
    /// The reply in RESP once it is made.
    answer: Vec<u8>,
}

impl WorkerCore {
    fn answer_change(&mut self, index: ClientIndex, place: ChangePlace, answer: &[u8]) {
        match place {
            ChangePlace::Reply(reply) => self.clients.answer(index, reply, answer),
            ChangePlace::Exec => self.exec_goes_on(index, answer),
        }
    }

    /// Proposes a change in the name of a client; its reply will be `answer`. A refusal is written to `out`.
    pub(crate) fn propose(
        &mut self,
        index: ClientIndex,
        request: &RawRequest,
        change: Change,
        answer: Vec<u8>,
        out: &mut BytesMut,
    ) {
        let bytes = change.bytes();
        let others: usize = self.proposals.iter().map(|(_, proposal)| proposal.bytes).sum();
        let is_too_long = others > 0 && others + bytes > UNDER_WAY_BYTES_MAX;
        if self.proposals.len() >= UNDER_WAY_MAX || is_too_long {
            return encode::error(out, "ERR too many changes are under way; try again");
        }
        let Some(client) = self.clients.get_mut(index) else { return };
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
        let ask = self.proposals.insert(proposal);
        self.actions.push(Action::Propose { ask, change });
    }

    /// The sentinels' answer to [`Action::Propose`]: a version of the metadata that has the change.
    pub fn proposed(&mut self, ask: usize, result: Result<u64, ChangeError>, now: Now) {
        self.set_now(now);
        match result {
            Ok(version) => {
                if let Some(proposal) = self.proposals.get_mut(ask) {
                    proposal.arrived = Some((version, self.now_us + ARRIVAL_MAX_US));
                }
                self.finish_proposals();
            }
            Err(ChangeError::Stale) => self.propose_again(ask),
            Err(ChangeError::Refused(text)) => self.end_proposal(ask, &format!("ERR {text}")),
            Err(ChangeError::Unavailable) => self.end_proposal(ask, UNAVAILABLE),
        }
        self.settle();
    }

    /// Answers the changes that hold by now.
    pub(crate) fn finish_proposals(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        let own = self.upstream.map().version;
        let version = self.upstream.followed_version().map_or(own, |nodes| own.min(nodes));
        let now_us = self.now_us;
        let done: Vec<usize> = self
            .proposals
            .iter()
            .filter(|(_, p)| p.arrived.is_some_and(|(at, until)| version >= at || now_us >= until))
            .map(|(ask, _)| ask)
            .collect();
        for ask in done {
            let proposal = self.proposals.remove(ask);
            if self.clients.of_generation(proposal.client, proposal.generation).is_some() {
                self.answer_change(proposal.client, proposal.place, &proposal.answer);
            }
        }
    }

    fn end_proposal(&mut self, ask: usize, error: &str) {
        let Some(proposal) = self.proposals.try_remove(ask) else { return };
        if self.clients.of_generation(proposal.client, proposal.generation).is_some() {
            let mut out = BytesMut::new();
            encode::error(&mut out, error);
            self.answer_change(proposal.client, proposal.place, &out);
        }
    }

    /// Runs the command again on the newest metadata.
    fn propose_again(&mut self, ask: usize) {
        let Some(proposal) = self.proposals.get(ask) else { return };
        if proposal.attempts >= ATTEMPTS_MAX {
            return self.end_proposal(ask, "ERR the users are being changed by others, try again");
        }
        let Proposal { client: index, generation, place, request, attempts, .. } =
            self.proposals.remove(ask);
        let Some(client) = self.clients.of_generation(index, generation) else { return };
        client.change_place = Some(place);
        let before = self.actions.len();
        let mut out = BytesMut::new();
        if let Some(run) = super::local::run_of(request.arg(0)) {
            run(self, index, &request, &mut out);
        }
        if self.actions.len() > before {
            if let Some((_, proposal)) =
                self.proposals.iter_mut().find(|(_, p)| p.client == index && p.place == place)
            {
                proposal.attempts = attempts + 1;
            }
            return;
        }
        if let Some(client) = self.clients.get_mut(index) {
            client.change_place = None;
        }
        self.answer_change(index, place, &out);
    }
}
