//! Which fields an entry has and where they stand, in two bytes.

use crate::memory::usable;
use std::alloc::Layout;

pub(super) const HEADER_LEN: usize = 8;
/// Bytes of a value that stands in the entry itself.
pub(super) const INLINE_LEN: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Kind {
    Int,
    /// A string after the key.
    Embedded,
    /// A boxed [`super::Raw`].
    Raw,
    List,
    Set,
    ZSet,
    Hash,
    /// Boxed.
    Stream,
}

impl Kind {
    /// By number.
    const ALL: [Self; 8] = [
        Self::Int,
        Self::Embedded,
        Self::Raw,
        Self::List,
        Self::Set,
        Self::ZSet,
        Self::Hash,
        Self::Stream,
    ];

    #[inline]
    pub(super) const fn payload_len(self) -> usize {
        match self {
            Self::Embedded => 0,
            Self::Int | Self::Raw | Self::Stream => 8,
            Self::List | Self::Set | Self::ZSet | Self::Hash => INLINE_LEN,
        }
    }
}

#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct Lengths {
    pub(super) key: u32,
    /// Of an embedded string; for values with allocations of their own what was last accounted
    /// for these, in [`super::ACCOUNT_UNIT`]s.
    pub(super) value: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// [`HAS_EXPIRY`], and the key's length or [`HAS_LENGTHS`].
    key: u8,
    /// The length of a short embedded string, or [`KINDS`] and the number of the kind.
    value: u8,
}

const HAS_EXPIRY: u8 = 0x80;
const HAS_LENGTHS: u8 = 0x7f;
const KINDS: u8 = 0xf8;

impl Shape {
    #[inline]
    pub(super) fn new(kind: Kind, has_expiry: bool, lengths: Lengths) -> Self {
        let short = lengths.key < HAS_LENGTHS.into() && lengths.value < KINDS.into();
        let (key, value) = match kind {
            Kind::Embedded if short => (lengths.key as u8, lengths.value as u8),
            Kind::Int if short => (lengths.key as u8, KINDS | kind as u8),
            _ => (HAS_LENGTHS, KINDS | kind as u8),
        };
        Self { key: key | if has_expiry { HAS_EXPIRY } else { 0 }, value }
    }

    #[inline]
    pub(super) fn kind(self) -> Kind {
        self.value
            .checked_sub(KINDS)
            .map_or(Kind::Embedded, |number| Kind::ALL[usize::from(number)])
    }

    #[inline]
    pub(super) fn has_expiry(self) -> bool {
        self.key & HAS_EXPIRY != 0
    }

    /// `None`: the entry has a field for them.
    #[inline]
    pub(super) fn lengths(self) -> Option<Lengths> {
        let key = self.key & !HAS_EXPIRY;
        let value = if self.value < KINDS { self.value } else { 0 };
        (key != HAS_LENGTHS).then_some(Lengths { key: key.into(), value: value.into() })
    }

    #[inline]
    pub(super) fn lengths_offset(self) -> usize {
        HEADER_LEN + if self.has_expiry() { 8 } else { 0 }
    }

    #[inline]
    pub(super) fn payload_offset(self) -> usize {
        self.lengths_offset() + if self.lengths().is_none() { size_of::<Lengths>() } else { 0 }
    }

    #[inline]
    pub(super) fn key_offset(self) -> usize {
        self.payload_offset() + self.kind().payload_len()
    }

    /// With so many bytes of key and embedded string.
    #[inline]
    pub(super) fn layout(self, content_len: usize) -> Layout {
        let len = usable(self.key_offset() + content_len);
        Layout::from_size_align(len, 8).expect("entries are below the address space")
    }
}
