//! A proxy that ends lets its clients go between requests: what was executed is answered, so what is not answered
//! can be sent to another proxy.

use super::WorkerCore;
use super::clients::Stall;
use super::index::ClientIndex;
use holdfast_proto::frame::UnblockReason;

/// How far the end has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// Transactions and pipelines that have begun may be finished.
    Patient,
    /// No further request is taken from anybody.
    Final,
}

impl WorkerCore {
    /// To be called again and again, until all clients are gone.
    pub fn drain(&mut self, stage: Drain) {
        self.drain = Some(stage);
        let indexes: Vec<ClientIndex> = self.base.clients.iter().map(|(index, _)| index).collect();
        for index in indexes {
            self.dismiss_if_draining(index);
        }
        self.settle();
    }

    pub(super) fn dismiss_if_draining(&mut self, index: ClientIndex) {
        let base = &mut self.base;
        let Some(stage) = self.drain else { return };
        let Some(client) = base.clients.get_mut(index) else { return };
        let has_begun = !client.input.is_empty()
            || client.parked.is_some()
            || client.transaction.is_some()
            || client.watches.is_some()
            || client.unguarded.is_some()
            // A WATCH that is not answered yet, for one.
            || client.stall != Stall::None && client.blocked.is_none();
        // As if its time were up: an element that is on its way still arrives.
        client.blocked.take_if(|blocked| base.upstream.unblock(*blocked, UnblockReason::Released));
        if client.closing || has_begun && stage == Drain::Patient {
            return;
        }
        client.parked = None;
        client.close_when_answered();
        client.closing = client.outstanding() == 0;
        self.inquiries.end_replication_wait(base, index, None);
        base.clients.mark(index);
    }
}
