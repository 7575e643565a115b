//! What a node answers on its ports: proxies' links, sentinels' requests and heartbeats, and metrics.

mod backup;
mod checkpoint_source;
pub(crate) mod control;
pub(crate) mod heartbeat;
pub(crate) mod link;
pub(crate) mod metrics;
pub(crate) mod move_orders;
pub(crate) mod readiness;
pub(crate) mod script_kill;
