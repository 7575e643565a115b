//! Everything the control plane decides, as plain structs without sockets, clocks or tasks.
//!
//! In reading order: [`metadata`] is the replicated state of the cluster and [`group`] one member of
//! the group that replicates it, who came in by the [`entrance`]; [`detector`] turns heartbeats into one sentinel's opinion and
//! [`quorum`] turns opinions into a verdict; [`clocks`] knows what time it is; [`view`] is what a sentinel knows of replicas right now, and [`audits`] whether they are equal.
//! [`observer`] is what every sentinel does with these, [`leader`] what the leading one does besides:
//! [`policy`] decides when a shard is failed over and [`election`] does it; [`placement`], [`copies`] with their
//! [`sites`], [`crowding`] and [`roll_call`], [`repair`], [`alone`] for shards of two copies, [`levels`], [`recovery`] from power cuts, [`balance`] and the
//! [`archive`] of the logs are its slow work; [`backups`] wait for their hour or an operator, [`plans`], [`checks`] and
//! [`refounding`] for him alone. [`resharding`] moves slots. [`history`] is what the dashboard draws.
//! [`cipher`] keeps passwords off the disk.

use std::time::Duration;

mod admission;
pub mod alone;
pub mod archive;
pub mod audits;
pub mod backups;
pub mod balance;
pub mod checks;
pub mod cipher;
pub mod clocks;
pub mod copies;
pub mod crowding;
pub mod detector;
mod drains;
pub mod election;
pub mod entrance;
pub mod group;
pub mod heard;
pub mod history;
pub mod leader;
pub mod levels;
mod memory;
pub mod metadata;
pub mod observer;
pub mod persistence;
pub mod placement;
pub mod plans;
pub mod policy;
pub mod proxies;
pub mod quorum;
pub mod recovery;
pub mod refounding;
pub mod repair;
pub mod resharding;
pub mod roll_call;
pub mod sites;
mod undelivered;
pub mod view;

/// The clocks as a shell reads them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// All that lasts is measured by this one.
    pub monotonic: Duration,
    /// The wall clock; where something is recorded, the cluster's ([`heard::Heard::now`]).
    pub unix_ms: u64,
}
