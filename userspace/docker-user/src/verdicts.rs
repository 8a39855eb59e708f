//! Runs the chain for every class of new connections, and records which rules refuse each.
//!
//! Shoal's rules name no interface, so a class counts as refused if it is refused on any of them.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use shoal_api::Protocol;
use shoal_api::policy::Ports;

use crate::addresses::{Addresses, EVERYWHERE, contains};
use crate::rule::{
    BRIDGES, CHAIN, Condition, Connection, Direction, Match, Rule, Target, is_uplink,
};
use crate::saved::{COMMIT, DECLARE, IPV6};

/// The most steps of one translation. A worker chooses the rules that it reports.
const STEPS_MAX: usize = 4_000_000;
/// The most jumps in a row.
const DEPTH_MAX: usize = 8;

/// The position of a rule among the lines.
pub(crate) type Line = usize;

/// What the chain does to new connections.
pub(crate) struct Verdicts {
    /// The networks that rules name, after the two of [`EVERYWHERE`], from large to small. Each
    /// stands for its addresses that are in no smaller one.
    pub(crate) networks: Vec<IpNetwork>,
    /// `All`, which stands for other protocols, and then the ranges of TCP and of UDP in order.
    pub(crate) ports: Vec<Ports>,
    /// The rules that may refuse more than these verdicts do.
    pub(crate) lost_refusals: BTreeSet<Line>,
    /// The rules that may allow what these verdicts refuse.
    pub(crate) lost_exceptions: BTreeSet<Line>,
    pub(crate) has_ipv6_rules: bool,
    /// The rules that refuse a class, by direction, network and ports.
    refusals: [Vec<Vec<BTreeSet<Line>>>; 2],
}

/// The chains of one family in one backend.
#[derive(Default)]
struct Table {
    is_ipv6: bool,
    chains: BTreeMap<String, Vec<(Line, Rule)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Allow,
    Refuse,
}

#[derive(Default)]
struct Walk {
    steps: usize,
    /// The rules that match some connection, even if an earlier rule decides on it.
    matched: BTreeSet<Line>,
    /// The rules that may have decided on this connection, with their verdict if it is known.
    skipped: Vec<(Line, Option<Verdict>)>,
}

impl Verdicts {
    /// Returns `None` if the rules are too intricate.
    pub(crate) fn of(lines: &[String]) -> Option<Self> {
        let (tables, unread) = tables(lines);
        let rules = || tables.iter().flat_map(|it| it.chains.values().flatten());
        let conditions = || rules().flat_map(|(_, it)| &it.conditions).map(|(_, it)| it);
        let mut verdicts = Self {
            networks: networks(conditions()),
            ports: ports(conditions()),
            lost_refusals: unread,
            lost_exceptions: BTreeSet::new(),
            has_ipv6_rules: tables.iter().any(|it| it.is_ipv6),
            refusals: Default::default(),
        };
        // The empty name stands for the interfaces that no rule names.
        let named = rules().flat_map(|(_, it)| it.interfaces()).filter(|it| is_uplink(it));
        let uplinks = BTreeSet::from_iter(named.chain([""]));
        let paths = Vec::from_iter(uplinks.iter().flat_map(|it| BRIDGES.map(|to| (to, *it))));
        let mut walk = Walk::default();
        for direction in [Direction::Inbound, Direction::Outbound] {
            for remote in verdicts.networks.clone() {
                let mut row = Vec::new();
                for ports in verdicts.ports.clone() {
                    let on =
                        |&(bridge, uplink)| Connection { direction, bridge, uplink, remote, ports };
                    // Only TCP and UDP are published.
                    let exists = direction == Direction::Outbound || ports != Ports::All;
                    let connections = paths.iter().filter(|_| exists).map(on);
                    row.push(verdicts.judge(&tables, connections, &mut walk)?);
                }
                verdicts.refusals[direction as usize].push(row);
            }
        }
        // These are about other traffic, such as that between containers.
        let unmatched = rules().filter(|(line, rule)| {
            matches!(rule.target, Target::Refuse | Target::Other(_)) && !walk.matched.contains(line)
        });
        verdicts.lost_refusals.extend(unmatched.map(|(line, _)| line));
        Some(verdicts)
    }

    /// Returns the rules that refuse any of these connections.
    fn judge<'a>(
        &mut self,
        tables: &[Table],
        connections: impl Iterator<Item = Connection<'a>>,
        walk: &mut Walk,
    ) -> Option<BTreeSet<Line>> {
        let (mut refusing, mut allowing) = (BTreeSet::new(), Vec::new());
        for connection in connections {
            walk.step(tables.len())?;
            for table in tables.iter().filter(|it| it.is_ipv6 == connection.remote.is_ipv6()) {
                let decided = walk.chain(table, CHAIN, &connection, 0, true);
                let verdict = decided.map_or(Verdict::Allow, |(verdict, ..)| verdict);
                match decided {
                    Some((Verdict::Refuse, line, _)) => _ = refusing.insert(line),
                    Some((_, line, rule)) => allowing.extend(rule.interfaces().map(|_| line)),
                    None => {}
                }
                let lost = match verdict {
                    Verdict::Allow => &mut self.lost_refusals,
                    Verdict::Refuse => &mut self.lost_exceptions,
                };
                let skipped = walk.skipped.drain(..).filter(|(_, own)| *own != Some(verdict));
                lost.extend(skipped.map(|(line, _)| line));
            }
        }
        if !refusing.is_empty() {
            self.lost_exceptions.extend(allowing);
        }
        walk.step(1).map(|()| refusing)
    }

    /// The rules that refuse a class, which is given by its positions in `networks` and `ports`.
    pub(crate) fn refusing(
        &self,
        direction: Direction,
        network: usize,
        ports: usize,
    ) -> &BTreeSet<Line> {
        &self.refusals[direction as usize][network][ports]
    }

    /// The position of the smallest other network that contains this one.
    pub(crate) fn parent(&self, network: usize) -> Option<usize> {
        self.networks[..network].iter().rposition(|it| contains(*it, self.networks[network]))
    }

    /// The addresses that a network stands for.
    pub(crate) fn addresses(&self, network: usize) -> Addresses {
        let smaller = Addresses::of(self.networks[network + 1..].iter().copied());
        Addresses::of([self.networks[network]]).without(&smaller)
    }
}

impl Walk {
    /// Returns `None` once there have been too many steps.
    fn step(&mut self, count: usize) -> Option<()> {
        self.steps += count;
        (self.steps <= STEPS_MAX).then_some(())
    }

    /// Returns the verdict and the rule that has given it. It goes on after that rule, to find the
    /// other rules that match.
    ///
    /// * `is_reached` - whether the packet gets as far as this chain.
    fn chain<'t>(
        &mut self,
        table: &'t Table,
        name: &str,
        connection: &Connection<'_>,
        depth: usize,
        mut is_reached: bool,
    ) -> Option<(Verdict, Line, &'t Rule)> {
        let mut decided = None;
        for (line, rule) in table.chains.get(name)? {
            self.step(1 + rule.conditions.len() / 8)?;
            let found = rule.matches(connection);
            if found == Match::No {
                continue;
            }
            self.matched.insert(*line);
            let is_certain = is_reached && found == Match::Yes;
            let verdict = match &rule.target {
                Target::Harmless => continue,
                Target::Accept => Some(Verdict::Allow),
                Target::Refuse => Some(Verdict::Refuse),
                Target::Return if depth == 0 => Some(Verdict::Allow),
                Target::Return if is_certain => {
                    is_reached = false;
                    continue;
                }
                Target::Other(name) if depth < DEPTH_MAX && table.chains.contains_key(name) => {
                    match self.chain(table, name, connection, depth + 1, is_certain) {
                        // The jump says more about a refusal than a bare `-j DROP` does.
                        Some((verdict, _, inner)) if inner.conditions.is_empty() => Some(verdict),
                        Some(inner) => {
                            (decided, is_reached) = (Some(inner), false);
                            continue;
                        }
                        None if is_certain => continue,
                        None => None,
                    }
                }
                Target::Return | Target::Other(_) => None,
            };
            match verdict {
                Some(verdict) if is_certain => {
                    (decided, is_reached) = (Some((verdict, *line, rule)), false);
                }
                _ if is_reached => self.skipped.push((*line, verdict)),
                _ => {}
            }
        }
        decided
    }
}

/// Parses the lines, and also returns those that cannot be parsed.
fn tables(lines: &[String]) -> (Vec<Table>, BTreeSet<Line>) {
    let (mut tables, mut unread) = (vec![Table::default()], BTreeSet::new());
    for (line, text) in lines.iter().enumerate() {
        let table = tables.last_mut().expect("there is always one");
        table.is_ipv6 |= text.starts_with(IPV6);
        let text = text.strip_prefix(IPV6).unwrap_or(text);
        if text == COMMIT {
            tables.push(Table::default());
        } else if let Some(name) = text.strip_prefix(DECLARE) {
            table.chains.entry(name.to_owned()).or_default();
        } else if let Some(rule) = Rule::parse(text) {
            table.chains.entry(rule.chain.clone()).or_default().push((line, rule));
        } else {
            unread.insert(line);
        }
    }
    (tables, unread)
}

fn networks<'r>(conditions: impl Iterator<Item = &'r Condition>) -> Vec<IpNetwork> {
    let named = conditions.filter_map(|condition| match condition {
        Condition::Source(it) | Condition::Destination(it) | Condition::OriginalDestination(it) => {
            Some(*it)
        }
        _ => None,
    });
    let sorted = BTreeSet::from_iter(named.chain(EVERYWHERE).map(|it| (it.prefix(), it)));
    sorted.into_iter().map(|(_, network)| network).collect()
}

fn ports<'r>(conditions: impl Iterator<Item = &'r Condition>) -> Vec<Ports> {
    let mut starts = BTreeSet::from([1]);
    for condition in conditions {
        let Condition::Ports(ranges) = condition else { continue };
        for (first, last) in ranges {
            starts.extend(last.checked_add(1).into_iter().chain([(*first).max(1)]));
        }
    }
    let ends = starts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
    let ranges = starts.iter().zip(ends);
    let of = |protocol| ranges.clone().map(move |(from, to)| Ports::Range(protocol, *from, to));
    [Ports::All].into_iter().chain(of(Protocol::Tcp)).chain(of(Protocol::Udp)).collect()
}
