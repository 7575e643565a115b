//! Which commands the proxy answers itself, and what happens to the others.

mod acl;
mod client;
mod cluster;
mod command;
mod config;
mod connection;
mod info;
mod latency;
mod memory;
mod persistence;
mod pubsub;
mod replication_wait;
mod sentinel;
mod server;
mod shard_info;
mod slot_stats;

pub(crate) use client::describe_client;
pub(crate) use connection::Hello;
pub(super) use persistence::{Checkpointing, schedule_save};
pub(super) use pubsub::{pubsub_help, run_subscription};
pub(super) use replication_wait::{ReplicationWait, wait_at_once};
pub(crate) use server::{Sleepers, debug_at_once, debug_object, may_debug};

use super::pubsub::PushCommand;
use super::scatter::Spread;
use crate::core::WorkerCore;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::command::{self as commands, CommandSpec, Plan};
use holdfast_proto::resp::RawRequest;
use std::sync::LazyLock;

/// Answers a command of a client (named by its index) by appending to the buffer. Appending
/// nothing is no reply.
pub(crate) type LocalCommand = fn(&mut WorkerCore, ClientIndex, &RawRequest, &mut BytesMut);

/// What is done with a command.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// Goes to the shard of its keys.
    Data,
    /// As [`Handler::Data`], and can be split over shards.
    Spread(Spread),
    Local(LocalCommand),
    /// Goes to the shard of the slot that it names.
    Slot,
    /// Needs numbers of every shard.
    Gather(Gather),
    /// EVAL and FCALL in their forms.
    Script,
    /// SCRIPT and FUNCTION.
    ScriptCache,
    /// Subscriptions and messages.
    Push(PushCommand),
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Unsupported,
}

/// Commands that speak for the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Gather {
    Info,
    Slowlog,
    MemoryStats,
    LastSave,
    SlotStats,
}

impl Handler {
    /// These end, spoil or refuse a transaction instead of becoming part of it.
    pub(crate) fn runs_inside_multi(self) -> bool {
        matches!(self, Self::Multi | Self::Exec | Self::Discard | Self::Watch)
    }
}

/// What the table's plan for a command means here.
pub(crate) fn handler_of(spec: &CommandSpec) -> Handler {
    match spec.plan {
        // Some that are refused have an answer here all the same.
        Plan::Proxy => local_command(spec.index).map_or(Handler::Unsupported, Handler::Local),
        _ if spec.refused.is_some() => Handler::Unsupported,
        Plan::Shard => Handler::Data,
        Plan::Slot => Handler::Slot,
        Plan::Values => Handler::Spread(Spread::Values),
        Plan::Pairs => Handler::Spread(Spread::Pairs),
        Plan::Count => Handler::Spread(Spread::Count),
        Plan::Sum => Handler::Spread(Spread::Sum),
        Plan::Keys => Handler::Spread(Spread::Keys),
        Plan::All => Handler::Spread(Spread::All),
        Plan::Scan => Handler::Spread(Spread::Scan),
        Plan::RandomKey => Handler::Spread(Spread::RandomKey),
        Plan::GatherInfo if spec.name == "lastsave" => Handler::Gather(Gather::LastSave),
        Plan::GatherInfo => Handler::Gather(Gather::Info),
        Plan::GatherSlowlog => Handler::Gather(Gather::Slowlog),
        Plan::GatherMemory => Handler::Gather(Gather::MemoryStats),
        Plan::GatherSlots => Handler::Gather(Gather::SlotStats),
        Plan::Script => Handler::Script,
        Plan::ScriptCache => Handler::ScriptCache,
        Plan::Subscription => Handler::Push(PushCommand::Subscription),
        Plan::Publish => Handler::Push(PushCommand::Publish { sharded: false }),
        Plan::PublishSharded => Handler::Push(PushCommand::Publish { sharded: true }),
        Plan::Introspection => Handler::Push(PushCommand::Introspect),
        Plan::Multi => Handler::Multi,
        Plan::Exec => Handler::Exec,
        Plan::Discard => Handler::Discard,
        Plan::Watch => Handler::Watch,
        Plan::Unwatch => Handler::Unwatch,
    }
}

/// The commands of [`Plan::Proxy`]; a container's function answers its subcommands too.
const LOCAL: &[(&str, LocalCommand)] = &[
    ("acl", acl::acl),
    ("asking", server::accept),
    ("auth", connection::auth),
    ("bgrewriteaof", persistence::save),
    ("bgsave", persistence::save),
    ("client", client::client),
    ("cluster", cluster::cluster),
    ("command", command::command),
    ("config", config::config),
    ("debug", server::debug),
    ("echo", connection::echo),
    ("hello", connection::hello),
    ("latency", latency::latency),
    ("lolwut", server::lolwut),
    ("memory", server::memory),
    ("module", server::module),
    ("monitor", server::monitor),
    ("ping", connection::ping),
    ("quit", connection::quit),
    ("readonly", server::accept),
    ("readwrite", server::accept),
    ("reset", connection::reset),
    ("role", server::role),
    ("save", persistence::save),
    ("select", connection::select),
    ("time", server::time),
    ("wait", replication_wait::wait),
    ("waitaof", replication_wait::wait),
];

fn local_command(index: u16) -> Option<LocalCommand> {
    static BY_INDEX: LazyLock<Vec<Option<LocalCommand>>> = LazyLock::new(|| {
        let run = |spec: &CommandSpec| LOCAL.iter().find(|(name, _)| *name == spec.name);
        commands::all().map(|spec| run(spec).map(|(_, run)| *run)).collect()
    });
    BY_INDEX.get(usize::from(index)).copied().flatten()
}

/// How a command is answered here, if it is.
pub(crate) fn run_of(name: &[u8]) -> Option<LocalCommand> {
    match handler_of(commands::lookup(name)?) {
        Handler::Local(run) => Some(run),
        _ => None,
    }
}

pub(crate) use latency::LatencyMonitor;

/// SENTINEL is not in the table of a server; clients that look for their primary send it.
pub(crate) const SENTINEL: LocalCommand = sentinel::sentinel;
/// Answers OK.
pub(crate) const ACCEPT: LocalCommand = server::accept;

/// Does an argument equal a word, in any case?
pub(crate) fn is_word(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// An argument as a decimal number.
pub(crate) fn number<T: std::str::FromStr>(arg: &[u8]) -> Option<T> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_that_the_proxy_answers_has_its_function() {
        for spec in commands::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            let found = local_command(spec.index).is_some();
            assert!(found || spec.plan != Plan::Proxy, "{} is not in LOCAL", spec.name);
        }
        for (name, _) in LOCAL {
            let spec = commands::lookup(name.as_bytes());
            let spec = spec.unwrap_or_else(|| panic!("{name} is no command"));
            let mut plans = std::iter::once(spec).chain(spec.subcommands).map(|spec| spec.plan);
            assert!(plans.any(|plan| plan == Plan::Proxy), "{name} is not the proxy's");
        }
    }
}
