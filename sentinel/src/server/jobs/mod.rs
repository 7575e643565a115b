//! The tasks that carry the requests of [`crate::jobs`] to the nodes.

pub(crate) mod affinity;
pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod configuration;
pub(crate) mod expiry;
pub(crate) mod reshard;
