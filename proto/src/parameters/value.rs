//! What the stored text of a parameter means to its readers.

use super::buffers::BufferLimits;
use super::schedule::Schedule;
use crate::command::Edition;
use crate::events::EventClasses;
use crate::networks::Networks;
use crate::placement::Placement;

/// A type that [`ClusterSettings`](super::ClusterSettings) has fields of.
pub trait Value: Sized {
    /// Reads what [`Kind::check`](super::Kind::check) let pass. `None`: only a newer version knows it.
    fn read(text: &str) -> Option<Self>;

    /// Of what is stored, if anything is.
    fn of(stored: Option<&str>, default: &str) -> Option<Self> {
        Self::read(stored.unwrap_or(default))
    }
}

/// `None`: nothing is set, and the default is not a word of the table.
impl<T: Value> Value for Option<T> {
    fn read(text: &str) -> Option<Self> {
        T::read(text).map(Some)
    }

    fn of(stored: Option<&str>, _: &str) -> Option<Self> {
        stored.map_or(Some(None), Self::read)
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {
        $(impl Value for $number {
            fn read(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        })*
    };
}
numbers!(f64 i64 u64 u32 usize);

impl Value for String {
    fn read(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl Value for bool {
    fn read(text: &str) -> Option<Self> {
        matches!(text, "yes" | "no").then_some(text == "yes")
    }
}

/// Words between blanks.
impl<T: Value> Value for Vec<T> {
    fn read(text: &str) -> Option<Self> {
        text.split_ascii_whitespace().map(T::read).collect()
    }
}

impl Value for EventClasses {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text)
    }
}

impl Value for Placement {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

impl Value for super::UserRates {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

impl Value for super::SavePoints {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

impl Value for Networks {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

impl Value for Schedule {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

impl Value for BufferLimits {
    fn read(text: &str) -> Option<Self> {
        Self::default().with(text).ok()
    }
}

impl Value for Edition {
    fn read(text: &str) -> Option<Self> {
        Self::NAMES.iter().position(|name| *name == text).map(|at| Self::ALL[at])
    }
}

/// `maxmemory-clients`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMemory {
    Bytes(u64),
    /// Of `maxmemory`.
    Percent(u64),
}

impl ClientMemory {
    /// `None`: no limit.
    pub fn bytes(self, maxmemory: u64) -> Option<u64> {
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => maxmemory / 100 * percent,
        };
        Some(bytes).filter(|&bytes| bytes > 0)
    }
}

impl Value for ClientMemory {
    fn read(text: &str) -> Option<Self> {
        match text.strip_suffix('%') {
            Some(percent) => percent.parse().ok().map(Self::Percent),
            None => text.parse().ok().map(Self::Bytes),
        }
    }
}

macro_rules! words {
    ($($(#[$about:meta])* $name:ident { $($word:ident = $text:literal,)* })*) => {
        $(
            $(#[$about])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum $name { $($word,)* }

            impl $name {
                /// As CONFIG has them.
                pub const NAMES: &[&str] = &[$($text,)*];

                pub fn name(self) -> &'static str {
                    Self::NAMES[self as usize]
                }
            }

            impl Value for $name {
                fn read(text: &str) -> Option<Self> {
                    match text {
                        $($text => Some(Self::$word),)*
                        _ => None,
                    }
                }
            }
        )*
    };
}

words! {
    /// `acl-pubsub-default`: channels of a new user.
    NewUsersChannels { All = "allchannels", None = "resetchannels", }

    /// `command-profile`: which commands clients are refused (docs/configuration.md).
    CommandProfile { Open = "open", Managed = "managed", }

    /// `enable-debug-command`.
    DebugCommand { No = "no", Yes = "yes", Local = "local", }

    /// `loglevel`.
    LogLevel { Debug = "debug", Verbose = "verbose", Notice = "notice", Warning = "warning", Nothing = "nothing", }

    /// `maxmemory-policy`: what goes when memory is short.
    EvictPolicy {
        VolatileLru = "volatile-lru",
        VolatileLfu = "volatile-lfu",
        VolatileRandom = "volatile-random",
        VolatileTtl = "volatile-ttl",
        AllKeysLru = "allkeys-lru",
        AllKeysLfu = "allkeys-lfu",
        AllKeysRandom = "allkeys-random",
        NoEviction = "noeviction",
    }
}

impl LogLevel {
    /// The directives for `tracing` that take the place of a process's own; `None`: those hold.
    pub fn directives(self) -> Option<&'static str> {
        match self {
            Self::Debug | Self::Verbose => Some("info,holdfast=debug"),
            Self::Notice => None,
            Self::Warning => Some("warn"),
            Self::Nothing => Some("off"),
        }
    }
}

impl EvictPolicy {
    /// Only keys with an expiry may go.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    /// Goes by how often keys are used.
    pub fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }
}
