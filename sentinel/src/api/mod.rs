//! What other processes and operators call.

pub(crate) mod grpc;
mod history;
pub(crate) mod http;
pub(crate) mod metrics;
