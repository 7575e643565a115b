//! Random requests on a few keys, with expiry, waiters and too little memory.

use super::shard::{Request, Shard, WORKER, encoded, of_words, read};
use holdfast_engine::{CheckpointStep, Engine, EngineConfig, ReadOutcome};
use holdfast_proto::frame::{RecordOp, UnblockReason, flags};
use holdfast_proto::rng::Rng;

/// `@` stands for a key, `#` for a small number.
const WRITES: &[&str] = &[
    "SET @ #",
    "SET @ # PX #0",
    "SET @ # NX",
    "INCR @",
    "APPEND @ x",
    "SETRANGE @ #000 x",
    "GETDEL @",
    "MSETNX @ 1 @ 2",
    "DEL @ @",
    "RENAME @ @",
    "COPY @ @ REPLACE",
    "COPY @ @ DB 1",
    "MOVE @ 1",
    "PEXPIRE @ #0",
    "PERSIST @",
    "BITOP OR @ @ @",
    "PFADD @ #",
    "PFMERGE @ @ @",
    "PFCOUNT @ @",
    "RPUSH @ # #",
    "LPUSH @ #",
    "LPOP @",
    "LMOVE @ @ LEFT RIGHT",
    "LMPOP 2 @ @ LEFT",
    "LREM @ 0 #",
    "SORT @ BY k* STORE @",
    "SORT @ GET k* STORE @",
    "BLPOP @ @ 0.0#",
    "BLPOP @ 0",
    "BLMOVE @ @ LEFT RIGHT 0",
    "SADD @ # # #",
    "SPOP @",
    "SPOP @ 2",
    "SMOVE @ @ #",
    "SUNIONSTORE @ @ @",
    "ZADD @ # m#",
    "BZPOPMIN @ @ 0",
    "ZUNIONSTORE @ 2 @ @",
    "ZRANGESTORE @ @ 0 -1",
    "HSET @ f# #",
    "HPEXPIRE @ #0 FIELDS 2 f# f#",
    "HGETDEL @ FIELDS 1 f#",
    "HINCRBY @ f# 1",
    "XADD @ * f #",
    "XGROUP CREATE @ g 0 MKSTREAM",
    "XREADGROUP GROUP g c# STREAMS @ >",
    "XREADGROUP GROUP g c# BLOCK #0 CLAIM #0 STREAMS @ >",
    "XREAD BLOCK 0 STREAMS @ $",
    "XAUTOCLAIM @ g c# # 0",
    "PUBLISH c #",
    "NONSENSE",
    "GET",
];
const READS: &[&str] = &[
    "GET @",
    "MGET @ @",
    "EXISTS @",
    "TYPE @",
    "LRANGE @ 0 -1",
    "SCARD @",
    "ZRANGE @ 0 -1",
    "HLEN @",
    "HGET @ f#",
    "XLEN @",
    "XPENDING @ g",
    "SORT_RO @ BY k*",
    "DBSIZE",
    "SINTERCARD 2 @ @",
];
const RARE: &[&str] = &[
    "FLUSHDB",
    "SWAPDB 0 1",
    "SCRIPT FLUSH",
    "SCRIPT LOAD return(#)",
    "FUNCTION DELETE l#",
    "FCALL f# 0",
];

fn pick(rng: &mut Rng, commands: &[&str]) -> String {
    let command = commands[rng.below(commands.len() as u64) as usize];
    let fill = |letter| match letter {
        '@' => format!("k{}", rng.below(9)),
        '#' => (1 + rng.below(8)).to_string(),
        other => other.to_string(),
    };
    command.chars().map(fill).collect()
}

fn nested(rng: &mut Rng) -> Vec<String> {
    (0..=rng.below(4))
        .map(|_| if rng.chance(30) { pick(rng, READS) } else { pick(rng, WRITES) })
        .collect()
}

fn script(rng: &mut Rng, may_abort: bool) -> Vec<u8> {
    let call = |command: String| format!("redis.pcall('{}') ", command.replace(' ', "','"));
    let calls: String = nested(rng).into_iter().map(call).collect();
    let end = match rng.below(20) {
        0 => "error('failed')",
        1 if may_abort => "for i = 1, 9 do redis.call('set', 'k0', string.rep('x', 1000)) end",
        _ => "return math.random(100)",
    };
    of_words(&["EVAL", &(calls + end), "0"])
}

fn request(rng: &mut Rng, shard: &Shard, may_abort: bool) -> Request {
    let recent = shard.next_seq().saturating_sub(rng.below(12));
    let unblock = |reason: UnblockReason| {
        [&recent.to_le_bytes()[..], &[reason as u8], &recent.to_le_bytes()].concat()
    };
    let own = |request| Request { own_tag: Some(WORKER.0), ..request };
    let request = match rng.below(100) {
        0 => Request::command(&pick(rng, RARE)),
        1 => {
            let code = pick(
                rng,
                &[
                    "name=l# redis.register_function('f#', function() return redis.call('incr', '@') end)",
                ],
            );
            let code = format!("#!lua {}", code.replacen(' ', "\n", 1));
            Request::of(RecordOp::Command, of_words(&["FUNCTION", "LOAD", "REPLACE", &code]))
        }
        2..5 => Request::of(RecordOp::Unblock, unblock(UnblockReason::Gone)),
        5 => Request::of(RecordOp::Unblock, unblock(UnblockReason::Error)),
        6..10 => own(Request::of(RecordOp::Unblock, unblock(UnblockReason::Timeout))),
        10 => own(Request::of(RecordOp::Unblock, unblock(UnblockReason::Suspended))),
        11 => own(Request::of(RecordOp::Expire, encoded(&pick(rng, &["@ @"])))),
        12..25 => Request::of(RecordOp::Command, script(rng, may_abort)),
        25..35 => {
            let mut commands: Vec<_> = nested(rng).iter().map(|it| encoded(it)).collect();
            commands.extend(rng.chance(30).then(|| script(rng, may_abort)));
            Request::transaction(&[], &commands)
        }
        _ => Request::command(&pick(rng, WRITES)),
    };
    let flags =
        if rng.chance(3) { flags::OUT_OF_MEMORY } else { rng.below(2) as u8 * flags::RESP3 };
    Request { flags, db: u16::from(rng.chance(10)), ..request }
}

fn execute_some(rng: &mut Rng, shard: &mut Shard, may_abort: bool) -> Vec<Request> {
    shard.time_ms += rng.below(15);
    shard.effects_bytes_max = 5000;
    shard.room = rng.chance(30).then(|| 2 + rng.below(2000));
    let requests: Vec<_> = (0..=rng.below(4)).map(|_| request(rng, shard, may_abort)).collect();
    shard.execute(&requests);
    requests
}

fn reloaded(engine: &mut Engine) -> Engine {
    let mut file = Vec::new();
    engine.checkpoint_begin();
    while engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
    Engine::load(EngineConfig::default(), &file[..]).unwrap()
}

#[test]
fn a_replica_that_applies_the_log_equals_its_primary() {
    for seed in 0..20 {
        let (mut rng, mut shard) = (Rng::new(seed), Shard::new());
        for round in 0..150 {
            let requests = execute_some(&mut rng, &mut shard, false);
            shard.commit();
            let texts =
                || requests.iter().map(|it| it.body.escape_ascii().to_string()).collect::<Vec<_>>();
            assert!(
                shard.primary.digest() == shard.replica.digest(),
                "seed {seed}, round {round}: {:#?}",
                texts()
            );
            if rng.chance(3) {
                shard.fail_over();
            }
        }
    }
}

#[test]
fn a_read_that_is_not_dirty_sees_the_committed_state() {
    let mut counts = [0, 0];
    for seed in 100..110 {
        let (mut rng, mut shard) = (Rng::new(seed), Shard::new());
        for round in 0..200 {
            shard.commit();
            for _ in 0..=rng.below(2) {
                execute_some(&mut rng, &mut shard, false);
            }
            for _ in 0..10 {
                let (command, now_ms) = (pick(&mut rng, READS), shard.time_ms);
                let seen = read(&mut shard.primary, now_ms, 0, &command);
                counts[usize::from(seen.0 == ReadOutcome::Dirty)] += 1;
                if seen.0 != ReadOutcome::Dirty {
                    let committed = read(&mut shard.replica, now_ms, 0, &command);
                    assert_eq!(seen, committed, "seed {seed}, round {round}: {command}");
                }
            }
        }
    }
    assert!(counts.iter().all(|count| *count > 2000), "clean and dirty reads: {counts:?}");
}

#[test]
fn a_deposed_primary_is_repaired_while_the_log_goes_on() {
    let (mut repairs, mut further_rounds, mut aborts) = (0, 0, 0);
    for seed in 200..220 {
        let (mut rng, mut shard) = (Rng::new(seed), Shard::new());
        for round in 0..30 {
            for _ in 0..3 {
                if !shard.primary.is_stale() {
                    execute_some(&mut rng, &mut shard, true);
                }
            }
            if shard.primary.is_stale() {
                aborts += 1;
                shard.commit();
            }
            shard.fail_over();
            let mut write_on = |shard: &mut Shard| {
                for _ in 0..rng.below(4) {
                    execute_some(&mut rng, shard, false);
                    shard.commit();
                }
            };
            while shard.replica.is_stale() {
                write_on(&mut shard);
                let Some(request) = shard.replica.patch_request() else {
                    shard.replica = reloaded(&mut shard.primary);
                    break;
                };
                write_on(&mut shard);
                let patch = shard.primary.make_patch(&request, usize::MAX).unwrap();
                shard.replica.install_patch(&request, &patch).unwrap();
                *if shard.replica.is_stale() { &mut further_rounds } else { &mut repairs } += 1;
            }
            assert!(shard.primary.digest() == shard.replica.digest(), "seed {seed}, round {round}");
        }
    }
    assert!(
        repairs > 400 && further_rounds > 20 && aborts > 10,
        "{repairs} repairs, {further_rounds} further rounds, {aborts} aborts"
    );
}
