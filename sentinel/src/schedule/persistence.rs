//! What operators are told when they choose a persistence mode.

use holdfast_proto::v1::PersistenceMode;

/// Which acknowledged writes the mode can lose; `None` if it loses none.
pub fn risk(mode: PersistenceMode) -> Option<&'static str> {
    match mode {
        PersistenceMode::AofAlways => None,
        PersistenceMode::AofEverysec | PersistenceMode::Unspecified => {
            Some("a loss of power everywhere costs the last second of acknowledged writes")
        }
        PersistenceMode::Rdb => {
            Some("a loss of power everywhere costs what came after the last checkpoint")
        }
        PersistenceMode::None => Some(
            "a loss of power everywhere costs all data; log and checkpoints are files all the same",
        ),
    }
}
