//! Gives a shard a primary again.
//!
//! The [`policy`] decides when, and an [`election`] does it. A shard of [`two_replicas`] needs the sentinels as its third
//! vote, and one whose majority has lost power needs a [`recovery`].

pub mod election;
pub mod policy;
pub mod recovery;
pub mod two_replicas;
