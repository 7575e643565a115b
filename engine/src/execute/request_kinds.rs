//! What a request may do, by the names of its commands alone: for those who must know before it is executed.

use super::transaction::ExecBody;
use crate::commands::is_option;
use crate::script::lengths_in_dump;
use holdfast_proto::acl;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::migration::unstamp;
use holdfast_proto::resp::parse_array;
use holdfast_proto::transaction::{self, Commit, Lock};
use smallvec::SmallVec;

/// Scripts, and transactions, which may have some.
pub fn may_run_script(op: RecordOp, body: &[u8]) -> bool {
    matches!(op, RecordOp::Exec | RecordOp::Commit)
        || op == RecordOp::Command && is_one_of(body, &["eval", "evalsha", "fcall"])
}

/// Whether a read is a script.
pub fn reads_by_script(body: &[u8]) -> bool {
    is_one_of(body, &["eval_ro", "evalsha_ro", "fcall_ro"])
}

/// Shows the scripts, libraries and dumps of libraries that a record loads, and how long each is when unpacked
/// ([`crate::Engine::loaded_code_memory`]). What a library registers is known only when it has run, and counts as growth then.
pub fn visit_loaded_code(op: RecordOp, body: &[u8], mut visit: impl FnMut(&[u8], usize)) {
    let is = is_option;
    let mut of_command = |args: &[&[u8]]| match args {
        [name, sub, body] if is(name, "SCRIPT") && is(sub, "LOAD") => visit(body, body.len()),
        [name, sub, .., code] if is(name, "FUNCTION") && is(sub, "LOAD") => visit(code, code.len()),
        [name, sub, dump, ..] if is(name, "FUNCTION") && is(sub, "RESTORE") => {
            visit(dump, lengths_in_dump(dump).sum());
        }
        _ => {}
    };
    let mut args = SmallVec::new();
    match op {
        RecordOp::Command if parse_array(body, &mut args).is_ok() => of_command(&args),
        RecordOp::Exec | RecordOp::Lock | RecordOp::Commit => {
            let inner = match op {
                RecordOp::Lock => {
                    transaction::decode::<Lock>(unstamp(body).0).map(|it| it.commands)
                }
                RecordOp::Commit => {
                    transaction::decode::<Commit>(unstamp(body).0).map(|it| it.commands)
                }
                _ => None,
            };
            let exec = ExecBody::parse(inner.as_deref().unwrap_or(body));
            exec.iter().flat_map(|exec| &exec.commands).for_each(|args| of_command(args));
        }
        _ => {}
    }
}

fn is_one_of(body: &[u8], commands: &[&str]) -> bool {
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    parse_array(body, &mut args).is_ok()
        && (acl::split_caller(&args).1.first())
            .is_some_and(|name| commands.iter().any(|command| is_option(name, command)))
}
