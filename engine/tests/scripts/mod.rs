//! Scripts and functions, beside a stock redis-server: equal replies, errors to the letter.
//!
//! Without a redis-server in PATH the comparisons say so and pass.

#![allow(clippy::unwrap_used)] // Helpers of tests, outside of test functions.

mod advisories;
mod corpus;
mod functions;
mod limits;
mod memory;
mod random;
mod server;
mod shard;
mod state;
mod users;

use crate::common::{Redis, TIME_MS, Target};
use holdfast_engine::{Engine, EngineConfig, ReadOutcome, Standalone};
use holdfast_proto::acl::Caller;
use holdfast_proto::frame::{ReadOp, RecordHeader, RecordOp, flags};
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, parse};

/// A primary that is sent every command as a request for its log.
pub(crate) struct Logged {
    pub(crate) shard: Standalone,
    pub(crate) resp3: bool,
    pub(crate) frame_flags: u8,
    /// Name and permissions of the user who sends the commands; `None` may do everything.
    pub(crate) user: Option<(String, String)>,
}

impl Logged {
    pub(crate) fn new() -> Self {
        Self::with(Engine::new(EngineConfig::default()))
    }

    pub(crate) fn with(engine: Engine) -> Self {
        Self { shard: Standalone::new(engine, TIME_MS), resp3: false, frame_flags: 0, user: None }
    }

    /// The reply's bytes.
    pub(crate) fn raw(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let mut body = Vec::new();
        encode::command(&mut body, args.iter().copied());
        if let Some((name, permissions)) = &self.user {
            let (name, permissions) = (name.as_bytes(), permissions.as_bytes());
            body = Caller { name, permissions }.wrap(&body, args.len()).to_vec();
        }
        let flags = self.frame_flags | if self.resp3 { flags::RESP3 } else { 0 };
        self.shard.time_ms += 1;
        let header = RecordHeader { flags, ..self.shard.header(RecordOp::Command) };
        self.shard.send(header, &body).to_vec()
    }

    /// The reply of a read; `None` if the command has to be logged.
    pub(crate) fn read(&mut self, args: &[&[u8]]) -> Option<Value> {
        let mut body = Vec::new();
        encode::command(&mut body, args.iter().copied());
        let mut out = Vec::new();
        let now_ms = self.shard.time_ms;
        match self.shard.engine.read(now_ms, 0, self.resp3, ReadOp::Command, &body, &mut out) {
            ReadOutcome::Done => Some(parse(&out.into()).expect("one reply")),
            _ => None,
        }
    }

    pub(crate) fn eval(&mut self, script: &str) -> Value {
        self.call(&[b"EVAL", script.as_bytes(), b"0"])
    }

    /// A string reply, or the text of an error.
    pub(crate) fn text(&mut self, script: &str) -> String {
        let reply = self.eval(script);
        let bytes = reply.as_bytes().unwrap_or_else(|| panic!("{script}: {reply:?}"));
        String::from_utf8_lossy(bytes).into_owned()
    }
}

impl Target for Logged {
    fn call(&mut self, args: &[&[u8]]) -> Value {
        parse(&self.raw(args).into()).expect("one reply")
    }
}

/// A stock server to compare with.
pub(crate) fn stock() -> Option<(tempfile::TempDir, Redis)> {
    let folder = tempfile::tempdir().unwrap();
    let redis = Redis::start(folder.path(), &[])?;
    Some((folder, redis))
}

/// Sends both the commands in turn, and expects equal replies.
#[track_caller]
pub(crate) fn assert_alike(redis: &mut Redis, ours: &mut Logged, commands: &[&[&str]]) {
    for command in commands {
        let args: Vec<&[u8]> = command.iter().map(|arg| arg.as_bytes()).collect();
        assert_eq!(shown(&ours.call(&args)), shown(&redis.call(&args)), "{command:?}");
    }
}

/// Runs a test on a stack like an executor's: values may nest a thousand deep.
pub(crate) fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(8 * 1024 * 1024);
    if let Err(panic) = thread.spawn(test).unwrap().join() {
        std::panic::resume_unwind(panic);
    }
}

/// Bytes as a person reads them.
pub(crate) fn shown(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::Simple(bytes) => format!("+{}", bytes.escape_ascii()),
        Value::Error(bytes) => format!("-{}", bytes.escape_ascii()),
        Value::Array(elements) => {
            format!("[{}]", elements.iter().map(shown).collect::<Vec<_>>().join(", "))
        }
        other => format!("{other:?}"),
    }
}

/// As Redis 7.2 does; 7.0, which the comparisons use, passes 17 digits.
#[test]
fn fractions_reach_commands_with_their_shortest_digits() {
    for (number, text) in
        [("4.3", "4.3"), ("1/3", "0.3333333333333333"), ("2^63", "9223372036854776000")]
    {
        let script = format!("redis.call('set', 'k', {number}) return redis.call('get', 'k')");
        assert_eq!(Logged::new().text(&script), text);
    }
}

#[test]
fn time_stands_still_in_a_script_and_differs_between_scripts() {
    let mut ours = Logged::new();
    let script = b"local a, b = redis.call('time'), redis.call('time') assert(a[2] == b[2]) return a[1] * 1e6 + a[2]";
    let times = [(); 2].map(|()| ours.read(&[b"EVAL_RO", script, b"0"]));
    assert!(
        matches!(times, [Some(Value::Integer(a)), Some(Value::Integer(b))] if a < b),
        "{times:?}"
    );
}
