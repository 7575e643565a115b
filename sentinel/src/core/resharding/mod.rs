//! Shards come and go, and slots move between them.
//!
//! [`plan`] turns an operator's order into transfers of slots, by the [`weights`] that the primaries tell. The
//! [`Mover`] works them off, a few megabytes at a time; it carries the data of each such *move* from one primary to
//! the other (`copy`). `metadata::resharding` records all that is decided.

pub mod balancer;
mod copy;
pub mod drafts;
mod ending;
pub mod load;
mod mover;
mod orders;
pub mod plan;
#[cfg(test)]
mod tests;
pub mod totals;
pub mod weights;

pub use mover::Mover;
