//! Writes network policies into the maps, in an order in which no task is ever open by mistake, and
//! no call is refused that both the old and the new rules allow.

use std::collections::BTreeMap;

use shoal_datapath::abi::{InterfaceKey, Seed};
use shoal_routing::policy::{Guards, Lists};

use crate::bpf::programs::Group;
use crate::bpf_maps::endpoints::EndpointTables;
use crate::bpf_maps::guards::{flagged, key_of};
use crate::error::Error;
use crate::load::Dataplane;

impl Dataplane {
    pub(crate) fn put_guards(&mut self, guards: &Guards) -> Result<(), Error> {
        let is_used = guards.interfaces.values().any(|lists| *lists != Lists::default());
        let loaded = if is_used { self.links.lock().require(Group::Policy) } else { Ok(()) };
        let added = loaded.and_then(|()| self.rules.add(guards));
        // Without its rules, a new task is closed, and one that runs keeps the guard that it has.
        let switched = switch(&mut self.endpoints.tables.lock(), guards, added.is_ok());
        let changes = added.and_then(|added| Ok(added + switched? + self.rules.retain(guards)?));
        if changes.as_ref().is_ok_and(|changes| *changes == 0) {
            return Ok(());
        }
        self.rules.draw(Seed::Clearances)?;
        changes.map(drop)
    }
}

/// Gives each interface its lists, and returns the number of changes.
///
/// * `has_rules` - if not, only the interfaces that do not exist yet get theirs.
fn switch(tables: &mut EndpointTables, guards: &Guards, has_rules: bool) -> Result<usize, Error> {
    tables.guards.forget_missing();
    let differing = guards.interfaces.iter().filter(|(key, it)| tables.guards.lists(**key) != **it);
    let differing = Vec::from_iter(differing.map(|(key, lists)| (*key, *lists)));
    let unassigned: Vec<InterfaceKey> =
        tables.guards.interfaces().filter(|key| !guards.interfaces.contains_key(key)).collect();
    // A daemon that was killed may have written a guard, and not the flag of its endpoint.
    let is_first = !std::mem::replace(&mut tables.has_checked_flags, true);
    if differing.is_empty() && unassigned.is_empty() && !is_first {
        return Ok(0);
    }
    let endpoints = tables.endpoints().into_iter();
    let endpoints = BTreeMap::from_iter(endpoints.map(|(mac, it)| (key_of(mac, &it), (mac, it))));
    let (mut result, mut changes) = (Ok(()), 0);
    for (key, lists) in differing {
        let endpoint = endpoints.get(&key);
        // After a reboot or an upgrade, the maps have lost the guards of the tasks that run.
        let may_have_lost_it = is_first && tables.guards.lists(key) == Lists::default();
        if !has_rules && endpoint.is_some() && !may_have_lost_it {
            continue;
        }
        let written = match (lists == Lists::default(), endpoint) {
            (false, _) => tables.guards.put(key, lists),
            (true, None) => tables.guards.remove(key),
            (true, Some((mac, endpoint))) => tables
                .write_endpoint(*mac, flagged(*endpoint, false))
                .and_then(|()| tables.guards.remove(key)),
        };
        (result, changes) = (result.and(written), changes + 1);
    }
    for (key, (mac, _)) in &endpoints {
        let is_guarded = tables.guards.lists(*key) != Lists::default();
        if let Some(held) = tables.endpoint(*mac).filter(|it| flagged(*it, is_guarded) != *it) {
            let written = tables.write_endpoint(*mac, flagged(held, is_guarded));
            result = result.and(written);
        }
    }
    for key in unassigned.into_iter().filter(|key| !endpoints.contains_key(key)) {
        let removed = tables.guards.remove(key);
        result = result.and(removed);
    }
    tables.has_checked_flags = result.is_ok();
    result.map(|()| changes)
}
