//! Settings that decide how long a client stays and what it may hold.

use super::*;

const MIB: usize = 1024 * 1024;

fn world(settings: &[(&str, &str)]) -> World {
    let mut topology = topology(1, "");
    let settings = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    topology.spec.as_mut().unwrap().settings.extend(settings);
    World::with(topology)
}

fn is_gone(world: &mut World, client: ClientKey) -> bool {
    world.core.client_output(client).is_none()
}

/// The client asks for a value of so many bytes and does not read it.
fn leave_unread(world: &mut World, client: ClientKey, len: usize) {
    world.send(client, "GET a");
    let get = world.received_one(0);
    world.reply(0, &get, &format!("${len}\r\n{}\r\n", "x".repeat(len)));
}

#[test]
fn only_clients_that_wait_for_nothing_are_idle() {
    let mut world = world(&[("timeout", "5")]);
    let [idle, blocked, subscriber, monitor] = [(); 4].map(|()| world.client());
    world.send(blocked, "BLPOP q 0");
    let blpop = world.received_one(0);
    world.send(subscriber, "SUBSCRIBE c");
    world.send(monitor, "MONITOR");
    world.pass(7_000, &[0, 1, 2]);
    assert!(world.is_closing(idle));
    let waiting = [blocked, subscriber, monitor];
    assert!(waiting.iter().all(|&client| !world.is_closing(client)));
    // Who is answered after a long wait has all its time again.
    world.reply(0, &blpop, "*2\r\n$1\r\nq\r\n$1\r\nx\r\n");
    let answer = world.told(blocked).len();
    world.core.client_written(blocked, answer);
    world.pass(3_000, &[0, 1, 2]);
    assert!(!world.is_closing(blocked));
    world.pass(4_000, &[0, 1, 2]);
    assert!(world.is_closing(blocked));
}

#[test]
fn nor_is_one_whose_command_is_paused() {
    let mut world = world(&[("timeout", "5")]);
    let [pauses, writes] = [(); 2].map(|()| world.client());
    world.send(pauses, "CLIENT PAUSE 9000 WRITE");
    world.send(writes, "SET a 1");
    assert!(world.received(0).is_empty());
    world.pass(7_000, &[0, 1, 2]);
    assert!(!world.is_closing(writes));
}

#[test]
fn normal_clients_have_the_limits_that_are_set_for_them() {
    let mut world = world(&[("client-output-buffer-limit", "normal 4mb 1mb 10")]);
    let [hard, soft, reads] = [(); 3].map(|()| world.client());
    leave_unread(&mut world, hard, 5 * MIB);
    assert!(is_gone(&mut world, hard));
    leave_unread(&mut world, soft, 2 * MIB);
    leave_unread(&mut world, reads, 2 * MIB);
    world.pass(5_000, &[0, 1, 2]);
    world.told(reads);
    world.pass(2_000, &[0, 1, 2]);
    leave_unread(&mut world, reads, 2 * MIB);
    assert!(!is_gone(&mut world, soft));
    world.pass(4_000, &[0, 1, 2]);
    assert!(is_gone(&mut world, soft) && !is_gone(&mut world, reads));
    assert_eq!(world.core.stats().slow_clients_cut, 2);
}

#[test]
fn the_client_that_holds_most_goes_beyond_maxmemory_clients() {
    let mut world = world(&[("maxmemory", "104857600"), ("maxmemory-clients", "10%")]);
    let [spared, most, least] = [(); 3].map(|()| world.client());
    world.send(spared, "CLIENT NO-EVICT on");
    leave_unread(&mut world, spared, 6 * MIB);
    leave_unread(&mut world, most, 3 * MIB);
    assert!(!is_gone(&mut world, most), "less than 10 MiB together");
    leave_unread(&mut world, least, 2 * MIB);
    assert!(
        is_gone(&mut world, most) && !is_gone(&mut world, spared) && !is_gone(&mut world, least)
    );
    assert_eq!(world.core.stats().clients_cut, 1);
}

#[test]
fn there_may_be_four_clients_for_each_mebibyte() {
    let clients_max = |maxmemory, configured, possible| {
        let mut core = world(&[("maxmemory", maxmemory)]).core;
        (core.base.config.clients_max, core.base.config.clients_possible) = (configured, possible);
        core.base.clients_max()
    };
    assert_eq!(clients_max("0", None, usize::MAX), 10_000);
    assert_eq!(clients_max("4294967296", None, usize::MAX), 16_384);
    assert_eq!(clients_max("4294967296", Some(7), usize::MAX), 7);
    assert_eq!(clients_max("4294967296", None, 768), 768);
}

#[test]
fn requests_are_as_long_as_allowed() {
    let mut world = world(&[("client-query-buffer-limit", "1048576")]);
    let (short, long) = (world.client(), world.client());
    world.send(short, &format!("SET a {}", "x".repeat(MIB - 100)));
    assert_eq!(world.received(0).len(), 1);
    world.send(long, &format!("MSET a {0} b {0}", "x".repeat(MIB / 2)));
    assert!(world.received(0).is_empty());
    assert!(world.is_closing(long) && !world.is_closing(short));
}

#[test]
fn who_is_not_in_the_allow_list_any_more_is_disconnected() {
    let mut world = world(&[("allow-list", "10.0.0.0/8")]);
    let client = world.client();
    let admits = |world: &World, from: &str| world.core.admits(from.parse().unwrap());
    assert!(admits(&world, "10.9.9.9") && !admits(&world, "192.0.2.1"));
    let mut changed = topology(1, "");
    changed.version = 2;
    let settings = &mut changed.spec.as_mut().unwrap().settings;
    settings.insert("allow-list".to_owned(), "192.0.2.0/24".to_owned());
    assert!(!world.is_closing(client));
    let now = world.now();
    world.core.topology(Arc::new(changed), now);
    assert!(world.is_closing(client) && admits(&world, "192.0.2.1"));
    assert!(admits(&world, "0.0.0.0"), "the process's own");
}

#[test]
fn commands_beyond_a_rate_wait_and_all_workers_count_together() {
    for limit in [("rate-limit", "10"), ("user-rate-limits", "default=10 other=1")] {
        let shared = crate::core::SharedLimits::default();
        let [mut first, mut second] = [(); 2].map(|()| world(&[limit]));
        let pongs = |world: &mut World, client| {
            world.core.client_output(client).unwrap().0.len() / "+PONG\r\n".len()
        };
        let [a, b] = [&mut first, &mut second].map(|world| {
            world.core.share_limits(shared.clone());
            let client = world.client();
            (0..8).for_each(|_| world.send(client, "PING"));
            client
        });
        assert_eq!((pongs(&mut first, a), pongs(&mut second, b)), (8, 2));
        second.pass(350, &[0, 1, 2]);
        assert_eq!(pongs(&mut second, b), 5);
    }
}

#[test]
fn who_leaves_under_a_rate_limit_holds_nobody_up() {
    for limit in [("rate-limit", "10"), ("user-rate-limits", "default=10")] {
        let mut world = world(&[limit]);
        let clients: Vec<_> = (0..100).map(|_| world.client()).collect();
        clients.iter().for_each(|client| world.send(*client, "PING"));
        for client in &clients[10..70] {
            assert!(world.is_throttled(*client));
            let now = world.now();
            world.core.client_gone(*client, now);
        }
        let mut answered_after = |ms| {
            world.pass(ms, &[0, 1, 2]);
            let output = |it: &&_| !world.core.client_output(**it).unwrap().0.is_empty();
            clients[70..].iter().filter(output).count()
        };
        assert!((15..=20).contains(&answered_after(2_000)), "the limit holds for those who stay");
        assert_eq!(answered_after(1_500), 30);
    }
}

#[test]
fn costly_commands_that_a_rate_limit_has_held_back_take_turns() {
    let mut world = world(&[("rate-limit", "10")]);
    let clients = [(); 90].map(|()| world.client());
    for (at, client) in clients.iter().enumerate() {
        world.send(*client, if at < 20 { "PING" } else { "COMMAND" });
    }
    world.core.base.allowance.book_local_work(
        &mut world.core.base.clients,
        clients[0].index,
        usize::MAX / 2,
    );
    let before = world.core.stats().commands;
    world.core.rates.release_throttled(&mut world.core.base, u64::MAX);
    world.core.settle();
    assert!(world.core.stats().commands - before < 20);
    assert!(world.is_throttled(clients[89]));
    world.pass(5000, &[0, 1, 2]);
    assert_eq!(world.core.stats().commands, 90);
}

#[test]
fn a_proxy_that_ends_answers_what_it_took_and_lets_transactions_end() {
    use crate::core::Drain;
    let mut world = world(&[]);
    let [idle, busy, brisk, slow] = [(); 4].map(|()| world.client());
    world.send(busy, "INCR a");
    world.send(brisk, "MULTI");
    world.send(slow, "MULTI");
    world.core.drain(Drain::Patient);
    assert_eq!([idle, busy, brisk].map(|client| world.is_closing(client)), [true, false, false]);
    world.send(busy, "INCR a");
    let taken = world.received_one(0);
    world.reply(0, &taken, ":1\r\n");
    world.send(brisk, "DISCARD");
    assert_eq!([busy, brisk, slow].map(|client| world.is_closing(client)), [true, true, false]);
    world.core.drain(Drain::Final);
    assert!(world.is_closing(slow));
}

#[test]
fn a_greedy_subscriber_is_cut_off_alone() {
    let mut world = world(&[("maxmemory-clients", "1048576")]);
    let (modest, greedy) = (world.client(), world.client());
    world.send(modest, "SUBSCRIBE a");
    world.confirm();
    // Each takes far more than its name.
    let names: String = (0..20_000).map(|number| format!(" {number}")).collect();
    world.send(greedy, &format!("SUBSCRIBE{names}"));
    world.confirm();
    assert_eq!(world.core.stats().clients_cut, 1);
    assert!(world.core.client_output(modest).is_some());
}

#[test]
fn a_reply_that_waits_for_a_registration_counts() {
    let mut world = world(&[]);
    world.core.base.clients.budget.limit(MIB, 1, Default::default());
    let client = world.client();
    world.send(client, &format!("MULTI\nSUBSCRIBE a\n{}EXEC", "COMMAND\n".repeat(100)));
    assert!(is_gone(&mut world, client));
    world.confirm();
}

#[test]
fn the_rest_of_a_transaction_is_not_run_when_its_client_is_cut_off() {
    let mut world = world(&[]);
    let [monitor, client] = [(); 2].map(|()| world.client());
    world.send(monitor, "MONITOR");
    world.confirm();
    world.told(monitor);
    leave_unread(&mut world, client, 1000);
    world.told(monitor);
    world.core.base.clients.budget.limit(400, 1, Default::default());
    world.send(client, "MULTI\nSET a 1\nDISCARD");
    assert!(is_gone(&mut world, client) && world.received(0).is_empty());
}
