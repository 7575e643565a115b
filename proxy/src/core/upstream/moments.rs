//! Cause before effect over shards, for restores to a moment.
//!
//! Primaries' clocks differ, so a write that follows from something on another shard could get an earlier time than
//! that. Nodes therefore say from which moment their answers are, and are told the latest ahead of each write: a
//! hybrid logical clock. A cluster of one shard does without.

use super::Upstream;
use super::link::LinkState;
use crate::core::index::LinkIndex;
use holdfast_proto::frame::Request as Frame;
use holdfast_proto::v1;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// After this long every clock has passed a moment, or it came from a wrong one.
const BINDS_US: u64 = 1_000_000;

/// The latest moment that any worker of a proxy has heard of. Shared, because the connections of one
/// application's pool belong to several workers; it changes about once in a millisecond.
#[derive(Clone, Debug, Default)]
pub struct LatestMoment(Arc<Heard>);

#[derive(Debug, Default)]
struct Heard {
    unix_ms: AtomicU64,
    /// When, by the monotonic clock. Whoever changes the moment holds this.
    at_us: Mutex<u64>,
}

impl LatestMoment {
    pub(super) fn hear(&self, now_us: u64, unix_ms: u64) {
        if unix_ms == self.unix_ms() {
            return;
        }
        let mut at_us = self.0.at_us.lock().unwrap_or_else(PoisonError::into_inner);
        if unix_ms > self.unix_ms() || now_us > *at_us + BINDS_US {
            self.0.unix_ms.store(unix_ms, Ordering::Release);
            *at_us = now_us;
        }
    }

    fn unix_ms(&self) -> u64 {
        self.0.unix_ms.load(Ordering::Acquire)
    }
}

impl Upstream {
    pub(super) fn configure_moments(&mut self, topology: &v1::Topology) {
        self.tells_moments = topology.shards.len() > 1;
        for link in self.links.indices() {
            if self.links[link].state == LinkState::Ready {
                self.tell_moment(link);
            }
        }
    }

    pub(super) fn tell_moment(&mut self, link: LinkIndex) {
        if !self.tells_moments {
            return;
        }
        let unix_ms = self.config.latest_moment.unix_ms();
        if self.links[link].moment_ms.replace(unix_ms) != Some(unix_ms) {
            self.write(link, &Frame::After { unix_ms });
        }
    }
}
