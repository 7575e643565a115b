//! What operators type, as the command line and the dashboard both read it. Errors are sentences for people.
//!
//! Clients' `CONFIG SET` and `ACL SETUSER` do not come this way: they keep the rules and messages of Redis.

mod persistence;
mod settings;
mod users;

pub use persistence::persistence;
pub use settings::{memory_limit, setting};
pub use users::{check_new_user, credential_user, is_user, user_names};
