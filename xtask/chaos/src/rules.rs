//! The network policy of `web`: the services that it is tested from, and the flags that change it.

use std::collections::BTreeSet;

use clap::ValueEnum as _;

use crate::plan::{Caller, Feature, PolicyEdit, join};

/// Who may call `web` for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admitted {
    pub guest: bool,
    pub stranger: bool,
}

impl Admitted {
    pub const USUALLY: Self = Self { guest: true, stranger: false };

    pub fn during(edit: PolicyEdit) -> Self {
        let is_open = edit != PolicyEdit::Revoke;
        Self { guest: is_open, stranger: is_open }
    }

    pub fn has(self, caller: Caller) -> bool {
        match caller {
            Caller::Guest => self.guest,
            Caller::Stranger => self.stranger,
        }
    }
}

/// Writes rules in the form that a plan's features ask for.
#[derive(Clone, Copy)]
pub struct Rules<'a>(pub &'a BTreeSet<Feature>);

impl Rules<'_> {
    /// The flag that makes a service the only one of a stack, if rules name stacks.
    pub fn stack_flag(self, service: impl std::fmt::Display) -> String {
        let flag = format!("--label com.docker.stack.namespace={service}-stack");
        if self.0.contains(&Feature::StackRules) { flag } else { String::new() }
    }

    /// The usual policy. The stranger has the ports on both sides of the one that `web` serves.
    pub fn usual(self) -> String {
        let has_ranges = self.0.contains(&Feature::PortRanges);
        let beside = if has_ranges { ["1-79", "81-65535"] } else { ["79", "81"] };
        let beside = join(beside.map(|ports| self.of_ports(Caller::Stranger, ports)), ",");
        format!("{},{},{beside}", self.allowing("edge"), self.allowing(Caller::Guest))
    }

    /// The flags that make an edit, and those that undo it.
    pub fn flags(self, edit: PolicyEdit) -> [String; 2] {
        let in_turn = |verbs: [&str; 2], caller: Caller| {
            verbs.map(|verb| format!("--allow-{verb} {}", self.allowing(caller)))
        };
        match edit {
            PolicyEdit::Revoke => in_turn(["rm", "add"], Caller::Guest),
            PolicyEdit::Grant => in_turn(["add", "rm"], Caller::Stranger),
            PolicyEdit::LogOnly => ["log", "enforce"].map(|mode| format!("--policy-mode {mode}")),
            PolicyEdit::Lift => ["all", &self.usual()].map(|it| format!("--allow {it}")),
        }
    }

    /// The services that exist only to call `web`.
    pub fn callers(self) -> &'static [Caller] {
        if self.0.contains(&Feature::Policy) { Caller::value_variants() } else { &[] }
    }

    fn allowing(self, service: impl std::fmt::Display) -> String {
        self.of_ports(service, if self.0.contains(&Feature::PortRanges) { "70-90" } else { "80" })
    }

    fn of_ports(self, service: impl std::fmt::Display, ports: &str) -> String {
        let suffix = if self.0.contains(&Feature::StackRules) { "-stack/*" } else { "" };
        format!("{service}{suffix}:{ports},{service}{suffix}:{ports}/udp")
    }
}
