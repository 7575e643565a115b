//! The oldest format versions (`engine/src/level.rs`) that this build reads, and the checks of a version.
//!
//! Whatever depends on a version asks here: [`can_read`], [`needs_bridge`], [`has_transactions`], or a method of a
//! command or node.

/// Of checkpoints, backups and metadata: the version of the release ea595525. No release has written a lower one.
pub const LEVEL_MIN: u16 = 33;

/// Of log entries. From this version on a primary executes requests before it logs them. Earlier entries carry the
/// requests themselves, and only the bridge applies them (`platform/src/bridge.rs`).
pub const EXECUTE_FIRST: u16 = 35;

/// Shards take part in [transactions over shards](crate::transaction), move keys for [rules](crate::placement), and may
/// belong to [instances](crate::instance).
pub const TRANSACTIONS: u16 = 36;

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

/// What has a format version.
#[derive(Clone, Copy)]
pub enum Versioned {
    LogEntry,
    /// A checkpoint, a backup or the metadata.
    State,
}

/// Whether this build reads something of this version, if it knows those up to `level_max`.
#[inline]
pub fn can_read(what: Versioned, level: u16, level_max: u16) -> bool {
    let oldest = match what {
        Versioned::LogEntry => EXECUTE_FIRST,
        Versioned::State => LEVEL_MIN,
    };
    (oldest..=level_max).contains(&level)
}

/// Whether a cluster or a log entry of this version needs the bridge. A cluster without shards has version 0.
pub fn needs_bridge(level: impl Into<u64>) -> bool {
    (LEVEL_MIN.into()..EXECUTE_FIRST.into()).contains(&level.into())
}

/// Whether a cluster or a log entry of this version has transactions over shards.
pub fn has_transactions(level: impl Into<u64>) -> bool {
    level.into() >= TRANSACTIONS.into()
}

impl crate::v1::Topology {
    /// False during a rolling upgrade from a build that has no transactions over shards.
    pub fn has_transactions(&self) -> bool {
        has_transactions(self.level)
    }

    /// Refuses a cluster of a version below [`LEVEL_MIN`].
    pub fn check_level(&self) -> Result<(), String> {
        let level = u16::try_from(self.level).unwrap_or(u16::MAX);
        match level == 0 || can_read(Versioned::State, level, u16::MAX) {
            true => Ok(()),
            false => Err(format!("its cluster has {}", describe_unknown(level))),
        }
    }
}

impl crate::v1::NodeInfo {
    /// Whether its build applies entries of this version.
    pub fn knows_level(&self, level: u32) -> bool {
        self.level >= level
    }
}

impl crate::command::CommandSpec {
    /// Whether a shard of this version has the command.
    #[inline]
    pub fn exists_at(&self, level: u16) -> bool {
        self.level <= level
    }
}
