//! The rules that say who may call a service, and the services that their names stand for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use super::error::{ALL, InvalidPolicy, NONE};
use super::ports::Ports;
use crate::Service;

/// The most rules of one service.
pub const ALLOW_MAX: usize = 4_096;

/// Whom a rule admits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// `all`: every task and container on the service's networks.
    All,
    /// `NAME/*`: all services of a stack.
    Stack(String),
    /// `NAME`: the service of that name in the same stack or, if there is none, the service with
    /// that full name.
    Service(String),
}

/// `CALLER` or `CALLER:PORTS`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AllowRule {
    /// Who may call.
    pub caller: Caller,
    /// Which ports of the called service.
    pub ports: Ports,
}

/// The services that rules can name, each with its stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Callers(BTreeMap<String, String>);

impl FromStr for AllowRule {
    type Err = InvalidPolicy;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |why| InvalidPolicy::rule(text, why);
        let (name, ports) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
        let is_name = |name: &str| {
            name.starts_with(|it: char| it.is_ascii_alphanumeric())
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
        };
        let caller = match name.strip_suffix("/*") {
            None if name == ALL => Caller::All,
            // `deny api` would allow every port to `api`.
            None if text.eq_ignore_ascii_case("deny") => {
                return Err(invalid(
                    "list only the allowed callers, because all others are refused",
                ));
            }
            None if name.parse::<u16>().is_ok() && ports.is_none() => {
                return Err(invalid("name the caller before the port, as in api:5432 or all:80"));
            }
            None if is_name(name) && name != NONE => Caller::Service(name.to_owned()),
            Some(stack) if is_name(stack) => Caller::Stack(stack.to_owned()),
            _ => {
                return Err(invalid(
                    "name the caller as SERVICE, STACK/* or all, as in api:5432. To filter the \
                     addresses that reach a published port, use --allow-from",
                ));
            }
        };
        Ok(Self { caller, ports: Ports::after_colon(ports).map_err(invalid)? })
    }
}

impl fmt::Display for AllowRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.caller {
            Caller::All => self.ports.write_after(f, ALL),
            Caller::Stack(name) => self.ports.write_after(f, format_args!("{name}/*")),
            Caller::Service(name) => self.ports.write_after(f, name),
        }
    }
}

/// Reads the value of the label `shoal.allow` or of a flag, and returns its canonical rules.
///
/// # Errors
/// A rule cannot be read, or the rules contradict each other.
pub fn allow_list(text: &str) -> Result<Vec<String>, InvalidPolicy> {
    let canonical = |word: &str| match word {
        NONE => Ok(NONE.to_owned()),
        word => word.parse::<AllowRule>().map(|rule| rule.to_string()),
    };
    let mut rules: Vec<String> =
        super::error::words(text).map(canonical).collect::<Result<_, _>>()?;
    let mut seen = BTreeSet::new();
    rules.retain(|rule| seen.insert(rule.clone()));
    if rules.is_empty() {
        return Err(InvalidPolicy::Empty { example: "api:5432" });
    }
    allow_rules(&rules).map(|_| rules)
}

/// Reads a stored list. `None` means that it restricts nobody.
pub(super) fn allow_rules(stored: &[String]) -> Result<Option<Vec<AllowRule>>, InvalidPolicy> {
    match stored {
        [] => Ok(None),
        [only] if only == ALL => Ok(None),
        [only] if only == NONE => Ok(Some(Vec::new())),
        _ if stored.len() > ALLOW_MAX => Err(InvalidPolicy::TooMany { most: ALLOW_MAX }),
        _ if let Some(word) = stored.iter().find(|it| *it == ALL || *it == NONE) => {
            Err(InvalidPolicy::NotAlone { word: word.clone() })
        }
        _ => stored.iter().map(|it| it.parse()).collect::<Result<_, _>>().map(Some),
    }
}

impl Callers {
    /// Of all services of the cluster.
    pub fn of<'s>(services: impl IntoIterator<Item = &'s Service>) -> Self {
        let specs = services.into_iter().filter_map(|it| it.spec.as_ref());
        Self(specs.map(|it| (it.name.clone(), it.stack().to_owned())).collect())
    }

    /// The stack of the service with this name, which may be empty. `None` if there is no such
    /// service.
    #[must_use]
    pub fn stack_of(&self, service: &str) -> Option<&str> {
        self.0.get(service).map(String::as_str)
    }

    /// The full names of the services that a caller stands for. `None` stands for everybody.
    ///
    /// * `stack` - that of the service whose rule it is.
    #[must_use]
    pub fn named(&self, caller: &Caller, stack: &str) -> Option<Vec<&str>> {
        let found = match caller {
            Caller::All => return None,
            Caller::Stack(name) => self.0.iter().filter(|(_, it)| *it == name).collect(),
            Caller::Service(name) => {
                let own = self.0.get_key_value(&format!("{stack}_{name}"));
                let own = own.filter(|(_, it)| *it == stack);
                Vec::from_iter(own.or_else(|| self.0.get_key_value(name)))
            }
        };
        Some(found.into_iter().map(|(name, _)| name.as_str()).collect())
    }

    /// The shortest caller that stands for exactly this service, in a rule of a service of `stack`.
    /// There is none if the service is gone, or a service of the stack hides its name.
    #[must_use]
    pub fn shortest(&self, service: &str, stack: &str) -> Option<Caller> {
        let short = service.strip_prefix(stack).and_then(|it| it.strip_prefix('_'));
        let rules = short.into_iter().chain([service]).map(|it| format!("{it}:1").parse().ok());
        let mut callers = rules.flatten().map(|rule: AllowRule| rule.caller);
        callers.find(|caller| self.named(caller, stack).is_some_and(|it| it == [service]))
    }
}
