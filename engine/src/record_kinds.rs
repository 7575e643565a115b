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
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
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

/// The length of a record of plain data that would take as much memory for a moment. Each argument has a place in several lists,
/// and code takes some twenty times its length when it is compiled.
pub fn weight(op: RecordOp, body: &[u8]) -> usize {
    const ARGUMENT_BYTES: usize = 16;
    const QUEUED_BYTES: usize = 48;
    const CODE_TIMES: usize = 4;
    let (mut rest, command_bytes) = match op {
        RecordOp::Command => (body, 0),
        RecordOp::Exec => (commands_of_transaction(body).unwrap_or_default(), QUEUED_BYTES),
        _ => return body.len(),
    };
    let (mut weight, mut args) = (body.len(), SmallVec::new());
    while let Ok(len @ 1..) = parse_array(rest, &mut args) {
        let code = match acl::split_caller(&args).1 {
            [name, code, ..] if is_among(name, &["eval", "eval_ro"]) => code.len(),
            [name, ..] if is_among(name, &["script", "function"]) => len,
            _ => 0,
        };
        weight += command_bytes + ARGUMENT_BYTES * args.len() + CODE_TIMES * code;
        rest = &rest[len..];
    }
    weight
}

/// Behind its watches, of 12 bytes each, and the number of the commands.
fn commands_of_transaction(body: &[u8]) -> Option<&[u8]> {
    let (watches, rest) = body.split_first_chunk()?;
    rest.get(12 * usize::from(u16::from_le_bytes(*watches)) + 4..)
}

fn is_among(name: &[u8], commands: &[&str]) -> bool {
    commands.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()))
}

fn is_one_of(body: &[u8], commands: &[&str]) -> bool {
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    if parse_array(body, &mut args).is_err() {
        return false;
    }
    let (_, args) = acl::split_caller(&args);
    is_among(args.first().copied().unwrap_or_default(), commands)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::command;

    #[test]
    fn code_and_many_arguments_weigh_more_than_data() {
        let long = [b'x'; 6000];
        let times = |words: &[&[u8]]| {
            let mut body = Vec::new();
            holdfast_proto::resp::encode::command(&mut body, words.iter().copied());
            (weight(RecordOp::Command, &body) + 1000) / body.len()
        };
        assert_eq!(
            [times(&[b"SET", b"k", &long]), times(&[b"EVAL", b"return", b"0", &long])],
            [1; 2]
        );
        assert_eq!([times(&[b"EVAL", &long, b"0"]), times(&[b"SCRIPT", b"LOAD", &long])], [5; 2]);
        assert_eq!(times(&[&b""[..]; 1000]), 3);
        let transaction = [&[0; 6][..], &b"*1\r\n$4\r\nPING\r\n".repeat(100)].concat();
        assert_eq!(weight(RecordOp::Exec, &transaction) / transaction.len(), 5);
    }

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
