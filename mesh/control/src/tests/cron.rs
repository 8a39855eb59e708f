//! Scheduled jobs: each due run happens once, and no other does.

use std::time::Duration;

use proptest::prelude::*;
use shoal_api::time::Timestamp;
use shoal_api::{
    JobStatus, NodeAvailability, RestartCondition, RestartPolicy, Schedule, ScheduleOverlap,
    ServiceMode, ServiceSpec, TaskState, UpdateServiceRequest, write,
};

use super::jobs::{busy, complete_all, completed, global_job, job};
use super::replicated::change_leader;
use super::{Bed, beat};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
/// Midnight in UTC before Berlin's clocks go forward, and before they go back, in 2026.
const MARCH_29: Timestamp = Timestamp(1_774_742_400_000_000_000);
const OCTOBER_25: Timestamp = Timestamp(1_792_886_400_000_000_000);

fn on(cron: &str, overlap: ScheduleOverlap, spec: ServiceSpec) -> ServiceSpec {
    let (cron, time_zone) = (cron.into(), "Europe/Berlin".into());
    ServiceSpec { schedule: Some(Schedule { cron, time_zone, overlap: overlap.into() }), ..spec }
}

/// Two nodes and a job of every hour, at a full hour. The job has not run yet.
fn hourly(overlap: ScheduleOverlap, spec: ServiceSpec) -> Bed {
    let mut bed = Bed::upgraded(2);
    jump_to(&mut bed, MARCH_29);
    bed.create(on("@hourly", overlap, spec)).unwrap();
    bed
}

/// The leader's next step is at this instant, and it hears from all nodes.
fn jump_to(bed: &mut Bed, now: Timestamp) {
    bed.now = now;
    bed.acknowledge(&["n1".into(), "n2".into()]);
}

fn jump(bed: &mut Bed, by: Duration) {
    jump_to(bed, bed.now + by);
}

fn new_leader(bed: &mut Bed) {
    change_leader(bed);
    bed.upgrade("n1");
    bed.upgrade("n2");
}

fn status(bed: &Bed) -> JobStatus {
    bed.service("job").job_status.unwrap()
}

/// How many runs have begun, and how many were skipped.
fn runs(bed: &Bed) -> (u64, u64) {
    (status(bed).iteration, status(bed).skipped_runs)
}

fn force(spec: &mut ServiceSpec) {
    spec.task.as_mut().unwrap().force_update += 1;
}

#[test]
fn a_job_runs_when_it_is_due_and_its_old_tasks_do_not_pile_up() {
    for spec in [job(2, 1), global_job()] {
        let mut bed = hourly(ScheduleOverlap::Skip, spec);
        assert_eq!(bed.all("job"), []);
        for run in 1..=12 {
            let due = Timestamp(status(&bed).next_run_at_ns);
            assert_eq!(due, MARCH_29 + HOUR * run);
            jump_to(&mut bed, due - Duration::from_nanos(1));
            assert_eq!((busy(&bed), bed.control.deadline()), (vec![], Some(due)));
            jump_to(&mut bed, due);
            complete_all(&mut bed);
            complete_all(&mut bed);
            assert_eq!(completed(&bed, run.into()).len(), 2);
            assert!(status(&bed).idle);
        }
        assert_eq!(runs(&bed), (12, 0));
        assert_eq!(bed.all("job").len(), 2 * (5 + 1), "the history, and the last run");
    }
}

#[test]
fn only_a_forced_update_runs_a_scheduled_job() {
    let mut bed = hourly(ScheduleOverlap::Skip, job(1, 5));
    bed.update("job", |_| ()).unwrap();
    assert_eq!(bed.all("job"), []);
    jump(&mut bed, MINUTE);
    bed.update("job", force).unwrap();
    assert_eq!((runs(&bed), busy(&bed).len()), ((1, 0), 1));
    assert_eq!(Timestamp(status(&bed).next_run_at_ns), MARCH_29 + HOUR);
    complete_all(&mut bed);
    // The second rollback raises the counter of forced updates again.
    for _ in 0..2 {
        let service = bed.service("job");
        let (service_id, version) = (service.id.clone(), service.version());
        let request =
            UpdateServiceRequest { service_id, version, rollback: true, ..<_>::default() };
        bed.write(write::Write::UpdateService(request)).unwrap();
    }
    bed.update("job", |spec| spec.replicas = 3).unwrap();
    bed.update("job", |spec| spec.schedule.as_mut().unwrap().cron = "30 * * * *".into()).unwrap();
    assert_eq!(Timestamp(status(&bed).next_run_at_ns), MARCH_29 + MINUTE * 30);
    bed.update("job", |spec| spec.schedule = None).unwrap();
    jump(&mut bed, HOUR * 2);
    assert_eq!((runs(&bed), busy(&bed), status(&bed).next_run_at_ns), ((1, 0), vec![], 0));
    bed.update("job", |_| ()).unwrap();
    assert_eq!(busy(&bed).len(), 3, "it is an ordinary job again");
    complete_all(&mut bed);
    bed.update("job", |spec| *spec = on("@daily", ScheduleOverlap::Skip, job(5, 5))).unwrap();
    assert_eq!((runs(&bed), busy(&bed)), ((2, 0), vec![]));
}

#[test]
fn an_update_lets_a_run_go_on() {
    let mut bed = hourly(ScheduleOverlap::Skip, job(2, 1));
    jump(&mut bed, HOUR);
    let before = busy(&bed);
    let container = |spec: &mut ServiceSpec| {
        spec.task.as_mut().unwrap().container.as_mut().unwrap().env = vec!["A=1".into()];
    };
    bed.update("job", container).unwrap();
    assert_eq!(busy(&bed), before);
    complete_all(&mut bed);
    complete_all(&mut bed);
    assert_eq!((runs(&bed), completed(&bed, 1).len()), ((1, 0), 2));
}

#[test]
fn a_run_that_has_failed_for_good_is_over() {
    let restart = |condition: RestartCondition, spec: &mut ServiceSpec| {
        let policy = RestartPolicy { condition: condition.into(), ..RestartPolicy::default() };
        spec.task.as_mut().unwrap().restart = Some(policy);
    };
    let mut bed = hourly(ScheduleOverlap::Skip, job(1, 1));
    bed.update("job", |spec| restart(RestartCondition::None, spec)).unwrap();
    jump(&mut bed, HOUR);
    bed.report(&busy(&bed)[0], TaskState::Failed);
    bed.update("job", |spec| restart(RestartCondition::Any, spec)).unwrap();
    jump(&mut bed, MINUTE);
    assert_eq!(busy(&bed), []);
    jump(&mut bed, HOUR);
    assert_eq!((runs(&bed), busy(&bed).len()), ((2, 0), 1));
}

/// Fails the tasks that are meant to run now.
fn fail_all(bed: &mut Bed) {
    for task in busy(bed).iter().filter(|task| task.desired_state() == TaskState::Complete) {
        bed.report(task, TaskState::Running);
        bed.report(task, TaskState::Failed);
    }
}

#[test]
fn a_failing_run_does_not_block_the_next_and_its_failure_stays_visible() {
    for spec in [job(1, 1), job(3, 2), global_job()] {
        for overlap in [ScheduleOverlap::Skip, ScheduleOverlap::Queue] {
            let mut bed = hourly(overlap, spec.clone());
            jump(&mut bed, HOUR);
            for run in 1..=3 {
                for _ in 0..6 {
                    assert_eq!(runs(&bed), (run, 0));
                    fail_all(&mut bed);
                    jump(&mut bed, MINUTE * 10);
                    assert!(!busy(&bed).is_empty(), "it is retried until the next run is due");
                }
                new_leader(&mut bed);
                // The last attempts, and the first one of a slot that had to wait for them.
                for _ in 0..2 {
                    if runs(&bed).0 == run {
                        fail_all(&mut bed);
                    }
                }
                assert_eq!(runs(&bed), (run + 1, 0));
                let tasks = bed.all("job");
                assert!(
                    tasks
                        .iter()
                        .any(|it| it.job_iteration == run && it.state() == TaskState::Failed)
                );
                let line = format!("job job stops retrying the failed tasks of run {run}");
                assert!(bed.log.iter().any(|it| it.starts_with(&line)));
            }
        }
    }
}

#[test]
fn a_retry_that_waits_for_its_delay_gives_way_to_the_next_run() {
    let mut spec = job(1, 1);
    let delay_ns = Some((HOUR * 5).as_nanos().try_into().unwrap());
    spec.task.as_mut().unwrap().restart = Some(RestartPolicy { delay_ns, ..<_>::default() });
    let mut bed = hourly(ScheduleOverlap::Skip, spec);
    jump(&mut bed, HOUR);
    fail_all(&mut bed);
    let retry = busy(&bed).remove(0);
    jump(&mut bed, HOUR);
    bed.report(&retry, TaskState::Shutdown);
    assert_eq!((runs(&bed), busy(&bed).len()), ((2, 0), 1));
}

#[test]
fn a_retry_that_still_works_is_not_stopped_for_the_next_run() {
    let mut bed = hourly(ScheduleOverlap::Skip, job(1, 1));
    jump(&mut bed, HOUR);
    fail_all(&mut bed);
    jump(&mut bed, MINUTE);
    bed.report(&busy(&bed)[0], TaskState::Running);
    let working = busy(&bed);
    jump(&mut bed, HOUR);
    jump(&mut bed, HOUR);
    assert_eq!((runs(&bed), busy(&bed)), ((1, 1), working));
    complete_all(&mut bed);
    assert_eq!((completed(&bed, 1).len(), runs(&bed)), (1, (2, 1)));
}

#[test]
fn a_run_that_overlaps_is_skipped_and_the_user_can_see_it() {
    let mut bed = hourly(ScheduleOverlap::Skip, job(1, 1));
    jump(&mut bed, HOUR);
    jump(&mut bed, HOUR);
    complete_all(&mut bed);
    assert_eq!((runs(&bed), busy(&bed)), ((1, 1), vec![]));
    assert_eq!(Timestamp(status(&bed).last_skipped_at_ns), MARCH_29 + HOUR * 2);
    assert!(bed.log.contains(&"job job skips a run: the previous one has not finished".into()));
    jump(&mut bed, HOUR);
    assert_eq!(runs(&bed), (2, 1));
}

#[test]
fn one_run_is_queued_and_a_new_leader_starts_it() {
    let mut bed = hourly(ScheduleOverlap::Queue, job(1, 1));
    for _ in 0..3 {
        jump(&mut bed, HOUR);
    }
    assert_eq!((runs(&bed), status(&bed).queued), ((1, 1), true));
    new_leader(&mut bed);
    complete_all(&mut bed);
    assert_eq!((runs(&bed), busy(&bed).len()), ((2, 1), 1));
    complete_all(&mut bed);
    assert_eq!((runs(&bed), busy(&bed)), ((2, 1), vec![]));
}

#[test]
fn a_run_that_replaces_another_begins_when_that_one_has_stopped() {
    for spec in [job(3, 2), global_job()] {
        let mut bed = hourly(ScheduleOverlap::Replace, spec);
        jump(&mut bed, HOUR);
        let old = busy(&bed);
        for task in &old {
            bed.report(task, TaskState::Running);
        }
        jump(&mut bed, HOUR);
        for task in &old {
            assert_eq!((runs(&bed), busy(&bed)), ((1, 0), vec![]));
            assert_eq!(bed.store.task(&task.id).unwrap().desired_state(), TaskState::Shutdown);
            new_leader(&mut bed);
            bed.report(task, TaskState::Shutdown);
        }
        assert_eq!((runs(&bed), busy(&bed).len()), ((2, 0), 2));
        assert!(bed.log.iter().any(|line| line.ends_with("is stopped: the next run is due")));
    }
}

#[test]
fn a_global_run_waits_for_a_first_node_but_is_over_for_one_that_returns_later() {
    let mut bed = hourly(ScheduleOverlap::Skip, global_job());
    let set = |bed: &mut Bed, node, to| bed.update_node(node, |spec| spec.set_availability(to));
    set(&mut bed, "n1", NodeAvailability::Drain);
    set(&mut bed, "n2", NodeAvailability::Drain);
    jump(&mut bed, HOUR);
    set(&mut bed, "n1", NodeAvailability::Active);
    complete_all(&mut bed);
    set(&mut bed, "n2", NodeAvailability::Active);
    new_leader(&mut bed);
    assert_eq!((completed(&bed, 1).len(), busy(&bed)), (1, vec![]));
    jump(&mut bed, HOUR);
    assert_eq!(busy(&bed).len(), 2);
}

#[test]
fn after_an_outage_one_missed_run_is_made_up() {
    for (hours, skipped) in [(1, 0), (30, 29), (24 * 365, 1_000)] {
        let mut bed = hourly(ScheduleOverlap::Queue, job(1, 1));
        bed.now = bed.now + HOUR * hours + MINUTE;
        new_leader(&mut bed);
        complete_all(&mut bed);
        assert_eq!((runs(&bed), busy(&bed)), ((1, skipped), vec![]));
        assert_eq!(Timestamp(status(&bed).next_run_at_ns), MARCH_29 + HOUR * (hours + 1));
    }
}

#[test]
fn a_run_whose_batch_is_lost_begins_with_the_next() {
    let mut bed = hourly(ScheduleOverlap::Skip, job(1, 1));
    bed.now = bed.now + HOUR;
    let beats = vec![beat("n1", 0), beat("n2", 0)];
    assert!(bed.control.step(&bed.store, beats, bed.now).batch.is_some());
    bed.control.lost();
    jump(&mut bed, MINUTE);
    assert_eq!((runs(&bed), busy(&bed).len()), ((1, 0), 1));
}

#[test]
fn a_nightly_job_runs_once_when_daylight_saving_time_begins_or_ends() {
    // 02:30 does not exist in March, and comes twice in October.
    for (midnight, minutes) in [(MARCH_29, 60), (OCTOBER_25, 30)] {
        let mut bed = Bed::upgraded(2);
        jump_to(&mut bed, midnight);
        bed.create(on("30 2 * * *", ScheduleOverlap::Queue, job(1, 1))).unwrap();
        for _ in 0..24 {
            jump(&mut bed, MINUTE * 10);
            new_leader(&mut bed);
            complete_all(&mut bed);
        }
        assert_eq!(runs(&bed), (1, 0));
        assert_eq!(Timestamp(status(&bed).started_at_ns), midnight + MINUTE * minutes);
    }
}

#[test]
fn labels_set_a_schedule() {
    let mut spec = job(1, 1);
    spec.labels.insert("shoal.schedule".into(), "@daily".into());
    let mut bed = Bed::upgraded(1);
    let mut service = ServiceSpec { max_concurrent: None, ..spec.clone() };
    service.set_mode(ServiceMode::Replicated);
    assert!(bed.create(service).unwrap_err().to_string().starts_with("only jobs"));
    bed.create(spec).unwrap();
    assert_eq!(Timestamp(status(&bed).next_run_at_ns), Timestamp(0) + HOUR * 24);
    assert_eq!(bed.all("job"), []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_due_run_begins_or_is_skipped_once_whoever_leads_and_whatever_its_clock_says(
        history in prop::collection::vec((0..5u8, 1..100u32), 1..40),
        overlap in prop::sample::select(vec![ScheduleOverlap::Skip, ScheduleOverlap::Queue]),
    ) {
        let mut bed = hourly(overlap, job(2, 1));
        let mut latest = bed.now;
        for (what, minutes) in history {
            match what {
                0 => complete_all(&mut bed),
                1 => bed.update("job", |_| ()).map(drop).unwrap(),
                2 => jump(&mut bed, MINUTE * minutes),
                _ => {
                    let by = MINUTE * minutes;
                    bed.now = if what == 3 { bed.now + by } else { bed.now - by };
                    new_leader(&mut bed);
                }
            }
            latest = latest.max(bed.now);
            let job = status(&bed);
            let due = latest.since(MARCH_29).as_secs() / HOUR.as_secs();
            prop_assert_eq!(job.iteration + job.skipped_runs + u64::from(job.queued), due);
            prop_assert!(busy(&bed).len() <= 1);
        }
    }
}

#[test]
fn only_a_large_step_back_of_the_clock_repeats_runs() {
    for (hours_back, hours_to_next) in [(2, 3), (3, 1), (9_000, 1)] {
        let mut bed = hourly(ScheduleOverlap::Skip, job(1, 1));
        bed.now = MARCH_29 - HOUR * hours_back;
        let (now_ns, rewound_from_ns) = (bed.now.nanos(), MARCH_29.nanos());
        let batch = shoal_api::Batch { now_ns, rewound_from_ns, ..<_>::default() };
        bed.store.apply(bed.store.index() + 1, &batch).unwrap();
        new_leader(&mut bed);
        assert_eq!(Timestamp(status(&bed).next_run_at_ns), bed.now + HOUR * hours_to_next);
        assert_eq!(runs(&bed), (0, 0));
    }
}
