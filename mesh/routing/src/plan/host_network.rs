//! Frontends that screen the published ports of this node's tasks on the host network.
//!
//! Such a task is no backend, so its ports come from its own assignment. The kernel gets that
//! before the task starts, from managers of every release.

use std::collections::BTreeMap;

use shoal_api::{Task, TaskSpec, TaskState, single_ports};
use shoal_datapath::abi::{Frontend, HAS_BOUND};

use super::state::State;
use super::tables::Plan;
use super::tables::numbers;

impl State {
    /// This node's tasks that hold ports on the host network, by id.
    #[must_use]
    pub fn host_network_tasks(&self) -> &BTreeMap<String, Task> {
        &self.host_network_tasks
    }

    pub(super) fn follow_task(&mut self, task: &Task, remove: bool) {
        let Some(spec) = task.spec.as_ref().filter(|_| !remove && task.holds_host_network_ports())
        else {
            self.host_network_tasks.remove(&task.id);
            return;
        };
        // It is saved with the routes, which must not contain its environment or registry login.
        let spec = TaskSpec { networks: spec.networks.clone(), ..TaskSpec::default() };
        let kept = Task {
            id: task.id.clone(),
            service_id: task.service_id.clone(),
            desired_state: task.desired_state,
            ports: task.ports.clone(),
            spec: Some(spec.into()),
            ..Task::default()
        };
        self.host_network_tasks.insert(task.id.clone(), kept);
    }

    /// Without filters and floating IPs, a port gets no frontend, and so costs its packets nothing.
    pub(super) fn plan_host_network(&self, plan: &mut Plan) {
        let mut tasks: Vec<&Task> = self.host_network_tasks.values().collect();
        // An older leader does not say when a task has ended, so one that is to run wins the port.
        tasks.sort_by_key(|task| task.desired_state() <= TaskState::Complete);
        let mut frontends = BTreeMap::new();
        for task in tasks {
            let route = self.services.values().find(|it| it.service_id == task.service_id);
            let Some(route) = route else { continue };
            let Ok(service @ 1..) = u16::try_from(route.number) else { continue };
            // Only screening passes a packet on to the host.
            let floats = if self.addresses.is_empty() { 0 } else { HAS_BOUND };
            let (backend, flags) = (Frontend::HOST_NETWORK, self.screening(route) | floats);
            for (key, target_port) in single_ports(&task.ports).filter_map(|it| numbers(&it)) {
                frontends.insert(key, Frontend { service, target_port, backend, flags });
                if floats != 0 && task.desired_state() <= TaskState::Complete {
                    plan.floating.host_network_ports.insert(key);
                }
            }
        }
        for (key, frontend) in frontends.into_iter().filter(|(_, it)| it.flags != 0) {
            plan.frontends.entry(key).or_insert(frontend);
        }
    }
}
