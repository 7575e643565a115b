//! Keys of the source that are named like the import's own have another name in the cluster until the import has ended.

use super::caller::Caller;
use super::marks::{OWN, is_own};
use super::scan::Scan;
use crate::load::name_beside;
use anyhow::bail;
use holdfast_engine::rdb::FileKey;
use holdfast_proto::resp::reply::Value;
use std::borrow::Cow;

/// Follows the name. The digits were drawn at random, so no key has them by chance.
const LABEL: &str = "holdfast-parked-5c1e7a90d3b84f26:";
/// Fields by which an import's state is told from a client's hash of the same name.
const STATE_FIELDS: [&str; 5] = ["phase", "owner", "heard_ms", "behind_bytes", "setbacks"];

/// The name that a key of the source has in the cluster during the import. It is in the same slot.
pub(super) fn parked(key: &[u8]) -> Cow<'_, [u8]> {
    if is_own(key) { name_beside(key, LABEL).into() } else { key.into() }
}

/// The name that a key of the cluster has at the source; `None`: it is the import's own.
pub(super) fn unparked(key: &[u8]) -> Option<&[u8]> {
    let first_word = key.split(|byte| *byte == b' ').next().unwrap_or_default();
    match is_own(first_word) && *parked(first_word) == *key {
        true => Some(first_word),
        false => Some(key).filter(|key| !is_own(key)),
    }
}

/// Keys of the cluster by their names at the source.
pub(super) fn unpark_all(keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
    keys.iter().filter_map(|key| unparked(key)).map(<[u8]>::to_vec).collect()
}

/// Whether the cluster has the state of an import.
pub(super) async fn is_importing(caller: &mut Caller) -> anyhow::Result<bool> {
    let answers = caller.call_all(0, &STATE_FIELDS.map(|field| ["HEXISTS", OWN, field])).await?;
    Ok(answers.iter().all(|answer| *answer == Value::Integer(1)))
}

/// The last step of an import: gives parked keys their names. `has_state`: the import's state is there, and goes.
pub(super) async fn release(caller: &mut Caller, has_state: bool) -> anyhow::Result<()> {
    let mut scan = Scan::begin(caller, &format!("{OWN}* {LABEL}*")).await?;
    let mut found = Vec::new();
    while let Some((database, keys)) = scan.next(caller).await? {
        found.extend(unpark_all(&keys).into_iter().map(|name| (database, name)));
    }
    // The state goes last, so that an interrupted `import finish` can be repeated.
    found.retain(|(database, name)| is_own(name) && (*database, &name[..]) != (0, OWN.as_bytes()));
    for (database, name) in found {
        rename(caller, database, &name).await?;
    }
    let is_parked = caller.call(0, &[b"EXISTS".as_slice(), &parked(OWN.as_bytes())]).await?;
    if is_parked == Value::Integer(1) {
        rename(caller, 0, OWN.as_bytes()).await?;
    } else if has_state {
        caller.call(0, &["DEL", OWN]).await?;
    }
    Ok(())
}

async fn rename(caller: &mut Caller, database: u32, name: &[u8]) -> anyhow::Result<()> {
    let from = parked(name);
    match &caller.call_all(database, &[[b"RENAME".as_slice(), &from, name]]).await?[..] {
        // It has expired, or an attempt whose reply was lost has renamed it.
        [Value::Error(text)] if text.starts_with(b"ERR no such key") => Ok(()),
        [Value::Error(text)] => bail!("RENAME: {}", String::from_utf8_lossy(text)),
        _ => Ok(()),
    }
}

/// Keys in a backup that are an import's own, or parked, if the backup was made during an import. Only its end tells.
#[derive(Default)]
pub(crate) struct Undecided {
    keys: Vec<FileKey>,
    has_state: bool,
}

impl Undecided {
    /// Gives the key back unless it is such a one.
    pub(crate) fn hold(&mut self, key: FileKey) -> Option<FileKey> {
        if unparked(key.name()) == Some(key.name()) {
            return Some(key);
        }
        self.has_state |= (key.database, key.name()) == (0, OWN.as_bytes())
            && STATE_FIELDS.iter().all(|field| key.has_field(field));
        self.keys.push(key);
        None
    }

    /// The clients' keys among them, each with its name.
    pub(crate) fn of_clients(&self) -> impl Iterator<Item = (&[u8], &FileKey)> {
        self.keys.iter().filter_map(|key| match self.has_state {
            true => Some((unparked(key.name())?, key)),
            false => Some((key.name(), key)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::slot::Slot;

    #[test]
    fn a_parked_key_keeps_its_slot_and_gets_its_name_back() {
        for key in ["holdfast:import", "holdfast:import:1:{7}", "holdfast:import x", "a b", ""] {
            let (key, name) = (key.as_bytes(), parked(key.as_bytes()));
            assert!(!is_own(&name) && Slot::of_key(&name) == Slot::of_key(key));
            assert_eq!(unparked(&name), Some(key));
        }
        assert_eq!(unparked(OWN.as_bytes()), None);
    }
}
