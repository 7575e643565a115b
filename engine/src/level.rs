//! Behaviour levels: why replicas of different builds stay equal.
//!
//! Every replica applies every log entry, some of them long after it was written and with another build. So an
//! entry says under which level it is to be applied, and a build applies it as that level did. The cluster's
//! level rises when all of its nodes know the next one; until then nobody behaves in the new way.
//!
//! Whatever changes what a logged command does to the data, or what it answers, needs a level that no release knows:
//!
//! 1. Raise [`LEVEL`] by one, and say here what is different.
//! 2. Branch where it happens, on the level of the keyspace. A new command needs no branch, only a `level` in the
//!    table of commands.
//! 3. Record the new level (`engine/tests/levels`): from then on a test replays it with every build.

pub use holdfast_proto::level::{EXECUTE_FIRST, LEVEL_MIN};

/// The highest level that this build knows.
///
/// 34: an import's transaction ends at its first write that fails; worker ids carry a nonce, and are retired by their number.
///
/// 35: [`EXECUTE_FIRST`]. From here on only a change in what a write command does needs a level.
pub const LEVEL: u16 = 35;

/// The last level under which [`Engine::apply`](crate::Engine::apply) takes requests as they come from clients.
pub const LOG_FIRST: u16 = EXECUTE_FIRST - 1;
