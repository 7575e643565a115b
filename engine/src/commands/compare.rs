//! What happens only if a string has a value: conditions of SET, DELEX and DELIFEQ; and DIGEST, by which long
//! values are compared.

use super::expiry::ExpiryOption;
use super::string::SetOptions;
use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::store::NewExpiry;
use crate::types::num::parse_i64;
use crate::types::{StrRef, ValueRef};
use holdfast_proto::events::EventClasses;
use twox_hash::XxHash3_64;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("delex", delex),
    Command::new("delifeq", delifeq),
    Command::new("digest", digest),
    Command::new("msetex", msetex),
];

/// Digits of a digest.
const DIGEST_LEN: usize = 16;

/// IFEQ, IFNE, IFDEQ or IFDNE with what it compares.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(super) kind: ComparisonKind,
    pub(super) with: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ComparisonKind {
    Equal,
    Unequal,
    DigestEqual,
    DigestUnequal,
}

impl ComparisonKind {
    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        let kinds = [
            ("IFEQ", Self::Equal),
            ("IFNE", Self::Unequal),
            ("IFDEQ", Self::DigestEqual),
            ("IFDNE", Self::DigestUnequal),
        ];
        kinds.into_iter().find(|(option, _)| is_option(name, option)).map(|(_, kind)| kind)
    }

    /// Whether a key that is missing is as wanted.
    pub(super) fn holds_without_key(self) -> bool {
        matches!(self, Self::Unequal | Self::DigestUnequal)
    }
}

impl Comparison<'_> {
    pub(super) fn holds(self, value: StrRef<'_>) -> Result<bool, CommandError> {
        let mut buffer = itoa::Buffer::new();
        let value = value.bytes(&mut buffer);
        match self.kind {
            ComparisonKind::Equal => Ok(value == self.with),
            ComparisonKind::Unequal => Ok(value != self.with),
            ComparisonKind::DigestEqual | ComparisonKind::DigestUnequal => {
                if self.with.len() != DIGEST_LEN {
                    let error = "ERR must be exactly 16 hexadecimal characters";
                    return Err(CommandError::Text(error));
                }
                let equal = digest_of(value).as_bytes().eq_ignore_ascii_case(self.with);
                Ok(equal == (self.kind == ComparisonKind::DigestEqual))
            }
        }
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", XxHash3_64::oneshot(value))
}

fn digest(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let value = ctx.keys.string(args[1])?;
    match value.map(|value| digest_of(value.bytes(&mut itoa::Buffer::new()))) {
        Some(digest) => ctx.reply.bulk(digest.as_bytes()),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// Without a condition as DEL.
fn delex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    const NO_STRING: &str = "ERR Key should be of string type if conditions are specified";
    const NO_CONDITION: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
    let key = args[1];
    let delete = match args[2..] {
        [] => true,
        [condition, with] => match ctx.keys.get(key) {
            None => false,
            value => {
                let value = match value {
                    Some(ValueRef::Int(value)) => StrRef::Int(value),
                    Some(ValueRef::Str(bytes)) => StrRef::Bytes(bytes),
                    _ => return Err(CommandError::Text(NO_STRING)),
                };
                let kind = ComparisonKind::parse(condition);
                let kind = kind.ok_or(CommandError::Text(NO_CONDITION))?;
                Comparison { kind, with }.holds(value)?
            }
        },
        _ => return Err(CommandError::Arity("delex".to_owned())),
    };
    let deleted = delete && ctx.keys.delete(key);
    ctx.reply.flag(deleted);
    Ok(())
}

fn delifeq(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let comparison = Comparison { kind: ComparisonKind::Equal, with: args[2] };
    let value = ctx.keys.string(args[1])?;
    let equal = value.map(|value| comparison.holds(value)).transpose()?.unwrap_or(false);
    let deleted = equal && ctx.keys.delete(args[1]);
    ctx.reply.flag(deleted);
    Ok(())
}

/// MSETEX numkeys key value [key value ...] [NX | XX] [an expiry]: all or none.
fn msetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let count = parse_i64(args[1]).filter(|&count| (1..=i64::from(i32::MAX)).contains(&count));
    let count = count.ok_or(CommandError::Text("ERR invalid numkeys value"))? as usize;
    let (pairs, options) = args[2..]
        .split_at_checked(count * 2)
        .ok_or(CommandError::Text("ERR wrong number of key-value pairs"))?;
    let options = SetOptions::parse(options)?;
    if options.get || options.comparison.is_some() {
        return Err(CommandError::Syntax);
    }
    let expiry = match options.expiry {
        None => NewExpiry::Never,
        Some(ExpiryOption::Keep) => NewExpiry::Keep,
        Some(option) => NewExpiry::At(option.deadline("msetex", &ctx.keys)?),
    };
    let (pairs, _) = pairs.as_chunks::<2>();
    let mut wanted = |[key, _]: &[&[u8]; 2]| ctx.keys.exists(key) == options.if_present;
    let unconditional = !options.if_present && !options.if_missing;
    if !unconditional && !pairs.iter().all(&mut wanted) {
        ctx.reply.flag(false);
        return Ok(());
    }
    for [key, value] in pairs {
        ctx.keys.insert_string(key, value, expiry);
        if let NewExpiry::At(_) = expiry {
            ctx.keys.notify(EventClasses::GENERIC, "expire", key);
        }
        ctx.keys.notify(EventClasses::STRING, "set", key);
    }
    ctx.reply.flag(true);
    Ok(())
}
