//! Attributes the changes of a batch to the users who asked for them.

use std::collections::BTreeMap;

use shoal_api::{Write, write};
use shoal_control::WriteAnswer;

/// For each pending write, by ticket: its user, and the object that it removes.
#[derive(Default)]
pub(super) struct Users(BTreeMap<u64, (String, Option<String>)>);

impl Users {
    pub(super) fn add(&mut self, ticket: u64, user: String, write: &Write) {
        let removed = match &write.write {
            _ if user.is_empty() => return,
            Some(write::Write::RemoveService(it)) => Some(&it.service_id),
            Some(write::Write::RemoveNode(it)) => Some(&it.node_id),
            Some(write::Write::RemoveNetwork(it)) => Some(&it.network_id),
            Some(write::Write::RemoveSecret(it)) => Some(&it.secret_id),
            Some(write::Write::RemoveConfig(it)) => Some(&it.config_id),
            Some(write::Write::RemoveAddress(it)) => Some(&it.address_id),
            _ => None,
        };
        self.0.insert(ticket, (user, removed.cloned()));
    }

    /// Forgets the writes that a step has decided. Returns the users of the accepted ones, by
    /// object id.
    pub(super) fn take(
        &mut self,
        accepted: &[(u64, WriteAnswer)],
        refused: impl Iterator<Item = u64>,
    ) -> BTreeMap<String, String> {
        use WriteAnswer::{Address, File, Network, Node, Service, Task, VolumeLocations};
        refused.for_each(|ticket| drop(self.0.remove(&ticket)));
        let mut users = BTreeMap::new();
        for (ticket, answer) in accepted {
            let Some((user, removed)) = self.0.remove(ticket) else { continue };
            let ids = match answer {
                Service(id) | Node(id) | Network(id) | Task(id) | File(_, id) | Address(id) => {
                    std::slice::from_ref(id)
                }
                VolumeLocations(ids) => ids,
                _ => removed.as_slice(),
            };
            users.extend(ids.iter().map(|id| (id.clone(), user.clone())));
        }
        users
    }
}
