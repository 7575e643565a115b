//! Pops from the first of several keys that has elements, which lists and sorted sets have alike.

use super::collection::{at_least, numkeys_arg};
use super::{CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::session::blocking::BlockKind;

/// One end of a list or of a sorted set.
pub(super) trait Side: Copy {
    const WAITS_FOR: BlockKind;

    fn parse(word: &[u8]) -> Result<Self, CommandError>;

    /// Pops one element, and replies as `BLPOP` or `BZPOPMIN` does. `false`: the key is missing.
    fn pop_one(self, ctx: &mut Ctx<'_>, key: &[u8]) -> Result<bool, CommandError>;

    /// Pops up to `count`, and replies as `LMPOP` or `ZMPOP` does. `false`: the key is missing.
    fn pop_many(self, ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> Result<bool, CommandError>;
}

/// `BLPOP`, `BRPOP`, `BZPOPMIN`, `BZPOPMAX`.
pub(super) fn blocking_pop<S: Side>(ctx: &mut Ctx<'_>, args: &[&[u8]], side: S) -> CommandResult {
    let (&timeout, keys) = args[1..].split_last().expect("the arity is checked");
    let deadline_ms = ctx.deadline_arg(timeout)?;
    for key in keys {
        if side.pop_one(ctx, key)? {
            return Ok(());
        }
    }
    wait_for::<S>(ctx, keys, deadline_ms);
    Ok(())
}

/// `LMPOP`, `ZMPOP`.
pub(super) fn multi_pop<S: Side>(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    if !MultiPop::<S>::parse(&args[1..])?.serve(ctx)? {
        ctx.reply.null_array();
    }
    Ok(())
}

/// `BLMPOP`, `BZMPOP`.
pub(super) fn blocking_multi_pop<S: Side>(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let request = MultiPop::<S>::parse(&args[2..])?;
    let deadline_ms = ctx.deadline_arg(args[1])?;
    if !request.serve(ctx)? {
        wait_for::<S>(ctx, request.keys, deadline_ms);
    }
    Ok(())
}

/// Blocks, or answers as after a timeout where that is not allowed.
pub(super) fn wait_for<S: Side>(ctx: &mut Ctx<'_>, keys: &[&[u8]], deadline_ms: Option<u64>) {
    if ctx.may_block() {
        ctx.block_on(keys, deadline_ms, S::WAITS_FOR);
    } else {
        ctx.reply.null_array();
    }
}

/// `numkeys key [key ...] side [COUNT count]`.
struct MultiPop<'a, S> {
    keys: &'a [&'a [u8]],
    side: S,
    count: usize,
}

impl<'a, S: Side> MultiPop<'a, S> {
    fn parse(args: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        let Some((keys, [side, options @ ..])) = args[1..].split_at_checked(numkeys_arg(args[0])?)
        else {
            return Err(CommandError::Syntax);
        };
        let (side, mut count) = (S::parse(side)?, None);
        for option in options.chunks(2) {
            match option {
                [name, value] if count.is_none() && is_option(name, "COUNT") => {
                    count = Some(at_least(1, value, "ERR count should be greater than 0")?);
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(Self { keys, side, count: count.unwrap_or(1) })
    }

    /// `false`: none of the keys exists.
    fn serve(&self, ctx: &mut Ctx<'_>) -> Result<bool, CommandError> {
        for key in self.keys {
            if self.side.pop_many(ctx, key, self.count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
