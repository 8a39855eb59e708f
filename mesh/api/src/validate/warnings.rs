//! Settings that are accepted, as Docker accepts them, though they have no effect.

use std::fmt;

use super::restrictions::is_mistaken_for_encryption;
use crate::encryption::OPTION;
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
        let text = "Traefik ignores the canary's traffic share: make it use the virtual IP, with \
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
            let text = "CMD-SHELL runs only its first argument: write the command as one string";
            warn(&["healthcheck", "test"], text.to_owned());
        }
        [kind, ..] if !matches!(kind.as_str(), "NONE" | "CMD" | "CMD-SHELL") => {
            // Without the command, which may hold a password.
            let text = "the health check is off: put CMD or CMD-SHELL before its command";
            warn(&["healthcheck", "test"], text.to_owned());
        }
        _ => {}
    }
    warnings
}

/// The warnings about a network's spec.
#[must_use]
pub fn network_warnings(spec: &NetworkSpec) -> Vec<Warning> {
    let idle = spec.options.keys().filter(|name| ![MTU_OPTION, OPTION].contains(&name.as_str()));
    let warning = |name: &String| {
        let mut text = format!("the network option {name:?} has no effect");
        if is_mistaken_for_encryption(spec, name) {
            text += &format!(", so the network is not encrypted: the option is {OPTION:?}");
        }
        Warning { keys: &["driver_opts"], text }
    };
    idle.map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_option_for_encryption_is_said_to_leave_the_network_in_the_clear() {
        let warnings = |names: &[&str]| {
            let options = names.iter().map(|&name| (name.to_owned(), String::new())).collect();
            let warnings = network_warnings(&NetworkSpec { options, ..NetworkSpec::default() });
            warnings.into_iter().map(|warning| warning.text).collect::<String>()
        };
        for name in ["encrypt", "Encrypted", "encryption", "secure"] {
            assert!(warnings(&[name]).ends_with("not encrypted: the option is \"encrypted\""));
            assert!(warnings(&[name, OPTION]).ends_with("has no effect"));
        }
        assert!(warnings(&["mtu"]).ends_with("has no effect"));
        assert_eq!(warnings(&[OPTION]), "");
    }
}
