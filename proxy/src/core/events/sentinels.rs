//! The sentinels publish metadata, give sessions and decide on proposed changes.

use crate::core::commands::local::run_of;
use crate::core::commands::pause::unpause;
use crate::core::commands::{ChangePlace, Habits, Locator, Recheck, moves};
use crate::core::index::ClientIndex;
use crate::core::{ChangeError, Now, WorkerCore, respond};
use bytes::BytesMut;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::placement::Placement;
use holdfast_proto::v1;
use std::sync::Arc;

/// The error of a change that no sentinel has answered.
const UNAVAILABLE: &str = "ERR the sentinels do not answer; the change may or may not be made";
/// The error of a change that was stale at each attempt.
const CONTENDED: &str = "ERR the users are being changed by others, try again";

impl WorkerCore {
    /// Takes over newer metadata.
    pub fn topology(&mut self, topology: Arc<v1::Topology>, now: Now) {
        self.base.set_now(now);
        let former = self.base.settings.colocation_rules.clone();
        let own = self
            .base
            .topology
            .proxies
            .iter()
            .find(|it| it.workers.contains(&self.base.upstream.worker().number().0));
        if own.is_some_and(|own| topology.proxies.iter().all(|proxy| proxy.id != own.id)) {
            // Nobody tells a retired proxy of CLIENT UNPAUSE.
            unpause(&mut self.base);
        }
        self.pubsub.follow(&topology);
        let wanted = topology.resharding.as_ref().and_then(|job| job.rules.as_deref());
        self.base.wanted_rules = wanted.and_then(|text| Placement::parse(text).ok());
        self.base.topology = topology;
        self.take_settings();
        let (rules, epoch) = (&self.base.settings.colocation_rules, self.base.upstream.map().epoch);
        self.base
            .upstream
            .topology(&self.base.topology, |map, request| Locator { rules, map }.holds(request));
        if *rules != former || self.base.upstream.map().epoch != epoch {
            self.cross_shard.note_layout();
            self.habits = Habits::default();
        }
        if *rules != former {
            moves::follow_rules(&mut self.base, &former);
        }
        self.take_users();
        self.finish_proposals();
        self.settle();
    }

    /// Takes over the users of newer metadata. Connections of deleted users are closed, and those that
    /// are subscribed to what they may not hear any more; the others go on under the new rules.
    fn take_users(&mut self) {
        if self.users.update(&self.base.topology) {
            let indexes: Vec<ClientIndex> =
                self.base.clients.iter().map(|(index, _)| index).collect();
            let mut recheck = Recheck::default();
            for index in indexes {
                if !self.users.recheck_client(&mut self.base, index, &mut recheck) {
                    self.dismiss(index);
                    self.base.clients.mark(index);
                }
            }
        }
        // Also if nothing is new: dismissed clients hold theirs until they are closed.
        self.users.forget_unused();
    }

    /// The new worker id that [`Action::RenewSession`](crate::core::Action::RenewSession) asked for.
    pub fn new_session(&mut self, worker: WorkerId, now: Now) {
        self.base.set_now(now);
        self.base.upstream.new_session(worker.with_nonce(self.base.rng.draw()));
    }

    /// The sentinels' answer to [`Action::Propose`](crate::core::Action::Propose): a version of the metadata that has the change.
    pub fn proposed(&mut self, ask: usize, result: Result<u64, ChangeError>, now: Now) {
        self.base.set_now(now);
        match result {
            Ok(version) => {
                self.proposals.note_made(&self.base, ask, version);
                self.finish_proposals();
            }
            Err(ChangeError::Stale) => self.propose_again(ask),
            Err(ChangeError::Refused(text)) => self.end_proposal(ask, &format!("ERR {text}")),
            Err(ChangeError::Unavailable) => self.end_proposal(ask, UNAVAILABLE),
        }
        self.settle();
    }

    /// Answers the changes that hold by now.
    pub(super) fn finish_proposals(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        for ask in self.proposals.due(&self.base) {
            if let Some(proposal) = self.proposals.take(&mut self.base, ask) {
                self.answer_change(proposal.client, proposal.place, &proposal.answer);
            }
        }
    }

    fn end_proposal(&mut self, ask: usize, error: &str) {
        if let Some(proposal) = self.proposals.take(&mut self.base, ask) {
            self.answer_change(proposal.client, proposal.place, &respond::error_bytes(error));
        }
    }

    /// Runs the command again on the newest metadata.
    fn propose_again(&mut self, ask: usize) {
        let Some(proposal) = self.proposals.take(&mut self.base, ask) else { return };
        let (index, place) = (proposal.client, proposal.place);
        if !proposal.may_be_repeated() {
            return self.answer_change(index, place, &respond::error_bytes(CONTENDED));
        }
        let Some(client) = self.base.clients.get_mut(index) else { return };
        client.change_place = Some(place);
        let before = self.base.actions.len();
        let mut out = BytesMut::new();
        if let Some(run) = run_of(proposal.request.arg(0)) {
            run(self, index, &proposal.request, &mut out);
        }
        if self.base.actions.len() > before {
            return self.proposals.note_repeated(&proposal);
        }
        if let Some(client) = self.base.clients.get_mut(index) {
            client.change_place = None;
        }
        self.answer_change(index, place, &out);
    }

    fn answer_change(&mut self, index: ClientIndex, place: ChangePlace, answer: &[u8]) {
        match place {
            ChangePlace::Reply(reply) => self.base.clients.answer(index, reply, answer),
            ChangePlace::Exec => self.exec_goes_on(index, answer),
        }
    }
}
