//! SCRIPT KILL and FUNCTION KILL: answered beside the executor, which is busy with the script.

use crate::shared::replica::ShardShared;
use holdfast_engine::Kill;
use holdfast_proto::frame::{AnswerStatus, ReadOp};
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// The answer to a read that is to end the script that runs now; `None` if it is another read, or this
/// replica does not run scripts for clients.
#[inline]
pub(crate) fn answer(
    shard: &ShardShared,
    op: ReadOp,
    body: &[u8],
) -> Option<(AnswerStatus, &'static [u8])> {
    // Two words, the first of 6 or 8 letters: most reads are told apart here.
    let may_be = matches!(body, [b'*', b'2', b'\r', b'\n', b'$', b'6' | b'8', b'\r', ..]);
    if may_be && op == ReadOp::Command && shard.role.is_leader() {
        answer_kill(shard, body)
    } else {
        None
    }
}

fn answer_kill(shard: &ShardShared, body: &[u8]) -> Option<(AnswerStatus, &'static [u8])> {
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    parse_array(body, &mut args).ok()?;
    let [container, subcommand] = args[..] else { return None };
    let function = container.eq_ignore_ascii_case(b"FUNCTION");
    let kills = function || container.eq_ignore_ascii_case(b"SCRIPT");
    if !kills || !subcommand.eq_ignore_ascii_case(b"KILL") {
        return None;
    }

    let reply: &[u8] = match shard.execution.script.kill(function) {
        Kill::Done => b"+OK\r\n",
        Kill::Other if function => {
            b"-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n"
        }
        Kill::Other => {
            b"-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.\r\n"
        }
        _ => b"-NOTBUSY No scripts in execution right now.\r\n",
    };
    Some((AnswerStatus::Reply, reply))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::ids::{NodeId, Term};

    #[test]
    fn only_the_command_is_taken_for_it() {
        let shard = ShardShared::for_test();
        let kill = b"*2\r\n$6\r\nscript\r\n$4\r\nKill\r\n";
        assert_eq!(answer(&shard, ReadOp::Command, kill), None, "not the primary");
        shard.role.publish_role(true, Term(1), NodeId(1));
        assert!(
            answer(&shard, ReadOp::Command, kill).is_some_and(|(_, r)| r.starts_with(b"-NOTBUSY"))
        );
        // WATCH script kill: its body is the keys.
        assert_eq!(answer(&shard, ReadOp::WatchVersions, kill), None);
        for other in [&b"*2\r\n$6\r\nSTRLEN\r\n$4\r\nkill\r\n"[..], b"*2\r\n$6\r\nSCRIPT\r\n"] {
            assert_eq!(answer(&shard, ReadOp::Command, other), None);
        }
    }
}
