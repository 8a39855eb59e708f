//! Instants as Docker writes and reads them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone as _};

use crate::error::Error;

/// What Go shows for an instant that was never set.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// `2026-11-20T20:30:32.5Z`: RFC 3339 with as many digits as there are.
pub fn rfc3339(ns: u64) -> String {
    if ns == 0 {
        return NEVER.to_owned();
    }
    let fixed = fixed(ns);
    let (seconds, fraction) =
        fixed.trim_end_matches('Z').split_once('.').unwrap_or((fixed.as_str(), ""));
    match fraction.trim_end_matches('0') {
        "" => format!("{seconds}Z"),
        digits => format!("{seconds}.{digits}Z"),
    }
}

/// The same with nine digits, as lines of logs have it.
pub fn fixed(ns: u64) -> String {
    let ns = i64::try_from(ns).unwrap_or(i64::MAX);
    DateTime::from_timestamp_nanos(ns).format("%Y-%m-%dT%H:%M:%S%.9fZ").to_string()
}

/// Seconds of the Unix epoch, maybe with a fraction, as `since` and `until` have them; empty is
/// none.
///
/// # Errors
/// It is neither.
pub fn parse(text: &str) -> Result<Option<u64>, Error> {
    let wrong = || Error::bad(format!("invalid time {text:?}: use seconds of the Unix epoch"));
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

/// Forms without a zone, which mean this host's.
const LOCAL: [&str; 3] = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M", "%Y-%m-%dT%H"];

/// An instant that has passed: the same, RFC 3339 with or without a zone and a time of day, or how
/// long ago, such as `24h`.
///
/// # Errors
/// It is none of these.
pub fn past(text: &str) -> Result<u64, Error> {
    if let Ok(ago) = shoal_api::duration::nanos(text) {
        return Ok(now().saturating_sub(ago));
    }
    let day =
        NaiveDate::parse_from_str(text, "%Y-%m-%d").ok().map(|day| day.and_time(NaiveTime::MIN));
    let mut forms = LOCAL.iter();
    let local = forms.find_map(|form| NaiveDateTime::parse_from_str(text, form).ok()).or(day);
    let local = local.and_then(|local| Local.from_local_datetime(&local).earliest());
    let instant =
        DateTime::parse_from_rfc3339(text).ok().or_else(|| local.map(|it| it.fixed_offset()));
    if let Some(instant) = instant {
        let ns = instant.timestamp_nanos_opt().and_then(|ns| u64::try_from(ns).ok());
        return Ok(ns.unwrap_or_default());
    }
    parse(text).map(Option::unwrap_or_default)
}

/// By this host's clock.
pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_have_the_digits_that_they_need() {
        assert_eq!(rfc3339(1_795_206_632_500_000_000), "2026-11-20T20:30:32.5Z");
        assert_eq!(rfc3339(1_000_000_000), "1970-01-01T00:00:01Z");
        assert_eq!(fixed(1_000_000_001), "1970-01-01T00:00:01.000000001Z");
        assert_eq!(rfc3339(0), NEVER);
    }

    #[test]
    fn an_instant_is_named_by_itself_or_by_how_long_ago_it_was() {
        assert_eq!(past("1.5").unwrap(), 1_500_000_000);
        assert_eq!(past("1970-01-01T00:00:02Z").unwrap(), 2_000_000_000);
        let then = past("1h30m").unwrap();
        let seconds = (now() - then) / 1_000_000_000;
        assert!((5_400..5_460).contains(&seconds), "{seconds}");
        let day = past("2024-01-02").unwrap();
        assert_eq!(past("2024-01-02T01:00").unwrap(), day + 3_600_000_000_000);
        assert_eq!(past("2024-01-02T01:00:30").unwrap(), day + 3_630_000_000_000);
        assert!(past("yesterday").is_err());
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
