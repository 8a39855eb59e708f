//! `task stop`, `task start` and `task restart`.

use std::time::Duration;

use shoal_api::write::Write;
use shoal_api::{
    RestartCondition, ServiceMode, ServiceSpec, SlotAction, TaskState, UpdateSlotRequest,
    UpdateState,
};

use super::members::{has_version, members, release, run};
use super::replicated::{change_leader, slots};
use super::update::{force, status};
use super::{Bed, spec};
use SlotAction::{Restart, Start, Stop};

impl Bed {
    /// Acts on a slot of `web`.
    pub(super) fn act_on(
        &mut self,
        slot: u64,
        action: SlotAction,
        force: bool,
    ) -> Result<(), String> {
        let request =
            UpdateSlotRequest { service_id: "web".into(), slot, action: action.into(), force };
        self.write(Write::UpdateSlot(request)).map(drop).map_err(|refusal| refusal.to_string())
    }
}

#[test]
fn a_stopped_member_stays_stopped_and_starts_again_on_its_volume() {
    let mut bed = members(3);
    let nodes = bed.nodes_of("web");
    bed.act_on(2, Stop, false).unwrap();
    run(&mut bed, &[]);
    release(&mut bed, "2");
    assert_eq!(status(&bed).awaited_members, "web.2 (stopped)");
    force(&mut bed);
    run(&mut bed, &[]);
    assert_eq!(status(&bed).state(), UpdateState::Completed);
    change_leader(&mut bed);
    assert_eq!(slots(&bed.live("web")), [1, 3]);

    bed.act_on(2, Start, false).unwrap();
    run(&mut bed, &[]);
    assert_eq!((run(&mut bed, &[]), bed.nodes_of("web")), (3, nodes));
    assert!(bed.live("web").iter().all(|task| has_version(task, "2")));
}

#[test]
fn a_stopped_slot_without_any_task_keeps_its_number() {
    let mut bed = Bed::upgraded(1);
    let mut web = spec("web", 3, &[]);
    super::volumes::constrain(&mut web, &["node.id==none"]);
    bed.create(web).unwrap();
    bed.act_on(2, Stop, false).unwrap();
    change_leader(&mut bed);
    assert_eq!(slots(&bed.all("web")), [1, 3]);
    bed.update("web", |spec| spec.replicas = 4).unwrap();
    assert_eq!(slots(&bed.all("web")), [1, 3, 4]);
    bed.act_on(2, Start, false).unwrap();
    assert_eq!(slots(&bed.live("web")), [1, 2, 3, 4]);
}

#[test]
fn a_restart_stops_first_and_ignores_the_restart_policy() {
    let mut web = spec("web", 1, &[]);
    let policy = web.task.as_mut().unwrap().restart.get_or_insert_default();
    policy.set_condition(RestartCondition::None);
    let mut bed = Bed::upgraded(1);
    let first = bed.deploy(web);
    bed.act_on(1, Start, false).unwrap();
    assert_eq!(bed.wanted("web"), first, "it has a task");
    bed.act_on(1, Restart, false).unwrap();
    bed.pass(Duration::from_secs(1));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Ready);
    bed.converge("web");
    bed.report(&bed.live("web")[0].clone(), TaskState::Failed);
    assert_eq!(bed.live("web"), []);
    bed.act_on(1, Start, false).unwrap();
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Running);
}

#[test]
fn a_second_member_stops_only_by_force() {
    let mut bed = members(3);
    bed.act_on(3, Stop, false).unwrap();
    bed.act_on(3, Stop, false).unwrap();
    let text = "web.1 cannot stop while other members are unavailable: web.3 (stopped). Recover \
                them first, or use --force";
    for action in [Stop, Restart] {
        assert_eq!(bed.act_on(1, action, false).unwrap_err(), text);
    }
    bed.act_on(1, Stop, true).unwrap();
    assert_eq!(bed.service("web").stopped_slots, [1, 3]);
}

#[test]
fn a_scale_down_forgets_that_a_removed_slot_was_stopped() {
    let mut bed = members(3);
    bed.act_on(3, Stop, false).unwrap();
    bed.update("web", |spec| spec.replicas = 2).unwrap();
    assert_eq!((slots(&bed.live("web")), bed.service("web").stopped_slots), (vec![1, 2], vec![]));
    bed.update("web", |spec| spec.replicas = 3).unwrap();
    assert_eq!(slots(&bed.live("web")), [1, 2, 3]);
}

#[test]
fn only_a_slot_of_a_replicated_service_is_stopped_and_only_by_managers_that_can_store_it() {
    let mut bed = members(2);
    assert_eq!(bed.act_on(3, Stop, false).unwrap_err(), "task web.3 not found");
    bed.open_at_level("n1", 5);
    assert!(bed.act_on(1, Stop, false).unwrap_err().contains("needs a newer release"));
    let mut bed = Bed::upgraded(1);
    bed.deploy(ServiceSpec { mode: ServiceMode::Global.into(), ..spec("web", 0, &[]) });
    assert!(bed.act_on(0, Stop, false).unwrap_err().contains("is not in replicated mode"));
}
