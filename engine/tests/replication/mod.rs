//! A primary executes, and replicas apply what it logged: they stay equal, also through discarded batches and repairs.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod examples;
mod random;
mod shard;
