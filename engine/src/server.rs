//! What scripts and transactions may ask of the process around their engine.

use holdfast_proto::command::Edition;

/// Only a primary has one: no answer of it reaches the state of a replica other than through the log.
pub trait Server: Send + Sync {
    /// How many clients a message of this channel reaches. `steps`: what matching patterns has taken in this request so far.
    fn receivers(&self, channel: &[u8], is_sharded: bool, steps: &mut usize) -> u64;

    /// Appends the reply to `PUBSUB`; `args` begins with the subcommand.
    fn pubsub(&self, args: &[&[u8]], out: &mut Vec<u8>);

    /// Appends the reply to `SLOWLOG` for this replica; `args` begins with the subcommand.
    fn slowlog(&self, args: &[&[u8]], out: &mut Vec<u8>);

    /// The setting `compatibility`. Each script asks for it.
    fn edition(&self) -> Edition;

    fn status(&self) -> Status;
}

/// What `INFO` and `LASTSAVE` say about the shard in a script, beside what its engine knows.
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub last_save_unix_s: u64,
    /// Followers that the primary hears from.
    pub replicas_online: usize,
    /// The shard's share, bytes; 0 means no limit.
    pub maxmemory: u64,
    pub maxmemory_policy: &'static str,
}
