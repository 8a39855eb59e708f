//! `ROUTE_CLASSES`, by which clients with the same routes share one cached next hop.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use aya::maps::{Array, MapData};
use shoal_datapath::abi::{ROUTE_CLASSES_ENTRIES, RouteClasses, maps};

use crate::bpf_maps::maps::failed;
use crate::error::Error;
use crate::host::routes::Destination;

/// The first 16 bits of ordinary unicast addresses, with whether they are IPv6. The kernel has
/// rules of its own for the others.
const UNICAST: [(bool, RangeInclusive<u16>); 3] =
    [(false, 0x0100..=0x7eff), (false, 0x8000..=0xdfff), (true, 0x2000..=0x3fff)];

/// The map, and what it was last given.
pub(crate) struct RouteClassMap {
    map: Array<MapData, RouteClasses>,
    held: Option<(BTreeSet<Destination>, Vec<RouteClasses>)>,
}

impl RouteClassMap {
    pub(crate) const fn new(map: Array<MapData, RouteClasses>) -> Self {
        Self { map, held: None }
    }

    /// * `destinations` - those of all routes and rules. Without any, no address has a class.
    pub(crate) fn refresh(&mut self, destinations: &BTreeSet<Destination>) -> Result<(), Error> {
        if self.held.as_ref().is_some_and(|(held, _)| held == destinations) {
            return Ok(());
        }
        // Unknown after a failure.
        let (_, held) = self.held.take().unwrap_or_default();
        let wanted = classes(destinations);
        for (index, entry) in (0..).zip(&wanted) {
            if held.get(index as usize) != Some(entry) {
                self.map.set(index, entry, 0).map_err(failed(maps::ROUTE_CLASSES))?;
            }
        }
        self.held = Some((destinations.clone(), wanted));
        Ok(())
    }
}

/// Prefixes nest, so two addresses match the same ones if the longest that they match is the same.
fn classes(destinations: &BTreeSet<Destination>) -> Vec<RouteClasses> {
    let place = |is_ipv6, prefix| usize::from(is_ipv6) << 16 | usize::from(prefix);
    let mut by_length: Vec<&Destination> = destinations.iter().collect();
    by_length.sort_by_key(|it| (it.is_uneven, it.length));
    let mut longest = vec![None; 2 << 16];
    for (nth, it) in by_length.into_iter().enumerate() {
        let last = it.prefix | u16::MAX.checked_shr(it.length.into()).unwrap_or(0);
        let covered = place(it.is_ipv6, it.prefix)..=place(it.is_ipv6, last);
        longest[covered].fill((!it.is_uneven).then_some(nth));
    }
    let mut entries = vec![[0; 256]; ROUTE_CLASSES_ENTRIES as usize];
    let mut names = BTreeMap::new();
    // The highest prefix names a class. The default route's lowest would give 1.0.0.1, a public
    // resolver that hosts often give a route of its own.
    for (is_ipv6, prefixes) in UNICAST.into_iter().rev() {
        for prefix in prefixes.rev() {
            let at = place(is_ipv6, prefix);
            if let Some(nth) = longest[at] {
                entries[at / 256][at % 256] = names.entry(nth).or_insert(prefix).to_be();
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_share_a_class_only_if_they_match_the_same_prefixes() {
        let destinations = ["0.0.0.0/0", "1.0.0.0/24", "10.0.0.0/8", "10.0.0.0/15", "2000::/3"]
            .map(|it| it.parse::<ipnetwork::IpNetwork>().unwrap())
            .map(|it| Destination::new(it.ip(), it.prefix(), false));
        let multipath = Destination::new([172, 16, 0, 0].into(), 12, true);
        let below = Destination::new([172, 17, 0, 0].into(), 16, false);
        let entries = classes(&destinations.into_iter().chain([multipath, below]).collect());
        for (entry, second, class) in [
            (203, 0, [223, 255]),
            (1, 1, [223, 255]),
            (10, 1, [10, 1]),
            (10, 200, [10, 255]),
            (256 + 0x2a, 1, [0x3f, 0xff]),
        ] {
            assert_eq!(entries[entry][second].to_ne_bytes(), class, "{entry}.{second}");
        }
        for (entry, second) in [(1, 0), (172, 16), (172, 17), (127, 0), (224, 0), (256 + 0x1f, 0)] {
            assert_eq!(entries[entry][second].to_ne_bytes(), [0, 0], "{entry}.{second}");
        }
        assert!(classes(&BTreeSet::new()).iter().flatten().all(|class| *class == 0));
    }
}
