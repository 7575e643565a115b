//! The jobs of the leading sentinel, which carry the requests of [`crate::jobs`] to the nodes. One [`runner`] drives all.

mod affinity;
mod archive;
pub(crate) mod backup;
mod configuration;
mod drill;
mod expiry;
mod rebalance;
pub(crate) mod reshard;
mod runner;
mod survey;

use super::shared::Sentinel;
use runner::spawn;
use std::sync::Arc;

pub(crate) fn start(sentinel: &Arc<Sentinel>) {
    spawn::<backup::Backups>(sentinel);
    spawn::<drill::Drills>(sentinel);
    spawn::<archive::LogArchive>(sentinel);
    spawn::<configuration::ConfigurationArchive>(sentinel);
    spawn::<rebalance::Rebalance>(sentinel);
    spawn::<affinity::AutomaticRules>(sentinel);
    spawn::<expiry::CredentialExpiry>(sentinel);
}
