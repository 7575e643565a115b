//! `holdfast create`, `list` and `delete`: the caches of one installation.

pub(crate) mod create;
pub(crate) mod delete;
mod job;
pub(crate) mod list;
