//! One connection's loop, and the thread that drives its share of the connections.

use super::args::BenchArgs;
use super::workload::{Chooser, Workload};
use crate::client::{ClientStream, Endpoint};
use anyhow::{Context, bail};
use hdrhistogram::Histogram;
use holdfast_proto::resp::head_len;
use holdfast_proto::resp::reply::ReplyScanner;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// For the replies that are outstanding when a run ends.
const LAST_REPLIES: Duration = Duration::from_secs(5);

/// What all connections share, read-only.
pub(crate) struct Load {
    endpoint: Endpoint,
    workload: Arc<Workload>,
    connections: usize,
    threads: usize,
    pipeline: usize,
    seed: u64,
    /// Open loop: time between two requests of one connection.
    interval: Option<Duration>,
    /// Of all connections; `u64::MAX` when time alone ends the run.
    requests: u64,
    has_exec: bool,
}

impl Load {
    pub(crate) fn new(args: &BenchArgs, endpoint: Endpoint, workload: Arc<Workload>) -> Self {
        let interval = args
            .rate
            .map(|rate| Duration::from_secs_f64(args.connections as f64 / rate.max(0.001)));
        Self {
            endpoint,
            workload,
            connections: args.connections,
            threads: args.threads,
            pipeline: args.pipeline,
            seed: args.seed,
            interval,
            requests: if args.requests == 0 { u64::MAX } else { args.requests },
            has_exec: args.command.iter().any(|it| it.trim().eq_ignore_ascii_case("exec")),
        }
    }
}

/// What a thread measured. Latencies in nanoseconds, three significant digits.
pub(crate) struct Counters {
    sent: u64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: String,
    pub(crate) latency: Histogram<u64>,
}

impl Counters {
    pub(crate) fn new() -> Self {
        let latency = Histogram::new_with_bounds(1_000, 600_000_000_000, 3)
            .expect("constant bounds are valid");
        Self { sent: 0, requests: 0, errors: 0, first_error: String::new(), latency }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        if self.first_error.is_empty() {
            self.first_error.clone_from(&other.first_error);
        }
        self.latency.add(&other.latency).expect("same bounds");
    }

    fn answered(&mut self, latency: Duration) {
        self.requests += 1;
        self.latency.saturating_record(latency.as_nanos() as u64);
    }

    /// Counts the reply if it is an error, and with `has_exec` the errors among its elements.
    fn look_for_errors(&mut self, reply: &[u8], has_exec: bool) {
        match reply {
            [b'-', line @ ..] => self.error(line),
            [b'*', ..] if has_exec => {
                let mut rest = &reply[head_len(reply).unwrap_or(reply.len())..];
                while let Ok(Some(len)) = ReplyScanner::default().scan(rest) {
                    self.look_for_errors(&rest[..len], false);
                    rest = &rest[len..];
                }
            }
            _ => {}
        }
    }

    fn error(&mut self, line: &[u8]) {
        self.errors += 1;
        if self.first_error.is_empty() {
            self.first_error = String::from_utf8_lossy(line).trim_end().to_owned();
        }
    }
}

pub(crate) fn run_thread(
    index: usize,
    load: &Arc<Load>,
    stop: &Arc<AtomicBool>,
    done: &Arc<AtomicU64>,
    barrier: &Barrier,
) -> anyhow::Result<Counters> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        let mine = (0..load.connections).filter(|connection| connection % load.threads == index);
        let mut streams = Vec::new();
        for connection in mine {
            let (stream, uri) = (load.endpoint.stream().await, &load.endpoint.uri);
            match stream.with_context(|| format!("connect to {}:{}", uri.host, uri.port)) {
                Ok(stream) => streams.push((connection, stream)),
                Err(error) => {
                    barrier.wait();
                    return Err(error);
                }
            }
        }
        barrier.wait();
        let counters = Rc::new(RefCell::new(Counters::new()));
        let mut tasks = tokio::task::JoinSet::new();
        for (index, stream) in streams {
            let connection = Connection::new(index, stream, load, Rc::clone(&counters));
            let (load, stop, done) = (load.clone(), stop.clone(), done.clone());
            tasks.spawn_local(async move { connection.run(&load, &stop, &done).await });
        }
        let all_ended = async {
            while let Some(ended) = tasks.join_next().await {
                ended??;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            ended = all_ended => ended?,
            () = last_replies(stop, &counters) => {}
        }
        let mut total = counters.replace(Counters::new());
        for _ in total.requests..total.sent {
            total.error(b"no reply when the run ended");
        }
        Ok(total)
    })
}

/// Returns when the run has stopped and all is answered, or [`LAST_REPLIES`] later.
async fn last_replies(stop: &AtomicBool, counters: &RefCell<Counters>) {
    let mut stopped = None;
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let Counters { sent, requests, .. } = *counters.borrow();
        if stop.load(Ordering::Relaxed)
            && (sent == requests
                || stopped.get_or_insert_with(Instant::now).elapsed() >= LAST_REPLIES)
        {
            return;
        }
    }
}

struct Connection {
    stream: ClientStream,
    chooser: Chooser,
    /// Its share of the requests.
    requests: u64,
    /// Of its thread.
    counters: Rc<RefCell<Counters>>,
    out: Vec<u8>,
    input: bytes::BytesMut,
    scanner: ReplyScanner,
    /// Per request in flight: when it was due, and how many replies are still to come.
    in_flight: VecDeque<(Instant, u32)>,
}

impl Connection {
    fn new(
        index: usize,
        stream: ClientStream,
        load: &Load,
        counters: Rc<RefCell<Counters>>,
    ) -> Self {
        let (index, connections) = (index as u64, load.connections as u64);
        Self {
            stream,
            chooser: Chooser::new(load.seed, index, connections),
            requests: load.requests.saturating_sub(index).div_ceil(connections),
            counters,
            out: Vec::new(),
            input: bytes::BytesMut::with_capacity(16 * 1024),
            scanner: ReplyScanner::default(),
            in_flight: VecDeque::new(),
        }
    }

    async fn run(mut self, load: &Load, stop: &AtomicBool, done: &AtomicU64) -> anyhow::Result<()> {
        let mut sent = 0;
        let mut due = Instant::now();
        while sent < self.requests && !stop.load(Ordering::Relaxed) {
            let count = (load.pipeline as u64).min(self.requests - sent);
            if let Some(interval) = load.interval {
                due += interval * count as u32;
                tokio::time::sleep_until(due.into()).await;
            } else {
                due = Instant::now();
            }
            self.out.clear();
            for _ in 0..count {
                let replies = load.workload.append(&mut self.chooser, &mut self.out);
                self.in_flight.push_back((due, replies));
            }
            self.counters.borrow_mut().sent += count;
            self.stream.write_all(&self.out).await.context("send")?;
            self.stream.flush().await.context("send")?;
            self.read_all(load).await?;
            sent += count;
            done.fetch_add(count, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Reads until nothing is in flight.
    async fn read_all(&mut self, load: &Load) -> anyhow::Result<()> {
        while !self.in_flight.is_empty() {
            if self.stream.read_buf(&mut self.input).await.context("receive")? == 0 {
                bail!("the server closed the connection");
            }
            let (now, mut counters) = (Instant::now(), self.counters.borrow_mut());
            while let Some(len) = self.scanner.scan(&self.input)? {
                counters.look_for_errors(&self.input[..len], load.has_exec);
                bytes::Buf::advance(&mut self.input, len);
                let Some((due, left)) = self.in_flight.front_mut() else {
                    bail!("a reply without a request");
                };
                *left -= 1;
                if *left == 0 {
                    let latency = now.saturating_duration_since(*due);
                    self.in_flight.pop_front();
                    counters.answered(latency);
                }
            }
        }
        Ok(())
    }
}
