//! Which slots of a flooded service answer SYNs with cookies.

use shoal_api::{Balancing, CookieKey, external};

use super::*;

/// The backends 7 and 8 of a flooded service. Returns those whose slots ask for cookies.
fn with_cookies(
    edit_service: impl FnOnce(&mut RouteService),
    edit_backend: impl FnOnce(&mut RouteBackend),
) -> Vec<u32> {
    let mut state = web();
    let accepting = |number, node| match backend(number, 5, node, BackendState::Active) {
        Item::Backend(it) => RouteBackend { gets_cookies: true, ..it },
        _ => unreachable!("it is one"),
    };
    let Item::Service(mut web) = service(5, "web", &[(Protocol::Tcp, 8080, 80)]) else {
        unreachable!("it is one")
    };
    let mut second = accepting(8, 2);
    web.cookie_key = Some(CookieKey { id: 1, low: 2, high: 3 });
    edit_service(&mut web);
    edit_backend(&mut second);
    let items = [Item::Service(web), Item::Backend(accepting(7, 1)), Item::Backend(second)];
    then(&mut state, items.map(|it| (false, it)).into());
    let plan = state.plan("n1");
    let slots = plan.rings[&5].iter().filter(|it| it.has(Slot::COOKIES));
    Vec::from_iter(BTreeSet::from_iter(slots.map(|it| it.backend())))
}

#[test]
fn only_tasks_that_accept_cookies_get_them() {
    assert_eq!(with_cookies(|_| (), |_| ()), [7, 8]);
    assert_eq!(with_cookies(|_| (), |it| it.gets_cookies = false), [7]);
    assert_eq!(with_cookies(|it| it.cookie_key = None, |_| ()), [0; 0]);
}

#[test]
fn with_session_affinity_all_tasks_get_cookies_or_none() {
    let sticky = |it: &mut RouteService| it.set_affinity(Affinity::ClientIp);
    assert_eq!(with_cookies(sticky, |_| ()), [7, 8]);
    assert_eq!(with_cookies(sticky, |it| it.gets_cookies = false), [0; 0]);
}

#[test]
fn a_service_with_a_rate_limit_gets_no_cookies() {
    assert_eq!(with_cookies(|it| it.rate_limit = 100, |_| ()), [0; 0]);
    assert_eq!(with_cookies(|it| it.client_rate_limit = 100, |_| ()), [0; 0]);
}

#[test]
fn beside_an_external_backend_tasks_get_no_cookies() {
    let backends = external::list("192.0.2.1").unwrap();
    let mixed = |it: &mut RouteService| {
        it.balancing = Some(Balancing { backends, ..Balancing::default() });
    };
    assert_eq!(with_cookies(mixed, |it| it.external_backend = "192.0.2.1".into()), [8]);
}
