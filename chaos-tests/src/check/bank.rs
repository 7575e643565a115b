//! Transfers between accounts that all begin at 0: every read shows a sum of 0, and balances that the transfers explain.

use super::history::{Call, Operation, Outcome, Reply};
use super::{Fault, Kind};
use std::ops::RangeInclusive;

pub(super) fn check(key: &str, operations: &[&Operation], faults: &mut Vec<Fault>) {
    for read in operations {
        let Some(Reply::List(balances)) = read.reply() else { continue };
        let sum: i64 = balances.iter().sum();
        let unexplained = (0..).zip(balances).find_map(|(account, balance)| {
            let possible = possible_balances(account, read, operations);
            (!possible.contains(balance))
                .then(|| format!("account {account} has {balance}, not within {possible:?}"))
        });
        let torn = (sum != 0).then(|| format!("the balances add up to {sum}"));
        if let Some(text) = torn.or(unexplained) {
            faults.push(Fault::new(Kind::NotLinearizable, key, text, &[read]));
        }
    }
}

/// The transfers that ended before the read began count, and those that began before it ended may.
fn possible_balances(
    account: u32,
    read: &Operation,
    operations: &[&Operation],
) -> RangeInclusive<i64> {
    let (mut least, mut most) = (0, 0);
    for operation in operations {
        let Call::Transfer { from, to, amount } = operation.call else { continue };
        let change = amount * (i64::from(to == account) - i64::from(from == account));
        if operation.outcome == Outcome::Failed || operation.start > read.end {
            continue;
        }
        let is_certain = operation.end < read.start;
        least += if is_certain { change } else { change.min(0) };
        most += if is_certain { change } else { change.max(0) };
    }
    least..=most
}
