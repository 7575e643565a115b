//! WAIT, WAITAOF, SAVE and its kin, and what CONFIG SET may do to persistence.

use super::*;
use holdfast_proto::v1::PersistenceMode::{self, AofAlways, AofEverysec, Rdb};

fn world(shards: u32, mode: PersistenceMode) -> (World, ClientKey) {
    let mut topology = topology(shards, "");
    topology.spec.as_mut().unwrap().persistence = mode.into();
    let mut world = World::with(topology);
    let client = world.client();
    (world, client)
}

/// The answer to `INFO progress` of a primary and two replicas that have stored the log so far.
fn progress(applied: u64, synced: u64, [own, first, second]: [u64; 3]) -> String {
    format!(
        "applied_index:{applied} synced_index:{synced} persisted_index:{own} \
         replica1:state=online,offset={first} replica2:state=online,offset={second}"
    )
}

#[test]
fn wait_waits_for_the_replicas_of_the_shards_that_were_written_to() {
    let (mut world, client) = world(2, AofAlways);
    world.send(client, &format!("SET {} 1\nWAIT 2 0\nPING", key_of_shard(2, 2)));
    assert!(world.received(0).is_empty());
    let sent = world.received(1);
    let Received::Read(question) = &sent[1] else { panic!("{sent:?}") };
    assert_eq!(question.depends_on_seq, sent[0].seq());
    world.reply(1, &sent[0], "+OK\r\n");
    let text = progress(7, 0, [7, 7, 6]).replace(' ', "\r\n");
    world.reply(1, &sent[1], &format!("${}\r\n{text}\r\n", text.len()));
    assert_eq!(world.told(client), "+OK\r\n");
    assert_eq!(world.core.stats().clients_blocked, 1);
    world.pass(1, &[0, 1, 2]);
    world.reply_info(1, &progress(9, 0, [9, 9, 7]));
    assert_eq!(world.told(client), ":2\r\n+PONG\r\n", "others' later writes are not waited for");
}

#[test]
fn wait_ends_with_the_count_so_far() {
    for (ends_by, reply) in [("", ":1\r\n"), ("TIMEOUT", ":1\r\n"), ("ERROR", "-UNBLOCKED")] {
        let (mut world, client) = world(1, AofAlways);
        world.send(client, "WAIT 2 500");
        world.reply_info(0, &progress(7, 0, [7, 7, 7]).replacen("online", "offline", 1));
        world.pass(480, &[0, 1, 2]);
        assert_eq!(world.told(client), "");
        if ends_by.is_empty() {
            world.pass(20, &[0, 1, 2]);
        } else {
            let (admin, id) =
                (world.client(), world.core.base.clients.get(client.index).unwrap().id);
            world.send(admin, &format!("CLIENT UNBLOCK {id} {ends_by}"));
            assert_eq!(world.told(admin), ":1\r\n");
        }
        assert!(world.told(client).starts_with(reply), "{ends_by}");
    }
}

#[test]
fn waitaof_counts_only_what_is_synced() {
    let (mut always, client) = world(1, AofAlways);
    always.send(client, "WAITAOF 1 1 0");
    assert_eq!(always.reply_info(0, &progress(7, 0, [6, 7, 7])), "INFO progress");
    always.pass(1, &[0, 1, 2]);
    always.reply_info(0, &progress(7, 0, [7, 7, 7]));
    assert_eq!(always.told(client), "*2\r\n:1\r\n:2\r\n");

    let (mut everysec, client) = world(1, AofEverysec);
    everysec.send(client, "WAITAOF 1 0 0");
    assert_eq!(everysec.reply_info(0, &progress(7, 5, [7, 7, 7])), "INFO progress sync");
    everysec.pass(1, &[0, 1, 2]);
    assert_eq!(everysec.told(client), "");
    everysec.reply_info(0, &progress(8, 8, [8, 8, 7]));
    assert_eq!(everysec.told(client), "*2\r\n:1\r\n:1\r\n");

    let (mut rdb, client) = world(1, Rdb);
    rdb.send(client, "WAITAOF 1 0 0\nWAITAOF 0 1 100");
    assert!(rdb.told(client).starts_with("-ERR WAITAOF cannot be used when numlocal is set"));
    rdb.reply_info(0, &progress(7, 7, [7, 7, 7]));
    rdb.pass(100, &[0, 1, 2]);
    assert_eq!(rdb.told(client), "*2\r\n:0\r\n:0\r\n");
}

#[test]
fn nothing_waits_in_a_transaction() {
    for (mode, synced) in [(AofAlways, 1), (AofEverysec, 0)] {
        let (mut world, client) = world(1, mode);
        world.send(client, "MULTI\nWAIT 2 0\nWAITAOF 1 2 0\nBGSAVE\nBGSAVE\nEXEC");
        let scheduled = "+Background saving scheduled\r\n".repeat(2);
        let expected = format!("*4\r\n:1\r\n*2\r\n:{synced}\r\n:{synced}\r\n{scheduled}");
        assert!(world.told(client).ends_with(&expected));
        world.reply_info(0, "checkpoints:0 last_checkpoint_unix_s:100");
        assert_eq!(world.received_one(0).text(), "BGSAVE 100");
    }
}

/// Takes a SAVE or BGSAVE on two shards as far as their logs.
fn request_checkpoints(world: &mut World, client: ClientKey, command: &str) {
    world.send(client, command);
    world.reply_info(0, "checkpoints:0 last_checkpoint_unix_s:100");
    world.reply_info(1, "checkpoints:0 last_checkpoint_unix_s:200");
    for link in 0..2 {
        let request = world.received_one(link);
        assert_eq!((request.text().as_str(), request.seq()), ("BGSAVE 100", 1));
        world.reply(link, &request, "-ERR unknown command 'BGSAVE'\r\n");
    }
}

const SAVED: &str = "checkpoint_index:9 last_checkpoint_unix_s:300";
const SAVING: &str = "checkpoint_index:3 last_checkpoint_unix_s:200 \
                      checkpoint_requested_index:9 lastsave_before_request:100";

#[test]
fn lastsave_changes_when_the_last_shard_has_its_checkpoint() {
    let (mut world, client) = world(2, AofAlways);
    request_checkpoints(&mut world, client, "BGSAVE");
    assert_eq!(world.told(client), "+Background saving started\r\n");
    for (second, lastsave, in_progress) in [(SAVING, 100, 1), (SAVED, 300, 0)] {
        let mut ask = |command| {
            world.send(client, command);
            world.reply_info(0, SAVED);
            world.reply_info(1, second);
            world.told(client)
        };
        assert_eq!(ask("LASTSAVE"), format!(":{lastsave}\r\n"));
        let lines =
            format!("rdb_bgsave_in_progress:{in_progress}\r\nrdb_last_save_time:{lastsave}");
        assert!(ask("INFO persistence").contains(&lines));
    }
}

#[test]
fn save_is_answered_when_all_shards_have_saved_or_one_has_failed() {
    let failed = format!("{SAVING} checkpoint_failed:1");
    for (last, reply) in [(SAVED, "+OK\r\n"), (&failed, "-ERR the checkpoint has failed")] {
        let (mut world, client) = world(2, AofAlways);
        request_checkpoints(&mut world, client, "SAVE");
        for second in [SAVING, last] {
            assert_eq!(world.told(client), "");
            world.reply_info(0, SAVED);
            world.reply_info(1, second);
            world.pass(1, &[0, 1, 2]);
        }
        assert!(world.told(client).starts_with(reply));
    }
}

#[test]
fn a_node_that_would_ignore_the_request_is_not_said_to_save() {
    let (mut world, client) = world(1, AofAlways);
    world.send(client, "BGSAVE");
    world.reply_info(0, "last_checkpoint_unix_s:100");
    assert!(world.told(client).starts_with("-ERR checkpoints can be requested once"));
}

#[test]
fn config_set_takes_what_guides_say_and_never_weakens_persistence() {
    const STORED: &str = "";
    const MET: &str = "+OK\r\n";
    const REFUSED: &str = "only the operator may change the persistence mode";
    for (mode, name, value, expected) in [
        (AofAlways, "appendonly", "YES", MET),
        (AofAlways, "appendonly", "no", REFUSED),
        (AofAlways, "appendonly", "1", "argument must be 'yes' or 'no'"),
        (AofAlways, "appendfsync", "EverySec", MET),
        (AofAlways, "save", "", MET),
        (AofAlways, "save", "900 1", STORED),
        (AofEverysec, "appendfsync", "always", REFUSED),
        (Rdb, "appendonly", "yes", REFUSED),
        (Rdb, "save", "", REFUSED),
        (Rdb, "save", "10 1", STORED),
        (PersistenceMode::None, "save", "10 1", REFUSED),
        (AofAlways, "scripting", "YES", MET),
        (AofAlways, "loglevel", "WARNING", STORED),
        (AofAlways, "lazyfree-lazy-eviction", "Yes", STORED),
        (AofAlways, "stop-writes-on-bgsave-error", "no", STORED),
        (AofAlways, "auto-aof-rewrite-min-size", "64MB", MET),
        (AofAlways, "protected-mode", "yes", "can't set immutable config"),
    ] {
        let (mut world, client) = world(1, mode);
        let mut command = BytesMut::new();
        encode::command(
            &mut command,
            ["CONFIG", "SET", name, value].map(str::as_bytes).into_iter(),
        );
        world.core.client_data(client, command, world.now());
        let told = world.told(client);
        let is_stored = world.take_actions().iter().any(|it| matches!(it, Action::Propose { .. }));
        assert!(told.contains(expected), "{mode:?} {name} {value}: {told}");
        assert_eq!(is_stored, expected == STORED, "{mode:?} {name} {value}: {told}");
    }
}

#[test]
fn save_points_of_clients_come_on_top_of_the_operators() {
    let save = holdfast_proto::parameters::Value::read("9000 1 900 1").unwrap();
    let settings = ClusterSettings { save, ..ClusterSettings::default() };
    assert_eq!(settings.save_points(Rdb).to_string(), "900 1 300 10 60 10000 9000 1");
    assert_eq!(settings.save_points(AofAlways).to_string(), "9000 1 900 1");
}
