//! Subscribers: clients that only listen, and whether what they hear can be what was published.
//!
//! Redis promises a message at most once, and so does Holdfast: one may be lost while its primary dies or
//! a proxy has no connection to it. But none comes twice, none comes that was refused, a publisher's
//! messages keep their order, and when everything is healed all of them arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::BytesMut;
use holdfast_proto::frame::push::Message;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::Value;

use super::clients::{TAGS, Violations};
use super::links::Seat;
use super::world::{Event, World};

/// Where a message goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Channel {
    pub(crate) tag: u64,
    /// It is published inside MULTI: the log tells of it, not the command.
    pub(crate) logged: bool,
}

impl Channel {
    pub(crate) fn name(self) -> String {
        let kind = if self.logged { "logged" } else { "news" };
        format!("{kind}:{{t{}}}", self.tag)
    }

    fn all() -> impl Iterator<Item = Self> {
        (0..TAGS).flat_map(|tag| [false, true].map(|logged| Self { tag, logged }))
    }
}

/// One message of the history.
pub(crate) struct Published {
    pub(crate) channel: Channel,
    pub(crate) token: u64,
    /// The publisher's client and connection.
    pub(crate) publisher: (usize, u64),
    /// When it was sent, and answered if it was.
    pub(crate) sent: Duration,
    pub(crate) answered: Option<Duration>,
    pub(crate) refused: bool,
}

/// What one connection of a subscriber heard.
#[derive(Default)]
struct Session {
    /// Names whose subscription is confirmed.
    confirmed: usize,
    /// All were.
    since: Option<Duration>,
    until: Option<Duration>,
    heard: Vec<(Channel, u64)>,
}

/// All subscribers, by client.
#[derive(Default)]
pub(crate) struct Listeners {
    sessions: BTreeMap<usize, Vec<Session>>,
    /// Tokens of messages that a primary handed out after their `PUBLISH` was sent again.
    resent: BTreeSet<u64>,
    /// Tokens of transactions that were unanswered when a shard went on after it had lost entries.
    outlived_loss: BTreeSet<u64>,
    /// What transactions publish is in order for each shard, not across a move (docs/scaling.md).
    slots_move: bool,
}

/// A message that is answered this long before a connection ends, or after it is subscribed, ought to be
/// heard there: far more than any latency.
const SLACK: Duration = Duration::from_millis(500);

impl Listeners {
    fn begin(&mut self, client: usize) {
        self.sessions.entry(client).or_default().push(Session::default());
    }

    pub(crate) fn end(&mut self, client: usize, now: Duration) {
        if let Some(session) = self.sessions.get_mut(&client).and_then(|all| all.last_mut()) {
            session.until.get_or_insert(now);
        }
    }

    /// A node sends this message to a proxy.
    pub(crate) fn note_handed_out(&mut self, encoded: &[u8]) {
        let resent = Message::decode(encoded).ok().filter(|message| message.resent);
        self.resent.extend(resent.and_then(|message| token_of(message.payload)));
    }

    /// The transaction that publishes `token` may be executed before a loss of entries and again after it.
    pub(crate) fn note_outlived_loss(&mut self, token: u64) {
        self.outlived_loss.insert(token);
        self.resent.insert(token);
    }

    /// Takes what a subscriber got; the text of what is wrong with it.
    pub(crate) fn hear(
        &mut self,
        client: usize,
        now: Duration,
        value: &Value,
    ) -> Result<(), String> {
        let session = self.sessions.get_mut(&client).and_then(|all| all.last_mut());
        let session = session.ok_or("nothing was subscribed to")?;
        let parts = value.as_array().unwrap_or_default();
        let [kind, name, content] = parts else { return Err("not three parts".to_owned()) };
        if kind.as_bytes() == Some(b"subscribe") {
            session.confirmed += 1;
            if session.confirmed == Channel::all().count() {
                session.since = Some(now);
            }
            return Ok(());
        }
        let channel = Channel::all().find(|c| name.as_bytes() == Some(c.name().as_bytes()));
        let token = content.as_bytes().and_then(token_of);
        let (Some(channel), Some(token)) = (channel, token) else {
            return Err("not a message that was published".to_owned());
        };
        session.heard.push((channel, token));
        Ok(())
    }

    /// Why the last ones of `expected` are not all heard; `None` if they are.
    pub(crate) fn missing(&self, expected: &[(Channel, u64)]) -> Option<String> {
        self.sessions.iter().find_map(|(client, sessions)| {
            let session = sessions.last()?;
            if session.since.is_none() {
                return Some(format!("subscriber {client} is not subscribed"));
            }
            let lost = expected.iter().find(|message| !session.heard.contains(message))?;
            Some(format!("subscriber {client} has not heard {lost:?}"))
        })
    }

    /// Checks everything that was heard; returns how many messages ought to have been heard, and how
    /// many of these were lost.
    pub(crate) fn verify(&self, published: &[Published], found: &mut Violations) -> (u64, u64) {
        let by_token: BTreeMap<u64, (usize, &Published)> = published
            .iter()
            .enumerate()
            .map(|(at, message)| (message.token, (at, message)))
            .collect();
        let (mut due, mut lost) = (0, 0);
        for (client, session) in
            self.sessions.iter().flat_map(|(client, all)| all.iter().map(move |s| (client, s)))
        {
            let (mut seen, mut again) = (BTreeSet::new(), BTreeSet::new());
            let mut last: BTreeMap<(Channel, (usize, u64)), usize> = BTreeMap::new();
            for &(channel, token) in &session.heard {
                let known = by_token.get(&token).filter(|(_, message)| message.channel == channel);
                let Some(&(at, message)) = known else {
                    let text = format!("{token} on {channel:?} was not published");
                    found.add("subscribers hear what was published", text);
                    continue;
                };
                if !seen.insert(token) {
                    if self.outlived_loss.contains(&token) && again.insert(token) {
                        continue;
                    }
                    let text = format!("subscriber {client} heard {token} on {channel:?} twice");
                    found.add("messages come once", text);
                }
                if message.refused {
                    let text = format!("{token} on {channel:?} was refused and is heard");
                    found.add("refused means not executed", text);
                }
                let before = last.insert((channel, message.publisher), at);
                if before.is_some_and(|before| before > at) && self.has_order(channel) {
                    let text = format!("subscriber {client}: {token} on {channel:?} comes late");
                    found.add("a publisher's messages keep their order", text);
                }
            }
            let Some(since) = session.since else { continue };
            let until = session.until.unwrap_or(Duration::MAX);
            let ought = |message: &&Published| {
                message.sent > since + SLACK
                    && message.answered.is_some_and(|at| at + SLACK < until)
            };
            for message in published.iter().filter(ought) {
                due += 1;
                lost += u64::from(!seen.contains(&message.token));
            }
        }
        self.check_one_order(found);
        (due, lost)
    }

    fn has_order(&self, channel: Channel) -> bool {
        !(channel.logged && self.slots_move)
    }

    /// What two subscribers both heard on a channel, they heard in the same order. A message that was sent again has
    /// two places: whoever missed it at the first hears it at the second.
    fn check_one_order(&self, found: &mut Violations) {
        let sessions: Vec<&Session> = self.sessions.values().flatten().collect();
        for (at, session) in sessions.iter().enumerate() {
            let places: BTreeMap<_, _> = session
                .heard
                .iter()
                .enumerate()
                .map(|(place, message)| (*message, place))
                .collect();
            for other in &sessions[..at] {
                let mut last: BTreeMap<Channel, usize> = BTreeMap::new();
                for message in other.heard.iter().filter(|(_, token)| !self.resent.contains(token))
                {
                    let Some(&place) = places.get(message) else { continue };
                    if last.insert(message.0, place).is_some_and(|before| before > place)
                        && self.has_order(message.0)
                    {
                        let text = format!("two subscribers heard {message:?} in different orders");
                        found.add("a channel has one order", text);
                    }
                }
            }
        }
    }
}

fn token_of(payload: &[u8]) -> Option<u64> {
    std::str::from_utf8(payload).ok()?.parse().ok()
}

impl World {
    /// A subscriber is connected: it subscribes, once per connection.
    pub(crate) fn subscribe(&mut self, client: usize, session: u64) {
        self.clients.listeners.slots_move = self.plan.ambush_percent.is_some();
        self.clients.listeners.begin(client);
        let mut bytes = BytesMut::new();
        let names: Vec<String> = Channel::all().map(Channel::name).collect();
        let words = std::iter::once("SUBSCRIBE").chain(names.iter().map(String::as_str));
        let words: Vec<&str> = words.collect();
        encode::command(&mut bytes, words.iter().map(|word| word.as_bytes()));
        let event = Event::Request { client, session, bytes: bytes.to_vec() };
        self.after(Duration::from_micros(50), event);
    }

    /// Proxies that lack a connection to a node: they would miss messages.
    pub(crate) fn unconnected(&self) -> Option<String> {
        let connected = |seat: &Seat| {
            let up = |node: usize| self.conns.values().any(|conn| conn.connects(*seat, node));
            (0..self.machines.len()).all(up)
        };
        let workers = |proxy| (0..self.plan.workers).map(move |worker| Seat { proxy, worker });
        let lacks = (0..self.proxies.len()).flat_map(workers).find(|seat| !connected(seat))?;
        Some(format!("{lacks} lacks a link"))
    }
}
