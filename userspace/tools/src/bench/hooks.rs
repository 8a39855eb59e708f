//! What a node reports about its kernel and its NICs, and how their hooks change during a run.

use std::fmt;

use shoal_api::{KernelReport, NicHook, NicReport};

/// A part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Round(u32),
    Cpu,
}

/// A NIC was seen with another hook than before.
#[derive(Clone, Debug)]
pub struct Change {
    pub nic: String,
    pub from: NicHook,
    pub to: NicHook,
    pub seen_in: Phase,
}

/// The reports of one node.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// It is empty if the node has not reported.
    pub last: KernelReport,
    pub changes: Vec<Change>,
}

impl History {
    /// Takes the node's current report.
    pub fn observe(&mut self, report: &KernelReport, seen_in: Phase) {
        for nic in &report.nics {
            let before = self.last.nics.iter().find(|it| it.name == nic.name);
            if let Some(from) = before.map(NicReport::hook).filter(|from| *from != nic.hook()) {
                self.changes.push(Change { nic: nic.name.clone(), from, to: nic.hook(), seen_in });
            }
        }
        self.last = report.clone();
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Round(number) => write!(out, "round {number}"),
            Self::Cpu => out.write_str("the CPU measurement"),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nic, from, to, seen_in } = self;
        write!(out, "{nic} changed from {} to {} during {seen_in}", from.title(), to.title())
    }
}
