//! The types of values.
//!
//! A key's value is one of [`Value`]'s variants. Strings are stored inside the key's own
//! allocation, and so are the two words of a list, set, sorted set or hash (see `entry`). Each type is one
//! module that implements `DataType`; the other modules are what they are built of.
//!
//! Tables inside values are made with `Table::new()`, which takes the hash seed of the engine that
//! is running; nothing needs to hand it down.

pub(crate) mod blob;
pub(crate) mod bounds;
mod data_type;
pub(crate) mod geo;
pub mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod intset;
pub mod list;
pub(crate) mod num;
pub(crate) mod ordered;
pub(crate) mod packed;
pub(crate) mod pick;
pub(crate) mod record;
pub(crate) mod room;
pub(crate) mod seen;
pub mod set;
pub mod stream;
mod string;
pub mod zset;

#[cfg(test)]
mod memory_tests;

use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::rdb;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::StringWriter;
use crate::session::blocking::BlockKind;
pub(crate) use data_type::{DataType, Packing};
use hash::Hash;
use holdfast_proto::parameters::PACKED_ENTRIES_MAX;
use list::List;
use set::Set;
use stream::Stream;
pub(crate) use string::StrRef;
use zset::ZSet;

/// No value with more elements than this is stored in a packed form, whatever its elements and the limits.
pub(crate) const PACKED_MAX: usize = PACKED_ENTRIES_MAX as usize;
/// More look-ups in a packed value take longer than to make a table of it.
pub(crate) const PACKED_LOOKUPS_MAX: usize = 32;

/// A value outside the keyspace: loaded, about to be inserted, or taken out.
#[derive(Clone, Debug)]
pub enum Value {
    Int(i64),
    Str(Vec<u8>),
    List(List),
    Set(Set),
    ZSet(ZSet),
    Hash(Hash),
    Stream(Box<Stream>),
}

/// A value in the keyspace, to be read.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    /// A string that is the decimal form of this number.
    Int(i64),
    Str(&'a [u8]),
    List(&'a List),
    Set(&'a Set),
    ZSet(&'a ZSet),
    Hash(&'a Hash),
    Stream(&'a Stream),
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    fn from(value: &'a Value) -> Self {
        match value {
            Value::Int(number) => Self::Int(*number),
            Value::Str(bytes) => Self::Str(bytes),
            Value::List(list) => Self::List(list),
            Value::Set(set) => Self::Set(set),
            Value::ZSet(zset) => Self::ZSet(zset),
            Value::Hash(hash) => Self::Hash(hash),
            Value::Stream(stream) => Self::Stream(stream),
        }
    }
}

/// A value in the keyspace, to be changed.
#[derive(Debug)]
pub(crate) enum ValueMut<'a> {
    /// Strings are changed by replacing them or through [`crate::store::Keys::string_mut`].
    Str,
    List(&'a mut List),
    Set(&'a mut Set),
    ZSet(&'a mut ZSet),
    Hash(&'a mut Hash),
    Stream(&'a mut Stream),
}

/// Evaluates `$body` with `$it` as a reference to the value's own [`DataType`].
macro_rules! with_type {
    ($value:expr, $it:ident => $body:expr) => {
        match $value {
            ValueRef::Int(number) => {
                let $it = &StrRef::Int(number);
                $body
            }
            ValueRef::Str(bytes) => {
                let $it = &StrRef::Bytes(bytes);
                $body
            }
            ValueRef::List($it) => $body,
            ValueRef::Set($it) => $body,
            ValueRef::ZSet($it) => $body,
            ValueRef::Hash($it) => $body,
            ValueRef::Stream($it) => $body,
        }
    };
}

/// Gives [`ValueRef`] these methods of [`DataType`].
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $Type:ty),*) $(-> $Result:ty)?;)*) => {
        impl ValueRef<'_> {$(
            #[doc = concat!("See [`DataType::", stringify!($name), "`].")]
            #[inline]
            pub(crate) fn $name(self, $($argument: $Type),*) $(-> $Result)? {
                with_type!(self, it => DataType::$name(it, $($argument),*))
            }
        )*}
    };
}

forward! {
    fn aggregate_len() -> Option<usize>;
    fn to_value() -> Value;
    fn memory() -> usize;
    fn encoding() -> &'static str;
    fn digest(digest: &mut Digest);
    fn content_digest(digest: &mut Digest);
    fn audit_weight() -> (usize, bool);
    fn retry_cost(bytes_max: usize) -> (usize, usize);
    fn packing() -> Packing;
    fn longest_element() -> usize;
    fn rdb_kind() -> u8;
    fn rdb_kind_hides_packing() -> bool;
    fn encode(strings: &mut StringWriter, out: &mut Vec<u8>);
    fn is_large() -> bool;
    fn has_parts() -> bool;
    fn encode_head(strings: &StringWriter, out: &mut Vec<u8>);
    fn encode_part(at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64>;
}

impl ValueRef<'_> {
    /// The name that TYPE shows.
    pub fn type_name(self) -> &'static str {
        fn of<T: DataType>(_: &T) -> &'static str {
            T::NAME
        }
        with_type!(self, it => of(it))
    }

    /// See [`DataType::SERVES`].
    pub(crate) fn serves(self) -> Option<BlockKind> {
        fn of<T: DataType>(_: &T) -> Option<BlockKind> {
            T::SERVES
        }
        with_type!(self, it => of(it))
    }

    /// See [`DataType::HAS_SHARD_TIMES`].
    pub(crate) fn has_shard_times(self) -> bool {
        fn of<T: DataType>(_: &T) -> bool {
            T::HAS_SHARD_TIMES
        }
        with_type!(self, it => of(it))
    }
}

/// As `with_type`, to change the value. Strings are passed over.
macro_rules! with_type_mut {
    ($value:expr, $it:ident => $body:expr) => {
        match $value {
            ValueMut::Str => {}
            ValueMut::List($it) => $body,
            ValueMut::Set($it) => $body,
            ValueMut::ZSet($it) => $body,
            ValueMut::Hash($it) => $body,
            ValueMut::Stream($it) => $body,
        }
    };
}

impl ValueMut<'_> {
    /// See [`DataType::unpack`].
    pub(crate) fn unpack(self) {
        with_type_mut!(self, it => it.unpack());
    }

    /// See [`DataType::defragment`].
    pub(crate) fn defragment(self, limits: &EngineLimits) {
        with_type_mut!(self, it => it.defragment(limits));
    }

    /// See [`DataType::free_part`].
    pub(crate) fn free_part(self, at: usize) -> Option<usize> {
        let mut next = None;
        with_type_mut!(self, it => next = it.free_part(at));
        next
    }

    /// See [`DataType::shift_times`].
    pub(crate) fn shift_times(self, by_ms: i64) {
        with_type_mut!(self, it => it.shift_times(by_ms));
    }
}

impl Value {
    /// A string, as a number where its text is the canonical form of one.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        match crate::types::num::parse_i64(bytes) {
            Some(value) => Self::Int(value),
            None => Self::Str(bytes.to_vec()),
        }
    }

    /// Reads a value whose type byte in RDB was `kind`; `None` if no type has that.
    pub(crate) fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Option<Result<Self, rdb::Error>> {
        macro_rules! first_of {
            ($($Type:ty),*) => {
                None$(.or_else(|| <$Type>::RDB_KINDS.contains(&kind).then(|| <$Type>::decode(kind, input, limits))))*
            };
        }
        first_of!(StrRef<'_>, List, Set, ZSet, Hash, Stream)
    }
}
