//! A storage node: hosts one replica of each shard placed on it.
//!
//! Threads, and what moves between them (always in batches, never a call that waits):
//!
//! ```text
//!  proxies ══► link-net ──writes──► consensus ──synced entries──► log-writer ──persisted──► consensus
//!                 ║  └───reads────┐     │ ▲ └─messages──► peers (transport) ──messages──┘
//!                 ║               ▼     ▼committed
//!                 ╚◄══answers══ exec-s1, exec-s2, …  (one engine each)
//!
//!  sentinels ══► heartbeat (own thread, own connection)    control: gRPC, metrics, host
//! ```
//!
//! The consensus loop has a thread, but whoever brings it something takes its turn, if nobody is at it (`turns`).
//! A large machine has several, each for some of the shards (`loops`), and as many threads for links.
//!
//! A write in one breath: the link thread copies the record into its shard's chunk; the consensus
//! thread stamps the chunk with time and seed; the executor executes it and returns the log entry; the
//! consensus thread proposes that, and when a majority has it releases the answer to the link's buffer.
//!
//! In reading order: [`config`] and `identity`; `link_server` and `links` (the proxies' side);
//! `consensus_loop` (all replicas), `log_writer`; `executor` (engine, reads, duties, checkpoints);
//! `marker`, `page`, `watchdog` and `attempt` (what a process was doing when it ended);
//! `core/hosting`, `host`, `open` and `pull` (replicas come and go); `backups`, `archive`, `drill` and `restore`; `heartbeat`, `control`,
//! `metrics`; `node`
//! puts it together. `messages`, `records`, `mailbox`, `shared` and `shard_shared` are what the threads have in common.
//!
//! Beside the data commands a node answers `INFO`, `SLOWLOG GET|LEN|RESET` and `MEMORY STATS`, sent
//! as reads, about one replica; see `executor/info.rs`.

// Allowed in `page` and `trim` alone.
#![deny(unsafe_code)]

mod age;
mod allocator;
mod archive;
mod attempt;
mod backups;
mod checkpoint_disk;
mod checkpoint_files;
mod cluster_clock;
pub mod config;
mod configuration;
mod consensus_loop;
mod control;
mod core;
mod damaged_log;
mod drill;
mod executor;
mod footprint;
mod hearsay;
mod heartbeat;
mod host;
mod identity;
mod kept;
mod link_server;
mod links;
mod loads;
mod lock;
mod long_replay;
mod loops;
mod mailbox;
mod marker;
mod messages;
mod metrics;
mod move_orders;
mod node;
mod old_checkpoints;
mod open;
mod page;
mod pull;
mod readiness;
mod records;
mod replica_thread;
mod reseed;
mod restore;
mod salvage;
mod script_kill;
mod shard_shared;
mod shared;
#[cfg(feature = "simulation")]
pub mod sim;
mod store_service;
mod subscribers;
mod topology_cache;
mod trial_load;
mod turns;
mod watchdog;
mod watched_reader;

pub use allocator::{Allocator, Heap, tune_allocator};
pub use config::Config;
pub use holdfast_platform::config_file::{ConfigError, Hex};
pub use identity::DataDirError;
pub use node::{Bound, Node, Source, run};
