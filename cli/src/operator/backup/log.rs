//! `holdfast backup log`: which moments can be restored, and what happened between them.

use super::past::Past;
use super::record::Command;
use super::source::{Source, StoreArgs};
use super::time::ZoneArgs;
use crate::cluster::ClusterArgs;
use crate::operator::table;
use crate::output::say;
use anyhow::Context;
use holdfast_engine::replay::records;
use holdfast_proto::v1::Topology;
use std::collections::VecDeque;
use std::time::Duration;

/// What removes data.
const FOUND_BY_DEFAULT: &str = "flushall,flushdb,del,unlink";
/// Without an answer by then, nobody knows whose proxy it was.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The parts of one command that went to several shards are this close.
const PARTS_WITHIN_MS: u64 = 1000;

#[derive(clap::Args)]
pub(crate) struct LogArgs {
    /// Commands to look for, with commas between them.
    #[arg(long, value_name = "COMMANDS", default_value = FOUND_BY_DEFAULT)]
    find: String,
    /// Only those that concern such keys, like `user:*`.
    #[arg(long, value_name = "PATTERN")]
    key: Option<String>,
    /// Not before this time.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Not after this time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// The last so many.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    zone: ZoneArgs,
    #[command(flatten)]
    store: StoreArgs,
}

/// A command that was found.
struct Found {
    shard: u32,
    index: u64,
    record: u32,
    at_ms: u64,
    database: u16,
    worker: u64,
    command: Command,
}

impl Found {
    /// As `--before` takes it.
    fn entry(&self) -> String {
        format!("{}:{}:{}", self.shard, self.index, self.record)
    }

    fn is_part_of(&self, other: &Self) -> bool {
        self.worker == other.worker
            && self.shard != other.shard
            && self.command == other.command
            && self.at_ms - other.at_ms <= PARTS_WITHIN_MS
    }
}

pub(super) async fn run(args: &LogArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let source = Source::open(&args.store, cluster)?;
    let past = Past::of(&source).await?;
    let time = |text: &Option<String>| text.as_ref().map(|text| args.zone.parse(text)).transpose();
    let wanted = Wanted {
        names: args.find.split(',').map(|name| name.trim().to_ascii_lowercase()).collect(),
        key: args.key.clone(),
        from_ms: time(&args.since)?.unwrap_or_default(),
        until_ms: time(&args.until)?.unwrap_or(u64::MAX),
        limit: args.limit,
    };
    let spans = past.spans();
    let found = tokio::task::spawn_blocking(move || wanted.look(&source, &past)).await??;
    let topology = topology(cluster).await;
    let proxy = |found: &Found| proxy_of(topology.as_ref(), found.worker);
    if cluster.json {
        let found: Vec<_> = found.iter().map(|found| to_json(found, &proxy(found))).collect();
        let spans: Vec<_> = spans.iter().map(|span| [span.from_ms, span.until_ms]).collect();
        say!("{}", serde_json::json!({ "restorable_ms": spans, "found": found }));
        return Ok(());
    }
    // The first entries of a log have no time.
    for span in spans.iter().filter(|span| span.until_ms > 0) {
        let from = if span.from_ms == 0 {
            "the founding".to_owned()
        } else {
            args.zone.show(span.from_ms)
        };
        let until = args.zone.show(span.until_ms);
        say!("any moment from {from} to {until} can be restored");
    }
    let mut rows = table(["entry", "time", "database", "command", "user", "by way of"]);
    for found in &found {
        rows.add_row([
            found.entry(),
            args.zone.show(found.at_ms),
            found.database.to_string(),
            found.command.text(),
            found.command.user.clone().unwrap_or_default(),
            proxy(found),
        ]);
    }
    if !found.is_empty() {
        say!("\n{rows}\n\n`holdfast restore --before ENTRY` goes back to just before one of them");
    }
    Ok(())
}

fn to_json(found: &Found, proxy: &str) -> serde_json::Value {
    serde_json::json!({
        "entry": found.entry(),
        "time_ms": found.at_ms,
        "database": found.database,
        "command": found.command.text(),
        "user": found.command.user,
        "proxy": proxy,
    })
}

async fn topology(cluster: &ClusterArgs) -> Option<Topology> {
    let access = cluster.access().ok()?;
    tokio::time::timeout(ANSWER_WITHIN, access.topology()).await.ok()?.ok()
}

/// Where clients of that proxy connected.
fn proxy_of(topology: Option<&Topology>, worker: u64) -> String {
    let proxies = topology.map(|topology| topology.proxies.as_slice()).unwrap_or_default();
    let proxy = proxies.iter().find(|proxy| proxy.workers.contains(&worker));
    proxy.map_or_else(|| "a former proxy".to_owned(), |proxy| proxy.client_addr.clone())
}

/// What is looked for.
struct Wanted {
    names: Vec<String>,
    key: Option<String>,
    from_ms: u64,
    until_ms: u64,
    limit: usize,
}

impl Wanted {
    /// The last ones, oldest first; of a command that went to several shards the first part.
    fn look(&self, source: &Source, past: &Past) -> anyhow::Result<Vec<Found>> {
        let mut all = Vec::new();
        for (shard, log) in &past.logs {
            let mut last = VecDeque::new();
            let parts = log.parts().into_iter().filter(|part| {
                part.piece.until_ms + 1 >= self.from_ms && part.piece.from_ms <= self.until_ms
            });
            let parts: Vec<_> = parts.collect();
            source
                .read_log(&past.cluster_id, *shard, &parts, |heading, entry| {
                    let (batch, records) = records(entry.index, &entry.data)?;
                    let at_ms = batch.time_ms.saturating_add_signed(heading.clock_ahead_ms);
                    if !(self.from_ms..=self.until_ms).contains(&at_ms) {
                        return Ok(());
                    }
                    for record in records {
                        let record = record?;
                        let commands = Command::of(&record);
                        let Some(command) = commands.into_iter().find(|one| self.is_meant(one))
                        else {
                            continue;
                        };
                        if last.len() == self.limit {
                            last.pop_front();
                        }
                        last.push_back(Found {
                            shard: *shard,
                            index: entry.index,
                            record: record.number,
                            at_ms,
                            database: record.header.db,
                            worker: record.header.worker.0,
                            command,
                        });
                    }
                    Ok(())
                })
                .with_context(|| format!("the log of shard {shard}"))?;
            all.extend(last);
        }
        all.sort_by_key(|found: &Found| (found.at_ms, found.shard, found.index, found.record));
        let mut found: Vec<Found> = Vec::new();
        for one in all {
            if !found.iter().rev().take(64).any(|other| one.is_part_of(other)) {
                found.push(one);
            }
        }
        Ok(found.split_off(found.len().saturating_sub(self.limit)))
    }

    fn is_meant(&self, command: &Command) -> bool {
        self.names.contains(&command.name())
            && self.key.as_ref().is_none_or(|key| command.concerns(key))
    }
}
