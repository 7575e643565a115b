//! `holdfast events`.

use crate::cluster::ClusterArgs;
use crate::output::say;
use holdfast_sentinel::reports;
use holdfast_sentinel::time::date_and_time;

#[derive(clap::Args)]
pub(crate) struct EventsArgs {
    /// How many of the newest events to show.
    #[arg(long, short = 'n', default_value_t = 30)]
    last: usize,
}

pub(crate) async fn run(args: &EventsArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.widest_access()?;
    let events = access.events_after(0).await?;
    let newest = &events[events.len().saturating_sub(args.last)..];
    if cluster.json {
        for event in newest {
            say!("{}", reports::event(event));
        }
        return Ok(());
    }
    let mut table = crate::output::table(["time (UTC)", "event", "by", "what happened"]);
    for event in newest {
        let time = date_and_time(event.time_ms);
        table.add_row([time, event.kind.clone(), event.author.clone(), event.text.clone()]);
    }
    say!("{table}");
    Ok(())
}
