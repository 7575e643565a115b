//! Hashes some of whose fields expire: a form for each server that has them.
//!
//! Files hold moments of the clock, the engine the shard's time.

use crate::config::EngineLimits;
use crate::memory::growth::IN_TABLE;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::value::{item_number, listpack, write_item};
use crate::rdb::{Error, kind};
use crate::types::hash::Hash;
use crate::types::packed::{IntText, Item};
use crate::types::seen::Seen;

/// Redis's bound of such moments, in ms; its servers refuse a value with a later one.
const LATEST_MS: u64 = (1 << 48) - 2;
/// How Valkey says that a field does not expire. 0 would be long past.
const VALKEY_NEVER: i64 = -1;

/// What stands before the fields.
pub(super) fn write_head(hash: &Hash, strings: &StringWriter, out: &mut Vec<u8>) {
    if !strings.for_valkey {
        // The earliest moment, from which the others count. Nobody needs it, and what is known of it may
        // change while a large hash is written.
        out.extend_from_slice(&0u64.to_le_bytes());
    }
    length(hash.len() as u64, out);
}

pub(super) fn write_field(
    (field, value, deadline): (Item<'_>, Item<'_>, Option<u64>),
    strings: &mut StringWriter,
    out: &mut Vec<u8>,
) {
    let moment = deadline.map(|at| at.saturating_add_signed(strings.clock_ahead_ms));
    if !strings.for_valkey {
        length(moment.map_or(0, |moment| moment.min(LATEST_MS) + 1), out);
    }
    write_item(field, strings, out);
    write_item(value, strings, out);
    if strings.for_valkey {
        let moment = moment.map_or(VALKEY_NEVER, |moment| moment as i64);
        out.extend_from_slice(&moment.to_le_bytes());
    }
}

/// Reads a hash of one of these kinds.
pub(super) fn read<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Hash, Error> {
    let counts_from = match kind {
        kind::HASH_METADATA | kind::HASH_LISTPACK_EX => u64::from_le_bytes(input.source.array()?),
        _ => 0,
    };
    // Half-way there, in the year 6429, checkpoints keep it whatever is done to the clock.
    let latest_ms = if input.is_own { LATEST_MS } else { LATEST_MS / 2 };
    let ahead_ms = input.clock_ahead_ms;
    let mut reading = Reading { hash: Hash::new(), seen: Seen::new(), limits, ahead_ms, latest_ms };
    match kind {
        kind::HASH_METADATA | kind::HASH_METADATA_PRE_GA => {
            let mut name = Vec::new();
            for _ in 0..input.elements(3, IN_TABLE)? {
                let moment = match (input.length()?, kind) {
                    (0, _) => None,
                    (after, kind::HASH_METADATA) => Some(counts_from.saturating_add(after - 1)),
                    (moment, _) => Some(moment),
                };
                input.string_into(&mut name)?;
                reading.add(&name, input.string()?, moment)?;
            }
        }
        kind::HASH_VALKEY => {
            let (mut name, mut value) = (Vec::new(), Vec::new());
            for _ in 0..input.elements(10, IN_TABLE)? {
                input.string_into(&mut name)?;
                input.string_into(&mut value)?;
                let moment = i64::from_le_bytes(input.source.array()?);
                let moment = (moment != VALKEY_NEVER).then(|| moment.max(0) as u64);
                reading.add(&name, &value, moment)?;
            }
        }
        _ => {
            let (bytes, mut room) = input.packed_listpack()?;
            let (mut items, len) = listpack(&bytes)?;
            if !len.is_multiple_of(3) {
                return Err(Error::Corrupt("a field without expiry"));
            }
            room.take_elements(len / 3, IN_TABLE)?;
            let mut digits = [IntText::new(); 2];
            while let [Some(field), Some(value), Some(moment)] = [(); 3].map(|()| items.next()) {
                let moment = u64::try_from(item_number(moment)?).unwrap_or(0);
                let moment = (moment != 0).then_some(moment);
                let [of_field, of_value] = &mut digits;
                reading.add(field.bytes(of_field), value.bytes(of_value), moment)?;
            }
        }
    }
    reading.hash.end_loading();
    Ok(reading.hash)
}

struct Reading<'a> {
    hash: Hash,
    seen: Seen,
    limits: &'a EngineLimits,
    ahead_ms: i64,
    /// Later moments are taken for this one.
    latest_ms: u64,
}

impl Reading<'_> {
    fn add(&mut self, field: &[u8], value: &[u8], moment: Option<u64>) -> Result<(), Error> {
        if moment.is_some_and(|moment| moment > LATEST_MS) {
            return Err(Error::Corrupt("a field expires too late"));
        }
        let deadline =
            moment.map(|moment| moment.min(self.latest_ms).saturating_add_signed(-self.ahead_ms));
        let is_new = self.hash.load((field, value, deadline), &mut self.seen, self.limits);
        if is_new { Ok(()) } else { Err(crate::rdb::value::TWICE) }
    }
}
