//! SCAN, KEYS and RANDOMKEY; and the options that the other scans share.

use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::memory::scratch::Scratch;
use crate::store::entry::{Deadline, Entry};
use crate::store::table::Keyed;
use crate::store::{Clock, Db, Keys};
use crate::types::num::int_arg;
use crate::types::packed::Item;
use holdfast_proto::glob;
use holdfast_proto::slot::SLOT_COUNT;

pub(super) const COMMANDS: &[Command] =
    &[Command::new("keys", keys), Command::new("randomkey", randomkey), Command::new("scan", scan)];

/// MATCH, COUNT, TYPE (SCAN only), NOVALUES (HSCAN only) and NOSCORES (ZSCAN only).
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    search: glob::Search,
    /// How many elements are wanted per call, at least 1.
    pub(crate) count: usize,
    pub(crate) type_name: Option<&'a [u8]>,
    pub(crate) no_values: bool,
    pub(crate) no_scores: bool,
}

impl<'a> ScanOptions<'a> {
    /// The arguments after the cursor. A `*` pattern is no pattern.
    pub(crate) fn parse(args: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut options = Self {
            pattern: None,
            search: glob::Search::of_data(),
            count: 10,
            type_name: None,
            no_values: false,
            no_scores: false,
        };
        let mut args = args.iter();
        while let Some(&arg) = args.next() {
            if is_option(arg, "NOVALUES") {
                options.no_values = true;
                continue;
            }
            if is_option(arg, "NOSCORES") {
                options.no_scores = true;
                continue;
            }
            let value = *args.next().ok_or(CommandError::Syntax)?;
            if is_option(arg, "COUNT") {
                let count = int_arg(value)?;
                options.count = usize::try_from(count)
                    .ok()
                    .filter(|&count| count > 0)
                    .ok_or(CommandError::Syntax)?;
            } else if is_option(arg, "MATCH") {
                options.pattern = (value != b"*").then_some(value);
            } else if is_option(arg, "TYPE") {
                options.type_name = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| self.search.matches(pattern, text))
    }

    /// The command's result.
    pub(crate) fn end(&self) -> CommandResult {
        end_search(&self.search)
    }
}

/// Matching has a bound, or a command would be taken for one that never ends, which costs a process.
fn end_search(search: &glob::Search) -> CommandResult {
    if search.is_given_up() { Err(CommandError::Text(glob::TOO_SLOW)) } else { Ok(()) }
}

/// The cursor argument of a scan, as C's `strtoul` reads it: a sign is allowed, a NUL ends it, no
/// text is 0.
pub(crate) fn cursor_arg(text: &[u8]) -> Result<u64, CommandError> {
    const INVALID: CommandError = CommandError::Text("ERR invalid cursor");
    let (negative, digits) = match &text[..memchr::memchr(0, text).unwrap_or(text.len())] {
        [] => return Ok(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(INVALID);
    }
    let digits = std::str::from_utf8(digits).map_err(|_| INVALID)?;
    let cursor: u64 = digits.parse().map_err(|_| INVALID)?;
    Ok(if negative { cursor.wrapping_neg() } else { cursor })
}

/// Bits of a SCAN cursor that name the slot; the others are the position inside the slot.
const SLOT_BITS: u32 = SLOT_COUNT.trailing_zeros();

fn scan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let mut cursor = cursor_arg(args[1])?;
    let options = ScanOptions::parse(&args[2..])?;
    if options.no_values || options.no_scores {
        return Err(CommandError::Syntax);
    }
    let (mut found, mut scratch) = (Vec::new(), Scratch::of(&mut ctx.keys));
    let (mut living, db) = (Living::at(ctx.keys.clock()), usize::from(ctx.keys.db()));
    let db = &ctx.keys.space().dbs[db];
    // Empty buckets count too, so that a sparse table cannot hold up others.
    for _ in 0..options.count.saturating_mul(10) {
        let before = found.len();
        cursor = scan_bucket(db, cursor, &mut found);
        // The count is a hint. Each name is held here and in the reply.
        let new = found[before..].iter().flat_map(|entry| [entry.key(); 2]);
        let fits = new.map(Item::Bytes).all(|key| scratch.take(key));
        if cursor == 0 || found.len() >= options.count || !fits {
            break;
        }
    }
    let is_wanted = |entry: &Entry| {
        options
            .type_name
            .is_none_or(|name| name.eq_ignore_ascii_case(entry.value().type_name().as_bytes()))
    };
    // What is due stays where it is: which keys a step meets may depend on the tables' layout.
    found.retain(|entry| options.matches(entry.key()) && living.has(entry) && is_wanted(entry));
    ctx.reply.array(2);
    ctx.reply.bulk_unsigned(cursor);
    ctx.reply.array(found.len());
    found.iter().for_each(|entry| ctx.reply.bulk(entry.key()));
    living.end(&mut ctx.keys);
    options.end()
}

/// Filters expired keys out of a scan, and notes those whose expiry the log has not reached yet.
struct Living {
    clock: Clock,
    saw_due: bool,
}

impl Living {
    fn at(clock: Clock) -> Self {
        Self { clock, saw_due: false }
    }

    fn has(&mut self, entry: &Entry) -> bool {
        let due_ms = entry.expire_at().map(Deadline::ms).filter(|at| *at <= self.clock.now_ms);
        self.saw_due |= due_ms.is_some_and(|at| at > self.clock.applied_ms);
        due_ms.is_none()
    }

    fn end(self, keys: &mut Keys<'_>) {
        if self.saw_due {
            keys.note_due();
        }
    }
}

/// Adds the keys of one bucket; returns the cursor of the next, 0 at the end.
fn scan_bucket<'a>(db: &'a Db, cursor: u64, found: &mut Vec<&'a Entry>) -> u64 {
    let wanted = (cursor % u64::from(SLOT_COUNT)) as usize;
    let Some(slot) = db.next_occupied(wanted) else { return 0 };
    let inner = if slot == wanted { cursor >> SLOT_BITS } else { 0 };

    let next = db.slot(slot).map_or(0, |keys| keys.entries.scan(inner, |entry| found.push(entry)));
    if next != 0 {
        return next << SLOT_BITS | slot as u64;
    }
    db.next_occupied(slot + 1).map_or(0, |slot| slot as u64)
}

fn keys(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let pattern = args[1];
    let mut living = Living::at(ctx.keys.clock());
    let db = usize::from(ctx.keys.db());
    let mut found: Vec<&[u8]> = Vec::new();

    let search = glob::Search::of_data();
    for (_, keys) in ctx.keys.space().dbs[db].slots() {
        keys.entries.for_each(|entry| {
            if (pattern == b"*" || search.matches(pattern, entry.key())) && living.has(entry) {
                found.push(entry.key());
            }
        });
    }
    end_search(&search)?;
    ctx.reply.array(found.len());
    found.iter().for_each(|key| ctx.reply.bulk(key));
    living.end(&mut ctx.keys);
    Ok(())
}

/// How often an expired key is drawn before RANDOMKEY gives up.
const RANDOMKEY_TRIES: usize = 100;

fn randomkey(ctx: &mut Ctx<'_>, _args: &[&[u8]]) -> CommandResult {
    for _ in 0..RANDOMKEY_TRIES {
        let db = usize::from(ctx.keys.db());
        let Some(key) = ctx.keys.space().dbs[db].random_key(&mut ctx.rng) else { break };
        if ctx.keys.exists(&key) {
            ctx.reply.bulk(&key);
            return Ok(());
        }
    }
    ctx.reply.null();
    Ok(())
}
