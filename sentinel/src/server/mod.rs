//! The shell around the cores: threads, sockets and files. Its tasks meet in [`shared`].

pub(crate) mod ages;
pub(crate) mod certificates;
pub(crate) mod heartbeats;
pub(crate) mod inputs;
pub(crate) mod instance;
pub(crate) mod jobs;
pub(crate) mod orders;
pub(crate) mod raft;
pub(crate) mod recall;
mod reminder;
pub(crate) mod shared;
pub(crate) mod twin;
