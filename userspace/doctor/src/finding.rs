//! Findings. They sort worst first, and causes before their effects.

use std::fmt;

use serde_json::{Value, json};
use shoal_api::escape;

/// How much a finding matters, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names are what the output shows")]
pub enum Severity {
    Error,
    Warning,
    Ok,
}

/// A fault in one area causes faults in the later ones. The last four are steps of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names are what the output shows")]
pub enum Area {
    Daemon,
    Quorum,
    Certificate,
    Node,
    Network,
    Firewall,
    Address,
    Volume,
    Update,
    Service,
    Job,
    Traffic,
    Cluster,
    Runtime,
    Name,
    Filter,
    Tasks,
    Listener,
}

/// The state of a node's network, the least serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Nothing is wrong.
    Ok,
    /// A fault has been repaired.
    Mended,
    /// It works, but slowly or at a risk.
    Warning,
    /// It may pass by itself within moments.
    Late,
    /// This port and protocol seem to be closed, which may also pass.
    Closed(u32, &'static str),
    /// The fault is a task's.
    Task,
    /// The fault will not pass by itself.
    Wrong,
}

impl State {
    /// The text of the column STATE.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Mended => "mended",
            Self::Warning => "warning",
            Self::Late | Self::Closed(..) | Self::Task | Self::Wrong => "wrong",
        }
    }
}

/// One result of a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// Which part of the system it is about.
    pub area: Area,
    /// The name of the object that it is about, if there is one.
    pub object: String,
    /// What was found.
    pub message: String,
    /// What to do about it; may be empty.
    pub remedy: String,
    /// The node's ID and state, if the finding is about a node's network.
    pub node: Option<Box<(String, State)>>,
}

impl Area {
    pub(crate) fn finding(
        self,
        severity: Severity,
        object: &str,
        message: impl Into<String>,
    ) -> Finding {
        Finding {
            severity,
            area: self,
            object: object.into(),
            message: message.into(),
            remedy: String::new(),
            node: None,
        }
    }

    pub(crate) fn error(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Error, object, message)
    }

    pub(crate) fn warning(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Warning, object, message)
    }

    pub(crate) fn ok(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Ok, object, message)
    }
}

impl Finding {
    pub(crate) fn fix(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Whether `shoal doctor` reports it. A task's fault is reported once, with its service.
    pub fn is_problem(&self) -> bool {
        self.severity != Severity::Ok && !matches!(self.node.as_deref(), Some((_, State::Task)))
    }

    /// The row of `shoal network doctor`, if the finding is about a node's network.
    pub fn node_document(&self) -> Option<Value> {
        let (id, state) = self.node.as_deref()?;
        Some(
            json!({ "Node": self.object, "NodeID": id, "State": state.as_str(), "Finding": self.message }),
        )
    }

    /// The finding as `shoal doctor --format json` shows it.
    pub fn document(&self) -> Value {
        json!({
            "Severity": word(self.severity),
            "Area": word(self.area),
            "Object": self.object,
            "Message": self.message,
            "Remedy": self.remedy,
        })
    }
}

fn word(variant: impl fmt::Debug) -> String {
    format!("{variant:?}").to_lowercase()
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = format!("{} {}", word(self.area), self.object);
        let line = format!("{}: {}", subject.trim_end(), self.message.replace('\n', " "));
        writeln!(f, "{:<8} {}", word(self.severity), escape::terminal(&line))?;
        match self.remedy.as_str() {
            "" => Ok(()),
            remedy => writeln!(f, "{:<8} {}", "", escape::terminal(remedy)),
        }
    }
}
