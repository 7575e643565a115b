//! The oldest format versions (`engine/src/level.rs`) that this build reads.

/// Of checkpoints, backups and metadata: the version of the release ea595525. No release has written a lower one.
pub const LEVEL_MIN: u16 = 33;

/// Of log entries. From this version on a primary executes requests before it logs them. Earlier entries carry the
/// requests themselves, and only the bridge applies them (`platform/src/bridge.rs`).
pub const EXECUTE_FIRST: u16 = 35;

/// Shards take part in [transactions over shards](crate::transaction).
const TRANSACTIONS: u16 = 36;

/// For messages about data of a version that this build does not apply.
pub fn describe_unknown(level: impl Into<u64>) -> String {
    let level = level.into();
    let reader = match u16::try_from(level) {
        Ok(..LEVEL_MIN) => "only builds up to the release ea595525 read",
        Ok(LEVEL_MIN..EXECUTE_FIRST) => "only the bridge applies (docs/upgrades.md)",
        _ => "only a newer build knows",
    };
    format!("format version {level}, which {reader}")
}

/// Whether a cluster or a log entry of this version needs the bridge. A cluster without shards has version 0.
pub fn needs_bridge(level: impl Into<u64>) -> bool {
    (LEVEL_MIN.into()..EXECUTE_FIRST.into()).contains(&level.into())
}

impl crate::v1::Topology {
    /// False during a rolling upgrade from a build that has no transactions over shards.
    pub fn has_transactions(&self) -> bool {
        self.level >= TRANSACTIONS.into()
    }

    /// Refuses a cluster of a version below [`LEVEL_MIN`].
    pub fn check_level(&self) -> Result<(), String> {
        match (1..LEVEL_MIN.into()).contains(&self.level) {
            true => Err(format!("its cluster has {}", describe_unknown(self.level))),
            false => Ok(()),
        }
    }
}
