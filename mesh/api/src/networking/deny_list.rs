//! Deny lists: how their networks are read, and how the cluster's is sharded and packed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::{DeniedNetworks, DenyList, escape};

/// Networks by the name of their list. That of the default list is empty.
pub type Lists = BTreeMap<String, BTreeSet<IpNetwork>>;

/// Why an entry is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the variants are")]
pub enum InvalidDenied {
    #[error("invalid network \"{0}\" to deny: expected one like 203.0.113.7 or 2001:db8::/32")]
    NoNetwork(String),
    #[error("network {given} to deny has host bits set: use {meant}, or the address alone")]
    HostBits { given: IpNetwork, meant: IpNetwork },
    #[error("invalid deny list name: use a letter, then up to 62 letters, digits, '-' or '_'")]
    Name,
}

/// Checks the name of a list.
///
/// # Errors
/// It is too long, or has other characters than a service's name.
pub fn name(text: &str) -> Result<String, InvalidDenied> {
    let is_valid = text.len() <= 63
        && text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    is_valid.then(|| text.to_owned()).ok_or(InvalidDenied::Name)
}

/// Reads a network, or an address as a network of one.
///
/// # Errors
/// It is neither, or has bits set after its prefix, which may be a typing error.
pub fn network(text: &str) -> Result<IpNetwork, InvalidDenied> {
    let given = cidr(text).ok_or_else(|| {
        InvalidDenied::NoNetwork(escape::terminal(escape::truncated(text, 64)).into_owned())
    })?;
    let meant = IpNetwork::new(given.network(), given.prefix()).expect("the prefix is its own");
    if given == meant { Ok(given) } else { Err(InvalidDenied::HostBits { given, meant }) }
}

/// Dual-stack servers log an IPv4 client as `::ffff:a.b.c.d`, which no packet has as its source.
fn cidr(text: &str) -> Option<IpNetwork> {
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
    let given: IpAddr = ip.parse().ok()?;
    let ip = given.to_canonical();
    let Some(prefix) = prefix else { return Some(ip.into()) };
    let mapping = if ip == given { 0 } else { 96 };
    IpNetwork::new(ip, prefix.parse::<u8>().ok()?.checked_sub(mapping)?).ok()
}

/// The shard that holds a network. It is stored, so the hash (FNV-1a, folded) must never change.
#[must_use]
pub fn shard(network: IpNetwork) -> u8 {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let hash = match network.ip() {
        IpAddr::V4(ip) => ip.octets().iter().fold(0x811c_9dc5, step),
        IpAddr::V6(ip) => ip.octets().iter().fold(0x811c_9dc5, step),
    };
    hash.to_le_bytes().into_iter().fold(0, |folded, byte| folded ^ byte)
}

impl DenyList {
    /// Id of a shard's object.
    #[must_use]
    pub fn id_of(shard: u8) -> String {
        format!("deny-{shard}")
    }

    /// A shard with these networks.
    #[must_use]
    pub fn of(shard: u8, networks: &BTreeSet<IpNetwork>) -> Self {
        let mut list = Self { id: Self::id_of(shard), shard: shard.into(), ..Self::default() };
        for network in networks {
            match network {
                IpNetwork::V4(it) => {
                    list.ipv4.extend(it.ip().octets().into_iter().chain([it.prefix()]));
                }
                IpNetwork::V6(it) => {
                    list.ipv6.extend(it.ip().octets().into_iter().chain([it.prefix()]));
                }
            }
        }
        list
    }

    /// A shard with the networks of these lists.
    #[must_use]
    pub fn of_lists(shard: u8, lists: &Lists) -> Self {
        let mut all = Self::of(shard, &lists.values().flatten().copied().collect());
        for (name, networks) in lists.iter().filter(|(_, it)| !it.is_empty()) {
            let Self { ipv4, ipv6, .. } = Self::of(shard, networks);
            all.lists.insert(name.clone(), DeniedNetworks { ipv4, ipv6 });
        }
        if all.lists.keys().all(String::is_empty) {
            all.lists.clear();
        }
        all
    }

    /// The inverse of [`Self::of_lists`].
    #[must_use]
    pub fn by_list(&self) -> Lists {
        if self.lists.is_empty() {
            return [(String::new(), self.networks().collect())].into();
        }
        let unpack = |(name, DeniedNetworks { ipv4, ipv6 })| {
            (name, Self { ipv4, ipv6, ..Self::default() }.networks().collect())
        };
        self.lists.clone().into_iter().map(unpack).collect()
    }

    /// Like [`Self::count`], but a network counts once for each list that has it.
    #[must_use]
    pub fn entries(&self) -> usize {
        self.count().max(self.lists.values().map(|it| it.ipv4.len() / 5 + it.ipv6.len() / 17).sum())
    }

    /// Its networks.
    pub fn networks(&self) -> impl Iterator<Item = IpNetwork> {
        fn unpack<const N: usize>(record: &[u8]) -> Option<IpNetwork>
        where
            IpAddr: From<[u8; N]>,
        {
            IpNetwork::new(IpAddr::from(*record.first_chunk::<N>()?), *record.last()?).ok()
        }
        let ipv4 = self.ipv4.as_chunks::<5>().0.iter().filter_map(|it| unpack::<4>(it));
        ipv4.chain(self.ipv6.as_chunks::<17>().0.iter().filter_map(|it| unpack::<16>(it)))
    }

    /// How many they are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.ipv4.len() / 5 + self.ipv6.len() / 17
    }

    /// Only its id, version and number.
    #[must_use]
    pub fn without_networks(&self) -> Self {
        Self { id: self.id.clone(), meta: self.meta, shard: self.shard, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_networks_of_one_and_mapped_ones_are_ipv4() {
        let read = |text| network(text).map(|it| it.to_string()).map_err(|it| it.to_string());
        assert_eq!(read("203.0.113.7").unwrap(), "203.0.113.7/32");
        assert_eq!(read("::ffff:203.0.113.7").unwrap(), "203.0.113.7/32");
        assert_eq!(read("::ffff:203.0.113.0/120").unwrap(), "203.0.113.0/24");
        assert_eq!(read("2001:DB8::/32").unwrap(), "2001:db8::/32");
        assert!(read("203.0.113.7/24").unwrap_err().contains("use 203.0.113.0/24"));
        for wrong in ["", "10/8", "10.0.0.0/33", "10.0.0.0/", "example.com", "::ffff:1.0.0.0/8"] {
            assert!(read(wrong).unwrap_err().starts_with("invalid network"), "{wrong}");
        }
    }

    #[test]
    fn a_shard_holds_its_networks_and_neighbours_are_spread() {
        let networks =
            BTreeSet::from(["10.0.0.0/8", "2001:db8::/32"].map(|it| network(it).unwrap()));
        let list = DenyList::of(7, &networks);
        assert_eq!((list.count(), list.networks().collect()), (2, networks));
        let mut sizes = [0_u32; 256];
        for bits in 0..25_600_u32 {
            let ip = IpAddr::from((0x0a00_0000 + (bits << 8)).to_be_bytes());
            sizes[usize::from(shard(ip.into()))] += 1;
        }
        assert!(sizes.iter().all(|size| (50..200).contains(size)), "{sizes:?}");
    }
}
