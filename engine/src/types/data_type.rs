//! All that the rest of the engine needs of a data type, apart from its commands.

use super::{PACKED_MAX, Value};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::rdb::Error;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::session::blocking::BlockKind;

/// With more elements than this a table is written in parts.
pub(super) const LARGE_LEN: usize = 1024;
const _: () = assert!(PACKED_MAX <= LARGE_LEN, "a read may unpack a value that is being written");
/// Likewise for lists and streams: nodes.
pub(super) const LARGE_NODES: usize = 64;
/// Of a value with more elements an audit looks only at their number: a part of it could not be told apart from the rest
/// without its layout, and all of it would hold everybody up.
pub(super) const AUDITED_ELEMENTS_MAX: usize = 20_000;

/// How a value is stored, as far as looking for an element goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// Its type has no choice between a packed form and a table.
    Fixed,
    /// It is gone through from its front.
    Packed,
    /// It is packed, and searched by halving.
    Sorted,
    Table,
}

/// A type of value. A new one implements this, and gets a variant of [`Value`] and a kind of entry.
pub(crate) trait DataType {
    /// What `TYPE` shows.
    const NAME: &'static str;
    /// The type bytes of RDB that [`Self::decode`] reads.
    const RDB_KINDS: &'static [u8];
    /// Its RDB form has times as the shard has them, so a move to another shard must [shift](Self::shift_times) them.
    const HAS_SHARD_TIMES: bool = false;

    /// Which blocked commands a key of this type can serve.
    const SERVES: Option<BlockKind> = None;

    /// The elements of a collection whose key is deleted when they are gone; `None` for other types.
    fn aggregate_len(&self) -> Option<usize> {
        None
    }

    /// A copy.
    fn to_value(&self) -> Value;

    /// Bytes of a string, or of what another value has allocated beside its key. In constant time: it is asked after
    /// every change. `crate::memory::allocated` says what an allocation costs.
    fn memory(&self) -> usize;

    /// What `OBJECT ENCODING` shows.
    fn encoding(&self) -> &'static str;

    /// Adds a number for the type, then the logical value, whatever its encoding and the order in which an unordered
    /// type happens to be stored. Replicas of different builds compare it, so it is part of the format version.
    fn digest(&self, digest: &mut Digest);

    /// The same for a comparison with other servers.
    fn content_digest(&self, digest: &mut Digest) {
        self.digest(digest);
    }

    /// Its part of an audit's budget, and whether that takes the place of its digest. Part of the format version.
    fn audit_weight(&self) -> (usize, bool) {
        let len = self.aggregate_len().unwrap_or(0);
        (len, len > AUDITED_ELEMENTS_MAX)
    }

    /// About how many bytes a blocked command goes through when it is run again on this value, and how many it took to find
    /// that out. It need not count beyond `bytes_max`.
    fn retry_cost(&self, _bytes_max: usize) -> (usize, usize) {
        (0, 0)
    }

    /// For a shard whose time is ahead by so much.
    fn shift_times(&mut self, _by_ms: i64) {}

    fn packing(&self) -> Packing {
        Packing::Fixed
    }

    /// Bytes of the longest element of a value that may be packed. It goes through all.
    fn longest_element(&self) -> usize {
        0
    }

    /// Makes a packed value a table, however small it is.
    fn unpack(&mut self) {}

    /// Gives it the smallest encoding that its content and the limits allow.
    fn defragment(&mut self, _limits: &EngineLimits) {}

    /// Frees the elements of part `at` of a table, which is only dropped afterwards. Returns the next part; `None` at the end.
    fn free_part(&mut self, _at: usize) -> Option<usize> {
        None
    }

    /// The type byte under which it is written.
    fn rdb_kind(&self) -> u8;

    /// Whether that stands for packed values and tables alike, so that a checkpoint has to say which it is.
    fn rdb_kind_hides_packing(&self) -> bool {
        false
    }

    /// Writes it without its type byte.
    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>);

    /// Whether writing it at once would take noticeably long. It is written as a head and parts then.
    fn is_large(&self) -> bool;

    /// Whether it can be written in parts however few elements it has: no read changes their order.
    fn has_parts(&self) -> bool {
        self.packing() == Packing::Table
    }

    /// Writes what stands before the parts: how many bytes, nodes or elements there are.
    fn encode_head(&self, _strings: &StringWriter, out: &mut Vec<u8>) {
        length(self.aggregate_len().unwrap_or(0) as u64, out);
    }

    /// Writes the part `at`, of which the first is 0. Returns the next one; `None` at the end. The value must not change
    /// in between.
    fn encode_part(&self, at: u64, strings: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64>;

    /// Reads a value whose type byte was one of [`Self::RDB_KINDS`]. The input may be hostile.
    fn decode<S: Source>(
        kind: u8,
        input: &mut Decoder<S>,
        limits: &EngineLimits,
    ) -> Result<Value, Error>;
}

/// Gives [`crate::store::Keys`] the three accessors of a collection, whose type has the name of its variant of [`Value`].
macro_rules! accessors {
    ($Type:ident, $read:ident, $write:ident, $create:ident) => {
        const _: () = {
            use $crate::commands::error::CommandError;
            use $crate::types::{Value, ValueMut, ValueRef};

            impl $crate::store::Keys<'_> {
                /// The value to read, counted as a hit or a miss; WRONGTYPE for another type.
                pub(crate) fn $read(&mut self, key: &[u8]) -> Result<Option<&$Type>, CommandError> {
                    match self.get(key) {
                        None => Ok(None),
                        Some(ValueRef::$Type(value)) => Ok(Some(value)),
                        Some(_) => Err(CommandError::WrongType),
                    }
                }

                /// The value to change; call [`Self::modified`] after a change.
                pub(crate) fn $write(
                    &mut self,
                    key: &[u8],
                ) -> Result<Option<&mut $Type>, CommandError> {
                    match self.get_mut(key) {
                        None => Ok(None),
                        Some(ValueMut::$Type(value)) => Ok(Some(value)),
                        Some(_) => Err(CommandError::WrongType),
                    }
                }

                /// The value to change, created if missing; call [`Self::modified`] after a change
                /// (it also deletes a value that was created but stayed empty).
                pub(crate) fn $create(&mut self, key: &[u8]) -> Result<&mut $Type, CommandError> {
                    self.prepare_collection(key, || Value::$Type(Default::default()));
                    Ok(self.$write(key)?.expect("the key was just inserted"))
                }
            }
        };
    };
}
pub(super) use accessors;
