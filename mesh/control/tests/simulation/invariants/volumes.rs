//! No task starts on an empty or outdated copy of a bound volume, unless a user has allowed it: by
//! abandoning the volume, removing its node, setting `reschedule_after`, or a new constraint. And
//! none starts while its volume is being moved.
//!
//! Where the data is follows here from the tasks that ran and the requests that were granted, not
//! from the stored bindings.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::update_volume_location_request::Action;
use shoal_api::{NodeState, Service, ServiceSpec, TaskState, UpdateVolumeLocationRequest};
use shoal_control::WriteAnswer;

use super::Commit;
use crate::oracle::{self, is_placed, is_wanted};
use crate::seen::Seen;

#[derive(Debug, Default)]
pub struct Memory {
    /// By the names of volume and service.
    data: BTreeMap<(String, String), Data>,
    /// The requests of the next commit, with the ids of the locations in their responses.
    granted: Vec<(UpdateVolumeLocationRequest, Vec<String>)>,
}

#[derive(Debug)]
struct Data {
    node: String,
    /// Those that the service has had all the time since its task was created.
    constraints: Vec<String>,
}

impl Memory {
    pub fn granted(&mut self, request: &UpdateVolumeLocationRequest, answer: &WriteAnswer) {
        let WriteAnswer::VolumeLocations(ids) = answer else { panic!("{answer:?}") };
        self.granted.push((request.clone(), ids.clone()));
    }

    fn follow_tasks(&mut self, commit: &Commit<'_>) {
        // A task that has begun to run counts, even if the same commit replaces it.
        let began = commit.tasks.iter().filter_map(|(before, task)| {
            let before =
                before.filter(|it| is_wanted(it) && it.evicted.is_empty() && !it.displaced)?;
            let runs = matches!(task.state(), TaskState::Running | TaskState::Complete);
            (runs && before.state() != task.state()).then_some(*task)
        });
        let running = commit.after.tasks().filter(|it| {
            it.state() == TaskState::Running
                && is_wanted(it)
                && it.evicted.is_empty()
                && !it.displaced
        });
        let mut running: Vec<_> = running.collect();
        running.sort_by_key(|task| task.running_at_ns);
        for task in began.chain(running) {
            let placement = task.spec.as_ref().and_then(|spec| spec.placement.clone());
            for volume in oracle::volumes(task) {
                let key = (volume, task.service_name.clone());
                if self.data.get(&key).is_none_or(|data| data.node != task.node_id) {
                    let constraints = placement.clone().unwrap_or_default().constraints;
                    let left = self
                        .data
                        .insert(key.clone(), Data { node: task.node_id.clone(), constraints });
                    // Jobs go along.
                    self.data.retain(|(volume, name), data| {
                        let is_left = *volume == key.0
                            && left.as_ref().is_some_and(|it| it.node == data.node);
                        !is_left
                            || commit
                                .after
                                .service_by_name(name)
                                .is_none_or(|it| !oracle::is_job(it))
                    });
                }
            }
        }
        for ((_, name), data) in &mut self.data {
            if let Some(service) = commit.after.service_by_name(name) {
                data.constraints.retain(|it| oracle::placement(service).constraints.contains(it));
            }
        }
    }

    fn follow_requests(&mut self, commit: &Commit<'_>, seen: &mut Seen) {
        for (request, ids) in self.granted.drain(..) {
            let find = |id: &String| {
                commit.after.volume_location(id).or_else(|| commit.before.volume_location(id))
            };
            for copy in ids.iter().filter_map(find) {
                self.data.retain(|(volume, _), data| match request.action {
                    _ if *volume != copy.name || data.node != request.node_id => true,
                    Some(Action::Abandon(_)) => {
                        seen.abandoned += 1;
                        false
                    }
                    Some(Action::CommitMove(_)) => {
                        seen.moved += 1;
                        data.node.clone_from(&copy.node_id);
                        true
                    }
                    _ => true,
                });
            }
        }
    }
}

pub fn check(commit: &Commit<'_>, memory: &mut Memory, seen: &mut Seen) {
    memory.follow_tasks(commit);
    memory.follow_requests(commit, seen);
    // Replicas that share a name are not bound.
    memory.data.retain(|(volume, name), _| {
        let is_shared = |store: &shoal_control::Store| {
            store.service_by_name(name).is_some_and(|it| it.replicas() > 1)
        };
        volume.starts_with("shard-") || !is_shared(commit.before) && !is_shared(commit.after)
    });
    for (before, task) in &commit.tasks {
        if !is_placed(task) || before.is_some_and(|it| it.state() >= TaskState::Assigned) {
            continue;
        }
        let service = commit.after.service(&task.service_id).expect("it is of a service");
        for volume in oracle::volumes(task) {
            let source = commit.after.source_of_move(&volume);
            let ends =
                source.and_then(|it| Some([&it.node_id, &it.moving.as_ref()?.target_node_id]));
            assert!(
                ends.is_none_or(|ends| !ends.contains(&&task.node_id)),
                "{} starts during a move",
                task.name()
            );
            let Some(data) = memory.data.get(&(volume.clone(), task.service_name.clone())) else {
                continue;
            };
            seen.rebound += 1;
            assert!(
                data.node == task.node_id || may_leave(commit, service, data),
                "{} got {}, but {volume} is on {}: {:?}",
                task.name(),
                task.node_id,
                data.node,
                commit.before.copies_of(&volume).collect::<Vec<_>>()
            );
        }
    }
}

fn may_leave(commit: &Commit<'_>, service: &Service, data: &Data) -> bool {
    let Some(node) = commit.after.node(&data.node) else { return true };
    let wait = service.spec.as_ref().and_then(ServiceSpec::reschedule_after_ns);
    let is_over =
        |wait| node.silent_since().unwrap_or_default() + Duration::from_nanos(wait) <= commit.now;
    let mut with_new_constraints = service.clone();
    let task = with_new_constraints.spec.get_or_insert_default().task.get_or_insert_default();
    task.placement.get_or_insert_default().constraints.retain(|it| !data.constraints.contains(it));
    node.state() == NodeState::Down && wait.is_some_and(is_over)
        || !oracle::meets(&with_new_constraints, node)
}
