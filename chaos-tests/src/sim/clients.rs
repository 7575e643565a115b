//! Clients that speak RESP to the proxies, and what they asked and were told.

mod across;
mod snapshots;
mod verdict;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use holdfast_platform::faults;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::Slot;
use holdfast_proxy::core::ClientKey;
use holdfast_sentinel::metadata::shards::even_slots;

use self::across::Across;
use super::links::Seat;
use super::messages::{Channel, Listeners};
use super::plan::Plan;
use super::world::{Event, World};

/// Hash tags: their slots lie in all shards.
pub(crate) const TAGS: u64 = 5;
/// Of keys that are counted up, and never expire.
pub(crate) const COUNTER_PREFIX: &str = "counter:";

/// One command, or a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ask {
    /// Append a token that is never used again; answered with its place.
    Push(Key, u64),
    /// The tokens of a list.
    Range(Key),
    /// Append a token to two lists of one shard in MULTI/EXEC.
    PushBoth([Key; 2], u64),
    Incr(Key),
    Count(Key),
    /// MGET of counters that may be on one shard or on two.
    CountBoth([Key; 2]),
    Set(Key, u64),
    /// MSET of keys that may be on one shard or on two.
    SetBoth([Key; 2], u64),
    Get(Key),
    /// A value that expires after so many milliseconds.
    SetFor(Key, u64, u64),
    /// Take the first token.
    Pop(Key),
    /// The same, waiting for one for a second.
    PopWaiting(Key),
    Add(Key, u64),
    /// Take any member.
    Take(Key),
    Members(Key),
    Publish(Channel, u64),
    Across(Across),
}

/// How often a client sends a stream instead of what it then waits for.
const STREAM_PERCENT: u64 = 2;
/// Requests of a stream; the greatest number of others is 8.
const STREAM_LEN_MIN: usize = 20;
/// Requests that a client sends by and by are at most this far apart, in microseconds.
const APART_US: u64 = 3_000;
/// The same between a write and the reads that are to meet a move of its slot: as long as a slot is frozen.
const MOVE_APART_US: u64 = 40_000;

/// One of so many pushes is a script's, whose reply is long enough to be confirmed by itself.
const SCRIPT_EVERY: u64 = 23;
const PUSH_SCRIPT: &str = "return {redis.call('RPUSH', KEYS[1], ARGV[1]), string.rep('x', 3000)}";
const ABORT_EVERY: u64 = 211;
/// It writes more than a simulated node logs for one script. Nobody may ever see its token.
const ABORTED_SCRIPT: &str = "redis.call('RPUSH', KEYS[1], ARGV[1], string.rep('x', 2^17))";

/// A record with a token from here on ends the processes that execute it: so many digits are only there.
const DEADLY: u64 = 666_666_000_000;
const DEADLY_TEXT: &str = "666666";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    List(u64, u64),
    Counter(u64),
    Register(u64),
    Expiring(u64),
    Queue(u64),
    Bag(u64),
}

impl Key {
    fn name(self) -> String {
        match self {
            Self::List(tag, at) => format!("list:{{t{tag}}}:{at}"),
            Self::Counter(tag) => format!("{COUNTER_PREFIX}{{t{tag}}}"),
            Self::Register(tag) => format!("register:{{t{tag}}}"),
            Self::Expiring(tag) => format!("expiring:{{t{tag}}}"),
            Self::Queue(tag) => format!("queue:{{t{tag}}}"),
            Self::Bag(tag) => format!("bag:{{t{tag}}}"),
        }
    }
}

impl Ask {
    /// The commands, as words.
    fn commands(&self, aborts_scripts: bool) -> Vec<Vec<String>> {
        let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        match self {
            Self::Push(key, token) if aborts_scripts && token % ABORT_EVERY == 0 => {
                vec![words(&["EVAL", ABORTED_SCRIPT, "1", &key.name(), &token.to_string()])]
            }
            Self::Push(key, token) if token % SCRIPT_EVERY == 0 => {
                vec![words(&["EVAL", PUSH_SCRIPT, "1", &key.name(), &token.to_string()])]
            }
            Self::Push(key, token) => vec![words(&["RPUSH", &key.name(), &token.to_string()])],
            Self::Range(key) => vec![words(&["LRANGE", &key.name(), "0", "-1"])],
            Self::PushBoth([one, two], token) => {
                let push = |key: &Key| words(&["RPUSH", &key.name(), &token.to_string()]);
                vec![words(&["MULTI"]), push(one), push(two), words(&["EXEC"])]
            }
            Self::Incr(key) => vec![words(&["INCR", &key.name()])],
            Self::Count(key) | Self::Get(key) => vec![words(&["GET", &key.name()])],
            Self::CountBoth([one, two]) => vec![words(&["MGET", &one.name(), &two.name()])],
            Self::Set(key, value) => vec![words(&["SET", &key.name(), &value.to_string()])],
            Self::SetBoth([one, two], value) => {
                let value = value.to_string();
                vec![words(&["MSET", &one.name(), &value, &two.name(), &value])]
            }
            Self::SetFor(key, value, ms) => {
                let (value, ms) = (value.to_string(), ms.to_string());
                vec![words(&["SET", &key.name(), &value, "PX", &ms])]
            }
            Self::Pop(key) => vec![words(&["LPOP", &key.name()])],
            Self::PopWaiting(key) => vec![words(&["BLPOP", &key.name(), "1"])],
            Self::Add(key, member) => vec![words(&["SADD", &key.name(), &member.to_string()])],
            Self::Take(key) => vec![words(&["SPOP", &key.name()])],
            Self::Members(key) => vec![words(&["SMEMBERS", &key.name()])],
            Self::Across(ask) => ask.commands(),
            Self::Publish(channel, token) => {
                let publish = words(&["PUBLISH", &channel.name(), &token.to_string()]);
                if channel.logged {
                    vec![words(&["MULTI"]), publish, words(&["EXEC"])]
                } else {
                    vec![publish]
                }
            }
        }
    }
}

impl Ask {
    /// Whose shard it is about; `None`: a message, or of several shards.
    fn tag(&self) -> Option<u64> {
        let key = match self {
            Self::Publish(..) | Self::Across(_) => return None,
            Self::PushBoth([key, _], _)
            | Self::Push(key, _)
            | Self::Range(key)
            | Self::Incr(key)
            | Self::Count(key)
            | Self::CountBoth([key, _])
            | Self::Set(key, _)
            | Self::SetBoth([key, _], _)
            | Self::Get(key)
            | Self::SetFor(key, ..)
            | Self::Pop(key)
            | Self::PopWaiting(key)
            | Self::Add(key, _)
            | Self::Take(key)
            | Self::Members(key) => *key,
        };
        Some(match key {
            Key::List(tag, _)
            | Key::Counter(tag)
            | Key::Register(tag)
            | Key::Expiring(tag)
            | Key::Queue(tag)
            | Key::Bag(tag) => tag,
        })
    }
}

/// What a client knows of an operation.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Waiting,
    Done(Value),
    /// The answer says that it was surely not executed.
    Refused,
    /// It may or may not have been executed.
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Op {
    client: usize,
    session: u64,
    ask: Ask,
    invoked: Duration,
    returned: Duration,
    /// Its proxy has answered that the outcome is unknown. What it had sent may still be on its way.
    given_up: bool,
    /// Its answer says no more than that it was executed.
    is_executed: bool,
    /// One of its commands was answered with an error.
    has_error: bool,
    outcome: Outcome,
    /// Answers still to come.
    answers: usize,
}

struct Client {
    rng: Rng,
    /// Of the connection; changes with each.
    session: u64,
    place: Option<(Seat, ClientKey)>,
    pending: VecDeque<usize>,
    /// What follows from the last answer on this connection.
    sequel: Option<Across>,
    input: BytesMut,
    request_arrives: Duration,
    reply_arrives: Duration,
}

/// All clients and their history.
pub(crate) struct Clients {
    clients: Vec<Client>,
    ops: Vec<Op>,
    next_token: u64,
    pub(crate) stop_at: Duration,
    /// At the end client 0 reads everything.
    pub(crate) scanning: bool,
    scan: Vec<usize>,
    pub(crate) listeners: Listeners,
    /// Clients from this number on only listen.
    first_listener: usize,
    /// And from this one to those they only read.
    first_reader: usize,
    /// Some of the others publish.
    publishing: bool,
    /// So many of the next requests are deadly.
    deadly: u64,
    /// `None`: any slot may be on any shard.
    shards: Option<u32>,
    /// Their ids follow this one.
    shard_before: u32,
    /// See [`Plan::across_percent`]; 0 if there is only ever one shard.
    across_percent: u64,
}

/// Broken promises found in a history.
#[derive(Debug, Default)]
pub(crate) struct Violations(pub(crate) Vec<(&'static str, String)>);

impl Violations {
    pub(crate) fn add(&mut self, invariant: &'static str, text: String) {
        self.0.push((invariant, text));
    }
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Self {
        let client = |at| Client {
            rng: Rng::new(plan.seed.wrapping_add(at as u64 * 77) ^ 0xc11e),
            session: 0,
            place: None,
            pending: VecDeque::new(),
            sequel: None,
            input: BytesMut::new(),
            request_arrives: Duration::ZERO,
            reply_arrives: Duration::ZERO,
        };
        Self {
            clients: (0..plan.clients + plan.listeners).map(client).collect(),
            ops: Vec::new(),
            next_token: 1,
            stop_at: Duration::MAX,
            scanning: false,
            scan: Vec::new(),
            listeners: Listeners::default(),
            first_listener: plan.clients,
            first_reader: plan.clients - plan.readers,
            publishing: plan.listeners > 0,
            deadly: 0,
            shards: plan.ambush_percent.is_none().then_some(plan.shards),
            shard_before: plan.shards_before_home(),
            across_percent: if plan.shards > 1 || plan.ambush_percent.is_some() {
                plan.across_percent
            } else {
                0
            },
        }
    }

    pub(crate) fn session(&self, client: usize) -> u64 {
        self.clients[client].session
    }

    /// Where a client is connected, if it is still that connection.
    pub(crate) fn place(&self, client: usize, session: u64) -> Option<(Seat, ClientKey)> {
        let client = &self.clients[client];
        client.place.filter(|_| client.session == session)
    }

    pub(crate) fn connected(&mut self, client: usize, seat: Seat, key: ClientKey) {
        let client = &mut self.clients[client];
        client.place = Some((seat, key));
        client.session += 1;
        client.input.clear();
    }

    /// The connection is gone: nothing more will be known of what is unanswered.
    pub(crate) fn disconnected(&mut self, client: usize, now: Duration) {
        self.listeners.end(client, now);
        let state = &mut self.clients[client];
        (state.place, state.sequel) = (None, None);
        state.session += 1;
        for op in state.pending.drain(..) {
            self.ops[op].outcome = Outcome::Unknown;
            self.ops[op].returned = Duration::MAX;
        }
    }

    pub(crate) fn send_reply(&mut self, client: usize, now: Duration, _bytes: usize) {
        let state = &mut self.clients[client];
        state.reply_arrives = state.reply_arrives.max(now + Duration::from_micros(100));
    }

    pub(crate) fn reply_arrives(&self, client: usize, _now: Duration) -> Duration {
        self.clients[client].reply_arrives
    }

    /// Who still waits for something.
    pub(crate) fn waiting(&self) -> Option<String> {
        let waits = self.clients.iter().position(|client| !client.pending.is_empty());
        if let Some(at) = waits {
            let op = self.clients[at].pending.front().map(|op| &self.ops[*op]);
            return Some(format!("client {at} waits: {op:?}"));
        }
        if let Some(why) = self.listeners.missing(&self.announced()) {
            return Some(why);
        }
        let unread = self.scanning && self.scan.is_empty();
        let failed = self.scan.iter().any(|op| !matches!(self.ops[*op].outcome, Outcome::Done(_)));
        (unread || failed).then(|| "the scan is not done".to_owned())
    }

    /// The messages of the scan, which all subscribers must hear.
    fn announced(&self) -> Vec<(Channel, u64)> {
        let ask = |op: &usize| match self.ops[*op].ask {
            Ask::Publish(channel, token) => Some((channel, token)),
            _ => None,
        };
        self.scan.iter().filter_map(ask).collect()
    }

    pub(crate) fn begin_scan(&mut self) {
        self.scanning = true;
    }

    fn draw(&mut self, client: usize) -> Vec<Ask> {
        let rng = &mut self.clients[client].rng;
        if client >= self.first_reader {
            let counter = Key::Counter(rng.below(TAGS));
            return vec![match self.shards {
                Some(_) => Ask::Count(counter),
                None => Ask::CountBoth([counter, Key::Counter(rng.below(TAGS))]),
            }];
        }
        if self.across_percent > 0 && self.deadly == 0 && rng.chance(self.across_percent) {
            return Across::draw_some(rng, &mut self.next_token)
                .into_iter()
                .map(Ask::Across)
                .collect();
        }
        if self.shards.is_none() && rng.chance(2 * STREAM_PERCENT) {
            // Its slot may move between the write and one of the reads.
            let counter = Key::Counter(rng.below(TAGS));
            return [vec![Ask::Incr(counter)], vec![Ask::Count(counter); STREAM_LEN_MIN]].concat();
        }
        if rng.chance(STREAM_PERCENT) {
            return self.draw_stream(client);
        }
        let mut asks = Vec::new();
        let long = rng.chance(30);
        let count = if long { 2 + rng.below(7) } else { 1 };
        let home = rng.below(TAGS);
        for _ in 0..count {
            let tag = if rng.chance(60) { home } else { rng.below(TAGS) };
            let token = self.next_token;
            self.next_token += 1;
            if self.publishing && rng.chance(40) {
                let channel = Channel { tag, logged: rng.chance(30) };
                asks.push(Ask::Publish(channel, token));
                continue;
            }
            let list = Key::List(tag, rng.below(2));
            if self.deadly > 0 {
                self.deadly -= 1;
                let token = DEADLY + token;
                asks.push(match rng.below(3) {
                    0 => Ask::PushBoth(two_lists(tag, token, self.shards), token),
                    1 => Ask::Add(Key::Bag(tag), token),
                    _ => Ask::Push(list, token),
                });
                continue;
            }
            asks.push(match rng.below(100) {
                0..=24 => Ask::Push(list, token),
                25..=37 => Ask::Range(list),
                38..=44 => Ask::PushBoth(two_lists(tag, token, self.shards), token),
                45..=57 => Ask::Incr(Key::Counter(tag)),
                58..=61 if self.shards.is_none() => {
                    Ask::CountBoth([tag, token % TAGS].map(Key::Counter))
                }
                58..=63 => Ask::Count(Key::Counter(tag)),
                64..=67 if self.shards.is_none() => {
                    Ask::SetBoth([tag, rng.below(TAGS)].map(Key::Register), token)
                }
                64..=70 => Ask::Set(Key::Register(tag), token),
                71..=77 => Ask::Get(Key::Register(tag)),
                78..=80 => Ask::SetFor(Key::Expiring(tag), token, 20 + rng.below(800)),
                81..=82 => Ask::Get(Key::Expiring(tag)),
                83..=88 => Ask::Push(Key::Queue(tag), token),
                89..=91 => Ask::Pop(Key::Queue(tag)),
                92..=93 => Ask::PopWaiting(Key::Queue(tag)),
                94..=97 => Ask::Add(Key::Bag(tag), token),
                _ => Ask::Take(Key::Bag(tag)),
            });
        }
        asks
    }

    /// Writes of one lane, without waiting for answers: whatever refuses some of them for a moment and then takes the
    /// next meets them in the wrong order.
    fn draw_stream(&mut self, client: usize) -> Vec<Ask> {
        let rng = &mut self.clients[client].rng;
        let list = Key::List(rng.below(TAGS), rng.below(2));
        let count = STREAM_LEN_MIN as u64 + rng.below(40);
        let first = self.next_token;
        self.next_token += count;
        (first..self.next_token).map(|token| Ask::Push(list, token)).collect()
    }
}

/// The shard that has the slot of a tag, counted from 1.
fn shard_of_tag(tag: u64, shards: u32) -> u32 {
    let slot = u32::from(Slot::of_key(format!("{{t{tag}}}").as_bytes()).get());
    let owns = |shard: &u32| slot <= even_slots(shard - 1, shards).last;
    (1..=shards).find(owns).expect("each slot has a shard")
}

/// A list of the tag, and one of it or of another tag on the same shard.
fn two_lists(tag: u64, token: u64, shards: Option<u32>) -> [Key; 2] {
    let Some(shards) = shards else { return [Key::List(tag, 0), Key::List(tag, 1)] };
    let shard = shard_of_tag(tag, shards);
    let together: Vec<u64> = (0..TAGS).filter(|tag| shard_of_tag(*tag, shards) == shard).collect();
    [Key::List(tag, 0), Key::List(together[token as usize % together.len()], 1)]
}

/// One message on each channel, if somebody listens.
fn last_messages(clients: &mut Clients) -> Vec<Ask> {
    if !clients.publishing {
        return Vec::new();
    }
    let mut publish = |tag, logged| {
        clients.next_token += 1;
        Ask::Publish(Channel { tag, logged }, clients.next_token)
    };
    (0..TAGS).flat_map(|tag| [publish(tag, false), publish(tag, true)]).collect()
}

fn scan_asks() -> Vec<Ask> {
    (0..TAGS)
        .flat_map(|tag| {
            [
                Ask::Range(Key::List(tag, 0)),
                Ask::Range(Key::List(tag, 1)),
                Ask::Count(Key::Counter(tag)),
                Ask::Get(Key::Register(tag)),
                Ask::Range(Key::Queue(tag)),
                Ask::Members(Key::Bag(tag)),
            ]
        })
        .collect()
}

impl World {
    /// A client will soon send a record that ends whoever applies it.
    pub(crate) fn make_deadly(&mut self, spared: Option<usize>) {
        faults::make_deadly(Some((faults::Death::Panic, DEADLY_TEXT.to_owned())));
        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.spared = spared == Some(at);
            // Who had executed what is then set aside may need another's state.
            machine.may_forget = true;
        }
        self.clients.deadly += 1;
    }

    pub(crate) fn client_wake(&mut self, client: usize, session: u64) {
        if self.clients.session(client) != session {
            return;
        }
        if self.clients.clients[client].place.is_none() {
            if !self.connect_client(client) {
                let delay = Duration::from_millis(30);
                return self.after(delay, Event::ClientWake { client, session });
            }
            let session = self.clients.session(client);
            return self.after(Duration::ZERO, Event::ClientWake { client, session });
        }
        if client >= self.clients.first_listener {
            return self.subscribe(client, session);
        }
        if !self.clients.clients[client].pending.is_empty() {
            return;
        }
        let sequel = self.clients.clients[client].sequel.take();
        let scan = self.clients.scanning && client == 0 && sequel.is_none();
        if scan {
            let done = self.clients.waiting().is_none();
            if done {
                return;
            }
        } else if self.now >= self.clients.stop_at && sequel.is_none() {
            return;
        }
        let asks = if scan {
            let across = Across::scan().into_iter().filter(|_| self.clients.across_percent > 0);
            [scan_asks(), across.map(Ask::Across).collect(), last_messages(&mut self.clients)]
                .concat()
        } else if let Some(sequel) = sequel {
            vec![Ask::Across(sequel)]
        } else {
            self.clients.draw(client)
        };
        // Now and then they leave one by one: what happens meanwhile comes between them.
        let stream = !scan && asks.len() >= STREAM_LEN_MIN;
        let by_and_by = stream || (!scan && self.clients.clients[client].rng.chance(30));
        let meets_move = stream && matches!(asks[..2], [Ask::Incr(_), Ask::Count(_)]);
        let mut apart_us = if meets_move { MOVE_APART_US } else { APART_US };
        let aborts_scripts = self.plan.aborts_scripts() && self.now < self.plan.length;
        let mut parts = vec![BytesMut::new()];
        let mut ops = Vec::new();
        for ask in asks {
            let commands = ask.commands(aborts_scripts);
            if by_and_by {
                parts.push(BytesMut::new());
            }
            let bytes = parts.last_mut().expect("there is always one");
            for words in &commands {
                encode::command(bytes, words.iter().map(|w| w.as_bytes()));
            }
            ops.push(self.clients.ops.len());
            self.clients.ops.push(Op {
                client,
                session,
                ask,
                invoked: self.now,
                returned: Duration::MAX,
                given_up: false,
                is_executed: false,
                has_error: false,
                outcome: Outcome::Waiting,
                answers: commands.len(),
            });
        }
        self.totals.operations += ops.len() as u64;
        if scan {
            self.clients.scan = ops.clone();
        }
        let arrival = self.now + Duration::from_micros(50);
        let state = &mut self.clients.clients[client];
        state.pending.extend(ops);
        let mut at = state.request_arrives.max(arrival);
        let leaves = !scan && state.rng.chance(1);
        for bytes in parts.iter().filter(|bytes| !bytes.is_empty()) {
            self.at(at, Event::Request { client, session, bytes: bytes.to_vec() });
            self.clients.clients[client].request_arrives = at;
            at += Duration::from_micros(self.rng.below(apart_us));
            apart_us = APART_US;
        }
        if leaves {
            let delay = Duration::from_micros(self.rng.below(20_000));
            self.after(delay, Event::ClientGone { client, session });
        }
    }

    pub(crate) fn reply(&mut self, client: usize, session: u64, bytes: &[u8]) {
        if self.clients.session(client) != session {
            return;
        }
        self.mix(bytes.iter().fold(0, |sum, b| sum << 5 ^ sum >> 59 ^ u64::from(*b)));
        self.clients.clients[client].input.extend_from_slice(bytes);
        loop {
            let now = self.now;
            let state = &mut self.clients.clients[client];
            let value = match decode(&mut state.input) {
                Ok(Some(value)) => value,
                Ok(None) => break,
                Err(error) => {
                    return self.oracle.report("replies are RESP", format!("{error:?}"));
                }
            };
            if client >= self.clients.first_listener {
                if let Err(why) = self.clients.listeners.hear(client, now, &value) {
                    let text = format!("subscriber {client} got {value:?}: {why}");
                    return self.oracle.report("subscribers hear what was published", text);
                }
                continue;
            }
            let Some(op) = state.pending.front().copied() else {
                let text = format!("client {client} got {value:?} without having asked");
                return self.oracle.report("one reply per request", text);
            };
            let known = &mut self.clients.ops[op];
            known.answers -= 1;
            known.has_error |= value.is_error();
            if known.answers > 0 {
                // Inside MULTI: the answer of EXEC says what came of it.
                continue;
            }
            state.pending.pop_front();
            let value = match (&known.ask, value.as_array()) {
                (Ask::Push(..), Some([place, _padding])) => place.clone(),
                _ => value,
            };
            if let (Ask::Range(_), Some([.., last])) = (&known.ask, value.as_array())
                && let Some(token) =
                    last.as_bytes().and_then(|it| str::from_utf8(it).ok()?.parse().ok())
            {
                self.oracle.shown(token);
            }
            known.returned = now;
            known.outcome = classify(&value);
            known.given_up = known.outcome == Outcome::Unknown;
            known.is_executed = is_reply_lost(&value);
            if let Ask::Across(ask) = &known.ask {
                state.sequel = ask.sequel((!known.has_error).then_some(&value));
                self.totals.across += u64::from(!known.has_error);
            }
            match &known.outcome {
                Outcome::Done(_) => self.totals.answered += 1,
                _ => self.totals.failed += 1,
            }
            if let Err(why) = fits(&known.ask, &value) {
                let text =
                    format!("client {client}: {:?} was answered {value:?}: {why}", known.ask);
                return self.oracle.report("replies match requests", text);
            }
            if matches!(known.outcome, Outcome::Refused | Outcome::Unknown) {
                let ask = known.ask.clone();
                let text = || format!("client {client}: {ask:?} failed: {value:?}");
                self.note(text);
                // A client may come before the first shard is founded.
                if self.plan.only_moves_slots() && self.oracle.elections > 0 {
                    self.oracle.report("no client notices a move", text());
                }
            }
        }
        let listens = client >= self.clients.first_listener;
        if !listens && self.clients.clients[client].pending.is_empty() {
            let most = self.plan.think.as_micros() as u64;
            let delay = Duration::from_micros(self.clients.clients[client].rng.below(most));
            self.after(delay, Event::ClientWake { client, session });
        }
    }
}

/// How the answer to a record begins that was set aside.
const SET_ASIDE: &[u8] = b"ERR This command was not executed";

fn is_reply_lost(value: &Value) -> bool {
    let Value::Error(text) = value else { return false };
    let text = text.to_ascii_lowercase();
    text.starts_with(b"err the command was executed, but")
        || text.starts_with(b"err the transaction was executed, but")
}

fn is_outage(value: &Value) -> bool {
    let Value::Error(text) = value else { return false };
    let codes = [
        &b"CLUSTERDOWN"[..],
        b"OUTCOMEUNKNOWN",
        b"EXECABORT",
        b"MISCONF",
        b"TRYAGAIN",
        b"OOM Script stopped",
        SET_ASIDE,
    ];
    codes.iter().any(|code| text.starts_with(code))
}

fn classify(value: &Value) -> Outcome {
    match value {
        Value::Error(text) if text.starts_with(b"OUTCOMEUNKNOWN") => Outcome::Unknown,
        lost if is_reply_lost(lost) => Outcome::Unknown,
        // EXECABORT: a command of the transaction was refused when it was queued.
        refused if is_outage(refused) => Outcome::Refused,
        other => Outcome::Done(other.clone()),
    }
}

/// Whether an answer can be one to this request.
fn fits(ask: &Ask, value: &Value) -> Result<(), &'static str> {
    if is_outage(value) || is_reply_lost(value) {
        return Ok(());
    }
    let ok = match ask {
        Ask::Push(..) | Ask::Incr(_) | Ask::Add(..) => {
            matches!(value, Value::Integer(1..))
        }
        Ask::Range(_) | Ask::Members(_) | Ask::CountBoth(_) => matches!(value, Value::Array(_)),
        Ask::Publish(Channel { logged: false, .. }, _) => matches!(value, Value::Integer(0..)),
        Ask::Publish(..) => {
            matches!(value, Value::Array(items) if matches!(items[..], [Value::Integer(0..)]))
        }
        Ask::PushBoth(..) => matches!(value, Value::Array(items)
            if matches!(items[..], [Value::Integer(1..), Value::Integer(1..)])),
        Ask::Count(_) | Ask::Get(_) | Ask::Pop(_) | Ask::Take(_) => {
            matches!(value, Value::Bulk(_) | Value::Null)
        }
        Ask::Set(..) | Ask::SetBoth(..) | Ask::SetFor(..) => value.is_ok(),
        Ask::Across(ask) => ask.fits(value),
        Ask::PopWaiting(_) => matches!(value, Value::Array(_) | Value::NullArray | Value::Null),
    };
    if ok { Ok(()) } else { Err("not such an answer") }
}
