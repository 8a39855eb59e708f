//! Route tables: the routes of one kind, and what the sessions have not been told of them.

use std::collections::BTreeMap;

use shoal_api::{
    AssignmentChange, DenyList, Encryption, RouteAddresses, RouteBackend, RouteNetwork, RouteNode,
    RoutePolicy, RouteService, RouteVirtualIp, assignment_change::Item,
};

use super::messages::Changes;

/// The routes of one kind, by number.
#[derive(Debug)]
pub(super) struct RouteTable<T> {
    now: BTreeMap<u32, T>,
    /// What the sessions were told, for the numbers where it differs.
    told: BTreeMap<u32, Option<T>>,
}

/// One kind of route.
pub(super) trait Route: Clone + PartialEq {
    /// Id of the object that the route belongs to.
    fn owner(&self) -> &str;
    /// The route's key alone, to remove it.
    fn key(number: u32) -> Item;
    fn item(self) -> Item;
}

impl Route for RouteNode {
    fn owner(&self) -> &str {
        &self.node_id
    }

    fn key(number: u32) -> Item {
        Item::Node(Self { number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::Node(self)
    }
}

impl Route for RouteService {
    fn owner(&self) -> &str {
        &self.service_id
    }

    fn key(number: u32) -> Item {
        Item::Service(Self { number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::Service(self)
    }
}

impl Route for RoutePolicy {
    fn owner(&self) -> &str {
        &self.service_id
    }

    fn key(number: u32) -> Item {
        Item::Policy(Self { number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::Policy(self)
    }
}

impl Route for RouteBackend {
    fn owner(&self) -> &str {
        &self.task_id
    }

    fn key(number: u32) -> Item {
        Item::Backend(Self { number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::Backend(self)
    }
}

impl Route for RouteNetwork {
    fn owner(&self) -> &str {
        &self.network_id
    }

    fn key(number: u32) -> Item {
        Item::Network(Self { vni: number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::Network(self)
    }
}

impl Route for RouteVirtualIp {
    fn owner(&self) -> &str {
        &self.service_id
    }

    fn key(number: u32) -> Item {
        Item::VirtualIp(Self { number, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::VirtualIp(self)
    }
}

/// There is one, with the number 1.
impl Route for RouteAddresses {
    fn owner(&self) -> &'static str {
        ""
    }

    fn key(_: u32) -> Item {
        Item::Addresses(Self::default())
    }

    fn item(self) -> Item {
        Item::Addresses(self)
    }
}

/// As above.
impl Route for Encryption {
    fn owner(&self) -> &'static str {
        ""
    }

    fn key(_: u32) -> Item {
        Item::Encryption(Self::default())
    }

    fn item(self) -> Item {
        Item::Encryption(self)
    }
}

/// Its number is one more than its shard's.
impl Route for DenyList {
    fn owner(&self) -> &'static str {
        ""
    }

    fn key(number: u32) -> Item {
        Item::DenyList(Self { shard: number - 1, ..Self::default() })
    }

    fn item(self) -> Item {
        Item::DenyList(self)
    }
}

impl<T> Default for RouteTable<T> {
    fn default() -> Self {
        Self { now: BTreeMap::new(), told: BTreeMap::new() }
    }
}

impl<T: Route> RouteTable<T> {
    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.now.get(&number)
    }

    /// Sets the object's route. It replaces the one with number `old`.
    pub(super) fn set(&mut self, owner: &str, old: u32, new: Option<(u32, T)>) {
        let number = new.as_ref().map_or(0, |(number, _)| *number);
        if old != number && self.now.get(&old).is_some_and(|route| route.owner() == owner) {
            let before = self.now.remove(&old);
            self.told.entry(old).or_insert(before);
        }
        if let Some((number, route)) = new
            && self.now.get(&number) != Some(&route)
        {
            let before = self.now.insert(number, route);
            self.told.entry(number).or_insert(before);
        }
    }

    /// Sets all routes of the object. They replace those with the numbers `old`. Returns the new
    /// numbers.
    pub(super) fn set_all(&mut self, owner: &str, old: &[u32], new: Vec<(u32, T)>) -> Vec<u32> {
        let numbers: Vec<u32> = new.iter().map(|(number, _)| *number).collect();
        for gone in old.iter().filter(|number| !numbers.contains(number)) {
            self.set(owner, *gone, None);
        }
        for route in new {
            self.set(owner, 0, Some(route));
        }
        numbers
    }

    /// The changes since the sessions were told, removals first.
    pub(super) fn changes(&mut self, changes: &mut Changes) {
        let told = std::mem::take(&mut self.told);
        for number in told.iter().filter(|(_, old)| old.is_some()).map(|(number, _)| *number) {
            if !self.now.contains_key(&number) {
                changes.push(AssignmentChange { remove: true, item: Some(T::key(number)) });
            }
        }
        for (number, old) in told {
            if let Some(route) = self.now.get(&number)
                && old.as_ref() != Some(route)
            {
                changes.push(put(route));
            }
        }
    }

    pub(super) fn all(&self, changes: &mut Changes) {
        for route in self.now.values() {
            changes.push(put(route));
        }
    }
}

fn put<T: Route>(route: &T) -> AssignmentChange {
    AssignmentChange { remove: false, item: Some(route.clone().item()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_passes_from_one_object_to_another() {
        let node = |number| RouteNode { number, node_id: number.to_string(), ..Default::default() };
        let mut table = RouteTable::default();
        table.set("a", 0, Some((5, RouteNode { node_id: "a".into(), ..node(5) })));
        table.changes(&mut Changes::default());
        table.set("b", 0, Some((5, RouteNode { node_id: "b".into(), ..node(5) })));
        table.set("a", 5, None);
        assert_eq!(table.now[&5].owner(), "b");
        let mut changes = Changes::default();
        table.changes(&mut changes);
        let item = Item::Node(RouteNode { node_id: "b".into(), ..node(5) });
        let mut expected = Changes::default();
        expected.push(AssignmentChange { remove: false, item: Some(item) });
        assert_eq!(format!("{changes:?}"), format!("{expected:?}"));
        table.set("b", 5, None);
        table.set("b", 0, Some((5, RouteNode { node_id: "b".into(), ..node(5) })));
        let mut changes = Changes::default();
        table.changes(&mut changes);
        assert!(changes.is_empty(), "it is as it was");
    }
}
