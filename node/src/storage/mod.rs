//! What a node keeps in its data directory beside the Raft log.

pub(crate) mod checkpoint_disk;
pub(crate) mod checkpoint_files;
pub(crate) mod data_dir;
pub(crate) mod kept;
pub(crate) mod loads;
pub(crate) mod long_replay;
pub(crate) mod marker;
pub(crate) mod owner;
pub(crate) mod topology_cache;
pub(crate) mod trial_load;
