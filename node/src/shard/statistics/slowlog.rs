//! The log of slow commands of one replica, as SLOWLOG shows it.
//!
//! A node knows no clients. The worker that had sent the command is told that it is in the log, and answers with
//! its client's address and name.

use crate::shard::resp::args_of;
use holdfast_engine::Completion;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::push::SlowClient;
use holdfast_proto::frame::{AnswerStatus, RecordOp, exec_commands};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::migration::unstamp;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::resp::encode;
use holdfast_proto::text;
use holdfast_proto::transaction::{self, Commit};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// What Redis keeps of a command: 32 arguments of 128 bytes.
const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;
/// Whatever `slowlog-max-len` says: `maxmemory` does not count the log. Some 3,000 of the longest entries, or 70,000 short ones.
const LOG_BYTES_MAX: usize = 16 << 20;
/// Entries for `SLOWLOG GET` without a count.
const GET_DEFAULT: usize = 10;
/// Commands that wait and are remembered for the log.
const BLOCKED_MAX: usize = 1024;
/// Workers are asked for so many clients at once, and for one more each millisecond: where every command is logged
/// most leave the log before anybody can read them.
const QUESTIONS_MAX: u32 = 128;

#[derive(Default)]
pub(crate) struct Slowlog {
    /// `None`: off.
    slower_than: Option<Duration>,
    entries_max: usize,
    /// Shared with the engine, whose scripts may ask.
    entries: Arc<Mutex<Entries>>,
    /// Of its node, if that is less than [`LOG_BYTES_MAX`].
    pub(in crate::shard) share_bytes: Option<usize>,
    next_id: u64,
    /// Commands that block, by worker and tag: they are logged when they are answered, if every
    /// command is (the time that they wait is not theirs).
    blocked: BTreeMap<(WorkerId, u64), Vec<Vec<u8>>>,
    /// Entries whose clients are to be asked for: worker and tag of the request, id of the entry.
    unnamed: Vec<(WorkerId, u64, u64)>,
    questions_left: u32,
    /// When `questions_left` was right.
    counted: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Entries {
    /// Newest first.
    list: VecDeque<SlowEntry>,
    bytes: usize,
}

struct SlowEntry {
    id: u64,
    unix_s: u64,
    duration: Duration,
    args: Vec<Vec<u8>>,
    /// Empty until the worker has told them.
    client_addr: Vec<u8>,
    client_name: Vec<u8>,
}

impl Entries {
    /// Appends the reply to `SLOWLOG`; `args` begins with the subcommand.
    pub(crate) fn answer(&mut self, args: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
        let Some((name, rest)) = args.split_first() else {
            return encode::error(out, "ERR syntax error");
        };
        let name = name.as_ref();
        match (&name.to_ascii_lowercase()[..], rest) {
            (b"len", []) => encode::integer(out, self.list.len() as i64),
            (b"reset", []) => {
                *self = Self::default();
                encode::ok(out);
            }
            (b"get", []) => self.encode(GET_DEFAULT, out),
            (b"get", [count]) => match std::str::from_utf8(count.as_ref()).map(str::parse::<i64>) {
                Ok(Ok(count @ -1..)) => {
                    self.encode(usize::try_from(count).unwrap_or(usize::MAX), out)
                }
                _ => encode::error(out, "ERR count should be greater than or equal to -1"),
            },
            _ => {
                let text = "ERR unknown subcommand or wrong number of arguments for";
                encode::error(out, &format!("{text} '{}'. Try SLOWLOG HELP.", text::quoted(name)));
            }
        }
    }

    fn encode(&self, count: usize, out: &mut Vec<u8>) {
        encode::array(out, self.list.len().min(count));
        for entry in self.list.iter().take(count) {
            encode::array(out, 6);
            encode::integer(out, entry.id as i64);
            encode::integer(out, entry.unix_s as i64);
            encode::integer(out, entry.duration.as_micros() as i64);
            encode::command(out, entry.args.iter().map(Vec::as_slice));
            encode::bulk(out, &entry.client_addr);
            encode::bulk(out, &entry.client_name);
        }
    }
}

impl SlowEntry {
    fn memory_bytes(&self) -> usize {
        let texts = self.args.iter().chain([&self.client_addr, &self.client_name]);
        size_of::<Self>() + texts.map(|text| size_of::<Vec<u8>>() + text.len()).sum::<usize>()
    }
}

impl Slowlog {
    pub(crate) fn configure(&mut self, settings: &ClusterSettings) {
        let micros = u64::try_from(settings.slowlog_log_slower_than).ok();
        self.slower_than = micros.map(Duration::from_micros);
        self.entries_max = settings.slowlog_max_len;
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        let bytes_max = LOG_BYTES_MAX.min(self.share_bytes.unwrap_or(usize::MAX));
        let entries = &mut *lock(&self.entries);
        while (entries.list.len() > self.entries_max || entries.bytes > bytes_max)
            && let Some(oldest) = entries.list.pop_back()
        {
            entries.bytes -= oldest.memory_bytes();
        }
    }

    /// Whether every command is logged, however quick.
    pub(crate) fn takes_all(&self) -> bool {
        self.slower_than == Some(Duration::ZERO)
    }

    /// Notes a command (a RESP array) that ran since `begun`, as worker and tag name it; returns the time
    /// now, when the next one begins: one look at the clock per command.
    pub(crate) fn observe(
        &mut self,
        begun: Instant,
        command: &[u8],
        request: (WorkerId, u64),
    ) -> Instant {
        self.observe_with(begun, request, || shown_args(command))
    }

    fn observe_with(
        &mut self,
        begun: Instant,
        request: (WorkerId, u64),
        shown: impl FnOnce() -> Vec<Vec<u8>>,
    ) -> Instant {
        let now = holdfast_platform::clock::instant();
        let duration = now - begun;
        if self.slower_than.is_some_and(|limit| duration >= limit) {
            self.push(now, duration, shown(), request);
        }
        now
    }

    /// As [`Slowlog::observe`], for a record with this answer. `is_repeated`: it was executed before.
    pub(crate) fn observe_write(
        &mut self,
        begun: Instant,
        (op, body): (RecordOp, &[u8]),
        request: (WorkerId, u64),
        answer: Option<&Completion>,
        is_repeated: bool,
    ) -> Instant {
        match answer {
            Some(answer) if answer.status == AnswerStatus::Blocked => {
                if self.takes_all() && self.blocked.len() < BLOCKED_MAX {
                    self.blocked.insert(request, shown_record(op, body));
                }
                holdfast_platform::clock::instant()
            }
            // A script that was put off comes again, and is noted then.
            Some(answer) if answer.status == AnswerStatus::Busy || is_repeated => {
                holdfast_platform::clock::instant()
            }
            _ => self.observe_with(begun, request, || shown_record(op, body)),
        }
    }

    /// Logs commands that had blocked and are answered now.
    pub(crate) fn note_ends(&mut self, answers: &[Completion]) {
        if self.blocked.is_empty() {
            return;
        }
        let ended = answers.iter().filter(|answer| answer.status != AnswerStatus::Blocked);
        for answer in ended {
            let request = (answer.worker, answer.tag);
            if let Some(args) = self.blocked.remove(&request) {
                self.push(holdfast_platform::clock::instant(), Duration::ZERO, args, request);
            }
        }
    }

    fn push(
        &mut self,
        now: Instant,
        duration: Duration,
        args: Vec<Vec<u8>>,
        (worker, tag): (WorkerId, u64),
    ) {
        let id = self.next_id;
        self.next_id += 1;
        let unix_s = holdfast_platform::clock::wall_ms() / 1000;
        let (client_addr, client_name) = (Vec::new(), Vec::new());
        let entry = SlowEntry { id, unix_s, duration, args, client_addr, client_name };
        let mut entries = lock(&self.entries);
        entries.bytes += entry.memory_bytes();
        entries.list.push_front(entry);
        drop(entries);
        self.drop_oldest();
        if self.may_ask(now) {
            self.unnamed.push((worker, tag, id));
        }
    }

    fn may_ask(&mut self, now: Instant) -> bool {
        let since = self.counted.map_or(u128::MAX, |then| now.duration_since(then).as_millis());
        if since > 0 {
            let more = u32::try_from(since).unwrap_or(u32::MAX);
            self.questions_left = self.questions_left.saturating_add(more).min(QUESTIONS_MAX);
            self.counted = Some(now);
        }
        let may = self.questions_left > 0;
        self.questions_left -= u32::from(may);
        may
    }

    /// Entries whose clients are to be asked for now: worker, tag of the request, id of the entry.
    pub(crate) fn take_unnamed(&mut self) -> Vec<(WorkerId, u64, u64)> {
        std::mem::take(&mut self.unnamed)
    }

    /// A worker tells whose command an entry is.
    pub(crate) fn name(&mut self, client: &SlowClient<'_>) {
        let mut entries = lock(&self.entries);
        let Entries { list, bytes } = &mut *entries;
        if let Some(entry) = list.iter_mut().find(|entry| entry.id == client.entry) {
            *bytes -= entry.memory_bytes();
            entry.client_addr = client.addr.to_vec();
            entry.client_name = client.name.to_vec();
            *bytes += entry.memory_bytes();
        }
        drop(entries);
        self.drop_oldest();
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.entries).list.len()
    }

    /// How many were ever noted.
    pub(crate) fn total(&self) -> u64 {
        self.next_id
    }

    pub(crate) fn entries(&self) -> &Arc<Mutex<Entries>> {
        &self.entries
    }
}

/// A transaction is one entry: its only command, or `EXEC` and the names of its commands. Of one over shards, the home
/// logs its part.
fn shown_record(op: RecordOp, body: &[u8]) -> Vec<Vec<u8>> {
    let commit: Commit;
    let body = match op {
        RecordOp::Exec => body,
        RecordOp::Commit => {
            commit = transaction::decode(unstamp(body).0).unwrap_or_default();
            &commit.commands
        }
        _ => return shown_args(body),
    };
    match &exec_commands(body).unwrap_or_default()[..] {
        [only] => shown_args(only),
        commands => {
            let names = commands.iter().filter_map(|command| args_of(command).first().copied());
            shortened(&Vec::from_iter([&b"EXEC"[..]].into_iter().chain(names)))
        }
    }
}

fn shown_args(command: &[u8]) -> Vec<Vec<u8>> {
    shortened(&args_of(command))
}

fn shortened(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let count = args.len();
    let shown = if count > ARGS_MAX { ARGS_MAX - 1 } else { count };
    let mut out: Vec<Vec<u8>> = args[..shown].iter().map(|arg| shown_arg(arg)).collect();
    if count > shown {
        out.push(format!("... ({} more arguments)", count - shown).into_bytes());
    }
    out
}

fn shown_arg(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= ARG_BYTES_MAX {
        return arg.to_vec();
    }
    let mut out = arg[..ARG_BYTES_MAX].to_vec();
    out.extend_from_slice(format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX).as_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_commands_are_kept_up_to_the_limit_and_shortened() {
        let mut log = Slowlog::default();
        let mut settings = ClusterSettings::default();
        (settings.slowlog_log_slower_than, settings.slowlog_max_len) = (0, 2);
        log.configure(&settings);
        let long = format!("*2\r\n$3\r\nGET\r\n$200\r\n{}\r\n", "x".repeat(200));
        for _ in 0..3 {
            log.observe(Instant::now(), long.as_bytes(), (WorkerId(1), 7));
        }
        assert_eq!((log.len(), log.total()), (2, 3));
        assert_eq!(lock(log.entries()).list[0].id, 2);
        assert!(lock(log.entries()).list[0].args[1].ends_with(b"... (72 more bytes)"));
        settings.slowlog_log_slower_than = -1;
        log.configure(&settings);
        let begun = Instant::now() - Duration::from_secs(1);
        log.observe(begun, b"*1\r\n$4\r\nPING\r\n", (WorkerId(1), 8));
        assert_eq!(log.total(), 3);
        assert_eq!(log.take_unnamed(), [0, 1, 2].map(|id| (WorkerId(1), 7, id)));
        log.name(&SlowClient { entry: 2, addr: b"1.2.3.4:5", name: b"n" });
        assert_eq!(lock(log.entries()).list[0].client_addr, b"1.2.3.4:5");
    }

    #[test]
    fn no_setting_lets_the_slow_log_outgrow_its_budget() {
        let mut log = Slowlog::default();
        let mut settings = ClusterSettings::default();
        (settings.slowlog_log_slower_than, settings.slowlog_max_len) = (0, usize::MAX);
        log.configure(&settings);
        let fill = |log: &mut Slowlog| {
            for tag in 0..5000 {
                let args = vec![vec![0; ARG_BYTES_MAX]; ARGS_MAX];
                log.push(Instant::now(), Duration::ZERO, args, (WorkerId(1), tag));
            }
            log.len()
        };
        let kept = fill(&mut log);
        assert!((3000..4000).contains(&kept), "{kept}");
        log.name(&SlowClient { entry: 4999, addr: b"", name: &vec![0; LOG_BYTES_MAX / 2] });
        assert!(log.len() <= kept / 2 + 1 && lock(log.entries()).list[0].id == 4999);
        lock(log.entries()).answer(&["reset"], &mut Vec::new());
        assert_eq!(fill(&mut log), kept);
        log.share_bytes = Some(LOG_BYTES_MAX / 32);
        assert_eq!(fill(&mut log), kept / 32);
    }

    #[test]
    fn workers_are_not_asked_for_every_client() {
        let mut log = Slowlog::default();
        let now = Instant::now();
        let asked = |log: &mut Slowlog, now| (0..1000).filter(|_| log.may_ask(now)).count();
        assert_eq!(asked(&mut log, now), QUESTIONS_MAX as usize);
        assert_eq!(asked(&mut log, now + Duration::from_millis(5)), 5);
        assert_eq!(asked(&mut log, now + Duration::from_secs(5)), QUESTIONS_MAX as usize);
    }
}
