//! One row for each external backend, in place of one for each of its forwarders.

use std::collections::BTreeMap;

use shoal_api::{Service, Task, TaskState};

/// More nodes are only counted.
const NAMES_MAX: usize = 3;

/// What a backend's row says instead of one forwarder's node and traffic.
pub(super) struct Merged {
    pub(super) nodes: String,
    pub(super) traffic: Option<String>,
}

/// Leaves one forwarder of each backend, which is one with a problem if there is any. Returns the
/// rest of their rows, by task id.
pub(super) fn merge(
    tasks: &mut Vec<Task>,
    node_name: impl Fn(&Task) -> String,
) -> BTreeMap<String, Merged> {
    let mut backends = BTreeMap::<_, Vec<Task>>::new();
    for task in tasks.extract_if(.., |it| it.is_forwarder()) {
        backends.entry((task.service_id.clone(), task.place())).or_default().push(task);
    }
    let mut merged = BTreeMap::new();
    for mut all in backends.into_values() {
        // Those that are replaced or have ended count only if there is no other.
        let standing =
            |it: &Task| (it.desired_state() <= TaskState::Running, !it.state().is_terminal());
        let best = all.iter().map(standing).max();
        all.retain(|it| Some(standing(it)) == best);
        all.sort_by_key(|it| (it.traffic().is_none(), it.error().is_none(), it.state()));
        let nodes = |tasks: &[&Task]| {
            let mut names = Vec::from_iter(tasks.iter().map(|it| node_name(it)));
            names.sort();
            names.dedup();
            if names.len() > NAMES_MAX { format!("{} nodes", names.len()) } else { names.join(",") }
        };
        let alike = Vec::from_iter(all.iter().filter(|it| it.traffic() == all[0].traffic()));
        let traffic = all[0].traffic().map(|word| match alike.len() == all.len() {
            true => word.to_owned(),
            false => format!("{word} on {}", nodes(&alike)),
        });
        merged.insert(all[0].id.clone(), Merged { nodes: nodes(&Vec::from_iter(&all)), traffic });
        tasks.push(all.swap_remove(0));
    }
    merged
}

/// The mark of a standby's row.
pub(super) fn standby(service: &Service, task: &Task) -> Option<String> {
    let address = task.external_backend()?;
    let server = service.servers().into_iter().find(|it| it.address == address)?;
    (server.standby != 0).then(|| format!("standby {}", server.standby))
}

#[cfg(test)]
mod tests {
    use shoal_api::{TaskCondition, TaskSpec, TaskStatus};

    use super::*;

    #[test]
    fn a_backend_names_the_nodes_whose_checks_it_fails() {
        let forwarder = |backend: &str, node: u32, condition: TaskCondition| Task {
            id: format!("{backend}@{node}"),
            node_id: format!("n{node}"),
            spec: Some(TaskSpec { external_backend: backend.into(), ..<_>::default() }.into()),
            status: Some(TaskStatus {
                state: TaskState::Running.into(),
                condition: condition.into(),
                ..<_>::default()
            }),
            ..Task::default()
        };
        let (ready, failing) = (TaskCondition::None, TaskCondition::NotReady);
        let mut tasks = vec![forwarder("a", 1, ready), forwarder("a", 2, failing)];
        tasks.extend((1..=4).map(|node| forwarder("b", node, failing)));
        let merged = merge(&mut tasks, |it| it.node_id.clone());
        let rows = tasks.iter().map(|it| (&*it.id, &merged[&it.id]));
        assert_eq!(
            Vec::from_iter(rows.map(|(id, it)| (id, &*it.nodes, it.traffic.as_deref()))),
            [("a@2", "n1,n2", Some("not ready on n2")), ("b@1", "4 nodes", Some("not ready"))]
        );
    }
}
