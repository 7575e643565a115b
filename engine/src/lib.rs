//! The data model and every data command: one [`Engine`] is the state of one shard replica.
//!
//! A primary *executes* requests and makes log entries of what happened; a follower *applies* those entries. Two engines
//! with the same log are equal in everything a client can see, whatever the layout of their tables and encodings
//! ([`Engine::digest`] compares them). The engine has no I/O and no thread: cluster time and seeds come with each batch.
//! Scripts and limits are the primary's own affair, and applying reaches neither.
//!
//! In reading order:
//!
//! | Module | What it is |
//! | --- | --- |
//! | `engine`, `config` | The state, what the node asks about it, and what it is made with |
//! | `execute` | The primary's side: admission, commands, transactions, waiters, reads |
//! | `effects`, `internal_record`, `level` | The log's format, and how it may change |
//! | `apply` | The follower's side; repair, audits, and [`replay`] outside of a replica |
//! | `session` | Lanes, blocked commands, replies and notifications |
//! | `commands` | One module for each family of commands, and the table that dispatches to them |
//! | `script`, `server` | Lua, and what it may ask of the process |
//! | [`types`] | One module for each data type, behind one trait |
//! | `store` | Databases, slots and keys; expiry and eviction |
//! | `memory` | What allocations cost, and a primary's limits |
//! | [`rdb`], `checkpoint` | Redis's file format, and the whole state in it |
//! | `cross_shard` | Locks, decisions and guests of transactions over shards |
//! | `migration` | Moves of slots between shards |
//! | `standalone` | A primary without a cluster, for tools and tests |

mod apply;
mod checkpoint;
mod commands;
mod config;
mod cross_shard;
mod effects;
mod engine;
mod execute;
mod internal_record;
mod level;
mod memory;
mod migration;
pub mod rdb;
mod script;
mod server;
mod session;
mod standalone;
mod store;
pub mod types;

#[cfg(test)]
mod testing;

pub use apply::audit::AuditPosition;
pub use apply::replay;
pub use checkpoint::{
    CheckpointOutlet, CheckpointStep, CheckpointSummary, KeyLoad, LoadError, TrialLoad,
};
pub use config::{EngineConfig, EngineLimits};
pub use engine::{Engine, Stats};
pub use execute::{
    Allowance, Execution, ReadOutcome, may_run_script, reads_by_script, visit_loaded_code,
};
pub use holdfast_proto::parameters::EvictPolicy;
pub use internal_record::InternalRecord;
pub use level::{EXECUTE_FIRST, LEVEL, LEVEL_MIN, UnsupportedLevel, check_entry};
pub use memory::growth::NO_GROWTH;
pub use migration::{Gate, MoveError};
pub use script::{BusyScript, Kill};
pub use server::{Server, Status};
pub use session::notifications::{Effect, Watched};
pub use session::outcome::{Completion, Outcomes};
pub use session::reply_bounds::ReplyBounds;
pub use standalone::Standalone;
pub use store::DueFields;
pub use store::evict::{EvictionConfig, Victim};
pub use store::expire::NAMES_BYTES_MAX;
pub use store::lookahead::{Coming, Lookahead, Records};
