//! What COMMAND DOCS says.

use super::edition::Editions;

/// Documentation of one command.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    pub summary: &'static str,
    pub since: &'static str,
    /// Valkey's version, where it has the command from another one on.
    pub valkey_since: Option<&'static str>,
    pub complexity: Option<&'static str>,
    pub deprecated_since: Option<&'static str>,
    pub replaced_by: Option<&'static str>,
    /// `deprecated`, `syscmd`.
    pub flags: &'static [&'static str],
    /// Version and what it changed.
    pub history: &'static [(&'static str, &'static str)],
    pub arguments: &'static [Argument],
}

/// One argument, or a group of them.
#[derive(Debug)]
pub struct Argument {
    pub name: &'static str,
    pub kind: ArgumentKind,
    pub key_spec_index: Option<u32>,
    pub token: Option<&'static str>,
    pub since: Option<&'static str>,
    pub valkey_since: Option<&'static str>,
    pub editions: Editions,
    pub deprecated_since: Option<&'static str>,
    pub optional: bool,
    pub multiple: bool,
    pub multiple_token: bool,
    pub arguments: &'static [Self],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArgumentKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    /// One of the arguments inside.
    Oneof,
    /// All of the arguments inside.
    Block,
}

impl ArgumentKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::Oneof => "oneof",
            Self::Block => "block",
        }
    }
}

/// For the table: an argument about which nothing is said.
pub(super) const ARGUMENT: Argument = Argument {
    name: "",
    kind: ArgumentKind::String,
    key_spec_index: None,
    token: None,
    since: None,
    valkey_since: None,
    editions: Editions(u8::MAX),
    deprecated_since: None,
    optional: false,
    multiple: false,
    multiple_token: false,
    arguments: &[],
};
