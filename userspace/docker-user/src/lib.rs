//! Rules in the iptables chain `DOCKER-USER`, where Docker's users restrict their containers.
//!
//! The BPF programs handle published ports and egress before netfilter, so these rules never apply
//! to tasks. [`read`] returns a host's rules, and [`translate`] finds the commands that replace
//! them. Only `read` does any I/O, and nothing here changes a firewall.
//!
//! 1. `rule` parses a line, and says whether it matches a connection: yes, no or maybe.
//! 2. `verdicts` runs the chain for each class of connections that the rules can tell apart. A rule
//!    that only may match is skipped, and is reported if it could have changed the verdict.
//! 3. `commands` expresses those verdicts as Shoal's rules, and `in_force` compares them with what
//!    a cluster already refuses.

mod addresses;
mod commands;
mod in_force;
mod rule;
mod saved;
#[cfg(test)]
mod tests;
mod translation;
mod verdicts;

pub use commands::{Command, PortSet};
pub use in_force::InForce;
pub use saved::{Family, read, select};
pub use translation::{Translation, listed, translate};
