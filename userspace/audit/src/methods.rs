//! Which gRPC methods are recorded.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};

static API: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(shoal_api::DESCRIPTORS).expect("it is generated"));

/// When a call is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// It changes something, reveals a secret, or is not known to be harmless.
    Always,
    /// Another node records what it leads to, so it counts only if its caller lacks the right.
    IfDenied,
    /// It enters a task or a network. If there is no such thing, the caller goes on elsewhere.
    IfFound,
    /// It reveals the join tokens unless it asks for none.
    IfWithTokens,
}

/// `None` for a method that only reads, and for those by which nodes keep the cluster running.
///
/// * `name` - as `Control/UpdateService`.
pub(crate) fn rule(name: &str) -> Option<Rule> {
    let is_harmless = match name.split_once('/')? {
        ("Proxy", "Open") | ("Leader", "Forward") => return Some(Rule::IfDenied),
        ("Local", "FindTask" | "PrepareContainer" | "ConnectContainer") => {
            return Some(Rule::IfFound);
        }
        ("Control", "GetCluster") => return Some(Rule::IfWithTokens),
        ("Raft" | "Dispatcher" | "LogBroker" | "ProxyBroker", _) => true,
        ("Ca", method) => method == "Renew",
        ("Leader", method) => matches!(method, "Announce" | "ReadIndex" | "Status" | "Overview"),
        ("Logs", method) => method == "Subscribe",
        ("Control", method) => CONTROL.contains(&method),
        ("Local", method) => LOCAL.contains(&method),
        ("Images", method) => matches!(method, "CheckLogin" | "Get" | "List" | "Resolve"),
        ("Runtime", method) => matches!(method, "CheckTasks" | "ListSockets" | "ListVolumes"),
        _ => false,
    };
    (!is_harmless).then_some(Rule::Always)
}

const CONTROL: [&str; 16] = [
    "CheckService",
    "Find",
    "GetConfig",
    "GetDenyList",
    "ListAddresses",
    "ListConfigs",
    "ListNetworks",
    "ListNodes",
    "ListSecrets",
    "ListServices",
    "ListTasks",
    "ListVolumeLocations",
    "Overview",
    "Status",
    "Summary",
    "Watch",
];

const LOCAL: [&str; 9] = [
    "CheckTunnel",
    "Explain",
    "Flows",
    "Info",
    "ListOwnTasks",
    "Metrics",
    "ProbeManagers",
    "ReadOwnLogs",
    "Traffic",
];

/// `None` if the API has no such method.
pub(crate) fn descriptor(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    API.get_service_by_name(&format!("shoal.v1.{service}"))?
        .methods()
        .find(|it| it.name() == method)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_method_is_recorded() {
        for name in ["Control/ListKeys", "Local/New", "Ca/New", "New/List"] {
            assert_eq!(rule(name), Some(Rule::Always), "{name}");
        }
    }

    #[test]
    fn no_method_whose_name_promises_a_change_or_a_key_is_listed_as_harmless() {
        let verbs = ["Create", "Update", "Remove", "Key", "Backup", "Export", "Send", "Stop"];
        let mut checked = 0;
        for service in API.services().filter(|it| it.name() != "Dispatcher") {
            for method in service.methods().filter(|it| verbs.iter().any(|v| it.name().contains(v)))
            {
                let name = format!("{}/{}", service.name(), method.name());
                assert_eq!(rule(&name), Some(Rule::Always), "{name}");
                assert_eq!(descriptor(&name), Some(method));
                checked += 1;
            }
        }
        assert!(checked > 25, "{checked}");
    }
}
