//! Decides where replicas and primaries belong, and moves them.

pub mod allocator;
mod drains;
pub mod dry_run;
pub mod membership;
pub(crate) mod memory;
pub mod overcommit;
pub mod persistence;
pub mod placement;
pub mod plans;
pub mod primaries;
pub mod replicas;
pub mod roll_call;
