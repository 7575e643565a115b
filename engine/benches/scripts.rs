//! CPU time per call of some scripts: `cargo bench -p holdfast-engine --bench scripts [-- NAME]`.
//!
//! With `HOLDFAST_REFERENCE=/path/to/valkey-server`, that server runs them too. Its figure is `usec_per_call` of
//! `INFO commandstats`, which is wall time and leaves out networking. Each figure is the best of several rounds.

#![allow(clippy::unwrap_used)] // A benchmark ends at its first error.

use holdfast_engine::{Engine, EngineConfig, Standalone};
use holdfast_proto::frame::RecordOp;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};
use holdfast_proto::sha1;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const ROUNDS: usize = 15;
const DOCUMENT: &str = include_str!("lua/document.json");
/// Name, calls per round, and source. The key holds [`DOCUMENT`] at first.
const SCRIPTS: &[(&str, usize, &str)] = &[
    ("json", 1000, include_str!("lua/json.lua")),
    ("arithmetic", 500, include_str!("lua/arithmetic.lua")),
    ("empty", 30_000, "return 1"),
    ("one-set", 20_000, "return redis.call('SET', KEYS[1], ARGV[1])"),
    ("100-reads", 1000, "for i = 1, 100 do redis.call('STRLEN', KEYS[1]) end"),
    ("100-writes", 1000, "for i = 1, 100 do redis.call('SET', KEYS[1], i) end"),
];

fn main() {
    let only = std::env::args().skip(1).find(|arg| !arg.starts_with('-'));
    let mut reference = std::env::var("HOLDFAST_REFERENCE").ok().map(|it| Reference::start(&it));
    let mut shard = Standalone::new(Engine::new(EngineConfig::default()), 1);
    for &(name, calls, source) in
        SCRIPTS.iter().filter(|it| only.as_ref().is_none_or(|only| only == it.0))
    {
        for command in [encoded(&["SET", "key", DOCUMENT]), encoded(&["SCRIPT", "LOAD", source])] {
            shard.call(0, &command);
            reference.iter_mut().for_each(|it| drop(it.call(&command, 1)));
        }
        let call = encoded(&["EVALSHA", &sha1::hex(source.as_bytes()), "1", "key", "value"]);
        let (mut ours, mut theirs) = (f64::INFINITY, f64::INFINITY);
        for _ in 0..ROUNDS {
            let start = cpu_time();
            for _ in 0..calls {
                assert_ne!(shard.send(shard.header(RecordOp::Command), &call)[0], b'-');
            }
            ours = ours.min((cpu_time() - start).as_secs_f64() * 1e6 / calls as f64);
            theirs = reference.as_mut().map_or(f64::NAN, |it| theirs.min(it.measure(&call, calls)));
        }
        println!("{name:12}{ours:8.2} µs   reference {theirs:8.2} µs");
    }
}

fn encoded(words: &[&str]) -> Vec<u8> {
    let mut command = Vec::new();
    encode::command(&mut command, words.iter().map(|word| word.as_bytes()));
    command
}

/// Of this thread. The kernel brings it up to date when the thread yields.
fn cpu_time() -> Duration {
    std::thread::yield_now();
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
}

struct Reference {
    process: Child,
    socket: UnixStream,
    _folder: tempfile::TempDir,
}

impl Reference {
    fn start(program: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let mut command = Command::new(program);
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&path);
        let mut process = command.current_dir(&folder).stdout(Stdio::null()).spawn().unwrap();
        loop {
            match UnixStream::connect(&path) {
                Ok(socket) => return Self { process, socket, _folder: folder },
                Err(_) => assert!(process.try_wait().unwrap().is_none(), "the server has ended"),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Microseconds per call. The best of short stretches, for another process may take the core at any time.
    fn measure(&mut self, call: &[u8], calls: usize) -> f64 {
        const STRETCHES: usize = 10;
        let stretches = (0..STRETCHES).map(|_| {
            self.call(&encoded(&["CONFIG", "RESETSTAT"]), 1);
            self.call(call, calls / STRETCHES);
            let info = self.call(&encoded(&["INFO", "commandstats"]), 1);
            let info = str::from_utf8(info.as_bytes().unwrap()).unwrap();
            let line = info.lines().find(|line| line.starts_with("cmdstat_evalsha:")).unwrap();
            line.split(',')
                .find_map(|it| it.strip_prefix("usec_per_call="))
                .unwrap()
                .parse()
                .unwrap()
        });
        stretches.fold(f64::INFINITY, f64::min)
    }

    /// Returns the last reply.
    fn call(&mut self, command: &[u8], times: usize) -> Value {
        self.socket.write_all(&command.repeat(times)).unwrap();
        let (mut input, mut piece, mut left) = (bytes::BytesMut::new(), [0; 16 << 10], times);
        loop {
            let len = self.socket.read(&mut piece).unwrap();
            assert!(len > 0, "the server has ended");
            input.extend_from_slice(&piece[..len]);
            while let Some(reply) = decode(&mut input).unwrap() {
                assert!(!reply.is_error(), "{reply:?}");
                left -= 1;
                if left == 0 {
                    return reply;
                }
            }
        }
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
