//! The last minutes of the whole cluster in figures: what the dashboard draws as soon as it is opened.
//!
//! The figures come from the pages that every process has for Prometheus. They are counts since the process began, so
//! a rate is the difference to the page before, of the same process.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::Serialize;

/// How far back it goes.
pub(super) const REACH: Duration = Duration::from_secs(600);
/// Between two points.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// While no command comes and nobody looks.
const INTERVAL_AT_REST: Duration = Duration::from_secs(10);
/// A process that gave no page for longer begins anew: nobody knows when it did what it counted.
const GAP_MAX: Duration = Duration::from_secs(15);

/// The cluster at one moment; what nobody told is not there.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Point {
    pub time_ms: u64,
    /// Per second.
    pub commands: Option<f64>,
    /// Of commands, from their arrival at a proxy to the reply, in milliseconds.
    pub latency_p50: Option<f64>,
    pub latency_p99: Option<f64>,
    /// Of the data, once each, bytes.
    pub memory: Option<f64>,
    /// Reads that found their key, of all reads of keys, 0 to 1.
    pub hit_ratio: Option<f64>,
    pub clients: Option<f64>,
    /// Keys per second.
    pub evicted: Option<f64>,
    pub expired: Option<f64>,
    /// Bytes per second, from and to clients.
    pub received: Option<f64>,
    pub sent: Option<f64>,
    /// Requests that wait for a primary.
    pub held: Option<f64>,
}

/// What one page says.
#[derive(Clone, Debug, Default, PartialEq)]
struct Figures {
    /// By name, of all labels together.
    sums: BTreeMap<&'static str, f64>,
    /// By shard.
    shards: BTreeMap<u32, ShardFigures>,
    /// Commands that took no longer than this, in seconds: all since the process began.
    latency: Vec<(f64, f64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ShardFigures {
    primary: bool,
    memory: f64,
    hits: f64,
    misses: f64,
    evicted: f64,
    expired: f64,
}

const COMMANDS: &str = "redis_commands_processed_total";
const RECEIVED: &str = "redis_net_input_bytes_total";
const SENT: &str = "redis_net_output_bytes_total";
const CLIENTS: &str = "redis_connected_clients";
const HELD: &str = "holdfast_proxy_requests_held";
const SUMMED: [&str; 5] = [COMMANDS, RECEIVED, SENT, CLIENTS, HELD];
const LATENCY: &str = "holdfast_proxy_request_duration_seconds_bucket";

/// Who gave a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Proxy(u64),
    Node(u64),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct History {
    points: VecDeque<Point>,
    last: BTreeMap<Source, (Duration, Figures)>,
    watched_until: Duration,
}

impl History {
    /// Those after a moment, oldest first.
    pub(super) fn after(&self, time_ms: u64) -> impl Iterator<Item = &Point> {
        self.points.iter().filter(move |point| point.time_ms > time_ms)
    }

    /// Somebody looks at the points.
    pub(super) fn watch(&mut self, now: Duration) {
        self.watched_until = now + INTERVAL_AT_REST;
    }

    /// Asked each [`INTERVAL`]. To read the pages so often is a seventh of what an idle cluster does.
    pub(super) fn wants_pages(&self, now: Duration, unix_ms: u64) -> bool {
        let is_idle = |point: &&Point| point.commands == Some(0.0) && point.held <= Some(0.0);
        let Some(last) = self.points.back().filter(is_idle) else { return true };
        // The same turn for all sentinels.
        let turn = |ms: u64| u128::from(ms) / INTERVAL_AT_REST.as_millis();
        now < self.watched_until || turn(unix_ms) != turn(last.time_ms)
    }

    /// The pages of all processes that gave one, read at about the same time.
    pub(super) fn take(&mut self, now: Duration, unix_ms: u64, pages: &[(Source, String)]) {
        let mut sum = Sum::default();
        for (source, page) in pages {
            let figures = Figures::read(page);
            let former = self.last.remove(source);
            let former = former.filter(|(at, _)| now.saturating_sub(*at) <= GAP_MAX);
            sum.add(*source, now, &figures, former.as_ref());
            self.last.insert(*source, (now, figures));
        }
        self.last.retain(|_, (at, _)| now.saturating_sub(*at) <= GAP_MAX);
        let kept = (REACH.as_millis() / INTERVAL.as_millis()) as usize;
        let is_old = |point: &Point| point.time_ms + (REACH.as_millis() as u64) < unix_ms;
        while self.points.len() >= kept || self.points.front().is_some_and(is_old) {
            self.points.pop_front();
        }
        self.points.push_back(sum.point(unix_ms));
    }
}

impl Figures {
    fn read(page: &str) -> Self {
        let mut figures = Self::default();
        let mut latency: BTreeMap<u64, f64> = BTreeMap::new();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            if let Some(known) = SUMMED.iter().find(|known| **known == name) {
                *figures.sums.entry(*known).or_default() += value;
            } else if name == LATENCY {
                let bound = label(labels, "le").and_then(|bound| bound.parse::<f64>().ok());
                // Bounds are positive, so their bits are in their order.
                *latency.entry(bound.unwrap_or(f64::INFINITY).to_bits()).or_default() += value;
            } else if let Some(shard) = label(labels, "shard").and_then(|id| id.parse().ok()) {
                figures.shards.entry(shard).or_default().read(name, value);
            }
        }
        figures.latency =
            latency.into_iter().map(|(bound, count)| (f64::from_bits(bound), count)).collect();
        figures
    }
}

impl ShardFigures {
    fn read(&mut self, name: &str, value: f64) {
        match name {
            "holdfast_primary" => self.primary = value > 0.0,
            "redis_memory_used_bytes" => self.memory = value,
            "redis_keyspace_hits_total" => self.hits = value,
            "redis_keyspace_misses_total" => self.misses = value,
            "redis_evicted_keys_total" => self.evicted = value,
            "redis_expired_keys_total" => self.expired = value,
            _ => {}
        }
    }
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = labels.split_once(&format!("{name}=\""))?;
    rest.split_once('"').map(|(value, _)| value)
}

/// The cluster's figures while its processes' are added.
#[derive(Default)]
struct Sum {
    nodes: bool,
    point: Point,
    hits: f64,
    reads: f64,
    memory: BTreeMap<u32, f64>,
    latency: BTreeMap<u64, f64>,
}

impl Sum {
    fn add(
        &mut self,
        source: Source,
        now: Duration,
        new: &Figures,
        former: Option<&(Duration, Figures)>,
    ) {
        let seconds = former.map_or(0.0, |(at, _)| now.saturating_sub(*at).as_secs_f64());
        let old = former.map(|(_, old)| old);
        match source {
            Source::Proxy(_) => self.add_proxy(seconds, new, old),
            Source::Node(_) => self.add_node(seconds, new, old),
        }
    }

    fn add_proxy(&mut self, seconds: f64, new: &Figures, old: Option<&Figures>) {
        let now = |name| new.sums.get(name).copied().unwrap_or(0.0);
        add(&mut self.point.clients, now(CLIENTS));
        add(&mut self.point.held, now(HELD));
        let Some(old) = old else { return };
        let rate = |name| rate(now(name), old.sums.get(name).copied().unwrap_or(0.0), seconds);
        add(&mut self.point.commands, rate(COMMANDS));
        add(&mut self.point.received, rate(RECEIVED));
        add(&mut self.point.sent, rate(SENT));
        for (at, (bound, count)) in new.latency.iter().enumerate() {
            let before = old.latency.get(at).map_or(0.0, |(_, before)| *before);
            *self.latency.entry(bound.to_bits()).or_default() += grown(*count, before);
        }
    }

    fn add_node(&mut self, seconds: f64, new: &Figures, old: Option<&Figures>) {
        self.nodes = true;
        for (shard, figures) in &new.shards {
            // Copies differ by what is under way.
            let memory = self.memory.entry(*shard).or_default();
            *memory = memory.max(figures.memory);
            let old = old.and_then(|old| old.shards.get(shard));
            let Some(old) = old.filter(|old| old.primary && figures.primary) else { continue };
            let hits = grown(figures.hits, old.hits);
            self.hits += hits;
            self.reads += hits + grown(figures.misses, old.misses);
            add(&mut self.point.evicted, rate(figures.evicted, old.evicted, seconds));
            add(&mut self.point.expired, rate(figures.expired, old.expired, seconds));
        }
    }

    fn point(self, time_ms: u64) -> Point {
        let latency: Vec<(f64, f64)> =
            self.latency.iter().map(|(bound, count)| (f64::from_bits(*bound), *count)).collect();
        Point {
            time_ms,
            latency_p50: quantile(&latency, 0.5).map(|seconds| seconds * 1000.0),
            latency_p99: quantile(&latency, 0.99).map(|seconds| seconds * 1000.0),
            memory: self.nodes.then(|| self.memory.values().sum()),
            hit_ratio: (self.reads > 0.0).then(|| self.hits / self.reads),
            ..self.point
        }
    }
}

fn add(sum: &mut Option<f64>, value: f64) {
    *sum = Some(sum.unwrap_or(0.0) + value);
}

/// By how much a count has grown; it begins at 0 with its process.
fn grown(now: f64, before: f64) -> f64 {
    if now >= before { now - before } else { now }
}

fn rate(now: f64, before: f64, seconds: f64) -> f64 {
    if seconds > 0.0 { grown(now, before) / seconds } else { 0.0 }
}

/// From counts of what is no greater than each bound; within a range, observations are taken to be spread evenly.
fn quantile(below: &[(f64, f64)], part: f64) -> Option<f64> {
    let total = below.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
    let wanted = total * part;
    let mut former = (0.0, 0.0);
    for &(bound, count) in below {
        if count >= wanted {
            // Beyond the last bound nothing is known but that.
            if bound.is_infinite() || count <= former.1 {
                return Some(former.0);
            }
            return Some(former.0 + (bound - former.0) * (wanted - former.1) / (count - former.1));
        }
        former = (bound, count);
    }
    Some(former.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(commands: u64, fast: u64, all: u64) -> (Source, String) {
        let page = format!(
            "# HELP {COMMANDS} Commands.\n{COMMANDS} {commands}\n{CLIENTS} 3\n\
             {LATENCY}{{cmd=\"get\",le=\"0.001\"}} {fast}\n{LATENCY}{{cmd=\"set\",le=\"0.001\"}} 0\n\
             {LATENCY}{{cmd=\"get\",le=\"0.01\"}} {all}\n{LATENCY}{{cmd=\"get\",le=\"+Inf\"}} {all}\n"
        );
        (Source::Proxy(1), page)
    }

    fn node(id: u64, primary: u8, memory: u64, hits: u64, misses: u64) -> (Source, String) {
        let page = format!(
            "holdfast_primary{{shard=\"1\"}} {primary}\nredis_memory_used_bytes{{shard=\"1\"}} {memory}\n\
             redis_keyspace_hits_total{{shard=\"1\"}} {hits}\n\
             redis_keyspace_misses_total{{shard=\"1\"}} {misses}\n"
        );
        (Source::Node(id), page)
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn rates_are_differences_between_pages_of_one_process() {
        let mut history = History::default();
        history.take(seconds(100), 1, &[proxy(1000, 10, 10), node(1, 1, 50, 5, 5)]);
        let first = history.after(0).next().unwrap();
        assert_eq!((first.commands, first.clients, first.memory), (None, Some(3.0), Some(50.0)));
        history.take(seconds(102), 2, &[proxy(3000, 100, 110), node(1, 1, 60, 14, 6)]);
        let second = history.after(1).next().unwrap().clone();
        assert_eq!((second.commands, second.hit_ratio), (Some(1000.0), Some(0.9)));
        // 90 of 100 within the first millisecond: the middle is at 5/9 of it.
        assert!((second.latency_p50.unwrap() - 0.5556).abs() < 0.001, "{second:?}");
        assert!((second.latency_p99.unwrap() - 9.1).abs() < 0.001, "{second:?}");
        // A new process counts from 0.
        history.take(seconds(104), 3, &[proxy(500, 5, 5)]);
        let third = history.after(2).next().unwrap();
        assert_eq!((third.commands, third.memory), (Some(250.0), None));
    }

    #[test]
    fn copies_count_once_and_reads_at_the_primary_only() {
        let mut history = History::default();
        history.take(seconds(1), 1, &[node(1, 1, 50, 0, 0), node(2, 0, 51, 0, 0)]);
        history.take(seconds(3), 2, &[node(1, 1, 50, 1, 1), node(2, 0, 51, 7, 0)]);
        let point = history.after(1).next().unwrap();
        assert_eq!((point.memory, point.hit_ratio), (Some(51.0), Some(0.5)));
    }

    #[test]
    fn silence_leaves_a_gap_and_old_points_go() {
        let mut history = History::default();
        history.take(seconds(0), 1, &[proxy(10, 0, 0)]);
        history.take(seconds(2), 2, &[]);
        assert_eq!(history.after(1).next().unwrap().commands, None);
        history.take(seconds(60), 3, &[proxy(1000, 0, 0)]);
        assert_eq!(history.after(2).next().unwrap().commands, None, "nobody knows when they were");
        for time in 4..1000 {
            history.take(seconds(60 + time), time, &[]);
        }
        assert_eq!(history.after(0).count(), 300);
    }

    #[test]
    fn pages_of_strangers_do_no_harm() {
        for page in ["", "x", "x{", "redis_up{ NaN", "a{shard=\"1} 2", &"{".repeat(1000)] {
            History::default().take(seconds(1), 1, &[(Source::Node(1), page.to_owned())]);
        }
    }

    #[test]
    fn an_idle_cluster_that_nobody_looks_at_is_read_less_often() {
        for (rate, watched, points) in [(0, false, 61), (1, false, 300), (0, true, 300)] {
            let mut history = History::default();
            for time in (0..=2000).step_by(2) {
                if watched {
                    history.watch(seconds(time));
                }
                if history.wants_pages(seconds(time), time * 1000) {
                    history.take(seconds(time), time * 1000, &[proxy(time * rate, 0, 0)]);
                }
            }
            assert_eq!(history.after(0).filter(|it| it.commands.is_some()).count(), points);
        }
    }
}
