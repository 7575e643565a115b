//! How far each replica has stored the log, for WAIT and WAITAOF ([`holdfast_proto::inquiry`]).

use super::{Group, Shell};
use crate::shared::messages::ProgressQuestion;
use crate::shared::records::InternalRecord;
use holdfast_consensus::{Committed, EntryKind};
use holdfast_proto::frame::{AnswerStatus, is_durable};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::resp::encode;
use std::fmt::Write as _;
use std::time::Duration;

/// A proposal that is not committed by then is taken to be lost with a leadership.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Entries that replicas fsync before they acknowledge them, whatever the persistence mode.
#[derive(Default)]
pub(super) struct SyncPoints {
    /// The last one that this replica has seen committed.
    last: LogIndex,
    /// When the next one was proposed.
    proposed_at: Option<Duration>,
}

impl SyncPoints {
    pub(super) fn note_committed(&mut self, entries: &[Committed]) {
        let is_synced = |it: &&Committed| it.kind == EntryKind::Normal && is_durable(&it.data);
        if let Some(entry) = entries.iter().rfind(is_synced) {
            *self = Self { last: entry.index, proposed_at: None };
        }
    }
}

impl Group {
    pub(crate) fn answer_progress(
        &mut self,
        now: Duration,
        shell: &mut Shell,
        question: ProgressQuestion,
    ) {
        let ProgressQuestion { instance, worker, tag, applied, wants_sync } = question;
        if !self.leads {
            let payload = self.not_primary();
            return shell.replies(instance).answer(worker, tag, AnswerStatus::NotPrimary, &payload);
        }
        let points = &mut self.sync_points;
        if wants_sync
            && self.serves
            && points.last < applied
            && points.proposed_at.is_none_or(|at| now >= at + PROPOSAL_TIMEOUT)
        {
            points.proposed_at = Some(now);
            self.take_internal(&[InternalRecord::sync_point()]);
        }
        let mut reply = Vec::new();
        encode::bulk(&mut reply, self.describe_progress(applied).as_bytes());
        shell.replies(instance).answer(worker, tag, AnswerStatus::Reply, &reply);
    }

    fn describe_progress(&self, applied: LogIndex) -> String {
        let shared = &self.shared;
        let (applied, synced) = (applied.0, self.sync_points.last.0);
        let mut text = format!("applied_index:{applied}\r\nsynced_index:{synced}\r\n");
        let published = shared.peers.followers();
        // The acknowledgements of absent members are made up here.
        let members = self.replica.progress();
        let members = members.iter().filter(|peer| !self.absent.contains(&peer.raft_id));
        for (number, peer) in members.enumerate() {
            // `active` is cleared at each check of the quorum, until the next heartbeat is answered.
            let is_online =
                peer.active || published.iter().any(|it| it.raft_id == peer.raft_id && it.online);
            let (state, offset) = (if is_online { "online" } else { "offline" }, peer.matched.0);
            let _ = if peer.raft_id == shared.raft_id {
                write!(text, "persisted_index:{offset}\r\n")
            } else {
                write!(text, "replica{number}:state={state},offset={offset}\r\n")
            };
        }
        text
    }
}
