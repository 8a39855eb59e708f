//! Containers that users start with a node's Docker Engine, on networks of the cluster.
//!
//! Each has a task on its node, for as long as it runs: the allocator gives that its addresses, all
//! nodes learn the way to them, and the reaper removes it after its end. It belongs to no service,
//! so nothing replaces it. Unlike other tasks', its networks may change while it runs.
//!
//! Source: `SwarmKit`, manager/resourceapi/allocator.go.

use shoal_api::id::IdSource;
use shoal_api::limits::MOST_ATTACHED;
use shoal_api::validate;
use shoal_api::{AttachWrite, Network, NetworkSpec, NodeAvailability, Task, TaskState, TaskStatus};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::ipam::allocator::may_change_networks;
use crate::ipam::pool::Subnet;
use crate::nodes::node_input;
use crate::refusal::Refusal;
use crate::writes::networks::check_beside;

/// Stages the task of a container that begins, or other networks for one that runs.
pub(crate) fn attach(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    write: AttachWrite,
) -> Result<WriteAnswer, Refusal> {
    let request = write.request.unwrap_or_default();
    let spec = node_input::attached_spec(&*request.spec.ok_or(Refusal::Empty)?);
    validate::attached_container(&request.name, &spec)?;
    let missing = |what, id: &str| Refusal::NotFound { what, id: id.to_owned() };
    let node = draft.node(&write.node_id).ok_or_else(|| missing("node", &write.node_id))?;
    if request.task_id.is_empty() && node.availability() != NodeAvailability::Active {
        let word = node.availability().word();
        return Err(Refusal::NodeTakesNothing { name: node.hostname().to_owned(), word });
    }
    let mut networks = Vec::new();
    for wanted in &spec.networks {
        let network = draft.network_named(&wanted.target);
        let network = network.ok_or_else(|| missing("network", &wanted.target))?;
        if !is_attachable(network) {
            return Err(Refusal::NotAttachable { name: network.name().to_owned() });
        }
        if network.spec.as_ref().is_some_and(NetworkSpec::is_encrypted) && !node.has_wireguard() {
            return Err(Refusal::NoWireguard { node: node.hostname().to_owned() });
        }
        check_beside(&networks, network, &wanted.target)?;
        networks.push(network);
    }
    if !request.task_id.is_empty() {
        let is_its_own = draft.task(&request.task_id).is_some_and(|task| {
            task.node_id == write.node_id
                && task.attached_container() == Some(&spec.attached_container)
                && may_change_networks(task)
        });
        if !is_its_own {
            return Err(missing("task", &request.task_id));
        }
        let held = draft.task(&request.task_id).map_or(&[][..], |task| &task.attachments);
        for network in &networks {
            if held.iter().all(|attachment| attachment.network_id != network.id) {
                check_room(draft, network)?;
            }
        }
        let networks: Vec<String> = networks.iter().map(|network| network.id.clone()).collect();
        // The allocator adds what is missing.
        draft.edit_task(&request.task_id, |task| {
            task.attachments.retain(|attachment| networks.contains(&attachment.network_id));
            task.spec = Some(spec.into());
        });
        return Ok(WriteAnswer::Task(request.task_id));
    }
    let attached = draft.tasks_of_node(&node.id).filter(|task| task.attached_container().is_some());
    if attached.count() >= MOST_ATTACHED {
        return Err(Refusal::TooManyAttached { name: node.hostname().to_owned() });
    }
    networks.iter().try_for_each(|network| check_room(draft, network))?;
    let id = draft.fresh_id(ids);
    let status = TaskStatus {
        state: TaskState::New.into(),
        timestamp_ns: draft.now().nanos(),
        message: "created".into(),
        ..TaskStatus::default()
    };
    draft.put(Task {
        id: id.clone(),
        spec: Some(spec.into()),
        service_name: request.name,
        node_id: write.node_id,
        status: Some(status),
        desired_state: TaskState::Running.into(),
        ..Task::default()
    });
    Ok(WriteAnswer::Task(id))
}

/// Refuses a network on which the container would wait in vain. The address of a task that has
/// ended, or is to end, is worth waiting for, unless another container waits for it.
fn check_room(draft: &Draft<'_>, network: &Network) -> Result<(), Refusal> {
    let Some(subnet) = Subnet::of(network) else { return Ok(()) };
    let is_ending = |id: &str| {
        draft.task(id).is_some_and(|task| {
            task.state().is_terminal() || task.desired_state() > TaskState::Complete
        })
    };
    // Containers belong to no service.
    let waiting = draft.tasks_of_service("").filter(|task| awaits_address(draft, task, network));
    let mut available = subnet.holders(draft).filter(|holder| holder.is_none_or(is_ending));
    if available.nth(waiting.count()).is_some() {
        return Ok(());
    }
    let (name, subnet) = (network.name().to_owned(), subnet.cidr().to_string());
    Err(Refusal::NoAddressForContainer { name, subnet })
}

fn awaits_address(draft: &Draft<'_>, task: &Task, network: &Network) -> bool {
    let mut wanted = task.spec.iter().flat_map(|spec| &spec.networks);
    !task.state().is_terminal()
        && task.desired_state() == TaskState::Running
        && task.attachments.iter().all(|it| it.network_id != network.id)
        && wanted.any(|it| draft.network_named(&it.target).is_some_and(|it| it.id == network.id))
}

fn is_attachable(network: &Network) -> bool {
    network.spec.as_ref().is_some_and(|spec| spec.attachable)
}
