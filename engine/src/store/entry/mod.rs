//! One key with its value in one allocation.
//!
//! Layout (offsets in bytes): a [`Header`] of 8; the expiry time, 8, if the entry has room for one;
//! [`Lengths`], 8, unless the header has room for them, as for most strings and numbers;
//! the payload: for numbers the number, 8, for lists, sets, sorted sets and hashes the value itself, 16,
//! for other values a pointer, 8; then the key; then, for embedded strings, the string. Requests are rounded up to what the
//! allocator's chunk holds anyway, so a string is replaced in place by any other that costs the same.

mod shape;

use crate::memory::allocated;
use crate::store::evict::Access;
use crate::store::table::Keyed;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::room::{Growable, with_room};
use crate::types::set::Set;
use crate::types::stream::Stream;
use crate::types::zset::ZSet;
use crate::types::{Value, ValueMut, ValueRef};
use shape::{HEADER_LEN, INLINE_LEN, Kind, Lengths, Shape};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::slice;

/// Strings up to this length are stored in the key's allocation. Above, moving them when the entry
/// is replaced (a first EXPIRE, a RENAME) would cost more than the second allocation.
const EMBED_LEN_MAX: usize = 4096;

/// Value of the expiry field for "never".
const NEVER: u64 = u64::MAX;

/// When a key is gone, in the shard's time.
///
/// Its highest bit says that it was given as a moment of the clock, not as a time to live: the two part when
/// the clock is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Deadline(u64);

const MOMENT: u64 = 1 << 63;

impl Deadline {
    /// The end of a time to live.
    pub(crate) fn after(at_ms: u64) -> Self {
        Self(at_ms.min(MOMENT - 1))
    }

    /// A moment of the clock, as the shard's time has it now.
    pub(crate) fn moment(at_ms: u64) -> Self {
        Self(at_ms.min(MOMENT - 2) | MOMENT)
    }

    #[inline]
    pub(crate) fn ms(self) -> u64 {
        self.0 & !MOMENT
    }

    pub(crate) fn is_moment(self) -> bool {
        self.0 & MOMENT != 0
    }

    /// Both in one number.
    pub(crate) fn to_raw(self) -> u64 {
        self.0
    }
}

/// A string of its own allocation, which can grow.
#[derive(Debug)]
struct Raw(Vec<u8>);

#[repr(C)]
struct Header {
    shape: Shape,
    /// The number of the checkpoint that has written this entry, see [`Entry::checkpoint`].
    /// A cell, so that the checkpoint can mark entries while it walks over a table.
    checkpoint: Cell<u16>,
    /// For OBJECT IDLETIME, OBJECT FREQ and eviction. Not replicated.
    access: Access,
}

const _: () = assert!(size_of::<Header>() == HEADER_LEN);

/// Bytes. What one value has beyond 64 GiB is not accounted.
pub(crate) const ACCOUNT_UNIT: usize = 16;

const _: () = assert!(size_of::<List>() == INLINE_LEN && align_of::<List>() == 8);
const _: () = assert!(size_of::<Set>() == INLINE_LEN && align_of::<Set>() == 8);
const _: () = assert!(size_of::<ZSet>() == INLINE_LEN && align_of::<ZSet>() == 8);
const _: () = assert!(size_of::<Hash>() == INLINE_LEN && align_of::<Hash>() == 8);

/// An owned key with its value. One word.
pub(crate) struct Entry(NonNull<Header>);

/// A second pointer to an entry that the keyspace owns; lives in the table of keys with an expiry, and in the
/// index of hashes whose fields expire. The order is of no meaning.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryRef(NonNull<Header>);

// SAFETY: an entry is the only owner of its allocation and everything in it is Send. A reference is
// only kept beside the table that owns the entry.
unsafe impl Send for Entry {}
// SAFETY: as above.
unsafe impl Send for EntryRef {}

impl Keyed for Entry {
    #[inline]
    fn key(&self) -> &[u8] {
        // SAFETY: the pointer is live as long as the entry.
        unsafe { key_of(self.0) }
    }
}

impl Keyed for EntryRef {
    #[inline]
    fn key(&self) -> &[u8] {
        // SAFETY: the keyspace removes or replaces the reference before it frees the entry.
        unsafe { key_of(self.0) }
    }
}

impl EntryRef {
    pub(crate) fn expire_at(&self) -> Deadline {
        // SAFETY: as in `key`; entries in the expiry table have an expiry field.
        Deadline(unsafe { expiry_field(self.0).read() })
    }
}

impl Entry {
    /// A string entry; numbers are recognised.
    pub(crate) fn new_string(key: &[u8], bytes: &[u8], expire_at: Option<Deadline>) -> Self {
        match small_int(bytes) {
            Some(value) => Self::new_int(key, value, expire_at),
            None => Self::new_text(key, bytes, expire_at),
        }
    }

    /// A string entry that is not encoded as a number, even if it reads as one.
    pub(crate) fn new_text(key: &[u8], bytes: &[u8], expire_at: Option<Deadline>) -> Self {
        if bytes.len() > EMBED_LEN_MAX {
            return Self::new_raw(key, bytes.to_vec(), expire_at);
        }
        let entry = Self::allocate(Kind::Embedded, key, bytes.len(), expire_at);
        entry.write_embedded(bytes);
        entry
    }

    pub(crate) fn new_int(key: &[u8], value: i64, expire_at: Option<Deadline>) -> Self {
        let entry = Self::allocate(Kind::Int, key, 0, expire_at);
        // SAFETY: a number's payload is 8 aligned bytes.
        unsafe { entry.payload().cast::<i64>().write(value) };
        entry
    }

    /// A string in an allocation of its own.
    pub(crate) fn new_raw(key: &[u8], bytes: Vec<u8>, expire_at: Option<Deadline>) -> Self {
        Self::with_payload(Kind::Raw, key, Box::new(Raw(bytes)), expire_at)
    }

    pub(crate) fn new(key: &[u8], value: Value, expire_at: Option<Deadline>) -> Self {
        match value {
            Value::Int(value) => Self::new_int(key, value, expire_at),
            Value::Str(bytes) if bytes.len() > EMBED_LEN_MAX => {
                Self::new_raw(key, bytes, expire_at)
            }
            Value::Str(bytes) => Self::new_string(key, &bytes, expire_at),
            Value::List(list) => Self::with_payload(Kind::List, key, list, expire_at),
            Value::Set(set) => Self::with_payload(Kind::Set, key, set, expire_at),
            Value::ZSet(zset) => Self::with_payload(Kind::ZSet, key, zset, expire_at),
            Value::Hash(hash) => Self::with_payload(Kind::Hash, key, hash, expire_at),
            Value::Stream(stream) => Self::with_payload(Kind::Stream, key, stream, expire_at),
        }
    }

    /// Takes the value out and frees the rest.
    pub(crate) fn into_value(self) -> Value {
        let entry = ManuallyDrop::new(self);
        let value = match entry.kind() {
            Kind::Int | Kind::Embedded => entry.value().to_value(),
            // SAFETY: the payload is what `new` wrote for the kind; the allocation is freed below
            // without dropping it again.
            kind => unsafe {
                let payload = entry.payload();
                match kind {
                    Kind::Raw => Value::Str(payload.cast::<Box<Raw>>().read().0),
                    Kind::List => Value::List(payload.cast::<List>().read()),
                    Kind::Set => Value::Set(payload.cast::<Set>().read()),
                    Kind::ZSet => Value::ZSet(payload.cast::<ZSet>().read()),
                    Kind::Stream => Value::Stream(payload.cast::<Box<Stream>>().read()),
                    _ => Value::Hash(payload.cast::<Hash>().read()),
                }
            },
        };
        // SAFETY: allocated with this layout; `entry` is not dropped.
        unsafe { dealloc(entry.0.as_ptr().cast(), entry.layout()) };
        value
    }

    #[inline]
    pub(crate) fn value(&self) -> ValueRef<'_> {
        // SAFETY: the payload matches the kind since `new`, and lives as long as the entry.
        unsafe {
            match self.kind() {
                Kind::Int => ValueRef::Int(self.payload().cast::<i64>().read()),
                Kind::Embedded => ValueRef::Str(self.embedded()),
                Kind::Raw => ValueRef::Str(&(*self.payload().cast::<Box<Raw>>()).0),
                Kind::List => ValueRef::List(&*self.payload().cast::<List>()),
                Kind::Set => ValueRef::Set(&*self.payload().cast::<Set>()),
                Kind::ZSet => ValueRef::ZSet(&*self.payload().cast::<ZSet>()),
                Kind::Hash => ValueRef::Hash(&*self.payload().cast::<Hash>()),
                Kind::Stream => ValueRef::Stream(&*self.payload().cast::<Box<Stream>>()),
            }
        }
    }

    pub(crate) fn value_mut(&mut self) -> ValueMut<'_> {
        // SAFETY: as in `value`; the entry is borrowed mutably.
        unsafe {
            match self.kind() {
                Kind::Int | Kind::Embedded | Kind::Raw => ValueMut::Str,
                Kind::List => ValueMut::List(&mut *self.payload().cast::<List>()),
                Kind::Set => ValueMut::Set(&mut *self.payload().cast::<Set>()),
                Kind::ZSet => ValueMut::ZSet(&mut *self.payload().cast::<ZSet>()),
                Kind::Hash => ValueMut::Hash(&mut *self.payload().cast::<Hash>()),
                Kind::Stream => ValueMut::Stream(&mut *self.payload().cast::<Box<Stream>>()),
            }
        }
    }

    /// A hash some of whose fields have deadlines.
    #[inline]
    pub(crate) fn dated_hash(&mut self) -> Option<&mut Hash> {
        match self.value_mut() {
            ValueMut::Hash(hash) if hash.is_dated() => Some(hash),
            _ => None,
        }
    }

    /// The growing string of a raw entry.
    pub(crate) fn raw_mut(&mut self) -> Option<&mut Vec<u8>> {
        if self.kind() != Kind::Raw {
            return None;
        }
        // SAFETY: as in `value_mut`.
        Some(unsafe { &mut (*self.payload().cast::<Box<Raw>>()).0 })
    }

    /// `None`: it is no string, or lies as one that has just been set.
    pub(crate) fn growable(&self) -> Option<Growable> {
        if self.kind() != Kind::Raw {
            return None;
        }
        // SAFETY: as in `value`.
        let bytes = unsafe { &(*self.payload().cast::<Box<Raw>>()).0 };
        if (bytes.len() + 1..=bytes.capacity()).contains(&with_room(bytes.len())) {
            Some(Growable::WithRoom)
        } else {
            (bytes.len() <= EMBED_LEN_MAX).then_some(Growable::Apart)
        }
    }

    /// Whether the value has allocations of its own, whose memory is accounted apart.
    pub(crate) fn is_accounted(&self) -> bool {
        !matches!(self.kind(), Kind::Int | Kind::Embedded)
    }

    /// The name that OBJECT ENCODING shows.
    pub(crate) fn encoding(&self) -> &'static str {
        // A string that can grow is raw, however short.
        if self.kind() == Kind::Raw { "raw" } else { self.value().encoding() }
    }

    #[inline]
    pub(crate) fn expire_at(&self) -> Option<Deadline> {
        if !self.header().shape.has_expiry() {
            return None;
        }
        // SAFETY: the flag says that the field is there.
        let at = unsafe { expiry_field(self.0).read() };
        (at != NEVER).then_some(Deadline(at))
    }

    /// Sets or removes the expiry. The first one moves the entry to a new allocation.
    pub(crate) fn set_expire_at(&mut self, at: Option<Deadline>) {
        if self.header().shape.has_expiry() {
            // SAFETY: as in `expire_at`.
            unsafe { expiry_field(self.0).write(at.map_or(NEVER, |at| at.0)) };
        } else if let Some(at) = at {
            self.relocate(at);
        }
    }

    /// Replaces a string or number by another string in the same allocation, if it fits.
    pub(crate) fn try_overwrite(&mut self, bytes: &[u8]) -> bool {
        match self.kind() {
            Kind::Int => {
                let Some(value) = small_int(bytes) else { return false };
                self.set_int(value);
                true
            }
            Kind::Embedded => {
                if bytes.len() > EMBED_LEN_MAX || small_int(bytes).is_some() {
                    return false;
                }
                let old = self.header().shape;
                let lengths = Lengths { value: bytes.len() as u32, ..self.lengths() };
                let new = Shape::new(Kind::Embedded, old.has_expiry(), lengths);
                if new.key_offset() != old.key_offset()
                    || new.layout(self.key().len() + bytes.len()) != self.layout()
                {
                    return false;
                }
                self.header_mut().shape = new;
                self.set_lengths(lengths);
                self.write_embedded(bytes);
                true
            }
            _ => false,
        }
    }

    /// Changes the number of an entry whose value is [`ValueRef::Int`].
    pub(crate) fn set_int(&mut self, value: i64) {
        debug_assert_eq!(self.kind(), Kind::Int);
        // SAFETY: a number's payload is 8 aligned bytes.
        unsafe { self.payload().cast::<i64>().write(value) };
    }

    /// Bytes of this entry's own allocation.
    #[inline]
    pub(crate) fn own_memory(&self) -> usize {
        allocated(self.layout().size())
    }

    /// What was last accounted for the value's own allocations; 0 for values without.
    pub(crate) fn accounted(&self) -> usize {
        if self.is_accounted() { self.lengths().value as usize * ACCOUNT_UNIT } else { 0 }
    }

    /// Bytes of the value's own allocations now, also remembered as [`Entry::accounted`].
    pub(crate) fn account(&mut self) -> usize {
        if self.is_accounted() {
            let units = self.value_memory().div_ceil(ACCOUNT_UNIT);
            let value = u32::try_from(units).unwrap_or(u32::MAX);
            self.set_lengths(Lengths { value, ..self.lengths() });
        }
        self.accounted()
    }

    /// Number of the checkpoint that has already written this entry (or that must not write it,
    /// because the entry is younger than the checkpoint). Not part of the logical value.
    pub(crate) fn checkpoint(&self) -> u16 {
        self.header().checkpoint.get()
    }

    pub(crate) fn set_checkpoint(&self, number: u16) {
        self.header().checkpoint.set(number);
    }

    pub(crate) fn access(&self) -> Access {
        self.header().access
    }

    #[inline]
    pub(crate) fn set_access(&mut self, access: Access) {
        self.header_mut().access = access;
    }

    /// A second pointer to this entry. It must be gone before the entry is freed or moved.
    pub(crate) fn reference(&self) -> EntryRef {
        EntryRef(self.0)
    }

    fn value_memory(&self) -> usize {
        if self.kind() != Kind::Raw {
            return self.value().memory();
        }
        // SAFETY: as in `value`.
        let raw = unsafe { &(*self.payload().cast::<Box<Raw>>()).0 };
        allocated(size_of::<Raw>()) + allocated(raw.capacity())
    }

    /// Moves everything to a new allocation that has an expiry.
    fn relocate(&mut self, expire_at: Deadline) {
        let header = self.header();
        let value_len = self.embedded_len();
        let mut new = Self::allocate(self.kind(), self.key(), value_len, Some(expire_at));
        new.set_checkpoint(self.checkpoint());
        new.header_mut().access = header.access;
        new.set_lengths(self.lengths());
        // SAFETY: both entries have the same kind and lengths. What the payload owns now belongs to
        // the new entry: the old allocation is freed without dropping it.
        unsafe {
            self.payload().copy_to_nonoverlapping(new.payload(), self.kind().payload_len());
            self.value_start().copy_to_nonoverlapping(new.value_start(), value_len);
            let old = ManuallyDrop::new(std::mem::replace(self, new));
            dealloc(old.0.as_ptr().cast(), old.layout());
        }
    }

    /// `payload` is what this kind has.
    fn with_payload<P>(kind: Kind, key: &[u8], payload: P, expire_at: Option<Deadline>) -> Self {
        assert!(size_of::<P>() == kind.payload_len() && align_of::<P>() <= 8);
        let mut entry = Self::allocate(kind, key, 0, expire_at);
        // SAFETY: there is room for it, aligned to 8 bytes.
        unsafe { entry.payload().cast::<P>().write(payload) };
        entry.account();
        entry
    }

    fn allocate(kind: Kind, key: &[u8], value_len: usize, expire_at: Option<Deadline>) -> Self {
        let key_len = u32::try_from(key.len()).expect("keys are below the bulk length limit");
        let lengths = Lengths { key: key_len, value: value_len as u32 };
        let shape = Shape::new(kind, expire_at.is_some(), lengths);
        let layout = shape.layout(key.len() + value_len);
        // SAFETY: the layout has a size; the header and the key are inside it.
        unsafe {
            let Some(start) = NonNull::new(alloc(layout).cast::<Header>()) else {
                handle_alloc_error(layout);
            };
            start.write(Header { shape, checkpoint: Cell::new(0), access: Access::NEW });
            let mut entry = Self(start);
            entry.set_lengths(lengths);
            if let Some(at) = expire_at {
                expiry_field(start).write(at.0);
            }
            let key_start = start.cast::<u8>().as_ptr().add(shape.key_offset());
            key_start.copy_from_nonoverlapping(key.as_ptr(), key.len());
            entry
        }
    }

    #[inline]
    fn header(&self) -> &Header {
        // SAFETY: the header lives as long as the entry.
        unsafe { self.0.as_ref() }
    }

    #[inline]
    fn header_mut(&mut self) -> &mut Header {
        // SAFETY: as above.
        unsafe { self.0.as_mut() }
    }

    fn layout(&self) -> Layout {
        self.header().shape.layout(self.key().len() + self.embedded_len())
    }

    #[inline]
    fn kind(&self) -> Kind {
        self.header().shape.kind()
    }

    #[inline]
    fn lengths(&self) -> Lengths {
        // SAFETY: the entry is live.
        unsafe { lengths_of(self.0) }
    }

    /// Of an entry whose shape does not tell them.
    fn set_lengths(&mut self, lengths: Lengths) {
        if self.header().shape.lengths().is_none() {
            // SAFETY: such an entry has the field.
            unsafe { lengths_field(self.0).write(lengths) };
        }
    }

    /// Length of an embedded string; 0 for other values.
    #[inline]
    fn embedded_len(&self) -> usize {
        if self.kind() == Kind::Embedded { self.lengths().value as usize } else { 0 }
    }

    /// Where number, value or pointer stand.
    fn payload(&self) -> *mut u8 {
        // SAFETY: inside the allocation.
        unsafe { self.0.cast::<u8>().as_ptr().add(self.header().shape.payload_offset()) }
    }

    fn value_start(&self) -> *mut u8 {
        let offset = self.header().shape.key_offset() + self.key().len();
        // SAFETY: the embedded string follows the key.
        unsafe { self.0.cast::<u8>().as_ptr().add(offset) }
    }

    fn embedded(&self) -> &[u8] {
        // SAFETY: `value_len` bytes follow the key.
        unsafe { slice::from_raw_parts(self.value_start(), self.lengths().value as usize) }
    }

    fn write_embedded(&self, bytes: &[u8]) {
        debug_assert_eq!(bytes.len(), self.lengths().value as usize);
        // SAFETY: room for `value_len` bytes; `bytes` comes from outside this entry.
        unsafe { self.value_start().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // SAFETY: the payload was written in `new`; the allocation has this layout.
        unsafe {
            match self.kind() {
                Kind::Int | Kind::Embedded => {}
                Kind::Raw => self.payload().cast::<Box<Raw>>().drop_in_place(),
                Kind::List => self.payload().cast::<List>().drop_in_place(),
                Kind::Set => self.payload().cast::<Set>().drop_in_place(),
                Kind::ZSet => self.payload().cast::<ZSet>().drop_in_place(),
                Kind::Hash => self.payload().cast::<Hash>().drop_in_place(),
                Kind::Stream => self.payload().cast::<Box<Stream>>().drop_in_place(),
            }
            dealloc(self.0.as_ptr().cast(), self.layout());
        }
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({} bytes of key, {:?})", self.key().len(), self.kind())
    }
}

/// The number of a short text, which is worth storing as one.
#[inline]
fn small_int(bytes: &[u8]) -> Option<i64> {
    if bytes.len() > 20 { None } else { crate::types::num::parse_i64(bytes) }
}

#[inline]
unsafe fn key_of<'a>(start: NonNull<Header>) -> &'a [u8] {
    // SAFETY: the caller's entry is live; the key is at its offset.
    unsafe {
        let offset = start.as_ref().shape.key_offset();
        slice::from_raw_parts(
            start.cast::<u8>().as_ptr().add(offset),
            lengths_of(start).key as usize,
        )
    }
}

#[inline]
unsafe fn expiry_field(start: NonNull<Header>) -> *mut u64 {
    // SAFETY: the caller knows that the entry has the field, which follows the header.
    unsafe { start.cast::<u8>().as_ptr().add(HEADER_LEN).cast() }
}

#[inline]
unsafe fn lengths_of(start: NonNull<Header>) -> Lengths {
    // SAFETY: the caller's entry is live; it has the field if its shape does not tell the lengths.
    unsafe { start.as_ref().shape.lengths().unwrap_or_else(|| lengths_field(start).read()) }
}

#[inline]
unsafe fn lengths_field(start: NonNull<Header>) -> *mut Lengths {
    // SAFETY: the caller knows that the entry has the field.
    unsafe { start.cast::<u8>().as_ptr().add(start.as_ref().shape.lengths_offset()).cast() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    /// Around the lengths at which the header stops holding them, and at which strings stop being embedded.
    #[test]
    fn keys_and_strings_of_every_shape_survive_changes() {
        let lens = || (0..20).chain(232..264).chain(4095..4098);
        for (key_len, len) in [0, 16, 126, 127, 128, 300]
            .into_iter()
            .flat_map(|key| lens().map(move |len| (key, len)))
        {
            let (key, old) = (vec![b'k'; key_len], vec![b'a'; len]);
            for new in lens().map(|len| vec![b'b'; len]) {
                let mut entry = Entry::new_string(&key, &old, None);
                let expected = if entry.try_overwrite(&new) { &new } else { &old };
                assert_eq!(
                    entry.own_memory(),
                    Entry::new_string(&key, expected, None).own_memory()
                );
                let accounted = entry.accounted();
                entry.set_expire_at(Some(Deadline::after(7)));
                assert_eq!((entry.key(), entry.expire_at()), (&key[..], Some(Deadline::after(7))));
                assert_matches!(entry.value(), ValueRef::Str(bytes) if bytes == expected);
                assert_eq!(entry.accounted(), accounted);
            }
            let mut number = Entry::new_int(&key, -5, None);
            number.set_expire_at(Some(Deadline::after(7)));
            assert!(number.key() == key && matches!(number.value(), ValueRef::Int(-5)));
        }
    }

    #[test]
    fn a_common_entry_costs_sixteen_bytes_beside_its_content() {
        let entry = Entry::new_string(&[b'k'; 16], &[b'v'; 64], None);
        assert_eq!(entry.own_memory(), 96);
    }
}
