//! A worker's configuration.

use super::{Excess, LatestMoment, ParsedUsers, Registered};

/// What a worker needs to know from its configuration.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub cluster_id: [u8; 16],
    pub secret: [u8; 32],
    /// Given by the sentinels at start.
    pub proxy_id: u64,
    /// This worker among those of the process, from 0.
    pub worker_index: u32,
    pub worker_count: u32,
    /// What clients are told to connect to.
    pub announce_host: String,
    pub announce_port: u16,
    /// The same for clients without TLS, where there are both kinds.
    pub announce_plain_port: u16,
    /// 0: no such listener.
    pub tls_port: u16,
    pub plain_port: u16,
    /// Most clients of the proxy, if its configuration says so.
    pub clients_max: Option<usize>,
    /// More than that the system does not allow.
    pub clients_possible: usize,
    /// Most connections of this worker that have not authenticated.
    pub strangers_max: usize,
    /// What this worker's clients together may make it hold before they are slowed, bytes.
    pub client_bytes_max: usize,
    /// How long a request waits for a primary before its client gets an error, microseconds.
    pub hold_deadline_us: u64,
    /// Requests of one shard hold at most about this many bytes; beyond it, clients that want to
    /// send to the shard are not read from.
    pub held_bytes_max: usize,
    /// Seed of what little randomness there is (RANDOMKEY's choice of a shard, the nonces of sessions). No two processes have the same.
    pub seed: u64,
    pub process_id: u32,
    /// The same for an instance's cores on all workers of a proxy.
    pub latest_moment: LatestMoment,
    /// Likewise.
    pub parsed_users: ParsedUsers,
    /// The same for all cores of a proxy, of whatever instance.
    pub excess: Excess,
    /// Likewise.
    pub registered: Registered,
}
