//! Sends the leader the traffic that it steers new connections by: open connections and SYN floods.
//!
//! A node that has no part in either sends nothing, and does not wake up.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::{CookieTraffic, TaskLoad, TrafficReport};
use shoal_routing::meter::ConnectionEvent;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::tasks::MeasuredTasks;
use crate::dataplane::Routes;

const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);

/// The counters at the last report.
#[derive(Default)]
struct Counts {
    at: Option<Instant>,
    /// Accepted connections, by task id.
    accepted: BTreeMap<String, u64>,
    /// Sent and accepted cookies, by service id.
    cookies: BTreeMap<String, [u64; 2]>,
}

/// Reports for the life of one session. No failure ends that.
pub(crate) async fn report_traffic(
    tasks: MeasuredTasks,
    mut routes: watch::Receiver<Arc<Routes>>,
    mut client: DispatcherClient<Channel>,
) -> Infallible {
    let (mut floods, mut counts) = (tasks.floods.subscribe(), Counts::default());
    loop {
        let now = routes.borrow_and_update().clone();
        if floods.borrow_and_update().is_empty() && now.floods.is_empty() && now.balanced.is_empty()
        {
            counts = Counts::default();
            tokio::select! {
                Ok(()) = routes.changed() => {}
                _ = floods.changed() => {}
            }
            continue;
        }
        let tasks = tasks.clone();
        let report;
        (report, counts) =
            spawn_blocking(move || counts.next(&tasks, &now)).await.unwrap_or_default();
        match timeout(TIMEOUT, client.report_traffic(report)).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) => tracing::debug!(%status, "a traffic report was rejected"),
            Err(_late) => tracing::debug!("a traffic report timed out"),
        }
        sleep(INTERVAL).await;
    }
}

impl Counts {
    /// Reads the counters, and returns what has happened since these.
    fn next(&self, tasks: &MeasuredTasks, routes: &Routes) -> (TrafficReport, Self) {
        let (now, floods) = (Instant::now(), tasks.floods.borrow().clone());
        let (mut report, mut next) =
            (TrafficReport::default(), Self { at: Some(now), ..Self::default() });
        let elapsed = self.at.map_or(INTERVAL, |at| now - at);
        report.elapsed_ns = elapsed.as_nanos().try_into().unwrap_or(u64::MAX);
        tasks.read_where(|id| routes.balanced.contains(id));
        for (id, task) in &tasks.lock().running {
            // A task that no longer accepts cookies must say so.
            let is_flooded =
                floods.contains_key(id) || routes.floods.contains_key(&task.service_id);
            let is_due = if routes.balanced.contains(id) { !task.is_unread } else { is_flooded };
            if !is_due {
                continue;
            }
            let (flood, accepted) = (
                floods.get(id).copied().unwrap_or_default(),
                task.totals[ConnectionEvent::Accepted],
            );
            next.accepted.insert(id.clone(), accepted);
            report.tasks.push(TaskLoad {
                task_id: id.clone(),
                open: task.open,
                accepted: self
                    .accepted
                    .get(id)
                    .map_or(0, |before| accepted.saturating_sub(*before)),
                forged_rate: flood.forged_rate,
                cookie_key: flood.cookie_key,
            });
        }
        for (id, (ring, _)) in &routes.floods {
            let Some(counts) = tasks.meter.as_ref().and_then(|it| it.cookies(*ring)) else {
                continue;
            };
            let before = self.cookies.get(id).unwrap_or(&counts);
            let [cookies, connections] = [0, 1].map(|at| counts[at].saturating_sub(before[at]));
            next.cookies.insert(id.clone(), counts);
            report.cookies.push(CookieTraffic { service_id: id.clone(), cookies, connections });
        }
        (report, next)
    }
}
