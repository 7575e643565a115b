//! A node's end of the links to the proxies' workers. It knows frames and connections, and nothing of Raft.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`server`] | Accepts connections, checks their hellos, and writes to them |
//! | `tables` | Keeps the links of different instances apart |
//! | `output` | Each worker's link, and what waits to be written to it |
//! | `replies` | What one thread gathers for all links |
//! | `commit_queue` | Output that waits for the commit of a log entry |
//! | `parcel`, `unasked` | Buffers, messages that several links share, and their accounting |
//! | `subscribers`, `delivery` | What the workers have subscribed to, and the messages for them |
//! | `names` | Replies that list channels or keys |
//!
//! What is read from a link is the node's matter (`node/src/server/link.rs`). The frames are in `proto`.
//!
//! Hot path: every reply passes here. An answer is appended to a buffer, without a lock or an allocation of its own.

#![forbid(unsafe_code)]

mod commit_queue;
mod delivery;
mod names;
mod output;
mod parcel;
mod replies;
pub mod server;
mod subscribers;
mod tables;
mod unasked;

pub use commit_queue::{CommitQueue, Ticket};
pub use delivery::Delivery;
pub use names::encode_names;
pub use output::{Link, LinkTable, empty};
pub use replies::{Replies, abandon_answer, begin_answer, finish_answer, not_primary_payload};
pub use subscribers::Subscribers;
pub use tables::LinkTables;
pub use unasked::Unasked;
