//! Commands that take from the first of several keys that has something, or that block, with keys on several shards.
//!
//! A pop *probes* which key is first, and is *tried* as a transaction at that key's shard, which locks the empty keys before
//! it. So no list travels. If there is nothing, it *peeks* at each key: that waits in the key's queue like any command, but
//! takes nothing. A read of streams is sent to each stream, and ends with the first that has entries.

use crate::core::base::Base;
use crate::core::commands::Resolved;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Asker, Draft, Handle, Kind, Owner, READ_COMMAND, WRITE_COMMAND};
use crate::core::{respond, stats};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command;
use holdfast_proto::frame::{UnblockReason, flags};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::transaction::PEEK;
use std::collections::BTreeMap;
use std::ops::Range;

/// A client has one at most.
#[derive(Default)]
pub(crate) struct Waits {
    all: BTreeMap<ClientIndex, Wait>,
    rounds: u32,
}

/// A pop that is to be tried as a transaction. [`Waits::pop_answered`] takes its reply.
pub(super) struct Pop {
    pub(super) asker: Asker,
    pub(super) command: Bytes,
    pub(super) home: Option<ShardIndex>,
}

pub(super) struct Wait {
    asker: Asker,
    resolved: Resolved,
    request: RawRequest,
    shape: Shape,
    db: u16,
    flags: u8,
    begun_us: u64,
    phase: Phase,
    /// Tells the answers to the present requests from late ones.
    round: u32,
    /// By key.
    requests: Vec<Handle>,
    answers: Vec<Option<Bytes>>,
}

/// Where a command has what among its arguments.
struct Shape {
    /// Those that it waits for.
    keys: Range<usize>,
    /// Where their number stands.
    count: Option<usize>,
    /// `None`: it does not block, or reads streams.
    timeout: Option<usize>,
    /// What [`PEEK`] wraps; `None` for streams.
    peek: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// `is_first`: no shard has seen the command yet, and said what is wrong with it.
    Probing {
        is_first: bool,
    },
    Trying {
        has_all_keys: bool,
    },
    Peeking,
    Reading,
}

impl Shape {
    fn of(spec: &command::CommandSpec, args: &[&[u8]]) -> Option<Self> {
        let positions = command::keys(spec, args).ok()?;
        let keys = positions.first()?.index as usize..positions.last()?.index as usize + 1;
        let (keys, count, timeout) = match spec.name {
            "blpop" | "brpop" | "bzpopmin" | "bzpopmax" => (keys, None, Some(args.len() - 1)),
            "blmove" | "brpoplpush" => (1..2, None, Some(args.len() - 1)),
            "blmpop" | "bzmpop" => (keys, Some(2), Some(1)),
            "lmpop" | "zmpop" => (keys, Some(1), None),
            "xread" | "xreadgroup"
                if args.len() == keys.end + keys.len()
                    && (spec.is_logged() || command::may_wait(spec, args.iter().copied())) =>
            {
                return Some(Self { keys, count: None, timeout: None, peek: None });
            }
            _ => return None,
        };
        let peek = if spec.group == command::Group::List { "BLPOP" } else { "BZPOPMIN" };
        Some(Self { keys, count, timeout, peek: Some(peek) })
    }
}

impl Wait {
    /// The command without the keys behind its first `count`.
    fn with_keys(&self, count: usize) -> Bytes {
        let (Shape { keys, count: at, .. }, number) = (&self.shape, count.to_string());
        let kept = (0..keys.start + count).chain(keys.end..self.request.len());
        let word =
            |it: usize| if Some(it) == *at { number.as_bytes() } else { self.request.arg(it) };
        encoded(&kept.map(word).collect::<Vec<_>>())
    }

    /// `Some(0)`: for ever. `None`: its time is over, or only a shard would understand it.
    fn left_us(&self, now_us: u64) -> Option<u64> {
        let text = std::str::from_utf8(self.request.arg(self.shape.timeout?)).ok()?;
        let all_us = (text.parse::<f64>().ok()? * 1e6).ceil() as u64;
        let left_us = all_us.saturating_sub(now_us - self.begun_us);
        (all_us == 0 || left_us > 0).then_some(left_us)
    }

    fn null(&self) -> Bytes {
        let mut reply = BytesMut::new();
        encode::null_array(&mut reply, self.flags & flags::RESP3 != 0);
        reply.freeze()
    }

    /// An array or map of all streams that have entries. Those that a group has delivered go before another
    /// stream's error.
    fn entries(&self) -> Bytes {
        let answers = || self.answers.iter().flatten();
        let is_found = |it: &&Bytes| it.starts_with(b"*1\r\n") || it.starts_with(b"%1\r\n");
        let error = answers().find(|it| it.starts_with(b"-"));
        let Some(first) =
            answers().find(is_found).filter(|_| error.is_none() || self.resolved.spec.is_write())
        else {
            return error.cloned().unwrap_or_else(|| self.null());
        };
        let mut reply =
            format!("{}{}\r\n", char::from(first[0]), answers().filter(is_found).count())
                .into_bytes();
        answers().filter(is_found).for_each(|answer| reply.extend_from_slice(&answer[4..]));
        reply.into()
    }
}

fn encoded(words: &[&[u8]]) -> Bytes {
    let mut out = BytesMut::new();
    encode::command(&mut out, words.iter().copied());
    out.freeze()
}

fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

impl Waits {
    /// False: it is no such command.
    pub(super) fn begin_wait(
        &mut self,
        base: &mut Base,
        asker: Asker,
        resolved: Resolved,
        request: &RawRequest,
    ) -> bool {
        let shape = Shape::of(resolved.spec, &request.iter().collect::<Vec<_>>());
        let Some((shape, client)) = shape.zip(base.clients.get(asker.client)) else { return false };
        let phase =
            if shape.peek.is_some() { Phase::Probing { is_first: true } } else { Phase::Reading };
        let wait = Wait {
            asker,
            resolved,
            // It may wait for hours: the buffer that it came in with others must not.
            request: RawRequest {
                raw: Bytes::copy_from_slice(&request.raw),
                args: request.args.clone(),
            },
            shape,
            db: client.db,
            flags: client.frame_flags(base.settings.compatibility),
            begun_us: base.now_us,
            phase,
            round: 0,
            requests: Vec::new(),
            answers: Vec::new(),
        };
        self.ask_each_key(base, wait, phase);
        true
    }

    /// Begins a phase with one request for each key.
    fn ask_each_key(&mut self, base: &mut Base, mut wait: Wait, phase: Phase) {
        let seconds = match wait.left_us(base.now_us) {
            None if phase == Phase::Peeking => return end_wait(base, &wait, &wait.null()),
            left_us => (left_us.unwrap_or(0) as f64 / 1e6).to_string(),
        };
        self.rounds = self.rounds.wrapping_add(1);
        (wait.phase, wait.round, wait.requests) = (phase, self.rounds, Vec::new());
        let Wait { asker, round, db, flags, .. } = wait;
        let keys = wait.shape.keys.clone();
        for at in keys.clone() {
            let key = wait.request.arg(at);
            let (kind, body): (Kind, _) = match (phase, wait.shape.peek) {
                (Phase::Peeking, Some(pop)) => {
                    (WRITE_COMMAND, encoded(&[PEEK, pop.as_bytes(), key, seconds.as_bytes()]))
                }
                (_, Some(_)) => (READ_COMMAND, encoded(&[b"EXISTS", key])),
                (_, None) => {
                    let words = wait.request.iter().take(keys.start);
                    let id = wait.request.arg(at + keys.len());
                    (WRITE_COMMAND, encoded(&words.chain([key, id]).collect::<Vec<_>>()))
                }
            };
            let slot = base.settings.colocation_rules.slot_of(db, key);
            let Some(shard) = base.upstream.map().shard_of(slot) else {
                return end_wait(base, &wait, &respond::error_bytes(respond::SLOT_NOT_SERVED));
            };
            let depends_on =
                base.clients.get(asker.client).map_or(Handle::NOWHERE, |it| it.last_write(shard));
            let owner = Owner::Wait { round, part: (at - keys.start) as u32, asker };
            let command = stats::NO_COMMAND;
            let draft = Draft { owner, kind, flags, db, slot, shard, depends_on, command, body };
            wait.requests.push(base.upstream.submit(draft));
        }
        wait.answers = vec![None; keys.len()];
        let may_block = phase == Phase::Peeking || phase == Phase::Reading;
        if let Some(client) = base.clients.get_mut(asker.client) {
            // Whatever ends the wait of one ends that of all.
            client.blocked = wait.requests.first().copied().filter(|_| may_block);
        }
        self.all.insert(asker.client, wait);
    }

    /// The request for one key is answered.
    pub(super) fn key_answered(
        &mut self,
        base: &mut Base,
        client: ClientIndex,
        round: u32,
        part: usize,
        payload: &[u8],
    ) -> Option<Pop> {
        let wait = self.all.get_mut(&client).filter(|wait| wait.round == round)?;
        let is_first = wait.answers.iter().all(Option::is_none);
        wait.answers[part] = Some(Bytes::copy_from_slice(payload));
        if wait.phase == Phase::Reading && is_first {
            for request in &wait.requests {
                base.upstream.unblock_now_or_when_blocked(*request, UnblockReason::Released);
            }
        }
        let is_over = wait.phase == Phase::Peeking || wait.answers.iter().all(Option::is_some);
        let mut wait = is_over.then(|| self.all.remove(&client))??;
        let error = wait.answers.iter().flatten().find(|it| it.starts_with(b"-")).cloned();
        match (wait.phase, error) {
            // A rule has taken a stream elsewhere.
            (Phase::Reading, Some(error))
                if wait
                    .answers
                    .iter()
                    .flatten()
                    .all(|it| is_null(it) || respond::is_outdated(it))
                    && respond::is_outdated(&error) =>
            {
                self.ask_each_key(base, wait, Phase::Reading);
            }
            (Phase::Reading, _) => end_wait(base, &wait, &wait.entries()),
            (_, Some(error)) if error.starts_with(b"-OUTCOMEUNKNOWN") => {
                end_wait(base, &wait, &respond::error_bytes(respond::SHARD_DOWN));
            }
            (_, Some(error)) if !respond::is_outdated(&error) && !respond::is_lost(&error) => {
                end_wait(base, &wait, &error);
            }
            (Phase::Probing { is_first }, None) => return self.try_pop(base, wait, is_first),
            _ if is_null(payload) => end_wait(base, &wait, payload),
            (phase, _) => {
                drop_requests(base, &wait);
                wait.requests.clear();
                let is_first = phase == Phase::Probing { is_first: true };
                self.ask_each_key(base, wait, Phase::Probing { is_first });
            }
        }
        None
    }

    /// After the probe.
    fn try_pop(&mut self, base: &mut Base, mut wait: Wait, is_first: bool) -> Option<Pop> {
        let all = wait.shape.keys.len();
        let count = match wait.answers.iter().position(|it| it.as_deref() == Some(b":1\r\n")) {
            Some(found) => found + 1,
            None if wait.shape.timeout.is_none() => all,
            None if is_first => 1,
            None => {
                self.ask_each_key(base, wait, Phase::Peeking);
                return None;
            }
        };
        let (asker, args) = (wait.asker, wait.request.iter().collect::<Vec<_>>());
        // Its user may have lost the right while it waited.
        let user = base.clients.get(asker.client).map(|client| &client.account.user);
        if user.is_none_or(|it| it.check_paying(wait.resolved.spec, &args, &mut |_| true).is_err())
        {
            end_wait(base, &wait, &wait.null());
            return None;
        }
        let slot = base
            .settings
            .colocation_rules
            .slot_of(wait.db, args[wait.shape.keys.start + count - 1]);
        let command = wait.with_keys(count);
        wait.phase = Phase::Trying { has_all_keys: count == all };
        self.all.insert(asker.client, wait);
        Some(Pop { asker, command, home: base.upstream.map().shard_of(slot) })
    }

    /// The transaction of [`Self::try_pop`] has ended.
    pub(super) fn pop_answered(&mut self, base: &mut Base, asker: Asker, reply: &[u8]) {
        let mut own = self.all.extract_if(asker.client..=asker.client, |_, it| it.asker == asker);
        let Some((_, wait)) = own.next() else { return };
        drop(own);
        match (is_null(reply), wait.shape.timeout, wait.phase) {
            (false, ..) | (_, None, Phase::Trying { has_all_keys: true }) => {
                end_wait(base, &wait, reply)
            }
            (_, None, _) => self.ask_each_key(base, wait, Phase::Probing { is_first: false }),
            (_, Some(_), _) => self.ask_each_key(base, wait, Phase::Peeking),
        }
    }

    /// The client of a blocking command has left: nothing may be taken for it from now on.
    pub(crate) fn abandon_blocked(
        &mut self,
        base: &mut Base,
        client: ClientIndex,
        request: Option<Handle>,
    ) {
        match self.all.remove(&client) {
            Some(wait) => drop_requests(base, &wait),
            None => request.into_iter().for_each(|it| base.upstream.abandon_blocked(it)),
        }
    }
}

fn end_wait(base: &mut Base, wait: &Wait, reply: &[u8]) {
    drop_requests(base, wait);
    base.stats.count_answer(wait.resolved.index, base.now_us - wait.begun_us, reply);
    if base.clients.is_connected(wait.asker) {
        base.clients.answer(wait.asker.client, wait.asker.reply, reply);
    }
}

fn drop_requests(base: &mut Base, wait: &Wait) {
    if matches!(wait.phase, Phase::Peeking | Phase::Reading) {
        wait.requests.iter().for_each(|request| base.upstream.abandon_blocked(*request));
    }
}
