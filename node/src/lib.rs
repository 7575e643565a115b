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
//! The consensus loop has a thread, but whoever brings it something takes its turn, if nobody is at it (`Turns`).
//! A large machine has several, each for some of the shards (`loops`), and as many threads for links.
//!
//! A write in one breath: the link thread copies the record into its shard's chunk; the consensus
//! thread stamps the chunk with time and seed; the executor executes it and returns the log entry; the
//! consensus thread proposes that, and when a majority has it releases the answer to the link's buffer.
//!
//! The modules, each of which imports only those above it:
//!
//! | module | job |
//! | --- | --- |
//! | `hosting` | decides which replicas run here |
//! | `storage` | the data directory: checkpoints, crash markers, data of former replicas |
//! | `shared` | what the threads tell and show each other |
//! | `raft` | the consensus loops |
//! | `shard` | a replica's executor: primary, follower, repair, checkpoints |
//! | [`config`] | the configuration file |
//! | `host` | opens, watches and closes replicas |
//! | `server` | links, control requests, heartbeats, metrics |
//! | `node` | starts and stops all of it |

#![forbid(unsafe_code)]

pub mod config;
mod host;
mod hosting;
mod node;
mod raft;
mod server;
mod shard;
mod shared;
#[cfg(feature = "simulation")]
pub mod sim;
mod storage;

pub use config::Config;
pub use holdfast_platform::config_file::{ConfigError, Hex};
pub use node::{Bound, Node, Source, run};
pub use storage::data_dir::DataDirError;
pub use storage::topology_cache::needs_bridge;
