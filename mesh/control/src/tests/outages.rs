//! The routes of tasks that are kept while their node is down.

use std::collections::BTreeMap;

use shoal_api::assignment_change::Item;
use shoal_api::{AssignmentsType, BackendState, ServiceMode, ServiceSpec};

use super::silence::with_volume;
use super::{Bed, session, spec};

const ACTIVE: (BackendState, bool) = (BackendState::Active, false);
const KEPT: (BackendState, bool) = (BackendState::Draining, true);

/// Three nodes with a service that has a task on `n3`.
fn running(mut service: ServiceSpec) -> Bed {
    let mut bed = Bed::upgraded(3);
    service.endpoint = spec("web", 1, &[(8080, 80)]).endpoint;
    bed.deploy(service);
    assert_eq!(routes_to_n3(&bed), [ACTIVE]);
    bed
}

fn global() -> ServiceSpec {
    let mut global = spec("proxy", 0, &[]);
    global.set_mode(ServiceMode::Global);
    global
}

/// What `n1` was told of the backends on `n3`: the state, and `keeps_place`.
fn routes_to_n3(bed: &Bed) -> Vec<(BackendState, bool)> {
    let mut backends = BTreeMap::new();
    for (_, message) in bed.sent.iter().filter(|(to, _)| *to == session("n1")) {
        if message.r#type() == AssignmentsType::Complete {
            backends.clear();
        }
        for change in &message.changes {
            let Some(Item::Backend(backend)) = &change.item else { continue };
            backends.remove(&backend.number);
            backends.extend((!change.remove).then_some((backend.number, backend)));
        }
    }
    let on_n3 = backends.values().filter(|backend| backend.node == bed.node("n3").number);
    on_n3.map(|backend| (backend.state(), backend.keeps_place)).collect()
}

#[test]
fn a_kept_task_keeps_its_routes_until_its_node_returns() {
    for service in [global(), with_volume("db", 3)] {
        let mut bed = running(service);
        bed.live_through(7_000, &[], &["n3"]);
        assert_eq!(routes_to_n3(&bed), [KEPT]);
        bed.live_through(1_000, &["n3"], &[]);
        assert_eq!(routes_to_n3(&bed), [ACTIVE]);
    }
}

#[test]
fn an_evicted_task_loses_its_routes() {
    let mut bed = running(spec("web", 3, &[]));
    bed.live_through(3_000, &[], &["n3"]);
    assert_eq!(routes_to_n3(&bed), []);

    let mut patient = spec("web", 3, &[]);
    patient.set_reschedule_after_ns(Some(10_000_000_000));
    let mut bed = running(patient);
    bed.live_through(12_000, &[], &["n3"]);
    assert_eq!(routes_to_n3(&bed), [KEPT]);
    bed.live_through(2_000, &[], &["n3"]);
    assert_eq!(routes_to_n3(&bed), []);
}

#[test]
fn a_task_that_is_never_evicted_loses_its_routes_after_five_minutes() {
    let mut db = with_volume("db", 3);
    db.set_reschedule_after_ns(Some(shoal_api::duration::NEVER_NS));
    let mut bed = running(db);
    let tasks = bed.wanted("db");
    bed.live_through(302_000, &[], &["n3"]);
    assert_eq!(routes_to_n3(&bed), [KEPT]);
    bed.live_through(2_000, &[], &["n3"]);
    assert_eq!((routes_to_n3(&bed), bed.wanted("db")), (vec![], tasks));
    bed.upgrade("n3");
    assert_eq!(routes_to_n3(&bed), [ACTIVE]);
}
