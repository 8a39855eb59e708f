//! Warnings about the tasks that a node's volumes keep on it.

use anyhow::Result;
use shoal_api::constraint::matching;
use shoal_api::{Node, NodeAvailability, NodeRole, Task, TaskState};
use shoal_client::Client;
use shoal_client::volume::locations;

/// Names the tasks that stay on a node that was drained, or no longer meets their constraints.
pub(super) async fn after_update(client: &Client, mut node: Node) -> Result<Vec<String>> {
    let mut tasks = client.tasks_of(&[], &[&node.id]).await?;
    tasks.retain(|task| {
        !task.bound_volumes.is_empty()
            && task.desired_state() <= TaskState::Complete
            && !task.state().is_terminal()
    });
    if tasks.is_empty() {
        return Ok(Vec::new());
    }
    // A demotion takes a moment.
    if node.role() == NodeRole::Worker {
        node.manager = None;
    }
    let services = client.services().await?;
    let warning = |task: &Task| {
        let spec = services.iter().find(|it| it.id == task.service_id)?.spec.as_ref()?;
        let why = match node.availability() {
            NodeAvailability::Drain => "is drained",
            _ if spec.placement().is_some_and(|it| !matching(it)(&node)) => {
                "does not meet its constraints"
            }
            _ => return None,
        };
        let all = task.bound_volumes.join(" ");
        let (task, node, volume) = (task.name(), node.hostname(), task.bound_volumes.first()?);
        Some(format!(
            "task {task} keeps running on {node}, which has its volume {volume}; if it stops, it \
             waits while the node {why}. To run it elsewhere, use `shoal volume move {volume} \
             NODE`, or `shoal volume abandon {all}` to start without the data"
        ))
    };
    Ok(tasks.iter().filter_map(warning).collect())
}

/// What services wait for after the forced removal of a node.
pub(super) async fn of_removal(client: &Client, node: &Node) -> Result<Vec<String>> {
    let mut copies = locations::list(client, &[]).await?;
    copies.retain(|copy| copy.node_id == node.id && !copy.remote);
    let services = if copies.is_empty() { Vec::new() } else { client.services().await? };
    let users = copies.iter().flat_map(|copy| {
        services
            .iter()
            .filter(|it| copy.binding(it.name()).is_some())
            .map(|it| (it.name(), &copy.name))
    });
    let node = node.hostname();
    Ok(users
        .map(|(service, volume)| {
            format!(
                "service {service} waits for volume {volume}, which was on {node}: import a backup \
                 and run `shoal volume move --use-existing {volume} NODE`, or start without the \
                 data with `shoal volume abandon {volume}`"
            )
        })
        .collect())
}
