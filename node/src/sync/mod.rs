//! How threads hand each other work.

pub(crate) mod lock;
pub(crate) mod mailbox;
pub(crate) mod threads;
pub(crate) mod turns;
