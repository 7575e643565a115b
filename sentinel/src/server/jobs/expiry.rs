//! Ends named passwords at their time.

use super::runner::{Job, Next};
use crate::metadata::Command;
use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_platform::clock;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct CredentialExpiry;

impl Job for CredentialExpiry {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        // Not by this machine's clock alone: what has ended does not come back.
        if let Some(change) =
            instance.sentinel.agreed_ms().and_then(|now_ms| group.metadata.access().due(now_ms))
        {
            instance.propose(Command::ChangeAccess(change)).await;
        }
        Next::After(clock::until_next(LOOK_EVERY))
    }
}
