//! Commands about who may connect, and with which rights.

pub(crate) mod allow_list;
pub(crate) mod auth;
pub(crate) mod certificates;
pub(crate) mod credentials;
pub(crate) mod groups;
pub(crate) mod operators;
pub(crate) mod users;
