//! Interfaces of this host, by how likely other nodes reach it through them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};

use super::netlink;

/// What an interface is, the likeliest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A NIC; or a bond, a VLAN or a bridge on top of one.
    Nic,
    /// What a host that is itself a container has for a NIC: a veth, a macvlan or an ipvlan.
    ContainerNic,
    /// A tunnel, a VPN, or anything else.
    #[default]
    Virtual,
    /// A bridge without a NIC, as for the host's own containers and VMs: `docker0`, `virbr0`.
    LocalBridge,
}

/// The kinds of all interfaces, by name.
pub fn kinds() -> std::io::Result<BTreeMap<String, Kind>> {
    let messages = netlink::dump(RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
    let links = messages.into_iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewLink(link) => Some(Link::from(link)),
        _ => None,
    });
    Ok(classify(&links.collect::<Vec<_>>()))
}

/// This host's addresses, without floating IPs, each with whether it is an IPv6 address that will
/// not last: temporary (RFC 8981), deprecated, or not known to be unique yet.
pub fn addresses() -> std::io::Result<BTreeMap<IpAddr, bool>> {
    const PASSING: AddressHeaderFlags =
        AddressHeaderFlags::Secondary.union(AddressHeaderFlags::Deprecated);
    const UNUSABLE: AddressHeaderFlags =
        AddressHeaderFlags::Tentative.union(AddressHeaderFlags::Dadfailed);
    let messages = netlink::dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))?;
    let address = |message| {
        let RouteNetlinkMessage::NewAddress(message) = message else { return None };
        if shoal_dataplane::is_floating(&message) {
            return None;
        }
        let AddressMessage { header, attributes, .. } = message;
        // With a peer, `Local` is the own address; without, IPv6 has only `Address`.
        let own = attributes.iter().filter_map(|attribute| match attribute {
            AddressAttribute::Local(address) => Some((0, *address)),
            AddressAttribute::Address(address) => Some((1, *address)),
            _ => None,
        });
        let (_, own) = own.min()?;
        Some((own, own.is_ipv6() && header.flags.intersects(PASSING | UNUSABLE)))
    };
    Ok(messages.into_iter().filter_map(address).collect())
}

#[derive(Default)]
struct Link {
    index: u32,
    name: String,
    /// `None` for hardware.
    driver: Option<InfoKind>,
    /// The bridge or bond that it is a port of.
    controller: Option<u32>,
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let mut link = Self { index: message.header.index, ..Self::default() };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.driver = infos.into_iter().find_map(|info| match info {
                        LinkInfo::Kind(driver) => Some(driver),
                        _ => None,
                    });
                }
                _ => {}
            }
        }
        link
    }
}

fn classify(links: &[Link]) -> BTreeMap<String, Kind> {
    let is_nic = |link: &Link| match &link.driver {
        None => link.name != "lo",
        Some(InfoKind::Bond | InfoKind::Vlan | InfoKind::Ipoib) => true,
        Some(_) => false,
    };
    let on_nics: BTreeSet<u32> =
        links.iter().filter(|link| is_nic(link)).filter_map(|link| link.controller).collect();
    let kind = |link: &Link| match link.driver {
        _ if is_nic(link) || on_nics.contains(&link.index) => Kind::Nic,
        Some(InfoKind::Bridge) => Kind::LocalBridge,
        Some(InfoKind::Veth | InfoKind::MacVlan | InfoKind::IpVlan) => Kind::ContainerNic,
        _ => Kind::Virtual,
    };
    links.iter().map(|link| (link.name.clone(), kind(link))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_is_local_unless_it_has_a_nic() {
        let links = [
            ("lo", None, None, Kind::Virtual),
            ("vmbr0", Some(InfoKind::Bridge), None, Kind::Nic),
            ("docker0", Some(InfoKind::Bridge), None, Kind::LocalBridge),
            ("bond0", Some(InfoKind::Bond), Some(1), Kind::Nic),
            ("eno1", None, Some(3), Kind::Nic),
            ("veth1a", Some(InfoKind::Veth), Some(2), Kind::ContainerNic),
            ("wg0", Some(InfoKind::Wireguard), None, Kind::Virtual),
        ];
        let link = |(index, (name, driver, controller, _)): (u32, (&str, _, _, _))| Link {
            index,
            name: name.to_owned(),
            driver,
            controller,
        };
        let kinds = classify(&(0..).zip(links.clone()).map(link).collect::<Vec<_>>());
        for (name, .., kind) in links {
            assert_eq!(kinds[name], kind, "{name}");
        }
    }
}
