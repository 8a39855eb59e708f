//! Gives a task's [`Tracker`] its readings, its clients, and the symptoms of its siblings. The same
//! readings show a SYN flood.

use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_routing::Condition;
use shoal_routing::meter::ConnectionEvent;
use shoal_routing::outlier::{Fault, FloodDetector, INTERVALS, Reading, SURVEY_TIME, Tracker};
use shoal_runtime::observations::now_ns;
use tokio::sync::watch;
use tokio::time::sleep;

use super::cookies::CookieReadiness;
use super::findings::Findings;
use super::listeners::Listeners;
use crate::dataplane::Routes;
use crate::peers::{Peers, Survey};
use crate::usage::{ClientEvents, MeasuredTasks};

/// Between two searches for a task's listening sockets, while it gets connections: usually, and
/// while it has none or is ejected.
const DISCOVERY_INTERVALS: [Duration; 2] = [Duration::from_secs(10), Duration::from_millis(900)];

pub(super) struct OutlierMonitor {
    pub(super) task_id: String,
    /// `None` for a forwarder.
    pub(super) listeners: Option<Listeners>,
    pub(super) cookies: Option<CookieReadiness>,
    pub(super) peers: Peers,
    pub(super) measured: MeasuredTasks,
    pub(super) routes: watch::Receiver<Arc<Routes>>,
}

impl OutlierMonitor {
    /// Runs until it is dropped.
    pub(super) async fn run(mut self, findings: watch::Sender<Findings>) {
        let (epoch, mut survey) = (Instant::now(), None);
        let (mut tracker, mut figures) = match findings.borrow().outlier.clone() {
            Some((_, figures)) => (Tracker::ejected(Duration::ZERO), figures),
            None => Default::default(),
        };
        let (mut discovered, mut unfinished, mut clients) = (Reading::default(), 0, None);
        let mut flood = FloodDetector::default();
        loop {
            let is_ejected = tracker.condition() == Some(Condition::Ejected);
            let (mut reading, closed) = self.read(epoch.elapsed(), &mut discovered, is_ejected);
            if std::mem::replace(&mut unfinished, reading.unfinished()) != unfinished {
                reading.segments = self.measured.segments(&self.task_id);
            }
            // Its failures have a known cause then, and must not outlast it.
            let is_out = closed.is_some() || findings.borrow().not_ready.is_some();
            if is_out || tracker.condition().is_some() && self.is_exempt() {
                tracker = Tracker::default();
            }
            tracker.observe(reading);
            self.follow_flood(&mut flood, reading).await;
            for (client, event) in clients.iter().flat_map(ClientEvents::take) {
                tracker.witness(client, event);
            }
            if let Some(why) = self.compare(&mut tracker, &mut survey) {
                figures = format!("ejected: {why}");
            }
            let watch = || clients.unwrap_or_else(|| self.measured.watch_clients(&self.task_id));
            clients = tracker.wants_clients().then(watch);
            self.peers.share(&self.task_id, Some(tracker.symptoms()));
            let stalled = match tracker.fault() {
                Some(Fault::Backlog(queue, 0)) => Some(queue.port),
                _ => None,
            };
            let outlier = tracker.condition().map(|condition| (condition, figures.clone()));
            let opened = self.listeners.as_ref().map(Listeners::opened).unwrap_or_default();
            findings.send_if_modified(|known| {
                let new = Findings { opened, closed, stalled, outlier, ..known.clone() };
                std::mem::replace(known, new) != *known
            });
            let is_alert = tracker.is_alert() || flood.is_alert();
            sleep(until_multiple_of(INTERVALS[usize::from(is_alert)])).await;
        }
    }

    async fn follow_flood(&mut self, flood: &mut FloodDetector, reading: Reading) {
        let Some(cookies) = &mut self.cookies else { return };
        flood.observe(reading);
        self.measured.note_flood(&self.task_id, |it| it.forged_rate = flood.rate());
        let routes = self.routes.borrow().clone();
        cookies.follow(&routes, &self.measured).await;
    }

    /// Also returns a published port that the task has closed.
    ///
    /// * `discovered` - the reading of the last search for listening sockets.
    fn read(
        &mut self,
        at: Duration,
        discovered: &mut Reading,
        is_ejected: bool,
    ) -> (Reading, Option<u16>) {
        let counts = self.measured.connections(&self.task_id);
        let attempts = counts[ConnectionEvent::Attempted];
        let interval = DISCOVERY_INTERVALS[usize::from(is_ejected || discovered.listeners == 0)];
        let discovers =
            (is_ejected || attempts != discovered.attempts) && at >= discovered.at + interval;
        if discovers {
            self.listeners.iter_mut().for_each(Listeners::discover);
        }
        let (queues, closed) = self.listeners.as_mut().map(Listeners::read).unwrap_or_default();
        let reading = Reading {
            at,
            attempts,
            handshakes: counts[ConnectionEvent::Accepted],
            refusals: counts[ConnectionEvent::Refused],
            resets: counts[ConnectionEvent::TaskReset],
            segments: None,
            listeners: queues.len(),
            queue: queues.into_iter().max_by_key(|queue| queue.waiting).unwrap_or_default(),
            // A forwarder's traffic does not cross to other nodes.
            loss: if self.listeners.is_some() { self.peers.loss() } else { 0 },
        };
        if discovers {
            *discovered = reading;
        }
        (reading, closed)
    }

    /// Whether the routes are known, and forbid ejecting the task.
    fn is_exempt(&self) -> bool {
        let routes = self.routes.borrow();
        routes.own != 0 && !routes.ejectable.contains_key(&self.task_id)
    }

    /// Surveys the siblings for as long as the tracker asks. Returns why it was just ejected.
    fn compare(
        &self,
        tracker: &mut Tracker,
        survey: &mut Option<(Instant, Survey)>,
    ) -> Option<String> {
        let open = survey.take();
        if !tracker.wants_survey() {
            return None;
        }
        let routes = self.routes.borrow().clone();
        let task = routes.ejectable.get(&self.task_id)?;
        if task.is_on_trial && matches!(tracker.fault(), Some(Fault::Failures(..))) {
            return None;
        }
        if open.as_ref().is_some_and(|(at, _)| at.elapsed() + INTERVALS[1] / 2 < SURVEY_TIME) {
            *survey = open;
            return None;
        }
        *survey = Some((Instant::now(), self.peers.survey(task.ring, task.backend)));
        tracker.compare(&open?.1.siblings(), routes.sticky.contains(&self.task_id))
    }
}

impl Drop for OutlierMonitor {
    fn drop(&mut self) {
        self.peers.share(&self.task_id, None);
        self.measured.note_flood(&self.task_id, |it| *it = <_>::default());
    }
}

/// By the wall clock, so that all tasks wake the daemon once, and siblings are read together.
fn until_multiple_of(interval: Duration) -> Duration {
    let interval = u64::try_from(interval.as_nanos()).expect("it is a second at most");
    Duration::from_nanos(interval - now_ns() % interval)
}
