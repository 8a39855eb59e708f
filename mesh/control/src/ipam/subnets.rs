//! Allocates subnets from the cluster's address pools, away from what the hosts reach.

use ipnetwork::Ipv4Network;
use shoal_api::{ADDRESS_POOL, Network, NodeDescription, SUBNET_SIZE};

use crate::refusal::Refusal;
use crate::store::Store;

/// Where subnets are cut from if the hosts themselves use all of the usual pool.
const OTHER_POOL: &str = "172.16.0.0/12";
/// Prefix lengths around the hosts' subnets that the usual pools avoid, in order of preference. A
/// host reaches the rest of its VPC, and the VPCs next to it, by its default route.
const MARGINS: [u8; 3] = [12, 16, 32];
/// Addresses of the largest extension of the ingress network.
const EXTENSION_MAX: u64 = 1 << 16;

/// A subnet for a new network.
pub(crate) fn free_subnet(store: &Store) -> Result<Ipv4Network, Refusal> {
    let cluster = store.cluster().ok_or(Refusal::NoCluster)?;
    let (taken, of_hosts) = in_use(store);
    choose_subnet(&cluster.address_pools, cluster.subnet_size, &taken, &of_hosts)
}

/// The ingress network at twice its size, or as much larger as the pools allow. Its tasks never
/// address each other, so the subnets need not be adjacent.
pub(crate) fn grown(store: &Store, ingress: &Network) -> Option<Network> {
    let cluster = store.cluster()?;
    let (pools, (taken, of_hosts)) = (&cluster.address_pools, in_use(store));
    let usual = if cluster.subnet_size == 0 { SUBNET_SIZE } else { cluster.subnet_size };
    let wanted = size(ingress.cidrs()).max(1 << 32_u32.saturating_sub(usual)).min(EXTENSION_MAX);
    let largest = 32 - wanted.min(allowance(pools, ingress)).checked_ilog2()?;
    let prefixes = largest..=usual.max(32 - EXTENSION_MAX.ilog2());
    let subnet = [&of_hosts[..], &[]].into_iter().find_map(|of_hosts| {
        prefixes.clone().find_map(|prefix| clear_of_hosts(pools, prefix, &taken, of_hosts))
    })?;
    let mut grown = ingress.clone();
    grown.extensions.push(subnet.to_string());
    Some(grown)
}

/// How many more addresses the ingress network may take. It never shrinks, so half of the pools is
/// left to other networks.
fn allowance(pools: &[String], ingress: &Network) -> u64 {
    let pools = pools.iter().map(String::as_str).chain(pools.is_empty().then_some(ADDRESS_POOL));
    let pools = pools.filter_map(|pool| pool.parse::<Ipv4Network>().ok());
    let held = size(ingress.cidrs().filter(|it| pools.clone().any(|pool| pool.overlaps(*it))));
    (size(pools) / 2).saturating_sub(held)
}

fn size(subnets: impl Iterator<Item = Ipv4Network>) -> u64 {
    subnets.map(|subnet| 1_u64 << (32 - subnet.prefix())).sum()
}

/// The subnets of the cluster's networks, and those of its hosts.
fn in_use(store: &Store) -> (Vec<Ipv4Network>, Vec<Ipv4Network>) {
    let hosts = store.nodes().filter_map(|node| node.description.as_ref());
    (store.networks().flat_map(|it| it.cidrs()).collect(), hosts.flat_map(subnets_of).collect())
}

/// The subnets that a node's host reaches by itself.
pub(crate) fn subnets_of(host: &NodeDescription) -> impl Iterator<Item = Ipv4Network> {
    host.subnets.iter().filter_map(|subnet| subnet.parse().ok())
}

/// The first free subnet of the pools. A task cannot connect to a host that has an address in its
/// own subnet, so it overlaps the hosts' only if there is no other.
///
/// * `pools` - as the operator chose them; without any, the usual ones.
/// * `size` - the subnet's prefix length; 0 means the usual one.
/// * `taken` - subnets of the cluster's networks.
/// * `of_hosts` - subnets that the nodes reach by themselves.
pub(crate) fn choose_subnet(
    pools: &[String],
    size: u32,
    taken: &[Ipv4Network],
    of_hosts: &[Ipv4Network],
) -> Result<Ipv4Network, Refusal> {
    let size = if size == 0 { SUBNET_SIZE } else { size };
    let found = [of_hosts, &[]].into_iter().find_map(|it| clear_of_hosts(pools, size, taken, it));
    found.ok_or(Refusal::NoSubnetFree { size })
}

fn clear_of_hosts(
    pools: &[String],
    size: u32,
    taken: &[Ipv4Network],
    of_hosts: &[Ipv4Network],
) -> Option<Ipv4Network> {
    if !pools.is_empty() {
        return first_free(pools, size, &[taken, of_hosts].concat());
    }
    let usual = [ADDRESS_POOL, OTHER_POOL].map(str::to_owned);
    MARGINS.into_iter().find_map(|margin| {
        let widen = |it: &Ipv4Network| Ipv4Network::new(it.ip(), it.prefix().min(margin)).ok();
        let avoided: Vec<_> = of_hosts.iter().filter_map(widen).chain(taken.to_vec()).collect();
        first_free(&usual, size, &avoided)
    })
}

fn first_free(pools: &[String], size: u32, taken: &[Ipv4Network]) -> Option<Ipv4Network> {
    let bounds = |subnet: Ipv4Network| {
        let first = u64::from(subnet.network().to_bits());
        (first, first + u64::from(subnet.broadcast().to_bits() - subnet.network().to_bits()) + 1)
    };
    let mut taken: Vec<_> = taken.iter().copied().map(bounds).collect();
    taken.sort_unstable();
    let prefix = u8::try_from(size).ok()?;
    let step = 1_u64 << 32_u32.saturating_sub(size);
    pools.iter().filter_map(|pool| pool.parse().ok()).find_map(|pool| {
        let (start, end) = bounds(pool);
        let mut at = start;
        for (from, to) in taken.iter().filter(|(_, to)| *to > start) {
            if *from >= at + step {
                break;
            }
            at = at.max(start + (to - start).next_multiple_of(step));
        }
        let first = u32::try_from(at).ok().filter(|_| at + step <= end)?;
        Ipv4Network::new(first.into(), prefix).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_usual_pools_keep_a_margin_around_the_hosts() {
        let chosen = |pools: &[String], of_hosts: &[&str]| {
            let of_hosts: Vec<_> = of_hosts.iter().map(|it| it.parse().unwrap()).collect();
            choose_subnet(pools, 0, &[], &of_hosts).unwrap().to_string()
        };
        assert_eq!(chosen(&[], &["192.168.1.0/24"]), "10.0.0.0/24");
        assert_eq!(chosen(&[], &["10.0.10.0/24", "10.20.0.2/32"]), "10.32.0.0/24");
        assert_eq!(chosen(&[], &["10.0.0.0/8", "172.16.5.0/24", "172.17.0.0/16"]), "172.18.0.0/24");
        assert_eq!(chosen(&["10.0.0.0/8".into()], &["10.0.0.0/24"]), "10.0.1.0/24");
        assert_eq!(chosen(&["10.0.0.0/16".into()], &["10.0.0.0/8"]), "10.0.0.0/24");
    }
}
