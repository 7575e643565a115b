//! PUBLISH and SPUBLISH inside transactions and scripts. Elsewhere they do not go through the log.

use super::{Command, CommandResult, Ctx};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("publish", |ctx, args| publish(ctx, args, false)),
    Command::new("spublish", |ctx, args| publish(ctx, args, true)),
];

fn publish(ctx: &mut Ctx<'_>, args: &[&[u8]], sharded: bool) -> CommandResult {
    let receivers = ctx.keys.publish(args[1], args[2], sharded);
    ctx.reply.int(receivers as i64);
    Ok(())
}
