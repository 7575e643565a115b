//! A read of two counters, on whatever shards, shows values that they had at one instant while it ran.

use super::verdict::number;
use std::collections::BTreeMap;

use super::{Ask, Clients, Outcome, Violations};

impl Clients {
    pub(super) fn check_snapshots(&self, found: &mut Violations) {
        let mut increments = BTreeMap::new();
        for op in &self.ops {
            if let (Ask::Incr(key), Outcome::Done(value)) = (&op.ask, &op.outcome) {
                increments.insert((*key, value.as_integer().unwrap_or(0) as u64), op);
            }
        }
        for op in &self.ops {
            let (Ask::CountBoth(keys), Outcome::Done(values)) = (&op.ask, &op.outcome) else {
                continue;
            };
            let (mut earliest, mut latest) = (op.invoked, op.returned);
            for (key, value) in keys.iter().zip(values.as_array().unwrap_or_default()) {
                let count = number(value).unwrap_or(0);
                let [made, ended] = [count, count + 1].map(|count| increments.get(&(*key, count)));
                earliest = made.map_or(earliest, |write| write.invoked.max(earliest));
                latest = ended.map_or(latest, |write| write.returned.min(latest));
            }
            if latest < earliest {
                let text = format!("{op:?} is from after {earliest:?} and before {latest:?}");
                found.add("a read over shards sees one instant", text);
            }
        }
    }
}
