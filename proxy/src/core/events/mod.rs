//! What the shell tells a worker, by where it comes from, and how that reaches the parts.

mod answers;
mod clients;
mod links;
mod sentinels;
mod time;
mod workers;

pub use links::LinkInput;
