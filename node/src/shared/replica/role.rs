//! A replica's role in its group, and a primary's lease. The consensus loop publishes them.

use holdfast_proto::ids::{NodeId, Term};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Role {
    /// By the consensus thread: this replica is the leader (serving or not yet).
    leader: AtomicBool,
    /// By the consensus thread: leader, and an entry of its own term is applied.
    serving: AtomicBool,
    term: AtomicU64,
    /// The last one in which it led.
    term_led: AtomicU64,
    /// Node of the leader that this replica knows; 0: none.
    leader_node: AtomicU64,
    /// The lease is valid while [`holdfast_platform::clock::monotonic`] is below this; 0: no lease.
    lease_until_us: AtomicU64,
    /// By the executor: reads came since the consensus thread last looked.
    pub(crate) reads_came: AtomicBool,
}

impl Role {
    pub(crate) fn publish_role(&self, leader: bool, term: Term, leader_node: NodeId) {
        if leader {
            self.term_led.store(term.0, Ordering::Release);
        }
        self.term.store(term.0, Ordering::Release);
        self.leader_node.store(leader_node.0, Ordering::Release);
        self.leader.store(leader, Ordering::Release);
    }

    pub(crate) fn publish_serving(&self, serving: bool) {
        self.serving.store(serving, Ordering::Release);
    }

    pub(crate) fn publish_lease(&self, until: Option<Duration>) {
        let micros = until.map_or(0, |until| until.as_micros() as u64);
        self.lease_until_us.store(micros, Ordering::Release);
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader.load(Ordering::Acquire)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }

    /// Whose messages an executor hands out: it may not have heard yet that another replica leads.
    pub(crate) fn term_led(&self) -> Term {
        Term(self.term_led.load(Ordering::Acquire))
    }

    pub(crate) fn leader_node(&self) -> NodeId {
        NodeId(self.leader_node.load(Ordering::Acquire))
    }

    /// Whether a read may be served on the lease at `now`: a valid lease of a serving leader. The
    /// state that the executor holds then contains every write acknowledged before `now`.
    pub(crate) fn lease_holds(&self, now: Duration) -> bool {
        let until = self.lease_until_us.load(Ordering::Acquire);
        self.is_serving() && (now.as_micros() as u64) < until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_primary_does_not_speak_in_its_successors_term() {
        let role = Role::default();
        role.publish_role(true, Term(2), NodeId(1));
        role.publish_role(false, Term(3), NodeId(2));
        assert_eq!((role.term_led(), role.term()), (Term(2), Term(3)));
    }
}
