//! What the sentinels and the host order a replica to do, and when each order is answered.

use super::{Group, Shell};
use crate::shared::messages::{OrderAsker, ToExecutor};
use holdfast_consensus::{
    CampaignError, Committed, EntryKind, ForgetError, MembershipChange, PeerProgress,
};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, Term};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Done, or why not and after which time it may be asked for again.
type OrderResult = Result<(), (String, Duration)>;

/// What ends an order.
pub(super) enum Awaited {
    /// The entry of a membership change is committed, and the joint state that it may lead through
    /// is left: before that the old majority is still needed.
    Change { term: Term, index: LogIndex, committed: bool },
    /// Another replica leads. `asked_in`: the term of the hand-over.
    Transfer { to: RaftId, asked_in: Term, ticks_left: u32 },
}

/// A hand-over that has not happened after this many ticks (1 s) was aborted by the replica.
const TRANSFER_TICKS: u32 = 20;

impl Group {
    pub(super) fn obey(&mut self, now: Duration, shell: &Shell, order: Order, asker: OrderAsker) {
        let refused = |reason: String| Err((reason, Duration::ZERO));
        let result = match order {
            Order::ForgetLeader(order) => {
                let leader = RaftId(order.leader_raft_id);
                if order.gone {
                    self.replica.leader_is_gone(Term(order.term), leader);
                }
                let done = self.replica.forget_leader(now, Term(order.term), leader);
                done.map_err(|error| match error {
                    ForgetError::Veto { retry_after } => (error.to_string(), retry_after),
                    _ => (error.to_string(), Duration::ZERO),
                })
            }
            Order::Campaign(order) if self.replica.status().term == order.term => {
                self.campaign(now)
            }
            Order::MoveSlots(step) => {
                return self.handle.executor.send(ToExecutor::MoveSlots(Box::new(step), asker));
            }
            Order::VoteFor(order) => self.vote_for(now, shell, order.lost),
            Order::PassOver(order) => {
                self.transferees.pass_over(order.outvoted.into_iter().map(RaftId).collect());
                Ok(())
            }
            Order::WriteEmptyEntry(_) => {
                self.replica.propose_nothing().or_else(|error| refused(error.to_string()))
            }
            Order::Campaign(_) => refused("at another term".to_owned()),
            Order::TransferLeader(order)
                if self.leads && self.transferees.loads(RaftId(order.to_raft_id)) =>
            {
                refused(
                    "that replica is loading its data: try again when that has ended".to_owned(),
                )
            }
            Order::TransferLeader(order) => {
                let to = Some(RaftId(order.to_raft_id)).filter(|to| *to != RaftId(0));
                match to.or_else(|| self.best_successor()) {
                    None => Ok(()),
                    Some(to) => match self.replica.transfer_leader(now, to) {
                        Ok(()) => return self.await_transfer(to, asker),
                        Err(error) => refused(error.to_string()),
                    },
                }
            }
            Order::SetAside(order) => self.skip(now, shell, LogIndex(order.index)).or_else(refused),
            // It comes late: the group has let go whom it is about.
            Order::ChangeMembership(order) if !self.are_members(&order.add_voters) => {
                refused("who is to vote is no learner".to_owned())
            }
            // Or the sentinels have replaced it since: nothing would reach it, nor would a recovery ask it.
            Order::ChangeMembership(order) if !self.are_listed(shell, &order.add_voters) => {
                refused("who is to vote is not in the topology".to_owned())
            }
            Order::ChangeMembership(order) if !self.has_majority_after(&order) => {
                refused("too few of those who would vote have answered this leader".to_owned())
            }
            Order::ChangeMembership(order) => {
                let ids = |ids: Vec<u64>| ids.into_iter().map(RaftId).collect();
                let change = MembershipChange {
                    add_voters: ids(order.add_voters),
                    add_learners: ids(order.add_learners),
                    remove: ids(order.remove),
                };
                match self.replica.change_membership(now, &change) {
                    Ok((term, index)) => return self.await_change(term, index, asker),
                    Err(error) => refused(error.to_string()),
                }
            }
        };
        self.answer(asker, result);
    }

    /// An order may be from before a recovery, and give weight to a replica that was left out of it.
    fn has_majority_after(&self, change: &v1::ChangeMembership) -> bool {
        let mut voters = self.replica.progress();
        voters.retain(|peer| {
            let id = &peer.raft_id.0;
            (peer.voter || change.add_voters.contains(id)) && !change.remove.contains(id)
        });
        // Who does not lead refuses for that reason.
        !self.leads
            || voters.iter().filter(|peer| peer.matched > LogIndex(0)).count() > voters.len() / 2
    }

    fn are_members(&self, ids: &[u64]) -> bool {
        let members = self.replica.membership();
        ids.iter().all(|id| members.learners.contains(id) || members.voters.contains(id))
    }

    fn are_listed(&self, shell: &Shell, ids: &[u64]) -> bool {
        ids.iter().all(|id| shell.node_of(self.shard(), RaftId(*id)) != NodeId(0))
    }

    /// The members that are left are to go on without these.
    fn vote_for(&mut self, now: Duration, shell: &Shell, lost: Vec<u64>) -> OrderResult {
        let shard = self.shard();
        let lost: Vec<RaftId> = lost.into_iter().map(RaftId).collect();
        // Only who has seen the decision may act on it.
        if let Some(listed) = lost.iter().find(|id| shell.node_of(shard, **id) != NodeId(0)) {
            return Err((format!("replica {listed} is in the topology"), Duration::ZERO));
        }
        if self.absent != lost {
            tracing::warn!(%shard, ?lost, "going on without the other replica");
            self.absent = lost;
        }
        if self.leads { Ok(()) } else { self.campaign(now) }
    }

    fn campaign(&mut self, now: Duration) -> OrderResult {
        self.replica.campaign(now).map_err(|error| match error {
            CampaignError::Veto { retry_after } => (error.to_string(), retry_after),
            _ => (error.to_string(), Duration::ZERO),
        })
    }

    pub(super) fn answer(&self, asker: OrderAsker, result: Result<(), (String, Duration)>) {
        let done = result.is_ok();
        let (reason, retry_after) = result.err().unwrap_or_default();
        let retry_after_us = retry_after.as_micros() as u64;
        let status = Some(self.status());
        // The asker may have given up.
        let _ = asker.send(Some(v1::OrderReply {
            done,
            reason,
            retry_after_us,
            status,
            ..Default::default()
        }));
    }

    /// The live voter that has most of the log, and could serve; `None` unless this replica leads such a one.
    pub(super) fn best_successor(&self) -> Option<RaftId> {
        let peers = self.replica.progress();
        let heirs = peers.iter().filter(|peer| self.is_heir(peer));
        heirs.max_by_key(|peer| peer.matched).map(|peer| peer.raft_id)
    }

    pub(super) fn is_heir(&self, peer: &PeerProgress) -> bool {
        peer.raft_id != self.shared.raft_id
            && peer.voter
            && peer.active
            && !peer.snapshot
            && self.transferees.is_fit(peer.raft_id)
    }

    pub(super) fn leave_if_loading(&mut self, now: Duration) {
        let loads = self.shared.progress.loads.load(Ordering::Relaxed);
        if self.transferees.is_one_needed(now, self.leads && loads)
            && let Some(to) = self.best_successor()
        {
            self.transferees.note_hand_over(now);
            let ordered = self.replica.transfer_leader(now, to);
            tracing::warn!(shard = %self.shard(), %to, ?ordered, "the primary loads its state, and hands over");
        }
    }

    fn await_transfer(&mut self, to: RaftId, asker: OrderAsker) {
        tracing::info!(shard = %self.shard(), %to, "handing leadership over");
        let awaited = Awaited::Transfer { to, asked_in: self.term, ticks_left: TRANSFER_TICKS };
        self.awaited.push((awaited, asker));
    }

    fn await_change(&mut self, term: Term, index: LogIndex, asker: OrderAsker) {
        self.awaited.push((Awaited::Change { term, index, committed: false }, asker));
    }

    /// Ends the orders for which `verdict` has one: done, or why not.
    pub(super) fn end_awaited(
        &mut self,
        mut verdict: impl FnMut(&mut Awaited) -> Option<Result<(), String>>,
    ) {
        let mut at = 0;
        while at < self.awaited.len() {
            let Some(result) = verdict(&mut self.awaited[at].0) else {
                at += 1;
                continue;
            };
            let (_, asker) = self.awaited.swap_remove(at);
            self.answer(asker, result.map_err(|reason| (reason, Duration::ZERO)));
        }
    }

    pub(super) fn tick_awaited(&mut self) {
        self.end_awaited(|awaited| match awaited {
            Awaited::Transfer { ticks_left: 0, .. } => {
                Some(Err("the target did not take over in time".to_owned()))
            }
            Awaited::Transfer { ticks_left, .. } => {
                *ticks_left -= 1;
                None
            }
            Awaited::Change { .. } => None,
        });
    }

    pub(super) fn note_committed(&mut self, entry: &Committed) {
        self.end_awaited(|awaited| match awaited {
            Awaited::Change { term, index, committed } if *index == entry.index => {
                *committed = *term == entry.term && entry.kind == EntryKind::Membership;
                let lost = || Err("another primary came in between".to_owned());
                (!*committed).then(lost)
            }
            _ => None,
        });
    }

    pub(super) fn end_changes(&mut self) {
        let joint = !self.replica.membership().voters_outgoing.is_empty();
        let leads = self.leads;
        self.end_awaited(|awaited| match awaited {
            Awaited::Change { committed: true, .. } if !joint => Some(Ok(())),
            Awaited::Change { .. } if !leads => Some(Err("leadership was lost".to_owned())),
            _ => None,
        });
    }

    fn status(&self) -> v1::ReplicaStatus {
        self.publish_status();
        self.shared.status()
    }
}
