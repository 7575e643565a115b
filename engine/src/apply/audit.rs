//! Digests of a part of the state at a time, so that replicas can be compared while they work.
//!
//! The primary puts a record into the log that says where to begin and how much to look at; every replica does
//! so when it applies the record, in the same state. Which entries are met follows from the content alone, not
//! from a table's layout.
//!
//! How a digest is made belongs to the format version: replicas of different builds must agree on it.

use crate::apply::digest::Digest;
use crate::engine::Engine;
use crate::store::entry::{Deadline, Entry};
use crate::store::hash;
use crate::store::table::Keyed;

/// Where the next part begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditPosition {
    pub db: u16,
    pub slot: u16,
    pub cursor: u64,
}

impl AuditPosition {
    /// For the body of a record.
    pub fn to_bytes(self) -> [u8; 12] {
        let mut bytes = [0; 12];
        bytes[..2].copy_from_slice(&self.db.to_le_bytes());
        bytes[2..4].copy_from_slice(&self.slot.to_le_bytes());
        bytes[4..].copy_from_slice(&self.cursor.to_le_bytes());
        bytes
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (db, rest) = bytes.split_first_chunk::<2>()?;
        let (slot, rest) = rest.split_first_chunk::<2>()?;
        Some(Self {
            db: u16::from_le_bytes(*db),
            slot: u16::from_le_bytes(*slot),
            cursor: u64::from_le_bytes(*rest.first_chunk::<8>()?),
        })
    }
}

impl Engine {
    /// The digest of about `budget` elements from a position on, and where the next part begins; `None`: all
    /// was seen. The first part also has what is not keys.
    pub fn audit(&self, from: AuditPosition, budget: usize) -> ([u8; 16], Option<AuditPosition>) {
        hash::enter(self.cfg.hash_seed);
        let mut digest = Digest::new();
        if from == AuditPosition::default() {
            self.digest_rest(&mut digest);
            // Format version 35 has a number here that is always 0.
            digest.number(0);
        }
        let mut left = budget;
        let AuditPosition { db, slot, mut cursor } = from;
        let mut slot = usize::from(slot);
        for db in db..self.space.dbs.len() as u16 {
            let data = &self.space.dbs[usize::from(db)];
            while let Some(found) = data.next_occupied(slot) {
                if found != slot {
                    (slot, cursor) = (found, 0);
                }
                let Some(keys) = data.slot(slot) else { break };
                while left > 0 {
                    digest.number(u64::from(db) << 16 | slot as u64);
                    cursor = keys.entries.scan_by_content(cursor, |entry| {
                        left = left.saturating_sub(digest_entry(&mut digest, entry, true));
                    });
                    if cursor == 0 {
                        break;
                    }
                }
                if cursor == 0 {
                    slot += 1;
                }
                if left == 0 {
                    let next = AuditPosition { db, slot: slot as u16, cursor };
                    return (digest.finish(), Some(next));
                }
            }
            (slot, cursor) = (0, 0);
        }
        (digest.finish(), None)
    }
}

/// Absorbs one key; returns its part of a budget. `briefly`: of large values only the length.
pub(crate) fn digest_entry(digest: &mut Digest, entry: &Entry, briefly: bool) -> usize {
    digest.bytes(entry.key());
    digest.number(entry.expire_at().map_or(u64::MAX, Deadline::to_raw));
    let value = entry.value();
    let (len, large) = value.audit_weight();
    if briefly && large {
        digest.number(len as u64);
        return 1;
    }
    value.digest(digest);
    1 + len
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::CheckpointStep;
    use crate::config::EngineConfig;
    use crate::store::{Clock, NewExpiry};

    fn set(engine: &mut Engine, db: u16, key: &str, value: &str) {
        hash::enter(engine.cfg.hash_seed);
        let clock = Clock { now_ms: 5, applied_ms: 5, apply: true, script: false };
        let mut keys = engine.space.keys(db, clock);
        keys.insert_string(key.as_bytes(), value.as_bytes(), NewExpiry::Never);
    }

    /// All parts, one after the other.
    fn parts(engine: &Engine) -> Vec<[u8; 16]> {
        let (mut parts, mut from) = (Vec::new(), Some(AuditPosition::default()));
        while let Some(position) = from {
            assert_eq!(AuditPosition::from_bytes(&position.to_bytes()), Some(position));
            let (digest, next) = engine.audit(position, 100);
            parts.push(digest);
            from = next;
        }
        parts
    }

    fn reloaded(engine: &mut Engine) -> Engine {
        let mut file = Vec::new();
        engine.checkpoint_begin();
        while engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        Engine::load(engine.cfg.clone(), file.as_slice()).unwrap()
    }

    #[test]
    fn parts_cover_everything_whatever_the_layout() {
        let mut engine = Engine::new(EngineConfig::default());
        for key in 0..3000 {
            set(&mut engine, key % 3, &format!("key{key}"), "x");
            // A crowded slot.
            set(&mut engine, 2, &format!("{{a}}{key}"), "y");
        }
        for key in 0..2500 {
            let clock = Clock { now_ms: 5, applied_ms: 5, apply: true, script: false };
            engine.space.keys(2, clock).remove(format!("{{a}}{key}").as_bytes());
        }
        let mut other = reloaded(&mut engine);
        let all = parts(&engine);
        assert!(all.len() > 20, "{}", all.len());
        assert_eq!(parts(&other), all);
        for (db, key) in [(1, "key4"), (2, "{a}2600"), (0, "key2997")] {
            set(&mut other, db, key, "z");
            let differing = parts(&other).iter().zip(&all).filter(|(a, b)| a != b).count();
            assert!((1..=2).contains(&differing), "{key}: {differing}");
            set(&mut other, db, key, if db == 2 { "y" } else { "x" });
        }
    }
}
