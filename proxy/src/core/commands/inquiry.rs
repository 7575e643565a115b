//! Commands that the proxy answers after asking shards in rounds, until it has heard what it waits for: WAIT, WAITAOF,
//! SAVE and its kin. Nodes keep no state for them, so a failover between two rounds needs no care.

use super::local::{Checkpointing, ReplicationWait};
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::stats::NO_COMMAND;
use crate::core::upstream::{Asker, Draft, Handle, Kind, Owner};
use bytes::Bytes;
use holdfast_proto::frame::flags;
use std::collections::BTreeMap;

/// For so long an inquiry asks again every millisecond, and later at each regular tick. Replication takes a few.
const EAGER_US: u64 = 50_000;

/// What an inquiry is for.
pub(super) enum Goal {
    Replication(ReplicationWait),
    Checkpoint(Checkpointing),
    /// See [`super::pause`].
    ReadOnlyFunctions,
}

/// What follows a round.
pub(super) enum Step {
    /// The reply to the client.
    Done(Bytes),
    /// The next round, at once.
    Next,
    /// The next round, after a pause.
    Later,
}

/// The inquiries of a worker. Ids are not used again: answers may come after a time-out.
#[derive(Default)]
pub(crate) struct Inquiries {
    open: BTreeMap<u64, Inquiry>,
    last_id: u64,
}

struct Inquiry {
    /// `None`: no reply is owed.
    asker: Option<Asker>,
    goal: Goal,
    begun_us: u64,
    /// Of the round under way; 0 between rounds.
    unanswered: usize,
    answers: Vec<(ShardIndex, Bytes)>,
}

impl Inquiries {
    pub(super) fn goals(&self) -> impl Iterator<Item = &Goal> {
        self.open.values().map(|inquiry| &inquiry.goal)
    }

    /// Clients in WAIT or WAITAOF.
    pub(crate) fn blocked_clients(&self) -> usize {
        self.goals().filter(|goal| matches!(goal, Goal::Replication(_))).count()
    }

    /// Begins an inquiry whose result is this client's next reply. The client waits for it.
    pub(super) fn inquire_for(&mut self, base: &mut Base, index: ClientIndex, goal: Goal) {
        let Some(client) = base.clients.get_mut(index) else { return };
        let reply = client.expect_reply();
        client.stall = Stall::Reply(reply);
        let asker = Asker { client: index, generation: client.generation, reply };
        self.inquire(base, Some(asker), goal);
    }

    pub(super) fn inquire(&mut self, base: &mut Base, asker: Option<Asker>, goal: Goal) {
        self.last_id += 1;
        let id = self.last_id;
        let inquiry =
            Inquiry { asker, goal, begun_us: base.now_us, unanswered: 0, answers: Vec::new() };
        self.open.insert(id, inquiry);
        self.begin_round(base, id);
    }

    fn begin_round(&mut self, base: &mut Base, id: u64) {
        let Some(inquiry) = self.open.get_mut(&id) else { return };
        let map = base.upstream.map();
        let questions: Vec<(ShardIndex, Kind, Bytes)> = match &mut inquiry.goal {
            Goal::Replication(wait) => wait.questions(map),
            Goal::Checkpoint(save) => save.questions(map),
            Goal::ReadOnlyFunctions => super::pause::questions(map),
        };
        inquiry.unanswered = questions.len();
        let client =
            inquiry.asker.and_then(|it| base.clients.of_generation(it.client, it.generation));
        for (shard, kind, body) in questions {
            base.upstream.submit(Draft {
                owner: Owner::Inquiry { id },
                kind,
                flags: flags::KEYLESS,
                db: 0,
                slot: base.upstream.map().keyless_slot(shard),
                shard,
                depends_on: client.as_ref().map_or(Handle::NOWHERE, |it| it.last_write(shard)),
                command: NO_COMMAND,
                body,
            });
        }
    }

    /// A shard has answered, or its request was given up with an error. Returns the answers that end an inquiry for
    /// [`Goal::ReadOnlyFunctions`].
    pub(crate) fn answered(
        &mut self,
        base: &mut Base,
        id: u64,
        shard: ShardIndex,
        payload: &[u8],
    ) -> Option<Vec<(ShardIndex, Bytes)>> {
        let inquiry = self.open.get_mut(&id)?;
        inquiry.answers.push((shard, Bytes::copy_from_slice(payload)));
        inquiry.unanswered -= 1;
        if inquiry.unanswered > 0 {
            return None;
        }
        let answers = std::mem::take(&mut inquiry.answers);
        let is_eager = base.now_us < inquiry.begun_us + EAGER_US;
        let step = match &mut inquiry.goal {
            Goal::Replication(wait) => wait.step(&answers),
            Goal::Checkpoint(save) => save.step(&answers),
            Goal::ReadOnlyFunctions => {
                self.end_inquiry(base, id, b"");
                return Some(answers);
            }
        };
        match step {
            Step::Done(reply) => self.end_inquiry(base, id, &reply),
            Step::Next => self.begin_round(base, id),
            Step::Later if is_eager => base.upstream.hurry_up(),
            Step::Later => {}
        }
        None
    }

    fn end_inquiry(&mut self, base: &mut Base, id: u64, reply: &[u8]) {
        let asker = self.open.remove(&id).and_then(|inquiry| inquiry.asker);
        if let Some(asker) = asker.filter(|asker| base.clients.is_connected(*asker)) {
            base.clients.answer(asker.client, asker.reply, reply);
        }
    }

    /// Ends the waits whose time is up, and begins the rounds that are due.
    pub(crate) fn tick(&mut self, base: &mut Base) {
        let ids: Vec<u64> = self.open.keys().copied().collect();
        for id in ids {
            let Inquiry { asker, goal, unanswered, .. } = &self.open[&id];
            let has_left = asker.is_some_and(|asker| !base.clients.is_connected(asker));
            match goal {
                Goal::Replication(wait) if has_left || wait.is_over(base.now_us) => {
                    self.end_inquiry(base, id, &wait.reply());
                }
                _ if *unanswered > 0 => {}
                _ if has_left => self.end_inquiry(base, id, b""),
                _ => self.begin_round(base, id),
            }
        }
    }

    /// Ends a client's WAIT or WAITAOF with this error, or else as if its time were up. False: it is in neither.
    pub(crate) fn end_replication_wait(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        error: Option<Bytes>,
    ) -> bool {
        let is_its = |asker: Asker| asker.client == index && base.clients.is_connected(asker);
        let found = self.open.iter().find_map(|(id, inquiry)| match &inquiry.goal {
            Goal::Replication(wait) if inquiry.asker.is_some_and(is_its) => {
                Some((*id, wait.reply()))
            }
            _ => None,
        });
        let Some((id, reply)) = found else { return false };
        self.end_inquiry(base, id, &error.unwrap_or(reply));
        true
    }
}
