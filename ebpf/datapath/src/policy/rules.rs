//! Looks an address and a port up in the access lists of an interface.

use crate::{
    abi::{Address, CallEvent, Guard, Port, RuleKey},
    policy::tables::PolicyTables,
};

/// What the rules say about a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    Allowed,
    /// It passes, and is counted as one that the rules would refuse.
    Logged,
    Denied,
}

impl Ruling {
    /// Applies both lists of a guard.
    #[inline(always)]
    pub(crate) fn of<T: PolicyTables>(
        guard: &Guard,
        address: &Address,
        port: Port,
        tables: &T,
    ) -> Self {
        if !tables.list_allows(guard.enforced, address, port) {
            Self::Denied
        } else if !tables.list_allows(guard.logged, address, port) {
            Self::Logged
        } else {
            Self::Allowed
        }
    }

    /// What it is counted as.
    #[inline(always)]
    pub(crate) const fn event(self) -> CallEvent {
        match self {
            Self::Allowed => CallEvent::Accepted,
            Self::Logged => CallEvent::Logged,
            Self::Denied => CallEvent::Denied,
        }
    }
}

/// Whether an access list allows a port for an address. The list 0 allows everything, and a list
/// without entries allows nothing.
#[inline(always)] // the body of a global function
pub fn allows<T: PolicyTables>(tables: &T, list: u64, address: &Address, port: Port) -> bool {
    if list == 0 {
        return true;
    }
    let ports = tables.rule(&RuleKey::new(list, *address, 128));
    ports != 0 && tables.rule(&RuleKey::new(ports, port.prefix(), Port::BITS)) != 0
}
