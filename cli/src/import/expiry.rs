//! Keys and fields of hashes expire much later while an import runs, and get their moments back at its end.

use super::caller::Caller;
use super::scan::{Scan, for_each};
use super::scratch::Scratch;
use super::stream::Command;
use bytes::Bytes;
use holdfast_proto::resp::reply::Value;
use std::ops::Range;

/// Added to every moment at which a key expires until the import is finished: 2^45 ms, a thousand years. A
/// source's replica lets nothing expire by itself, it waits for the source to delete it: what came late would
/// otherwise find the key gone.
pub(super) const LATER_MS: u64 = 1 << 45;

/// All moments that may have been put off.
pub(super) const ANY: Range<u64> = 0..u64::MAX - LATER_MS;

/// Gives a key back its moment, unless a client has given it another one meanwhile. [`eval`] fills the bounds in.
const SETTLE_KEY: &str = "local at = redis.call('PEXPIRETIME', KEYS[1]) - tonumber(ARGV[1]) \
     if at >= FIRST and at < END then redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', at)) end";
/// The same for some fields.
const SETTLE_FIELDS: &str = "if redis.call('TYPE', KEYS[1]).ok ~= 'hash' then return end for i = 2, #ARGV do \
     local at = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[i])[1] - tonumber(ARGV[1]) \
     if at >= FIRST and at < END then redis.call('HPEXPIREAT', KEYS[1], string.format('%.0f', at), 'FIELDS', 1, ARGV[i]) end end";
const FIELDS_AT_ONCE: usize = 200;

/// The true moment of an expiry in data that were saved at `saved_ms`, perhaps during an import. Nothing else ends
/// in just that century.
pub(crate) fn undelayed(at_ms: u64, saved_ms: u64) -> u64 {
    at_ms.checked_sub(LATER_MS).filter(|at| century(saved_ms).contains(at)).unwrap_or(at_ms)
}

/// The moments that keys are likely to have been given by `now_ms`.
pub(super) fn century(now_ms: u64) -> Range<u64> {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    now_ms.saturating_sub(YEAR_MS)..now_ms + 99 * YEAR_MS
}

/// Puts off the expiry that the command `name` sets.
pub(super) fn delay(name: &str, command: &mut Command) {
    let found = match name {
        "pexpireat" | "hpexpireat" | "restore" => Some((2, 1)),
        "expireat" | "hexpireat" => Some((2, 1000)),
        // Redis before 7 passes times to live on as it was given them.
        "pexpire" | "psetex" => Some((2, 1)),
        "expire" | "setex" => Some((2, 1000)),
        "set" => option(command, 3),
        "hsetex" | "hgetex" => option(command, 2),
        "msetex" => number(command, 1)
            .and_then(|keys| option(command, (keys as usize).checked_mul(2)?.checked_add(2)?)),
        _ => None,
    };
    // 0 means "never" to RESTORE.
    if let Some((at, unit_ms)) = found
        && let Some(moment @ 1..) = number(command, at)
    {
        // There is room to add the present time to it.
        let farthest = (i64::MAX as u64 - LATER_MS) / unit_ms;
        command[at] = moment.saturating_add(LATER_MS / unit_ms).min(farthest).to_string().into();
    }
}

fn number(command: &Command, at: usize) -> Option<u64> {
    std::str::from_utf8(command.get(at)?).ok()?.parse().ok()
}

/// Where among the options from `at` on an expiry is, and its unit in ms.
fn option(command: &Command, mut at: usize) -> Option<(usize, u64)> {
    loop {
        let skipped = match command.get(at)?.to_ascii_uppercase().as_slice() {
            b"PXAT" | b"PX" => return Some((at + 1, 1)),
            b"EXAT" | b"EX" => return Some((at + 1, 1000)),
            b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" => 2,
            b"FIELDS" => (number(command, at + 1)? as usize).checked_add(1)?.checked_mul(2)?,
            _ => 1,
        };
        at = at.checked_add(skipped)?;
    }
}

/// Gives back those `moments` that were put off, if `fields` those of fields too. Clients may write meanwhile. Says how many keys had one.
pub(super) async fn settle(
    caller: &mut Caller,
    fields: bool,
    moments: &Range<u64>,
) -> anyhow::Result<u64> {
    let (mut scan, mut count) = (Scan::begin(caller, "*").await?, 0);
    while let Some((database, keys)) = scan.next(caller).await? {
        let mut changes = Vec::new();
        for (key, at) in
            keys.iter().zip(caller.call_all(database, &for_each(&keys, &["PEXPIRETIME"])).await?)
        {
            if at
                .as_integer()
                .and_then(|at| u64::try_from(at).ok()?.checked_sub(LATER_MS))
                .is_some_and(|at| moments.contains(&at))
            {
                changes.push(eval(SETTLE_KEY, moments, key, &[]));
                count += 1;
            }
        }
        if fields {
            for (key, names) in
                keys.iter().zip(caller.call_all(database, &for_each(&keys, &["HKEYS"])).await?)
            {
                changes.extend(settle_fields(moments, key, &names));
            }
        }
        caller.execute_all(database, &changes).await?;
    }
    Ok(count)
}

/// The DUMP of a hash as it will be after [`settle`].
pub(super) fn settled(dump: &Bytes) -> anyhow::Result<Value> {
    let (mut scratch, word) = (Scratch::new(1, 1), Bytes::from_static);
    scratch.call(0, &[word(b"RESTORE"), word(b"hash"), word(b"0"), dump.clone()])?;
    let names = scratch.call(0, &[word(b"HKEYS"), word(b"hash")])?;
    for command in settle_fields(&ANY, b"hash", &names) {
        scratch.call(0, &command)?;
    }
    scratch.call(0, &[word(b"DUMP"), word(b"hash")])
}

/// `names`: the answer to HKEYS, which is an error for other types.
fn settle_fields(moments: &Range<u64>, key: &[u8], names: &Value) -> Vec<Command> {
    let names = names.as_array().unwrap_or_default();
    names.chunks(FIELDS_AT_ONCE).map(|names| eval(SETTLE_FIELDS, moments, key, names)).collect()
}

fn eval(script: &str, moments: &Range<u64>, key: &[u8], fields: &[Value]) -> Command {
    let script = script
        .replace("FIRST", &moments.start.to_string())
        .replace("END", &moments.end.to_string());
    let later = LATER_MS.to_string();
    let words = [b"EVAL", script.as_bytes(), b"1", key, later.as_bytes()];
    words
        .into_iter()
        .chain(fields.iter().filter_map(Value::as_bytes))
        .map(Bytes::copy_from_slice)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::stream::tests::command;
    use super::*;
    use holdfast_engine::rdb::content_digest;

    #[test]
    fn fields_get_back_their_moments() {
        let dump = |expire: &Command| {
            let mut scratch = Scratch::new(1, 1000);
            scratch.call(0, &command("HSET a f 1 g 2")).unwrap();
            scratch.call(0, expire).unwrap();
            Bytes::copy_from_slice(scratch.call(0, &command("DUMP a")).unwrap().as_bytes().unwrap())
        };
        let mut expire = command("HPEXPIREAT a 5000 FIELDS 1 f");
        let there = content_digest(&dump(&expire)).unwrap();
        delay("hpexpireat", &mut expire);
        let here = dump(&expire);
        assert_ne!(content_digest(&here).unwrap(), there);
        assert_eq!(content_digest(settled(&here).unwrap().as_bytes().unwrap()).unwrap(), there);
    }

    #[test]
    fn a_backup_from_an_import_gives_the_true_moments() {
        let (now, year_9999) = (1_800_000_000_000, 253_402_300_799_000);
        let moments = [now + 5, now + 5 + LATER_MS, now - 5 + LATER_MS, year_9999];
        assert_eq!(moments.map(|at| undelayed(at, now)), [now + 5, now + 5, now - 5, year_9999]);
    }

    #[test]
    fn the_end_of_time_is_not_put_off_beyond_it() {
        for line in [
            "PEXPIREAT a 9223372036854775807",
            "EXPIREAT a 9223372036854775",
            "PEXPIRE a 9223370000000000000",
        ] {
            let (mut scratch, mut expire) = (Scratch::new(1, 1_800_000_000_000), command(line));
            scratch.call(0, &command("SET a 1")).unwrap();
            delay(&line.split(' ').next().unwrap().to_lowercase(), &mut expire);
            assert_eq!(scratch.call(0, &expire).unwrap().as_integer(), Some(1), "{line}");
        }
    }
}
