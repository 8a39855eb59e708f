//! From any plan to any plan: the end is right, and so is every moment on the way.

use proptest::prelude::*;
use shoal_datapath::abi::RESTRICTED;

use super::*;

/// A ring as short as a test can be read.
const SLOTS: usize = 5;

fn address(number: u8) -> Address {
    let mut address = Address::default();
    address[15] = number;
    address
}

/// A task is known by its MAC, which no other task ever has; its service and node go with it.
fn task(id: u8) -> Backend {
    let node = 1 + u16::from(id) % 4;
    Backend {
        address: address(id),
        mac: [2, 0, 0, 0, 0, id],
        node,
        service: 9,
        ..Backend::default()
    }
}

const FRONTEND: Frontend = Frontend { service: 9, target_port: 80, backend: 0, flags: 0 };

fn peer_key(number: u32) -> PeerKey {
    let [.., high, low] = number.to_be_bytes();
    PeerKey { address: [high, low, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], vni: 4096, pad: 0 }
}

/// The clients whose addresses begin with these bits.
fn client(service: u16, address: [u8; 2]) -> Client {
    let mut client = Client { service, family: 4, address: Address::default() };
    client.address[..2].copy_from_slice(&address);
    client
}

/// Bits of a client before its address.
const BEFORE: u32 = 32;

/// Networks of clients, some within others: the first two bytes, and how many bits count.
const NETWORKS: [([u8; 2], u32); 5] =
    [([0, 0], 0), ([10, 0], 8), ([10, 1], 16), ([11, 0], 8), ([11, 7], 16)];

fn slot(backend: u32) -> Slot {
    Slot::new(backend, [0; 2])
}

/// Plans as `State` makes them, from few numbers, so that two of them use the same numbers for
/// different things.
fn plans() -> impl Strategy<Value = Plan> {
    let nodes = prop::collection::vec(1..=6_u8, 4);
    let backends = prop::collection::btree_map(1..=6_u32, 0..40_u8, 0..6);
    let owners = prop::collection::vec((1..=3_u16, any::<bool>()), 6);
    let ports = prop::collection::btree_map(80..=84_u32, (1..=3_u16, 1..=2_u16), 0..5);
    // Ports that a task has for itself.
    let sole = prop::collection::btree_map(90..=92_u32, (1..=6_u32, 1..=3_u16), 0..3);
    let slots = prop::collection::vec(any::<prop::sample::Index>(), SLOTS * 3);
    // Whom each service allows; one that names nobody allows everybody.
    let allowed = prop::collection::vec(prop::collection::btree_set(0..NETWORKS.len(), 0..3), 3);
    let parts = (nodes, backends, owners, ports, sole, slots, 1..=2_u16, allowed);
    parts.prop_map(|(nodes, tasks, owners, ports, sole, picks, node, allowed)| {
        let mut plan = Plan { node, ..Plan::default() };
        for (number, id) in (1..).zip(nodes) {
            plan.nodes.insert(number, address(id));
        }
        for (number, id) in &tasks {
            plan.backends.insert(*number, task(*id));
        }
        for service in 1..=3_u16 {
            let mine = |active: bool| -> Vec<u32> {
                let owned = |number: &u32| {
                    let (owner, is_active) = owners[*number as usize - 1];
                    owner == service && is_active == active
                };
                tasks.keys().copied().filter(owned).collect()
            };
            let (active, draining) = (mine(true), mine(false));
            if active.is_empty() {
                continue;
            }
            let ring = picks.chunks(3).map(|pick| {
                let mut previous_owners = [0; 2];
                if !draining.is_empty() {
                    let [first, second] = [1, 2].map(|n| draining[pick[n].index(draining.len())]);
                    previous_owners = if first == second { [first, 0] } else { [first, second] };
                }
                Slot::new(active[pick[0].index(active.len())], previous_owners)
            });
            plan.rings.insert(service.into(), Arc::new(ring.collect()));
        }
        for (service, networks) in (1..).zip(&allowed) {
            let entry = |at: &usize| (BEFORE + NETWORKS[*at].1, client(service, NETWORKS[*at].0));
            plan.allowed.extend(networks.iter().map(entry));
        }
        let is_open = |service: u16| allowed[usize::from(service) - 1].is_empty();
        let flags = |service| if is_open(service) { 0 } else { RESTRICTED };
        for (port, (service, target_port)) in ports {
            if plan.rings.contains_key(&service.into()) {
                let flags = flags(service);
                let frontend = Frontend { service, target_port, flags, ..Frontend::default() };
                plan.frontends.insert(port, frontend);
            }
        }
        for (port, (backend, service)) in sole {
            if plan.backends.contains_key(&backend) {
                let flags = flags(service);
                let frontend = Frontend { service, backend, flags, ..Frontend::default() };
                plan.frontends.insert(port, frontend);
            }
        }
        // Addresses of an overlay: a task's own for each backend, and one for each ring.
        for number in plan.backends.keys() {
            plan.peers.insert(peer_key(*number), Peer { backend: *number, ..Peer::default() });
        }
        for key in plan.rings.keys() {
            let ring = u16::try_from(*key).unwrap();
            plan.peers.insert(peer_key(100 + *key), Peer { ring, ..Peer::default() });
        }
        plan
    })
}

/// What the packets of a port can meet: task and address of its node, by slot and role.
fn meets(plan: &Plan, port: u32) -> Vec<(Backend, Address)> {
    let frontend = plan.frontends[&port];
    let named: Vec<u32> = if frontend.backend == 0 {
        let ring = plan.rings.get(&frontend.service.into()).expect("each frontend has a ring");
        let numbers = ring.iter().flat_map(|slot| {
            assert_ne!(slot.backend(), 0, "no slot is empty");
            let [first, second] = slot.previous_owners();
            assert!(first != 0 || second == 0, "a previous owner behind none is not found");
            [slot.backend(), first, second]
        });
        numbers.collect()
    } else {
        vec![frontend.backend]
    };
    let found = named.into_iter().filter(|number| *number != 0).map(|number| {
        let backend = *plan.backends.get(&number).expect("each slot names a backend");
        let node = *plan.nodes.get(&backend.node).expect("each backend's node exists");
        (backend, node)
    });
    found.collect()
}

/// Whether a client may use a port, as the datapath decides it. `None` if the port is not
/// published.
fn may_ask(plan: &Plan, port: u32, address: [u8; 2]) -> Option<bool> {
    let frontend = plan.frontends.get(&port)?;
    let one = client(frontend.service, address);
    let shares = |(bits, other): &(u32, Client)| {
        let [a, b] = [one, *other].map(|client| u128::from_be_bytes(client.address));
        one.service == other.service && BEFORE + (a ^ b).leading_zeros() >= *bits
    };
    Some(frontend.flags & RESTRICTED == 0 || plan.allowed.iter().any(shares))
}

/// Whoever may ask may do so before or after, and whoever may then may do so now.
fn check_clients(now: &Plan, held: &Plan, want: &Plan) {
    for port in now.frontends.keys() {
        for address in [[9, 9], [10, 1], [10, 2], [11, 7], [11, 8]] {
            let [now, before, after] = [now, held, want].map(|plan| may_ask(plan, *port, address));
            let [before, after] = [before, after].map(Option::unwrap_or_default);
            let (now, least, most) = (now == Some(true), before && after, before || after);
            assert!(least <= now && now <= most, "port {port}, client {address:?}: {now}");
        }
    }
}

/// A packet may meet a task that the port stood for before or stands for after, at an address that
/// its node had before or has after.
fn check(now: &Plan, held: &Plan, want: &Plan) {
    check_clients(now, held, want);
    for peer in now.peers.values() {
        let leads = match peer.backend {
            0 => now.rings.contains_key(&peer.ring.into()),
            backend => now.backends.contains_key(&backend),
        };
        assert!(leads, "an address leads nowhere: {peer:?}");
    }
    for (port, frontend) in &now.frontends {
        let ends: Vec<&Plan> = [held, want]
            .into_iter()
            .filter(|end| end.frontends.get(port).is_some_and(|f| f.service == frontend.service))
            .collect();
        for (backend, node) in meets(now, *port) {
            let mine = ends.iter().any(|end| meets(end, *port).iter().any(|(b, _)| *b == backend));
            assert!(mine, "port {port} leads to {backend:?}, which it never stood for");
            let right = [held, want].iter().any(|end| {
                end.backends.values().any(|known| *known == backend)
                    && end.nodes.get(&backend.node) == Some(&node)
            });
            assert!(right, "{backend:?} is looked for at {node:?}, where it never was");
        }
        let local = now.node == held.node || now.node == want.node;
        assert!(local, "the own number is one of both");
    }
}

#[test]
fn equal_plans_need_no_step() {
    let mut plan = Plan { index: 1, node: 1, ..Plan::default() };
    plan.nodes.insert(1, address(1));
    let other = Plan { index: 2, ..plan.clone() };
    assert_eq!(diff(&plan, &other), []);
}

#[test]
fn a_first_service_comes_node_backend_ring_frontend_and_leaves_the_other_way() {
    let empty = Plan { node: 1, ..Plan::default() };
    let mut full = empty.clone();
    let ring = Arc::new(vec![slot(3); SLOTS]);
    full.nodes.insert(4, address(1));
    full.backends.insert(3, task(3));
    full.rings.insert(9, Arc::clone(&ring));
    full.frontends.insert(80, FRONTEND);
    let up = [
        Step::PutNode(4, address(1)),
        Step::PutBackend(3, task(3)),
        Step::PutRing(9, ring),
        Step::PutFrontend(80, FRONTEND),
    ];
    assert_eq!(diff(&empty, &full), up);
    let down = [Step::DropFrontend(80), Step::DropRing(9), Step::DropBackend(3), Step::DropNode(4)];
    assert_eq!(diff(&full, &empty), down);
}

#[test]
fn whom_a_service_allows_grows_first_and_shrinks_before_a_port_comes() {
    let mut held = Plan { node: 1, ..Plan::default() };
    held.nodes.insert(4, address(1));
    held.backends.insert(3, task(3));
    held.rings.insert(9, Arc::new(vec![slot(3); SLOTS]));
    let open = FRONTEND;
    let restricted = Frontend { flags: RESTRICTED, ..open };
    held.frontends.insert(80, open);
    let mut want = held.clone();
    let (ten, eleven) = ((BEFORE + 8, client(9, [10, 0])), (BEFORE + 8, client(9, [11, 0])));
    want.frontends.insert(80, restricted);
    want.allowed.insert(ten);
    let restrict = [Step::Allow(ten.0, ten.1), Step::PutFrontend(80, restricted)];
    assert_eq!(diff(&held, &want), restrict);
    let open_again = [Step::PutFrontend(80, open), Step::Disallow(ten.0, ten.1)];
    assert_eq!(diff(&want, &held), open_again);
    let mut moved = want.clone();
    moved.allowed = [eleven].into();
    moved.frontends.insert(81, restricted);
    let steps = [
        Step::Allow(eleven.0, eleven.1),
        Step::Disallow(ten.0, ten.1),
        Step::PutFrontend(81, restricted),
    ];
    assert_eq!(diff(&want, &moved), steps);
}

#[test]
fn a_number_used_again_leaves_the_ring_first() {
    let mut held = Plan { node: 1, ..Plan::default() };
    for number in 1..=4 {
        held.nodes.insert(number, address(1));
    }
    held.backends.extend([(1, task(10)), (2, task(11))]);
    let both = [1, 2, 1, 2, 1].map(slot);
    held.rings.insert(9, Arc::new(both.to_vec()));
    held.frontends.insert(80, FRONTEND);
    let mut want = held.clone();
    want.backends.insert(2, task(12));
    let stand_in = Slot::MOVED | Slot::FALLBACK;
    let only_one = Arc::new([0, stand_in, 0, stand_in, 0].map(|flags| slot(1).with(flags)).into());
    let steps = [
        Step::PutRing(9, only_one),
        Step::PutBackend(2, task(12)),
        Step::PutRing(9, Arc::clone(&want.rings[&9])),
    ];
    assert_eq!(diff(&held, &want), steps);
}

#[test]
fn a_frontend_with_no_fallback_is_away_for_a_moment() {
    let mut held = Plan { node: 1, ..Plan::default() };
    held.nodes.extend((1..=4).map(|number| (number, address(1))));
    held.backends.insert(1, task(10));
    held.rings.insert(9, Arc::new(vec![slot(1); SLOTS]));
    held.frontends.insert(80, FRONTEND);
    let mut want = held.clone();
    want.backends.insert(1, task(11));
    let steps =
        [Step::DropFrontend(80), Step::PutBackend(1, task(11)), Step::PutFrontend(80, FRONTEND)];
    assert_eq!(diff(&held, &want), steps);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn every_step_keeps_every_frontend_right(held in plans(), want in plans()) {
        let steps = diff(&held, &want);
        let mut now = held.clone();
        check(&now, &held, &want);
        for step in &steps {
            apply(&mut now, [step]);
            check(&now, &held, &want);
        }
        prop_assert_eq!(&now, &want);
        prop_assert_eq!(diff(&now, &want), []);
    }

    /// A plan found in a kernel after a crash or a stranger's hand.
    #[test]
    fn the_end_is_right_wherever_it_starts(
        mut held in plans(), want in plans(), lost in prop::collection::vec(1..=6_u16, 0..6),
    ) {
        for number in lost {
            held.backends.remove(&number.into());
            held.nodes.remove(&number.wrapping_sub(2));
            held.rings.remove(&number.wrapping_sub(4).into());
        }
        let steps = diff(&held, &want);
        apply(&mut held, &steps);
        prop_assert_eq!(held, want);
    }
}
