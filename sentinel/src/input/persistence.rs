//! The persistence mode, by its name.

use crate::metadata::replicas::mode_name;
use holdfast_proto::v1::PersistenceMode;

/// Empty is unspecified.
pub fn persistence(text: &str) -> Result<PersistenceMode, String> {
    use PersistenceMode::{AofAlways, AofEverysec, None, Rdb, Unspecified};
    let found =
        [None, Rdb, AofEverysec, AofAlways].into_iter().find(|mode| mode_name(*mode) == text);
    let found = found.or_else(|| text.is_empty().then_some(Unspecified));
    found.ok_or_else(|| "persistence is none, rdb, aof-everysec or aof-always".to_owned())
}
