//! Whether what had keys on several shards took effect whole, once, and at one instant while it ran.

use super::super::verdict::{number, numbers};
use super::super::{Ask, Clients, Op, Outcome, Violations};
use super::Across;
use crate::check::history::{self, Model, NEVER, Operation, Reply};
use crate::check::{Limits, check};
use holdfast_proto::resp::reply::Value;
use std::collections::{BTreeMap, BTreeSet};

const ATOMIC: &str = "transactions over shards are atomic";

/// In the order in which they were sent. The last reads are those of the scan.
type Ops<'a> = [(&'a Across, &'a Op)];

impl Clients {
    pub(crate) fn verify_across(&self, stale_allowed: bool, found: &mut Violations) {
        let counts = |at: &usize, ask: &Across| {
            !(stale_allowed && ask.only_reads()) || self.scan.contains(at)
        };
        let ops = self.ops.iter().enumerate().filter_map(|(at, op)| match &op.ask {
            Ask::Across(ask) if counts(&at, ask) => Some((ask, op)),
            _ => None,
        });
        let ops: Vec<_> = ops.collect();
        check_mirrors(&ops, found);
        check_history(&ops, found);
        check_logs(&ops, found);
        check_baton(&ops, found);
        check_pools(&ops, found);
    }
}

impl Across {
    fn only_reads(&self) -> bool {
        match self {
            Self::Logs(steps, _) => steps.iter().all(|step| step.append.is_none()),
            ask => matches!(ask, Self::Balances(_) | Self::Mirrors | Self::Batons | Self::Pools),
        }
    }
}

/// Those that asked this and were answered, with the items of their answers.
fn reads<'a>(ops: &'a Ops<'a>, wanted: Across) -> impl Iterator<Item = (&'a Op, &'a [Value])> {
    ops.iter().filter_map(move |(ask, op)| match &op.outcome {
        Outcome::Done(value) if **ask == wanted => Some((*op, value.as_array()?)),
        _ => None,
    })
}

/// The accounts and the logs, by the checkers of chaos runs.
fn check_history(ops: &Ops<'_>, found: &mut Violations) {
    let operation = |(ask, op): &(&Across, &Op)| {
        let call = ask.call()?;
        let end = op.returned.as_nanos() as u64;
        let (end, outcome) = match &op.outcome {
            Outcome::Done(value) if !value.is_null() => {
                (end, history::Outcome::Ok(ask.reply(value)?))
            }
            Outcome::Done(_) | Outcome::Refused => (end, history::Outcome::Failed),
            Outcome::Unknown | Outcome::Waiting => (NEVER, history::Outcome::Unknown),
        };
        let (model, key) = match ask {
            Across::Logs(..) => (Model::Transactions, "logs".into()),
            _ => (Model::Bank, "accounts".into()),
        };
        let (client, start) = (op.client as u32, op.invoked.as_nanos() as u64);
        Some(Operation { model, key, client, start, end, call, outcome })
    };
    let operations: Vec<Operation> = ops.iter().filter_map(operation).collect();
    for fault in check(&operations, &Limits::default()).faults {
        let text = format!("{}: {}: {:#?}", fault.key, fault.text, fault.evidence);
        found.add("transactions over shards are strictly serializable", text);
    }
}

/// What a history does not tell: the order within a connection, and that something was executed whose reply is lost.
fn check_logs(ops: &Ops<'_>, found: &mut Violations) {
    let [_, scan, ..] = Across::scan();
    let Some((_, last)) = reads(ops, scan).last() else { return };
    let logs: Vec<Vec<u64>> = last.iter().map(numbers).collect();
    let mut lengths = BTreeMap::new();
    for (ask, op) in ops {
        let Across::Logs(steps, _) = ask else { continue };
        let lists = match &op.outcome {
            Outcome::Done(value) if let Some(Reply::Lists(lists)) = ask.reply(value) => lists,
            _ if op.is_executed => vec![None; steps.len()],
            _ => continue,
        };
        for (step, list) in steps.iter().zip(lists) {
            let place = |token| logs[step.key as usize].iter().position(|it| *it as i64 == token);
            let (before, after) = match (step.append.map(place), list) {
                (Some(None), _) => return found.add("acknowledged writes stay", format!("{op:?}")),
                (Some(Some(at)), _) => (at, at + 1),
                (None, Some(list)) => (list.len(), list.len()),
                (None, None) => continue,
            };
            let seen = lengths.insert((op.client, op.session, step.key), after).unwrap_or(0);
            if before < seen {
                let text = format!("{op:?} met log {} at {before}, after {seen}", step.key);
                found.add("a client's commands keep their order", text);
            }
        }
    }
}

fn check_mirrors(ops: &Ops<'_>, found: &mut Violations) {
    for (op, values) in reads(ops, Across::Mirrors) {
        if values.iter().any(|value| *value != values[0]) {
            found.add(ATOMIC, format!("the mirrors differ: {op:?}"));
        }
    }
}

/// There is never more than one, and from when it was made or first seen there is always that one.
fn check_baton(ops: &Ops<'_>, found: &mut Violations) {
    let made = ops.iter().filter_map(|(ask, op)| match (ask, &op.outcome) {
        (Across::MakeBaton(token), Outcome::Done(Value::Integer(1))) => Some((*op, vec![*token])),
        _ => None,
    });
    let read = reads(ops, Across::Batons)
        .map(|(op, values)| (op, values.iter().filter_map(number).collect::<Vec<_>>()));
    let sights: Vec<_> = made.chain(read).collect();
    let first = sights.iter().filter(|(_, it)| !it.is_empty()).min_by_key(|(op, _)| op.returned);
    let Some((first, baton)) = first else { return };
    for (op, batons) in &sights {
        let is_early = batons.is_empty() && op.invoked <= first.returned;
        if !is_early && batons[..] != baton[..1] {
            found.add(ATOMIC, format!("the baton is {}, and yet {op:?}", baton[0]));
        }
    }
}

/// From when it is put until it is popped, a token is in exactly one pool.
fn check_pools(ops: &Ops<'_>, found: &mut Violations) {
    let (mut put, mut popped, mut unknown_pops) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for (ask, op) in ops {
        match (ask, &op.outcome) {
            (_, Outcome::Refused) => {}
            (Across::Put(_, token), _) => drop(put.insert(*token, *op)),
            (Across::Pop(_), Outcome::Done(value)) => {
                if let Some(token) = value.as_array().and_then(|pair| number(&pair[1]))
                    && popped.insert(token, *op).is_some()
                {
                    found.add("exactly once", format!("{token} was popped twice"));
                }
            }
            (Across::Pop(_), _) => unknown_pops.push(op.invoked),
            _ => {}
        }
    }
    for (read, pools) in reads(ops, Across::Pools) {
        let mut there = BTreeSet::new();
        for token in pools.iter().flat_map(numbers) {
            let is_gone = popped.get(&token).is_some_and(|pop| pop.returned < read.invoked);
            if !there.insert(token) || is_gone || !put.contains_key(&token) {
                found.add("exactly once", format!("{token} is one too many in {read:?}"));
            }
        }
        let is_missing = |(token, put): &(&u64, &&Op)| {
            matches!(put.outcome, Outcome::Done(_))
                && put.returned < read.invoked
                && popped.get(token).is_none_or(|pop| pop.invoked > read.returned)
                && !there.contains(token)
        };
        let missing: Vec<u64> = put.iter().filter(is_missing).map(|(token, _)| *token).collect();
        if missing.len() > unknown_pops.iter().filter(|at| **at <= read.returned).count() {
            found.add("acknowledged writes stay", format!("{missing:?} are missing in {read:?}"));
        }
    }
}
