//! Slow starts: the steps that nodes are told, and the pace of an update.

use std::time::Duration;

use shoal_api::assignment_change::Item;

use super::update::{force, of, start_first};
use super::{Bed, spec};

#[test]
fn a_new_task_warms_up_in_steps_without_a_write_while_the_old_one_serves() {
    let (mut bed, mut web) = (Bed::upgraded(1), spec("web", 2, &[(8080, 80)]));
    web.edit_balancing(|it| it.slow_start_ns = 70_000_000_000);
    web.update = Some(start_first(1));
    bed.create(web).unwrap();
    bed.run_all("web");
    force(&mut bed);
    bed.run_all("web");
    let new = of(&bed, 2).remove(0).id;
    let cold = |bed: &Bed| {
        let mut changes = bed.sent.iter().flat_map(|(_, message)| &message.changes).rev();
        changes.find_map(|change| match &change.item {
            Some(Item::Backend(backend)) if backend.task_id == new => Some(backend.cold),
            _ => None,
        })
    };
    let stored = (bed.service("web"), bed.all("web"));
    for steps in (1..=7).rev() {
        assert_eq!((cold(&bed), of(&bed, 1).len(), of(&bed, 2).len()), (Some(steps), 2, 1));
        assert_eq!((bed.service("web"), bed.all("web")), stored);
        bed.pass(Duration::from_secs(10));
    }
    assert_eq!((cold(&bed), of(&bed, 1).len(), of(&bed, 2).len()), (Some(0), 1, 2));
}
