//! Reads the chain from the output of `iptables-save`, as a bounded list of lines.
//!
//! The lines are those of `iptables-restore`. `-6` precedes those of IPv6, `-N` declares a chain
//! that a rule jumps to, and `COMMIT` separates the tables of different families and backends.

use std::process::Stdio;
use std::time::Duration;

use shoal_api::escape::terminal;
use tokio::process::Command;
use tokio::time::timeout;

use crate::rule::{CHAIN, Rule, Target};

/// A host may have rules in both backends. Unlike `iptables -S`, these commands create no table.
const PROGRAMS: [(Family, &str); 6] = [
    (Family::Ipv4, "iptables-save"),
    (Family::Ipv4, "iptables-legacy-save"),
    (Family::Ipv4, "iptables-nft-save"),
    (Family::Ipv6, "ip6tables-save"),
    (Family::Ipv6, "ip6tables-legacy-save"),
    (Family::Ipv6, "ip6tables-nft-save"),
];
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);
/// A quarter of what the leader accepts as a node's whole report.
const BYTES_MAX: usize = 8 << 10;
/// The rule that Docker itself adds.
const DEFAULT_RULE: &str = "-A DOCKER-USER -j RETURN";

pub(crate) const IPV6: &str = "-6 ";
pub(crate) const DECLARE: &str = "-N ";
pub(crate) const COMMIT: &str = "COMMIT";

/// The IP version of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The tables of `iptables`.
    Ipv4,
    /// The tables of `ip6tables`.
    Ipv6,
}

/// Returns this host's rules, with those of the chains that they jump to. It needs root.
pub async fn read() -> Vec<String> {
    let mut outputs = Vec::new();
    for (family, program) in PROGRAMS {
        let output = Command::new(program).stdin(Stdio::null()).kill_on_drop(true).output();
        // A host that lacks a backend has no rules in it.
        if let Ok(Ok(output)) = timeout(PROGRAM_TIMEOUT, output).await {
            outputs.push((family, String::from_utf8_lossy(&output.stdout).into_owned()));
        }
    }
    select(&outputs)
}

/// Returns what [`read`] returns for these outputs of `iptables-save`. The lines are escaped for a
/// terminal. If they are too many, a last line counts the rules that are left out.
#[must_use]
pub fn select(outputs: &[(Family, String)]) -> Vec<String> {
    let mut tables = Vec::from_iter(outputs.iter().map(|(family, it)| (*family, chains(it))));
    tables.retain(|(_, chains)| !chains.is_empty());
    // `iptables-save` is another name for one of the two backends' programs.
    let is_new = |(at, table): &(usize, &_)| !tables[..*at].contains(table);
    let (mut lines, mut room, mut left_out) = (Vec::new(), BYTES_MAX, 0);
    for (_, (family, chains)) in tables.iter().enumerate().filter(is_new) {
        if !lines.is_empty() {
            lines.push(COMMIT.to_owned());
        }
        let prefix = if *family == Family::Ipv6 { IPV6 } else { "" };
        let mut add = |group: &[&str]| {
            let group = Vec::from_iter(group.iter().map(|it| format!("{prefix}{}", terminal(it))));
            let left = room.checked_sub(group.iter().map(String::len).sum());
            left.map(|left| (room = left, lines.extend(group))).is_some()
        };
        for (name, rules) in chains {
            // A jump to a part of a chain would be mistranslated, so it is whole or unknown.
            if name == CHAIN {
                left_out += rules.len() - rules.iter().take_while(|it| add(&[it])).count();
            } else if !add(&[&[format!("{DECLARE}{name}").as_str()], &rules[..]].concat()) {
                left_out += rules.len();
            }
        }
    }
    lines.extend((left_out > 0).then(|| format!("# {left_out} more rules, which were not read")));
    lines
}

/// The names and rules of `DOCKER-USER` and of the chains that it leads to. There are none if it
/// has only Docker's own rule.
fn chains(output: &str) -> Vec<(String, Vec<&str>)> {
    let table = output.lines().skip_while(|it| *it != "*filter").take_while(|it| *it != COMMIT);
    let rules_of = |name: &str| {
        let append = format!("-A {name} ");
        Vec::from_iter(table.clone().filter(|it| it.starts_with(&append)))
    };
    let mut own = rules_of(CHAIN);
    while own.pop_if(|it| *it == DEFAULT_RULE).is_some() {}
    let mut chains = Vec::from_iter((!own.is_empty()).then(|| (CHAIN.to_owned(), own)));
    let mut next = 0;
    while let Some((_, rules)) = chains.get(next) {
        for rule in Vec::from_iter(rules.iter().filter_map(|it| Rule::parse(it))) {
            let Target::Other(name) = rule.target else { continue };
            let declaration = format!(":{name} ");
            if chains.iter().all(|(known, _)| *known != name)
                && table.clone().any(|it| it.starts_with(&declaration))
            {
                let rules = rules_of(&name);
                chains.push((name, rules));
            }
        }
        next += 1;
    }
    chains
}
