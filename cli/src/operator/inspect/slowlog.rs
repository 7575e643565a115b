//! `holdfast slowlog`: which commands took long, on all shards.

use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::bail;
use holdfast_proto::resp::reply::Value;
use holdfast_sentinel::reports;
use holdfast_sentinel::time::date_and_time;

#[derive(clap::Subcommand)]
pub(crate) enum SlowlogCommand {
    /// Show the newest entries. `holdfast parameters set slowlog-log-slower-than=MICROSECONDS` says what is slow.
    Get {
        #[arg(long, short = 'n', default_value_t = 20)]
        last: usize,
    },
    /// Delete all entries.
    Reset,
}

pub(crate) async fn run(command: &SlowlogCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut connection = cluster.connect().await?;
    let reply = match command {
        SlowlogCommand::Get { last } => {
            connection.call(&["SLOWLOG", "GET", &last.to_string()]).await?
        }
        SlowlogCommand::Reset => connection.call(&["SLOWLOG", "RESET"]).await?,
    };
    let entries = match &reply {
        Value::Array(entries) => entries,
        reply if reply.is_ok() => return Ok(()),
        reply => {
            bail!("SLOWLOG: {}", String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()))
        }
    };
    let entries: Vec<_> = entries.iter().filter_map(|entry| reports::slow(entry, true)).collect();
    if cluster.json {
        say!("{}", serde_json::Value::from(entries));
        return Ok(());
    }
    if entries.is_empty() {
        say!("no command was slow");
        return Ok(());
    }
    let mut table = crate::output::table(["time (UTC)", "took", "client", "command"]);
    for entry in &entries {
        let words: Vec<&str> = entry["command"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|word| word.as_str())
            .collect();
        let took = entry["duration_us"].as_f64().unwrap_or_default() / 1000.0;
        table.add_row([
            date_and_time(entry["time_ms"].as_u64().unwrap_or_default()),
            format!("{took:.1} ms"),
            entry["client"].as_str().unwrap_or_default().to_owned(),
            words.join(" "),
        ]);
    }
    say!("{table}");
    Ok(())
}
