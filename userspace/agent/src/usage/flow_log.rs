//! The flow log: connection events for whoever asks, while they ask.
//!
//! The kernel logs what any subscriber wants, and here each gets its own. Nobody is waited for: who
//! reads too slowly is told how much was lost. Outlier detection reads it too, as [`ClientEvents`].
//! The same thread takes the [flows that have ended](super::ended_flows).

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::{FlowEvent, FlowsResponse, Task};
use shoal_routing::meter::{
    Account, ConnectionEvent, FlowKey, FlowRecord, LOGS_ENDS, Meter, TaskKey,
};
use shoal_shim::logs::Receiver;
use tokio::sync::{mpsc, watch};

use super::access;
use super::ended_flows::{AccessLog, EndedFlows};
use super::readers::FlowFilter;
use super::readers::Readers;
use super::readers::{EventsByClient, Place, Subscriber};
use super::tasks::MeasuredTasks;
use crate::dataplane::Routes;

/// Between two looks at the kernel's buffer: usually, and if only access logs read it.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];
/// Between two renewals of the kernel's lease, and two responses without events.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Events of one response, which makes 10,000 a second.
const EVENTS_MAX: usize = 500;
/// Responses that may wait for one subscriber.
const QUEUE: usize = 20;
const SUBSCRIBERS_MAX: usize = 16;
/// Different events that wait in one [`ClientEvents`].
const CLIENT_EVENTS_MAX: usize = 1_024;
/// What it has.
const CLIENT_EVENTS: u32 = ConnectionEvent::Attempted.bit()
    | ConnectionEvent::Accepted.bit()
    | ConnectionEvent::Refused.bit()
    | ConnectionEvent::TaskReset.bit();

/// Where users subscribe.
#[derive(Clone, Debug)]
pub(super) struct FlowLog {
    tasks: MeasuredTasks,
    routes: watch::Receiver<Arc<Routes>>,
    node_name: Arc<str>,
}

/// Which events each client of one task has had. They are logged until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct ClientEvents(Arc<Mutex<EventsByClient>>);

impl FlowLog {
    pub(super) fn new(
        tasks: MeasuredTasks,
        routes: watch::Receiver<Arc<Routes>>,
        node_name: &str,
    ) -> Self {
        Self { tasks, routes, node_name: node_name.into() }
    }

    pub(super) fn subscribe(
        &self,
        filter: FlowFilter,
    ) -> Result<mpsc::Receiver<Result<FlowsResponse, String>>, String> {
        self.tasks.add_reader(|Readers { subscribers, .. }| {
            if subscribers.len() == SUBSCRIBERS_MAX {
                return Err(format!(
                    "this node has reached its limit of {SUBSCRIBERS_MAX} flow log subscribers: \
                     stop one"
                ));
            }
            let (to, responses) = mpsc::channel(QUEUE);
            let (routes, node_name) = (self.routes.clone(), self.node_name.clone());
            subscribers.push(Subscriber { routes, node_name, filter, to, lost: 0, told_at: None });
            Ok(responses)
        })?
    }
}

impl ClientEvents {
    /// Those since the last call, each client's in the order of a connection.
    pub(crate) fn take(&self) -> EventsByClient {
        std::mem::take(&mut self.0.lock())
    }
}

impl MeasuredTasks {
    /// Begins to log a task's events. None come if the log cannot be read.
    pub(crate) fn watch_clients(&self, task_id: &str) -> ClientEvents {
        let (events, source) = (ClientEvents::default(), self.source(task_id));
        let keys = source.iter().flat_map(|source| &source.keys);
        let watchers = keys.map(|key| (*key, Arc::downgrade(&events.0)));
        if let Err(error) = self.add_reader(|readers| readers.watchers.extend(watchers)) {
            tracing::debug!(%error, "cannot watch a task's clients");
        }
        events
    }

    /// Begins to write a forwarder's access log.
    pub(crate) fn open_access_log(&self, task: &Task, receiver: Receiver) -> AccessLog {
        let sink = self.add_reader(|readers| readers.add_sink(self, task, receiver));
        let sink = sink.inspect_err(|error| tracing::error!(%error, "cannot write an access log"));
        AccessLog { tasks: self.clone(), task_id: task.id.clone(), sink: sink.ok() }
    }

    fn add_reader<T>(&self, add: impl FnOnce(&mut Readers) -> T) -> Result<T, String> {
        let meter = self.meter.clone().ok_or("this node's data plane has no flow log")?;
        let mut readers = self.readers.lock();
        if readers.is_none() {
            let tasks = self.clone();
            let thread = std::thread::Builder::new().name("flow-log".into());
            thread.spawn(move || tasks.poll_log(&*meter)).map_err(|error| error.to_string())?;
        }
        let readers = readers.get_or_insert_default();
        readers.has_new = true;
        Ok(add(readers))
    }

    /// Until nobody listens any more.
    fn poll_log(&self, meter: &dyn Meter) {
        let (mut places, mut renewed) = (HashMap::new(), None);
        let mut ended = EndedFlows::new();
        // What an earlier log has left.
        meter.take_flows();
        loop {
            let mut guard = self.readers.lock();
            let readers = guard.get_or_insert_default();
            readers.subscribers.retain(Subscriber::is_listening);
            readers.watchers.retain(|_, events| events.strong_count() > 0);
            readers.sinks.retain(|_, sink| sink.strong_count() > 0);
            let (now, generation) = (Instant::now(), self.lock().generation);
            let is_due =
                renewed.is_none_or(|(at, known)| now - at >= RENEW_INTERVAL || known != generation);
            let has_only_sinks = readers.subscribers.is_empty() && readers.watchers.is_empty();
            let is_unread = has_only_sinks && readers.sinks.is_empty();
            if std::mem::take(&mut readers.has_new) || is_due || is_unread {
                renewed = Some((now, generation));
                if let Err(error) = meter.log_flows(&self.wanted(readers, &mut places, now)) {
                    let ended = readers.subscribers.drain(..);
                    ended.for_each(|it| drop(it.to.try_send(Err(error.clone()))));
                }
            }
            if is_unread {
                *guard = None;
                return;
            }
            let (records, lost) = meter.take_flows();
            let has_accounts = !readers.subscribers.is_empty() || !readers.sinks.is_empty();
            let accounts =
                has_accounts.then(|| ended.take(meter, readers, |it| places.contains_key(&it)));
            let accounts = accounts.unwrap_or_default();
            for subscriber in &mut readers.subscribers {
                subscriber.take((&records, &accounts), lost, &places, now);
            }
            records.iter().for_each(|record| readers.tell_watcher(record));
            drop(guard);
            std::thread::sleep(POLL_INTERVALS[usize::from(has_only_sinks)]);
        }
    }

    /// The events to log of each task.
    ///
    /// * `places` - gets the tasks. One that has ended stays for its last events.
    fn wanted(
        &self,
        Readers { subscribers, watchers, .. }: &Readers,
        places: &mut HashMap<TaskKey, Place>,
        now: Instant,
    ) -> BTreeMap<TaskKey, u32> {
        places.retain(|_, place| now - place.seen_at < 3 * RENEW_INTERVAL);
        for (id, task) in &self.lock().running {
            for key in task.source.iter().flat_map(|source| &source.keys) {
                let (id, name, service) = (id.clone(), task.name.clone(), task.service.clone());
                places.insert(*key, Place { id, name, service, seen_at: now });
            }
        }
        let events = |key, place: &Place| {
            let watched = if watchers.contains_key(key) { CLIENT_EVENTS } else { 0 };
            subscribers.iter().fold(watched, |all, it| all | it.filter.events(&place.service))
        };
        let refusals = subscribers.first().map(|_| (TaskKey::NONE, ConnectionEvent::Refused.bit()));
        let of_tasks = places.iter().map(|(key, place)| (*key, events(key, place)));
        of_tasks.filter(|(_, it)| *it != 0).chain(refusals).collect()
    }
}

impl Readers {
    fn tell_watcher(&self, record: &FlowRecord) {
        let watcher = self.watchers.get(&TaskKey::of(&record.key)).and_then(Weak::upgrade);
        if let Some((events, event)) = watcher.zip(ConnectionEvent::ALL.get(record.event as usize))
            && let mut events = events.lock()
            && events.len() < CLIENT_EVENTS_MAX
        {
            events.insert((ip(record.key.client), *event));
        }
    }
}

impl Subscriber {
    /// Tells it if the agent is gone, which is so if nobody can send routes.
    fn is_listening(&self) -> bool {
        let has_stopped = self.routes.has_changed().is_err();
        if has_stopped {
            drop(self.to.try_send(Err("the node's agent has stopped".to_owned())));
        }
        !has_stopped && !self.to.is_closed()
    }

    /// Sends it the records that it wants.
    fn take(
        &mut self,
        (records, accounts): (&[FlowRecord], &[Account]),
        lost: u64,
        places: &HashMap<TaskKey, Place>,
        now: Instant,
    ) {
        let routes = self.routes.borrow().clone();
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
            let is_wanted = self.filter.takes(&record.key, event.bit(), service);
            is_wanted.then_some((record, event, (service, place)))
        });
        let shown = wanted.by_ref().take(EVENTS_MAX);
        let mut events = Vec::from_iter(shown.map(|(record, event, target)| {
            self.event(record, word(event, target.1.is_some()), target, &routes)
        }));
        let mut ended = accounts.iter().filter_map(|account| {
            let place = places.get(&TaskKey::of(&account.key))?;
            self.filter.takes(&account.key, LOGS_ENDS, &place.service).then_some((account, place))
        });
        let shown = ended.by_ref().take(EVENTS_MAX);
        events.extend(shown.map(|(account, place)| self.ended(account, place, &routes)));
        let lost = lost + (wanted.count() + ended.count()) as u64;
        self.tell(events, lost, now);
    }

    fn ended(&self, account: &Account, place: &Place, routes: &Routes) -> FlowEvent {
        let Account { key, flow, times_ms: [_, last], .. } = *account;
        let record = FlowRecord { key, flow, time_ns: last * 1_000_000, ..FlowRecord::default() };
        let event = self.event(&record, "ended", (&place.service, Some(place)), routes);
        FlowEvent { access: Some(access::record(account)), ..event }
    }

    fn event(
        &self,
        record: &FlowRecord,
        event: &str,
        (service, place): (&str, Option<&Place>),
        routes: &Routes,
    ) -> FlowEvent {
        let FlowRecord { key, flow, time_ns, handshake_micros, .. } = *record;
        let ingress_node = match routes.peers.get(&flow.node) {
            Some(peer) => &peer.name,
            None if flow.node == routes.own => &*self.node_name,
            None => "",
        };
        FlowEvent {
            time_ns,
            event: event.to_owned(),
            service: service.to_owned(),
            task: place.map(|it| it.name.clone()).unwrap_or_default(),
            task_id: place.map(|it| it.id.clone()).unwrap_or_default(),
            client: access::socket(key.client, flow.client_port).to_string(),
            destination: destination(record).to_string(),
            ingress_node: ingress_node.to_owned(),
            handshake_ns: u64::from(handshake_micros) * 1_000,
            access: None,
        }
    }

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

const fn word(event: ConnectionEvent, has_task: bool) -> &'static str {
    match event {
        ConnectionEvent::Attempted => "attempted",
        ConnectionEvent::Accepted => "accepted",
        ConnectionEvent::Refused if !has_task => "no-task",
        ConnectionEvent::Refused => "refused",
        ConnectionEvent::Closed => "closed",
        ConnectionEvent::ClientReset => "client-reset",
        ConnectionEvent::TaskReset => "task-reset",
        ConnectionEvent::Stale => "stale",
    }
}

fn destination(FlowRecord { flow, .. }: &FlowRecord) -> SocketAddr {
    access::socket(flow.frontend, flow.frontend_port)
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
            true => failures | Accepted.bit() | Closed.bit() | LOGS_ENDS,
            false => 0,
        }
    }

    fn takes(&self, flow: &FlowKey, event: u32, service: &str) -> bool {
        self.events(service) & event != 0
            && self.client.is_none_or(|network| network.contains(ip(flow.client)))
    }
}
