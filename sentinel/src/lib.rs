//! The control plane of Holdfast: a small Raft group of its own that records what the cluster is,
//! watches the nodes, and has another replica elected when a primary is lost.
//!
//! Not on the data path: proxies and nodes keep what they last learnt and go on when no sentinel
//! answers.

#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod input;
pub mod reports;

mod affinity;
mod ages;
mod archive;
mod backups;
mod certificates;
mod configuration;
mod control;
mod driver;
mod expiry;
mod folder;
mod group;
mod metrics;
mod orders;
mod peers;
mod pulse;
mod recall;
mod resharding;
mod roles;
mod run;
mod service;
mod shared;
mod sight;
mod snapshots;
mod statuses;
mod turns;
mod twin;
mod web;

#[cfg(test)]
mod shell_tests;

pub use config::Config;
use holdfast_platform::clock;
pub use run::{run, run_until};

fn now() -> core::Now {
    core::Now { monotonic: clock::monotonic(), unix_ms: clock::wall_ms() }
}
