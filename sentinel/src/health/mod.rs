//! What a sentinel knows of nodes and replicas.
//!
//! The [`detector`] turns heartbeats into this sentinel's opinion of a node, and the opinions of all give a [`verdict`].
//! The [`view`] holds the verdicts and what each replica last reported. [`audits`] compare the replicas' states.

pub mod audits;
pub mod clocks;
pub mod detector;
pub mod heard;
pub(crate) mod undelivered;
pub mod verdict;
pub mod view;
