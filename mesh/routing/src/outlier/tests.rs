//! Services of modelled servers under random arrivals.

use super::*;
use crate::ring::mix;

const TICK: Duration = Duration::from_millis(2);
const TICKS_PER_SECOND: u32 = 500;

#[derive(Default)]
struct Server {
    /// Connections per second.
    capacity: u32,
    /// The percentage of them that it resets.
    resets: u32,
    reading: Reading,
    tracker: Tracker,
    survey: Option<(Duration, Vec<Option<Symptoms>>)>,
    ejections: u32,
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
    now: Duration,
    dice: u64,
}

impl Service {
    fn new(tasks: usize, capacity: u32, backlog: u32, seed: u64) -> Self {
        let reading = Reading { queue: Queue { port: 80, waiting: 0, backlog }, ..<_>::default() };
        let servers = (0..tasks).map(|_| Server { capacity, reading, ..Server::default() });
        Self { servers: servers.collect(), now: Duration::ZERO, dice: seed << 32 }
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
            let cold = match self.servers[task].tracker.condition() {
                None => 0,
                Some(Condition::Recovering(cold)) => cold,
                Some(_) => 8,
            };
            if self.below(8) >= cold.into() {
                let Reading { attempts, handshakes, queue, .. } = &mut self.servers[task].reading;
                let fits = queue.waiting <= queue.backlog;
                *attempts += 1;
                *handshakes += u64::from(fits);
                queue.waiting += u32::from(fits);
                return task;
            }
        }
    }

    fn serve(&mut self, task: usize) {
        let (turn, fate) = (self.below(TICKS_PER_SECOND), self.below(100));
        let Server { capacity, resets, reading, .. } = &mut self.servers[task];
        if reading.queue.waiting > 0 && turn < *capacity {
            reading.queue.waiting -= 1;
            reading.resets += u64::from(fate < *resets);
        }
    }

    fn watch(&mut self, task: usize) {
        let mut others: Vec<_> =
            self.servers.iter().map(|it| Some(it.tracker.symptoms())).collect();
        others.remove(task);
        let Server { reading, tracker, survey, ejections, .. } = &mut self.servers[task];
        if tracker.is_alert() || self.now.subsec_millis() == 0 {
            tracker.observe(Reading { at: self.now, ..*reading });
            if let Some((_, siblings)) = survey.take_if(|(at, _)| *at + SURVEY_TIME <= self.now) {
                *ejections += u32::from(tracker.compare(&siblings).is_some());
            }
            *survey = tracker.fault().map(|_| survey.take().unwrap_or((self.now, others)));
        }
    }

    fn ejections(&self) -> Vec<u32> {
        self.servers.iter().map(|server| server.ejections).collect()
    }
}

#[test]
fn a_stopped_slow_or_resetting_task_gets_under_a_hundredth_from_five_seconds_on() {
    for (seed, rate) in (0..6).zip([30, 300].into_iter().cycle()) {
        for (capacity, resets, backlog) in [(0, 0, 511), (2, 0, 16), (2, 0, 511), (500, 100, 511)] {
            let mut web = Service::new(3, 500, backlog, seed);
            web.run(Load::Open(rate), 10);
            (web.servers[0].capacity, web.servers[0].resets) = (capacity, resets);
            web.run(Load::Open(rate), 5);
            let (share, case) = (web.run(Load::Open(rate), 120), (seed, capacity, backlog));
            assert!(share < 1.0 && web.ejections()[1..] == [0, 0], "{case:?}: {share} %");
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
fn a_stopped_task_is_ejected_also_beside_overloaded_ones_and_returns_gradually() {
    let mut web = Service::new(3, 100, 16, 0);
    web.run(Load::Open(400), 10);
    web.servers[0].capacity = 0;
    web.run(Load::Open(400), 5);
    assert!(web.run(Load::Open(400), 60) <= 0.0);
    web.servers[0].capacity = 100;
    let shares = [(); 5].map(|()| web.run(Load::Open(150), 3));
    assert!(shares[0] < 8.0 && shares[..4].is_sorted() && shares[4] > 28.0, "{shares:?}");
}

#[test]
fn at_most_half_of_a_service_is_ejected() {
    let mut web = Service::new(4, 500, 511, 0);
    for task in 0..4 {
        web.servers[task].capacity = 0;
        web.run(Load::Open(100), 10);
    }
    assert_eq!(web.ejections(), [1, 1, 0, 0]);
}

#[test]
fn a_client_that_adds_failures_to_one_task_does_not_get_it_ejected() {
    let mut web = Service::new(3, 500, 511, 0);
    for _ in 0..120 {
        web.run(Load::Open(100), 1);
        web.servers[0].reading.attempts += 1_000;
    }
    assert_eq!(web.ejections(), [0, 0, 0]);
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
