//! `holdfast backup log`: which moments can be restored, and what happened between them.

use super::source::{Source, StoreArgs};
use super::time::ZoneArgs;
use crate::cluster::ClusterArgs;
use crate::output::say;
use crate::output::table;
use holdfast_backup::moment::Listener as _;
use holdfast_backup::search::{Found, Wanted};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::v1::Topology;
use std::time::Duration;

/// What removes data.
const FOUND_BY_DEFAULT: &str = "flushall,flushdb,del,unlink";
/// Without an answer by then, nobody knows whose proxy it was.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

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
    /// Show at most this many, the newest ones.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    zone: ZoneArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(super) async fn run(args: &LogArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let source = Source::open(&args.store, cluster)?;
    let past = source.past().await?;
    let time = |text: &Option<String>| text.as_ref().map(|text| args.zone.parse(text)).transpose();
    let wanted = Wanted {
        names: args.find.split(',').map(|name| name.trim().to_ascii_lowercase()).collect(),
        key: args.key.clone(),
        from_ms: time(&args.since)?.unwrap_or_default(),
        until_ms: time(&args.until)?.unwrap_or(u64::MAX),
        limit: args.limit,
    };
    let (spans, until_ms) = (past.spans(), wanted.until_ms);
    let look = move || match past.logs.is_empty() {
        // The moments of backups are shown also without their key.
        true => Ok(Vec::new()),
        false => wanted.look(&source.vault()?, &past.cluster_id, &past.logs, || true),
    };
    let found = tokio::task::spawn_blocking(look).await??;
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
        let from =
            if span.from_ms == 0 { "bootstrap".to_owned() } else { args.zone.show(span.from_ms) };
        let until = args.zone.show(span.until_ms);
        say!("any moment from {from} to {until} can be restored");
    }
    if found.is_empty() {
        // A span of one moment is a backup that the archived log has not reached.
        let logged = spans.iter().filter(|span| span.from_ms < span.until_ms);
        match logged.map(|span| span.until_ms).max() {
            Some(end_ms) if end_ms >= until_ms => say!("no match"),
            Some(end_ms) => {
                let end = args.zone.show(end_ms);
                say!("no match up to {end}; newer commands may not be archived yet");
            }
            None => say!("no match; commands may not be archived yet"),
        }
        return Ok(());
    }
    let mut rows = table(["entry", "time", "database", "command", "user", "proxy"]);
    for found in &found {
        rows.add_row([
            found.entry(),
            args.zone.show(found.at_ms),
            found.command.database.to_string(),
            found.command.text(),
            found.command.user.clone().unwrap_or_default(),
            proxy(found),
        ]);
    }
    say!("\n{rows}\n");
    let command = cluster.command();
    let confirmation = if cluster.is_default() { "CLUSTER-ID" } else { cluster.instance_name() };
    say!("`{command} restore --before ENTRY --only '*'` brings back the missing keys");
    say!("`{command} restore --before ENTRY --replace {confirmation}` rolls all data back");
    Ok(())
}

fn to_json(found: &Found, proxy: &str) -> serde_json::Value {
    serde_json::json!({
        "entry": found.entry(),
        "time_ms": found.at_ms,
        "database": found.command.database,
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
    let number = WorkerId(worker).number().0;
    let proxy = proxies.iter().find(|proxy| proxy.workers.contains(&number));
    proxy.map_or_else(|| "a former proxy".to_owned(), |proxy| proxy.client_addr.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::ProxyInfo;

    #[test]
    fn a_worker_is_found_whatever_its_nonce() {
        let proxy =
            ProxyInfo { client_addr: "cache:6379".into(), workers: vec![7], ..Default::default() };
        let topology = Topology { proxies: vec![proxy], ..Default::default() };
        assert_eq!(proxy_of(Some(&topology), WorkerId(7).with_nonce(99).0), "cache:6379");
        assert_eq!(proxy_of(Some(&topology), 8), "a former proxy");
    }
}
