//! Rules in the iptables chain `DOCKER-USER`, where Docker's users restrict their containers.
//!
//! The programs handle published ports and egress before netfilter, so these rules never apply to
//! tasks. A host that has some enters a cluster only once its operator has acknowledged that.

use std::collections::BTreeSet;
use std::process::Stdio;

use shoal_api::escape::terminal;
use tokio::process::Command;

/// A host may have rules in both backends. Unlike `iptables -S`, these commands create no table.
const PROGRAMS: [&str; 6] = [
    "iptables-save",
    "iptables-legacy-save",
    "iptables-nft-save",
    "ip6tables-save",
    "ip6tables-legacy-save",
    "ip6tables-nft-save",
];
const APPEND: &str = "-A DOCKER-USER ";
/// The rule that Docker itself adds.
const DEFAULT_RULE: &str = "-A DOCKER-USER -j RETURN";

/// Refuses if the chain has rules, unless that is acknowledged.
pub(super) async fn check(is_acknowledged: bool) -> anyhow::Result<()> {
    if is_acknowledged {
        return Ok(());
    }
    let mut rules = BTreeSet::new();
    for program in PROGRAMS {
        // A host that lacks a backend has no rules in it.
        let Ok(saved) = Command::new(program).stdin(Stdio::null()).output().await else { continue };
        let saved = String::from_utf8_lossy(&saved.stdout);
        let own = saved.lines().filter(|line| line.starts_with(APPEND) && *line != DEFAULT_RULE);
        rules.extend(own.map(str::to_owned));
    }
    let Some(rule) = rules.first() else { return Ok(()) };
    anyhow::bail!(
        "this host has rules in the iptables chain DOCKER-USER, such as \"{}\", and they will not \
         apply to published ports or to the tasks' egress: plan their replacement (see \"Host \
         firewall\" in docs/security.md), and then run \"shoal init\" or \"shoal join\" with \
         --ignore-docker-user",
        terminal(rule)
    )
}
