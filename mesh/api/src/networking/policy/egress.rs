//! The rules that say which addresses outside the overlay networks a task may call.
//!
//! The first rule of a list that matches decides. What no rule matches is refused.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnetwork::IpNetwork;

use super::error::{ALL, InvalidPolicy, NONE, words};
use super::ports::Ports;
use crate::deny_list;

/// The most rules of one service, and of the cluster.
pub const EGRESS_MAX: usize = 256;

/// The word before a rule that refuses what it matches.
const DENY: &str = "deny";

/// `[deny] DESTINATION[:PORTS]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EgressRule {
    /// Whether it refuses what it matches.
    pub denies: bool,
    /// `None` stands for `all`, which is every address of both families.
    pub network: Option<IpNetwork>,
    /// The destination's ports.
    pub ports: Ports,
}

impl EgressRule {
    /// Whether it matches every address of a network.
    #[must_use]
    pub fn has_network(&self, other: IpNetwork) -> bool {
        self.network.is_none_or(|own| own.prefix() <= other.prefix() && own.contains(other.ip()))
    }

    /// Whether it matches all that another rule matches.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.network.map_or_else(|| self.network.is_none(), |it| self.has_network(it))
            && self.ports.covers(other.ports)
    }

    /// The rule of a list that decides on a call, if one matches.
    #[must_use]
    pub fn deciding(rules: &[Self], address: IpAddr, ports: Ports) -> Option<Self> {
        let call = Self { denies: false, network: Some(address.into()), ports };
        rules.iter().copied().find(|rule| rule.covers(&call))
    }
}

impl FromStr for EgressRule {
    type Err = InvalidPolicy;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let target = text.strip_prefix(DENY).and_then(|it| it.strip_prefix(' '));
        let (denies, target) = (target.is_some(), target.unwrap_or(text));
        let (network, ports) = match target.strip_prefix('[').and_then(|it| it.split_once(']')) {
            Some((network, "")) => (network, None),
            Some((network, rest)) if rest.starts_with(':') => (network, rest.get(1..)),
            _ if target.matches(':').count() > 1 => (target, None),
            _ => target.split_once(':').map_or((target, None), |(a, b)| (a, Some(b))),
        };
        let network = match deny_list::network(network) {
            _ if network == ALL => None,
            Ok(network) => Some(network),
            Err(deny_list::InvalidDenied::NoNetwork(_)) => {
                return Err(InvalidPolicy::rule(
                    text,
                    "use an IP address, a CIDR or all, as in 10.1.0.0/16:443 or \
                     [2001:db8::/32]:443. A rule cannot name a host",
                ));
            }
            Err(deny_list::InvalidDenied::HostBits { meant, .. }) => {
                let why =
                    format!("the network has host bits set: use {meant}, or the address alone");
                return Err(InvalidPolicy::rule(text, &why));
            }
            Err(why) => return Err(InvalidPolicy::rule(text, &why.to_string())),
        };
        let ports = Ports::after_colon(ports).map_err(|why| InvalidPolicy::rule(text, why))?;
        Ok(Self { denies, network, ports })
    }
}

impl fmt::Display for EgressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.denies {
            write!(f, "{DENY} ")?;
        }
        let Some(network) = self.network else { return self.ports.write_after(f, ALL) };
        let is_host = network == IpNetwork::from(network.ip());
        let text = if is_host { network.ip().to_string() } else { network.to_string() };
        if network.is_ipv6() && self.ports != Ports::All {
            self.ports.write_after(f, format_args!("[{text}]"))
        } else {
            self.ports.write_after(f, text)
        }
    }
}

/// Reads the value of the label `shoal.egress` or of a flag, and returns its rules in canonical
/// form.
///
/// # Errors
/// A rule cannot be read, or can have no effect.
pub fn egress_list(text: &str) -> Result<Vec<String>, InvalidPolicy> {
    let (mut words, mut rules) = (words(text), Vec::new());
    while let Some(word) = words.next() {
        rules.push(match word {
            NONE => NONE.to_owned(),
            DENY => {
                let target = words.next().unwrap_or_default();
                format!("{DENY} {target}").parse::<EgressRule>()?.to_string()
            }
            word => word.parse::<EgressRule>()?.to_string(),
        });
    }
    if rules.is_empty() {
        return Err(InvalidPolicy::Empty { example: "10.1.0.0/16:443" });
    }
    egress_rules(&rules).map(|_| rules)
}

/// Reads a stored list. `None` means that it restricts nothing.
///
/// # Errors
/// A rule cannot be read, or can have no effect.
pub fn egress_rules(stored: &[String]) -> Result<Option<Vec<EgressRule>>, InvalidPolicy> {
    let rules: Vec<EgressRule> = match stored {
        [] => return Ok(None),
        [only] if only == ALL => return Ok(None),
        [only] if only == NONE => return Ok(Some(Vec::new())),
        _ if stored.len() > EGRESS_MAX => return Err(InvalidPolicy::TooMany { most: EGRESS_MAX }),
        _ if stored.iter().any(|it| it == NONE) => {
            return Err(InvalidPolicy::NotAlone { word: NONE.to_owned() });
        }
        _ => stored.iter().map(|it| it.parse()).collect::<Result<_, _>>()?,
    };
    if rules.iter().all(|rule| rule.denies) {
        return Err(InvalidPolicy::OnlyDenies);
    }
    for (at, rule) in rules.iter().enumerate() {
        let first = rules[..at].iter().find(|earlier| earlier.covers(rule));
        if let Some(earlier) = first.filter(|earlier| earlier.denies != rule.denies) {
            let (rule, earlier) = (rule.to_string(), earlier.to_string());
            return Err(InvalidPolicy::Shadowed { rule, earlier });
        }
    }
    Ok(Some(rules))
}
