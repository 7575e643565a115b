//! What a shard keeps for its clients, and what it tells them.
//!
//! Replicated are each worker's `lane`, which makes a request execute once, and the commands that wait for keys (`blocking`).
//! A command writes its `reply` into the batch's `outcome`, within `reply_bounds`; `notifications` are for other clients.

pub(crate) mod blocking;
pub(crate) mod lane;
pub(crate) mod notifications;
pub(crate) mod outcome;
pub(crate) mod reply;
pub(crate) mod reply_bounds;

#[cfg(test)]
mod notifications_tests;
