//! The devices of a container: `ContainerSpec.Devices`, which is Shoal's own.
//!
//! The names of the fields are those of a plain container's `HostConfig.Devices`.

use crate::Error;
use crate::convert::{Adapter, List, mirror};

mirror! {
    /// A device of the task's node, by its path or its CDI name.
    struct Device for Device {
        source: String = "PathOnHost";
        target: String = "PathInContainer";
        permissions: String = "CgroupPermissions";
        optional: bool = "Optional";
    }
}

/// Adapter for the devices. A missing list differs from an empty one: Docker's clients drop it.
pub(crate) struct Devices;

impl Adapter<Vec<shoal_api::Device>, Option<Vec<Device>>> for Devices {
    fn to_json(stored: Vec<shoal_api::Device>) -> Option<Vec<Device>> {
        (!stored.is_empty()).then(|| List::to_json(stored))
    }

    fn to_stored(json: Option<Vec<Device>>) -> Result<Vec<shoal_api::Device>, Error> {
        List::to_stored(json.unwrap_or_default())
    }
}
