//! What a proxy asks of shards for WAIT, WAITAOF and SAVE.
//!
//! The questions are forms of `INFO`, and so are the answers. A node that does not know a form sends its whole `INFO`,
//! which has `applied_index` and the `replicaN` lines too.

use crate::resp::{encode, parse_array};
use smallvec::SmallVec;

/// `INFO progress`: `applied_index`, `persisted_index` (in the primary's own log), `synced_index` (the last committed
/// entry that every replica syncs before it acknowledges it) and a `replicaN` line for each other replica.
pub const PROGRESS: &str = "progress";
/// `INFO progress sync`: the same, and the primary proposes such an entry behind what is applied.
pub const SYNC: &str = "sync";

/// The body of a keyless record after which every replica takes a checkpoint. `lastsave_unix_s` is what LASTSAVE says
/// until all shards have done so.
///
/// The state machine does not know the command: as a lane's filler, it changes nothing and gets an error.
pub fn checkpoint_request(lastsave_unix_s: u64) -> Vec<u8> {
    let (mut body, lastsave) = (Vec::new(), lastsave_unix_s.to_string());
    encode::command(&mut body, [b"BGSAVE", lastsave.as_bytes()].into_iter());
    body
}

/// The argument of [`checkpoint_request`], if this is one.
pub fn parse_checkpoint_request(body: &[u8]) -> Option<u64> {
    if !body.starts_with(b"*2\r\n$6\r\nBGSAVE\r\n") {
        return None;
    }
    let mut args = SmallVec::<&[u8], 8>::new();
    parse_array(body, &mut args).ok()?;
    std::str::from_utf8(args[1]).ok()?.parse().ok()
}

/// Whether a shard's reply to a [`checkpoint_request`] says that it was applied.
pub fn is_checkpoint_accepted(reply: &[u8]) -> bool {
    reply.starts_with(b"-ERR unknown command")
}
