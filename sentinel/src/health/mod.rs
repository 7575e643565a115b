//! What a sentinel knows of nodes and replicas.
//!
//! The [`detector`] turns heartbeats into this sentinel's opinion of a node, and the opinions of all give a [`verdict`].
//! The [`view`] holds the verdicts and what each replica last reported. From it follow each [`replica`]'s health, and
//! whether a shard keeps its `quorum` without one. [`audits`] compare the replicas' states.

pub mod absence;
pub mod audits;
pub mod clocks;
pub mod closed;
pub mod detector;
pub mod heard;
pub(crate) mod quorum;
pub mod replica;
pub(crate) mod undelivered;
pub mod verdict;
pub mod view;
