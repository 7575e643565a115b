//! `holdfast report`: what somebody who is to help needs to see, in one text without secrets.

use crate::client::Uri;
use crate::cluster::scope::views;
use crate::cluster::{ClusterArgs, ClusterFile};
use crate::output::say;
use holdfast_platform::clock;
use holdfast_proto::v1::Topology;
use holdfast_sentinel::reports::condition::examine;
use holdfast_sentinel::reports::{self, instances};
use holdfast_sentinel::time::date_and_time;
use std::fmt::Write as _;
use std::path::Path;

/// Print the cluster's state, history, settings and last log lines, for whoever is to help. It has no passwords and no
/// keys of users: `holdfast report >report.txt`.
#[derive(clap::Args)]
pub(crate) struct ReportArgs {
    /// Events to include.
    #[arg(long, default_value_t = 500)]
    events: usize,
    /// Lines of each log, if the cluster was started by `up`.
    #[arg(long, default_value_t = 200)]
    lines: usize,
}

pub(crate) async fn run(args: &ReportArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let file = cluster.file()?;
    let mut text = format!(
        "Holdfast {}, {} UTC\n",
        env!("CARGO_PKG_VERSION"),
        date_and_time(clock::wall_ms())
    );
    // A report of what is broken says so and goes on.
    let asked = ask(args, cluster, &mut text).await;
    if let Err(error) = asked {
        section(&mut text, "sentinels");
        let _ = writeln!(text, "{error:#}");
    }
    if cluster.cluster.is_dir() {
        add_logs(&cluster.cluster.join("logs"), args.lines, &mut text);
    }
    say!("{}", without_secrets(text, &file).trim_end());
    Ok(())
}

async fn ask(args: &ReportArgs, cluster: &ClusterArgs, text: &mut String) -> anyhow::Result<()> {
    let access = cluster.installation()?;
    let status = access.status().await?;
    let topology = status.topology.clone().unwrap_or_default();
    let report = examine(&status, &topology, access.uris());
    section(text, "status");
    let _ = writeln!(text, "{:#}", reports::status(&status, &topology, &report));
    let title = |view: &Topology, title: &str| {
        instances::about(&topology, view.own_instance(), title.to_owned())
    };
    for view in views(&topology) {
        section(text, &title(&view, "settings that were changed"));
        let spec = view.spec.unwrap_or_default();
        for parameter in reports::parameters(&spec).iter().filter(|p| p["changed"] == true) {
            let _ = writeln!(text, "{} {}", parameter["name"], parameter["value"]);
        }
    }
    section(text, "events");
    let events = access.events_after(0).await?;
    for event in &events[events.len().saturating_sub(args.events)..] {
        let _ = writeln!(text, "{} {} {}", date_and_time(event.time_ms), event.kind, event.text);
    }
    for view in views(&topology) {
        section(text, &title(&view, "slow commands"));
        add_slow_commands(&cluster.about_view(&view), text).await?;
    }
    Ok(())
}

/// Commands may have customers' data as arguments: their names only.
async fn add_slow_commands(cluster: &ClusterArgs, text: &mut String) -> anyhow::Result<()> {
    let slow = cluster.connect().await?.call(&["SLOWLOG", "GET", "100"]).await?;
    for entry in slow.as_array().unwrap_or_default() {
        if let Some(entry) = reports::slow(entry, false) {
            let time = date_and_time(entry["time_ms"].as_u64().unwrap_or_default());
            let _ = writeln!(text, "{time} {} µs {}", entry["duration_us"], entry["command"][0]);
        }
    }
    Ok(())
}

fn section(text: &mut String, title: &str) {
    let _ = writeln!(text, "\n==== {title}");
}

/// The ends of all files there.
fn add_logs(folder: &Path, lines: usize, text: &mut String) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    let mut paths: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.sort();
    for path in paths {
        let Ok(log) = std::fs::read(&path) else { continue };
        let log = String::from_utf8_lossy(&log);
        let all: Vec<&str> = log.lines().collect();
        section(text, &path.file_name().unwrap_or_default().to_string_lossy());
        for line in &all[all.len().saturating_sub(lines)..] {
            let _ = writeln!(text, "{line}");
        }
    }
}

/// Nothing writes secrets into what is shown here; should something ever do, it does not leave by this way.
fn without_secrets(text: String, file: &ClusterFile) -> String {
    let passwords = file.uris.iter().filter_map(|uri| Uri::parse(uri).ok()?.password);
    let secrets = passwords.chain([file.secret.clone()]);
    // Short ones would be found in ordinary words.
    secrets.filter(|secret| secret.len() >= 6).fold(text, |text, secret| text.replace(&secret, "…"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_do_not_leave() {
        let text = "cluster-id = \"00\"\nsecret = \"c1a551f1ed\"\nsentinels = []\n\
                    uris = [\"rediss://default:hunter22@db:1\"]\nca-cert = \"/ca\"\n";
        let file: ClusterFile = toml::from_str(text).unwrap();
        let clean = without_secrets("x hunter22 y c1a551f1ed".to_owned(), &file);
        assert_eq!(clean, "x … y …");
    }
}
