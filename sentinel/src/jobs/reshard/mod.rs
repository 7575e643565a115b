//! Shards come and go, and slots move between them.
//!
//! [`plan`] turns an operator's order into transfers of slots, by the [`weights`] that the primaries tell. The
//! [`Mover`] works them off, a few megabytes at a time; it carries the data of each such *move* from one primary to
//! the other (`copy`). `metadata::resharding` records all that is decided.
//!
//! A change of co-location [`rules`] is worked off in the same way. The cluster orders one itself when the proxies'
//! [`traffic`] shows keys with an [`affinity`].

pub mod affinity;
pub mod balancer;
mod copy;
pub mod drafts;
mod ending;
pub mod load;
mod mover;
mod movers;
mod orders;
pub mod plan;
pub mod rules;
#[cfg(test)]
mod tests;
pub mod totals;
pub mod traffic;
pub mod weights;

pub use mover::Mover;
pub use movers::Movers;
