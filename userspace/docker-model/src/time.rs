//! Instants as Docker writes and reads them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use shoal_api::rfc3339;

use crate::error::Error;

/// What Go shows for an instant that was never set.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// `2026-11-20T20:30:32.5Z`: RFC 3339 with as many digits as there are.
#[must_use]
pub fn rfc3339(ns: u64) -> String {
    if ns == 0 { NEVER.to_owned() } else { rfc3339::format(ns) }
}

/// RFC 3339 in this host's time zone, with nine decimals.
#[must_use]
pub fn local(ns: u64) -> String {
    rfc3339::with_offset(ns, TimeZone::system().to_offset(rfc3339::instant(ns)), 9)
}

/// Seconds of the Unix epoch, maybe with a fraction, as `since` and `until` have them; empty is
/// none.
///
/// # Errors
/// It is neither.
pub fn parse(text: &str) -> Result<Option<u64>, Error> {
    let wrong = || Error::Invalid(format!("invalid time {text:?}: use a Unix timestamp"));
    if text.is_empty() {
        return Ok(None);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(wrong());
    }
    let nanos: u32 = format!("{fraction:0<9}").parse().map_err(|_| wrong())?;
    let seconds: i64 = seconds.parse().map_err(|_| wrong())?;
    let since = Duration::new(u64::try_from(seconds).unwrap_or(0), nanos);
    u64::try_from(since.as_nanos()).map(Some).map_err(|_| wrong())
}

/// Reads Unix seconds, RFC 3339, a date or time in this host's zone, or an age such as `24h`.
///
/// # Errors
/// It is none of these.
pub fn past(text: &str, now_ns: u64) -> Result<u64, Error> {
    let ago = || Some(now_ns.saturating_sub(shoal_api::duration::nanos(text).ok()?));
    let local = || TimeZone::system().to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let dated =
        || text.parse::<Timestamp>().ok().or_else(local)?.as_nanosecond().max(0).try_into().ok();
    parse(text).ok().flatten().or_else(ago).or_else(dated).ok_or_else(|| {
        Error::Invalid(format!(
            "invalid time {text:?}: use RFC 3339 (2026-01-02T15:04:05Z), a date, a Unix timestamp, \
             or a relative time (10m, 1h30m)"
        ))
    })
}

/// By this host's clock.
#[must_use]
pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_is_read_in_all_its_forms() {
        let millis = |text| past(text, 100_000_000_000).unwrap() / 1_000_000;
        let forms = ["1.5", "10s", "1h", "1970-01-01T00:00:02Z", "1970-01-01T01:00:02.25+01:00"];
        assert_eq!(forms.map(millis), [1_500, 90_000, 0, 2_000, 2_250]);
        for text in ["2024-01-02T01", "2024-01-02 01:00", "2024-01-02T01:00:00.0"] {
            assert_eq!(millis(text), millis("2024-01-02") + 3_600_000);
        }
        assert!(local(millis("2024-01-02") * 1_000_000).starts_with("2024-01-02T00:00:00."));
        for text in ["", "yesterday", "12:00", "1.0000000001", "2006-13-01"] {
            assert!(past(text, 0).unwrap_err().to_string().contains("use RFC 3339"));
        }
    }

    #[test]
    fn seconds_are_read_with_a_fraction() {
        assert_eq!(parse("").unwrap(), None);
        assert_eq!(parse("1.5").unwrap(), Some(1_500_000_000));
        assert_eq!(parse("-1").unwrap(), Some(0));
        for wrong in ["x", "1.x", "1.0000000001", "1e3", "99999999999999999"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
