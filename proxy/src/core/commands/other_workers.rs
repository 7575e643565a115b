//! Commands about clients, when the process has several workers: each worker knows its own clients
//! only, so the command is carried out by all of them and the answers become one.

use super::local::is_word;
use super::tracking;
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use crate::core::{Action, ClientKey, Redirected, respond};
use bytes::{Bytes, BytesMut};
use holdfast_proto::resp::reply::{self, Value};
use holdfast_proto::resp::{Args, RawRequest, encode};
use slab::Slab;
use std::collections::VecDeque;

/// Commands under way times clients. Beyond that those that only read are refused: the other workers, which have about as many
/// clients, go through all of them also for one that has left.
const ASKED_CLIENTS_MAX: usize = 256 * 1024;

/// Stands among the answers for a proxy that may live, and has given none in time.
pub(crate) const SILENCE: Bytes = Bytes::new();

/// The commands that wait for other workers, by the `ask` of their [`Action`].
#[derive(Default)]
pub(crate) struct WorkersAsks {
    slab: Slab<WorkersAsk>,
}

/// A command that waits for the other workers.
pub(crate) struct WorkersAsk {
    pub(crate) client: ClientIndex,
    pub(crate) generation: u32,
    /// `None`: it is a part of EXEC.
    pub(crate) reply: Option<u32>,
    resp3: bool,
    pub(crate) how: Merge,
    pub(crate) own: Bytes,
    /// The further orders of its transaction, once its client has left.
    pub(crate) then: VecDeque<Bytes>,
}

/// How the workers' answers become one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merge {
    /// Texts, one after the other.
    Join,
    /// Numbers, added; without a number (CLIENT KILL addr) the best of the answers.
    Sum,
    /// The answers are all alike.
    Own,
    /// Lists, one after the other.
    Concat,
}

impl Merge {
    pub(super) fn only_reads(self) -> bool {
        matches!(self, Self::Join | Self::Concat)
    }
}

/// Whether a command of another worker's client may be left out once nobody waits for its answer.
pub(crate) fn only_reads(raw: &Bytes) -> bool {
    let request = Args::parse(raw).map(|args| RawRequest { raw: raw.clone(), args });
    request.is_ok_and(|request| merge_of(&request).is_some_and(Merge::only_reads))
}

/// Does the command concern the clients of every worker?
fn merge_of(request: &RawRequest) -> Option<Merge> {
    if request.len() < 2 {
        return None;
    }
    let (name, sub) = (request.arg(0), request.arg(1));

    if is_word(name, "config") {
        return is_word(sub, "resetstat").then_some(Merge::Own);
    }
    if is_word(name, "acl") && is_word(sub, "log") {
        let reset = request.len() == 3 && is_word(request.arg(2), "reset");
        return Some(if reset { Merge::Own } else { Merge::Concat });
    }
    if !is_word(name, "client") {
        return None;
    }
    match sub.to_ascii_lowercase().as_slice() {
        b"list" => Some(Merge::Join),
        b"kill" | b"unblock" => Some(Merge::Sum),
        b"pause" | b"unpause" => Some(Merge::Own),
        _ => None,
    }
}

impl WorkersAsks {
    /// The error is the whole answer to a command that is refused.
    pub(super) fn admit(&self, base: &Base, how: Merge) -> Result<(), Bytes> {
        if how.only_reads() && self.slab.len() * base.clients.len() >= ASKED_CLIENTS_MAX {
            return Err(respond::error_bytes(
                "TRYAGAIN Too many commands about all clients are under way",
            ));
        }
        Ok(())
    }

    /// Passes on a command that this worker has answered with `own`. An error is its whole answer.
    pub(super) fn ask_others(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        reply: Option<u32>,
        request: &RawRequest,
        how: Merge,
        own: Bytes,
    ) -> Result<(), Bytes> {
        let is_valid = own.first() != Some(&b'-') || how == Merge::Sum;
        let Some(client) = base.clients.get(index).filter(|_| is_valid) else { return Err(own) };
        let (generation, resp3) = (client.generation, client.resp3);
        let ask =
            WorkersAsk { client: index, generation, reply, resp3, how, own, then: VecDeque::new() };
        let resp3 = ask.resp3 && how == Merge::Concat;
        let ask = self.slab.insert(ask);
        let request = if resp3 { in_resp3(request) } else { request.raw.clone() };
        base.actions.push(Action::AskWorkers { ask, request });
        Ok(())
    }

    /// What is to follow the client's command, if one is under way.
    pub(crate) fn further_orders(&mut self, key: ClientKey) -> Option<&mut VecDeque<Bytes>> {
        let mut asks = self.slab.iter_mut().map(|(_, ask)| ask);
        let ask = asks.find(|ask| (ask.client, ask.generation) == (key.index, key.generation))?;
        Some(&mut ask.then)
    }

    /// Passes on a command of a client that has left; `then` follows it.
    pub(crate) fn ask_for_departed(
        &mut self,
        base: &mut Base,
        key: ClientKey,
        request: Bytes,
        own: Bytes,
        then: VecDeque<Bytes>,
    ) {
        let (ClientKey { index: client, generation }, how) = (key, Merge::Own);
        let ask = WorkersAsk { client, generation, reply: None, resp3: false, how, own, then };
        base.actions.push(Action::AskWorkers { ask: self.slab.insert(ask), request });
    }

    /// Removes a command that the others have answered.
    pub(crate) fn take(&mut self, ask: usize) -> Option<WorkersAsk> {
        self.slab.try_remove(ask)
    }

    /// CLIENT TRACKING that names a client of another worker: asks that worker; the client waits.
    /// `false`: it is another command.
    pub(super) fn asked_for_target(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        request: &RawRequest,
    ) -> bool {
        let Some(target) = tracking::redirect_elsewhere(base, request) else { return false };
        let Some(client) = base.clients.get_mut(index) else { return false };
        let reply = client.expect_reply();
        // What it reads next is tracked.
        client.stall = Stall::Reply(reply);
        let (generation, resp3, source) = (client.generation, client.resp3, client.id);
        let own = request.raw.clone();
        let ask = WorkersAsk {
            client: index,
            generation,
            reply: Some(reply),
            resp3,
            how: Merge::Own,
            own,
            then: Default::default(),
        };
        let ask = self.slab.insert(ask);
        base.actions.push(Action::Redirect(Redirected::Ask { ask, source, target }));
        true
    }
}

/// How the answers become one, if there are other workers and the command concerns them.
pub(super) fn concerns_others(base: &Base, request: &RawRequest) -> Option<Merge> {
    let has_others = base.config.worker_count > 1 || base.topology.proxies.len() > 1;
    has_others.then(|| merge_of(request)).flatten()
}

/// For a list of maps: the other workers do not know the client, so its protocol travels along as
/// one more argument.
fn in_resp3(request: &RawRequest) -> Bytes {
    let mut raw = BytesMut::with_capacity(request.raw.len() + 16);
    let args: Vec<&[u8]> = request.iter().chain([RESP3]).collect();
    encode::command(&mut raw, args.into_iter());
    raw.freeze()
}

/// See [`in_resp3`].
pub(crate) const RESP3: &[u8] = b"RESP3";

/// The one reply that is made of all workers' answers.
pub(crate) fn merged(ask: &WorkersAsk, answers: &[Bytes]) -> Bytes {
    let given = || std::iter::once(&ask.own).chain(answers).filter(|raw| **raw != SILENCE);
    let all = || given().filter_map(|raw| reply::parse(raw).ok());
    let mut out = BytesMut::new();
    match ask.how {
        Merge::Own if answers.contains(&SILENCE) => {
            encode::error(
                &mut out,
                "TRYAGAIN A proxy does not answer; only the others have done it",
            );
        }
        Merge::Own => return ask.own.clone(),
        Merge::Concat => {
            let parts: Vec<&Bytes> = given().collect();
            return super::scatter::merge_join(&parts);
        }
        Merge::Join => {
            let mut text = Vec::new();
            for part in all() {
                text.extend_from_slice(part.as_bytes().unwrap_or_default());
            }
            encode::verbatim(&mut out, b"txt", &text, ask.resp3);
        }
        Merge::Sum => {
            let numbers: Vec<i64> = all()
                .filter_map(|part| if let Value::Integer(n) = part { Some(n) } else { None })
                .collect();
            if numbers.is_empty() {
                return match all().any(|part| part.is_ok()) {
                    true => Bytes::from_static(encode::OK),
                    false => ask.own.clone(),
                };
            }
            encode::integer(&mut out, numbers.iter().sum());
        }
    }
    out.freeze()
}

#[cfg(test)]
impl WorkersAsks {
    pub(crate) fn len(&self) -> usize {
        self.slab.len()
    }
}
