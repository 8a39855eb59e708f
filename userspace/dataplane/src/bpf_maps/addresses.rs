//! `ADDRESSES`, the node's own addresses, and `UPLINKS`, the source addresses of what its tasks
//! send out.
//!
//! The data-path address, every global address of the uplinks, and those that are on no link at
//! all, serve frontends as they come and go: a floating address does from the moment the kernel
//! reports it. One that comes is put before one that goes is removed. Where the user names
//! networks, only addresses in them serve. The loopback's always does: it serves this host alone.
//! The host's other addresses are there for its tasks, who ask the host there.
//!
//! The cluster's floating IPs serve on every node. One that the host has by other means is treated
//! as its own, so that its servers stay reachable there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use aya::maps::{HashMap, MapData};
use ipnetwork::IpNetwork;
use shoal_datapath::abi::{
    ADDRESSES_MAX, ANY_IPV4, ANY_IPV6, ANYCAST, ARRIVED, Address, ELSEWHERE, FLOATING,
    LEFT_TO_HOST, PRIVATE, SERVES, Uplink, maps,
};
use shoal_routing::keys::{address_bytes, is_private};
use shoal_routing::plan::SEARCHED_FOR;
use tracing::{info, warn};

use crate::bpf_maps::address_links::AddressLinks;
use crate::bpf_maps::maps::{failed, remove};
use crate::error::Error;
use crate::host::interfaces::{HostNetwork, fits};
use crate::options::Options;

/// The loopback addresses that serve. Debian and Ubuntu resolve the host name to `127.0.1.1`.
const LOOPBACK: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1)),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// The maps, and what belongs in them.
pub(crate) struct Addresses {
    map: HashMap<MapData, Address, u32>,
    uplinks: HashMap<MapData, u32, Uplink>,
    pub(crate) links: AddressLinks,
    data_path: IpAddr,
    /// Where addresses must be to serve; everywhere if empty.
    only_in: Vec<IpNetwork>,
    /// See [`Options::dsr_uplinks`].
    dsr_uplinks: Vec<String>,
    /// As the last plan says, and before the first one, the map.
    pub(crate) floating: BTreeSet<IpAddr>,
    /// How many of them have no room, as it was said last.
    left_out: usize,
    /// Since when the host has had the floating IPs that it has.
    held_since: BTreeMap<IpAddr, Instant>,
}

impl Addresses {
    pub(crate) fn new(
        map: HashMap<MapData, Address, u32>,
        uplinks: HashMap<MapData, u32, Uplink>,
        links: AddressLinks,
        options: &Options,
    ) -> Self {
        let (data_path, only_in) = (options.data_path_addr, options.publish_on.clone());
        let floating = map.iter().filter_map(Result::ok).filter(|(_, flags)| flags & FLOATING != 0);
        let floating = floating.map(|(address, _)| ip(&address)).collect();
        Self {
            map,
            dsr_uplinks: options.dsr_uplinks.clone(),
            uplinks,
            links,
            data_path,
            only_in,
            floating,
            left_out: 0,
            held_since: BTreeMap::new(),
        }
    }

    /// What `ADDRESSES` says of the data-path address.
    pub(crate) fn of_data_path(&self) -> u32 {
        self.map.get(&address_bytes(self.data_path), 0).unwrap_or_default()
    }

    /// Whether other hosts can reach published ports at an IPv6 address.
    pub(crate) fn serves_ipv6(&self) -> bool {
        let served = self.map.iter().flatten().filter(|(_, flags)| flags & SERVES != 0);
        served.map(|(address, _)| ip(&address)).any(|it| it.is_ipv6() && !it.is_loopback())
    }

    /// Makes the maps equal to what the host has now.
    ///
    /// * `uplinks` - their [flags](Uplink::flags), by index.
    pub(crate) fn refresh(
        &mut self,
        seen: &HostNetwork,
        uplinks: &BTreeMap<u32, u32>,
    ) -> Result<(), Error> {
        let now = Instant::now();
        let held =
            seen.floating.iter().map(|(_, ip)| (*ip, *self.held_since.get(ip).unwrap_or(&now)));
        self.held_since = held.collect();
        let flags = |address: IpAddr| {
            let serves = self.only_in.is_empty()
                || self.only_in.iter().any(|network| network.contains(address));
            if serves { SERVES } else { 0 }
        };
        let served = seen.addresses.iter().filter(|(index, _)| uplinks.contains_key(index));
        let served = std::iter::once(self.data_path).chain(served.map(|(_, address)| *address));
        let mark = |address| if self.is_private(seen, address) { PRIVATE } else { 0 };
        let served = served.map(|address| (address, flags(address) | mark(address)));
        let parked = seen.parked().map(|address| (address, flags(address) | ANYCAST));
        let floating = self.floating.iter().filter(|ip| !seen.own().any(|own| own == **ip));
        let floating = floating.map(|ip| {
            // Set ahead, because packets arrive before this learns of a takeover.
            let state = match self.held_since.get(ip) {
                None => ELSEWHERE | ARRIVED,
                Some(since) if now - *since < SEARCHED_FOR => ARRIVED,
                Some(_) => 0,
            };
            (*ip, SERVES | FLOATING | ANYCAST | state)
        });
        let all = floating.chain(served).chain(parked);
        let all = all.chain(seen.addresses.iter().map(|(_, address)| (*address, 0)));
        let mut wanted = LOOPBACK.map(|address| (address_bytes(address), SERVES)).to_vec();
        for (address, flags) in all {
            let address = address_bytes(address);
            if !wanted.iter().any(|(known, _)| *known == address) {
                wanted.push((address, flags));
            }
        }
        let left_out = wanted.len().saturating_sub(ADDRESSES_MAX as usize);
        if left_out > self.left_out {
            warn!(
                left_out,
                most = ADDRESSES_MAX,
                "this host has more IP addresses than the BPF map holds"
            );
        }
        self.left_out = left_out;
        wanted.truncate(ADDRESSES_MAX as usize);
        self.put_uplinks(seen, uplinks)?;
        let addresses = wanted.iter().map(|(address, flags)| (ip(address), flags & FLOATING != 0));
        self.links.refresh(
            seen,
            addresses,
            &self.uplinks.iter().filter_map(Result::ok).collect(),
        )?;
        self.put(&wanted.into_iter().collect())
    }

    /// Whether other nodes may have the address too, each behind a NAT of its own, as every
    /// `VirtualBox` guest has `10.0.2.15`. Only an interface's oldest address counts: later ones
    /// may move between nodes with their connections, as those of keepalived do. An uplink that is
    /// named for direct server return leads to a network that all nodes share.
    fn is_private(&self, seen: &HostNetwork, address: IpAddr) -> bool {
        let oldest = |index| {
            let own = seen.addresses.iter().filter(|(of, _)| *of == index).map(|(_, it)| *it);
            let mut own = own.filter(|it| it.is_ipv4() == address.is_ipv4());
            // Linux lists IPv6 addresses newest first.
            if address.is_ipv4() { own.next() } else { own.next_back() }
        };
        let is_data_path = |index| seen.addresses.contains(&(index, self.data_path));
        let is_direct = |name| self.dsr_uplinks.iter().any(|pattern| fits(pattern, name));
        let mut interfaces =
            seen.interfaces.iter().filter(|it| !is_direct(&it.name)).map(|it| it.index);
        is_private(address)
            && interfaces.any(|index| !is_data_path(index) && oldest(index) == Some(address))
    }

    /// At most [`ADDRESSES_MAX`] of them.
    fn put(&mut self, wanted: &BTreeMap<Address, u32>) -> Result<(), Error> {
        let held: BTreeMap<Address, u32> = self.map.iter().filter_map(Result::ok).collect();
        let new = wanted.keys().filter(|address| !held.contains_key(*address)).count();
        let mut stale = held.iter().filter(|(address, _)| !wanted.contains_key(*address));
        // As many as the new ones need room go first; commonly none.
        let crowd = (held.len() + new).saturating_sub(ADDRESSES_MAX as usize);
        for own in stale.by_ref().take(crowd) {
            self.drop_one(own)?;
        }
        for (address, flags) in with_own_bits(wanted, &held) {
            let before = held.get(&address).copied();
            if before.map(|it| it & SERVES) != Some(flags & SERVES) {
                let serves = flags & SERVES != 0;
                info!(address = %ip(&address), serves, "local IP address added");
            }
            if before != Some(flags) {
                self.map.insert(&address, &flags, 0).map_err(failed(maps::ADDRESSES))?;
            }
        }
        for own in stale {
            self.drop_one(own)?;
        }
        Ok(())
    }

    fn drop_one(&mut self, (address, _): (&Address, &u32)) -> Result<(), Error> {
        info!(address = %ip(address), "local IP address removed");
        remove(&mut self.map, address, maps::ADDRESSES)
    }

    /// Makes `UPLINKS` hold each uplink's source addresses and flags.
    fn put_uplinks(
        &mut self,
        seen: &HostNetwork,
        uplinks: &BTreeMap<u32, u32>,
    ) -> Result<(), Error> {
        let held: BTreeMap<u32, Uplink> = self.uplinks.iter().filter_map(Result::ok).collect();
        for (index, flags) in uplinks {
            let held_here = held.get(index).copied().unwrap_or_default();
            let own = seen.addresses.iter().filter(|(of, own)| of == index && own.is_ipv4());
            let own6 = seen.lasting.iter().filter(|(of, _)| of == index);
            let own = own.map(|(_, own)| address_bytes(*own)).collect();
            let own6 = own6.map(|(_, own)| own.octets()).collect();
            let wanted = Uplink {
                address: self.source(own, held_here.address, IpAddr::is_ipv4),
                address6: self.source(own6, held_here.address6, IpAddr::is_ipv6),
                mtu: seen.interfaces.iter().find(|it| it.index == *index).map_or(0, |it| it.mtu),
                flags: *flags,
            };
            if held.get(index) != Some(&wanted) {
                self.uplinks.insert(index, &wanted, 0).map_err(failed(maps::UPLINKS))?;
            }
        }
        let mut gone = held.keys().filter(|index| !uplinks.contains_key(index));
        gone.try_for_each(|index| remove(&mut self.uplinks, index, maps::UPLINKS))
    }

    /// The source address of what leaves by an uplink: of its own ones the data path's, or the one
    /// that it was before, since another would break connections. An uplink without any has the
    /// data path's itself.
    fn source(
        &self,
        own: Vec<Address>,
        before: Address,
        is_of_family: fn(&IpAddr) -> bool,
    ) -> Address {
        let data_path = Some(self.data_path).filter(|it| is_of_family(it) && !it.is_loopback());
        let data_path = data_path.map(address_bytes);
        let known = data_path.into_iter().chain([before]).find(|address| own.contains(address));
        known.or_else(|| own.first().copied()).or(data_path).unwrap_or_default()
    }
}

/// Gives each address that serves the bits by which a port can be left to the host there: its
/// family's, and one of its own, which it keeps. Those that find none share the last.
fn with_own_bits(
    wanted: &BTreeMap<Address, u32>,
    held: &BTreeMap<Address, u32>,
) -> Vec<(Address, u32)> {
    const SINGLE: u32 = LEFT_TO_HOST & !(ANY_IPV4 | ANY_IPV6);
    let kept = |address: &Address| held.get(address).map_or(0, |flags| flags & SINGLE);
    let serving = wanted.iter().filter(|(_, flags)| *flags & SERVES != 0);
    let mut free = serving.fold(SINGLE, |free, (address, _)| free & !kept(address));
    let with_bits = |(address, flags): (&Address, &u32)| {
        if flags & (SERVES | FLOATING) != SERVES {
            return (*address, *flags);
        }
        let single = match kept(address) {
            0 if free == 0 => 1 << 31,
            0 => 1 << free.trailing_zeros(),
            kept => kept,
        };
        free &= !single;
        let family = if ip(address).is_ipv4() { ANY_IPV4 } else { ANY_IPV6 };
        (*address, flags | family | single)
    };
    wanted.iter().map(with_bits).collect()
}

fn ip(address: &Address) -> IpAddr {
    Ipv6Addr::from(*address).to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_keeps_a_bit_of_its_own() {
        let address = |last: u8| address_bytes(IpAddr::from(Ipv4Addr::new(10, 0, 0, last)));
        let wanted = |all: &mut dyn Iterator<Item = u8>| -> BTreeMap<Address, u32> {
            all.map(|last| (address(last), SERVES)).collect()
        };
        let first: BTreeMap<_, _> =
            with_own_bits(&wanted(&mut (5..7)), &BTreeMap::new()).into_iter().collect();
        let common = SERVES | ANY_IPV4;
        assert_eq!(first, [(address(5), common | 1 << 10), (address(6), common | 1 << 11)].into());
        let then = with_own_bits(&wanted(&mut [1, 6].into_iter()), &first);
        assert_eq!(then, [(address(1), common | 1 << 10), (address(6), common | 1 << 11)]);
        let many = with_own_bits(&wanted(&mut (0..40)), &first);
        assert_eq!(many.iter().filter(|(_, flags)| flags & 1 << 31 != 0).count(), 40 - 21);
        let silent = BTreeMap::from([(address(1), 0)]);
        assert_eq!(with_own_bits(&silent, &first), [(address(1), 0)]);
    }
}
