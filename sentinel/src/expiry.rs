//! Ends named passwords at their time, while this sentinel leads.

use std::time::Duration;

use holdfast_platform::clock;
use tokio::time::sleep;

use crate::core::metadata::Command;
use crate::group::MetadataGroup;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs as long as the process.
pub(crate) async fn run(group: MetadataGroup) {
    let mut published = group.watch();
    while published.wait_for(|group| group.leads).await.is_ok() {
        sleep(clock::until_next(LOOK_EVERY)).await;
        if !group.leads() {
            continue;
        }
        let due = group.published().metadata.access().due(clock::wall_ms());
        if let Some(change) = due
            && let Err(error) = group.propose(Command::ChangeAccess(change)).await
        {
            // The next look finds it again.
            tracing::info!(%error, "the end of a credential is not recorded");
        }
    }
}
