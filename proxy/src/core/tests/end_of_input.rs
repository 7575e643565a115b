//! Clients that close their connection, or its sending side, before all is answered.

use super::*;

fn end_input(world: &mut World, client: ClientKey) {
    world.core.client_input_ended(client, world.now());
}

/// Answers all that node 1 gets with OK, until nothing more comes; how many requests that were.
fn serve(world: &mut World) -> usize {
    let mut count = 0;
    while let requests = world.received(0)
        && !requests.is_empty()
    {
        requests.iter().for_each(|request| world.reply(0, request, "+OK\r\n"));
        count += requests.len();
    }
    count
}

fn with_rate_limit(rate: &str) -> World {
    let mut topology = topology(1, "");
    topology.spec.as_mut().unwrap().settings.insert("rate-limit".to_owned(), rate.to_owned());
    World::with(topology)
}

#[test]
fn a_whole_pipeline_is_executed_and_answered() {
    for (first, replies) in [("CLIENT REPLY OFF", 0), ("CLIENT REPLY ON", 1001)] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, &format!("{first}\n{}", "SET a 1\n".repeat(1000)));
        world.core.client_data(client, "SET incomplete 1".into(), world.now());
        end_input(&mut world, client);
        assert!(!world.is_closing(client) && !world.core.wants_input(client));
        assert_eq!(serve(&mut world), 1000);
        assert_eq!(world.told(client), "+OK\r\n".repeat(replies));
        assert!(world.is_closing(client));
    }
}

#[test]
fn an_open_transaction_is_discarded() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSET a 1");
    end_input(&mut world, client);
    assert!(world.is_closing(client) && world.received(0).is_empty());
}

#[test]
fn a_failover_costs_no_write() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    end_input(&mut world, client);
    world.received_one(0);
    world.disconnect(0);
    world.pass(4000, &[1, 2]);
    world.primary_is(1, 1, 2);
    let again = world.received(1).pop().unwrap();
    assert_eq!(again.text(), "INCR a");
    world.reply(1, &again, ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
}

#[test]
fn a_blocking_command_takes_what_is_there_but_does_not_wait() {
    for blocks in [false, true] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, "BLPOP q 0\nPING");
        let pop = world.received_one(0);
        end_input(&mut world, client);
        assert_eq!(world.received_one(0).header().op, RecordOp::Unblock, "ahead of any push");
        if blocks {
            world.answer(0, pop.tag(), AnswerStatus::Blocked, b"");
        } else {
            world.reply(0, &pop, "+element\r\n");
        }
        assert_eq!(world.told(client), if blocks { "" } else { "+element\r\n+PONG\r\n" });
        assert!(world.is_closing(client));
    }
}

#[test]
fn replies_ahead_of_a_wait_or_a_pause_still_arrive() {
    let mut world = World::new(1);
    let [blocked, paused, admin] = [(); 3].map(|()| world.client());
    world.send(blocked, "INCR a\nBLPOP q 0\nINCR b");
    world.send(paused, "INCR a");
    let sent = world.received(0);
    world.answer(0, sent[1].tag(), AnswerStatus::Blocked, b"");
    world.send(admin, "CLIENT PAUSE 100 WRITE");
    world.send(paused, "INCR c");
    for (client, request) in [(blocked, &sent[0]), (paused, &sent[2])] {
        end_input(&mut world, client);
        world.reply(0, request, ":1\r\n");
        assert_eq!(world.told(client), ":1\r\n");
        assert!(world.is_closing(client));
    }
    world.pass(200, &[0, 1, 2]);
    assert_eq!(world.received_one(0).header().op, RecordOp::Unblock);
}

#[test]
fn a_rate_limit_slows_the_pipeline_and_drops_it_only_if_it_hardly_moves() {
    for (rate, is_dropped) in [("50", false), ("2", true)] {
        let mut world = with_rate_limit(rate);
        let client = world.client();
        world.send(client, &"PING\n".repeat(1000));
        end_input(&mut world, client);
        assert!(!world.core.ends_with_hang_up(client));
        world.pass(15_000, &[0, 1, 2]);
        assert_eq!(world.core.ends_with_hang_up(client), is_dropped);
    }
}

#[test]
fn a_slow_write_is_answered_but_not_sent_to_the_successor_of_the_primary_it_was_stuck_at() {
    for fails_over in [false, true] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, "SORT a STORE b");
        end_input(&mut world, client);
        let sent = world.received_one(0);
        world.pass(4000, &[0, 1, 2]);
        if fails_over {
            world.primary_is(1, 1, 2);
            assert_eq!(world.received_one(1).text(), "PING");
        } else {
            world.reply(0, &sent, ":1\r\n");
            assert_eq!(world.told(client), ":1\r\n");
        }
        assert!(world.is_closing(client));
    }
}
