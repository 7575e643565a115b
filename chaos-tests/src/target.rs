//! What the workloads and the faults need of a cluster, whatever it runs on.

use holdfast_cli::client::Connection;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::time::Instant;

pub use crate::local::network::LinkFault;

/// A future that borrows what it was made from.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What an error reply says about the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorMeaning {
    /// Surely not executed.
    NotExecuted,
    /// Surely not executed, because the server is not the one to ask (any more): the client should
    /// connect anew.
    WrongServer,
    /// Perhaps executed.
    Unknown,
}

/// Where clients connect.
pub trait Endpoint: Send + Sync {
    /// Opens a connection and tells through which process it goes. `client` counts the attempts of
    /// all clients; they are to be spread over the processes.
    fn connect(&self, client: u32) -> Later<'_, anyhow::Result<(Connection, String)>>;

    fn meaning(&self, error: &str) -> ErrorMeaning;

    /// Whether a connection that is closed in order (TLS `close_notify`) has answered all that was executed.
    fn answers_before_closing(&self) -> bool {
        false
    }
}

/// What Holdfast's errors say.
pub fn meaning(error: &str) -> ErrorMeaning {
    if ["CLUSTERDOWN", "EXECABORT", "MISCONF", "TRYAGAIN"]
        .iter()
        .any(|code| error.starts_with(code))
    {
        ErrorMeaning::NotExecuted
    } else {
        ErrorMeaning::Unknown
    }
}

/// What a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    Node,
    Sentinel,
    Proxy,
}

/// A cluster that can be hurt. Called from one thread per lane of faults, so everything blocks.
///
/// Faults on processes are undone by `start`, `resume`, `inject(.., "")`, which do nothing where
/// nothing is to be undone; those on links by setting fewer. A fault that a target does not have
/// answers an error; [`Target::can`] says so before.
pub trait Target: Send + Sync {
    /// Names of the processes of a role.
    fn names(&self, role: Role) -> Vec<String>;

    fn can(&self, ability: Ability) -> bool;

    /// Ends it at once; it stays down.
    fn kill(&self, name: &str) -> anyhow::Result<()>;

    /// Asks it to end and waits; it stays down. False if it had to be killed or failed.
    fn stop(&self, name: &str) -> anyhow::Result<bool>;

    fn start(&self, name: &str) -> anyhow::Result<()>;

    /// Ends it as a loss of power does, with everything that it had not synced; it stays down.
    fn cut_power(&self, name: &str) -> anyhow::Result<()> {
        anyhow::bail!("the power of {name} cannot be cut")
    }

    /// The machine and its disk are gone for good. Starting it again starts another one at its address.
    fn lose_machine(&self, name: &str) -> anyhow::Result<()> {
        anyhow::bail!("{name} cannot be done without")
    }

    /// Why the cluster is not whole without a node that is gone; `None` when it is.
    fn misses(&self, name: &str) -> Option<String> {
        Some(format!("nobody takes the place of {name}"))
    }

    /// Has a process run the other one of two builds from its next start on; says which that is.
    fn switch_build(&self, name: &str) -> anyhow::Result<String> {
        anyhow::bail!("there is no other build for {name}")
    }

    fn pause(&self, name: &str) -> anyhow::Result<()>;

    fn resume(&self, name: &str) -> anyhow::Result<()>;

    /// Makes exactly these link faults hold.
    fn set_links(&self, faults: &BTreeSet<LinkFault>) -> anyhow::Result<()>;

    /// Gives a node its file of injected faults (docs/testing.md); empty for none.
    fn inject(&self, name: &str, faults: &str) -> anyhow::Result<()>;

    /// The process that is the primary of a shard.
    fn primary(&self, shard: u32) -> anyhow::Result<String>;

    /// How many it was founded with. These always stay.
    fn shards(&self) -> u32;

    /// Orders that there be so many shards, unless that is under way; says why there are not yet.
    fn reshard(&self, _shards: u32) -> Option<String> {
        Some("shards cannot be added".to_owned())
    }

    /// Orders two copies and another persistence mode, or else what it was founded with; says why it is not so yet.
    fn replan(&self, _smaller: bool) -> Option<String> {
        Some("there are no plans".to_owned())
    }

    /// Orders that a node is to have no copies, or takes that back; says why the order is not recorded yet.
    fn drain(&self, name: &str, _drained: bool) -> Option<String> {
        Some(format!("{name} cannot be drained"))
    }

    /// Has a client send so many slow writes to a new key and leave. Returns how many were executed in the end.
    fn leave_backlog(&self, _key: &str, _writes: u32) -> anyhow::Result<u32> {
        anyhow::bail!("writes cannot be made slow")
    }

    /// A planned hand-over.
    fn hand_over(&self, shard: u32) -> anyhow::Result<()>;

    /// Stops and starts one replica of a shard on a node.
    fn restart_replica(&self, shard: u32, node: &str) -> anyhow::Result<()>;

    /// Why the cluster is not in full health; `None` when it is.
    fn ailment(&self) -> Option<String>;
}

/// What a target may or may not be able to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    /// Links one by one.
    CutLinks,
    /// All links of a process, no fewer.
    Isolate,
    SlowLinks,
    Mislead,
    Inject,
    CutPower,
    HandOver,
    Reshard,
    /// There are more nodes than copies.
    LoseMachine,
    /// There are three copies, and one that is lost or given up is made anew.
    LoseCopy,
}

/// A death that nobody ordered.
#[derive(Clone, Debug)]
pub struct Death {
    pub name: String,
    pub at: Instant,
    pub status: String,
    pub last_words: String,
}

/// Something that the cluster itself has on record.
#[derive(Clone, Debug)]
pub struct ClusterEvent {
    pub unix_ms: i64,
    /// Ends in `failover` if it is one.
    pub kind: String,
    pub text: String,
}

/// A cluster that clients work on while it is hurt. Everything here blocks.
pub trait Subject: Target + Endpoint {
    /// Deaths that no fault explains.
    fn deaths(&self) -> Vec<Death>;

    /// All events since the cluster was founded.
    fn events(&self) -> anyhow::Result<Vec<ClusterEvent>>;

    /// Requests that wait in proxies for a shard without a primary.
    fn held_requests(&self) -> u64;
}
