//! The differences between two specs of a service, in the words of a Compose file.

use shoal_api::ServiceSpec;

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
        ("networks", a.networks != b.networks),
        ("ports", old.endpoint != new.endpoint),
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
        assert_eq!(differences(&before, &spec("a", "b", 1)), ["other settings"]);
        assert_eq!(differences(&before, &before.clone().with_defaults()), [""; 0]);
    }
}
