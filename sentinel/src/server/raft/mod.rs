//! Runs this sentinel's member of the metadata group, with its log and its connections to the others.

pub(crate) mod data_dir;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod peers;
pub(crate) mod pulse;
pub(crate) mod snapshots;
