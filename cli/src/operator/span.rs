//! Spans of time as people write them: `12h`, `90d`, `always`.

use holdfast_sentinel::time::date_and_time;
use std::time::Duration;

/// How long something holds; `None`: for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(Option<Duration>);

impl Span {
    /// Its end in milliseconds since the Unix epoch; 0: there is none.
    pub(crate) fn after(self, now_ms: u64) -> u64 {
        self.0.map_or(0, |span| now_ms.saturating_add(span.as_millis() as u64))
    }
}

pub(crate) fn parse(text: &str) -> Result<Span, String> {
    if text == "always" {
        return Ok(Span(None));
    }
    let units = [('m', 60), ('h', 3600), ('d', 86_400), ('w', 604_800)];
    let parsed = units.iter().find_map(|(unit, seconds)| {
        let count: u64 = text.strip_suffix(*unit)?.parse().ok()?;
        count.checked_mul(*seconds).filter(|seconds| *seconds > 0)
    });
    match parsed {
        Some(seconds) => Ok(Span(Some(Duration::from_secs(seconds)))),
        None => Err("give a number with m, h, d or w, such as 12h, or always".to_owned()),
    }
}

/// An end for people.
pub(crate) fn end(expires_ms: u64, now_ms: u64) -> String {
    match expires_ms {
        0 => "always".to_owned(),
        past if past <= now_ms => format!("{} (over)", date_and_time(past)),
        coming => date_and_time(coming),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_units() {
        assert_eq!(parse("90d").unwrap().after(5), 90 * 86_400_000 + 5);
        assert_eq!(parse("2h").unwrap().after(0), 7_200_000);
        assert_eq!(parse("always").unwrap().after(5), 0);
        for wrong in ["", "d", "5", "-1d", "0h", "1y", "99999999999999999999d", "9999999999999999w"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
