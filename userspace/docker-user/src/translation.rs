//! The translation of a host's rules, and the sentences that `init`, `migrate` and `doctor` share.

use std::collections::BTreeSet;

use shoal_api::escape::{terminal, truncated};

use crate::commands::{self, Command, PortSet};
use crate::in_force::InForce;
use crate::rule::Direction;
use crate::saved::{COMMIT, DECLARE, IPV6};
use crate::verdicts::{Line, Verdicts};

/// The most that is shown of one rule.
const RULE_BYTES: usize = 160;

const SCOPE: &str = "Unlike the rules, these steps apply to every node and interface, and always \
    let responses pass.";
const REPLACES: &str = "--egress replaces the cluster's whole list, so merge it with any rules \
    that the cluster has. It also covers calls to a task's own host.";
const ONE_LIST: &str = "A service has one allow list for all of its ports, and --allow-from-add \
    keeps its other entries.";
const TARGET_PORTS: &str =
    "For a port that is published in host mode, --dport means the container's port.";

/// What remains to be done about a host's rules. Its rules are escaped for a terminal.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// The rules that may refuse something which the cluster allows.
    pub unmet: Vec<String>,
    /// What makes the cluster refuse it too.
    pub commands: Vec<Command>,
    /// The rules without an equivalent that may refuse what the commands allow.
    pub lost_refusals: Vec<String>,
    /// The rules without an equivalent that may allow what the commands refuse.
    pub lost_exceptions: Vec<String>,
}

/// Translates the lines that [`read`](crate::read) has returned on some host, which need not be
/// trusted. It leaves out what the cluster does already.
#[must_use]
pub fn translate(lines: &[String], in_force: &InForce) -> Translation {
    let Some(verdicts) = Verdicts::of(lines) else {
        let rules = listed(lines, usize::MAX);
        return Translation { unmet: rules.clone(), lost_refusals: rules, ..<_>::default() };
    };
    let (mut commands, mut lost) = (Vec::new(), verdicts.lost_refusals.clone());
    let outbound = unmet(&verdicts, Direction::Outbound, in_force);
    if !outbound.is_empty() {
        match commands::egress(&verdicts) {
            Some(command) => commands.push(command),
            None => lost.extend(&outbound),
        }
    }
    let inbound = unmet(&verdicts, Direction::Inbound, in_force);
    if !inbound.is_empty() {
        match commands::inbound(&verdicts) {
            Some((banned, filters)) => {
                let banned = banned.without(&in_force.denied);
                commands.extend((!banned.is_empty()).then(|| Command::Deny(banned.networks())));
                commands.extend(filters);
            }
            None => lost.extend(&inbound),
        }
    }
    let texts = |set: &BTreeSet<Line>| set.iter().map(|at| shown(&lines[*at])).collect();
    let exceptions = verdicts.lost_exceptions.difference(&lost).filter(|_| !commands.is_empty());
    Translation {
        unmet: texts(&(&(&outbound | &inbound) | &lost)),
        lost_refusals: texts(&lost),
        lost_exceptions: texts(&exceptions.copied().collect()),
        commands,
    }
}

/// The first rules among some lines, escaped for a terminal, and then a count of the others.
#[must_use]
pub fn listed(lines: &[String], most: usize) -> Vec<String> {
    let is_rule = |it: &&String| *it != COMMIT && !it.trim_start_matches(IPV6).starts_with(DECLARE);
    let mut rules = lines.iter().filter(is_rule);
    let mut listed = Vec::from_iter(rules.by_ref().take(most).map(|it| shown(it)));
    listed.extend(Some(rules.count()).filter(|it| *it > 0).map(|it| format!("and {it} more")));
    listed
}

impl Translation {
    /// Says what to run, and how the result differs from the rules.
    ///
    /// * `rules_max` - the most rules that one sentence quotes.
    /// * `command_bytes` - the room for all commands. One that does not fit is counted, never cut.
    #[must_use]
    pub fn advice(&self, rules_max: usize, mut command_bytes: usize) -> Vec<String> {
        if self.unmet.is_empty() {
            return vec!["These rules refuse no connection, so they need no replacement.".into()];
        }
        let mut sentences = Vec::from_iter(self.commands.iter().map(Command::to_string));
        sentences.retain(|it| {
            command_bytes.checked_sub(it.len()).map(|left| command_bytes = left).is_some()
        });
        let (shown, all) = (sentences.len(), self.commands.len());
        if shown < all {
            sentences.push(format!("Only {shown} of {all} steps fit into this message."));
        }
        for (rules, effect) in [
            (&self.lost_refusals, "Shoal may allow what they refuse"),
            (&self.lost_exceptions, "the steps may refuse what they allow"),
        ] {
            if !rules.is_empty() {
                let rules = listed(rules, rules_max).join("; ");
                sentences.push(format!("These rules have no equivalent, so {effect}: {rules}."));
            }
        }
        let has = |is_it: fn(&Command) -> bool| self.commands.iter().any(is_it);
        let caveats = [
            (SCOPE, shown > 0),
            (REPLACES, has(|it| matches!(it, Command::Egress(_)))),
            (ONE_LIST, has(|it| matches!(it, Command::AllowFrom(_, list) if !list.is_empty()))),
            (TARGET_PORTS, has(|it| it.ports().is_some_and(|it| *it != PortSet::AllBut(vec![])))),
        ];
        sentences.extend(caveats.iter().filter(|it| it.1).map(|it| it.0.to_owned()));
        sentences
    }
}

/// The rules that refuse a connection which the cluster allows.
fn unmet(verdicts: &Verdicts, direction: Direction, in_force: &InForce) -> BTreeSet<Line> {
    let refuses = match direction {
        Direction::Inbound => InForce::refuses_clients,
        Direction::Outbound => InForce::refuses_calls,
    };
    let mut unmet = BTreeSet::new();
    for network in 0..verdicts.networks.len() {
        let addresses = verdicts.addresses(network);
        for (at, ports) in verdicts.ports.iter().enumerate() {
            let rules = verdicts.refusing(direction, network, at);
            if !rules.is_subset(&unmet) && !refuses(in_force, &addresses, *ports) {
                unmet.extend(rules);
            }
        }
    }
    unmet
}

fn shown(rule: &str) -> String {
    match terminal(rule) {
        rule if rule.len() <= RULE_BYTES => rule.into_owned(),
        rule => format!("{}...", truncated(&rule, RULE_BYTES - 3)),
    }
}
