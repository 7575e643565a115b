//! Which behaviour levels (`engine/src/level.rs`) are no longer read.

/// The level of the release ea595525, and of a shard without entries. No release has logged anything under a lower one.
pub const LEVEL_MIN: u16 = 33;

/// From this level on a primary executes requests before it logs them, and the log carries what happened. Before it,
/// the log carries the requests, and every replica executes them.
pub const EXECUTE_FIRST: u16 = 35;

/// For messages about data of a level that this build does not apply.
pub fn describe_unknown(level: impl Into<u64>) -> String {
    let level = level.into();
    match level < LEVEL_MIN.into() {
        true => {
            format!("format version {level}, which only builds up to the release ea595525 read")
        }
        false => format!("format version {level}, which only a newer build knows"),
    }
}

impl crate::v1::Topology {
    /// Refuses a cluster of a level below [`LEVEL_MIN`]. One without shards has none yet.
    pub fn check_level(&self) -> Result<(), String> {
        match (1..LEVEL_MIN.into()).contains(&self.level) {
            true => Err(format!("its cluster has {}", describe_unknown(self.level))),
            false => Ok(()),
        }
    }
}
