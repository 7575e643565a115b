//! New passwords and tokens, and when they end.

use holdfast_platform::config_file::to_hex;
use holdfast_platform::{clock, random};

use super::answer::Problem;
use super::desk::Desk;

const HOUR_MS: u64 = 3_600_000;
/// A century. Browsers cannot show every date.
const HOURS_MAX: u64 = 876_000;

/// 32 random bytes as hexadecimal digits.
pub(super) fn secret() -> String {
    to_hex(&random::bytes::<32>())
}

/// So many hours from now; 0 stays 0.
pub(super) async fn end(desk: &Desk, hours: u64) -> Result<u64, Problem> {
    match hours {
        0 => Ok(0),
        1..=HOURS_MAX => Ok(desk.sentinels.time_ms(clock::wall_ms()).await? + hours * HOUR_MS),
        _ => Err(Problem::bad(format!("at most {HOURS_MAX} hours"))),
    }
}
