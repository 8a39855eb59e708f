//! No ready node's kernel sends packets for an ended task to another task that has its address or
//! number now. A node that was down or silent may do so until it has its complete set.

use std::collections::BTreeMap;

use shoal_api::NodeState;
use shoal_control::Store;

use crate::agent::Agent;

pub fn check(store: &Store, agents: &[&Agent]) {
    let attachments = store.tasks().flat_map(|task| {
        let given = task.attachments.iter();
        given.map(|a| (a.address.split('/').next().unwrap_or_default(), a.backend, &task.id))
    });
    let (mut addresses, mut numbers) = (BTreeMap::new(), BTreeMap::new());
    for (address, number, task) in attachments {
        addresses.insert(address, task);
        numbers.insert(number, task);
    }
    for agent in agents {
        let ready = store.node(&agent.node).is_some_and(|node| node.state() == NodeState::Ready);
        if !ready || agent.was_down {
            continue;
        }
        for backend in agent.routes.backends.values() {
            let holder = addresses.get(backend.address.as_str());
            let same = |holder: &&&String| **holder == &backend.task_id;
            assert!(holder.is_none_or(|it| same(&it)), "{}: {backend:?}, {holder:?}", agent.node);
            let holder = numbers.get(&backend.number);
            assert!(holder.is_none_or(|it| same(&it)), "{}: {backend:?}, {holder:?}", agent.node);
        }
    }
}
