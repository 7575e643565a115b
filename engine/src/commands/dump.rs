//! DUMP, RESTORE and MRESTORE.

use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::memory::growth::OUT_OF_MEMORY;
use crate::rdb::{self, payload};
use crate::store::entry::{Deadline, Entry};
use crate::types::list::End;
use crate::types::num::int_arg;
use crate::types::packed::IntText;
use crate::types::{Value, ValueRef};
use holdfast_proto::events::EventClasses;
use std::io::{self, Cursor, Read};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("dump", dump),
    Command::new("restore", restore),
    Command::new("mrestore", mrestore),
];

/// MRESTORE prefetches this many keys at a time.
const PREFETCHED_KEYS: usize = 32;

fn dump(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let ahead_ms = ctx.keys.clock_ahead_ms();
    let for_valkey = ctx.keys.space().for_valkey;
    match ctx.keys.get(args[1]) {
        Some(value) => {
            match payload::write_within(value, ahead_ms, for_valkey, ctx.reply.held_max()) {
                Ok(payload) => ctx.reply.bulk(&payload),
                Err(len) => ctx.reply.leave_bulk_out(len),
            }
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

/// RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ count]. The checks are made
/// in Redis's order, since each has its own error.
///
/// With JOIN, which Redis does not have, the payload's beginning is the list at the key, element after element: so a
/// value comes in that is longer than a command may be.
fn restore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    const BUSY_KEY: CommandError = CommandError::Text("BUSYKEY Target key name already exists.");
    let (key, ttl, payload) = (args[1], args[2], args[3]);
    let options = Options::parse(&args[4..])?;
    if !options.replace && ctx.keys.exists(key) {
        return Err(BUSY_KEY);
    }
    let expire_at = deadline(ctx, ttl, options.absolute)?;
    let (value, freed) = match options.join {
        false => (unpack(ctx, payload, 0)?, 0),
        true => join(ctx, key, payload)?,
    };
    if !has_passed(ctx, expire_at) {
        ctx.keys.space().growth.add(ValueRef::from(&value).memory().saturating_sub(freed))?;
    }
    store(ctx, key, Entry::new(key, value, expire_at));
    if options.idle_s.is_some() || options.frequency.is_some() {
        ctx.keys.restore_access(key, options.idle_s, options.frequency);
    }
    ctx.reply.ok();
    Ok(())
}

/// MRESTORE REPLACE|NX key unix-time-ms payload [key unix-time-ms payload ...]: as RESTORE with ABSTTL for each key. NX passes
/// over the keys that exist.
fn mrestore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let (triples, []) = args[2..].as_chunks() else {
        return Err(CommandError::Arity("mrestore".to_owned()));
    };
    let replaces = is_option(args[1], "REPLACE");
    if !replaces && !is_option(args[1], "NX") {
        return Err(CommandError::Syntax);
    }
    let (mut entries, mut bytes) = (Vec::with_capacity(triples.len()), 0);
    for &[key, at, payload] in triples {
        let (expire_at, value) = (deadline(ctx, at, true)?, unpack(ctx, payload, bytes)?);
        bytes += ValueRef::from(&value).memory();
        entries.push(Entry::new(key, value, expire_at));
    }
    ctx.keys.space().growth.add(bytes)?;
    let mut entries = entries.into_iter();
    for chunk in triples.chunks(PREFETCHED_KEYS) {
        ctx.keys.prefetch(chunk.iter().map(|&[key, ..]| key));
        for (&[key, ..], entry) in chunk.iter().zip(&mut entries) {
            if replaces || !ctx.keys.exists(key) {
                store(ctx, key, entry);
            }
        }
    }
    ctx.reply.ok();
    Ok(())
}

fn deadline(
    ctx: &Ctx<'_>,
    ttl: &[u8],
    is_absolute: bool,
) -> Result<Option<Deadline>, CommandError> {
    const NEGATIVE_TTL: CommandError = CommandError::Text("ERR Invalid TTL value, must be >= 0");
    Ok(match u64::try_from(int_arg(ttl)?).map_err(|_| NEGATIVE_TTL)? {
        0 => None,
        at if is_absolute => {
            Some(Deadline::moment(at.saturating_add_signed(-ctx.keys.clock_ahead_ms())))
        }
        ttl => Some(Deadline::after(ctx.keys.now_ms().saturating_add(ttl))),
    })
}

fn has_passed(ctx: &Ctx<'_>, expire_at: Option<Deadline>) -> bool {
    expire_at.is_some_and(|at| at.ms() <= ctx.keys.now_ms())
}

fn store(ctx: &mut Ctx<'_>, key: &[u8], entry: Entry) {
    if has_passed(ctx, entry.expire_at()) {
        // Only REPLACE gets here with an old key: it is gone, and so is the new one already.
        ctx.keys.delete(key);
    } else {
        ctx.keys.replace_entry(key, entry);
        ctx.keys.notify(EventClasses::GENERIC, "restore", key);
    }
}

/// `taken`: by the values that the command has unpacked before.
fn unpack(ctx: &mut Ctx<'_>, payload: &[u8], taken: usize) -> Result<Value, CommandError> {
    let ahead_ms = ctx.keys.clock_ahead_ms();
    let room = unpack_room(ctx).saturating_sub(taken);
    let level = ctx.keys.space().level;
    payload::read_within(payload, level, ahead_ms, ctx.limits, room).map_err(payload_error)
}

/// The value, and the bytes of the list. Once the checksum fits, the list is used up as it is read, whatever comes of it: a node
/// may have no room for the value twice.
fn join(ctx: &mut Ctx<'_>, key: &[u8], last: &[u8]) -> Result<(Value, usize), CommandError> {
    let counted = visit_pieces(ctx, key, |_| {})?;
    let ahead_ms = ctx.keys.clock_ahead_ms();
    let room = unpack_room(ctx).saturating_add(counted);
    let mut check = payload::Check::new(counted + last.len());
    visit_pieces(ctx, key, |piece| check.add(piece))?;
    check.add(last);
    let body = check.end(ctx.keys.space().level).map_err(payload_error)?;
    let pieces: Box<dyn Iterator<Item = Vec<u8>>> =
        if let Some((Value::List(mut list), _)) = ctx.keys.take(key) {
            ctx.keys.notify(EventClasses::GENERIC, "del", key);
            Box::new(std::iter::from_fn(move || list.pop(End::Front)))
        } else {
            Box::new(std::iter::empty())
        };
    // The watchdog knows only the length of the request, and not that of the list.
    let busy = ctx.keys.space().scripting.busy.clone();
    let pieces = pieces.inspect(|_| busy.iter().for_each(|busy| busy.note_progress()));
    let payload = Pieces { rest: pieces, present: Cursor::default() }.chain(last);
    let value = body.read(payload, ahead_ms, ctx.limits, room).map_err(payload_error)?;
    Ok((value, counted))
}

/// What a payload may come to: a larger value would be refused, after it had taken its memory.
fn unpack_room(ctx: &mut Ctx<'_>) -> usize {
    /// What a packed value may take in a file beyond what it counts.
    const PACKING_BYTES: usize = 1 << 20;
    ctx.keys.space().growth.room().saturating_add(PACKING_BYTES)
}

/// Shows the elements of a list, and returns their bytes.
fn visit_pieces(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    mut visit: impl FnMut(&[u8]),
) -> Result<usize, CommandError> {
    let (mut text, mut bytes) = (IntText::new(), 0);
    for piece in ctx.keys.list(key)?.into_iter().flat_map(|list| list.iter()) {
        let piece = piece.bytes(&mut text);
        visit(piece);
        bytes += piece.len();
    }
    Ok(bytes)
}

/// One behind the other. Each is freed when it has been read.
struct Pieces<I> {
    rest: I,
    present: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Vec<u8>>> Read for Pieces<I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.present.position() == self.present.get_ref().len() as u64 {
            let Some(next) = self.rest.next() else { return Ok(0) };
            self.present = Cursor::new(next);
        }
        self.present.read(into)
    }
}

fn payload_error(error: rdb::Error) -> CommandError {
    match error {
        rdb::Error::Version(_) | rdb::Error::Checksum => {
            CommandError::Text("ERR DUMP payload version or checksum are wrong")
        }
        rdb::Error::NotSupported(what) => {
            CommandError::Owned(format!("ERR restoring {what} is not supported yet"))
        }
        rdb::Error::NoRoom => CommandError::Text(OUT_OF_MEMORY),
        rdb::Error::Io(_)
        | rdb::Error::Truncated
        | rdb::Error::Corrupt(_)
        | rdb::Error::Type(_) => CommandError::Text("ERR Bad data format"),
    }
}

#[derive(Default)]
struct Options {
    join: bool,
    replace: bool,
    absolute: bool,
    idle_s: Option<u32>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = args;
        while let Some((&option, mut after)) = rest.split_first() {
            if is_option(option, "REPLACE") {
                options.replace = true;
            } else if is_option(option, "JOIN") {
                options.join = true;
            } else if is_option(option, "ABSTTL") {
                options.absolute = true;
            } else if is_option(option, "IDLETIME")
                && !after.is_empty()
                && options.frequency.is_none()
            {
                let idle = u64::try_from(int_arg(after[0])?)
                    .map_err(|_| CommandError::Text("ERR Invalid IDLETIME value, must be >= 0"))?;
                options.idle_s = Some(u32::try_from(idle).unwrap_or(u32::MAX));
                after = &after[1..];
            } else if is_option(option, "FREQ") && !after.is_empty() && options.idle_s.is_none() {
                let frequency = u8::try_from(int_arg(after[0])?).map_err(|_| {
                    CommandError::Text("ERR Invalid FREQ value, must be >= 0 and <= 255")
                })?;
                options.frequency = Some(frequency);
                after = &after[1..];
            } else {
                return Err(CommandError::Syntax);
            }
            rest = after;
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use crate::rdb::payload;
    use crate::testing::*;
    use crate::types::ValueRef;

    fn dump(text: &[u8]) -> Vec<u8> {
        payload::write(ValueRef::Str(text), 0, false)
    }

    #[test]
    fn several_keys_are_restored_over_or_beside_those_that_exist() {
        for (mode, expected) in
            [("REPLACE", "$3\r\nnew\r\n$-1\r\n"), ("NX", "$3\r\nold\r\n$3\r\nold\r\n")]
        {
            let (mut client, new) = (Client::new(), dump(b"new"));
            client.run("MSET there old expired old");
            let mut words = vec![b"MRESTORE", mode.as_bytes()];
            let numbered: Vec<_> = (0..100).map(|number| number.to_string()).collect();
            let keys = [("there", "0"), ("expired", "1"), ("dated", "9000000")];
            for (key, at) in keys.into_iter().chain(numbered.iter().map(|key| (&key[..], "0"))) {
                words.extend([key.as_bytes(), at.as_bytes(), &new]);
            }
            assert_eq!(client.words(&words), "+OK\r\n");
            assert_eq!(client.run("MGET there expired"), format!("*2\r\n{expected}"));
            assert_eq!(client.run("PEXPIRETIME dated"), ":9000000\r\n");
            assert_eq!(client.run(&format!("EXISTS {}", numbered.join(" "))), ":100\r\n");
        }
    }

    #[test]
    fn if_one_key_is_refused_none_is_restored() {
        let (good, long) = (dump(b"value"), dump(&[7; 600_000]));
        let mut client = Client { room: Some(1_000_000), ..Client::new() };
        let cases: [(&[&[u8]], &str); 5] = [
            (&[b"NX", b"a", b"0", &good, b"b", b"0", &good[2..]], "-ERR DUMP payload"),
            (&[b"NX", b"a", b"0", &good, b"b", b"-1", &good], "-ERR Invalid TTL"),
            (&[b"NX", b"a", b"0", &good, b"b"], "-ERR wrong number of arguments"),
            (&[b"XX", b"a", b"0", &good], "-ERR syntax error"),
            (&[b"NX", b"a", b"0", &long, b"b", b"0", &long], "-OOM"),
        ];
        for (words, error) in cases {
            let reply = client.words(&[&[&b"MRESTORE"[..]], words].concat());
            assert!(reply.starts_with(error), "{reply}");
            assert_eq!(client.shard.engine.key_count(0), 0);
        }
    }
}
