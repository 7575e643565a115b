//! Co-location rules and command profiles.

use super::*;

/// Three shards with these settings.
fn with_settings(settings: &[(&str, &str)]) -> World {
    let mut topology = topology(3, "");
    let spec = topology.spec.as_mut().unwrap();
    spec.settings = settings.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    World::with(topology)
}

/// What each node received.
fn received(world: &mut World) -> [Vec<String>; 3] {
    [0, 1, 2].map(|link| texts(&world.received(link)))
}

/// The one link that received something, and what.
fn received_somewhere(world: &mut World) -> (usize, Vec<String>) {
    let all = received(world);
    let links: Vec<usize> = (0..3).filter(|link| !all[*link].is_empty()).collect();
    assert_eq!(links.len(), 1, "{all:?}");
    (links[0], all[links[0]].clone())
}

#[test]
fn keys_with_a_prefix_are_on_one_shard() {
    let mut world = with_settings(&[("colocation-rules", "prefix bull:")]);
    let client = world.client();
    world.send(client, "MSETNX bull:a 1 bull:b 2 bull:c 3\nRENAME bull:a bull:z\nGET bull:q");
    let (link, commands) = received_somewhere(&mut world);
    assert_eq!(commands.len(), 3);
    let other = world.client();
    world.send(other, "MULTI\nSET bull:x 1\nLPUSH bull:y 1\nEXEC");
    assert_eq!(received_somewhere(&mut world).0, link);
    // Others are where they always were.
    world.send(other, "RENAME bull:a elsewhere{1}");
    world.send(other, "MGET a b c d e f g");
    assert!(received(&mut world).iter().filter(|texts| !texts.is_empty()).count() > 1);
}

#[test]
fn a_database_is_on_one_shard() {
    let mut world = with_settings(&[("colocation-rules", "database 3")]);
    let client = world.client();
    world.send(client, "SELECT 3\nSINTERSTORE x y z\nMGET a b c d e f g h");
    let (link, commands) = received_somewhere(&mut world);
    assert_eq!(commands, ["SINTERSTORE x y z", "MGET a b c d e f g h"]);
    // A SELECT inside a transaction counts as well.
    let other = world.client();
    world.send(other, "MULTI\nSELECT 3\nSET a 1\nSET b 1\nSET c 1\nEXEC");
    assert_eq!(received_somewhere(&mut world).0, link);
    assert!(world.told(other).ends_with("+QUEUED\r\n"));
    // Keys do not leave it, nor come into it from another shard.
    let third = world.client();
    let shard = link as u32 % 3 + 1;
    let away = key_of_shard(shard % 3 + 1, 3);
    world.send(third, &format!("MOVE {away} 3\nCOPY {away} {away} DB 3\nSWAPDB 0 3"));
    let refusal = format!("-{}\r\n", crate::core::respond::NO_TRANSACTIONS);
    let told = world.told(third);
    assert!(told.starts_with(&refusal.repeat(2)), "{told}");
    assert!(told.contains("SWAPDB is not possible"), "{told}");
}

/// With a rule for database 3: the link of its shard, and a key that is elsewhere in other databases.
fn with_pinned_database() -> (World, usize, String) {
    let mut world = with_settings(&[("colocation-rules", "database 3")]);
    let client = world.client();
    world.send(client, "SELECT 3\nGET a");
    let link = received_somewhere(&mut world).0;
    (world, link, key_of_shard((link as u32 + 1) % 3 + 1, 3))
}

#[test]
fn a_select_that_fails_in_a_transaction_places_nothing() {
    for (commands, is_pinned) in [
        ("SELECT 3\nMULTI\nSELECT 99", true),
        ("MULTI\nSELECT 3\nSELECT 99", true),
        ("MULTI\nSELECT 03", false),
    ] {
        let (mut world, pinned, away) = with_pinned_database();
        let link = if is_pinned { pinned } else { (pinned + 1) % 3 };
        let client = world.client();
        world.send(client, &format!("{commands}\nSET {away} 1\nEXEC\nGET {away}"));
        let record = world.received_one(link);
        world.reply(link, &record, "*2\r\n+OK\r\n+OK\r\n");
        assert!(world.told(client).ends_with("out of range\r\n+OK\r\n"), "{commands}");
        assert_eq!(received_somewhere(&mut world).0, link, "{commands}");
    }
}

#[test]
fn a_select_that_is_forbidden_before_exec_places_nothing() {
    let (mut world, pinned, away) = with_pinned_database();
    let client = world.client();
    world.send(client, &format!("MULTI\nSELECT 3\nSET {away} 1"));
    let mut changed = v1::Topology::clone(&world.core.base.topology);
    changed.version += 1;
    let users = &mut changed.spec.as_mut().unwrap().users;
    users.insert("default".to_owned(), "on nopass ~* +@all -select".to_owned());
    world.core.topology(Arc::new(changed), world.now());
    world.send(client, "EXEC");
    assert_eq!(received_somewhere(&mut world).0, (pinned + 1) % 3);
}

#[test]
fn a_rule_for_a_database_lets_nothing_through_that_is_about_other_shards() {
    let (mut world, _, away) = with_pinned_database();
    let of_all = ["FLUSHALL", "SWAPDB 0 1", "FUNCTION LOAD x", "FUNCTION FLUSH", "SCRIPT FLUSH"];
    let queued = of_all.map(|command| format!("SELECT 3\nMULTI\n{command}\nEXEC"));
    for commands in queued.into_iter().chain([format!("COPY {away} {away} DB 0 DB 3")]) {
        let client = world.client();
        world.send(client, &commands);
        assert!(world.told(client).contains("once the rolling upgrade has ended"), "{commands}");
    }
    assert!(received(&mut world).iter().all(Vec::is_empty));
}

#[test]
fn what_clients_have_begun_follows_a_new_rule() {
    let (with_rule, pinned, away) = with_pinned_database();
    let former = (pinned + 1) % 3;
    let mut world = with_settings(&[]);
    let [queues, watches] = [(); 2].map(|()| world.client());
    world.send(queues, &format!("SELECT 3\nMULTI\nSET {away} 1"));
    world.send(watches, &format!("SELECT 3\nWATCH {away}\nMULTI"));
    let asked = world.received_one(former);
    world.answer(former, asked.tag(), AnswerStatus::WatchVersions, &[0; 12]);

    world.core.topology(Arc::clone(&with_rule.core.base.topology), world.now());

    world.send(watches, "EXEC");
    assert!(world.told(watches).ends_with("*-1\r\n"));
    world.send(queues, "EXEC");
    assert_eq!(received_somewhere(&mut world).0, pinned);
}

#[test]
fn clients_do_not_change_rules_and_profiles() {
    let mut world = with_settings(&[]);
    let client = world.client();
    for change in ["rate-limit 5", "command-profile managed", "scripting no"] {
        world.send(client, &format!("CONFIG SET {change}"));
        let told = world.told(client);
        assert!(told.contains("only the operator may change it"), "{told}");
    }
}

#[test]
fn a_profile_withholds_commands() {
    let mut world = with_settings(&[("command-profile", "managed"), ("scripting", "no")]);
    let client = world.client();
    world.send(client, "CONFIG GET *\nCOMMAND\nEVAL x 0\nPING\nCLIENT ID");
    let told = world.told(client);
    assert_eq!(told.matches("-NOPERM the command '").count(), 3, "{told}");
    assert!(told.contains("+PONG"));
}

#[test]
fn a_plan_withholds_databases() {
    let mut world = with_settings(&[("max-databases", "5")]);
    let client = world.client();
    world.send(client, "SELECT 5\nMOVE k 5\nSWAPDB 0 15\nCOPY a b REPLACE db 5\nSELECT 4");
    let refusal = format!("-{}\r\n", crate::core::respond::DB_OUT_OF_RANGE);
    assert_eq!(world.told(client), refusal.repeat(4) + "+OK\r\n");
    world.send(client, "MULTI\nSELECT 5\nSET k v\nEXEC\nCONFIG GET databases");
    let told = world.told(client);
    assert!(told.contains("-EXECABORT") && told.ends_with("databases\r\n$1\r\n5\r\n"), "{told}");
    assert!(received(&mut world).iter().all(Vec::is_empty));
    world.send(client, "MOVE k 3");
    received_somewhere(&mut world);
}

#[test]
fn clients_are_told_the_save_points_that_hold() {
    let mut topology = topology(1, "");
    let spec = topology.spec.as_mut().unwrap();
    spec.persistence = holdfast_proto::v1::PersistenceMode::Rdb.into();
    spec.settings.insert("rdb-save-points".to_owned(), "7 3".to_owned());
    let mut world = World::with(topology);
    let client = world.client();
    world.send(client, "CONFIG GET save");
    assert_eq!(world.told(client), "*2\r\n$4\r\nsave\r\n$3\r\n7 3\r\n");
}

#[test]
fn commands_that_need_several_slots_are_counted_by_the_prefixes_of_their_keys() {
    let mut world = World::new(1);
    let harmless = [
        "MSET a 1 b 2",
        "SINTER a b",
        "RENAME {a}1 {a}2",
        "MULTI\nINCR a\nGET a\nEXEC",
        "DBSIZE",
        "MRESTORE NX user:1 0 x user:2 0 x",
    ];
    let at_risk = [
        "RENAME q:a q:b",
        "RENAME q:c q:d",
        "EVAL x 4 r:a unacked_index unacked job7",
        "SORT q:a BY w*",
        "SELECT 2\nMULTI\nINCR t:a\nGET t:b\nEXEC",
    ];
    for commands in harmless.into_iter().chain(at_risk) {
        let client = world.client();
        world.send(client, commands);
    }
    let meetings = world.core.take_traffic().meetings;
    let lines = meetings
        .iter()
        .map(|it| format!("{} {} {} {:?}", it.command, it.count, it.database, it.prefixes));
    let expected = [
        r#"EVAL 1 0 ["job", "r:", "unacked"]"#,
        r#"EXEC 1 2 ["t:"]"#,
        r#"RENAME 2 0 ["q:"]"#,
        "SORT 1 0 []",
    ];
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    assert!(world.core.take_traffic().meetings.is_empty());
}

#[test]
fn scripts_take_the_rules_along_and_keep_to_their_slots() {
    let mut topology = topology(2, "");
    let rules = ("colocation-rules".to_owned(), "prefix bull: slot 1".to_owned());
    topology.spec.as_mut().unwrap().settings.extend([rules]);
    let mut world = World::with(topology);
    let client = world.client();
    world.send(client, "EVAL return{} 1 bull:a");
    let sent = world.received_one(0);
    assert_eq!(sent.text(), "\0rules prefix bull: slot 1 EVAL return{} 1 bull:a");
    assert_eq!(sent.header().flags, holdfast_proto::frame::flags::OWN_SLOTS);
    let other = world.client();
    world.send(other, "MULTI\nEVAL return{} 1 bull:a\nEXEC");
    let Received::Write { body, .. } = world.received_one(0) else { panic!("a record") };
    assert!(body[6..].starts_with(b"*6\r\n$6\r\n\0rules\r\n"));
}
