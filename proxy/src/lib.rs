//! The client endpoint of a cluster: TLS, the Redis protocol, routing by hash slot, and holding
//! requests while a shard changes its primary.
//!
//! A proxy keeps no data and no state that outlives it. Its worker threads share nothing: each has
//! its own listeners on the same port, its own copy of the slot map and its own links to the nodes.
//!
//! A worker has a core, links and a worker id for each instance that its clients use; no core knows of another.
//!
//! In reading order: [`core`] is what a worker decides for one instance, without I/O; `shell`, `client_io` and `link_io` are
//! the tasks around it; `worker` is the thread, on which instances take `turns`; `visit` finds each connection's
//! instance, which may have one of the `ports`; `control` talks to the
//! sentinels, `siblings` to other proxies, and `admin` serves the `metrics`; `serve` is the life of the process.
//!
//! ```text
//!  clients ══► listener (SO_REUSEPORT) ─► client task ─┐            ┌─ link task ══► node A
//!                                                      ├─ core ─────┤
//!  clients ══► listener (SO_REUSEPORT) ─► client task ─┘            └─ link task ══► node B
//!                     control thread: sentinels, certificates, metrics
//! ```

#![forbid(unsafe_code)]

mod admin;
mod client_io;
mod client_socket;
mod clock;
mod config;
mod control;
pub mod core;
mod installation;
mod link_io;
mod metrics;
mod own_address;
mod ports;
mod proxy_protocol;
mod serve;
mod shell;
mod siblings;
mod turns;
mod under_way;
mod visit;
mod worker;

pub use config::Config;
pub use holdfast_platform::config_file::{ConfigError, Hex};
pub use serve::run;
