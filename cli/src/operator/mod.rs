//! The operator's commands: one file each, tables for people, `--json` for programs.

pub(crate) mod access;
pub(crate) mod colocation;
pub(crate) mod confirmation;
pub(crate) mod connection;
pub(crate) mod failover;
pub(crate) mod inspect;
pub(crate) mod node;
pub(crate) mod parameters;
pub(crate) mod plan;
pub(crate) mod recover;
pub(crate) mod replica;
pub(crate) mod shard;
pub(crate) mod span;
pub(crate) mod upgrade;
