//! Subscriptions and messages against scripted nodes.

use super::*;
use crate::core::LinkInput;
use holdfast_proto::frame::ReadOp;
use holdfast_proto::frame::push::{Message, Source};
use holdfast_proto::glob::Allowance;

impl World {
    /// The nodes take note of everything registered so far; what they were told, by node.
    pub(super) fn confirm(&mut self) -> Vec<String> {
        let mut told = Vec::new();
        for link in 0..3 {
            self.received(link);
        }
        for (link, number, words) in std::mem::take(&mut self.registered) {
            self.push(link, Response::Registered { number });
            told.push(format!("{link}: {words}"));
        }
        told
    }

    fn subscribed(&mut self, commands: &str) -> ClientKey {
        let client = self.client();
        self.send(client, commands);
        self.confirm();
        self.told(client);
        client
    }

    fn message(&mut self, link: usize, number: u64, channel: &str, payload: &str) {
        // Each from a client of its own, so that they may come in any order.
        let source = Source::Worker { worker: 77, client: number as u32, number, oldest: 1 };
        self.message_of(link, source, false, channel, payload);
    }

    fn message_of(
        &mut self,
        link: usize,
        source: Source,
        sharded: bool,
        channel: &str,
        payload: &str,
    ) {
        let (channel, payload) = (channel.as_bytes(), payload.as_bytes());
        let mut message = BytesMut::new();
        Message { source, sharded, resent: false, channel, payload }.encode(&mut message);
        self.push(link, Response::Message { message: message.freeze() });
    }
}

/// Line ends as blanks, to be read.
fn line(text: &str) -> String {
    text.replace("\r\n", " ")
}

#[test]
fn a_subscription_is_confirmed_when_every_node_has_taken_note() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SUBSCRIBE news a\nPSUBSCRIBE n*\nSSUBSCRIBE part");
    assert_eq!(world.told(client), "");
    // Messages before that are not for this client: it is not subscribed yet.
    world.message(0, 1, "news", "early");
    for link in 0..3 {
        world.received(link);
    }
    let (_, number, words) = world.registered[0].clone();
    assert_eq!(words, "channel news 1, channel a 1, pattern n* 1, shardchannel part 1");
    world.push(0, Response::Registered { number });
    world.push(1, Response::Registered { number });
    assert_eq!(world.told(client), "");
    world.push(2, Response::Registered { number });
    let told = line(&world.told(client));
    assert_eq!(
        told,
        "*3 $9 subscribe $4 news :1 *3 $9 subscribe $1 a :2 *3 $10 psubscribe $2 n* :3 *3 $10 ssubscribe $4 part :1 "
    );
    world.message(0, 2, "news", "hello");
    assert_eq!(
        line(&world.told(client)),
        "*3 $7 message $4 news $5 hello *4 $8 pmessage $2 n* $4 news $5 hello "
    );
    let source = Source::Log { shard: ShardId(1), index: 4, ordinal: 1 };
    world.message_of(0, source, true, "part", "x");
    assert_eq!(line(&world.told(client)), "*3 $8 smessage $4 part $1 x ");
}

/// PUBLISH answers 1 from the moment when the channel's primary knows of the subscription.
#[test]
fn whoever_is_counted_gets_the_message() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SUBSCRIBE c\nPSUBSCRIBE c*");
    for link in 0..3 {
        world.received(link);
    }
    let number = world.registered[0].1;
    world.message(0, 1, "c", "uncounted");
    world.push(0, Response::Registered { number });
    world.message(0, 2, "c", "counted");
    assert_eq!(world.told(client), "", "not before the reply");
    world.confirm();
    assert_eq!(
        line(&world.told(client)),
        "*3 $9 subscribe $1 c :1 *3 $10 psubscribe $2 c* :2 \
         *3 $7 message $1 c $7 counted *4 $8 pmessage $2 c* $1 c $7 counted "
    );
    // The same at the end: it counts until all nodes know better.
    world.send(client, "UNSUBSCRIBE c\nPING");
    world.message(0, 3, "c", "last");
    assert_eq!(world.told(client), "");
    world.confirm();
    assert_eq!(
        line(&world.told(client)),
        "*3 $7 message $1 c $4 last *3 $11 unsubscribe $1 c :1 *2 $4 pong $0  \
         *4 $8 pmessage $2 c* $1 c $4 last "
    );
    world.message(0, 4, "c", "too late");
    assert_eq!(line(&world.told(client)), "*4 $8 pmessage $2 c* $1 c $8 too late ");
}

#[test]
fn a_client_that_subscribes_again_at_once_gets_what_was_on_its_way() {
    for writes in [&["UNSUBSCRIBE c\nSUBSCRIBE c"][..], &["UNSUBSCRIBE c", "SUBSCRIBE c"]] {
        let mut world = World::new(1);
        let client = world.subscribed("SUBSCRIBE c");
        writes.iter().for_each(|commands| world.send(client, commands));
        world.message(0, 1, "c", "old");
        world.confirm();
        world.message(0, 2, "c", "new");
        assert_eq!(
            line(&world.told(client)),
            "*3 $7 message $1 c $3 old *3 $11 unsubscribe $1 c :0 \
             *3 $9 subscribe $1 c :1 *3 $7 message $1 c $3 new "
        );
    }
}

#[test]
fn an_unsubscription_waits_for_as_long_as_earlier_messages_come() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c");
    world.send(client, "UNSUBSCRIBE");
    for number in 1..=6 {
        world.pass(500, &[0, 1, 2]);
        world.message(0, number, "c", "old");
    }
    world.confirm();
    let told = line(&world.told(client));
    assert!(told.matches("old").count() == 6 && told.ends_with("unsubscribe $1 c :0 "), "{told}");
}

#[test]
fn an_unsubscription_waits_behind_whatever_else_fills_a_link() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c");
    world.send(client, "UNSUBSCRIBE");
    for _ in 0..6 {
        world.pass(500, &[0, 1, 2]);
        let command = format!("*1\r\n$1000\r\n{}\r\n", "x".repeat(1000)).into();
        world.push(0, Response::Called { db: 0, command });
    }
    world.message(0, 1, "c", "old");
    world.confirm();
    assert!(line(&world.told(client)).ends_with("old *3 $11 unsubscribe $1 c :0 "));
}

#[test]
fn messages_find_their_place_among_very_many_withheld_replies() {
    let mut world = World::new(1);
    let clients: Vec<_> = (0..50).map(|_| world.subscribed("HELLO 3\nSUBSCRIBE c")).collect();
    let leaving = format!("UNSUBSCRIBE c{}", "\nSUBSCRIBE d".repeat(200));
    clients.iter().for_each(|client| world.send(*client, &leaving));
    (1..=1000).for_each(|number| world.message(0, number, "c", ""));
    world.confirm();
    for client in clients {
        let told = world.told(client);
        let (before, behind) = told.split_once("unsubscribe").unwrap();
        assert_eq!(
            (before.matches("message").count(), behind.matches("subscribe").count()),
            (1000, 200)
        );
    }
}

#[test]
fn a_link_with_messages_for_very_many_is_read_in_turns() {
    let mut world = World::new(1);
    let clients: Vec<_> = (0..60).map(|_| world.subscribed("SUBSCRIBE c")).collect();
    let mut input = BytesMut::new();
    for number in 1..=3000 {
        let (source, mut message) =
            (Source::Worker { worker: 77, client: 1, number, oldest: 1 }, BytesMut::new());
        Message { source, sharded: false, resent: false, channel: b"c", payload: b"" }
            .encode(&mut message);
        Response::Message { message: message.freeze() }.encode(&mut input);
    }
    let now = world.now();
    assert_eq!(world.core.link_data(0.into(), &mut input, now), Ok(LinkInput::MoreToDo));
    clients[1..].iter().for_each(|client| world.core.client_gone(*client, now));
    assert_eq!(world.core.link_data(0.into(), &mut input, now), Ok(LinkInput::Done));
    assert_eq!(world.told(clients[0]).matches("message").count(), 3000);
}

#[test]
fn a_client_hears_itself_after_the_reply() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "HELLO 3");
    world.told(client);
    world.send(client, "SUBSCRIBE c\nPUBLISH c m\nPING");
    let publish = world.received_one(0);
    assert_eq!(world.registered.len(), 1, "the node hears of the subscription first");
    world.confirm();
    let source = Source::Worker { worker: 9, client: 2, number: 1, oldest: 1 };
    world.message_of(0, source, false, "c", "m");
    world.reply(0, &publish, ":1\r\n");
    assert_eq!(
        line(&world.told(client)),
        ">3 $9 subscribe $1 c :1 :1 >3 $7 message $1 c $1 m +PONG "
    );
}

#[test]
fn a_node_that_does_not_answer_holds_a_subscription_up_for_a_second() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SUBSCRIBE c");
    world.pass(900, &[0, 1, 2]);
    assert_eq!(world.told(client), "");
    world.pass(200, &[0, 1, 2]);
    assert!(world.told(client).contains("subscribe"));
    // A node that is away holds nothing up.
    world.disconnect(2);
    let other = world.client();
    world.send(other, "SUBSCRIBE d");
    world.confirm();
    assert!(world.told(other).contains("subscribe"));
}

#[test]
fn counts_are_registered_and_a_new_link_is_told_everything() {
    let mut world = World::new(1);
    let first = world.subscribed("SUBSCRIBE a b\nPSUBSCRIBE p*");
    let second = world.client();
    world.send(second, "SUBSCRIBE a");
    assert_eq!(world.confirm(), ["0: channel a 2", "1: channel a 2", "2: channel a 2"]);
    world.send(first, "UNSUBSCRIBE a b");
    assert_eq!(world.confirm()[0], "0: channel a 1, channel b 0");
    world.disconnect(1);
    world.connect(1);
    assert_eq!(world.confirm(), ["1: channel a 1, pattern p* 1"]);
    let now = world.now();
    world.core.client_gone(first, now);
    world.core.client_gone(second, now);
    assert_eq!(world.confirm()[..2], ["0: pattern p* 0", "0: channel a 0"]);
}

#[test]
fn a_resp2_subscriber_may_do_little_and_a_resp3_one_everything() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c");
    world.send(client, "GET a\nCLIENT LIST\nPING\nPING hi\nUNSUBSCRIBE\nUNSUBSCRIBE\nPING");
    world.confirm();
    let context =
        "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
    assert_eq!(
        line(&world.told(client)),
        format!(
            "-ERR Can't execute 'get': {context} -ERR Can't execute 'client|list': {context} \
             *2 $4 pong $0  *2 $4 pong $2 hi *3 $11 unsubscribe $1 c :0 \
             *3 $11 unsubscribe $-1 :0 +PONG "
        )
    );
    let client = world.client();
    world.send(client, "HELLO 3");
    world.told(client);
    world.send(client, "SUBSCRIBE c");
    world.confirm();
    assert_eq!(line(&world.told(client)), ">3 $9 subscribe $1 c :1 ");
    world.send(client, "PING\nSET k v");
    world.message(0, 1, "c", "m");
    let set = world.received_one(0);
    world.reply(0, &set, "+OK\r\n");
    assert_eq!(line(&world.told(client)), "+PONG >3 $7 message $1 c $1 m +OK ");
    world.send(client, "RESET");
    assert_eq!(world.confirm()[0], "0: channel c 0");
    assert_eq!(world.told(client), "+RESET\r\n");
}

#[test]
fn a_message_stands_behind_what_was_answered_before_it() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "HELLO 3\nSUBSCRIBE c");
    world.confirm();
    world.told(client);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    world.send(client, &format!("GET {a}\nGET {b}\nGET {a}"));
    let (of_a, of_b) = (world.received(0), world.received_one(1));
    world.reply(1, &of_b, "+second\r\n");
    world.message(0, 1, "c", "m");
    world.reply(0, &of_a[0], "+first\r\n");
    world.reply(0, &of_a[1], "+third\r\n");
    assert_eq!(line(&world.told(client)), "+first +second >3 $7 message $1 c $1 m +third ");
}

#[test]
fn a_publication_is_sent_again_as_a_repetition() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "PUBLISH c one\nPUBLISH c two");
    let sent = world.received(0);
    let read = |received: &Received| match received {
        Received::Read(read) => read.clone(),
        Received::Write { .. } => panic!("a message is not logged"),
    };
    let first = read(&sent[0]);
    assert_eq!((first.op, first.flags), (ReadOp::Publish, 0));
    let message = Message::decode(&first.body).unwrap();
    assert_eq!((message.channel, message.payload), (&b"c"[..], &b"one"[..]));
    assert_eq!(message.source, Source::Worker { worker: 9, client: 2, number: 1, oldest: 1 });
    world.reply(0, &sent[0], ":3\r\n");
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = read(&world.received_one(1));
    assert_eq!(again.flags, holdfast_proto::frame::flags::RESENT);
    assert_eq!(again.body, read(&sent[1]).body);
    world.answer(1, again.tag, AnswerStatus::Reply, b":4\r\n");
    assert_eq!(world.told(client), ":3\r\n:4\r\n");
    world.send(client, "SPUBLISH c three");
    let third = read(&world.received_one(1));
    let message = Message::decode(&third.body).unwrap();
    assert_eq!(message.source, Source::Worker { worker: 9, client: 2, number: 3, oldest: 3 });
    assert!(message.sharded);
}

#[test]
fn a_publication_that_is_given_up_says_that_its_outcome_is_unknown() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "PUBLISH c one");
    world.received_one(0);
    world.disconnect(0);
    world.pass(11_000, &[1, 2]);
    assert!(world.told(client).starts_with("-OUTCOMEUNKNOWN"));
}

#[test]
fn a_repeated_message_reaches_a_client_once() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c");
    world.message(0, 5, "c", "m");
    world.push(1, Response::PrimaryIs { shard: ShardId(1), term: Term(9), node: NodeId(2) });
    world.message(1, 5, "c", "m");
    assert_eq!(world.told(client).matches("message").count(), 1);
    assert_eq!(world.core.stats().messages_repeated, 1);
}

/// Simulation, `--messages` seed 6002675.
#[test]
fn a_missed_message_does_not_come_behind_its_publishers_next() {
    let mut publishers = World::new(1);
    let (client, other) = (publishers.client(), publishers.client());
    publishers.send(other, "PUBLISH c foreign");
    publishers
        .send(client, "PUBLISH d elsewhere\nPUBLISH c missed\nPUBLISH c next\nPUBLISH c last");
    let sent = publishers.received(0);
    let mut world = World::new(1);
    let subscriber = world.subscribed("SUBSCRIBE c d");
    let hand_out = |world: &mut World, publication: &Received, resent: bool| {
        let Received::Read(read) = publication else { panic!("a message is not logged") };
        let mut message = read.body.to_vec();
        if resent {
            Message::mark_resent(&mut message);
        }
        world.push(0, Response::Message { message: message.into() });
    };
    hand_out(&mut world, &sent[3], false);
    // The others are sent again when the numbers have been sorted out more than once.
    for _ in 0..3 {
        world.pass(2_500, &[0, 1, 2]);
        hand_out(&mut world, &sent[3], true);
    }
    sent.iter().for_each(|publication| hand_out(&mut world, publication, true));
    let told = world.told(subscriber);
    let heard: Vec<&str> = told.lines().skip(6).step_by(7).collect();
    assert_eq!(heard, ["next", "foreign", "elsewhere", "last"]);
}

/// Simulation, `--messages` seed 49 and `--reshard` seed 18001134: a cut held messages of former primaries up until later
/// ones had handed out others. The proxy has heard of none of the failovers and moves.
#[test]
fn a_former_primarys_or_owners_message_does_not_come_behind_its_successors() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c d");
    let arrivals = [
        (0, (0, 4), "c", "first"),
        (1, (0, 5), "c", "failover"),
        (0, (0, 4), "c", "late"),
        (0, (0, 6), "c", "back"),
        (2, (7, 2), "c", "moved"),
        (0, (0, 6), "c", "late"),
        (0, (0, 6), "d", "stayed"),
        (1, (7, 3), "c", "last"),
    ];
    for (number, (link, (slots_epoch, term), channel, payload)) in (1..).zip(arrivals) {
        let origin = holdfast_proto::frame::push::Origin { slots_epoch, term: Term(term) };
        world.push(link, Response::Origin(origin));
        world.message(link, number, channel, payload);
    }
    world.message(1, 99, "c", "older-node");
    let told = world.told(client);
    let heard: Vec<&str> = told.lines().skip(6).step_by(7).collect();
    assert_eq!(heard, ["first", "failover", "back", "moved", "stayed", "last", "older-node"]);
    assert_eq!(world.core.stats().messages_late, 2);
}

#[test]
fn a_message_does_not_overtake_its_publishers_writes_to_other_shards() {
    let mut world = World::new(2);
    let client = world.client();
    let key = key_of_shard(1, 2);
    let channel = key_of_shard(2, 2);
    world.send(client, &format!("SET {key} v\nPUBLISH {channel} look"));
    let set = world.received_one(0);
    assert!(world.received(1).is_empty());
    world.reply(0, &set, "+OK\r\n");
    let publish = world.received_one(1);
    world.reply(1, &publish, ":0\r\n");
    assert_eq!(world.told(client), "+OK\r\n:0\r\n");
}

#[test]
fn a_slow_subscriber_is_cut_off() {
    let mut world = World::new(1);
    let client = world.subscribed("SUBSCRIBE c");
    let payload = "x".repeat(1 << 20);
    for number in 1..=31 {
        world.message(0, number, "c", &payload);
    }
    assert!(world.core.client_output(client).is_some());
    for number in 32..=33 {
        world.message(0, number, "c", &payload);
    }
    assert!(world.core.client_output(client).is_none(), "32 MiB are the hard limit");

    let client = world.subscribed("SUBSCRIBE d");
    for number in 40..=48 {
        world.message(0, number, "d", &payload);
    }
    world.pass(59_000, &[0, 1, 2]);
    assert!(world.core.client_output(client).is_some());
    world.pass(2_000, &[0, 1, 2]);
    assert!(world.core.client_output(client).is_none(), "over the soft limit for a minute");
    assert_eq!(world.core.stats().slow_clients_cut, 2);
}

#[test]
fn a_subscriber_that_is_cut_off_is_no_receiver_any_more() {
    let mut world = World::new(1);
    world.subscribed("SUBSCRIBE c d");
    let payload = "x".repeat(1 << 20);
    (1..=33).for_each(|number| world.message(0, number, "c", &payload));
    let told = world.confirm().concat();
    assert!(told.contains("channel c 0") && told.contains("channel d 0"), "{told}");
}

#[test]
fn messages_that_wait_for_an_unsubscription_count_for_their_client() {
    let mut world = World::new(1);
    world.core.base.clients.budget.limit(2 << 20, 1, Default::default());
    let (client, payload) = (world.subscribed("SUBSCRIBE c"), "x".repeat(1 << 20));
    for round in 0..3 {
        world.send(client, "UNSUBSCRIBE");
        (1..=3).for_each(|number| world.message(0, 3 * round + number, "c", &payload));
        world.confirm();
        assert_eq!(world.told(client).matches("message").count(), 3);
        world.send(client, "SUBSCRIBE c");
        world.confirm();
    }
    world.send(client, "UNSUBSCRIBE");
    (11..=15).for_each(|number| world.message(0, number, "c", &payload));
    assert!(world.core.client_output(client).is_none());
}

#[test]
fn subscriptions_inside_a_transaction_are_part_of_its_reply() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSUBSCRIBE a b\nPING\nEXEC");
    world.confirm();
    assert_eq!(
        line(&world.told(client)),
        "+OK +QUEUED +QUEUED *2 *3 $9 subscribe $1 a :1 *3 $9 subscribe $1 b :2 *2 $4 pong $0  "
    );
    let client = world.client();
    world.send(client, "MULTI\nPUBLISH c m\nEXEC");
    let exec = world.received(0).pop().unwrap();
    assert!(exec.text().contains("PUBLISH"), "{}", exec.text());
    world.reply(0, &exec, "*1\r\n:0\r\n");
    assert_eq!(line(&world.told(client)), "+OK +QUEUED *1 :0 ");
}

#[test]
fn a_killed_client_that_does_not_read_hears_and_takes_nothing_more() {
    let mut world = World::new(1);
    let (subscriber, waiter) = (world.subscribed("SUBSCRIBE news"), world.client());
    world.send(waiter, "BLPOP jobs 0");
    let pop = world.received_one(0);
    world.answer(0, pop.tag(), AnswerStatus::Blocked, b"");
    let admin = world.client();
    world.send(admin, "CLIENT KILL SKIPME yes");
    assert_eq!(world.received_one(0).header().op, RecordOp::Unblock);
    world.message(0, 1, "news", "secret");
    assert_eq!(world.told(subscriber), "");
}

#[test]
fn the_matching_of_messages_between_two_ticks_is_bounded() {
    greedy_patterns_are_shed(|_, _| {});
}

#[test]
fn patterns_that_are_being_left_are_shed_like_any() {
    greedy_patterns_are_shed(|world, greedy| world.send(greedy, "PUNSUBSCRIBE"));
}

fn greedy_patterns_are_shed(beforehand: impl Fn(&mut World, ClientKey)) {
    let mut world = World::new(1);
    let slow: Vec<_> = (0..2000).map(|at| format!("*{}b{at}", "a".repeat(15))).collect();
    let greedy = world.subscribed(&format!("PSUBSCRIBE {}", slow.join(" ")));
    let (modest, channel) = (world.subscribed("PSUBSCRIBE a*"), "a".repeat(100));
    // All of them would take half a minute here.
    world.core.pubsub.set_matching(Allowance::after(Allowance::STEPS_AT_A_STRETCH - 50_000_000));
    (1..=10).for_each(|number| world.message(0, number, &channel, "hello"));
    assert!(!world.is_closing(greedy));
    beforehand(&mut world, greedy);
    (11..=40).for_each(|number| world.message(0, number, &channel, "hello"));
    assert!(world.is_closing(greedy) && !world.is_closing(modest));
    assert_eq!(world.told(modest).matches("hello").count(), 40);
}

#[test]
fn subscriptions_have_a_part_of_the_smallest_nodes_memory() {
    let mut topology = topology(1, "");
    for (node, memory) in
        topology.nodes.iter_mut().zip([(16 << 20, 1), (16 << 20, 1), (1 << 30, 2)])
    {
        (node.memory_bytes, node.memory_pool) = memory;
    }
    let mut world = World::with(topology);
    let [greedy, modest] = [(); 2].map(|()| world.client());
    let is_taken = |world: &mut World, client, command: &str, name: String| {
        world.send(client, &format!("{command} {name}"));
        world.confirm();
        !world.told(client).contains("OOM")
    };
    let long = |number: usize| format!("{number:010000}");
    let fill = |world: &mut World| {
        (0..200).filter(|it| is_taken(world, greedy, "SUBSCRIBE", long(*it))).count()
    };
    assert_eq!(fill(&mut world), 77);
    let prefix = "p".repeat(20_000);
    assert!(!is_taken(&mut world, modest, "CLIENT TRACKING ON BCAST PREFIX", prefix));
    assert!(is_taken(&mut world, greedy, "SUBSCRIBE", long(0)), "the nodes have it already");
    assert!(is_taken(&mut world, modest, "PSUBSCRIBE", "news.*".to_owned()));
    assert!(is_taken(&mut world, greedy, "UNSUBSCRIBE", long(0)));
    assert!(is_taken(&mut world, greedy, "SUBSCRIBE", long(100)));
    assert!(is_taken(&mut world, greedy, "RESET", String::new()));
    assert_eq!(fill(&mut world), 77);
}

#[test]
fn a_long_name_is_registered_alone() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("SUBSCRIBE a b {} c", "z".repeat(300_000)));
    let names = |told: Vec<String>| {
        let first = told.into_iter().filter(|words| words.starts_with("0: "));
        first.map(|words| words.matches("channel").count()).collect::<Vec<_>>()
    };
    assert_eq!(names(world.confirm()), [2, 1, 1]);
}
