//! Whether what clients were told can be the work of one server that executes every command once.

use super::{Ask, Clients, Key, Op, Outcome, TAGS, Violations, shard_of_tag};
use crate::sim::messages::Published;
use crate::sim::oracle::Loss;
use holdfast_proto::resp::reply::Value;
use std::collections::{BTreeMap, BTreeSet};

impl Clients {
    /// What was asked before its shard went on after a loss, and answered after the first lost entry was
    /// committed, may be lost: nobody knows any more.
    pub(crate) fn excuse(&mut self, losses: &[Loss]) {
        for op in &mut self.ops {
            // Its entry may be lost and the request executed anew; but what was heard stays heard.
            if let Ask::Publish(channel, token) = op.ask
                && channel.logged
                && losses
                    .iter()
                    .any(|loss| op.invoked <= loss.recovered && op.returned >= loss.recovered)
            {
                self.listeners.note_outlived_loss(token);
            }
            let Some(tag) = op.ask.tag() else { continue };
            let shard = self.shards.map(|shards| self.shard_before + shard_of_tag(tag, shards));
            let is_lost = |loss: &Loss| {
                shard.is_none_or(|shard| loss.shard.0 == shard)
                    && op.returned >= loss.from
                    && op.invoked <= loss.recovered
            };
            if matches!(op.outcome, Outcome::Done(_)) && losses.iter().any(is_lost) {
                op.outcome = Outcome::Unknown;
            }
        }
    }

    /// Checks the whole history against what the scan found.
    pub(crate) fn verify(&self, stale_allowed: bool, found: &mut Violations) {
        let mut last: BTreeMap<Ask, Value> = BTreeMap::new();
        for op in &self.scan {
            let op = &self.ops[*op];
            if let Outcome::Done(value) = &op.outcome {
                last.insert(op.ask.clone(), value.clone());
            }
        }
        let mut lists = BTreeMap::new();
        for tag in 0..TAGS {
            for key in [Key::List(tag, 0), Key::List(tag, 1)] {
                let last = numbers(&last[&Ask::Range(key)]);
                lists.insert(key, self.check_list(key, &last, stale_allowed, found));
            }
            let counter = Key::Counter(tag);
            let count = number(&last[&Ask::Count(counter)]).unwrap_or(0);
            self.check_counter(counter, count, stale_allowed, found);
            self.check_register(Key::Register(tag), stale_allowed, found);
            let queue = Key::Queue(tag);
            self.check_handed_out(queue, &numbers(&last[&Ask::Range(queue)]), found);
            let bag = Key::Bag(tag);
            self.check_handed_out(bag, &numbers(&last[&Ask::Members(bag)]), found);
        }
        self.check_both(&lists, found);
        if !stale_allowed {
            self.check_snapshots(found);
        }
    }

    /// Judges what subscribers heard; see [`Listeners::verify`].
    pub(crate) fn verify_messages(&self, found: &mut Violations) -> (u64, u64) {
        let published = self.ops.iter().filter_map(|op| {
            let Ask::Publish(channel, token) = op.ask else { return None };
            let answered = matches!(op.outcome, Outcome::Done(_)).then_some(op.returned);
            let (publisher, refused) = ((op.client, op.session), op.outcome == Outcome::Refused);
            Some(Published { channel, token, publisher, sent: op.invoked, answered, refused })
        });
        self.listeners.verify(&published.collect::<Vec<_>>(), found)
    }

    /// An append-only list: the answers give each token its place. Returns the places.
    fn check_list(
        &self,
        key: Key,
        last: &[u64],
        stale_allowed: bool,
        found: &mut Violations,
    ) -> BTreeMap<u64, usize> {
        let mut places = BTreeMap::new();
        for (at, token) in last.iter().enumerate() {
            if places.insert(*token, at).is_some() {
                found.add("exactly once", format!("{key:?}: {token} is there twice: {last:?}"));
            }
        }
        let mut seen = Vec::new();
        for (order, op) in self.ops.iter().enumerate() {
            let pushed = match (&op.ask, key) {
                (Ask::Push(of, token), _) if *of == key => Some((*token, None)),
                (Ask::PushBoth(keys, token), _) if keys.contains(&key) => {
                    Some((*token, keys.iter().position(|of| *of == key)))
                }
                (Ask::Range(of), _) if *of == key => None,
                _ => continue,
            };
            match (pushed, &op.outcome) {
                (Some((token, part)), Outcome::Done(value)) => {
                    let value = match (value, part) {
                        (Value::Array(items), Some(part)) => &items[part],
                        (value, _) => value,
                    };
                    let size = value.as_integer().unwrap_or(0) as u64;
                    if last.get((size as usize).wrapping_sub(1)) != Some(&token) {
                        let text = format!(
                            "{key:?}: {token} was acknowledged as number {size}, found {:?} of {}",
                            places.get(&token).map(|at| at + 1),
                            last.len()
                        );
                        found.add("acknowledged writes stay", text);
                    }
                    seen.push(Seen { op, order, size, writes: true });
                }
                (Some((token, _)), Outcome::Refused) if places.contains_key(&token) => {
                    let text = format!("{key:?}: {token} was refused and is there");
                    found.add("refused means not executed", text);
                }
                (None, Outcome::Done(value)) => {
                    let read = numbers(value);
                    if !last.starts_with(&read) {
                        let text = format!("{key:?}: a read saw {read:?}, at the end {last:?}");
                        found.add("reads see one order", text);
                    }
                    let size = read.len() as u64;
                    seen.push(Seen { op, order, size, writes: false });
                }
                _ => {}
            }
        }
        check_growth(key, &seen, stale_allowed, found);
        places
    }

    fn check_both(&self, lists: &BTreeMap<Key, BTreeMap<u64, usize>>, found: &mut Violations) {
        for op in &self.ops {
            if let Ask::PushBoth([one, two], token) = &op.ask
                && lists[one].contains_key(token) != lists[two].contains_key(token)
            {
                let text = format!("{one:?}, {two:?}: {token} is in one list only");
                found.add("transactions are atomic", text);
            }
        }
    }

    fn check_counter(&self, key: Key, last: u64, stale_allowed: bool, found: &mut Violations) {
        let (mut seen, mut unknown) = (Vec::new(), 0);
        let mut values = BTreeSet::new();
        for (order, op) in self.ops.iter().enumerate() {
            let writes = match &op.ask {
                Ask::Incr(of) if *of == key => true,
                Ask::Count(of) if *of == key => false,
                _ => continue,
            };
            match &op.outcome {
                Outcome::Done(value) => {
                    let size = value.as_integer().map(|v| v as u64).or_else(|| number(value));
                    let size = size.unwrap_or(0);
                    if writes && !values.insert(size) {
                        found.add("exactly once", format!("{key:?}: two INCR made it {size}"));
                    }
                    seen.push(Seen { op, order, size, writes });
                }
                Outcome::Unknown if writes => unknown += 1,
                _ => {}
            }
        }
        let done = values.len() as u64;
        if last < done || last > done + unknown {
            let text = format!("{key:?} is {last} after {done} increments and {unknown} unknown");
            found.add("exactly once", text);
        }
        check_growth(key, &seen, stale_allowed, found);
    }

    /// A read must not return a value that was overwritten before the read began.
    fn check_register(&self, key: Key, stale_allowed: bool, found: &mut Violations) {
        let mut writes: BTreeMap<u64, &Op> = BTreeMap::new();
        for op in &self.ops {
            match &op.ask {
                Ask::Set(of, value) if *of == key => writes.insert(*value, op),
                Ask::SetBoth(keys, value) if keys.contains(&key) => writes.insert(*value, op),
                _ => None,
            };
        }
        for op in &self.ops {
            if op.ask != Ask::Get(key) {
                continue;
            }
            let Outcome::Done(value) = &op.outcome else { continue };
            let written = number(value).map(|value| (value, writes.get(&value)));
            let read = match written {
                None => None,
                Some((value, None)) => {
                    found.add("reads see what was written", format!("{key:?}: {value}"));
                    continue;
                }
                Some((value, Some(write))) => {
                    if write.outcome == Outcome::Refused {
                        let text = format!("{key:?}: {value} was refused and is read");
                        found.add("refused means not executed", text);
                    }
                    if write.invoked > op.returned {
                        let text = format!("{key:?}: {value} was read before it was written");
                        found.add("reads see what was written", text);
                    }
                    Some(*write)
                }
            };
            let newer = writes.values().find(|newer| {
                newer.returned < op.invoked
                    && matches!(newer.outcome, Outcome::Done(_))
                    && read.is_none_or(|write| precedes(write, newer))
            });
            if let Some(newer) = newer
                && !stale_allowed
            {
                let text = format!("{key:?}: read {value:?} after {:?} was done", newer.ask);
                found.add("no stale reads", text);
            }
        }
    }

    /// Each token is handed to one client at most, and none disappears.
    fn check_handed_out(&self, key: Key, left: &[u64], found: &mut Violations) {
        let mut out: BTreeSet<u64> = BTreeSet::new();
        let mut unknown = 0;
        for op in &self.ops {
            let takes = match &op.ask {
                Ask::Pop(of) | Ask::PopWaiting(of) | Ask::Take(of) => *of == key,
                _ => false,
            };
            if !takes {
                continue;
            }
            match &op.outcome {
                Outcome::Done(value) => {
                    let token = match value {
                        Value::Array(pair) => pair.last().and_then(number),
                        value => number(value),
                    };
                    if let Some(token) = token
                        && !out.insert(token)
                    {
                        found.add("exactly once", format!("{key:?}: {token} was handed out twice"));
                    }
                }
                Outcome::Unknown | Outcome::Waiting => unknown += 1,
                Outcome::Refused => {}
            }
        }
        let left: BTreeSet<u64> = left.iter().copied().collect();
        if let Some(token) = left.intersection(&out).next() {
            found.add("exactly once", format!("{key:?}: {token} was handed out and is there"));
        }
        let mut lost = Vec::new();
        for op in &self.ops {
            let token = match &op.ask {
                Ask::Push(of, token) | Ask::Add(of, token) if *of == key => *token,
                _ => continue,
            };
            let there = left.contains(&token) || out.contains(&token);
            match &op.outcome {
                Outcome::Done(_) if !there => lost.push(token),
                Outcome::Refused if there => {
                    let text = format!("{key:?}: {token} was refused and is there");
                    found.add("refused means not executed", text);
                }
                _ => {}
            }
        }
        if lost.len() > unknown {
            let text = format!("{key:?}: {lost:?} are gone, {unknown} pops have no known outcome");
            found.add("acknowledged writes stay", text);
        }
    }
}

/// Whether a write can have taken effect only before another one.
fn precedes(write: &Op, other: &Op) -> bool {
    let same_connection = (write.client, write.session) == (other.client, other.session);
    write.returned < other.invoked && (!write.given_up || same_connection)
}

/// Something that grew: an operation saw it at, or made it, this size.
struct Seen<'a> {
    op: &'a Op,
    order: usize,
    size: u64,
    writes: bool,
}

/// Sizes only grow: whatever begins after something was seen sees at least as much; a client's own
/// commands see each other in the order in which they were sent.
fn check_growth(key: Key, seen: &[Seen<'_>], stale_allowed: bool, found: &mut Violations) {
    let mut by_return: Vec<&Seen<'_>> = seen.iter().collect();
    by_return.sort_by_key(|s| (s.op.returned, s.order));
    let mut by_invocation: Vec<&Seen<'_>> = seen.iter().collect();
    by_invocation.sort_by_key(|s| (s.op.invoked, s.order));
    let mut returned = by_return.into_iter().peekable();
    let all = seen;
    let mut floor = 0;
    let mut own: BTreeMap<(usize, u64), u64> = BTreeMap::new();
    for seen in by_invocation {
        while let Some(done) = returned.next_if(|s| s.op.returned < seen.op.invoked) {
            floor = floor.max(done.size);
        }
        let mine = own.entry((seen.op.client, seen.op.session)).or_default();
        let least = floor.max(*mine) + u64::from(seen.writes);
        if seen.size < least && (seen.writes || !stale_allowed) {
            let is_cause =
                |it: &&Seen<'_>| it.order < seen.order && it.size + u64::from(seen.writes) == least;
            let cause = all.iter().find(is_cause).map(|it| it.op);
            let text =
                format!("{key:?}: {:?} saw {}, before it {least}: {cause:?}", seen.op, seen.size);
            let invariant = match (seen.writes, seen.size <= floor) {
                (true, true) => "writes are ordered",
                (true, false) => "a client's writes keep their order",
                (false, true) if seen.size < floor => "no stale reads",
                (false, _) => "a client reads its own writes",
            };
            found.add(invariant, text);
        }
        *mine = (*mine).max(seen.size);
    }
}

pub(super) fn number(value: &Value) -> Option<u64> {
    std::str::from_utf8(value.as_bytes()?).ok()?.parse().ok()
}

pub(super) fn numbers(value: &Value) -> Vec<u64> {
    match value {
        Value::Array(items) | Value::Set(items) => items.iter().filter_map(number).collect(),
        _ => Vec::new(),
    }
}
