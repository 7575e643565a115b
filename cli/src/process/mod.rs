//! One process of a deployment: how it is started, logs, is probed and is stopped.

pub(crate) mod daemon;
pub(crate) mod health;
mod log_output;
pub(crate) mod stop_signal;
