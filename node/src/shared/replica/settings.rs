//! What an executor is configured by.

use holdfast_proto::v1;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// Of the replica's instance.
    pub(crate) spec: Arc<v1::ClusterSpec>,
    /// See [`crate::hosting::Crowd::busy_neighbours`].
    pub(crate) busy_neighbours: usize,
}
