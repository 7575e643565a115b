//! The scheduler: decides where replicas and primaries belong, and moves them.
//!
//! In each round, for each shard:
//! 1. The `checkers`, by priority, compare it with what it should be and name an [`operator`]. The [`allocator`] chooses
//!    nodes for them.
//! 2. The `controller` admits at most one, if the shard keeps its quorum and the nodes are not busy with other `learners`.
//! 3. Once the metadata have recorded it, [`membership`] brings the Raft group in line.
//!
//! Then one of the [`primaries`] may [`hand_over`].
//!
//! Every step is in the metadata, so any sentinel can go on where another stopped. [`dry_run`] tells administrators beforehand
//! what their request would do.

pub mod allocator;
mod checkers;
mod controller;
pub mod dry_run;
mod duties;
pub mod hand_over;
pub mod instances;
mod learners;
pub mod membership;
pub(crate) mod memory;
pub mod model;
pub mod operator;
pub mod overcommit;
pub mod persistence;
pub mod placement;
pub mod plans;
pub mod primaries;
mod replicas;
mod roll_call;
mod scheduler;

pub use scheduler::Scheduler;
