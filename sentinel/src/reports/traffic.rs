//! Which commands need several shards, and why.

use holdfast_proto::v1::{Meeting, Traffic};
use serde_json::{Value, json};

/// In `holdfast status`.
const CAUSES_SHOWN: usize = 5;

/// The command and its keys, in words.
pub fn describe(meeting: &Meeting) -> String {
    let patterns: Vec<String> = meeting.prefixes.iter().map(|it| format!("{it}*")).collect();
    let keys = if patterns.is_empty() { "various keys".to_owned() } else { patterns.join(", ") };
    format!("{} on {keys} in database {}", meeting.command, meeting.database)
}

/// For programs.
pub fn meeting_json(meeting: &Meeting, count: u64) -> Value {
    let Meeting { command, database, prefixes, .. } = meeting;
    json!({ "command": command, "database": database, "prefixes": prefixes, "count": count })
}

fn causes(traffic: &Traffic) -> impl Iterator<Item = &Meeting> {
    traffic.meetings.iter().filter(|meeting| meeting.crossed > 0)
}

fn share(traffic: &Traffic) -> f64 {
    traffic.crossed as f64 / traffic.commands.max(traffic.crossed).max(1) as f64
}

pub(super) fn json(traffic: &Traffic) -> Value {
    let causes: Vec<Value> = causes(traffic).map(|it| meeting_json(it, it.crossed)).collect();
    json!({ "share": share(traffic), "commands": traffic.crossed, "causes": causes })
}

/// For people; `None` if no command has needed several shards.
pub fn summary(traffic: &Traffic) -> Option<String> {
    let percent = 100.0 * share(traffic);
    let head = format!("{percent:.1} % of the last minute's commands needed several shards:");
    let lines = causes(traffic)
        .take(CAUSES_SHOWN)
        .map(|it| format!("\n  {} x {}", it.crossed, describe(it)));
    (traffic.crossed > 0).then(|| head + &lines.collect::<String>())
}
