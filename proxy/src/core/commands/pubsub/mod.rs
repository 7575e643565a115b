//! Subscriptions of this worker's clients, and messages on their way to and from them.
//!
//! The worker registers on each link, whatever shards the node leads, which names its clients are
//! subscribed to and how many clients each has; so a failover changes nothing here, and a link that
//! connects again is told everything again. A client gets its reply when every node with a link has
//! taken note. What a node counts it for before that is delivered right behind the reply; and what it
//! gives up is delivered until the reply. So whoever is counted by PUBLISH gets the message.
//!
//! PUBLISH goes to the primary of the channel's slot as a read with an effect: it may be sent again
//! after a failover, and the receiving workers drop what they have had ([`seen`]).

pub(crate) mod room;
mod seen;

use super::Resolved;
use crate::core::base::Base;
use crate::core::clients::{Client, Place, Stall};
use crate::core::index::{ClientIndex, LinkIndex, ShardIndex};
use crate::core::respond;
use crate::core::upstream::{Asker, Handle, Kind, Upstream};
use bytes::{Bytes, BytesMut};
use holdfast_proto::acl::User;
use holdfast_proto::frame::push::{Message, Registration, Source, Topic};
use holdfast_proto::frame::{ReadOp, Request as Frame};
use holdfast_proto::glob::Allowance;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use room::{NO_ROOM, Registered, Room};
use seen::Seen;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A subscription is confirmed to its client after this long without progress, even if a node has not
/// taken note of it: one that cannot answer for a second is not going to publish either.
const CONFIRM_AFTER_US: u64 = 1_000_000;
/// Registrations are sent in frames of about this size.
const REGISTER_BYTES: usize = 256 * 1024;

/// Whether a name joins these registrations. The longest leaves little room in its frame.
fn fits(entries: &[u8], name: &[u8]) -> bool {
    entries.is_empty() || entries.len() + name.len() <= REGISTER_BYTES
}

/// The commands of this module.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PushCommand {
    /// SUBSCRIBE, UNSUBSCRIBE and their kin.
    Subscription,
    Publish {
        sharded: bool,
    },
    /// PUBSUB: any primary knows.
    Introspect,
}

/// What one client is subscribed to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Bytes>; Topic::ALL.len()],
    /// What the names take, about.
    bytes: usize,
}

/// What a subscription takes besides its name: places in three sets, about.
const SUBSCRIPTION_BYTES: usize = 200;

impl Subscriptions {
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn count(&self, topic: Topic) -> usize {
        self.names[topic as usize].len()
    }

    fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}

/// All of a worker.
pub(crate) struct PubSub {
    topics: [BTreeMap<Bytes, Subscribers>; Topic::ALL.len()],
    /// What they take on each node.
    room: Room,
    /// Names whose number of clients changed since the last registration.
    changed: VecDeque<(Topic, Bytes)>,
    /// Of the last registration sent.
    number: u64,
    /// Up to here all nodes have taken note; at most `number`.
    confirmed: u64,
    /// Since when `confirmed` is behind `number`, and nothing has come that brings it closer.
    unconfirmed_since_us: Option<u64>,
    /// For each reply that is withheld: the registration that it waits for, its client and that one's generation. In the order of the first.
    waiting: VecDeque<(u64, ClientIndex, u32)>,
    /// Subscriptions that ended, until the nodes know it, in the order of their numbers.
    leaving: VecDeque<(u64, Topic, Bytes, ClientIndex)>,
    /// Counts what clients subscribe to and leave.
    changes: u64,
    /// Names this worker as a publisher, for as long as the process lives.
    publisher: u64,
    published: u64,
    /// Publications that may still be sent again, in the order of their numbers.
    in_flight: VecDeque<(u64, Handle)>,
    seen: Seen,
    targets: Vec<Target>,
    /// For subscribers' patterns, until the next tick.
    matching: Allowance,
}

/// A client that gets a message.
struct Target {
    client: ClientIndex,
    generation: u32,
    place: Place,
}

/// The clients of one name.
#[derive(Default)]
struct Subscribers {
    clients: BTreeMap<ClientIndex, Subscriber>,
    /// How many of them leave.
    leaving: usize,
    /// It stands in [`PubSub::changed`].
    changed: bool,
}

#[derive(Clone, Copy)]
struct Subscriber {
    generation: u32,
    /// The registration that announces it, or its end.
    number: u64,
    leaves: bool,
    /// The registration that announces the last end that it had; 0: none.
    last_end: u64,
}

impl PubSub {
    pub(crate) fn new(publisher: u64, registered: Registered) -> Self {
        Self {
            room: Room::new(registered),
            topics: Default::default(),
            changed: VecDeque::new(),
            number: 0,
            confirmed: 0,
            unconfirmed_since_us: None,
            waiting: VecDeque::new(),
            leaving: VecDeque::new(),
            changes: 0,
            publisher,
            published: 0,
            in_flight: VecDeque::new(),
            seen: Seen::default(),
            targets: Vec::new(),
            matching: Allowance::default(),
        }
    }

    /// How much has been subscribed to and left so far.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn tick(&mut self, now_us: u64) {
        self.matching = Allowance::default();
        self.seen.tick(now_us);
    }

    pub(crate) fn follow(&mut self, topology: &v1::Topology) {
        self.room.follow(topology);
    }

    /// If the nodes can keep these names too, for a client whose others take `held` bytes.
    pub(crate) fn claim_room<'a>(
        &self,
        held: usize,
        topic: Topic,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Option<room::Claim> {
        let known = &self.topics[topic as usize];
        self.room.claim(held, names.filter(|name| !known.contains_key(*name)))
    }

    pub(crate) fn add(&mut self, topic: Topic, name: &Bytes, client: ClientIndex, generation: u32) {
        let number = self.number + 1;
        let subscribers = self.note_change(topic, name);
        let former = subscribers.clients.get(&client).filter(|it| it.generation == generation);
        let last_end = former.map_or(0, |it| it.last_end);
        subscribers.insert(client, Subscriber { generation, number, leaves: false, last_end });
    }

    /// Tells the nodes something about the worker that has no name, like a client of its own.
    pub(crate) fn set_flag(&mut self, topic: Topic, on: bool) {
        /// No client has this index.
        const WORKER: ClientIndex = ClientIndex::NOBODY;
        let name = Bytes::new();
        let known = self.topics[topic as usize].get(&name);
        match (known.is_some_and(|all| all.clients.contains_key(&WORKER)), on) {
            (false, true) => self.add(topic, &name, WORKER, 0),
            (true, false) => self.remove(topic, &name, WORKER),
            _ => {}
        }
    }

    pub(crate) fn remove(&mut self, topic: Topic, name: &Bytes, client: ClientIndex) {
        self.note_change(topic, name).remove(client);
    }

    /// Removes the patterns of the clients that have most, at least half of all, and names those clients with their generations.
    /// Patterns that are being left count: they are matched like any other, also when their client is gone.
    pub(crate) fn remove_most_patterns(&mut self) -> BTreeSet<(ClientIndex, u32)> {
        let mut by_client: BTreeMap<_, Vec<Bytes>> = BTreeMap::new();
        for (name, subscribers) in &self.topics[Topic::Pattern as usize] {
            for (&index, subscriber) in &subscribers.clients {
                by_client.entry((index, subscriber.generation)).or_default().push(name.clone());
            }
        }
        let (clients, patterns) =
            (by_client.len(), by_client.values().map(Vec::len).sum::<usize>());
        by_client.retain(|_, names| 2 * names.len() * clients > patterns);
        for (&(index, _), names) in &by_client {
            names.iter().for_each(|name| self.remove(Topic::Pattern, name, index));
        }
        self.matching = Allowance::default();
        by_client.into_keys().collect()
    }

    pub(super) fn handle_subscription(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        resolved: Resolved,
        request: RawRequest,
    ) {
        base.stats.commands += 1;
        base.stats.count_local(resolved.index);
        let mut out = BytesMut::new();
        self.change_subscriptions(base, index, &request, &mut out);
        let Some(client) = base.clients.get_mut(index) else { return };
        let reply = client.expect_unmuted_reply();
        self.answer_when_registered(base, index, reply, out);
    }

    /// Answers a client; if subscriptions have changed since `before`, when every node knows it.
    pub(super) fn answer_after(
        &mut self,
        base: &mut Base,
        before: u64,
        index: ClientIndex,
        reply: u32,
        bytes: BytesMut,
    ) {
        if self.changes == before {
            base.clients.answer(index, reply, &bytes);
        } else {
            self.answer_when_registered(base, index, reply, bytes);
        }
    }

    /// Answers a client when every node knows of all changes so far.
    pub(crate) fn answer_when_registered(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        reply: u32,
        bytes: BytesMut,
    ) {
        let number = self.announcing();
        if number <= self.confirmed {
            return base.clients.answer(index, reply, &bytes);
        }
        let Some(client) = base.clients.get_mut(index).filter(|it| !it.cut) else { return };
        client.withheld.add_reply(number, reply, bytes);
        self.waiting.push_back((number, index, client.generation));
        base.clients.pushed(index, 0);
    }

    /// Runs (UN)SUBSCRIBE and its kin; the reply is appended whatever the nodes know yet.
    pub(super) fn change_subscriptions(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        request: &RawRequest,
        out: &mut BytesMut,
    ) {
        let name = request.arg(0).to_ascii_lowercase();
        let (topic, rest) = match name[0] {
            b'p' => (Topic::Pattern, &name[1..]),
            b's' if name[1] == b's' || name.starts_with(b"sun") => {
                (Topic::ShardChannel, &name[1..])
            }
            _ => (Topic::Channel, &name[..]),
        };
        if rest.starts_with(b"un") {
            self.unsubscribe(base, index, topic, request, &name, out);
        } else {
            self.subscribe(base, index, topic, request, &name, out);
        }
    }

    fn subscribe(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        topic: Topic,
        request: &RawRequest,
        verb: &[u8],
        out: &mut BytesMut,
    ) {
        let Some(client) = base.clients.get_mut(index) else { return };
        let held = client.subscriptions.as_deref().map_or(0, Subscriptions::held_bytes);
        let Some(_claim) = self.claim_room(held, topic, request.iter().skip(1)) else {
            return encode::error(out, NO_ROOM);
        };
        for name in request.iter().skip(1) {
            let all = client.subscriptions.get_or_insert_default();
            if !all.names[topic as usize].contains(name) {
                let name = Bytes::copy_from_slice(name);
                all.bytes += name.len() + SUBSCRIPTION_BYTES;
                all.names[topic as usize].insert(name.clone());
                self.add(topic, &name, index, client.generation);
            }
            encode_change(out, client, verb, Some(name), topic);
        }
    }

    fn unsubscribe(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        topic: Topic,
        request: &RawRequest,
        verb: &[u8],
        out: &mut BytesMut,
    ) {
        let Some(client) = base.clients.get_mut(index) else { return };
        let mut names: Vec<Bytes> = request.iter().skip(1).map(Bytes::copy_from_slice).collect();
        if names.is_empty() {
            let all = client.subscriptions.as_ref();
            names = all.into_iter().flat_map(|all| all.names[topic as usize].clone()).collect();
            if names.is_empty() {
                encode_change(out, client, verb, None, topic);
            }
        }
        for name in names {
            if let Some(all) = &mut client.subscriptions
                && all.names[topic as usize].remove(&name)
            {
                all.bytes -= name.len() + SUBSCRIPTION_BYTES;
                self.leave(topic, &name, index);
            }
            encode_change(out, client, verb, Some(&name), topic);
        }
        if client.subscriptions.as_ref().is_some_and(|all| all.is_empty()) {
            client.subscriptions = None;
        }
    }

    /// RESET, or the client is gone: its subscriptions end without a word.
    pub(crate) fn forget_subscriptions(
        &mut self,
        index: ClientIndex,
        subscriptions: Option<Box<Subscriptions>>,
    ) {
        let Some(subscriptions) = subscriptions else { return };
        for topic in Topic::ALL {
            for name in &subscriptions.names[topic as usize] {
                self.remove(topic, name, index);
            }
        }
    }

    // ---- registration ----------------------------------------------------------------------------

    /// Tells the nodes what changed since the last time.
    pub(crate) fn register_changes(&mut self, base: &mut Base) {
        if self.changed.is_empty() {
            return;
        }
        let mut entries = self.take_changes().freeze();
        while !self.changed.is_empty() {
            base.upstream.write_to_all(&Frame::Register { number: self.number, entries });
            entries = self.take_changes().freeze();
        }
        self.number += 1;
        self.unconfirmed_since_us.get_or_insert(base.now_us);
        let frame = Frame::Register { number: self.number, entries };
        base.upstream.write_to_all(&frame);
    }

    /// Tells a node everything: its link is new.
    pub(crate) fn register_everything(&self, base: &mut Base, link: LinkIndex) {
        if self.number == 0 {
            return;
        }
        let mut entries = BytesMut::new();
        for topic in Topic::ALL {
            for (name, subscribers) in &self.topics[topic as usize] {
                if !fits(&entries, name) {
                    let entries = entries.split().freeze();
                    // Not the last one: its confirmation says nothing.
                    base.upstream.write(link, &Frame::Register { number: 0, entries });
                }
                Registration { topic, name, clients: subscribers.staying() }.encode(&mut entries);
            }
        }
        let frame = Frame::Register { number: self.number, entries: entries.freeze() };
        base.upstream.write(link, &frame);
    }

    /// A node has taken note of a registration.
    pub(crate) fn handle_registered(&mut self, base: &mut Base, link: LinkIndex, number: u64) {
        base.upstream.note_registered(link, number);
        self.confirm_subscriptions(base);
    }

    /// Answers what waited for all nodes to know.
    pub(crate) fn confirm_subscriptions(&mut self, base: &mut Base) {
        let Some(since_us) = self.unconfirmed_since_us else { return };
        let mut confirmed = base.upstream.registered().unwrap_or(self.confirmed);
        if confirmed > self.confirmed {
            self.note_progress(base.now_us);
        } else if base.now_us >= since_us + CONFIRM_AFTER_US {
            confirmed = self.number;
        }
        self.confirmed = confirmed.max(self.confirmed);
        if self.confirmed >= self.number {
            self.unconfirmed_since_us = None;
        }
        self.forget_left();
        while let Some((_, index, generation)) =
            self.waiting.pop_front_if(|(number, ..)| *number <= self.confirmed)
        {
            let client = base.clients.of_generation(index, generation);
            if let Some(reply) = client.and_then(|client| client.withheld.release_oldest()) {
                base.clients.answer(index, reply.number, &reply.bytes);
                base.clients.pushed(index, reply.messages_len);
            }
        }
    }

    /// Something has come from a node that may stand ahead of its confirmation, as may messages that a leaving client is still to get.
    pub(crate) fn note_backlog(&mut self, base: &Base, link: LinkIndex) {
        if base.upstream.registered_at(link) <= self.confirmed {
            self.note_progress(base.now_us);
        }
    }

    // ---- messages --------------------------------------------------------------------------------

    pub(super) fn publish(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        resolved: Resolved,
        sharded: bool,
        request: RawRequest,
    ) {
        let slot = Slot::of_key(request.arg(1));
        let Some(shard) = base.upstream.map().shard_of(slot) else {
            return base.reject(index, resolved.index, respond::SLOT_NOT_SERVED);
        };
        if base.upstream.has_no_room(shard) {
            return base.park_for_shard(index, shard, request);
        }
        if let Some(reply) = write_elsewhere(base, index, shard) {
            return base.clients.park(index, request, Stall::Reply(reply));
        }
        // The client may have subscribed in the same breath.
        self.register_changes(base);
        let Some(client) = base.clients.get(index) else { return };
        let client = Source::client_of(client.generation);
        let oldest = self.oldest_in_flight(&base.upstream);
        self.published += 1;
        let number = self.published;
        let message = Message {
            source: Source::Worker { worker: self.publisher, client, number, oldest },
            sharded,
            resent: false,
            channel: request.arg(1),
            payload: request.arg(2),
        };
        let mut body = BytesMut::with_capacity(message.encoded_len());
        message.encode(&mut body);
        let kind = Kind::Read(ReadOp::Publish);
        let sent = base.submit_for(index, resolved.index, kind, shard, slot, body.freeze(), 0);
        if let Some((_, handle)) = sent {
            self.in_flight.push_back((number, handle));
        }
    }

    /// Decodes a node's message. `None`: it is malformed, late or a duplicate.
    pub(crate) fn accept_message<'a>(
        &mut self,
        base: &mut Base,
        link: LinkIndex,
        encoded: &'a [u8],
    ) -> Option<Message<'a>> {
        let origin = base.upstream.take_origin(link);
        let Ok(message) = Message::decode(encoded) else {
            tracing::error!("a node sent a malformed message");
            return None;
        };
        if let Some(origin) = origin
            && self.seen.is_late(Slot::of_key(message.channel), origin, base.now_us)
        {
            base.stats.messages_late += 1;
            return None;
        }
        if !self.seen.is_new(&message, base.now_us) {
            base.stats.messages_repeated += 1;
            return None;
        }
        Some(message)
    }

    /// Whether matching patterns has taken too long since the last tick.
    pub(crate) fn is_matching_slow(&self) -> bool {
        self.matching.taken() > Allowance::STEPS_AT_A_STRETCH
    }

    /// Gives an accepted message to the subscribers of its channel and of matching patterns.
    pub(crate) fn deliver_message(
        &mut self,
        base: &mut Base,
        link: LinkIndex,
        message: &Message<'_>,
    ) {
        let topic = if message.sharded { Topic::ShardChannel } else { Topic::Channel };
        let registered = base.upstream.registered_at(link);
        self.note_backlog(base, link);
        let publisher = self.publisher_of(message.source, &base.upstream);
        self.push_to(base, registered, (topic, message.channel), publisher, |out, resp3| {
            encode_message(out, message, resp3)
        });
        if !message.sharded {
            let patterns = &self.topics[Topic::Pattern as usize];
            let mut matches = self.matching.matcher(message.channel);
            let matching: Vec<Bytes> =
                patterns.keys().filter(move |pattern| matches(pattern)).cloned().collect();
            for pattern in matching {
                self.push_to(
                    base,
                    registered,
                    (Topic::Pattern, &pattern),
                    publisher,
                    |out, resp3| {
                        encode::push(out, 4, resp3);
                        encode::bulk(out, b"pmessage");
                        encode::bulk(out, &pattern);
                        encode::bulk(out, message.channel);
                        encode::bulk(out, message.payload);
                    },
                );
            }
        }
    }

    /// Gives a message to the clients of a name, as a node knows them by registration `registered`; to its publisher after the reply to PUBLISH.
    fn push_to(
        &mut self,
        base: &mut Base,
        registered: u64,
        (topic, name): (Topic, &[u8]),
        publisher: Option<Asker>,
        write: impl Fn(&mut BytesMut, bool),
    ) {
        let mut encoded = [None, None];
        let mut targets = std::mem::take(&mut self.targets);
        self.collect(registered, topic, name, &mut targets);
        for &Target { client: index, generation, place } in &targets {
            let Some(client) = base.clients.of_generation(index, generation).filter(|it| !it.cut)
            else {
                // Or each of the messages that wait on the link would come here again.
                self.remove(topic, &Bytes::copy_from_slice(name), index);
                continue;
            };
            let resp3 = client.resp3;
            let bytes: &Bytes = encoded[usize::from(resp3)].get_or_insert_with(|| {
                let mut out = BytesMut::new();
                write(&mut out, resp3);
                out.freeze()
            });
            let own = publisher.filter(|asker| asker.client == index).map(|asker| asker.reply);
            let withheld =
                own.is_none().then(|| client.withheld.add_message(place, bytes)).flatten();
            let backlog = withheld.unwrap_or_else(|| {
                match client.awaited_by_push(own, client.script_reply) {
                    Some(reply) => client.push_after(reply, bytes),
                    None => client.push(bytes),
                }
            });
            base.stats.messages_delivered += 1;
            base.clients.pushed(index, backlog);
        }
        self.targets = targets;
    }

    // ---- bookkeeping -----------------------------------------------------------------------------

    fn note_progress(&mut self, now_us: u64) {
        self.unconfirmed_since_us = self.unconfirmed_since_us.map(|_| now_us);
    }

    /// The number of the registration that will announce what changed so far.
    fn announcing(&self) -> u64 {
        self.number + u64::from(!self.changed.is_empty())
    }

    fn note_change(&mut self, topic: Topic, name: &Bytes) -> &mut Subscribers {
        self.changes += 1;
        let subscribers = self.topics[topic as usize].entry(name.clone()).or_insert_with(|| {
            self.room.take(name);
            Subscribers::default()
        });
        if !subscribers.changed {
            subscribers.changed = true;
            self.changed.push_back((topic, name.clone()));
        }
        subscribers
    }

    /// Ends a subscription when the nodes know it.
    fn leave(&mut self, topic: Topic, name: &Bytes, client: ClientIndex) {
        let number = self.number + 1;
        let subscribers = self.note_change(topic, name);
        if let Some(&subscriber) = subscribers.clients.get(&client) {
            subscribers.insert(
                client,
                Subscriber { number, leaves: true, last_end: number, ..subscriber },
            );
            self.leaving.push_back((number, topic, name.clone(), client));
        }
    }

    /// Entries for some that changed; names without clients are forgotten.
    fn take_changes(&mut self) -> BytesMut {
        let mut entries = BytesMut::new();
        while let Some((topic, name)) = self.changed.pop_front_if(|(_, name)| fits(&entries, name))
        {
            let topics = &mut self.topics[topic as usize];
            let Some(subscribers) = topics.get_mut(&name) else { continue };
            subscribers.changed = false;
            Registration { topic, name: &name, clients: subscribers.staying() }
                .encode(&mut entries);
            if subscribers.clients.is_empty() {
                topics.remove(&name);
                self.room.give_back(&name);
            }
        }
        entries
    }

    /// The nodes know of these ends: nothing more comes for them.
    fn forget_left(&mut self) {
        while let Some((_, topic, name, client)) =
            self.leaving.pop_front_if(|(number, ..)| *number <= self.confirmed)
        {
            let topics = &mut self.topics[topic as usize];
            let Some(subscribers) = topics.get_mut(&name) else { continue };
            let left = |s: &Subscriber| s.leaves && s.number <= self.confirmed;
            if subscribers.clients.get(&client).is_some_and(left) {
                subscribers.remove(client);
            }
            if subscribers.clients.is_empty() && !subscribers.changed {
                topics.remove(&name);
                self.room.give_back(&name);
            }
        }
    }

    /// The clients for whom a node counted that has taken note of registration `registered`.
    fn collect(&self, registered: u64, topic: Topic, name: &[u8], out: &mut Vec<Target>) {
        out.clear();
        let Some(subscribers) = self.topics[topic as usize].get(name) else { return };
        let known = registered.max(self.confirmed);
        out.extend(subscribers.clients.iter().filter_map(|(&client, subscriber)| {
            let Subscriber { generation, number, leaves, last_end } = *subscriber;
            let place = match leaves {
                _ if number <= self.confirmed => Place::Next,
                false if number <= known => Place::Behind(number),
                // Also if it has subscribed again since: what the node has counted it for is still on its way.
                _ if last_end > self.confirmed => Place::Before(last_end),
                _ => return None,
            };
            Some(Target { client, generation, place })
        }));
    }

    /// Who published the message, if it was a client of this worker.
    fn publisher_of(&self, source: Source, upstream: &Upstream) -> Option<Asker> {
        let Source::Worker { worker, number, .. } = source else { return None };
        if worker != self.publisher {
            return None;
        }
        let at = self.in_flight.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        upstream.asker_of(self.in_flight[at].1)
    }

    /// The smallest number that may be sent again; at most the next one.
    fn oldest_in_flight(&mut self, upstream: &Upstream) -> u64 {
        while let Some((_, handle)) = self.in_flight.front()
            && !upstream.is_open(*handle)
        {
            self.in_flight.pop_front();
        }
        self.in_flight.front().map_or(self.published + 1, |(number, _)| *number)
    }
}

impl Subscribers {
    fn staying(&self) -> u32 {
        (self.clients.len() - self.leaving) as u32
    }

    fn insert(&mut self, client: ClientIndex, subscriber: Subscriber) {
        self.leaving += usize::from(subscriber.leaves);
        let former = self.clients.insert(client, subscriber);
        self.leaving -= usize::from(former.is_some_and(|it| it.leaves));
    }

    fn remove(&mut self, client: ClientIndex) {
        self.leaving -= usize::from(self.clients.remove(&client).is_some_and(|it| it.leaves));
    }
}

impl Client {
    /// Subscriptions of a kind, as CLIENT LIST shows them.
    pub(crate) fn subscribed(&self, topic: Topic) -> usize {
        self.subscriptions.as_ref().map_or(0, |all| all.count(topic))
    }

    /// May the user hear everything that the client is subscribed to? False also if `pay` does not pay for finding out.
    pub(crate) fn listens_within(&self, user: &User, pay: &mut impl FnMut(usize) -> bool) -> bool {
        let Some(all) = &self.subscriptions else { return true };
        let mut names = Topic::ALL.iter().flat_map(|&topic| {
            all.names[topic as usize].iter().map(move |name| (name, topic == Topic::Pattern))
        });
        pay(0) && names.all(|(name, pattern)| user.may_listen(name, pattern, pay))
    }

    /// In RESP2 a client with subscriptions may do little else.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions.is_some()
    }

    /// The count in the reply to (UN)SUBSCRIBE: of shard channels, or of everything else.
    fn shown_count(&self, topic: Topic) -> i64 {
        let count = |topic| self.subscribed(topic) as i64;
        match topic {
            Topic::ShardChannel => count(topic),
            _ => count(Topic::Channel) + count(Topic::Pattern),
        }
    }
}

/// The error for a command that a subscribed RESP2 client may not run; `None`: it may.
pub(crate) fn confinement_error(client: &Client, name: &str) -> Option<String> {
    if client.resp3 || !client.is_subscriber() {
        return None;
    }
    let allowed = matches!(
        name,
        "subscribe" | "psubscribe" | "ssubscribe" | "unsubscribe" | "punsubscribe" | "sunsubscribe"
    ) || matches!(name, "ping" | "quit" | "reset");
    (!allowed).then(|| {
        format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )
    })
}

/// Whoever gets a message sees what its publisher had written before: on the channel's shard
/// the message waits for the client's writes there; here, for those to other shards. The reply
/// to wait for, if there are any.
fn write_elsewhere(base: &Base, index: ClientIndex, shard: ShardIndex) -> Option<u32> {
    let client = base.clients.get(index)?;
    let open = client
        .last_writes
        .iter()
        .any(|write| write.shard != shard && base.upstream.is_open(write.request));
    if open { client.last_outstanding() } else { None }
}

/// One element of the reply to (UN)SUBSCRIBE.
fn encode_change(
    out: &mut BytesMut,
    client: &Client,
    verb: &[u8],
    name: Option<&[u8]>,
    topic: Topic,
) {
    encode::push(out, 3, client.resp3);
    encode::bulk(out, verb);
    match name {
        Some(name) => encode::bulk(out, name),
        None => encode::null(out, client.resp3),
    }
    encode::integer(out, client.shown_count(topic));
}

fn encode_message(out: &mut BytesMut, message: &Message<'_>, resp3: bool) {
    encode::push(out, 3, resp3);
    encode::bulk(out, if message.sharded { b"smessage" } else { b"message" });
    encode::bulk(out, message.channel);
    encode::bulk(out, message.payload);
}

#[cfg(test)]
impl PubSub {
    pub(crate) fn set_matching(&mut self, matching: Allowance) {
        self.matching = matching;
    }
}
