//! Whether two servers hold the same, however they store it.

use super::{Error, payload};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::types::ValueRef;

/// A digest of what a DUMP payload holds: equal for equal content in whatever encoding and of whatever server.
/// Times that servers note for themselves (when a consumer was last seen) do not count, nor does a HyperLogLog's last count.
pub fn content_digest(dump: &[u8]) -> Result<[u8; 16], Error> {
    let value = payload::read(dump, 0, &EngineLimits::REDIS)?;
    let mut digest = Digest::new();
    ValueRef::from(&value).content_digest(&mut digest);
    Ok(digest.finish())
}
