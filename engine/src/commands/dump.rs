//! DUMP and RESTORE.

use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::memory::growth::OUT_OF_MEMORY;
use crate::rdb::{self, payload};
use crate::store::entry::Deadline;
use crate::types::list::End;
use crate::types::num::int_arg;
use crate::types::packed::IntText;
use crate::types::{Value, ValueRef};
use holdfast_proto::events::EventClasses;
use std::io::{self, Cursor, Read};

pub(super) const COMMANDS: &[Command] =
    &[Command::new("dump", dump), Command::new("restore", restore)];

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
    const NEGATIVE_TTL: CommandError = CommandError::Text("ERR Invalid TTL value, must be >= 0");
    let (key, ttl, payload) = (args[1], args[2], args[3]);
    let options = Options::parse(&args[4..])?;
    if !options.replace && ctx.keys.exists(key) {
        return Err(BUSY_KEY);
    }
    let ttl = u64::try_from(int_arg(ttl)?).map_err(|_| NEGATIVE_TTL)?;
    let (value, freed) = match options.join {
        false => (unpack(ctx, payload)?, 0),
        true => join(ctx, key, payload)?,
    };
    let now_ms = ctx.keys.now_ms();
    let expire_at = match ttl {
        0 => None,
        at if options.absolute => {
            Some(Deadline::moment(at.saturating_add_signed(-ctx.keys.clock_ahead_ms())))
        }
        ttl => Some(Deadline::after(now_ms.saturating_add(ttl))),
    };
    if expire_at.is_some_and(|at| at.ms() <= now_ms) {
        // Only REPLACE gets here with an old key: it is gone, and so is the new one already.
        ctx.keys.delete(key);
    } else {
        ctx.keys.space().growth.add(ValueRef::from(&value).memory().saturating_sub(freed))?;
        ctx.keys.replace(key, value, expire_at);
        ctx.keys.notify(EventClasses::GENERIC, "restore", key);
        ctx.keys.restore_access(key, options.idle_s, options.frequency);
    }
    ctx.reply.ok();
    Ok(())
}

fn unpack(ctx: &mut Ctx<'_>, payload: &[u8]) -> Result<Value, CommandError> {
    let ahead_ms = ctx.keys.clock_ahead_ms();
    let room = unpack_room(ctx);
    payload::read_within(payload, ahead_ms, ctx.limits, room).map_err(payload_error)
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
    let body = check.end().map_err(payload_error)?;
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
        rdb::Error::Io(_) | rdb::Error::Truncated | rdb::Error::Corrupt(_) => {
            CommandError::Text("ERR Bad data format")
        }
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
