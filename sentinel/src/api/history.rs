//! The last minutes of each instance in figures: what the dashboard draws as soon as it is opened.
//!
//! The figures come from the pages that every process has for Prometheus. They are counts since the process began, so
//! a rate is the difference to the page before, of the same process.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::v1::Topology;
use serde::Serialize;

/// How far back it goes.
pub(super) const REACH: Duration = Duration::from_secs(600);
/// Between two points.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// While no command comes and nobody looks.
const INTERVAL_AT_REST: Duration = Duration::from_secs(10);
/// A process that gave no page for longer begins anew: nobody knows when it did what it counted.
const GAP_MAX: Duration = Duration::from_secs(15);

/// An instance at one moment; what nobody told is not there.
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

/// What one page says, by instance.
type Page = BTreeMap<InstanceId, Figures>;

/// What one page says of one instance.
#[derive(Clone, Debug, Default, PartialEq)]
struct Figures {
    /// By name, of all labels together.
    sums: BTreeMap<&'static str, f64>,
    /// By shard.
    shards: BTreeMap<u32, ShardFigures>,
    /// Commands that took no longer than the key, which is the bits of seconds: all since the process began.
    latency: BTreeMap<u64, f64>,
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
    /// When the pages were read, oldest first, and the number of each reading.
    readings: VecDeque<(u64, u64)>,
    /// Each point with the number of the reading from which on it holds, and without its time. An idle instance has one.
    changes: BTreeMap<InstanceId, VecDeque<(u64, Point)>>,
    last: BTreeMap<Source, (Duration, Page)>,
    watched_until: Duration,
}

impl History {
    /// An instance's points after a moment, oldest first.
    pub(super) fn after(&self, instance: InstanceId, after_ms: u64) -> impl Iterator<Item = Point> {
        let changes = self.changes.get(&instance);
        let readings = self.readings.iter().filter(move |(time_ms, _)| *time_ms > after_ms);
        readings.filter_map(move |&(time_ms, number)| {
            let at = changes?.partition_point(|(from, _)| *from <= number).checked_sub(1)?;
            Some(Point { time_ms, ..changes?[at].1 })
        })
    }

    /// Somebody looks at the points.
    pub(super) fn watch(&mut self, now: Duration) {
        self.watched_until = now + INTERVAL_AT_REST;
    }

    /// Asked each [`INTERVAL`]. To read the pages so often is a seventh of what an idle cluster does.
    pub(super) fn wants_pages(&self, now: Duration, unix_ms: u64) -> bool {
        let is_idle =
            |(_, point): &(u64, Point)| point.commands == Some(0.0) && point.held <= Some(0.0);
        let are_idle = self.changes.values().filter_map(VecDeque::back).all(is_idle);
        let Some((last_ms, _)) = self.readings.back().filter(|_| are_idle) else { return true };
        // The same turn for all sentinels.
        let turn = |ms: u64| u128::from(ms) / INTERVAL_AT_REST.as_millis();
        now < self.watched_until || turn(unix_ms) != turn(*last_ms)
    }

    /// The pages of all processes that gave one, read at about the same time.
    pub(super) fn take(
        &mut self,
        now: Duration,
        unix_ms: u64,
        installation: &Topology,
        pages: &[(Source, String)],
    ) {
        let mut sums: Vec<_> = installation.instance_ids().map(|id| (id, Sum::default())).collect();
        self.last.retain(|_, (at, _)| now.saturating_sub(*at) <= GAP_MAX);
        // A proxy says nothing of an instance that has no clients there.
        let nothing = Figures::default();
        for (source, page) in pages {
            let (page, former) = (read(page, installation), self.last.remove(source));
            let seconds =
                former.as_ref().map_or(0.0, |(at, _)| now.saturating_sub(*at).as_secs_f64());
            for (id, sum) in &mut sums {
                let old = former.as_ref().map(|(_, page)| page.get(id).unwrap_or(&nothing));
                sum.add(*source, seconds, page.get(id).unwrap_or(&nothing), old);
            }
            self.last.insert(*source, (now, page));
        }
        let (oldest, number) = self.begin_reading(unix_ms);
        self.changes.retain(|id, _| installation.name_of(*id).is_some());
        for (id, sum) in sums {
            let (changes, point) = (self.changes.entry(id).or_default(), sum.point());
            if changes.back().is_none_or(|(_, last)| *last != point) {
                changes.push_back((number, point));
            }
            while changes.get(1).is_some_and(|(from, _)| *from <= oldest) {
                changes.pop_front();
            }
        }
    }

    /// Forgets old readings. Gives the numbers of the oldest that is left, and of the new one.
    fn begin_reading(&mut self, unix_ms: u64) -> (u64, u64) {
        let number = self.readings.back().map_or(0, |(_, last)| last + 1);
        let kept = (REACH.as_millis() / INTERVAL.as_millis()) as usize;
        let is_old = |(time_ms, _): &(u64, u64)| time_ms + (REACH.as_millis() as u64) < unix_ms;
        while self.readings.len() >= kept || self.readings.front().is_some_and(is_old) {
            self.readings.pop_front();
        }
        self.readings.push_back((unix_ms, number));
        (self.readings[0].1, number)
    }
}

/// What is of no instance in the topology is left out: that has just been created or deleted.
fn read(text: &str, installation: &Topology) -> Page {
    let ids: BTreeMap<_, _> =
        installation.instances.iter().map(|it| (it.name.as_str(), it.id())).collect();
    let named = |labels| {
        label(labels, "cache").map_or(Some(InstanceId::DEFAULT), |name| ids.get(name).copied())
    };
    let mut page = Page::new();
    let mut read_line = |line| {
        let (name, rest) = str::split_at(line, str::find(line, ['{', ' '])?);
        // Most lines are not wanted, and are parsed no further than their name.
        let series = || {
            rest.rsplit_once(' ')
                .and_then(|(labels, value)| Some((labels, value.parse::<f64>().ok()?)))
        };
        if let Some(known) = SUMMED.into_iter().find(|known| *known == name) {
            let (labels, value) = series()?;
            *page.entry(named(labels)?).or_default().sums.entry(known).or_default() += value;
        } else if name == LATENCY {
            let (labels, value) = series()?;
            let bound =
                label(labels, "le").and_then(|bound| bound.parse().ok()).unwrap_or(f64::INFINITY);
            // Bounds are positive, so their bits are in their order.
            *page.entry(named(labels)?).or_default().latency.entry(bound.to_bits()).or_default() +=
                value;
        } else {
            let (set, (labels, value)) = (ShardFigures::setter(name)?, series()?);
            let shard = installation.shard(ShardId(label(labels, "shard")?.parse().ok()?))?;
            set(
                page.entry(shard.instance()).or_default().shards.entry(shard.id).or_default(),
                value,
            );
        }
        Some(())
    };
    for line in text.lines() {
        read_line(line);
    }
    page
}

impl ShardFigures {
    /// `None`: the metric is none of these.
    fn setter(name: &str) -> Option<fn(&mut Self, f64)> {
        Some(match name {
            "holdfast_primary" => |it, value| it.primary = value > 0.0,
            "redis_memory_used_bytes" => |it, value| it.memory = value,
            "redis_keyspace_hits_total" => |it, value| it.hits = value,
            "redis_keyspace_misses_total" => |it, value| it.misses = value,
            "redis_evicted_keys_total" => |it, value| it.evicted = value,
            "redis_expired_keys_total" => |it, value| it.expired = value,
            _ => return None,
        })
    }
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let value = |pair: &'a str| pair.strip_prefix(name)?.strip_circumfix("=\"", '"');
    labels.split(['{', ',', '}']).find_map(value)
}

/// An instance's figures while those of the processes are added.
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
    fn add(&mut self, source: Source, seconds: f64, new: &Figures, old: Option<&Figures>) {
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
        for (bound, count) in &new.latency {
            let before = old.latency.get(bound).copied().unwrap_or(0.0);
            *self.latency.entry(*bound).or_default() += grown(*count, before);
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

    fn point(self) -> Point {
        let latency: Vec<(f64, f64)> =
            self.latency.iter().map(|(bound, count)| (f64::from_bits(*bound), *count)).collect();
        Point {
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
#[path = "history_tests.rs"]
mod tests;
