//! The tables of forwarders, their flows and SYN cookies, for both runs of a case.

use std::collections::BTreeMap;

use shoal_datapath::abi::{
    Account, Binding, Cookies, FlowKey, Forwarder, GROWING_MIN, SnatKey, Splice, TaskKey,
};

/// Bindings that the test bed has room for.
pub const CAPACITY: usize = GROWING_MIN as usize / 4;

/// The content of those maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    /// With the traffic of all CPUs.
    pub forwarders: BTreeMap<TaskKey, Forwarder>,
    /// By forwarder, a UDP port in network order.
    pub unreachable: BTreeMap<TaskKey, u16>,
    /// By SNAT port.
    pub bindings: BTreeMap<SnatKey, Binding>,
    /// By flow.
    pub keys: BTreeMap<FlowKey, SnatKey>,
    /// By flow.
    pub splices: BTreeMap<FlowKey, Splice>,
    /// The open accounts, by flow.
    pub accounts: BTreeMap<FlowKey, Account>,
    /// The closed ones.
    pub ended: Vec<Account>,
    /// By service, with the counts of all CPUs.
    pub cookies: BTreeMap<u16, Cookies>,
}

impl Tables {
    /// Stores a binding in place of any other of its port or its flow.
    pub fn put(&mut self, key: SnatKey, binding: Binding) {
        self.bindings.retain(|_, it| it.flow != binding.flow);
        self.keys.retain(|_, it| *it != key);
        self.bindings.insert(key, binding);
        self.keys.insert(binding.flow, key);
    }
}
