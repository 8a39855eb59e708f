//! The spec of a node.

use shoal_api::{NodeAvailability, NodeRole};

use crate::convert::{mirror, word};
use crate::{Error, Texts};

mirror! {
    /// What an operator sets on a node.
    struct NodeSpec for NodeSpec {
        name: String = "Name";
        labels: Texts = "Labels" always;
        role: String = "Role", via NodeRole;
        availability: String = "Availability", via NodeAvailability;
    }
    check check_node;
}

/// An update that left out the role would demote a manager.
fn check_node(spec: &NodeSpec) -> Result<(), Error> {
    word::<NodeRole>(&spec.role)?;
    word::<NodeAvailability>(&spec.availability).map(drop)
}
