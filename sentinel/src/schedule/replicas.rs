//! One round over the replicas of all shards: the checkers name operators, and the controller admits at most one for each
//! shard.

use super::checkers::divergence::Divergence;
use super::checkers::{ArchiveWaits, Checker, Decision, ORDINARY, Round, URGENT, improve};
use super::controller::Controller;
use super::duties::Duties;
use super::learners::Learners;
use super::operator::Operator;
use super::overcommit::Overcommit;
use crate::effect::Effect;
use crate::health::absence::Absences;
use crate::health::view::ClusterView;
use crate::metadata::command::{Command, RecordEvent};
use crate::metadata::replicas::places;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1::{self, ReplicaRole};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Replicas {
    pub(super) controller: Controller,
    pub(super) archive_waits: ArchiveWaits,
    absences: Absences,
    learners: Learners,
    duties: Duties,
    divergence: Divergence,
    /// Too many nodes are away, and an event has reported that.
    has_reported_outage: bool,
    /// What is being done about each shard, or waited for.
    progress: BTreeMap<ShardId, String>,
}

impl Replicas {
    /// `requested` are the operators that a recovery asks for.
    pub(super) fn round(
        &mut self,
        now: Duration,
        view: &ClusterView,
        mut requested: BTreeMap<ShardId, Operator>,
        out: &mut Vec<Effect>,
    ) {
        let renewals = self.duties.renewals(&view.topology);
        if !renewals.is_empty() {
            // A node whose drain is not recorded again yet would be given replicas.
            return out.extend(renewals.into_iter().map(Effect::Propose));
        }
        out.extend(self.duties.end_restarts(now, view).into_iter().map(Effect::Propose));
        let overcommit = Overcommit::of(&view.topology);
        self.absences.update(now, view, |node| overcommit.is_overcommitted(node));
        self.archive_waits.forget_ended(view);
        self.controller.limits = self.learners.update(now, view);
        let mut round = Round {
            now,
            view,
            absences: &self.absences,
            learners: &self.learners,
            relief: improve::relief(
                view,
                &overcommit,
                self.absences.is_calm().then_some(now.as_secs()),
            ),
            overcommit,
            archive_waits: &mut self.archive_waits,
            shrinking: Vec::new(),
        };
        let (controller, shards) = (&mut self.controller, &view.topology.shards);
        self.progress.clear();
        for shard in shards {
            let others =
                [self.divergence.check(now, view, shard, out), requested.remove(&shard.id())];
            let progress =
                first_admitted(URGENT, &mut round, controller, shard, out).ok().or_else(|| {
                    let mut others = others.into_iter().flatten();
                    others.find_map(|operator| {
                        controller.submit(now, view, shard, operator, out).ok()
                    })
                });
            self.progress.extend(progress.map(|progress| (shard.id(), progress)));
        }
        for shard in shards {
            self.progress.entry(shard.id()).or_insert_with(|| {
                let (Ok(text) | Err(text)) =
                    first_admitted(ORDINARY, &mut round, controller, shard, out);
                text
            });
        }
        self.report_outage(view, out);
    }

    /// A replica may have lost what it acknowledged: a new one takes its place on the same node.
    pub(super) fn hear_amnesia(
        &mut self,
        now: Duration,
        view: &ClusterView,
        report: v1::ReportAmnesiaRequest,
        out: &mut Vec<Effect>,
    ) {
        let (replica, node) = (RaftId(report.raft_id), NodeId(report.node));
        let Some(shard) = view.shard(ShardId(report.shard)) else { return };
        if shard.replicas.iter().any(|it| (it.raft_id(), it.node()) == (replica, node)) {
            self.controller.closed.hear(now, &report);
            let rebuild = Operator::Rebuild { replica, node, reason: report.reason };
            // If it has to wait, the node reports again.
            let _ = self.controller.submit(now, view, shard, rebuild, out);
        }
    }

    /// For `status`.
    pub(super) fn report(&self, view: &ClusterView) -> Vec<v1::ShardCopies> {
        let of_shard = |shard: &v1::ShardInfo| {
            let counts = |it: &&v1::ReplicaInfo| {
                [ReplicaRole::Voter, ReplicaRole::Leaving].contains(&it.role())
                    && view.is_healthy(shard, it)
            };
            v1::ShardCopies {
                shard: shard.id,
                there: shard.replicas.iter().filter(counts).count() as u32,
                wanted: view.replicas_wanted(shard) as u32,
                progress: self.progress.get(&shard.id()).cloned().unwrap_or_default(),
            }
        };
        view.topology.filled_shards().map(of_shard).collect()
    }

    fn report_outage(&mut self, view: &ClusterView, out: &mut Vec<Effect>) {
        let mut replicas = view.topology.shards.iter().flat_map(places);
        let outage = self
            .absences
            .outage()
            .filter(|_| replicas.any(|it| self.absences.is_overdue(it.node())));
        let is_known = std::mem::replace(&mut self.has_reported_outage, outage.is_some());
        if let Some(outage) = outage.filter(|_| !is_known) {
            let text = format!(
                "{outage}: nothing is replaced until some are back, or removed with `holdfast node remove`"
            );
            tracing::error!(text);
            let event = RecordEvent { kind: "many-nodes-away".to_owned(), shard: 0, node: 0, text };
            out.push(Effect::Propose(Command::RecordEvent(event)));
        }
    }
}

/// Asks the checkers in turn until the controller admits an operator, and returns its progress. Otherwise returns the
/// first thing that is waited for, which may be nothing.
fn first_admitted(
    checkers: &[Checker],
    round: &mut Round<'_>,
    controller: &mut Controller,
    shard: &v1::ShardInfo,
    out: &mut Vec<Effect>,
) -> Result<String, String> {
    let mut awaited = None;
    for checker in checkers {
        match checker(round, shard) {
            None => {}
            Some(Decision::Wait(text)) => return Err(awaited.unwrap_or(text)),
            Some(Decision::Run(operator)) => {
                // While a voter is about to be removed, no later checker may add or move one.
                let is_final = matches!(operator, Operator::Remove { witnesses: 1.., .. });
                match controller.submit(round.now, round.view, shard, operator, out) {
                    Err(text) if !is_final => awaited = awaited.or(Some(text)),
                    outcome => return outcome,
                }
            }
        }
    }
    Err(awaited.unwrap_or_default())
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
mod tests;
