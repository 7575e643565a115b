//! What operators are shown of a cluster: the objects of the command line's `--json` and of the HTTP API, and the
//! sentences that people read first. One place makes them, so that both say the same.

pub mod certificates;
pub mod condition;
pub mod instances;
pub mod jobs;
pub mod keys;
pub mod lifecycle;
pub mod names;
pub mod resharding;
pub mod traffic;

mod access;
mod backups;
mod connection;
mod events;
mod settings;
mod slowlog;
mod status;

pub use access::{credentials, groups, operators};
pub use backups::{backups, schedule};
pub use connection::{UNKNOWN_PASSWORD, known_password, login, percent_encode, uris};
pub use events::{event, hand_over, named_event};
pub use settings::{accounts, parameters, users};
pub use slowlog::slow;
pub use status::{health_text, replica_status, role_text, sentinel_state, slots_text, status};
