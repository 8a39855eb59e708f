//! RFC 3339 timestamps, from and to nanoseconds since the Unix epoch.

use jiff::Timestamp;
use jiff::tz::Offset;

/// The instant, for other formats.
#[must_use]
pub fn instant(ns: u64) -> Timestamp {
    Timestamp::from_nanosecond(ns.into()).unwrap_or(Timestamp::MAX)
}

/// `2026-11-20T20:30:32.5Z`, without trailing zeros.
#[must_use]
pub fn format(ns: u64) -> String {
    instant(ns).to_string()
}

/// With nine decimals, as in logs.
#[must_use]
pub fn fixed(ns: u64) -> String {
    with_offset(ns, Offset::UTC, 9)
}

/// In local time, with so many decimals.
#[must_use]
pub fn with_offset(ns: u64, offset: Offset, decimals: usize) -> String {
    match offset == Offset::UTC {
        true => format!("{:.decimals$}", instant(ns)),
        false => format!("{:.decimals$}", instant(ns).display_with_offset(offset)),
    }
}

/// `None` also for an instant before the epoch.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_nanosecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_written_as_go_writes_them() {
        assert_eq!(format(951_782_400_000_000_000), "2000-02-29T00:00:00Z");
        assert_eq!(format(1_795_206_632_500_000_000), "2026-11-20T20:30:32.5Z");
        assert_eq!(fixed(1_000_000_010), "1970-01-01T00:00:01.000000010Z");
        assert_eq!(with_offset(1_900_000_000, Offset::constant(1), 0), "1970-01-01T01:00:01+01:00");
        assert_eq!(parse("1970-01-01T01:00:01.5+01:00"), Some(1_500_000_000));
    }
}
