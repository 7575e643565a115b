//! INCREX: a counter with bounds and an expiry, in integers or in long doubles.

use super::expiry::{ExpiryOption, ExpiryUnit};
use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::store::NewExpiry;
use crate::store::entry::Deadline;
use crate::types::StrRef;
use crate::types::num::{LongDouble, parse_i64};
use holdfast_proto::events::EventClasses;
use std::cmp::Ordering;

pub(super) const COMMANDS: &[Command] = &[Command::new("increx", increx)];

/// What can be counted in.
trait Number: Copy {
    const ZERO: Self;
    const ONE: Self;
    const LEAST: Self;
    const MOST: Self;
    /// What an argument or a stored value is not, if it is none.
    const KIND: &'static str;
    const TOO_MUCH: &'static str;
    const EVENT: &'static str;

    /// A bound.
    fn parse(text: &[u8]) -> Option<Self>;
    /// A stored value or an increment. The error has a word for what it is.
    fn finite(text: &[u8], what: &str) -> Result<Self, CommandError>;
    /// `None`: beyond the type.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn compare(self, other: Self) -> Ordering;
    fn store(self, ctx: &mut Ctx<'_>, key: &[u8]);
    fn reply(self, ctx: &mut Ctx<'_>);
}

impl Number for i64 {
    const ZERO: Self = 0;
    const ONE: Self = 1;
    const LEAST: Self = Self::MIN;
    const MOST: Self = Self::MAX;
    const KIND: &'static str = "is not an integer or out of range";
    const TOO_MUCH: &'static str = "ERR applied increment would overflow";
    const EVENT: &'static str = "incrby";

    fn parse(text: &[u8]) -> Option<Self> {
        parse_i64(text)
    }

    fn finite(text: &[u8], what: &str) -> Result<Self, CommandError> {
        parse_i64(text).ok_or_else(|| CommandError::Owned(format!("ERR {what} {}", Self::KIND)))
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn compare(self, other: Self) -> Ordering {
        self.cmp(&other)
    }

    fn store(self, ctx: &mut Ctx<'_>, key: &[u8]) {
        let mut digits = itoa::Buffer::new();
        ctx.keys.insert_string(key, digits.format(self).as_bytes(), NewExpiry::Keep);
    }

    fn reply(self, ctx: &mut Ctx<'_>) {
        ctx.reply.int(self);
    }
}

impl Number for LongDouble {
    const ZERO: Self = Self::ZERO;
    const ONE: Self = Self::ONE;
    const LEAST: Self = Self::MAX.negated();
    const MOST: Self = Self::MAX;
    const KIND: &'static str = "is not a valid float";
    const TOO_MUCH: &'static str = "ERR applied increment would be Infinity";
    const EVENT: &'static str = "incrbyfloat";

    fn parse(text: &[u8]) -> Option<Self> {
        Self::parse(text)
    }

    fn finite(text: &[u8], what: &str) -> Result<Self, CommandError> {
        match Self::parse(text) {
            None => Err(CommandError::Owned(format!("ERR {what} {}", Self::KIND))),
            Some(value) if value.is_infinite() => {
                let what = if what == INCREMENT { "BYFLOAT increment" } else { what };
                Err(CommandError::Owned(format!("ERR {what} cannot be Infinity")))
            }
            Some(value) => Ok(value),
        }
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.add(other).filter(|sum| !sum.is_infinite())
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.plus(other.negated())
    }

    fn compare(self, other: Self) -> Ordering {
        self.order(other)
    }

    fn store(self, ctx: &mut Ctx<'_>, key: &[u8]) {
        ctx.keys.insert_text(key, self.to_text().as_bytes());
    }

    fn reply(self, ctx: &mut Ctx<'_>) {
        ctx.reply.number_text(&self.to_text());
    }
}

const INCREMENT: &str = "Increment";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry<'a> {
    Leave,
    Persist,
    Time(ExpiryUnit, &'a [u8]),
}

struct Options<'a> {
    /// The increment, and whether it is BYFLOAT's.
    by: Option<(&'a [u8], bool)>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturate: bool,
    expiry: Expiry<'a>,
    /// ENX: the expiry is only for keys that have none.
    if_no_expiry: bool,
    /// Valkey's XX and NX.
    exists: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut options = Self {
            by: None,
            lower: None,
            upper: None,
            saturate: false,
            expiry: Expiry::Leave,
            if_no_expiry: false,
            exists: None,
        };
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or(CommandError::Syntax);
            let unit = ExpiryUnit::parse(arg);
            if (is_option(arg, "BYINT") || is_option(arg, "BYFLOAT")) && options.by.is_none() {
                options.by = Some((value()?, is_option(arg, "BYFLOAT")));
            } else if is_option(arg, "LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is_option(arg, "UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is_option(arg, "SATURATE") {
                options.saturate = true;
            } else if is_option(arg, "ENX") && options.expiry != Expiry::Persist {
                options.if_no_expiry = true;
            } else if is_option(arg, "PERSIST")
                && options.expiry == Expiry::Leave
                && !options.if_no_expiry
            {
                options.expiry = Expiry::Persist;
            } else if (is_option(arg, "XX") || is_option(arg, "NX")) && options.exists.is_none() {
                options.exists = Some(is_option(arg, "XX"));
            } else if let (Some(unit), Expiry::Leave) = (unit, options.expiry) {
                options.expiry = Expiry::Time(unit, value()?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if options.if_no_expiry && options.expiry == Expiry::Leave {
            return Err(CommandError::Text("ERR ENX flag requires an expiration"));
        }
        Ok(options)
    }

    fn bound<N: Number>(text: Option<&[u8]>, name: &str, none: N) -> Result<N, CommandError> {
        let Some(text) = text else { return Ok(none) };
        N::parse(text).ok_or_else(|| CommandError::Owned(format!("ERR {name} {}", N::KIND)))
    }
}

fn increx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let options = Options::parse(&args[2..])?;
    match options.by {
        Some((by, true)) => count(ctx, args[1], LongDouble::finite(by, INCREMENT)?, &options),
        Some((by, false)) => count(ctx, args[1], i64::finite(by, INCREMENT)?, &options),
        None => count(ctx, args[1], i64::ONE, &options),
    }
}

fn count<N: Number>(ctx: &mut Ctx<'_>, key: &[u8], by: N, options: &Options<'_>) -> CommandResult {
    let lower = Options::bound(options.lower, "LBOUND", N::LEAST)?;
    let upper = Options::bound(options.upper, "UBOUND", N::MOST)?;
    if lower.compare(upper) == Ordering::Greater {
        return Err(CommandError::Text("ERR LBOUND can't be greater than UBOUND"));
    }
    let deadline = match options.expiry {
        Expiry::Time(unit, time) => {
            Some(ExpiryOption::Time(unit, time).deadline("increx", &ctx.keys)?)
        }
        _ => None,
    };
    let stored = ctx.keys.string(key)?;
    let exists = stored.is_some();
    let old = stored.map(value_of).transpose()?.unwrap_or(N::ZERO);
    let up = by.compare(N::ZERO) == Ordering::Greater;
    let (new, inside) = match old.plus(by) {
        None => (if up { upper } else { lower }, false),
        Some(sum) if sum.compare(upper) == Ordering::Greater => (upper, false),
        Some(sum) if sum.compare(lower) == Ordering::Less => (lower, false),
        Some(sum) => (sum, true),
    };
    let applies = options.exists.is_none_or(|wanted| wanted == exists);
    let (new, applied) = if applies && (inside || options.saturate) {
        (new, new.minus(old).ok_or(CommandError::Text(N::TOO_MUCH))?)
    } else {
        (old, N::ZERO)
    };
    if applies && (inside || options.saturate) {
        new.store(ctx, key);
        ctx.keys.notify(EventClasses::STRING, N::EVENT, key);
        set_expiry(ctx, key, options, deadline);
    }
    ctx.reply.array(2);
    new.reply(ctx);
    applied.reply(ctx);
    Ok(())
}

fn value_of<N: Number>(stored: StrRef<'_>) -> Result<N, CommandError> {
    N::finite(stored.bytes(&mut itoa::Buffer::new()), "value")
}

fn set_expiry(ctx: &mut Ctx<'_>, key: &[u8], options: &Options<'_>, deadline: Option<Deadline>) {
    let has_expiry = ctx.keys.expire_at(key).flatten().is_some();
    match deadline {
        Some(_) if has_expiry && options.if_no_expiry => {}
        Some(at) if at.ms() <= ctx.keys.now_ms() => {
            ctx.keys.delete(key);
        }
        Some(at) => {
            ctx.keys.set_expire_at(key, Some(at));
            ctx.keys.notify(EventClasses::GENERIC, "expire", key);
        }
        None if has_expiry && options.expiry == Expiry::Persist => {
            ctx.keys.set_expire_at(key, None);
            ctx.keys.notify(EventClasses::GENERIC, "persist", key);
        }
        None => {}
    }
}
