//! The co-location rules in a topology.

use holdfast_proto::placement::{self, Placement};
use holdfast_proto::v1;

/// Those that hold.
pub fn present(topology: &v1::Topology) -> Placement {
    Placement::parse(placement::text_in(topology).unwrap_or_default()).unwrap_or_default()
}

/// Those that hold when the rule that is changing has reached the slot `last`. `None`: slots move, or nothing does.
pub(crate) fn after_step(topology: &v1::Topology, last: u32) -> Option<String> {
    let wanted = Placement::parse(topology.resharding.as_ref()?.rules.as_ref()?).ok()?;
    Some(present(topology).step(&wanted, last).describe())
}
