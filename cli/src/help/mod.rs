//! The command line's description of itself.

pub(crate) mod examples;
pub(crate) mod shell;
