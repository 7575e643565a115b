//! Commands that are answered here, and the checks before routing.

use super::*;
use crate::core::respond;
use holdfast_proto::frame::push::SlowClient;
use holdfast_proto::frame::{ReadOp, flags};
use std::assert_matches;

fn ask(world: &mut World, client: ClientKey, command: &str) -> String {
    world.send(client, command);
    world.told(client)
}

#[test]
fn authentication_comes_first() {
    let mut world = World::with(topology(1, "secret"));
    let client = world.client();
    let noauth = format!("-{}\r\n", respond::NOAUTH);
    assert_eq!(ask(&mut world, client, "GET a\nPING"), noauth.repeat(2));
    let wrong = format!("-{}\r\n", respond::WRONGPASS);
    assert_eq!(ask(&mut world, client, "AUTH no\nAUTH joe secret"), wrong.repeat(2));
    assert!(ask(&mut world, client, "HELLO 3").starts_with("-NOAUTH HELLO must be called"));
    assert_eq!(ask(&mut world, client, "HELLO 3 AUTH default no"), wrong);
    assert_eq!(ask(&mut world, client, "AUTH secret\nPING"), "+OK\r\n+PONG\r\n");
    let other = world.client();
    let hello = ask(&mut world, other, "HELLO 3 AUTH default secret SETNAME me");
    assert!(hello.starts_with("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n"), "{hello}");
    assert_eq!(ask(&mut world, other, "CLIENT GETNAME"), "$2\r\nme\r\n");
    assert_eq!(ask(&mut world, other, "RESET\nPING"), format!("+RESET\r\n{noauth}"));
}

#[test]
fn protocol_versions_are_checked() {
    let mut world = World::new(1);
    let client = world.client();
    assert_eq!(ask(&mut world, client, "HELLO 4"), "-NOPROTO unsupported protocol version\r\n");
    assert!(ask(&mut world, client, "HELLO x").starts_with("-ERR Protocol version is not"));
    assert!(ask(&mut world, client, "HELLO").starts_with("*14\r\n"));
    assert!(
        ask(&mut world, client, "AUTH x").starts_with("-ERR AUTH <password> called without any")
    );
}

#[test]
fn local_replies_keep_their_place() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "PING\nGET a\nPING\nECHO x");
    assert_eq!(world.told(client), "+PONG\r\n");
    let sent = world.received_one(0);
    world.reply(0, &sent, "$1\r\nv\r\n");
    assert_eq!(world.told(client), "$1\r\nv\r\n+PONG\r\n$1\r\nx\r\n");
}

#[test]
fn quit_answers_everything_first() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "GET a\nQUIT\nPING");
    assert!(!world.is_closing(client));
    let sent = world.received_one(0);
    world.reply(0, &sent, "$-1\r\n");
    assert_eq!(world.told(client), "$-1\r\n+OK\r\n");
    assert!(world.is_closing(client));
}

#[test]
fn protocol_errors_close() {
    let mut world = World::new(1);
    let client = world.client();
    let now = world.now();
    world.core.client_data(client, BytesMut::from(&b"*1\r\n!4\r\nPING\r\n"[..]), now);
    assert_eq!(world.told(client), "-ERR Protocol error: expected '$', got '!'\r\n");
    assert!(world.is_closing(client));
}

#[test]
fn requests_in_pieces_and_inline() {
    let mut world = World::new(1);
    let client = world.client();
    for byte in b"*2\r\n$4\r\nECHO\r\n$3\r\nabc\r\nPING\r\n" {
        let now = world.now();
        world.core.client_data(client, BytesMut::from(&[*byte][..]), now);
    }
    assert_eq!(world.told(client), "$3\r\nabc\r\n+PONG\r\n");
}

#[test]
fn http_is_cut_off() {
    for line in ["GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", "POST /x HTTP/1.1\r\n\r\nset a b\r\n"]
    {
        let mut world = World::new(1);
        let client = world.client();
        let now = world.now();
        world.core.client_data(client, BytesMut::from(line.as_bytes()), now);
        assert_eq!(world.told(client), "");
        assert!(world.is_closing(client));
        assert!(world.received(0).is_empty());
    }
}

#[test]
fn a_long_request_in_many_pieces_is_one_request() {
    let mut world = World::new(1);
    let client = world.client();
    let value = "v".repeat(300_000);
    let request =
        format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$300000\r\n{value}\r\n*1\r\n$4\r\nPING\r\n");
    for piece in request.as_bytes().chunks(1_000) {
        let now = world.now();
        world.core.client_data(client, BytesMut::from(piece), now);
    }
    let sent = world.received_one(0);
    assert_eq!(sent.text(), format!("SET a {value}"));
    world.reply(0, &sent, "+OK\r\n");
    assert_eq!(world.told(client), "+OK\r\n+PONG\r\n");
}

#[test]
fn select_chooses_the_database() {
    let mut world = World::new(1);
    let client = world.client();
    let told = ask(&mut world, client, "SELECT 16\nSELECT x\nSELECT 3");
    assert_eq!(
        told,
        format!("-{}\r\n-{}\r\n+OK\r\n", respond::DB_OUT_OF_RANGE, respond::NOT_AN_INTEGER)
    );
    world.send(client, "SET a 1");
    assert_eq!(world.received_one(0).header().db, 3);
}

#[test]
fn muted_replies() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(
        client,
        "CLIENT REPLY SKIP\nGET a\nPING\nCLIENT REPLY OFF\nPING\nGET b\nCLIENT REPLY ON",
    );
    let sent = world.received(0);
    assert_eq!(sent.len(), 2);
    for request in &sent {
        world.reply(0, request, "$-1\r\n");
    }
    assert_eq!(world.told(client), "+PONG\r\n+OK\r\n");
}

#[test]
fn cluster_and_sentinel_clients_are_sent_here() {
    let mut world = World::new(2);
    let client = world.client();
    let slots = ask(&mut world, client, "CLUSTER SLOTS");
    assert!(
        slots.starts_with("*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$13\r\nproxy.example\r\n:6380\r\n"),
        "{slots}"
    );
    assert_eq!(ask(&mut world, client, "CLUSTER KEYSLOT foo"), ":12182\r\n");
    assert_eq!(
        ask(&mut world, client, "SENTINEL get-master-addr-by-name any"),
        "*2\r\n$13\r\nproxy.example\r\n$4\r\n6380\r\n"
    );
    assert!(ask(&mut world, client, "CLUSTER MEET x 1").starts_with("-ERR"));
}

#[test]
fn cluster_clients_without_tls_are_told_the_plain_port() {
    let mut world = World::new(1);
    world.core.base.config.plain_port = 7000;
    let (addr, now) = ("10.0.0.1:1234".parse().unwrap(), world.now());
    let mut connect =
        |local: &str| world.core.client_connected(addr, local.parse().unwrap(), now).unwrap();
    let (plain, tls) = (connect("10.0.0.9:7000"), connect("10.0.0.9:6380"));
    for (client, port, other) in [(plain, "6379", "6380"), (tls, "6380", "6379")] {
        for command in ["CLUSTER SLOTS", "CLUSTER NODES", "SENTINEL get-master-addr-by-name x"] {
            let told = ask(&mut world, client, command);
            assert!(told.contains(port) && !told.contains(other), "{command}: {told}");
        }
        let shards = ask(&mut world, client, "CLUSTER SHARDS");
        assert!(shards.contains("$4\r\nport\r\n:6379\r\n$8\r\ntls-port\r\n:6380\r\n"), "{shards}");
    }
}

#[test]
fn what_a_server_without_modules_says() {
    let mut world = World::new(1);
    let client = world.client();
    assert_eq!(ask(&mut world, client, "MODULE LIST"), "*0\r\n");
    assert!(ask(&mut world, client, "MODULE LOAD x").starts_with("-ERR"));
    assert_eq!(ask(&mut world, client, "COMMAND GETKEYS EVAL script 0"), "*0\r\n");
    assert_eq!(ask(&mut world, client, "COMMAND GETKEYS EVAL script none"), "*0\r\n");
    let none = "-ERR The command has no key arguments\r\n";
    assert_eq!(ask(&mut world, client, "COMMAND GETKEYS PING x"), none);
    let wrong = "-ERR Invalid arguments specified for command\r\n";
    assert_eq!(ask(&mut world, client, "COMMAND GETKEYS ZUNION 0 x"), wrong);
    assert!(ask(&mut world, client, "COMMAND LIST").contains("client|list"));
}

#[test]
fn what_the_cluster_does_itself_is_refused() {
    let mut world = World::new(1);
    let client = world.client();
    for command in ["SYNC", "FAILOVER", "REPLICAOF no one"] {
        let told = ask(&mut world, client, command);
        assert!(told.contains("Holdfast does this itself"), "{command}: {told}");
    }
}

#[test]
fn introspection_that_libraries_need() {
    let mut world = World::new(1);
    let client = world.client();
    assert_eq!(
        ask(&mut world, client, "CONFIG GET databases"),
        "*2\r\n$9\r\ndatabases\r\n$2\r\n16\r\n"
    );
    assert!(ask(&mut world, client, "CONFIG GET max*").contains("maxmemory-policy"));
    assert_eq!(
        ask(&mut world, client, "CONFIG SET maxmemory 0\nCONFIG RESETSTAT"),
        "+OK\r\n+OK\r\n"
    );
    assert!(ask(&mut world, client, "CONFIG SET nothing 1").starts_with("-ERR Unknown option"));
    assert_eq!(
        ask(&mut world, client, "COMMAND GETKEYS MSET a 1 b 2"),
        "*2\r\n$1\r\na\r\n$1\r\nb\r\n"
    );
    assert!(ask(&mut world, client, "COMMAND INFO get").starts_with("*1\r\n*10\r\n$3\r\nget\r\n"));
    assert!(ask(&mut world, client, "COMMAND COUNT").starts_with(':'));
    let list = ask(&mut world, client, "CLIENT LIST");
    assert!(list.contains("addr=10.0.0.1:1234") && list.contains("cmd=client"), "{list}");
    assert_eq!(
        ask(&mut world, client, "CLIENT NOSUCH"),
        "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP.\r\n"
    );
}

#[test]
fn clients_are_killed_and_counted() {
    let mut world = World::new(1);
    let (one, two) = (world.client(), world.client());
    world.send(two, "CLIENT ID");
    let id = world.told(two).trim_start_matches(':').trim().to_owned();
    assert_eq!(ask(&mut world, one, &format!("CLIENT KILL ID {id}")), ":1\r\n");
    assert!(world.is_closing(two) && !world.is_closing(one));
    for _ in 0..98 {
        world.client();
    }
    let addr = "10.0.0.1:1".parse().unwrap();
    let now = world.now();
    assert!(world.core.client_connected(addr, addr, now).is_none());
}

#[test]
fn pause_and_unpause() {
    let mut world = World::new(1);
    let (admin, client) = (world.client(), world.client());
    world.send(admin, "CLIENT PAUSE 10000 WRITE");
    for link in 0..3 {
        world.received(link);
        assert_eq!(world.registered.pop(), Some((link, 1, "pause  1".to_owned())));
        world.push(link, Response::Registered { number: 1 });
    }
    assert_eq!(world.told(admin), "+OK\r\n");
    world.send(client, "GET b\nSET a 1\nPING");
    assert_eq!(texts(&world.received(0)), ["GET b"]);
    assert_eq!(ask(&mut world, admin, "CLIENT UNPAUSE"), "+OK\r\n");
    world.pass(20, &[0]);
    assert_eq!(texts(&world.received(0)), ["SET a 1"]);
    assert_eq!(world.registered.pop(), Some((0, 2, "pause  0".to_owned())));
}

#[test]
fn a_pause_ends_with_a_retirement() {
    let mut world = World::new(1);
    let admin = world.client();
    ask(&mut world, admin, "CLIENT PAUSE 99999999");
    let own = v1::ProxyInfo {
        id: 7,
        workers: vec![world.core.worker().number().0],
        ..Default::default()
    };
    for (proxies, is_paused) in [(vec![own.clone()], true), (vec![own], true), (vec![], false)] {
        let topology = v1::Topology { proxies, ..(*world.core.base.topology).clone() };
        world.core.topology(topology.into(), world.now());
        world.pass(20, &[]);
        assert_eq!(world.core.base.clients.pause.is_some(), is_paused);
    }
}

#[test]
fn a_later_pause_neither_shortens_nor_eases_an_earlier_one() {
    let mut world = World::new(1);
    let (admin, client) = (world.client(), world.client());
    ask(&mut world, admin, "CLIENT PAUSE 10000\nCLIENT PAUSE 10 WRITE");
    world.send(client, "GET b");
    world.pass(9_000, &[0, 1, 2]);
    assert!(world.received(0).is_empty());
    assert_eq!(world.core.stats().clients_blocked, 1);
    world.pass(2_000, &[0, 1, 2]);
    assert_eq!(texts(&world.received(0)), ["GET b"]);
}

#[test]
fn a_pause_of_writes_holds_up_what_may_write() {
    let mut world = World::new(1);
    let admin = world.client();
    ask(&mut world, admin, "CLIENT PAUSE 10000 WRITE");
    let mut passes = |commands: &str| {
        let client = world.client();
        world.send(client, commands);
        !world.received(0).is_empty()
    };
    for held in ["PUBLISH c m", "PFCOUNT k", "EVAL return 0", "MULTI\nSET a 1\nEXEC"] {
        assert!(!passes(held), "{held}");
    }
    for passing in ["GET k", "EVAL_RO return 0", "FCALL_RO f 0", "MULTI\nGET a\nEXEC"] {
        assert!(passes(passing), "{passing}");
    }
}

#[test]
fn other_workers_are_asked_about_their_clients() {
    let mut world = World::new(1);
    world.core.base.config.worker_count = 2;
    let client = world.client();
    world.take_actions();
    world.send(client, "CLIENT KILL ID 77\nPING");
    let asked = world.take_actions();
    let [Action::AskWorkers { ask, request }] = &asked[..] else { panic!("{asked:?}") };
    assert_eq!(world.told(client), "");
    // Another worker would say:
    let now = world.now();
    assert_eq!(world.core.answer_worker(request, now), ":0\r\n");
    world.core.workers_answered(*ask, &[Bytes::from_static(b":1\r\n")], now);
    assert_eq!(world.told(client), ":1\r\n+PONG\r\n");
    world.send(client, "CLIENT LIST");
    let asked = world.take_actions();
    let [Action::AskWorkers { ask, .. }] = &asked[..] else { panic!("{asked:?}") };
    world.core.workers_answered(*ask, &[Bytes::from_static(b"$6\r\nid=78\n\r\n")], now);
    let list = world.told(client);
    assert!(list.contains("cmd=client") && list.ends_with("id=78\n\r\n"), "{list}");
}

/// Gives this answer to all that the other workers were asked; how much that was.
fn others_answer(world: &mut World, answer: &[u8]) -> usize {
    let asked = world.take_actions();
    for action in &asked {
        let Action::AskWorkers { ask, .. } = action else { panic!("{action:?}") };
        world.core.workers_answered(*ask, &[Bytes::copy_from_slice(answer)], world.now());
    }
    asked.len()
}

fn one_of_two_workers() -> (World, ClientKey) {
    let mut world = World::new(1);
    world.core.base.config.worker_count = 2;
    let client = world.client();
    world.take_actions();
    (world, client)
}

#[test]
fn other_workers_are_asked_in_transactions_too() {
    let (mut world, client) = one_of_two_workers();
    world.send(client, "MULTI\nCLIENT UNPAUSE\nPING\nCLIENT KILL ID 77\nEXEC\nPING");
    assert_eq!(others_answer(&mut world, b"+OK\r\n"), 1);
    assert_eq!(others_answer(&mut world, b":1\r\n"), 1);
    assert!(world.told(client).ends_with("*3\r\n+OK\r\n+PONG\r\n:1\r\n+PONG\r\n"));
}

#[test]
fn a_client_that_leaves_during_its_transaction_leaves_no_pause() {
    let (mut world, client) = one_of_two_workers();
    world.send(client, "MULTI\nCLIENT PAUSE 99999\nCLIENT LIST\nCLIENT UNPAUSE\nEXEC");
    world.core.client_gone(client, world.now());
    assert_eq!([(); 3].map(|()| others_answer(&mut world, b"+OK\r\n")), [1, 1, 0]);
    let next = world.client();
    world.send(next, "SET a 1");
    assert_eq!(texts(&world.received(0)), ["SET a 1"]);
}

#[test]
fn an_order_that_a_proxy_may_have_missed_is_not_called_done() {
    let (mut world, client) = one_of_two_workers();
    for (command, told) in
        [("CLIENT UNPAUSE", "-TRYAGAIN"), ("ACL LOG", "*0"), ("CLIENT LIST", "$")]
    {
        world.send(client, command);
        others_answer(&mut world, &crate::core::SILENCE);
        assert!(world.told(client).starts_with(told), "{command}");
    }
}

#[test]
fn few_lists_of_all_clients_are_under_way_at_a_time() {
    let (mut world, operator) = one_of_two_workers();
    world.core.base.config.clients_max = None;
    let clients: Vec<_> = (1..1024).map(|_| world.client()).collect();
    for client in &clients[..300] {
        world.send(*client, "CLIENT LIST ID 1");
    }
    world.send(operator, "CLIENT LIST\nCLIENT KILL ID 77777");
    assert_eq!(others_answer(&mut world, b":1\r\n"), 256 + 1);
    let told = world.told(operator);
    assert!(told.starts_with("-TRYAGAIN") && told.ends_with(":1\r\n"), "{told}");
}

/// The changes that the core asks the shell for.
fn proposals(world: &mut World) -> Vec<(usize, Change)> {
    let mut changes = Vec::new();
    for action in world.take_actions() {
        if let Action::Propose { ask, change } = action {
            changes.push((ask, change));
        }
    }
    changes
}

fn settings(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn a_setting_is_answered_when_it_can_be_read() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "CONFIG SET TIMEOUT 60 maxmemory 1mb\nCONFIG GET timeout");
    let asked = proposals(&mut world);
    let changes = settings(&[("timeout", "60"), ("maxmemory", "1048576")]);
    assert_eq!(asked, [(0, Change::Settings(changes.clone()))]);
    let now = world.now();
    for link in 0..3 {
        world.push(link, Response::Follows { version: 1 });
    }
    world.core.proposed(0, Ok(2), now);
    assert_eq!(world.told(client), "", "this proxy does not have it yet");
    let mut changed = topology(1, "");
    changed.version = 2;
    changed.spec.as_mut().unwrap().settings.extend(changes);
    world.core.topology(Arc::new(changed), now);
    world.push(0, Response::Follows { version: 2 });
    world.push(1, Response::Follows { version: 3 });
    assert_eq!(world.told(client), "", "a node does not have it yet");
    world.push(2, Response::Follows { version: 2 });
    assert_eq!(world.told(client), "+OK\r\n*2\r\n$7\r\ntimeout\r\n$2\r\n60\r\n");
    // Nothing to change, nothing to ask.
    assert_eq!(ask(&mut world, client, "CONFIG SET maxmemory 1024kb"), "+OK\r\n");
    assert!(proposals(&mut world).is_empty());
}

#[test]
fn sentinels_that_refuse_or_are_away_are_named() {
    let mut world = World::new(1);
    let client = world.client();
    for (result, text) in [
        (Err(ChangeError::Refused("no".to_owned())), "-ERR no\r\n"),
        (Err(ChangeError::Unavailable), "-ERR the sentinels do not answer; "),
    ] {
        world.send(client, "CONFIG SET timeout 60");
        let (ask, _) = proposals(&mut world)[0];
        let now = world.now();
        world.core.proposed(ask, result, now);
        assert!(world.told(client).starts_with(text));
    }
}

#[test]
fn bad_settings_get_the_errors_of_redis() {
    let mut world = World::new(1);
    let client = world.client();
    let failed = |name: &str, why: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {why}\r\n")
    };
    let cases = [
        (
            "foo bar",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'\r\n".to_owned(),
        ),
        ("timeout", "-ERR wrong number of arguments for 'config|set' command\r\n".to_owned()),
        ("timeout x", failed("timeout", "argument couldn't be parsed into an integer")),
        (
            "maxmemory 1 timeout -1",
            failed("timeout", "argument must be between 0 and 2147483647 inclusive"),
        ),
        ("timeout 1 timeout 2", failed("timeout", "duplicate parameter")),
        ("databases 3", failed("databases", "can't set immutable config")),
        ("latency-tracking 3", failed("latency-tracking", "argument must be 'yes' or 'no'")),
        ("maxmemory 10%", failed("maxmemory", "argument must be a memory value")),
    ];
    for (command, expected) in cases {
        assert_eq!(ask(&mut world, client, &format!("CONFIG SET {command}")), expected);
    }
    assert!(proposals(&mut world).is_empty());
}

#[test]
fn a_read_that_may_wait_is_a_record() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "XREAD STREAMS s 0");
    let read = world.received_one(0);
    assert_eq!(read.seq(), 0);
    world.reply(0, &read, "*-1\r\n");
    world.send(client, "XREAD COUNT 1 BLOCK 0 STREAMS s $\nPING");
    let waiting = world.received_one(0);
    assert_eq!(waiting.header().seq, 1);
    world.answer(0, waiting.tag(), AnswerStatus::Blocked, b"");
    assert_eq!(world.told(client), "*-1\r\n");
    world.reply(0, &waiting, "*0\r\n");
    assert_eq!(world.told(client), "*0\r\n+PONG\r\n");
}

#[test]
fn streams_are_routed_by_their_keys() {
    let mut world = World::new(2);
    let client = world.client();
    let keys = [1, 2].map(|shard| key_of_shard(shard, 2));
    world.send(client, &format!("XREADGROUP GROUP g c STREAMS {} {} 0 0", keys[0], keys[1]));
    assert!(world.told(client).contains(respond::NO_TRANSACTIONS));
    for command in ["XREAD STREAMS", "XREADGROUP GROUP STREAMS c STREAMS"] {
        world.send(client, &format!("{command} {} 0", keys[1]));
        let sent = world.received_one(1);
        assert_eq!(sent.text(), format!("{command} {} 0", keys[1]));
        world.reply(1, &sent, "*-1\r\n");
        assert_eq!(world.told(client), "*-1\r\n");
    }
}

/// In the order of the queue, and after the shard has executed its part.
#[test]
fn settings_can_be_changed_in_a_transaction() {
    let mut world = World::new(1);
    let client = world.client();
    ask(
        &mut world,
        client,
        "MULTI\nCONFIG GET timeout\nCONFIG SET timeout 60\nCONFIG SET x 1\nSET a 1",
    );
    world.take_actions();
    world.send(client, "EXEC\nPING");
    assert!(world.take_actions().is_empty());
    let exec = world.received_one(0);
    world.reply(0, &exec, "*1\r\n+OK\r\n");
    let propose = world.take_actions().pop();
    let Some(Action::Propose { ask: asked, .. }) = propose else { panic!("{propose:?}") };
    assert_eq!(world.told(client), "");
    let now = world.now();
    world.core.proposed(asked, Ok(1), now);
    let told = world.told(client);
    assert!(
        told.starts_with("*4\r\n*2\r\n$7\r\ntimeout\r\n$1\r\n0\r\n+OK\r\n-ERR Unknown"),
        "{told}"
    );
    assert!(told.ends_with("\r\n+OK\r\n+PONG\r\n"), "{told}");
}

#[test]
fn idle_clients_stay_unless_the_settings_or_the_profile_say_otherwise() {
    let stays = |given: &[(&str, &str)], seconds: u64| {
        let mut topology = topology(1, "");
        topology.spec.as_mut().unwrap().settings.extend(settings(given));
        let mut world = World::with(topology);
        let client = world.client();
        world.pass(seconds * 1000, &[0, 1, 2]);
        !world.is_closing(client)
    };
    assert!(stays(&[], 200));
    assert!(stays(&[("command-profile", "managed")], 140));
    assert!(!stays(&[("command-profile", "managed")], 155));
    assert!(stays(&[("command-profile", "managed"), ("timeout", "0")], 200));
    assert!(!stays(&[("timeout", "10")], 15));
}

#[test]
fn one_reply_is_skipped_at_a_time() {
    let mut world = World::new(1);
    let client = world.client();
    let skip = "CLIENT REPLY SKIP";
    assert_eq!(ask(&mut world, client, &format!("{skip}\n{skip}\nPING\nECHO x")), "$1\r\nx\r\n");
    // The write waits for the read, and is dispatched twice.
    world.send(client, &format!("GET a\n{skip}\nSET a 1\nPING"));
    let read = world.received_one(0);
    world.reply(0, &read, "$-1\r\n");
    let write = world.received_one(0);
    world.reply(0, &write, "+OK\r\n");
    assert_eq!(world.told(client), "$-1\r\n+PONG\r\n");
}

#[test]
fn slow_logs_are_told_whose_commands_they_have() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "CLIENT SETNAME worker-7\nGET a");
    let slow = world.received_one(0);
    world.pass(20, &[0, 1, 2]);
    world.reply(0, &slow, "$-1\r\n");
    world.push(0, Response::Slow { tag: slow.tag(), entry: 3 });
    let Received::Read(told) = world.received_one(0) else { panic!() };
    let expected = SlowClient { entry: 3, addr: b"10.0.0.1:1234", name: b"worker-7" };
    assert_eq!((told.op, SlowClient::decode(&told.body)), (ReadOp::NameSlow, Some(expected)));
    // Nobody remembers one that cannot be in the log.
    world.reply(0, &Received::Read(told), "+OK\r\n");
    world.send(client, "GET a");
    let fast = world.received_one(0);
    world.reply(0, &fast, "$-1\r\n");
    world.push(0, Response::Slow { tag: fast.tag(), entry: 4 });
    assert!(world.received(0).is_empty());
}

#[test]
fn monitors_are_told_what_others_run() {
    let mut world = World::new(1);
    let (watcher, client) = (world.client(), world.client());
    // The nodes tell what scripts run, so they are to know.
    assert_eq!(ask(&mut world, watcher, "MONITOR"), "");
    for link in 0..3 {
        world.received(link);
        assert_eq!(world.registered.pop(), Some((link, 1, "monitor  1".to_owned())));
        world.push(link, Response::Registered { number: 1 });
    }
    assert_eq!(world.told(watcher), "+OK\r\n");
    assert_eq!(world.take_actions().last(), Some(&Action::Monitoring { on: true }));
    // The time of a line is left out.
    let heard = |world: &mut World| {
        let told = world.told(watcher);
        told.lines().map(|line| line.split_once(' ').unwrap().1.to_owned()).collect::<Vec<_>>()
    };
    world.send(client, "SELECT 2\nGET a\"b\nAUTH x\nCONFIG GET x");
    let wanted = ["\"SELECT\" \"2\"", "\"GET\" \"a\\\"b\"", "\"AUTH\" \"(redacted)\""];
    assert_eq!(heard(&mut world), wanted.map(|line| format!("[2 10.0.0.1:1234] {line}")));
    let sent = world.received_one(0);
    world.reply(0, &sent, "$-1\r\n");
    let command = Bytes::from_static(b"*2\r\n$3\r\nget\r\n$1\r\na\r\n");
    world.push(0, Response::Called { db: 3, command });
    assert_eq!(heard(&mut world), ["[3 lua] \"get\" \"a\""]);
    // A transaction is shown when it runs.
    world.send(client, "MULTI\nSET a 1\nDISCARD\nMULTI\nSET a 1\nPING");
    let begun = ["MULTI", "DISCARD", "MULTI"].map(|word| format!("[2 10.0.0.1:1234] \"{word}\""));
    assert_eq!(heard(&mut world), begun);
    world.send(client, "EXEC");
    let run = ["\"SET\" \"a\" \"1\"", "\"PING\"", "\"EXEC\""];
    assert_eq!(heard(&mut world), run.map(|line| format!("[2 10.0.0.1:1234] {line}")));
    let sent = world.received_one(0);
    world.reply(0, &sent, "*1\r\n+OK\r\n");
    assert!(world.told(client).ends_with("*2\r\n+OK\r\n+PONG\r\n"));
    // What other workers' clients run.
    world.core.monitored(&Bytes::from_static(b"+1.000000 [0 x] \"PING\"\r\n"));
    assert_eq!(world.told(watcher), "+1.000000 [0 x] \"PING\"\r\n");
    world.send(watcher, "RESET");
    for link in 0..3 {
        world.push(link, Response::Registered { number: 2 });
    }
    assert_eq!(world.told(watcher), "+RESET\r\n");
    world.send(client, "PING");
    assert_eq!(world.told(watcher), "");
    assert_eq!(world.take_actions().last(), Some(&Action::Monitoring { on: false }));
    // Clients of other workers watch: they get the line through the shell.
    world.core.set_monitors_elsewhere(true);
    world.send(client, "PING");
    assert_matches!(world.take_actions().last(), Some(Action::Monitored { .. }));
}

#[test]
fn debug_is_for_test_suites_only() {
    let mut world = World::new(1);
    let client = world.client();
    for command in ["DEBUG SLEEP 1", "DEBUG OBJECT key"] {
        let told = ask(&mut world, client, command);
        assert!(told.starts_with("-ERR DEBUG command not allowed."), "{told}");
    }
    let mut allowed = topology(1, "");
    allowed.version = 2;
    let settings = settings(&[("enable-debug-command", "yes")]);
    allowed.spec.as_mut().unwrap().settings.extend(settings);
    let now = world.now();
    world.core.topology(Arc::new(allowed), now);
    assert_eq!(ask(&mut world, client, "DEBUG ERROR OOPS"), "-OOPS\r\n");
    world.send(client, "DEBUG OBJECT key");
    let sent = world.received_one(0);
    assert!(matches!(sent, Received::Read(_)) && sent.text() == "DEBUG OBJECT key");
    world.reply(0, &sent, "+Value at:0x0\r\n");
    assert_eq!(world.told(client), "+Value at:0x0\r\n");
    assert_eq!(ask(&mut world, client, "DEBUG STRINGMATCH-LEN 10 *b"), ":0\r\n");
    world.send(client, "DEBUG SLEEP 0.5\nPING");
    world.pass(400, &[0, 1, 2]);
    assert_eq!(world.told(client), "");
    world.pass(200, &[0, 1, 2]);
    assert_eq!(world.told(client), "+OK\r\n+PONG\r\n");
}

#[test]
fn latency_is_shown_by_command_and_by_event() {
    let mut world = World::new(1);
    let mut watched = topology(1, "");
    watched.version = 2;
    let settings = settings(&[("latency-monitor-threshold", "50")]);
    watched.spec.as_mut().unwrap().settings.extend(settings);
    let now = world.now();
    world.core.topology(Arc::new(watched), now);
    let client = world.client();
    for milliseconds in [10, 100] {
        world.send(client, "GET a");
        let sent = world.received_one(0);
        world.pass(milliseconds, &[0, 1, 2]);
        world.reply(0, &sent, "$-1\r\n");
    }
    world.told(client);
    let latest = ask(&mut world, client, "LATENCY LATEST");
    assert!(latest.starts_with("*1\r\n*4\r\n$12\r\nfast-command\r\n:"), "{latest}");
    assert!(latest.ends_with(":100\r\n:100\r\n"), "{latest}");
    let histogram = ask(&mut world, client, "LATENCY HISTOGRAM get set");
    assert!(histogram.starts_with("*2\r\n$3\r\nget\r\n*4\r\n$5\r\ncalls\r\n:2\r\n"), "{histogram}");
    assert_eq!(ask(&mut world, client, "LATENCY RESET\nLATENCY LATEST"), ":1\r\n*0\r\n");
    assert!(ask(&mut world, client, "LATENCY GRAPH x").starts_with("-ERR No samples"));
    world.send(client, "INFO latencystats commandstats");
    let sent = world.received_one(0);
    world.reply(0, &sent, "$8\r\nkeys:0\r\n\r\n");
    let info = world.told(client);
    assert!(info.contains("latency_percentiles_usec_get:p50="), "{info}");
    assert!(info.contains("cmdstat_latency|latest:calls=2,"), "{info}");
}

#[test]
fn a_slot_is_asked_about_where_it_is() {
    let mut world = World::new(3);
    let client = world.client();
    world.send(client, "CLUSTER COUNTKEYSINSLOT 16000");
    assert_eq!(texts(&world.received(2)), ["CLUSTER COUNTKEYSINSLOT 16000"]);
    let other = world.client();
    world.send(other, "CLUSTER GETKEYSINSLOT 0 10");
    assert_eq!(texts(&world.received(0)), ["CLUSTER GETKEYSINSLOT 0 10"]);
    let third = world.client();
    let bad = "-ERR Invalid or out of range slot\r\n";
    assert_eq!(ask(&mut world, third, "CLUSTER COUNTKEYSINSLOT 16384"), bad);
    let bad = "-ERR Invalid slot or number of keys\r\n";
    assert_eq!(ask(&mut world, third, "CLUSTER GETKEYSINSLOT 0 -1"), bad);
}

#[test]
fn no_touch_goes_with_every_command_of_its_client() {
    let mut world = World::new(2);
    let client = world.client();
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let flags_of = |received: &Received| match received {
        Received::Write { header, .. } => header.flags,
        Received::Read(read) => read.flags,
    };
    world.send(client, &format!("CLIENT NO-TOUCH ON\nSET {a} 1\nGET {a}\nMGET {a} {b}"));
    let sent: Vec<Received> =
        [world.received(0), world.received(1)].into_iter().flatten().collect();
    assert_eq!(sent.len(), 4, "{sent:?}");
    assert!(sent.iter().all(|sent| flags_of(sent) & flags::NO_TOUCH != 0), "{sent:?}");
    let other = world.client();
    world.send(other, &format!("GET {a}"));
    assert_eq!(flags_of(&world.received_one(0)) & flags::NO_TOUCH, 0);
}

#[test]
fn every_command_exists_whatever_version_is_reported() {
    let mut world = World::new(1);
    let client = world.client();
    let mut version = 1;
    let mut told = |edition: &str| {
        version += 1;
        let mut changed = topology(1, "");
        changed.version = version;
        changed.spec.as_mut().unwrap().settings.extend(settings(&[("compatibility", edition)]));
        let now = world.now();
        world.core.topology(Arc::new(changed), now);
        ask(
            &mut world,
            client,
            "HEXPIRE\nDELIFEQ\nLMOVEM\nCOMMAND LIST FILTERBY PATTERN lmovem\nHELLO",
        )
    };
    for (edition, version) in
        [("7.2", "7.2.4"), ("7.4", "7.4.0"), ("8", "8.4.0"), ("valkey", "9.0.0")]
    {
        let told = told(edition);
        for name in ["hexpire", "delifeq", "lmovem"] {
            assert!(
                told.contains(&format!("-ERR wrong number of arguments for '{name}'")),
                "{told}"
            );
        }
        assert!(told.contains("\r\n*1\r\n$6\r\nlmovem\r\n"), "{told}");
        assert!(told.contains(&format!("\r\n{version}\r\n")), "{told}");
    }
    assert!(told("valkey").contains("\r\nvalkey\r\n"));
}
