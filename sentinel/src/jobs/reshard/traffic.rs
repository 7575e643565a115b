//! What the proxies have counted of commands with keys in several slots. The leading sentinel keeps it in memory, and its
//! successor begins to count anew.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::ids::ProxyId;
use holdfast_proto::v1;

/// When there are more, the rarer half is forgotten.
const KINDS_MAX: usize = 1024;
const KINDS_SHOWN: usize = 20;
/// The present one and the last make "the last minute".
const PERIOD: Duration = Duration::from_secs(30);
/// Counts are halved after so many periods: an hour.
const PERIODS_OF_HALF_LIFE: u64 = 120;
/// Keys that have met so often are expected to go on.
const HABITUAL_COUNT: u64 = 100;
/// With more other commands on their keys for each meeting, those gain more from several shards than it loses.
const OTHERS_PER_MEETING_MAX: u64 = 20;

/// Command, database and prefixes.
type Kind = (String, u32, Vec<String>);

#[derive(Default)]
struct Seen {
    count: u64,
    crossed: [u64; 2],
    binds: bool,
}

/// Pairs of numbers are for the present period and the last.
#[derive(Default)]
pub struct Traffic {
    period: u64,
    commands: [u64; 2],
    crossed: [u64; 2],
    kinds: BTreeMap<Kind, Seen>,
    /// See [`v1::Traffic::others`]. They are halved with the counts.
    others: BTreeMap<String, u64>,
    /// Prefixes whose keys were found too large for one slot since counts were last halved.
    too_large: BTreeSet<Vec<String>>,
    /// Proxies whose builds do not count, and know no partial rules either.
    outdated: BTreeSet<ProxyId>,
}

impl Traffic {
    /// Takes what a heartbeat has brought.
    pub fn hear(&mut self, now: Duration, proxy: ProxyId, counted: Option<v1::Traffic>) {
        self.follow_time(now);
        let Some(counted) = counted else {
            self.outdated.insert(proxy);
            return;
        };
        self.commands[0] += counted.commands;
        self.crossed[0] += counted.crossed;
        for meeting in counted.meetings {
            let seen = self
                .kinds
                .entry((meeting.command, meeting.database, meeting.prefixes))
                .or_default();
            seen.count += meeting.count;
            seen.crossed[0] += meeting.crossed;
            seen.binds |= meeting.binds;
        }
        for (prefix, count) in counted.others {
            *self.others.entry(prefix).or_default() += count;
        }
        forget_rare(&mut self.kinds, |seen| seen.count);
        forget_rare(&mut self.others, |count| *count);
    }

    fn follow_time(&mut self, now: Duration) {
        let period = now.as_secs() / PERIOD.as_secs();
        if period <= self.period {
            return;
        }
        let former = std::mem::replace(&mut self.period, period);
        let age = |pair: &mut [u64; 2]| *pair = [0, if period == former + 1 { pair[0] } else { 0 }];
        let halvings = period / PERIODS_OF_HALF_LIFE - former / PERIODS_OF_HALF_LIFE;
        age(&mut self.commands);
        age(&mut self.crossed);
        self.kinds.retain(|_, seen| {
            age(&mut seen.crossed);
            seen.count >>= halvings.min(63);
            seen.count > 0
        });
        self.others.values_mut().for_each(|count| *count >>= halvings.min(63));
        if halvings > 0 {
            self.too_large.clear();
        }
    }

    /// For the status.
    pub fn report(&mut self, now: Duration) -> v1::Traffic {
        self.follow_time(now);
        let mut meetings: Vec<_> = self.kinds.iter().map(meeting).collect();
        meetings.sort_by_key(|it| Reverse((it.crossed, it.count)));
        meetings.truncate(KINDS_SHOWN);
        let [commands, crossed] = [self.commands, self.crossed].map(|pair| pair.iter().sum());
        v1::Traffic { commands, crossed, meetings, ..Default::default() }
    }

    /// The kinds whose keys would better be together, the most frequent first.
    pub fn habits(&self) -> Vec<v1::Meeting> {
        let counts = |((.., prefixes), seen): &(&Kind, &Seen)| {
            seen.binds
                && seen.count >= HABITUAL_COUNT
                && !prefixes.is_empty()
                && !self.too_large.contains(prefixes)
        };
        let mut habits: Vec<_> = self.kinds.iter().filter(counts).map(meeting).collect();
        let all = habits.clone();
        habits.retain(|habit| {
            let concerns =
                |prefix: &String| habit.prefixes.iter().any(|own| prefix.starts_with(own));
            let meetings =
                all.iter().filter(|it| it.prefixes.iter().any(concerns)).map(|it| it.count);
            let others =
                self.others.iter().filter(|(prefix, _)| concerns(prefix)).map(|(_, count)| count);
            others.sum::<u64>() <= OTHERS_PER_MEETING_MAX * meetings.sum::<u64>()
        });
        habits.sort_by_key(|it| Reverse(it.count));
        habits
    }

    /// It is no habit for up to an hour.
    pub fn note_too_large(&mut self, habit: v1::Meeting) {
        self.too_large.insert(habit.prefixes);
    }

    /// Why rules cannot move keys now.
    pub fn obstacle(&self, topology: &v1::Topology) -> Option<String> {
        let has_outdated = topology.proxies.iter().any(|it| self.outdated.contains(&it.id()));
        (has_outdated || !topology.has_transactions())
            .then(|| "co-location rules can change when the upgrade has finished".to_owned())
    }
}

fn forget_rare<K: Ord, V>(counted: &mut BTreeMap<K, V>, count: impl Fn(&V) -> u64) {
    if counted.len() > KINDS_MAX {
        let mut all = Vec::from_iter(std::mem::take(counted));
        all.sort_by_key(|(_, seen)| Reverse(count(seen)));
        *counted = all.into_iter().take(KINDS_MAX / 2).collect();
    }
}

fn meeting((kind, seen): (&Kind, &Seen)) -> v1::Meeting {
    let (command, database, prefixes) = kind.clone();
    let (binds, count, crossed) = (seen.binds, seen.count, seen.crossed.iter().sum());
    v1::Meeting { command, database, prefixes, binds, count, crossed }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(command: &str, count: u64) -> Option<v1::Traffic> {
        let (prefixes, binds) = (vec!["q:".to_owned()], command != "MGET");
        let meeting = v1::Meeting {
            command: command.to_owned(),
            database: 0,
            prefixes,
            binds,
            count,
            crossed: count,
        };
        Some(v1::Traffic {
            commands: 4 * count,
            crossed: count,
            meetings: vec![meeting],
            ..Default::default()
        })
    }

    #[test]
    fn keys_that_are_mostly_used_by_themselves_stay_spread() {
        let mut traffic = Traffic::default();
        traffic.hear(Duration::ZERO, ProxyId(1), counted("EXEC", 100));
        for (prefix, count, habits) in [("cache:", 1_000_000, 1), ("q:", 2_000, 1), ("q:", 1, 0)] {
            let others = [(prefix.to_owned(), count)].into();
            traffic.hear(
                Duration::ZERO,
                ProxyId(1),
                Some(v1::Traffic { others, ..Default::default() }),
            );
            assert_eq!(traffic.habits().len(), habits);
        }
    }

    #[test]
    fn shares_are_of_the_last_minute_and_habits_fade_within_hours() {
        let (mut traffic, at) = (Traffic::default(), Duration::from_secs);
        for (second, command, count) in
            [(1, "EVAL", 150), (2, "RENAME", 50), (40, "EVAL", 50), (41, "MGET", 500)]
        {
            traffic.hear(at(second), ProxyId(1), counted(command, count));
        }
        let share = |report: v1::Traffic| (report.crossed, report.commands);
        assert_eq!(
            [50, 70, 90].map(|it| share(traffic.report(at(it)))),
            [(750, 3000), (550, 2200), (0, 0)]
        );
        for (second, habits) in [(3600, &["EVAL"][..]), (7200, &[])] {
            traffic.report(at(second));
            assert_eq!(Vec::from_iter(traffic.habits().into_iter().map(|it| it.command)), habits);
        }
    }
}
