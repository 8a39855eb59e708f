//! The order of changes, with a driver whose changes end only when the test lets them.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::try_join_all;
use shoal_api::assignment_change::Item;
use shoal_api::{AssignmentChange, Assignments, AssignmentsType, DenyList, deny_list};
use shoal_routing::driver::ForwardTo;
use shoal_routing::{DriverError, Pending, Plan, TaskPort};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

use super::*;
use crate::dataplane::{Counters, DataplaneClient, DataplaneError, Setup};

const DEADLINE: Duration = Duration::from_secs(30);

/// What the driver was asked.
#[derive(Debug, Default)]
struct Calls {
    /// Such as `attach 1` and `detach 1 2`.
    started: Vec<String>,
    ended: usize,
    /// How many changes had ended when the first plan with a ban was applied.
    ended_before_ban: Option<usize>,
    /// For each resync, the number of changes that were running.
    resyncs: Vec<usize>,
}

#[derive(Clone)]
struct Gated {
    calls: watch::Sender<Calls>,
    /// Each permit lets one change end.
    gate: Arc<Semaphore>,
}

impl Gated {
    fn closed() -> Self {
        Self { calls: watch::Sender::default(), gate: Arc::new(Semaphore::new(0)) }
    }

    fn change<T: Send + 'static>(
        &self,
        call: String,
        result: T,
    ) -> Pending<Result<T, DriverError>> {
        self.calls.send_modify(|calls| calls.started.push(call));
        let Self { calls, gate } = self.clone();
        Box::pin(async move {
            gate.acquire().await.unwrap().forget();
            calls.send_modify(|calls| calls.ended += 1);
            Ok(result)
        })
    }

    async fn until(&self, holds: impl Fn(&Calls) -> bool) {
        let mut calls = self.calls.subscribe();
        timeout(DEADLINE, calls.wait_for(holds)).await.unwrap().unwrap();
    }
}

#[async_trait]
impl DataplaneDriver for Gated {
    async fn apply(&mut self, plan: &Plan) -> Result<usize, DriverError> {
        if plan.denied != Plan::default().denied {
            self.calls.send_modify(|calls| {
                calls.ended_before_ban.get_or_insert(calls.ended);
            });
        }
        Ok(0)
    }

    async fn resync(&mut self) -> Result<usize, DriverError> {
        self.calls.send_modify(|calls| calls.resyncs.push(calls.started.len() - calls.ended));
        Ok(0)
    }

    fn attach(
        &mut self,
        link: &TaskLink,
        _: BorrowedFd<'_>,
    ) -> Pending<Result<TaskPort, DriverError>> {
        self.change(format!("attach {}", link.task_id), TaskPort { ifindex: 1, host_mac: [0; 6] })
    }

    fn forward(&mut self, link: &TaskLink, _: ForwardTo) -> Result<(), DriverError> {
        self.calls.send_modify(|calls| calls.started.push(format!("forward {}", link.task_id)));
        Ok(())
    }

    fn detach(&mut self, tasks: Vec<Detachment>) -> Pending<Result<(), DriverError>> {
        let ids: Vec<_> = tasks.into_iter().map(|it| it.task_id).collect();
        self.change(format!("detach {}", ids.join(" ")), ())
    }

    fn counters(&self) -> Result<Counters, DriverError> {
        Ok(Counters::new())
    }
}

fn link(task: u16) -> TaskLink {
    let [high, low] = task.to_be_bytes();
    TaskLink {
        task_id: task.to_string(),
        interface: 0,
        vni: 0,
        address: Ipv4Addr::new(10, 1, high, low).into(),
        prefix: 8,
        gateway: Ipv4Addr::new(10, 0, 0, 1).into(),
        mac: [2, 0, 0, 0, high, low],
        backend: 0,
        address6: None,
        mtu: None,
        egress: false,
        routes_by_source: false,
        published: Vec::new(),
    }
}

fn netns() -> OwnedFd {
    File::open("/proc/self/ns/net").unwrap().into()
}

fn attach(link: TaskLink) -> Change {
    Change::Attach(link, netns())
}

fn detach(task: u16) -> Change {
    Change::Detach(Detachment::whole(&task.to_string()))
}

/// Asks for all changes at once. Returns the calls that ran together, round by round.
fn rounds(changes: impl IntoIterator<Item = Change>) -> Vec<String> {
    let (mut driver, mut interfaces) = (Gated::closed(), Interfaces::default());
    let ask = |change| {
        let (done, answer) = oneshot::channel();
        interfaces.push(change, done);
        answer
    };
    let answers: Vec<_> = changes.into_iter().map(ask).collect();
    let mut rounds = Vec::new();
    while interfaces.can_start() {
        while interfaces.can_start() {
            interfaces.start(&mut driver);
        }
        driver
            .calls
            .send_modify(|calls| rounds.push(std::mem::take(&mut calls.started).join(", ")));
        driver.gate.add_permits(interfaces.running.len());
        while interfaces.ended().now_or_never().unwrap().is_some() {}
    }
    assert!(answers.into_iter().all(|mut answer| answer.try_recv() == Ok(Ok(()))));
    rounds
}

fn complete(items: impl IntoIterator<Item = Item>) -> Arc<Assignments> {
    let change = |item| AssignmentChange { item: Some(item), ..AssignmentChange::default() };
    let (r#type, changes) = (AssignmentsType::Complete.into(), items.into_iter().map(change));
    Arc::new(Assignments { r#type, changes: changes.collect(), ..Assignments::default() })
}

#[tokio::test]
async fn a_ban_waits_for_none_of_a_thousand_queued_tasks() {
    shoal_runtime::file_limit::allow_many();
    let network = deny_list::network("203.0.113.7").unwrap();
    let ban = Item::DenyList(DenyList::of(deny_list::shard(network), &[network].into()));
    for are_starting in [true, false] {
        let (driver, dir) = (Gated::closed(), tempfile::tempdir().unwrap());
        let dataplane =
            DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
        let change = async |task| match are_starting {
            true => dataplane.attach(link(task), netns()).await,
            false => dataplane.detach(task.to_string(), Vec::new()).await,
        };
        // Without its budget, one poll puts every change in line before the ban.
        let changes = (0..1_000).map(change).collect::<FuturesUnordered<_>>().collect::<Vec<_>>();
        let mut changes = Box::pin(tokio::task::unconstrained(changes));
        assert!((&mut changes).now_or_never().is_none());
        let banned = async {
            driver.until(|calls| !calls.started.is_empty()).await;
            dataplane.assign(complete([ban.clone()])).await.unwrap();
            driver.gate.add_permits(1_000);
        };
        let (results, ()) = timeout(DEADLINE, async { tokio::join!(changes, banned) })
            .await
            .expect("the ban does not wait for a task");
        assert_eq!(driver.calls.borrow().ended_before_ban, Some(0));
        assert_eq!(results, vec![Ok(()); 1_000]);
    }
}

#[test]
fn attachments_overlap_up_to_a_limit_and_may_share_the_egress_address() {
    let way_out = |task| attach(TaskLink { address: EGRESS_ADDRESS.into(), ..link(task) });
    let expected = ["attach 1, attach 2, attach 3, attach 4", "attach 5"];
    assert_eq!(rounds((1..=5).map(way_out)), expected);
}

#[test]
fn links_of_one_task_or_address_take_turns() {
    for second in [
        TaskLink { task_id: "1".into(), ..link(2) },
        TaskLink { mac: link(1).mac, ..link(2) },
        TaskLink { address: link(1).address, ..link(2) },
    ] {
        let id = &second.task_id;
        let expected = ["attach 1".to_owned(), format!("attach {id}")];
        assert_eq!(rounds([attach(link(1)), attach(second.clone())]), expected);
        let server = "192.0.2.1".parse().unwrap();
        let to = ForwardTo { server, sends_proxy_header: false, has_access_log: false };
        let forward = Change::Forward(second.clone(), to);
        let expected = ["attach 1".to_owned(), format!("forward {id}")];
        assert_eq!(rounds([attach(link(1)), forward]), expected);
    }
}

#[test]
fn detachments_run_alone_and_merged_but_never_before_an_attachment_of_their_task() {
    let changes = [attach(link(1)), detach(1), attach(link(2)), detach(3), detach(2), detach(4)];
    assert_eq!(rounds(changes), ["attach 1", "detach 1 3 4", "attach 2", "detach 2"]);
    let many = rounds((0..1_000).map(detach));
    assert_eq!(many.len(), 1_000_usize.div_ceil(MERGED_MAX));
}

#[tokio::test]
async fn a_resync_takes_its_turn_between_changes_while_more_are_queued() {
    let (driver, dir) = (Gated::closed(), tempfile::tempdir().unwrap());
    let setup = Setup { resync_every: Duration::from_millis(5), ..Setup::new("n1", dir.path()) };
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), setup);
    dataplane.assign(complete([])).await.unwrap();
    let mut attached =
        Box::pin(try_join_all((0..20).map(|it| dataplane.attach(link(it), netns()))));
    let is_full = driver.until(|calls| calls.started.len() == ATTACHMENTS_MAX);
    tokio::select! {
        _ = &mut attached => panic!("the gate is closed"),
        () = is_full => {}
    }
    let before = driver.calls.borrow().resyncs.len();
    // Several intervals, so that one is due.
    timeout(Duration::from_millis(50), &mut attached).await.unwrap_err();
    driver.gate.add_permits(ATTACHMENTS_MAX);
    driver.until(|calls| calls.resyncs.len() > before).await;
    assert!(driver.calls.borrow().resyncs.iter().all(|running| *running == 0));
}

#[tokio::test]
async fn a_stop_waits_for_all_changes_but_the_attachments_that_were_given_up() {
    let (driver, dir) = (Gated::closed(), tempfile::tempdir().unwrap());
    let dataplane = DataplaneClient::start(Box::new(driver.clone()), Setup::new("n1", dir.path()));
    let mut attached = Box::pin(dataplane.attach(link(1), netns()));
    assert!((&mut attached).now_or_never().is_none());
    assert!(dataplane.detach("1".into(), Vec::new()).now_or_never().is_none());
    assert!(dataplane.attach(link(2), netns()).now_or_never().is_none());
    let mut stopped = Box::pin(dataplane.stop());
    assert!((&mut stopped).now_or_never().is_none());
    for started in 1..=2 {
        driver.until(|calls| calls.started.len() == started).await;
        assert!((&mut stopped).now_or_never().is_none());
        driver.gate.add_permits(1);
    }
    timeout(DEADLINE, stopped).await.unwrap();
    assert_eq!(driver.calls.borrow().started, ["attach 1", "detach 1"]);
    assert_eq!(attached.await, Ok(()));
    assert_eq!(dataplane.detach("2".into(), Vec::new()).await, Err(DataplaneError::Stopped));
}
