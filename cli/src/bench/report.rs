//! What a run measured, for people and for programs.

use super::args::BenchArgs;
use super::connection::Counters;
use crate::output::say;
use anyhow::Context;
use serde::Serialize;
use std::time::Duration;

/// Results of a run.
#[derive(Serialize)]
pub(crate) struct Report {
    workload: String,
    connections: usize,
    pipeline: usize,
    value_len_bytes: usize,
    seconds: f64,
    requests: u64,
    throughput_per_second: f64,
    pub(crate) errors: u64,
    pub(crate) first_error: String,
    latency_ms: Latency,
    /// CPU seconds of the watched processes per million requests; absent if none were watched.
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_seconds_per_million: Option<f64>,
    /// How often their threads left a processor, per request.
    #[serde(skip_serializing_if = "Option::is_none")]
    context_switches_per_request: Option<f64>,
}

#[derive(Serialize)]
struct Latency {
    mean: f64,
    p50: f64,
    p90: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

impl Report {
    pub(crate) fn new(args: &BenchArgs, elapsed: Duration, total: Counters, cpu: CpuTime) -> Self {
        let ms = |nanos: u64| nanos as f64 / 1e6;
        let at = |quantile: f64| ms(total.latency.value_at_quantile(quantile));
        let seconds = elapsed.as_secs_f64();
        let requests = total.requests.max(1) as f64;
        let watched = !args.cpu_of.is_empty();
        Self {
            workload: if args.command.is_empty() {
                args.mix.clone()
            } else {
                args.command.join("; ")
            },
            connections: args.connections,
            pipeline: args.pipeline,
            value_len_bytes: args.value_len,
            seconds,
            requests: total.requests,
            throughput_per_second: total.requests as f64 / seconds,
            errors: total.errors,
            first_error: total.first_error,
            latency_ms: Latency {
                mean: total.latency.mean() / 1e6,
                p50: at(0.5),
                p90: at(0.9),
                p99: at(0.99),
                p999: at(0.999),
                max: ms(total.latency.max()),
            },
            cpu_seconds_per_million: watched.then_some(cpu.seconds * 1e6 / requests),
            context_switches_per_request: watched.then_some(cpu.switches as f64 / requests),
        }
    }

    pub(crate) fn print(&self, json: bool) -> anyhow::Result<()> {
        if json {
            say!("{}", serde_json::to_string(self)?);
            return Ok(());
        }
        let latency = &self.latency_ms;
        say!("{}: {} connections, pipeline {}", self.workload, self.connections, self.pipeline);
        say!(
            "  {:.0} requests/s ({} in {:.1} s)",
            self.throughput_per_second,
            self.requests,
            self.seconds
        );
        say!(
            "  latency ms: mean {:.3}, p50 {:.3}, p90 {:.3}, p99 {:.3}, p99.9 {:.3}, max {:.3}",
            latency.mean,
            latency.p50,
            latency.p90,
            latency.p99,
            latency.p999,
            latency.max
        );
        if let (Some(cpu), Some(switches)) =
            (self.cpu_seconds_per_million, self.context_switches_per_request)
        {
            say!(
                "  CPU of the servers: {cpu:.2} s per million requests, {switches:.2} context switches each"
            );
        }
        if self.errors > 0 {
            say!("  {} errors, first: {}", self.errors, self.first_error);
        }
        Ok(())
    }
}

/// The processes whose CPU time is reported.
pub(crate) struct Cpu {
    pids: Vec<i32>,
}

#[derive(Clone, Copy)]
pub(crate) struct CpuTime {
    seconds: f64,
    switches: u64,
}

impl Cpu {
    pub(crate) fn of(pids: &[i32]) -> anyhow::Result<Self> {
        let cpu = Self { pids: pids.to_vec() };
        cpu.read()?;
        Ok(cpu)
    }

    /// User and system time of all threads, from proc(5) `stat` fields 14 and 15.
    pub(crate) fn read(&self) -> anyhow::Result<CpuTime> {
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        let mut ticks = 0;
        let mut switches = 0;
        for pid in &self.pids {
            switches += context_switches(*pid)?;
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
                .with_context(|| format!("read the CPU time of process {pid}"))?;
            let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
            let fields: Vec<&str> = after_name.split_whitespace().collect();
            for field in [11, 12] {
                ticks += fields.get(field).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            }
        }
        Ok(CpuTime { seconds: ticks as f64 / ticks_per_second, switches })
    }
}

/// Of the threads that a process has now, from proc(5) `task/*/status`.
fn context_switches(pid: i32) -> anyhow::Result<u64> {
    let mut sum = 0;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // It may have ended meanwhile.
        let status = std::fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
        let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
        sum += counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum::<u64>();
    }
    Ok(sum)
}

impl CpuTime {
    pub(crate) fn since(self, before: Self) -> Self {
        let switches = self.switches.saturating_sub(before.switches);
        Self { seconds: self.seconds - before.seconds, switches }
    }
}
