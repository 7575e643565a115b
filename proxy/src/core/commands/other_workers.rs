//! Commands about clients, when the process has several workers: each worker knows its own clients
//! only, so the command is carried out by all of them and the answers become one.

use super::local::{LocalCommand, is_word};
use crate::core::index::ClientIndex;
use crate::core::{Action, ClientKey, Now, Stats, WorkerCore, respond};
use bytes::{Bytes, BytesMut};

use holdfast_proto::resp::reply::{self, Value};
use holdfast_proto::resp::{Args, RawRequest, encode};
use std::collections::VecDeque;

/// Commands under way times clients. Beyond that those that only read are refused: the other workers, which have about as many
/// clients, go through all of them also for one that has left.
const ASKED_CLIENTS_MAX: usize = 256 * 1024;

/// Stands among the answers for a proxy that may live, and has given none in time.
pub(crate) const SILENCE: Bytes = Bytes::new();

/// A command that waits for the other workers.
pub(crate) struct WorkersAsk {
    pub(super) client: ClientIndex,
    pub(super) generation: u32,
    /// `None`: it is a part of EXEC.
    pub(super) reply: Option<u32>,
    pub(super) resp3: bool,
    pub(super) how: Merge,
    pub(super) own: Bytes,
    /// The further orders of its transaction, once its client has left.
    pub(super) then: VecDeque<Bytes>,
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

impl WorkerCore {
    /// How the answers become one, if there are other workers and the command concerns them.
    pub(super) fn concerns_others(&self, request: &RawRequest) -> Option<Merge> {
        let has_others = self.config.worker_count > 1 || self.topology.proxies.len() > 1;
        has_others.then(|| merge_of(request)).flatten()
    }

    /// Runs the command here and asks the other workers. An error is its whole answer.
    pub(super) fn ask_workers(
        &mut self,
        index: ClientIndex,
        reply: Option<u32>,
        request: &RawRequest,
        run: LocalCommand,
        how: Merge,
    ) -> Result<(), Bytes> {
        if how.only_reads() && self.workers_asks.len() * self.clients.len() >= ASKED_CLIENTS_MAX {
            return Err(respond::error_bytes(
                "TRYAGAIN Too many commands about all clients are under way",
            ));
        }
        let mut own = BytesMut::new();
        run(self, index, request, &mut own);
        let own = own.freeze();
        let is_valid = own.first() != Some(&b'-') || how == Merge::Sum;
        let Some(client) = self.clients.get(index).filter(|_| is_valid) else { return Err(own) };
        let (generation, resp3) = (client.generation, client.resp3);
        let ask =
            WorkersAsk { client: index, generation, reply, resp3, how, own, then: VecDeque::new() };
        let resp3 = ask.resp3 && how == Merge::Concat;
        let ask = self.workers_asks.insert(ask);
        let request = if resp3 { in_resp3(request) } else { request.raw.clone() };
        self.actions.push(Action::AskWorkers { ask, request });
        Ok(())
    }

    /// Another worker's client sent a command that [`Action::AskWorkers`] passed on.
    pub fn answer_worker(&mut self, raw: &Bytes, now: Now) -> Bytes {
        self.set_now(now);
        let reply = self.run_for_nobody(raw);
        self.settle();
        reply
    }

    /// Has all workers carry out these orders of a client that has left, behind the one that is under way.
    pub(super) fn order_for_departed(&mut self, key: ClientKey, mut then: VecDeque<Bytes>) {
        let ClientKey { index: client, generation } = key;
        let mut asks = self.workers_asks.iter_mut().map(|(_, ask)| ask);
        if let Some(ask) = asks.find(|ask| (ask.client, ask.generation) == (client, generation)) {
            ask.then = then;
        } else if let Some(request) = then.pop_front() {
            let (how, own) = (Merge::Own, self.run_for_nobody(&request));
            let ask = WorkersAsk { client, generation, reply: None, resp3: false, how, own, then };
            self.actions.push(Action::AskWorkers { ask: self.workers_asks.insert(ask), request });
        }
    }

    fn run_for_nobody(&mut self, raw: &Bytes) -> Bytes {
        let mut reply = BytesMut::new();
        if let Ok(args) = Args::parse(raw) {
            let request = RawRequest { raw: raw.clone(), args };
            if let Some(run) = super::local::run_of(request.arg(0)) {
                run(self, ClientIndex::NOBODY, &request, &mut reply);
                self.local_work = 0;
            }
        }
        reply.freeze()
    }

    /// The answers of the other workers.
    pub fn workers_answered(&mut self, ask: usize, answers: &[Bytes], now: Now) {
        self.set_now(now);
        let Some(ask) = self.workers_asks.try_remove(ask) else { return };
        if self.clients.of_generation(ask.client, ask.generation).is_some() {
            let reply = merged(&ask, answers);
            match ask.reply {
                None => self.exec_goes_on(ask.client, &reply),
                // CLIENT PAUSE: the nodes know it, too.
                Some(number) if ask.how == Merge::Own => {
                    self.answer_when_registered(ask.client, number, BytesMut::from(&reply[..]))
                }
                Some(number) => self.clients.answer(ask.client, number, &reply),
            }
        } else if !ask.then.is_empty() {
            self.order_for_departed(
                ClientKey { index: ask.client, generation: ask.generation },
                ask.then,
            );
        }
        self.settle();
    }

    /// What the other workers counted, for INFO.
    pub fn set_others_stats(&mut self, stats: Stats) {
        self.others_stats = stats;
    }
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

fn merged(ask: &WorkersAsk, answers: &[Bytes]) -> Bytes {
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
