//! Wire contracts of Holdfast: what crosses a process boundary, and nothing that decides anything.
//!
//! In reading order: [`ids`] and [`slot`] are the vocabulary; [`frame`] is the link protocol
//! between proxies and nodes and the command record that is also the unit of the replicated log;
//! [`resp`] is the Redis protocol; [`command`] is the table of every Redis 7.2 command and
//! [`parameters`] that of CONFIG's parameters; [`acl`] says what users may do, and [`internal`] who the cluster
//! itself is to its proxies, [`networks`] where they may come from; [`placement`] says which keys share a slot by
//! rule; a [`transaction`] spans shards; [`text`] keeps any bytes as text; [`sha1`] names scripts; [`sentinel_client`] calls the sentinels' service and
//! follows the cluster's [`topology`]; [`ranges`] are sets of ids; [`rng`] makes choices from a seed;
//! [`v1`] holds the gRPC services and messages generated from `proto/holdfast.proto`.

#![forbid(unsafe_code)]

pub mod acl;
pub mod architecture;
pub mod command;
pub mod events;
pub mod frame;
pub mod glob;
pub mod ids;
pub mod inquiry;
pub mod instance;
pub mod internal;
pub mod level;
pub mod migration;
pub mod networks;
pub mod parameters;
pub mod placement;
pub mod ranges;
pub mod resp;
pub mod rng;
pub mod sentinel_client;
pub mod sha1;
pub mod slot;
pub mod snapshot_read;
mod status;
pub mod stranger;
pub mod text;
pub mod topology;
pub mod transaction;

/// gRPC services and messages (generated from `proto/holdfast.proto`).
#[allow(clippy::all, unreachable_pub, missing_docs)]
pub mod v1 {
    tonic::include_proto!("holdfast.v1");
}
