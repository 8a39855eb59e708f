//! Durations and instants in the forms that Docker's users know.
//!
//! `About a minute` is go-units' `HumanDuration`, `1m30s` is Go's `time.ParseDuration`, and
//! instants are RFC 3339 with as many digits of a second as they have.

use std::time::Duration;

pub use crate::time::now as now_ns;
pub use shoal_api::rfc3339::format as rfc3339;
pub use shoal_api::size::format as bytes;
pub use shoal_api::text::natural;

/// `Less than a second`, `5 seconds`, `About an hour`, `3 weeks`.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let minutes = seconds / 60;
    // Rounded to whole hours, as go-units does.
    let hours = (seconds + 1_800) / 3_600;
    match () {
        () if seconds < 1 => "Less than a second".to_owned(),
        () if seconds == 1 => "1 second".to_owned(),
        () if seconds < 60 => format!("{seconds} seconds"),
        () if minutes == 1 => "About a minute".to_owned(),
        () if minutes < 60 => format!("{minutes} minutes"),
        () if hours == 1 => "About an hour".to_owned(),
        () if hours < 48 => format!("{hours} hours"),
        () if hours < 24 * 7 * 2 => format!("{} days", hours / 24),
        () if hours < 24 * 30 * 2 => format!("{} weeks", hours / 24 / 7),
        () if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        () => format!("{} years", seconds / 3_600 / 24 / 365),
    }
}

/// `5 seconds ago`, from an instant in nanoseconds since the epoch.
pub fn ago(then_ns: u64, now_ns: u64) -> String {
    let passed = Duration::from_nanos(now_ns.saturating_sub(then_ns));
    format!("{} ago", duration(passed).to_lowercase())
}

/// `in 5 hours`, or `now` if the instant has come.
pub fn ahead(then_ns: u64, now_ns: u64) -> String {
    match then_ns.saturating_sub(now_ns) {
        0 => "now".to_owned(),
        left => format!("in {}", duration(Duration::from_nanos(left)).to_lowercase()),
    }
}

/// An instant of a document as Go prints it for people: `2016-06-13 09:04:38 +0000 utc`.
pub fn go_time(rfc3339: &str) -> String {
    rfc3339.replace('T', " ").replace('Z', " +0000 utc")
}

/// Reads `300ms`, `10s`, `1m30s`, `2h`.
///
/// # Errors
/// A text that is not a sum of numbers with units.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    shoal_api::duration::nanos(text).map(Duration::from_nanos)
}

/// `1m30s`, `500ms`, `0s`: as Go writes durations.
pub fn go_duration(ns: u64) -> String {
    let decimals = |whole: u64, part: u64, width: usize| {
        let text = format!("{whole}.{part:0width$}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match ns {
        0 => "0s".to_owned(),
        1..1_000 => format!("{ns}ns"),
        1_000..1_000_000 => format!("{}µs", decimals(ns / 1_000, ns % 1_000, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", decimals(ns / 1_000_000, ns % 1_000_000, 6)),
        _ => {
            let (minutes, rest) = (ns / 60_000_000_000, ns % 60_000_000_000);
            let seconds = decimals(rest / 1_000_000_000, rest % 1_000_000_000, 9);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// `running` as `Running`.
pub fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// `7.67MB`: three digits and a unit of 1000, as Docker shows what lies on disks.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let unit = UNITS.len().min(1 + bytes.max(1).ilog10() as usize / 3) - 1;
    // Digits of a size to look at, not to count with.
    #[allow(clippy::cast_precision_loss, reason = "only three digits are shown")]
    let size = bytes as f64 / 1000f64.powi(i32::try_from(unit).unwrap_or(0));
    let digits = match size {
        size if size < 10.0 => 2,
        size if size < 100.0 => 1,
        _ => 0,
    };
    let text = format!("{size:.digits$}");
    let text = if text.contains('.') { text.trim_end_matches('0') } else { &text };
    format!("{}{}", text.trim_end_matches('.'), UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_worded_as_docker_words_them() {
        let check = |seconds, expected: &str| {
            assert_eq!(duration(Duration::from_secs(seconds)), expected, "{seconds}");
        };
        check(0, "Less than a second");
        check(1, "1 second");
        check(59, "59 seconds");
        check(60, "About a minute");
        check(119, "About a minute");
        check(120, "2 minutes");
        check(3_600, "About an hour");
        check(5_400, "2 hours");
        check(47 * 3_600, "47 hours");
        check(48 * 3_600, "2 days");
        check(14 * 86_400, "2 weeks");
        check(60 * 86_400, "2 months");
        check(730 * 86_400, "2 years");
        assert_eq!(ago(1_000_000_000, 6_500_000_000), "5 seconds ago");
        assert_eq!(ago(2, 1), "less than a second ago", "clocks of two hosts differ");
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        let check = |ns, expected: &str| assert_eq!(go_duration(ns), expected, "{ns}");
        check(0, "0s");
        check(7, "7ns");
        check(1_500, "1.5µs");
        check(500_000_000, "500ms");
        check(5_000_000_000, "5s");
        check(1_500_000_000, "1.5s");
        check(60_000_000_000, "1m0s");
        check(90_000_000_000, "1m30s");
        check(2_160 * 3_600_000_000_000, "2160h0m0s");
    }
}
