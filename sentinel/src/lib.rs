//! The control plane of Holdfast: a small Raft group of its own that records what the cluster is,
//! watches the nodes, and has another replica elected when a primary is lost.
//!
//! Not on the data path: proxies and nodes keep what they last learnt and go on when no sentinel
//! answers.
//!
//! In reading order; each module imports only from those above it.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`metadata`] | The replicated state, and the commands that change it |
//! | [`raft`] | One member of the group that replicates it |
//! | [`health`] | What heartbeats say about nodes and replicas |
//! | [`failover`] | Gives a shard a primary again, at once |
//! | [`schedule`] | Decides where replicas and primaries belong, and moves them |
//! | [`jobs`] | Long work: backups, the log archive, resharding, reseeding |
//! | [`control`] | Joins these into one core, whose outputs are [`effect`]s |
//! | [`reports`], [`input`] | What operators read and type, shared with the command line |
//! | `server` | The shell: threads, sockets and files |
//! | `api` | gRPC, the HTTP API with the dashboard, and metrics |
//!
//! All above `server` is free of sockets, clocks and tasks, and runs in the simulation.

#![forbid(unsafe_code)]

pub mod config;
pub mod control;
pub mod effect;
pub mod failover;
pub mod health;
pub mod input;
pub mod jobs;
pub mod metadata;
pub mod raft;
pub mod reports;
pub mod schedule;
pub mod time;

mod api;
mod run;
mod server;

#[cfg(test)]
mod shell_tests;

pub use config::Config;
pub use run::{run, run_until};
