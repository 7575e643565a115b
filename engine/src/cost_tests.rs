//! What commands may cost in time and memory.

use super::*;

#[test]
fn what_commands_look_at_costs_scripts_something() {
    let mut client = Client::new();
    let members: String = (0..1000).map(|member| format!(" {member}")).collect();
    client.run(&format!("SADD s{members}"));
    client.run(&format!("SET t {}", "x".repeat(1 << 20)));
    for entry in 1..=100 {
        client.run(&format!("XADD x {entry} f v"));
    }
    let clock = Clock { now_ms: client.time_ms, applied_ms: 0, apply: true, script: true };
    let mut cost = |command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = holdfast_proto::command::lookup(args[0]).unwrap();
        command::cost::of(&mut client.engine.space.keys(0, clock), spec, &args)
    };
    for command in ["SDIFFCARD 1 s", "SUNIONCARD 2 none s"] {
        assert_eq!(cost(command), 20_000, "{command}");
    }
    for command in ["DIGEST t", "DELEX t IFDEQ 0123456789abcdef", "SET t v IFEQ w"] {
        assert_eq!(cost(command), 8 << 10, "{command}");
    }
    assert_eq!(cost("SET t v"), 0);
    assert_eq!(cost("XADD x ACKED MAXLEN 1 * f v"), 2000);
    assert_eq!(cost("XADD x * f v"), 0);
}

#[test]
fn a_short_command_cannot_ask_for_minutes_of_work() {
    let mut client = Client::new();
    let members: String = (0..2000).map(|number| format!(" m{number}")).collect();
    client.run(&format!("SADD big{members}"));
    assert_eq!(client.run("SUNIONSTORE out big big big big"), ":2000\r\n");
    for command in ["SUNIONSTORE out", "SINTERCARD 3000", "ZUNIONSTORE out 3000"] {
        let reply = client.run(&format!("{command}{}", " big".repeat(3000)));
        assert!(reply.contains("named too often"), "{command}: {reply}");
    }
    client.run("SADD small m1 m2 other");
    assert_eq!(client.run(&format!("SDIFFSTORE out big{}", " small".repeat(3000))), ":1998\r\n");
}

#[test]
fn a_read_gives_a_pattern_up_that_would_take_minutes() {
    let mut client = Client::new();
    let name = "a".repeat(200);
    for command in ["SET {} 1", "SADD set {}", "HSET hash {} 1", "ZADD zset 1 {}"] {
        client.run(&command.replace("{}", &name));
    }
    let pattern = format!("*[{}]", "b".repeat(1 << 20));
    let refused = format!("-{}\r\n", holdfast_proto::glob::TOO_SLOW);
    for command in
        ["KEYS", "SCAN 0 MATCH", "SSCAN set 0 MATCH", "HSCAN hash 0 MATCH", "ZSCAN zset 0 MATCH"]
    {
        assert_eq!(client.read(0, &format!("{command} {pattern}")).1, refused, "{command}");
        assert!(client.read(0, &format!("{command} *[ab]")).1.contains(&name), "{command}");
    }
}

#[test]
fn a_search_that_is_given_up_costs_the_same_whatever_it_has_met() {
    let charged = |others: &[&str]| {
        let mut client = Client::new();
        for key in others.iter().chain([&&*"a".repeat(200)]) {
            client.run(&format!("SET {key} 1"));
        }
        let pattern = format!("*[{}]", "b".repeat(1 << 20));
        let clock = Clock { now_ms: client.time_ms, applied_ms: 0, apply: true, script: true };
        let (mut out, limits) = (Vec::new(), client.engine.cfg.limits);
        let mut ctx = command::Ctx {
            keys: client.engine.space.keys(0, clock),
            reply: crate::reply::Reply::new(&mut out, false),
            rng: crate::random::Rng::new(0, 0, 0),
            limits: &limits,
            in_exec: true,
            out_of_memory: false,
            blocked: None,
        };
        command::lookup(b"keys", crate::LOG_FIRST)
            .unwrap()
            .run(&mut ctx, &[b"keys", pattern.as_bytes()]);
        client.engine.space.charged
    };
    assert_eq!(charged(&[]), charged(&["b", "{b}b", "{f}b", "{s}b"]));
}

#[test]
fn the_patterns_of_a_transaction_share_one_bound() {
    let mut client = Client::new();
    client.run(&format!("SET {} 1", "a".repeat(100)));
    let slow = format!("KEYS *[{}]", "b".repeat(1 << 20));
    let refused = format!("-{}\r\n", holdfast_proto::glob::TOO_SLOW);
    let answers = client.exec(&[], &[&slow, &slow, &slow, "SET k 1", "KEYS *k"]);
    assert_eq!(answers[0].2, format!("*5\r\n*0\r\n{refused}{refused}+OK\r\n*1\r\n$1\r\nk\r\n"));
    assert_eq!(client.exec(&[], &[&slow])[0].2, "*1\r\n*0\r\n");
}

#[test]
fn the_reads_that_a_replica_leaves_out_of_a_transaction_change_nothing() {
    let [mut patient, mut hurried] = [(); 2].map(|()| Client::new());
    hurried.engine.heed(Arc::new(crate::Overdue::always()));
    let commands =
        ["LRANGE l 0 0", "LCS a due LEN", "GET a", "LINDEX l 0", "SUNION s", "EVAL_RO return(1) 0"];
    let [all, some] = [&mut patient, &mut hurried].map(|client| {
        for command in ["RPUSH l x", "SET a 1", "SET due 1 PX 5", "SADD s m", "PEXPIRE s 5"] {
            client.run(command);
        }
        client.time_ms += 10;
        client.exec(&[], &[&commands[..], &["INCR a"]].concat()).remove(0).2
    });
    let (x, out) = ("$1\r\nx\r\n", format!("-{}\r\n", crate::overdue::LEFT_OUT));
    assert_eq!(all, format!("*7\r\n*1\r\n{x}:0\r\n$1\r\n1\r\n{x}*0\r\n:1\r\n:2\r\n"));
    assert_eq!(some, format!("*7\r\n*1\r\n{x}{out}$1\r\n1\r\n{out}{out}:1\r\n:2\r\n"));
    assert_eq!(patient.engine.digest(), hurried.engine.digest());
    assert_eq!(patient.run("DBSIZE"), hurried.run("DBSIZE"));
    let many = hurried.exec(&[], &["LINDEX l 0"; 1002]).remove(0).2;
    assert!(many.ends_with(&format!("{x}{out}{out}")));
}

#[test]
fn only_the_transaction_that_was_meant_is_overdue() {
    let (mut client, overdue) = (Client::new(), Arc::new(crate::Overdue::default()));
    client.engine.heed(Arc::clone(&overdue));
    client.exec(&[], &["SUNION s"]);
    assert!(!overdue.has_read() && overdue.declare(overdue.transaction()));
    assert_eq!(client.exec(&[], &["SUNION s"])[0].2, "*1\r\n*0\r\n");
}

#[test]
fn only_the_transaction_that_was_meant_is_broken_off() {
    let (mut client, overdue) = (Client::new(), Arc::new(crate::Overdue::default()));
    client.engine.heed(Arc::clone(&overdue));
    client.exec(&[], &["INCR n"]);
    assert!(!overdue.break_off(overdue.transaction()), "it has ended");
    assert_eq!(client.exec(&[], &["INCR n"])[0].2, "*1\r\n:2\r\n");
    assert!(!client.engine.is_torn() && overdue.break_off(overdue.transaction() + 1));
    assert_eq!(client.exec(&[], &["INCR n"])[0].2, "*1\r\n");
    assert!(client.engine.is_torn());
}

#[test]
fn a_script_of_the_log_that_is_broken_off_tears_the_state() {
    let (mut client, busy) = (Client::new(), Arc::new(crate::BusyScript::default()));
    client.engine.report_scripts_to(Arc::clone(&busy));
    let watchdog = std::thread::spawn(move || {
        while !busy.run().is_some_and(|run| !busy.break_off(run + 1) && busy.break_off(run)) {
            std::thread::yield_now();
        }
    });
    let endless = "EVAL redis.call('incr','n');while(true)do\tend 0";
    // It may use up its budget before the other thread gets a processor.
    while !watchdog.is_finished() && !client.engine.is_torn() {
        client.exec(&[], &[endless]);
    }
    assert!(client.engine.is_torn());
}

#[test]
fn a_transaction_that_would_store_the_same_for_minutes_is_not_begun() {
    let mut client = Client::new();
    let members: String = (0..20_000).map(|number| format!(" m{number}")).collect();
    for command in ["SETRANGE long 16000000 x", &format!("SADD big{members}"), "SADD small m1"] {
        client.run(command);
    }
    let mut is_refused = |before: &str, command: &str, times: usize| {
        let commands = [&[before][..], &vec![command; times]].concat();
        client.exec(&[], &commands)[0].2.starts_with("-EXECABORT")
    };
    for command in [
        "BITOP NOT d long",
        "COPY big d REPLACE",
        "SORT big ALPHA STORE d",
        "SUNIONSTORE d small big",
        "SDIFFSTORE d big small",
        "ZINTERSTORE d 2 big big",
    ] {
        assert!(is_refused("INCR n", command, 5000), "{command}");
        assert!(is_refused("BITOP NOT d big", command, 5000), "{command}");
        assert!(!is_refused("DEL d", command, 3), "{command}");
        assert!(!is_refused("SELECT 1", command, 5000), "{command}");
    }
    for command in ["SINTERSTORE d big small", "SDIFFSTORE d small big", "BITOP"] {
        assert!(!is_refused("DEL d", command, 5000), "{command}");
    }
    assert_eq!(client.run("EXISTS n"), ":0\r\n");
    client.run(&format!("SADD wide {}", "m".repeat(1 << 20)));
    assert!(client.run(&format!("SINTERCARD 5000{}", " wide".repeat(5000))).contains("too often"));
}

#[test]
fn only_fast_commands_on_small_values_are_cheap() {
    let mut client = Client::new();
    let members: String = (0..2000).map(|number| format!(" m{number}")).collect();
    for command in [&format!("SADD big{members}"), "SETRANGE long 100000 x", "HSET small f v"] {
        client.run(command);
    }
    let is_cheap = |command: &str| {
        let mut request = Vec::new();
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        holdfast_proto::resp::encode::command(&mut request, words.into_iter());
        client.engine.is_cheap(crate::Coming { db: 0, slot: Slot::default(), request: &request })
    };
    for command in ["SET new 1", "get new", "HGET small f", "SET small 1"] {
        assert!(is_cheap(command), "{command}");
    }
    for command in [
        "SET big 1",
        "GET long",
        "MGET new long",
        "SETRANGE new 9 x",
        "RPUSH new 1",
        "KEYS *",
        "MOVE small 1",
        "HMGET small f f f f f f f f",
        "EVAL 1 0",
    ] {
        assert!(!is_cheap(command), "{command}");
    }
}

#[test]
fn a_short_command_cannot_ask_for_gigabytes() {
    let mut client = Client::new();
    client.run("SETRANGE big 67108864 x");
    client.run(&format!("RPUSH names{}", " g".repeat(9)));
    let many = format!("MGET{}", " big".repeat(9));
    let refusal = format!("-{TOO_LONG}\r\n");
    // Not assert_eq: it would print them.
    assert!(client.read(0, &many).1 == refusal);
    let commands = [&["GET big"; 9][..], &["INCR n"]].concat();
    assert!(client.exec(&[], &commands)[0].2 == refusal);
    assert_eq!(client.run("INCR n"), ":2\r\n", "the transaction was whole");
    let member = "m".repeat(1 << 20);
    for (add, pick) in [
        (format!("SADD s {member}"), "SRANDMEMBER s"),
        (format!("HSET h {member} v"), "HRANDFIELD h"),
        (format!("ZADD z 1 {member}"), "ZRANDMEMBER z"),
    ] {
        client.run(&add);
        assert!(client.run(&format!("{pick} -1000000")) == refusal, "{pick}");
    }
    for sort in ["BY nosort GET bi* STORE out", "BY bi* ALPHA"] {
        assert!(client.run(&format!("SORT names {sort}")).contains("too long together"), "{sort}");
    }
}

#[test]
fn memory_returns_to_where_it_was() {
    let mut client = Client::new();
    let empty = client.engine.space.memory();
    for round in 0..4 {
        // In one slot: its table grows and shrinks, and lookups finish what growing began.
        let tag = if round % 2 == 0 { "" } else { "{t}" };
        for key in 0..300 {
            client.run(&format!("SET {tag}s{key} {}", "x".repeat(key * 7)));
            client.run(&format!("APPEND {tag}s{key} tail"));
            // Any step of these may be the one that ends a rehash.
            (0..key % 5).for_each(|_| drop(client.run(&format!("GET {tag}s0"))));
            client.run(&format!("COPY {tag}s{key} {tag}a{key}"));
            client.run(&format!("SETBIT {tag}b{key} 1 1"));
            client.run(&format!("RPUSH {tag}l{} element{key}", key % 7));
            client.run(&format!("HSET {tag}h{} f{key} {}", key % 5, "y".repeat(key)));
            client.run(&format!("SADD {tag}t{} {key}", key % 3));
            client.run(&format!("ZADD {tag}z{} {key} m{key}", key % 3));
            client.run(&format!("EXPIRE {tag}s{key} 1000"));
            client.run(&format!("SET {tag}s{key} short KEEPTTL"));
            client.run(&format!("PERSIST {tag}s{}", key / 2));
        }
        assert!(client.engine.space.memory() > empty + 30_000);
        if round == 0 {
            client.run("FLUSHALL");
        } else {
            let mut keys = Vec::new();
            for (_, entry) in client.engine.space.dbs[0].iter() {
                use crate::table::Keyed;
                keys.push(String::from_utf8(entry.key().to_vec()).unwrap());
            }
            for key in keys {
                client.run(&format!("DEL {key}"));
            }
        }
        assert_eq!(client.engine.space.memory(), empty, "round {round}");
        assert_eq!(client.engine.expires_count(0), 0);
    }
}

#[test]
fn a_wide_entry_is_counted_once() {
    let mut client = Client::new();
    // Counted for each element, this takes hours.
    let fields = " f v".repeat(500_000);
    assert_eq!(client.run(&format!("XADD s 1-1{fields}")), "$3\r\n1-1\r\n");
    assert!(client.run("XRANGE s - +").starts_with("*1\r\n*2\r\n$3\r\n1-1\r\n*1000000\r\n"));
}

#[test]
fn a_copy_of_a_stream_counts_its_groups() {
    let mut client = Client::new();
    client.run(&format!("XGROUP CREATE s {} $ MKSTREAM", "g".repeat(10_000)));
    let clock = Clock { now_ms: client.time_ms, applied_ms: 0, apply: true, script: true };
    let mut keys = client.engine.space.keys(0, clock);
    let copy = holdfast_proto::command::lookup(b"copy").unwrap();
    assert!(command::cost::of(&mut keys, copy, &[b"copy", b"s", b"t"]) > 2_000);
    let value = keys.peek_live(b"s").unwrap().value().to_value();
    assert!(crate::growth::of_copy((&value).into(), &EngineLimits::REDIS) > 5_000);
}

#[test]
fn long_elements_and_odd_commands_cost_scripts_more() {
    let mut client = Client::new();
    let long = "x".repeat(1 << 20);
    for command in
        ["SADD set {}", "ZADD zset 1 {}", "RPUSH list {}", "HSET hash f {}", "SADD short a b"]
    {
        client.run(&command.replace("{}", &long));
    }
    let clock = Clock { now_ms: client.time_ms, applied_ms: 0, apply: true, script: true };
    let mut cost = |command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = holdfast_proto::command::lookup(args[0]).unwrap();
        command::cost::of(&mut client.engine.space.keys(0, clock), spec, &args)
    };
    for command in
        ["SINTERCARD 1 set", "ZUNIONSTORE z 1 zset", "SORT list", "COPY hash h", "PFSELFTEST"]
    {
        assert!(cost(command) > 200_000, "{command}");
    }
    for command in ["SUNION short", "LTRIM list 0 9"] {
        assert!(cost(command) < 100, "{command}");
    }
}

#[test]
fn the_names_that_sort_makes_have_a_bound() {
    let mut client = Client::new();
    client.run(&format!("RPUSH list{}", " 1".repeat(1000)));
    let pattern = "x".repeat(1 << 20);
    for option in ["BY", "GET"] {
        let (_, reply) = client.read(0, &format!("SORT_RO list {option} *{pattern}"));
        assert!(reply.starts_with("-ERR the names"), "{option}");
    }
    assert_eq!(client.run(&format!("SORT list GET *{pattern} LIMIT 0 1")), "*1\r\n$-1\r\n");
}

#[test]
fn writes_behind_long_replies_are_put_off() {
    let mut client = Client::new();
    client.run("SETRANGE long 20000000 x");
    let mut statuses = |seed, seqs: std::ops::Range<u64>| {
        let batch = BatchHeader {
            level: crate::LOG_FIRST,
            count: 9,
            time_ms: client.time_ms,
            seed,
            grow_to: 0,
        };
        let mut out = Outcomes::new();
        for (index, seq) in (0..).zip(seqs) {
            let header = client.header(RecordOp::Command, seq);
            client.engine.apply(&batch, index, &header, &encode("GETEX long"), &mut out);
        }
        out.iter().map(|(completion, _)| completion.status).collect::<Vec<_>>()
    };
    use AnswerStatus::{Busy, Reply};
    assert_eq!(statuses(1, 2..7), [Reply, Reply, Reply, Reply, Busy]);
    assert_eq!(statuses(2, 6..7), [Reply]);
}

#[test]
fn long_replies_that_may_differ_have_a_bound_too() {
    let mut client = Client::new();
    client.run("SETRANGE long 60000000 x");
    let (level, time_ms) = (crate::LOG_FIRST, client.time_ms);
    let batch = BatchHeader { level, count: 7, time_ms, seed: 1, grow_to: 0 };
    let mut out = Outcomes::new();
    for (index, read) in (0..).zip(["GET long"; 6].into_iter().chain(["STRLEN long"])) {
        let commands = ["SUNION s", read, "INCR n"].map(encode).concat();
        let body = [&[0, 0, 3, 0, 0, 0][..], &commands].concat();
        let header = client.header(RecordOp::Exec, u64::from(index) + 2);
        client.engine.apply(&batch, index, &header, &body, &mut out);
    }
    let replies: Vec<&[u8]> = out.iter().map(|(_, reply)| reply).collect();
    assert!(replies[4].ends_with(b"x\r\n:5\r\n"));
    assert!(replies[5].starts_with(b"-ERR The transaction was executed"));
    assert_eq!(replies[6], b"*3\r\n*0\r\n:60000001\r\n:7\r\n");
}

/// It would fill terabytes with zeros.
#[test]
fn bitop_clears_what_short_strings_lack_only_once() {
    let mut client = Client::new();
    client.run("SETRANGE long 33554432 x");
    client.run(&format!("BITOP AND joined long{}", " none".repeat(300_000)));
    assert_eq!(client.run("STRLEN joined"), client.run("STRLEN long"));
    assert_eq!(client.run("BITCOUNT joined"), client.run("BITCOUNT none"));
}

#[test]
fn xreadgroup_reads_no_other_keys_and_groups_than_it_seems_to() {
    let mut client = Client::new();
    client.run("XGROUP CREATE s g 0 MKSTREAM");
    for (options, is_refused) in [
        ("GROUP g streams", false),
        ("NOACK GROUP g c", false),
        ("NOACK GROUP g streams NOACK NOACK", true),
        ("GROUP a c GROUP b c GROUP g c", true),
    ] {
        let reply = client.run(&format!("XREADGROUP {options} STREAMS s >"));
        assert_eq!(reply.starts_with('-'), is_refused, "{options}: {reply}");
    }
}

#[test]
fn an_offset_out_of_range_is_an_error_that_a_script_can_catch() {
    for command in ["setbit", "setrange"] {
        let script = format!("redis.pcall('{command}','k','9999999999999',1)return(7)");
        assert_eq!(Client::new().run(&format!("EVAL {script} 0")), ":7\r\n");
    }
}

#[test]
fn the_ends_of_a_list_and_a_step_of_a_scan_are_cheap() {
    let mut client = Client::new();
    client.run(&format!("RPUSH list{}", " x".repeat(100_000)));
    client.run(&(0..10_000).fold("MSET".to_owned(), |line, key| line + &format!(" {key} v")));
    let clock = Clock { now_ms: client.time_ms, applied_ms: 0, apply: true, script: true };
    let mut is_cheap = |command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = holdfast_proto::command::lookup(args[0]).unwrap();
        command::cost::of(&mut client.engine.space.keys(0, clock), spec, &args) < 10_000
    };
    assert_eq!(["LTRIM list 0 99998", "LINDEX list -1", "SCAN 0"].map(&mut is_cheap), [true; 3]);
    assert_eq!(
        ["LTRIM list 0 9", "LINDEX list 50000", "SCAN 0 COUNT 9999"].map(is_cheap),
        [false; 3]
    );
}

#[test]
fn what_is_flushed_counts_until_it_is_freed() {
    for in_checkpoint in [false, true] {
        let mut client = Client::new();
        client.run(&format!("SET k {}", "x".repeat(10_000)));
        if in_checkpoint {
            client.engine.checkpoint_begin();
        }
        client.run("FLUSHALL");
        assert!(client.engine.uncounted_memory() > 10_000);
        client.engine.collect_garbage();
        assert_eq!(client.engine.uncounted_memory() > 0, in_checkpoint);
    }
}

#[test]
fn what_is_flushed_is_freed_as_fast_as_is_asked() {
    let mut client = Client::new();
    (0..20_000).for_each(|key| drop(client.run(&format!("SET {key} {}", "x".repeat(100)))));
    client.run("FLUSHALL");
    let bytes = client.engine.uncounted_memory();
    for (part, is_left) in [(4, true), (1, false)] {
        client.engine.collect_garbage_for(bytes / part);
        assert_eq!(client.engine.has_garbage(), is_left);
    }
}

/// A hash, a set and a sorted set that are packed, and as long as that allows.
fn with_packed_values() -> Client {
    let mut client = Client::new();
    let list = |count, before| (0..count).map(|at| format!("{before} m{at}")).collect::<String>();
    client.run(&(0..512).fold("HSET h".to_owned(), |line, at| line + &format!(" f{at} v")));
    client.run(&format!("SADD s{}", list(128, "")));
    client.run(&format!("ZADD z{}", list(128, " 1.5")));
    client
}

fn is_packed(client: &mut Client, key: &str) -> bool {
    client.run(&format!("OBJECT ENCODING {key}")).contains("listpack")
}

#[test]
fn very_many_lookups_do_not_each_go_through_a_packed_value() {
    for (key, command, each, last) in [
        ("h", "HMGET h", " f511", "$1\r\nv\r\n"),
        ("h", "HDEL h", " none", ":0\r\n"),
        ("h", "HSET h", " f511 v", ":0\r\n"),
        ("h", "HTTL h FIELDS 20000", " f511", ":-1\r\n"),
        ("s", "SMISMEMBER s", " m127", ":1\r\n"),
        ("z", "ZADD z", " 2 m127 1.5 m127", ":0\r\n"),
        ("z", "GEOPOS z", " none", "*-1\r\n"),
    ] {
        let (mut client, mut untouched) = (with_packed_values(), with_packed_values());
        assert!(is_packed(&mut client, key));
        let command = format!("{command}{}", each.repeat(20_000));
        let reply = client.exec(&[], &[&command, &format!("OBJECT ENCODING {key}")]).remove(0).2;
        assert!(reply.contains(last) && !reply.contains("listpack"), "{}", &command[..20]);
        assert!(is_packed(&mut client, key));
        client.read(0, &command);
        let memory = |client: &Client| client.engine.space.memory();
        assert!(is_packed(&mut client, key) && memory(&client) < memory(&untouched) + 1000);
        let all = format!("EVAL return(redis.call('dump','{key}')) 0");
        assert_eq!(client.run(&all), untouched.run(&all));
        let empty = Client::new().engine.space.memory();
        client.run("DEL h s z");
        assert_eq!(client.engine.space.memory(), empty);
    }
    let mut client = with_packed_values();
    let wide = format!("HSET new{}", " f v".repeat(20_000));
    let looks = ["OBJECT ENCODING new", "OBJECT ENCODING z"];
    let commands = [&[wide.as_str()][..], &["ZINCRBY z 1 m5"; 10_000], &looks].concat();
    assert!(!client.exec(&[], &commands)[0].2.contains("listpack"));
    assert!(is_packed(&mut client, "new") && is_packed(&mut client, "z"));
}

#[test]
fn nor_does_each_frommember_of_a_search() {
    for search in ["GEOSEARCH z", "GEOSEARCHSTORE d z"] {
        let mut client = with_packed_values();
        let command = format!("{search}{} BYRADIUS 1 m", " FROMMEMBER m127".repeat(20_000));
        let reply = client.exec(&[], &[&command, "OBJECT ENCODING z"]).remove(0).2;
        assert!(!reply.contains("ERR") && !reply.contains("listpack"), "{search}: {reply}");
        assert!(is_packed(&mut client, "z"));
    }
}

/// Or a record that was cheap where the value is a table takes minutes on another replica, and in a replay.
#[test]
fn a_packed_operand_is_not_unpacked_again_for_each_command() {
    for (key, command, count) in [
        ("s", "SDIFFSTORE d s s", 0),
        ("s", "SINTERSTORE d s s", 128),
        ("z", "ZDIFFSTORE d 2 s z", 0),
        ("z", "ZINTERSTORE d 2 s z", 128),
    ] {
        let (mut client, look) = (with_packed_values(), format!("OBJECT ENCODING {key}"));
        let reply = client.exec(&[], &[&[command; 30][..], &[&look]].concat()).remove(0).2;
        assert!(
            reply.contains(&format!(":{count}\r\n").repeat(30)) && !reply.contains("listpack"),
            "{command}"
        );
        assert!(is_packed(&mut client, key));
    }
}

#[test]
fn a_value_is_packed_again_under_the_name_that_its_record_has_given_it() {
    let lookups = format!("SMISMEMBER s{}", " none".repeat(20_000));
    for (moves, back, name) in [
        (&["RENAME s t", "RENAME t u"][..], "PING", "u"),
        (&["SWAPDB 0 1"], "SWAPDB 0 1", "s"),
        (&["SWAPDB 0 0"], "PING", "s"),
        (&["MOVE s 2", "SWAPDB 1 2"], "SWAPDB 0 1", "s"),
    ] {
        let mut client = with_packed_values();
        let commands = [&[lookups.as_str(), "OBJECT ENCODING s"], moves].concat();
        assert!(client.exec(&[], &commands).remove(0).2.contains("hashtable"));
        client.run(back);
        assert!(is_packed(&mut client, name), "{moves:?}");
    }
}

#[test]
fn a_value_is_packed_again_though_the_limits_were_lowered() {
    for (key, lookups) in [("h", "HMGET"), ("s", "SMISMEMBER"), ("z", "ZMSCORE")] {
        let mut client = with_packed_values();
        client.engine.cfg.limits = EngineLimits {
            hash_max_listpack_value: 1,
            set_max_listpack_entries: 8,
            zset_max_listpack_entries: 8,
            ..EngineLimits::REDIS
        };
        client.read(0, &format!("{lookups} {key}{}", " none".repeat(20_000)));
        assert!(is_packed(&mut client, key), "{key}");
    }
}

#[test]
fn many_copies_of_a_table_that_has_shrunk_take_no_more_than_they_count() {
    let mut client = with_packed_values();
    let long = "x".repeat(100);
    ["SADD", "SREM"].iter().for_each(|verb| drop(client.run(&format!("{verb} s {long}"))));
    let (before, copies) = (client.engine.memory_used(), 3000);
    let commands: Vec<_> = (0..copies).map(|at| format!("COPY s {{s}}{at}")).collect();
    client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>());
    let each = (client.engine.memory_used() - before) / copies;
    assert!(each < 128 * crate::growth::ELEMENT, "{each}");
    // One by itself is as in Redis.
    client.run("COPY s t");
    assert!(!is_packed(&mut client, "t"));
}

#[test]
fn a_record_unpacks_only_so_many_operands() {
    let mut client = with_packed_values();
    (0..600).for_each(|at| drop(client.run(&format!("COPY s {at}"))));
    let reads = (0..600).map(|at| format!("SINTERCARD 6 s{}", format!(" {at}").repeat(5)));
    let commands: Vec<_> =
        reads.chain((0..600).map(|at| format!("OBJECT ENCODING {at}"))).collect();
    let reply =
        client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>()).remove(0).2;
    assert_eq!(reply.matches("hashtable").count(), 512);
}

#[test]
fn a_name_that_was_looked_up_in_unpacks_no_other_value() {
    let mut client = with_packed_values();
    client.run("COPY s t");
    let lookups = format!("SMISMEMBER s{}", " none".repeat(20_000));
    let commands = [&lookups, "RENAME t s", "SISMEMBER s none", "OBJECT ENCODING s"];
    assert!(client.exec(&[], &commands).remove(0).2.contains("listpack"));
}

#[test]
fn a_record_holds_only_so_many_tables_at_a_time() {
    let mut client = with_packed_values();
    (0..1100).for_each(|at| drop(client.run(&format!("COPY s {at}"))));
    let reads = (0..1100).map(|at| format!("SINTERCARD 200 s{}", format!(" {at}").repeat(199)));
    let commands: Vec<_> =
        reads.chain((0..1100).map(|at| format!("OBJECT ENCODING {at}"))).collect();
    let reply =
        client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>()).remove(0).2;
    assert!((1..200).contains(&reply.matches("hashtable").count()));
}

#[test]
fn values_that_a_long_transaction_fills_stay_packed() {
    let mut client = Client::new();
    let commands: Vec<_> = (0..20_000).map(|at| format!("HSET h{} f{at} v", at / 500)).collect();
    client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>());
    (0..10_000).for_each(|_| drop(client.run("HGET h39 none")));
    assert!(is_packed(&mut client, "h39"));
}

#[test]
fn a_value_with_deadlines_is_unpacked_during_a_checkpoint() {
    let mut client = with_packed_values();
    client.run("HPEXPIRE h 100 FIELDS 1 f7");
    client.engine.checkpoint_begin();
    client.read(0, &format!("HMGET h{}", " f1".repeat(20_000)));
    while client.engine.checkpoint_step(1000, &mut Vec::new()) == CheckpointStep::More {}
    assert!(is_packed(&mut client, "h"));
    let mut due = Vec::new();
    client.engine.space.due_fields(client.time_ms + 100, 10, &mut due);
    assert_eq!(due.len(), 1);
    assert_eq!(due[0].fields, [b"f7"]);
    client.run("DEL h s z");
    assert_eq!(client.engine.space.memory(), Client::new().engine.space.memory());
}

#[test]
fn what_is_combined_with_packed_values_leaves_them_packed() {
    let mut client = with_packed_values();
    client.run("SREM s m7");
    for (command, count) in [
        ("SINTERCARD 3 s s s", 127),
        ("SDIFFCARD 2 s s", 0),
        ("ZINTERCARD 3 z s z", 127),
        ("ZDIFFSTORE d 2 z s", 1),
    ] {
        assert_eq!(client.run(command), format!(":{count}\r\n"), "{command}");
    }
    client.run("ZINTERSTORE d 3 z s z");
    assert_eq!(client.run("ZSCORE d m5"), "$1\r\n4\r\n");
    assert!(is_packed(&mut client, "s") && is_packed(&mut client, "z"));
}

#[test]
fn the_ids_that_a_command_names_in_a_stream_have_a_bound() {
    let mut client = Client::new();
    client.run(&format!("XADD s 5-1{}", " f v".repeat(30_000)));
    client.run("XGROUP CREATE s g 0");
    for command in ["XDEL s", "XCLAIM s g c 0", "XDELEX s IDS 2000", "XNACK s g FAIL IDS 2000"] {
        let mut is_refused =
            |id: &str| client.run(&format!("{command}{}", id.repeat(2000))).starts_with('-');
        assert!(is_refused(" 6-1") && !is_refused(" 4-1"), "{command}");
    }
    let (name, [keys, ids]) = ("g".repeat(1 << 20), [" none", " >"].map(|it| it.repeat(300)));
    assert!(
        client.run(&format!("XREADGROUP GROUP {name} c STREAMS{keys}{ids}")).contains("too long")
    );
    client.run("XADD s 6-1 f v");
    assert!(client.run(&format!("XDEL s{}", " 6-1".repeat(2000))).starts_with('-'));
}

#[test]
fn the_lookups_of_sort_have_a_bound() {
    let mut client = with_packed_values();
    client.run("RENAME h h_a");
    client.run(&format!("RPUSH l{}", " a".repeat(10_000)));
    let mut sort =
        |get: &str, times| client.run(&format!("SORT l BY x{} STORE d", get.repeat(times)));
    assert_eq!(sort(" GET h_*->f0", 13), ":130000\r\n");
    assert!(sort(" GET h_*->f0", 14).contains("too long together"));
    assert!(sort(" GET none_*", 500).contains("too many GET patterns"));
}

#[test]
fn scripts_pay_for_what_commands_go_through() {
    let mut client = Client::new();
    client.engine = Engine::new(EngineConfig { script_budget: 1_000_000, ..Default::default() });
    client.run("PFADD h a b c");
    client.run(&format!("RPUSH l{}", " x".repeat(100)));
    client.run(&format!("SET lines {}", "\n".repeat(1000)));
    (1..=100).for_each(|id| drop(client.run(&format!("XADD x {id} f v"))));
    client.run("XGROUP CREATE x g 0");
    client.run("XREADGROUP GROUP g c STREAMS x >");
    (0..1000).for_each(|group| drop(client.run(&format!("XGROUP CREATE many {group} 0 MKSTREAM"))));
    for (call, is_stopped) in [
        ("'pfmerge','h'", true),
        ("'pfcount','h','h'", true),
        ("'pfdebug','decode','h'", true),
        ("'xautoclaim','x','g','c',9999999,0", true),
        ("'xdel','x',200,200,200,200", true),
        ("'xadd','many','delref','maxlen',0,'*','f','v'", true),
        ("'lrange','l',0,-1", true),
        ("'dump','l'", true),
        ("'get','lines'", false),
        ("'pfadd','h','a'", false),
        ("'pfcount','h'", false),
        ("'xadd','many','maxlen',0,'*','f','v'", false),
    ] {
        let reply = client.run(&format!("EVAL for\ti=1,600\tdo\tredis.call({call})end 0"));
        assert_eq!(reply.contains("stopped"), is_stopped, "{call}: {reply}");
    }
    client.run("SETRANGE h 100000 x");
    assert!(client.run("PFADD h d").starts_with("-INVALIDOBJ"));
}

#[test]
fn a_payload_gives_no_time_to_what_follows_it() {
    let (mut client, overdue) = (Client::new(), std::sync::Arc::new(crate::Overdue::default()));
    client.engine.space.overdue = Some(overdue.clone());
    client.run("RPUSH pieces no payload");
    assert!(client.run("RESTORE pieces 0 x REPLACE JOIN").starts_with('-'));
    assert_eq!(overdue.unpacked_bytes(), 0);
    let _unpacking = overdue.begin_unpacking(7);
    assert_eq!(overdue.unpacked_bytes(), 7);
}

#[test]
fn a_record_that_takes_far_more_than_it_counts_is_broken_off() {
    let numbers: String = (0..500).map(|number| format!(" {number}")).collect();
    let each = |command: &str| -> Vec<String> {
        (0..100).map(|number| command.replace('#', &number.to_string())).collect()
    };
    let is_torn = |used_max, commands: &[String]| {
        let mut client = Client::new();
        let mut exec = |bound, commands: &[String]| {
            client.engine.bound_swelling(bound);
            client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>());
        };
        exec(None, &each(&format!("SADD k# {}", numbers.trim())));
        exec(Some(crate::SwellingBound { added_max: 200_000, used_max }), commands);
        client.engine.is_torn()
    };
    let script = "EVAL for\ti=0,99\tdo\tredis.pcall('sadd','k'..i,'x')end\twhile(true)do\tend 0";
    assert!(is_torn(0, &each("SADD k# x")) && is_torn(0, &[script.to_owned()]));
    assert!(!is_torn(100 << 20, &each("SADD k# x")), "there is room");
    assert!(!is_torn(0, &each("SETRANGE s# 25000 x")), "that is counted");
    assert!(!is_torn(0, &each(&format!("SET s# {}", "x".repeat(25_000)))), "and that beforehand");
}

#[test]
fn scripts_pay_for_fields_that_are_due() {
    let mut client = Client::new();
    client.engine = Engine::new(EngineConfig { script_budget: 1_000_000, ..Default::default() });
    let fields: String = (0..2000).map(|number| format!(" f{number} v")).collect();
    client.run(&format!("HSETEX h PX 1 FIELDS 2000{fields}"));
    client.run("HSET h lasting v");
    client.time_ms += 10;
    for call in ["'hkeys','h'", "'hrandfield','h'", "'hrandfield','h',1"] {
        let reply = client.run(&format!("EVAL for\ti=1,600\tdo\tredis.call({call})end 0"));
        assert!(reply.contains("stopped"), "{call}: {reply}");
    }
}

/// With the member hashed for each operand this is 3 TB of work, and does not end.
#[test]
fn a_long_member_is_not_looked_for_in_each_small_operand() {
    let mut client = Client::new();
    client.run(&format!("ZADD a 1 {}", "m".repeat(30 << 20)));
    client.run(&format!("ZADD b 1 {}", "m".repeat(65)));
    assert_eq!(client.run(&format!("ZDIFFSTORE d 100001 a{}", " b".repeat(100_000))), ":1\r\n");
}
