//! `GUARDS`, from which the flags of an endpoint follow whenever that is written.

use std::collections::BTreeMap;
use std::path::Path;

use aya::maps::{HashMap, MapData};
use shoal_datapath::abi::{
    Endpoint, Guard, HAS_EGRESS_RULES, HAS_POLICY, InterfaceKey, Mac, TaskKey, maps,
};
use shoal_routing::policy::Lists;

use crate::bpf_maps::maps::{failed, open_in, remove};
use crate::error::Error;

pub(crate) struct GuardTable {
    map: HashMap<MapData, InterfaceKey, Guard>,
    /// A copy of the map.
    held: BTreeMap<InterfaceKey, Guard>,
    /// The guards that are wanted, and that the map has refused.
    missing: BTreeMap<InterfaceKey, Lists>,
    /// The IDs of the tasks' network namespaces, for guards that are written after the endpoint.
    namespaces: BTreeMap<InterfaceKey, i32>,
}

/// The key of an endpoint's guard.
pub(crate) fn key_of(mac: Mac, endpoint: &Endpoint) -> InterfaceKey {
    match endpoint.vni {
        0 => InterfaceKey::egress(mac),
        vni => InterfaceKey::overlay(TaskKey::new(vni, &endpoint.address)),
    }
}

/// The same endpoint, with or without the flag that sends its packets to its guard.
pub(crate) fn flagged(endpoint: Endpoint, is_guarded: bool) -> Endpoint {
    let flag = if endpoint.vni == 0 { HAS_EGRESS_RULES } else { HAS_POLICY };
    let others = endpoint.flags & !flag;
    Endpoint { flags: if is_guarded { others | flag } else { others }, ..endpoint }
}

impl GuardTable {
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        let map: HashMap<_, _, _> = open_in(pins, maps::GUARDS)?;
        let held = map.iter().collect::<Result<_, _>>().map_err(failed(maps::GUARDS))?;
        Ok(Self { map, held, missing: BTreeMap::new(), namespaces: BTreeMap::new() })
    }

    /// The interfaces that have a guard.
    pub(crate) fn interfaces(&self) -> impl Iterator<Item = InterfaceKey> {
        self.held.keys().copied()
    }

    /// The lists that the kernel applies to an interface.
    pub(crate) fn lists(&self, interface: InterfaceKey) -> Lists {
        let guard = self.held.get(&interface).copied().unwrap_or_default();
        Lists { enforced: guard.enforced, logged: guard.logged }
    }

    /// Whether an endpoint that is about to be written needs its flag.
    ///
    /// # Errors
    /// It needs a guard that cannot be written, so it must not exist.
    pub(crate) fn prepare(&mut self, interface: InterfaceKey) -> Result<bool, Error> {
        if let Some(lists) = self.missing.get(&interface) {
            self.put(interface, *lists)?;
        }
        Ok(self.held.contains_key(&interface))
    }

    pub(crate) fn put(&mut self, interface: InterfaceKey, lists: Lists) -> Result<(), Error> {
        let known = self.held.get(&interface).map(|it| it.namespace);
        let namespace = self.namespaces.get(&interface).copied().or(known);
        let namespace = namespace.unwrap_or(Guard::NO_NAMESPACE);
        let guard = Guard { enforced: lists.enforced, logged: lists.logged, namespace, pad: 0 };
        self.missing.insert(interface, lists);
        self.map.insert(&interface, &guard, 0).map_err(failed(maps::GUARDS))?;
        self.missing.remove(&interface);
        self.held.insert(interface, guard);
        Ok(())
    }

    pub(crate) fn remove(&mut self, interface: InterfaceKey) -> Result<(), Error> {
        remove(&mut self.map, &interface, maps::GUARDS)?;
        self.held.remove(&interface);
        Ok(())
    }

    /// Forgets the guards that could not be written, before the next attempt.
    pub(crate) fn forget_missing(&mut self) {
        self.missing.clear();
    }

    /// Notes the network namespace of an interface, or that the interface is gone.
    pub(crate) fn set_namespace(
        &mut self,
        interface: InterfaceKey,
        namespace: Option<i32>,
    ) -> Result<(), Error> {
        self.namespaces.remove(&interface);
        // A negative ID means that the kernel has none for it.
        let Some(namespace @ 0..) = namespace else { return Ok(()) };
        self.namespaces.insert(interface, namespace);
        match self.held.get(&interface) {
            Some(guard) if guard.namespace != namespace => {
                self.put(interface, self.lists(interface))
            }
            _ => Ok(()),
        }
    }
}
