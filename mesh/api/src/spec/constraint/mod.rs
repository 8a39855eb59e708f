//! Placement constraints: `node.labels.disk==ssd`, `node.ip!=10.0.0.0/8`.
//!
//! A constraint is a key, `==` or `!=`, and a value. The whole value is compared, without regard to
//! case, and all constraints of a list must hold. If the node lacks what the key names, the value
//! is empty: `==` fails and `!=` holds. `node.labels.jobs==` asks for a label without a value. No
//! node meets an unknown key: whoever writes one is told ([`known`]), and a spec that has one from
//! before stays readable.
//!
//! This file also reads the other two things of a node that placement needs: its platform, and the
//! value that tasks are spread over.
//!
//! Source: `SwarmKit`, manager/constraint.

mod unmet;

use std::net::IpAddr;

pub use self::unmet::{abridged, matching, unmet};
use crate::{Node, Platform};

/// Why a constraint is refused, in `SwarmKit`'s words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConstraint {
    /// The constraint has neither `==` nor `!=`.
    #[error("constraint expected one operator from ==, !=")]
    NoOperator,
    /// A key has letters, digits, `-`, `_` and `.`. It has two characters at least, and begins with
    /// a letter or `_`.
    #[error("key '{key}' is invalid")]
    Key {
        /// As given, without the blanks around it.
        key: String,
    },
    /// No node could meet it.
    #[error(
        "constraint key '{key}' is not known: use node.id, node.hostname, node.ip, node.role, \
         node.platform.os, node.platform.arch, node.labels.NAME or engine.labels.NAME"
    )]
    Unknown {
        /// As given, without the blanks around it.
        key: String,
    },
    /// The value is empty, and not a label's, or has a character that future operators may need.
    #[error("value '{value}' is invalid")]
    Value {
        /// As given, without the blanks around it.
        value: String,
    },
}

/// One constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    /// `==` rather than `!=`.
    equal: bool,
    value: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    Id,
    Hostname,
    /// Addresses to compare with; `None` if the value is neither an address nor a CIDR. No node
    /// meets it then.
    Ip(Option<Range>),
    Role,
    Os,
    Arch,
    NodeLabel(String),
    EngineLabel(String),
    Unknown,
}

/// All addresses whose first `len` bits are those of `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    first: IpAddr,
    len: u32,
}

/// Reads a list of constraints.
///
/// # Errors
/// The first text that is not a constraint.
pub fn parse(texts: &[String]) -> Result<Vec<Constraint>, InvalidConstraint> {
    texts.iter().map(|text| Constraint::parse(text)).collect()
}

/// Checks that the keys of constraints are known, besides that all can be read.
///
/// # Errors
/// The first that no node could ever meet.
pub fn known(texts: &[String]) -> Result<(), InvalidConstraint> {
    for (text, constraint) in texts.iter().zip(parse(texts)?) {
        if constraint.key == Key::Unknown {
            let key = text.split(['=', '!']).next().unwrap_or_default().trim().to_owned();
            return Err(InvalidConstraint::Unknown { key });
        }
    }
    Ok(())
}

/// Whether the node meets all constraints.
#[must_use]
pub fn matches(constraints: &[Constraint], node: &Node) -> bool {
    constraints.iter().all(|constraint| constraint.holds(node))
}

/// Whether the node has one of these platforms. An empty list allows any.
#[must_use]
pub fn platform_fits(platforms: &[Platform], node: &Node) -> bool {
    let own = node.description.as_ref().map(|it| (it.os.as_str(), it.arch.as_str()));
    let fits = |wish: &Platform| {
        own.is_some_and(|(os, arch)| {
            let same_arch = common_arch(&wish.architecture) == common_arch(arch);
            (wish.architecture.is_empty() || same_arch) && (wish.os.is_empty() || wish.os == os)
        })
    };
    platforms.is_empty() || platforms.iter().any(fits)
}

/// The node's value for a spread preference, empty if the node has no such label. `None` if the key
/// is neither `node.labels.NAME` nor `engine.labels.NAME`.
#[must_use]
pub fn spread_value<'n>(key: &str, node: &'n Node) -> Option<&'n str> {
    let key = Key::parse(key);
    key.is_label().then(|| key.value(node))
}

impl Constraint {
    fn parse(text: &str) -> Result<Self, InvalidConstraint> {
        let halves = text.split_once("==").map(|halves| (halves, true));
        let halves = halves.or_else(|| text.split_once("!=").map(|halves| (halves, false)));
        let ((key, value), equal) = halves.ok_or(InvalidConstraint::NoOperator)?;
        let (key, value) = (key.trim(), value.trim());
        if !is_key(key) {
            return Err(InvalidConstraint::Key { key: key.to_owned() });
        }
        let mut key = Key::parse(key);
        if (value.is_empty() && !key.is_label()) || !value.chars().all(is_of_value) {
            return Err(InvalidConstraint::Value { value: value.to_owned() });
        }
        if let Key::Ip(range) = &mut key {
            *range = Range::parse(value);
        }
        Ok(Self { key, equal, value: value.to_owned() })
    }

    fn holds(&self, node: &Node) -> bool {
        let own = self.key.value(node);
        let same = self.value.eq_ignore_ascii_case(own);
        let met = match &self.key {
            Key::Ip(None) | Key::Unknown => return false,
            Key::Ip(Some(range)) => own.parse().is_ok_and(|addr| range.contains(addr)),
            Key::Arch => same || common_arch(&self.value.to_ascii_lowercase()) == common_arch(own),
            _ => same && self.key.find(node).is_some(),
        };
        met == self.equal
    }
}

impl Key {
    /// The node's value for this key; empty if it has none.
    fn value<'n>(&self, node: &'n Node) -> &'n str {
        self.find(node).unwrap_or_default()
    }

    fn find<'n>(&self, node: &'n Node) -> Option<&'n str> {
        let description = node.description.as_ref();
        let value = match self {
            Self::Id => Some(&node.id),
            Self::Hostname => description.map(|it| &it.hostname),
            Self::Ip(_) => node.status.as_ref().map(|status| &status.addr),
            Self::Role => return Some(if node.is_manager() { "manager" } else { "worker" }),
            Self::Os => description.map(|it| &it.os),
            Self::Arch => description.map(|it| &it.arch),
            Self::NodeLabel(name) => node.spec.as_ref().and_then(|spec| spec.labels.get(name)),
            Self::EngineLabel(name) => description.and_then(|it| it.labels.get(name)),
            Self::Unknown => None,
        };
        value.map(String::as_str)
    }

    fn is_label(&self) -> bool {
        matches!(self, Self::NodeLabel(_) | Self::EngineLabel(_))
    }

    /// Keys are compared without regard to case, but labels' names are not.
    fn parse(text: &str) -> Self {
        if let Some(name) = after(text, "node.labels.") {
            return Self::NodeLabel(name.to_owned());
        }
        if let Some(name) = after(text, "engine.labels.") {
            return Self::EngineLabel(name.to_owned());
        }
        match text.to_ascii_lowercase().as_str() {
            "node.id" => Self::Id,
            "node.hostname" => Self::Hostname,
            "node.ip" => Self::Ip(None),
            "node.role" => Self::Role,
            "node.platform.os" => Self::Os,
            "node.platform.arch" => Self::Arch,
            _ => Self::Unknown,
        }
    }
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        if let Ok(first) = text.parse::<IpAddr>() {
            let first = first.to_canonical();
            return Some(Self { first, len: if first.is_ipv4() { 32 } else { 128 } });
        }
        // `ipnetwork` also accepts an address without a prefix, and a mask. Docker does not.
        let (first, len) = text.split_once('/')?;
        let (first, len) = (first.parse::<IpAddr>().ok()?, len.parse::<u32>().ok()?);
        (len <= if first.is_ipv4() { 32 } else { 128 }).then_some(Self { first, len })
    }

    fn contains(self, addr: IpAddr) -> bool {
        let apart = match (self.first, addr.to_canonical()) {
            (IpAddr::V4(first), IpAddr::V4(addr)) => {
                (first.to_bits() ^ addr.to_bits()).checked_shr(32 - self.len).unwrap_or(0).into()
            }
            (IpAddr::V6(first), IpAddr::V6(addr)) => {
                (first.to_bits() ^ addr.to_bits()).checked_shr(128 - self.len).unwrap_or(0)
            }
            _ => return false,
        };
        apart == 0_u128
    }
}

/// The text after a prefix, which may be in any case. `None` if nothing follows.
fn after<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    let (head, tail) = text.split_at_checked(prefix.len())?;
    (head.eq_ignore_ascii_case(prefix) && !tail.is_empty()).then_some(tail)
}

fn is_key(key: &str) -> bool {
    let first = |c: char| c.is_ascii_alphabetic() || c == '_';
    let other = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    key.len() >= 2 && key.starts_with(first) && key.chars().all(other)
}

fn is_of_value(c: char) -> bool {
    c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(c)
}

/// Kernels and images have different names for some architectures. Returns the image's name.
fn common_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests;
