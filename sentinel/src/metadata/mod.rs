//! The cluster's metadata: one versioned value, changed only by commands in the sentinels' log.
//!
//! [`command`] is what the log holds, [`state`] applies it, `nodes` and [`shards`] what is about those, and [`replicas`] how those
//! come and go; [`access`] says who gets in; there is a limit to everything that others may put in. A command about a
//! shard names the shard
//! epoch that it assumes; when that is no longer current the command does nothing and its proposer
//! is told so. Two leaders of the sentinel group can therefore never both carry out their plans.

pub mod access;
pub mod backups;
pub mod command;
mod groups;
pub(crate) mod instances;
pub(crate) mod lifecycle;
mod limits;
mod nodes;
mod outcome;
pub mod replicas;
pub mod resharding;
mod rotation;
pub(crate) mod rules;
pub mod shards;
pub mod state;
pub mod users;

/// What is written to disk, generated from `sentinel/proto`.
#[allow(clippy::all, unreachable_pub, missing_docs)]
mod stored {
    include!(concat!(env!("OUT_DIR"), "/holdfast.metadata.rs"));
}

#[cfg(test)]
mod tests;

pub use command::{Command, LogRecord};
pub(crate) use nodes::{displaced, displaces};
pub use outcome::{Outcome, Rejection};
pub use state::{Metadata, worker_id_at};
