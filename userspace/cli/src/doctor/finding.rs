//! A finding of `shoal doctor`. Their order is worst first, and causes before their effects.

use std::fmt;

use serde_json::{Value, json};
use shoal_api::escape;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Error,
    Warning,
    Ok,
}

/// A fault in one area causes faults in the later ones. The last four are steps of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Area {
    Daemon,
    Quorum,
    Certificate,
    Node,
    Network,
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

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    area: Area,
    /// The name of what it is about, if that has one.
    object: String,
    message: String,
    remedy: String,
}

impl Area {
    pub(super) fn finding(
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
        }
    }

    pub(super) fn error(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Error, object, message)
    }

    pub(super) fn warning(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Warning, object, message)
    }

    pub(super) fn ok(self, object: &str, message: impl Into<String>) -> Finding {
        self.finding(Severity::Ok, object, message)
    }
}

impl Finding {
    pub(super) fn fix(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    pub(super) fn document(&self) -> Value {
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
