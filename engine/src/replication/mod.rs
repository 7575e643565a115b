//! What a primary's execution leaves for the log, and for itself until the log has committed it.
//!
//! `effects` is the log format, `recorder` fills it while commands run, and `changes` remembers which keys differ
//! from the committed state. The engine's side of these is in `engine/{execute,apply,repair}.rs`.

mod changes;
pub(crate) mod effects;
mod recorder;

pub(crate) use changes::{Changes, Position, Uncommitted};
pub(crate) use recorder::{Recorder, Verdict, run_recorded};
