//! Moments as people write them.

use super::spelling;
use anyhow::Context;
use holdfast_backup::moment::Listener;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Time zone for input and output.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct ZoneArgs {
    /// The time zone of what is given and shown, like `Europe/Berlin` [default: UTC].
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
}

impl ZoneArgs {
    fn known(&self) -> anyhow::Result<TimeZone> {
        let Some(name) = &self.zone else { return Ok(TimeZone::UTC) };
        let unknown = || format!("there is no time zone '{name}'; names are like Europe/Berlin");
        TimeZone::get(name).with_context(unknown)
    }

    /// Unix time in ms of a time in any of the [spellings](spelling).
    pub(crate) fn parse(&self, text: &str) -> anyhow::Result<u64> {
        let moment = spelling::parse(text, &self.known()?)?;
        u64::try_from(moment.as_millisecond()).context("that is too long ago")
    }

    /// Gives a time of day such as `14:05` the date on which it last was. Any other text stays as it is.
    pub(super) fn with_date(&self, text: &str, now_ms: u64) -> anyhow::Result<String> {
        let is_clock =
            text.contains(':') && text.chars().all(|it| it.is_ascii_digit() || ":.".contains(it));
        if !is_clock {
            return Ok(text.to_owned());
        }
        let today =
            self.known()?.to_datetime(Timestamp::from_millisecond(now_ms.try_into()?)?).date();
        let is_to_come = self.parse(&format!("{today} {text}"))? > now_ms;
        Ok(format!("{} {text}", if is_to_come { today.yesterday()? } else { today }))
    }
}

/// The operator, on standard error.
impl Listener for ZoneArgs {
    fn zone(&self) -> TimeZone {
        self.known().unwrap_or(TimeZone::UTC)
    }

    fn warn(&self, text: String) {
        eprintln!("holdfast: {text}");
    }

    fn waits(&self) {
        eprintln!("holdfast: waiting until the log of that moment is archived");
    }
}

pub(crate) fn now_ms() -> u64 {
    holdfast_platform::clock::wall_ms()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_the_last_one_in_its_zone() {
        let tokyo = ZoneArgs { zone: Some("Asia/Tokyo".to_owned()) };
        let now_ms = tokyo.parse("2026-12-17 08:00").unwrap();
        let dated = |text| tokyo.with_date(text, now_ms).unwrap();
        assert_eq!(dated("7:59:30.5"), "2026-12-17 7:59:30.5");
        assert_eq!(dated("14:05"), "2026-12-16 14:05");
        assert_eq!(dated("2026-12-01 14:05"), "2026-12-01 14:05");
        assert!(tokyo.with_date("25:00", now_ms).is_err());
    }

    #[test]
    fn times_are_those_of_the_zone() {
        let berlin = ZoneArgs { zone: Some("Europe/Berlin".to_owned()) };
        let utc = ZoneArgs { zone: None };
        let expected = utc.parse("2026-12-17 13:05").unwrap();
        assert_eq!(berlin.parse("2026-12-17 14:05").unwrap(), expected);
        assert_eq!(berlin.parse("2026-12-17T13:05:00Z").unwrap(), expected);
        assert_eq!(berlin.parse("2026-12-17 14:05:00.250").unwrap(), expected + 250);
        assert_eq!(berlin.show(expected), "2026-12-17 14:05:00.000 CET");
        let twice = berlin.parse("2026-10-25 02:30").unwrap_err().to_string();
        assert!(twice.contains("twice"), "{twice}");
        assert!(utc.parse("yesterday").is_err());
    }

    #[test]
    fn what_is_shown_is_taken_back() {
        // The first two are the same time of day in Berlin, before and after the clocks go back.
        for unix_ms in [1_792_888_200_250, 1_792_891_800_250, 1_797_512_700_001] {
            for zone in ["UTC", "Europe/Berlin", "America/Chicago", "Asia/Kathmandu", "Asia/Dubai"]
            {
                let zone = ZoneArgs { zone: Some(zone.to_owned()) };
                assert_eq!(zone.parse(&zone.show(unix_ms)).unwrap(), unix_ms, "{zone:?}");
            }
        }
    }
}
