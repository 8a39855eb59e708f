//! Decides from the store whether a caller may write.

use shoal_api::{Caller, write};
use shoal_control::Store;
use tonic::Status;

use super::status;

/// Looks at the author of a write again, where the store is complete: at the leader. The manager
/// that took the call may have lagged.
///
/// # Errors
/// The author is no manager, or asks for a certificate of another node.
pub fn may_write(store: &Store, caller: &Caller, kind: &write::Write) -> Result<(), Status> {
    if store.cluster().is_none() {
        // There is nothing yet, and control says so.
        return Ok(());
    }
    match kind {
        // Its token speaks for it.
        write::Write::Join(_) => Ok(()),
        write::Write::Renew(renew) if renew.node_id == caller.node_id => Ok(()),
        write::Write::Renew(renew) => Err(status::another_node(&caller.node_id, &renew.node_id)),
        _ if was_removed(store, &caller.node_id) => Err(status::removed(&caller.node_id)),
        // For a container of its own.
        write::Write::Attach(attach) if attach.node_id == caller.node_id => Ok(()),
        write::Write::Attach(attach) => Err(status::another_node(&caller.node_id, &attach.node_id)),
        _ if !is_manager(store, &caller.node_id) => Err(status::not_a_manager(&caller.node_id)),
        _ => Ok(()),
    }
}

pub(super) fn was_removed(store: &Store, node_id: &str) -> bool {
    store.cluster().is_some_and(|cluster| cluster.removed_nodes.contains_key(node_id))
}

pub(super) fn is_manager(store: &Store, node_id: &str) -> bool {
    store.node(node_id).is_some_and(|node| node.manager.is_some())
}
