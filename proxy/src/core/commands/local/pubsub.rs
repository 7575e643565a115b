//! The commands of pub/sub that no shard answers.

use super::connection::help;
use crate::core::WorkerCore;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::resp::RawRequest;

/// (UN)SUBSCRIBE and its kin inside a transaction.
pub(crate) fn run_subscription(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    core.pubsub.change_subscriptions(&mut core.base, index, request, out);
}

pub(crate) fn pubsub_help(_: &mut WorkerCore, _: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    help(
        out,
        &[
            "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CHANNELS [<pattern>]",
            "    Return the currently active channels matching a <pattern> (default: '*').",
            "NUMPAT",
            "    Return number of subscriptions to patterns.",
            "NUMSUB [<channel> ...]",
            "    Return the number of subscribers for the specified channels, excluding",
            "    pattern subscriptions(default: no channels).",
            "SHARDCHANNELS [<pattern>]",
            "    Return the currently active shard level channels matching a <pattern> (default: '*').",
            "SHARDNUMSUB [<shardchannel> ...]",
            "    Return the number of subscribers for the specified shard level channel(s)",
            "HELP",
            "    Prints this help.",
        ],
    );
}
