//! Scripts that come together must not hold up everybody else for the sum of their times.
//!
//! When the scripts of one log entry have worked for a while, the rest of them is put off: not executed, and the
//! worker sends them again, behind what others have sent meanwhile. How long they have worked is counted in
//! instructions, so that all replicas put off the same.
//!
//! Likewise a write that reads is put off when the replies before it in its entry are long: every replica holds them until the entry ends.
//! Replies whose length may depend on the replica cannot count for that. Of those each replica drops what is too much for it.

use super::trial::FIRST;
use holdfast_proto::acl;
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::frame::RecordOp;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// Of what one script may do, if that is less than [`FIRST`].
const TURN_SHARE: u64 = 25;

const REPLIED_BYTES_MAX: usize = 64 << 20;
/// The same for replies that do not count. More, since to drop one is worse than to put its record off.
const UNCOUNTED_BYTES_MAX: usize = 4 * REPLIED_BYTES_MAX;
/// An entry has too few records for shorter ones to add up to much.
const LONG_REPLY_BYTES: usize = 4096;

/// What the scripts of the entry that is being applied have done.
#[derive(Debug)]
pub(crate) struct Queue {
    /// Tells the entry from the last one, whose first record may have been set aside.
    seed: u64,
    used: u64,
    /// The part of it that is the present record's.
    pub(super) of_record: u64,
    turn: u64,
    /// Bytes of long replies.
    replied: usize,
    /// Those of transactions that may have been others on another replica. Nothing of the state follows from this.
    uncounted: usize,
    /// A reply of the present record may be longer on another replica, and leave less room for those behind it.
    differs: bool,
}

impl Queue {
    pub(super) fn new(script_budget: u64) -> Self {
        Self {
            seed: 0,
            used: 0,
            of_record: 0,
            replied: 0,
            uncounted: 0,
            differs: false,
            turn: (script_budget / TURN_SHARE).clamp(1, FIRST),
        }
    }

    /// A record of the entry with this seed comes.
    #[inline]
    pub(crate) fn look(&mut self, seed: u64, index: u32) {
        (self.differs, self.of_record) = (false, 0);
        if index == 0 || seed != self.seed {
            (self.seed, self.used, self.replied, self.uncounted) = (seed, 0, 0, 0);
        }
    }

    pub(super) fn ran(&mut self, instructions: u64) {
        self.used += instructions;
        self.of_record += instructions;
    }

    /// A command has a reply of this length; `alike`: on every replica.
    #[inline]
    pub(crate) fn replied(&mut self, bytes: usize, alike: bool) {
        self.differs |= !alike;
        if bytes > LONG_REPLY_BYTES && !self.differs {
            self.replied += bytes;
        }
    }

    /// Whether the reply of the present transaction, which is so long, is held until the entry ends.
    pub(crate) fn holds_reply(&mut self, bytes: usize) -> bool {
        if self.differs && bytes > LONG_REPLY_BYTES {
            if self.uncounted > UNCOUNTED_BYTES_MAX && !bugs::active(Bug::UncountedRepliesPileUp) {
                return false;
            }
            self.uncounted += bytes;
        }
        true
    }

    /// Whether the replies of this record have been as long on every replica so far.
    pub(crate) fn is_alike(&self) -> bool {
        !self.differs
    }

    /// Whether this record has to come again.
    #[inline]
    pub(crate) fn puts_off(&self, op: RecordOp, body: &[u8]) -> bool {
        self.used >= self.turn && may_run_script(op, body)
            || self.replied > REPLIED_BYTES_MAX && may_reply_long(op, body)
    }
}

/// Scripts, and transactions, which may have some.
pub fn may_run_script(op: RecordOp, body: &[u8]) -> bool {
    op == RecordOp::Exec
        || op == RecordOp::Command && is_one_of(body, &["eval", "evalsha", "fcall"])
}

/// Those, and commands that compile code or make whole values of others: each may take far more memory for a moment than it leaves.
pub fn may_take_much(op: RecordOp, body: &[u8]) -> bool {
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
    may_run_script(op, body) || op == RecordOp::Command && is_one_of(body, MAKING)
}

/// Again and again, so not what takes out what only long requests bring in. What is put off goes with its client, and
/// one that waits for a reply is still there.
fn may_reply_long(op: RecordOp, body: &[u8]) -> bool {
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
