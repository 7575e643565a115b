//! Users, what they may do, and what happens to their connections.

use super::*;
use holdfast_proto::acl::User;
use holdfast_proto::internal;

/// A cluster of one shard with these users.
pub(super) fn with_users(users: &[(&str, &str)]) -> v1::Topology {
    let mut topology = topology(1, "");
    let spec = topology.spec.as_mut().unwrap();
    spec.users = users.iter().map(|(n, r)| ((*n).to_owned(), (*r).to_owned())).collect();
    topology
}

const READER: &str =
    "on nopass ~a* resetchannels -@all +@read +multi +exec +config|get +acl|whoami";

fn ask(world: &mut World, client: ClientKey, command: &str) -> String {
    world.send(client, command);
    world.told(client)
}

/// What the core asks the sentinels for: name, rules expected now, new rules.
fn changes(world: &mut World) -> Vec<(String, String, String)> {
    let mut all = Vec::new();
    for action in world.take_actions() {
        if let Action::Propose { change: Change::Users(users), .. } = action {
            all.extend(users.into_iter().map(|c| (c.name, c.expected, c.rules)));
        }
    }
    all
}

fn update(world: &mut World, version: u64, users: &[(&str, &str)]) {
    let mut changed = with_users(users);
    changed.version = version;
    let now = world.now();
    world.core.topology(Arc::new(changed), now);
}

#[test]
fn a_subscriber_that_may_not_listen_any_more_is_disconnected() {
    let rules = |channels: &str| format!("on nopass ~* resetchannels {channels} +@all");
    let mut world = World::with(with_users(&[("joe", &rules("&news* &a?"))]));
    let (joe, other) = (world.client(), world.client());
    for client in [joe, other] {
        ask(&mut world, client, "AUTH joe x");
    }
    ask(&mut world, joe, "SUBSCRIBE news1\nPSUBSCRIBE a?");
    ask(&mut world, other, "SUBSCRIBE news1");
    update(&mut world, 2, &[("joe", &rules("&news*"))]);
    // The pattern has to be allowed to the letter.
    assert!(world.is_closing(joe));
    assert!(!world.is_closing(other));
    update(&mut world, 3, &[("joe", &rules("&new"))]);
    assert!(world.is_closing(other));
}

#[test]
fn subscriptions_are_checked_again_within_a_bound() {
    let slow: Vec<_> = (0..500).map(|at| format!("&*a?b{at}*")).collect();
    let rules = |more: &str| format!("on nopass resetchannels {} &z* {more} +@all", slow.join(" "));
    let mut world = World::with(with_users(&[("joe", &rules("&old"))]));
    let joe = world.client();
    ask(&mut world, joe, "AUTH joe x");
    let channels: Vec<_> = (0..600).map(|at| format!("z{}{at}", "a".repeat(100))).collect();
    ask(&mut world, joe, &format!("SUBSCRIBE {}", channels.join(" ")));
    update(&mut world, 2, &[("joe", &rules("&old")), ("ann", "on")]);
    update(&mut world, 3, &[("joe", &rules("&old &new"))]);
    assert!(!world.is_closing(joe), "it has lost nothing");
    update(&mut world, 4, &[("joe", &rules("&new"))]);
    assert!(world.is_closing(joe));
}

#[test]
fn the_selectors_of_a_user_share_one_bound() {
    let rules = |count| {
        let slow = (0..count).map(|at| format!("(+get ~*{}b{at}*)", "a".repeat(400)));
        format!("on nopass {} (+get ~a*)", slow.collect::<Vec<_>>().join(" "))
    };
    let mut world = World::with(with_users(&[("joe", &rules(1)), ("ann", &rules(7))]));
    let (client, get) = (world.client(), format!("GET {}", "a".repeat(100_000)));
    ask(&mut world, client, "AUTH ann x");
    assert!(ask(&mut world, client, &get).starts_with("-NOPERM"));
    ask(&mut world, client, "AUTH joe x");
    assert_eq!(ask(&mut world, client, &get), "");
}

#[test]
fn commands_that_are_slow_to_check_take_turns() {
    let rules = format!("on nopass ~*{}b* ~a* +@all", "a".repeat(400));
    let get = format!("GET {}\n", "a".repeat(4000));
    for flood in [get.clone(), format!("ACL DRYRUN joe {get}")] {
        let mut world = World::with(with_users(&[("joe", &rules)]));
        let (client, other) = (world.client(), world.client());
        ask(&mut world, client, "AUTH joe x");
        world.send(client, &flood.repeat(50));
        assert!(world.core.stats().commands < 25 && world.is_throttled(client));
        let before = world.core.stats().commands;
        let newcomer = world.client();
        world.send(newcomer, &format!("AUTH joe x\n{flood}"));
        assert_eq!(world.core.stats().commands, before + 1, "there may be thousands with one each");
        let set = format!("AUTH joe x\nSET a {}", "v".repeat(4000));
        assert_eq!(ask(&mut world, other, &set), "+OK\r\n");
        assert_eq!(world.core.stats().commands, before + 3, "its key is short");
    }
}

#[test]
fn a_wait_ends_when_its_user_loses_the_right_to_it() {
    let mut world = World::with(with_users(&[("joe", "on nopass ~q ~r +@all")]));
    let (client, late) = (world.client(), world.client());
    ask(&mut world, client, "AUTH joe x\nBLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    update(&mut world, 2, &[("joe", "on nopass ~q +@all")]);
    assert!(world.received(0).is_empty());
    ask(&mut world, late, "AUTH joe x\nBLPOP q 0");
    let under_way = world.received_one(0);
    update(&mut world, 3, &[("joe", "on nopass ~r +@all")]);
    let Received::Write { body, .. } = &world.received(0)[0] else { panic!() };
    assert_eq!(body[8], holdfast_proto::frame::UnblockReason::Released as u8);
    world.reply(0, &under_way, "*2\r\n$1\r\nq\r\n$5\r\ntaken\r\n");
    assert!(world.told(late).contains("taken") && !world.is_closing(client));
}

#[test]
fn a_wait_that_begins_after_its_user_has_lost_the_right_to_it_ends() {
    let mut world = World::with(with_users(&[("joe", "on nopass ~q +@all")]));
    let client = world.client();
    ask(&mut world, client, "AUTH joe x\nBLPOP q 0");
    let under_way = world.received_one(0);
    update(&mut world, 2, &[("joe", "on nopass ~r +@all")]);
    assert!(world.received(0).is_empty());
    world.answer(0, under_way.tag(), AnswerStatus::Blocked, b"");
    let Received::Write { body, .. } = world.received_one(0) else { panic!() };
    assert_eq!(body[8], holdfast_proto::frame::UnblockReason::Released as u8);
}

#[test]
fn the_commands_of_a_transaction_are_checked_again_within_one_bound() {
    let rules =
        |keys| format!("on nopass +multi +exec (+get ~*{}b*) (+get {keys})", "a".repeat(400));
    let mut world = World::with(with_users(&[("joe", &rules("~a* ~b"))]));
    let (first, second) = (world.client(), world.client());
    for client in [first, second] {
        ask(&mut world, client, "AUTH joe x\nMULTI");
        for _ in 0..7 {
            assert_eq!(
                ask(&mut world, client, &format!("GET {}", "a".repeat(100_000))),
                "+QUEUED\r\n"
            );
            world.pass(1000, &[0, 1, 2]);
        }
    }
    update(&mut world, 2, &[("joe", &rules("~a* ~b")), ("ann", "on")]);
    assert_eq!(ask(&mut world, first, "EXEC"), "", "it has lost nothing");
    update(&mut world, 3, &[("joe", &rules("~a*"))]);
    assert!(ask(&mut world, second, "EXEC").starts_with("-EXECABORT"));
}

#[test]
fn a_queued_sort_loses_the_right_to_read_every_key() {
    let mut world = World::with(with_users(&[("joe", "on nopass ~* +@all")]));
    let client = world.client();
    ask(&mut world, client, "AUTH joe x\nMULTI\nSORT a GET secret*");
    update(&mut world, 2, &[("joe", "on nopass ~a +@all")]);
    assert!(ask(&mut world, client, "EXEC").starts_with("*1\r\n-ERR GET option of SORT denied"));
}

#[test]
fn a_user_does_what_its_rules_allow() {
    let mut world = World::with(with_users(&[("joe", READER)]));
    let client = world.client();
    assert_eq!(ask(&mut world, client, "AUTH joe x\nACL WHOAMI"), "+OK\r\n$3\r\njoe\r\n");
    let no_command = "-NOPERM User joe has no permissions to run the 'set' command\r\n";
    assert_eq!(ask(&mut world, client, "SET a 1"), no_command);
    let no_key = "-NOPERM No permissions to access a key\r\n";
    assert_eq!(ask(&mut world, client, "MGET a b"), no_key);
    let no_sub = "-NOPERM User joe has no permissions to run the 'config|set' command\r\n";
    assert_eq!(ask(&mut world, client, "CONFIG SET timeout 1"), no_sub);
    assert!(world.received(0).is_empty());
    assert_eq!(ask(&mut world, client, "MGET a ab"), "");
    assert_eq!(texts(&world.received(0)), ["MGET a ab"]);
    // The other client is nobody in particular.
    let other = world.client();
    assert_eq!(ask(&mut world, other, "ACL WHOAMI"), "$7\r\ndefault\r\n");
    let stats = world.core.stats();
    let denied = (stats.denied_commands, stats.denied_keys, stats.denied_channels);
    assert_eq!(denied, (2, 1, 0));
}

#[test]
fn a_refused_command_spoils_its_transaction() {
    let mut world = World::with(with_users(&[("joe", READER)]));
    let client = world.client();
    ask(&mut world, client, "AUTH joe x");
    let told = ask(&mut world, client, "MULTI\nGET a\nGET b\nEXEC");
    assert!(told.ends_with("-EXECABORT Transaction discarded because of previous errors.\r\n"));
    // Rights that were taken away between the queueing and EXEC.
    assert_eq!(ask(&mut world, client, "MULTI\nGET a"), "+OK\r\n+QUEUED\r\n");
    update(&mut world, 2, &[("joe", "on nopass -@all +exec")]);
    let told = ask(&mut world, client, "EXEC");
    assert!(told.starts_with("*1\r\n-NOPERM ACLs rules changed between"), "{told}");
    assert!(world.received(0).is_empty());
}

#[test]
fn a_transaction_is_measured_again_when_its_rules_grow() {
    let mut world = World::with(with_users(&[("joe", "on nopass ~a* +@all")]));
    let client = world.client();
    ask(&mut world, client, "AUTH joe x\nMULTI");
    for _ in 0..50 {
        ask(&mut world, client, &["EVAL return 0"; 100].join("\n"));
    }
    update(&mut world, 2, &[("joe", &format!("on nopass ~{} +@all", "a".repeat(60_000)))]);
    assert!(ask(&mut world, client, "EXEC").starts_with("-EXECABORT"));
    assert!(world.received(0).is_empty());
}

#[test]
fn sort_with_patterns_needs_the_right_to_read_every_key() {
    let mut world = World::with(with_users(&[("joe", "on nopass ~a* +sort")]));
    let client = world.client();
    ask(&mut world, client, "AUTH joe x");
    let by = "-ERR BY option of SORT denied due to insufficient ACL permissions.\r\n";
    assert_eq!(ask(&mut world, client, "SORT a BY w*"), by);
    let get = "-ERR GET option of SORT denied due to insufficient ACL permissions.\r\n";
    assert_eq!(ask(&mut world, client, "SORT a BY nosort GET x*"), get);
    assert_eq!(ask(&mut world, client, "SORT a BY nosort"), "");
}

#[test]
fn users_are_stored_with_what_they_were_based_on() {
    let mut world = World::with(with_users(&[("joe", "on nopass -@all")]));
    let client = world.client();
    world.send(client, "ACL SETUSER ann on >pw ~k* +@all -@admin (%R~x +get)");
    let hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
    let rules = format!(
        "on sanitize-payload #{hash} ~k* resetchannels +@all -@admin (%R~x resetchannels -@all +get)"
    );
    let ann = ("ann".to_owned(), String::new(), rules.clone());
    assert_eq!(changes(&mut world), [ann]);
    let now = world.now();
    world.core.proposed(0, Ok(2), now);
    update(&mut world, 2, &[("joe", "on nopass -@all"), ("ann", &rules)]);
    assert_eq!(world.told(client), "+OK\r\n");
    assert_eq!(
        ask(&mut world, client, "AUTH ann pw\nAUTH default x\nACL SETUSER ann on"),
        "+OK\r\n".repeat(3)
    );
    assert!(changes(&mut world).is_empty(), "it is on already");
    let bad = "-ERR Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in \
               ACL\r\n";
    assert_eq!(ask(&mut world, client, "ACL SETUSER ann off +nosuch"), bad);
    assert!(changes(&mut world).is_empty());
}

#[test]
fn a_change_that_came_too_late_is_made_again_on_the_newest_rules() {
    let mut world = World::with(with_users(&[("joe", "on nopass -@all +get")]));
    let client = world.client();
    world.send(client, "ACL SETUSER joe +set\nPING");
    assert_eq!(changes(&mut world).len(), 1);
    update(&mut world, 2, &[("joe", "on nopass -@all +get +del")]);
    let now = world.now();
    world.core.proposed(0, Err(ChangeError::Stale), now);
    let expected = "on nopass -@all +get +del".to_owned();
    let rules = "on nopass sanitize-payload resetchannels -@all +get +del +set".to_owned();
    assert_eq!(changes(&mut world), [("joe".to_owned(), expected, rules)]);
    world.core.proposed(0, Ok(2), now);
    assert_eq!(world.told(client), "+OK\r\n+PONG\r\n");
}

#[test]
fn deleting_a_user_closes_its_connections() {
    let mut world = World::with(with_users(&[("joe", READER), ("ann", READER)]));
    let (joe, ann, admin) = (world.client(), world.client(), world.client());
    ask(&mut world, joe, "AUTH joe x");
    ask(&mut world, ann, "AUTH ann x");
    let text = "-ERR The 'default' user cannot be removed\r\n";
    assert_eq!(ask(&mut world, admin, "ACL DELUSER joe default"), text);
    world.send(admin, "ACL DELUSER joe nobody joe");
    let joe_goes = ("joe".to_owned(), READER.to_owned(), String::new());
    assert_eq!(changes(&mut world), [joe_goes]);
    let now = world.now();
    world.core.proposed(0, Ok(2), now);
    update(&mut world, 2, &[("ann", READER)]);
    assert_eq!(world.told(admin), ":1\r\n");
    assert!(world.is_closing(joe));
    assert!(!world.is_closing(ann) && !world.is_closing(admin));
}

#[test]
fn refusals_are_logged_and_equal_ones_counted() {
    let mut world = World::with(with_users(&[("joe", READER)]));
    let (client, admin) = (world.client(), world.client());
    ask(&mut world, client, "AUTH joe x\nSET a 1\nSET a 2\nGET b\nAUTH nobody x");
    let log = ask(&mut world, admin, "ACL LOG");
    assert!(
        log.starts_with("*3\r\n*20\r\n$5\r\ncount\r\n:1\r\n$6\r\nreason\r\n$4\r\nauth\r\n"),
        "{log}"
    );
    assert!(log.contains("$5\r\ncount\r\n:2\r\n$6\r\nreason\r\n$7\r\ncommand\r\n"), "{log}");
    assert!(log.contains("$6\r\nobject\r\n$1\r\nb\r\n"), "{log}");
    assert!(log.contains("user=joe"), "{log}");
    assert_eq!(ask(&mut world, admin, "ACL LOG RESET\nACL LOG"), "+OK\r\n*0\r\n");
}

#[test]
fn without_a_right_to_enter_nobody_enters() {
    let mut world =
        World::with(with_users(&[("default", "off nopass ~* &* +@all"), ("joe", READER)]));
    let client = world.client();
    assert!(ask(&mut world, client, "PING").starts_with("-NOAUTH"));
    assert!(ask(&mut world, client, "AUTH default x").starts_with("-WRONGPASS"));
    assert!(ask(&mut world, client, "HELLO 3 AUTH joe x").starts_with("%7"));
    assert_eq!(ask(&mut world, client, "RESET"), "+RESET\r\n");
    assert!(ask(&mut world, client, "PING").starts_with("-NOAUTH"));
}

#[test]
fn generated_passwords_have_the_wanted_length_and_differ() {
    let mut world = World::new(1);
    let client = world.client();
    let first = ask(&mut world, client, "ACL GENPASS");
    assert_eq!(first.len(), "$64\r\n\r\n".len() + 64);
    assert_ne!(first, ask(&mut world, client, "ACL GENPASS"));
    assert!(ask(&mut world, client, "ACL GENPASS 5").starts_with("$2\r\n"));
    let bad = "-ERR ACL GENPASS argument must be the number of bits";
    for bits in ["0", "4097", "-1"] {
        assert!(ask(&mut world, client, &format!("ACL GENPASS {bits}")).starts_with(bad));
    }
}

/// What a user may do goes with its scripts, for the shard to check what they call.
#[test]
fn scripts_carry_what_their_user_may_do() {
    let rules = "on nopass ~a* resetchannels -@all +eval +evalsha +multi +exec +get";
    let permissions = "~a* resetchannels -@all +eval +evalsha +multi +exec +get";
    let mut world = World::with(with_users(&[("joe", rules)]));
    let client = world.client();
    world.send(client, "EVAL return{} 1 a");
    assert_eq!(texts(&world.received(0)), ["EVAL return{} 1 a"]);
    let client = world.client();
    ask(&mut world, client, "AUTH joe x");
    world.send(client, "EVAL return{} 1 a\nGET a");
    let wrapped = format!("\0on-behalf joe {permissions} EVAL return{{}} 1 a");
    let sent = world.received(0);
    assert_eq!(texts(&sent), [wrapped.clone(), "GET a".to_owned()]);
    world.reply(0, &sent[0], "*0\r\n");
    world.reply(0, &sent[1], "$-1\r\n");
    assert_eq!(world.told(client), "*0\r\n$-1\r\n");
    world.send(client, "MULTI\nEVAL return{} 1 a\nGET a\nEXEC");
    let Received::Write { body, .. } = world.received_one(0) else { panic!("a record") };
    assert_eq!(body[..6], [0, 0, 2, 0, 0, 0]);
    let mut args = smallvec::SmallVec::new();
    holdfast_proto::resp::parse_array(&body[6..], &mut args).unwrap();
    let words: Vec<_> = args.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
    assert_eq!(words.join(" "), wrapped);
    // Not that a client could choose whom it is.
    let client = world.client();
    let reply = ask(&mut world, client, "\0on-behalf joe +@all GET b");
    assert!(reply.starts_with("-ERR unknown command"), "{reply}");
}

#[test]
fn the_clusters_own_user_does_everything_and_no_list_shows_it() {
    let mut topology = with_users(&[]);
    let spec = topology.spec.as_mut().unwrap();
    spec.users.insert("default".to_owned(), User::with_password("unknown").describe());
    spec.settings.insert("command-profile".to_owned(), "managed".to_owned());
    let mut world = World::with(topology);
    let (client, own) = (world.client(), world.client());
    let auth = |token: &str| format!("AUTH {} {token}", internal::USER);
    assert!(ask(&mut world, client, &auth("wrong")).starts_with("-WRONGPASS"));
    assert_eq!(ask(&mut world, own, &auth(&internal::token(&[2; 32]))), "+OK\r\n");
    // Neither the profile nor the version that clients see withholds anything from it.
    assert!(ask(&mut world, own, "CONFIG GET timeout").starts_with('*'));
    let users = ask(&mut world, own, "ACL USERS");
    assert!(users.contains("default") && !users.contains(internal::USER), "{users}");
    ask(&mut world, own, "CLUSTER SLOT-STATS SLOTSRANGE 0 1");
    assert_eq!(texts(&world.received(0)).len(), 1, "the shard is asked");
    update(&mut world, 2, &[("default", "off")]);
    assert!(!world.is_closing(own));
}

#[test]
fn too_many_rules_are_refused_before_they_are_read() {
    let mut world = World::with(topology(1, ""));
    let client = world.client();
    let rules: String = (0..2000).map(|number| format!(" ~k{number}")).collect();
    world.send(client, &format!("ACL SETUSER joe{rules}"));
    assert_eq!(world.told(client), "-ERR a user has at most 1024 rules\r\n");
}

#[test]
fn what_nobody_could_log_in_with_is_refused() {
    let mut world = World::new(1);
    let client = world.client();
    let longest = "x".repeat(16_384);
    for command in ["ACL SETUSER joe on >", "ACL SETUSER ", "CONFIG SET requirepass "] {
        let told = ask(&mut world, client, &format!("{command}{longest}x"));
        assert!(told.ends_with("has at most 16384 bytes\r\n"), "{command}: {told}");
    }
    ask(&mut world, client, &format!("ACL SETUSER {longest} on >{longest}"));
    let [(name, _, rules)] = &changes(&mut world)[..] else { panic!("one change") };
    update(&mut world, 2, &[("default", "off"), (name, rules)]);
    let stranger = world.client();
    assert_eq!(ask(&mut world, stranger, &format!("AUTH {longest} {longest}")), "+OK\r\n");
}

#[test]
fn the_log_keeps_the_beginning_of_long_names() {
    let mut world = World::with(with_users(&[("joe", READER)]));
    let (joe, admin) = (world.client(), world.client());
    let long = "#".repeat(100_000);
    ask(&mut world, joe, &format!("AUTH joe x\nGET {long}\nAUTH {long} x"));
    assert_eq!(ask(&mut world, admin, "ACL LOG").matches('#').count(), 2 * 4096);
    let held =
        world.core.refusals.entries().iter().map(|e| e.object.capacity() + e.user.capacity());
    assert!(held.sum::<usize>() < 3 * 4096);
}

#[test]
fn long_words_are_refused_before_they_become_text() {
    let mut world = World::new(1);
    let (client, long) = (world.client(), "#".repeat(1 << 20));
    for command in ["HELLO 2", "AUTH x", "ACL SETUSER u", "CONFIG SET maxmemory", "INFO"] {
        let reply = ask(&mut world, client, &format!("{command} {long}"));
        assert!(reply.len() < 100 && reply.contains("bytes of arguments"), "{command}");
    }
    assert!(ask(&mut world, client, &format!("ECHO {long}")).len() > long.len());
}

#[test]
fn the_log_is_bounded_in_bytes_however_many_entries_it_may_have() {
    let mut world = World::new(1);
    world.core.base.settings.acllog_max_len = 1_000_000;
    for number in 0..1200 {
        let client = world.client();
        ask(&mut world, client, &format!("AUTH {number:04000} x"));
        world.core.client_gone(client, world.now());
    }
    assert!((800..1100).contains(&world.core.refusals.entries().len()));
}

#[test]
fn changes_under_way_count_by_the_rules_that_they_carry() {
    let rules = format!("on ~{}", "k".repeat(60_000));
    let names: Vec<String> = (0..50).map(|number| format!("u{number}")).collect();
    let users: Vec<_> = names.iter().map(|name| (name.as_str(), rules.as_str())).collect();
    let mut world = World::with(with_users(&users));
    let delete = format!("ACL DELUSER {}", names.join(" "));
    let refused = [&*delete, &delete, &delete, "ACL SETUSER joe on"].map(|command| {
        let client = world.client();
        ask(&mut world, client, command).contains("too many changes")
    });
    assert_eq!(refused, [false, false, true, false]);
}
