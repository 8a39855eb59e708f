//! Sets of IP addresses of both families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

/// `0.0.0.0/0` and `::/0`.
pub(crate) const EVERYWHERE: [IpNetwork; 2] = [
    IpNetwork::V4(Ipv4Network::new_checked(Ipv4Addr::UNSPECIFIED, 0).expect("0 is a prefix")),
    IpNetwork::V6(Ipv6Network::new_checked(Ipv6Addr::UNSPECIFIED, 0).expect("0 is a prefix")),
];

/// For IPv4 and for IPv6, sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Addresses([Vec<(u128, u128)>; 2]);

/// Whether a network has all addresses of another.
pub(crate) fn contains(outer: IpNetwork, inner: IpNetwork) -> bool {
    outer.prefix() <= inner.prefix() && outer.contains(inner.ip())
}

impl Addresses {
    pub(crate) fn of(networks: impl IntoIterator<Item = IpNetwork>) -> Self {
        let mut families = [Vec::new(), Vec::new()];
        for it in networks {
            let (width, first) = match it.network() {
                IpAddr::V4(ip) => (32, ip.to_bits().into()),
                IpAddr::V6(ip) => (128, ip.to_bits()),
            };
            let last = first | host_mask(width - u32::from(it.prefix()));
            families[usize::from(it.is_ipv6())].push((first, last));
        }
        for ranges in &mut families {
            ranges.sort_unstable();
            ranges.dedup_by(|next, kept| {
                let joins = next.0 <= kept.1.saturating_add(1);
                if joins {
                    kept.1 = kept.1.max(next.1);
                }
                joins
            });
        }
        Self(families)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    pub(crate) fn is_within(&self, other: &Self) -> bool {
        self.without(other).is_empty()
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        Self([0, 1].map(|family| {
            let (holes, mut left) = (&other.0[family], Vec::new());
            for &(first, last) in &self.0[family] {
                let mut next = Some(first);
                let holes = &holes[holes.partition_point(|it| it.1 < first)..];
                for hole in holes.iter().take_while(|it| it.0 <= last) {
                    left.extend(next.filter(|it| *it < hole.0).map(|it| (it, hole.0 - 1)));
                    next = hole.1.checked_add(1);
                }
                left.extend(next.filter(|it| *it <= last).map(|it| (it, last)));
            }
            left
        }))
    }

    /// The fewest networks that have exactly these addresses.
    pub(crate) fn networks(&self) -> Vec<IpNetwork> {
        let mut networks = Vec::new();
        for (ranges, width) in self.0.iter().zip([32_u8, 128]) {
            for &(first, last) in ranges {
                let mut next = Some(first);
                while let Some(first) = next.filter(|it| *it <= last) {
                    let mask = |prefix: u8| host_mask((width - prefix).into());
                    let fits = |it: &u8| first & mask(*it) == 0 && first | mask(*it) <= last;
                    let prefix = (0..width).find(fits).unwrap_or(width);
                    let ip: IpAddr = match u32::try_from(first) {
                        Ok(bits) if width == 32 => Ipv4Addr::from_bits(bits).into(),
                        _ => Ipv6Addr::from_bits(first).into(),
                    };
                    networks.push(IpNetwork::new(ip, prefix).expect("the prefix is not too long"));
                    next = (first | mask(prefix)).checked_add(1);
                }
            }
        }
        networks
    }
}

fn host_mask(bits: u32) -> u128 {
    u128::MAX.unbounded_shr(128 - bits)
}
