//! One line of `iptables-save`, and whether it matches the first packet of a connection.
//!
//! A rule does not say which interfaces and addresses are the containers', so Docker's defaults are
//! assumed. Every option that is not known here makes the match uncertain.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use shoal_api::policy::Ports;
use shoal_api::{Protocol, deny_list};

use crate::addresses::contains;

pub(crate) const CHAIN: &str = "DOCKER-USER";
/// The bridges of Swarm's tasks and of plain containers.
pub(crate) const BRIDGES: [&str; 2] = ["docker_gwbridge", "docker0"];
/// Where Docker puts the subnets of those bridges.
const CONTAINERS: [IpNetwork; 2] = [
    IpNetwork::V4(Ipv4Network::new_checked(Ipv4Addr::new(172, 16, 0, 0), 12).expect("it is valid")),
    IpNetwork::V6(
        Ipv6Network::new_checked(Ipv6Addr::from_bits(0xfd << 120), 8).expect("it is valid"),
    ),
];
/// The modules that match nothing but their options.
const MODULES: [&str; 6] = ["tcp", "udp", "multiport", "conntrack", "state", "comment"];

/// The match of several conditions is the least of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    No,
    Maybe,
    Yes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From a client to a published port.
    Inbound,
    /// From a container to an external address.
    Outbound,
}

/// A class of new connections that no rule tells apart.
#[derive(Clone, Copy)]
pub(crate) struct Connection<'a> {
    pub(crate) direction: Direction,
    pub(crate) bridge: &'a str,
    pub(crate) uplink: &'a str,
    /// The external address is in this network, and in no smaller one that a rule names.
    pub(crate) remote: IpNetwork,
    /// `All` stands for the protocols other than TCP and UDP.
    pub(crate) ports: Ports,
}

#[derive(Debug)]
pub(crate) enum Target {
    Accept,
    Refuse,
    Return,
    /// The rule logs or counts, or drops only packets that belong to no connection.
    Harmless,
    /// A chain, or a target that is not known here.
    Other(String),
}

#[derive(Debug)]
pub(crate) enum Condition {
    Source(IpNetwork),
    Destination(IpNetwork),
    /// The destination before NAT.
    OriginalDestination(IpNetwork),
    Input(String),
    Output(String),
    /// `None` is a protocol other than TCP and UDP.
    Protocol(Option<Protocol>),
    Ports(Vec<(u16, u16)>),
    /// Only connections to published ports have their destination translated.
    Inbound,
    Constant(Match),
}

#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) chain: String,
    /// Each has whether it is negated.
    pub(crate) conditions: Vec<(bool, Condition)>,
    pub(crate) target: Target,
}

impl From<bool> for Match {
    fn from(is_match: bool) -> Self {
        if is_match { Self::Yes } else { Self::No }
    }
}

impl Rule {
    /// Returns `None` for a line that is not a whole rule.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut words = words(line.strip_prefix("-A ")?)?.into_iter().peekable();
        let chain = words.next()?.to_owned();
        let (mut conditions, mut is_invalid) = (Vec::new(), false);
        let mut target = Target::Harmless;
        while let Some(word) = words.next() {
            let is_negated = word == "!";
            let option = if is_negated { words.next()? } else { word };
            if option == "--comment" {
                words.next()?;
                continue;
            }
            let is_value = |it: &&str| *it != "!" && !it.starts_with('-');
            let values = Vec::from_iter(std::iter::from_fn(|| words.next_if(is_value)));
            match (option, &values[..]) {
                ("-m", [module]) if MODULES.contains(module) => {}
                ("-j", [name]) => {
                    target = Target::of(name);
                    break;
                }
                ("-g", _) => return None,
                (option, values) => {
                    is_invalid |= !is_negated && values == ["INVALID"];
                    let unknown = Condition::Constant(Match::Maybe);
                    conditions.push((is_negated, Condition::of(option, values).unwrap_or(unknown)));
                }
            }
        }
        Some(Self { chain, conditions, target: if is_invalid { Target::Harmless } else { target } })
    }

    pub(crate) fn matches(&self, connection: &Connection<'_>) -> Match {
        let mut least = Match::Yes;
        for (is_negated, condition) in &self.conditions {
            match (condition.matches(connection), is_negated) {
                (Match::No, false) | (Match::Yes, true) => return Match::No,
                (Match::Maybe, _) => least = Match::Maybe,
                _ => {}
            }
        }
        least
    }

    pub(crate) fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.conditions.iter().filter_map(|(_, condition)| match condition {
            Condition::Input(name) | Condition::Output(name) => Some(name.as_str()),
            _ => None,
        })
    }
}

impl Target {
    fn of(name: &str) -> Self {
        match name {
            "ACCEPT" => Self::Accept,
            "DROP" | "REJECT" => Self::Refuse,
            "RETURN" => Self::Return,
            "LOG" | "NFLOG" | "TCPMSS" => Self::Harmless,
            name => Self::Other(name.to_owned()),
        }
    }
}

impl Condition {
    fn of(option: &str, values: &[&str]) -> Option<Self> {
        let has = |list: &str, word: &str| list.split(',').any(|it| it == word);
        let network = |text: &str| deny_list::network(text).ok();
        Some(match (option, values) {
            ("-s" | "--ctorigsrc", [text]) => Self::Source(network(text)?),
            ("-d", [text]) => Self::Destination(network(text)?),
            ("--ctorigdst", [text]) => Self::OriginalDestination(network(text)?),
            ("-i", [name]) => Self::Input((*name).to_owned()),
            ("-o", [name]) => Self::Output((*name).to_owned()),
            ("-p" | "--ctproto", ["tcp" | "6"]) => Self::Protocol(Some(Protocol::Tcp)),
            ("-p" | "--ctproto", ["udp" | "17"]) => Self::Protocol(Some(Protocol::Udp)),
            ("-p" | "--ctproto", [_]) => Self::Protocol(None),
            ("--dport" | "--dports" | "--ctorigdstport", [list]) => {
                Self::Ports(list.split(',').map(port_range).collect::<Option<_>>()?)
            }
            ("--ctstate" | "--state", [list]) => match (has(list, "NEW"), has(list, "DNAT")) {
                (false, _) if has(list, "SNAT") => return None,
                (false, true) => Self::Inbound,
                (is_new, _) => Self::Constant(is_new.into()),
            },
            ("--ctdir", [direction]) => Self::Constant((*direction == "ORIGINAL").into()),
            ("--tcp-flags", [mask, set]) => {
                Self::Constant((*set == if has(mask, "SYN") { "SYN" } else { "NONE" }).into())
            }
            _ => return None,
        })
    }

    fn matches(&self, connection: &Connection<'_>) -> Match {
        let Connection { direction, bridge, uplink, remote, ports } = *connection;
        let is_inbound = direction == Direction::Inbound;
        match (self, is_inbound) {
            (Self::Source(network), true)
            | (Self::Destination(network) | Self::OriginalDestination(network), false) => {
                contains(*network, remote).into()
            }
            (Self::Source(network), false) | (Self::Destination(network), true) => {
                let containers = CONTAINERS[usize::from(remote.is_ipv6())];
                match contains(*network, containers) {
                    false if contains(containers, *network) => Match::Maybe,
                    has_all => has_all.into(),
                }
            }
            // It is one of the host's addresses, or not.
            (Self::OriginalDestination(_), true) => Match::Maybe,
            (Self::Input(name), true) | (Self::Output(name), false) => names(name, uplink).into(),
            (Self::Input(name), false) | (Self::Output(name), true) => {
                if is_network_bridge(name) {
                    Match::Maybe
                } else {
                    names(name, bridge).into()
                }
            }
            (Self::Protocol(named), _) => match (named, ports) {
                (None, Ports::All) => Match::Maybe,
                (Some(named), Ports::Range(protocol, ..)) => (*named == protocol).into(),
                _ => Match::No,
            },
            (Self::Ports(ranges), _) => match ports {
                Ports::All => Match::No,
                Ports::Range(_, port, _) => {
                    ranges.iter().any(|(first, last)| (*first..=*last).contains(&port)).into()
                }
            },
            (Self::Inbound, _) => is_inbound.into(),
            (Self::Constant(constant), _) => *constant,
        }
    }
}

/// Whether a rule's interface is not one of Docker's.
pub(crate) fn is_uplink(pattern: &str) -> bool {
    !is_network_bridge(pattern) && !BRIDGES.iter().any(|bridge| names(pattern, bridge))
}

/// Whether it is the bridge of a network that a user has created, which only some containers use.
fn is_network_bridge(pattern: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|it| it.is_ascii_hexdigit());
    pattern == "br+" || pattern.strip_prefix("br-").is_some_and(|it| it == "+" || is_id(it))
}

fn names(pattern: &str, interface: &str) -> bool {
    pattern.strip_suffix('+').map_or(pattern == interface, |it| interface.starts_with(it))
}

fn port_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some((first.parse().ok()?, last.parse().ok()?))
}

/// Splits a line at the spaces outside of quotes, which the words keep. Returns `None` if a quote
/// is not closed.
fn words(line: &str) -> Option<Vec<&str>> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let separates = |it: char| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        it == ' ' && !is_quoted
    };
    let words = line.split(separates).filter(|it| !it.is_empty()).collect();
    (!is_quoted).then_some(words)
}
