//! `holdfast bench`: a load generator for any Redis endpoint.
//!
//! Closed loop (each connection sends its next pipeline when the last one is answered) or open loop
//! (`--rate`: requests are due at fixed times, and a late one counts from when it was due, so that
//! a stalled server cannot hide behind a waiting client: "coordinated omission").
//!
//! [`args`] is what the user says, [`workload`] turns it into requests, [`connection`] is one
//! connection's loop, [`report`] the results; this file runs the threads and the progress line.

mod args;
mod connection;
mod report;
mod workload;

pub(crate) use args::BenchArgs;

use crate::client::{ClientTls, Endpoint, Uri};
use crate::cluster::ClusterArgs;
use crate::cluster::scope::Scope;
use crate::cluster::uris::present_uris;
use anyhow::{Context, bail};
use connection::{Counters, Load};
use report::{Cpu, Report};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use workload::Workload;

pub(crate) fn run(args: &BenchArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let endpoint = endpoint(args, cluster)?;
    let workload = Arc::new(Workload::new(args)?);
    if args.connections == 0 || args.threads == 0 || args.pipeline == 0 {
        bail!("--connections, --threads and --pipeline must be at least 1");
    }
    let load = Arc::new(Load::new(args, endpoint, workload));
    let cpu = Cpu::of(&args.cpu_of)?;
    let report = drive(args, &load, cpu)?;
    report.print(args.json)?;
    if report.errors > 0 && !args.allow_errors {
        bail!("{} errors, first: {}", report.errors, report.first_error);
    }
    Ok(())
}

/// The first proxy if an instance is named, else the URI.
fn endpoint(args: &BenchArgs, cluster: &ClusterArgs) -> anyhow::Result<Endpoint> {
    if cluster.instance.is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let uris = runtime
            .block_on(async { present_uris(&cluster.resolve(Scope::Instance).await?).await })?;
        let uri = Uri::parse(uris.first().context("the cluster file names no URI")?)?;
        return Ok(cluster.endpoints(&[uri])?.swap_remove(0));
    }
    let uri = args.endpoint()?;
    let tls = || ClientTls::showing(&cluster.certificate, args.cacert.as_deref(), args.insecure);
    let tls = uri.tls.then(tls).transpose()?;
    Ok(Endpoint::new(uri, tls))
}

/// Starts the threads, waits for all connections, then measures from one common instant.
fn drive(args: &BenchArgs, load: &Arc<Load>, cpu: Cpu) -> anyhow::Result<Report> {
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let barrier = Arc::new(std::sync::Barrier::new(args.threads + 1));
    let mut threads = Vec::new();
    for index in 0..args.threads {
        let (load, stop, done, barrier) =
            (load.clone(), stop.clone(), done.clone(), barrier.clone());
        let thread = thread::Builder::new()
            .name(format!("bench-{index}"))
            .spawn(move || connection::run_thread(index, &load, &stop, &done, &barrier))
            .context("start a load thread")?;
        threads.push(thread);
    }
    barrier.wait();
    stop_at_interrupt(Arc::clone(&stop))?;
    let cpu_before = cpu.read()?;
    let started = Instant::now();
    watch(args, &threads, &stop, &done, started);
    let elapsed = started.elapsed();
    let cpu_used = cpu.read()?.since(cpu_before);
    let mut total = Counters::new();
    for thread in threads {
        let counters = match thread.join() {
            Ok(result) => result?,
            Err(_) => bail!("a load thread panicked"),
        };
        total.add(&counters);
    }
    Ok(Report::new(args, elapsed, total, cpu_used))
}

/// The first Ctrl-C ends the run with its report. A second one does not wait for the last replies.
fn stop_at_interrupt(stop: Arc<AtomicBool>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut interrupts = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
    thread::spawn(move || {
        runtime.block_on(interrupts.recv());
        stop.store(true, Ordering::Relaxed);
        runtime.block_on(interrupts.recv());
        std::process::exit(130);
    });
    Ok(())
}

/// Prints a line a second until the time is over or all requests are done.
fn watch<T>(
    args: &BenchArgs,
    threads: &[thread::JoinHandle<T>],
    stop: &AtomicBool,
    done: &AtomicU64,
    started: Instant,
) {
    let mut last = 0;
    let mut last_at = started;
    loop {
        // How long a number of requests took is known as exactly as this looks.
        let left = args.duration().map(|limit| limit.saturating_sub(started.elapsed()));
        thread::sleep(left.unwrap_or(Duration::MAX).min(Duration::from_millis(10)));
        if left.is_some_and(|left| left.is_zero()) {
            stop.store(true, Ordering::Relaxed);
            break;
        }
        if threads.iter().all(thread::JoinHandle::is_finished) {
            break;
        }
        if last_at.elapsed() >= Duration::from_secs(1) {
            let now = done.load(Ordering::Relaxed);
            if !args.quiet {
                let rate = (now - last) as f64 / last_at.elapsed().as_secs_f64();
                eprint!(
                    "\r{:6.1} s  {now:>12} requests  {rate:>10.0} /s ",
                    started.elapsed().as_secs_f64()
                );
            }
            last = now;
            last_at = Instant::now();
        }
    }
    if !args.quiet {
        eprintln!();
    }
}
