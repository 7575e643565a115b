//! Co-location rules: whole databases, or all keys with a prefix, in one hash slot.
//!
//! Queue frameworks name many keys in one command without hash tags; a rule puts all of them on one shard. Every proxy
//! must follow the same rules, so they are a setting of the cluster ([`SETTING`]).
//!
//! With several shards, rules change one at a time, and each in *steps* that are moves. Meanwhile a rule is *partial*: it
//! takes only the keys that would be in a range of slots without it. So a step has one source and one target.

use crate::slot::{SLOT_COUNT, Slot};
use std::fmt;
use std::ops::RangeInclusive;

/// The parameter that holds the rules.
pub const SETTING: &str = "colocation-rules";
/// More would make routing slow: each key is compared with each prefix.
const RULES_MAX: usize = 64;
const LAST_SLOT: u32 = SLOT_COUNT as u32 - 1;

/// The rules of a topology as they are stored; `None`: there have never been any.
pub fn text_in(topology: &crate::v1::Topology) -> Option<&str> {
    topology.spec.as_ref()?.settings.get(SETTING).map(String::as_str)
}

/// What a rule is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Database(u16),
    Prefix(String),
}

impl Subject {
    #[inline]
    pub fn has(&self, db: u16, key: &[u8]) -> bool {
        match self {
            Self::Database(own) => *own == db,
            Self::Prefix(prefix) => key.starts_with(prefix.as_bytes()),
        }
    }

    /// A database beats any prefix, and a long prefix a short one.
    fn rank(&self) -> usize {
        match self {
            Self::Database(_) => usize::MAX,
            Self::Prefix(prefix) => prefix.len(),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(db) => write!(f, "database {db}"),
            Self::Prefix(prefix) => write!(f, "prefix {prefix}"),
        }
    }
}

/// One rule: the keys of the subject are in this slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub subject: Subject,
    pub slot: Slot,
    /// The cluster has made it, and may drop it.
    pub is_automatic: bool,
    /// The slot was given; otherwise it follows from the subject.
    explicit: bool,
    /// Of a partial rule: the slots whose keys it takes.
    part: Option<RangeInclusive<u32>>,
}

impl Rule {
    pub fn automatic(prefix: &str, slot: Slot) -> Self {
        let subject = Subject::Prefix(prefix.to_owned());
        Self { subject, slot, is_automatic: true, explicit: true, part: None }
    }

    pub fn is_partial(&self) -> bool {
        self.part.is_some()
    }

    fn has_effect_of(&self, other: &Self) -> bool {
        (&self.subject, self.slot) == (&other.subject, other.slot)
    }
}

/// A rule that is being added or dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub rule: Rule,
    pub is_added: bool,
    /// The slots whose keys have yet to go to the rule's, or to come back from it.
    pub left: RangeInclusive<u32>,
}

/// The rules of a cluster. At most one is partial.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    rules: Vec<Rule>,
}

impl Placement {
    /// Reads `database 3; prefix bull:; prefix celery slot 77 automatic`. Words are separated by blanks, rules by
    /// semicolons. A partial rule ends with `for FIRST-LAST`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split(';').map(str::trim).filter(|part| !part.is_empty());
        Self::of(parts.map(parse_rule).collect::<Result<_, _>>()?)
    }

    pub fn of(rules: Vec<Rule>) -> Result<Self, String> {
        if rules.len() > RULES_MAX {
            return Err(format!("more than {RULES_MAX} co-location rules"));
        }
        for (at, rule) in rules.iter().enumerate() {
            if rules[..at].iter().any(|known| known.subject == rule.subject) {
                return Err(format!("two rules for the same keys: '{}'", rule.subject));
            }
        }
        if rules.iter().filter(|rule| rule.is_partial()).count() > 1 {
            return Err("only one co-location rule can be partial".to_owned());
        }
        Ok(Self { rules })
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// With the partial rule in full.
    pub fn completed(mut self) -> Self {
        self.rules.iter_mut().for_each(|rule| rule.part = None);
        self
    }

    /// Where a key lives: in its database's slot, else in that of the longest prefix that it begins
    /// with, else in its own.
    pub fn slot_of(&self, db: u16, key: &[u8]) -> Slot {
        if self.rules.is_empty() {
            return Slot::of_key(key);
        }
        self.pinned_slot(db, key).unwrap_or_else(|| Slot::of_key(key))
    }

    /// Where a key lives, if a rule says so.
    pub fn pinned_slot(&self, db: u16, key: &[u8]) -> Option<Slot> {
        let strongest = |but_partial: bool| {
            let rules = self.rules.iter().filter(|rule| rule.subject.has(db, key));
            let rules = rules.filter(|rule| !(but_partial && rule.is_partial()));
            rules.max_by_key(|rule| rule.subject.rank())
        };
        let rule = strongest(false)?;
        let Some(part) = &rule.part else { return Some(rule.slot) };
        let otherwise = strongest(true).map(|rule| rule.slot);
        let slot = otherwise.unwrap_or_else(|| Slot::of_key(key));
        if part.contains(&slot.get().into()) { Some(rule.slot) } else { otherwise }
    }

    /// The slot of all keys that `*` in a pattern of SORT may stand for, if they have one in common.
    pub fn slot_of_pattern(&self, db: u16, pattern: &[u8]) -> Option<Slot> {
        if let Some(slot) = self.slot_of_database(db) {
            return Some(slot);
        }
        let fixed = &pattern[..memchr::memchr(b'*', pattern)?];
        let slot = self.pinned_slot(db, fixed).or_else(|| Slot::of_pattern(pattern))?;
        let takes_some_away = |rule: &Rule| {
            let is_within = matches!(&rule.subject, Subject::Prefix(prefix) if prefix.as_bytes().starts_with(fixed));
            rule.is_partial() || is_within && rule.slot != slot
        };
        (!self.rules.iter().any(takes_some_away)).then_some(slot)
    }

    /// The rule for a database, which may be partial.
    pub fn rule_of_database(&self, db: u16) -> Option<&Rule> {
        self.rules.iter().find(|rule| rule.subject == Subject::Database(db))
    }

    /// The slot of a whole database, if a rule pins it.
    pub fn slot_of_database(&self, db: u16) -> Option<Slot> {
        self.rule_of_database(db).filter(|rule| !rule.is_partial()).map(|rule| rule.slot)
    }

    /// Subjects whose keys another set of rules may look for elsewhere.
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a Subject> {
        let missing = |from: &'a Self, to: &'a Self| {
            let is_like = |a: &Rule, b: &Rule| a.has_effect_of(b) && a.part == b.part;
            from.rules.iter().filter(move |rule| !to.rules.iter().any(|it| is_like(it, rule)))
        };
        let mut subjects: Vec<&Subject> = Vec::new();
        for rule in missing(self, other).chain(missing(other, self)) {
            if !subjects.contains(&&rule.subject) {
                subjects.push(&rule.subject);
            }
        }
        subjects
    }

    /// Whether a key that is in `slot` by these rules may be in another by `next`.
    pub fn may_move(&self, next: &Self, slot: Slot) -> bool {
        let [subject] = self.differences(next)[..] else {
            return !self.differences(next).is_empty();
        };
        let [old, new] =
            [self, next].map(|it| it.rules.iter().find(|rule| rule.subject == *subject));
        let takes =
            |rule: &Rule| rule.part.as_ref().is_none_or(|it| it.contains(&slot.get().into()));
        // Keys that the rule has taken before are in its slot.
        old.is_some_and(|rule| rule.slot == slot)
            || new.is_some_and(takes) && !old.is_some_and(takes)
    }

    /// What comes next on the way to `wanted`, which has no partial rule. Slots take their turns in ascending order.
    pub fn next_change(&self, wanted: &Self) -> Option<Change> {
        let is_in = |all: &Self, rule: &Rule| all.rules.iter().any(|it| it.has_effect_of(rule));
        let change = |rule: &Rule, is_added, left| Change { rule: rule.clone(), is_added, left };
        if let Some((rule, part)) = self.rules.iter().find_map(|it| Some((it, it.part.clone()?))) {
            return Some(match is_in(wanted, rule) && *part.start() == 0 {
                true => change(rule, true, part.end() + 1..=LAST_SLOT),
                false => change(rule, false, part),
            });
        }
        let dropped = self.rules.iter().find(|rule| !is_in(wanted, rule));
        let rule = dropped.or_else(|| wanted.rules.iter().find(|rule| !is_in(self, rule)))?;
        Some(change(rule, dropped.is_none(), 0..=LAST_SLOT))
    }

    /// The rules when [the next change](Self::next_change) has reached the slot `last`.
    pub fn step(&self, wanted: &Self, last: u32) -> Self {
        let mut rules = self.rules.clone();
        if let Some(Change { rule, is_added, left }) = self.next_change(wanted) {
            rules.retain(|it| it.subject != rule.subject);
            let part = if is_added { 0..=last } else { last + 1..=*left.end() };
            if !part.is_empty() {
                rules.push(Rule { part: Some(part).filter(|it| *it != (0..=LAST_SLOT)), ..rule });
            }
        }
        Self { rules }
    }

    /// The text that [`Placement::parse`] reads back.
    pub fn describe(&self) -> String {
        self.rules.iter().map(Rule::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.subject)?;
        if self.explicit {
            write!(f, " slot {}", self.slot.get())?;
        }
        if self.is_automatic {
            write!(f, " automatic")?;
        }
        self.part.iter().try_for_each(|part| write!(f, " for {}-{}", part.start(), part.end()))
    }
}

fn parse_rule(text: &str) -> Result<Rule, String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    rule_of(&words).ok_or_else(|| {
        format!(
            "'{text}' is no co-location rule: database N [slot S] or prefix P [slot S] expected"
        )
    })
}

fn rule_of(words: &[&str]) -> Option<Rule> {
    let (subject, own, mut rest) = match words {
        ["database", db, rest @ ..] => {
            let db: u16 = db.parse().ok()?;
            (Subject::Database(db), Slot::of_key(format!("database-{db}").as_bytes()), rest)
        }
        ["prefix", prefix, rest @ ..] => {
            (Subject::Prefix((*prefix).to_owned()), Slot::of_key(prefix.as_bytes()), rest)
        }
        _ => return None,
    };
    let mut rule = Rule { subject, slot: own, is_automatic: false, explicit: false, part: None };
    if let ["slot", slot, more @ ..] = rest {
        (rule.slot, rule.explicit, rest) = (Slot::new(slot.parse().ok()?)?, true, more);
    }
    if let ["automatic", more @ ..] = rest {
        (rule.is_automatic, rest) = (true, more);
    }
    if let ["for", part] = rest {
        let (first, last) = part.split_once('-')?;
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        let is_part = first <= last && last <= LAST_SLOT && last - first < LAST_SLOT;
        (rule.part, rest) = (Some(is_part.then_some(first..=last)?), &[]);
    }
    rest.is_empty().then_some(rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Placement {
        Placement::parse(text).unwrap()
    }

    #[test]
    fn the_database_comes_first_then_the_longest_prefix() {
        let placement = rules("database 3; prefix bull:; prefix bull:mail: slot 77");
        let bull = Slot::of_key(b"bull:");
        assert_eq!(placement.slot_of(0, b"bull:x:wait"), bull);
        assert_eq!(placement.slot_of(0, b"bull:y:active"), bull);
        assert_eq!(placement.slot_of(0, b"bull:mail:1").get(), 77);
        assert_eq!(placement.slot_of(0, b"bul"), Slot::of_key(b"bul"));
        let third = placement.slot_of(3, b"bull:mail:1");
        assert_eq!(third, placement.slot_of(3, b"anything"));
        assert_eq!(Some(third), placement.slot_of_database(3));
    }

    #[test]
    fn rules_are_read_back_and_nonsense_is_refused() {
        for text in [
            "",
            "database 3",
            "prefix a; database 1 slot 16383; prefix b slot 0",
            "prefix for slot 1 automatic for 0-9",
        ] {
            assert_eq!(rules(text).describe(), text);
        }
        for text in [
            "database x",
            "prefix",
            "prefix a b",
            "database 1 slot 16384",
            "key a",
            "prefix a; prefix a slot 3",
            "prefix a for 0-16383",
            "prefix a for 0-1; prefix b for 0-1",
        ] {
            assert!(Placement::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_rules_that_move_keys_differ() {
        let (old, new) =
            (rules("database 1; prefix a; prefix b"), rules("prefix a; prefix b slot 3"));
        let prefix_b = Subject::Prefix("b".to_owned());
        assert_eq!(old.differences(&new), [&Subject::Database(1), &prefix_b]);
        assert!(old.differences(&old).is_empty());
    }

    #[test]
    fn each_step_moves_keys_between_its_slots_and_that_of_one_rule() {
        let texts = [
            "",
            "prefix a; prefix ab slot 7",
            "prefix a slot 9; database 1",
            "database 1 for 0-8000; prefix ab",
            "prefix a for 9000-16383; prefix ab slot 7",
        ];
        let keys =
            (0..600).map(|n| (n % 2, format!("{}{n}", ["a", "ab", "c"][usize::from(n % 3)])));
        for (from, to) in texts.iter().flat_map(|from| texts.map(|to| (from, to))) {
            let (mut now, wanted) = (rules(from), rules(to).completed());
            while let Some(Change { rule, is_added, left }) = now.next_change(&wanted) {
                let slots = *left.start()..=(left.start() + 4999).min(*left.end());
                let next = rules(&now.step(&wanted, *slots.end()).describe());
                for (db, key) in keys.clone() {
                    let [old, new] = [&now, &next].map(|it| it.slot_of(db, key.as_bytes()));
                    let (pinned, other) = if is_added { (new, old) } else { (old, new) };
                    assert!(old == new || now.may_move(&next, old));
                    assert!(
                        old == new || pinned == rule.slot && slots.contains(&other.get().into())
                    );
                }
                now = next;
            }
            assert!(now.differences(&wanted).is_empty(), "{from} to {to}");
        }
    }

    #[test]
    fn a_pattern_has_a_slot_if_all_its_keys_have() {
        let rules = "database 3 slot 3; prefix q: slot 1; prefix r: slot 1; prefix r:x slot 2";
        let rules = Placement::parse(rules).unwrap();
        let slot = |db, pattern: &str| rules.slot_of_pattern(db, pattern.as_bytes()).map(Slot::get);
        assert_eq!(["q:*", "q:{b}*", "r:y*"].map(|it| slot(0, it)), [Some(1); 3]);
        assert_eq!(["*", "q*", "r:*"].map(|it| slot(0, it)), [None; 3]);
        assert_eq!((slot(3, "*"), slot(0, "{b}*")), (Some(3), Some(Slot::of_key(b"b").get())));
    }
}
