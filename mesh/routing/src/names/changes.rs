//! The difference between two versions of the names, to keep a copy in another process.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use shoal_api::{AssignmentChange, assignment_change::Item};

use super::Names;

impl Names {
    /// What [`change`](Self::change) needs to make `old` equal to this. The cost follows the
    /// difference if one was cloned from the other.
    #[must_use]
    pub fn changes_since(&self, old: &Self) -> Vec<AssignmentChange> {
        let mut changes: Vec<_> = differences(&old.networks, &self.networks, Item::Network)
            .chain(differences(&old.virtual_ips, &self.virtual_ips, Item::VirtualIp))
            .chain(differences(&old.backends, &self.backends, Item::Backend))
            .collect();
        // Removals come first: an address may have passed from one number to another.
        changes.sort_by_key(|change| !change.remove);
        changes
    }
}

fn differences<'a, T: Clone + PartialEq>(
    old: &'a OrdMap<u32, T>,
    new: &'a OrdMap<u32, T>,
    item: fn(T) -> Item,
) -> impl Iterator<Item = AssignmentChange> {
    let both = old.diff(new).flat_map(|difference| match difference {
        DiffItem::Add(_, new) => [None, Some((false, new))],
        DiffItem::Update { old, new } => [Some((true, old.1)), Some((false, new.1))],
        DiffItem::Remove(_, old) => [Some((true, old)), None],
    });
    both.flatten()
        .map(move |(remove, route)| AssignmentChange { remove, item: Some(item(route.clone())) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shoal_api::{BackendNames, RouteBackend, RouteVirtualIp};

    use super::*;

    fn change((remove, is_task, number, name): (bool, bool, u32, u8)) -> AssignmentChange {
        let (name, address) = (format!("s{name}"), format!("10.1.{}.{number}", u8::from(is_task)));
        let item = if is_task {
            let names = Some(BackendNames { service: vec![name], ..BackendNames::default() });
            Item::Backend(RouteBackend { number, address, names, ..RouteBackend::default() })
        } else {
            Item::VirtualIp(RouteVirtualIp { number, address, name, ..RouteVirtualIp::default() })
        };
        AssignmentChange { remove, item: Some(item) }
    }

    proptest! {
        #[test]
        fn a_copy_that_follows_the_changes_stays_equal(
            batches in prop::collection::vec(
                prop::collection::vec((any::<bool>(), any::<bool>(), 0..200_u32, 0..4_u8), 0..80),
                1..8,
            ),
        ) {
            let (mut names, mut copy) = (Names::default(), Names::default());
            for batch in batches {
                let old = names.clone();
                for step in batch {
                    names.change(&change(step));
                }
                for change in names.changes_since(&old) {
                    copy.change(&change);
                }
                prop_assert_eq!(format!("{copy:?}"), format!("{names:?}"));
            }
        }
    }
}
