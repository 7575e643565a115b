//! What all processes of a cluster have in common around their cores: time, files, ports.
//!
//! [`clock`] is the machine's time and [`clocks`] what most machines show, [`beats`] come regularly; [`config_file`] reads
//! configuration and secrets, [`text_file`] whatever people save; [`private`] keeps files from other users; [`durable`] writes files and ends the process when a disk fails,
//! [`room`] waits when it is full, [`starts`] tells a process from its predecessors on the same folder; [`tcp`] notices broken paths
//! between processes, [`mtls`] secures them, [`socket`] shortens them on one machine,
//! [`tls`] keeps clients' certificates fresh, [`door`] says who may wait at a port and [`handshakes`] what they may cost, [`http`] and [`metrics`] answer Prometheus, [`usage`] is what the process takes and [`memory`] what it may,
//! [`runtime`] runs its tasks, [`sync`] hands work between its [`threads`], [`stop`] ends it,
//! [`systemd`] hears that it is ready, [`names`] are kept for clients; [`faults`] and [`power`] make all of this fail
//! in tests, which find room side by side with [`ports`].

#![forbid(unsafe_code)]

pub mod beats;
pub mod bridge;
pub mod clock;
pub mod clocks;
pub mod config_file;
pub mod door;
pub mod durable;
pub mod faults;
pub mod folder_lock;
pub mod handshakes;
pub mod http;
mod intake;
mod key_updates;
pub mod log_filter;
mod lookup;
pub mod memory;
pub mod metrics;
pub mod mounts;
pub mod mtls;
pub mod names;
pub mod ports;
pub mod power;
pub mod private;
pub mod random;
pub mod room;
pub mod runtime;
mod short_chains;
pub mod socket;
pub mod starts;
pub mod stop;
pub mod sync;
pub mod systemd;
pub mod tcp;
pub mod text_file;
pub mod threads;
pub mod ticks;
pub mod tls;
pub mod usage;
