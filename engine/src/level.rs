//! Behaviour levels: why replicas of different builds stay equal.
//!
//! Every replica applies every log entry, some of them long after it was written and with another build. So an
//! entry says under which level it is to be applied, and a build applies it as that level did. The cluster's
//! level rises when all of its nodes know the next one; until then nobody behaves in the new way.
//!
//! Whatever changes what a logged command does to the data, or the errors with which it leaves them alone, needs a level that no release knows:
//!
//! 1. Raise [`LEVEL`] by one, and say here what is different.
//! 2. Branch where it happens, on the level of the keyspace. A new command needs no branch, only a `level` in the
//!    table of commands.
//! 3. Record the new level (`engine/tests/levels`): from then on a test replays it with every build.

pub use holdfast_proto::level::{EXECUTE_FIRST, LEVEL_MIN};

/// The highest level that this build knows.
///
/// 35: [`EXECUTE_FIRST`], the oldest of which entries are applied.
pub const LEVEL: u16 = 35;

/// A log entry of a format version that this build does not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", holdfast_proto::level::describe_unknown(*.0))]
pub struct UnsupportedLevel(pub u16);

impl UnsupportedLevel {
    /// It is from before [`EXECUTE_FIRST`], and the bridge release applies it. Otherwise only a newer build does.
    pub fn is_too_old(self) -> bool {
        self.0 < EXECUTE_FIRST
    }
}

/// The one check of an entry's format version.
#[inline]
pub(crate) fn check_entry(level: u16, level_max: u16) -> Result<(), UnsupportedLevel> {
    (EXECUTE_FIRST..=level_max).contains(&level).ok_or(UnsupportedLevel(level))
}
