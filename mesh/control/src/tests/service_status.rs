//! The numbers that `service ls` shows.

use std::time::Duration;

use shoal_api::{Service, ServiceMode, ServiceStatus, TaskState};

use super::{Bed, spec};
use crate::service_statuses;

/// Running, desired and completed tasks.
fn counts(bed: &Bed, name: &str) -> (u64, u64, u64) {
    let service: Service = bed.service(name);
    let statuses = service_statuses(&bed.store, [&service]);
    let [ServiceStatus { service_id, running_tasks, desired_tasks, completed_tasks, .. }] =
        &statuses[..]
    else {
        panic!("one status for one service, not {statuses:?}")
    };
    assert_eq!(*service_id, service.id);
    (*running_tasks, *desired_tasks, *completed_tasks)
}

#[test]
fn tasks_that_run_count_and_replicas_are_desired() {
    let mut bed = Bed::new(2);
    bed.create(spec("web", 3, &[])).unwrap();
    assert_eq!(counts(&bed, "web"), (0, 3, 0));
    bed.run_all("web");
    assert_eq!(counts(&bed, "web"), (3, 3, 0));
    let ended = bed.live("web").remove(0);
    bed.report(&ended, TaskState::Complete);
    assert_eq!(counts(&bed, "web"), (2, 3, 0));
    bed.create(spec("none", 0, &[])).unwrap();
    assert_eq!(counts(&bed, "none"), (0, 0, 0));
}

#[test]
fn tasks_of_a_node_that_is_down_do_not_run() {
    let mut bed = Bed::new(2);
    bed.create(spec("web", 2, &[])).unwrap();
    bed.run_all("web");
    for _ in 0..4 {
        bed.now = bed.now + Duration::from_secs(1);
        bed.acknowledge(&["n1".to_owned()]);
    }
    assert_eq!(counts(&bed, "web"), (1, 2, 0));
}

#[test]
fn a_job_counts_the_tasks_of_its_present_run() {
    let mut job = spec("job", 4, &[]);
    job.set_mode(ServiceMode::ReplicatedJob);
    job.max_concurrent = Some(2);
    let service = |iteration| Service {
        id: "j".into(),
        spec: Some(job.clone()),
        spec_version: 1,
        job_status: Some(shoal_api::JobStatus { iteration, ..Default::default() }),
        ..Service::default()
    };
    let task = |id: &str, job_iteration, state: TaskState| shoal_api::Task {
        id: id.into(),
        service_id: "j".into(),
        node_id: "n1".into(),
        job_iteration,
        status: Some(shoal_api::TaskStatus { state: state.into(), ..Default::default() }),
        ..Default::default()
    };
    let mut store = Bed::new(1).store;
    let changes = [
        task("a", 1, TaskState::Complete),
        task("b", 2, TaskState::Complete),
        task("c", 2, TaskState::Running),
        task("d", 2, TaskState::Failed),
    ];
    let changes = changes.map(shoal_api::Task::put).to_vec();
    let batch = shoal_api::Batch { changes, now_ns: 0, ..<_>::default() };
    store.apply(store.index() + 1, &batch).unwrap();
    let status = service_statuses(&store, [&service(2)]).remove(0);
    let counted = (status.running_tasks, status.desired_tasks, status.completed_tasks);
    assert_eq!(counted, (1, 2, 1));
}
