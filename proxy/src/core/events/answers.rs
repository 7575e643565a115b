//! A request's answer reaches the client or the part that has sent it.

use crate::core::base::Base;
use crate::core::commands::{Ended, Unguarded, tracking, transaction, watch};
use crate::core::index::LinkIndex;
use crate::core::upstream::{Asker, Event, Kind, Owner, Request};
use crate::core::{BACKLOG_US, WorkerCore, respond};
use bytes::Bytes;
use holdfast_proto::frame::{AnswerRef, AnswerStatus, ReadOp, RecordOp, flags};
use holdfast_proto::resp::encode;
use holdfast_proto::transaction::STALLED_TAG;

impl WorkerCore {
    pub(super) fn take_answer(&mut self, link: LinkIndex, answer: &AnswerRef<'_>) {
        if answer.tag == STALLED_TAG {
            return self.cross_shard.take_stalled(&mut self.base, answer.payload);
        }
        if answer.status == AnswerStatus::Busy {
            take_busy(&mut self.base, answer.tag);
        }
        let ended = self.base.upstream.answered(link, answer);
        if answer.status == AnswerStatus::Blocked
            && let Some(asker) = self.base.upstream.asker_of_tag(answer.tag)
            && self.base.clients.is_connected(asker)
        {
            self.close_if_finished(asker.client);
        }
        if self.base.upstream.has_events() {
            self.take_events();
        }
        if let Some(request) = ended {
            if answer.payload.starts_with(b"-") && self.is_routed_again(&request, answer.payload) {
                return;
            }
            self.latency_monitor.count_answer(&mut self.base, &request, answer.payload);
            self.slow.note_if_slow(&mut self.base, answer.tag, &request);
            self.deliver(&request, answer.status, answer.payload);
        }
    }

    pub(in crate::core) fn take_events(&mut self) {
        for event in self.base.upstream.take_events() {
            match event {
                Event::GivenUp(request, error) => {
                    if let Some(Asker { client, generation, .. }) = request.owner.asker()
                        && let Some(client) = self.base.clients.of_generation(client, generation)
                    {
                        client.held_since_us.get_or_insert(request.received_us);
                    }
                    self.deliver(&request, AnswerStatus::Reply, &respond::error_bytes(error));
                }
                Event::Dropped(asker) if self.base.clients.is_connected(asker) => {
                    self.base.clients.cut_off(asker.client);
                }
                Event::Dropped(_) => {}
                Event::Outdated(request) => self.route_again(&request),
                Event::Greeted { link } => {
                    self.pubsub.register_everything(&mut self.base, link);
                    self.base.upstream.open(link);
                }
                Event::PrimaryDoubtful => self.tracking.flush(&mut self.base),
                Event::Room(clients) => self.base.clients.unstall(clients),
            }
        }
    }

    /// A request's final answer reaches whoever waits for it.
    pub(in crate::core) fn deliver(
        &mut self,
        request: &Request,
        status: AnswerStatus,
        payload: &[u8],
    ) {
        let base = &mut self.base;
        match request.owner {
            Owner::Nobody => {}
            Owner::Client(asker) => self.deliver_to_client(asker, request, status, payload),
            Owner::Scatter { index, part, .. } => {
                let payload = Bytes::copy_from_slice(payload);
                if let Some(gathered) = self.scatters.deliver_part(base, index, part, payload) {
                    self.finish_gather(gathered);
                }
            }
            Owner::Snapshot { index, part, .. } => {
                self.snapshot_reads.answered(
                    base,
                    &mut self.cross_shard,
                    index as usize,
                    part as usize,
                    payload,
                );
                self.deliver_ended();
            }
            Owner::Transaction { number, part, .. } => {
                self.cross_shard.round_answered(base, number, part as usize, payload);
                self.deliver_ended();
            }
            Owner::Recovery { number, slot } => {
                self.cross_shard.recoveries.answered(base, number, slot, payload)
            }
            Owner::Wait { round, part, asker } => {
                self.cross_shard.wait_answered(base, asker.client, round, part as usize, payload)
            }
            Owner::Inquiry { id } => {
                if let Some(functions) = self.inquiries.answered(base, id, request.shard, payload) {
                    self.readonly_functions.take_list(base, &functions);
                }
            }
            Owner::Lookup { index } => self.scripts.lookup_answered(base, index, payload),
            Owner::Queued { client, generation, position } => {
                transaction::queued_answered(base, client, generation, position, payload);
            }
        }
    }

    fn deliver_to_client(
        &mut self,
        asker: Asker,
        request: &Request,
        status: AnswerStatus,
        payload: &[u8],
    ) {
        let base = &mut self.base;
        let Asker { client: index, generation, reply } = asker;
        if base.clients.of_generation(index, generation).is_none() {
            return;
        }
        match (request.kind, status) {
            (Kind::Read(ReadOp::WatchVersions), AnswerStatus::WatchVersions) => {
                watch::take_watches(base, index, request, payload);
                base.clients.answer(index, reply, encode::OK);
            }
            (Kind::Read(ReadOp::WatchVersions), _) => {
                watch::lose_watches(base, index, Unguarded::Lost);
                base.clients.answer(index, reply, payload);
            }
            (Kind::Write(RecordOp::Exec), _) => {
                let untracked = if tracking::is_tracked_by_primary(base, request) {
                    &Bytes::new()
                } else {
                    &request.body
                };
                self.finish_exec(index, reply, payload, untracked);
            }
            _ => {
                if payload.starts_with(b"-NOSCRIPT") {
                    self.scripts.forget(request.shard, &request.body);
                }
                base.clients.answer(index, reply, payload);
                if request.flags & flags::TRACK != 0 {
                    self.tracking.track_answer(base, asker, request, payload);
                } else if tracking::is_overtaken(base, asker)
                    && (request.attempts > 1
                        || !base.upstream.is_answered_by_primary(request.shard))
                {
                    // It may be a reply that was kept, or one of a former primary.
                    tracking::invalidate_if_read(base, asker, &request.body);
                }
            }
        }
    }

    /// Passes on the replies of transactions over shards that have ended.
    pub(in crate::core) fn deliver_ended(&mut self) {
        while let Some(ended) = self.cross_shard.poll_ended() {
            match ended {
                Ended::Read { read, reply } => {
                    self.snapshot_reads.finish(&mut self.base, read, &reply)
                }
                Ended::Exec { asker, commands, reply } => {
                    self.finish_exec(asker.client, asker.reply, &reply, &Bytes::new());
                    // No primary has noted the reader.
                    tracking::invalidate_commands(&mut self.base, asker, &commands);
                }
            }
        }
    }
}

/// A request was put off.
fn take_busy(base: &mut Base, tag: u64) {
    if base.upstream.is_of_backlog(tag) {
        base.upstream.note_held_lane(tag);
    }
    let Some(asker) = base.upstream.asker_of_tag(tag) else { return };
    if !base.clients.is_connected(asker) || base.upstream.is_expendable(tag) {
        base.upstream.abandon(tag);
    } else if base.upstream.is_stuck_write(tag)
        && let Some(client) = base.clients.get_mut(asker.client)
    {
        client.backlog_until_us = base.now_us + BACKLOG_US;
    }
}
