//! The flags that give a job a schedule.

use shoal_api::schedule::{self, InvalidSchedule};
use shoal_api::{ScheduleOverlap, ServiceSpec};

/// The value of `--schedule` that removes the schedule.
const NONE: &str = "none";

/// When a job runs.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Run a job on a cron schedule, such as "0 3 * * *" or @daily, instead of when it is created
    /// or updated; none removes the schedule.
    #[arg(long, value_name = "CRON", value_parser = cron)]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin [default: UTC].
    #[arg(long, value_name = "ZONE", value_parser = schedule::time_zone)]
    schedule_timezone: Option<String>,
    /// What to do if a run is due before the previous one has finished: skip, queue or replace
    /// [default: skip].
    #[arg(long, value_name = "RULE", value_parser = schedule::overlap)]
    schedule_overlap: Option<ScheduleOverlap>,
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        match self.schedule.as_deref() {
            Some(NONE) => spec.schedule = None,
            Some(cron) => cron.clone_into(&mut spec.schedule.get_or_insert_default().cron),
            None => {}
        }
        if let Some(zone) = &self.schedule_timezone {
            spec.schedule.get_or_insert_default().time_zone.clone_from(zone);
        }
        if let Some(overlap) = self.schedule_overlap {
            spec.schedule.get_or_insert_default().set_overlap(overlap);
        }
    }
}

fn cron(text: &str) -> Result<String, InvalidSchedule> {
    if text == NONE { Ok(text.to_owned()) } else { schedule::cron(text) }
}
