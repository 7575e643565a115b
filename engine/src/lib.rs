//! The data model and every data command: one [`Engine`] is the state of one shard replica.
//!
//! It is a pure, deterministic, single-threaded state machine. There is no clock, no source of
//! randomness, no I/O and no thread in this crate (apart from a primary's scripts, which others can stop through
//! [`BusyScript`]): cluster time and seeds come with each batch of
//! the log. Two engines that applied the same log are equal in everything a client can see,
//! whatever the layout of their hash tables and encodings ([`Engine::digest`] compares them).
//!
//! In reading order: [`Engine`] (`engine.rs`) applies records and answers reads; `lane` keeps the
//! exactly-once records; `blocking` holds commands that wait for keys; `keyspace` is the data,
//! stored as `entry` allocations in `table`s; `value` has the types; `command` has one file per
//! command family and the dispatch table; `level` says how any of it may be changed. `rdb` is Redis's file format, `checkpoint` writes and loads
//! the whole state in it; [`replay`] goes through a log outside of a replica.

mod abbreviation;
mod audit;
mod blocking;
mod checkpoint;
mod command;
mod config;
mod digest;
mod effect;
mod engine;
mod entry;
mod error;
mod evict;
mod expire;
mod geo;
mod growth;
mod hash;
mod holding;
mod hyperloglog;
mod keyspace;
mod lane;
mod level;
mod lookahead;
mod memory;
mod migration;
mod num;
mod outcome;
mod random;
pub mod rdb;
mod record_kinds;
pub mod replay;
mod replication;
mod reply;
mod scratch;
mod script;
mod server;
mod snapshot_read;
mod standalone;
mod table;
pub mod value;

pub use audit::AuditPosition;
pub use checkpoint::{CheckpointOutlet, CheckpointStep, CheckpointSummary, LoadError, TrialLoad};
pub use config::{EngineConfig, EngineLimits};
pub use effect::{Effect, Watched};
pub use engine::{Allowance, Engine, Execution, ReadOutcome, Stats};
pub use evict::{EvictionConfig, Victim};
pub use expire::NAMES_BYTES_MAX;
pub use growth::NO_GROWTH;
pub use holdfast_proto::parameters::EvictPolicy;
pub use holding::ReplyBounds;
pub use keyspace::DueFields;
pub use level::{EXECUTE_FIRST, LEVEL, LEVEL_MIN, UnsupportedLevel};
pub use lookahead::{Coming, Lookahead, Records};
pub use migration::{Gate, MoveError};
pub use outcome::{Completion, Outcomes};
pub use record_kinds::{may_run_script, reads_by_script, visit_loaded_code};
pub use script::{BusyScript, Kill};
pub use server::{Server, Status};
pub use standalone::Standalone;
