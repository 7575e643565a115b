//! The setting `user-rate-limits`.

use super::kind::{BadValue, refuse};
use std::collections::BTreeMap;
use std::fmt;

/// The highest limit, in commands a second.
pub(super) const RATE_MAX: u64 = 100_000_000;

/// Commands a second by user, written as `shop=5000 reports=100`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRates(BTreeMap<String, u64>);

impl UserRates {
    pub(super) fn parse(text: &str) -> Result<Self, BadValue> {
        let pair = |word: &str| match word.rsplit_once('=').map(|(user, rate)| (user, rate.parse()))
        {
            Some((user, Ok(rate @ 1..=RATE_MAX))) if !user.is_empty() => {
                Ok((user.to_owned(), rate))
            }
            _ => refuse(format!("'{word}' is not USER=RATE with a rate from 1 to {RATE_MAX}")),
        };
        text.split_whitespace().map(pair).collect::<Result<_, _>>().map(Self)
    }

    /// Each user with its rate, which is never 0.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(user, rate)| (user.as_str(), *rate))
    }
}

impl fmt::Display for UserRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.iter().map(|(user, rate)| format!("{user}={rate}")).collect();
        f.write_str(&words.join(" "))
    }
}
