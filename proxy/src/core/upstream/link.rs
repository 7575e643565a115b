//! State of one link: the connection of this worker to one node.

use bytes::BytesMut;
use holdfast_proto::frame::push::Origin;
use holdfast_proto::frame::{LINK_VERSION, Request as Frame};
use holdfast_proto::ids::{InstanceId, NodeId, WorkerId};
use holdfast_proto::topology::Founding;

/// A ping goes out this often. A guess: four per second cost nothing.
pub(crate) const PING_INTERVAL_US: u64 = 250_000;
/// A link without a pong for this long is called stuck: its shards count as down for the hold
/// deadline. Long enough for a loaded machine, short against the deadline of 10 s.
pub(crate) const STUCK_AFTER_US: u64 = 1_000_000;

/// How far a link is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkState {
    Down,
    /// Connected, Hello written, no answer yet.
    Greeting,
    Ready,
}

/// One link.
pub(crate) struct Link {
    pub(crate) node: NodeId,
    /// host:port; empty when the node left the cluster.
    pub(crate) addr: String,
    pub(crate) state: LinkState,
    /// Bytes to be written.
    pub(crate) out: BytesMut,
    /// `out` has bytes that the shell was told about.
    pub(crate) dirty: bool,
    pub(crate) last_heard_us: u64,
    pub(crate) last_ping_us: u64,
    pub(crate) stuck: bool,
    /// It is down only because the core was dormant: the first attempt to connect has not ended.
    pub(crate) is_awaited: bool,
    nonce: u64,
    /// The last registration of subscriptions that the node has taken note of.
    pub(crate) registered: u64,
    /// Version of the metadata that the node acts by.
    pub(crate) follows: u64,
    /// The last one that the node was told.
    pub(crate) moment_ms: Option<u64>,
    /// Of the message that comes next.
    pub(crate) origin: Option<Origin>,
}

impl Link {
    pub(crate) fn new(node: NodeId, addr: String) -> Self {
        Self {
            node,
            addr,
            state: LinkState::Down,
            out: BytesMut::new(),
            dirty: false,
            last_heard_us: 0,
            last_ping_us: 0,
            stuck: false,
            is_awaited: false,
            nonce: 0,
            registered: 0,
            follows: 0,
            moment_ms: None,
            origin: None,
        }
    }

    /// The connection stands: greets.
    pub(crate) fn greet(
        &mut self,
        now_us: u64,
        cluster_id: [u8; 16],
        secret: [u8; 32],
        worker: WorkerId,
        founding: Founding,
        instance: InstanceId,
    ) {
        self.out.clear();
        self.state = LinkState::Greeting;
        self.is_awaited = false;
        self.last_heard_us = now_us;
        self.last_ping_us = now_us;
        self.stuck = false;
        self.registered = 0;
        self.follows = 0;
        self.moment_ms = None;
        self.origin = None;
        let (version, node) = (LINK_VERSION, self.node);
        Frame::Hello {
            version,
            cluster_id,
            secret,
            worker,
            founding,
            node,
            nested_calls: true,
            tracked_keys: true,
            instance,
        }
        .encode(&mut self.out);
    }

    /// Whether its node has to confirm subscriptions and changes of the metadata.
    pub(crate) fn must_confirm(&self) -> bool {
        self.state != LinkState::Down && !self.stuck || self.is_awaited && !self.addr.is_empty()
    }

    pub(crate) fn lost(&mut self) {
        self.state = LinkState::Down;
        self.stuck = false;
        self.out = BytesMut::new();
    }

    /// Writes a ping if one is due; true if it did.
    pub(crate) fn ping_if_due(&mut self, now_us: u64) -> bool {
        if self.state != LinkState::Ready || now_us < self.last_ping_us + PING_INTERVAL_US {
            return false;
        }
        self.last_ping_us = now_us;
        self.nonce += 1;
        Frame::Ping { nonce: self.nonce }.encode(&mut self.out);
        true
    }

    /// All that waited for it has been given up. Something in between may acknowledge, and forward nothing.
    pub(crate) fn is_hopeless(&self, now_us: u64, hold_deadline_us: u64) -> bool {
        let since_us = self.last_heard_us + 5 * STUCK_AFTER_US;
        self.state != LinkState::Down && now_us > since_us + hold_deadline_us
    }

    pub(crate) fn is_silent(&self, now_us: u64) -> bool {
        self.state == LinkState::Ready && now_us > self.last_heard_us + STUCK_AFTER_US
    }
}
