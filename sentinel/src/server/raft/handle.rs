//! The handle on the metadata group: propose a change, read what is applied.

use holdfast_proto::ids::{RaftId, SentinelId};
use holdfast_proto::v1;
use tokio::sync::{oneshot, watch};

use crate::metadata::Command;
use crate::raft::group::{ProposeError, ProposeResult, Published};

/// What the group's thread is fed with.
pub(crate) enum Input {
    /// A change on its way to the log, whose order it is, and who waits for the outcome.
    Propose(Command, String, oneshot::Sender<ProposeResult>),
    Message(v1::RaftMessage),
    /// Another sentinel says who it is, and waits for the same.
    Introduced(v1::SentinelIntroduction, oneshot::Sender<v1::SentinelIntroduction>),
    /// Another one has answered this one's introduction.
    Answered(v1::SentinelIntroduction),
    /// An operator has the group founded anew from this member's data, and what nodes have heard.
    Refound(RaftId, Option<Box<v1::Topology>>, oneshot::Sender<Result<(), String>>),
    /// Asks for the topology that this one's whole log gives.
    Logged(oneshot::Sender<Option<v1::Topology>>),
    Unreachable(SentinelId),
    /// Another one is to lead.
    GiveWay,
    Stop,
}

/// Proposals and messages that may wait for the group's thread. Changes of metadata are rare;
/// raft repeats lost messages.
pub(crate) const INPUTS_MAX: usize = 1024;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct MetadataGroup {
    inputs: std::sync::mpsc::SyncSender<Input>,
    published: watch::Receiver<Published>,
}

impl MetadataGroup {
    pub(crate) fn new(
        inputs: std::sync::mpsc::SyncSender<Input>,
        published: watch::Receiver<Published>,
    ) -> Self {
        Self { inputs, published }
    }

    /// Puts a command into the log and waits until it is applied here.
    pub(crate) async fn propose(&self, command: Command) -> ProposeResult {
        self.propose_for(String::new(), command).await
    }

    /// The same by order of an operator, whom the history will name.
    pub(crate) async fn propose_for(&self, author: String, command: Command) -> ProposeResult {
        let (asker, outcome) = oneshot::channel();
        let proposal = Input::Propose(command, author, asker);
        self.inputs.try_send(proposal).map_err(|_| ProposeError::Busy)?;
        outcome.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Who this sentinel is, for another one.
    pub(crate) async fn introduce(
        &self,
        other: v1::SentinelIntroduction,
    ) -> Option<v1::SentinelIntroduction> {
        let (asker, answer) = oneshot::channel();
        self.inputs.try_send(Input::Introduced(other, asker)).ok()?;
        answer.await.ok()
    }

    /// What a group that is founded anew here would begin with. A sentinel that waits for others has published nothing.
    pub(crate) async fn logged(&self) -> Option<v1::Topology> {
        let (asker, answer) = oneshot::channel();
        self.inputs.try_send(Input::Logged(asker)).ok()?;
        answer.await.ok()?
    }

    /// Founds the group anew, with this sentinel alone.
    pub(crate) async fn refound(
        &self,
        raft_id: RaftId,
        heard: Option<Box<v1::Topology>>,
    ) -> Result<(), String> {
        let (asker, done) = oneshot::channel();
        let busy = |_| "this sentinel is busy".to_owned();
        self.inputs.try_send(Input::Refound(raft_id, heard, asker)).map_err(busy)?;
        done.await.unwrap_or_else(|_| Err("this sentinel ends".to_owned()))
    }

    /// Asks another sentinel to take over, if the group's thread has time for that.
    pub(crate) fn give_way(&self) {
        let _ = self.inputs.try_send(Input::GiveWay);
    }

    pub(crate) fn published(&self) -> Published {
        self.published.borrow().clone()
    }

    pub(crate) fn leads(&self) -> bool {
        self.published.borrow().leads
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Published> {
        self.published.clone()
    }
}
