//! Format versions, in code `level`: why replicas of different builds stay equal.
//!
//! A follower may apply an entry long after it was written, and with another build. So an entry names its version, and a
//! build applies it as the builds of that version did. The cluster's version rises when all of its nodes know the next one.
//!
//! A new version is needed by whatever changes what a logged command does to the data. That includes the errors of a plain
//! write, which may be logged even if it fails; only `OOM` is the primary's own affair.
//!
//! 1. Raise [`LEVEL`] by one, and say there what is different.
//! 2. Branch where it happens, on the level of the keyspace. A new command needs no branch, only a `level` in the
//!    table of commands.
//! 3. Record the new version (`engine/tests/levels`): from then on a test replays it with every build.

pub use holdfast_proto::level::{EXECUTE_FIRST, LEVEL_MIN};
use holdfast_proto::level::{Versioned, can_read};

/// The highest format version that this build knows.
///
/// 35: [`EXECUTE_FIRST`], the oldest of which entries are applied.
///
/// 36: transactions over shards. Their steps, their section of checkpoints and `MRESTORE` are new. Databases can be
/// added, and `RESTORE` takes the payloads of more servers.
pub const LEVEL: u16 = 36;

/// A log entry of a format version that this build does not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", holdfast_proto::level::describe_unknown(*.0))]
pub struct UnsupportedLevel(pub u16);

/// For a build that knows the versions up to `level_max`.
#[inline]
pub fn check_entry(level: u16, level_max: u16) -> Result<(), UnsupportedLevel> {
    can_read(Versioned::LogEntry, level, level_max).ok_or(UnsupportedLevel(level))
}
