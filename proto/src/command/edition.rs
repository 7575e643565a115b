//! Which server a cluster looks like to its clients: the setting `compatibility`.
//!
//! It decides the version that clients read, and the reply where those servers differ. Every command and option
//! works under each of them.

/// One of the servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Edition {
    /// Of a cluster without the setting.
    #[default]
    Redis72,
    Redis74,
    /// Redis 8.
    Redis8,
    Valkey,
}

impl Edition {
    /// What is written into the settings of a new cluster, unless its configuration names another.
    pub const OF_NEW_CLUSTERS: Self = Self::Redis74;
    pub const ALL: [Self; 4] = [Self::Redis72, Self::Redis74, Self::Redis8, Self::Valkey];
    /// The setting's values, in the order of [`Edition::ALL`].
    pub const NAMES: &[&str] = &["7.2", "7.4", "8", "valkey"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// What INFO and HELLO say; clients choose their features by it. Of Redis 8 it is the last version
    /// all of whose commands are here; Valkey says 7.2.4 for ever.
    pub fn redis_version(self) -> &'static str {
        match self {
            Self::Redis72 | Self::Valkey => "7.2.4",
            Self::Redis74 => "7.4.0",
            Self::Redis8 => "8.4.0",
        }
    }

    /// The version of Valkey, if it looks like one.
    pub fn valkey_version(self) -> Option<&'static str> {
        (self == Self::Valkey).then_some("9.0.0")
    }
}

/// A set of [`Edition`]s: those whose `COMMAND DOCS` name an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Editions(pub u8);

impl Editions {
    pub fn has(self, edition: Edition) -> bool {
        self.0 >> edition as u8 & 1 == 1
    }
}
