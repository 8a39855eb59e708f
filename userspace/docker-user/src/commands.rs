//! Expresses the chain's verdicts as egress rules, bans and the filters of services.

use std::cmp::Reverse;
use std::fmt;

use ipnetwork::IpNetwork;
use shoal_api::escape::shell_word;
use shoal_api::policy::{EgressRule, NONE, Ports, egress_list};
use shoal_api::validate::ALLOW_FROM_MAX;

use crate::addresses::{Addresses, EVERYWHERE};
use crate::rule::Direction;
use crate::verdicts::Verdicts;

/// One step that replaces rules. It is displayed as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The cluster's egress rules.
    Egress(Vec<String>),
    /// Entries of the cluster's deny list.
    Deny(Vec<IpNetwork>),
    /// The allow list of the services with these ports. If it is empty, no client is allowed.
    AllowFrom(PortSet, Vec<IpNetwork>),
    /// The deny list of the services with these ports.
    DenyFrom(PortSet, Vec<IpNetwork>),
}

/// Published ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortSet {
    /// These ports.
    Only(Vec<Ports>),
    /// All other ports.
    AllBut(Vec<Ports>),
}

impl Command {
    /// The ports that it is about, if it is about services.
    pub(crate) const fn ports(&self) -> Option<&PortSet> {
        match self {
            Self::AllowFrom(ports, _) | Self::DenyFrom(ports, _) => Some(ports),
            Self::Egress(_) | Self::Deny(_) => None,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = |before: &str, networks: &[IpNetwork]| -> String {
            networks.iter().flat_map(|it| [before.to_owned(), it.to_string()]).collect()
        };
        let (ports, flags) = match self {
            Self::Egress(rules) => {
                let rules = rules.join(", ");
                let rules = shell_word(&rules);
                return write!(f, "For outbound traffic, run `shoal update --egress {rules}`.");
            }
            Self::Deny(networks) => {
                let networks = each(" ", networks);
                return write!(f, "For all published ports, run `shoal deny add{networks}`.");
            }
            Self::AllowFrom(ports, networks) if networks.is_empty() => {
                return write!(f, "Do not publish {ports}, because the rules refuse every client.");
            }
            Self::AllowFrom(ports, networks) => (ports, each(" --allow-from-add ", networks)),
            Self::DenyFrom(ports, networks) => (ports, each(" --deny-from-add ", networks)),
        };
        write!(
            f,
            "For each service that publishes {ports}, run `shoal service update{flags} SERVICE`."
        )
    }
}

impl fmt::Display for PortSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Only(ports) | Self::AllBut(ports)) = self;
        let list = Vec::from_iter(ports.iter().map(Ports::to_string)).join(" or ");
        match self {
            Self::Only(_) => write!(f, "port {list}"),
            Self::AllBut(_) if ports.is_empty() => f.write_str("any port"),
            Self::AllBut(_) => write!(f, "a port other than {list}"),
        }
    }
}

/// The cluster's egress rules, or `None` if the cluster would not accept them.
pub(crate) fn egress(verdicts: &Verdicts) -> Option<Command> {
    let rows = rows(verdicts, Direction::Outbound);
    // What no rule matches is refused.
    let closed = vec![true; verdicts.ports.len()];
    let mut order = Vec::from_iter(0..rows.len());
    order.sort_by_key(|at| Reverse(verdicts.networks[*at].prefix()));
    let mut rules = Vec::new();
    for at in order {
        let (row, parent) = (&rows[at], verdicts.parent(at));
        let network = match parent {
            None if rows[0] == rows[1] && at == 1 => continue,
            None if rows[0] == rows[1] => None,
            _ => Some(verdicts.networks[at]),
        };
        // Only a rule without ports matches the other protocols, and it hides the parent's rules.
        let inherited = parent.map_or(&closed, |it| &rows[it]);
        let is_whole = row[0] != inherited[0];
        let otherwise = |ports: usize| if is_whole { row[0] } else { inherited[ports] };
        for denies in [true, false] {
            let ranges = merged(verdicts, |it| row[it] == denies && otherwise(it) != denies);
            rules.extend(ranges.into_iter().map(|ports| EgressRule { denies, network, ports }));
        }
        rules.extend(is_whole.then_some(EgressRule { denies: row[0], network, ports: Ports::All }));
    }
    let text = Vec::from_iter(rules.iter().map(EgressRule::to_string)).join(", ");
    egress_list(if rules.is_empty() { NONE } else { &text }).ok().map(Command::Egress)
}

/// The clients that belong on the cluster's deny list, and the filters that services need besides.
/// Returns `None` if a service would not accept its filter.
pub(crate) fn inbound(verdicts: &Verdicts) -> Option<(Addresses, Vec<Command>)> {
    let mut rows = rows(verdicts, Direction::Inbound);
    let mut banned = Vec::new();
    let is_closed = |row: &[bool]| !row[1..].contains(&false);
    for at in 0..rows.len() {
        // The filters need not mention a banned network, so it takes its parent's verdicts.
        if let Some(parent) = verdicts.parent(at)
            && is_closed(&rows[at])
            && !is_closed(&rows[parent])
        {
            banned.extend(verdicts.addresses(at).networks());
            rows[at] = rows[parent].clone();
        }
    }
    let column = |ports: usize| Vec::from_iter(rows.iter().map(|row| row[ports]));
    let columns = Vec::from_iter((0..verdicts.ports.len()).map(column));
    let networks = Vec::from_iter((0..rows.len()).map(|at| verdicts.addresses(at).networks()));
    let mut filters = Vec::new();
    for (at, column) in columns.iter().enumerate().skip(1) {
        if !column.contains(&true) || columns[1..at].contains(column) {
            continue;
        }
        let refused = networks.iter().zip(column).filter(|(_, is_refused)| **is_refused);
        let refused = Addresses::of(refused.flat_map(|(networks, _)| networks).copied());
        // The last ports of TCP and of UDP stand for those that no rule names.
        let last = columns.len() - 1;
        let ports = if columns[last / 2] == *column && columns[last] == *column {
            PortSet::AllBut(merged(verdicts, |it| columns[it] != *column))
        } else {
            PortSet::Only(merged(verdicts, |it| columns[it] == *column))
        };
        let is_allow_list = column[0] || column[1];
        let list =
            if is_allow_list { Addresses::of(EVERYWHERE).without(&refused) } else { refused };
        let list = Some(list.networks()).filter(|it| it.len() <= ALLOW_FROM_MAX)?;
        let command = if is_allow_list { Command::AllowFrom } else { Command::DenyFrom };
        filters.push(command(ports, list));
    }
    Some((Addresses::of(banned), filters))
}

/// Whether each class is refused, by network and ports.
fn rows(verdicts: &Verdicts, direction: Direction) -> Vec<Vec<bool>> {
    let row = |network: usize| {
        // Docker's containers seldom have IPv6, so the lack of rules for it does not ask for an
        // open IPv6. It is treated like the IPv4 addresses that no rule names.
        let network = if network == 1 && !verdicts.has_ipv6_rules { 0 } else { network };
        let is_refused = |ports| !verdicts.refusing(direction, network, ports).is_empty();
        (0..verdicts.ports.len()).map(is_refused).collect()
    };
    (0..verdicts.networks.len()).map(row).collect()
}

/// The chosen ranges of TCP and UDP, with neighbours joined.
fn merged(verdicts: &Verdicts, is_chosen: impl Fn(usize) -> bool) -> Vec<Ports> {
    let chosen = (1..verdicts.ports.len()).filter(|at| is_chosen(*at));
    let mut ranges = Vec::from_iter(chosen.map(|at| verdicts.ports[at]));
    ranges.dedup_by(|next, kept| match (*next, kept) {
        (Ports::Range(protocol, first, last), Ports::Range(own, _, end))
            if protocol == *own && *end == first - 1 =>
        {
            *end = last;
            true
        }
        _ => false,
    });
    ranges
}
