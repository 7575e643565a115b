//! The proxy's other workers ask, answer and report.

use crate::core::commands::local::run_of;
use crate::core::commands::other_workers::{Merge, merged};
use crate::core::commands::redirect;
use crate::core::index::ClientIndex;
use crate::core::{ClientKey, Now, Redirected, SharedLimits, Stats, WorkerCore};
use bytes::{Bytes, BytesMut};
use holdfast_proto::resp::{Args, RawRequest};
use std::collections::VecDeque;

impl WorkerCore {
    /// Has this worker count together with the others of its proxy.
    pub fn share_limits(&mut self, shared: SharedLimits) {
        self.rates.share(&mut self.base, shared);
    }

    /// What the other workers counted, for INFO.
    pub fn set_others_stats(&mut self, stats: Stats) {
        self.metrics.set_others(stats);
    }

    /// Do clients of other workers want to be told?
    pub fn set_monitors_elsewhere(&mut self, on: bool) {
        self.monitors.set_elsewhere(&mut self.pubsub, on);
        self.settle();
    }

    /// A line of another worker.
    pub fn monitored(&mut self, line: &Bytes) {
        self.monitors.tell(&mut self.base, line);
    }

    /// What another worker has to say.
    pub fn redirected(&mut self, message: Redirected, now: Now) {
        self.base.set_now(now);
        redirect::handle_redirected(
            &mut self.base,
            &mut self.pubsub,
            &mut self.tracking,
            &mut self.workers_asks,
            message,
        );
        self.settle();
    }

    /// Another worker's client sent a command that [`Action::AskWorkers`](crate::core::Action::AskWorkers) passed on.
    pub fn answer_worker(&mut self, raw: &Bytes, now: Now) -> Bytes {
        self.base.set_now(now);
        let reply = self.run_for_nobody(raw);
        self.settle();
        reply
    }

    /// The answers of the other workers.
    pub fn workers_answered(&mut self, ask: usize, answers: &[Bytes], now: Now) {
        self.base.set_now(now);
        let Some(ask) = self.workers_asks.take(ask) else { return };
        if self.base.clients.of_generation(ask.client, ask.generation).is_some() {
            let reply = merged(&ask, answers);
            match ask.reply {
                None => self.exec_goes_on(ask.client, &reply),
                // CLIENT PAUSE: the nodes know it, too.
                Some(number) if ask.how == Merge::Own => self.pubsub.answer_when_registered(
                    &mut self.base,
                    ask.client,
                    number,
                    BytesMut::from(&reply[..]),
                ),
                Some(number) => self.base.clients.answer(ask.client, number, &reply),
            }
        } else if !ask.then.is_empty() {
            self.order_for_departed(
                ClientKey { index: ask.client, generation: ask.generation },
                ask.then,
            );
        }
        self.settle();
    }

    /// Has all workers carry out these orders of a client that has left, behind the one that is under way.
    pub(in crate::core) fn order_for_departed(
        &mut self,
        key: ClientKey,
        mut then: VecDeque<Bytes>,
    ) {
        if let Some(orders) = self.workers_asks.further_orders(key) {
            *orders = then;
        } else if let Some(request) = then.pop_front() {
            let own = self.run_for_nobody(&request);
            self.workers_asks.ask_for_departed(&mut self.base, key, request, own, then);
        }
    }

    fn run_for_nobody(&mut self, raw: &Bytes) -> Bytes {
        let mut reply = BytesMut::new();
        if let Ok(args) = Args::parse(raw) {
            let request = RawRequest { raw: raw.clone(), args };
            if let Some(run) = run_of(request.arg(0)) {
                run(self, ClientIndex::NOBODY, &request, &mut reply);
                self.base.allowance.forget_local_work();
            }
        }
        reply.freeze()
    }
}
