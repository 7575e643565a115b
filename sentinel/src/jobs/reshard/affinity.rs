//! Automatic co-location rules: keys that keep meeting in transactions and scripts get one slot, if they are small enough.
//!
//! They are rules for prefixes only. One for a database would have SWAPDB refused, and take a cache along with its broker.

use holdfast_proto::placement::{Placement, Rule, Subject};
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;

/// A slot moves in one piece, so none is made larger than this.
const JOINED_BYTES_MAX: u64 = 1 << 30;
/// Stands for a shard's share where there is no `maxmemory`.
const UNLIMITED_SHARE_BYTES: u64 = 8 * JOINED_BYTES_MAX;
/// Before the second change of rules. Each is followed by a backup, so the pause doubles each time, up to an hour.
const PAUSE_MS: u64 = 10_000;
const HOUR_MS: u64 = 3_600_000;
/// For so long a change counts.
const COUNTS_MS: u64 = 3 * HOUR_MS;

/// The rules with the keys of `habit` in one slot, and that slot. `None`: they are already, or cannot be.
pub fn join(rules: &Placement, habit: &v1::Meeting) -> Option<(Placement, Slot)> {
    let slot_of = |prefix: &String| rules.pinned_slot(habit.database as u16, prefix.as_bytes());
    let slots: Vec<Slot> = habit.prefixes.iter().filter_map(slot_of).collect();
    let is_fixed =
        |slot: &Slot| rules.rules().iter().any(|it| it.slot == *slot && !it.is_automatic);
    let slot = slots.iter().copied().find(is_fixed).or_else(|| slots.first().copied());
    let slot = slot.or_else(|| Some(Slot::of_key(habit.prefixes.first()?.as_bytes())))?;
    if slots.iter().any(|other| *other != slot && is_fixed(other)) {
        return None;
    }
    let mut joined = rules.rules().to_vec();
    joined.iter_mut().filter(|rule| slots.contains(&rule.slot)).for_each(|rule| rule.slot = slot);
    let free = habit.prefixes.iter().filter(|prefix| slot_of(prefix).is_none());
    joined.extend(free.map(|prefix| Rule::automatic(prefix, slot)));
    Some((Placement::of(joined).ok().filter(|joined| joined != rules)?, slot))
}

/// The rules without the automatic ones for this slot.
pub fn dissolve(rules: &Placement, slot: Slot) -> Placement {
    let staying = rules.rules().iter().filter(|rule| !rule.is_automatic || rule.slot != slot);
    Placement::of(staying.cloned().collect()).unwrap_or_else(|_| rules.clone())
}

/// An operator's rules, and the automatic ones of `present` whose keys they say nothing about.
pub fn beside_automatic(ordered: Placement, present: &Placement) -> Placement {
    let is_open = |rule: &&Rule| {
        let Subject::Prefix(prefix) = &rule.subject else { return false };
        let covers =
            |it: &Rule| matches!(&it.subject, Subject::Prefix(own) if prefix.starts_with(own));
        rule.is_automatic && !rule.is_partial() && !ordered.rules().iter().any(covers)
    };
    let all = ordered.rules().iter().chain(present.rules().iter().filter(is_open));
    Placement::of(all.cloned().collect()).unwrap_or(ordered)
}

/// How many bytes a slot with automatic rules may have.
#[derive(Clone, Copy)]
pub struct Bounds {
    /// When keys join it.
    pub joined: u64,
    /// Before it is dissolved. That comes late, because a long queue is what needs its slot most.
    pub kept: u64,
}

impl Bounds {
    /// By a shard's share of `maxmemory`, where 0 means no limit.
    pub fn of(maxmemory: u64, shards: usize) -> Self {
        let share =
            if maxmemory > 0 { maxmemory / shards.max(1) as u64 } else { UNLIMITED_SHARE_BYTES };
        Self { joined: JOINED_BYTES_MAX.min(share / 8), kept: share / 2 }
    }
}

/// When automatic changes of rules have begun, Unix time.
#[derive(Default)]
pub struct Pace(Vec<u64>);

impl Pace {
    pub fn allows(&mut self, unix_ms: u64) -> bool {
        self.0.retain(|ms| unix_ms.abs_diff(*ms) < COUNTS_MS);
        let pause_ms =
            self.0.iter().skip(1).fold(PAUSE_MS, |pause_ms, _| HOUR_MS.min(2 * pause_ms));
        self.0.last().is_none_or(|last_ms| unix_ms.abs_diff(*last_ms) >= pause_ms)
    }

    pub fn note(&mut self, unix_ms: u64) {
        self.0.push(unix_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(rules: &str, prefixes: &str) -> Option<String> {
        let prefixes = prefixes.split(' ').map(str::to_owned).collect();
        let habit = v1::Meeting { prefixes, ..Default::default() };
        join(&Placement::parse(rules).unwrap(), &habit).map(|(rules, _)| rules.describe())
    }

    #[test]
    fn prefixes_that_meet_get_one_slot_and_an_operators_rules_stay() {
        assert_eq!(
            joined("", "b c").unwrap(),
            "prefix b slot 3300 automatic; prefix c slot 3300 automatic"
        );
        assert_eq!(
            joined(
                "prefix a slot 1 automatic; prefix x slot 1 automatic; prefix b slot 2",
                "a b: c"
            )
            .unwrap(),
            "prefix a slot 2 automatic; prefix x slot 2 automatic; prefix b slot 2; prefix c slot 2 automatic"
        );
        for rules in
            ["prefix a slot 1; prefix b slot 2", "prefix a slot 1; prefix b slot 1", "database 0"]
        {
            assert_eq!(joined(rules, "a b"), None);
        }
    }

    #[test]
    fn an_operator_replaces_only_the_automatic_rules_for_the_same_keys() {
        let rules = |text| Placement::parse(text).unwrap();
        let present =
            rules("prefix bull:a slot 1 automatic; prefix rq: slot 2 automatic; prefix x");
        assert_eq!(
            beside_automatic(rules("prefix bull:"), &present).describe(),
            "prefix bull:; prefix rq: slot 2 automatic"
        );
    }

    #[test]
    fn changes_come_ever_more_rarely() {
        let mut pace = Pace::default();
        let begins =
            |second: &u64| pace.allows(second * 1000).then(|| pace.note(second * 1000)).is_some();
        assert_eq!(Vec::from_iter((0..200).filter(begins)), [0, 10, 30, 70, 150]);
    }
}
