//! The flow log: connection events for whoever asks, while they ask.
//!
//! The kernel logs what any subscriber wants, and here each gets its own. Nobody is waited for: who
//! reads too slowly is told how much was lost.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use shoal_api::{FlowEvent, FlowsResponse};
use shoal_routing::meter::{ConnectionEvent, FlowRecord, Meter, TaskKey};
use tokio::sync::{mpsc, watch};

use super::tasks::MeasuredTasks;
use crate::kernel::Routes;

/// Between two looks at the kernel's buffer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Between two renewals of the kernel's lease, and two responses without events.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Events of one response, which makes 10,000 a second.
const EVENTS_MAX: usize = 500;
/// Responses that may wait for one subscriber.
const QUEUE: usize = 20;
const SUBSCRIBERS_MAX: usize = 16;

/// Which connections somebody wants.
#[derive(Clone, Debug, Default)]
pub struct FlowFilter {
    /// Names; empty for all.
    pub services: Vec<String>,
    /// Where their clients are.
    pub client: Option<IpNetwork>,
    /// Only those that were refused or reset.
    pub failed: bool,
}

/// All subscribers; clones share them.
#[derive(Clone, Debug)]
pub(super) struct FlowLog {
    tasks: MeasuredTasks,
    routes: watch::Receiver<Arc<Routes>>,
    node_name: Arc<str>,
    /// `None` while no thread polls.
    subscribers: Arc<Mutex<Option<Vec<Subscriber>>>>,
}

#[derive(Debug)]
struct Subscriber {
    filter: FlowFilter,
    to: mpsc::Sender<Result<FlowsResponse, String>>,
    lost: u64,
    /// `None` until the kernel logs for it.
    told_at: Option<Instant>,
}

/// A task, as events name it.
struct Place {
    id: String,
    name: String,
    service: String,
    seen_at: Instant,
}

impl FlowLog {
    pub(super) fn new(
        tasks: MeasuredTasks,
        routes: watch::Receiver<Arc<Routes>>,
        node_name: &str,
    ) -> Self {
        Self { tasks, routes, node_name: node_name.into(), subscribers: Arc::default() }
    }

    pub(super) fn subscribe(
        &self,
        filter: FlowFilter,
    ) -> Result<mpsc::Receiver<Result<FlowsResponse, String>>, String> {
        let meter = self.tasks.meter.clone().ok_or("this node's data plane has no flow log")?;
        let mut subscribers = self.subscribers.lock();
        if subscribers.is_none() {
            let log = self.clone();
            let thread = std::thread::Builder::new().name("flow-log".into());
            thread.spawn(move || log.poll(&*meter)).map_err(|error| error.to_string())?;
        }
        let subscribers = subscribers.get_or_insert_default();
        if subscribers.len() == SUBSCRIBERS_MAX {
            return Err(format!(
                "this node has reached its limit of {SUBSCRIBERS_MAX} flow log subscribers: stop \
                 one"
            ));
        }
        let (to, responses) = mpsc::channel(QUEUE);
        subscribers.push(Subscriber { filter, to, lost: 0, told_at: None });
        Ok(responses)
    }

    /// Until nobody listens any more.
    fn poll(&self, meter: &dyn Meter) {
        let (mut places, mut renewed) = (HashMap::new(), None);
        // What an earlier log has left.
        meter.take_flows();
        loop {
            let mut guard = self.subscribers.lock();
            let subscribers = guard.get_or_insert_default();
            subscribers.retain(|subscriber| !subscriber.to.is_closed());
            let (now, generation) = (Instant::now(), self.tasks.lock().generation);
            let is_due =
                renewed.is_none_or(|(at, known)| now - at >= RENEW_INTERVAL || known != generation);
            if is_due || subscribers.is_empty() || subscribers.iter().any(|it| it.told_at.is_none())
            {
                renewed = Some((now, generation));
                let logged = meter.log_flows(&self.wanted(subscribers, &mut places, now));
                // The agent is gone if nobody can send routes.
                let stopped = self
                    .routes
                    .has_changed()
                    .map_err(|_| "the node's agent has stopped".to_owned());
                if let Err(error) = logged.and(stopped) {
                    subscribers.drain(..).for_each(|it| drop(it.to.try_send(Err(error.clone()))));
                }
            }
            if subscribers.is_empty() {
                *guard = None;
                return;
            }
            let (records, lost) = meter.take_flows();
            let routes = self.routes.borrow().clone();
            for subscriber in subscribers {
                let mut wanted = records.iter().filter_map(|record| {
                    let event = *ConnectionEvent::ALL.get(record.event as usize)?;
                    let place = places.get(&TaskKey::of(&record.key));
                    let service = match place {
                        Some(place) => &place.service,
                        None if TaskKey::of(&record.key) != TaskKey::NONE => return None,
                        None if record.key.task_port == 0 => {
                            routes.frontends.at_published_port(destination(record))?
                        }
                        None => routes.frontends.at_virtual_ip(destination(record).ip())?,
                    };
                    let is_wanted = subscriber.filter.takes(record, event, service);
                    is_wanted.then_some((record, event, (service, place)))
                });
                let shown = wanted.by_ref().take(EVENTS_MAX);
                let events = shown
                    .map(|(record, event, target)| self.event(record, event, target, &routes))
                    .collect();
                let lost = lost + wanted.count() as u64;
                subscriber.tell(events, lost, now);
            }
            drop(guard);
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The events to log of each task.
    ///
    /// * `places` - gets the tasks. One that has ended stays for its last events.
    fn wanted(
        &self,
        subscribers: &[Subscriber],
        places: &mut HashMap<TaskKey, Place>,
        now: Instant,
    ) -> BTreeMap<TaskKey, u32> {
        places.retain(|_, place| now - place.seen_at < 3 * RENEW_INTERVAL);
        for (id, task) in &self.tasks.lock().running {
            for key in task.source.iter().flat_map(|source| &source.keys) {
                let (id, name, service) = (id.clone(), task.name.clone(), task.service.clone());
                places.insert(*key, Place { id, name, service, seen_at: now });
            }
        }
        let events = |place: &Place| {
            subscribers.iter().fold(0, |all, it| all | it.filter.events(&place.service))
        };
        let refusals = subscribers.first().map(|_| (TaskKey::NONE, ConnectionEvent::Refused.bit()));
        let of_tasks = places.iter().map(|(key, place)| (*key, events(place)));
        of_tasks.filter(|(_, it)| *it != 0).chain(refusals).collect()
    }

    fn event(
        &self,
        record: &FlowRecord,
        event: ConnectionEvent,
        (service, place): (&str, Option<&Place>),
        routes: &Routes,
    ) -> FlowEvent {
        let FlowRecord { key, flow, time_ns, handshake_micros, .. } = *record;
        let ingress_node = match routes.peers.get(&flow.node) {
            Some(peer) => &peer.name,
            None if flow.node == routes.own => &*self.node_name,
            None => "",
        };
        let event = match event {
            ConnectionEvent::Attempted => "attempted",
            ConnectionEvent::Accepted => "accepted",
            ConnectionEvent::Refused if place.is_none() => "no-task",
            ConnectionEvent::Refused => "refused",
            ConnectionEvent::Closed => "closed",
            ConnectionEvent::ClientReset => "client-reset",
            ConnectionEvent::TaskReset => "task-reset",
            ConnectionEvent::Stale => "stale",
        };
        FlowEvent {
            time_ns,
            event: event.to_owned(),
            service: service.to_owned(),
            task: place.map(|it| it.name.clone()).unwrap_or_default(),
            task_id: place.map(|it| it.id.clone()).unwrap_or_default(),
            client: SocketAddr::new(ip(key.client), u16::from_be(flow.client_port)).to_string(),
            destination: destination(record).to_string(),
            ingress_node: ingress_node.to_owned(),
            handshake_ns: u64::from(handshake_micros) * 1_000,
        }
    }
}

fn destination(FlowRecord { flow, .. }: &FlowRecord) -> SocketAddr {
    SocketAddr::new(ip(flow.frontend), u16::from_be(flow.frontend_port))
}

fn ip(address: [u8; 16]) -> IpAddr {
    Ipv6Addr::from(address).to_canonical()
}

impl FlowFilter {
    /// The bits of the events that it wants of a service.
    fn events(&self, service: &str) -> u32 {
        use ConnectionEvent::{Accepted, ClientReset, Closed, Refused, Stale, TaskReset};
        let failures = Refused.bit() | ClientReset.bit() | TaskReset.bit() | Stale.bit();
        match self.services.is_empty() || self.services.iter().any(|it| it == service) {
            true if self.failed => failures,
            true => failures | Accepted.bit() | Closed.bit(),
            false => 0,
        }
    }

    fn takes(&self, record: &FlowRecord, event: ConnectionEvent, service: &str) -> bool {
        self.events(service) & event.bit() != 0
            && self.client.is_none_or(|network| network.contains(ip(record.key.client)))
    }
}

impl Subscriber {
    fn tell(&mut self, events: Vec<FlowEvent>, lost: u64, now: Instant) {
        self.lost += lost;
        if events.is_empty() && self.told_at.is_some_and(|at| now - at < RENEW_INTERVAL) {
            return;
        }
        let count = events.len() as u64;
        let is_sent = self.to.try_send(Ok(FlowsResponse { events, lost: self.lost })).is_ok();
        self.lost = if is_sent { 0 } else { self.lost + count };
        self.told_at = Some(now);
    }
}
