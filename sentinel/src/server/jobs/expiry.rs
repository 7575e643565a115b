//! Ends named passwords at their time, while this sentinel leads.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::beats::Alarm;

use crate::metadata::Command;
use crate::server::heartbeats::Sight;
use crate::server::raft::handle::MetadataGroup;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs as long as the process.
pub(crate) async fn run(group: MetadataGroup, sight: Arc<Sight>) {
    let mut published = group.watch();
    let mut alarm = Alarm::new();
    while published.wait_for(|group| group.leads).await.is_ok() {
        alarm.until_next(LOOK_EVERY).await;
        if !group.leads() {
            continue;
        }
        // Not by this machine's clock: what has ended does not come back. Without a majority it is 0.
        let due = group.published().metadata.access().due(sight.time_us() / 1000);
        if let Some(change) = due
            && let Err(error) = group.propose(Command::ChangeAccess(change)).await
        {
            // The next look finds it again.
            tracing::info!(%error, "the end of a credential is not recorded");
        }
    }
}
