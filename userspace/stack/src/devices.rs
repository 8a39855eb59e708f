//! Devices of a service: `devices`, and the GPUs that `gpus` or a reservation asks for.
//!
//! Swarm ignores `devices`, so files with it must deploy whatever it holds: its devices are
//! optional. Swarm refuses the other two keys, and their devices are required.
//!
//! Source: compose-spec, 05-services.md and deploy.md.

use shoal_api::{Device, validate};

use crate::at::{Error, Note};
use crate::fields::Fields;
use crate::node::Node;

/// The CDI kind that NVIDIA's toolkit gives GPUs.
const GPU: &str = "nvidia.com/gpu";

/// Reads `devices`, in the short form and in the long one.
pub(crate) fn read(fields: &mut Fields<'_>, notes: &mut Vec<Note>) -> Vec<Device> {
    let mut devices: Vec<Device> = Vec::new();
    fields.each_usable("devices", notes, |node| {
        let text = |key| node.text_of(key).unwrap_or_default().to_owned();
        let device = match node.as_text() {
            Some(short) => short.parse(),
            None => {
                let (source, target) = (text("source"), text("target"));
                let device =
                    Device { source, target, permissions: text("permissions"), optional: true };
                validate::device(&device).map(|()| device)
            }
        };
        let device = Device { optional: true, ..device.map_err(|why| why.to_string())? };
        // As with volumes, a later one takes the place of another.
        devices.retain(|other| !other.is_at_same_path(&device));
        devices.push(device);
        Ok(())
    });
    devices
}

/// Reads `gpus: all`, or a list like that of a reservation.
pub(crate) fn gpus(fields: &mut Fields<'_>) -> Result<Vec<Device>, Error> {
    match fields.take("gpus").and_then(Node::as_text) {
        Some("all") => Ok(vec![cdi(format!("{GPU}=all"))]),
        _ => requested(fields, "gpus"),
    }
}

/// Reads a list of requests for GPUs or CDI devices.
pub(crate) fn requested(fields: &mut Fields<'_>, key: &'static str) -> Result<Vec<Device>, Error> {
    let mut devices = Vec::new();
    for node in fields.list(key)? {
        let mut request = Fields::of(node, format!("{}: {key}", fields.what()))?;
        let is_cdi = request.word("driver", &[("nvidia", false), ("cdi", true)])? == Some(true);
        let mut names = request.texts("device_ids")?;
        let count = request.read("count", |text| match text {
            "all" | "-1" => Ok(None),
            _ => {
                text.parse::<u8>().map(Some).map_err(|_| format!("'{text}' is not all or a count"))
            }
        })?;
        // The device's CDI file says what it brings.
        request.texts("capabilities")?;
        request.end()?;
        match count.flatten() {
            _ if !names.is_empty() => {}
            _ if is_cdi => return Err(fields.fault(key, node, "'device_ids' is missing")),
            Some(count) => names.extend((0..count).map(|index| index.to_string())),
            None => names.push("all".to_owned()),
        }
        let qualified = |name| if is_cdi { name } else { format!("{GPU}={name}") };
        devices.extend(names.into_iter().map(qualified).map(cdi));
    }
    Ok(devices)
}

fn cdi(source: String) -> Device {
    Device { source, ..Device::default() }
}
