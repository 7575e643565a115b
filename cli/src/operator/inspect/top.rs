//! `holdfast top`: what the cluster is busy with, live.

use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::bail;
use indicatif::{HumanBytes, HumanCount};
use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

/// Show which commands take the most time, refreshing periodically.
#[derive(clap::Args)]
pub(crate) struct TopArgs {
    /// Seconds between refreshes.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    every: u64,
    /// Exit after this many refreshes [default: never].
    #[arg(long, short = 'n')]
    count: Option<u64>,
    /// Commands shown.
    #[arg(long, default_value_t = 15)]
    lines: usize,
}

/// All since the proxies began, of all proxies.
#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    figures: BTreeMap<String, f64>,
    commands: BTreeMap<String, Calls>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Calls {
    calls: f64,
    usec: f64,
    failed: f64,
}

impl Totals {
    /// Adds what INFO says.
    fn add(&mut self, info: &str) {
        for line in info.lines() {
            let Some((name, value)) = line.split_once(':') else { continue };
            if let Some(command) = name.strip_prefix("cmdstat_") {
                let field = |name: &str| -> f64 {
                    let mut fields = value.split(',').filter_map(|field| field.split_once('='));
                    let found = fields.find(|(known, _)| *known == name);
                    found.and_then(|(_, value)| value.parse().ok()).unwrap_or(0.0)
                };
                let calls = self.commands.entry(command.to_owned()).or_default();
                calls.calls += field("calls");
                calls.usec += field("usec");
                calls.failed += field("failed_calls") + field("rejected_calls");
            } else if let Ok(value) = value.trim().parse::<f64>() {
                *self.figures.entry(name.to_owned()).or_default() += value;
            }
        }
    }

    fn figure(&self, name: &str) -> f64 {
        self.figures.get(name).copied().unwrap_or(0.0)
    }
}

/// Per second, the most costly first.
fn busiest(now: &Totals, before: &Totals, seconds: f64) -> Vec<(String, Calls)> {
    let rates = now.commands.iter().map(|(name, now)| {
        let before = before.commands.get(name).copied().unwrap_or_default();
        // A proxy that started again counts from 0.
        let rate = |now: f64, before: f64| (now - before).max(0.0) / seconds;
        let calls = Calls {
            calls: rate(now.calls, before.calls),
            usec: rate(now.usec, before.usec),
            failed: rate(now.failed, before.failed),
        };
        (name.clone(), calls)
    });
    let mut rates: Vec<_> = rates.filter(|(_, calls)| calls.calls + calls.failed > 0.0).collect();
    rates.sort_by(|(_, a), (_, b)| b.usec.total_cmp(&a.usec));
    rates
}

pub(crate) async fn run(args: &TopArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut connections = Vec::new();
    let (mut before, mut at) = (read(cluster, &mut connections).await?, Instant::now());
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        tokio::time::sleep(Duration::from_secs(args.every)).await;
        let now = read(cluster, &mut connections).await?;
        show(&now, &before, at.elapsed().as_secs_f64(), args, cluster);
        (before, at) = (now, Instant::now());
    }
    Ok(())
}

/// Asks all proxies; connects again when one has gone.
async fn read(cluster: &ClusterArgs, known: &mut Vec<Connection>) -> anyhow::Result<Totals> {
    for _ in 0..2 {
        if known.is_empty() {
            *known = cluster.connect_all().await?;
        }
        let mut totals = Totals::default();
        let mut whole = true;
        for connection in known.iter_mut() {
            match connection.call(&["INFO", "clients", "stats", "commandstats"]).await {
                Ok(info) => {
                    totals.add(&String::from_utf8_lossy(info.as_bytes().unwrap_or_default()));
                }
                Err(_) => whole = false,
            }
        }
        if whole {
            return Ok(totals);
        }
        known.clear();
    }
    bail!("the proxies do not answer")
}

fn show(now: &Totals, before: &Totals, seconds: f64, args: &TopArgs, cluster: &ClusterArgs) {
    let rate = |name: &str| (now.figure(name) - before.figure(name)).max(0.0) / seconds;
    let busiest = busiest(now, before, seconds);
    if cluster.json {
        let commands = busiest.iter().map(|(name, calls)| {
            serde_json::json!({
                "command": name, "calls": calls.calls, "usec": calls.usec, "failed": calls.failed,
            })
        });
        return say!(
            "{}",
            serde_json::json!({
                "commands_per_second": rate("total_commands_processed"),
                "clients": now.figure("connected_clients"),
                "commands": commands.collect::<Vec<_>>(),
            })
        );
    }
    if std::io::stdout().is_terminal() {
        // To the upper left corner, and nothing below it.
        print!("\x1b[H\x1b[J");
    }
    let count = |value: f64| HumanCount(value.round() as u64).to_string();
    let bytes = |name: &str| HumanBytes(rate(name) as u64);
    say!(
        "{} commands/s, {} clients, {}/s in, {}/s out\n",
        count(rate("total_commands_processed")),
        count(now.figure("connected_clients")),
        bytes("total_net_input_bytes"),
        bytes("total_net_output_bytes"),
    );
    let mut table = crate::output::table(["command", "calls/s", "average", "failed/s", "time"]);
    let total: f64 = busiest.iter().map(|(_, calls)| calls.usec).sum();
    for (name, calls) in busiest.iter().take(args.lines) {
        table.add_row([
            name.clone(),
            count(calls.calls),
            format!("{:.0} µs", calls.usec / calls.calls.max(1.0)),
            count(calls.failed),
            format!("{:.0} %", 100.0 * calls.usec / total.max(1.0)),
        ]);
    }
    say!("{table}\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_most_time_comes_first() {
        let mut before = Totals::default();
        before.add("connected_clients:3\r\ncmdstat_get:calls=10,usec=100,usec_per_call=10.00\r\n");
        let mut now = Totals::default();
        for _ in 0..2 {
            now.add(
                "connected_clients:3\r\ncmdstat_get:calls=105,usec=150,rejected_calls=1,failed_calls=1\r\n\
                 cmdstat_sort:calls=1,usec=5000,rejected_calls=0,failed_calls=0\r\nrun_id:ab\r\n",
            );
        }
        assert_eq!(now.figure("connected_clients"), 6.0);
        let busiest = busiest(&now, &before, 2.0);
        assert_eq!(busiest[0].0, "sort");
        assert_eq!(
            busiest[1],
            ("get".to_owned(), Calls { calls: 100.0, usec: 100.0, failed: 2.0 })
        );
    }
}
