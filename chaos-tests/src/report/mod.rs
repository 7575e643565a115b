//! What a run showed: verdicts, numbers, a timeline; as JSON and as one HTML file.

mod html;
mod timeline;

use crate::check::Verdict;
use crate::check::history::Operation;
use crate::nemesis::{Episode, FaultKind};
use crate::workload::{Incident, IncidentKind};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

pub use timeline::{Numbers, Second, numbers, seconds};

/// Something that happened in the cluster.
#[derive(Clone, Debug, Serialize)]
pub struct Mark {
    /// ns since the run's start; negative before it.
    pub at: i64,
    pub kind: String,
    pub text: String,
}

/// A process that ended without being told to.
#[derive(Clone, Debug, Serialize)]
pub struct Crash {
    pub at: u64,
    pub process: String,
    pub text: String,
}

/// A whole run.
#[derive(Debug, Serialize)]
pub struct Report {
    pub title: String,
    /// How to run it again.
    pub command: String,
    pub seed: u64,
    pub seconds: f64,
    pub numbers: Numbers,
    pub verdict: Verdict,
    pub episodes: Vec<Episode>,
    /// Errors that clients saw although a majority was up and nobody touched their proxy.
    pub errors: Vec<Incident>,
    /// Errors that clients had to see: how many, by reason.
    pub excused: BTreeMap<String, usize>,
    pub crashes: Vec<Crash>,
    /// The cluster was not in full health at the end, or a fault went wrong.
    pub troubles: Vec<String>,
    pub marks: Vec<Mark>,
    pub timeline: Vec<Second>,
    /// Whether errors and troubles count against the run, not only the checkers' verdicts.
    pub strict: bool,
}

impl Report {
    pub fn is_fine(&self) -> bool {
        let quiet = self.errors.is_empty() && self.crashes.is_empty() && self.troubles.is_empty();
        self.verdict.is_fine() && (quiet || !self.strict)
    }

    /// The last line of a run's output.
    pub fn totals(&self) -> String {
        let word = if self.is_fine() { "OK" } else { "VIOLATION" };
        let reconnects = self.excused.get(RECONNECTED).copied().unwrap_or(0);
        let excused = self.excused.values().sum::<usize>() - reconnects;
        format!(
            "{word}: seed {}, {:.0} s, {} faults, {} failovers; {}; {} client errors ({excused} more where they must be), {reconnects} reconnects, {} crashes, {} troubles; longest wait {:.0} ms, p99 {:.1} ms",
            self.seed,
            self.seconds,
            self.episodes.len(),
            self.failovers(),
            self.verdict.totals(),
            self.errors.len(),
            self.crashes.len(),
            self.troubles.len(),
            self.numbers.longest_ms,
            self.numbers.p99_ms,
        )
    }

    pub fn failovers(&self) -> usize {
        self.marks.iter().filter(|mark| mark.kind.ends_with("failover") && mark.at >= 0).count()
    }

    /// Writes `report.html` and `report.json`.
    pub fn write(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder)?;
        std::fs::write(folder.join("report.json"), serde_json::to_string_pretty(self)?)?;
        std::fs::write(folder.join("report.html"), html::page(self))?;
        Ok(())
    }
}

/// After a majority came back, held requests may still run out of time for so long: the proxies'
/// hold deadline and two seconds.
const AFTER_MAJORITY_NS: u64 = 12_000_000_000;
/// A client that cannot connect because a proxy was killed has tried for no longer than this.
const AFTER_PROXY_NS: u64 = 2_000_000_000;
/// Nodes and proxies notice within a second that a disk has room again.
const AFTER_FULL_DISK_NS: u64 = 2_000_000_000;

const PROXY_GONE: &str = "its proxy was killed or stopped";
const RECONNECTED: &str = "its proxy was restarted: it connected again, and no request failed";

/// Why a client had to see this, if it had to.
pub fn excuse(incident: &Incident, episodes: &[Episode]) -> Option<&'static str> {
    for episode in episodes {
        let until = episode.healthy.unwrap_or(episode.end);
        if episode.majority
            && incident.at >= episode.start
            && incident.start <= until.saturating_add(AFTER_MAJORITY_NS)
        {
            return Some("a majority was down");
        }
        let touches = incident.at >= episode.start
            && incident.start <= episode.end.saturating_add(AFTER_PROXY_NS);
        // The promised answer, which says that nothing was executed.
        if incident.kind == IncidentKind::ErrorReply
            && incident.text.starts_with("MISCONF")
            && episode.kind == FaultKind::DiskFull
            && incident.at >= episode.start
            && incident.start <= until.saturating_add(AFTER_FULL_DISK_NS)
        {
            return Some("a disk was full");
        }
        // However late a client that paused notices it.
        let was_connected = episode.targets.contains(&incident.via)
            && incident.connected <= episode.end
            && incident.at >= episode.start;
        match (incident.kind, episode.kind) {
            (IncidentKind::Dismissed, FaultKind::Upgrade | FaultKind::ProxyKill)
                if was_connected =>
            {
                return Some(RECONNECTED);
            }
            (IncidentKind::CannotConnect, FaultKind::Upgrade) if touches => {
                return Some(RECONNECTED);
            }
            (IncidentKind::ConnectionLost, FaultKind::ProxyKill) if was_connected => {
                return Some(PROXY_GONE);
            }
            (IncidentKind::CannotConnect, FaultKind::ProxyKill | FaultKind::ProxyPause)
                if touches =>
            {
                return Some(PROXY_GONE);
            }
            _ => {}
        }
    }
    None
}

/// While a majority and a proxy live somebody is answered within this time: it covers an election of the
/// replicas' own, without sentinels and after a split vote.
const STALL_NS: u64 = 6_000_000_000;

/// Times in which nobody was answered although somebody could have been.
pub fn stalls(
    operations: &[Operation],
    episodes: &[Episode],
    proxies: usize,
    end: Duration,
) -> Vec<String> {
    let answered = operations.iter().filter(|operation| operation.reply().is_some());
    let mut ends: Vec<u64> = answered.map(|operation| operation.end).collect();
    ends.extend([0, end.as_nanos() as u64]);
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| (pair[0], pair[1]));
    let stalls = gaps.filter(|(from, to)| {
        to - from > STALL_NS && !nothing_could_serve(episodes, proxies, *from, *to)
    });
    let text = |(from, to)| {
        let seconds = |ns| ns as f64 / 1e9;
        format!("nobody was answered from {:.1} s to {:.1} s", seconds(from), seconds(to))
    };
    stalls.map(text).collect()
}

fn nothing_could_serve(episodes: &[Episode], proxies: usize, from: u64, to: u64) -> bool {
    let during = |e: &&Episode, after| e.start < to && e.end.saturating_add(after) > from;
    let mut hurt: Vec<&String> = episodes
        .iter()
        .filter(|e| matches!(e.kind, FaultKind::ProxyKill | FaultKind::ProxyPause))
        .filter(|e| during(e, AFTER_PROXY_NS))
        .flat_map(|e| &e.targets)
        .collect();
    hurt.sort_unstable();
    hurt.dedup();
    let majority = |e: &Episode| e.majority && during(&e, AFTER_MAJORITY_NS);
    hurt.len() >= proxies || episodes.iter().any(majority)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::{Call, Model, Outcome, Reply};

    fn killed(start: u64, end: u64) -> Episode {
        Episode {
            lane: "proxies",
            kind: FaultKind::ProxyKill,
            targets: vec!["proxy-2".to_owned()],
            detail: String::new(),
            start,
            end,
            healthy: None,
            majority: false,
            trouble: None,
        }
    }

    fn lost(connected: u64, at: u64) -> Incident {
        let kind = IncidentKind::ConnectionLost;
        let via = "proxy-2".to_owned();
        Incident { at, start: at - 1, connected, client: 1, via, kind, text: String::new() }
    }

    #[test]
    fn only_connections_of_a_killed_proxy_may_break() {
        let episodes = [killed(100, 200)];
        assert!(excuse(&lost(50, 110), &episodes).is_some());
        // Noticed late by a client that had paused.
        assert!(excuse(&lost(50, 9_000_000_000), &episodes).is_some());
        assert!(excuse(&lost(250, 260), &episodes).is_none());
        assert!(excuse(&lost(50, 90), &episodes).is_none());
        let other = Incident { via: "proxy-1".to_owned(), ..lost(50, 110) };
        assert!(excuse(&other, &episodes).is_none());
        // An upgrade may close a connection in order, but not break it.
        let upgrade = episodes.map(|episode| Episode { kind: FaultKind::Upgrade, ..episode });
        assert_eq!(excuse(&lost(50, 110), &upgrade), None);
        let dismissed = Incident { kind: IncidentKind::Dismissed, ..lost(50, 110) };
        assert_eq!(excuse(&dismissed, &upgrade), Some(RECONNECTED));
        assert_eq!(excuse(&dismissed, &[]), None);
    }

    #[test]
    fn writes_may_be_refused_while_a_disk_is_full() {
        let full = Episode { kind: FaultKind::DiskFull, ..killed(100, 200) };
        let refused = |at, text: &str| Incident {
            kind: IncidentKind::ErrorReply,
            text: text.to_owned(),
            ..lost(50, at)
        };
        let misconf = "MISCONF Errors writing to the AOF file: No space left on device";
        let reason = |incident| excuse(&incident, std::slice::from_ref(&full));
        assert!(reason(refused(150, misconf)).is_some());
        assert!(reason(refused(150, "CLUSTERDOWN A shard is unavailable")).is_none());
        assert!(reason(refused(90, misconf)).is_none());
        assert!(reason(refused(9_000_000_000, misconf)).is_none());
    }

    #[test]
    fn a_load_that_stops_while_something_could_serve_it_is_a_trouble() {
        let second = 1_000_000_000;
        let read = |end: u64| Operation {
            model: Model::Register,
            key: "r:1".into(),
            client: 1,
            start: end - 1,
            end,
            call: Call::Get,
            outcome: Outcome::Ok(Reply::Value(None)),
        };
        let operations = [read(2 * second), read(5 * second), read(15 * second)];
        let found = |episodes: &[Episode], proxies| {
            stalls(&operations, episodes, proxies, Duration::from_secs(20)).len()
        };
        assert_eq!(found(&[], 2), 1);
        let proxy = killed(6 * second, 9 * second);
        assert_eq!(found(std::slice::from_ref(&proxy), 2), 1, "the other one lived");
        assert_eq!(found(std::slice::from_ref(&proxy), 1), 0);
        assert_eq!(found(&[Episode { majority: true, ..proxy }], 2), 0);
    }
}
