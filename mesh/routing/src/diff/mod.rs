//! Computes the writes that bring a kernel's tables from one plan to another.
//!
//! Packets keep coming meanwhile, so after every write the tables are consistent: each virtual IP
//! has a ring, as has each frontend of a service with tasks. Its slots name existing backends of
//! that service, on existing nodes. Therefore nodes are added first, then backends, rings and
//! frontends, and removed in the reverse order.
//!
//! Numbers are reused. Before a number gets its new meaning, it leaves every ring, and a temporary
//! ring without it is the fallback. Frontends that cannot do without the number are removed
//! meanwhile, as are those that move to another service or task: the host then refuses connections,
//! which is better than an answer from the wrong task.
//!
//! Clients that a service allows are added first. Those that it no longer allows are removed after
//! its present ports have changed, and before new ports are published. So a client that is allowed
//! before and after the change is never refused, and one that is allowed in neither is never let
//! in. Denied clients are added first too, and removed last.
//!
//! A port on one address is closed instead of removed meanwhile, and is not affected by a service
//! that comes or goes on the same port of all addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_datapath::abi::{
    Address, Backend, BoundKey, Client, Cookies, Frontend, HAS_BOUND, LEFT_TO_HOST, Limit, Peer,
    PeerKey, Slot, ring_key,
};

use crate::plan::{Plan, is_same};

/// One write to one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Sets this node's own number.
    Own(u16),
    /// Adds or replaces a node's data-path address.
    PutNode(u16, Address),
    /// Removes a node.
    DropNode(u16),
    /// Adds or replaces a backend.
    PutBackend(u32, Backend),
    /// Removes a backend.
    DropBackend(u32),
    /// Adds or replaces a ring, by its [`ring_key`].
    PutRing(u32, Arc<Vec<Slot>>),
    /// Removes a ring.
    DropRing(u32),
    /// Allows clients to use a restricted service, by a prefix of so many bits.
    Allow(u32, Client),
    /// Removes such a prefix.
    Disallow(u32, Client),
    /// Denies clients, by a prefix of so many bits.
    Deny(u32, Client),
    /// Removes such a prefix.
    Undeny(u32, Client),
    /// Sets a service's rate limits.
    PutLimit(u16, Limit),
    /// Removes them.
    DropLimit(u16),
    /// Sets the key of a service's SYN cookies.
    PutCookies(u16, Cookies),
    /// Removes it.
    DropCookies(u16),
    /// Publishes a port on one address, changes its frontend, or closes it.
    PutBound(BoundKey, Frontend),
    /// Leaves such a port to whoever has it on all addresses.
    DropBound(BoundKey),
    /// Publishes a port, or changes its frontend.
    PutFrontend(u32, Frontend),
    /// Removes a published port.
    DropFrontend(u32),
    /// Adds or replaces an address of an overlay network.
    PutPeer(PeerKey, Peer),
    /// Removes an address of an overlay network.
    DropPeer(PeerKey),
}

/// How a ring is replaced.
enum Passage {
    /// By one write.
    Direct,
    /// By this temporary ring first, until the reused numbers belong to their new backends.
    Fallback(Arc<Vec<Slot>>),
    /// All of its backends have reused numbers, so its frontends are removed and added again.
    Dark,
}

/// Returns the steps that make `held` equal to `want`, in a safe order.
///
/// `want` is a plan of [`State`](crate::State), so it is consistent. `held` may be anything that
/// was found in a kernel. The plans' indexes are ignored.
#[must_use]
pub fn diff(held: &Plan, want: &Plan) -> Vec<Step> {
    let mut steps = Vec::new();
    let unready = Unready::of(held, want);
    let passages: BTreeMap<u32, Passage> =
        want.rings.iter().map(|(service, ring)| (*service, unready.passage(ring))).collect();
    let dark = |service: u16| {
        let passage = |is_local| passages.get(&ring_key(service, is_local));
        matches!([false, true].map(passage), [Some(Passage::Dark), _] | [_, Some(Passage::Dark)])
    };
    // The node's own number distinguishes local backends from remote ones, so it changes only while
    // there are no frontends.
    let all_dark = held.node != want.node;

    // First, remove what would lead to wrong tasks during the change.
    let must_go = |frontend: &Frontend, next: Option<&Frontend>| {
        let numbers = |it: &Frontend| (it.service, it.backend);
        // The health endpoint has no ring, whichever service shares its number.
        let has_no_service = frontend.is_health() || frontend.is_only_bound();
        next.is_none_or(|next| numbers(next) != numbers(frontend))
            || all_dark
            || (!has_no_service && dark(frontend.service))
            || unready.contains(frontend.backend)
    };
    let away = withdraw(held, want, must_go, &mut steps);
    let closed = close_bound(held, want, must_go, &mut steps);
    let mut peers_away = BTreeSet::new();
    for (key, peer) in &held.peers {
        // A task's address changes its state in place: a gap would refuse connections.
        let stays = want.peers.get(key).is_some_and(|next| match peer.backend {
            0 => (next.backend, next.ring) == (0, peer.ring),
            backend => next.backend == backend || next.state >= Peer::ENDED,
        });
        let is_dark = (peer.backend == 0 || peer.state != 0) && dark(peer.ring);
        if !stays || all_dark || is_dark || unready.contains(peer.backend) {
            peers_away.insert(*key);
            steps.push(Step::DropPeer(*key));
        }
    }
    if all_dark {
        steps.push(Step::Own(want.node));
    }

    screen(held, want, &mut steps);

    // Add nodes and backends with new numbers, then change rings.
    for (number, address) in &want.nodes {
        if !held.nodes.contains_key(number) {
            steps.push(Step::PutNode(*number, *address));
        }
    }
    let is_due = |(number, backend): &(&u32, &Backend)| {
        held.backends.get(number) != Some(backend) && !unready.contains(**number)
    };
    let mut due: Vec<_> = want.backends.iter().filter(is_due).collect();
    // New ones first: others link to them.
    due.sort_by_key(|(number, _)| held.backends.contains_key(number));
    steps.extend(due.into_iter().map(|(number, backend)| Step::PutBackend(*number, *backend)));
    let mut last_rings = Vec::new();
    for (service, ring) in &want.rings {
        let same = held.rings.get(service).is_some_and(|held| same_ring(held, ring));
        match &passages[service] {
            Passage::Direct if same => {}
            Passage::Direct => steps.push(Step::PutRing(*service, Arc::clone(ring))),
            Passage::Fallback(fallback) => {
                steps.push(Step::PutRing(*service, Arc::clone(fallback)));
                last_rings.push(Step::PutRing(*service, Arc::clone(ring)));
            }
            Passage::Dark if same => {}
            Passage::Dark => last_rings.push(Step::PutRing(*service, Arc::clone(ring))),
        }
    }

    // No frontend leads to a reused number any more, so these can change.
    for (number, address) in &want.nodes {
        if held.nodes.get(number).is_some_and(|held| held != address) {
            steps.push(Step::PutNode(*number, *address));
        }
    }
    for (number, backend) in &want.backends {
        if unready.contains(*number) {
            steps.push(Step::PutBackend(*number, *backend));
        }
    }
    steps.append(&mut last_rings);
    // A service without tasks must not inherit the ring of one that had its number.
    let frontends = want.frontends.values().chain(want.bound.values()).filter(|it| it.has_ring());
    let published: BTreeSet<u32> = frontends.map(|it| ring_key(it.service, false)).collect();
    let (emptied, unused): (Vec<_>, Vec<_>) =
        gone(&held.rings, &want.rings).partition(|ring| published.contains(ring));
    steps.extend(emptied.into_iter().map(Step::DropRing));
    publish(held, want, (&away, &closed), &mut steps);
    for (key, peer) in &want.peers {
        if held.peers.get(key) != Some(peer) || peers_away.contains(key) {
            steps.push(Step::PutPeer(*key, *peer));
        }
    }

    // Finally, remove what no packet uses any more.
    let undeny = held.denied.without(&want.denied).into_iter();
    steps.extend(undeny.map(|(bits, client)| Step::Undeny(bits, client)));
    steps.extend(gone(&held.limits, &want.limits).map(Step::DropLimit));
    steps.extend(unused.into_iter().map(Step::DropRing));
    steps.extend(gone(&held.cookies, &want.cookies).map(Step::DropCookies));
    steps.extend(gone(&held.backends, &want.backends).map(Step::DropBackend));
    steps.extend(gone(&held.nodes, &want.nodes).map(Step::DropNode));
    steps
}

/// Adds the clients, rate limits and cookie keys that frontends and rings will ask for.
fn screen(held: &Plan, want: &Plan, steps: &mut Vec<Step>) {
    let allow = want.allowed.difference(&held.allowed);
    steps.extend(allow.map(|(bits, client)| Step::Allow(*bits, *client)));
    let deny = want.denied.without(&held.denied).into_iter();
    steps.extend(deny.map(|(bits, client)| Step::Deny(bits, client)));
    let limits =
        want.limits.iter().filter(|(service, limit)| held.limits.get(service) != Some(limit));
    steps.extend(limits.map(|(service, limit)| Step::PutLimit(*service, *limit)));
    let keys = want.cookies.iter().filter(|(service, it)| held.cookies.get(service) != Some(it));
    steps.extend(keys.map(|(service, cookies)| Step::PutCookies(*service, *cookies)));
}

/// Takes away the frontends that must go, and returns their keys.
fn withdraw(
    held: &Plan,
    want: &Plan,
    must_go: impl Fn(&Frontend, Option<&Frontend>) -> bool,
    steps: &mut Vec<Step>,
) -> BTreeSet<u32> {
    let mut away = BTreeSet::new();
    for (key, frontend) in &held.frontends {
        let next = want.frontends.get(key);
        if !must_go(frontend, next) {
            continue;
        }
        away.insert(*key);
        steps.push(match next.filter(|next| next.flags & HAS_BOUND != 0) {
            Some(next) => {
                let flags = HAS_BOUND | next.flags & LEFT_TO_HOST;
                Step::PutFrontend(*key, Frontend { flags, ..Frontend::ONLY_BOUND })
            }
            None => Step::DropFrontend(*key),
        });
    }
    away
}

/// The same for ports on one address.
fn close_bound(
    held: &Plan,
    want: &Plan,
    must_go: impl Fn(&Frontend, Option<&Frontend>) -> bool,
    steps: &mut Vec<Step>,
) -> BTreeSet<BoundKey> {
    let mut closed = BTreeSet::new();
    for (key, frontend) in &held.bound {
        match want.bound.get(key) {
            None => steps.push(Step::DropBound(*key)),
            next if frontend.has_ring() && must_go(frontend, next) => {
                closed.insert(*key);
                steps.push(Step::PutBound(*key, Frontend::default()));
            }
            Some(_) => {}
        }
    }
    closed
}

/// Changes the frontends that have stayed, then removes allowed clients, then adds the others.
fn publish(
    held: &Plan,
    want: &Plan,
    (away, closed): (&BTreeSet<u32>, &BTreeSet<BoundKey>),
    steps: &mut Vec<Step>,
) {
    let (mut stay, mut come) = (Vec::new(), Vec::new());
    for (key, frontend) in &want.bound {
        let was =
            if closed.contains(key) { Some(&Frontend::default()) } else { held.bound.get(key) };
        if was != Some(frontend) {
            let list = if was.is_some_and(Frontend::has_ring) { &mut stay } else { &mut come };
            list.push(Step::PutBound(*key, *frontend));
        }
    }
    for (key, frontend) in &want.frontends {
        let was = held.frontends.get(key).filter(|_| !away.contains(key));
        if was != Some(frontend) {
            let list = if was.is_some() { &mut stay } else { &mut come };
            list.push(Step::PutFrontend(*key, *frontend));
        }
    }
    steps.append(&mut stay);
    let disallow = held.allowed.difference(&want.allowed);
    steps.extend(disallow.map(|(bits, client)| Step::Disallow(*bits, *client)));
    steps.append(&mut come);
}

fn gone<'a, N: Copy + Ord, V>(
    held: &'a BTreeMap<N, V>,
    want: &'a BTreeMap<N, V>,
) -> impl Iterator<Item = N> + 'a {
    held.keys().filter(|number| !want.contains_key(number)).copied()
}

/// Applies the steps to a plan, as a kernel would to its tables.
pub fn apply<'a>(held: &mut Plan, steps: impl IntoIterator<Item = &'a Step>) {
    for step in steps {
        match step {
            Step::Own(number) => held.node = *number,
            Step::PutNode(number, address) => drop(held.nodes.insert(*number, *address)),
            Step::DropNode(number) => drop(held.nodes.remove(number)),
            Step::PutBackend(number, backend) => drop(held.backends.insert(*number, *backend)),
            Step::DropBackend(number) => drop(held.backends.remove(number)),
            Step::PutRing(service, ring) => drop(held.rings.insert(*service, Arc::clone(ring))),
            Step::DropRing(service) => drop(held.rings.remove(service)),
            Step::Allow(bits, client) => drop(held.allowed.insert((*bits, *client))),
            Step::Disallow(bits, client) => drop(held.allowed.remove(&(*bits, *client))),
            Step::Deny(bits, client) => held.denied.insert((*bits, *client)),
            Step::Undeny(bits, client) => held.denied.remove((*bits, *client)),
            Step::PutLimit(service, limit) => drop(held.limits.insert(*service, *limit)),
            Step::DropLimit(service) => drop(held.limits.remove(service)),
            Step::PutCookies(service, cookies) => drop(held.cookies.insert(*service, *cookies)),
            Step::DropCookies(service) => drop(held.cookies.remove(service)),
            Step::PutBound(key, frontend) => drop(held.bound.insert(*key, *frontend)),
            Step::DropBound(key) => drop(held.bound.remove(key)),
            Step::PutFrontend(key, frontend) => drop(held.frontends.insert(*key, *frontend)),
            Step::DropFrontend(key) => drop(held.frontends.remove(key)),
            Step::PutPeer(key, peer) => drop(held.peers.insert(*key, *peer)),
            Step::DropPeer(key) => drop(held.peers.remove(key)),
        }
    }
}

/// Backends with reused numbers. No ring may name them before their numbers belong to them.
struct Unready(BTreeSet<u32>);

impl Unready {
    fn of(held: &Plan, want: &Plan) -> Self {
        let unready = |(number, next): &(&u32, &Backend)| match held.backends.get(number) {
            Some(now) => !is_same(now, next),
            // An unused number can be written at once, unless its node's number still belongs to
            // another address.
            None => {
                let now = held.nodes.get(&next.node);
                now.is_some() && now != want.nodes.get(&next.node)
            }
        };
        Self(want.backends.iter().filter(unready).map(|(number, _)| *number).collect())
    }

    fn contains(&self, number: u32) -> bool {
        self.0.contains(&number)
    }

    fn passage(&self, ring: &[Slot]) -> Passage {
        // Rings are long, and numbers are rarely reused, so most diffs need not look at any slot.
        if self.0.is_empty() {
            return Passage::Direct;
        }
        let names = |slot: &Slot| {
            self.contains(slot.backend())
                || slot.previous_owners().iter().any(|number| self.contains(*number))
        };
        if !ring.iter().any(names) {
            return Passage::Direct;
        }
        let owners: BTreeSet<u32> = ring.iter().map(|slot| slot.backend()).collect();
        let substitutes: Vec<u32> = owners.difference(&self.0).copied().collect();
        if substitutes.is_empty() {
            return Passage::Dark;
        }
        let fallback = ring.iter().enumerate().map(|(index, slot)| {
            let backend = if self.contains(slot.backend()) {
                substitutes[index % substitutes.len()]
            } else {
                slot.backend()
            };
            // The list of previous owners ends at the first 0, so there must be no gap.
            let previous_owners =
                match slot.previous_owners().map(|number| (number, self.contains(number))) {
                    [(_, true), (_, true)] => [0, 0],
                    [(_, true), (number, _)] | [(number, _), (_, true)] => [number, 0],
                    [(first, _), (second, _)] => [first, second],
                };
            let flags = if backend == slot.backend() { slot.0 } else { u64::MAX };
            Slot::new(backend, previous_owners).with(flags & (Slot::MOVED | Slot::FALLBACK))
        });
        Passage::Fallback(Arc::new(fallback.collect()))
    }
}

fn same_ring(a: &Arc<Vec<Slot>>, b: &Arc<Vec<Slot>>) -> bool {
    Arc::ptr_eq(a, b) || a == b
}

#[cfg(test)]
mod tests;
