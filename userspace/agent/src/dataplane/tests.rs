//! The owner's loop, with a driver that only records its calls.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use async_trait::async_trait;
use shoal_api::assignment_change::Item;
use shoal_api::{AssignmentChange, AssignmentsType, RouteBackend, Task};
use shoal_routing::{DriverError, Pending, Plan, TaskPort, Teller};
use tokio::time::{Instant, timeout};

use super::*;

/// A driver that only records what it was asked.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    plans: watch::Sender<usize>,
    repairs: watch::Sender<usize>,
    /// Traces are prepared once this is true.
    is_verified: watch::Sender<bool>,
    /// For each call of `trace`, whether it had a filter.
    traces: watch::Sender<Vec<bool>>,
}

#[async_trait]
impl DataplaneDriver for Recorder {
    async fn apply(&mut self, _: &Plan) -> Result<usize, DriverError> {
        self.plans.send_modify(|applied| *applied += 1);
        Ok(0)
    }

    async fn resync(&mut self) -> Result<usize, DriverError> {
        self.repairs.send_modify(|asked| *asked += 1);
        Ok(1)
    }

    fn attach(
        &mut self,
        _: &TaskLink,
        _: BorrowedFd<'_>,
    ) -> Pending<Result<TaskPort, DriverError>> {
        Box::pin(std::future::ready(Ok(TaskPort { ifindex: 1, host_mac: [0; 6] })))
    }

    fn detach(&mut self, _: Vec<Detachment>) -> Pending<Result<(), DriverError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn counters(&self) -> Result<Counters, DriverError> {
        Ok(Counters::new())
    }

    fn prepare_trace(&mut self) -> Pending<()> {
        let mut is_verified = self.is_verified.subscribe();
        Box::pin(async move { drop(is_verified.wait_for(|is| *is).await) })
    }

    async fn trace(&mut self, filter: Option<Filter>, _: &Teller) -> Result<(), DriverError> {
        self.traces.send_modify(|traces| traces.push(filter.is_some()));
        Ok(())
    }
}

/// Far longer than a command takes.
const BRIEFLY: Duration = Duration::from_millis(50);

#[tokio::test]
async fn plans_are_applied_while_traces_wait_for_the_verifier() {
    let (driver, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
    let mut both = Box::pin(async {
        tokio::join!(dataplane.trace(Filter::ALL), dataplane.trace(Filter::ALL))
    });
    timeout(BRIEFLY, &mut both).await.unwrap_err();
    let assign = dataplane.assign(Arc::new(Assignments::default()));
    timeout(Duration::from_secs(10), assign).await.unwrap().unwrap();
    assert!(driver.traces.borrow().is_empty());

    driver.is_verified.send_replace(true);
    let (first, second) = both.await;
    assert!(first.is_ok() && second.is_ok());
    assert_eq!(*driver.traces.borrow(), [true]);
}

#[tokio::test]
async fn a_trace_that_is_cancelled_in_the_verifier_never_starts() {
    let (driver, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
    timeout(BRIEFLY, dataplane.trace(Filter::ALL)).await.unwrap_err();
    driver.is_verified.send_replace(true);
    let mut traces = driver.traces.subscribe();
    assert!(!traces.wait_for(|traces| !traces.is_empty()).await.unwrap().contains(&true));
}

#[tokio::test]
async fn a_stop_discards_a_trace_in_the_verifier_and_does_not_wait_for_it() {
    let (driver, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
    let mut trace = Box::pin(dataplane.trace(Filter::ALL));
    timeout(BRIEFLY, &mut trace).await.unwrap_err();
    timeout(Duration::from_secs(10), dataplane.stop()).await.unwrap();
    assert!(matches!(trace.await, Err(DataplaneError::Stopped)));
    assert_eq!(*driver.traces.borrow(), [false]);
}

#[tokio::test]
async fn a_kernel_that_holds_a_plan_is_repaired_in_turn_and_not_before() {
    let driver = Recorder::default();
    let mut seen = driver.repairs.subscribe();
    let every = Duration::from_millis(20);
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup { resync_every: every, ..Setup::new("n1", dir.path()) };
    let dataplane = DataplaneClient::start(Box::new(driver), setup);
    // Longer than some turns, and nothing is held.
    timeout(every * 5, seen.changed()).await.unwrap_err();
    let start = Instant::now();
    dataplane.assign(Arc::new(Assignments::default())).await.unwrap();
    seen.wait_for(|asked| *asked == 3).await.unwrap();
    assert!(start.elapsed() >= every * 3, "{:?}", start.elapsed());
    let mut report = dataplane.report.clone();
    report.wait_for(|report| report.repairs >= 3).await.expect("repairs are told");
}

#[tokio::test]
async fn a_route_makes_a_plan_even_without_a_new_index_and_a_task_makes_none() {
    let (driver, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
    dataplane.assign(Arc::new(Assignments::default())).await.unwrap();
    let backend = |cold| Item::Backend(RouteBackend { number: 1, cold, ..<_>::default() });
    for (applies_to, results_in, item, plans) in
        [(0, 5, backend(7), 2), (5, 5, backend(6), 3), (5, 6, Item::Task(Task::default()), 3)]
    {
        let changes = vec![AssignmentChange { remove: false, item: Some(item) }];
        let r#type = AssignmentsType::Changes.into();
        let assignments = Assignments { r#type, applies_to, results_in, changes, more: false };
        dataplane.assign(Arc::new(assignments)).await.unwrap();
        assert_eq!((*driver.plans.borrow(), dataplane.held_index()), (plans, results_in));
    }
}
