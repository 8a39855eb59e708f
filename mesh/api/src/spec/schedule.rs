//! Schedules of jobs: their checks, and the instants at which a job is due.
//!
//! The time zone database is part of the binary, so no file is read and managers of one release
//! agree. Whether a due run starts is decided in the crate `control`.

use croner::parser::{CronParser, FixedTimeRule};
use croner::{Cron, CronError};
use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::time::Timestamp;
use crate::{Schedule, ScheduleOverlap, Service, ServiceSpec, Words as _, escape};

/// Longest cron expression, in bytes. A list of all minutes has 169.
const CRON_BYTES: usize = 256;
const SECOND_NS: u64 = 1_000_000_000;

/// Why a schedule is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidSchedule {
    /// The cron expression cannot be read, or is never due.
    #[error(
        "invalid schedule {cron:?}: {why}; use minute, hour, day of month, month and day of week, \
         as in \"0 3 * * *\", or @hourly, @daily, @weekly, @monthly or @yearly"
    )]
    Cron { cron: String, why: String },
    /// The database has no such zone.
    #[error("unknown time zone {zone:?}: use an IANA name such as Europe/Berlin, or UTC")]
    TimeZone { zone: String },
    /// This release has no such rule.
    #[error("invalid overlap rule: use skip, queue or replace")]
    Overlap,
    /// The other options mean nothing without an expression.
    #[error(
        "a time zone or overlap rule needs a schedule: add --schedule or the label \
         shoal.schedule, or remove them"
    )]
    NoCron,
    /// Tasks of other services run all the time.
    #[error("only jobs can have a schedule: use the mode replicated-job or global-job")]
    NoJob,
}

/// The instants at which a schedule is due.
#[derive(Clone, Debug)]
pub struct Timetable {
    cron: Cron,
    zone: TimeZone,
}

impl Timetable {
    /// The first instant that is later than `after`, if there is one.
    #[must_use]
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let second = i64::try_from(after.nanos() / SECOND_NS).ok()?;
        let after = jiff::Timestamp::from_second(second).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&after, false).ok()?;
        u64::try_from(next.timestamp().as_nanosecond()).ok().map(Timestamp)
    }
}

impl Schedule {
    /// Reads the expression and the time zone.
    ///
    /// # Errors
    /// One of them cannot be read.
    pub fn timetable(&self) -> Result<Timetable, InvalidSchedule> {
        Ok(Timetable { cron: parse_cron(&self.cron)?, zone: find_zone(self.zone_name())? })
    }

    /// The name of the time zone that applies.
    #[must_use]
    pub fn zone_name(&self) -> &str {
        if self.time_zone.is_empty() { "UTC" } else { &self.time_zone }
    }
}

impl ServiceSpec {
    /// Whether writing this spec starts a run, if it is a job's. A schedule leaves that to the
    /// clock and to a forced update, even in the write that removes it.
    ///
    /// * `old` - the spec that it replaces.
    #[must_use]
    pub fn starts_run(&self, old: Option<&Self>, is_rollback: bool) -> bool {
        let forced = |spec: &Self| spec.task.as_ref().map_or(0, |task| task.force_update);
        let is_scheduled = self.schedule.is_some() || old.is_some_and(|it| it.schedule.is_some());
        !is_scheduled || (!is_rollback && old.is_some_and(|old| forced(self) > forced(old)))
    }
}

impl Service {
    /// The schedule in the service's present spec.
    #[must_use]
    pub fn schedule(&self) -> Option<&Schedule> {
        self.spec.as_ref()?.schedule.as_ref()
    }

    /// Whether it is a job between two runs, which must have no running task.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.job_status.is_some_and(|job| job.idle)
    }
}

/// Checks a cron expression, and returns it.
///
/// # Errors
/// It cannot be read, or is never due.
pub fn cron(text: &str) -> Result<String, InvalidSchedule> {
    let timetable = Timetable { cron: parse_cron(text)?, zone: TimeZone::UTC };
    let next = timetable.next(Timestamp::default());
    next.map(|_| text.to_owned()).ok_or_else(|| invalid(text, "no date matches it"))
}

/// Checks the name of a time zone, and returns it.
///
/// # Errors
/// There is no such zone.
pub fn time_zone(name: &str) -> Result<String, InvalidSchedule> {
    find_zone(name).map(|_| name.to_owned())
}

/// Reads `skip`, `queue` or `replace`.
///
/// # Errors
/// Another word.
pub fn overlap(word: &str) -> Result<ScheduleOverlap, InvalidSchedule> {
    ScheduleOverlap::from_word(word).ok_or(InvalidSchedule::Overlap)
}

/// Checks the schedule of a spec, if it has one.
pub(crate) fn check(spec: &ServiceSpec) -> Result<(), InvalidSchedule> {
    let Some(schedule) = &spec.schedule else { return Ok(()) };
    if schedule.cron.is_empty() {
        return Err(InvalidSchedule::NoCron);
    }
    if !spec.mode().is_job() {
        return Err(InvalidSchedule::NoJob);
    }
    cron(&schedule.cron)?;
    find_zone(schedule.zone_name())?;
    ScheduleOverlap::try_from(schedule.overlap).map(drop).map_err(|_| InvalidSchedule::Overlap)
}

fn parse_cron(text: &str) -> Result<Cron, InvalidSchedule> {
    if text.len() > CRON_BYTES || !text.is_ascii() {
        return Err(invalid(text, &format!("it must be at most {CRON_BYTES} ASCII characters")));
    }
    let fields: Vec<_> = text.split_whitespace().collect();
    let is_macro = text.trim_start().starts_with('@');
    let needs_both_days = match fields[..] {
        [first, ..] if first.starts_with("CRON_TZ=") || first.starts_with("TZ=") => {
            let why = "set the zone with --schedule-timezone or the label shoal.schedule-timezone";
            return Err(invalid(text, why));
        }
        _ if is_macro => false,
        // As in crontab(5), either day field is enough unless one begins with an asterisk.
        [_, _, of_month, _, of_week] => of_month.starts_with('*') || of_week.starts_with('*'),
        _ => return Err(invalid(text, &format!("it needs 5 fields, not {}", fields.len()))),
    };
    let parse = |rule| {
        // `5/15` means `5-59/15`, as in Kubernetes.
        let parser = CronParser::builder().sloppy_ranges(true).dom_and_dow(needs_both_days);
        parser.fixed_time_rule(rule).build().parse(text).map_err(|error| match error {
            _ if is_macro => invalid(text, "there is no such macro"),
            CronError::InvalidPattern(why)
            | CronError::IllegalCharacters(why)
            | CronError::ComponentError(why) => invalid(text, why.trim_end_matches('.')),
            other => invalid(text, other.to_string().trim_end_matches('.')),
        })
    };
    // When daylight saving time begins or ends, a job of every hour keeps its pace. Any other runs
    // once for each time of day that it names, even if the clock omits or repeats that time.
    let by_time_of_day = parse(FixedTimeRule::All)?;
    let is_hourly = (0..24).all(|hour| by_time_of_day.pattern.hour_match(hour) == Ok(true));
    if is_hourly { parse(FixedTimeRule::SingleValue) } else { Ok(by_time_of_day) }
}

fn invalid(cron: &str, why: &str) -> InvalidSchedule {
    let (cron, why) = (cron.chars().take(CRON_BYTES).collect(), escape::terminal(why).into_owned());
    InvalidSchedule::Cron { cron, why }
}

fn find_zone(name: &str) -> Result<TimeZone, InvalidSchedule> {
    let zone = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| InvalidSchedule::TimeZone { zone: name.chars().take(CRON_BYTES).collect() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ServiceMode;

    /// Checks the instants that follow `from`. All are in UTC, without seconds.
    fn check_due(cron: &str, zone: &str, from: &str, expected: &[&str]) {
        let at = |text: &str| {
            let instant: jiff::Timestamp = format!("{text}:00Z").parse().unwrap();
            Timestamp(instant.as_nanosecond().try_into().unwrap())
        };
        let schedule = Schedule { cron: cron.into(), time_zone: zone.into(), overlap: 0 };
        let timetable = schedule.timetable().unwrap();
        let mut last = at(from);
        for text in expected {
            // A leader may look at any instant in between.
            for now in (last.0..at(text).0).step_by(599_500_000_000).take(200) {
                assert_eq!(timetable.next(Timestamp(now)), Some(at(text)), "{cron} before {text}");
            }
            assert_eq!(timetable.next(Timestamp(at(text).0 - 1)), Some(at(text)));
            last = at(text);
        }
    }

    #[test]
    fn an_expression_is_due_by_the_clock_of_its_zone() {
        check_due("0 3 * * *", "", "2026-01-01T03:00", &["2026-01-02T03:00", "2026-01-03T03:00"]);
        check_due("0 3 * * *", "Asia/Kolkata", "2026-01-01T00:00", &["2026-01-01T21:30"]);
        check_due("@weekly", "utc", "2026-01-01T00:00", &["2026-01-04T00:00"]);
        check_due("5/30 * * * *", "", "2026-01-01T00:06", &["2026-01-01T00:35"]);
        check_due("0 0 29 feb *", "", "2026-01-01T00:00", &["2028-02-29T00:00"]);
        // Either day field is enough.
        check_due("0 0 3 * MON", "", "2026-01-01T00:00", &["2026-01-03T00:00", "2026-01-05T00:00"]);
        // Unless one begins with an asterisk: Mondays with an odd date.
        check_due("0 0 */2 * 1", "", "2026-01-01T00:00", &["2026-01-05T00:00", "2026-01-19T00:00"]);
    }

    /// In Berlin 02:00 becomes 03:00 on 29 March 2026, at 01:00 UTC.
    #[test]
    fn a_time_that_daylight_saving_omits_is_due_when_the_clock_jumps() {
        let check = |cron, due: &[&str]| check_due(cron, "Europe/Berlin", "2026-03-28T23:45", due);
        check("30 2 * * *", &["2026-03-29T01:00", "2026-03-30T00:30"]);
        check("0 */2 * * *", &["2026-03-29T01:00", "2026-03-29T02:00"]);
        check("0 2,3 * * *", &["2026-03-29T01:00", "2026-03-30T00:00"]);
        check("30 * * * *", &["2026-03-29T00:30", "2026-03-29T01:30", "2026-03-29T02:30"]);
    }

    /// In Berlin 03:00 becomes 02:00 on 25 October 2026, at 01:00 UTC.
    #[test]
    fn a_time_that_daylight_saving_repeats_is_due_once() {
        let check = |cron, due: &[&str]| check_due(cron, "Europe/Berlin", "2026-10-24T23:45", due);
        check("30 2 * * *", &["2026-10-25T00:30", "2026-10-26T01:30"]);
        check("0 */2 * * *", &["2026-10-25T00:00", "2026-10-25T03:00"]);
        check("30 * * * *", &["2026-10-25T00:30", "2026-10-25T01:30", "2026-10-25T02:30"]);
    }

    #[test]
    fn a_wrong_schedule_is_refused_with_its_cause() {
        let refusal = |mode: ServiceMode, cron: &str, zone: &str, overlap| {
            let schedule = Some(Schedule { cron: cron.into(), time_zone: zone.into(), overlap });
            let spec = ServiceSpec { mode: mode.into(), schedule, ..ServiceSpec::default() };
            check(&spec).unwrap_err().to_string()
        };
        for (cron, zone, overlap, cause) in [
            ("0 0 3 * * *", "", 0, "it needs 5 fields, not 6; use minute, hour,"),
            ("61 * * * *", "", 0, "out of bounds; use minute, hour,"),
            ("0 0 30 2 *", "", 0, "no date matches it"),
            ("CRON_TZ=UTC 0 3 * * *", "", 0, "set the zone with --schedule-timezone"),
            ("@reboot", "", 0, "no such macro"),
            ("@every 5m", "", 0, "no such macro"),
            ("0 3 * * \u{1b}", "", 0, "illegal character"),
            ("0 3 * * ß", "", 0, "ASCII"),
            ("@daily", "Berlin", 0, "unknown time zone \"Berlin\": use an IANA name"),
            ("@daily", "Etc/Unknown", 0, "unknown time zone"),
            ("@daily", "", 9, "use skip, queue or replace"),
            ("", "UTC", 0, "needs a schedule"),
        ] {
            let text = refusal(ServiceMode::GlobalJob, cron, zone, overlap);
            assert!(text.contains(cause) && !text.contains('\u{1b}'), "{text}");
        }
        assert!(refusal(ServiceMode::Replicated, "@daily", "", 0).contains("only jobs"));
    }

    proptest! {
        #[test]
        fn any_expression_is_refused_or_due_later(
            text in "((\\*|[0-9]|[0-9*]{1,2}[-/,#][0-9L]|[0-9*/,LW#?+-]{1,3}) ){5}",
            now in 0..4_000_000_000 * SECOND_NS,
        ) {
            let schedule = Schedule { cron: text, time_zone: "America/Santiago".into(), overlap: 0 };
            let next = schedule.timetable().ok().and_then(|it| it.next(Timestamp(now)));
            prop_assert!(next.is_none_or(|next| next > Timestamp(now)));
        }
    }
}
