//! Entries of the history.

use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::{Event, FailoverReport, Topology};
use serde_json::{Value, json};

use super::{instances, names};

/// An entry as it is handed out: its text has the nodes' names in place of their ids, and says whose it is among those
/// of several instances.
pub fn named_event(topology: &Topology, event: &Event) -> Event {
    let text = names::annotate(topology, &event.text);
    let text = match InstanceId(event.instance) {
        // Also those of the installation itself.
        InstanceId::DEFAULT => text,
        id => instances::about(topology, id, text),
    };
    Event { text, ..event.clone() }
}

/// One entry.
pub fn event(event: &Event) -> Value {
    let mut value = json!({
        "id": event.id,
        "time_ms": event.time_ms,
        "kind": event.kind,
        "shard": event.shard,
        "node": event.node,
        "text": event.text,
        "author": event.author,
    });
    if let Some(report) = &event.failover {
        value["failover"] = json!({
            "old_node": report.old_node,
            "new_node": report.new_node,
            "term": report.term,
            "planned": report.planned,
            "detected_ms": report.detected_ms,
            "elected_ms": report.elected_ms,
            "first_reply_ms": report.first_reply_ms,
            "requests_held": report.requests_held,
            "requests_retried": report.requests_retried,
            "requests_failed": report.requests_failed,
        });
    }
    value
}

/// What came of a planned hand-over.
pub fn hand_over(report: &FailoverReport) -> Value {
    json!({
        "shard": report.shard,
        "from_node": report.old_node,
        "to_node": report.new_node,
        "term": report.term,
        "elected_ms": report.elected_ms,
    })
}
