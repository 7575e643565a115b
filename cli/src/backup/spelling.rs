//! The spellings of a time that mean exactly one instant: ISO 8601, RFC 2822, what Holdfast's commands and `date` print, Unix
//! time, and dates with dots, slashes or the name of the month.

use anyhow::{Context, anyhow, bail, ensure};
use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{self, TimeZone};
use std::collections::BTreeSet;

const EXAMPLE: &str = "'2026-12-17 14:05' or '2026-12-17 14:05:30.250 UTC'";
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// `default` is the zone of a time that names none.
pub(super) fn parse(text: &str, default: &TimeZone) -> anyhow::Result<Timestamp> {
    let text = text.trim();
    if let Some(moment) = unix_time(text).or_else(|| text.parse().ok()) {
        return Ok(moment);
    }
    let read = || {
        let words = Words::split(text)?;
        words.instant(words.date()?.to_datetime(words.time()?), default)
    };
    read().map_err(|why| anyhow!("the time '{text}' {why}"))
}

/// Ten digits are seconds and thirteen are milliseconds, from 2001 to 2286. Fewer may be a date.
fn unix_time(text: &str) -> Option<Timestamp> {
    let digits = text.strip_prefix('@').unwrap_or(text);
    match (digits.len(), digits.parse().ok()?) {
        // 2026121714 is an hour as well.
        (10, seconds) if digits != text || !digits.starts_with("20") => {
            Timestamp::from_second(seconds).ok()
        }
        (13, ms) => Timestamp::from_millisecond(ms).ok(),
        _ => None,
    }
}

/// The parts of a time, in whatever order they came. Errors complete the sentence "the time … ".
#[derive(Default)]
struct Words<'a> {
    /// Of the date, in their order.
    numbers: Vec<&'a str>,
    /// From 1, if it was given by name.
    month: Option<i8>,
    clock: Option<&'a str>,
    is_pm: Option<bool>,
    zones: Vec<&'a str>,
}

impl<'a> Words<'a> {
    fn split(text: &'a str) -> anyhow::Result<Self> {
        let mut words = Self::default();
        let is_separator = |c: char| c.is_whitespace() || ",()[]".contains(c);
        for word in text.split(is_separator).filter(|word| !word.is_empty()) {
            if !word.starts_with(|c: char| c.is_ascii_digit()) {
                words.take_name(word)?;
                continue;
            }
            let (date, clock) = match word.split_once(['T', 't', '_']) {
                Some((date, clock)) if !date.contains(':') => (date, clock),
                _ if word.contains(':') => ("", word),
                _ => (word, ""),
            };
            words.numbers.extend(date.split(['-', '.', '/']).filter(|it| !it.is_empty()));
            if !clock.is_empty() {
                let end = clock.find(|c: char| !c.is_ascii_digit() && !":.".contains(c));
                let (clock, rest) = clock.split_at(end.unwrap_or(clock.len()));
                ensure!(words.clock.replace(clock).is_none(), not_understood());
                words.take_name(rest)?;
            }
        }
        Ok(words)
    }

    fn take_name(&mut self, word: &'a str) -> anyhow::Result<()> {
        let lower = word.trim_end_matches('.').to_lowercase();
        let is_short_for = |name: &&str| lower.len() >= 3 && name.starts_with(&lower);
        if let Some(month) = MONTHS.iter().position(is_short_for) {
            ensure!(self.month.replace(month as i8 + 1).is_none(), not_understood());
        } else if lower == "am" || lower == "pm" {
            self.is_pm = Some(lower == "pm");
        } else if !word.is_empty() && !WEEKDAYS.iter().any(is_short_for) {
            self.zones.push(word);
        }
        Ok(())
    }

    fn date(&self) -> anyhow::Result<Date> {
        let date = |year: &str, month: i8, day: &str| {
            Date::new(year.parse().ok().filter(|_| year.len() == 4)?, month, day.parse().ok()?).ok()
        };
        let numeric = |year, month: &str, day| date(year, month.parse().ok()?, day);
        let readings = match (self.month, &self.numbers[..]) {
            (None, []) if self.clock.is_some() => bail!("is ambiguous: it has no date"),
            (None, [compact]) => [compact.parse().ok(), None],
            (None, &[a, b, c]) if [a, b, c].iter().all(|it| it.len() <= 2) => {
                bail!("is ambiguous: write the year with four digits, like {EXAMPLE}")
            }
            (None, &[year, month, day]) if year.len() == 4 => [numeric(year, month, day), None],
            (None, &[a, b, year]) => [numeric(year, b, a), numeric(year, a, b)],
            (Some(_), [_]) => bail!("is ambiguous: it needs a day and a year"),
            (Some(month), &[a, b]) => [date(a, month, b), date(b, month, a)],
            _ => [None, None],
        };
        match readings {
            [Some(one), Some(other)] if one != other => {
                bail!("is ambiguous: write the date as {one} or as {other}")
            }
            [one, other] => one.or(other).with_context(not_understood),
        }
    }

    fn time(&self) -> anyhow::Result<Time> {
        let clock = self.clock.unwrap_or("00:00");
        let padding = if clock.find(':') == Some(1) { "0" } else { "" };
        let time: Time = format!("{padding}{clock}").parse().ok().with_context(not_understood)?;
        let Some(is_pm) = self.is_pm else { return Ok(time) };
        ensure!((1..=12).contains(&time.hour()), not_understood());
        Ok(time.with().hour(time.hour() % 12 + 12 * i8::from(is_pm)).build()?)
    }

    fn instant(&self, civil: DateTime, default: &TimeZone) -> anyhow::Result<Timestamp> {
        let mut found = match self.zones[..] {
            [] => instants(civil, default),
            [first, ..] => instants_by_name(civil, first, default)?,
        };
        // As in "+0100 (CET)".
        for further in self.zones.iter().skip(1) {
            found = &found & &instants_by_name(civil, further, default)?;
            ensure!(!found.is_empty(), "names time zones that contradict each other");
        }
        let remedy = "give it in UTC, or with an offset like +01:00";
        match (found.first(), found.len()) {
            (Some(moment), 1) => Ok(*moment),
            (Some(_), _) => bail!(
                "is ambiguous: the clocks show it twice there, or several time zones have that name; {remedy}"
            ),
            (None, _) => bail!("does not exist: the clocks skip it there; {remedy}"),
        }
    }
}

/// When the clocks of a zone show this: once, twice or never.
fn instants(civil: DateTime, zone: &TimeZone) -> BTreeSet<Timestamp> {
    let both = zone.to_ambiguous_timestamp(civil);
    let both = [both.earlier(), both.later()].into_iter().flatten();
    both.filter(|moment| zone.to_datetime(*moment) == civil).collect()
}

/// The same for an offset, a name like `Europe/Berlin`, or an abbreviation. That is the default zone's if it can be.
fn instants_by_name(
    civil: DateTime,
    name: &str,
    default: &TimeZone,
) -> anyhow::Result<BTreeSet<Timestamp>> {
    let upper = name.to_uppercase();
    let offset = ["UTC", "GMT", "Z"].iter().find_map(|it| upper.strip_prefix(it)).unwrap_or(&upper);
    let zone = match offset.split_at_checked(1) {
        _ if offset.is_empty() => Some(TimeZone::UTC),
        Some((sign @ ("+" | "-"), rest)) => {
            let padding =
                if rest.split(':').next().is_some_and(|it| it.len() == 1) { "0" } else { "" };
            DateTimeParser::new().parse_time_zone(format!("{sign}{padding}{rest}")).ok()
        }
        _ if name.contains('/') => TimeZone::get(name).ok(),
        _ => None,
    };
    if let Some(zone) = zone {
        return Ok(instants(civil, &zone));
    }
    let abbreviated = |zone: &TimeZone| {
        let mut found = instants(civil, zone);
        found.retain(|moment| {
            zone.to_offset_info(*moment).abbreviation().eq_ignore_ascii_case(name)
        });
        found
    };
    let mut found = abbreviated(default);
    if found.is_empty() {
        let zones = tz::db().available().filter_map(|it| TimeZone::get(it.as_str()).ok());
        found = zones.flat_map(|zone| abbreviated(&zone)).collect();
    }
    ensure!(!found.is_empty(), "has '{name}', which names no time zone on that date");
    Ok(found)
}

fn not_understood() -> String {
    format!("is not understood: write it like {EXAMPLE}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unambiguous_spellings_give_the_same_instant() {
        let expected: Timestamp = "2026-12-17T13:05:00Z".parse().unwrap();
        for text in [
            "2026-12-17 13:05:00.000 UTC",
            " 2026-12-17  13:05 utc\r\n",
            "2026-12-17T13:05",
            "2026-12-17 13:05 Z",
            "2026-12-17 13:05GMT",
            "2026-12-17 14:05 +01:00",
            "2026-12-17 14:05:00 +0100 (CET)",
            "2026-12-17 8:05 UTC-5",
            "2026-12-17 14:05 CET",
            "2026-12-17 14:05 Europe/Berlin",
            "2026-12-17T14:05[Europe/Berlin]",
            "20261217T130500Z",
            "2026/12/17 13:05",
            "17.12.2026, 13:05",
            "12/17/2026, 1:05:00\u{202f}PM",
            "Thu, 17 Dec 2026 13:05:00 GMT",
            "Thu Dec 17 13:05:00 UTC 2026",
            "December 17, 2026 1:05pm",
            "1797512700",
            "@1797512700",
            "1797512700000",
        ] {
            let parsed = parse(text, &TimeZone::UTC).map_err(|error| error.to_string());
            assert_eq!(parsed, Ok(expected), "{text}");
        }
    }

    #[test]
    fn the_others_are_refused_with_the_reason() {
        for (text, reason) in [
            ("08.01.2027 14:05", "ambiguous: write the date as 2027-01-08 or as 2027-08-01"),
            ("17/12/26 14:05", "ambiguous"),
            ("14:05", "ambiguous"),
            ("17 Dec 14:05", "ambiguous"),
            ("2026-12-17 14:05 IST", "ambiguous"),
            ("2026-10-25 02:30 Europe/Berlin", "ambiguous"),
            ("2026-03-29 02:30 Europe/Berlin", "does not exist"),
            ("2026-12-17 14:05 +02:00 CET", "contradict"),
            ("2026-12-17 14:05 Berlin", "names no time zone"),
            ("2026-02-30 14:05", "not understood"),
            ("2026-12-17 14:05 pm", "not understood"),
            ("2026121714", "not understood"),
            ("yesterday", "not understood"),
            ("", "not understood"),
        ] {
            let error = parse(text, &TimeZone::UTC).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
