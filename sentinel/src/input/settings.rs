//! Values of settings.

use holdfast_proto::parameters::{self, Kind};

const MIB: u64 = 1 << 20;

/// Limits of at least megabytes. A small number without a unit has lost its unit, and as bytes it would evict every key, cut
/// off every client, or stall a rebalance.
const LARGE_LIMITS: [&str; 4] =
    ["maxmemory", "maxmemory-clients", "rebalance-rate", "script-memory-max"];

/// The value to send to the sentinels for what an operator has typed.
pub fn setting(name: &str, typed: &str) -> Result<String, String> {
    let parameter =
        parameters::lookup(name).ok_or_else(|| format!("there is no parameter '{name}'"))?;
    let (name, word) = (parameter.name, typed.trim());
    let size = || if LARGE_LIMITS.contains(&name) { memory_limit(word) } else { bytes(word) };
    let value = match parameter.kind {
        // Spaces may be part of a password.
        Kind::Text => Ok(typed.to_owned()),
        Kind::Integer(least, most) => within(word.parse().ok(), least, most).ok_or_else(|| {
            let range = range(least.into(), most.into());
            format!("give a whole number {range}, not '{word}'")
        }),
        Kind::Memory(least, most) => size().and_then(|bytes| {
            within(Some(bytes), least, most).ok_or_else(|| {
                format!("give a size {} bytes, not '{word}'", range(least.into(), most.into()))
            })
        }),
        Kind::MemoryOrPercent => match word.strip_suffix('%') {
            Some(number) => within(number.trim().parse::<u8>().ok(), 0, 100)
                .map(|percent| percent + "%")
                .ok_or_else(|| format!("give a whole percentage from 0% to 100%, not '{word}'")),
            None => size().map(|bytes| bytes.to_string()),
        },
        Kind::Bool => one_of(&["yes", "no"], word),
        Kind::Choice(words) => one_of(words, word),
        Kind::Daily if word.is_empty() => {
            Err("give a time such as '01:00 Europe/Berlin', or 'off' to stop scheduled backups"
                .to_owned())
        }
        Kind::Daily if word.eq_ignore_ascii_case("off") => Ok(String::new()),
        // The sentinels' messages about these name the cause.
        _ => Ok(word.to_owned()),
    };
    value.map_err(|reason| format!("{name}: {reason}"))
}

/// Bytes of a limit that is of megabytes or more, or 0.
pub fn memory_limit(typed: &str) -> Result<u64, String> {
    let (word, bytes) = (typed.trim(), bytes(typed)?);
    if (1..MIB).contains(&bytes) && !word.ends_with(char::is_alphabetic) {
        return Err(format!(
            "'{word}' would be {bytes} bytes: add a unit, as in {word}mb or {word}gb"
        ));
    }
    Ok(bytes)
}

/// With the units of redis.conf, and as sizes are shown: `8gb`, `8 GB`, `1.5 GiB`.
fn bytes(typed: &str) -> Result<u64, String> {
    let word = typed.trim();
    let wrong = || format!("give a size such as 512mb or 8gb, not '{word}'");
    let number = word.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match word[number.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "m" => 1000_u64.pow(2),
        "g" => 1000_u64.pow(3),
        "kb" | "kib" => 1 << 10,
        "mb" | "mib" => 1 << 20,
        "gb" | "gib" => 1 << 30,
        "tb" | "tib" => 1 << 40,
        _ => return Err(wrong()),
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // In `1.000` the point may separate thousands.
    if fraction.len() > 2 || unit == 1 && !fraction.is_empty() {
        return Err(wrong());
    }
    let digits: u64 = format!("{whole}{fraction}").parse().map_err(|_| wrong())?;
    let bytes = u128::from(digits) * u128::from(unit) / 10_u128.pow(fraction.len() as u32);
    i64::try_from(bytes).map(i64::unsigned_abs).map_err(|_| format!("'{word}' is too large"))
}

fn within<T: PartialOrd + ToString>(number: Option<T>, least: T, most: T) -> Option<String> {
    number.filter(|number| (least..=most).contains(number)).map(|number| number.to_string())
}

/// An upper bound that only the type sets is not worth reading.
fn range(least: i128, most: i128) -> String {
    match most >= i64::MAX.into() {
        true => format!("of at least {least}"),
        false => format!("from {least} to {most}"),
    }
}

fn one_of(words: &[&str], word: &str) -> Result<String, String> {
    let found = words.iter().find(|known| known.eq_ignore_ascii_case(word));
    let wrong = || format!("give one of {}, not '{word}'", words.join(", "));
    found.map(|known| (*known).to_owned()).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_has_lost_its_unit_is_refused() {
        for name in LARGE_LIMITS {
            assert!(setting(name, "8").unwrap_err().contains("8mb or 8gb"), "{name}");
            assert_eq!(setting(name, "0").unwrap(), "0");
        }
        assert!(setting("MaxMemory", " 4096 ").is_err());
        assert_eq!(setting("maxmemory", "8b").unwrap(), "8");
        assert_eq!(setting("maxmemory", "1048576").unwrap(), "1048576");
        assert_eq!(setting("hash-max-listpack-value", "8").unwrap(), "8");
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for typed in ["1536mb", "1536 MB", " 1.5 GiB\n", "1.50gb", "1610612736"] {
            assert_eq!(memory_limit(typed), Ok(1536 << 20), "{typed}");
        }
        // Redis reads the first two as 0, which is no limit.
        for typed in ["", "gb", "1,5gb", "1.000mb", "1.5", "-1gb", "8 gigs", "8é", "1.2.3gb"] {
            assert!(memory_limit(typed).unwrap_err().contains("such as 512mb"), "{typed}");
        }
        assert!(memory_limit("99999999999tb").unwrap_err().contains("too large"));
    }

    #[test]
    fn only_the_word_off_stops_scheduled_backups() {
        for typed in ["", "  "] {
            assert!(setting("backup-schedule", typed).unwrap_err().contains("'off'"));
        }
        assert_eq!(setting("backup-schedule", "Off").unwrap(), "");
        assert_eq!(setting("backup-schedule", "03:30 UTC ").unwrap(), "03:30 UTC");
    }

    #[test]
    fn a_refusal_says_what_would_be_taken() {
        for (name, typed, reason) in [
            ("slowlog-max-len", "many", "give a whole number of at least 0, not 'many'"),
            ("maxmemory-samples", "65", "give a whole number from 1 to 64, not '65'"),
            ("scripting", "true", "give one of yes, no, not 'true'"),
            ("maxmemory-clients", "101%", "give a whole percentage from 0% to 100%, not '101%'"),
            ("proto-max-bulk-len", "1kb", "give a size of at least 1048576 bytes, not '1kb'"),
        ] {
            assert_eq!(setting(name, typed), Err(format!("{name}: {reason}")));
        }
    }

    #[test]
    fn every_default_can_be_typed() {
        for parameter in parameters::settings() {
            assert_eq!(setting(parameter.name, parameter.default).unwrap(), parameter.default);
        }
    }
}
