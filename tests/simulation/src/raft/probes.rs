//! Reachability between hosts' kernels: what agents report to the leader, and the truth that the
//! leader's verdicts are judged by.
//!
//! A probe needs power at both ends and a link in both directions, but no daemon. A lossy line does
//! not count: real probes are repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _};
use openraft_rt_sim::{SimInstant, SimRuntime};
use parking_lot::Mutex;
use shoal_api::{Reachability, RouteNode};

use super::world::World;

/// Between two rounds of probes.
const PERIOD: Duration = Duration::from_millis(100);
/// A host that has not responded for so long is unreachable.
const SUSPECTED: Duration = Duration::from_millis(300);
/// How long a leader may act on a fault that is over: a report counts for one and a half seconds,
/// and may have waited for a bad line and for a commit on a slow disk.
const REMEMBERED: Duration = Duration::from_secs(4);

/// By pairs of hosts, in both orders.
#[derive(Default)]
pub(super) struct Probes(Mutex<BTreeMap<(u32, u32), Pair>>);

/// When a probe last passed, and when one last did not.
#[derive(Clone, Copy, Default)]
struct Pair {
    passed: Option<SimInstant>,
    failed: Option<SimInstant>,
}

impl Probes {
    /// What a host says of the nodes that it has routes to.
    ///
    /// * `responds` - false for a host that ignores the probes that reach it.
    pub(super) fn report<'a>(
        &self,
        host: u32,
        nodes: impl Iterator<Item = &'a RouteNode>,
        responds: impl Fn(u32) -> bool,
    ) -> Reachability {
        let mut report = Reachability::default();
        for node in nodes.filter(|node| node.answers_probes && host_of(&node.node_id) != host) {
            // A host that has just booted has probed nobody.
            let pair = self.pair(host, host_of(&node.node_id));
            let ignores = !responds(host_of(&node.node_id));
            if !ignores && is_within(pair.passed, SUSPECTED) {
                report.reached.push(node.number);
            } else if ignores || is_within(pair.failed, SUSPECTED) {
                report.unreachable.push(node.number);
            }
        }
        report
    }

    /// The hosts that were without power, or cut off from this one, a moment ago.
    pub(super) fn troubled(&self, host: u32) -> BTreeSet<u32> {
        let pairs = self.0.lock();
        let own = pairs.range((host, 0)..(host + 1, 0));
        own.filter(|(_, pair)| is_within(pair.failed, REMEMBERED)).map(|((_, to), _)| *to).collect()
    }

    fn pair(&self, from: u32, to: u32) -> Pair {
        self.0.lock().get(&(from, to)).copied().unwrap_or_default()
    }
}

/// Probes until the run ends.
pub(super) async fn run(world: Arc<World>) {
    loop {
        let up: Vec<_> = world.hosts.values().map(|it| (it.number, it.has_kernel())).collect();
        let now = Some(SimInstant::now());
        for &(from, _) in up.iter().filter(|(_, is_up)| *is_up) {
            for &(to, is_up) in &up {
                let passes = is_up && world.net.passes(from, to) && world.net.passes(to, from);
                let mut pairs = world.probes.0.lock();
                let pair = pairs.entry((from, to)).or_default();
                *(if passes { &mut pair.passed } else { &mut pair.failed }) = now;
            }
        }
        SimRuntime::sleep(PERIOD).await;
    }
}

/// The host of a node, whose id is `n<host>x<count>`.
pub(super) fn host_of(node_id: &str) -> u32 {
    let number = node_id.strip_prefix('n').and_then(|rest| rest.split_once('x'));
    number.and_then(|(number, _)| number.parse().ok()).unwrap_or(0)
}

fn is_within(at: Option<SimInstant>, time: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < time)
}
