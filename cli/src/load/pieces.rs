//! Stores a value that is too long for one command.

use super::{Existing, Key, Target, Trouble, VALUE_BYTES_MAX};
use crate::client::Connection;
use holdfast_engine::rdb::kind;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;

/// Those of a load that is broken off go by themselves.
const PIECES_LIVE_MS: &[u8] = b"900000";
/// The pieces of so many attempts of an earlier run are deleted before a value is sent.
const ATTEMPTS_CLEARED: usize = 8;
const EVICTED: &[u8] = b"its pieces were evicted: raise maxmemory";

/// Clients may be at work, so the value gets its key only when it is whole. `attempts`: so far. Each has a name of its
/// own for the pieces, for what was sent over a lost connection may still be executed.
pub(super) async fn store_in_pieces(
    target: &Target,
    connection: &mut Connection,
    existing: Existing,
    key: &Key,
    attempts: &mut usize,
) -> Result<(), Trouble> {
    let (name, pieces) = (&key.name[..], &name_of_pieces(key, *attempts)[..]);
    *attempts += 1;
    // Its own too, and some more: an earlier run may have been broken off.
    for attempt in 0..ATTEMPTS_CLEARED.max(*attempts) {
        ask(connection, name, &[b"DEL", &name_of_pieces(key, attempt)]).await?;
    }
    let is_there = ask(connection, name, &[b"EXISTS", name]).await? != Value::Integer(0);
    if is_there && existing == Existing::Stay {
        return Ok(());
    }
    let mut stored = join(target, connection, key, pieces).await;
    target.check_claim().await.map_err(Trouble::Lasting)?;
    if stored.is_ok() {
        stored = give_name(connection, existing, key, pieces).await;
    }
    if let Err(Trouble::Lasting(_)) = stored {
        ask(connection, name, &[b"DEL", pieces]).await?;
    }
    stored
}

/// The pieces gather as a list, where `RESTORE … JOIN` finds them. The payload's checksum says whether each came once.
async fn join(
    target: &Target,
    connection: &mut Connection,
    Key { name, value, .. }: &Key,
    pieces: &[u8],
) -> Result<(), Trouble> {
    let expire: &[&[u8]] = &[b"PEXPIRE", pieces, PIECES_LIVE_MS];
    let begun = ask_at_once(connection, name, &[&[b"RPUSH", pieces, b""], expire]).await?;
    if let Some(Value::Error(text)) = begun.first() {
        return Err(Trouble::about(name, text));
    }
    for (count, piece) in (2..).zip(value.chunks(VALUE_BYTES_MAX)) {
        // One that comes late must not make the list anew, without an expiry.
        if ask(connection, name, &[b"RPUSHX", pieces, piece]).await? != Value::Integer(count)
            || ask(connection, name, expire).await? != Value::Integer(1)
        {
            return Err(Trouble::about(name, EVICTED));
        }
        target.check_claim().await.map_err(Trouble::Lasting)?;
    }
    let words: [&[u8]; 6] = [b"RESTORE", pieces, PIECES_LIVE_MS, b"", b"REPLACE", b"JOIN"];
    ask(connection, name, &words).await.map(drop)
}

/// Nothing happens to the key unless the value is there: this too may be executed after the next attempt.
async fn give_name(
    connection: &mut Connection,
    existing: Existing,
    Key { name, expires_ms, value }: &Key,
    pieces: &[u8],
) -> Result<(), Trouble> {
    let expires = expires_ms.to_string();
    let expire: &[&[u8]] = match expires_ms {
        0 => &[b"PERSIST", pieces],
        _ => &[b"PEXPIREAT", pieces, expires.as_bytes()],
    };
    let rename: &[u8] = if existing == Existing::Go { b"RENAME" } else { b"RENAMENX" };
    let commands = [expire, &[rename, pieces, name], &[b"UNLINK", pieces]];
    match &ask_at_once(connection, name, &commands).await?[..] {
        // All its fields may have expired, as they would have under its key.
        [Value::Integer(0), ..] if value[0] == kind::HASH_METADATA => Ok(()),
        [Value::Integer(0), ..] => Err(Trouble::about(name, EVICTED)),
        [Value::Error(text), ..] => Err(Trouble::about(name, text)),
        [_, Value::Error(text), ..] if text != b"ERR no such key".as_slice() => {
            Err(Trouble::about(name, text))
        }
        _ => Ok(()),
    }
}

/// The replies of a transaction.
async fn ask_at_once(
    connection: &mut Connection,
    key: &[u8],
    commands: &[&[&[u8]]],
) -> Result<Vec<Value>, Trouble> {
    ask(connection, key, &[b"MULTI"]).await?;
    for words in commands {
        if let Err(trouble) = ask(connection, key, words).await {
            ask(connection, key, &[b"DISCARD"]).await?;
            return Err(trouble);
        }
    }
    match ask(connection, key, &[b"EXEC"]).await? {
        Value::Array(replies) => Ok(replies),
        _ => Err(Trouble::about(key, b"EXEC answers no list")),
    }
}

/// With the checksum that ends the value, so that it is the name of no other key.
fn name_of_pieces(key: &Key, attempt: usize) -> Vec<u8> {
    let checksum = hex::encode(&key.value[key.value.len().saturating_sub(8)..]);
    name_beside(&key.name, &format!("holdfast-pieces:{checksum}:{attempt}:"))
}

/// `key`, a blank, `label` and a number. It is in the key's slot, with a co-location rule for its prefix or without: no rule has a blank.
pub(crate) fn name_beside(key: &[u8], label: &str) -> Vec<u8> {
    let slot = Slot::of_key(key);
    let mut name = [key, b" ", label.as_bytes()].concat();
    let slot_with = Slot::of_endings(&name);
    // One in 16,384 fits.
    let ending =
        (0u64..).map(|number| number.to_string()).find(|it| slot_with(it.as_bytes()) == slot);
    name.extend_from_slice(ending.unwrap_or_default().as_bytes());
    name
}

async fn ask(connection: &mut Connection, key: &[u8], words: &[&[u8]]) -> Result<Value, Trouble> {
    match connection.call(words).await.map_err(|error| Trouble::Passing(error.into()))? {
        Value::Error(text) => Err(Trouble::about(key, &text)),
        reply => Ok(reply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_gather_under_another_name_in_the_same_slot() {
        let long = vec![b'n'; 1 << 20];
        for key in [&long[..], b"", b"plain", b"a{tag}b", b"open{", b"{}empty", b"\xff}{"] {
            let name =
                name_of_pieces(&Key { name: key.to_vec(), expires_ms: 0, value: vec![0] }, 0);
            assert!(name.len() > key.len() && name.starts_with(key));
            assert_eq!(Slot::of_key(&name), Slot::of_key(key));
        }
    }
}
