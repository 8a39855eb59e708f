//! Services of modelled servers under random arrivals.

mod model;

use std::net::Ipv4Addr;

use super::*;
use crate::ring::mix;

const TICK: Duration = Duration::from_millis(2);
const TICKS_PER_SECOND: u32 = 500;

/// What a node does for one task.
#[derive(Default)]
struct Monitor {
    tracker: Tracker,
    /// What it last told its siblings.
    symptoms: Symptoms,
    survey: Option<(Duration, Vec<Option<Symptoms>>)>,
    events: Vec<(IpAddr, ConnectionEvent)>,
    ejections: u32,
}

impl Monitor {
    fn log(&mut self, client: IpAddr, event: ConnectionEvent) {
        self.events.extend(self.tracker.wants_clients().then_some((client, event)));
    }

    /// After each of the shorter [`INTERVALS`].
    fn tick<'a>(
        &mut self,
        reading: Reading,
        is_sticky: bool,
        siblings: impl Iterator<Item = &'a Self>,
    ) {
        let Self { tracker, symptoms, survey, events, ejections } = self;
        if !tracker.is_alert() && reading.at.subsec_millis() != 0 {
            return;
        }
        tracker.observe(reading);
        events.drain(..).for_each(|(client, event)| tracker.witness(client, event));
        if let Some((_, siblings)) = survey.take_if(|(at, _)| *at + SURVEY_TIME <= reading.at) {
            *ejections += u32::from(tracker.compare(&siblings, is_sticky).is_some());
        }
        let ask = || (reading.at, siblings.map(|it| Some(it.symptoms)).collect());
        *survey = tracker.wants_survey().then(|| survey.take().unwrap_or_else(ask));
        *symptoms = tracker.symptoms();
    }

    /// How many eighths of its share the task does not get.
    fn cold(&self) -> u8 {
        match self.tracker.condition() {
            None => 0,
            Some(Condition::Recovering(cold)) => cold,
            Some(_) => 8,
        }
    }
}

#[derive(Default)]
struct Server {
    /// Connections per second.
    capacity: u32,
    /// The percentage of them that it resets.
    resets: u32,
    /// It answers no SYN.
    is_deaf: bool,
    /// It gets only one in so many connections of its share, as a task with quiet clients does.
    thinning: u32,
    reading: Reading,
    monitor: Monitor,
}

#[derive(Clone, Copy, Debug)]
enum Load {
    /// Connections per second.
    Open(u32),
    /// Clients that each wait for their response.
    Closed(u32),
}

struct Service {
    servers: Vec<Server>,
    /// The number of client addresses.
    clients: u32,
    is_sticky: bool,
    now: Duration,
    dice: u64,
}

impl Service {
    fn new(tasks: usize, capacity: u32, backlog: u32, seed: u64) -> Self {
        let reading = Reading { queue: Queue { port: 80, waiting: 0, backlog }, ..<_>::default() };
        let reading = Reading { segments: Some(0), ..reading };
        let server = |_| Server { capacity, reading, thinning: 1, ..Server::default() };
        let servers = (0..tasks).map(server).collect();
        Self { servers, clients: 50, is_sticky: false, now: Duration::ZERO, dice: seed << 32 }
    }

    fn below(&mut self, bound: u32) -> u32 {
        self.dice += 1;
        u32::try_from(mix(self.dice) % u64::from(bound)).unwrap()
    }

    /// Returns the percentage of connections that went to the first task.
    fn run(&mut self, load: Load, seconds: u32) -> f64 {
        let (mut first, mut all) = (0, 0);
        for _ in 0..seconds * TICKS_PER_SECOND {
            self.now += TICK;
            let arrives = match load {
                Load::Open(rate) => self.below(TICKS_PER_SECOND) < rate,
                Load::Closed(clients) => {
                    self.servers.iter().map(|it| it.reading.queue.waiting).sum::<u32>() < clients
                }
            };
            if arrives {
                (first, all) = (first + u32::from(self.connect() == 0), all + 1);
            }
            (0..self.servers.len()).for_each(|task| self.serve(task));
            if self.now.subsec_millis().is_multiple_of(100) {
                (0..self.servers.len()).for_each(|task| self.watch(task));
            }
        }
        100.0 * f64::from(first) / f64::from(all)
    }

    fn connect(&mut self) -> usize {
        loop {
            let task = self.below(self.servers.len().try_into().unwrap()) as usize;
            let (cold, thinning) = (self.servers[task].monitor.cold(), self.servers[task].thinning);
            if self.below(8) >= cold.into() && self.below(thinning) == 0 {
                let client = self.client();
                let Server { reading, monitor, is_deaf, .. } = &mut self.servers[task];
                reading.attempts += 1;
                monitor.log(client, ConnectionEvent::Attempted);
                if !reading.queue.is_full() && !*is_deaf {
                    reading.handshakes += 1;
                    reading.queue.waiting += 1;
                    reading.segments = reading.segments.map(|it| it + 1);
                    monitor.log(client, ConnectionEvent::Accepted);
                }
                return task;
            }
        }
    }

    fn client(&mut self) -> IpAddr {
        Ipv4Addr::from_bits(self.below(self.clients)).into()
    }

    fn serve(&mut self, task: usize) {
        let (turn, fate, client) = (self.below(TICKS_PER_SECOND), self.below(100), self.client());
        let Server { capacity, resets, reading, monitor, .. } = &mut self.servers[task];
        if reading.queue.waiting > 0 && turn < *capacity {
            reading.queue.waiting -= 1;
            if fate < *resets {
                reading.resets += 1;
                monitor.log(client, ConnectionEvent::TaskReset);
            }
        }
    }

    fn watch(&mut self, task: usize) {
        let mut server = self.servers.remove(task);
        let siblings = self.servers.iter().map(|it| &it.monitor);
        server.monitor.tick(Reading { at: self.now, ..server.reading }, self.is_sticky, siblings);
        self.servers.insert(task, server);
    }

    /// A connection that the first task answers, and that has these further events.
    fn visit(&mut self, client: IpAddr, events: &[ConnectionEvent]) {
        let Server { reading, monitor, .. } = &mut self.servers[0];
        let count = |event| u64::from(events.contains(&event));
        reading.attempts += 1;
        reading.segments = reading.segments.map(|it| it + 1);
        reading.handshakes += count(ConnectionEvent::Accepted);
        reading.refusals += count(ConnectionEvent::Refused);
        reading.resets += count(ConnectionEvent::TaskReset);
        monitor.log(client, ConnectionEvent::Attempted);
        events.iter().for_each(|event| monitor.log(client, *event));
    }

    fn ejections(&self) -> Vec<u32> {
        self.servers.iter().map(|server| server.monitor.ejections).collect()
    }
}

#[test]
fn a_stopped_slow_resetting_or_deaf_task_gets_under_a_hundredth_from_five_seconds_on() {
    let faults = [(0, 0, 511), (2, 0, 16), (2, 0, 511), (500, 100, 511)].map(|it| (it, false));
    for (seed, rate) in (0..6).zip([30, 300].into_iter().cycle()) {
        for case in faults.into_iter().chain([((500, 0, 511), true)]) {
            let ((capacity, resets, backlog), is_deaf) = case;
            let mut web = Service::new(3, 500, backlog, seed);
            // Behind a proxy, with many clients, and with affinity.
            (web.clients, web.is_sticky) = (if seed < 2 { 1 } else { 50 }, seed >= 4);
            web.run(Load::Open(rate), 10);
            let first = &mut web.servers[0];
            (first.capacity, first.resets, first.is_deaf) = (capacity, resets, is_deaf);
            web.run(Load::Open(rate), 5);
            assert_eq!(web.ejections(), [1, 0, 0], "{seed}, {case:?}");
            let share = web.run(Load::Open(rate), 120);
            assert!(share < 1.0 && web.ejections()[1..] == [0, 0], "{seed}, {case:?}: {share} %");
        }
    }
}

#[test]
fn ten_minutes_of_even_overload_or_even_failures_eject_nothing() {
    let loads = [Load::Open(70), Load::Open(110), Load::Open(400), Load::Closed(20)];
    let overloads = loads.into_iter().flat_map(|it| [(it, 35, 16, 0), (it, 35, 511, 0)]);
    let failures = [30, 60, 100].map(|resets| (Load::Open(30), 500, 511, resets));
    for (seed, case) in (0..).zip(overloads.chain(failures)) {
        let (load, capacity, backlog, resets) = case;
        for tasks in [2, 3] {
            let mut web = Service::new(tasks, capacity, backlog, seed);
            web.run(Load::Open(10), 30);
            web.servers.iter_mut().for_each(|server| server.resets = resets);
            web.run(load, 600);
            web.servers.iter_mut().for_each(|server| server.resets = 0);
            web.run(Load::Open(10), 30);
            assert_eq!(web.ejections(), vec![0; tasks], "{case:?}");
        }
    }
}

#[test]
fn a_stopped_task_returns_when_its_queue_is_empty_and_gradually_only_beside_idle_ones() {
    for (capacity, is_gradual) in [(500, true), (90, false)] {
        let mut web = Service::new(3, capacity, 511, 0);
        let load = Load::Open(if is_gradual { 45 } else { 90 });
        web.run(load, 30);
        for _ in 0..3 {
            web.servers[0].capacity = 0;
            web.run(load, 5);
            assert!(web.run(load, 10) < 5.0, "{capacity}");
            web.servers[0].capacity = capacity;
            web.run(load, 3);
            let colds = [(); 4].map(|()| (web.servers[0].monitor.cold(), web.run(load, 3)).0);
            let expected = if is_gradual { [7, 6, 4, 0] } else { [0; 4] };
            assert_eq!(colds, expected, "{capacity}");
            web.run(load, 30);
        }
    }
}

#[test]
fn a_stopped_or_slow_task_with_a_short_queue_is_ejected_once() {
    // By chance, a slow task may serve nothing for two seconds, and then counts as having paused.
    for (capacity, least) in [(0, 10), (3, 8)] {
        let stays_out = |seed: &u64| {
            let mut web = Service::new(3, 500, 16, *seed);
            web.run(Load::Open(90), 10);
            web.servers[0].capacity = capacity;
            web.run(Load::Open(90), 5);
            web.run(Load::Open(90), 20) <= 0.0 && web.ejections() == [1, 0, 0]
        };
        let count = (0..10).filter(stays_out).count();
        assert!(count >= least, "{capacity}: {count} of 10");
    }
}

#[test]
fn a_task_is_not_ejected_if_its_sibling_has_no_room_for_its_share() {
    let mut web = Service::new(2, 50, 511, 0);
    web.run(Load::Open(70), 30);
    web.servers[0].capacity = 0;
    web.run(Load::Open(70), 8);
    assert_eq!(web.ejections(), [0, 0]);
}

#[test]
fn an_ejected_task_returns_at_once_when_its_siblings_queue_overflow_or_reset() {
    for (capacity, backlog, resets) in [(70, 511, 0), (70, 4, 0), (500, 511, 20)] {
        let mut web = Service::new(2, 500, backlog, 0);
        web.servers[0].resets = 100;
        web.run(Load::Open(100), 5);
        web.servers[0].resets = 0;
        assert!(web.run(Load::Open(100), 5) <= 0.0);
        (web.servers[1].capacity, web.servers[1].resets) = (capacity, resets);
        web.run(Load::Open(100), 3);
        let share = web.run(Load::Open(100), 3);
        assert!(share > 40.0, "{capacity}, {backlog}, {resets}: {share} %");
    }
}

#[test]
fn a_task_that_may_be_well_returns_when_no_sibling_responds() {
    for (waiting, is_out) in [(0, false), (9, true)] {
        let mut tracker = Tracker::ejected(Duration::ZERO);
        for at in (1..10).map(|survey| SURVEY_TIME * survey) {
            let queue = Queue { port: 80, waiting, backlog: 511 };
            tracker.observe(Reading { at, queue, ..Reading::default() });
            tracker.compare(&[None, None], false);
        }
        assert_eq!(tracker.condition().is_some(), is_out);
    }
}

#[test]
fn at_most_half_of_a_service_is_ejected() {
    let mut web = Service::new(4, 500, 511, 0);
    for (task, out) in [1, 2, 0, 0].into_iter().enumerate() {
        web.servers[task].capacity = 0;
        web.run(Load::Open(100), 10);
        assert_eq!(web.servers.iter().filter(|it| it.monitor.cold() == 8).count(), out);
    }
    assert_eq!(web.ejections()[2..], [0, 0]);
}

/// The ejections of a task with quiet clients, which these addresses visit 50 times a second.
fn after_visits(is_sticky: bool, visitors: &[&str], events: &[ConnectionEvent]) -> u32 {
    let mut web = Service::new(3, 500, 511, 0);
    (web.is_sticky, web.servers[0].thinning) = (is_sticky, if is_sticky { 200 } else { 10 });
    for _ in 0..60 {
        web.run(Load::Open(100), 1);
        visitors.iter().cycle().take(50).for_each(|it| web.visit(it.parse().unwrap(), events));
    }
    web.ejections()[0]
}

#[test]
fn abandoned_handshakes_eject_no_task_from_however_many_addresses() {
    let visitors = Vec::from_iter((1..=50).map(|host| format!("192.0.2.{host}")));
    let visitors = Vec::from_iter(visitors.iter().map(String::as_str));
    for is_sticky in [false, true] {
        assert_eq!(after_visits(is_sticky, &visitors, &[]), 0);
    }
}

#[test]
fn refusals_and_resets_eject_a_task_only_if_they_affect_several_clients() {
    use ConnectionEvent::{Accepted, Refused, TaskReset};
    let several = Vec::from_iter((1..=50).map(|host| format!("192.0.2.{host}")));
    let several = Vec::from_iter(several.iter().map(String::as_str));
    for (is_sticky, events) in [(false, &[Accepted, TaskReset][..]), (true, &[Refused])] {
        assert_eq!(after_visits(is_sticky, &["192.0.2.1"], events), 0);
        assert_eq!(after_visits(is_sticky, &["2001:db8::1", "2001:db8::2"], events), 0);
        assert_ne!(after_visits(is_sticky, &several, events), 0);
    }
}

#[test]
fn the_only_client_of_a_sticky_task_does_not_get_it_ejected() {
    for (capacity, resets) in [(0, 0), (500, 100)] {
        let mut web = Service::new(3, 500, 511, 0);
        (web.clients, web.is_sticky) = (1, true);
        (web.servers[0].capacity, web.servers[0].resets) = (capacity, resets);
        web.run(Load::Open(100), 30);
        assert_eq!(web.ejections(), [0, 0, 0]);
    }
}

#[test]
fn a_task_is_out_for_as_long_as_its_node_alone_loses_packets() {
    let mut web = Service::new(3, 500, 511, 0);
    for (losses, is_out) in
        [([9, 5, 6], false), ([5, 0, 0], true), ([2, 0, 0], true), ([0; 3], false)]
    {
        web.servers.iter_mut().zip(losses).for_each(|(it, loss)| it.reading.loss = loss);
        web.run(Load::Open(100), 5);
        assert_eq!(web.run(Load::Open(100), 40) <= 0.0, is_out, "{losses:?}");
    }
}
