//! What a parameter's value may be, the form in which it is stored, and the errors of Redis 7.2.

use super::buffers::BufferLimits;
use super::rates::UserRates;
use super::save_points::SavePoints;
use super::schedule::Schedule;
use crate::events::EventClasses;
use crate::networks::Networks;
use crate::placement::Placement;

/// Values that a parameter can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool,
    /// A whole number within bounds, both inclusive.
    Integer(i64, i64),
    /// Bytes within bounds, both inclusive; units as in redis.conf (`1gb`, `100mb`, `64k`).
    Memory(u64, u64),
    /// The same, or a percentage of `maxmemory`: `5%`.
    MemoryOrPercent,
    /// One of these words, in any case.
    Choice(&'static [&'static str]),
    /// Any text.
    Text,
    /// At least one name; blanks or commas separate them.
    Names,
    /// Classes of keyspace events.
    Events,
    /// Groups of class, hard limit, soft limit, seconds.
    BufferLimits,
    /// Percentiles between 0 and 100.
    Percentiles,
    /// Co-location rules.
    Rules,
    /// Networks and addresses.
    Networks,
    /// An hour of each day in a time zone, or nothing.
    Daily,
    /// Pairs of a user and a rate.
    UserRates,
    /// Pairs of seconds and writes.
    SavePoints,
}

/// Why a value is refused: what Redis says after the dash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadValue(pub String);

impl Kind {
    /// The value in the form in which it is stored and shown, or why it cannot be. `current` is the
    /// present value: some parameters are changed in part only.
    pub fn check(self, value: &str, current: &str) -> Result<String, BadValue> {
        match self {
            Self::Text => Ok(value.to_owned()),
            Self::Names => names(value),
            Self::Bool => match value.to_ascii_lowercase().as_str() {
                word @ ("yes" | "no") => Ok(word.to_owned()),
                _ => refuse("argument must be 'yes' or 'no'"),
            },
            Self::Integer(least, most) => {
                let Ok(number) = value.parse::<i64>() else {
                    return refuse("argument couldn't be parsed into an integer");
                };
                within(number, least, most)
            }
            Self::Memory(least, most) => match memory(value) {
                Some(bytes) => within(bytes, least, most),
                None => refuse("argument must be a memory value"),
            },
            Self::MemoryOrPercent => memory_or_percent(value),
            Self::Choice(words) => {
                match words.iter().find(|word| word.eq_ignore_ascii_case(value)) {
                    Some(word) => Ok((*word).to_owned()),
                    None => {
                        let words = words.join(", ");
                        refuse(format!("argument(s) must be one of the following: {words}"))
                    }
                }
            }
            Self::Events => match EventClasses::parse(value) {
                Some(classes) => Ok(classes.to_string()),
                None => refuse("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
            },
            Self::Networks => {
                Networks::parse(value).map(|networks| networks.to_string()).map_err(BadValue)
            }
            Self::UserRates => UserRates::parse(value).map(|rates| rates.to_string()),
            Self::SavePoints => SavePoints::parse(value).map(|points| points.to_string()),
            Self::Rules => Placement::parse(value).map(|rules| rules.describe()).map_err(BadValue),
            Self::Daily => {
                Schedule::parse(value).map(|schedule| schedule.to_string()).map_err(BadValue)
            }
            Self::BufferLimits => {
                let limits = BufferLimits::default().with(current).unwrap_or_default();
                limits.with(value).map(|limits| limits.to_string())
            }
            Self::Percentiles => percentiles(value),
        }
    }
}

pub(super) fn refuse<T>(reason: impl Into<String>) -> Result<T, BadValue> {
    Err(BadValue(reason.into()))
}

fn within<T: PartialOrd + std::fmt::Display>(
    number: T,
    least: T,
    most: T,
) -> Result<String, BadValue> {
    if number < least || number > most {
        return refuse(format!("argument must be between {least} and {most} inclusive"));
    }
    Ok(number.to_string())
}

/// Bytes from a number with a unit: `b`, `k` (1000), `kb` (1024), `m`, `mb`, `g`, `gb`.
pub(super) fn memory(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    // No digits are read as 0, as Redis does.
    let number: u64 = if digits == 0 { 0 } else { text[..digits].parse().ok()? };
    let unit = match text[digits..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1024,
        "m" => 1_000_000,
        "mb" => 1024 * 1024,
        "g" => 1_000_000_000,
        "gb" => 1024 * 1024 * 1024,
        _ => return None,
    };
    number.checked_mul(unit)
}

fn memory_or_percent(value: &str) -> Result<String, BadValue> {
    let percent = value.strip_suffix('%').and_then(|number| number.parse::<u64>().ok());
    match (percent, memory(value)) {
        (Some(0), _) => Ok("0".to_owned()),
        (Some(percent @ 1..=100), _) => Ok(format!("{percent}%")),
        (None, Some(bytes)) if i64::try_from(bytes).is_ok() => Ok(bytes.to_string()),
        (None, None) => refuse("argument must be a memory or percent value"),
        // Also for too many bytes.
        _ => refuse("percentage argument must be less or equal to 100"),
    }
}

fn names(value: &str) -> Result<String, BadValue> {
    let mut names: Vec<&str> = value.split(|c: char| c == ',' || c.is_whitespace()).collect();
    names.retain(|name| !name.is_empty());
    names.sort_unstable();
    names.dedup();
    if names.is_empty() { refuse("at least one name is needed") } else { Ok(names.join(" ")) }
}

fn percentiles(value: &str) -> Result<String, BadValue> {
    /// Each `INFO` works them out for every command.
    const PERCENTILES_MAX: usize = 32;
    let mut words = Vec::new();
    for word in value.split_ascii_whitespace() {
        if words.len() == PERCENTILES_MAX {
            return refuse("too many latency-tracking-info-percentiles parameters");
        }
        match word.parse::<f64>() {
            Ok(number) if (0.0..=100.0).contains(&number) => words.push(number.to_string()),
            Ok(_) => {
                return refuse(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
                );
            }
            Err(_) => return refuse("Invalid latency-tracking-info-percentiles parameters"),
        }
    }
    Ok(words.join(" "))
}
