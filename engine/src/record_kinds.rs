//! What a record may do, by the name of its command alone: for those who must know before it is executed.

use holdfast_proto::acl;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// They compile code, or make whole values of others.
const MAKING: &[&str] = &[
    "bitop",
    "copy",
    "function",
    "georadius",
    "georadiusbymember",
    "geosearchstore",
    "restore",
    "script",
    "sdiffstore",
    "sinterstore",
    "sort",
    "sunionstore",
    "zdiffstore",
    "zinterstore",
    "zrangestore",
    "zunionstore",
];

/// Writes whose replies have data.
const READING: &[&str] = &[
    "getex",
    "getdel",
    "getset",
    "hgetex",
    "lmove",
    "lmovem",
    "rpoplpush",
    "blmove",
    "blmovem",
    "brpoplpush",
    "sort",
    "georadius",
    "georadiusbymember",
    "xread",
    "xreadgroup",
    "xclaim",
    "xautoclaim",
];

/// Scripts, and transactions, which may have some.
pub fn may_run_script(op: RecordOp, body: &[u8]) -> bool {
    op == RecordOp::Exec
        || op == RecordOp::Command && is_one_of(body, &["eval", "evalsha", "fcall"])
}

/// Those, and the commands of `MAKING`: each may take far more memory for a moment than it leaves.
pub fn may_take_much(op: RecordOp, body: &[u8]) -> bool {
    may_run_script(op, body) || op == RecordOp::Command && is_one_of(body, MAKING)
}

/// Again and again, so not what takes out what only long requests bring in. What is put off goes with its client, and
/// one that waits for a reply is still there.
pub(crate) fn may_reply_long(op: RecordOp, body: &[u8]) -> bool {
    let mut args: SmallVec<[&[u8]; 8]> = SmallVec::new();
    let sets_and_gets = is_one_of(body, &["set"])
        && parse_array(body, &mut args).is_ok()
        && args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"get"));
    may_run_script(op, body)
        || op == RecordOp::Command && (sets_and_gets || is_one_of(body, READING))
}

/// Whether a read is a script.
pub fn reads_by_script(body: &[u8]) -> bool {
    is_one_of(body, &["eval_ro", "evalsha_ro", "fcall_ro"])
}

fn is_one_of(body: &[u8], commands: &[&str]) -> bool {
    let mut args: SmallVec<[&[u8]; 8]> = SmallVec::new();
    if parse_array(body, &mut args).is_err() {
        return false;
    }
    let (_, args) = acl::split_caller(&args);
    let name = args.first().copied().unwrap_or_default();
    commands.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::command;

    #[test]
    fn the_lists_keep_up_with_the_table_of_commands() {
        for name in MAKING.iter().chain(READING) {
            assert!(command::lookup(name.as_bytes()).is_some(), "{name}");
        }
        let names = command::all().map(|spec| spec.name).filter(|name| !name.contains('|'));
        for name in names.filter(|name| name.ends_with("store")) {
            assert!(MAKING.contains(&name), "{name}");
        }
    }
}
