//! The core of a sentinel. Each one is an [`observer`]; the [`leader`] also acts on what it sees.

mod config;
pub mod format_version;
pub mod leader;
pub mod observer;
pub mod proxies;
