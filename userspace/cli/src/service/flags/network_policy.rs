//! The flags of a service's network policy.

use shoal_api::ServiceSpec;
use shoal_api::policy::{self, ALL, InvalidPolicy, NONE};

/// The rules that one flag has given, in canonical form.
#[derive(Clone, Debug, PartialEq)]
pub struct Rules(pub Vec<String>);

/// Reads the value of `--allow`.
pub fn allow(text: &str) -> Result<Rules, InvalidPolicy> {
    policy::allow_list(text).map(Rules)
}

/// Reads the value of `--egress`.
pub fn egress(text: &str) -> Result<Rules, InvalidPolicy> {
    policy::egress_list(text).map(Rules)
}

/// `--egress` and `--policy-mode`. `--allow` is one of the [lists](super::lists).
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// What the tasks may call outside their overlay networks, as one ordered list:
    /// '10.1.0.0/16:443, all:53/udp', 'deny 169.254.169.254, all', or none. The first rule that
    /// matches decides, and everything else is refused [default: all].
    #[arg(long, value_name = "RULES", value_parser = egress, action = clap::ArgAction::Append)]
    egress: Vec<Rules>,
    /// What happens to a call that --allow or --egress does not allow: enforce refuses it, and log
    /// only counts it for `shoal flows --summary` [default: enforce].
    #[arg(long = "policy-mode", value_name = "MODE", value_parser = policy::is_log_only)]
    logs_only: Option<bool>,
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        spec.edit_policy(|policy| {
            policy.logs_only = self.logs_only.unwrap_or(policy.logs_only);
            if !self.egress.is_empty() {
                policy.egress = self.egress.iter().flat_map(|it| it.0.clone()).collect();
            }
        });
    }
}

/// Edits the rules of `--allow`. The words `all` and `none` replace the list, and so does the first
/// rule after one of them.
pub fn edit_allowed(spec: &mut ServiceSpec, removed: &[Rules], added: &[Rules]) {
    let is_word = |rule: &String| rule == ALL || rule == NONE;
    let added = Vec::from_iter(added.iter().flat_map(|it| &it.0));
    let is_replaced = added.iter().any(|rule| is_word(rule));
    spec.edit_policy(|policy| {
        policy.allow.retain(|rule| {
            let is_removed = removed.iter().any(|it| it.0.contains(rule));
            !is_replaced && !is_removed && (added.is_empty() || !is_word(rule))
        });
        for rule in added {
            if !policy.allow.contains(rule) {
                policy.allow.push(rule.clone());
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_added_and_removed_and_a_word_replaces_them() {
        let mut spec = ServiceSpec::default();
        let mut edited = |removed: &[&str], added: &[&str]| {
            let [removed, added] =
                [removed, added].map(|it| Vec::from_iter(it.iter().map(|it| allow(it).unwrap())));
            edit_allowed(&mut spec, &removed, &added);
            spec.policy().allow.join(" ")
        };
        assert_eq!(edited(&[], &["none"]), "none");
        assert_eq!(edited(&[], &["api:80, web:81", "api:80/tcp"]), "api:80 web:81");
        assert_eq!(edited(&["api:80/tcp"], &["job"]), "web:81 job");
        assert_eq!(edited(&[], &["all"]), "all");
    }
}
