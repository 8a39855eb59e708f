//! A busy service in a closed loop: ejections move requests, and those move the siblings' queues.
//!
//! Each seed draws a service, its mishaps and all requests. These are served once with ejection and
//! once without. `SHOAL_FIRST_SEED` and `SHOAL_SEEDS` choose the seeds.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use super::Monitor;
use crate::meter::ConnectionEvent;
use crate::outlier::Reading;
use crate::ring::mix;

/// All times are in milliseconds.
const SECOND: u64 = 1_000;
const TICK: u64 = 100;
const LENGTH: u64 = 120 * SECOND;
/// A request fails if its response takes longer. The server does not notice, and still serves it.
const TIMEOUT: u64 = 3 * SECOND;
const CLIENTS: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// With the work that it takes. Only these count as failed.
    Usual(u64),
    /// Its client abandons the handshake.
    HalfOpen,
    /// Any task resets it.
    Malformed,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    at: u64,
    client: u32,
    /// What the ring hashes.
    hash: u64,
    kind: Kind,
}

#[derive(Debug, Default)]
struct Scenario {
    tasks: u64,
    backlog: u32,
    is_sticky: bool,
    /// Each with its task.
    pauses: Vec<(u64, Range<u64>)>,
    requests: Vec<Request>,
}

/// A single thread behind an accept queue.
#[derive(Default)]
struct Server {
    pauses: Vec<Range<u64>>,
    queue: VecDeque<Request>,
    busy_until: u64,
    segments: u64,
    reading: Reading,
    monitor: Monitor,
    /// How many eighths of its share the rings withhold. They follow a tick later.
    cold: [u8; 2],
    failed: u32,
}

struct Dice(u64);

impl Dice {
    fn draw(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.0 += 1;
        range.start() + mix(self.0) % (range.end() - range.start() + 1)
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.draw(1..=all.len() as u64)).unwrap() - 1]
    }

    /// Exponentially distributed.
    fn about(&mut self, mean: f64) -> f64 {
        -mean * (self.draw(1..=1 << 30) as f64 / f64::from(1 << 30)).ln()
    }
}

#[expect(clippy::cast_possible_truncation, reason = "times are small and positive")]
fn whole(time: f64) -> u64 {
    time.round() as u64
}

impl Scenario {
    fn draw(seed: u64) -> Self {
        let dice = &mut Dice(seed << 32);
        let mut it = Self {
            tasks: dice.draw(2..=8),
            backlog: dice.one_of(&[32, 128, 511, 4_096]),
            is_sticky: dice.draw(0..=3) == 0,
            ..Self::default()
        };
        let (work, percent) = (dice.one_of(&[10.0, 20.0, 40.0, 80.0]), dice.draw(50..=90));
        let (varies, mut at) = (dice.draw(0..=1) == 1, 0.0);
        while at < LENGTH as f64 {
            let work_now = if varies { dice.about(work) } else { work };
            let client = dice.draw(1..=CLIENTS.into()).try_into().unwrap();
            it.ask(whole(at), client, Kind::Usual(whole(work_now)), dice);
            at += dice.about(work * 100.0 / (percent * it.tasks) as f64);
        }
        for mishap in 0..dice.draw(1..=3) {
            it.add_mishap(CLIENTS + 1 + u32::try_from(mishap).unwrap(), dice);
        }
        it.requests.sort_by_key(|request| request.at);
        it
    }

    fn add_mishap(&mut self, client: u32, dice: &mut Dice) {
        let mut at = dice.draw(5 * SECOND..=40 * SECOND);
        match dice.draw(0..=4) {
            0 | 1 => {
                let (task, length) = (dice.draw(0..=self.tasks - 1), dice.draw(500..=8 * SECOND));
                for _ in 0..dice.draw(1..=3) {
                    self.pauses.push((task, at..at + length));
                    at += length + dice.draw(2 * SECOND..=15 * SECOND);
                }
            }
            2 => {
                let work = dice.draw(SECOND..=4 * SECOND);
                while at < LENGTH - 20 * SECOND {
                    let client = dice.draw(1..=CLIENTS.into()).try_into().unwrap();
                    self.ask(at, client, Kind::Usual(work), dice);
                    at += dice.draw(8 * SECOND..=30 * SECOND);
                }
            }
            odd => {
                let kind = if odd == 3 { Kind::HalfOpen } else { Kind::Malformed };
                // It always reaches the same task, by its address or by its choice of ports.
                let (hash, every) = (mix(client.into()), dice.one_of(&[5, 30, 300]));
                let times = (at..LENGTH).step_by(every);
                self.requests.extend(times.map(|at| Request { at, client, hash, kind }));
            }
        }
    }

    fn ask(&mut self, at: u64, client: u32, kind: Kind, dice: &mut Dice) {
        let hash = mix(if self.is_sticky { client.into() } else { dice.draw(0..=u64::MAX - 1) });
        self.requests.push(Request { at, client, hash, kind });
    }

    /// The requests that fail.
    fn run(&self, ejects: bool) -> u32 {
        let mut servers = Vec::from_iter((0..self.tasks).map(|task| {
            let pauses = self.pauses.iter().filter(|it| it.0 == task).map(|it| it.1.clone());
            let mut server = Server { pauses: pauses.collect(), ..Server::default() };
            server.pauses.sort_by_key(|pause| pause.start);
            server.reading.queue.backlog = self.backlog;
            server
        }));
        let mut requests = self.requests.iter().peekable();
        for now in (1..=LENGTH / TICK).map(|tick| tick * TICK) {
            while let Some(request) = requests.next_if(|it| it.at < now) {
                let task = choose(&servers, request.hash);
                servers[task].connect(*request);
            }
            servers.iter_mut().for_each(|server| server.work(now));
            for task in (0..servers.len()).filter(|_| ejects) {
                let mut monitor = std::mem::take(&mut servers[task].monitor);
                let Server { reading, segments, .. } = servers[task];
                let reading =
                    Reading { at: Duration::from_millis(now), segments: Some(segments), ..reading };
                let others = servers.iter().enumerate().filter(|(other, _)| *other != task);
                monitor.tick(reading, self.is_sticky, others.map(|(_, it)| &it.monitor));
                servers[task].cold = [servers[task].cold[1], monitor.cold()];
                servers[task].monitor = monitor;
            }
        }
        servers.iter_mut().for_each(|server| server.work(u64::MAX));
        servers.iter().map(|server| server.failed).sum()
    }
}

/// As in a ring, a request goes to another task only if its own gives up that slot.
fn choose(servers: &[Server], mut hash: u64) -> usize {
    // Rings ignore the ejections of more than half of a service.
    let ignores = servers.iter().filter(|it| it.cold[0] == 8).count() * 2 > servers.len();
    loop {
        let task = usize::try_from((hash >> 3) % servers.len() as u64).unwrap();
        if ignores || hash % 8 >= servers[task].cold[0].into() {
            return task;
        }
        hash = mix(hash);
    }
}

impl Server {
    fn connect(&mut self, request: Request) {
        self.work(request.at);
        self.reading.attempts += 1;
        self.tell(&request, ConnectionEvent::Attempted);
        if self.reading.queue.is_full() {
            self.failed += u32::from(matches!(request.kind, Kind::Usual(_)));
            return;
        }
        self.segments += 1;
        if request.kind != Kind::HalfOpen {
            self.reading.handshakes += 1;
            self.tell(&request, ConnectionEvent::Accepted);
            self.queue.push_back(request);
            self.work(request.at);
        }
    }

    /// Accepts what it gets to until then.
    fn work(&mut self, now: u64) {
        while let Some(request) = self.queue.front().copied() {
            let start = self.after(self.busy_until.max(request.at), 0);
            if start > now {
                break;
            }
            self.queue.pop_front();
            self.segments += 1;
            if let Kind::Usual(work) = request.kind {
                self.busy_until = self.after(start, work);
                self.failed += u32::from(self.busy_until > request.at + TIMEOUT);
            } else {
                self.reading.resets += 1;
                self.tell(&request, ConnectionEvent::TaskReset);
            }
        }
        self.reading.queue.waiting = self.queue.len().try_into().unwrap();
    }

    /// When so much work is done, if it may begin at `start`.
    fn after(&self, mut start: u64, mut work: u64) -> u64 {
        for pause in &self.pauses {
            if pause.end > start && pause.start <= start + work {
                work -= pause.start.saturating_sub(start);
                start = pause.end;
            }
        }
        start + work
    }

    fn tell(&mut self, request: &Request, event: ConnectionEvent) {
        self.monitor.log(Ipv4Addr::from_bits(request.client).into(), event);
    }
}

/// An ejection moves requests to siblings, and one of those may stall a moment later. No rule can
/// foresee that, so a rare seed loses a few more requests. None does among the first hundred.
#[test]
fn a_busy_service_fails_no_more_requests_with_ejection_than_without() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (first, count) = (number("SHOAL_FIRST_SEED", 0), number("SHOAL_SEEDS", 100));
    let (mut unlucky, mut totals) = (Vec::new(), [0; 2]);
    for seed in first..first + count {
        let scenario = Scenario::draw(seed);
        let [with, without] = [true, false].map(|ejects| scenario.run(ejects));
        let usual = scenario.requests.iter().filter(|it| matches!(it.kind, Kind::Usual(_))).count();
        let excess = with.saturating_sub(without) as usize;
        assert!(excess * 40 < usual, "seed {seed}: {with} of {usual} fail, and {without} without");
        unlucky.extend((excess > 0).then_some((seed, with, without)));
        totals = [totals[0] + with, totals[1] + without];
    }
    println!("failed with ejection and without: {totals:?}; more in the seeds {unlucky:?}");
    assert!(unlucky.len() as u64 * 100 < count, "more fail with ejection: {unlucky:?}");
    // Never to eject would pass that.
    assert!(count < 100 || totals[0] * 20 < totals[1] * 19, "ejection spares too few: {totals:?}");
}
