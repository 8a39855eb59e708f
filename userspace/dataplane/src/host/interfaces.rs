//! The interfaces that a node's data plane stands on: the uplinks, which are chosen among the
//! host's, and the VXLAN device, which is made. Tasks' interfaces are elsewhere, and so is what
//! happens to the uplinks once they are chosen.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnetwork::IpNetwork;
use shoal_datapath::abi::UPLINKS_MAX;
use tracing::debug;

use crate::error::{Error, LoadError};
use crate::host::forwarding;
use crate::host::local_routes;
use crate::host::loopback::LOOPBACK;
use crate::host::net::{Interface, Net, Subnets, errno, failed};
use crate::host::routes::{self, Destination, Route};
use crate::options::Options;

const NOT_NAMED: &str = "it does not match the `uplink` setting";
const UNSUPPORTED: &str = "its link type is neither Ethernet nor plain IP";
const LARGE_PREFIX: &str =
    "only the first address of a local route with over 16 addresses is served";
const TOO_MANY: &str = "the host has too many interfaces";

/// What the host has at one moment.
#[derive(Debug, Default)]
pub(crate) struct HostNetwork {
    pub(crate) interfaces: Vec<Interface>,
    /// Addresses of global scope, with the index of their interface.
    pub(crate) addresses: Vec<(u32, IpAddr)>,
    /// Those of IPv6 that an interface keeps, the most useful first.
    pub(crate) lasting: Vec<(u32, Ipv6Addr)>,
    /// Addresses of any scope, with their prefixes.
    pub(crate) subnets: Vec<(u32, IpNetwork)>,
    /// Floating IPs that this node has added. They are in no other list.
    pub(crate) floating: Vec<(u32, IpAddr)>,
    /// Addresses that are the host's by a route alone.
    pub(crate) routed: Vec<(u32, IpNetwork)>,
    /// `None` where they were not read.
    pub(crate) routes: Option<BTreeSet<Route>>,
    /// Of those and of the rules; empty where they were not read.
    pub(crate) destinations: BTreeSet<Destination>,
    /// In their place, see [`routes::defaults`].
    pub(crate) defaults: [Vec<u32>; 2],
    /// Interfaces that serve an address without having one of their own.
    unnumbered: BTreeSet<u32>,
}

impl HostNetwork {
    pub(crate) async fn read(net: &Net, options: &Options) -> Result<Self, Error> {
        // A host may have a million routes: whoever names the uplinks spares it their reading.
        let read = if options.uplinks.is_empty() { Some(routes::read(net).await?) } else { None };
        let (routes, destinations) = read.unzip();
        let (interfaces, addresses) = (net.interfaces().await?, net.addresses().await?);
        let lasting = net.lasting_addresses().await?;
        let Subnets { own: subnets, floating } = net.subnets().await?;
        let routed = local_routes::prefixes().await?;
        let named =
            interfaces.iter().filter(|it| options.uplinks.iter().any(|name| fits(name, &it.name)));
        let named: Vec<u32> = named.map(|it| it.index).collect();
        let defaults = routes::defaults(net, &named).await;
        let unnumbered = floating.iter().map(|(index, _)| *index).collect();
        let seen = Self {
            interfaces,
            addresses,
            lasting,
            subnets,
            floating,
            routed,
            routes,
            destinations: destinations.unwrap_or_default(),
            defaults,
            unnumbered,
        };
        Ok(seen.with_routed_nics(options.data_path_addr))
    }

    /// With BGP unnumbered, the host's address is on no link, and its NICs have only routes.
    fn with_routed_nics(mut self, data_path: IpAddr) -> Self {
        if self.parked().any(|it| it == data_path) {
            let routes = self.routes.iter().flatten().filter(|route| !route.is_link_local());
            self.unnumbered.extend(routes.map(|route| route.interface));
        }
        self
    }

    /// All addresses that others have given the host.
    pub(crate) fn own(&self) -> impl Iterator<Item = IpAddr> {
        self.subnets
            .iter()
            .map(|(_, subnet)| subnet.ip())
            .chain(self.routed.iter().flat_map(|(_, it)| local_routes::served(it)))
    }

    /// Addresses that are on no link: balancers that let the servers answer clients themselves, and
    /// anycast, have their addresses there.
    pub(crate) fn parked(&self) -> impl Iterator<Item = IpAddr> {
        let is_parked = |index: u32| {
            let of = self.interfaces.iter().find(|it| it.index == index);
            of.is_some_and(|it| it.is_dummy || it.name == LOOPBACK)
        };
        let on_none = self.addresses.iter().filter(move |(index, _)| is_parked(*index));
        on_none
            .map(|(_, address)| *address)
            .chain(self.routed.iter().flat_map(|(_, it)| local_routes::served(it)))
    }

    /// The interfaces with a default route of an address's family.
    pub(crate) fn exits(&self, like: IpAddr) -> BTreeSet<u32> {
        let routes = self.routes.iter().flatten();
        let defaults = routes.filter(|it| it.length == 0 && it.is_ipv6 == like.is_ipv6());
        let named = self.defaults[usize::from(like.is_ipv6())].iter().copied();
        defaults.map(|route| route.interface).chain(named).collect()
    }

    /// * `interface` - its index.
    pub(crate) fn has_address(&self, interface: u32) -> bool {
        self.addresses.iter().any(|(index, _)| *index == interface)
            || self.unnumbered.contains(&interface)
    }

    /// Whether both listings have an interface: either may have been cut.
    pub(crate) fn has_all_of(&self, interface: u32) -> bool {
        self.has_address(interface) && self.interfaces.iter().any(|it| it.index == interface)
    }
}

/// The uplinks among a host's interfaces.
#[derive(Debug)]
pub(crate) struct Choice {
    /// The main ones first.
    pub(crate) uplinks: Vec<Interface>,
    /// Indexes of the *main* ones: the data path's, and those that have a default route or that the
    /// user names. Only they get XDP and direct server return, and limit the tasks' MTU.
    pub(crate) main: BTreeSet<u32>,
    /// Names of the other interfaces with an address, each with why it is none.
    pub(crate) passed_over: Vec<(String, &'static str)>,
    /// The interface of the data path, or why there is none.
    pub(crate) data_path: Result<Interface, LoadError>,
}

/// Chooses the interfaces that clients, nodes and external networks are reached through: those that
/// the user names, or else all that have an address.
///
/// * `awaited` - indexes of those whose addresses may be back in a moment, or that a floating IP
///   names: they count as having one.
pub(crate) fn choose(options: &Options, seen: &HostNetwork, awaited: &BTreeSet<u32>) -> Choice {
    let holder = seen.addresses.iter().find(|(_, address)| *address == options.data_path_addr);
    let holds = |it: &Interface| holder.is_some_and(|(index, _)| *index == it.index);
    let has_address = |it: &Interface| seen.has_address(it.index) || awaited.contains(&it.index);
    let is_link = |it: &Interface| has_address(it) && !it.is_dummy && it.name != LOOPBACK;
    let defaults = seen.routes.iter().flatten().filter(|route| route.length == 0);
    let exits: BTreeSet<u32> = defaults.map(|route| route.interface).collect();
    let is_main =
        |it: &Interface| holds(it) || exits.contains(&it.index) || !options.uplinks.is_empty();
    let is_wanted = |it: &Interface| {
        if options.uplinks.is_empty() {
            holds(it) || is_link(it)
        } else {
            let mut named = options.uplinks.iter();
            named.any(|name| *name == it.name || (fits(name, &it.name) && has_address(it)))
        }
    };
    let (mut uplinks, mut passed_over, mut unsupported) = (Vec::new(), Vec::new(), Vec::new());
    for interface in seen.interfaces.iter().filter(|it| !options.is_own(it)) {
        if !is_wanted(interface) {
            passed_over.extend(is_link(interface).then(|| (interface.name.clone(), NOT_NAMED)));
        } else if interface.mac.is_some() || interface.is_l3 {
            uplinks.push(interface.clone());
        } else {
            passed_over.push((interface.name.clone(), UNSUPPORTED));
            unsupported.push(interface);
        }
    }
    if uplinks.len() > 1 {
        // What comes by the loopback is served there.
        uplinks.retain(|it| it.name != LOOPBACK);
    }
    uplinks.sort_by_key(|it| (!holds(it), !is_main(it)));
    let surplus = uplinks.split_off(uplinks.len().min(UPLINKS_MAX as usize));
    passed_over.extend(surplus.into_iter().map(|it| (it.name, TOO_MANY)));

    let in_part =
        seen.routed.iter().map(|(_, it)| it).filter(|it| !local_routes::is_served_whole(it));
    passed_over.extend(in_part.map(|prefix| (prefix.to_string(), LARGE_PREFIX)));

    let is_alone = options.data_path_addr.is_loopback();
    let in_the_way = unsupported.iter().find(|it| holds(it) || uplinks.is_empty() && !is_alone);
    let data_path = match (in_the_way, options.uplinks.as_slice(), uplinks.first()) {
        (Some(Interface { name, .. }), ..) => Err(format!("interface {name}: {UNSUPPORTED}")),
        (_, [], _) if holder.is_none() && !is_alone => {
            Err(format!("no interface has the address {}", options.data_path_addr))
        }
        (.., Some(first)) => Ok(first.clone()),
        // A host without any network: no packet ever leaves it.
        (_, [], None) => {
            Ok(Interface { index: 1, mtu: 1_500, name: LOOPBACK.into(), ..<_>::default() })
        }
        (_, [name], None) if !name.contains('*') => Err(format!("interface {name} does not exist")),
        (_, names, None) => {
            Err(format!("no interface with an address matches {}", names.join(" or ")))
        }
    };
    let main = uplinks.iter().take(1).chain(uplinks.iter().filter(|it| is_main(it)));
    let main = main.map(|it| it.index).collect();
    Choice { uplinks, main, passed_over, data_path: data_path.map_err(LoadError::Uplink) }
}

/// Whether a name is what a pattern says, in which `*` stands for anything.
pub(crate) fn fits(pattern: &str, name: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return pattern == name };
    let Some(rest) = name.strip_prefix(before) else { return false };
    rest.char_indices().map(|(at, _)| at).chain([rest.len()]).any(|at| fits(after, &rest[at..]))
}

/// Why the VXLAN device could not be made or used.
pub(crate) fn vxlan_failed(
    error: rtnetlink::Error,
    options: &Options,
    what: &'static str,
) -> LoadError {
    match errno(&error) {
        Some(libc::EEXIST | libc::EADDRINUSE) => LoadError::VxlanPort { port: options.vxlan_port },
        _ => failed(&options.vxlan_name(), what)(error).into(),
    }
}

/// The VXLAN device, found or made. It is up only where its program has been attached.
pub(crate) async fn vxlan_device(net: &Net, options: &Options) -> Result<Interface, LoadError> {
    let name = options.vxlan_name();
    let port = options.vxlan_port;
    let mut device = net.by_name(&name).await?;
    if let Some(found) = &device {
        match found.vxlan {
            Some(held) if held.collects_metadata && held.port == port => {}
            Some(held) if held.collects_metadata => {
                net.remove(found.index).await?;
                device = None;
            }
            _ => {
                let alias = found.alias.clone();
                return Err(Error::Taken { interface: name, alias }.into());
            }
        }
    }
    if device.is_none() {
        let made = net.add_vxlan(&name, port).await;
        made.map_err(|error| vxlan_failed(error, options, "create it"))?;
        device = net.by_name(&name).await?;
    }
    let device = device.ok_or_else(|| Error::Missing { interface: name.clone() })?;
    if let Err(error) = net.no_own_address(device.index).await {
        debug!(%error, interface = %name, "failed to disable IPv6 address generation");
    }
    forwarding::enable(&name);
    Ok(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host with these interfaces: name, address if it has one, whether a default route leads
    /// out.
    fn host(interfaces: &[(&str, Option<&str>, bool)]) -> HostNetwork {
        let mut seen = HostNetwork::default();
        for (index, (name, address, exit)) in (1..).zip(interfaces) {
            let is_l3 = name.starts_with("tun");
            let mac = (!is_l3 && !name.starts_with("ib")).then_some([2; 6]);
            let name = (*name).to_owned();
            seen.interfaces.push(Interface { index, name, mac, is_l3, ..Interface::default() });
            seen.addresses.extend(address.map(|address| (index, address.parse().unwrap())));
            let default = Route { interface: index, is_ipv6: false, prefix: 0, length: 0 };
            seen.routes.get_or_insert_default().extend(exit.then_some(default));
        }
        seen.with_routed_nics([10, 0, 0, 1].into())
    }

    fn choice(names: &[&str], seen: &HostNetwork, awaited: &[u32]) -> Choice {
        let uplinks = names.iter().map(|name| (*name).to_owned()).collect();
        let options = Options { uplinks, ..Options::new("/p", [10, 0, 0, 1].into()) };
        choose(&options, seen, &awaited.iter().copied().collect())
    }

    /// The uplinks' names; in brackets those that are no main ones.
    fn chosen(names: &[&str], seen: &HostNetwork) -> Result<String, String> {
        let Choice { uplinks, main, data_path, .. } = choice(names, seen, &[]);
        data_path.map_err(|missing| missing.to_string())?;
        let name = |it: Interface| {
            if main.contains(&it.index) { it.name } else { format!("({})", it.name) }
        };
        Ok(uplinks.into_iter().map(name).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn an_interface_that_either_listing_lacks_may_be_there() {
        let whole = || host(&[("lo", None, false), ("eth0", Some("192.0.2.1"), true)]);
        assert!(whole().has_all_of(2));
        assert!(!HostNetwork { addresses: Vec::new(), ..whole() }.has_all_of(2));
        assert!(!HostNetwork { interfaces: Vec::new(), ..whole() }.has_all_of(2));
    }

    #[test]
    fn every_interface_with_an_address_is_an_uplink() {
        let two = [("lo", None, false), ("eth0", Some("192.0.2.1"), true)];
        let check = |more: &[(&str, Option<&str>, bool)], expected: &str| {
            let seen = host(&[&two, more].concat());
            assert_eq!(chosen(&[], &seen).as_deref(), Ok(expected), "{more:?}");
        };
        let (data_path, other) = (("eth1", Some("10.0.0.1"), false), Some("198.51.100.1"));
        check(&[data_path], "eth1 eth0");
        check(&[("docker0", other, false), data_path], "eth1 eth0 (docker0)");
        check(&[data_path, ("eth2", None, true)], "eth1 eth0");
        check(&[data_path, ("tun0", other, true)], "eth1 eth0 tun0");
        check(&[data_path, ("shoal-vx", other, true), ("ib0", other, true)], "eth1 eth0");
        check(&[("tun0", Some("10.0.0.1"), false)], "tun0 eth0");
        let nowhere = chosen(&[], &host(&two));
        assert_eq!(nowhere, Err("no uplink: no interface has the address 10.0.0.1".into()));
        let unsupported = chosen(&[], &host(&[("ib0", Some("10.0.0.1"), true)]));
        assert_eq!(unsupported, Err(format!("no uplink: interface ib0: {UNSUPPORTED}")));
        // A routed host has the address on its loopback.
        let routed = host(&[("lo", Some("10.0.0.1"), false), ("eth0", Some("192.0.2.1"), true)]);
        assert_eq!(chosen(&[], &routed).as_deref(), Ok("eth0"));
        let unnumbered =
            [("lo", Some("10.0.0.1"), false), ("eth0", None, true), ("eth1", None, false)];
        assert_eq!(chosen(&[], &host(&unnumbered)).as_deref(), Ok("eth0"));
    }

    #[test]
    fn a_cluster_on_the_loopback_takes_the_default_routes_interface_or_none() {
        let options = Options::new("/p", [127, 0, 0, 1].into());
        let all = [
            ("lo", None, false),
            ("docker0", Some("172.17.0.1"), false),
            ("eth0", Some("192.0.2.1"), true),
        ];
        let data_path = |of| choose(&options, &host(of), &BTreeSet::new()).data_path.unwrap().name;
        assert_eq!([data_path(&all), data_path(&all[..1])], ["eth0", "lo"]);
    }

    #[test]
    fn addresses_on_no_link_are_those_of_the_loopback_of_dummies_and_by_route() {
        let [lo, dummy, route] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
        let of = [
            ("lo", Some(lo), false),
            ("vips", Some(dummy), false),
            ("br0", Some("10.9.0.1"), false),
        ];
        let mut seen = host(&of);
        seen.interfaces[1].is_dummy = true;
        seen.routed = vec![(1, route.parse().unwrap())];
        let parked: Vec<String> = seen.parked().map(|it| it.to_string()).collect();
        assert_eq!(parked, [lo, dummy, route]);
    }

    #[test]
    fn an_uplink_whose_address_is_awaited_stays() {
        let seen = host(&[("eth0", Some("192.0.2.1"), true), ("eth1", None, false)]);
        for names in [&[] as &[_], &["eth*"]] {
            let check = |awaited: &[u32], expected: &[&str]| {
                let choice = choice(names, &seen, awaited);
                let names: Vec<String> = choice.uplinks.into_iter().map(|it| it.name).collect();
                assert_eq!(names, expected, "{awaited:?}");
            };
            check(&[], &["eth0"]);
            check(&[2], &["eth0", "eth1"]);
        }
    }

    #[test]
    fn who_names_the_uplinks_gets_those() {
        let seen = host(&[
            ("eth0", Some("192.0.2.1"), true),
            ("eth1", Some("10.0.0.1"), false),
            ("eth2", None, false),
            ("tun0", None, false),
        ]);
        let check = |names: &[&str], expected: Result<&str, &str>| {
            let expected = expected.map(str::to_owned).map_err(|it| format!("no uplink: {it}"));
            assert_eq!(chosen(names, &seen), expected, "{names:?}");
        };
        check(&["eth0"], Ok("eth0"));
        check(&["eth0", "eth1", "eth9"], Ok("eth1 eth0"));
        // A pattern may fit the ports of a bond or a bridge, which have no address.
        check(&["eth*"], Ok("eth1 eth0"));
        check(&["e*2"], Err("no interface with an address matches e*2"));
        check(&["eth2"], Ok("eth2"));
        check(&["nope"], Err("interface nope does not exist"));
        check(&["ens*", "nope"], Err("no interface with an address matches ens* or nope"));
        check(&["tun0"], Ok("tun0"));
        let left_out = choice(&["eth0"], &seen, &[]).passed_over;
        assert_eq!(left_out, [("eth1".to_owned(), NOT_NAMED)]);
    }
}
