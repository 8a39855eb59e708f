//! Traffic reports: SYN floods, and shares by open connections.

use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::{CookieTraffic, RouteBackend, Task, TaskLoad, TrafficReport};

use super::{Bed, spec};
use crate::Input;

const HALF_SECOND: Duration = Duration::from_millis(500);

fn deployed(mut bed: Bed, by_connections: bool) -> (Bed, Vec<Task>) {
    let mut web = spec("web", 2, &[(8080, 80)]);
    web.edit_balancing(|it| it.by_connections = by_connections);
    bed.create(web).unwrap();
    bed.run_all("web");
    let tasks = bed.live("web");
    (bed, tasks)
}

fn send(bed: &mut Bed, caller: &str, report: TrafficReport) {
    let report = TrafficReport { elapsed_ns: 500_000_000, ..report };
    bed.step(vec![Input::Traffic { caller: caller.into(), report }]);
}

fn tell(bed: &mut Bed, caller: &str, task: &Task, traffic: TaskLoad) {
    let tasks = vec![TaskLoad { task_id: task.id.clone(), ..traffic }];
    send(bed, caller, TrafficReport { tasks, ..<_>::default() });
}

/// The last route that the nodes were sent of a task.
fn route(bed: &Bed, task: &Task) -> RouteBackend {
    let changes = bed.sent.iter().flat_map(|(_, message)| &message.changes).rev();
    let mut routes = changes.filter_map(|change| match &change.item {
        Some(Item::Backend(backend)) if backend.task_id == task.id => Some(backend),
        _ => None,
    });
    routes.next().unwrap().clone()
}

fn flooded() -> TaskLoad {
    TaskLoad { forged_rate: 1_000, ..<_>::default() }
}

#[test]
fn only_tasks_that_accept_cookies_get_them_until_the_flood_has_been_quiet() {
    let (mut bed, tasks) = deployed(Bed::upgraded(2), false);
    let [one, other] = [&tasks[0], &tasks[1]];
    tell(&mut bed, &other.node_id, one, flooded());
    assert_eq!(bed.service("web").syn_flood, None, "a node speaks only for its own tasks");
    tell(&mut bed, &one.node_id, one, flooded());
    let cookie_key = bed.service("web").cookie_key_id().unwrap();
    let hidden = bed.service("web").redacted().syn_flood.unwrap().key.unwrap();
    assert_eq!((hidden.low, hidden.high), (0, 0));
    assert!(!route(&bed, one).gets_cookies);
    tell(&mut bed, &one.node_id, one, TaskLoad { cookie_key, ..<_>::default() });
    tell(&mut bed, &other.node_id, other, TaskLoad { cookie_key: !cookie_key, ..<_>::default() });
    assert_eq!([one, other].map(|it| route(&bed, it).gets_cookies), [true, false]);

    let service_id = bed.service("web").id;
    let mut pass = |halves, cookies, connections| {
        for _ in 0..halves {
            bed.pass(HALF_SECOND);
            let traffic = CookieTraffic { service_id: service_id.clone(), cookies, connections };
            send(&mut bed, "n1", TrafficReport { cookies: vec![traffic], ..<_>::default() });
        }
        (bed.service("web").syn_flood, route(&bed, one).gets_cookies)
    };
    assert!(pass(60, 1_010, 10).1);
    assert!(pass(19, 5_000, 5_000).1);
    let (ended, gets_cookies) = pass(1, 0, 0);
    let ended = ended.unwrap();
    assert!(!gets_cookies);
    assert_eq!((ended.duration().as_secs(), ended.forged, ended.peak_rate), (30, 60_500, 2_000));
    assert_eq!(pass(119, 0, 0).0, Some(ended));
    assert_eq!(pass(1, 0, 0).0, None);
}

#[test]
fn no_flood_begins_while_a_node_has_an_older_release() {
    let mut bed = Bed::upgraded(2);
    bed.open_at_level("n2", shoal_api::features::OLDEST_LEVEL);
    let (mut bed, tasks) = deployed(bed, false);
    tell(&mut bed, &tasks[0].node_id, &tasks[0], flooded());
    assert_eq!(bed.service("web").syn_flood, None);
}

#[test]
fn shares_follow_the_open_connections_without_a_write_and_return_when_reports_stop() {
    let (mut bed, tasks) = deployed(Bed::upgraded(2), true);
    bed.pass(Duration::from_secs(5));
    let index = bed.store.index();
    for (task, open) in tasks.iter().zip([100, 0]) {
        tell(&mut bed, &task.node_id, task, TaskLoad { open, ..<_>::default() });
    }
    let percents = |bed: &Bed| Vec::from_iter(tasks.iter().map(|it| route(bed, it).load_percent));
    bed.pass(HALF_SECOND);
    assert_eq!(percents(&bed), [1, 200]);
    bed.pass(Duration::from_secs(4));
    assert_eq!((percents(&bed), bed.store.index()), (vec![0, 0], index));
}
