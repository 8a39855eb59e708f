//! Shared volumes: the warning for a spec that lets two tasks write to one volume at a time.
//!
//! A node holds a task back only while its predecessor is being stopped. With start-first, that one
//! is still meant to run, so both have the volume. It is not refused: many programs can share one.

use shoal_api::{Mount, MountType, Predefined, ServiceSpec, UpdateOrder};

/// The warning, where a change brings it about.
///
/// * `before` - the spec until then, if there was one.
pub(super) fn warning(before: Option<&ServiceSpec>, now: &ServiceSpec) -> Option<String> {
    let (places, flags) = (written(now), starting_first(now));
    let (known_places, known_flags) =
        before.map(|spec| (written(spec), starting_first(spec))).unwrap_or_default();
    let is_known = places.iter().all(|place| known_places.contains(place))
        && flags.iter().all(|flag| known_flags.contains(flag));
    if places.is_empty() || flags.is_empty() || is_known {
        return None;
    }
    Some(format!(
        "WARNING: with start-first, an old task and the new one on its node write to {} at the \
         same time. A database needs {} stop-first.",
        places.join(" and "),
        flags.join(" stop-first and ")
    ))
}

/// The flags by which a new task starts beside the old one.
fn starting_first(spec: &ServiceSpec) -> Vec<&'static str> {
    // There the order is stop-first, whatever the spec says.
    if spec.predefined_network() == Some(Predefined::Host) {
        return Vec::new();
    }
    [("--update-order", spec.update_config()), ("--rollback-order", spec.rollback_config())]
        .into_iter()
        .filter(|(_, config)| config.order() == UpdateOrder::StartFirst)
        .map(|(flag, _)| flag)
        .collect()
}

/// The volumes and paths of the host to which a task and its successor both write.
fn written(spec: &ServiceSpec) -> Vec<String> {
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    let name = |mount: &Mount| {
        let source = &mount.source;
        let is_own =
            source.is_empty() || [".Task.ID", ".Task.Name"].iter().any(|it| source.contains(it));
        match mount.r#type() {
            _ if mount.read_only || is_own => None,
            MountType::Volume => Some(format!("volume {source}")),
            // A socket, as proxies have the Docker Engine's, holds no data.
            MountType::Bind if !source.ends_with(".sock") => Some(source.clone()),
            _ => None,
        }
    };
    container.iter().flat_map(|container| &container.mounts).filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, NetworkAttachmentConfig, TaskSpec, UpdateConfig};

    use super::*;
    use UpdateOrder::{StartFirst, StopFirst};

    fn mount(kind: MountType, source: &str) -> Mount {
        Mount { r#type: kind.into(), source: source.into(), ..Mount::default() }
    }

    fn spec(mount: Mount, orders: [UpdateOrder; 2]) -> ServiceSpec {
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let [update, rollback] =
            orders.map(|order| Some(UpdateConfig { order: order.into(), ..<_>::default() }));
        ServiceSpec { task: Some(task.into()), update, rollback, ..ServiceSpec::default() }
    }

    #[test]
    fn only_what_both_tasks_write_to_is_shared() {
        let of = |mount| written(&spec(mount, [StartFirst; 2]));
        assert_eq!(of(mount(MountType::Volume, "data")), ["volume data"]);
        assert_eq!(of(mount(MountType::Bind, "/srv/data")), ["/srv/data"]);
        for unshared in [
            Mount { read_only: true, ..mount(MountType::Volume, "data") },
            mount(MountType::Volume, ""),
            mount(MountType::Volume, "data-{{.Task.ID}}"),
            mount(MountType::Bind, "/var/run/docker.sock"),
            mount(MountType::Tmpfs, ""),
        ] {
            assert_eq!(of(unshared), [""; 0]);
        }
    }

    #[test]
    fn the_change_that_lets_a_task_start_first_is_told_which_flag_to_set() {
        let data = |orders| spec(mount(MountType::Volume, "data"), orders);
        let advice = |before: Option<&ServiceSpec>, now: &ServiceSpec| {
            warning(before, now).map(|text| text.split_once(" needs ").unwrap().1.to_owned())
        };
        let (update, both) = (data([StartFirst, StopFirst]), data([StartFirst; 2]));
        assert_eq!(advice(None, &data([StopFirst; 2])), None);
        assert_eq!(advice(None, &update).unwrap(), "--update-order stop-first.");
        let rollback = data([StopFirst, StartFirst]);
        assert_eq!(advice(None, &rollback).unwrap(), "--rollback-order stop-first.");
        let each = "--update-order stop-first and --rollback-order stop-first.";
        assert_eq!(advice(Some(&update), &both).unwrap(), each);
        assert_eq!(advice(Some(&both), &update), None, "it was said before");

        let mut on_host = both;
        let host = NetworkAttachmentConfig { target: "host".into(), ..<_>::default() };
        on_host.task.as_mut().unwrap().networks.push(host);
        assert_eq!(advice(None, &on_host), None);
    }
}
