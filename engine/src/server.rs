//! What scripts and transactions may ask of the process around their engine.

/// Only a primary has one: no answer of it reaches the state of a replica other than through the log.
pub trait Server: Send + Sync {
    /// How many clients a message of this channel reaches. `steps`: what matching patterns has taken in this request so far.
    fn receivers(&self, channel: &[u8], is_sharded: bool, steps: &mut usize) -> u64;

    /// Appends the reply to `PUBSUB`; `args` begins with the subcommand.
    fn pubsub(&self, args: &[&[u8]], out: &mut Vec<u8>);
}
