//! Parses the timeout that a gRPC client sets for a call.

use std::time::Duration;

/// The header that contains the timeout.
pub(crate) const TIMEOUT_HEADER: &str = "grpc-timeout";

/// Reads the value of the header: up to eight digits and a unit. None if it is malformed.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    const SECONDS_PER_MINUTE: u64 = 60;
    const SECONDS_PER_HOUR: u64 = 60 * SECONDS_PER_MINUTE;
    const DIGITS_MAX: usize = 8;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > DIGITS_MAX {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * SECONDS_PER_HOUR)),
        "M" => Some(Duration::from_secs(count * SECONDS_PER_MINUTE)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}
