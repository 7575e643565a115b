//! What a worker asks of its shell.

use super::index::LinkIndex;
use super::{Change, OutageReport, Redirected};
use holdfast_proto::ids::{ShardId, Term, WorkerId};

/// What the shell is to do besides writing buffers.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A new link was made known: keep it connected to its address from now on.
    OpenLink { link: LinkIndex },
    /// Drop the connection of a link; connect again if it has an address.
    CloseLink { link: LinkIndex },
    /// Have the other workers of the process carry out a command ([`WorkerCore::answer_worker`](super::WorkerCore::answer_worker)) and
    /// bring back their answers ([`WorkerCore::workers_answered`](super::WorkerCore::workers_answered)).
    AskWorkers { ask: usize, request: bytes::Bytes },
    /// Clients of this worker began or ceased to watch commands: the other workers are to know.
    Monitoring { on: bool },
    /// A line for the watching clients of other workers.
    Monitored { line: bytes::Bytes },
    /// About a tracking client whose invalidations go to a client of another worker: for the other
    /// workers of the process ([`WorkerCore::redirected`](super::WorkerCore::redirected)).
    Redirect(Redirected),
    /// Bring a change to the sentinels and tell [`WorkerCore::proposed`](super::WorkerCore::proposed) what came of it.
    Propose { ask: usize, change: Change },
    /// The session of this id is over: get a new one and call [`WorkerCore::new_session`](super::WorkerCore::new_session).
    RenewSession { expired: WorkerId },
    /// A shard answers again after an outage.
    OutageOver { shard: ShardId, term: Term, outage: OutageReport },
}
