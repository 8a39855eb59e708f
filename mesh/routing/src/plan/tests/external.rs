//! Primaries, standbys, and external backends that refuse their check.

use shoal_api::{Balancing, external};

use super::*;
use crate::local_view::Condition::{self, Ended, NotReady};

/// Forwarder BN is that of the backend 192.0.2.B on node N, of two nodes.
fn with_backends(backends: &str) -> State {
    let backends = external::list(backends).unwrap();
    let Item::Service(mut db) = service(5, "db", &[(Protocol::Tcp, 5432, 5432)]) else {
        unreachable!("it is one")
    };
    let mut items = vec![node(1, "n1", "10.88.0.1"), node(2, "n2", "10.88.0.2")];
    for (server, listed) in (1..).zip(&backends) {
        for node in [1, 2] {
            let Item::Backend(route) = backend(server * 10 + node, 5, node, BackendState::Active)
            else {
                unreachable!("it is one")
            };
            let (external_backend, drained) = (listed.address.clone(), listed.weight == 0);
            items.push(Item::Backend(RouteBackend { external_backend, drained, ..route }));
        }
    }
    db.balancing = Some(Balancing { backends, ..Balancing::default() });
    items.push(Item::Service(db));
    let mut state = State::default();
    state.apply(&complete(items)).unwrap();
    state
}

/// The forwarders that get node 1's new connections; none if it refuses them.
fn used(state: &mut State, conditions: &[(u32, Condition)]) -> Vec<u32> {
    state.set_local_view(LocalView {
        backends: conditions.iter().copied().collect(),
        ..<_>::default()
    });
    let plan = state.plan("n1");
    if plan.frontends[&5432].flags & REFUSES_NEW == 0 { owners(&plan, 5) } else { Vec::new() }
}

#[test]
fn one_standby_at_a_time_stands_in_and_a_drained_backend_comes_last() {
    let mut state =
        with_backends("192.0.2.1,weight=0 192.0.2.2,standby=2 192.0.2.3 192.0.2.4,standby");
    let mut down = Vec::new();
    for expected in [31, 41, 21, 11] {
        assert_eq!(used(&mut state, &down), [expected]);
        down.extend([(expected, NotReady), (expected + 1, NotReady)]);
    }
    assert_eq!(used(&mut state, &[]), [31]);
}

#[test]
fn a_server_that_refuses_its_check_is_no_last_resort() {
    let mut state = with_backends("192.0.2.1 192.0.2.2");
    assert_eq!(used(&mut state, &[(21, Ended), (22, Ended)]), [11]);
    assert_eq!(used(&mut state, &[11, 12, 21, 22].map(|it| (it, Ended))), [0; 0]);
    // A server that only does not respond still is one.
    assert_eq!(used(&mut state, &[(11, NotReady), (12, NotReady), (21, Ended), (22, Ended)]), [11]);
}

#[test]
fn one_nodes_refusal_counts_unless_another_nodes_check_passes() {
    let mut state = with_backends("192.0.2.1");
    assert_eq!(used(&mut state, &[(11, Ended), (12, NotReady)]), [0; 0]);
    assert_eq!(used(&mut state, &[(11, Ended)]), [12]);
}

#[test]
fn a_forwarder_that_is_not_ready_gets_clients_only_after_its_node_has_reported() {
    for route_state in [BackendState::Starting, BackendState::Active] {
        let mut state = with_backends("192.0.2.1");
        // This node has no forwarder yet, as after a reboot.
        state.backends.get_mut(&11).unwrap().set_state(BackendState::Starting);
        let remote = state.backends.get_mut(&12).unwrap();
        remote.set_state(route_state);
        remote.not_ready = true;
        assert_eq!(used(&mut state, &[]), [0; 0]);
        assert_eq!(used(&mut state, &[(12, NotReady)]), [12]);
        // Without a quorum, the routes never say that it has recovered.
        state.set_local_view(LocalView { cleared: [12].into(), ..<_>::default() });
        let plan = state.plan("n1");
        assert_eq!((owners(&plan, 5), plan.frontends[&5432].flags), (vec![12], 0));
    }
}

#[test]
fn the_digest_of_checks_changes_only_when_a_server_is_out() {
    let mut state = with_backends("192.0.2.1 192.0.2.2");
    let mut digest = |conditions: &[_]| {
        used(&mut state, conditions);
        state.checks_digest()
    };
    let healthy = digest(&[]);
    assert_eq!(digest(&[(11, NotReady)]), healthy);
    assert_ne!(digest(&[(11, NotReady), (12, NotReady)]), healthy);
    assert_ne!(digest(&[11, 12, 21, 22].map(|it| (it, Ended))), healthy);
}

#[test]
fn a_standby_becomes_the_primary_without_a_manager_or_the_other_node() {
    let mut state = with_backends("192.0.2.1 192.0.2.2");
    for number in [21, 22] {
        let never_ready = state.backends.get_mut(&number).unwrap();
        never_ready.set_state(BackendState::Starting);
        never_ready.not_ready = true;
    }
    // The old primary is silent, and node 2's last word was that the standby refuses.
    let backends = [(11, NotReady), (22, Ended)].into();
    state.set_local_view(LocalView {
        backends,
        nodes: [(2, Reach::Lost)].into(),
        ..<_>::default()
    });
    let plan = state.plan("n1");
    assert_eq!((owners(&plan, 5), plan.frontends[&5432].flags), (vec![21], 0));
}
