//! The [host link](shoal_datapath::nat::host_link): a veth pair whose ends are both on the host.
//!
//! The programs send a task's packets out of the peer, so that they arrive on the link. The host
//! routes its responses to the link, and the program at the peer returns them. Neither end has an
//! address, so nothing takes them for the host's own interfaces.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use rtnetlink::packet_route::link::LinkFlags;
use rtnetlink::packet_route::route::{RouteMessage, RouteScope};
use rtnetlink::{LinkUnspec, LinkVeth, RouteMessageBuilder};
use shoal_datapath::abi::{Address, HOST_LINK_MAC};
use shoal_datapath::nat::host_link::{network, source};
use shoal_datapath::wire::ip::{V4, V6};
use shoal_routing::keys::address_bytes;
use tracing::debug;

use crate::error::Error;
use crate::host::interfaces::HostNetwork;
use crate::host::net::{Interface, Net, failed};
use crate::options::Options;

/// The largest that a veth allows: a task's packets must fit, whatever its MTU.
const MTU: u32 = 65_535;

/// Both ends.
pub(crate) struct HostLink {
    pub(crate) link: Interface,
    pub(crate) peer: Interface,
}

/// The link's index, and the host's addresses, for which the routes were last written.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Routed(u32, BTreeSet<IpAddr>);

impl HostLink {
    /// Finds the pair or creates it, and sets it up.
    pub(crate) async fn provide(net: &Net, options: &Options) -> Result<Self, Error> {
        let [name, peer_name] = options.host_link_names();
        if net.by_name(&name).await?.is_none() {
            let pair = LinkVeth::new(&name, &peer_name).address(HOST_LINK_MAC.to_vec()).build();
            net.handle.link().add(pair).execute().await.map_err(failed(&name, "create it"))?;
        }
        let missing = |interface: &str| Error::Missing { interface: interface.to_owned() };
        let link = net.by_name(&name).await?.ok_or_else(|| missing(&name))?;
        if link.mac != Some(HOST_LINK_MAC) {
            return Err(Error::Taken { interface: name, alias: link.alias });
        }
        let peer = net.by_name(&peer_name).await?.ok_or_else(|| missing(&peer_name))?;
        for end in [&link, &peer].into_iter().filter(|it| !it.up || it.mtu != MTU) {
            if let Err(error) = net.no_own_address(end.index).await {
                debug!(%error, interface = %end.name, "failed to disable IPv6 address generation");
            }
            let mut up = LinkUnspec::new_with_index(end.index).mtu(MTU).up().build();
            up.header.flags |= LinkFlags::Noarp;
            up.header.change_mask |= LinkFlags::Noarp;
            net.handle.link().set(up).execute().await.map_err(failed(&end.name, "set it up"))?;
        }
        Ok(Self { link, peer })
    }

    /// Removes the pair, if it is there.
    pub(crate) async fn remove(net: &Net, options: &Options) -> Result<(), Error> {
        let [name, _] = options.host_link_names();
        match net.by_name(&name).await? {
            Some(link) if link.mac == Some(HOST_LINK_MAC) => net.remove(link.index).await,
            _ => Ok(()),
        }
    }
}

impl Routed {
    /// Routes the link's networks, and the source address of flows to each of the host's addresses.
    pub(crate) async fn follow(&mut self, net: &Net, options: &Options, seen: &HostNetwork) {
        let [name, _] = options.host_link_names();
        let link = seen.interfaces.iter().find(|it| it.name == name && it.up);
        let own = seen.addresses.iter().map(|(_, address)| *address).chain(seen.parked());
        let usable = BTreeSet::from_iter(seen.own());
        let own = own.filter(|it| usable.contains(it)).collect();
        let wanted = link.map_or_else(Self::default, |link| Self(link.index, own));
        if *self == wanted {
            return;
        }
        *self = wanted;
        for route in self.routes().filter(|_| link.is_some()) {
            // A host may have IPv6 turned off, and an address may just have gone.
            if let Err(error) = net.handle.route().add(route).replace().execute().await {
                debug!(%error, interface = %name, "cannot add a route");
            }
        }
    }

    fn routes(&self) -> impl Iterator<Item = RouteMessage> {
        let ip = |address: Address| Ipv6Addr::from(address).to_canonical();
        let networks = [(network::<V4>(), 24), (network::<V6>(), 120)];
        let networks = networks.map(|(base, prefix)| IpNetwork::new(ip(base), prefix));
        let sources = self.1.iter().map(move |own| {
            let source = if own.is_ipv4() { source::<V4> } else { source::<V6> };
            (ip(source(&address_bytes(*own))).into(), Some(*own))
        });
        let all = networks.into_iter().flatten().map(|network| (network, None)).chain(sources);
        all.map(|(network, preferred)| route(self.0, network, preferred))
    }
}

/// It is in the local table, which comes before all rules that route by source address.
fn route(link: u32, network: IpNetwork, preferred_source: Option<IpAddr>) -> RouteMessage {
    let mut route = match network {
        IpNetwork::V4(network) => {
            let mut route = RouteMessageBuilder::<Ipv4Addr>::new().scope(RouteScope::Link);
            if let Some(IpAddr::V4(source)) = preferred_source {
                route = route.pref_source(source);
            }
            route.destination_prefix(network.ip(), network.prefix()).output_interface(link).build()
        }
        IpNetwork::V6(network) => {
            let mut route = RouteMessageBuilder::<Ipv6Addr>::new();
            if let Some(IpAddr::V6(source)) = preferred_source {
                route = route.pref_source(source);
            }
            route.destination_prefix(network.ip(), network.prefix()).output_interface(link).build()
        }
    };
    route.header.table = libc::RT_TABLE_LOCAL;
    route
}
