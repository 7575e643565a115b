//! Positions in a worker's tables. Each is a type, so that none is taken for another; none means anything to another
//! worker.

use index_vec::define_index_type;

define_index_type! {
    /// Of a client's connection. Used again after it has closed: what outlasts a turn keeps the generation too.
    pub struct ClientIndex = u32;
    MAX_INDEX = u32::MAX as usize;
}

define_index_type! {
    /// Of the link to a node.
    pub struct LinkIndex = u32;
    MAX_INDEX = u32::MAX as usize;
    DISPLAY_FORMAT = "{}";
}

define_index_type! {
    /// Of a shard in the router; not its id.
    pub struct ShardIndex = u16;
    MAX_INDEX = u16::MAX as usize;
}

define_index_type! {
    /// Of an unanswered request.
    pub struct RequestIndex = u32;
    MAX_INDEX = u32::MAX as usize;
}

impl ClientIndex {
    /// Of no connection: the worker itself acts, or another one has asked.
    pub(crate) const NOBODY: Self = Self::from_raw_unchecked(u32::MAX);
}
