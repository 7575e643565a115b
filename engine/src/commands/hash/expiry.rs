//! Fields of hashes that expire.
//!
//! Where versions of Redis have different errors, these are those of 8.

use crate::commands::error::CommandError;
use crate::commands::{Command, CommandResult, Ctx, is_option};
use crate::memory::growth;
use crate::store::Keys;
use crate::types::hash::Hash;
use crate::types::num::{int_arg, parse_i64};
use holdfast_proto::events::EventClasses;
use holdfast_proto::text;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("hexpire", |ctx, args| hexpire(ctx, args, Unit::SECONDS)),
    Command::new("hexpireat", |ctx, args| hexpire(ctx, args, Unit::UNIX_SECONDS)),
    Command::new("hexpiretime", |ctx, args| httl(ctx, args, Unit::UNIX_SECONDS)),
    Command::new("hgetdel", hgetdel),
    Command::new("hgetex", hgetex),
    Command::new("hpersist", hpersist),
    Command::new("hpexpire", |ctx, args| hexpire(ctx, args, Unit::MILLIS)),
    Command::new("hpexpireat", |ctx, args| hexpire(ctx, args, Unit::UNIX_MILLIS)),
    Command::new("hpexpiretime", |ctx, args| httl(ctx, args, Unit::UNIX_MILLIS)),
    Command::new("hpttl", |ctx, args| httl(ctx, args, Unit::MILLIS)),
    Command::new("hsetex", hsetex),
    Command::new("httl", |ctx, args| httl(ctx, args, Unit::SECONDS)),
];

/// The latest moment at which a field may expire, in ms since the Unix epoch.
const LATEST_MS: i64 = (1 << 46) - 1;

/// How a time is given or shown.
#[derive(Clone, Copy)]
struct Unit {
    seconds: bool,
    absolute: bool,
}

impl Unit {
    const SECONDS: Self = Self { seconds: true, absolute: false };
    const MILLIS: Self = Self { seconds: false, absolute: false };
    const UNIX_SECONDS: Self = Self { seconds: true, absolute: true };
    const UNIX_MILLIS: Self = Self { seconds: false, absolute: true };

    fn base_ms(self, keys: &Keys<'_>) -> i64 {
        if self.absolute { 0 } else { keys.clock_ms() as i64 }
    }

    /// The deadline that an argument means.
    fn deadline(self, time: &[u8], keys: &Keys<'_>, command: &str) -> Result<u64, CommandError> {
        let time = int_arg(time)?;
        if time < 0 {
            return Err(CommandError::Text("ERR invalid expire time, must be >= 0"));
        }
        let moment = time
            .checked_mul(if self.seconds { 1000 } else { 1 })
            .and_then(|ms| ms.checked_add(self.base_ms(keys)))
            .filter(|&moment| moment <= LATEST_MS);
        let Some(moment) = moment else {
            let error = format!("ERR invalid expire time in '{command}' command");
            return Err(CommandError::Owned(error));
        };
        Ok(moment.saturating_sub(keys.clock_ahead_ms()).max(0) as u64)
    }

    /// A deadline that is not due, as HTTL and its kin show it.
    fn show(self, deadline_ms: u64, keys: &Keys<'_>) -> i64 {
        let moment = deadline_ms.saturating_add_signed(keys.clock_ahead_ms()) as i64;
        let ms = moment - self.base_ms(keys);
        if self.seconds { (ms + 999) / 1000 } else { ms }
    }
}

/// Answers for a field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

// ---- arguments -----------------------------------------------------------------------------------

/// `FIELDS numfields field [field ...]` at the end of a command that has nothing else.
fn only_fields<'a, 'b>(args: &'a [&'b [u8]]) -> Result<&'a [&'b [u8]], CommandError> {
    const NO_FIELDS: &str = "ERR Mandatory argument FIELDS is missing or not at the right position";
    if !is_option(args[2], "FIELDS") {
        return Err(CommandError::Text(NO_FIELDS));
    }
    let count = parse_i64(args[3])
        .filter(|&count| count > 0)
        .ok_or(CommandError::Text("ERR Number of fields must be a positive integer"))?;
    if count as usize != args.len() - 4 {
        let error = "ERR The `numfields` parameter must match the number of arguments";
        return Err(CommandError::Text(error));
    }
    Ok(&args[4..])
}

type Arguments<'a, 'b> = &'a [&'b [u8]];

/// `numfields` and what follows it at the front of `args`: the elements of so many fields, and the rest.
fn counted<'a, 'b>(
    args: &'a [&'b [u8]],
    width: usize,
    invalid: &'static str,
) -> Result<(Arguments<'a, 'b>, Arguments<'a, 'b>), CommandError> {
    let count = parse_i64(args[0]).filter(|&count| (1..=i64::from(i32::MAX)).contains(&count));
    let count = count.ok_or(CommandError::Text(invalid))? as usize;
    args[1..]
        .split_at_checked(count * width)
        .ok_or(CommandError::Text("ERR wrong number of arguments"))
}

const FIELDS_TWICE: CommandError =
    CommandError::Text("ERR FIELDS keyword specified multiple times");
const FIELDS_MISSING: CommandError = CommandError::Text("ERR missing FIELDS argument");

fn unknown_argument(arg: &[u8]) -> CommandError {
    CommandError::quoting(&[b"ERR unknown argument: ", arg])
}

/// What HGETEX and HSETEX do with deadlines.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    /// HGETEX leaves them, HSETEX takes them.
    Unsaid,
    At(u64),
    Persist,
    Keep,
}

/// The arguments of HGETEX and HSETEX.
struct Options<'a, 'b> {
    expiry: Expiry,
    /// FXX: all fields must exist; FNX: none may.
    fields_exist: Option<bool>,
    /// Valkey's XX and NX, for the key.
    key_exists: Option<bool>,
    /// Fields, each with its value where it has one.
    fields: &'a [&'b [u8]],
}

impl<'a, 'b> Options<'a, 'b> {
    /// `sets`: it is HSETEX.
    fn parse(args: &'a [&'b [u8]], keys: &Keys<'_>, sets: bool) -> Result<Self, CommandError> {
        let mut options =
            Self { expiry: Expiry::Unsaid, fields_exist: None, key_exists: None, fields: &[] };
        let command = if sets { "hsetex" } else { "hgetex" };
        let mut rest = &args[2..];
        while let Some((&arg, after)) = rest.split_first() {
            rest = after;
            if is_option(arg, "FIELDS") {
                if !options.fields.is_empty() {
                    return Err(FIELDS_TWICE);
                }
                if after.is_empty() {
                    return Err(CommandError::Arity(command.to_owned()));
                }
                let width = if sets { 2 } else { 1 };
                (options.fields, rest) = counted(after, width, "ERR invalid number of fields")?;
            } else if let Some(unit) = unit_option(arg) {
                options.check_unsaid(sets)?;
                let missing = CommandError::Text("ERR missing expire time");
                let (time, after) = after.split_first().ok_or(missing)?;
                options.expiry = Expiry::At(unit.deadline(time, keys, command)?);
                rest = after;
            } else if !sets && is_option(arg, "PERSIST") {
                options.check_unsaid(sets)?;
                options.expiry = Expiry::Persist;
            } else if sets && is_option(arg, "KEEPTTL") {
                options.check_unsaid(sets)?;
                options.expiry = Expiry::Keep;
            } else if sets && (is_option(arg, "FXX") || is_option(arg, "FNX")) {
                if options.fields_exist.is_some() {
                    let error = "ERR Only one of FXX or FNX arguments can be specified";
                    return Err(CommandError::Text(error));
                }
                options.fields_exist = Some(is_option(arg, "FXX"));
            } else if sets && (is_option(arg, "XX") || is_option(arg, "NX")) {
                if options.key_exists.is_some() {
                    return Err(CommandError::Syntax);
                }
                options.key_exists = Some(is_option(arg, "XX"));
            } else {
                return Err(unknown_argument(arg));
            }
        }
        if options.fields.is_empty() { Err(FIELDS_MISSING) } else { Ok(options) }
    }

    fn check_unsaid(&self, sets: bool) -> CommandResult {
        match (self.expiry, sets) {
            (Expiry::Unsaid, _) => Ok(()),
            (_, true) => Err(CommandError::Text(
                "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
            )),
            (_, false) => Err(CommandError::Text(
                "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
            )),
        }
    }
}

fn unit_option(arg: &[u8]) -> Option<Unit> {
    let units = [
        ("EX", Unit::SECONDS),
        ("PX", Unit::MILLIS),
        ("EXAT", Unit::UNIX_SECONDS),
        ("PXAT", Unit::UNIX_MILLIS),
    ];
    units.into_iter().find(|(name, _)| is_option(arg, name)).map(|(_, unit)| unit)
}

/// NX, XX, GT or LT of HEXPIRE.
#[derive(Clone, Copy)]
enum Condition {
    Missing,
    Present,
    Greater,
    Less,
}

impl Condition {
    fn parse(arg: &[u8]) -> Result<Self, CommandError> {
        let conditions = [
            ("NX", Self::Missing),
            ("XX", Self::Present),
            ("GT", Self::Greater),
            ("LT", Self::Less),
        ];
        let found = conditions.into_iter().find(|(name, _)| is_option(arg, name));
        found.map(|(_, condition)| condition).ok_or_else(|| unknown_argument(arg))
    }

    /// No deadline counts as infinitely late.
    fn allows(self, old: Option<u64>, new: u64) -> bool {
        match self {
            Self::Missing => old.is_none(),
            Self::Present => old.is_some(),
            Self::Greater => old.is_some_and(|old| new > old),
            Self::Less => old.is_none_or(|old| new < old),
        }
    }
}

/// `key time [NX | XX | GT | LT] FIELDS numfields field [field ...]`, in any order from the third on: the
/// condition and the fields.
#[allow(clippy::type_complexity)] // A name would say less.
fn hexpire_args<'a, 'b>(
    args: &'a [&'b [u8]],
) -> Result<(Option<Condition>, &'a [&'b [u8]]), CommandError> {
    let (mut condition, mut conditions) = (None, 0);
    let mut fields: &[&[u8]] = &[];
    let mut rest = &args[3..];
    while let Some((&arg, after)) = rest.split_first() {
        rest = after;
        if !is_option(arg, "FIELDS") {
            condition = Some(Condition::parse(arg)?);
            conditions += 1;
            continue;
        }
        if !fields.is_empty() {
            return Err(FIELDS_TWICE);
        }
        if after.len() < 2 {
            let error = "ERR FIELDS requires at least numfields and one field argument";
            return Err(CommandError::Text(error));
        }
        let invalid = "ERR Parameter `numFields` should be greater than 0";
        (fields, rest) = counted(after, 1, invalid)?;
    }
    if fields.is_empty() {
        return Err(FIELDS_MISSING);
    }
    if conditions > 1 {
        return Err(CommandError::Text("ERR Multiple condition flags specified"));
    }
    Ok((condition, fields))
}

// ---- deadlines -----------------------------------------------------------------------------------

fn hexpire(ctx: &mut Ctx<'_>, args: &[&[u8]], unit: Unit) -> CommandResult {
    let key = args[1];
    ctx.keys.hash_mut(key)?;
    let command = text::of(args[0]).to_lowercase();
    let deadline = unit.deadline(args[2], &ctx.keys, &command)?;
    let (condition, fields) = hexpire_args(args)?;
    let is_past = deadline <= ctx.keys.now_ms();
    if !is_past {
        growth::tolerate_elements(&mut ctx.keys, fields.len())?;
    }
    ctx.keys.forget_due(key, fields);
    let (mut set, mut deleted) = (0, 0);
    let mut hash = ctx.keys.hash_mut(key)?;
    ctx.reply.array(fields.len());
    for field in fields {
        let found = hash.as_deref_mut().and_then(|hash| Some((hash.get_dated(field)?.1, hash)));
        let answer = match found {
            None => NO_FIELD,
            Some((old, _)) if condition.is_some_and(|c| !c.allows(old, deadline)) => NOT_MET,
            Some((_, hash)) if is_past => {
                hash.remove(field);
                deleted += 1;
                DELETED
            }
            Some((_, hash)) => {
                hash.set_deadline(field, Some(deadline));
                set += 1;
                DONE
            }
        };
        ctx.reply.int(answer);
    }
    if set + deleted > 0 {
        let event = if deleted > 0 { "hdel" } else { "hexpire" };
        ctx.keys.changed_by(key, EventClasses::HASH, event);
    }
    Ok(())
}

fn hpersist(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let key = args[1];
    ctx.keys.hash_mut(key)?;
    let fields = only_fields(args)?;
    ctx.keys.forget_due(key, fields);
    let mut hash = ctx.keys.hash_mut(key)?;
    let mut changed = false;
    ctx.reply.array(fields.len());
    for field in fields {
        let found = hash.as_deref_mut().and_then(|hash| Some((hash.get_dated(field)?.1, hash)));
        ctx.reply.int(match found {
            None => NO_FIELD,
            Some((None, _)) => NO_DEADLINE,
            Some((Some(_), hash)) => {
                hash.set_deadline(field, None);
                changed = true;
                DONE
            }
        });
    }
    if changed {
        ctx.keys.changed_by(key, EventClasses::HASH, "hpersist");
    }
    Ok(())
}

/// HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
fn httl(ctx: &mut Ctx<'_>, args: &[&[u8]], unit: Unit) -> CommandResult {
    let hash = ctx.keys.live_hash(args[1])?;
    let fields = only_fields(args)?;
    let deadlines: Vec<Option<Option<u64>>> =
        fields.iter().map(|field| hash.get_dated(field).map(|(_, deadline)| deadline)).collect();
    ctx.reply.array(fields.len());
    for deadline in deadlines {
        ctx.reply.int(match deadline {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => unit.show(at, &ctx.keys),
        });
    }
    Ok(())
}

// ---- values and deadlines ------------------------------------------------------------------------

fn hgetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let key = args[1];
    ctx.keys.hash_mut(key)?;
    let Options { expiry, fields, .. } = Options::parse(args, &ctx.keys, false)?;
    let now_ms = ctx.keys.now_ms();
    if matches!(expiry, Expiry::At(at) if at > now_ms) {
        growth::tolerate_elements(&mut ctx.keys, fields.len())?;
    }
    ctx.keys.forget_due(key, fields);
    let mut hash = ctx.keys.hash_mut(key)?;
    let mut event = None;
    ctx.reply.array(fields.len());
    for field in fields {
        let Some((value, old)) = hash.as_deref().and_then(|hash| hash.get_dated(field)) else {
            ctx.reply.null();
            continue;
        };
        ctx.reply.item(value);
        let Some(hash) = hash.as_deref_mut() else { continue };
        match expiry {
            Expiry::At(at) if at <= now_ms => {
                hash.remove(field);
                event = event.or(Some("hdel"));
            }
            Expiry::At(at) => {
                hash.set_deadline(field, Some(at));
                event = Some("hexpire");
            }
            Expiry::Persist if old.is_some() => {
                hash.set_deadline(field, None);
                event = Some("hpersist");
            }
            Expiry::Persist | Expiry::Unsaid | Expiry::Keep => {}
        }
    }
    if let Some(event) = event {
        ctx.keys.changed_by(key, EventClasses::HASH, event);
    }
    Ok(())
}

fn hgetdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let key = args[1];
    ctx.keys.hash_mut(key)?;
    let fields = only_fields(args)?;
    ctx.keys.forget_due(key, fields);
    let mut hash = ctx.keys.hash_mut(key)?;
    let mut deleted = false;
    ctx.reply.array(fields.len());
    for field in fields {
        ctx.reply.item_or_null(hash.as_deref().and_then(|hash| hash.get(field)));
        deleted |= hash.as_deref_mut().is_some_and(|hash| hash.remove(field));
    }
    if deleted {
        ctx.keys.changed_by(key, EventClasses::HASH, "hdel");
    }
    Ok(())
}

fn hsetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let key = args[1];
    let options = Options::parse(args, &ctx.keys, true)?;
    let (pairs, _) = options.fields.as_chunks::<2>();
    let names: Vec<&[u8]> = pairs.iter().map(|[field, _]| *field).collect();
    let key_exists = ctx.keys.hash_mut(key)?.is_some();
    ctx.keys.forget_due(key, &names);
    let hash = ctx.keys.hash_mut(key)?;
    let exists = |field: &&[u8]| hash.as_ref().is_some_and(|hash| hash.contains(field));
    let allowed = options.key_exists.is_none_or(|wanted| wanted == key_exists)
        && options.fields_exist.is_none_or(|wanted| names.iter().all(|f| exists(f) == wanted));
    if !allowed {
        ctx.reply.flag(false);
        return Ok(());
    }
    let (now_ms, limits) = (ctx.keys.now_ms(), ctx.limits);
    let set = |hash: &mut Hash, field: &[u8], value: &[u8]| {
        let deadline = match options.expiry {
            Expiry::At(at) => Some(at),
            Expiry::Keep => hash.get_dated(field).and_then(|(_, deadline)| deadline),
            Expiry::Unsaid | Expiry::Persist => None,
        };
        hash.set(field, value, limits);
        if deadline.is_some_and(|at| at <= now_ms) {
            hash.remove(field);
        } else if deadline.is_some() {
            hash.set_deadline(field, deadline);
        }
    };
    let hash = ctx.keys.hash_or_new(key)?;
    pairs.iter().for_each(|[field, value]| set(hash, field, value));
    ctx.keys.notify(EventClasses::HASH, "hset", key);
    match options.expiry {
        Expiry::At(at) => {
            let event = if at <= now_ms { "hdel" } else { "hexpire" };
            ctx.keys.changed_by(key, EventClasses::HASH, event);
        }
        _ => {
            ctx.keys.modified(key);
        }
    }
    ctx.reply.flag(true);
    Ok(())
}
