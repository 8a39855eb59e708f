//! The differences between two specs of a service, in the words of a Compose file.

use shoal_api::{ServiceSpec, escape};

/// A spec with all that holds where it says nothing: other clients write down more of it.
fn whole(spec: &ServiceSpec) -> ServiceSpec {
    let task = spec.task.clone().map(|task| task.into_inner().normalized().into());
    let mut spec = ServiceSpec { task, ..spec.clone() }.with_defaults();
    let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
    for file in container.into_iter().flat_map(|it| it.secrets.iter_mut().chain(&mut it.configs)) {
        file.mode = Some(file.mode_bits());
    }
    spec
}

/// The keys whose values differ; empty where the specs mean the same.
pub fn differences(old: &ServiceSpec, new: &ServiceSpec) -> Vec<&'static str> {
    let (old, new) = (&whole(old), &whole(new));
    if old == new {
        return Vec::new();
    }
    let task = |spec: &ServiceSpec| spec.task.clone().unwrap_or_default().into_inner();
    let (a, b) = (task(old), task(new));
    let (c, d) = (a.container.clone().unwrap_or_default(), b.container.clone().unwrap_or_default());
    let ports =
        |spec: &ServiceSpec| spec.endpoint.clone().map(|it| (it.ports, it.port_names, it.mode));
    let affinity = |spec: &ServiceSpec| spec.endpoint.as_ref().map_or(0, |it| it.affinity);
    let parts = [
        ("image", c.image != d.image),
        ("entrypoint", c.command != d.command),
        ("command", c.args != d.args),
        ("environment", c.env != d.env),
        ("volumes", c.mounts != d.mounts),
        ("devices", c.devices != d.devices),
        ("security_opt", c.privileges != d.privileges),
        ("secrets", c.secrets != d.secrets),
        ("configs", c.configs != d.configs),
        ("healthcheck", c.healthcheck != d.healthcheck),
        ("labels", c.labels != d.labels || old.labels != new.labels),
        ("registry login", c.pull_options != d.pull_options),
        ("readiness check", a.readiness != b.readiness),
        ("networks", a.networks != b.networks),
        ("ports", ports(old).unwrap_or_default() != ports(new).unwrap_or_default()),
        ("filters", !old.access().has_filters_of(&new.access())),
        ("load balancing", old.balancing != new.balancing || affinity(old) != affinity(new)),
        ("network policy", old.policy != new.policy),
        ("autoscaling", old.autoscale != new.autoscale),
        ("schedule", old.schedule != new.schedule),
        ("logging", a.log_driver != b.log_driver),
        ("replicas", old.replicas != new.replicas),
        ("resources", a.resources != b.resources),
        ("placement", a.placement != b.placement),
        ("restart_policy", a.restart != b.restart),
        ("update_config", old.update != new.update),
        ("rollback_config", old.rollback != new.rollback),
    ];
    let differ: Vec<&str> =
        parts.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key).collect();
    if differ.is_empty() { vec!["other settings"] } else { differ }
}

/// The differences in one line, with the values of image and replicas. Others may be secret.
pub fn summary(old: &ServiceSpec, new: &ServiceSpec) -> String {
    let image = |spec: &ServiceSpec| {
        let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
        escape::terminal(container.map_or("", |it| &it.image)).into_owned()
    };
    let described = |key| match key {
        "image" => format!("image ({} -> {})", image(old), image(new)),
        "replicas" => format!("replicas ({} -> {})", old.replicas, new.replicas),
        _ => str::to_owned(key),
    };
    let all: Vec<String> = differences(old, new).into_iter().map(described).collect();
    if all.is_empty() { "nothing".to_owned() } else { all.join(", ") }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, TaskSpec};

    use super::*;

    #[test]
    fn changes_are_told_by_their_keys() {
        let spec = |image: &str, user: &str, replicas| {
            let container = ContainerSpec {
                image: image.into(),
                user: user.into(),
                ..ContainerSpec::default()
            };
            let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
            ServiceSpec { task: Some(task.into()), replicas, ..ServiceSpec::default() }
        };
        let before = spec("a", "", 1);
        assert_eq!(differences(&before, &before), [""; 0]);
        assert_eq!(differences(&before, &spec("b", "", 2)), ["image", "replicas"]);
        assert_eq!(summary(&before, &spec("b", "", 2)), "image (a -> b), replicas (1 -> 2)");
        assert_eq!(differences(&before, &spec("a", "b", 1)), ["other settings"]);
        assert_eq!(differences(&before, &before.clone().with_defaults()), [""; 0]);
    }
}
