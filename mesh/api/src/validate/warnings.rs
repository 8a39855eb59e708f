//! Settings that are accepted, as Docker accepts them, though they have no effect.

use std::fmt;

use crate::{MTU_OPTION, NetworkSpec, Node, ServiceSpec, constraint, generic_resource};

/// A setting that does not do what its author probably expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The keys that lead to it in a Compose file, from its service or network.
    pub keys: &'static [&'static str],
    /// What becomes of it, and what helps. Users' text in it is escaped.
    pub text: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The warnings about a service's spec.
#[must_use]
pub fn service_warnings(spec: &ServiceSpec) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let mut warn = |keys: &'static [&'static str], text| warnings.push(Warning { keys, text });
    let placement = spec.placement().cloned().unwrap_or_default();
    for spread in placement.preferences.iter().map(|preference| &preference.spread) {
        if constraint::spread_value(spread, &Node::default()).is_none() {
            let help = "use node.labels.NAME or engine.labels.NAME";
            let text = format!("the spread over {spread:?} has no effect: {help}");
            warn(&["deploy", "placement", "preferences"], text);
        }
    }
    if spec.mode().is_job() && spec.rollback.is_some() {
        warn(&["deploy", "rollback_config"], "a job's rollback config has no effect".to_owned());
    }
    let is_on = |end: &str| {
        let mut labels = spec.labels.iter().filter(|(key, _)| key.starts_with("traefik."));
        labels.any(|(key, value)| key.to_ascii_lowercase().ends_with(end) && value != "false")
    };
    if spec.balancing().canary != 0 && is_on(".server.port") && !is_on(".lbswarm") {
        let text = "Traefik gives a canary as much as any task: let it use the virtual IP, with \
                    the label traefik.swarm.lbswarm=true";
        warn(&["deploy", "labels"], text.to_owned());
    }
    let Some(task) = &spec.task else { return warnings };
    for name in task.networks.iter().flat_map(|network| network.driver_options.keys()) {
        warn(&["networks"], format!("the network's driver option {name:?} has no effect"));
    }
    for resource in task.reservations().iter().flat_map(|reserved| &reserved.generic) {
        if let Some(generic_resource::Value::Named(name)) = &resource.value {
            let kind = &resource.kind;
            let text = format!("tasks get any one resource of kind {kind:?}, not only {name:?}");
            warn(&["deploy", "resources"], text);
        }
    }
    let check = task.container.as_ref().and_then(|container| container.healthcheck.as_ref());
    match check.map_or(&[][..], |check| &check.test) {
        [kind, _, _, ..] if kind == "CMD-SHELL" => {
            let text = "CMD-SHELL runs only its first argument: write the command as one text";
            warn(&["healthcheck", "test"], text.to_owned());
        }
        [kind, ..] if !matches!(kind.as_str(), "NONE" | "CMD" | "CMD-SHELL") => {
            let text = format!("the health check is off: put CMD or CMD-SHELL before {kind:?}");
            warn(&["healthcheck", "test"], text);
        }
        _ => {}
    }
    warnings
}

/// The warnings about a network's spec.
#[must_use]
pub fn network_warnings(spec: &NetworkSpec) -> Vec<Warning> {
    let idle = spec
        .options
        .keys()
        .filter(|name| ![MTU_OPTION, crate::encryption::OPTION].contains(&name.as_str()));
    let warning = |name| Warning {
        keys: &["driver_opts"],
        text: format!("the network option {name:?} has no effect"),
    };
    idle.map(warning).collect()
}
