//! Detectors of a whole cluster, on a network whose links are cut and slow.

use super::*;

const MS: Duration = Duration::from_millis(1);

struct Cluster {
    now: Duration,
    /// Of node N at N - 1.
    detectors: Vec<Detector>,
    rtt: Duration,
    /// Pairs of nodes between which nothing passes.
    cut: BTreeSet<(u16, u16)>,
    /// Responses on their way: when they arrive, where, from whom, and their rounds.
    flying: BTreeSet<(Duration, u16, u16, u64)>,
    latest: BTreeMap<(u16, u16), u64>,
    sent: usize,
}

impl Cluster {
    /// One that has run for some seconds. Its nodes started at different times.
    fn new(nodes: u16, rtt: Duration) -> Self {
        let detector = |own: u16| {
            let mut detector = Detector::new(own.into());
            detector.set_peers(own, &(1..=nodes).filter(|it| *it != own).collect(), |_| 0);
            detector.next_period = MS * (u32::from(own) * 37 % 100);
            detector
        };
        let mut cluster = Self {
            now: Duration::ZERO,
            detectors: (1..=nodes).map(detector).collect(),
            rtt,
            cut: BTreeSet::new(),
            flying: BTreeSet::new(),
            latest: BTreeMap::new(),
            sent: 0,
        };
        cluster.pass(MS * 4_000);
        cluster
    }

    fn nodes(&self) -> impl Iterator<Item = u16> + use<> {
        1..=u16::try_from(self.detectors.len()).unwrap()
    }

    fn passes(&self, one: u16, other: u16) -> bool {
        !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }

    fn isolate(&mut self, node: u16) {
        self.cut.extend(self.nodes().map(|other| (node, other)));
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += MS;
            while let Some((_, to, from, round)) = self.flying.first().filter(|it| it.0 <= self.now)
            {
                self.latest.insert((*to, *from), *round);
                self.flying.pop_first();
            }
            self.nodes().for_each(|own| self.tick(own));
        }
    }

    fn tick(&mut self, own: u16) {
        let detector = &mut self.detectors[usize::from(own) - 1];
        if detector.deadline() > self.now {
            return;
        }
        let due =
            detector.tick(self.now, |peer| self.latest.get(&(own, peer)).copied().unwrap_or(0));
        self.sent += due.probes.len();
        for peer in due.probes {
            if self.passes(own, peer) {
                self.flying.insert((self.now + self.rtt, own, peer, due.round));
            }
        }
        for about in due.notices {
            for other in self.nodes() {
                if other != own && self.passes(own, other) {
                    self.detectors[usize::from(other) - 1].notice(about);
                }
            }
        }
    }

    fn reach(&self, from: u16, to: u16) -> Option<Reach> {
        self.detectors[usize::from(from) - 1].suspects(self.now).get(&to).copied()
    }

    fn suspicions(&self) -> usize {
        self.detectors.iter().map(|detector| detector.suspects(self.now).len()).sum()
    }

    /// Milliseconds until the condition holds.
    fn until(&mut self, holds: impl Fn(&Self) -> bool) -> u128 {
        let start = self.now;
        while !holds(self) {
            assert!(self.now < start + MS * 40_000, "it never holds");
            self.pass(MS);
        }
        (self.now - start).as_millis()
    }
}

#[test]
fn all_nodes_suspect_a_dead_one_within_a_third_of_a_second() {
    for (nodes, most) in [(2, 300), (3, 300), (9, 300), (30, 330), (100, 330)] {
        for phase in [0, 33, 66] {
            let mut cluster = Cluster::new(nodes, MS);
            cluster.pass(MS * phase);
            cluster.isolate(2);
            let all = |it: &Cluster| it.nodes().all(|own| own == 2 || it.reach(own, 2).is_some());
            let took = cluster.until(all);
            assert!(took <= most, "{took} ms with {nodes} nodes");
            cluster.pass(LOST_AFTER);
            assert_eq!(cluster.reach(1, 2), Some(Reach::Lost));
            assert_eq!(cluster.suspicions(), usize::from(nodes - 1) * 2, "and it suspects all");
            let report = cluster.detectors[0].report(cluster.now);
            assert!(report.unreachable == [2] && !report.reached.contains(&2), "{report:?}");
        }
    }
}

#[test]
fn a_node_sends_at_most_eighty_probes_a_second_whatever_the_size() {
    for (nodes, each) in [(3, 20), (30, 80), (100, 80)] {
        let mut cluster = Cluster::new(nodes, MS);
        cluster.sent = 0;
        cluster.pass(MS * 1_000);
        assert_eq!(cluster.sent, usize::from(nodes) * each);
    }
}

#[test]
fn two_nodes_that_lose_only_each_other_are_the_only_ones_to_suspect() {
    let mut cluster = Cluster::new(30, MS);
    cluster.cut.insert((3, 20));
    let took = cluster.until(|it| it.reach(3, 20).is_some() && it.reach(20, 3).is_some());
    assert!(took < 1_000, "{took} ms");
    cluster.pass(MS * 2_000);
    assert_eq!(cluster.suspicions(), 2);
    cluster.cut.clear();
    assert!(cluster.until(|it| it.suspicions() == 0) < 2_500);
}

#[test]
fn neither_a_slow_path_nor_a_short_loss_is_suspected() {
    for (nodes, rtt) in [(3, 1), (3, 140), (3, 300), (30, 1), (30, 140), (30, 300)] {
        let mut cluster = Cluster::new(nodes, MS * rtt);
        for step in 0..500 {
            match step % 100 {
                0 => cluster.isolate(2),
                8 => cluster.cut.clear(),
                _ => {}
            }
            cluster.pass(MS * 10);
            assert_eq!(cluster.suspicions(), 0, "{nodes} nodes, {rtt} ms, step {step}");
        }
    }
}

#[test]
fn a_node_that_flaps_must_respond_for_ever_longer() {
    let mut cluster = Cluster::new(3, MS);
    for seconds in [1, 2, 4, 8, 16, 30, 30] {
        cluster.isolate(2);
        cluster.until(|it| it.reach(1, 2).is_some());
        cluster.cut.clear();
        assert!(cluster.until(|it| it.reach(1, 2) == Some(Reach::Recovering)) <= 200);
        assert_eq!(cluster.until(|it| it.reach(1, 2).is_none()) / 1_000, seconds);
    }
}

#[test]
fn where_no_probe_ever_comes_back_only_the_managers_hear_of_it() {
    let mut detector = Detector::new(7);
    detector.set_peers(1, &BTreeSet::from([2, 3]), |_| 0);
    let mut now = Duration::ZERO;
    while now < MS * 20_000 {
        detector.tick(now, |_| 0);
        now = detector.deadline();
    }
    assert_eq!(detector.suspects(now), BTreeMap::new());
    assert_eq!(detector.report(now).unreachable, [2, 3]);
}

#[test]
fn a_node_that_returns_is_found_at_once_in_a_large_cluster() {
    let mut cluster = Cluster::new(100, MS);
    cluster.isolate(2);
    cluster.pass(MS * 500);
    cluster.cut.clear();
    let back = |it: &Cluster| it.nodes().all(|own| it.reach(own, 2) < Some(Reach::Silent));
    assert!(cluster.until(back) <= 200);
}

#[test]
fn probes_that_the_host_refuses_are_not_repeated_at_once_and_only_the_managers_hear_of_it() {
    let mut detector = Detector::new(7);
    detector.set_peers(1, &BTreeSet::from([2]), |_| 1);
    let mut now = Duration::ZERO;
    while now < MS * 2_000 {
        detector.notice(2);
        detector.tick(now, |_| 1).probes.into_iter().for_each(|node| detector.unsent(node, true));
        assert_eq!(detector.deadline(), now + PERIOD);
        now = detector.deadline();
    }
    assert_eq!(detector.suspects(now), BTreeMap::new());
    assert_eq!(detector.report(now).unreachable, [2]);
    detector.tick(now, |_| 2);
    assert_eq!(detector.report(now).reached, [2]);
}

#[test]
fn only_the_node_that_loses_packets_finds_a_loss() {
    for (nodes, rtt) in [(3, 1), (3, 60), (20, 1)] {
        let mut cluster = Cluster::new(nodes, MS * rtt);
        for _ in 0..15 {
            cluster.isolate(1);
            cluster.pass(MS * 100);
            cluster.cut.clear();
            cluster.pass(MS * 900);
        }
        let losses: Vec<u8> = cluster.detectors.iter().map(Detector::loss).collect();
        assert!(
            (8..=11).contains(&losses[0]) && losses[1..].iter().all(|it| *it == 0),
            "{losses:?}"
        );
    }
    for rtt in [99, 101, 140, 300] {
        let mut distant = Cluster::new(3, MS * rtt);
        distant.pass(MS * 15_000);
        assert_eq!(distant.detectors[0].loss(), 0, "{rtt} ms");
    }
}
