//! Network policies: who may call a service on its overlay networks, and what tasks may call
//! outside them. This module reads and checks rules; `shoal-routing` compiles them for the kernel.

mod allow;
mod calls;
mod egress;
mod error;
mod ports;

pub use self::allow::{ALLOW_MAX, AllowRule, Caller, Callers, allow_list};
pub use self::calls::{RECORDS_MAX, RecordKey};
pub use self::egress::{EGRESS_MAX, EgressRule, egress_list, egress_rules};
pub use self::error::{ALL, InvalidPolicy, NONE};
pub use self::ports::Ports;
use crate::{ClusterSpec, NetworkPolicy, Predefined, ServiceSpec};

/// [`RoutePolicy::number`](crate::RoutePolicy) of the cluster's egress rules.
pub const CLUSTER_NUMBER: u32 = 1 << 16;

static NO_POLICY: NetworkPolicy =
    NetworkPolicy { allow: Vec::new(), egress: Vec::new(), logs_only: false };

impl NetworkPolicy {
    /// Who may call the service. `None` means everybody. A list that cannot be read allows nobody.
    #[must_use]
    pub fn allow_rules(&self) -> Option<Vec<AllowRule>> {
        allow::allow_rules(&self.allow).unwrap_or(Some(Vec::new()))
    }

    /// Whether some callers are refused, or logged.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        restricts(&self.allow)
    }

    /// Whether it restricts anything.
    #[must_use]
    pub fn has_rules(&self) -> bool {
        self.is_closed() || restricts(&self.egress)
    }
}

/// Whether a stored list of either kind has an effect.
#[must_use]
pub fn restricts(rules: &[String]) -> bool {
    !rules.is_empty() && rules != [ALL]
}

/// Reads stored egress rules. `None` means that they restrict nothing. A list that cannot be read
/// allows nothing.
#[must_use]
pub fn egress_in_force(stored: &[String]) -> Option<Vec<EgressRule>> {
    egress_rules(stored).unwrap_or(Some(Vec::new()))
}

impl ServiceSpec {
    /// Its network policy, which is empty if it has none.
    #[must_use]
    pub fn policy(&self) -> &NetworkPolicy {
        self.policy.as_ref().unwrap_or(&NO_POLICY)
    }

    /// Changes its network policy. An empty one is not stored.
    pub fn edit_policy(&mut self, edit: impl FnOnce(&mut NetworkPolicy)) {
        edit(self.policy.get_or_insert_default());
        self.policy.take_if(|it| *it == NO_POLICY);
    }

    /// Whether its tasks are on an overlay network.
    #[must_use]
    pub fn has_overlay(&self) -> bool {
        self.predefined_network().is_none() && self.networks().iter().any(|it| !it.is_bridge())
    }
}

impl ClusterSpec {
    /// The egress rules of all tasks, as they are stored.
    #[must_use]
    pub fn egress(&self) -> &[String] {
        self.egress.as_ref().map_or(&[], |it| &it.rules)
    }
}

/// Reads `enforce` or `log`, and returns whether it is the latter.
///
/// # Errors
/// Another word.
pub fn is_log_only(word: &str) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_str() {
        "enforce" => Ok(false),
        "log" => Ok(true),
        _ => Err("use enforce or log".to_owned()),
    }
}

/// Checks that a service's policy can be read, and can apply.
pub(crate) fn check(spec: &ServiceSpec) -> Result<(), InvalidPolicy> {
    let NetworkPolicy { allow, egress, .. } = spec.policy();
    if allow::allow_rules(allow)?.is_some() && !spec.has_overlay() {
        return Err(InvalidPolicy::NoOverlay);
    }
    match egress_rules(egress)? {
        Some(_) if spec.predefined_network() == Some(Predefined::Host) => {
            Err(InvalidPolicy::HostNetwork)
        }
        Some(_) if spec.image().is_empty() => Err(InvalidPolicy::NoTasks),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
